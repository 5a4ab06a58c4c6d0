//! Finds deleted Kubernetes objects in the member's store, and before that in its backup.
//!
//! Each step copies a batch under the store's lock, and passes it to the decoder's thread. So the
//! threads that serve clients never decode.
//!
//! CHANGES-1: a response has each write that was committed before its call, or is marked as stale.
//!     It is not refused, because operators also need it when the quorum is lost.

use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_backup::BackupError;
use quorate_history::{Deletions, Moment, Recovery, Scan, Source};
use quorate_node::Unavailable;
use quorate_proto::inspect::{
    BackupSearch, DeletionsRequest, DeletionsResponse, RecoverRequest, RecoverResponse,
};
use quorate_store::{ReadError, Refusal, Requester, Revision, Store, Values};
use tokio::runtime::Handle;
use tonic::Status;

use crate::backup_search::SearchError;
use crate::handlers::InspectApi;
use crate::moments::Past;

/// Longer than an election, and shorter than the default timeout of `quoratectl`.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// A search that has been given the compacted writes.
struct Searched<S> {
    search: S,
    /// `None` if the backup was not needed, or not available.
    report: Option<BackupSearch>,
}

impl<S> Searched<S> {
    fn without_backup(search: S) -> Self {
        Self { search, report: None }
    }
}

impl InspectApi<'_> {
    /// Begins a search, and passes it the states of the backup until the store has the rest.
    /// `command` is the subcommand of `quoratectl` that does the same.
    async fn search_backup<S: Send + 'static>(
        &self,
        command: &'static str,
        with_backup: bool,
        begin: impl Fn() -> S,
        scan: fn(&S) -> Scan,
        add_all: fn(&mut S, Source<'_>) -> Result<ControlFlow<()>, BackupError>,
    ) -> Result<Searched<S>, Status> {
        let mut search = begin();
        let reader = self.api.node.reader().clone();
        let scan = scan(&search);
        let access = if with_backup { self.backup.clone() } else { None };
        let Some(access) = access else {
            return Ok(Searched::without_backup(search));
        };
        let start = |store: &Store, values: &dyn Values| {
            Ok(scan.compacted_start(Source::of(store, values)))
        };
        let Some(since) = reader.read(self.memory, start).await.map_err(status::read)? else {
            // The store still has all writes that the search needs.
            return Ok(Searched::without_backup(search));
        };
        let runtime = Handle::current();
        let searched = access.run(self.memory, command, move |mut backup| {
            let replayed = backup.replay_since(since, &mut |source| {
                let flow = add_all(&mut search, source)?;
                // Read each time, because the store may compact during a long search.
                let oldest = runtime.block_on(reader.view(Store::oldest));
                let has_rest = oldest <= source.store.revision();
                Ok(if has_rest { ControlFlow::Break(()) } else { flow })
            });
            replayed.unwrap_or_else(|error| backup.note(error));
            let report = Some(BackupSearch { problems: backup.problems });
            Ok(Searched { search, report })
        });
        Ok(searched.await.unwrap_or_else(|error| Searched {
            search: begin(),
            report: Some(BackupSearch { problems: vec![error.to_string()] }),
        }))
    }

    /// Returns whether this member has caught up with a quorum in time.
    pub(crate) async fn try_linearize(&self) -> Result<bool, Status> {
        let read_index = tokio::time::timeout(QUORUM_TIMEOUT, self.api.node.reader().read_index());
        tokio::select! {
            biased;
            result = read_index => match result {
                Ok(Ok(_)) => Ok(true),
                // CHANGES-1: without a quorum, answer from the local state.
                Ok(Err(Unavailable::TimedOut(_) | Unavailable::NoLeader | Unavailable::Stalled))
                | Err(_) => Ok(false),
                Ok(Err(error)) => Err(status::unavailable(error)),
            },
            // An isolated member responds at once, or every page would wait for the timeout.
            () = self.api.node.cluster().isolated(|_| Some(())) => Ok(false),
        }
    }

    /// Answers `Deletions`.
    pub(crate) async fn deletions(
        &self,
        requester: &Requester,
        request: DeletionsRequest,
    ) -> Result<Bytes, Status> {
        let is_stale = !self.try_linearize().await?;
        self.api.permit_read(requester, &Deletions::new(&request).range()).await?;
        self.check_period(request.since, request.until).await?;
        let revision = self.api.revision();
        let begin = || {
            let mut deletions = Deletions::new(&request);
            // Fix the end now, so that the search finishes even while writes continue.
            deletions.end_at(revision);
            deletions
        };
        let searched = self.search_backup(
            "changes --deleted",
            request.with_backup,
            begin,
            Deletions::scan,
            Deletions::add_all,
        );
        let Searched { search: mut deletions, report } = searched.await?;
        let mut has_more = !deletions.is_done();
        while has_more {
            let read =
                |store: &Store, values: &dyn Values| Ok(deletions.read(Source::of(store, values))?);
            let batch = self
                .api
                .node
                .reader()
                .read_in_turn(self.memory, read)
                .await
                .map_err(status::read)?;
            (has_more, deletions) = self
                .run_decoder(move |limits| {
                    deletions.limit_decoding(limits);
                    (deletions.add(batch), deletions)
                })
                .await?;
        }
        let response = self
            .run_decoder(move |limits| {
                deletions.limit_decoding(limits);
                deletions.finish(&[])
            })
            .await?;
        Ok(framed(&DeletionsResponse {
            header: Some(self.api.header(revision)),
            is_stale,
            backup: report,
            ..response
        }))
    }

    /// Answers `Recover`.
    pub(crate) async fn recover(
        &self,
        requester: &Requester,
        request: RecoverRequest,
    ) -> Result<Bytes, Status> {
        let recovery = Recovery::new(&request);
        let recovery = recovery.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let mut recovery = recovery.with_memory(self.memory_bytes);
        let is_stale = !self.try_linearize().await?;
        self.api.permit_read(requester, &recovery.range()).await?;
        let at = Moment::from_wire(request.at);
        let access = if request.with_backup { self.backup.clone() } else { None };
        self.check_period(request.since, None).await?;
        let mut in_store = None;
        if let Some(at) = at
            && let Past::InStore(revision) = self.find(at).await?
        {
            in_store = Some(revision);
        }
        let is_compacted = at.is_some() && in_store.is_none();
        let (mut recovery, revision, report) = match (at, access) {
            // The store cannot supply the rest, so the backup must be read completely.
            (Some(at), Some(access)) if is_compacted => {
                let read = access.run(self.memory, "recover", move |mut backup| {
                    let state = backup.restore_complete(at)?;
                    recovery.read_at(state.revision());
                    add_all(&mut recovery, state.source()).map(|_| recovery)
                });
                let recovery = read.await.map_err(SearchError::into_status)?;
                (recovery, self.api.revision(), Some(BackupSearch::default()))
            }
            _ if is_compacted => return Err(self.compacted().await),
            _ => {
                let begin = || {
                    let recovery = Recovery::new(&request).expect("it was accepted above");
                    recovery.with_memory(self.memory_bytes)
                };
                let with_backup = request.with_backup && at.is_none();
                let Searched { search, report } = self
                    .search_backup("recover", with_backup, begin, Recovery::scan, add_all)
                    .await?;
                let (recovery, revision) = self.recover_from_store(search, in_store).await?;
                (recovery, revision, report)
            }
        };
        let response = self
            .run_decoder(move |limits| {
                recovery.limit_decoding(limits);
                recovery.finish()
            })
            .await?;
        Ok(framed(&RecoverResponse {
            header: Some(self.api.header(revision)),
            is_stale,
            backup: report,
            free_space: Some(self.free_space(0).await),
            ..response.map_err(too_large)?
        }))
    }

    /// Also returns the revision that was read.
    async fn recover_from_store(
        &self,
        mut recovery: Recovery,
        at: Option<Revision>,
    ) -> Result<(Recovery, Revision), Status> {
        let pinned = self.api.node.reader().pin(at.map_or(0, Revision::to_wire)).await;
        let (pinned, _) = pinned.map_err(|refusal| unreadable(refusal.into()))?;
        match at {
            Some(_) => recovery.read_at(pinned.revision()),
            None => recovery.end_at(pinned.revision()),
        }
        // The backup may have filled it.
        while !recovery.is_page_full() {
            let read =
                |store: &Store, values: &dyn Values| recovery.read(Source::of(store, values));
            let batch = pinned.read_in_turn(self.memory, read).await.map_err(unreadable)?;
            let has_more;
            (has_more, recovery) = self
                .run_decoder(move |limits| {
                    recovery.limit_decoding(limits);
                    (recovery.add(batch), recovery)
                })
                .await?;
            if !has_more.map_err(too_large)? {
                break;
            }
        }
        Ok((recovery, pinned.revision()))
    }
}

/// Adds the writes or keys in one state of a backup.
fn add_all(recovery: &mut Recovery, source: Source<'_>) -> Result<ControlFlow<()>, BackupError> {
    let mut has_more = true;
    while has_more {
        let batch = recovery.read(source).map_err(BackupError::member)?;
        has_more = recovery.add(batch).map_err(BackupError::member)?;
    }
    Ok(if recovery.is_page_full() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
}

fn too_large(error: impl ToString) -> Status {
    Status::resource_exhausted(error.to_string())
}

fn unreadable(error: ReadError) -> Status {
    match error {
        ReadError::Refused(Refusal::Compacted { oldest, .. }) => Status::out_of_range(format!(
            "the history up to revision {oldest} was compacted during the search: try again"
        )),
        ReadError::Refused(refusal) => status::refused(refusal),
        ReadError::Value(error) => status::value(error),
    }
}
