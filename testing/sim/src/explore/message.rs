//! What members send each other, and a table that gives each message a number.

use std::collections::HashMap;
use std::fmt;

use bytes::Bytes;

/// The first byte of a frame with a Raft message.
const RAFT_FRAME: u8 = 1;
/// Where such a frame has the kind of its message.
const RAFT_KIND_OFFSET: usize = 9;
/// The names of Raft's messages, by their tag from 1. Source: `member::raw_raft::codec`.
const RAFT_KINDS: [&str; 9] = [
    "append",
    "append response",
    "heartbeat",
    "heartbeat response",
    "vote request",
    "vote response",
    "pre-vote request",
    "pre-vote response",
    "order to campaign",
];

#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub(super) enum Message {
    /// A frame of a link.
    Frame(Bytes),
    /// All frames of a state.
    State(TransferId, Vec<Bytes>),
    /// The response of the receiver of a state.
    StateResponse(TransferId, Bytes),
}

/// Identifies a transfer among those of its sender.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct TransferId {
    pub(super) incarnation: u64,
    pub(super) number: usize,
}

/// Equal messages have the same id.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct MessageId(u32);

/// All messages that were ever sent.
#[derive(Default)]
pub(super) struct Messages {
    ids: HashMap<Message, MessageId>,
    messages: Vec<Message>,
}

impl Messages {
    pub(super) fn add(&mut self, message: Message) -> MessageId {
        *self.ids.entry(message).or_insert_with_key(|message| {
            let id = u32::try_from(self.messages.len()).expect("the memory is full before");
            self.messages.push(message.clone());
            MessageId(id)
        })
    }

    pub(super) fn get(&self, id: MessageId) -> &Message {
        &self.messages[id.0 as usize]
    }
}

/// For traces only. Source: `member::frame`.
impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let frame = match self {
            Self::Frame(frame) => frame,
            Self::State(..) => return write!(f, "state"),
            Self::StateResponse(..) => return write!(f, "state response"),
        };
        match frame[0] {
            RAFT_FRAME => f.write_str(RAFT_KINDS[usize::from(frame[RAFT_KIND_OFFSET]) - 1]),
            2 => write!(f, "forwarded commands"),
            3 => write!(f, "refusal"),
            4 => write!(f, "read index request"),
            5 => write!(f, "read index response"),
            9 => write!(f, "state request"),
            10..=12 => write!(f, "comparison of states"),
            21..=24 => write!(f, "health check"),
            kind => write!(f, "frame of kind {kind}"),
        }
    }
}
