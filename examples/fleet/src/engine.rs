//! Assigns instances to machines while it is the leader of the engines.
//!
//! Each write is a transaction that checks the leadership: an engine that was paused and replaced
//! cannot change anything.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_client::cli::retries::note_retry;
use quorate_client::{Client, Compare, Contender, LockGuard, Op, Txn};

use crate::fleet::{Fleet, key, wait_for_change};
use crate::schedule::schedule;
use crate::unit::json;

/// TTL of the leadership. If the leading engine fails, nothing is assigned for this long.
const TTL: Duration = Duration::from_secs(5);
/// Writes per transaction; the cluster allows 128.
const MAX_OPS: usize = 100;

pub(crate) async fn run(client: &Client) -> Result<!, Failure> {
    loop {
        let Err(failure) = lead(client).await;
        note_retry(&failure);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// Waits until it is the leader, and assigns work until an error occurs.
async fn lead(client: &Client) -> Result<!, Failure> {
    let session = client.session(TTL).await?;
    let contender = Contender::campaign(b"/fleet/engine", session.lease(), Default::default());
    let leads = async {
        let leadership = session.acquire(contender).await?;
        note!("elected: assigning work");
        loop {
            assign(client, &leadership).await?;
        }
    };
    let done = tokio::select! {
        biased;
        () = session.expired() => Err(Failure::error("the lease expired")),
        done = leads => done,
    };
    session.close().await?;
    done
}

/// Writes the changed assignments; if there are none, waits for a change.
async fn assign(client: &Client, leadership: &LockGuard) -> Result<(), Failure> {
    let started = Instant::now();
    let fleet = Fleet::read(client).await?;
    let plan = schedule(&fleet.units, &fleet.machines, &fleet.plan);
    for (name, _) in fleet.units.iter().filter(|(_, unit)| unit.is_none()) {
        note!("unit {name} is invalid; leaving its instances unchanged until resubmitted");
    }
    // Each change with the condition that the assignment is unchanged.
    let mut changes = Vec::new();
    let instances: BTreeSet<_> = fleet.tokens.keys().chain(plan.keys()).collect();
    for instance in instances {
        let key = key("work", instance);
        let work = plan.get(instance);
        let token = fleet.tokens.get(instance).copied().unwrap_or(0);
        let unchanged = Compare::Modified(key.clone(), token);
        match work.map(json) {
            None => changes.push((unchanged, Op::Delete(key))),
            Some(value) if fleet.plan.get(instance) != work => {
                changes.push((unchanged, Op::put(&key, value, 0)));
            }
            Some(_) => {}
        }
    }
    if changes.is_empty() {
        let below = ["units", "machines", "work"];
        return wait_for_change(client, &below, fleet.revision + 1).await;
    }
    for changes in changes.chunks(MAX_OPS) {
        let (mut when, then): (Vec<_>, Vec<_>) = changes.iter().cloned().unzip();
        when.push(leadership.fence());
        let txn = Txn { when, then, otherwise: vec![Op::Get(leadership.grant().key.clone())] };
        let response = client.idempotent_txn(&txn).await?;
        match (response.succeeded, &response.rows[..]) {
            (true, _) => {}
            (false, [None]) => return Err(Failure::error("another engine is the leader")),
            // Another client has changed an assignment: read everything again.
            (false, _) => return Ok(()),
        }
    }
    let took = started.elapsed();
    note!("changed {} assignments in {took:.1?}", changes.len());
    Ok(())
}
