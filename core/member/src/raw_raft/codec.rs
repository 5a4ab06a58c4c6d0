//! Encodes Raft messages. The library's own codec would accept messages that the library cannot
//! handle.
//!
//! CODEC-1: A decoded message is of a kind that members send each other, and comes from the sender
//!     of the frame. Its entries are contiguous, with ascending terms. Proposals, reads and
//!     transfers are refused: the library would trust them, or panic.

use bytes::Bytes;
use quorate_log::MAX_NUMBER;
use quorate_store::codec::{DecodeError, Read, Write};
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

/// The kinds of messages that members send each other, and their tags.
const KINDS: [(u8, MessageType); 9] = [
    (1, MessageType::MsgAppend),
    (2, MessageType::MsgAppendResponse),
    (3, MessageType::MsgHeartbeat),
    (4, MessageType::MsgHeartbeatResponse),
    (5, MessageType::MsgRequestVote),
    (6, MessageType::MsgRequestVoteResponse),
    (7, MessageType::MsgRequestPreVote),
    (8, MessageType::MsgRequestPreVoteResponse),
    (9, MessageType::MsgTimeoutNow),
];

/// Encodes a message after `head` reserved bytes; `None` for a kind that is not sent.
pub(super) fn encode(message: &Message, head: usize) -> Option<Vec<u8>> {
    let &(tag, _) = KINDS.iter().find(|(_, kind)| *kind == message.get_msg_type())?;
    let last = message.entries.last().map(|entry| entry.index);
    assert!(
        last.is_none_or(|last| last == message.index + message.entries.len() as u64),
        "CODEC-1: indexes of entries are not sent, because they are contiguous"
    );
    let data: usize = message.entries.iter().map(|e| e.data.len() + 24).sum();
    let mut out = Vec::with_capacity(head + 80 + message.context.len() + data);
    out.resize(head, 0);
    out.u8(tag);
    out.varint(message.term);
    out.varint(message.log_term);
    out.varint(message.index);
    out.varint(message.commit);
    out.varint(message.commit_term);
    out.bool(message.reject);
    out.varint(message.reject_hint);
    out.bytes(&message.context);
    out.varint(message.entries.len() as u64);
    for entry in &message.entries {
        out.varint(entry.term);
        out.bytes(&entry.data);
    }
    Some(out)
}

/// The term in which the sender of an encoded message leads; `None` unless it is an append or a
/// heartbeat.
pub(crate) fn leader_term(frame: Bytes) -> Option<u64> {
    let mut read = Read::new(frame);
    let tag = read.u8().ok()?;
    let &(_, kind) = KINDS.iter().find(|(other, _)| *other == tag)?;
    if !matches!(kind, MessageType::MsgAppend | MessageType::MsgHeartbeat) {
        return None;
    }
    read.varint().ok()
}

/// The message that `from` sent to `to`.
pub(super) fn decode(from: u64, to: u64, frame: Bytes) -> Result<Message, DecodeError> {
    let mut read = Read::new(frame);
    let tag = read.u8()?;
    let row = KINDS.iter().find(|(other, _)| *other == tag);
    let &(_, kind) = row.ok_or(DecodeError::Bad("kind of message"))?;
    let mut message = Message {
        from,
        to,
        term: read.varint()?,
        log_term: read.varint()?,
        index: read.varint()?,
        commit: read.varint()?,
        commit_term: read.varint()?,
        reject: read.bool()?,
        reject_hint: read.varint()?,
        context: read.bytes()?,
        ..Message::default()
    };
    message.set_msg_type(kind);
    let numbers = [
        message.term,
        message.log_term,
        message.index,
        message.commit,
        message.commit_term,
        message.reject_hint,
    ];
    // The library adds to these numbers, and the log would refuse them at the next start.
    if numbers.iter().any(|number| *number >= MAX_NUMBER) {
        return Err(DecodeError::Bad("term or index"));
    }
    let count = read.varint()?;
    let is_append = kind == MessageType::MsgAppend;
    // The library treats an append after an entry of term 0 as one after a gap in the log.
    let follows_term_zero = is_append && message.log_term == 0;
    if message.term == 0 || follows_term_zero || count > 0 && !is_append {
        return Err(DecodeError::Bad("message"));
    }
    let mut term = message.log_term;
    // `count` is not trusted: nothing is allocated in advance, and reading stops at the end.
    for at in 0..count {
        let entry = Entry {
            entry_type: EntryType::EntryNormal,
            // No overflow: the index is below `MAX_NUMBER`, and each entry takes bytes of the
            // frame.
            index: message.index + at + 1,
            term: read.varint()?,
            data: read.bytes()?,
            ..Entry::default()
        };
        // Terms never fall along a log, and no entry is newer than its leader.
        if entry.term < term || entry.term > message.term {
            return Err(DecodeError::Bad("terms of entries"));
        }
        term = entry.term;
        message.entries.push(entry);
    }
    read.finish()?;
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append() -> Message {
        let mut message = Message {
            from: 3,
            to: 4,
            term: 9,
            log_term: 7,
            index: 100,
            commit: 99,
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgAppend);
        for (index, term) in [(101, 7), (102, 9)] {
            message.entries.push(Entry {
                index,
                term,
                data: Bytes::from_static(b"command"),
                ..Entry::default()
            });
        }
        message
    }

    #[test]
    fn append_round_trips() {
        let bytes = encode(&append(), 0).expect("it is sent");
        assert_eq!(decode(3, 4, bytes.into()), Ok(append()));
    }

    #[test]
    fn truncated_messages_are_refused() {
        let bytes = encode(&append(), 0).expect("it is sent");
        for length in 0..bytes.len() {
            let cut = Bytes::copy_from_slice(&bytes[..length]);
            assert!(decode(3, 4, cut).is_err(), "cut at {length}");
        }
    }

    #[test]
    fn falling_terms_are_refused() {
        let mut message = append();
        message.entries[1].term = 6;
        let bytes = encode(&message, 0).expect("it is sent");
        assert!(decode(3, 4, bytes.into()).is_err());
        message.entries[1].term = 10;
        let bytes = encode(&message, 0).expect("it is sent");
        assert!(decode(3, 4, bytes.into()).is_err(), "above its message's");
    }

    // CODEC-1.
    #[test]
    fn local_message_types_are_not_encoded() {
        for kind in [
            MessageType::MsgPropose,
            MessageType::MsgReadIndex,
            MessageType::MsgTransferLeader,
            MessageType::MsgSnapshot,
        ] {
            let mut message = append();
            message.set_msg_type(kind);
            assert_eq!(encode(&message, 0), None);
        }
    }

    #[test]
    fn messages_keep_their_bytes() {
        let mut message = append();
        message.commit_term = 6;
        message.reject = true;
        message.reject_hint = 300;
        message.context = "context".into();
        quorate_encodings::check(crate::handshake::PROTOCOL, "raft", |section| {
            section.bytes("fields", &encode(&message, 0).unwrap());
            section.text("kinds", format!("{KINDS:?}"));
        });
    }
}
