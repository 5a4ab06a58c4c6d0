//! Ends the migration: stops writes to the source, compares both clusters, and lets clients write to the target.
//!
//! CUTOVER-1: clients can write to the target only after both clusters had the same checksum of all versions at the same
//!     revision, and while the source refuses writes.

use quorate_proto::mirrorpb::EndRequest;

use super::source::Source;
use super::target::Target;
use super::{MAX_BEHIND, Stop, alarm, compare, follow, report, users, v2};
use crate::config::Migrate;
use crate::util::note;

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
    alarm::raise(source).await?;
    note("etcd refuses writes now, because of the alarm CORRUPT");
    match finish(source, target, command).await {
        Err(Stop::Fail(why)) if target.status().await?.is_mirror => {
            alarm::clear(source).await?;
            Err(Stop::Fail(format!("{why}. etcd accepts writes again")))
        }
        equal_at => report_end(equal_at?),
    }
}

/// etcd 2 has no v3 keys, so there is nothing to follow.
pub(super) async fn from_etcd_2(
    source: &Source,
    target: &Target,
    command: &Migrate,
) -> Result<(), Stop> {
    if !(command.with_v2 && command.cut_over) {
        let why = "etcd 2 has only v2 keys: stop the clients that write them, and use --with-v2 --cut-over";
        return Err(Stop::Fail(why.to_owned()));
    }
    v2::check(source, command).await?;
    let (id, status) = (v2::cluster_id(source).await?, target.status().await?);
    if status.ended_at == 0 || status.source != id {
        target.begin(id, 1).await?;
        v2::copy_and_end(source, target, &command.v2_hidden).await?;
    }
    report(
        "the v2 keys are copied. Switch now: change the URLs of all clients, and stop etcd, which still accepts writes",
    )
}

/// Prints that the migration has ended.
pub(super) fn report_end(revision: i64) -> Result<(), Stop> {
    report(format_args!(
        "the v3 keys of both clusters were equal at revision {revision}. Switch now: change the URLs of all clients. The new \
         cluster accepts writes"
    ))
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
        true => v2::copy_and_end(source, target, &command.v2_hidden).await?,
        false => target.end(EndRequest::default()).await?,
    }
    Ok(latest)
}
