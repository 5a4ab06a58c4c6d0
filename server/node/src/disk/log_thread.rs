//! The thread that writes the log: runs [`LogWriter`] on real files.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use quorate_log::{Journal, LogError};
use quorate_member::{FileJob, LogRequest, LogWriter, Persisted, SegmentFiles as _};

use super::files::{Files, ReserveOptions};
use super::no_fsync::needs_syncs;
use super::{FsDisk, Segments};

/// Time without requests after which the end of the log is recorded. An invalid batch before that
/// point is corruption, not a torn write. Each record writes a page, which wears flash as much as a
/// request does.
const IDLE: Duration = Duration::from_secs(1);
/// Size in bytes at which a batch is written even if more requests wait.
const BATCH_BYTES: usize = 1 << 20;

/// Requests for the log. `None` ends the thread.
type Message = Option<LogRequest>;

/// Sends requests to the thread. After the thread has ended, requests are dropped without an
/// answer.
#[derive(Clone, Debug)]
pub struct LogQueue(Sender<Message>);

impl LogQueue {
    /// Creates a queue, and the receiver that [`LogThread::start`] takes.
    pub fn new() -> (Self, Receiver<Message>) {
        let (sender, receiver) = channel();
        (Self(sender), receiver)
    }

    /// Queues a request.
    pub fn request(&self, request: LogRequest) {
        let _ = self.0.send(Some(request));
    }
}

/// The running thread. Dropping it has the effect of [`Self::stop`].
#[derive(Debug)]
pub struct LogThread {
    queue: LogQueue,
    thread: Option<JoinHandle<Result<(), LogError>>>,
}

impl LogThread {
    /// Starts the thread that owns `journal`, and one that prepares segment files for it.
    ///
    /// `on_done` is called on the thread: after each sync with what became durable, and once with
    /// the error that ended the thread. It must not block.
    ///
    /// # Panics
    /// If the system cannot start a thread.
    pub fn start(
        queue: LogQueue,
        requests: Receiver<Message>,
        journal: Journal<FsDisk>,
        segments: Arc<Segments>,
        options: ReserveOptions,
        on_done: impl Fn(Result<Vec<Persisted>, LogError>) + Send + 'static,
    ) -> Self {
        let files = Files::start(&journal, segments, options);
        let disk = journal.disk().untimed();
        let mut writer = LogWriter::new(journal, files, BATCH_BYTES);
        let run = move || {
            let run = AssertUnwindSafe(|| run(&mut writer, &disk, &requests, &on_done));
            // The panic was already logged; the state on disk is unknown.
            let ended = catch_unwind(run).unwrap_or(Err(LogError::Poisoned));
            if let Err(error) = &ended {
                on_done(Err(error.clone()));
            }
            ended
        };
        let thread = Builder::new().name("quorate-log".into()).spawn(run);
        let thread = thread.expect("a process that starts gets its first few threads");
        Self { queue, thread: Some(thread) }
    }

    /// Makes all queued requests durable, records the log's end and ends the thread.
    ///
    /// # Errors
    /// The error that ended the thread, now or earlier.
    pub fn stop(mut self) -> Result<(), LogError> {
        self.end()
    }

    fn end(&mut self) -> Result<(), LogError> {
        // This fails only if the thread has ended.
        let _ = self.queue.0.send(None);
        let join = |thread: JoinHandle<_>| thread.join().unwrap_or(Err(LogError::Poisoned));
        self.thread.take().map_or(Ok(()), join)
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        // `on_done` has received the error.
        let _ = self.end();
    }
}

fn run(
    writer: &mut LogWriter<FsDisk, Files>,
    disk: &FsDisk,
    requests: &Receiver<Message>,
    on_done: &impl Fn(Result<Vec<Persisted>, LogError>),
) -> Result<(), LogError> {
    let mut is_stopping = false;
    while !is_stopping {
        let retry = writer.files_mut().retry_if_low_on_space();
        // Once the end is recorded, only a disk that is low on space needs a timer.
        let idle = if writer.is_marked() { retry } else { IDLE };
        match requests.recv_timeout(idle) {
            Ok(Some(first)) => {
                let mut adds_member = needs_syncs(&first);
                // Group commit: requests that queued up during the last sync join this batch.
                let next = || {
                    let message = requests.try_recv().ok()?;
                    is_stopping = message.is_none();
                    adds_member |= message.as_ref().is_some_and(needs_syncs);
                    message
                };
                let persisted = writer.run(first, next)?;
                // NOFSYNC-1: this must happen before `on_done` reports the entry as durable.
                if adds_member && disk.skips_syncs() {
                    tracing::warn!(
                        "--unsafe-no-fsync is ignored from now on because a member is being added"
                    );
                    disk.resume_syncs()?;
                    // The disk may have had no space for the reserve.
                    writer.files_mut().send(FileJob::Reserve(0));
                }
                if !persisted.is_empty() {
                    on_done(Ok(persisted));
                }
            }
            Ok(None) | Err(RecvTimeoutError::Disconnected) => is_stopping = true,
            Err(RecvTimeoutError::Timeout) => writer.mark_idle()?,
        }
    }
    writer.mark_idle()
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::mpsc;

    use bytes::Bytes;
    use quorate_log::{
        Config, Entry, EntryKind, HardState, Identity, Position, segment_name, verify,
    };
    use quorate_member::{OlderLog, Persist};
    use quorate_store::ValueAt;
    use tokio::sync::watch;

    use super::*;
    use crate::unlocked::Unlocked;

    const CONFIG: Config = Config::fixed(16 << 10);

    fn options() -> ReserveOptions {
        ReserveOptions {
            checkpoint_bytes: 1 << 10,
            is_low_on_space: false,
            reserve_state: watch::Sender::new(None),
            disk_size: watch::Sender::new(None),
        }
    }

    fn entry(index: u64) -> Entry {
        let data = Bytes::from(format!("value of {index} ").repeat(20));
        Entry { index, term: 1, kind: EntryKind::Normal, data }
    }

    /// An empty log and its segments.
    fn create(directory: &Path) -> (Journal<FsDisk>, Arc<Segments>) {
        let disk = FsDisk::open(directory).unwrap();
        let identity = Identity::create(&disk, CONFIG, [7; 16], 1, 2).unwrap();
        let (journal, _) = Journal::open(disk.clone(), identity.directory, CONFIG, None).unwrap();
        let segments = Segments::open(&disk).unwrap();
        (journal, segments)
    }

    fn start(
        journal: Journal<FsDisk>,
        segments: &Arc<Segments>,
        on_done: impl Fn(Result<Vec<Persisted>, LogError>) + Send + 'static,
    ) -> (LogQueue, LogThread) {
        let (queue, requests) = LogQueue::new();

        let thread = LogThread::start(
            queue.clone(),
            requests,
            journal,
            segments.clone(),
            options(),
            on_done,
        );
        (queue, thread)
    }

    fn position_for(queue: &LogQueue, applied: u64) -> Receiver<Position> {
        let (response, position) = channel();
        queue.request(LogRequest::PositionFor { applied, older: OlderLog::default(), response });
        position
    }

    fn persist(ready: u64) -> Persist {
        let entries = (ready * 3 - 2..=ready * 3).map(entry).collect();
        let hard = (ready == 1).then_some(HardState { term: 1, vote: 1, commit: 0 });
        Persist { ready, hard, entries, commit: ready * 3 - 3 }
    }

    #[test]
    fn all_that_was_queued_is_reported_in_order_readable_and_there_after_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(directory.path()).unwrap();
        let identity = Identity::create(&disk, CONFIG, [7; 16], 1, 2).unwrap();
        let (timed, stats) = disk.timed();
        let (journal, _) = Journal::open(timed, identity.directory, CONFIG, None).unwrap();
        let segments = Segments::open(&disk).unwrap();
        let (report, reports) = mpsc::channel();
        let (queue, thread) = start(journal, &segments, move |done| {
            report.send(done.unwrap()).unwrap();
        });
        for ready in 1..=100 {
            queue.request(LogRequest::Persist(persist(ready)));
        }
        let position = position_for(&queue, 300).recv().unwrap();
        assert!(position.segment() > 3, "100 kB went into segments of 16 KiB");
        thread.stop().unwrap();
        let done: Vec<Persisted> = reports.iter().flatten().collect();
        assert_eq!(
            done.iter().map(|done| done.ready).collect::<Vec<_>>(),
            (1..=100).collect::<Vec<_>>()
        );
        assert!(stats.syncs.count() > 0);

        let reader = segments.reader(Unlocked::for_test());
        for (index, at) in done.iter().flat_map(|done| &done.at) {
            let data = entry(*index).data;
            let len = u32::try_from(data.len()).unwrap();
            let value = ValueAt { segment: at.segment, offset: at.offset, len, crc: 0 };
            assert_eq!(reader.bytes(value), Ok(&data[..]));
        }

        let report = verify(&disk).unwrap();
        assert!(report.is_sound() && report.torn.is_none(), "{report}");
        let (_, recovered) = Journal::open(disk, identity.directory, CONFIG, None).unwrap();
        let found: Vec<Entry> = recovered.entries.into_iter().map(|(entry, _)| entry).collect();
        assert_eq!(found, (1..=300).map(entry).collect::<Vec<_>>());
        assert_eq!(recovered.hard, HardState { term: 1, vote: 1, commit: 297 });
    }

    #[test]
    fn only_freed_segments_are_unmapped() {
        let directory = tempfile::tempdir().unwrap();
        let (journal, segments) = create(directory.path());
        let (report, reports) = mpsc::channel();
        let (queue, thread) = start(journal, &segments, move |done| {
            report.send(done.unwrap()).unwrap();
        });
        for ready in 1..=100 {
            queue.request(LogRequest::Persist(persist(ready)));
        }
        // A member frees only entries that were reported as durable.
        assert_eq!(reports.iter().flatten().take(100).count(), 100);
        let mut position = position_for(&queue, 300).recv().unwrap();
        let last = position.segment();
        position.retain(|segment| segment == 2);
        queue.request(LogRequest::Free(vec![position.clone(), position]));
        thread.stop().unwrap();

        let path = |number| directory.path().join(segment_name(number));
        for number in 1..=last {
            let is_live = number == 2 || number == last;
            let value = ValueAt { segment: number, offset: 0, len: 1, crc: 0 };
            let is_mapped = segments.reader(Unlocked::for_test()).bytes(value).is_ok();
            assert_eq!(is_mapped, is_live, "segment {number}");
            let is_in_maps = quorate_os::is_mapped(&path(number));
            assert_ne!(is_in_maps, Some(!is_live), "segment {number}");
            assert_eq!(path(number).exists(), is_live, "segment {number}");
        }
    }

    #[test]
    fn a_broken_invariant_of_the_log_is_reported() {
        let directory = tempfile::tempdir().unwrap();
        let (journal, segments) = create(directory.path());
        let (report, reports) = mpsc::channel();
        let (queue, thread) = start(journal, &segments, move |done| {
            report.send(done.map(|done| done.len())).unwrap();
        });
        // Entries 1 to 3, then 7 to 9.
        for ready in [1, 3] {
            queue.request(LogRequest::Persist(persist(ready)));
        }
        let failure = reports.iter().find_map(Result::err);
        assert_eq!(failure, Some(LogError::Poisoned));
        assert_eq!(thread.stop(), Err(LogError::Poisoned));
    }

    #[test]
    fn an_entry_that_fits_no_segment_is_reported_and_ends_the_thread() {
        let directory = tempfile::tempdir().unwrap();
        let (journal, segments) = create(directory.path());
        let (report, reports) = mpsc::channel();
        let (queue, thread) = start(journal, &segments, move |done| {
            report.send(done.map(|done| done.len())).unwrap();
        });
        let data = Bytes::from(vec![0; 20 << 10]);
        let entries = vec![Entry { data, ..entry(1) }];
        queue.request(LogRequest::Persist(Persist { ready: 1, hard: None, entries, commit: 0 }));
        let failure = reports.recv().unwrap().unwrap_err();
        assert!(matches!(failure, LogError::TooLarge { .. }), "{failure}");
        assert!(position_for(&queue, 1).recv().is_err());
        assert!(matches!(thread.stop().unwrap_err(), LogError::TooLarge { .. }));
        assert!(reports.recv().is_err(), "nothing is reported after the failure");
    }
}
