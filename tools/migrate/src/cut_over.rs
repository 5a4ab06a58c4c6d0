//! Ends the migration: stops writes to the source, compares both clusters, and lets clients write
//! to the target.
//!
//! CUTOVER-1: clients can write to the target only after both clusters had the same checksum of all
//!     versions at the same revision, and while the source refuses writes. For a source with only
//!     v2 keys, all nodes are compared instead. The writes to a prefix are stopped by the operator.

use quorate_planted::planted;
use quorate_proto::mirrorpb::{EndRequest, StatusResponse};

use crate::command::Migrate;
use crate::pair::Pair;
use crate::prefix::{check_undeleted, check_unwritten};
use crate::source::{Source, StoppedBy};
use crate::stop::Stop;
use crate::target::{Target, has_v2_copy};
use crate::{alarm, compare, follow, release, users, v2};

const SWITCH: &str = "Switch now: change the URLs of all clients. The new cluster accepts writes. \
    etcd still serves reads from its stale data, so a client that only reads or watches will not \
    see an error";

/// One attempt at the cut-over. After a failure, the caller calls [`release::after_failure`].
pub(crate) async fn run(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    // A retry does not keep clients waiting for another snapshot.
    if !command.without_auth && source.stopped_by.get().is_none() {
        users::copy_again(source, target).await?;
    }
    follow::approach(source, target).await?;
    stop_writes(pair).await?;
    let equal_at = finish(pair).await?;
    if command.with_v2 {
        v2::compare_ended(pair, v2::COPY_DELAY_S).await?;
    }
    report_end(target, command, End::Revision(equal_at)).await
}

/// For a prefix. Other clients use the source, so nothing stops its writes: the operator has
/// stopped the clients of the prefix, and this checks that they have written no more keys.
pub(crate) async fn run_prefix(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, target, _) = pair.parts();
    let began = source.latest().await?.revision;
    follow::run(source, target, Some(began)).await?;
    follow::synchronize(source, target, source.latest().await?.revision, true).await?;
    let revision = target.revision();
    if !compare::have_equal_snapshots(source, target, revision).await? {
        return Err(Stop::Fail(format!(
            "the clusters differ at revision {revision}: migrate to an empty cluster"
        )));
    }
    let status = target.status().await?;
    target.begin_attempt(&status, status.complete_at).await?;
    let advice = "stop the clients that use the prefix and rerun this command";
    check_unwritten(source, began, advice).await?;
    check_undeleted(source, revision, advice).await?;
    target.end(EndRequest::default()).await?;
    confirm_prefix(pair, revision).await
}

async fn confirm_prefix(pair: Pair<'_>, ended_at: i64) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let advice = "the new cluster is missing that write and already accepts writes. Stop the \
        clients that use the prefix; if none have switched yet, migrate again to an empty cluster";
    check_unwritten(source, ended_at, advice).await?;
    check_undeleted(source, ended_at, advice).await?;
    source
        .env
        .note("warning: etcd still accepts writes to the prefix: revoke its clients' permissions");
    report_end(target, command, End::Revision(ended_at)).await
}

/// For a source that has only v2 keys.
pub(crate) async fn run_v2(pair: Pair<'_>) -> Result<(), Stop> {
    let (_, target, command) = pair.parts();
    stop_writes(pair).await?;
    v2::synchronize(pair).await?;
    v2::compare_and_end(pair).await?;
    report_end(target, command, End::Index(target.revision())).await
}

/// Begins a new attempt, and makes the source refuse writes.
async fn stop_writes(pair: Pair<'_>) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let status = target.status().await?;
    if !status.is_mirror {
        return Err(Stop::retry("an earlier cut-over already completed"));
    }
    if status.attempt == 0 && release::is_stopped(source, command).await? {
        return Err(Stop::fail(
            "etcd is read-only because of a cut-over that the new cluster has no record of, so \
             this copy may be missing the writes of clients that have switched",
        ));
    }
    // From here on, no `End` of an earlier attempt or process can take effect.
    target.begin_attempt(&status, status.complete_at).await?;
    if source.stopped_by.get().is_none() {
        let is_stopped = release::is_stopped(source, command).await?;
        let stopped_by =
            if is_stopped { StoppedBy::EarlierProcess } else { StoppedBy::ThisProcess };
        source.stopped_by.set(Some(stopped_by));
    }
    if command.with_v2 {
        v2::read_only::begin(source, command.v2_writers_stopped).await?;
    }
    if !source.is_etcd_2 {
        alarm::raise(source).await?;
        source.env.note("etcd now rejects v3 writes (CORRUPT alarm raised)");
    }
    source
        .env
        .note("if this command is killed, rerun it, or use --abort to make etcd writable again");
    source.env.watchdog.step();
    Ok(())
}

/// Repeats "Switch now" after the end, if that is still true.
pub(crate) async fn confirm(pair: Pair<'_>, status: &StatusResponse) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let ended_at = status.ended_at;
    if !command.cut_over {
        return source.env.report(format_args!(
            "the migration completed at revision {ended_at}: there is nothing to follow"
        ));
    }
    if source.prefix.is_some() {
        return confirm_prefix(pair, ended_at).await;
    }
    let v3_end = if status.is_v2 { 1 } else { ended_at };
    let has_v3_stopped = source.is_etcd_2
        || alarm::is_raised(source).await? && source.latest().await?.revision == v3_end;
    if !has_v3_stopped || command.with_v2 && v2::read_only::was_undone(source).await? {
        return Err(Stop::Fail(format!(
            "the migration completed at revision {ended_at}, but etcd has accepted writes again \
             since then. If clients still use etcd, migrate it to a new, empty cluster"
        )));
    }
    if command.with_v2 {
        v2::compare_ended(pair, v2::USUAL_COPY_DELAY_S).await?;
    } else if has_v2_copy(status) {
        return Err(Stop::fail("v2 keys were migrated: add --with-v2"));
    }
    let end = if status.is_v2 { End::Index(ended_at) } else { End::Revision(ended_at) };
    report_end(target, command, end).await
}

/// The point at which both clusters were equal.
enum End {
    Revision(i64),
    /// Of a source with only v2 keys.
    Index(i64),
}

/// Prints that the migration has ended, and what is left to do.
async fn report_end(target: &Target, command: &Migrate, end: End) -> Result<(), Stop> {
    let status = target.status_with_leases().await?;
    let leases = status.paused_leases.len();
    let ttls = status.paused_ttls;
    if leases > 0 || ttls > 0 {
        target.env.note(format_args!(
            "{leases} leases and {ttls} v2 TTLs will not expire until they are renewed in the new \
             cluster. Once all clients have left etcd, run {}",
            command.with_flags("--confirm-switch")
        ));
    }
    let (keys, unit, at) = match end {
        End::Revision(revision) => ("v3", "revision", revision),
        End::Index(index) => ("listed v2", "index", index),
    };
    target
        .env
        .report(format!("the {keys} keys of both clusters were equal at {unit} {at}. {SWITCH}"))
}

/// Copies the last changes, compares all versions, and lets clients write. Returns the compared
/// revision.
async fn finish(pair: Pair<'_>) -> Result<i64, Stop> {
    let (source, target, command) = pair.parts();
    // The source has no later revision, because it refuses writes.
    let latest = source.latest().await?.revision;
    follow::run(source, target, Some(latest)).await?;
    follow::synchronize(source, target, latest, true).await?;
    check_equal(source, target, latest).await?;
    assert_eq!(latest, target.revision(), "CUTOVER-1: the mirror ends at the compared revision");
    if command.with_v2 {
        v2::copy_and_end(pair).await?;
    } else {
        target.end(EndRequest::default()).await?;
    }
    Ok(latest)
}

/// Fails unless both clusters have the same versions up to `revision` (CUTOVER-1).
async fn check_equal(source: &Source, target: &Target, revision: i64) -> Result<(), Stop> {
    if planted!(CutsOverWithoutComparison) {
        return Ok(());
    }
    compare::run(source, target, revision).await
}
