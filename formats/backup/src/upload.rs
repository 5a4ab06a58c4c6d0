//! Steps 1 and 2 of a round: checks the repository if that is due, and uploads the new entries.
//!
//! ```text
//! after a failure   when a check is due                                        otherwise
//!    |              |                                                              |
//! Probing --> LookingUp --> Claiming --> Listing --> CatchingUp --> Comparing --> Uploading
//!                                                                                  |  |
//!                                                                                Heartbeat
//! ```

use std::mem;
use std::time::Duration;

use quorate_planted::{planted, test_assert};

use crate::catalog::{Catalog, LogChunk, Point};
use crate::config::WriterConfig;
use crate::effect::{Effect, MemberRole, MemberView};
use crate::error::BackupError;
use crate::generation::Generation;
use crate::heartbeat::Heartbeat;
use crate::log::LogEntries;
use crate::lookup::{Lookup, Placement};
use crate::object::{Exchange, Response, StoreResult};
use crate::owner::{Claim, ConditionalWrites, Owner, Probe};
use crate::resume::{Comparison, TailListing};
use crate::sizes::Sizes;

/// The next check is due after this multiple of the time that the last one took.
const CHECK_FACTOR: u32 = 200;

/// Uploads the log.
#[derive(Default)]
pub(crate) struct Uploader {
    config: WriterConfig,
    phase: Phase,
    /// `None` until a check has succeeded.
    position: Option<UploadPosition>,
    conditional_writes: ConditionalWrites,
    /// The result of the last lookup.
    placement: Placement,
    heartbeat: Heartbeat,
    /// A write of the check has failed. The check continues, and then fails with this (BACKUP-13).
    write_error: Option<BackupError>,
    /// Whether the last check has shown that the repository has this cluster's history.
    has_passed_check: bool,
    check_began: Duration,
    next_check: Duration,
    /// The members' data directories when the last check began.
    directories: Vec<u128>,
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
    Probing(Probe),
    LookingUp(Lookup),
    Claiming(Claim),
    Listing(TailListing),
    CatchingUp(Catalog),
    Comparing(Comparison),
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

    /// The generation that this cluster owns, if it [`Self::has_passed_check`].
    pub(crate) fn generation(&self) -> Generation {
        self.placement.current
    }

    /// The error to report if a restore would not take that generation.
    pub(crate) fn superseded(&self) -> Option<BackupError> {
        let Placement { current, newer } = self.placement;
        newer.map(|newer| BackupError::NewerGeneration(newer.0, current.0))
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
        let step = self.advance(response, member);
        step.map_err(|error| self.write_error.take().unwrap_or(error))
    }

    fn advance(
        &mut self,
        response: StoreResult,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        let generation = match self.phase {
            // The root of the location.
            Phase::Probing(_) | Phase::LookingUp(_) => Generation::FIRST,
            _ => self.placement.current,
        };
        let response = generation.strip_prefix(response);
        let send = |request| Ok(Exchange::Send(Effect::Store(generation.add_prefix(request))));
        self.phase = match &mut self.phase {
            Phase::Idle => self.first_phase(member)?,
            Phase::Probing(probe) => match probe.step(response) {
                Ok(Exchange::Send(request)) => return send(request),
                Ok(Exchange::Done(writes)) => self.end_probe(writes, member)?,
                Err(error @ BackupError::Store(_)) => {
                    self.write_error = Some(error);
                    begin_lookup(member)?
                }
                Err(error) => return Err(error),
            },
            Phase::LookingUp(lookup) => match lookup.step(response)? {
                Exchange::Send(request) => return send(request),
                Exchange::Done(placement) => self.end_lookup(placement, member)?,
            },
            Phase::Claiming(claim) if claim.is_updating() && response.is_err() => {
                self.write_error = response.err();
                Phase::Listing(TailListing::default())
            }
            Phase::Claiming(claim) => match claim.step(response)? {
                Exchange::Send(request) => return send(request),
                Exchange::Done(()) => Phase::Listing(TailListing::default()),
            },
            Phase::Listing(listing) => match listing.step(response)? {
                Exchange::Send(request) => return send(request),
                Exchange::Done(catalog) => {
                    self.phase = Phase::CatchingUp(catalog);
                    if planted!(ComparesBackupWhileBehind) {
                        return self.advance(Ok(Response::Done), member);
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
                    Exchange::Send(request) => return send(request),
                    Exchange::Done((catalog, end)) => self.end_check(&catalog, end, member)?,
                }
            }
            &mut Phase::Uploading(upload) => {
                return response.and_then(|_| self.put(upload, member));
            }
            &mut Phase::Heartbeat(upload) => {
                self.heartbeat.record(&response, member.now, &self.config);
                Phase::Uploading(upload)
            }
        };
        // The new phase has no request in flight yet.
        self.advance(Ok(Response::Done), member)
    }

    fn first_phase(&mut self, member: &MemberView<'_>) -> Result<Phase, BackupError> {
        // BACKUP-4 recognizes a cluster by its members, so `owner` must follow each change before
        // the last member that it names is gone.
        if self.directories != member.directories && self.next_check < Duration::MAX {
            self.directories.clone_from(&member.directories);
            self.check_soon();
        }
        self.check_began = member.now;
        self.has_passed_check = self.position.is_some() && member.now < self.next_check;
        match self.position {
            None if self.config.needs_probe => Ok(Phase::Probing(Probe::Start)),
            Some(_) if self.has_passed_check => begin_upload(member),
            None | Some(_) => begin_lookup(member),
        }
    }

    fn end_probe(
        &mut self,
        writes: ConditionalWrites,
        member: &MemberView<'_>,
    ) -> Result<Phase, BackupError> {
        let previous = mem::replace(&mut self.conditional_writes, writes);
        if writes == ConditionalWrites::Ignored && previous != writes {
            tracing::warn!(
                "object store ignores conditional writes, continuing without them: set \
                 AWS_CONDITIONAL_PUT=disabled on all members"
            );
        }
        begin_lookup(member)
    }

    fn end_lookup(
        &mut self,
        placement: Placement,
        member: &MemberView<'_>,
    ) -> Result<Phase, BackupError> {
        if mem::replace(&mut self.placement, placement).current != placement.current {
            let generation = placement.current.0;
            tracing::info!(generation, "found this cluster's backup generation");
            self.position = None;
        }
        self.begin_claim(member)
    }

    fn begin_claim(&self, member: &MemberView<'_>) -> Result<Phase, BackupError> {
        let owner = Owner::new(member.cluster_id, &member.directories);
        let owner = owner.ok_or(BackupError::NotLeader)?;
        let writes = match self.write_error {
            Some(_) => ConditionalWrites::Unknown,
            None => self.conditional_writes,
        };
        Ok(Phase::Claiming(Claim::new(owner, writes)))
    }

    /// Continues the log after `end`.
    fn end_check(
        &mut self,
        catalog: &Catalog,
        end: Point,
        member: &MemberView<'_>,
    ) -> Result<Phase, BackupError> {
        self.has_passed_check = true;
        self.newer_write = None;
        if let Some(error) = self.write_error.take() {
            return Err(error);
        }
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
        let (min, max) = self.config.check_interval;
        let pause = (member.now - self.check_began) * CHECK_FACTOR;
        self.next_check = member.now + pause.clamp(min, max);
        begin_upload(member)
    }

    /// Sends the next chunk of an upload, if there is one.
    fn put(
        &mut self,
        upload: Upload,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Upload, Effect>, BackupError> {
        if let Some(request) = self.heartbeat.request(member) {
            self.phase = Phase::Heartbeat(upload);
            return Ok(Exchange::Send(Effect::Store(request)));
        }
        let position = self.position.as_mut().expect("a check has succeeded");
        if position.end.index >= upload.end.index {
            self.phase = Phase::Idle;
            return Ok(Exchange::Done(upload));
        }
        let first = position.end.index + 1;
        let mut end = position.end;
        let mut content = Vec::new();
        while end.index < upload.end.index && content.len() < self.config.object_bytes {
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
        let request = LogEntries::put(&chunk, content, is_last.then_some(upload.digest));
        let request = self.placement.current.add_prefix(request);
        Ok(Exchange::Send(Effect::Store(request)))
    }
}

fn begin_lookup(member: &MemberView<'_>) -> Result<Phase, BackupError> {
    let owner = Owner::new(member.cluster_id, &member.directories);
    let owner = owner.ok_or(BackupError::NotLeader)?;
    Ok(Phase::LookingUp(Lookup::new(member.cluster_id, owner)))
}

fn begin_upload(member: &MemberView<'_>) -> Result<Phase, BackupError> {
    if member.role == MemberRole::Quarantined {
        return Err(BackupError::NotLeader);
    }
    Ok(Phase::Uploading(Upload { end: member.applied, digest: member.digest, began: member.now }))
}
