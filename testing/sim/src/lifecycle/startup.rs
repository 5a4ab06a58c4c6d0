//! The sockets and files of `daemon::serve`. `member::startup` decides.

use std::collections::BTreeMap;

use quorate_log::Identity;
use quorate_member::handshake::{Announcement, Handshake};
use quorate_member::startup::{
    Contents, Event, Obstacle, PeerReport, Plan, Startup, Step, prepare_member,
};
use quorate_member::{RescuedDirectory, has_no_state};
use quorate_store::MemberInfo;

use super::audit::logged_keys;
use super::host::{Fate, Host, NEVER, Process, url};
use super::site::Site;
use crate::member::StopReason;

/// Pause of a server that waits, between two requests to its peers, in milliseconds.
const PAUSE_MS: u64 = 1_000;

impl Site {
    /// Starts the process of a host.
    pub(super) fn start(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        host.startup = Some(Startup::new(host.server.is_some(), host.force.is_some()));
        if std::mem::take(&mut host.gets_permission) {
            return self.notify(index, Event::MovedAside { may_create: true });
        }
        self.perform_steps(index, Step::Lock);
    }

    /// Ends the step in which a process waits, or runs its member.
    pub(super) fn notify(&mut self, index: usize, event: Event) {
        if let Some(startup) = &mut self.hosts[index].startup {
            let step = startup.step(event);
            self.perform_steps(index, step);
        }
    }

    /// Continues a server that waits for its peers, if its pause is over.
    pub(super) fn ask_again(&mut self, index: usize) {
        let now_ms = self.now_ms;
        if let Some((_, plan)) = self.hosts[index].asks.take_if(|(due_ms, _)| *due_ms <= now_ms) {
            let event = self.ask(index, &plan);
            self.notify(index, event);
        }
    }

    /// Handles a member that cannot start or continue.
    pub(super) fn halt(&mut self, index: usize, reason: &StopReason) {
        let obstacle = match reason {
            StopReason::Open(error) => Obstacle::of_start(error),
            StopReason::Halt(halt) => Obstacle::of_halt(halt),
            StopReason::Log(_) => None,
        };
        let is_expected = self.hosts[index].fate != Fate::Runs;
        match obstacle {
            Some(obstacle) if is_expected && self.promise.is_some() => {
                self.notify(index, Event::Blocked(obstacle));
            }
            Some(_) | None => self.stop(index, format_args!("{reason}")),
        }
    }

    fn perform_steps(&mut self, index: usize, step: Step) {
        let disk = self.hosts[index].node.disk.clone();
        let event = match step {
            Step::Lock => {
                self.end_attempt(index);
                Event::Locked { needs_import: false }
            }
            Step::Import => unreachable!("no host has etcd's files"),
            Step::Inspect => Event::Inspected(Contents::read(&disk).expect("a disk with power")),
            Step::Force if self.start_with_force(index) => Event::Done,
            Step::Force => return,
            Step::FindPeers => Event::FoundPeers(self.size > 1),
            Step::Fence(fence) => {
                // The disk may be full.
                fence.replace(&disk, None).map_or(Event::Done, |_| Event::Changed)
            }
            Step::Plan => Event::Planned(self.plan_of_flags(index), None),
            Step::Ask(plan, None) => self.ask(index, &plan),
            Step::Ask(plan, Some(obstacle)) => {
                self.hosts[index].asks = Some((self.now_ms + PAUSE_MS, plan));
                return self.block(index, obstacle);
            }
            Step::ReadBackup { .. } => self.read_backup(index),
            Step::Join(directory, obstacle) => {
                obstacle.into_iter().for_each(|obstacle| self.block(index, obstacle));
                return self.begin_joining(index, directory);
            }
            Step::Form(plan, restore) if self.hosts[index].server.is_some() => {
                self.create_member(index, &plan, restore.is_some());
                Event::Done
            }
            Step::Form(plan, _) => self.form(index, &plan),
            Step::Wait(obstacle) => return self.block(index, obstacle),
            Step::Run => return self.start_member(index),
            Step::Exit(exit) => {
                self.note(format_args!("host {index} exits: {exit:?}"));
                self.count("exits");
                return self.kill(index, NEVER);
            }
        };
        self.notify(index, event);
    }

    /// Ends the member, or closes the ports of a server that waits. The process continues.
    fn end_attempt(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let has_joiner = host.server.as_ref().is_some_and(|server| server.joiner.is_some());
        if host.process.is_some() || host.obstacle.is_some() || has_joiner {
            let startup = host.startup.take();
            self.kill(index, self.now_ms);
            self.hosts[index].startup = startup;
        }
    }

    /// Leaves a server running without its member.
    fn block(&mut self, index: usize, obstacle: Obstacle) {
        if self.hosts[index].obstacle.as_ref() == Some(&obstacle) {
            return;
        }
        self.note(format_args!("host {index}: {obstacle}"));
        self.count(match &obstacle {
            Obstacle::Damage(_) => "waits with damaged files",
            Obstacle::MovedAside => "waits instead of founding",
            Obstacle::PeerHasData { .. } => "waits for a peer with data",
            Obstacle::BackupHasData => "waits for a backup with data",
            Obstacle::BackupUnreadable(_) => "waits for an unreadable backup",
            Obstacle::Fork(_) => "waits with another timeline",
            Obstacle::Fence(fence) if fence.has_later_entries() => "waits with later entries",
            Obstacle::Fence(_) => "waits behind a fence",
        });
        self.hosts[index].obstacle = Some(obstacle);
    }

    /// An identity without a state stands for the flags that a scenario has given the host.
    fn plan_of_flags(&self, index: usize) -> Plan {
        let host = &self.hosts[index];
        let identity = Identity::load(&host.node.disk).expect("an intact disk");
        Plan {
            cluster_id: identity.as_ref().map_or(self.initial_cluster_id(), |one| one.cluster),
            member_id: identity.map_or(index as u64 + 1, |identity| identity.member),
            members: host.node.bootstrap.members.clone(),
            joining: host.node.bootstrap.members.is_empty(),
            has_agreed_names: false,
        }
    }

    /// Without disasters, no peer responds in time, so that wiped members reach the handshake.
    fn ask(&mut self, index: usize, plan: &Plan) -> Event {
        let others = plan.members.iter().filter(|member| member.id != plan.member_id);
        let mut reports = Vec::new();
        for url in others.flat_map(|member| member.peer_urls.clone()) {
            let to = self.route(&url);
            let is_up = self.promise.is_some() && self.hosts[to].is_up() && to != index;
            if !is_up || self.is_cut(index, to) || self.rng.one_in(4) {
                continue;
            }
            let peer = &self.hosts[to];
            let member = peer.node.member.as_ref();
            let has_data = member
                .map_or(peer.obstacle.as_ref().is_some_and(Obstacle::has_data), |one| {
                    one.is_quarantined() || !one.state_machine.store().is_unused()
                });
            let intact = member.filter(|member| !member.is_quarantined());
            let cluster =
                intact.map(|one| (peer.process().identity.cluster, one.state_machine.members()));
            let has_started =
                |member: &MemberInfo| member.id == plan.member_id && member.has_started();
            let knows_host = cluster.as_ref().is_none_or(|(_, all)| all.iter().any(has_started));
            // The truth for STARTUP-1, which the report may hide.
            let mut keys = self.keys_on(&peer.node.disk, false);
            if cluster.is_none() {
                keys.extend(logged_keys(&peer.node.disk));
            }
            if knows_host && keys.iter().any(|key| key.starts_with("marker")) {
                self.hosts[index].witnesses.insert(url.clone());
            } else {
                self.hosts[index].witnesses.remove(&url);
            }
            reports.push(PeerReport { url, has_data, cluster });
        }
        Event::Asked(reports)
    }

    fn read_backup(&mut self, index: usize) -> Event {
        if self.is_bystander(index) {
            // Its operator has allowed a second cluster in this location.
            return Event::ReadBackup(Ok(false));
        }
        let location = self.promise.as_ref().and_then(|promise| promise.backup.clone());
        let Some(location) = location else {
            return Event::ReadBackup(Ok(false));
        };
        if self.rng.one_in(3) {
            return Event::ReadBackup(Err("it does not respond".to_owned()));
        }
        let histories = location.timelines().expect("a store in memory");
        Event::ReadBackup(Ok(histories.highest_revision() > 1))
    }

    /// Creates the identity of a member without `--join`. Its start writes the first state.
    fn form(&mut self, index: usize, plan: &Plan) -> Event {
        let disk = self.hosts[index].node.disk.clone();
        let is_allowed = self.hosts[index].may_create();
        let is_awaited = |other: &Host| {
            let members = other.node.member.as_ref().map(|member| member.state_machine.members());
            members.into_iter().flatten().any(|one| one.id == plan.member_id && !one.has_started())
        };
        let witnesses = &self.hosts[index].witnesses;
        assert!(
            is_allowed || plan.joining || witnesses.is_empty() || self.hosts.iter().any(is_awaited),
            "STARTUP-1: host {index} forms a cluster, although {witnesses:?} have data"
        );
        if Identity::load(&disk) == Ok(None) {
            let random = u128::from(self.rng.next()).to_be_bytes();
            Identity::create(&disk, self.log_config(), random, plan.cluster_id, plan.member_id)
                .expect("an empty disk");
        }
        if plan.joining {
            self.hosts[index].node.bootstrap.members.clear();
        }
        Event::Done
    }

    fn start_member(&mut self, index: usize) {
        let process = self.now_ms << 8 | index as u64;
        let host = &mut self.hosts[index];
        let disk = host.node.disk.clone();
        let is_new = has_no_state(&disk).expect("an intact disk");
        host.obstacle = None;
        host.server.iter_mut().for_each(|server| server.joiner = None);
        host.node.counter = 0;
        prepare_member(&disk, host.force.is_some()).expect("an intact disk");
        if let Err(reason) = host.node.start(self.now_ms, 1_000, &mut self.rng) {
            return self.halt(index, &reason);
        }
        let identity = host.identity();
        self.promise.iter().for_each(|promise| promise.check_start(index, &identity));
        let initial_peers = if is_new { host.initial_peers.clone() } else { Vec::new() };
        let max_unknown_peers = 1 + self.rng.below(3) as usize;
        let rescued = RescuedDirectory::update(&disk, identity.cluster, host.moved.clone());
        let mut handshake = Handshake::new(&identity, process, initial_peers, max_unknown_peers)
            .after_rescues(rescued);
        let name = host.server.as_ref().map_or(format!("m{index}"), |server| server.name.clone());
        let mut announcement = Announcement::new(&identity, name, vec![url(index)]);
        if host.server.is_some() {
            handshake = handshake.duplex();
            announcement = announcement.announcing(vec![host.advertised_url(index)]);
            // These ids are random, so each is a history of its own.
            host.history = identity.cluster;
        } else {
            let advertised = vec![host.advertised_url(index)];
            handshake = handshake.with_flags(advertised, host.initial_cluster.clone());
        }
        host.process = Some(Process {
            handshake,
            announcement,
            startup_ticket: None,
            // Members publish their starts in any order, sometimes long after an election.
            startup_ms: self.now_ms + *self.rng.pick(&[0, 0, 500, 3_000]),
            calls: Vec::new(),
            peers: Vec::new(),
            are_links_stale: true,
            writes: Vec::new(),
            proposals: BTreeMap::new(),
            confirmed_reads: Default::default(),
            identity: identity.clone(),
        });
        let Identity { member, cluster, .. } = identity;
        self.note(format_args!("host {index} starts as {member} of {cluster:x}"));
    }
}
