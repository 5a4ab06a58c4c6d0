//! Reads compacted history from the continuous backup, for the operator.
//!
//! A thread runs [`HistoryReader`], and passes its pages through a channel with one slot. It ends
//! at its next object once the call is gone.
//!
//! LOOKBACK-3: only root of the default store makes a member read its backup.
//! LOOKBACK-4: a process runs one such thread at a time, also if the object store hangs. A call
//!     then answers from the store's own history, and names the problem.

use std::time::Duration;

use quorate_api::grpc::{Api, StoreApi, status};
use quorate_backup::{HistoryError, HistoryEvent, HistoryReader, KeyFile, LoggedWrite, WriteQuery};
use quorate_backup_io::Location;
use quorate_net::redact;
use quorate_node::MemoryBudget;
use quorate_proto::inspect::{BackupSearch, Gap};
use quorate_recorder::{Batch, Moment, Search, Source, Write, backup_flags};
use quorate_store::{Position, Requester, Store, Values};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tonic::Status;

/// How long a call waits for its turn, and then for each object.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

static TURN: Semaphore = Semaphore::const_new(1);

/// The right to read the member's backup.
#[derive(Clone)]
pub(crate) struct BackupAccess {
    location: Location,
    cluster_id: u64,
    max_bytes: usize,
    /// Whether this member's uploads fail.
    pub(crate) is_failing: bool,
}

/// Why a backup was not read to the end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SearchError {
    #[error("another backup search is still running: try again later, or use another member")]
    Busy,
    #[error(
        "backup storage has not responded for {}s: check that it is reachable",
        STALL_TIMEOUT.as_secs()
    )]
    Stalled,
    #[error("backup search failed: see the member's log")]
    Panicked,
    #[error("{}", redact(&.0.to_string()))]
    History(#[from] HistoryError),
}

enum Message<T> {
    Event(HistoryEvent),
    End(T),
}

/// The output of the thread. `None` only shows that it makes progress.
struct Messages<T>(mpsc::Receiver<Option<Result<Message<T>, HistoryError>>>);

impl<T> Messages<T> {
    async fn next(&mut self) -> Result<Message<T>, SearchError> {
        loop {
            // Each progress message restarts the timeout, so a long search is not taken for a
            // stall.
            let message = timeout(STALL_TIMEOUT, self.0.recv()).await;
            let message = message.map_err(|_| SearchError::Stalled)?;
            // The thread always sends a final message, so a closed channel means that it panicked.
            if let Some(message) = message.ok_or(SearchError::Panicked)? {
                return Ok(message?);
            }
        }
    }
}

impl BackupAccess {
    /// LOOKBACK-3. `None` also if there is no backup.
    pub(crate) async fn of(api: &Api, requester: &Requester) -> Option<Self> {
        let node = api.cluster_node()?;
        let location = node.config().backup.as_ref()?.location.clone();
        let is_root =
            |store: &Store| (store.auth().rights(requester)).is_ok_and(|rights| rights.is_root());
        api.view(is_root).await.ok()?.then(|| Self {
            location,
            cluster_id: node.cluster_id(),
            // It borrows from the memory that is reserved for a state transfer.
            max_bytes: (MemoryBudget::of(node.config()).bytes / 4).min(1 << 30) as usize,
            is_failing: (node.backups().backup_status())
                .is_some_and(|backup| !backup.error.is_empty()),
        })
    }

    /// The flags with which `quoratectl` reads the same backup.
    pub(crate) fn flags(&self) -> Vec<String> {
        let Location { url, key_file } = &self.location;
        backup_flags(url, key_file.as_ref().map(KeyFile::path))
    }

    /// Runs work that has only a result.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&HistoryReader<'_>) -> Result<T, HistoryError> + Send + 'static,
    ) -> Result<T, SearchError> {
        match self.spawn(|reader, _| work(reader)).await?.next().await? {
            Message::End(result) => Ok(result),
            Message::Event(_) => unreachable!("the work cannot emit events"),
        }
    }

    async fn spawn<T: Send + 'static, F>(self, work: F) -> Result<Messages<T>, SearchError>
    where
        F: FnOnce(&HistoryReader<'_>, &mut dyn FnMut(HistoryEvent)) -> Result<T, HistoryError>,
        F: Send + 'static,
    {
        let turn = timeout(STALL_TIMEOUT, TURN.acquire()).await;
        let (turn, (sender, receiver)) = (turn.map_err(|_| SearchError::Busy)?, mpsc::channel(1));
        // Not a thread of the runtime, which would delay a shutdown.
        std::thread::spawn(move || {
            // A send fails once the call is gone. The reader then stops in `on_progress`.
            let send = |message| _ = sender.blocking_send(Some(message));
            let repository = (self.location.open()).and_then(|all| all.of_cluster(self.cluster_id));
            let result = repository.map_err(HistoryError::from).and_then(|repository| {
                let reader = HistoryReader {
                    repository: &repository,
                    max_bytes: self.max_bytes,
                    // A full channel only means that the call is busy. Stop if it is closed.
                    on_progress: &|| sender.try_send(None).is_ok() || !sender.is_closed(),
                };
                work(&reader, &mut |event| send(Ok(Message::Event(event))))
            });
            // Release the turn first: the final send blocks until the call reads it.
            drop(turn);
            send(result.map(Message::End));
        });
        Ok(Messages(receiver))
    }
}

/// The batches of a search that come from the backup. The store's own history continues them.
#[derive(Default)]
pub(crate) struct BackupFeed {
    /// Ends with whether the period has ended.
    messages: Option<Messages<bool>>,
    next: Option<Position>,
    /// Whether the backup had all, so that the store has nothing to add.
    pub(crate) has_ended: bool,
    /// Whether it has failed before the first batch.
    pub(crate) is_unreachable: bool,
    /// `None` if the backup was not needed, or not available.
    pub(crate) report: Option<BackupSearch>,
}

impl BackupFeed {
    /// The compacted writes of a search.
    pub(crate) async fn of_writes(
        api: &StoreApi,
        access: Option<BackupAccess>,
        search: impl Search + Send + 'static,
    ) -> Result<Self, Status> {
        let (Some(access), scan) = (access, search.scan()) else {
            return Ok(Self::default());
        };
        let is_compacted = api
            .node
            .reader()
            .read(|store, values: &dyn Values| Ok(scan.is_compacted(Source::of(store, values))));
        // Avoid the object store if the local history covers the whole search.
        if !is_compacted.await.map_err(status::read)? {
            return Ok(Self::default());
        }
        let messages = access.spawn(move |reader, emit| {
            let query = WriteQuery {
                since: scan.lower_bounds(),
                until: Moment::upper_bounds(scan.until),
                wants: &|key, is_deletion| search.wants(key, is_deletion),
                needs_previous: &|key, is_deletion| search.needs_previous(key, is_deletion),
            };
            reader.writes(&query, emit)
        });
        Ok(Self::new(messages.await))
    }

    /// The keys of a search at a compacted moment.
    pub(crate) async fn of_keys(
        access: BackupAccess,
        search: impl Search + Send + 'static,
        at: Moment,
    ) -> Self {
        let messages = access.spawn(move |reader, emit| {
            let wants = |key: &[u8]| search.wants(key, false);
            reader.keys_at(Moment::upper_bounds(Some(at)), &wants, emit)?;
            Ok(true)
        });
        Self::new(messages.await)
    }

    fn new(messages: Result<Messages<bool>, SearchError>) -> Self {
        let problems = messages.as_ref().err().map(ToString::to_string);
        let problems = problems.into_iter().collect();
        Self {
            is_unreachable: messages.is_err(),
            messages: messages.ok(),
            report: Some(BackupSearch { problems }),
            ..Self::default()
        }
    }

    /// Returns `None` at the end, after a failure, and as soon as the store has the rest.
    pub(crate) async fn next(&mut self, api: &StoreApi) -> Option<Batch> {
        // The channel is put back only after a batch. Every early return drops it, which stops the
        // thread.
        let mut messages = self.messages.take()?;
        // Read each time, because the store may compact during a long search.
        let oldest = api.view(Store::oldest).await.ok()?;
        if self.next.is_some_and(|next| next.revision > oldest) {
            return None;
        }
        let (writes, gap, next) = loop {
            match messages.next().await {
                Ok(Message::Event(HistoryEvent::Writes(writes, next))) => {
                    break (writes, None, next);
                }
                // The gap reaches the local history, so the backup has nothing more to add.
                Ok(Message::Event(HistoryEvent::Gap(_, last))) if last >= oldest => return None,
                Ok(Message::Event(HistoryEvent::Gap(first, last))) => {
                    let gap =
                        Gap { first_revision: first.to_wire(), last_revision: last.to_wire() };
                    break (Vec::new(), Some(gap), Position::start_of(last.next()));
                }
                Ok(Message::Event(HistoryEvent::Problem(error))) => self.note(&error.into()),
                Ok(Message::End(has_ended)) => {
                    self.has_ended = has_ended;
                    return has_ended.then(|| Batch::last(self.next));
                }
                Err(error) => {
                    self.note(&error);
                    self.is_unreachable = self.next.is_none();
                    return None;
                }
            }
        };
        (self.messages, self.next) = (Some(messages), Some(next));
        Some(Batch::of(writes.into_iter().map(convert).collect(), gap, next))
    }

    fn note(&mut self, error: &SearchError) {
        let problems = &mut self.report.get_or_insert_default().problems;
        problems.push(error.to_string());
        problems.dedup();
    }
}

fn convert(write: LoggedWrite) -> Write {
    Write {
        key: write.key,
        position: write.position,
        time: write.time,
        before: write.before,
        after: write.after,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// LOOKBACK-4.
    #[tokio::test(start_paused = true)]
    async fn a_hanging_backup_store_takes_one_thread_and_fails_each_search() {
        let directory = tempfile::tempdir().unwrap();
        let access = BackupAccess {
            location: Location { url: directory.path().display().to_string(), key_file: None },
            cluster_id: 1,
            max_bytes: 1 << 20,
            is_failing: false,
        };
        let (release, released) = std::sync::mpsc::channel::<()>();
        let hanging = access.clone().run(move |_| Ok(released.recv())).await;
        assert!(matches!(hanging, Err(SearchError::Stalled)));
        for _ in 0..100 {
            let result = access.clone().run(|_| Ok(())).await;
            assert!(matches!(result, Err(SearchError::Busy)));
        }
        drop(release);
        tokio::time::resume();
        access.run(|_| Ok(())).await.unwrap();
    }
}
