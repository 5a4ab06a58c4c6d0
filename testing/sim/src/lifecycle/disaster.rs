//! Disasters that cost a cluster its quorum, its only member, or its single history (P11).
//!
//! A cluster of one, three or five takes writes. Some members fall behind, or lead while they are
//! cut off. Then each host suffers a [`Damage`], and the hosts start again in any order, while
//! clients write wherever they can. Finally the [`operator`](super::operator) takes over. In
//! some runs, a second disaster strikes after a rescue, even before the other servers have joined.

use quorate_log::{Disk as _, file_exists};
use quorate_member::startup::Intent;
use quorate_store::command::Blob;
use quorate_store::{MemberChange, Operation, Role};

use super::host::{Fate, NEVER, Server, url};
use super::promise::{Keys, Promise};
use super::site::{LifecycleStats, Site, peers_of};
use crate::disk::{Crash, SimDisk};
use crate::plan::Plan;
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

/// What happens to one host.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Damage {
    None,
    /// The machine is gone.
    Lost,
    /// Its identity file is corrupt or missing.
    Identity,
    /// One bit of one value has flipped, a different one on each host.
    Value,
    /// It runs, but its certificate has expired.
    Certificate,
    /// It runs, but nobody reaches it.
    Partition,
    // After the following, a second history may arise, or a write may seem never to have finished.
    Emptied,
    /// An operator has followed a wrong diagnosis.
    MovedAside,
    RolledBack,
    /// Bits have flipped, a block is bad, or a file is missing.
    Random,
}

/// The kinds of damage that one run draws from.
pub(super) const DISASTERS: [&[Damage]; 8] = {
    use Damage::*;
    [
        &[None, Lost, Lost],
        &[None, Lost, Value, Value, Identity],
        &[None, Lost, Certificate, Partition, Identity],
        &[None, Emptied, Emptied, MovedAside],
        &[None, RolledBack, RolledBack, Value, RolledBack, RolledBack],
        &[None, Random, Random, Lost],
        &[Value, Identity, MovedAside, Lost],
        &[
            None,
            Lost,
            Identity,
            Value,
            Certificate,
            Partition,
            Emptied,
            MovedAside,
            RolledBack,
            Random,
        ],
    ]
};

/// Runs a cluster through one or two disasters, and lets an operator follow all advice.
///
/// # Panics
/// If P11 or an invariant of `quorate_rescue` is broken; the message names it.
pub fn disaster(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan { chunk_keys: 16, ..Plan::draw(seed) };
    let size = [3, 3, 5, 3, 1][(seed % 5) as usize];
    let mut site = Site::new(plan, size, 20, trace);
    site.promise = Some(Promise::default());
    let has_join = site.rng.one_in(2);
    let history = site.form_cluster(has_join);
    let copies = site.run_before_disaster(history);
    let mut kinds = DISASTERS[(seed / 5 % 8) as usize];
    if seed / 5 % 64 == 11 {
        // Mounts are missing, and the only peer with data cannot run its member.
        kinds = &[Damage::Emptied, Damage::Emptied, Damage::Value];
    }
    let servers = site.strike(kinds, copies, true, false);
    let (strikes_again, strikes_early) = (seed / 40 % 4 >= 2, seed / 40 % 4 == 3);
    let mut leader = site.operate(servers, strikes_early);
    site.check_promise(leader);
    if let Some(first) = leader.filter(|_| strikes_again && site.promise().rescuer.is_some()) {
        leader = site.strike_again(first);
        site.check_promise(leader);
    }
    site.count(if leader.is_some() { "ends with a cluster" } else { "ends without a cluster" });
    site.stats.tally.ms = site.now_ms;
    site.stats
}

/// One of two voters is lost while the promotion of a third is in flight, so the logs name three.
///
/// # Panics
/// If the operator ends without a cluster (RESCUE-3).
pub fn loss_during_promotion(seed: u64, trace: Trace) -> LifecycleStats {
    let mut site = Site::new(Plan { chunk_keys: 16, ..Plan::draw(seed) }, 3, 20, trace);
    site.promise = Some(Promise::default());
    site.settle(0);
    site.kill(2, NEVER);
    site.change(0, 3, MemberChange::Remove);
    let add = MemberChange::Add { peer_urls: vec![url(2)], role: Role::Learner, max_learners: 1 };
    site.change(0, 4, add);
    site.install_joining(2, 4, 0, 0);
    site.wait("the learner", |site| site.hosts[2].is_ready());
    site.run_for(2_000);
    let leader = site.leader(0).expect("nothing went wrong");
    let last_index = site.hosts[2].member().consensus().last_index();
    site.kill(1 - leader, NEVER);
    site.submit(leader, Operation::Member { id: 4, change: MemberChange::Promote });
    site.wait("the promotion", |site| site.hosts[2].member().consensus().last_index() > last_index);
    site.hosts.iter_mut().for_each(|host| host.fate = Fate::MayStop);
    assert!(site.operate(vec![leader, 2], false).is_some(), "RESCUE-3");
    site.stats
}

/// The value repeats the key, so that it can be found on a disk.
pub(super) fn put(key: &str, value_bytes: u64) -> Operation {
    let value: Vec<_> = format!("<{key}>").bytes().cycle().take(value_bytes as usize).collect();
    Operation::Put(workload::put(key.to_owned(), Blob::new(value.into())))
}

impl Site {
    /// Starts the cluster, and gives it a marker for each host. Returns its history.
    pub(super) fn form_cluster(&mut self, has_join: bool) -> u64 {
        let size = self.size;
        if has_join {
            self.deployment.founders = size;
            for index in 0..size {
                self.install(index, SimDisk::new(), 0);
                let name = format!("q-{index}");
                self.hosts[index].server = Some(Server { name, seat: index, ..Server::default() });
            }
        }
        self.wait("a cluster forms", |site| site.hosts[..size].iter().all(|host| host.is_ready()));
        let history = self.hosts[0].history;
        // Each of these writes is a batch of its own on all members.
        for index in 0..size {
            self.settle(history);
            self.execute(history, &put(&format!("marker{index}"), 200));
        }
        self.settle(history);
        history
    }

    /// Sends a new key to a random host, if that serves clients.
    pub(super) fn write_somewhere(&mut self) {
        let index = self.rng.below(self.size as u64) as usize;
        self.write_at(index);
    }

    fn write_at(&mut self, index: usize) {
        if self.hosts[index].is_ready() {
            let (key, value_bytes) = (format!("w{}", self.next_number()), 1 + self.rng.below(300));
            self.submit(index, put(&key, value_bytes));
        }
    }

    pub(super) fn write_for(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            if self.rng.one_in(12) {
                self.write_somewhere();
            }
            self.repair_values();
            self.step();
        }
    }

    /// Does what `node::repair` does when a member meets a corrupt value.
    fn repair_values(&mut self) {
        let index = self.rng.below(8 * self.size as u64) as usize;
        let Some(host) =
            self.hosts.get(index).filter(|host| host.node.is_corrupt && host.node.is_serving())
        else {
            return;
        };
        for value in host.member().corrupt_values().into_iter().take(1) {
            let data =
                self.linked_hosts(index).find_map(|peer| self.hosts[peer].member().value(&value));
            data.into_iter()
                .for_each(|data| self.hosts[index].member_mut().repair(value.clone(), data));
        }
    }

    /// Makes the members differ. Returns an earlier copy of each directory.
    pub(super) fn run_before_disaster(&mut self, history: u64) -> Vec<SimDisk> {
        let (mut copies, mut stale) = (self.copy_disks(), Vec::new());
        for _ in 0..1 + self.rng.below(4) {
            let (leader, index) = (self.leader(history), self.rng.below(self.size as u64) as usize);
            let may_fail = 2 * (stale.len() + 1) < self.size;
            match (self.rng.below(6), leader) {
                (0, _) if may_fail => {
                    self.kill(index, NEVER);
                    stale.push(index);
                }
                (1, Some(leader)) if may_fail => {
                    (0..self.size).for_each(|other| self.cut(leader, other));
                    (0..60).for_each(|_| self.write_at(leader));
                    stale.push(leader);
                    self.run_for(2_500);
                }
                (2, Some(leader)) => {
                    self.kill(leader, self.now_ms + 1_500);
                    self.run_for(2_500);
                }
                (3, _) => copies = self.copy_disks(),
                (4, Some(leader)) if !stale.contains(&leader) => self.back_up(leader),
                _ => {}
            }
            let writing_ms = self.rng.below(5_000);
            self.write_for(writing_ms);
            // The backup continues with the log, but may be behind.
            let has_backup = self.promise().backup.is_some() && !writing_ms.is_multiple_of(4);
            let leader = self.leader(history).filter(|leader| !stale.contains(leader));
            leader.filter(|_| has_backup).into_iter().for_each(|leader| self.back_up(leader));
        }
        copies
    }

    pub(super) fn copy_disks(&self) -> Vec<SimDisk> {
        self.hosts[..self.size].iter().map(|host| host.node.disk.survivors(Crash::Clean)).collect()
    }

    /// Strikes a rescued cluster, and the old members that are left. Returns the final leader.
    fn strike_again(&mut self, leader: usize) -> Option<usize> {
        self.count("strikes again");
        let copies = self.copy_disks();
        for _ in 0..self.rng.below(3) {
            if self.hosts[leader].is_ready() {
                self.back_up(leader);
            }
            self.write_for(1_000);
        }
        let linked: Vec<_> = self.linked_hosts(leader).chain([leader]).collect();
        let is_one_history = (0..self.size).all(|index| linked.contains(&index));
        let promise = self.promise();
        (promise.required, promise.kept, promise.unsurveyed) = Default::default();
        promise.rescuer = None;
        let mut kinds = *self.rng.pick(&DISASTERS);
        if self.plan.seed / 160 % 8 == 7 {
            // Directories of two clusters, some of which no longer say to which they belong.
            kinds = &[Damage::None, Damage::Identity, Damage::Identity];
        }
        let servers = self.strike(kinds, copies, is_one_history, false);
        self.operate(servers, false)
    }

    /// Damages all hosts, and records what is left. Returns those that the operator can reach.
    pub(super) fn strike(
        &mut self,
        kinds: &[Damage],
        mut copies: Vec<SimDisk>,
        is_one_history: bool,
        recycles_address: bool,
    ) -> Vec<usize> {
        let mut damages: Vec<_> = (0..self.size).map(|_| *self.rng.pick(kinds)).collect();
        for ((damage, host), copy) in damages.iter_mut().zip(&self.hosts).zip(&copies) {
            // An earlier disaster has left nothing that this one could damage.
            if [&host.node.disk, copy].iter().any(|disk| file_exists(*disk, "identity") != Ok(true))
            {
                *damage = Damage::Lost;
            }
        }
        self.note(format_args!("the disaster: {damages:?}"));
        let is_harmless = |damage: &Damage| (*damage as u8) < Damage::Emptied as u8;
        let (is_strict, mut flipped) =
            (is_one_history && damages.iter().all(is_harmless), Vec::new());
        (0..self.size).for_each(|index| self.kill(index, NEVER));
        self.cuts.clear();
        self.promise().may_fork |= !is_strict;
        for (index, damage) in damages.iter().enumerate() {
            let (disk, starts_ms) =
                (self.hosts[index].node.disk.clone(), self.now_ms + self.rng.below(6_000));
            let keys = self.keys_on(&disk, is_strict);
            self.damage(index, *damage, std::mem::take(&mut copies[index]));
            let host = &mut self.hosts[index];
            (host.fate, host.node.starts_ms) =
                (Fate::MayStop, if *damage == Damage::Lost { NEVER } else { starts_ms });
            let promise = self.promise();
            match damage {
                Damage::None | Damage::Certificate | Damage::Identity if is_strict => {
                    promise.required.push((vec![index], keys))
                }
                Damage::None | Damage::Certificate | Damage::Partition | Damage::MovedAside => {
                    promise.kept.extend(keys)
                }
                Damage::Value if is_strict => flipped.push((index, keys)),
                _ => {}
            }
        }
        if let [(one, first), (other, second), ..] = &flipped[..] {
            self.promise().required.push((vec![*one, *other], first & second));
        }
        let is_reachable =
            |index: &usize| ![Damage::Lost, Damage::Partition].contains(&damages[*index]);
        let servers: Vec<_> = (0..self.size).filter(is_reachable).collect();
        // Writes that only a partition keeps from the rescue may be lost.
        if damages.contains(&Damage::Partition) {
            let promise = self.promise();
            let keys: Keys = promise.required.drain(..).flat_map(|(_, keys)| keys).collect();
            promise.required.extend((!servers.is_empty()).then(|| (servers.clone(), keys)));
        }
        let lost = damages.iter().position(|damage| *damage == Damage::Lost);
        if recycles_address && let Some(lost) = lost {
            self.recycle_address(lost);
        }
        self.write_for(6_000);
        servers
    }

    pub(super) fn damage(&mut self, index: usize, damage: Damage, copy: SimDisk) {
        let disk = self.hosts[index].node.disk.clone();
        self.stats.tally.add(Fault::Disk, u64::from(damage != Damage::None));
        self.hosts[index].node.is_corrupt |= [Damage::Value, Damage::Random].contains(&damage);
        match damage {
            Damage::None => {}
            Damage::Identity if self.rng.one_in(2) => {
                disk.remove("identity").and_then(|()| disk.sync_dir()).expect("it exists")
            }
            Damage::Identity => flip(&disk, "identity", self.rng.below(56) as usize),
            Damage::Value => {
                let marker = format!("<marker{index}>");
                for name in disk.list().expect("it has power") {
                    let content = disk.content(&name).filter(|_| name.ends_with(".segment"));
                    let found = content.and_then(|all| {
                        all.windows(marker.len()).position(|part| part == marker.as_bytes())
                    });
                    found.into_iter().for_each(|at| flip(&disk, &name, at));
                }
            }
            Damage::Certificate => self.hosts[index].has_expired_certificate = true,
            Damage::Partition => (0..self.size).for_each(|other| self.cut(index, other)),
            Damage::Lost => {
                (self.hosts[index].node.disk, self.hosts[index].moved) = Default::default();
            }
            Damage::Emptied | Damage::MovedAside => {
                // Without --join, its flags make it an initial member again.
                let is_static = self.hosts[index].server.is_none();
                let (members, host) = (self.initial_members(), &mut self.hosts[index]);
                if is_static {
                    host.initial_peers = peers_of(index as u64 + 1, &members);
                    host.node.bootstrap.members = members;
                }
                host.move_aside(SimDisk::new());
                host.moved.retain(|_| damage == Damage::MovedAside);
                let intent = match damage {
                    Damage::Emptied => Intent::None,
                    _ if self.now_ms.is_multiple_of(2) => Intent::MovedAside,
                    _ => Intent::NewCluster,
                };
                intent.save(&host.node.disk).expect("an intact disk");
                host.gets_permission = intent == Intent::NewCluster;
            }
            Damage::RolledBack => self.hosts[index].node.disk = copy,
            Damage::Random => (0..1 + self.rng.below(3)).for_each(|_| self.damage_any_file(&disk)),
        }
    }

    fn damage_any_file(&mut self, disk: &SimDisk) {
        let mut names = disk.list().expect("it has power");
        names.retain(|name| name.ends_with(".segment") || name.ends_with(".checkpoint"));
        let Some(name) = (!names.is_empty()).then(|| self.rng.pick(&names)) else { return };
        let content = disk.content(name).expect("it is listed");
        let Some(last) = content.iter().rposition(|byte| *byte != 0) else { return };
        let at = self.rng.below(last as u64 + 1) as usize;
        match self.rng.below(5) {
            0 => disk.remove(name).and_then(|()| disk.sync_dir()).expect("it exists"),
            1 => disk.make_unreadable(name, at),
            _ => flip(disk, name, at),
        }
    }
}

fn flip(disk: &SimDisk, name: &str, at: usize) {
    let mut content = disk.content(name).expect("it exists");
    content[at] ^= 1;
    disk.put_file(name, content);
}
