//! Runs one step of a defragmentation; see [`DefragStep`].

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use quorate_log::{Disk, DiskError, list_segments};
use quorate_member::{DefragStep, Defragged, Inspection, LogRequest, Reclaim};

use super::reclaim::ReclaimJob;
use crate::pacer::Pacer;
use crate::settings::Settings;
use crate::worker::Worker;

#[derive(Debug)]
pub(crate) struct DefragJob<D> {
    settings: Settings,
    segment_bytes: u64,
    /// The free space that must be left to clients and checkpoints, in bytes (DEFRAG-4).
    margin_bytes: u64,
    pacer: Pacer,
    /// `None` after the end.
    stage: Option<Stage<D>>,
}

#[derive(Debug)]
enum Stage<D> {
    Starting(DefragStep),
    /// Waits for the number of the first segment that gets a new file.
    Preparing(Receiver<u32>),
    /// Waits for all segments before that one to be sealed.
    Sealing(u32, Receiver<()>),
    Gathering(Inspection<D>),
    Reading(Inspection<D>),
    Copying(ReclaimJob),
}

/// Continues with the next stage, and whether the job has made progress.
type Next<D> = ControlFlow<Defragged, (Stage<D>, bool)>;

impl<D: Disk> DefragJob<D> {
    pub(crate) fn new(
        settings: Settings,
        step: DefragStep,
        segment_bytes: u64,
        margin_bytes: u64,
    ) -> Self {
        let pacer = Pacer::new(settings.chunks.piece_bytes);
        Self { settings, segment_bytes, margin_bytes, pacer, stage: Some(Stage::Starting(step)) }
    }

    pub(super) fn pacer(&mut self) -> &mut Pacer {
        match &mut self.stage {
            Some(Stage::Copying(job)) => &mut job.pacer,
            _ => &mut self.pacer,
        }
    }

    pub(crate) fn step(
        &mut self,
        worker: &mut impl Worker<Disk = D>,
        is_cancelled: bool,
    ) -> ControlFlow<Defragged, bool> {
        // Clients may fill the disk meanwhile. Reclaiming must then take this job's place.
        let must_stop = is_cancelled || self.room_bytes(&worker.disk()) == 0;
        let (stage, has_progressed) = match self.stage.take().expect("the job has not ended") {
            Stage::Starting(_) if is_cancelled => return Break(Defragged::Postponed),
            Stage::Starting(step) => self.start(worker, step)?,
            // Even a cancelled job waits for the log: no state may be installed before it responds.
            Stage::Preparing(response) => Self::await_file(worker, response)?,
            Stage::Sealing(first, response) => self.await_seal(worker, first, response)?,
            Stage::Gathering(_) | Stage::Reading(_) if must_stop => {
                return Break(Defragged::Postponed);
            }
            Stage::Gathering(inspection) => (self.gather(worker, inspection), true),
            Stage::Reading(mut inspection) => {
                let Some(bytes) = inspection.read(self.pacer.piece_bytes() as u32) else {
                    return Break(Defragged::Inspected(inspection.dirty().clone()));
                };
                self.pacer.add(bytes.into());
                (Stage::Reading(inspection), true)
            }
            Stage::Copying(mut job) => {
                let has_progressed = job.step(worker, must_stop).map_break(Defragged::Copied)?;
                (Stage::Copying(job), has_progressed)
            }
        };
        self.stage = Some(stage);
        Continue(has_progressed)
    }

    /// The free space beyond the margin, in bytes.
    fn room_bytes(&self, disk: &D) -> u64 {
        disk.free_bytes().unwrap_or(u64::MAX).saturating_sub(self.margin_bytes)
    }

    fn start(&self, worker: &mut impl Worker<Disk = D>, step: DefragStep) -> Next<D> {
        // The other half is for the writes of clients meanwhile.
        let usable_bytes = self.room_bytes(&worker.disk()) / 2;
        match step {
            DefragStep::Confirm(dirty) => match are_removed(&worker.disk(), &dirty) {
                Ok(true) => Break(Defragged::Confirmed),
                Ok(false) | Err(_) => Break(Defragged::Postponed),
            },
            DefragStep::Inspect { .. } | DefragStep::Copy { .. }
                if usable_bytes < self.segment_bytes =>
            {
                Break(Defragged::NoSpace)
            }
            DefragStep::Inspect { revision } => {
                // After a restart, the compaction may not even be applied yet.
                if worker.read(|state| state.store().purged().get()) < revision {
                    return Break(Defragged::Postponed);
                }
                let (sender, response) = channel();
                worker.log(LogRequest::StopReuse(sender));
                Continue((Stage::Preparing(response), true))
            }
            DefragStep::Copy { segments, max_bytes } => {
                let max_bytes = max_bytes.min(usable_bytes);
                let round = worker.read(|state| Reclaim::of(state.state(), &segments, max_bytes));
                Continue((Stage::Copying(ReclaimJob::new(round, self.settings.chunks)), true))
            }
        }
    }

    fn await_file(worker: &mut impl Worker<Disk = D>, response: Receiver<u32>) -> Next<D> {
        match worker.response(&response) {
            Ok(first) => {
                let (sender, response) = channel();
                worker.log(LogRequest::SealBefore(first, sender));
                Continue((Stage::Sealing(first, response), true))
            }
            Err(TryRecvError::Empty) => Continue((Stage::Preparing(response), false)),
            Err(TryRecvError::Disconnected) => Break(Defragged::Postponed),
        }
    }

    fn await_seal(
        &self,
        worker: &mut impl Worker<Disk = D>,
        first: u32,
        response: Receiver<()>,
    ) -> Next<D> {
        match worker.response(&response) {
            Ok(()) => {}
            Err(TryRecvError::Empty) => return Continue((Stage::Sealing(first, response), false)),
            Err(TryRecvError::Disconnected) => return Break(Defragged::Postponed),
        }
        let disk = worker.disk();
        let Ok(mut segments) = list_segments(&disk) else {
            return Break(Defragged::Postponed);
        };
        segments.retain(|segment| *segment < first);
        let inspection = Inspection::new(disk, self.settings.directory, segments);
        Continue((Stage::Gathering(inspection), true))
    }

    fn gather(&self, worker: &mut impl Worker, mut inspection: Inspection<D>) -> Stage<D> {
        let max_versions = self.settings.chunks.reclaim_versions;
        if worker.read(|state| inspection.gather(state.store(), max_versions)) {
            return Stage::Gathering(inspection);
        }
        inspection.end_gathering();
        Stage::Reading(inspection)
    }
}

/// Whether the files of these segments are durably gone. Another thread removes them.
fn are_removed(disk: &impl Disk, segments: &BTreeSet<u32>) -> Result<bool, DiskError> {
    if list_segments(disk)?.iter().any(|segment| segments.contains(segment)) {
        return Ok(false);
    }
    disk.sync_dir()?;
    Ok(true)
}
