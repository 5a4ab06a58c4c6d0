//! Messages between members, and their encoding.
//!
//! A frame is a kind and its fields. Only [`crate::raw_raft`] decodes the Raft messages in
//! [`Frame::Raft`]. An invalid frame is dropped, as if the network had lost it.

use bytes::Bytes;
use quorate_store::ClusterTime;
use quorate_store::codec::{DecodeError, Read, Write};

use crate::effect::{Effect, NotDone};

/// Bytes before a Raft message: kind and cluster time.
pub(crate) const HEAD: usize = 9;

const RAFT: u8 = 1;
const FORWARD: u8 = 2;
const NOT_DONE: u8 = 3;
const READ_INDEX_REQUEST: u8 = 4;
const READ_INDEX_RESPONSE: u8 = 5;
const STATE_REQUEST: u8 = 9;
// Change these numbers whenever the digest of the same state changes, so that members that
// compute it differently do not compare it. 6 to 8 were used by earlier versions.
const DIGEST_REQUEST: u8 = 10;
const DIGEST: u8 = 11;
const DIFFERS: u8 = 12;
const STOP_REQUEST: u8 = 13;
const STOP_RESPONSE: u8 = 14;
const MEMORY: u8 = 15;

#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Frame {
    /// The sender's cluster time, which is ignored unless it leads, and a Raft message.
    Raft(ClusterTime, Bytes),
    /// Commands for the leader of this term only.
    Forward(u64, Vec<Bytes>),
    /// Incarnation and counter of a request of the receiver that is not in the log, and the reason.
    NotDone(u64, u64, NotDone),
    /// Asks the leader for a read index, for the read round with this number.
    ReadIndexRequest(u64),
    /// The number of a read round, and its read index.
    ReadIndexResponse(u64, u64),
    /// Asks for the digest of the receiver's state at this index.
    DigestRequest(u64),
    /// An index, and the digest of the sender's state there.
    Digest(u64, u64),
    /// An index at which the receiver's state differs from the majority's, and the majority's
    /// digest.
    Differs(u64, u64),
    /// Asks for a state that ends with the entry of this term and index, or a later one, to replace
    /// the sender's.
    StateRequest(u64, u64),
    /// The sender wants to stop, and asks whether the receiver has synced this index and stays.
    StopRequest(u64),
    /// Whether the sender can take the receiver's part in the quorum.
    StopResponse(Presence),
    /// The sender's memory for its state, in bytes.
    Memory(u64),
}

/// What a member tells another one that wants to stop.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Presence {
    /// It has caught up, and was not asked to stop.
    Staying = 0,
    /// It has no leader, has not caught up, or is in quarantine.
    Behind = 1,
    /// It was asked to stop, and has not decided yet.
    Waiting = 2,
    /// It stops, or was asked to and has not caught up.
    Leaving = 3,
}

/// Writes the header of a frame that already contains the Raft message.
pub(crate) fn finish_raft(mut frame: Vec<u8>, time: ClusterTime) -> Bytes {
    frame[0] = RAFT;
    frame[1..HEAD].copy_from_slice(&time.0.to_le_bytes());
    Bytes::from(frame)
}

impl Frame {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(32);
        match self {
            Self::Raft(time, message) => {
                out.resize(HEAD, 0);
                out.extend_from_slice(message);
                return finish_raft(out, *time);
            }
            Self::Forward(term, commands) => {
                out.reserve(commands.iter().map(|command| command.len() + 4).sum());
                out.u8(FORWARD);
                out.u64(*term);
                out.u32(commands.len() as u32);
                commands.iter().for_each(|command| out.bytes(command));
            }
            Self::NotDone(incarnation, counter, reason) => {
                out.u8(NOT_DONE);
                out.u64(*incarnation);
                out.u64(*counter);
                out.u8(*reason as u8);
            }
            Self::ReadIndexRequest(round) => numbers(&mut out, READ_INDEX_REQUEST, &[*round]),
            Self::ReadIndexResponse(round, index) => {
                numbers(&mut out, READ_INDEX_RESPONSE, &[*round, *index])
            }
            Self::DigestRequest(index) => numbers(&mut out, DIGEST_REQUEST, &[*index]),
            Self::Digest(index, digest) => numbers(&mut out, DIGEST, &[*index, *digest]),
            Self::Differs(index, majority) => numbers(&mut out, DIFFERS, &[*index, *majority]),
            Self::StateRequest(term, index) => numbers(&mut out, STATE_REQUEST, &[*term, *index]),
            Self::StopRequest(index) => numbers(&mut out, STOP_REQUEST, &[*index]),
            Self::StopResponse(presence) => out.extend([STOP_RESPONSE, *presence as u8]),
            Self::Memory(bytes) => numbers(&mut out, MEMORY, &[*bytes]),
        }
        Bytes::from(out)
    }

    /// The effect that sends this frame to `member`.
    pub(crate) fn send_to(&self, member: u64) -> Effect {
        let frame = self.encode();
        Effect::Send { member, frame }
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut read = Read::new(bytes);
        let frame = match read.u8()? {
            RAFT => return Ok(Self::Raft(ClusterTime(read.u64()?), read.rest())),
            FORWARD => {
                let term = read.u64()?;
                let commands = (0..read.count()?).map(|_| read.bytes());
                Self::Forward(term, commands.collect::<Result<_, _>>()?)
            }
            NOT_DONE => Self::NotDone(read.u64()?, read.u64()?, NotDone::decode(read.u8()?)?),
            READ_INDEX_REQUEST => Self::ReadIndexRequest(read.u64()?),
            READ_INDEX_RESPONSE => Self::ReadIndexResponse(read.u64()?, read.u64()?),
            DIGEST_REQUEST => Self::DigestRequest(read.u64()?),
            DIGEST => Self::Digest(read.u64()?, read.u64()?),
            DIFFERS => Self::Differs(read.u64()?, read.u64()?),
            STATE_REQUEST => Self::StateRequest(read.u64()?, read.u64()?),
            STOP_REQUEST => Self::StopRequest(read.u64()?),
            STOP_RESPONSE => Self::StopResponse(match read.u8()? {
                0 => Presence::Staying,
                2 => Presence::Waiting,
                3 => Presence::Leaving,
                _ => Presence::Behind,
            }),
            MEMORY => Self::Memory(read.u64()?),
            _ => return Err(DecodeError::Bad("kind of frame")),
        };
        read.finish()?;
        Ok(frame)
    }
}

fn numbers(out: &mut Vec<u8>, kind: u8, numbers: &[u64]) {
    out.u8(kind);
    numbers.iter().for_each(|number| out.u64(*number));
}
