//! Ends the migration: stops writes to the source, compares both clusters, and lets clients write to the target.
//!
//! CUTOVER-1: clients can write to the target only after both clusters had the same checksum of all versions at the same
//!     revision, and while the source refuses writes. For a source with only v2 keys, all nodes are compared instead.

use quorate_proto::mirrorpb::{EndRequest, StatusResponse};

use super::source::Source;
use super::target::Target;
use super::{MAX_BEHIND, Stop, alarm, compare, follow, report, users, v2};
use crate::config::Migrate;
use crate::util::note;

const SWITCH: &str = "Switch now: change the URLs of all clients. The new cluster accepts writes";

pub(super) async fn run(source: &Source, target: &Target, command: &Migrate) -> Result<(), Stop> {
    if !command.without_auth {
        users::copy_again(source, target).await?;
    }
    loop {
        let latest = source.latest().await?.revision;
        if latest - target.revision() <= MAX_BEHIND {
            break;
        }
        follow::run(source, target, Some(latest)).await?;
    }
    let equal_at = without_writes(source, target, command, finish(source, target, command)).await?;
    if command.with_v2 {
        v2::compare_ended(source, target, command).await?;
    }
    report_end(equal_at)
}

/// For a source that has only v2 keys.
pub(super) async fn run_v2(
    source: &Source,
    target: &Target,
    command: &Migrate,
) -> Result<(), Stop> {
    let finish = async {
        v2::synchronize(source, target, command).await?;
        v2::compare_and_end(source, target, command).await
    };
    without_writes(source, target, command, finish).await?;
    report_v2_end(target.revision())
}

/// Repeats "Switch now" after the end, if that is still true.
pub(super) async fn confirm(
    source: &Source,
    target: &Target,
    command: &Migrate,
    status: &StatusResponse,
) -> Result<(), Stop> {
    let ended_at = status.ended_at;
    if !command.cut_over {
        return report(format_args!(
            "the migration has ended at revision {ended_at}: there is nothing to follow"
        ));
    }
    let v3_end = if status.is_v2 { 1 } else { ended_at };
    let has_v3_stopped = source.is_etcd_2
        || alarm::is_raised(source).await? && source.latest().await?.revision == v3_end;
    if !has_v3_stopped || command.with_v2 && v2::read_only::was_undone(source).await? {
        return Err(Stop::Fail(format!(
            "the migration has ended at revision {ended_at}, but etcd has accepted writes again since. If clients still use etcd, \
             migrate it to a new, empty cluster"
        )));
    }
    if command.with_v2 {
        v2::compare_ended(source, target, command).await?;
    }
    match (status.is_v2, command.with_v2) {
        (false, _) => report_end(ended_at),
        (true, true) => report_v2_end(ended_at),
        (true, false) => Err(Stop::Fail(
            "v2 keys were migrated: add --with-v2".to_owned(),
        )),
    }
}

/// Lets the source accept writes again.
pub(super) async fn abort(source: &Source, command: &Migrate) -> Result<(), Stop> {
    allow_writes(source, !command.without_v2).await?;
    report("etcd accepts writes again")
}

async fn allow_writes(source: &Source, has_v2: bool) -> Result<(), Stop> {
    if !source.is_etcd_2 {
        alarm::clear(source).await?;
    }
    match has_v2 {
        true => v2::read_only::end(source).await,
        false => Ok(()),
    }
}

/// Prints that the migration has ended.
fn report_end(revision: i64) -> Result<(), Stop> {
    report(format_args!(
        "the v3 keys of both clusters were equal at revision {revision}. {SWITCH}"
    ))
}

/// Prints that the migration of a source with only v2 keys has ended.
fn report_v2_end(index: i64) -> Result<(), Stop> {
    report(format_args!(
        "the listed v2 keys of both clusters were equal at index {index}. {SWITCH}"
    ))
}

/// Makes the source refuse writes, and runs `finish`. If that fails before the mirror has ended, the source accepts writes again.
async fn without_writes<T>(
    source: &Source,
    target: &Target,
    command: &Migrate,
    finish: impl Future<Output = Result<T, Stop>>,
) -> Result<T, Stop> {
    let finished = async {
        if command.with_v2 {
            v2::read_only::begin(source).await?;
        }
        if !source.is_etcd_2 {
            alarm::raise(source).await?;
            note("etcd refuses v3 writes now, because of the alarm CORRUPT");
        }
        note(
            "if this command is interrupted, repeat it, or let etcd accept writes again with --abort",
        );
        finish.await
    };
    match finished.await {
        Err(Stop::Fail(why)) if target.status().await?.is_mirror => {
            allow_writes(source, command.with_v2).await?;
            Err(Stop::Fail(format!("{why}. etcd accepts writes again")))
        }
        finished => finished,
    }
}

/// Copies the last changes, compares all versions, and lets clients write. Returns the compared revision.
async fn finish(source: &Source, target: &Target, command: &Migrate) -> Result<i64, Stop> {
    // The source has no later revision, because it refuses writes.
    let latest = source.latest().await?.revision;
    follow::run(source, target, Some(latest)).await?;
    follow::synchronize(source, target, latest, true).await?;
    compare::run(source, target, latest).await?;
    assert_eq!(latest, target.revision(), "CUTOVER-1");
    match command.with_v2 {
        true => v2::copy_and_end(source, target, command).await?,
        false => target.end(EndRequest::default()).await?,
    }
    Ok(latest)
}
