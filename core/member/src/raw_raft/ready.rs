//! Processes the library's Readys: what must be written, sent and applied, and in which order
//! (RAFT-1 to RAFT-3).

use quorate_log::EntryAt;
use quorate_planted::{planted, test_assert};
use quorate_store::Command;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::{RawRaft, codec, from_raft};
use crate::effect::Committed;
use crate::frame::HEAD;
use crate::log_writer::Persist;

/// The memory of a waiting entry or message without its data, in bytes (approximate).
const OVERHEAD_BYTES: usize = 128;
/// Messages that wait for one write, at most. Further ones are dropped.
const MAX_WAITING_MESSAGES: usize = 4_096;

/// What must be done for one Ready of the library.
#[derive(Debug)]
pub(crate) struct ReadyOutput {
    /// To be written to the log; `None` if nothing new must be durable.
    pub(crate) persist: Option<Persist>,
    pub(crate) committed: Vec<Committed>,
    /// (context, index) of confirmed read rounds.
    pub(crate) reads: Vec<(u64, u64)>,
    /// Messages to send now.
    pub(crate) out: Vec<Outgoing>,
}

/// A message to another member.
#[derive(Debug)]
pub(crate) enum Outgoing {
    /// An encoded Raft message, after [`HEAD`] bytes reserved for the frame's header.
    Frame(u64, Vec<u8>),
    /// The member is too far behind for log entries: send it the state.
    State(u64),
}

/// A Ready that is being written.
pub(super) struct Outstanding {
    ready: u64,
    /// It contains a new term or vote.
    changes_term_or_vote: bool,
    /// Messages to send once it is durable.
    out: Vec<Outgoing>,
    /// The memory of its entries and of those messages, in bytes.
    bytes: usize,
}

impl RawRaft {
    /// Notes that a Ready and all before it are durable. Returns the messages to send now.
    pub(crate) fn persisted(&mut self, ready: u64, at: &[(u64, EntryAt)]) -> Vec<Outgoing> {
        let done = self.outstanding.pop_front().expect("a write is in flight");
        assert_eq!(done.ready, ready, "RAFT-1: the disk answers in order");
        self.unsynced_bytes -= done.bytes;
        test_assert!(
            self.awaits_disk() || self.unsynced_bytes == 0,
            "RAFT-5: the backlog ends with the last write"
        );
        // Committed entries are applied with their locations, so record these before the library
        // can report a commit.
        for (index, location) in at {
            self.node.mut_store().set_location(*index, *location);
        }
        // Readys that needed no sync are durable once no earlier write is in flight (RAFT-1).
        let durable = if self.outstanding.is_empty() { self.last_ready } else { ready };
        self.node.on_persist_ready(durable);
        self.note_role();
        self.count_votes();
        done.out
    }

    /// Takes the next Ready from the library, if there is one.
    pub(crate) fn ready(&mut self) -> Option<ReadyOutput> {
        if !self.node.has_ready() {
            return None;
        }
        let mut ready = self.node.ready();
        self.last_ready = ready.number();
        // A leader's messages may leave while its own write is in flight. Votes and
        // acknowledgements promise durability, so they wait for the disk.
        let at_once = ready.take_messages();
        let in_order = ready.take_persisted_messages();
        let entries = ready.take_entries();
        let sizes = entries.iter().map(|entry| entry.data.len() + OVERHEAD_BYTES);
        let bytes = sizes.sum();
        let hard = ready.hs().cloned();
        let must_sync = ready.must_sync();
        let read_states = ready.take_read_states();
        let reads = read_states.iter().filter_map(|state| {
            let context = state.request_ctx[..].try_into().ok()?;
            Some((u64::from_le_bytes(context), state.index))
        });
        let reads = reads.collect();
        let committed = ready.take_committed_entries();
        let number = ready.number();
        // RAFT-2: the next call drops the library's own copy of the entries.
        self.store_entries(&entries);
        self.node.advance_append_async(ready);
        // Written even if it has not changed: after corruption in the middle of the log, only the
        // end shows term and vote.
        let has_hard = hard.is_some() || !self.is_alone();
        // A new commit index alone is not written: it is stored with the next batch.
        let persist = must_sync.then(|| Persist {
            ready: number,
            hard: has_hard.then(|| self.hard()),
            entries: entries.into_iter().map(from_raft).collect(),
            commit: self.committed(),
        });
        let term_and_vote = hard.map_or(self.term_and_vote, |hard| (hard.term, hard.vote));
        let changes_term_or_vote = term_and_vote != self.term_and_vote;
        let (old_term, old_vote) = self.term_and_vote;
        test_assert!(term_and_vote.0 >= old_term, "the term never decreases");
        test_assert!(
            !changes_term_or_vote || term_and_vote.0 > old_term || old_vote == 0,
            "a member votes once in a term"
        );
        self.term_and_vote = term_and_vote;
        assert!(!changes_term_or_vote || must_sync, "RAFT-3: a new term or vote is synced");
        if must_sync {
            // From now on, messages that need the disk wait in this record.
            let out = Vec::new();
            self.outstanding.push_back(Outstanding {
                ready: number,
                changes_term_or_vote,
                out,
                bytes,
            });
            self.unsynced_bytes += bytes;
        } else if self.outstanding.is_empty() {
            // RAFT-1: nothing is being written, and the library keeps a record of each Ready until
            // this call.
            self.node.on_persist_ready(number);
        }
        let committed: Vec<_> = committed.into_iter().map(|entry| self.commit(entry)).collect();
        let out = self.release(at_once, in_order);
        self.widen_windows();
        Some(ReadyOutput { persist, committed, reads, out })
    }

    /// Makes new entries readable through [`crate::storage::RaftStorage`].
    fn store_entries(&mut self, entries: &[Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            return;
        };
        assert!(
            !self.installing,
            "MEMBER-1: entry {} does not follow the received state",
            first.index
        );
        assert!(
            first.index > self.node.raft.raft_log.applied,
            "an applied entry is never replaced"
        );
        test_assert!(
            first.index > self.delivered,
            "CONSENSUS-4: nor is one that was applied unsynced"
        );
        test_assert!(
            last.index + 1 == first.index + entries.len() as u64,
            "CODEC-1: new entries are contiguous"
        );
        assert!(last.term <= self.term(), "an entry is of this term or an earlier one");
        for entry in entries {
            self.node.mut_store().append(entry.clone(), None);
        }
        assert!(self.node.store().last() == last.index, "RAFT-2: the last entry is readable");
    }

    /// Whether the current term and vote are on disk.
    pub(crate) fn is_term_durable(&self) -> bool {
        !(self.outstanding.iter()).any(|write| write.changes_term_or_vote)
    }

    /// RAFT-3: returns the messages to send now. The others wait for the disk.
    fn release(&mut self, at_once: Vec<Message>, in_order: Vec<Message>) -> Vec<Outgoing> {
        // If a message of a new term left before the term is durable, the member could crash,
        // forget the term, and act in it a second time.
        let mut is_term_durable = self.is_term_durable();
        if planted!(LeadsBeforeSync) {
            is_term_durable = true;
        }
        let mut out = Vec::new();
        let at_once = at_once.into_iter().map(|message| (message, true));
        let in_order = in_order.into_iter().map(|message| (message, false));
        for (mut message, is_immediate) in at_once.chain(in_order) {
            let kind = message.get_msg_type();
            // A heartbeat response promises no entries. It does not wait, so that a follower with a
            // slow disk does not look dead.
            let needs_no_entries = is_immediate || kind == MessageType::MsgHeartbeatResponse;
            let mut leaves_at_once =
                is_term_durable && needs_no_entries || self.is_early_vote_request(&message);
            if planted!(SendsBeforeSync) {
                leaves_at_once = true;
            }
            let to = message.to;
            if !message.entries.is_empty() {
                self.windows.entry(to).or_default().add(&message);
            }
            let outgoing = if kind == MessageType::MsgSnapshot {
                // The library's snapshot is only a signal: the state is sent separately. Keep the
                // log after it, because the member will need that next.
                let index = message.get_snapshot().get_metadata().index;
                self.node.mut_store().pin(to, index);
                Outgoing::State(to)
            } else {
                self.describe_log(&mut message);
                self.add_time(&mut message);
                self.priorities.add_to(&mut message);
                match codec::encode(&message, HEAD) {
                    Some(frame) => Outgoing::Frame(to, frame),
                    None => continue,
                }
            };
            match self.outstanding.back_mut() {
                // Wait for the newest write in flight: it covers all earlier ones.
                // Raft tolerates lost messages. If a term is not durable, each heartbeat adds one.
                Some(last) if !leaves_at_once && last.out.len() >= MAX_WAITING_MESSAGES => {}
                Some(last) if !leaves_at_once => {
                    last.out.push(outgoing);
                    last.bytes += OVERHEAD_BYTES;
                    self.unsynced_bytes += OVERHEAD_BYTES;
                }
                _ => {
                    test_assert!(
                        is_term_durable || kind == MessageType::MsgRequestVote,
                        "RAFT-3, ELECTION-3: only a vote request leaves before its term is durable"
                    );
                    let acknowledges = kind == MessageType::MsgAppendResponse && !message.reject;
                    assert!(
                        !acknowledges || message.index <= self.node.raft.raft_log.persisted,
                        "RAFT-3: entry {} is acknowledged before it is durable",
                        message.index
                    );
                    out.push(outgoing);
                }
            }
        }
        out
    }

    /// The committed entries up to `index` that are not durable here, and so were in no Ready.
    /// A later Ready has them again.
    pub(crate) fn unsynced_up_to(&mut self, index: u64) -> Vec<Committed> {
        let mut last = index.min(self.committed());
        if planted!(AppliesUncommitted) {
            last = u64::MAX;
        }
        // After a crash, this member would vote with the configuration before a lost entry.
        let mut needs_sync: fn(&[u8]) -> bool = Command::changes_members;
        if planted!(AppliesUnsyncedChange) {
            needs_sync = |_| false;
        }
        let entries = self.node.store().entries_after(self.delivered);
        let entries =
            entries.take_while(|(entry, _)| entry.index <= last && !needs_sync(&entry.data));
        let entries: Vec<_> = entries
            .map(|(entry, _)| Committed {
                index: entry.index,
                term: entry.term,
                data: entry.data.clone(),
                location: None,
            })
            .collect();
        self.delivered += entries.len() as u64;
        entries
    }

    fn commit(&mut self, entry: Entry) -> Committed {
        test_assert!(entry.index <= self.last_synced(), "RAFT-1: a Ready has only durable commits");
        self.delivered = self.delivered.max(entry.index);
        let location = self.node.store().location(entry.index);
        let location = location.expect("what is committed here is durable here");
        assert_eq!(entry.get_entry_type(), EntryType::EntryNormal, "RAFT-4");
        Committed::from((from_raft(entry), location))
    }
}
