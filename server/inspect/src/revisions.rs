//! The list of revisions: first from the member's store, then from its backup.

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_backup::BackupError;
use quorate_history::{Moment, PageJoiner, Revisions, Source};
use quorate_proto::inspect::{BackupSearch, RevisionsRequest, RevisionsResponse};
use quorate_store::{KeyRange, Refusal, Requester, Revision, Store, Values};
use tonic::Status;

use crate::backup_search::BackupReader;
use crate::handlers::InspectApi;

impl InspectApi<'_> {
    /// Answers `Revisions`.
    pub(crate) async fn revisions(
        &self,
        requester: &Requester,
        request: RevisionsRequest,
    ) -> Result<Bytes, Status> {
        let joiner = PageJoiner::new(&request)
            .map_err(|_| Status::invalid_argument("`fold_state` is not that of a response"))?;
        let is_stale = !self.try_linearize().await?;
        if request.is_single_key {
            let key = KeyRange::from_wire(request.prefix.clone(), Bytes::new());
            self.api.permit_read(requester, &key.map_err(status::refused)?).await?;
        }
        let untimed_revision = self.check_period(request.since, request.until).await?.to_wire();
        let revisions = Revisions::new(&request);
        let start = revisions.next_revision();
        let mut revisions = self.revisions_in_store(requester, revisions).await?;
        let needs_backup = request.with_backup && revisions.needs_older_source();
        let mut page = match if needs_backup { self.backup.clone() } else { None } {
            None => revisions.finish(),
            // The client need not wait for the backup to see these.
            Some(_) if revisions.next_revision() < start => {
                revisions.continue_at(start);
                RevisionsResponse { is_backup_next: true, ..revisions.finish() }
            }
            Some(access) => {
                let command = if request.is_single_key { "history" } else { "changes" };
                let page = access
                    .run(self.memory, command, move |backup| backup_page(backup, &request))
                    .await;
                // The search may have taken minutes.
                self.api.permit(requester, |_, rights| rights.is_root()).await?;
                page.unwrap_or_else(|error| RevisionsResponse {
                    backup: Some(BackupSearch { problems: vec![error.to_string()] }),
                    ..revisions.finish()
                })
            }
        };
        joiner.join(&mut page);
        let header = self.api.latest_header();
        let untimed_revision = untimed_revision.max(page.untimed_revision);
        Ok(framed(&RevisionsResponse { header, is_stale, untimed_revision, ..page }))
    }

    async fn revisions_in_store(
        &self,
        requester: &Requester,
        mut revisions: Revisions,
    ) -> Result<Revisions, Status> {
        let mut has_more = true;
        while has_more {
            let read = |store: &Store, values: &dyn Values| {
                let rights = store.auth().rights(requester).map_err(Refusal::from)?;
                Ok(revisions.read(Source::of(store, values), &rights)?)
            };
            let batch = self
                .api
                .node
                .reader()
                .read_in_turn(self.memory, read)
                .await
                .map_err(status::read)?;
            (has_more, revisions) = self
                .run_decoder(move |limits| {
                    revisions.limit_decoding(limits);
                    (revisions.add(batch), revisions)
                })
                .await?;
        }
        Ok(revisions)
    }
}

/// Reads the period of one full copy, in the history that has the next revision.
fn backup_page(
    mut backup: BackupReader,
    request: &RevisionsRequest,
) -> Result<RevisionsResponse, BackupError> {
    let mut revisions = Revisions::new(request);
    revisions.continue_at(backup.select_write(revisions.next_revision()));
    let newest = Moment::Revision(revisions.next_revision());
    let archive = backup.archive_up_to(newest, |copies| revisions.copy_before(copies))?;
    let mut damage = Vec::new();
    revisions.read_archive(&archive, &mut damage)?;
    damage.into_iter().for_each(|damage| backup.note(damage.error));
    if backup.is_before_restore(revisions.next_revision()) {
        revisions.continue_at(Revision::MAX_LOADED);
    }
    let page = revisions.finish();
    Ok(RevisionsResponse {
        is_backup_next: page.next_revision > 0,
        backup: Some(BackupSearch { problems: backup.problems }),
        ..page
    })
}
