//! The oracle of P11: what a disaster has left, and what became of it.
//!
//! Each write has a key of its own, so a set of keys describes what a directory holds.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use quorate_backup::Repository;
use quorate_log::Identity;
use quorate_member::StateMachine;
use quorate_store::TimelineId;
use quorate_store::{Command, KeyEnd, KeyRange, Operation, Revision};

use super::object_store::MemoryStore;
use crate::member::{MemberEvent, SimMember};

pub(super) type Keys = BTreeSet<String>;

#[derive(Default)]
pub(super) struct Promise {
    /// The location in `store`, once a cluster has used it.
    pub(super) backup: Option<Repository>,
    pub(super) store: Rc<MemoryStore>,
    /// The keys that the backup has, and their cluster.
    pub(super) backed_up: (Keys, u64),
    /// The keys whose puts were committed, in any history.
    pub(super) committed: Keys,
    /// The term and index of each entry that was committed, in any history.
    pub(super) committed_entries: BTreeSet<(u64, u64)>,
    /// For each committed key, the key of the put before it.
    predecessors: BTreeMap<String, String>,
    /// The highest revision that any member has had, by cluster id.
    pub(super) revisions: BTreeMap<u64, u64>,
    /// The digest of the state after an entry, by its index and data.
    digests: BTreeMap<(u64, Bytes), u64>,
    /// The keys that must be in the cluster at the end, if all rescues could survey these hosts.
    pub(super) required: Vec<(Vec<usize>, Keys)>,
    /// The keys that must at least be in some directory.
    pub(super) kept: Keys,
    /// The keys that the plan of any rescue has listed as lost.
    pub(super) listed: Keys,
    /// Those of them that it has dropped from its own timeline, because their values were corrupt.
    pub(super) lost_values: Keys,
    /// The hosts that some rescue could not survey.
    pub(super) unsurveyed: BTreeSet<usize>,
    /// The directories that must never run again.
    pub(super) fenced: BTreeSet<[u8; 16]>,
    /// A disaster may have left two timelines with one cluster id.
    pub(super) may_fork: bool,
    /// A rescue has succeeded, in this disaster or an earlier one.
    pub(super) has_rescued: bool,
    /// The host of the last rescue.
    pub(super) rescuer: Option<usize>,
}

impl Promise {
    /// FORK-1: members that have applied the same entry have the same state.
    pub(super) fn observe(&mut self, index: usize, member: &SimMember, events: &[MemberEvent]) {
        let mut last = None;
        for event in events {
            let MemberEvent::Applied { entries, .. } = event else { continue };
            for (entry, _) in entries {
                self.committed_entries.insert((entry.term, entry.index));
                if let Ok(Command { operation: Operation::Put(put), .. }) =
                    Command::decode(&entry.data)
                {
                    self.committed.insert(put.key.escape_ascii().to_string());
                    last = Some(entry);
                }
            }
        }
        let (state, store) = (member.state_machine.state(), member.state_machine.store());
        if last.is_some() && !member.is_quarantined() {
            let from = Revision::new(store.revision().get().saturating_sub(8));
            let keys = store.changes(from).map(|change| change.key.escape_ascii().to_string());
            // Only these keys are written once.
            let keys: Vec<_> = keys.filter(|key| key.starts_with('w')).collect();
            self.predecessors.extend(keys.iter().skip(1).cloned().zip(keys.iter().cloned()));
        }
        if let Some(entry) = last.filter(|entry| entry.index == member.state_machine.applied().0) {
            let digest =
                self.digests.entry((entry.index, entry.data.clone())).or_insert(state.digest());
            let is_same =
                *digest == state.digest() || member.is_paused() || member.is_quarantined();
            assert!(
                is_same,
                "FORK-1: host {index} has appended entry {} to another timeline",
                entry.index
            );
            let cluster = Identity::load(&member.values.0)
                .ok()
                .flatten()
                .map_or(0, |identity| identity.cluster);
            let highest = self.revisions.entry(cluster).or_default();
            *highest = state.store().revision().get().max(*highest);
        }
    }

    /// RESCUE-2: a rescued state has each write only together with the one before it.
    /// `unconfirmed` are from the end of a log. A later leader may have ordered their retries
    /// differently.
    pub(super) fn check_order(&self, state_machine: &StateMachine, unconfirmed: &Keys) {
        let keys = keys_of(state_machine);
        for (key, before) in
            keys.difference(unconfirmed).filter_map(|key| self.predecessors.get_key_value(key))
        {
            let is_accounted = keys.contains(before) || self.listed.contains(before);
            assert!(is_accounted, "RESCUE-2: the new cluster has {key}, but not {before}");
        }
    }

    pub(super) fn check_start(&self, index: usize, identity: &Identity) {
        let is_fenced = self.fenced.contains(&identity.directory.0);
        assert!(!is_fenced, "FENCE-1: host {index} runs a member of a cluster that was replaced");
    }
}

pub(super) fn keys_of(state_machine: &StateMachine) -> Keys {
    keys_at(state_machine, u64::MAX)
}

/// The keys of a state that were created up to `revision`.
pub(super) fn keys_at(state_machine: &StateMachine, revision: u64) -> Keys {
    let store = state_machine.store();
    let all = KeyRange { start: Default::default(), end: KeyEnd::Open };
    let rows = store.scan(&all, store.revision());
    let rows = rows.filter(|row| row.version.create().get() <= revision);
    rows.map(|row| row.key.escape_ascii().to_string()).collect()
}

/// The truth about the second cluster.
#[derive(Default)]
pub(super) struct Bystander {
    pub(super) hosts: Vec<usize>,
    /// The keys that it has acknowledged.
    pub(super) keys: Keys,
    /// The highest revision that it has served.
    pub(super) revision: u64,
    /// Its folder in the backup location, if it has one.
    pub(super) folder: Option<TimelineId>,
}
