//! Ends the migration: stops writes to the source, compares both clusters, and lets clients write
//! to the target.
//!
//! CUTOVER-1: clients can write to the target only after both clusters had the same checksum of all
//!     versions at the same revision, and while the source refuses writes. For a source with only
//!     v2 keys, all nodes are compared instead.

use std::cell::Cell;

use quorate_planted::planted;
use quorate_proto::mirrorpb::{EndRequest, StatusRequest, StatusResponse};

use crate::command::Migrate;
use crate::release::{self, StoppedBy};
use crate::source::Source;
use crate::stop::Stop;
use crate::target::{Target, has_v2_copy};
use crate::{alarm, compare, follow, users, v2};

const SWITCH: &str = "Switch now: change the URLs of all clients. The new cluster accepts writes";

/// A cut-over with all its attempts. After a failure, its owner calls [`release::after_failure`].
#[derive(Clone, Copy)]
pub(crate) struct CutOver<'a> {
    pub(crate) source: &'a Source,
    pub(crate) target: &'a Target,
    pub(crate) command: &'a Migrate,
    /// Set before the first request that stops the writes of the source.
    pub(crate) stopped_by: &'a Cell<Option<StoppedBy>>,
}

impl CutOver<'_> {
    pub(crate) async fn run(self) -> Result<(), Stop> {
        let (source, target, command) = (self.source, self.target, self.command);
        // A retry does not keep clients waiting for another snapshot.
        if !command.without_auth && self.stopped_by.get().is_none() {
            users::copy_again(source, target).await?;
        }
        // Clients cannot write during the next step, so copy most of the backlog before it.
        loop {
            let latest = source.latest().await?.revision;
            if latest - target.revision() <= target.env.limits.max_behind {
                break;
            }
            follow::run(source, target, Some(latest)).await?;
        }
        self.stop_writes().await?;
        let equal_at = finish(source, target, command).await?;
        if command.with_v2 {
            v2::compare_ended(source, target, command, v2::COPY_DELAY_S).await?;
        }
        report_end(target, command, End::Revision(equal_at)).await
    }

    /// For a source that has only v2 keys.
    pub(crate) async fn run_v2(self) -> Result<(), Stop> {
        let (source, target, command) = (self.source, self.target, self.command);
        self.stop_writes().await?;
        v2::synchronize(source, target, command).await?;
        v2::compare_and_end(source, target, command).await?;
        report_end(target, command, End::Index(target.revision())).await
    }

    /// Begins a new attempt, and makes the source refuse writes.
    async fn stop_writes(self) -> Result<(), Stop> {
        let (source, target, command) = (self.source, self.target, self.command);
        let status = target.status().await?;
        if !status.is_mirror {
            return Err(Stop::Retry("an earlier cut-over has ended".to_owned()));
        }
        // From here on, no `End` of an earlier attempt or process can take effect.
        target.begin_attempt(&status, status.complete_at).await?;
        if self.stopped_by.get().is_none() {
            self.stopped_by
                .set(Some(match release::is_stopped(source, command).await? {
                    true => StoppedBy::EarlierProcess,
                    false => StoppedBy::ThisProcess,
                }));
        }
        if command.with_v2 {
            v2::read_only::begin(source).await?;
        }
        if !source.is_etcd_2 {
            alarm::raise(source).await?;
            source
                .env
                .note("etcd refuses v3 writes now, because of the alarm CORRUPT");
        }
        source.env.note(
            "if this command is killed, repeat it, or let etcd accept writes again with --abort",
        );
        source.env.watchdog.step();
        Ok(())
    }
}

/// Repeats "Switch now" after the end, if that is still true.
pub(crate) async fn confirm(
    source: &Source,
    target: &Target,
    command: &Migrate,
    status: &StatusResponse,
) -> Result<(), Stop> {
    let ended_at = status.ended_at;
    if !command.cut_over {
        return source.env.report(format_args!(
            "the migration has ended at revision {ended_at}: there is nothing to follow"
        ));
    }
    let v3_end = if status.is_v2 { 1 } else { ended_at };
    let has_v3_stopped = source.is_etcd_2
        || alarm::is_raised(source).await? && source.latest().await?.revision == v3_end;
    if !has_v3_stopped || command.with_v2 && v2::read_only::was_undone(source).await? {
        return Err(Stop::Fail(format!(
            "the migration has ended at revision {ended_at}, but etcd has accepted writes again \
             since. If clients still use etcd, migrate it to a new, empty cluster"
        )));
    }
    if command.with_v2 {
        v2::compare_ended(source, target, command, v2::USUAL_COPY_DELAY_S).await?;
    } else if has_v2_copy(status) {
        let reason = "v2 keys were migrated: add --with-v2";
        return Err(Stop::Fail(reason.to_owned()));
    }
    let end = match status.is_v2 {
        true => End::Index(ended_at),
        false => End::Revision(ended_at),
    };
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
    let status = target
        .send(StatusRequest { with_leases: true }, true)
        .await?;
    let (leases, ttls) = (status.paused_leases.len(), status.paused_ttls);
    if leases > 0 || ttls > 0 {
        target.env.note(format_args!(
            "{leases} leases and {ttls} v2 TTLs do not expire until they are renewed in the new \
             cluster. When no client uses etcd any more, run {}",
            command.with_flags("--confirm-switch")
        ));
    }
    target.env.report(match end {
        End::Revision(revision) => {
            format!("the v3 keys of both clusters were equal at revision {revision}. {SWITCH}")
        }
        End::Index(index) => {
            format!("the listed v2 keys of both clusters were equal at index {index}. {SWITCH}")
        }
    })
}

/// Copies the last changes, compares all versions, and lets clients write. Returns the compared
/// revision.
async fn finish(source: &Source, target: &Target, command: &Migrate) -> Result<i64, Stop> {
    // The source has no later revision, because it refuses writes.
    let latest = source.latest().await?.revision;
    follow::run(source, target, Some(latest)).await?;
    follow::synchronize(source, target, latest, true).await?;
    if !planted!(CutsOverWithoutComparison) {
        compare::run(source, target, latest).await?;
    }
    assert_eq!(latest, target.revision(), "CUTOVER-1");
    match command.with_v2 {
        true => v2::copy_and_end(source, target, command).await?,
        false => target.end(EndRequest::default()).await?,
    }
    Ok(latest)
}
