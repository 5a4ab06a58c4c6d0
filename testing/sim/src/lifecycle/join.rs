//! An operator and an orchestrator of servers with `--join`.
//!
//! A run begins with empty servers, and churn. Each incident then begins with a complete cluster.
//! When its faults end, the cluster must become complete again by itself. The operator steps in
//! only if a quorum of disks is lost.

mod clones;

use quorate_log::Identity;
use quorate_member::Input;
use quorate_rescue::{Mode, Options};
use quorate_store::{MemberChange, Operation, Role};

use super::clients::put;
use super::host::{Fate, NEVER, Server, url};
use super::servers::SEATS;
use super::site::{LifecycleStats, Site};
use crate::disk::{Crash, SimDisk};
use crate::plan::Plan;
use crate::tally::Fault;
use crate::trace::Trace;

/// Hosts: one for each seat, and two for second servers of a seat.
const HOSTS: usize = SEATS + 2;
/// Time in which a cluster with a quorum of disks must become complete, in milliseconds.
const HEALING_MS: u64 = 60_000;
/// Time in which a server would have joined, if it were allowed to, in milliseconds.
const JOINING_MS: u64 = 8_000;

const INCIDENTS: [fn(&mut Site); 14] = [
    Site::churn,
    Site::churn,
    Site::duplicate_live_member,
    Site::clone_live_member,
    Site::wipe_founders_beside_later_members,
    Site::wipe_beside_silent_founder,
    Site::move_all,
    Site::rename,
    Site::roll_back,
    Site::remove_and_add,
    Site::shrink_beside_dead_members,
    |site| (0..4).for_each(|_| site.stop_members()),
    Site::lose_all_disks,
    Site::run_replicas,
];

/// Forms a cluster of three or five, and runs it through a few incidents.
///
/// # Panics
/// If an invariant of `member::join` is broken; the message names it.
pub fn join(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan { chunk_keys: 16, ..Plan::draw(seed) };
    let max_delay_ms = [2, 20, 20, 100][(seed / 6 % 4) as usize];
    let mut site = Site::new(plan, HOSTS - 1, max_delay_ms, trace);
    (0..HOSTS).for_each(|index| site.delete(index));
    site.size = [3, 3, 5][(seed % 3) as usize];
    (site.deployment.founders, site.deployment.has_dns_name) =
        (site.size, (seed / 3).is_multiple_of(2));
    (0..site.size).for_each(|seat| _ = site.deploy(seat));
    site.churn();
    for _ in 0..site.rng.below(3) {
        let number = site.rng.below(INCIDENTS.len() as u64) as usize;
        site.note(format_args!("incident {number}"));
        INCIDENTS[number](&mut site);
    }
    if seed % 4 == 1 {
        site.run_clone_incident();
    }
    site.end()
}

impl Site {
    /// Deletes a server with its disk.
    fn delete(&mut self, index: usize) {
        self.install(index, SimDisk::new(), 0);
        self.hosts[index].node.starts_ms = NEVER;
        // A founder that has only agreed has no data. If the others are wiped before it becomes a
        // member, all disks of the cluster are lost, and the servers may form another one.
        if self.hosts.iter().all(|host| Some(host.history) != self.deployment.cluster) {
            self.deployment.cluster = None;
        }
    }

    /// Starts an empty server for a seat, on a free host.
    fn deploy(&mut self, seat: usize) -> usize {
        let free: Vec<_> = (0..HOSTS).filter(|index| self.hosts[*index].server.is_none()).collect();
        let index = *self.rng.pick(&free);
        self.install(index, SimDisk::new(), 0);
        self.hosts[index].server =
            Some(Server { name: format!("q-{seat}"), seat, ..Server::default() });
        index
    }

    /// Replaces a server by an empty one of its name, usually at another address.
    fn wipe_server(&mut self, index: usize) -> usize {
        let Server { name, seat, is_replica, .. } =
            self.hosts[index].server.take().expect("it has --join");
        self.stats.tally.add(Fault::Disk, 1);
        self.delete(index);
        let index = self.deploy(seat);
        self.server(index).name = name;
        self.server(index).is_replica = is_replica;
        index
    }

    /// The hosts with servers, by their seats.
    fn servers(&self) -> Vec<usize> {
        let mut hosts: Vec<_> =
            (0..HOSTS).filter(|index| self.hosts[*index].server.is_some()).collect();
        hosts.sort_by_key(|index| self.hosts[*index].server.as_ref().map(|server| server.seat));
        hosts
    }

    fn shuffled_servers(&mut self) -> Vec<usize> {
        let mut hosts = self.servers();
        hosts.sort_by_cached_key(|_| self.rng.next());
        hosts
    }

    /// Restarts the servers of two hosts, each at the other's address.
    fn swap(&mut self, one: usize, other: usize) {
        for index in [one, other] {
            if self.hosts[index].is_enabled() {
                let starts_ms = self.now_ms + self.rng.below(1_000);
                self.kill(index, starts_ms);
            }
            // No connection to an earlier process at either address may reach the next one.
            self.hosts[index].node.life = self.next_number() << 16;
        }
        self.hosts.swap(one, other);
    }

    fn cluster(&self) -> u64 {
        self.deployment.cluster.expect("it has had a leader")
    }

    fn member_ids(&self) -> Vec<u64> {
        let leader = self.leader(self.cluster()).expect("it has a leader");
        self.hosts[leader].state().members().keys().copied().collect()
    }

    /// Whether each server is a voter under its current address, and there are no other members.
    fn is_complete(&self) -> bool {
        let Some(leader) = self.deployment.cluster.and_then(|cluster| self.leader(cluster)) else {
            return false;
        };
        let members = self.hosts[leader].state().members();
        let is_voter = |index: &usize| {
            let host = &self.hosts[*index];
            let member = host.is_ready().then(|| members.get(&host.member().id)).flatten();
            member.is_some_and(|member| {
                member.role == Role::Voter && member.peer_urls == [url(*index)]
            })
        };
        members.len() == self.size && self.servers().iter().all(is_voter)
    }

    /// Runs until the cluster is complete, or the time for that is over.
    fn try_to_heal(&mut self) -> bool {
        let end_ms = self.now_ms + HEALING_MS;
        while !self.is_complete() && self.now_ms < end_ms {
            self.step();
        }
        self.is_complete()
    }

    /// Waits until the cluster is complete, and all members have applied a new write. P1 is checked
    /// for each entry, so a lost write would show here.
    fn heal(&mut self) {
        assert!(self.try_to_heal(), "JOIN-7: the cluster is not complete\n{}", self.describe());
        for _ in 0..2 {
            self.execute(self.cluster(), &put(0, 8));
            let index = self.acknowledged[&self.cluster()];
            self.wait("JOIN-7: all members catch up", |site| {
                site.is_complete()
                    && site.servers().into_iter().all(|host| {
                        let member = site.hosts[host].member();
                        member.state_machine.applied().0 >= index && member.log_is_idle()
                    })
            });
        }
    }

    fn resize(&mut self, size: usize) {
        self.stats.tally.add(Fault::Membership, 1);
        let change = MemberChange::Resize { voters: size as u32 };
        let outcome = self.execute(self.cluster(), &Operation::Member { id: 0, change });
        outcome.result.expect("the cluster has a size");
        (self.size..size).for_each(|seat| _ = self.deploy(seat));
        self.size = size;
    }

    /// Waits for a shrink, and then deletes the servers beyond the size, as the chart does.
    fn finish_shrink(&mut self) {
        let surplus = self.servers().split_off(self.size);
        self.wait("JOIN-4: the cluster shrinks", |site| {
            let leader = site.leader(site.cluster()).map(|leader| site.hosts[leader].state());
            leader.is_some_and(|state| state.members().len() <= site.size)
        });
        surplus.into_iter().for_each(|index| self.delete(index));
    }

    /// Wipes, duplicates, moves, kills, pauses and partitions servers at any moment, also while the
    /// cluster forms or grows. At least one founder keeps its disk.
    fn churn(&mut self) {
        if self.deployment.cluster.is_some() && self.size < SEATS && self.rng.one_in(3) {
            let growth = 1 + self.rng.below((SEATS - self.size) as u64) as usize;
            self.resize(self.size + growth);
        }
        let (max_losses, end_ms) = (self.rng.below(3), self.now_ms + self.rng.below(10_000));
        let (mut losses, mut twin_seat) = (0, None);
        self.deployment.is_dns_faulty = true;
        if max_losses == 2 && self.rng.one_in(2) {
            let original = self.shuffled_servers()[0];
            let (seat, name) = (self.server(original).seat, self.server(original).name.clone());
            let twin = self.deploy(seat);
            (self.server(twin).name, twin_seat, losses) = (name, Some(seat), 2);
            // Each of the two may be out of reach of some founders.
            for index in self.shuffled_servers().into_iter().take(2) {
                let hidden = *self.rng.pick(&[original, twin]);
                self.cut(index, hidden);
            }
            self.cut(original, twin);
        }
        while self.now_ms < end_ms {
            let (index, other) =
                (self.shuffled_servers()[0], self.rng.below(HOSTS as u64) as usize);
            let later_ms = self.now_ms + self.rng.below(6_000);
            match self.rng.below(300) {
                0..=2 if losses < max_losses => {
                    self.wipe_server(index);
                    losses += 1;
                }
                3 => self.swap(index, other),
                4 => self.kill(index, later_ms),
                _ => self.inject_fault(index, other),
            }
            self.step();
        }
        self.cuts.clear();
        self.deployment.is_dns_faulty = false;
        if let Some(seat) = twin_seat {
            let twins = self.shuffled_servers().into_iter();
            let twin = twins.into_iter().find(|index| self.server(*index).seat == seat);
            self.delete(twin.expect("it has two servers"));
        }
        if !self.try_to_heal() {
            assert!(losses > 1, "JOIN-7: one lost disk needs an operator\n{}", self.describe());
            self.recover();
        }
        self.heal();
    }

    /// Does what the log advises if the cluster does not heal.
    fn recover(&mut self) {
        let running =
            self.servers().into_iter().filter(|index| self.hosts[*index].process.is_some());
        let running: Vec<_> = running.collect();
        let key = |index: &&usize| {
            let host = &self.hosts[**index];
            (self.deployment.cluster == Some(host.history), host.member().state_machine.applied())
        };
        let survivor =
            *running.iter().max_by_key(key).expect("JOIN-7: no member runs, and none forms");
        let history = self.hosts[survivor].history;
        if self.leader(history).is_none() {
            let runs = |id: &u64| running.iter().any(|index| self.hosts[*index].member().id == *id);
            let voters: Vec<_> = self.hosts[survivor].state().membership().voters().collect();
            assert!(
                voters.iter().filter(|id| runs(id)).count() <= voters.len() / 2,
                "JOIN-7: a quorum of disks has survived, but there is no leader\n{}",
                self.describe()
            );
            let mut candidates = self.shuffled_servers();
            candidates
                .retain(|index| running.contains(index) && self.hosts[*index].history == history);
            candidates.retain(|index| self.hosts[*index].member().state_machine.applied().0 > 0);
            let revision = self.hosts[survivor].state().store().revision();
            self.force(candidates[0]);
            let rescued = self.hosts[candidates[0]].state().store();
            assert!(rescued.revision() > revision, "RESCUE-5: a revision is used again");
        }
        // The data of an abandoned cluster stays until the operator deletes it.
        let cluster = self.cluster();
        for index in self.servers() {
            let identity = Identity::load(&self.hosts[index].node.disk).expect("an intact disk");
            if identity.is_some_and(|identity| identity.cluster != cluster) {
                self.wipe_server(index);
            }
        }
        // The survivor may have missed a resize.
        self.resize(self.size);
    }

    /// `quorate util force-new-cluster`, repeated until the member has given up its leader.
    fn force(&mut self, index: usize) {
        self.count("recovers");
        let (history, name) = (self.hosts[index].history, self.server(index).name.clone());
        let options = Options {
            mode: Mode::Force,
            applies: true,
            timeline: Some(name),
            ..Options::default()
        };
        for attempt in 0.. {
            let outcome = self.rescue(index, &options);
            if outcome.as_ref().is_ok_and(|outcome| outcome.cluster.is_some()) {
                break;
            }
            assert!(attempt < 20, "P11: a rescue is refused: {outcome:?}\n{}", self.describe());
            self.run_for(1_000);
        }
        self.deployment.abandoned.insert(history);
        self.deployment.cluster = None;
        self.wait("the recovery", |site| {
            site.hosts[index].is_ready() && site.deployment.cluster.is_some()
        });
    }

    fn duplicate_live_member(&mut self) {
        let (before, original) = (self.member_ids(), self.shuffled_servers()[0]);
        let (seat, name) = (self.server(original).seat, self.server(original).name.clone());
        let twin = self.deploy(seat);
        self.server(twin).name = name;
        self.run_for(JOINING_MS);
        self.wait("a leader", |site| site.leader(site.cluster()).is_some());
        assert!(self.member_ids() == before, "JOIN-3: a live member was replaced");
        let deleted = *self.rng.pick(&[original, twin]);
        self.delete(deleted);
        self.heal();
    }

    /// A second server starts with a copy of a member's disk. Then the original restarts.
    fn clone_live_member(&mut self) {
        let original = self.shuffled_servers()[0];
        let disk = self.hosts[original].node.disk.survivors(Crash::Clean);
        if self.rng.one_in(2) {
            // Both then have the same incarnation.
            self.kill(original, self.now_ms);
            self.step();
            self.heal();
        }
        self.wait("HANDSHAKE-4: all members connect", |site| site.is_connected(site.cluster()));
        let seat = self.server(original).seat;
        let clone = self.deploy(seat);
        self.stats.tally.add(Fault::Clone, 1);
        (self.hosts[clone].node.disk, self.hosts[clone].fate) = (disk, Fate::MayStop);
        self.run_for(JOINING_MS);
        assert!(
            self.hosts[clone].process.is_none(),
            "HANDSHAKE-3: a copy runs beside its original"
        );
        // After a long pause, the copy's server replaces it with a new id.
        let starts_ms = self.now_ms + self.rng.below(6_000);
        self.kill(original, starts_ms);
        self.run_for(JOINING_MS);
        let deleted = *self.rng.pick(&[original, clone]);
        self.delete(deleted);
        self.heal();
    }

    /// The three servers that `--join` lists lose their disks. The two others do not have the same
    /// writes.
    fn wipe_founders_beside_later_members(&mut self) {
        self.resize(SEATS);
        self.heal();
        let (hosts, deployment) = (self.servers(), &mut self.deployment);
        let founders = std::mem::replace(&mut deployment.founders, 3);
        let has_dns_name = std::mem::take(&mut deployment.has_dns_name);
        deployment.lists_only_founders = true;
        let lagging = *self.rng.pick(&hosts[3..]);
        self.kill(lagging, NEVER);
        self.execute(self.cluster(), &put(2, 8));
        self.run_for(500);
        hosts[..3].iter().for_each(|index| _ = self.wipe_server(*index));
        // The founders must listen for long enough to hear of them.
        self.hosts[lagging].node.starts_ms = self.now_ms + 1_200;
        hosts[3..].iter().for_each(|index| self.hosts[*index].node.paused_ms = self.now_ms + 1_200);
        self.run_for(2 * JOINING_MS);
        // They must also remember them, as when a rescue restarts a member.
        hosts[3..].iter().for_each(|index| self.kill(*index, self.now_ms + 2 * JOINING_MS));
        self.run_for(3 * JOINING_MS);
        let running = self.hosts.iter().filter(|host| host.process.is_some());
        assert!(running.count() == 2, "JOIN-1: founders have formed a cluster beside its members");
        let deployment = &mut self.deployment;
        (deployment.founders, deployment.has_dns_name) = (founders, has_dns_name);
        deployment.lists_only_founders = false;
        self.recover();
        self.heal();
    }

    /// All servers but one founder lose their disks while that one is down.
    fn wipe_beside_silent_founder(&mut self) {
        let mut hosts = self.servers();
        let survivor =
            hosts.remove(self.rng.below(self.deployment.founders.min(self.size) as u64) as usize);
        self.kill(survivor, NEVER);
        hosts.into_iter().for_each(|index| _ = self.wipe_server(index));
        self.run_for(JOINING_MS);
        self.hosts[survivor].node.starts_ms = self.now_ms;
        self.run_for(JOINING_MS);
        let running = self.hosts.iter().filter(|host| host.process.is_some());
        assert!(running.count() == 1, "JOIN-1: empty servers have become members without a quorum");
        self.force(survivor);
        self.heal();
    }

    fn move_all(&mut self) {
        for index in 0..HOSTS {
            let other = self.rng.below(HOSTS as u64) as usize;
            self.swap(index, other);
        }
        self.heal();
    }

    /// A server with its data keeps its member under a new name. An empty one is another server.
    fn rename(&mut self) {
        let (before, index) = (self.member_ids(), self.shuffled_servers()[0]);
        let name = std::mem::replace(&mut self.server(index).name, "renamed".to_owned());
        self.kill(index, self.now_ms);
        self.heal();
        let index = self.wipe_server(index);
        self.server(index).name.clone_from(&name);
        self.run_for(JOINING_MS);
        self.wait("a leader", |site| site.leader(site.cluster()).is_some());
        assert!(
            self.member_ids() == before,
            "MEMBERSHIP-4: another name has joined a full cluster"
        );
        let leader = self.leader(self.cluster()).expect("waited for");
        let members = self.hosts[leader].state().members().values();
        let id = members
            .into_iter()
            .find(|member| member.name == "renamed")
            .expect("it has published")
            .id;
        self.execute(self.cluster(), &Operation::Member { id, change: MemberChange::Remove });
        self.heal();
    }

    /// A server returns with a copy of its directory that is two starts old.
    fn roll_back(&mut self) {
        let index = self.shuffled_servers()[0];
        let copy = self.hosts[index].node.disk.survivors(Crash::Clean);
        for _ in 0..2 {
            self.kill(index, self.now_ms);
            self.step();
        }
        self.heal();
        self.kill(index, self.now_ms);
        self.stats.tally.add(Fault::Disk, 1);
        (self.hosts[index].node.disk, self.hosts[index].fate) = (copy, Fate::MayStop);
        self.heal();
    }

    /// A removed server waits, with or without its data, until it is added or the size grows.
    fn remove_and_add(&mut self) {
        let mut index = self.shuffled_servers()[0];
        let id = self.hosts[index].member().id;
        self.execute(self.cluster(), &Operation::Member { id, change: MemberChange::Remove });
        if self.rng.one_in(2) {
            index = self.wipe_server(index);
        }
        self.run_for(JOINING_MS);
        assert!(
            self.hosts[index].process.is_none(),
            "MEMBERSHIP-4: a removed server runs as a member"
        );
        match self.rng.below(3) {
            0 if self.size < SEATS => self.resize(self.size + 1),
            1 => return self.recover_beside_removed(index),
            _ => {
                let (id, peer_urls, role) = (self.next_number(), vec![url(index)], Role::Joining);
                let change = MemberChange::Add { peer_urls, role, max_learners: 1 };
                self.execute(self.cluster(), &Operation::Member { id, change });
            }
        }
        self.heal();
    }

    /// The removed server misses its fence. So it has the data of another cluster, which admits its
    /// name again.
    fn recover_beside_removed(&mut self, removed: usize) {
        let mut others = self.shuffled_servers();
        others.retain(|index| *index != removed);
        let survivor = others.remove(0);
        others.into_iter().for_each(|index| _ = self.wipe_server(index));
        self.kill(removed, NEVER);
        self.force(survivor);
        self.hosts[removed].node.starts_ms = self.now_ms;
        let size = self.size;
        for voters in [size + 1, size] {
            let change = MemberChange::Resize { voters: voters as u32 };
            self.execute(self.cluster(), &Operation::Member { id: 0, change });
        }
        self.run_for(JOINING_MS);
        if self.hosts[removed].process.is_none() {
            self.wipe_server(removed);
        }
        self.heal();
    }

    fn shrink_beside_dead_members(&mut self) {
        self.resize(SEATS);
        self.heal();
        let dead = self.servers()[..self.rng.below(3) as usize].to_vec();
        dead.iter().for_each(|index| self.kill(*index, NEVER));
        self.run_for(1_500);
        self.resize(3);
        self.run_for(4_000);
        self.wait("JOIN-4: the shrunk cluster has a leader", |site| {
            site.leader(site.cluster()).is_some()
        });
        self.execute(self.cluster(), &put(1, 8));
        dead.iter().for_each(|index| self.hosts[*index].node.starts_ms = self.now_ms);
        self.finish_shrink();
        self.heal();
    }

    /// Some members are down, and others get a signal at about the same time.
    fn stop_members(&mut self) {
        let (hosts, quorum) = (self.shuffled_servers(), self.size / 2 + 1);
        let (dead, alive) =
            hosts.split_at(self.rng.below((self.size - quorum + 1) as u64) as usize);
        let (stopping, is_everyone) = match self.rng.below(quorum as u64) {
            0 => (alive, true),
            count => (&alive[..count as usize], false),
        };
        dead.iter().for_each(|index| self.kill(*index, NEVER));
        for index in stopping {
            self.hosts[*index].member_mut().input(Input::Stopping);
            let pause_ms = self.rng.below(2) * self.max_delay_ms;
            self.run_for(pause_ms);
        }
        if !is_everyone {
            self.run_for(5_000);
            let running = self.hosts.iter().filter(|host| host.process.is_some());
            assert!(running.count() >= quorum, "JOIN-5: stopping members have cost the quorum");
        }
        let are_stopped =
            |site: &Self| stopping.iter().all(|index| !site.hosts[*index].is_enabled());
        if is_everyone {
            self.wait("JOIN-5: a majority stops", are_stopped);
        }
        // Each one that has stopped is started again, as in a rolling upgrade.
        let is_stopping = |site: &Self, index: usize, life| {
            site.hosts[index].node.life == life && site.hosts[index].is_enabled()
        };
        let lives: Vec<_> =
            stopping.iter().map(|index| (*index, self.hosts[*index].node.life)).collect();
        let end_ms = self.now_ms + HEALING_MS;
        while hosts.iter().any(|index| !self.hosts[*index].is_enabled())
            || lives.iter().any(|(index, life)| is_stopping(self, *index, *life))
        {
            assert!(self.now_ms < end_ms, "JOIN-5: a member never stops\n{}", self.describe());
            hosts.iter().for_each(|index| self.hosts[*index].node.starts_ms = self.now_ms);
            self.step();
        }
        self.heal();
    }

    /// Two replicas join. One is wiped, muted, and then cut off. Finally both disappear for good.
    fn run_replicas(&mut self) {
        let (voters, cluster) = (self.servers(), self.cluster());
        let mut replicas = [SEATS, SEATS + 1].map(|seat| {
            let index = self.deploy(seat);
            self.server(index).is_replica = true;
            index
        });
        for is_wiped in [false, true] {
            if is_wiped {
                replicas[0] = self.wipe_server(replicas[0]);
            }
            self.wait("replicas join", |site| {
                replicas.iter().all(|index| site.hosts[*index].is_ready())
            });
            let (id, change) = (self.hosts[replicas[0]].member().id, MemberChange::Promote);
            self.execute(cluster, &Operation::Member { id, change });
            let state = self.hosts[self.leader(cluster).expect("it has applied")].state();
            let counts =
                (state.membership().voters().count(), state.membership().learners().count());
            assert_eq!(counts, (self.size, 2), "MEMBERSHIP-5: voters and replicas");
        }
        let is_stalled = |site: &Self| site.hosts[replicas[0]].member().status().is_stalled;
        self.muted = Some(replicas[0]);
        self.wait("REPLICA-1: a replica that cannot send stalls", is_stalled);
        self.muted = None;
        self.wait("REPLICA-1: it recovers", |site| !is_stalled(site));
        for _ in 0..10 {
            self.run_for(1_000);
            assert!(!is_stalled(self), "REPLICA-1: the cluster is only idle");
        }
        voters.iter().for_each(|voter| self.cut(replicas[0], *voter));
        self.wait("a replica that is cut off has no leader", |site| {
            site.hosts[replicas[0]].member().status().leader.is_none()
        });
        self.cuts.clear();
        replicas.into_iter().for_each(|index| self.delete(index));
        (0..40).for_each(|_| self.run_for(JOINING_MS));
        self.heal();
    }

    /// All disks are lost, or so it seems: a cluster still writes to the backup for a while.
    fn lose_all_disks(&mut self) {
        let (old, leader) = (self.cluster(), self.leader(self.cluster()).expect("it is complete"));
        let state = self.read_state(&self.hosts[leader].node.disk.survivors(Crash::Clean));
        let revision = state.store().revision();
        let has_backup = !self.rng.one_in(3);
        self.deployment.backup = has_backup.then(|| (state, self.now_ms + self.rng.below(10_000)));
        (self.deployment.cluster, self.deployment.founders) = (None, self.size);
        self.deployment.may_restore = self.rng.one_in(2);
        self.servers().into_iter().for_each(|index| _ = self.wipe_server(index));
        if has_backup && !self.deployment.may_restore {
            self.run_for(2 * JOINING_MS);
            self.deployment.may_restore = true;
            self.servers().into_iter().for_each(|index| self.kill(index, self.now_ms));
        }
        self.heal();
        assert!(self.cluster() != old, "P9: a cluster that forms anew has the old id");
        let leader = self.leader(self.cluster()).expect("it is complete");
        let is_restored = self.hosts[leader].state().store().revision() > revision;
        assert!(is_restored || !has_backup, "JOIN-6: the backup was not restored");
        self.deployment.backup = None;
    }
}
