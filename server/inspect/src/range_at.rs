//! The revision of a time, and ranges whose revision is compacted.

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_history::{Moment, RangeError, read_range};
use quorate_node::Pace;
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::inspect::{RangeAtRequest, RangeAtResponse};
use quorate_proto::list::limit;
use quorate_store::tree::View;
use quorate_store::{Key, KeyRange, ReadError, Requester, Revision, Store, UnixMs};
use tonic::Status;

use crate::backup_search::SearchError;
use crate::handlers::InspectApi;
use crate::moments::Past;

/// A range is in memory this many times: as rows, and while it is encoded.
const MEMORY_FACTOR: u64 = 2;
/// The number of keys whose expiry is examined, unless the range has a limit.
const EXPIRY_LIMIT: usize = 10_000;

/// A key that a v2 TTL ends.
struct ExpiringKey {
    key: Key,
    /// `None` if only a directory above it has a TTL.
    expiration: Option<UnixMs>,
}

/// What one step under the store's lock has found.
#[derive(Default)]
struct ExpiryStep {
    expiring_keys: Vec<ExpiringKey>,
    live_keys: usize,
    /// `None` at the end of the range.
    last_key: Option<Key>,
}

impl ExpiryStep {
    fn read(store: &Store, range: &KeyRange, revision: Revision, limit: usize) -> Self {
        let view = View::new(store, revision);
        let mut pace = Pace::default();
        let mut step = Self::default();
        for (key, version) in store.visit(range, revision) {
            if step.live_keys == limit || !pace.admit(key) {
                break;
            }
            step.last_key = Some(key.clone());
            let Some(version) = version else { continue };
            step.live_keys += 1;
            let expiration = version.expiry().deadline().map(|deadline| deadline.expiration);
            if expiration.is_some() || view.expires_with_directory(key) {
                step.expiring_keys.push(ExpiringKey { key: key.clone(), expiration });
            }
        }
        step
    }
}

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
        let latest = self.api.view(Store::revision).await.to_wire();
        let is_applied = request.at.is_some_and(|at| (1..=latest).contains(&at.revision));
        if !(range.serializable && is_applied) {
            self.api.linearize().await?;
        }
        self.api.permit_read(requester, &keys).await?;
        let header = self.api.latest_header();
        if let Past::InStore(revision) = self.find(moment).await? {
            let mut response =
                RangeAtResponse { header, revision: revision.to_wire(), ..Default::default() };
            if request.with_expiring_keys {
                let limit = limit(range.limit, EXPIRY_LIMIT);
                for entry in self.expiring_keys(keys, revision, limit).await? {
                    response.expiring_keys.push(Bytes::copy_from_slice(&entry.key));
                    response.expirations.push(entry.expiration.map_or(0, |time| time.0));
                }
            }
            return Ok(framed(&response));
        }
        if !request.with_backup || request.with_expiring_keys {
            let oldest = self.api.view(Store::oldest).await;
            return Err(Status::out_of_range(format!(
                "that point in time has been compacted (history starts at revision {oldest})"
            )));
        }
        let (revision, range) = self.range_in_backup(moment, range).await?;
        // The search may have taken minutes.
        self.api.permit(requester, |_, rights| rights.is_root()).await?;
        Ok(framed(&RangeAtResponse {
            header,
            revision: revision.to_wire(),
            range: Some(range),
            ..Default::default()
        }))
    }

    /// Those among the first `limit` keys of a range that a v2 TTL ends, which v3 does not show.
    async fn expiring_keys(
        &self,
        mut rest: KeyRange,
        revision: Revision,
        mut limit: usize,
    ) -> Result<Vec<ExpiringKey>, Status> {
        let pinned = self.api.node.reader().pin(revision.to_wire()).await;
        let (pinned, _) = pinned.map_err(status::refused)?;
        let mut keys = Vec::new();
        let mut bytes = 0;
        while limit > 0 {
            let step = pinned.read_in_turn(self.memory, |store, _| {
                Ok::<_, ReadError>(ExpiryStep::read(store, &rest, revision, limit))
            });
            let step = step.await.map_err(status::read)?;
            let Some(last) = step.last_key else { break };
            bytes += step.expiring_keys.iter().map(|entry| entry.key.len() as u64).sum::<u64>();
            if bytes > self.memory_bytes / MEMORY_FACTOR {
                return Err(Status::resource_exhausted("the keys are too long: set a lower limit"));
            }
            keys.extend(step.expiring_keys);
            rest = rest.after(&last);
            limit -= step.live_keys;
        }
        Ok(keys)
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
        let search = access.run(self.memory, "get", move |mut backup| {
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
