//! Snapshot transfer: sends a member's state to its peers and receives theirs.
//!
//! Source: `node::peer::state`.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, channel};

use bytes::Bytes;
use quorate_log::EntryAt;
use quorate_member::transfer::{Receiving, Sending};
use quorate_member::{LogRequest, StateMachine};
use quorate_planted::planted;

use super::SimMember;

/// Bytes of values per frame of a snapshot; a frame may exceed it.
const FRAME_BYTES: usize = 8 << 10;

/// The snapshot being received, if any.
#[derive(Debug, Default)]
pub(crate) enum Incoming {
    #[default]
    None,
    /// Frames are arriving. The values of the first frame may be on their way to the log.
    Receives {
        receiving: Box<Receiving>,
        frames: VecDeque<Bytes>,
        positions: Option<Receiver<Vec<EntryAt>>>,
    },
    /// The snapshot is complete. The `Member` decides whether to use it.
    Received(Box<StateMachine>),
}

impl Incoming {
    pub(crate) fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(super) fn state_machine(&mut self) -> &mut StateMachine {
        match self {
            Self::Received(state_machine) => state_machine,
            Self::None | Self::Receives { .. } => panic!("no whole state was received"),
        }
    }

    pub(crate) fn frame(&mut self, frame: Bytes) {
        if let Self::Receives { frames, .. } = self {
            frames.push_back(frame);
        }
    }
}

impl SimMember {
    /// Starts sending a snapshot to a member and returns its header.
    pub(crate) fn begin_sending(&mut self, to: u64) -> Bytes {
        self.end_sending(to);
        let sending = Sending::begin(&mut self.state_machine);
        let head = sending.head();
        self.sending.insert(to, sending);
        head.into()
    }

    /// Returns the next frame for a member, and whether it is the last.
    pub(crate) fn send_more(&mut self, to: u64, max: usize) -> Option<(Bytes, bool)> {
        let sending = self.sending.get_mut(&to)?;
        let mut out = Vec::new();
        let framed = sending.frame(
            &self.state_machine,
            &self.values,
            (max, FRAME_BYTES),
            &mut out,
        );
        if framed.is_err() && (self.is_corrupt || self.values.0.is_without_power()) {
            return None;
        }
        let more = framed.expect("P6: a value of the state can be read");
        if !more {
            out.extend(sending.end());
            self.end_sending(to);
        }
        Some((out.into(), !more))
    }

    /// Stops sending the snapshot to a member.
    pub(crate) fn end_sending(&mut self, to: u64) {
        if self.sending.remove(&to).is_some() {
            self.state_machine.end_walk();
        }
    }

    /// Starts receiving a snapshot. Returns whether it is needed, or `None` if another one is being
    /// received.
    pub(crate) fn begin_receiving(&mut self, head: Bytes) -> Option<bool> {
        if !self.incoming.is_none() {
            return None;
        }
        let receiving = Receiving::begin(head).expect("a member sends a valid head");
        let is_of_use = self.member.wants_state(receiving.applied());
        if is_of_use {
            self.incoming = Incoming::Receives {
                receiving: Box::new(receiving),
                frames: VecDeque::new(),
                positions: None,
            };
        }
        Some(is_of_use)
    }

    /// Handles the loss of the connection to the sender. A complete snapshot is still used.
    pub(crate) fn give_up_receiving(&mut self) {
        match std::mem::take(&mut self.incoming) {
            Incoming::Receives { receiving, .. } if planted!(InstallsIncomplete) => {
                if let Ok(half) = receiving.finish() {
                    self.received(half);
                }
            }
            Incoming::None | Incoming::Receives { .. } => {}
            received => self.incoming = received,
        }
    }

    fn received(&mut self, state_machine: StateMachine) {
        self.member.received_state(state_machine.applied());
        self.incoming = Incoming::Received(Box::new(state_machine));
    }

    /// Runs one step of the threads that receive and save a snapshot.
    pub(crate) fn work_on_incoming(&mut self) {
        self.work_on_saving();
        let Incoming::Receives {
            receiving,
            frames,
            positions,
        } = &mut self.incoming
        else {
            return;
        };
        if let Some(receiver) = positions {
            let Ok(found) = receiver.try_recv() else {
                return;
            };
            let frame = frames.pop_front().expect("its values are in the log");
            receiving.take(frame, &found).expect("valid rows");
            *positions = None;
        } else if let Some(frame) = frames.front() {
            let (values, _) = Receiving::values(frame).expect("a member sends valid frames");
            let (sender, receiver) = channel();
            self.requests.push_back(LogRequest::Copy(values, sender));
            *positions = Some(receiver);
        }
        if receiving.is_complete()
            && let Incoming::Receives { receiving, .. } = std::mem::take(&mut self.incoming)
        {
            let state_machine = receiving.finish().expect("a valid state");
            self.received(state_machine);
        }
    }
}
