//! Writes a checkpoint: of this member's state, or of a received state that will replace it.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::mpsc::{Receiver, TryRecvError};

use quorate_log::{DirectoryId, Disk, LogError, Position, remove_unfinished_checkpoint};
use quorate_member::{Checkpoint, CheckpointJob, HoldPurpose, StateMachine, Walk};

use crate::pacer::Pacer;
use crate::settings::Settings;
use crate::worker::Worker;

/// The error of a checkpoint that was cancelled.
const CANCELLED: LogError = LogError::Poisoned;

#[derive(Debug)]
pub(crate) struct SaveJob<D: Disk> {
    directory: DirectoryId,
    chunk_keys: usize,
    pub(super) pacer: Pacer,
    /// `None` after the end.
    stage: Option<Stage<D>>,
}

#[derive(Debug)]
enum Stage<D: Disk> {
    /// Waits for the log to say where replay must start.
    Requested(Walk, Receiver<Position>),
    /// Waits until no value is being relocated.
    Positioned(Walk, Position),
    Writing(Box<CheckpointJob<D>>),
}

impl<D: Disk> SaveJob<D> {
    pub(crate) fn new(settings: &Settings, walk: Walk, position: Receiver<Position>) -> Self {
        Self {
            directory: settings.directory,
            chunk_keys: settings.chunks.checkpoint_keys,
            pacer: Pacer::new(settings.chunks.piece_bytes),
            stage: Some(Stage::Requested(walk, position)),
        }
    }

    /// Saves `received` if there is one, otherwise this member's state.
    pub(crate) fn step(
        &mut self,
        worker: &mut impl Worker<Disk = D>,
        received: Option<&StateMachine>,
        is_cancelled: bool,
    ) -> ControlFlow<Result<Checkpoint, LogError>, bool> {
        let result = if is_cancelled { Err(CANCELLED) } else { self.advance(worker, received) };
        match result {
            Ok(flow) => flow.map_break(Ok),
            Err(error) => {
                // If this fails, too, the next checkpoint replaces the file.
                let _ = remove_unfinished_checkpoint(&worker.disk());
                Break(Err(error))
            }
        }
    }

    fn advance(
        &mut self,
        worker: &mut impl Worker<Disk = D>,
        received: Option<&StateMachine>,
    ) -> Result<ControlFlow<Checkpoint, bool>, LogError> {
        let (stage, has_progressed) = match self.stage.take().expect("the job has not ended") {
            Stage::Requested(walk, response) => match worker.response(&response) {
                Ok(position) => (Stage::Positioned(walk, position), true),
                Err(TryRecvError::Empty) => (Stage::Requested(walk, response), false),
                Err(TryRecvError::Disconnected) => return Err(LogError::Poisoned),
            },
            Stage::Positioned(walk, mut position) => {
                // Replay does not see copies before the position, so the state must refer to them
                // before it says which segments it needs.
                let is_settled = read(worker, received, |state| {
                    let is_settled = !state.holds().any(|hold| hold == HoldPurpose::Relocation);
                    if is_settled {
                        state.keep_needed(&mut position);
                    }
                    is_settled
                });
                if is_settled {
                    let job = CheckpointJob::begin(worker.disk(), self.directory, walk, position)?;
                    (Stage::Writing(Box::new(job)), true)
                } else {
                    (Stage::Positioned(walk, position), false)
                }
            }
            Stage::Writing(mut job) => {
                let has_more = read(worker, received, |state| job.gather(state, self.chunk_keys));
                let has_more = has_more.ok_or(CANCELLED)?;
                self.pacer.add(job.write(self.pacer.piece_bytes())?);
                if !has_more {
                    return job.finish(received.is_some()).map(Break);
                }
                (Stage::Writing(job), true)
            }
        };
        self.stage = Some(stage);
        Ok(Continue(has_progressed))
    }
}

fn read<T>(
    worker: &mut impl Worker,
    received: Option<&StateMachine>,
    work: impl FnOnce(&StateMachine) -> T,
) -> T {
    match received {
        Some(state) => work(state),
        None => worker.read(work),
    }
}
