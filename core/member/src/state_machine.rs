//! Applies committed entries to the store, in order.
//!
//! A command that deletes many keys is applied in slices, and later entries wait in a queue. They
//! also wait there while a command's values are loaded from the disk.
//!
//! APPLY-1: a change of the members never waits in that queue. Raft would continue with a
//!     configuration that is several committed changes old (RAFT-4).
//! APPLY-2: a batch builds a long reply only for a client of this member, and only if that has the
//!     memory. Keys and values can be far longer than the command that asks for them.
//! APPLY-3: an entry that fails may have changed the store in part, so no walk that begins after it
//!     succeeds. Such a state reaches no peer, checkpoint or backup.
//! APPLY-4: a command pauses instead of reading an earlier value that is not in memory, except for
//!     APPLY-1. Its outcome is the same.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_log::{CopyLocation, EntryAt, FoundEntry};
use quorate_planted::{planted, test_assert};
use quorate_store::codec::{DecodeError, Read, Write};
use quorate_store::command::{FIRST_FORMAT, FORMAT, Operation, RequestId};
use quorate_store::mirror::Change;
use quorate_store::{
    Ancestry, ClusterTime, Command, Epoch, LeaseTime, Loader, LogPosition, MemberInfo, Membership,
    Outcome, Paused, ReplicatedState, Requester, Revision, Sliced, Store, ValueAt, Values,
};

use crate::Halt;
use crate::ages::Ages;
use crate::effect::Committed;
use crate::hold::{Hold, HoldPurpose, Holds};
use crate::logged::{LogStart, fingerprint_of};
use crate::recipients::{BatchValues, Recipients, drop_rows};
use crate::reclaim::LiveValue;

/// The index of an imported or restored state. A new member never starts at this index, so a
/// directory that has lost its checkpoint is not mistaken for an empty one.
pub(crate) const RESTORED_INDEX: u64 = 1_000;

/// The replicated state, and the last entry applied to it.
#[derive(Debug, Default)]
pub struct StateMachine {
    state: ReplicatedState,
    /// Index and term of the last entry applied.
    applied: (u64, u64),
    /// That of the last command applied; 0 in a new, imported, restored or converted state.
    fingerprint: u64,
    /// The highest cluster time in an applied entry.
    time: ClusterTime,
    /// Newest command format applied. Versions of the program that do not know it cannot read the
    /// state.
    format: u8,
    /// When the revisions were written. Differs between members.
    pub(crate) ages: Ages,
    holds: Holds,
    /// Why no more entries can be applied.
    failed: Option<Halt>,
    /// The paused command, if there is one.
    paused: Option<(Started, Box<Paused>)>,
    /// Its entry or one that could not begin yet, and the entries after it.
    queue: VecDeque<Committed>,
    /// How many of the last applied entries are not in the log yet.
    unsynced: u64,
}

/// What must be known of a command once the store has consumed it.
#[derive(Debug)]
struct Started {
    id: RequestId,
    time: ClusterTime,
    lease_events: Vec<LeaseEvent>,
    was_time_running: bool,
    /// The store's oldest revision before it.
    oldest: Revision,
    /// The store's revision before it.
    revision: Revision,
    /// A member has proposed it by itself, for example because a lease has expired.
    is_internal: bool,
    /// It changes users or roles, or turns authentication on or off.
    changes_auth: bool,
}

/// The progress of a purge.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Purged {
    /// Nothing is left.
    All,
    /// More is left.
    Part,
    /// What is left is being read, and cannot be purged now.
    Blocked,
}

/// The result of applying a batch of entries.
#[derive(Debug)]
pub struct Applied {
    /// The entries that were applied.
    pub entries: Vec<Committed>,
    /// Entries that were applied without a location, and have one now.
    pub located: Vec<Committed>,
    /// The outcome of each command, in order.
    pub outcomes: Vec<(RequestId, Outcome)>,
    /// What the consensus layer needs to know about it.
    pub notice: Notice,
}

/// What the consensus layer needs to know about the entries that its state machine applied.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Notice {
    /// Index of the last applied entry.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// How many of the last applied entries are not in this member's log yet.
    pub unsynced: u64,
    /// The next entry is partly applied or waits for values, and others may wait behind it.
    pub is_paused: bool,
    /// Some of those values were read since the last notice. The owner that loads them sets this.
    pub has_loaded_values: bool,
    /// The highest cluster time in an applied entry.
    pub time: ClusterTime,
    /// Newest command format applied.
    pub format: u8,
    /// See [`StateMachine::is_new`].
    pub is_new: bool,
    /// Digest of the state after each entry; see [`ReplicatedState::digest`].
    pub digests: Vec<u64>,
    /// The members, if they changed.
    pub members: Option<Vec<MemberInfo>>,
    /// The number of voters that the cluster keeps by itself, if any.
    pub size: Option<u32>,
    /// Number of changes added to the history.
    pub changes: usize,
    /// The store was compacted, so there is something to purge.
    pub has_compacted: bool,
    /// The store is a mirror that still lacks keys.
    pub is_incomplete: bool,
    /// Changes of leases, in order.
    pub leases: Vec<LeaseEvent>,
    /// When the next v2 TTL expires.
    pub next_deadline: Option<ClusterTime>,
    /// Number of `Expire` commands applied. Some expired keys may be left.
    pub expire_commands: usize,
    /// A mirror has applied revisions without all of their events.
    pub has_history_gap: bool,
}

/// A change of a lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LeaseEvent {
    /// It was granted.
    Granted {
        /// Its id.
        id: i64,
        /// Its TTL in seconds.
        ttl_s: i64,
    },
    /// Its expiration time was logged.
    Noted {
        /// Its id.
        id: i64,
        /// When it expires, unless it is renewed.
        ends: ClusterTime,
        /// Number of its keys at that time.
        keys: usize,
    },
    /// It was renewed through the log.
    Renewed {
        /// Its id.
        id: i64,
    },
    /// It expired or was revoked.
    Ended {
        /// Its id.
        id: i64,
    },
}

impl LeaseEvent {
    /// The lease events of a command, if it succeeds.
    fn of(operation: &Operation, store: &Store) -> Vec<Self> {
        match operation {
            &Operation::LeaseGrant { id, ttl_s } => vec![Self::Granted { id, ttl_s }],
            Operation::LeaseRenew { id } => vec![Self::Renewed { id: *id }],
            Operation::LeaseRenewBatch { ids } => {
                ids.iter().map(|id| Self::Renewed { id: *id }).collect()
            }
            Operation::LeaseRevoke { id } => vec![Self::Ended { id: *id }],
            Operation::LeaseEnds { leases } => {
                let noted = |(id, ends): &(i64, ClusterTime)| Self::Noted {
                    id: *id,
                    ends: *ends,
                    keys: store.leases().get(id).map_or(0, |lease| lease.keys.len()),
                };
                leases.iter().map(noted).collect()
            }
            Operation::Mirror(Change::ResumeExpiry) => {
                store.paused_leases().map(|id| Self::Renewed { id }).collect::<Vec<_>>()
            }
            _ => Vec::new(),
        }
    }

    /// The events of all leases when the store's time has just started or stopped.
    fn of_start_or_stop(store: &Store, events: &mut Vec<Self>) {
        let is_running = store.is_time_running();
        for LeaseTime { id, ttl_s, ends } in store.lease_times() {
            if is_running {
                // LEASECLOCK-3: unlike a new lease, a previous leader may know this one.
                events.extend([Self::Granted { id, ttl_s }, Self::Renewed { id }]);
            } else {
                events.push(Self::Ended { id });
            }
            // MIRROR-3: copied leases start paused, because their holders may still renew them in
            // the source. Other logged times hold, as they would after a restart.
            events.extend(ends.map(|ends| Self::Noted { id, ends, keys: 0 }));
        }
    }
}

impl StateMachine {
    /// The members and the store.
    pub fn state(&self) -> &ReplicatedState {
        &self.state
    }

    /// See [`ReplicatedState::membership`].
    pub fn membership(&self) -> &Membership {
        self.state.membership()
    }

    /// See [`ReplicatedState::ancestry`].
    pub fn ancestry(&self) -> &Ancestry {
        self.state.ancestry()
    }

    /// Its last command, without a location; `None` if that is unknown.
    pub fn last_command(&self) -> Option<FoundEntry> {
        let Epoch { term, last_index: index, .. } = self.ancestry().epochs.last();
        // The inverse of `fingerprint_of`.
        let len = (self.fingerprint >> 32) as u32;
        let crc = self.fingerprint as u32;
        (len > 0 && index > 0).then(|| FoundEntry { index, term, at: EntryAt::default(), len, crc })
    }

    /// See [`ReplicatedState::store`].
    pub fn store(&self) -> &Store {
        self.state.store()
    }

    /// Index and term of the last entry applied.
    pub fn applied(&self) -> (u64, u64) {
        self.applied
    }

    /// The highest cluster time in an applied entry.
    pub fn time(&self) -> ClusterTime {
        self.time
    }

    /// Newest command format applied.
    pub fn format(&self) -> u8 {
        self.format
    }

    /// Whether its cluster began without data, and it has applied no command.
    pub fn is_new(&self) -> bool {
        // A converted state may have any index, but has a later format than `genesis`.
        self.fingerprint == 0 && self.applied.0 < RESTORED_INDEX && self.format <= FIRST_FORMAT
    }

    /// The state of a new cluster, as if a snapshot had been taken at index 1, term 1. All builds
    /// write the same one, so it is the first command that gives the cluster its format.
    pub fn genesis(members: impl IntoIterator<Item = MemberInfo>) -> Self {
        Self {
            state: ReplicatedState::with_members(members),
            applied: (1, 1),
            format: FIRST_FORMAT,
            ..Self::default()
        }
    }

    /// The members, as the consensus layer needs to know them.
    pub fn members(&self) -> Vec<MemberInfo> {
        self.membership().members().values().cloned().collect()
    }

    /// Applies committed entries.
    ///
    /// # Errors
    /// [`Halt`]: this member cannot apply an entry that others can. No more entries can be applied
    /// to this state.
    pub fn apply(&mut self, batch: &[Committed], values: &dyn Values) -> Result<Applied, Halt> {
        self.apply_slice(batch.to_vec(), values, usize::MAX, Recipients::All)
    }

    /// As [`Self::apply`], but pauses once deletions have visited `max_keys` keys, or if a command
    /// must wait for values ([`Values::must_wait`]). While [`Notice::is_paused`] is true, calls
    /// with entries only queue these, and each call without entries applies another slice. If
    /// `max_keys` is 0, it only queues entries, too: that is for calls while values are loaded.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn apply_slice(
        &mut self,
        batch: Vec<Committed>,
        values: &dyn Values,
        max_keys: usize,
        recipients: Recipients,
    ) -> Result<Applied, Halt> {
        // A failed entry may have changed the store in part, so every later call fails, too.
        if let Some(halt) = &self.failed {
            return Err(halt.clone());
        }
        let changes_members = |entry: &Committed| Command::changes_members(&entry.data);
        let mut has_member_change = batch.iter().any(changes_members);
        if planted!(QueuesMemberChange) {
            has_member_change = false;
        }
        let values = BatchValues { values, recipients, may_wait: !has_member_change };
        let budget = if has_member_change {
            // A batch that changes the members is applied without a pause (APPLY-1).
            usize::MAX
        } else if !self.queue.is_empty() && !batch.is_empty() {
            // A turn may bring many batches, and must not take a slice for each.
            0
        } else {
            max_keys
        };
        if self.queue.is_empty() {
            self.queue = batch.into();
        } else {
            self.queue.extend(batch);
        }
        let applied = self.apply_queue(&values, budget, recipients);
        self.failed = applied.as_ref().err().cloned();
        test_assert!(
            !has_member_change || self.failed.is_some() || self.queue.is_empty(),
            "APPLY-1: a change of the members does not wait in the queue"
        );
        applied
    }

    fn apply_queue(
        &mut self,
        values: &dyn Values,
        mut budget: usize,
        recipients: Recipients,
    ) -> Result<Applied, Halt> {
        let only_queues = budget == 0;
        let mut applied = Applied {
            entries: Vec::with_capacity(self.queue.len().min(budget)),
            located: Vec::new(),
            outcomes: Vec::with_capacity(self.queue.len().min(budget)),
            notice: Notice::default(),
        };
        while !only_queues && let Some(entry) = self.next_entry(&applied) {
            // An entry that was applied before its sync comes again, with its location
            // (CONSENSUS-4).
            let is_location = self.unsynced > 0 && entry.location.is_some();
            assert_eq!(
                entry.index + if is_location { self.unsynced } else { 0 },
                self.applied.0 + 1,
                "entries are applied, and located, one after another"
            );
            if is_location {
                self.unsynced -= 1;
                applied.located.push(entry);
                continue;
            }
            // A leader's first entry of its term is empty.
            if !entry.data.is_empty()
                && !self.apply_one(&entry, values, &mut budget, &mut applied)?
            {
                self.queue.push_front(entry);
                break;
            }
            if let Some((id, outcome)) = applied.outcomes.last_mut()
                && let Ok(reply) = &mut outcome.result
                && !recipients.include(id)
            {
                drop_rows(reply);
            }
            test_assert!(
                self.paused.is_none(),
                "APPLY-4: a paused command does not count as applied"
            );
            self.applied = (entry.index, entry.term);
            self.unsynced += u64::from(entry.location.is_none());
            applied.notice.digests.push(self.state.digest());
            applied.entries.push(entry);
        }
        test_assert!(
            self.paused.is_none() || !self.queue.is_empty(),
            "the entry of a paused command stays in the queue"
        );
        if let Some(command) = applied.entries.iter().rfind(|entry| !entry.data.is_empty()) {
            self.fingerprint = fingerprint_of(&command.data);
        }
        self.locate(&applied.located);
        let notice = &mut applied.notice;
        (notice.index, notice.term) = self.applied;
        notice.unsynced = self.unsynced;
        notice.is_paused = !self.queue.is_empty();
        notice.time = self.time;
        notice.format = self.format;
        notice.is_new = self.is_new();
        notice.size = self.membership().cluster_size().map(|size| size.voters);
        notice.next_deadline = self.store().next_deadline();
        notice.is_incomplete = self.store().is_incomplete();
        Ok(applied)
    }

    /// Takes the next entry of the queue. Now and then, first prefetches the keys of the next few.
    fn next_entry(&mut self, applied: &Applied) -> Option<Committed> {
        let count = applied.entries.len() + applied.located.len();
        if self.queue.len() > 1 && count.is_multiple_of(Store::PREFETCH_KEYS) {
            let entries = self.queue.iter().take(Store::PREFETCH_KEYS);
            self.store()
                .prefetch_keys(entries.filter_map(|entry| Command::first_key_of(&entry.data)));
        }
        self.queue.pop_front()
    }

    /// Begins or continues the command of an entry. Returns whether it is complete.
    fn apply_one(
        &mut self,
        entry: &Committed,
        values: &dyn Values,
        budget: &mut usize,
        applied: &mut Applied,
    ) -> Result<bool, Halt> {
        let Applied { outcomes, notice, .. } = applied;
        let index = entry.index;
        let history_before = self.store().history_len();
        let (started, outcome) = match self.paused.take() {
            Some((started, paused)) => (started, self.state.resume(*paused, values, budget)),
            None => {
                let command = Command::decode(&entry.data);
                let command = command.map_err(|reason| Halt::Entry { index, reason })?;
                // CONSENSUS-2 holds within one history. Members that were rolled back may use a
                // term again, and then Raft does not notice that their entries follow other ones.
                if command.time < self.time {
                    return Err(Halt::Contradiction { index, term: entry.term });
                }
                if self.store().must_wait(&command.operation, values) {
                    return Ok(false);
                }
                let started = self.start(&command, notice);
                let position = position_of(entry);
                self.state.begin_entry(index, entry.term, &entry.data);
                (started, self.state.apply_slice(command, position, values, budget))
            }
        };
        notice.changes += self.store().history_len() - history_before;
        let outcome = match outcome.map_err(|reason| Halt::Value { index, reason })? {
            Sliced::Done(outcome) => outcome,
            Sliced::Paused(paused) => {
                self.paused = Some((started, paused));
                return Ok(false);
            }
        };
        self.time = started.time;
        self.ages.note(self.time, self.state.store().revision());
        // The first byte of a command is its format.
        self.format = self.format.max(entry.data[0]);
        let is_ok = outcome.result.is_ok();
        outcomes.push((started.id, outcome));
        // A refused command has changed nothing (STORE-5).
        if !is_ok {
            return Ok(true);
        }
        let mut is_from_client = !started.is_internal;
        if planted!(CountsExpiryAsWrite) {
            is_from_client = true;
        }
        if is_from_client && (started.changes_auth || self.store().revision() != started.revision) {
            self.state.count_client_write();
        }
        let store = self.store();
        notice.leases.extend(started.lease_events);
        if store.is_time_running() != started.was_time_running {
            LeaseEvent::of_start_or_stop(store, &mut notice.leases);
        }
        notice.has_compacted |= store.oldest() > started.oldest;
        if Command::changes_members(&entry.data) {
            notice.members = Some(self.members());
        }
        Ok(true)
    }

    /// Collects everything that depends on a command, before the store consumes it.
    fn start(&self, command: &Command, notice: &mut Notice) -> Started {
        let store = self.store();
        match &command.operation {
            Operation::Mirror(Change::WriteV2(_)) => notice.has_history_gap = true,
            Operation::Mirror(Change::Write(_)) => notice.has_history_gap |= store.is_incomplete(),
            Operation::Expire => notice.expire_commands += 1,
            _ => {}
        }
        Started {
            id: command.id,
            time: command.time,
            lease_events: LeaseEvent::of(&command.operation, store),
            was_time_running: store.is_time_running(),
            oldest: store.oldest(),
            revision: store.revision(),
            is_internal: matches!(command.requester, Requester::Member),
            changes_auth: matches!(
                &command.operation,
                Operation::Auth(change) if !change.is_login_or_logout()
            ),
        }
    }

    /// Drops the values of these entries from memory: the log has them now.
    fn locate(&mut self, entries: &[Committed]) {
        if !entries.is_empty() {
            let positions = entries.iter().map(|entry| (entry.index as u32, position_of(entry)));
            let positions: BTreeMap<_, _> = positions.collect();
            self.state.locate(|entry| positions.get(&entry).copied());
        }
    }

    /// Records the new locations of values, once the copies are durable (RECLAIM-1).
    pub fn moved(&mut self, moved: impl IntoIterator<Item = (LiveValue, EntryAt)>) {
        for (value, to) in moved {
            // The copy has the same length and checksum.
            let to = ValueAt { segment: to.segment, offset: to.offset, ..value.at };
            self.state.moved(&value.key, value.revision, to);
        }
    }

    /// Records the new locations of values that were copied before the restart.
    pub(crate) fn replay_moved(&mut self, moved: &[CopyLocation]) {
        for moved in moved {
            let to = ValueAt {
                segment: moved.at.segment,
                offset: moved.at.offset,
                len: moved.len,
                crc: moved.crc,
            };
            let revision = i64::try_from(moved.revision).ok();
            if let Some(revision) = revision.and_then(Revision::from_wire) {
                self.state.moved(&moved.key, revision, to);
            }
        }
    }

    /// Purges up to `max` compacted changes.
    pub fn purge(&mut self, max: usize) -> Purged {
        self.purge_unless(max, |_| false)
    }

    /// The same, unless `is_read` says that a client still reads compacted versions.
    pub fn purge_unless(&mut self, max: usize, is_read: impl FnOnce(&Store) -> bool) -> Purged {
        // A walk reads old versions, which a purge would remove.
        if self.holds().any(HoldPurpose::blocks_purge) {
            return Purged::Blocked;
        }
        if !self.store().is_purged() && is_read(self.store()) {
            return Purged::Blocked;
        }
        if self.state.purge(max) { Purged::Part } else { Purged::All }
    }

    /// Takes a hold on this state. There may be several at once. After an entry has failed, a new
    /// hold is revoked from the start (APPLY-3).
    pub fn hold(&mut self, purpose: HoldPurpose) -> Hold {
        let hold = self.holds.add(purpose);
        if self.failed.is_some() {
            hold.revoker().revoke();
        }
        hold
    }

    /// The purposes of the open holds.
    pub fn holds(&self) -> impl Iterator<Item = HoldPurpose> {
        self.holds.purposes()
    }

    /// Swaps in another state, and returns this one. Its holds are revoked, so that no walk
    /// continues in the new state.
    pub fn replace(&mut self, new: Self) -> Self {
        self.holds.revoke_all();
        std::mem::replace(self, new)
    }

    /// Where the log continues after this state.
    pub(crate) fn log_start(&self) -> LogStart {
        let (index, term) = self.applied;
        LogStart { index, term, fingerprint: self.fingerprint }
    }

    /// The metadata of the first checkpoint of a log, whose state has this format and time.
    pub fn meta(format: u8, time: ClusterTime) -> Vec<u8> {
        Meta { format, time, fingerprint: 0, ages: Ages::default() }.encode()
    }

    /// The metadata of a checkpoint of this state.
    pub(crate) fn checkpoint_meta(&self) -> Vec<u8> {
        let mut ages = self.ages.clone();
        if planted!(ForgetsAges) {
            ages = Ages::default();
        }
        Meta { format: self.format, time: self.time, fingerprint: self.fingerprint, ages }.encode()
    }

    /// Rebuilds the state from the rows of a walk.
    ///
    /// # Errors
    /// [`Halt::State`].
    pub fn load(applied: (u64, u64), meta: &[u8], loader: Loader) -> Result<Self, Halt> {
        let Meta { format, time, fingerprint, mut ages } =
            Meta::decode(meta).map_err(Halt::State)?;
        let state = loader.finish().map_err(Halt::State)?;
        // The metadata may have no ages (AGES-1).
        ages.note(time, state.store().revision());
        Ok(Self { state, applied, fingerprint, time, format, ages, ..Self::default() })
    }
}

fn position_of(entry: &Committed) -> LogPosition {
    match entry.location {
        Some(EntryAt { segment, offset }) => LogPosition { segment, offset },
        // Far fewer than 2^32 entries wait for the disk.
        None => LogPosition::unsynced(entry.index as u32),
    }
}

/// What a checkpoint has beside its rows. Format: docs/formats/state.md.
pub(crate) struct Meta {
    format: u8,
    pub(crate) time: ClusterTime,
    fingerprint: u64,
    ages: Ages,
}

impl Meta {
    fn encode(&self) -> Vec<u8> {
        let mut meta = Vec::new();
        meta.u8(self.format);
        meta.u64(self.time.0);
        meta.u64(self.fingerprint);
        self.ages.encode(&mut meta);
        meta
    }

    pub(crate) fn decode(meta: &[u8]) -> Result<Self, DecodeError> {
        let mut read = Read::new(Bytes::copy_from_slice(meta));
        let format = read.u8()?;
        if format > FORMAT {
            return Err(DecodeError::Newer(format));
        }
        let time = ClusterTime(read.u64()?);
        let fingerprint = read.u64()?;
        Ok(Self { format, time, fingerprint, ages: Ages::decode(&mut read, time)? })
    }
}
