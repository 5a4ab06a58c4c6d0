//! Copies live values out of sparse segments.

use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::mpsc::{Receiver, TryRecvError, channel};

use quorate_log::{CopiedValue, EntryAt};
use quorate_member::{Hold, HoldPurpose, LiveValue, LogRequest, Reclaim, Reclaimed, StateMachine};

use crate::pacer::Pacer;
use crate::settings::Chunks;
use crate::worker::Worker;

/// Values on their way to the end of the log. The state refers to the copies once they are durable
/// (RECLAIM-1), and no checkpoint chooses its segments until then.
#[derive(Debug)]
pub struct Relocation {
    values: Vec<LiveValue>,
    /// Receives the argument of [`Self::finish`].
    pub locations: Receiver<Vec<EntryAt>>,
    hold: Hold,
}

impl Relocation {
    /// Also returns the request that makes the log write a copy of each value.
    pub fn begin(
        state: &mut StateMachine,
        values: Vec<(LiveValue, CopiedValue)>,
    ) -> (Self, LogRequest) {
        let (values, copies) = values.into_iter().unzip();
        let (response, locations) = channel();
        let relocation = Self { values, locations, hold: state.hold(HoldPurpose::Relocation) };
        (relocation, LogRequest::Copy(copies, response))
    }

    /// Makes the state refer to the copies, unless it was replaced meanwhile.
    pub fn finish(self, state: &mut StateMachine, locations: Vec<EntryAt>) {
        if !self.hold.is_revoked() {
            state.moved(self.values.into_iter().zip(locations));
        }
    }
}

#[derive(Debug)]
pub(crate) struct ReclaimJob {
    round: Reclaim,
    chunk_versions: usize,
    pub(super) pacer: Pacer,
    has_more: bool,
    /// Values of the current chunk that cannot be read.
    corrupt: Vec<LiveValue>,
    relocation: Option<Relocation>,
}

impl ReclaimJob {
    pub(crate) fn new(round: Reclaim, chunks: Chunks) -> Self {
        Self {
            round,
            chunk_versions: chunks.reclaim_versions,
            pacer: Pacer::new(chunks.piece_bytes),
            has_more: true,
            corrupt: Vec::new(),
            relocation: None,
        }
    }

    pub(crate) fn step(
        &mut self,
        worker: &mut impl Worker,
        is_cancelled: bool,
    ) -> ControlFlow<Reclaimed, bool> {
        // Also after a cancellation: the copies are in the log anyway.
        if let Some(relocation) = self.relocation.take() {
            match worker.response(&relocation.locations) {
                Ok(locations) => worker.write(|state| relocation.finish(state, locations)),
                Err(TryRecvError::Empty) => self.relocation = Some(relocation),
                Err(TryRecvError::Disconnected) => return Break(Reclaimed::Nothing),
            }
            return Continue(self.relocation.is_none());
        }
        if is_cancelled {
            return Break(Reclaimed::Nothing);
        }
        if let Some(value) = self.corrupt.last() {
            // A repair writes the value to the end of the log, too.
            match worker.repair(value) {
                Some(true) => drop(self.corrupt.pop()),
                Some(false) => return Break(Reclaimed::Unreadable(value.at.segment)),
                None => return Continue(false),
            }
        } else if self.has_more {
            self.copy_chunk(worker);
        } else {
            return Break(Reclaimed::Emptied);
        }
        Continue(true)
    }

    fn copy_chunk(&mut self, worker: &mut impl Worker) {
        let mut chunk = Vec::new();
        let disk = worker.disk();
        let max_bytes = self.pacer.piece_bytes();
        self.has_more = worker.read(|state| {
            self.round.gather(state.state(), self.chunk_versions, max_bytes, &mut chunk)
        });
        let mut copies = Vec::new();
        for value in chunk {
            self.pacer.add(value.at.len.into());
            match value.read(&disk) {
                Some(copy) => copies.push((value, copy)),
                None => self.corrupt.push(value),
            }
        }
        if !copies.is_empty() {
            let (relocation, request) = worker.write(|state| Relocation::begin(state, copies));
            worker.log(request);
            self.relocation = Some(relocation);
        }
    }
}
