//! Checks P11 after each rescue, and at the end of a disaster.
//!
//! Directories are read as a starting member does. Only the single entries of a damaged one come
//! from the reader of a rescue.

use std::collections::BTreeSet;

use quorate_log::{Identity, scan};
use quorate_member::{Committed, DiskValues, Fence, MovedWrites, Opened, has_no_state};
use quorate_rescue::{Category, ItemChange, Items, Outcome, Subject};
use quorate_store::{Command, Operation, ValueAt, Values as _};

use super::promise::{Keys, Promise, keys_of};
use super::site::Site;
use crate::disk::{Crash, SimDisk};

impl Site {
    pub(super) fn promise(&mut self) -> &mut Promise {
        self.promise.as_mut().expect("the scenario has disasters")
    }

    /// The state of a directory from which a member could start.
    pub(super) fn intact_state(&self, disk: &SimDisk) -> Option<Opened<SimDisk>> {
        let (values, config) = (DiskValues(disk.clone()), self.log_config());
        let directory = Identity::load(disk).ok()??.directory;
        let opened = Opened::read(disk.clone(), directory, config, 0, &values, &mut |_| {}).ok();
        opened.filter(|opened| opened.quarantine.is_none())
    }

    /// The committed keys of such a directory. `has_tail`: also those of the entries that the
    /// directory does not know to be committed.
    pub(super) fn keys_on(&self, disk: &SimDisk, has_tail: bool) -> Keys {
        let values = DiskValues(disk.survivors(Crash::Clean));
        let Some(mut opened) = self.intact_state(&values.0) else {
            return Keys::new();
        };
        let promise = self.promise.as_ref().expect("the scenario has disasters");
        // A later leader may have replaced the tail. If a write in it was retried and committed
        // there, it followed other writes, which this directory lacks.
        let last = opened.recovered.entries.iter().rposition(|(entry, _)| {
            has_tail && promise.committed_entries.contains(&(entry.term, entry.index))
        });
        for entry in opened.recovered.entries.drain(..last.map_or(0, |last| last + 1)) {
            opened.state_machine.apply(&[Committed::from(entry)], &values).expect("only puts");
        }
        &keys_of(&opened.state_machine) & &promise.committed
    }

    /// Checks a rescue that has just ended on this host.
    pub(super) fn check_rescue(
        &mut self,
        index: usize,
        outcome: &Outcome,
        surveyed: &BTreeSet<usize>,
    ) {
        let (Some(cluster), Some(promise)) = (&outcome.cluster, &mut self.promise) else {
            return;
        };
        let losses = outcome.plan.items.iter().filter(|items| items.category != Category::Kept);
        promise.listed.extend(listed_keys(losses));
        let corrupt = outcome.plan.items.iter().filter(|list| list.heading.contains("intact copy"));
        promise.lost_values.extend(listed_keys(corrupt));
        self.check_first_revision(cluster.revision, surveyed, index);
        let promise = self.promise.as_ref().expect("it was checked");
        let state = self.read_state(&self.hosts[index].node.disk.survivors(Crash::Clean));
        let accounted = &keys_of(&state) | &promise.listed;
        let last_writes = outcome.plan.items.iter().filter(|list| list.category == Category::Kept);
        promise.check_order(&state, &listed_keys(last_writes));
        let identity = |disk: &SimDisk| Identity::load(disk).ok().flatten();
        // The directories that were in use until now. The rescue has just moved its own aside.
        let was_fenced = |disk: &&SimDisk| {
            Fence::load(*disk)
                .is_ok_and(|fence| fence.is_some_and(|fence| fence.successor == cluster.id))
        };
        let others = surveyed
            .iter()
            // An unrelated member keeps running, and may have newer keys by now.
            .filter(|other| **other != index && self.hosts[**other].process.is_none())
            .map(|other| &self.hosts[*other].node.disk);
        let current: Vec<_> =
            others.chain(self.hosts[index].moved.last().filter(was_fenced)).collect();
        let with_state = current.iter().filter(|disk| has_no_state(**disk) == Ok(false));
        let clusters: BTreeSet<_> =
            with_state.filter_map(|disk| Some(identity(disk)?.cluster)).collect();
        let moved = surveyed.iter().flat_map(|other| &self.hosts[*other].moved);
        let moved =
            moved.filter(|disk| identity(disk).is_some_and(|one| clusters.contains(&one.cluster)));
        let mut keys: Keys = current
            .iter()
            .copied()
            .chain(moved)
            .flat_map(|disk| &self.keys_on(disk, false) | &logged_keys(disk))
            .collect();
        let mut lines = outcome.plan.unknown_losses.iter();
        let gives_up_uploads = lines.any(|line| line.starts_with("the last writes of"));
        if clusters.contains(&promise.backed_up.1) && !gives_up_uploads {
            keys.extend(promise.backed_up.0.iter().cloned());
        }
        let missing = &keys - &accounted;
        assert!(
            missing.is_empty(),
            "RESCUE-1: the rescue on host {index} silently loses {missing:?}"
        );
        self.check_stopped(index, outcome, surveyed, &keys_of(&state));
        let fenced = current.iter().copied().filter(was_fenced);
        let fenced: Vec<_> = fenced.filter_map(|disk| Some(identity(disk)?.directory.0)).collect();
        let count = self.hosts.len();
        let promise = self.promise();
        // The plan cannot name the writes in a damaged part, but has said that they are lost.
        let mut lines = outcome.plan.unknown_losses.iter();
        if lines.any(|line| line.starts_with("any writes in the damaged part")) {
            promise.listed.extend(&promise.committed - &accounted);
        }
        promise.fenced.extend(fenced);
        promise.unsurveyed.extend((0..count).filter(|other| !surveyed.contains(other)));
        promise.rescuer = Some(index);
        promise.has_rescued = true;
        promise.revisions.insert(cluster.id, cluster.revision);
    }

    /// RESCUE-3, RESCUE-4: no member of the old cluster still runs, if the rescue could reach it.
    /// A member is a relative if it has one of `rescued_keys` that is written only once.
    fn check_stopped(
        &self,
        rescuer: usize,
        outcome: &Outcome,
        surveyed: &BTreeSet<usize>,
        rescued_keys: &Keys,
    ) {
        let promise = self.promise.as_ref().expect("the scenario has disasters");
        // A member that has just joined has no state that relates it to its cluster.
        let old_disk = self.hosts[rescuer].moved.last();
        let old_disk = old_disk.filter(|disk| has_no_state(*disk) != Ok(true));
        let old_identity = old_disk.and_then(|disk| Identity::load(disk).ok().flatten());
        for (other, host) in self.hosts.iter().enumerate().filter(|(other, _)| *other != rescuer) {
            let Some(process) = &host.process else { continue };
            if self.is_bystander(other) {
                continue;
            }
            let is_cut = self.cuts.contains(&(other.min(rescuer), other.max(rescuer)));
            let is_missing = outcome.plan.missing.contains(&self.name(other));
            assert!(
                !is_missing || is_cut || !host.has_expired_certificate,
                "RESCUE-3: host {other} still runs"
            );
            let keys = keys_of(&host.member().state_machine);
            let is_unique = |key: &String| key.starts_with('w') || key.starts_with("marker");
            let shares_key = keys.intersection(rescued_keys).any(is_unique);
            // A second disaster may destroy the fences that relate a cluster to its successor.
            let has_proof = !promise.has_rescued
                || old_identity.as_ref().is_some_and(|old| old.cluster == process.identity.cluster);
            assert!(
                !(surveyed.contains(&other) && shares_key && has_proof),
                "RESCUE-4: host {other} still runs"
            );
        }
    }

    /// RESCUE-5: the new cluster on `rescuer` starts far above the states of the surveyed hosts. It
    /// also starts above all revisions of each cluster that such a state, a fence or the backup
    /// names.
    fn check_first_revision(&self, first: u64, surveyed: &BTreeSet<usize>, rescuer: usize) {
        let promise = self.promise.as_ref().expect("the scenario has disasters");
        let mut clusters = vec![promise.backed_up.1];
        for (index, host) in surveyed.iter().map(|index| (*index, &self.hosts[*index])) {
            for disk in host.moved.iter().chain((index != rescuer).then_some(&host.node.disk)) {
                let fence = Fence::load(disk).expect("it has power");
                clusters.extend(fence.map(|fence| fence.successor));
                let Some(opened) = self.intact_state(&disk.survivors(Crash::Clean)) else {
                    continue;
                };
                let revision = opened.state_machine.store().revision().get();
                assert!(first > revision, "RESCUE-5: {first} after {revision}");
                let identity = Identity::load(disk).ok().flatten().filter(|_| revision > 1);
                clusters.extend(identity.map(|identity| identity.cluster));
            }
        }
        let highest = clusters.iter().filter_map(|id| promise.revisions.get(id)).max();
        assert!(highest < Some(&first), "RESCUE-5: {first} was used before, up to {highest:?}");
    }

    /// P11, once the operator has finished. `leader` leads the cluster that is left, if any.
    pub(super) fn check_promise(&self, leader: Option<usize>) {
        let promise = self.promise.as_ref().expect("the scenario has disasters");
        let served = leader.map(|leader| keys_of(&self.hosts[leader].member().state_machine));
        for (hosts, keys) in &promise.required {
            let missing = keys - served.as_ref().unwrap_or(&Keys::new());
            let is_excused = hosts.iter().any(|host| promise.unsurveyed.contains(host));
            assert!(
                missing.is_empty() || is_excused,
                "P11: hosts {hosts:?} had {missing:?}\n{}",
                self.describe()
            );
        }
        leader.into_iter().for_each(|leader| self.check_moved_directories(leader));
        let disks = self.hosts.iter().flat_map(|host| host.moved.iter().chain([&host.node.disk]));
        let existing: Keys = disks.flat_map(|disk| self.keys_on(disk, true)).collect();
        let missing = &(&promise.kept - &existing) - &served.unwrap_or_default();
        assert!(missing.is_empty(), "P11, ADVICE-1: the last copy of {missing:?} was destroyed");
    }

    fn check_moved_directories(&self, leader: usize) {
        let state_machine = &self.hosts[leader].member().state_machine;
        let served = keys_of(state_machine);
        for disk in self.hosts.iter().flat_map(|host| &host.moved) {
            let Ok(writes) = MovedWrites::read(&disk.survivors(Crash::Clean)) else { continue };
            if writes.are_in(state_machine.ancestry()) {
                let missing = &(&self.keys_on(disk, true) | &logged_keys(disk)) - &served;
                assert!(missing.is_empty(), "MOVED-1: a directory with {missing:?} counts as safe");
            }
        }
    }
}

/// The keys that these lists of a plan name, except those that the new cluster brings back.
pub(super) fn listed_keys<'a>(lists: impl Iterator<Item = &'a Items>) -> Keys {
    let mut keys = Keys::new();
    for (subject, change) in lists.flat_map(|items| &items.changes) {
        if let Subject::Key(key) = subject
            && *change != ItemChange::Added
        {
            keys.insert(key.escape_ascii().to_string());
        }
    }
    keys
}

/// The keys of the intact puts that a directory knows to be committed.
pub(super) fn logged_keys(disk: &SimDisk) -> Keys {
    let (values, mut keys) = (DiskValues(disk.survivors(Crash::Clean)), Keys::new());
    for run in scan(&values.0).expect("it has power").into_iter().flat_map(|remains| remains.runs) {
        for entry in run.entries.iter().filter(|entry| entry.index <= run.commit) {
            let (segment, offset) = (entry.at.segment, entry.at.offset);
            let data = values.read(&ValueAt { segment, offset, len: entry.len, crc: entry.crc });
            let command =
                data.ok().and_then(|data| Command::decode(&data.into_owned().into()).ok());
            if let Some(Command { operation: Operation::Put(put), .. }) = command {
                keys.insert(put.key.escape_ascii().to_string());
            }
        }
    }
    keys
}
