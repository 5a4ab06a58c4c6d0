//! Reads this member's state a few versions at a time, and sends it to a peer.

use std::ops::ControlFlow::{self, Break, Continue};

use quorate_member::transfer::Sending;

use crate::settings::Chunks;
use crate::worker::{TransferError, Worker};

#[derive(Debug)]
pub(crate) struct SendJob {
    /// `None` once everything is read, so that a slow receiver no longer blocks the purge.
    sending: Option<Sending>,
    chunks: Chunks,
    has_sent_head: bool,
    frame: Vec<u8>,
}

impl SendJob {
    pub(crate) fn new(sending: Sending, chunks: Chunks) -> Self {
        Self { sending: Some(sending), chunks, has_sent_head: false, frame: Vec::new() }
    }

    pub(crate) fn step(
        &mut self,
        worker: &mut impl Worker,
        is_cancelled: bool,
    ) -> ControlFlow<Result<(), TransferError>, bool> {
        if is_cancelled {
            return Break(Err(TransferError::Cancelled));
        }
        if !worker.can_send() {
            return Continue(false);
        }
        match self.advance(worker) {
            Ok(()) if self.sending.is_some() => Continue(true),
            result => Break(result),
        }
    }

    fn advance(&mut self, worker: &mut impl Worker) -> Result<(), TransferError> {
        let sending = self.sending.as_mut().expect("the job has not ended");
        if !std::mem::replace(&mut self.has_sent_head, true) {
            return worker.send(sending.head().into(), false);
        }
        let length = self.frame.len();
        let frame = &mut self.frame;
        let Chunks { frame_versions, frame_bytes, .. } = self.chunks;
        let has_more = worker.read_values(|state, values| {
            // An earlier attempt may have failed halfway.
            frame.truncate(length);
            sending.frame(state, values, frame_versions, frame_bytes, frame)
        })?;
        if !has_more {
            let end = self.sending.take().and_then(Sending::end);
            frame.extend(end.ok_or(TransferError::Cancelled)?);
        }
        if !has_more || frame.len() >= self.chunks.frame_bytes {
            worker.send(std::mem::take(frame).into(), !has_more)?;
        }
        Ok(())
    }
}
