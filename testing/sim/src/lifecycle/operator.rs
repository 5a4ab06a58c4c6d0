//! An operator who knows nothing about the disaster, and does what each message says.
//!
//! Every server that is not part of a working cluster prints [`Advice::Rescue`], so the operator
//! picks any of them. Where a plan leaves a choice, the operator chooses at random.

use quorate_member::Advice;
use quorate_member::startup::{Intent, Obstacle};
use quorate_rescue::{Options, Refusal};
use quorate_store::{MemberChange, Operation, Role};

use super::host::{NEVER, Response, url};
use super::site::{Site, peers_of};
use crate::disk::SimDisk;

/// How often the operator looks at the cluster, and the time in between, in milliseconds.
const ROUNDS: usize = 60;
const ROUND_MS: u64 = 2_500;

impl Site {
    /// Works until all servers that are left are members of one cluster. Returns its leader.
    /// `ends_early`: only until a rescue has succeeded.
    pub(super) fn operate(&mut self, mut servers: Vec<usize>, ends_early: bool) -> Option<usize> {
        for _ in 0..ROUNDS {
            self.write_for(ROUND_MS);
            let leader = self.main_leader(&servers);
            let linked: Vec<_> = leader
                .iter()
                .flat_map(|leader| self.linked_hosts(*leader).chain([*leader]))
                .collect();
            let outsiders: Vec<_> =
                servers.iter().copied().filter(|index| !linked.contains(index)).collect();
            if outsiders.is_empty() || ends_early && self.promise().rescuer.is_some() {
                break;
            }
            let index = *self.rng.pick(&outsiders);
            match self.hosts[index].obstacle {
                // Its message says to add it to the cluster that its peer has.
                Some(Obstacle::PeerHasData { conflict: Some(_), .. }) if leader.is_some() => {
                    self.rejoin(index, &servers);
                }
                _ => self.follow(index, Options::default(), &mut servers),
            }
        }
        self.write_for(ROUND_MS);
        self.main_leader(&servers)
    }

    /// The leader of the last rescue's cluster, or else of any.
    fn main_leader(&self, servers: &[usize]) -> Option<usize> {
        let leads =
            |index: &usize| self.hosts[*index].is_ready() && self.hosts[*index].member().leads();
        let rescuer = self.promise.as_ref().and_then(|promise| promise.rescuer);
        let cluster = |index: usize| Some(self.hosts[index].process.as_ref()?.identity.cluster);
        let rank = |index: &usize| {
            (
                cluster(*index) == rescuer.and_then(cluster),
                self.hosts[*index].member().status().term,
            )
        };
        servers.iter().copied().filter(leads).max_by_key(rank)
    }

    /// Runs `quorate rescue` on a host, and then the command that it prints.
    pub(super) fn follow(&mut self, index: usize, options: Options, servers: &mut Vec<usize>) {
        let Ok(outcome) = self.rescue(index, &options) else {
            return self.count("repeats a failed rescue");
        };
        match outcome.plan.refusal.clone() {
            None if outcome.cluster.is_some() => self.count("rescues"),
            // The only timeline is the other cluster's.
            None if options.timeline.is_none() && self.is_of_bystander(&outcome.plan.timeline) => {}
            None => {
                // Reading the plan takes a while.
                let reading_ms = self.rng.below(500);
                self.write_for(reading_ms);
                let mut next = outcome.next_options(&options);
                if !next.stop.is_empty() {
                    self.count("is asked to stop a working cluster");
                    // The command may be that of an earlier plan.
                    if self.rng.one_in(4) {
                        next.stop.clear();
                    }
                }
                self.follow(index, next, servers);
            }
            Some(Refusal::Fork(mut names)) if options.timeline.is_none() => {
                if let Some(name) = names.iter().find(|name| self.is_of_bystander(name)) {
                    self.try_timeline_of_bystander(index, name);
                }
                names.retain(|name| !self.is_of_bystander(name));
                if names.is_empty() {
                    return;
                }
                self.count("chooses a timeline");
                // An earlier disaster may have left another timeline, which the operator may
                // prefer.
                if self.stats.decisions.contains_key("strikes again") {
                    self.promise().required.clear();
                }
                let timeline = Some(self.rng.pick(&names).clone());
                self.follow(index, Options { timeline, ..options }, servers);
            }
            Some(Refusal::LostUploads { kept, .. }) if !self.is_of_bystander(&kept) => {
                self.count("gives up lost uploads");
                self.follow(index, Options { timeline: Some(kept), ..options }, servers);
            }
            Some(Refusal::Works { .. }) if self.is_of_bystander(&outcome.plan.timeline) => {}
            Some(Refusal::Works { advice: Some(Advice::Rejoin), .. }) => {
                if options.timeline.is_some() {
                    self.check_revisions_rise(index, servers);
                }
                self.rejoin(index, servers)
            }
            Some(Refusal::Alive { url, .. }) => {
                let other = self.route(&url);
                // The flag would also cover the servers whose handshake fails.
                let is_affected = |at| self.is_bystander(other) || [index, other].contains(&at);
                let mut hosts = self.hosts.iter().enumerate();
                if hosts.any(|(at, host)| is_affected(at) && host.has_expired_certificate) {
                    self.count("renews a certificate");
                    self.hosts.iter_mut().for_each(|host| host.has_expired_certificate = false);
                } else if self.is_bystander(other) {
                    // "If it is only a proxy": it is not the missing member, in any case.
                    self.count("finds another cluster at an address");
                    self.follow(index, Options { accepts_split_brain: true, ..options }, servers);
                } else if self.key_count(other) > self.key_count(index) && self.rng.one_in(2) {
                    self.count("continues on a server with more data");
                    self.follow(other, Options::default(), servers);
                } else if Some(other) != self.main_leader(servers) || self.rng.one_in(4) {
                    self.count("stops a server that cannot be surveyed");
                    self.kill(other, NEVER);
                    servers.retain(|server| *server != other);
                }
            }
            Some(Refusal::HasLeader(_)) => self.count("finds a leader that it has not named"),
            Some(Refusal::Begun(name)) => {
                self.count("finds another rescue");
                let other = servers.iter().find(|other| self.name(**other) == name);
                if let Some(other) = other.copied().filter(|_| self.rng.one_in(2)) {
                    self.follow(other, Options::default(), servers);
                }
            }
            // "Restart its members if they are stopped."
            Some(Refusal::Works { .. }) if !self.hosts[index].is_up() => {
                self.hosts[index].node.starts_ms = self.now_ms;
            }
            Some(_) => {}
        }
    }

    /// RESCUE-7: the clients of a timeline that the operator gives up never see their revision
    ///     fall.
    fn check_revisions_rise(&self, index: usize, servers: &[usize]) {
        let revision = |index: usize| {
            let host = Some(&self.hosts[index]).filter(|host| host.is_ready())?;
            Some(host.state().store().revision())
        };
        let Some(given_up) = revision(index) else { return };
        let others = servers.iter().filter(|other| **other != index);
        let cluster = self.hosts[index].process().identity.cluster;
        for other in others.filter(|other| self.hosts[**other].is_ready()) {
            let is_kept = self.hosts[*other].process().identity.cluster != cluster
                && self.hosts[*other].member().leads();
            assert!(
                !is_kept || revision(*other) >= Some(given_up),
                "RESCUE-7: host {index} joins host {other}, which is below revision {given_up}"
            );
        }
    }

    /// A proxy for the last write that a plan shows.
    fn key_count(&self, index: usize) -> usize {
        self.keys_on(&self.hosts[index].node.disk, false).len()
    }

    /// Follows [`Advice::Rejoin`].
    pub(super) fn rejoin(&mut self, index: usize, servers: &[usize]) {
        if self.hosts[index].server.is_some() {
            self.count("moves files aside");
            self.kill(index, self.now_ms);
            let disk = SimDisk::new();
            Intent::MovedAside.save(&disk).expect("an empty disk");
            return self.hosts[index].move_aside(disk);
        }
        let Some(leader) = self.main_leader(servers).filter(|leader| *leader != index) else {
            return;
        };
        let members = self.hosts[leader].member().state_machine.members();
        let old = members.iter().find(|member| member.peer_urls == [url(index)]);
        let (id, peer_urls) = (self.next_number(), vec![url(index)]);
        let removal = old.map(|old| (old.id, MemberChange::Remove));
        let addition = MemberChange::Add { peer_urls, role: Role::Joining, max_learners: 5 };
        for (id, change) in removal.into_iter().chain([(id, addition)]) {
            let is_up = self.hosts[leader].process.is_some();
            let response = is_up.then(|| self.call(leader, Operation::Member { id, change }));
            if !matches!(response, Some(Response::Applied(outcome)) if outcome.result.is_ok()) {
                return;
            }
        }
        let Some(process) = &self.hosts[leader].process else { return };
        let (cluster, members) =
            (process.identity.cluster, self.hosts[leader].member().state_machine.members());
        self.count("moves files aside");
        self.kill(index, self.now_ms);
        let (disk, host) = (self.create_directory(cluster, id), &mut self.hosts[index]);
        host.move_aside(disk);
        (host.initial_peers, host.node.bootstrap) = (peers_of(id, &members), Default::default());
    }
}
