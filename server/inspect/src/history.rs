//! The versions of a key.

use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_backup::BackupError;
use quorate_history::{Moment, Versions, summarize, version};
use quorate_proto::inspect::{BackupSearch, HistoryRequest, HistoryResponse};
use quorate_proto::list::limit;
use quorate_store::{Key, KeyRange, Refusal, Requester, Revision, prefetch};
use tonic::Status;

use crate::backup_search::BackupReader;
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
        if request.with_summaries {
            let label = move || {
                summarize(&mut response.versions);
                response
            };
            response = self.run_decoder(label).await?;
        }
        Ok(framed(&response))
    }

    async fn versions_in_backup(
        &self,
        request: &HistoryRequest,
    ) -> Result<HistoryResponse, Status> {
        let reason = "reading the backup requires the root role and a member started with \
            --backup-to";
        let access = (self.backup.clone()).ok_or_else(|| Status::failed_precondition(reason))?;
        let before = Revision::from_wire(request.before_revision).unwrap_or(Revision::MAX_LOADED);
        let key = Key::from(&request.key[..]);
        let limit = limit(request.limit, LIMIT).max(2);
        let page = access.run("history", move |backup| backup_page(backup, key, before, limit));
        let page = page.await.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(HistoryResponse { header: self.api.latest_header(), ..page })
    }

    async fn versions_in_store(&self, request: &HistoryRequest) -> Result<HistoryResponse, Status> {
        let key = Key::from(&request.key[..]);
        let read = self.api.node.reader().read(|store, values| {
            let before = Revision::from_wire(request.before_revision);
            let before = before.unwrap_or(store.revision().next());
            let mut versions = Vec::new();
            let mut bytes = 0;
            let mut more = false;
            for found in store.versions(&key, before) {
                // Checked before adding, so `more` is set only if another version exists, and a
                // single large value is still returned.
                more = versions.len() == limit(request.limit, LIMIT) || bytes >= MAX_BYTES;
                if more {
                    break;
                }
                bytes += found.value_len();
                let read = version(store, &key, found, values).inspect_err(|_| {
                    let older = store.versions(&key, found.revision());
                    prefetch(older.take(limit(request.limit, LIMIT) - versions.len() - 1), values);
                });
                versions.push(read?);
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

/// Replays only one full copy and its log, so a page that is not the last may be empty.
fn backup_page(
    mut backup: BackupReader,
    key: Key,
    before: Revision,
    limit: usize,
) -> Result<HistoryResponse, BackupError> {
    let archive =
        backup.archive(|copies| Moment::Revision(before.previous()).copy_before(copies))?;
    let mut versions = Versions::new(key, before, limit, MAX_BYTES);
    backup.replay(&archive, 1, &mut |source| {
        versions.add(source).map_err(BackupError::member)?;
        let has_all = source.store.revision().next() >= before;
        Ok(if has_all { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    // The next page repeats the oldest version. The key was not written between that and the copy.
    let copied = Revision::new(archive.catalog.copies[0].point.revision).min(Revision::MAX_LOADED);
    let oldest = versions.oldest();
    let last = if versions.is_full() {
        oldest
    } else if archive.has_older_copies {
        Some(oldest.map_or(copied, |oldest| oldest.min(copied)))
    } else {
        None
    };
    Ok(HistoryResponse {
        header: None,
        versions: versions.finish(),
        more: last.is_some(),
        next_before_revision: last.map_or(0, |last| last.next().to_wire()),
        backup: Some(BackupSearch { problems: backup.problems }),
    })
}
