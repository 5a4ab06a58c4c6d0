//! Group commit: all waiting requests share one write and one sync.
//!
//! Synchronous and without a clock: the server runs it on a separate thread, and `sim` in steps.
//!
//! LOGWRITER-1: a request is answered only after the sync that covers it.
//! LOGWRITER-2: an older build refuses a directory whose log has a command that it cannot apply.

use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use quorate_log::{
    Batches, CopiedValue, DefragRecord, Disk, DiskError, Entry, EntryAt, HardState, Identity,
    Journal, LogError, Position, Reserve,
};
use quorate_planted::planted;
use quorate_store::command::{Command, FIRST_FORMAT};

/// Entries and Raft's hard state that must become durable.
#[derive(Clone, Debug)]
pub struct Persist {
    /// Number of the Raft library's Ready, returned in [`Persisted`].
    pub ready: u64,
    /// The hard state; `None` if it has not changed and there are no other members. Written before
    /// the entries.
    pub hard: Option<HardState>,
    /// New entries; each one replaces those at its index and after it.
    pub entries: Vec<Entry>,
    /// The highest index known to be committed.
    pub commit: u64,
}

/// A [`Persist`] that has become durable.
#[derive(Clone, Debug)]
pub struct Persisted {
    /// The number of the [`Persist`].
    pub ready: u64,
    /// The index of each entry, and where its data is in the log.
    pub at: Vec<(u64, EntryAt)>,
}

/// How much of the log before a checkpoint is kept, and read again by a start.
#[derive(Clone, Copy, Debug, Default)]
pub struct OlderLog {
    /// For other members, in bytes.
    pub peer_bytes: u64,
    /// Other members need no entries up to this index, if that is known.
    pub replicated: Option<u64>,
    /// The last entry in the continuous backup. The log is kept from that entry on.
    pub backed_up: u64,
    /// The limit for that, in bytes.
    pub backup_bytes: u64,
}

/// A request to the writer of the log. Responses are dropped if the receiver is gone.
#[derive(Debug)]
pub enum LogRequest {
    /// Write entries and hard state. [`LogWriter::run`] returns the response.
    Persist(Persist),
    /// Copy values to the end of the log. The response is the location of each copy.
    Copy(Vec<CopiedValue>, Sender<Vec<EntryAt>>),
    /// Append values of a state that is being received. The response is the location of each one,
    /// or why they do not fit; see [`Journal::append_received`].
    Receive(Vec<Bytes>, Sender<Result<Vec<EntryAt>, LogError>>),
    /// The received state has replaced this member's: keep its values.
    KeepReceived,
    /// The received state will not be installed: see [`Journal::discard_received`].
    DiscardReceived,
    /// Where replay must start for a checkpoint; see [`Journal::position_for`].
    PositionFor {
        /// The index of the checkpoint.
        applied: u64,
        /// What is kept of the entries before it.
        older: OlderLog,
        /// The response.
        response: Sender<Position>,
    },
    /// Continue the log after a received state that ends at `index`; see [`Journal::install`].
    Install {
        /// The last entry of the state.
        index: u64,
        /// The data format of the state.
        format: u8,
        /// Raft's hard state.
        hard: HardState,
        /// The response.
        response: Sender<Position>,
    },
    /// Free the segments that none of these checkpoints needs.
    Free(Vec<Position>),
    /// Reserve disk space for a checkpoint of this many bytes. Never shrinks the reserve.
    Reserve(u64),
    /// See [`Reserve::stop_reuse`]. The response is the number of the next segment.
    StopReuse(Sender<u32>),
    /// See [`Journal::seal_before`]. There is a response only if that succeeds.
    SealBefore(u32, Sender<()>),
    /// Write the record of defragmentation.
    SaveDefrag(DefragRecord),
    /// See [`Journal::probe`]. It also fails while the next segment cannot be prepared.
    Probe(Sender<Result<(), DiskError>>),
}

/// Prepares segment files while the log is written. Owned by [`LogWriter`].
pub trait SegmentFiles {
    /// Queues a job.
    fn send(&mut self, job: FileJob);
    /// The segment that has become ready since the last call, if any.
    fn ready(&mut self) -> Option<u32>;
    /// Waits until all jobs have finished, then as [`Self::ready`].
    fn wait(&mut self) -> Option<u32>;
    /// Data in this segment has become durable and will be read.
    fn written(&mut self, segment: u32);
    /// The file of a segment was replaced, and later ones were removed.
    fn rewound(&mut self);
}

/// A piece of work for the thread that prepares segment files.
#[derive(Debug)]
pub enum FileJob {
    /// Prepare this segment. There is a response only if that fails.
    Prepare(u32, Batches, Sender<DiskError>),
    /// Reuse or remove the files of these segments.
    Recycle(Vec<u32>),
    /// Remove the spare files that only a busy member needs.
    ReleaseSpares,
    /// Reserve disk space for a checkpoint of this many bytes. Never shrinks the reserve.
    Reserve(u64),
    /// See [`Reserve::stop_reuse`]. If that succeeds, the response is the segment's number.
    StopReuse(u32, Batches, Sender<u32>),
    /// Write the record of defragmentation.
    SaveDefrag(DefragRecord),
}

impl FileJob {
    /// Does the work, then fills the reserve. Returns the segment that was prepared, if any.
    ///
    /// # Errors
    /// Those of the disk. Failed work is retried with the next job, or by the journal.
    pub fn run<D: Disk>(self, reserve: &mut Reserve<D>) -> Result<Option<u32>, DiskError> {
        let done = match self {
            Self::Prepare(number, batches, failure) => {
                let prepared = reserve.prepare(number, batches).map(|()| Some(number));
                return reserve.fill().and(prepared).inspect_err(|error| {
                    let _ = failure.send(error.clone());
                });
            }
            Self::Recycle(freed) => reserve.recycle(&freed).map(|()| None),
            Self::ReleaseSpares => reserve.release_spares().map(|()| None),
            Self::StopReuse(number, batches, response) => {
                reserve.stop_reuse(number, batches).map(|()| {
                    let _ = response.send(number);
                    Some(number)
                })
            }
            Self::SaveDefrag(record) => reserve.save_defrag(record).map(|()| None),
            Self::Reserve(bytes) => {
                reserve.raise_checkpoint_bytes(bytes);
                Ok(None)
            }
        };
        // Fill the reserve even after a failure: that also updates whether the disk is low on
        // space.
        reserve.fill().and(done)
    }
}

/// The last [`FileJob::Prepare`].
#[derive(Debug)]
struct Preparation {
    segment: u32,
    failure: Receiver<DiskError>,
    /// Why the job before it has failed, if this one is a retry.
    earlier_error: Option<DiskError>,
}

/// Writes the log of one member.
#[derive(Debug)]
pub struct LogWriter<D: Disk, F> {
    journal: Journal<D>,
    files: F,
    /// The highest segment that was requested from `files`.
    requested: u32,
    preparation: Option<Preparation>,
    /// A batch of this size is written even if more requests wait.
    batch_bytes: usize,
    /// The end record is up to date; see [`Journal::record_end`].
    is_marked: bool,
    /// Segments may have been recycled since the log was last idle.
    has_recycled: bool,
    /// An unfinished job may replace the file of the next segment, even if that is prepared.
    may_replace_next: bool,
    /// The directory is known to have the [`quorate_log::identity_version`] of this data format.
    directory_format: u8,
}

impl<D: Disk, F: SegmentFiles> LogWriter<D, F> {
    /// `batch_bytes` is the size at which a batch is written even if more requests wait.
    pub fn new(journal: Journal<D>, files: F, batch_bytes: usize) -> Self {
        let mut writer = Self {
            journal,
            files,
            requested: 0,
            preparation: None,
            batch_bytes,
            is_marked: false,
            has_recycled: true,
            may_replace_next: false,
            directory_format: FIRST_FORMAT,
        };
        writer.prepare_ahead();
        writer
    }

    /// Takes `first` and other waiting requests, writes and syncs them, and answers.
    ///
    /// # Errors
    /// [`LogError`]: the member must stop.
    pub fn run(
        &mut self,
        first: LogRequest,
        mut next: impl FnMut() -> Option<LogRequest>,
    ) -> Result<Vec<Persisted>, LogError> {
        let mut persisted = Vec::new();
        let mut copied = Vec::new();
        let mut received = Vec::new();
        // Requests that arrived during the previous sync are all waiting now, so batches grow with
        // the load and nothing waits for a timer.
        let mut request = Some(first);
        let mut has_received = false;
        while let Some(taken) = request {
            has_received |= matches!(taken, LogRequest::Receive(..));
            match taken {
                LogRequest::Persist(persist) => persisted.push(self.append(persist)?),
                LogRequest::Copy(moved, sender) => copied.push((sender, self.copy(&moved)?)),
                LogRequest::Receive(values, sender) => match self.receive(values) {
                    Ok(locations) => received.push((sender, locations)),
                    // The transfer fails, but the member continues.
                    Err(error @ (LogError::Full(_) | LogError::TooLarge { .. })) => {
                        let _ = sender.send(Err(error));
                    }
                    Err(error) => return Err(error),
                },
                LogRequest::DiscardReceived => {
                    // Their job has ended, and their locations are about to become invalid.
                    received.clear();
                    self.discard_received()?;
                }
                other => self.manage(other)?,
            }
            let is_full = self.journal.buffered_bytes() >= self.batch_bytes;
            request = if is_full { None } else { next() };
        }
        self.sync()?;
        // New records follow the recorded end.
        self.is_marked &= persisted.is_empty() && copied.is_empty() && !has_received;
        // Announce the segments before any response reveals a location in them.
        let entries = persisted.iter().flat_map(|done| &done.at).map(|(_, at)| at);
        let copies = copied.iter().flat_map(|(_, locations)| locations);
        let values = received.iter().flat_map(|(_, locations)| locations);
        for at in entries.chain(copies).chain(values) {
            self.files.written(at.segment);
            // The journal has prepared this segment itself, perhaps from the reserve. Only a job
            // notices that, and until then more writes would be admitted (ADMISSION-1).
            if at.segment > self.requested {
                self.requested = at.segment;
                self.files.send(FileJob::Reserve(0));
            }
        }
        for (sender, locations) in copied {
            let _ = sender.send(locations);
        }
        for (sender, locations) in received {
            let _ = sender.send(Ok(locations));
        }
        self.prepare_ahead();
        Ok(persisted)
    }

    /// Records the log's end, unless that was done: an invalid batch before it is then corruption,
    /// not a torn write.
    ///
    /// # Errors
    /// As [`Self::run`].
    pub fn mark_idle(&mut self) -> Result<(), LogError> {
        if !self.is_marked {
            self.journal.record_end()?;
            self.is_marked = true;
        }
        self.prepare_ahead();
        Ok(())
    }

    /// Whether the log's end is recorded.
    pub fn is_marked(&self) -> bool {
        self.is_marked
    }

    /// The segment files.
    pub fn files(&self) -> &F {
        &self.files
    }

    /// The segment files, mutable.
    pub fn files_mut(&mut self) -> &mut F {
        &mut self.files
    }

    /// Makes the batch durable, so that its requests can be answered.
    fn sync(&mut self) -> Result<(), LogError> {
        if planted!(ReportsBeforeSync) {
            return Ok(());
        }
        self.journal.sync()?;
        assert_eq!(self.journal.buffered_bytes(), 0, "LOGWRITER-1: the sync covers the batch");
        Ok(())
    }

    /// Handles requests without records.
    fn manage(&mut self, request: LogRequest) -> Result<(), LogError> {
        match request {
            LogRequest::Persist(_)
            | LogRequest::Copy(..)
            | LogRequest::Receive(..)
            | LogRequest::DiscardReceived => unreachable!("they write records"),
            LogRequest::KeepReceived => self.journal.keep_received(u32::MAX),
            LogRequest::PositionFor { applied, older, response } => {
                let for_backup = self.journal.bytes_since(older.backed_up).min(older.backup_bytes);
                let mut for_peers = older.peer_bytes;
                if let Some(index) = older.replicated {
                    for_peers = for_peers.min(self.journal.bytes_since(index + 1));
                }
                let recent_bytes = for_backup.max(for_peers);
                let _ = response.send(self.journal.position_for(applied, recent_bytes));
            }
            LogRequest::Install { index, format, hard, response } => {
                self.upgrade_directory_for([format].into_iter())?;
                if planted!(InstallKeepsLog) {
                    let _ = response.send(self.journal.position_for(index, 0));
                    return Ok(());
                }
                // After a gap, the journal prepares its segment now.
                self.await_prepared();
                let _ = response.send(self.journal.install(index, hard)?);
            }
            LogRequest::Free(checkpoints) => {
                let freed = self.journal.free(&checkpoints);
                self.has_recycled |= !freed.is_empty();
                self.files.send(FileJob::Recycle(freed));
            }
            LogRequest::Reserve(bytes) => self.files.send(FileJob::Reserve(bytes)),
            LogRequest::StopReuse(response) => {
                // The journal cannot enter this segment meanwhile: it waits for all jobs first.
                self.may_replace_next = true;
                self.requested = self.journal.next_segment();
                let batches = self.journal.batches();
                self.files.send(FileJob::StopReuse(self.requested, batches, response));
            }
            LogRequest::SealBefore(number, response) => {
                self.await_prepared();
                self.is_marked = false;
                if self.journal.seal_before(number)? {
                    let _ = response.send(());
                }
            }
            LogRequest::SaveDefrag(record) => self.files.send(FileJob::SaveDefrag(record)),
            LogRequest::Probe(response) => _ = response.send(self.probe()),
        }
        Ok(())
    }

    fn append(&mut self, persist: Persist) -> Result<Persisted, LogError> {
        let ready = persist.ready;
        let hard = persist.hard;
        let entries = &persist.entries;
        let bytes = entries.iter().map(|entry| entry.data.len()).sum();
        self.upgrade_directory_for(
            entries.iter().filter_map(|entry| Command::format_of(&entry.data)),
        )?;
        self.await_room(entries.len(), bytes);
        let mut commit = persist.commit;
        if planted!(OmitsCommitIndex) {
            commit = 0;
        }
        let mut at = Vec::with_capacity(entries.len());
        self.journal.append(hard, entries, commit, &mut at)?;
        Ok(Persisted { ready, at })
    }

    /// Closes the directory to older builds before it has an entry or a state that they cannot read
    /// (LOGWRITER-2).
    fn upgrade_directory_for(&mut self, formats: impl Iterator<Item = u8>) -> Result<(), LogError> {
        if planted!(OldBuildOpensNewFormat) {
            return Ok(());
        }
        let format = formats.max().unwrap_or(FIRST_FORMAT);
        if format > self.directory_format {
            // The write may use the reserve, as the jobs do.
            self.await_prepared();
            Identity::upgrade_version(self.journal.disk(), format)?;
            self.directory_format = format;
        }
        Ok(())
    }

    fn copy(&mut self, moved: &[CopiedValue]) -> Result<Vec<EntryAt>, LogError> {
        let bytes = moved.iter().map(|copy| copy.key.len() + copy.data.len());
        self.await_room(moved.len(), bytes.sum());
        let mut locations = Vec::with_capacity(moved.len());
        self.journal.append_copies(moved, &mut locations)?;
        assert!(locations.len() == moved.len(), "each copy has a location");
        Ok(locations)
    }

    fn receive(&mut self, values: Vec<Bytes>) -> Result<Vec<EntryAt>, LogError> {
        let bytes = values.iter().map(Bytes::len).sum();
        self.await_room(values.len(), bytes);
        self.journal.append_received(values)
    }

    fn discard_received(&mut self) -> Result<(), LogError> {
        self.await_prepared();
        if let Some(segment) = self.journal.discard_received()? {
            self.requested = segment;
            self.files.rewound();
            // The values may have used the reserve.
            self.files.send(FileJob::Reserve(0));
        }
        Ok(())
    }

    /// Waits for the next segment if an append needs it. Once that is ready, other jobs must not
    /// delay the log: removing the segments that a compaction has freed may take a second.
    fn await_room(&mut self, records: usize, bytes: usize) {
        if !self.journal.may_roll(records, bytes) {
            return;
        }
        if let Some(number) = self.files.ready() {
            self.journal.set_prepared(number);
        }
        if self.may_replace_next || !self.journal.is_prepared_for(records, bytes) {
            self.await_prepared();
        }
    }

    /// The journal must not prepare a segment that is being prepared.
    fn await_prepared(&mut self) {
        self.may_replace_next = false;
        if let Some(number) = self.files.wait() {
            self.journal.set_prepared(number);
        }
    }

    fn prepare_ahead(&mut self) {
        if self.journal.is_low_on_space() {
            // Only a job makes that known to the admission.
            self.files.send(FileJob::Reserve(0));
        }
        if self.is_marked && std::mem::take(&mut self.has_recycled) {
            self.files.send(FileJob::ReleaseSpares);
        }
        if let Some(number) = self.files.ready() {
            self.journal.set_prepared(number);
        }
        let next_segment = self.journal.wants_prepared();
        // The journal keeps asking until the segment is ready. Request it only once.
        if let Some(number) = next_segment.filter(|number| *number > self.requested) {
            self.requested = number;
            self.prepare(number, None);
        }
    }

    fn prepare(&mut self, segment: u32, earlier_error: Option<DiskError>) {
        let (sender, failure) = channel();
        self.files.send(FileJob::Prepare(segment, self.journal.batches(), sender));
        self.preparation = Some(Preparation { segment, failure, earlier_error });
    }

    /// Tests the disk. Also fails, and starts a retry, if the next segment could not be prepared.
    fn probe(&mut self) -> Result<(), DiskError> {
        self.journal.probe(self.is_marked)?;
        if let Some(number) = self.files.ready() {
            self.journal.set_prepared(number);
        }
        let Some(preparation) = &self.preparation else {
            return Ok(());
        };
        if self.journal.wants_prepared() != Some(preparation.segment) {
            return Ok(());
        }
        let Ok(error) = preparation.failure.try_recv() else {
            return preparation.earlier_error.clone().map_or(Ok(()), Err);
        };
        // Another job may report this segment first, and the journal must then wait for the retry.
        self.may_replace_next = true;
        self.prepare(preparation.segment, Some(error.clone()));
        Err(error)
    }
}
