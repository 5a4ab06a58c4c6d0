//! Messages between members, and their encoding.
//!
//! A frame is a kind and its fields. Only [`crate::raw_raft`] decodes the Raft messages in
//! [`Frame::Raft`]. An invalid frame is dropped, as if the network had lost it.

use bytes::Bytes;
use quorate_store::codec::{DecodeError, Encoding, Read, Wire, Write as _};
use quorate_store::{ClusterTime, wire};

use crate::effect::{Effect, NotDone};
use crate::exceeded_limits::ExceededLimits;
use crate::health::Health;

/// Bytes before a Raft message: kind and cluster time.
pub(crate) const HEAD: usize = 9;

const RAFT: u8 = 1;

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
    /// Asks the leader for the fingerprint of its entry of this term and index.
    FingerprintRequest(u64, u64),
    /// That fingerprint; 0 if the leader has no such entry, or no longer knows it.
    Fingerprint(u64),
    /// The continuous backup has the log up to this index.
    BackedUp(u64),
    /// A hash of the leader's backup location, and the index after which the receiver should upload
    /// the log. Each is 0 if there is none.
    BackupNotice(u64, u64),
    /// Term and index of the leader's last entry, for a member that has lost the end of its log.
    LastEntry(u64, u64),
    /// The sender's last applied index, and the limits that it exceeds with that state.
    ExceededLimits(u64, ExceededLimits),
    /// Asks the leader for a check of the voters, with the number of this request.
    CheckRequest(u64),
    /// The leader of this term begins the round of a check with this number.
    CheckRound(u64, u64),
    /// A term, and what a voter tells the leader of that term.
    Report(u64, VoterReport),
    /// The leader's term, the number of the receiver's last request that has ended, and the result.
    Verdict(u64, u64, Health),
}

/// What only a voter knows about its health.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct VoterReport {
    /// The last round for which its probes have ended.
    pub(crate) round: u64,
    pub(crate) is_serving: bool,
    /// The voters to which it has a link, and that have returned its last probe.
    pub(crate) reached: Vec<u64>,
}

wire! { struct VoterReport { round, is_serving, reached } }

wire! {
    enum Frame {
        RAFT => Raft(time, message as Trailing),
        2 => Forward(term, commands),
        3 => NotDone(incarnation, counter, reason),
        4 => ReadIndexRequest(round),
        5 => ReadIndexResponse(round, index),
        9 => StateRequest(term, index),
        // Change these three numbers whenever the digest of the same state changes, so that members
        // that compute it differently do not compare it. 6 to 8 are retired.
        10 => DigestRequest(index),
        11 => Digest(index, digest),
        12 => Differs(index, majority),
        13 => StopRequest(index),
        14 => StopResponse(presence),
        15 => Memory(bytes),
        16 => Fingerprint(fingerprint),
        17 => BackedUp(index),
        18 => LastEntry(term, index),
        19 => ExceededLimits(index, exceeded),
        20 => FingerprintRequest(term, index),
        21 => CheckRequest(number),
        22 => CheckRound(term, round),
        23 => Report(term, report),
        24 => Verdict(term, number, health),
        25 => BackupNotice(location, index),
    } else "kind of frame"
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
    /// The effect that sends this frame to `member`.
    pub(crate) fn send_to(&self, member: u64) -> Effect {
        let mut out = Vec::with_capacity(32);
        if let Self::Forward(_, commands) = self {
            out.reserve(commands.iter().map(|command| command.len() + 4).sum());
        }
        self.encode(&mut out);
        Effect::Send { member, frame: Bytes::from(out) }
    }

    pub(crate) fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut read = Read::new(bytes);
        let frame = Self::decode(&mut read)?;
        read.finish()?;
        Ok(frame)
    }
}

impl Wire for Presence {
    fn encode(&self, out: &mut Vec<u8>) {
        out.u8(*self as u8);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(match read.u8()? {
            0 => Self::Staying,
            2 => Self::Waiting,
            3 => Self::Leaving,
            _ => Self::Behind,
        })
    }
}

/// All bytes up to the end of the frame, without a length.
struct Trailing;

impl Encoding<Bytes> for Trailing {
    fn encode(bytes: &Bytes, out: &mut Vec<u8>) {
        out.extend_from_slice(bytes);
    }

    fn decode(read: &mut Read) -> Result<Bytes, DecodeError> {
        Ok(std::mem::replace(read, Read::new(Bytes::new())).rest())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handshake::PROTOCOL;
    use crate::health::VoterFault;

    #[test]
    fn frames_keep_their_bytes() {
        let exceeded = |disk, memory| ExceededLimits { disk, memory, quota: false };
        let frames = [
            Frame::Raft(ClusterTime(1), "message".into()),
            Frame::Forward(1, vec!["command".into()]),
            Frame::NotDone(1, 2, NotDone::NameInUse),
            Frame::ReadIndexRequest(1),
            Frame::ReadIndexResponse(1, 2),
            Frame::StateRequest(1, 2),
            Frame::DigestRequest(1),
            Frame::Digest(1, 2),
            Frame::Differs(1, 2),
            Frame::StopRequest(1),
            Frame::StopResponse(Presence::Staying),
            Frame::StopResponse(Presence::Behind),
            Frame::StopResponse(Presence::Waiting),
            Frame::StopResponse(Presence::Leaving),
            Frame::Memory(1),
            Frame::Fingerprint(1),
            Frame::BackedUp(1),
            Frame::LastEntry(1, 2),
            Frame::ExceededLimits(1, exceeded(true, false)),
            Frame::ExceededLimits(1, exceeded(false, true)),
            Frame::FingerprintRequest(1, 2),
            Frame::CheckRequest(1),
            Frame::CheckRound(1, 2),
            Frame::Report(1, VoterReport { round: 2, is_serving: true, reached: vec![3] }),
            Frame::Verdict(
                1,
                2,
                Health { tolerated_failures: 3, faults: vec![VoterFault::Behind(4)] },
            ),
            Frame::BackupNotice(1, 2),
        ];
        // A member drops a frame of an unknown kind.
        quorate_encodings::check(PROTOCOL, "frames", |section| {
            section.extensible_variants("frame", &frames);
        });
    }
}
