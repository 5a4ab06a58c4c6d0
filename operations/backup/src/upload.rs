//! Steps 1 and 2 of a round: checks the repository if that is due, and uploads the new entries.
//!
//! ```text
//! after a failure, or when a check is due                                        otherwise
//!    |                                                                               |
//! Scanning --> Listing --> CatchingUp --> Comparing --> Naming ----------------> Uploading
//!                                                                                  |  |
//!                                                                                Heartbeat
//! ```
//!
//! A check needs no successful write to the store (BACKUP-13).
//!
//! Until a history is named, two leaders may derive different ids for it. So a leader uploads
//! nothing before it has applied the name: every later leader then has the same one (FOLDER-3).

use std::mem;
use std::time::Duration;

use quorate_planted::{planted, test_assert};

use crate::catalog::{Catalog, LogChunk, Point};
use crate::config::WriterConfig;
use crate::effect::{Effect, MemberRole, MemberView};
use crate::error::BackupError;
use crate::histories::{Histories, History};
use crate::history::HistoryId;
use crate::limits::MAX_CHUNK_ENTRIES;
use crate::log::LogEntries;
use crate::object::{Exchange, Request, Response, StoreResult};
use crate::record::Heartbeat;
use crate::resume::{Comparison, TailListing};
use crate::scan::Scan;
use crate::sizes::Sizes;

/// Uploads the log.
#[derive(Default)]
pub(crate) struct Uploader {
    config: WriterConfig,
    phase: Phase,
    /// `None` until a check has succeeded.
    position: Option<UploadPosition>,
    /// The result of the last scan.
    history: HistoryId,
    /// The history of the last upload.
    previous: Option<HistoryId>,
    /// Another history has replaced it, and knows its last upload (FOLDER-2).
    is_closed: bool,
    /// Describes an open history of the location that is not this cluster's.
    pub(crate) other_history: Option<String>,
    /// Describes an invalid object that the last check has skipped.
    pub(crate) invalid_object: Option<String>,
    pub(crate) heartbeat: Heartbeat,
    /// Whether the last check has shown that the repository has this cluster's history.
    has_passed_check: bool,
    check_began: Duration,
    next_check: Duration,
    /// Later writes may not be restorable from full copies up to this log index.
    damaged_index: u64,
    /// The end of the repository, if the last comparison has found writes that the cluster lacks.
    pub(crate) newer_write: Option<Point>,
    pub(crate) sizes: Sizes,
}

/// What the uploader knows about the repository.
struct UploadPosition {
    /// The end of the uploaded log, including the chunk in flight.
    end: Point,
    /// The newest full copy, if the log leads from it to `end`.
    copy: Option<Point>,
}

/// An upload of all entries that were applied when it began.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Upload {
    pub(crate) end: Point,
    digest: u64,
    /// `end.time` by the monotonic clock.
    pub(crate) began: Duration,
}

#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    Scanning(Scan),
    Listing(TailListing),
    CatchingUp(Catalog),
    Comparing(Comparison),
    Naming,
    Uploading(Upload),
    Heartbeat(Upload),
}

impl Uploader {
    pub(crate) fn new(config: WriterConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// The full copy from which the uploaded log can be restored.
    pub(crate) fn base_copy(&self) -> Option<Point> {
        let copy = self.position.as_ref()?.copy;
        copy.filter(|copy| copy.index > self.damaged_index)
    }

    pub(crate) fn has_passed_check(&self) -> bool {
        self.has_passed_check
    }

    /// The history that this cluster writes, if it [`Self::has_passed_check`].
    pub(crate) fn history(&self) -> HistoryId {
        self.history
    }

    /// Stops counting on the full copies up to a log index, so that a new one is taken.
    pub(crate) fn distrust_copies(&mut self, index: u64) {
        self.damaged_index = index;
    }

    /// Makes the next round check the repository.
    pub(crate) fn check_soon(&mut self) {
        self.next_check = Duration::ZERO;
    }

    /// Makes the next round only upload. Returns whether it can, because the position is known.
    pub(crate) fn skip_check(&mut self) -> bool {
        self.next_check = Duration::MAX;
        self.position.is_some()
    }

    /// Makes the next round start from scratch. Must be called after an error.
    pub(crate) fn forget_position(&mut self) {
        self.phase = Phase::Idle;
        self.position = None;
    }

    /// Advances the current round, or begins one.
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        let is_scanning = matches!(self.phase, Phase::Scanning(_));
        if !is_scanning && let Err(error @ BackupError::Corrupt(..)) = &response {
            self.invalid_object = Some(error.to_string());
        }
        let response = if is_scanning { response } else { self.history.strip_prefix(response) };
        self.phase = match &mut self.phase {
            Phase::Idle => self.first_phase(member)?,
            Phase::Scanning(scan) => match scan.step(response)? {
                Exchange::Send(request) => return Ok(Exchange::Send(Effect::Store(request))),
                Exchange::Done(histories) => self.end_scan(&histories, member)?,
            },
            Phase::Listing(listing) => match listing.step(response)? {
                Exchange::Send(request) => return self.send(request),
                Exchange::Done(catalog) => {
                    self.phase = Phase::CatchingUp(catalog);
                    if planted!(ComparesBackupWhileBehind) {
                        return self.step(Ok(Response::Done), member);
                    }
                    // Afterwards, this member has applied all that other leaders had uploaded.
                    return Ok(Exchange::Send(Effect::ReadIndex));
                }
            },
            Phase::CatchingUp(catalog) => {
                response?;
                Phase::Comparing(Comparison::new(mem::take(catalog), member.applied))
            }
            Phase::Comparing(comparison) => {
                let step = comparison.step(response, member.backlog);
                if comparison.distrusts_log {
                    self.damaged_index = member.applied.index;
                }
                if matches!(step, Err(BackupError::NewerWrites(_))) {
                    self.newer_write = Some(comparison.end());
                }
                match step? {
                    Exchange::Send(request) => return self.send(request),
                    Exchange::Done((catalog, end)) => self.end_check(&catalog, end, member),
                }
                self.phase = Phase::Naming;
                // The command changes no origin, but its upload shows that the cluster still runs.
                if member.owner.origin.is_none() || self.is_closed {
                    return Ok(Exchange::Send(Effect::NameHistory(self.history)));
                }
                return self.step(Ok(Response::Done), member);
            }
            Phase::Naming => match &member.owner.origin {
                None => return Err(response.err().unwrap_or(BackupError::NotLeader)),
                // An earlier leader has chosen another id, which this member had not applied yet.
                Some(origin) if origin.history != self.history.0 => self.begin_scan(member),
                Some(_) => begin_upload(member)?,
            },
            &mut Phase::Uploading(upload) => {
                return response.and_then(|_| self.put(upload, member));
            }
            &mut Phase::Heartbeat(upload) => {
                self.heartbeat.record(&response, member.now, &self.config);
                Phase::Uploading(upload)
            }
        };
        // The new phase has no request in flight yet.
        self.step(Ok(Response::Done), member)
    }

    fn send(&self, request: Request) -> Result<Exchange<Upload, Effect>, BackupError> {
        Ok(Exchange::Send(Effect::Store(self.history.add_prefix(request))))
    }

    fn first_phase(&mut self, member: &MemberView<'_>) -> Result<Phase, BackupError> {
        self.check_began = member.now;
        self.has_passed_check = self.position.is_some() && member.now < self.next_check;
        if self.has_passed_check { begin_upload(member) } else { Ok(self.begin_scan(member)) }
    }

    fn begin_scan(&mut self, member: &MemberView<'_>) -> Phase {
        self.has_passed_check = false;
        // The next phase lists this cluster's own log.
        let local = self.previous.map(|id| (id, member.applied.index));
        Phase::Scanning(Scan::for_cluster(&member.owner, local))
    }

    /// Chooses the folder, and begins to list it.
    fn end_scan(
        &mut self,
        histories: &Histories,
        member: &MemberView<'_>,
    ) -> Result<Phase, BackupError> {
        self.other_history = None;
        self.invalid_object.clone_from(&histories.invalid_object);
        let history = histories.place(&member.owner, self.previous.is_some())?;
        if mem::replace(&mut self.history, history) != history {
            self.position = None;
        }
        self.other_history = histories.describe_rival(history, member.owner.origin.as_ref());
        self.is_closed =
            self.other_history.is_some() && histories.open().all(|open| open.id != history);
        let has_record = histories.get(history).and_then(History::origin).is_some();
        Ok(Phase::Listing(TailListing::new(!has_record)))
    }

    /// Continues the log after `end`.
    fn end_check(&mut self, catalog: &Catalog, end: Point, member: &MemberView<'_>) {
        self.has_passed_check = true;
        self.newer_write = None;
        let copy = catalog.periods().pop().and_then(|(copy, last)| {
            if planted!(IgnoresGapInBackup) {
                return Some(copy);
            }
            // After a gap, the copy no longer leads to the next entries (BACKUP-8).
            (end.index <= last.index).then_some(copy)
        });
        self.position = Some(UploadPosition { end, copy });
        self.sizes.copy_bytes = catalog.copies.last().map_or(0, |copy| copy.bytes);
        self.sizes.chunks = catalog.log.len() as u64;
        self.next_check = member.now + self.config.check_pause(member.now - self.check_began);
    }

    /// Sends the next chunk of an upload, if there is one.
    fn put(
        &mut self,
        upload: Upload,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        if let Some(request) = self.heartbeat.request(member) {
            self.phase = Phase::Heartbeat(upload);
            return self.send(request);
        }
        let position = self.position.as_mut().expect("a check has succeeded");
        if position.end.index >= upload.end.index {
            self.phase = Phase::Idle;
            self.previous = Some(self.history);
            return Ok(Exchange::Done(upload));
        }
        let first = position.end.index + 1;
        let mut end = position.end;
        let mut content = Vec::new();
        let last_index = upload.end.index.min(end.index + MAX_CHUNK_ENTRIES);
        while end.index < last_index && content.len() < self.config.object_bytes {
            end.index += 1;
            // If the entry is gone, the next check finds that it cannot continue the log.
            let entry = member.backlog.read(end.index, member.log);
            let (term, command) = entry.ok_or(BackupError::Behind)?;
            LogEntries::encode(term, &command, &mut content);
        }
        // Only the state after the last chunk is known. The others keep the previous revision.
        let is_last = end.index == upload.end.index;
        let end = if is_last { upload.end } else { end };
        test_assert!(first <= end.index, "BACKUP-9: each chunk advances the log");
        let chunk = LogChunk { first, end };
        position.end = end;
        self.sizes.add_chunk(end.index + 1 - first, content.len() as u64);
        self.send(LogEntries::put(&chunk, content, is_last.then_some(upload.digest)))
    }
}

fn begin_upload(member: &MemberView<'_>) -> Result<Phase, BackupError> {
    if member.role == MemberRole::Quarantined {
        return Err(BackupError::NotLeader);
    }
    Ok(Phase::Uploading(Upload { end: member.applied, digest: member.digest, began: member.now }))
}
