//! The operator replaces a cluster with data from its backup.
//!
//! A restore goes back to a point while the servers run, are partly down, or are all empty. A
//! rescue meets a store that hides its last objects. Afterwards, the replaced machines may boot
//! again.

use quorate_backup::RecoveryTarget;
use quorate_log::Identity;
use quorate_rescue::{Options, Outcome, Refusal};
use quorate_store::{Timeline, TimelineId};

use super::disaster::Damage;
use super::host::NEVER;
use super::object_store::StoreFault;
use super::promise::{Keys, keys_at, keys_of};
use super::site::Site;
use crate::disk::{Crash, SimDisk};

/// How often the operator repeats a command that was killed, or whose plan has changed.
const ATTEMPTS: usize = 30;

impl Site {
    /// `quorate restore` on the first host. The bystander, if there is one, must not notice it.
    pub(super) fn go_back(&mut self) {
        let hosts = self.cluster_hosts();
        let leader = self.current_leader(&hosts);
        let first = self.hosts[leader].state().store().revision().get();
        self.write_and_back_up(&hosts);
        let leader = self.current_leader(&hosts);
        let last = self.uploaded_revision(leader);
        let (target, revision) = match first + self.rng.below(last - first + 1) {
            revision if revision == last => (RecoveryTarget::Latest, last),
            revision => (RecoveryTarget::Revision(revision), revision),
        };
        let expected = keys_at(&self.hosts[leader].member().state_machine, revision);
        let mut options = Options { restore: Some(target), ..Options::default() };
        let is_ambiguous = self.location().timelines().expect("a store in memory").open().len() > 1;
        if is_ambiguous {
            assert!(self.rescue(0, &options).is_err(), "FOLDER-2: a restore chooses by itself");
            options.timeline = Some(self.timeline_of(leader).id.to_string());
        }
        let absent = self.prepare_servers();
        self.allow_stops();
        let outcome = match self.carry_out(0, options) {
            Ok(outcome) => outcome,
            // The bystander has replaced this cluster in the location, and runs at other addresses.
            Err(Refusal::Elsewhere(..)) if is_ambiguous => return,
            Err(refusal) => panic!("P11: the restore is refused: {refusal}"),
        };
        self.check_restore(&outcome, &expected, &absent);
        self.count("goes back");
        let leader = self.check_successor(&absent);
        assert!(self.check_undo_at(leader, revision), "FOLDER-6: the restore has no past");
    }

    /// Leaves the servers running, empties all of them, or stops some. Returns those that are down.
    fn prepare_servers(&mut self) -> Vec<usize> {
        let writing_ms = self.rng.below(1_000);
        self.write_for(writing_ms);
        match self.rng.below(3) {
            0 => Vec::new(),
            1 => {
                self.empty_hosts(&self.cluster_hosts());
                self.allow_stops();
                for host in &mut self.hosts[..self.size] {
                    host.node.starts_ms = self.now_ms + self.rng.below(3_000);
                }
                self.run_for(2_000);
                self.count("loses all disks");
                Vec::new()
            }
            _ => {
                let absent: Vec<_> = (1 + self.rng.below(2) as usize..self.size).collect();
                absent.iter().for_each(|index| self.kill(*index, NEVER));
                absent
            }
        }
    }

    /// Stops these hosts, and replaces their disks.
    fn empty_hosts(&mut self, hosts: &[usize]) {
        // Founders with `--join` see that the location has data, and wait (JOIN-6).
        let state_machine = self.read_state(&self.hosts[0].node.disk.survivors(Crash::Clean));
        self.deployment.backup = Some((state_machine, self.now_ms));
        for index in hosts {
            self.kill(*index, NEVER);
            self.damage(*index, Damage::Emptied, SimDisk::new());
        }
    }

    /// Checks the directory that a restore has just written on the first host.
    fn check_restore(&mut self, outcome: &Outcome, expected: &Keys, absent: &[usize]) {
        let state_machine = self.read_state(&self.hosts[0].node.disk.survivors(Crash::Clean));
        let keys = keys_of(&state_machine);
        assert_eq!(&keys, expected, "BACKUP-3: the restore has another point");
        for index in absent {
            let is_named = outcome.plan.missing.contains(&self.name(*index));
            assert!(is_named, "P11: the plan does not name host {index}, which it cannot stop");
        }
        self.check_folder_of_bystander(outcome);
    }

    /// FOLDER-7: a new cluster replaces the bystander's timeline only if its plan has said so.
    /// Returns whether it does.
    fn check_folder_of_bystander(&mut self, outcome: &Outcome) -> bool {
        let timeline = outcome.cluster.as_ref().and_then(|cluster| cluster.timeline.as_ref());
        let replaced = &timeline.expect("TIMELINE-1").replaced;
        let Some(folder) = self.bystander.folder else { return false };
        let is_replaced = replaced.iter().any(|replaced| replaced.id == folder);
        let is_named = is_named_as_replaced(outcome, folder);
        assert!(is_named || !is_replaced, "FOLDER-7: the plan does not name {folder}");
        is_replaced
    }

    /// The first host has a copy of the bystander's `--backup-to`, and restores what is there.
    pub(super) fn restore_backup_of_bystander(&mut self) {
        let is_down = self.rng.one_in(2);
        if is_down {
            self.bystander.hosts.clone().into_iter().for_each(|index| self.kill(index, NEVER));
        }
        self.prepare_servers();
        self.allow_stops();
        let is_empty = self.keys_on(&self.hosts[0].node.disk, false).is_empty();
        let options = Options { restore: Some(RecoveryTarget::Latest), ..Options::default() };
        match self.carry_out(0, options) {
            Ok(outcome) => {
                // Only a server without data of its own may take the place of a lost cluster.
                let is_replaced = self.check_folder_of_bystander(&outcome);
                assert!(!is_replaced || is_empty && is_down, "FOLDER-7: the bystander is replaced");
                self.count("restores another cluster's backup");
            }
            Err(Refusal::Elsewhere(..)) => self.count("is kept from a cluster that is elsewhere"),
            Err(refusal) => panic!("P11: the restore is refused: {refusal}"),
        }
        for index in self.bystander.hosts.clone() {
            self.hosts[index].node.starts_ms = self.now_ms;
        }
    }

    /// Only a stale or empty server is left, and the store hides the last uploads (RESCUE-9).
    pub(super) fn rescue_with_hidden_uploads(&mut self) {
        let hosts = self.cluster_hosts();
        self.write_and_back_up(&hosts);
        self.promise().store.mark();
        self.kill(0, NEVER);
        let recorded = self.write_and_back_up(&hosts);
        let first_lost = self.rng.below(2) as usize;
        self.empty_hosts(&hosts[first_lost..]);
        self.allow_stops();
        let fault = self.inject_store_fault();
        let mut options = Options::default();
        // A full copy that cannot be read is an error, and its text offers --ignore-backup.
        let Ok(Outcome { plan, .. }) = self.rescue(0, &options) else { return };
        let mut is_given_up = false;
        if let Some(Refusal::LostUploads { kept, .. }) = plan.refusal {
            self.count("is told of lost uploads");
            is_given_up = fault == StoreFault::Loss || self.rng.one_in(2);
            if is_given_up {
                options.timeline = Some(kept);
            } else {
                self.promise().store.heal();
            }
        }
        self.carry_out(0, options).expect("P11");
        let missing = &recorded - &self.keys_on(&self.hosts[0].node.disk, false);
        assert!(is_given_up || missing.is_empty(), "RESCUE-9: the rescue drops {missing:?}");
        self.promise().store.heal();
        let leader = self.check_successor(&[]);
        self.check_latest_timeline(leader);
    }

    /// After a restore, the old machines elect a leader, which uploads. They have no clients.
    pub(super) fn boot_replaced_machines(&mut self) {
        let hosts = self.cluster_hosts();
        self.write_and_back_up(&hosts);
        let leader = self.current_leader(&hosts);
        let target = RecoveryTarget::Revision(self.uploaded_revision(leader) - 1);
        // With writes since the last upload, images that are behind would branch and stay open.
        let mut disks = self.copy_disks();
        // Either these images are behind the backup, or they have writes that it lacks.
        if self.rng.one_in(2) {
            self.write_and_back_up(&hosts);
        } else {
            self.write_for(1_000);
            hosts.iter().for_each(|index| self.kill(*index, NEVER));
            disks = self.copy_disks();
            hosts.iter().for_each(|index| self.hosts[*index].node.starts_ms = self.now_ms);
            self.wait("a restart", |site| site.hosts[..site.size].iter().all(|host| host.is_up()));
        }
        self.allow_stops();
        self.carry_out(0, Options { restore: Some(target), ..Options::default() }).expect("P11");
        self.check_successor(&[]);

        // The images have no fences.
        let fenced = std::mem::take(&mut self.promise().fenced);
        let moved: Vec<_> = self.hosts.iter_mut().map(|host| host.moved.split_off(0)).collect();
        self.swap_machines(&mut disks);
        self.back_up_leader(&hosts);
        let leader = self.current_leader(&hosts);
        self.check_undo(leader);
        self.swap_machines(&mut disks);
        self.hosts.iter_mut().zip(moved).for_each(|(host, moved)| host.moved = moved);
        self.promise().fenced = fenced;
        let leader = self.current_leader(&hosts);
        self.check_latest_timeline(leader);
        self.check_undo(leader);
        self.count("boots replaced machines");
    }

    /// Runs a command on a host, and then the one that its plan prints, until it succeeds.
    pub(super) fn carry_out(
        &mut self,
        index: usize,
        mut options: Options,
    ) -> Result<Outcome, Refusal> {
        let mut last_error = String::new();
        for _ in 0..ATTEMPTS {
            let outcome = match self.rescue(index, &options) {
                Ok(outcome) => outcome,
                Err(error) => {
                    last_error = error.to_string();
                    continue;
                }
            };
            match &outcome.plan.refusal {
                None if outcome.cluster.is_some() => return Ok(outcome),
                None
                | Some(Refusal::HasLeader(_) | Refusal::Unnamed(_) | Refusal::OutdatedPlan(_)) => {
                    options = outcome.next_options(&options);
                }
                // Empty servers that could not read the backup have formed a cluster of their own.
                Some(Refusal::Alive { url, .. }) if !self.is_bystander(self.route(url)) => {
                    self.kill(self.route(url), NEVER);
                }
                Some(refusal) => return Err(refusal.clone()),
            }
        }
        panic!("P11: the command keeps failing: {last_error}");
    }

    /// Checks that the new cluster on the first host returns to its size, is backed up, and reads
    /// only its own past. The operator helps only servers without `--join`, and the `absent` ones.
    /// Returns its leader.
    pub(super) fn check_successor(&mut self, absent: &[usize]) -> usize {
        let hosts = self.cluster_hosts();
        self.current_leader(&[0]);
        for host in &mut self.hosts[1..self.size] {
            host.node.starts_ms = host.node.starts_ms.min(self.now_ms + self.rng.below(3_000));
        }
        let cluster = self.hosts[0].identity().cluster;
        for index in 1..self.size {
            if self.hosts[index].server.is_some() && !absent.contains(&index) {
                continue;
            }
            // The cluster refuses a change of its members while another one is in flight.
            for _ in 0..3 {
                self.run_for(4_000);
                let identity =
                    Identity::load(&self.hosts[index].node.disk).expect("an intact disk");
                if identity.is_some_and(|identity| identity.cluster == cluster) {
                    break;
                }
                self.rejoin(index, &hosts);
            }
        }
        self.wait("P11: the cluster returns to its size", |site| {
            site.hosts[..site.size].iter().all(|host| {
                host.is_ready() && host.state().membership().voters().count() == site.size
            })
        });
        self.write_and_back_up(&hosts);
        let leader = self.current_leader(&hosts);
        self.check_undo(leader);
        leader
    }

    /// FOLDER-2: a restore takes the timeline of this host, and need not ask.
    pub(super) fn check_latest_timeline(&mut self, index: usize) {
        let latest = self.location().survey().map(|backup| backup.map(|one| one.end.timeline));
        let expected = self.timeline_of(index).id;
        assert!(matches!(latest, Ok(Some(id)) if id == expected), "FOLDER-2: {latest:?}");
    }

    pub(super) fn timeline_of(&self, index: usize) -> &Timeline {
        self.hosts[index].state().ancestry().timeline.as_ref().expect("TIMELINE-1")
    }
}

fn is_named_as_replaced(outcome: &Outcome, folder: TimelineId) -> bool {
    let text = outcome.plan.to_string();
    text.lines().any(|line| line.contains("it replaces") && line.contains(&folder.to_string()))
}
