//! Work that the server does on background threads, here one step at a time.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use quorate_log::{CopiedValue, DirectoryId, EntryAt, LogError, Position};
use quorate_member::{
    Checkpoint, CheckpointJob, Done, LiveValue, LogRequest, Reclaim, Reclaimed, StateMachine, Task,
    Walk,
};

use super::SimMember;
use crate::disk::SimDisk;

/// A checkpoint being written, of the member's own state or of a received snapshot.
#[derive(Debug)]
pub(super) enum Saving {
    /// Waits for the log to return the position at which replay must start.
    Requested(Walk, Receiver<Position>),
    Writes(Box<CheckpointJob<SimDisk>>),
}

/// Values being copied to the end of the log.
#[derive(Debug)]
pub(super) struct Copying {
    live_values: Vec<LiveValue>,
    positions: Receiver<Vec<EntryAt>>,
}

/// Copies live values out of sparse segments.
#[derive(Debug)]
pub(super) struct Reclaiming {
    round: Reclaim,
    more: bool,
    copying: Option<Copying>,
}

impl Saving {
    fn advance(
        self,
        state_machine: &StateMachine,
        (disk, directory): (SimDisk, DirectoryId),
        (keys, replaces): (usize, bool),
    ) -> ControlFlow<Result<Checkpoint, LogError>, Self> {
        let advanced = match self {
            Self::Requested(walk, position) => match position.try_recv() {
                Err(TryRecvError::Empty) => Ok(Self::Requested(walk, position)),
                Err(TryRecvError::Disconnected) => Err(LogError::Poisoned),
                Ok(mut position) => {
                    state_machine.keep_needed(&mut position);
                    let job = CheckpointJob::begin(disk, directory, walk, position);
                    job.map(|job| Self::Writes(Box::new(job)))
                }
            },
            Self::Writes(mut job) => {
                let more = job.gather(state_machine, keys);
                match job.write() {
                    Ok(()) if !more => return Break(job.finish(replaces)),
                    written => written.map(|()| Self::Writes(job)),
                }
            }
        };
        match advanced {
            Ok(saving) => Continue(saving),
            Err(error) => Break(Err(error)),
        }
    }
}

impl SimMember {
    pub(super) fn start(&mut self, task: Task) {
        match task {
            Task::Checkpoint { recent_bytes } => {
                let walk = Walk::begin(&mut self.state_machine);
                let (response, position) = channel();
                let (applied, _) = self.state_machine.applied();
                for request in &self.requests {
                    if let LogRequest::Persist(persist) = request {
                        assert!(
                            persist.entries.iter().all(|entry| entry.index > applied),
                            "CONSENSUS-4: a checkpoint at {applied} has unsynced entries"
                        );
                    }
                }
                self.requests.push_back(LogRequest::PositionFor {
                    applied,
                    recent_bytes,
                    response,
                });
                self.checkpoint = Some(Saving::Requested(walk, position));
            }
            Task::Reclaim {
                value_segments,
                min_bytes,
            } => {
                let (store, value_segments) =
                    (self.state_machine.store(), value_segments.into_iter());
                match Reclaim::choose(store, value_segments, self.segment_bytes, min_bytes) {
                    Some(round) => {
                        self.reclaim = Some(Reclaiming {
                            round,
                            more: true,
                            copying: None,
                        });
                    }
                    None => self.done.push(Done::Reclaim(Reclaimed::Nothing)),
                }
            }
            Task::Purge(max_versions) => {
                let purged = self.state_machine.purge(max_versions);
                self.done.push(Done::Purge(purged));
            }
            Task::SaveState { hard } => {
                let state_machine = self.incoming.state_machine();
                let (index, _) = state_machine.applied();
                let walk = Walk::begin(state_machine);
                state_machine.end_walk();
                let (response, position) = channel();
                self.requests.push_back(LogRequest::Install {
                    index,
                    hard,
                    response,
                });
                self.saving = Some(Saving::Requested(walk, position));
            }
        }
    }

    pub(super) fn cancel_tasks(&mut self) {
        if self.checkpoint.take().is_some() {
            self.done.push(Done::Checkpoint(Err(LogError::Poisoned)));
        }
        // A round that is copying values continues until the new positions are recorded.
        if self
            .reclaim
            .take_if(|task| task.copying.is_none())
            .is_some()
        {
            self.done.push(Done::Reclaim(Reclaimed::Nothing));
        }
    }

    /// Runs one step of the thread that writes a checkpoint.
    pub(crate) fn work_on_checkpoint(&mut self) {
        let is_copying = self.repairing.is_some()
            || self
                .reclaim
                .as_ref()
                .is_some_and(|task| task.copying.is_some());
        // The server's lock `copies` has the same effect.
        if is_copying && matches!(self.checkpoint, Some(Saving::Requested(..))) {
            return;
        }
        let destination = (self.values.0.clone(), self.directory);
        if let Some(saving) = self.checkpoint.take() {
            match saving.advance(&self.state_machine, destination, (self.chunk_keys, false)) {
                Continue(saving) => self.checkpoint = Some(saving),
                Break(ended) => self.done.push(Done::Checkpoint(ended)),
            }
        }
    }

    /// Runs one step of the thread that saves a received snapshot.
    pub(super) fn work_on_saving(&mut self) {
        let destination = (self.values.0.clone(), self.directory);
        if let Some(saving) = self.saving.take() {
            match saving.advance(
                self.incoming.state_machine(),
                destination,
                (self.chunk_keys, true),
            ) {
                Continue(saving) => self.saving = Some(saving),
                Break(ended) => self.done.push(Done::SaveState(ended)),
            }
        }
    }

    /// Runs one step of the thread that copies live values. Returns whether segments were emptied.
    pub(crate) fn work_on_reclaim(&mut self) -> bool {
        let Some(mut task) = self.reclaim.take() else {
            return false;
        };
        if let Some(copying) = task.copying.take() {
            task.copying = self.use_copies(copying);
        } else if task.more {
            let mut live_values = Vec::new();
            let bounds = (self.chunk_keys, 1 << 20);
            task.more = task
                .round
                .gather(self.state_machine.store(), bounds, &mut live_values);
            let disk = &self.values.0;
            let moved: Option<Vec<_>> = live_values.iter().map(|value| value.read(disk)).collect();
            match moved {
                Some(moved) if moved.is_empty() => {}
                Some(moved) => task.copying = Some(self.copy(live_values, moved)),
                // The next round starts after the value is repaired.
                None => {
                    let excused = self.is_corrupt || disk.is_without_power();
                    assert!(excused, "RECLAIM-1: a wanted value is where the state says");
                    self.done.push(Done::Reclaim(Reclaimed::Nothing));
                    return false;
                }
            }
        } else {
            self.done.push(Done::Reclaim(Reclaimed::Emptied));
            return true;
        }
        self.reclaim = Some(task);
        false
    }

    pub(super) fn copy(&mut self, live_values: Vec<LiveValue>, moved: Vec<CopiedValue>) -> Copying {
        let (sender, positions) = channel();
        self.requests.push_back(LogRequest::Copy(moved, sender));
        Copying {
            live_values,
            positions,
        }
    }

    /// Makes the state refer to the copies once they are durable.
    pub(super) fn use_copies(&mut self, copying: Copying) -> Option<Copying> {
        let Ok(positions) = copying.positions.try_recv() else {
            return Some(copying);
        };
        self.state_machine
            .moved(copying.live_values.into_iter().zip(positions));
        None
    }
}
