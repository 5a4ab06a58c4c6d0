//! Machines are rolled back or cloned, and their leader finds other writes in its backup folder.
//!
//! The leader branches (BACKUP-11), which stops nobody. Undo reads only its own side (FOLDER-6), a
//! restore asks (FOLDER-2), and a rescue offers both sides (RESCUE-2).

use quorate_backup::BackupError;
use quorate_rescue::{Category, Options, Plan, Refusal};

use super::audit::listed_keys;
use super::disaster::put;
use super::host::{Fate, NEVER, Server};
use super::object_store::StoreFault;
use super::promise::{Keys, keys_of};
use super::site::Site;
use crate::disk::SimDisk;
use crate::tally::Fault;

impl Site {
    /// All machines return to earlier copies of their disks.
    pub(super) fn roll_back_all(&mut self) {
        let hosts = self.cluster_hosts();
        self.write_and_back_up(&hosts);
        let writing_ms = self.rng.below(1_000);
        self.write_for(writing_ms);
        let mut disks = self.copy_disks();
        self.promise().store.mark();
        let original = self.write_and_back_up(&hosts);
        self.swap_machines(&mut disks);
        self.stats.tally.add(Fault::Clone, 1);
        let fault = self.rng.one_in(2).then(|| self.inject_store_fault());
        let has_writes = !self.rng.one_in(4);
        if has_writes {
            let writing_ms = self.rng.below(8_000);
            self.write_for(writing_ms);
        }
        let leader = self.current_leader(&hosts);
        self.check_undo(leader);

        // This member learns of the branch only from a peer that is on the new timeline.
        let absent = *self.rng.pick(&hosts);
        self.kill(absent, NEVER);
        assert!(self.back_up_leader(&hosts), "BACKUP-11: the cluster keeps its folder");
        self.hosts[absent].node.starts_ms = self.now_ms;
        self.promise().store.heal();
        if has_writes {
            self.write_and_back_up(&hosts);
        }
        let leader = self.check_branch(&hosts);
        if fault != Some(StoreFault::Loss) {
            let keys = keys_of(&self.hosts[leader].member().state_machine);
            self.keep_either_side([original, keys]);
        }
    }

    /// A copy of the only member runs beside it, and uses the same backup location.
    pub(super) fn run_beside_clone(&mut self) {
        assert_eq!(self.size, 1, "the members of a larger clone would dial the original");
        self.write_and_back_up(&[0]);
        let disk = self.copy_disks().remove(0);
        self.install(1, disk, 1);
        self.bystander.hosts = vec![1];
        if self.hosts[0].server.is_some() {
            self.hosts[1].server = Some(Server { name: self.name(0), ..Server::default() });
        }
        self.stats.tally.add(Fault::Clone, 1);
        if self.rng.one_in(4) {
            return self.boot_idle_clone();
        }
        self.promise().store.mark();
        for _ in 0..self.rng.below(6) {
            let index = self.rng.below(2) as usize;
            match self.rng.below(5) {
                0 => self.kill(index, self.now_ms),
                1 => self.promise().store.heal(),
                2 => {
                    let fault = *self.rng.pick(&[StoreFault::Lag, StoreFault::ShortListing]);
                    self.inject_into_store(fault);
                }
                _ => drop(self.write_and_back_up(&[index])),
            }
            let reader = self.rng.below(2) as usize;
            self.current_leader(&[reader]);
            self.check_undo(reader);
        }
        self.promise().store.heal();
        let first = self.rng.below(2) as usize;
        let sides = [first, 1 - first].map(|index| self.write_and_back_up(&[index]));
        self.check_branch(&[0]);
        self.check_branch(&[1]);
        self.keep_either_side(sides);
    }

    /// A clone without clients makes no difference to a restore, once the original has uploaded.
    fn boot_idle_clone(&mut self) {
        self.back_up_leader(&[0]);
        assert!(self.back_up_leader(&[1]), "BACKUP-11: the clone keeps the folder");
        self.check_undo(1);
        assert!(!self.back_up_leader(&[0]), "BACKUP-11: both sides branch");
        self.check_latest_timeline(0);
        self.count("boots a clone without clients");
    }

    /// Checks one side of a branch, and returns its leader.
    fn check_branch(&mut self, hosts: &[usize]) -> usize {
        self.wait("BACKUP-11: a branch stops nobody", |site| {
            hosts.iter().all(|index| site.hosts[*index].is_ready())
        });
        assert!(!self.back_up_leader(hosts), "BACKUP-11: the cluster branches again");
        let leader = self.current_leader(hosts);
        self.check_undo(leader);
        let revision = self.uploaded_revision(leader);
        assert!(self.check_undo_at(leader, revision), "BACKUP-11: the cluster is not backed up");
        let survey = self.location().survey();
        assert!(matches!(survey, Err(BackupError::NoLatestTimeline(_))), "FOLDER-2: {survey:?}");
        leader
    }

    /// The operator keeps one side with a rescue on the first host. `sides` are their keys.
    fn keep_either_side(&mut self, sides: [Keys; 2]) {
        self.allow_stops();
        let names = self.offered_timelines();
        let [kept, other] = if self.rng.one_in(2) { [0, 1] } else { [1, 0] };
        self.options_that_keep(&sides[other], &names);
        let options = self.options_that_keep(&sides[kept], &names);
        let outcome = match self.carry_out(0, options) {
            // "To replace the cluster from here, stop its servers first."
            Err(Refusal::Elsewhere(..)) if self.is_bystander(1) => {
                self.kill(1, NEVER);
                // The timeline may have been named after that server, which is no source any more.
                let names = self.offered_timelines();
                let options = self.options_that_keep(&sides[kept], &names);
                self.carry_out(0, options)
            }
            outcome => outcome,
        };
        outcome.expect("RESCUE-7");
        let keys = self.keys_on(&self.hosts[0].node.disk, false);
        assert!(keys.is_superset(&sides[kept]), "RESCUE-1: {:?} are lost", &sides[kept] - &keys);
        assert!(keys.is_disjoint(&(&sides[other] - &sides[kept])), "RESCUE-2: both sides are kept");
        self.count("keeps one side of a branch");
        let leader = self.check_successor(&[]);
        self.check_latest_timeline(leader);
    }

    /// The names of the timelines between which a rescue on the first host asks to choose.
    fn offered_timelines(&mut self) -> Vec<String> {
        match self.read_plan(&Options::default()).refusal {
            Some(Refusal::Fork(names)) => names,
            refusal => panic!("RESCUE-2: no choice, but {refusal:?}"),
        }
    }

    /// The options of a rescue on the first host that loses none of these keys.
    fn options_that_keep(&mut self, keys: &Keys, names: &[String]) -> Options {
        for name in names {
            let options = Options { timeline: Some(name.clone()), ..Options::default() };
            let plan = self.read_plan(&options);
            let losses = plan.items.iter().filter(|items| items.category != Category::Kept);
            if listed_keys(losses).is_disjoint(keys) {
                return options;
            }
        }
        panic!("RESCUE-2: none of {names:?} has {keys:?}");
    }

    /// The plan of a rescue on the first host.
    fn read_plan(&mut self, options: &Options) -> Plan {
        self.rescue(0, options).expect("it only reads").plan
    }

    /// Lets the members of the struck cluster stop, as they do for a rescue.
    pub(super) fn allow_stops(&mut self) {
        self.hosts[..self.size].iter_mut().for_each(|host| host.fate = Fate::MayStop);
    }

    /// Cuts the power of the cluster's hosts, and starts them with these disks instead of theirs.
    pub(super) fn swap_machines(&mut self, disks: &mut [SimDisk]) {
        for (index, disk) in disks.iter_mut().enumerate() {
            self.kill(index, self.now_ms);
            std::mem::swap(&mut self.hosts[index].node.disk, disk);
        }
        self.note(format_args!("the hosts start with other disks"));
    }

    /// Writes a few keys to the cluster on these hosts, and backs it up. Returns all its keys.
    pub(super) fn write_and_back_up(&mut self, hosts: &[usize]) -> Keys {
        for _ in 0..1 + self.rng.below(3) {
            for _ in 0..1 + self.rng.below(6) {
                let key = format!("key{}", self.next_number());
                self.commit(hosts, &put(&key, 200));
            }
            self.back_up_leader(hosts);
        }
        self.promise().backed_up.0.clone()
    }
}
