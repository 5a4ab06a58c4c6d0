//! The whole replicated state: the members and the store.
//!
//! The store's users also decide who may change the members.

mod sizes;

use alloc::collections::BTreeMap;
use core::ops::Bound::Unbounded;

use quorate_planted::planted;

use crate::digest::{mix, of_dir, of_key, parts};
use crate::format::CONVERTED_FORMAT;
use crate::{
    Ancestry, Command, LogPosition, MemberChange, MemberInfo, Membership, Operation, Outcome,
    Paused, Refusal, Reply, Revision, Sliced, Store, ValueAt, ValueError, Values,
};

/// The members of a cluster, and the store.
#[derive(Debug, Default)]
pub struct ReplicatedState {
    pub(crate) membership: Membership,
    pub(crate) ancestry: Ancestry,
    pub(crate) store: Store,
}

impl ReplicatedState {
    /// The state of a new cluster with these members.
    pub fn with_members(members: impl IntoIterator<Item = MemberInfo>) -> Self {
        let mut state = Self::default();
        let members = members.into_iter().map(|member| (member.id, member));
        state.membership.members = members.collect();
        state
    }

    /// The current and the removed members.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The current members, by id.
    pub fn members(&self) -> &BTreeMap<u64, MemberInfo> {
        &self.membership.members
    }

    /// The timeline, and what tells this state from a copy.
    pub fn ancestry(&self) -> &Ancestry {
        &self.ancestry
    }

    /// Must precede the application of the command in the log entry with this index and term.
    #[inline]
    pub fn begin_entry(&mut self, index: u64, term: u64, command: &[u8]) {
        if Command::format_of(command) == Some(CONVERTED_FORMAT) {
            return;
        }
        // Imported data was written by clients, too.
        if self.ancestry.timeline.is_none() && !self.store.is_unused() {
            self.ancestry.client_writes = 1;
        }
        self.ancestry.begin_command(index, term, command);
    }

    /// Counts a client's command that has changed keys, users or roles (TIMELINE-2).
    #[inline]
    pub fn count_client_write(&mut self) {
        // Converted commands precede the timeline, whose first command counts them as one.
        if self.ancestry.timeline.is_some() {
            self.ancestry.client_writes = self.ancestry.client_writes.saturating_add(1);
        }
    }

    /// The keys, leases, users and alarms.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The same, for imports, which have no cluster.
    pub fn into_store(self) -> Store {
        self.store
    }

    /// Applies a command: the only way to change the replicated state. `values` must not make it
    /// wait ([`Values::must_wait`]).
    ///
    /// # Errors
    /// As [`Store::apply`].
    pub fn apply(
        &mut self,
        command: Command,
        position: LogPosition,
        values: &dyn Values,
    ) -> Result<Outcome, ValueError> {
        let sliced = self.apply_slice(command, position, values, &mut { usize::MAX });
        sliced.map(Sliced::expect_done)
    }

    /// As [`Self::apply`], but subtracts the keys that deletions visit from `budget`, and pauses
    /// the command if that does not suffice, or if it must wait for values.
    ///
    /// # Errors
    /// As [`Store::apply`].
    ///
    /// # Panics
    /// If a command is paused.
    #[inline]
    pub fn apply_slice(
        &mut self,
        command: Command,
        position: LogPosition,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Sliced, ValueError> {
        assert!(!self.store.is_paused(), "commands are applied in order");
        if let Operation::Member { .. } = command.operation {
            let result = self.change_members(command).map(|()| Reply::Done);
            let revision = self.store.revision;
            return Ok(Sliced::Done(Outcome { revision, result }));
        }
        self.store.apply_slice(command, position, values, budget)
    }

    /// Applies the next slice of the command that [`Self::apply_slice`] has begun.
    ///
    /// # Errors
    /// As [`Store::apply`].
    ///
    /// # Panics
    /// If no command is paused.
    pub fn resume(
        &mut self,
        paused: Paused,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Sliced, ValueError> {
        self.store.resume(paused, values, budget)
    }

    /// Neither an alarm nor a mirror refuses a change of the members.
    fn change_members(&mut self, command: Command) -> Result<(), Refusal> {
        let mut permission = self.store.permit(&command.requester, &command.operation);
        if planted!(SkipsPermissionCheck) {
            permission = Ok(());
        }
        permission?;
        let Operation::Member { id, change } = command.operation else {
            unreachable!("the store applies all other commands");
        };
        if let MemberChange::Branch { parent, id, revision, client_writes } = change {
            self.ancestry.branch(parent, id, revision, client_writes);
            return Ok(());
        }
        self.membership.change(id, change, &mut self.store.alarms)
    }

    /// See [`Store::purge`].
    pub fn purge(&mut self, max: usize) -> bool {
        self.store.purge(max)
    }

    /// See [`Store::digest`].
    pub fn digest(&self) -> u64 {
        self.store.digest()
    }

    /// Like [`Self::digest`], but also covers the past versions, the compacted revision, the
    /// alarms and the timeline.
    ///
    /// Visits all versions, so it is meant for a state that does not serve clients.
    pub fn digest_with_history(&self) -> u64 {
        let store = &self.store;
        let mut digest = parts([self.digest(), store.compacted as u64]);
        let mut add = |part: u64| digest = mix(digest ^ part);
        let oldest = store.oldest();
        let last = store.revision;
        for (key, chain) in store.keys.range((Unbounded, Unbounded)) {
            // Skip compacted versions, so that the result does not depend on how far the purge is.
            let versions = chain.between(chain.removed_up_to(oldest), last);
            versions.for_each(|version| add(of_key(key, version)));
        }
        for (path, chain) in store.dirs.range((Unbounded, Unbounded)) {
            let versions = chain.between(chain.removed_up_to(oldest), last);
            versions.for_each(|version| add(of_dir(path, version)));
        }
        for alarm in store.alarms.keys() {
            add(parts([alarm.member, alarm.kind as u64]));
        }
        if let Some(timeline) = &self.ancestry.timeline {
            add(timeline.id.0);
            for replaced in &timeline.replaced {
                add(parts([replaced.id.0, replaced.client_writes]));
            }
        }
        digest
    }

    /// The [`ValueAt::copy_bytes`] of the stored values, by segment of this member's log. A segment
    /// that is missing is not needed.
    pub fn bytes_by_segment(&self) -> &BTreeMap<u32, u64> {
        &self.store.segment_bytes
    }

    /// Replaces values in memory by their positions, once their entries are in the log. `position`
    /// gets the number that was passed to [`LogPosition::unsynced`].
    pub fn locate(&mut self, position: impl Fn(u32) -> Option<LogPosition>) {
        self.store.locate(&position);
    }

    /// Records the new position of a value that this member has copied within its log.
    ///
    /// Not part of the replicated state. Does nothing if the version no longer exists, or if the
    /// length or checksum of `to` differs.
    pub fn moved(&mut self, key: &[u8], revision: Revision, to: ValueAt) {
        self.store.moved(key, revision, to);
    }
}
