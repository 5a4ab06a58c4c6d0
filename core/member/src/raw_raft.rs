//! Wraps the Raft library. Other modules do not call it; `storage` implements its storage.
//!
//! docs/decisions/002-raft.md explains how to use it.
//!
//! RAFT-1: `on_persist_ready(n)` also acknowledges all smaller numbers, so it is called only when
//!     everything written up to n is durable.
//! RAFT-2: Entries are readable through [`RaftStorage`] before `advance_append_async` drops them.
//! RAFT-3: The messages of a Ready are sent once it and all before it are durable. Those that need
//!     not wait (messages of a leader, heartbeat responses) are sent at once, but only if the term
//!     is durable. The one exception is a request for votes (ELECTION-2).
//! RAFT-4: The library does not see configuration changes in entries: the leader proposes one at a
//!     time (`consensus::commands`), and the library is informed when it is applied.
//! RAFT-5: While [`crate::Settings::max_unsynced_bytes`] wait for the disk, or behind a paused
//!     command, the log takes no more entries.

pub(crate) mod codec;
mod contact;
mod election;
mod history;
mod priority;
mod ready;
mod succession;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_log::{EntryAt, EntryKind};
use quorate_planted::{planted, test_assert};
use quorate_store::{ClusterTime, Command, ValueAt};
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeType, ConfChangeV2, ConfState, Entry, HardState, Message,
    MessageType,
};
use raft::{Config, ProgressState, RawNode, SnapshotStatus, StateRole};
use slog::{Discard, Logger, o};

use self::history::LeaderHistory;
use self::priority::Priorities;
pub(crate) use self::priority::TransferReason;
pub(crate) use self::ready::Outgoing;
use self::ready::Outstanding;
use self::window::Window;
use crate::Halt;
use crate::boot::Boot;
use crate::clocks::Monotonic;
use crate::logged::MESSAGE_BYTES;
use crate::progress::PeerProgress;
use crate::storage::RaftStorage;

/// Largest increase of the term that one message may cause. No member misses as many elections, and
/// exhausting the terms takes 2^38 such messages.
const MAX_TERM_STEP: u64 = 1 << 24;

/// Messages with entries that a leader sends to a follower without an acknowledgement.
pub(crate) const MAX_IN_FLIGHT: usize = 32;

/// Failed elections that a non-electable member waits for before it campaigns.
const FAILED_ELECTIONS: u32 = 3;

/// The library dropped a batch of proposals; they can be retried.
#[derive(Debug)]
pub(crate) struct Dropped;

pub(crate) struct RawRaft {
    node: RawNode<RaftStorage>,
    outstanding: VecDeque<Outstanding>,
    /// The memory of the entries and messages in `outstanding`, in bytes (RAFT-5).
    unsynced_bytes: usize,
    max_unsynced_bytes: usize,
    /// The appends in flight to each follower, while this member leads.
    windows: BTreeMap<u64, Window>,
    last_ready: u64,
    /// Index of the last entry that was passed on to be applied.
    delivered: u64,
    /// Term and vote of the last Ready; they may not be durable yet.
    term_and_vote: (u64, u64),
    /// Random state for election timeouts, which the library would draw without a seed.
    random: u64,
    role: (u64, StateRole),
    /// A received state is about to replace this member's.
    installing: bool,
    /// See [`crate::Input::AwaitsPeers`].
    pub(crate) awaits_peers: bool,
    /// See [`crate::Input::Throttle`]. The leader sends the dropped entries again.
    pub(crate) is_throttled: bool,
    /// See [`crate::Notice::is_paused`].
    pub(crate) is_paused: bool,
    /// This member is non-electable: it leads only if no other member wins an election, and only
    /// until another member has its log.
    non_electable: bool,
    /// Elections that it has skipped since it last knew a leader.
    skipped_elections: u32,
    /// Ticks for which the order of succession still counts (SUCCESSION-2).
    succession_ticks: usize,
    /// The votes of other members, while this one is a candidate of this term (ELECTION-2).
    votes: Option<Vec<Message>>,
    pub(crate) priorities: Priorities,
    pub(crate) history: LeaderHistory,
    /// The time of the current step.
    pub(crate) now: Monotonic,
    /// The last index when the last tick sent heartbeats; `None` if it has skipped them.
    heartbeat_index: Option<u64>,
    /// See [`Self::followed_at`].
    followed_at: BTreeMap<u64, Monotonic>,
}

impl RawRaft {
    pub(crate) fn new(boot: Boot) -> Result<Self, Halt> {
        let config = Config {
            id: boot.settings.member,
            election_tick: boot.settings.election_ticks,
            heartbeat_tick: 1,
            applied: boot.applied,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MAX_IN_FLIGHT,
            // A leader that does not hear from a quorum steps down. Leases rely on that.
            check_quorum: true,
            // A member that was partitioned does not depose a working leader when it returns.
            pre_vote: true,
            // Beyond this, the library drops proposals, and they wait in the queue of commands.
            max_uncommitted_size: 64 << 20,
            max_committed_size_per_ready: 4 << 20,
            ..Config::default()
        };
        let mut hard = HardState::default();
        hard.term = boot.hard.term;
        hard.vote = boot.hard.vote;
        hard.commit = boot.hard.commit;
        let conf = ConfState::from((boot.voters, boot.learners));
        let mut storage = boot.storage;
        storage.begin(hard, conf, boot.applied);
        let mut node =
            RawNode::new(&config, storage, &Logger::root(Discard, o!())).map_err(refused)?;
        if boot.settings.early_election {
            // Only the random part of the first timeout is left to wait.
            node.raft.election_elapsed = boot.settings.election_ticks - 1;
        }
        let role = (node.raft.term, node.raft.state);
        let mut raft = Self {
            term_and_vote: (boot.hard.term, boot.hard.vote),
            node,
            outstanding: VecDeque::new(),
            unsynced_bytes: 0,
            max_unsynced_bytes: boot.settings.max_unsynced_bytes,
            windows: BTreeMap::new(),
            last_ready: 0,
            delivered: boot.applied,
            random: boot.settings.seed,
            role,
            installing: false,
            awaits_peers: false,
            is_throttled: false,
            is_paused: false,
            non_electable: false,
            skipped_elections: 0,
            succession_ticks: 0,
            votes: None,
            priorities: Priorities::default(),
            history: LeaderHistory::after(boot.hard.commit),
            now: boot.settings.now.monotonic,
            heartbeat_index: None,
            followed_at: BTreeMap::new(),
        };
        raft.draw_election_timeout();
        Ok(raft)
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.node.raft.state == StateRole::Leader
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        Some(self.node.raft.leader_id).filter(|&id| id != 0)
    }

    /// Whether this member follows a known leader.
    pub(crate) fn has_other_leader(&self) -> bool {
        self.leader().is_some_and(|id| id != self.node.raft.id)
    }

    pub(crate) fn term(&self) -> u64 {
        self.node.raft.term
    }

    pub(crate) fn committed(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    /// Index of the last entry that was passed on to be applied.
    pub(crate) fn delivered(&self) -> u64 {
        self.delivered
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    pub(crate) fn last_term(&self) -> u64 {
        self.node.raft.raft_log.last_term()
    }

    /// Newest stamp of the entries in memory, which include all unapplied ones.
    pub(crate) fn last_stamp(&self) -> Option<ClusterTime> {
        let entries = self.node.store().newest_first();
        // A leader's first entry is empty and has no stamp.
        entries.filter_map(|data| Command::stamp_of(data)).next()
    }

    /// The format of the last command in memory.
    pub(crate) fn last_format(&self) -> Option<u8> {
        self.node.store().newest_first().find_map(|data| Command::format_of(data))
    }

    /// Term, vote and commit index, for a member that restarts from a received state.
    pub(crate) fn hard(&self) -> quorate_log::HardState {
        quorate_log::HardState {
            term: self.node.raft.term,
            vote: self.node.raft.vote,
            commit: self.committed(),
        }
    }

    /// Whether the log has this entry, or a committed one at its index.
    pub(crate) fn has_entry(&self, index: u64, term: u64) -> bool {
        index <= self.committed() || self.node.raft.raft_log.term(index) == Ok(term)
    }

    /// An entry's term; 0 if unknown.
    pub(crate) fn term_of(&self, index: u64) -> u64 {
        self.node.raft.raft_log.term(index).unwrap_or_default()
    }

    /// Whether this leader has committed an entry of its own term. Before that it cannot know the
    /// commit index.
    pub(crate) fn knows_commit(&self) -> bool {
        self.is_leader() && self.node.raft.commit_to_current_term()
    }

    /// Whether this member alone is the quorum.
    pub(crate) fn is_lone_voter(&self) -> bool {
        let voters = self.node.raft.prs().conf().voters().ids();
        voters.len() == 1 && voters.contains(self.node.raft.id)
    }

    /// Whether there are no other members, not even learners.
    fn is_alone(&self) -> bool {
        let others = self.node.raft.prs().iter();
        others.filter(|(id, _)| **id != self.node.raft.id).count() == 0
    }

    /// While a state is being installed, the log takes no entries and no election starts.
    pub(crate) fn set_installing(&mut self, installing: bool) {
        assert!(!installing || !self.is_leader(), "a leader installs nothing");
        self.installing = installing;
    }

    pub(crate) fn tick(&mut self) -> Result<(), Halt> {
        // MEMBER-1: an election could make this member append an entry.
        if self.installing {
            return Ok(());
        }
        if self.is_lone_voter() && !self.is_leader() {
            return self.campaign_if_lone_voter();
        }
        if self.is_timer_stopped() {
            return Ok(());
        }
        self.tick_succession()?;
        if self.non_electable {
            self.skip_election();
        }
        let queued = self.node.raft.msgs.len();
        self.node.tick();
        if self.is_leader() {
            self.skip_heartbeats(queued);
        }
        self.note_role();
        self.update_pins();
        Ok(())
    }

    /// Elects the only voter as soon as its log is durable, which the library requires. The write
    /// of the new term also stores the commit index, so that the member knows after a restart that
    /// it is the only voter.
    pub(crate) fn campaign_if_lone_voter(&mut self) -> Result<(), Halt> {
        let may_campaign = !self.is_leader() && !self.installing && self.outstanding.is_empty();
        if may_campaign && self.is_lone_voter() { self.campaign() } else { Ok(()) }
    }

    /// Makes this member non-electable. If it leads, transfers leadership to one of
    /// `transfer_candidates`. Keeps more of its log in memory, to apply it to the state that will
    /// replace this one.
    pub(crate) fn make_non_electable(&mut self, transfer_candidates: &BTreeSet<u64>) {
        self.non_electable = true;
        self.node.mut_store().keep_more_entries();
        if self.is_leader() {
            self.step_down(transfer_candidates);
        }
    }

    /// At its election timeout a non-electable member does not campaign. It only forgets its
    /// leader, because it would otherwise refuse to vote for others. If several elections fail, its
    /// log may be the only one with all committed entries: then it campaigns, and leads until
    /// another member has caught up.
    fn skip_election(&mut self) {
        if self.is_leader() {
            // This member leads only because no other could win. It hands over as soon as a voter
            // has its whole log.
            let last = self.last_index();
            let current = self.progress().into_iter().filter(|peer| peer.matched == last);
            let transfer_candidates: BTreeSet<_> = current.map(|peer| peer.member).collect();
            let voters = self.node.raft.prs().conf().voters().ids();
            if transfer_candidates.iter().any(|id| voters.contains(*id)) {
                self.step_down(&transfer_candidates);
            }
            return;
        }
        let raft = &self.node.raft;
        // Act one tick before the library would campaign.
        if raft.election_elapsed + 1 < raft.randomized_election_timeout() {
            return;
        }
        self.skipped_elections = match self.leader() {
            Some(_) => 0,
            None => self.skipped_elections + 1,
        };
        if self.skipped_elections < FAILED_ELECTIONS {
            self.node.raft.become_follower(self.term(), 0);
            self.draw_election_timeout();
        }
    }

    /// Starts an election. A lone voter wins it at once, so nothing may be waiting for the disk.
    pub(crate) fn campaign(&mut self) -> Result<(), Halt> {
        assert!(self.outstanding.is_empty(), "no election while a sync is out");
        self.node.campaign().map_err(refused)?;
        self.note_role();
        Ok(())
    }

    /// Appends entries to the log, all or none.
    pub(crate) fn propose(&mut self, entries: Vec<Bytes>) -> Result<Result<(), Dropped>, Halt> {
        assert!(self.is_leader() && !entries.is_empty());
        // One message for the whole batch, so that the library accepts all entries or none.
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgPropose);
        message.from = self.node.raft.id;
        let entries = entries.into_iter().map(|data| Entry { data, ..Entry::default() });
        message.set_entries(entries.collect::<Vec<_>>().into());
        match self.node.raft.step(message) {
            Ok(()) => Ok(Ok(())),
            Err(raft::Error::ProposalDropped) => Ok(Err(Dropped)),
            Err(error) => Err(refused(error)),
        }
    }

    /// Whether this leader takes no proposals because its leadership is being transferred.
    pub(crate) fn is_transferring(&self) -> bool {
        self.non_electable || self.node.raft.lead_transferee.is_some()
    }

    /// Transfers leadership to `to`, if it is a voter.
    pub(crate) fn transfer(&mut self, to: u64, reason: TransferReason) {
        test_assert!(
            reason != TransferReason::Priority
                || self.priorities.may_transfer(self.now, self.node.raft.id, to),
            "PRIORITY-1, PRIORITY-2: this transfer must wait"
        );
        self.priorities.note_transfer(self.now, to, reason);
        self.node.transfer_leader(to);
        self.note_role();
    }

    /// Starts a round that confirms leadership for reads.
    pub(crate) fn read_index(&mut self, context: u64) {
        let queued = self.node.raft.msgs.len();
        self.node.read_index(context.to_le_bytes().to_vec());
        // The library asks learners, too, but counts only voters.
        let mut heartbeats = self.node.raft.msgs.split_off(queued);
        let voters = self.node.raft.prs().conf().voters();
        heartbeats.retain(|heartbeat| voters.contains(heartbeat.to));
        self.node.raft.msgs.append(&mut heartbeats);
    }

    /// Processes a frame from another member. Returns the newest stamp of its entries.
    ///
    /// `unknown_sender_times` is set if the sender may not be a member: the range of times with
    /// which a leader can have stamped entries that are not applied here.
    pub(crate) fn receive(
        &mut self,
        from: u64,
        frame: Bytes,
        unknown_sender_times: Option<RangeInclusive<ClusterTime>>,
    ) -> Result<Option<ClusterTime>, Halt> {
        let id = self.node.raft.id;
        let Ok(mut message) = codec::decode(from, id, frame) else {
            // Peers are not trusted: a malformed message is dropped.
            return Ok(None);
        };
        self.take_time(&mut message);
        // The library would adopt any term, and terms never go back.
        if message.term.saturating_sub(self.term()) > MAX_TERM_STEP {
            return Ok(None);
        }
        if self.node.raft.prs().get(from).is_some() {
            self.priorities.read(self.now, &message);
        }
        let is_unknown = unknown_sender_times.is_some();
        if let Some(times) = unknown_sender_times
            && !self.is_harmless(&message, times)
        {
            return Ok(None);
        }
        if self.acknowledges_too_much(&message) {
            return Ok(None);
        }
        if self.is_early_pre_vote(&message) || self.is_late_pre_vote(&message) {
            return Ok(None);
        }
        if self.precedes_first_dials(&message) || self.outranks(&message)? {
            return Ok(None);
        }
        let kind = message.get_msg_type();
        // A candidate must not win now either: a new leader appends an entry (MEMBER-1).
        let appends = matches!(
            kind,
            MessageType::MsgAppend
                | MessageType::MsgTimeoutNow
                | MessageType::MsgRequestPreVoteResponse
                | MessageType::MsgRequestVoteResponse
        );
        if self.installing && appends {
            return Ok(None);
        }
        if self.is_throttled && !message.entries.is_empty() {
            return Ok(None);
        }
        // A backlog stops appends (RAFT-5), even empty ones: their responses wait for the disk.
        if kind == MessageType::MsgAppend && self.is_backlogged() {
            return Ok(None);
        }
        if kind == MessageType::MsgRequestVoteResponse && !message.reject {
            if self.node.raft.prs().get(from).is_some() {
                self.add_vote(message);
            }
            return Ok(None);
        }
        if kind == MessageType::MsgTimeoutNow && (self.non_electable || self.is_lone_voter()) {
            // A lone voter wins at once; the next tick campaigns when nothing is being written.
            return Ok(None);
        }
        let confirms_history = match self.check(&message).and_then(|()| self.compare_log(&message))
        {
            Ok(confirms_history) => confirms_history,
            // Only a member can have seen this one acknowledge entries that it no longer has.
            Err(_) if is_unknown => return Ok(None),
            Err(halt) => return Err(halt),
        };
        // The caller sets its clock by this stamp. Read it now: `step` consumes the message.
        let mut newest_first = message.entries.iter().rev();
        let newest = newest_first.find_map(|entry| Command::stamp_of(&entry.data));
        let only_commits = kind == MessageType::MsgAppend
            && message.entries.is_empty()
            && message.commit > self.committed();
        let commit = message.commit;
        let queued = self.node.raft.msgs.len();
        match self.node.step(message) {
            // A response from a member that was just removed is no error.
            Ok(()) | Err(raft::Error::StepPeerNotFound) => {}
            Err(error) => return Err(refused(error)),
        }
        // The response would only wake the leader. If it needs one, it asks again with the same
        // commit index.
        if only_commits && self.committed() == commit {
            self.node.raft.msgs.truncate(queued);
        }
        self.note_role();
        self.history.is_confirmed |= confirms_history;
        Ok(newest)
    }

    /// Whether a member acknowledges entries that this leader does not have: the library would
    /// panic.
    fn acknowledges_too_much(&self, message: &Message) -> bool {
        self.is_leader()
            && message.get_msg_type() == MessageType::MsgAppendResponse
            && message.index.max(message.reject_hint) > self.last_index()
    }

    /// Whether a message from an unknown sender may reach the log. Its entries must be commands
    /// with ascending stamps: otherwise every member that stores them would panic at each start.
    fn is_harmless(&self, message: &Message, times: RangeInclusive<ClusterTime>) -> bool {
        let log = &self.node.raft.raft_log;
        if !log.match_term(message.index, message.log_term) {
            // The library appends nothing, and answers where the logs diverge.
            return true;
        }
        // The stamps must continue from the entry that the message's entries follow.
        let skip_count = usize::try_from(log.last_index().saturating_sub(message.index));
        let known = self.node.store().newest_first();
        let known = known.skip(skip_count.unwrap_or(usize::MAX));
        let stamp = known.filter_map(|data| Command::stamp_of(data)).next();
        let (first, last) = times.into_inner();
        let mut newest = stamp.unwrap_or_default().max(first);
        let mut unapplied = message.entries.iter().filter(|e| e.index > log.applied);
        unapplied.all(|entry| {
            // A leader's first entry is empty.
            entry.data.is_empty()
                || Command::decode(&entry.data).is_ok_and(|command| {
                    let before = std::mem::replace(&mut newest, command.time);
                    (before..=last).contains(&command.time)
                })
        })
    }

    /// Checks for what would make the library panic: the leader has committed entries that this
    /// member acknowledged but does not have, or has other ones where this member has committed
    /// entries.
    fn check(&self, message: &Message) -> Result<(), Halt> {
        if planted!(AcceptsOldDirectory) {
            return Ok(());
        }
        // The library ignores messages of an old leader.
        if message.term < self.term() {
            return Ok(());
        }
        let log = &self.node.raft.raft_log;
        let kind = message.get_msg_type();
        // A heartbeat's commit index never exceeds what its receiver has acknowledged.
        if kind == MessageType::MsgHeartbeat && message.commit > log.last_index() {
            return Err(Halt::LostEntries { commit: message.commit, last: log.last_index() });
        }
        // All entries of this message come after the committed ones.
        if kind == MessageType::MsgAppend && message.index >= log.committed {
            return Ok(());
        }
        let differs = message.entries.iter().find(|entry| {
            // The term of an entry that is no longer available cannot be compared.
            let is_available = entry.index > self.node.store().start();
            is_available && entry.index <= log.committed && log.term(entry.index) != Ok(entry.term)
        });
        match differs {
            Some(entry) if kind == MessageType::MsgAppend => {
                Err(Halt::Contradiction { index: entry.index, term: entry.term })
            }
            _ => Ok(()),
        }
    }

    /// Limits the unacknowledged messages with entries to a member, if this one leads.
    pub(crate) fn limit_in_flight(&mut self, member: u64, messages: usize) {
        self.node.raft.adjust_max_inflight_msgs(member, messages);
    }

    /// Reports that a member is unreachable.
    pub(crate) fn unreachable(&mut self, member: u64) {
        self.priorities.peers.remove(&member);
        self.node.report_unreachable(member);
    }

    /// Reports whether the state was sent to a member.
    pub(crate) fn state_sent(&mut self, member: u64, ok: bool) {
        let status = if ok {
            SnapshotStatus::Finish
        } else {
            // The next attempt sends a newer state, and pins the log again.
            self.node.mut_store().unpin(member);
            SnapshotStatus::Failure
        };
        self.node.report_snapshot(member, status);
    }

    /// The next entries to read back from the log for a member that is behind: the index of the
    /// first, and their locations.
    pub(crate) fn next_fetch(&mut self) -> Option<(u64, Vec<ValueAt>)> {
        self.node.mut_store().logged.next_fetch()
    }

    /// Whether the owner is reading entries from the log.
    pub(crate) fn is_fetching(&self) -> bool {
        self.node.store().logged.is_fetching()
    }

    /// Takes the entries requested from `first` on; `None` if they cannot be read.
    pub(crate) fn fetched(&mut self, first: u64, entries: Option<Vec<Bytes>>) {
        if let Some(context) = self.node.mut_store().logged.fetched(first, entries) {
            // The library now reads the entries from the storage, and sends them.
            self.node.on_entries_fetched(context);
            self.node.mut_store().logged.forget_fetched();
        }
    }

    /// Whether a member that receives the state, or the entries after it, needs older entries of
    /// the log.
    pub(crate) fn needs_log(&self) -> bool {
        self.node.store().is_pinned()
    }

    /// Forgets the entries up to the end of a segment that was freed.
    pub(crate) fn forget_segment(&mut self, segment: u32) {
        self.node.mut_store().logged.forget_segment(segment);
    }

    /// Whether all log entries after `index` are in memory.
    pub(crate) fn keeps_entries_after(&self, index: u64) -> bool {
        self.node.store().logged.end() <= index
    }

    /// The log entries after `index`, all durable.
    pub(crate) fn entries_after(&self, index: u64) -> Vec<(quorate_log::Entry, EntryAt)> {
        let entries = self.node.store().entries_after(index);
        let entries = entries.map(|(entry, at)| {
            let at = at.expect("no write is in flight when a state is installed");
            (from_raft(entry.clone()), at)
        });
        entries.collect()
    }

    /// Keeps the log for a member until it has caught up or is inactive.
    fn update_pins(&mut self) {
        let last = self.last_index();
        for member in self.node.store().pinned() {
            if !self.is_leader() {
                self.node.mut_store().unpin(member);
                continue;
            }
            match self.node.raft.prs().get(member) {
                Some(progress) if progress.state == ProgressState::Replicate => {
                    // Close enough to the end: the pin is no longer needed.
                    if progress.matched + 1000 >= last {
                        self.node.mut_store().unpin(member);
                    } else {
                        let matched = progress.matched;
                        self.node.mut_store().pin(member, matched);
                    }
                }
                // It is still receiving the state, or the leader is looking for the end of its log.
                Some(progress) if progress.recent_active => {}
                // It is silent or removed.
                _ => self.node.mut_store().unpin(member),
            }
        }
    }

    /// Replication progress of the other members; valid only on the leader.
    pub(crate) fn progress(&self) -> Vec<PeerProgress> {
        let local_id = self.node.raft.id;
        let others = self.node.raft.prs().iter().filter(|(id, _)| **id != local_id);
        let others = others.map(|(id, progress)| PeerProgress {
            member: *id,
            matched: progress.matched,
            next: progress.next_idx,
            is_active: progress.recent_active,
            gets_state: progress.state == ProgressState::Snapshot,
        });
        others.collect()
    }

    /// RAFT-4: applies a change of the configuration.
    pub(crate) fn configure(
        &mut self,
        voters: &BTreeSet<u64>,
        learners: &BTreeSet<u64>,
    ) -> Result<(), Halt> {
        // The store decides who is a member. Give the library the difference, one change at a time.
        let conf = self.node.raft.prs().conf().to_conf_state();
        let old_voters: BTreeSet<u64> = conf.voters.iter().copied().collect();
        let old_learners: BTreeSet<u64> = conf.learners.iter().copied().collect();
        if self.is_leader() && !voters.contains(&self.node.raft.id) {
            self.step_down(voters);
        }
        // Additions first, so that there is always a voter.
        let mut changes = Vec::new();
        for id in voters.difference(&old_voters) {
            changes.push((ConfChangeType::AddNode, *id));
        }
        for id in learners.difference(&old_learners) {
            changes.push((ConfChangeType::AddLearnerNode, *id));
        }
        for id in old_voters.union(&old_learners) {
            if !voters.contains(id) && !learners.contains(id) {
                changes.push((ConfChangeType::RemoveNode, *id));
            }
        }
        if planted!(CountsRemoved) {
            changes.retain(|(kind, _)| *kind != ConfChangeType::RemoveNode);
        }
        for (kind, node_id) in changes {
            let mut single = ConfChangeSingle::default();
            single.set_change_type(kind);
            single.node_id = node_id;
            let mut change = ConfChangeV2::default();
            change.set_changes(vec![single].into());
            self.node.apply_conf_change(&change).map_err(refused)?;
        }
        test_assert!(
            self.node.raft.prs().conf().voters().ids().iter().all(|id| voters.contains(&id)),
            "RAFT-4: only the applied voters count"
        );
        self.note_role();
        Ok(())
    }

    /// Ends the leadership of a member that is non-electable or has lost its vote. The library
    /// would let the latter continue, and count it in the quorum that confirms its reads.
    fn step_down(&mut self, voters: &BTreeSet<u64>) {
        let progress = self.progress().into_iter();
        let candidates = progress.filter(|peer| voters.contains(&peer.member) && peer.is_active);
        // The most up-to-date voter campaigns at once, so that clients need not wait for a timeout.
        let rank = |peer: &PeerProgress| (peer.matched, self.priorities.of(peer.member));
        if let Some(next) = candidates.max_by_key(rank) {
            self.priorities.note_transfer(self.now, next.member, TransferReason::Departure);
            self.node.raft.send_timeout_now(next.member);
        }
        self.node.raft.become_follower(self.term(), 0);
        self.note_role();
    }

    /// Whether a write is in flight.
    pub(crate) fn awaits_disk(&self) -> bool {
        !self.outstanding.is_empty()
    }

    /// Whether too much waits to be synced or applied (RAFT-5).
    pub(crate) fn is_backlogged(&self) -> bool {
        if planted!(OutrunsDisk) {
            return false;
        }
        let unapplied_bytes = if self.is_paused { self.node.store().excess_bytes() } else { 0 };
        self.unsynced_bytes.max(unapplied_bytes) >= self.max_unsynced_bytes
    }

    /// Index of the last entry that is durable here.
    pub(crate) fn last_synced(&self) -> u64 {
        self.node.raft.raft_log.persisted
    }

    pub(crate) fn applied(&mut self, index: u64) {
        assert!(index <= self.committed(), "only committed entries are applied");
        self.node.advance_apply_to(index);
        // Not `is_lone_voter`: a learner may be behind too.
        let is_alone = self.is_alone();
        self.node.mut_store().trim(index, is_alone);
    }

    fn note_role(&mut self) {
        let role = (self.node.raft.term, self.node.raft.state);
        // The library draws a timeout of its own in a new term or role. Replace it, so that a run
        // of the simulator depends only on its seed.
        if role != self.role {
            let is_new_term = role.0 != self.role.0;
            self.reset_votes(is_new_term);
            if is_new_term {
                self.history = LeaderHistory::after(self.committed());
                self.followed_at.clear();
            }
            self.role = role;
            self.draw_election_timeout();
        }
    }

    /// Uses SplitMix64, so that the timeouts depend only on the seed.
    fn draw_election_timeout(&mut self) {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.random;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^= mixed >> 31;
        let base = self.node.raft.election_timeout();
        // A follower gives up a silent leader first, at `base + 1` ticks.
        let ticks = base + 1 + mixed as usize % (base - 1);
        self.node.raft.set_randomized_election_timeout(ticks);
    }
}

fn from_raft(entry: Entry) -> quorate_log::Entry {
    quorate_log::Entry {
        index: entry.index,
        term: entry.term,
        kind: EntryKind::Normal,
        data: entry.data,
    }
}

fn refused(error: raft::Error) -> Halt {
    Halt::Raft(error.to_string())
}
