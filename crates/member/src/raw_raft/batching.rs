//! A leader delays the appends that no request waits for, so that a follower receives and syncs
//! several at once.
//!
//! A request waits for a quorum, and for the member that received it. To Raft, the delay looks like
//! a slow network.
//!
//! BATCHING-1: an append is delayed by at most the configured time, if the owner sends
//! [`crate::Input::Flush`] when it is due.
//! BATCHING-2: the entries for a follower stay in order.
//!
//! Source: docs/decisions/009-cluster.md.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use crate::clocks::Monotonic;

/// Appends with entries that are merged into one: half of the number in flight at which the library
/// pauses a follower.
const MAX_MERGED: usize = 16;
/// Size of the entries from which on an append gains nothing from a delay, in bytes.
const MAX_BYTES: usize = 64 << 10;

pub(crate) struct Batching {
    /// 0 if nothing is delayed.
    delay_ms: u64,
    followers: BTreeMap<u64, Follower>,
}

#[derive(Default)]
struct Follower {
    delayed: Option<Delayed>,
    /// Entries up to this index are not delayed.
    needed: u64,
    /// The commit index is not delayed until it has reached this one.
    awaited: u64,
    sent_commit: u64,
}

struct Delayed {
    append: Message,
    /// Number of the appends with entries in it, and their size.
    merged: usize,
    bytes: usize,
    /// Set by the next [`Batching::release`].
    due: Option<Monotonic>,
}

impl Batching {
    pub(super) fn new(delay_ms: u64) -> Self {
        let followers = BTreeMap::new();
        Self {
            delay_ms,
            followers,
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.delay_ms > 0
    }

    /// Notes that `member` belongs to the quorum for the entry at `index`.
    pub(crate) fn need(&mut self, member: u64, index: u64) {
        let follower = self.followers.entry(member).or_default();
        follower.needed = follower.needed.max(index);
    }

    /// Notes that a client of `member` waits until it has applied the entry at `index`.
    pub(crate) fn await_commit(&mut self, member: u64, index: u64) {
        if self.is_enabled() {
            let follower = self.followers.entry(member).or_default();
            follower.awaited = follower.awaited.max(index);
        }
    }

    /// When the next append is due.
    pub(crate) fn due(&self) -> Option<Monotonic> {
        let followers = self.followers.values();
        followers.filter_map(|it| it.delayed.as_ref()?.due).min()
    }

    /// Makes all delayed appends due.
    pub(super) fn end_delays(&mut self) {
        let followers = self.followers.values_mut();
        for delayed in followers.filter_map(|it| it.delayed.as_mut()) {
            delayed.due = Some(Monotonic(0));
        }
    }

    /// Keeps the appends for followers that are up to date. Returns the messages to send now.
    pub(super) fn filter(
        &mut self,
        messages: Vec<Message>,
        is_up_to_date: impl Fn(u64) -> bool,
    ) -> Vec<Message> {
        if !self.is_enabled() {
            return messages;
        }
        let mut out = Vec::new();
        for message in messages {
            let follower = self.followers.entry(message.to).or_default();
            match message.get_msg_type() {
                // A heartbeat may overtake: it commits only what the follower has acknowledged.
                MessageType::MsgHeartbeat => out.push(message),
                MessageType::MsgAppend if is_up_to_date(message.to) => {
                    out.extend(follower.delay(message));
                }
                // BATCHING-2: any other message follows the delayed append.
                _ => out.extend(follower.take().into_iter().chain([message])),
            }
        }
        out
    }

    /// Returns the appends that are due, or that a request waits for.
    pub(super) fn release(&mut self, now: Monotonic, is_leader: bool) -> Vec<Message> {
        // A former leader has nothing to batch, and forgets what followers were waiting for.
        if !is_leader {
            let followers = std::mem::take(&mut self.followers).into_values();
            return followers.filter_map(|mut it| it.take()).collect();
        }
        let (followers, due) = (self.followers.values_mut(), now.0 + self.delay_ms);
        let released = followers.filter_map(|it| it.release(now, Monotonic(due)));
        released.collect()
    }
}

impl Follower {
    /// Merges an append into the delayed one. Returns that one if they are not contiguous.
    fn delay(&mut self, mut append: Message) -> Option<Message> {
        let merged = usize::from(!append.entries.is_empty());
        let bytes = append.entries.iter().map(|entry| entry.data.len()).sum();
        // Merge only an append that continues the delayed one in the same term. A large one gains
        // nothing, and starts a new message.
        if let Some(delayed) = &mut self.delayed
            && (delayed.append.term, last_index(&delayed.append)) == (append.term, append.index)
            && bytes < MAX_BYTES
        {
            delayed.append.commit = append.commit;
            for entry in append.take_entries() {
                delayed.append.entries.push(entry);
            }
            delayed.merged += merged;
            delayed.bytes += bytes;
            return None;
        }
        let earlier = self.take();
        self.delayed = Some(Delayed {
            append,
            merged,
            bytes,
            due: None,
        });
        earlier
    }

    fn release(&mut self, now: Monotonic, due: Monotonic) -> Option<Message> {
        let delayed = self.delayed.as_mut()?;
        let append = &delayed.append;
        // The delay starts here, at the first call after the append was queued.
        let is_due = *delayed.due.get_or_insert(due) <= now;
        let is_full = delayed.merged >= MAX_MERGED || delayed.bytes >= MAX_BYTES;
        let has_entries = !append.entries.is_empty();
        // `append.index` precedes its entries, so the last test asks whether a request waits for
        // any entry from this append on.
        if is_due || is_full || has_entries && append.index < self.needed.max(self.awaited) {
            return self.take();
        }
        // The entries can wait. Does a client of the follower wait for a commit index that the
        // follower could use, and that it was not sent yet?
        if self.sent_commit >= self.awaited.min(append.commit).min(append.index) {
            return None;
        }
        if !has_entries {
            return self.take();
        }
        // Send only the commit index: the entries would cost a sync.
        self.sent_commit = append.commit.min(append.index);
        Some(Message {
            msg_type: MessageType::MsgAppend,
            to: append.to,
            term: append.term,
            index: append.index,
            log_term: append.log_term,
            commit: self.sent_commit,
            ..Message::default()
        })
    }

    fn take(&mut self) -> Option<Message> {
        let append = self.delayed.take()?.append;
        // A follower commits no further than the entries of the message.
        self.sent_commit = append.commit.min(last_index(&append));
        Some(append)
    }
}

fn last_index(append: &Message) -> u64 {
    append.index + append.entries.len() as u64
}
