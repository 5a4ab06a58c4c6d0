//! The moments and periods in requests. Every call that takes a time checks it here (TIME-1).

use quorate_api::grpc::status;
use quorate_backup_io::wall_clock;
use quorate_history::{Moment, Source, UnknownTime};
use quorate_proto::inspect;
use quorate_store::{Revision, Store, Values};
use tonic::Status;

use crate::handlers::InspectApi;

/// Where the state of a moment is.
#[derive(Clone, Copy)]
pub(crate) enum Past {
    /// At this revision of the member's store, until the next compaction.
    InStore(Revision),
    /// Only a backup may have it.
    Compacted,
}

impl InspectApi<'_> {
    /// Finds the state of a moment. Fails for a time whose state is not known.
    pub(crate) async fn find(&self, at: Moment) -> Result<Past, Status> {
        match self.resolve(at).await? {
            Ok(revision) => Ok(Past::InStore(revision)),
            Err(UnknownTime::BeforeHistory) => Ok(Past::Compacted),
            Err(unknown) => Err(refused(unknown)),
        }
    }

    /// Fails if a period reaches into the future, or if its end is not known. If it begins among
    /// imported revisions, returns the last of them, and otherwise zero.
    pub(crate) async fn check_period(
        &self,
        since: Option<inspect::Moment>,
        until: Option<inspect::Moment>,
    ) -> Result<Revision, Status> {
        let latest = self.api.view(Store::revision).await;
        if let Some(until) = Moment::from_wire(until) {
            check_revision(until, latest, latest)?;
            match self.resolve(until).await? {
                // The search reports a gap, and lists the time of each write.
                Ok(_) | Err(UnknownTime::BeforeHistory | UnknownTime::ClockJump { .. }) => {}
                Err(unknown) => return Err(refused(unknown)),
            }
        }
        let Some(since) = Moment::from_wire(since) else { return Ok(Revision::ZERO) };
        // A client that polls asks for the writes from the next revision on.
        check_revision(since, latest.next(), latest)?;
        match self.resolve(since).await? {
            Err(future @ UnknownTime::Future { .. }) => Err(refused(future)),
            Err(UnknownTime::Imported(revision)) => Ok(revision),
            Ok(_) | Err(_) => Ok(Revision::ZERO),
        }
    }

    async fn resolve(&self, at: Moment) -> Result<Result<Revision, UnknownTime>, Status> {
        let resolve = |store: &Store, values: &dyn Values| {
            Ok(Source::of(store, values).resolve(at, wall_clock()))
        };
        self.api.node.reader().read(self.memory, resolve).await.map_err(status::read)
    }
}

fn check_revision(bound: Moment, max: Revision, latest: Revision) -> Result<(), Status> {
    match bound {
        Moment::Revision(revision) if revision > max => Err(Status::out_of_range(format!(
            "revision {revision} is in the future: this member is at revision {latest}. A time \
             looks like 5m or 2026-12-24T18:30:00Z"
        ))),
        Moment::Revision(_) | Moment::Time(_) => Ok(()),
    }
}

fn refused(unknown: UnknownTime) -> Status {
    Status::out_of_range(unknown.to_string())
}
