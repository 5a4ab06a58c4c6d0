//! Fills a cluster in each dimension until it refuses, and then makes it do everything at once.

use std::sync::Mutex;
use std::thread;
use std::time::{Instant, SystemTime};

use anyhow::{Context as _, Result, bail, ensure};
use quorate_testkit::os::{MemoryLimit, raise_open_files_limit};
use quorate_testkit::sweep::{self, Case, Client, Dimension, LargeState, Stage};
use quorate_testkit::{Member, TIMEOUT, grpc, scratch, server, start_all, try_wait_for};
use tokio::task::JoinSet;

use super::{CALL_TIMEOUT, LIMIT_MIB, gateway_path};

/// The clusters that run at once. Each spends half of its time waiting for timeouts.
const CLUSTERS: usize = 2;
/// More items than fit in any dimension. Old versions are compacted instead of being refused.
const MAX_ITEMS: usize = 600_000;
/// Each batch waits for the disks.
const MIN_BATCH_LEN: usize = 500;
/// The limit of docs/limits.md.
const SNAPSHOTS: usize = 16;
/// Parts of the errors that tell a client which limit it has reached. The last one is HTTP/2's,
/// for a call that has no memory even for its error.
const REFUSALS: [&str; 4] =
    ["database space exceeded", "memory limit", "may have at most", "REFUSED_STREAM"];
/// Parts of the errors after which a client retries.
const TRANSIENT_ERRORS: [&str; 3] = ["too many requests", "timed out", "leader changed"];
const FULL_COPY_TIME: &str = "quorate_backup_full_copy_timestamp_seconds";

/// Each member stays within a limit that the kernel enforces (MEMORY-1).
#[test]
fn a_full_state_of_any_kind_kills_no_member_and_can_be_reduced() -> Result<()> {
    raise_open_files_limit()?;
    let queue = Mutex::new(Dimension::selected());
    thread::scope(|scope| {
        let workers = [(); CLUSTERS].map(|()| scope.spawn(|| run_queue(&queue)));
        workers.into_iter().try_for_each(|worker| worker.join().expect("no test panics"))
    })
}

fn run_queue(queue: &Mutex<Vec<Dimension>>) -> Result<()> {
    loop {
        let Some(dimension) = queue.lock().expect("no panic has the lock").pop() else {
            return Ok(());
        };
        let started = Instant::now();
        fill_and_reduce(dimension).context(dimension)?;
        println!("{dimension}: passed after {} s", started.elapsed().as_secs());
    }
}

fn fill_and_reduce(dimension: Dimension) -> Result<()> {
    let limits = [(); 4].map(|()| MemoryLimit::new(LIMIT_MIB).expect("a control group"));
    let backup = scratch();
    let backup_flag = format!("--backup-to={}", backup.path().display());
    let mut members = Vec::from(Member::group::<3>());
    for (member, limit) in members.iter_mut().zip(&limits) {
        member.wrapper = limit.wrapper();
    }
    let flags = [&backup_flag, "--backup-interval=5s", "--strict-reconfig-check=false"];
    let mut members = start_all(members, &flags);
    // The leader also sends the state, and writes the backup.
    members.sort_by_cached_key(|member| !member.is_leader());
    let mut state = LargeState::new(dimension, members[0].client.number)?;
    state.batch_len = state.batch_len.max(MIN_BATCH_LEN);
    let result = exercise(&mut members, &mut state, &limits[3]);
    // A client's error would only be a consequence.
    for member in &mut members {
        let is_running = member.process().is_running();
        ensure!(is_running, "{} was killed: {result:?}\n{}", member.name, member.log_tail());
    }
    result
}

fn exercise(members: &mut Vec<Member>, state: &mut LargeState, limit: &MemoryLimit) -> Result<()> {
    let started = Instant::now();
    let refusal = fill(state)?;
    let seconds = started.elapsed().as_secs();
    println!("{}: {} items in {seconds} s, then: {refusal:?}", state.dimension, state.len);
    match refusal {
        Some(text) => ensure!(REFUSALS.iter().any(|part| text.contains(part)), "unclear: {text}"),
        None => ensure!(state.dimension == Dimension::Versions, "growth is never refused"),
    }
    do_everything(members, state, limit)?;
    if state.dimension.is_stored() {
        ensure!(members.iter_mut().all(|member| member.process().is_running()), "no restart");
        members.iter_mut().for_each(Member::restart);
        // `/health` reports NOSPACE.
        let port = state.root.port;
        retry("a login after the restart", || state.log_in(port))?;
    }
    retry("the removal of all items", || {
        let errors = state.clear()?;
        let is_absent = |error: &str| error.contains("not found") || error.contains("not granted");
        let error = errors.iter().find(|error| !is_absent(error));
        error.map_or(Ok(()), |error| bail!("{error}"))
    })?;
    retry("new items", || state.grow(10)?.map_or(Ok(()), |error| bail!("{error}")))
}

/// Returns the first refusal.
fn fill(state: &mut LargeState) -> Result<Option<String>> {
    loop {
        match state.grow(MAX_ITEMS - state.len)? {
            Some(error) if TRANSIENT_ERRORS.iter().any(|part| error.contains(part)) => {}
            refusal => return Ok(refusal),
        }
    }
}

/// Runs checkpoints, a state transfer, a full backup, all snapshots and all methods at once.
fn do_everything(members: &mut Vec<Member>, state: &LargeState, limit: &MemoryLimit) -> Result<()> {
    let filled_at = SystemTime::UNIX_EPOCH.elapsed()?.as_secs_f64();
    let checkpoints = members[0].metric("quorate_checkpoints_total").context("no metrics")?;
    let mut cases = sweep::ordinary_cases(state, Stage::Repeatable, gateway_path)?;
    cases.extend(sweep::ordinary_cases(state, Stage::Backup, gateway_path)?);
    let snapshot = cases.iter().find(|case| case.path.ends_with("Maintenance/Snapshot"));
    let snapshot = snapshot.context("no case takes a snapshot")?.clone();

    let mut learner = Member::new(&server(), "learner");
    learner.wrapper = limit.wrapper();
    learner.initial_cluster =
        format!("{},learner={}", members[0].initial_cluster, learner.peer.url());
    retry("a new learner", || state.add_learner(&learner.peer.url()))?;
    learner.start(&["--initial-cluster-state=existing"]);
    members.push(learner);
    retry("a defragmentation", || state.request_checkpoints())?;
    cases.extend(vec![snapshot; SNAPSHOTS]);
    let successes = grpc::runtime()?.block_on(send_all(&cases, [&state.root, &state.user]));
    println!("{}: {successes} of {} calls succeeded", state.dimension, 2 * cases.len());
    ensure!(successes > 0, "no call was served");

    retry("the jobs", || {
        let has_state = members[3].log().contains("installed the state");
        ensure!(has_state, "the learner has no state: {}", members[3].log_tail());
        let has_checkpoint = members[0].metric("quorate_checkpoints_total") > Some(checkpoints);
        ensure!(has_checkpoint, "no checkpoint: {}", members[0].log_tail());
        let mut copies = members.iter().filter_map(|member| member.metric(FULL_COPY_TIME));
        ensure!(copies.any(|time| time > filled_at), "no backup: {}", members[0].log_tail());
        Ok(())
    })
}

/// Returns the number of calls that have succeeded.
async fn send_all(cases: &[Case], clients: [&Client; 2]) -> usize {
    let mut calls = JoinSet::new();
    // The snapshots are last in the list, and should be the first to get memory.
    for case in cases.iter().rev() {
        for client in clients {
            let client = client.clone();
            let case = case.clone();
            calls.spawn(async move {
                let outcome = tokio::time::timeout(CALL_TIMEOUT, client.send(&case)).await;
                matches!(outcome, Ok(Ok(outcome)) if outcome.error.is_none())
            });
        }
    }
    calls.join_all().await.into_iter().filter(|is_ok| *is_ok).count()
}

/// Repeats `attempt` until it succeeds. After the timeout, returns its error.
fn retry<T>(subject: &'static str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let result = try_wait_for(subject, TIMEOUT, || Ok(attempt().ok()));
    result.or_else(|_| attempt().context(subject))
}
