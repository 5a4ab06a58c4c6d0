//! Repeats each revision of the new cluster as one transaction of etcd, which then has the same
//! revision.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::Reason;
use quorate_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::mirrorpb::Lease;
use quorate_proto::mvccpb::KeyValue;

use super::leases;
use crate::progress::Progress;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::Target;

/// The TTL of a lease that has already ended in the new cluster, in seconds. It is revoked after
/// its keys are deleted.
const ENDED_TTL_S: i64 = 3_600;
/// Time without events after which the watch is asked for its progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// Repeats all revisions after `done`, up to that of the target's last status.
pub(super) async fn run(
    source: &Source,
    target: &Target,
    mut done: i64,
    progress: &mut Progress<'_>,
) -> Result<(), Stop> {
    let end = target.revision();
    let mut watch = target.client.watch(done + 1);
    while done < end {
        let Some(response) = source.env.timeout(IDLE_TIMEOUT, watch.next()).await else {
            watch.request_progress();
            continue;
        };
        let response = response.map_err(Stop::Retry)?;
        if response.canceled {
            return Err(Stop::retry("the new cluster closed the watch"));
        }
        let kvs: Vec<_> = response.events.into_iter().filter_map(|event| event.kv).collect();
        if kvs.is_empty() && response.header.unwrap_or_default().revision > done {
            return Err(not_repeatable(done + 1));
        }
        for writes in kvs.chunk_by(|kv, next| kv.mod_revision == next.mod_revision) {
            if done == end || writes[0].mod_revision <= done {
                continue;
            }
            done += 1;
            repeat(source, writes, done).await?;
            source.env.watchdog.copied(done);
            progress.show(done, end);
        }
    }
    progress.show(done, end);
    Ok(())
}

pub(super) fn diverged_at(revision: i64) -> String {
    format!(
        "etcd has a write of its own at or before revision {revision}: a client still uses it, or \
         a lease has expired"
    )
}

fn not_repeatable(revision: i64) -> Stop {
    Stop::Fail(format!(
        "cannot replay revision {revision}: it was written with the v2 API, or etcd has writes of \
         its own"
    ))
}

async fn repeat(source: &Source, writes: &[KeyValue], revision: i64) -> Result<(), Stop> {
    let etcd = &source.client;
    if writes[0].mod_revision != revision {
        return Err(not_repeatable(revision));
    }
    let ops = match deleted_range(source, writes).await? {
        Some(range) => vec![range],
        None => writes.iter().map(operation).collect(),
    };
    let request = TxnRequest {
        compare: conditions(&writes[0]),
        ..transaction(ops, source.env.limits.txn_ops)
    };
    let response = match etcd.request(request.clone(), false).await {
        Err(error) if error.reason == Some(Reason::LeaseNotFound) => {
            let ids = writes.iter().map(|kv| kv.lease).filter(|id| *id != 0);
            for id in ids.collect::<BTreeSet<_>>() {
                let ttl = ENDED_TTL_S;
                leases::grant(etcd, Lease { id, ttl }).await?;
            }
            etcd.request(request, false).await?
        }
        response => response.map_err(|error| match Stop::from(error) {
            Stop::Fail(reason) => {
                Stop::Fail(format!("etcd rejected revision {revision}: {reason}"))
            }
            stop => stop,
        })?,
    };
    let reached = response.header.unwrap_or_default().revision;
    if response.succeeded && reached == revision {
        Ok(())
    } else if response.succeeded {
        Err(Stop::Fail(diverged_at(reached)))
    } else if reached < revision {
        Err(not_repeatable(revision))
    } else {
        // Probably by an earlier attempt. The next one compares the checksums.
        Err(Stop::Retry(format!("etcd already has revision {revision}")))
    }
}

/// Conditions that hold before a write but not after it, so that a request that was sent twice
/// takes one revision.
fn conditions(kv: &KeyValue) -> Vec<Compare> {
    let compare = |target: CompareTarget, result: CompareResult, operand| Compare {
        key: kv.key.clone(),
        target: target.into(),
        result: result.into(),
        target_union: Some(operand),
        ..Compare::default()
    };
    let (result, version) = match kv.version {
        0 => (CompareResult::Greater, 0),
        version => (CompareResult::Equal, version - 1),
    };
    let revision = TargetUnion::ModRevision(kv.mod_revision);
    vec![
        compare(CompareTarget::Version, result, TargetUnion::Version(version)),
        compare(CompareTarget::Mod, CompareResult::Less, revision),
    ]
}

fn operation(kv: &KeyValue) -> Op {
    let KeyValue { key, value, lease, .. } = kv.clone();
    match kv.version {
        0 => Op::RequestDeleteRange(DeleteRangeRequest::of(key)),
        _ => Op::RequestPut(PutRequest::of(key, value, lease)),
    }
}

/// Nests operations as deeply as their number requires.
fn transaction(ops: Vec<Op>, max_ops: usize) -> TxnRequest {
    if ops.len() > max_ops {
        let nested = ops.chunks(max_ops).map(|ops| transaction(ops.to_vec(), max_ops));
        return transaction(nested.map(Op::RequestTxn).collect(), max_ops);
    }
    let ops = ops.into_iter().map(|op| RequestOp { request: Some(op) });
    TxnRequest { success: ops.collect(), ..TxnRequest::default() }
}

/// One operation for many deletions that cover a whole range: their names may not fit a request.
async fn deleted_range(source: &Source, writes: &[KeyValue]) -> Result<Option<Op>, Stop> {
    let are_deletions = writes.iter().all(|kv| kv.version == 0);
    if writes.len() <= source.env.limits.txn_ops
        || !are_deletions
        || !writes.is_sorted_by_key(|kv| &kv.key)
    {
        return Ok(None);
    }
    let range = DeleteRangeRequest {
        key: writes[0].key.clone(),
        range_end: [&writes[writes.len() - 1].key[..], b"\0"].concat().into(),
        prev_kv: false,
    };
    let request = RangeRequest {
        key: range.key.clone(),
        range_end: range.range_end.clone(),
        count_only: true,
        ..RangeRequest::default()
    };
    let count = source.client.request(request, true).await?.count;
    Ok((usize::try_from(count) == Ok(writes.len())).then_some(Op::RequestDeleteRange(range)))
}
