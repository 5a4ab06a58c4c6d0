//! The versions of a key.

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_proto::inspect::{BackupSearch, HistoryRequest, HistoryResponse};
use quorate_proto::list::limit;
use quorate_recorder::{summarize, version, version_of};
use quorate_store::{Key, KeyRange, Refusal, Requester, Revision};
use tonic::Status;

use crate::backup_search::SearchError;
use crate::handlers::InspectApi;

const LIMIT: usize = 100;
/// A response ends once it has this many bytes of values.
const MAX_BYTES: usize = 1 << 20;

impl InspectApi<'_> {
    /// Answers `History`.
    pub(crate) async fn history(
        &self,
        requester: &Requester,
        request: HistoryRequest,
    ) -> Result<Bytes, Status> {
        if request.key.is_empty() {
            return Err(status::refused(Refusal::EmptyKey));
        }
        let range = KeyRange::point(request.key.clone());
        self.api.permit_read(requester, &range).await?;
        let mut response = if request.from_backup {
            self.versions_in_backup(&request).await?
        } else {
            self.versions_in_store(&request).await?
        };
        // Labels are not worth a refusal while the decoder is busy.
        if request.with_summaries
            && let Ok(permit) = self.api.decoder().admit()
        {
            let label = move || {
                summarize(&mut response.versions);
                response
            };
            response = permit.run(label).await?;
        }
        Ok(framed(&response))
    }

    async fn versions_in_backup(
        &self,
        request: &HistoryRequest,
    ) -> Result<HistoryResponse, Status> {
        let reason = "reading the backup requires the root role in the default store and a \
            member started with --backup-to";
        let access = (self.backup.clone()).ok_or_else(|| Status::failed_precondition(reason))?;
        let before = Revision::from_wire(request.before_revision).unwrap_or(Revision::MAX_LOADED);
        let (key, limit) = (request.key.clone(), limit(request.limit, LIMIT));
        let page = access.run(move |reader| reader.versions(&key, before, limit)).await;
        let page = page.map_err(|error| Status::failed_precondition(error.to_string()))?;
        let problem = page.problem.map(|error| SearchError::from(error).to_string());
        let versions = page.versions.into_iter();
        let versions = versions.map(|(version, time, value)| version_of(&version, time, value));
        Ok(HistoryResponse {
            header: self.api.latest_header(),
            versions: versions.collect(),
            more: page.next_before.is_some(),
            next_before_revision: page.next_before.map_or(0, Revision::to_wire),
            backup: Some(BackupSearch { problems: problem.into_iter().collect() }),
        })
    }

    async fn versions_in_store(&self, request: &HistoryRequest) -> Result<HistoryResponse, Status> {
        let key = Key::from(&request.key[..]);
        let read = self.api.node.reader().read(|store, values| {
            let before = Revision::from_wire(request.before_revision);
            let before = before.unwrap_or(store.revision().next());
            let (mut versions, mut bytes, mut more) = (Vec::new(), 0, false);
            for found in store.versions(&key, before) {
                // Checked before adding, so `more` is set only if another version exists, and a
                // single large value is still returned.
                more = versions.len() == limit(request.limit, LIMIT) || bytes >= MAX_BYTES;
                if more {
                    break;
                }
                bytes += found.value.len();
                versions.push(version(store, &key, found, values)?);
            }
            Ok((store.revision(), versions, more))
        });
        let (revision, versions, more) = read.await.map_err(status::read)?;
        Ok(HistoryResponse {
            header: Some(self.api.header(revision)),
            versions,
            more,
            ..HistoryResponse::default()
        })
    }
}
