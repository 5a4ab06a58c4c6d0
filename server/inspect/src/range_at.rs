//! The revision of a time, and ranges whose revision is compacted.

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_history::{Moment, RangeError, Source, UnknownTime, read_range};
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::inspect::{RangeAtRequest, RangeAtResponse};
use quorate_store::{KeyRange, Requester, Revision, Store, Values};
use tonic::Status;

use crate::backup_search::SearchError;
use crate::handlers::InspectApi;

/// A range is in memory this many times: as rows, and while it is encoded.
const MEMORY_FACTOR: u64 = 2;

impl InspectApi<'_> {
    /// Answers `RangeAt`.
    pub(crate) async fn range_at(
        &self,
        requester: &Requester,
        request: RangeAtRequest,
    ) -> Result<Bytes, Status> {
        let moment = Moment::from_wire(request.at);
        let moment = moment.ok_or_else(|| Status::invalid_argument("set `at`"))?;
        let range = request.range.unwrap_or_default();
        let keys = KeyRange::from_wire(range.key.clone(), range.range_end.clone());
        let keys = keys.map_err(status::refused)?;
        self.api.linearize().await?;
        self.api.permit_read(requester, &keys).await?;
        let header = self.api.latest_header();
        if let Some(revision) = self.revision_in_store(moment).await? {
            return Ok(framed(&RangeAtResponse {
                header,
                revision: revision.to_wire(),
                range: None,
            }));
        }
        if !request.with_backup {
            let oldest = self.api.view(Store::oldest).await;
            return Err(Status::out_of_range(format!(
                "that point in time has been compacted (history starts at revision {oldest})"
            )));
        }
        let (revision, range) = self.range_in_backup(moment, range).await?;
        // The search may have taken minutes.
        self.api.permit(requester, |_, rights| rights.is_root()).await?;
        Ok(framed(&RangeAtResponse { header, revision: revision.to_wire(), range: Some(range) }))
    }

    /// The revision of a moment; `None` if it is compacted. Fails for a time that is not known.
    pub(crate) async fn revision_in_store(&self, at: Moment) -> Result<Option<Revision>, Status> {
        match self.resolve(at).await? {
            Ok(revision) => Ok(Some(revision)),
            Err(UnknownTime::Compacted) => Ok(None),
            Err(unknown @ UnknownTime::Imported(_)) => {
                Err(Status::out_of_range(unknown.to_string()))
            }
        }
    }

    /// As [`Source::resolve`], but a compacted revision is an error, too.
    pub(crate) async fn resolve(
        &self,
        at: Moment,
    ) -> Result<Result<Revision, UnknownTime>, Status> {
        let resolve = |store: &Store, values: &dyn Values| {
            Ok(match Source::of(store, values).resolve(at) {
                Ok(revision) if revision < store.oldest() => Err(UnknownTime::Compacted),
                result => result,
            })
        };
        self.api.node.reader().read(resolve).await.map_err(status::read)
    }

    async fn range_in_backup(
        &self,
        moment: Moment,
        range: RangeRequest,
    ) -> Result<(Revision, RangeResponse), Status> {
        let Some(access) = self.backup.clone() else {
            return Err(self.compacted().await);
        };
        let max_bytes = usize::try_from(self.memory_bytes / MEMORY_FACTOR).unwrap_or(usize::MAX);
        let search = access.run("get", move |mut backup| {
            let state = backup.restore_complete(moment)?;
            let response = read_range(state.source(), state.revision(), range, max_bytes);
            Ok(response.map(|response| (state.revision(), response)))
        });
        search.await.map_err(SearchError::into_status)?.map_err(|error| match error {
            RangeError::Read(error) => status::read(error),
            RangeError::TooLarge(_) => Status::resource_exhausted(error.to_string()),
        })
    }

    /// The error for a compacted moment, if this call may not read a backup.
    pub(crate) async fn compacted(&self) -> Status {
        let oldest = self.api.view(Store::oldest).await;
        let advice = if self.api.node.config().backup.is_some() {
            "a user with the root role can read it from the backup"
        } else {
            "if there is a backup, use --from-backup"
        };
        Reason::Compacted.attach(Status::out_of_range(format!(
            "that point in time has been compacted (history starts at revision {oldest}): {advice}"
        )))
    }
}
