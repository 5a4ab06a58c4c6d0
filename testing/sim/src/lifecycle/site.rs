//! The hosts, virtual time, and the faults that need no operator.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Arguments;

use bytes::Bytes;
use quorate_log::{Config, Identity};
use quorate_member::admission::QueueLimits;
use quorate_member::handshake::{PeerUrls, cluster_id, mark_outdated};
use quorate_member::join::Joiner;
use quorate_member::startup::Event;
use quorate_member::{Committed, StateMachine};
use quorate_store::{MemberInfo, Operation};

use super::host::{Exchange, Fate, Host, NEVER, Response, address};
use super::promise::{Bystander, Promise};
use crate::disk::{Crash, SimDisk};
use crate::member::{Bootstrap, MemberEvent, first_member};
use crate::network::Network;
use crate::node::SimNode;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::tally::{Fault, Tally};
use crate::trace::Trace;

/// Time limit for anything that must happen eventually, in milliseconds.
const WAIT_LIMIT_MS: u64 = 40_000;
/// Hosts without an initial member.
const SPARE_HOSTS: usize = 1;

/// Event counts of a run.
#[derive(Clone, Debug, Default)]
pub struct LifecycleStats {
    /// How often each decision was made, by name.
    pub decisions: BTreeMap<&'static str, u64>,
    /// Statistics of the run.
    pub tally: Tally,
}

/// What the servers with `--join` have in common, and the truth about their cluster.
#[derive(Default)]
pub(super) struct Deployment {
    /// `--cluster-size`.
    pub(super) founders: usize,
    /// Whether `--join` is one DNS name instead of a list.
    pub(super) has_dns_name: bool,
    /// Whether that list lacks the servers that were added later.
    pub(super) lists_only_founders: bool,
    /// Whether DNS responses may be stale or incomplete.
    pub(super) is_dns_faulty: bool,
    /// The state in the backup location, and until when a cluster writes there.
    pub(super) backup: Option<(StateMachine, u64)>,
    pub(super) may_restore: bool,
    /// The id of the cluster, once it has had a leader.
    pub(super) cluster: Option<u64>,
    /// Clusters that the operator has given up.
    pub(super) abandoned: BTreeSet<u64>,
    /// The ids of all members that were removed.
    pub(super) removed: BTreeSet<u64>,
}

pub(super) struct Site {
    pub(super) rng: Rng,
    pub(super) trace: Trace,
    pub(super) now_ms: u64,
    /// The number of rescues and restores so far.
    pub(super) commands: u64,
    pub(super) plan: Plan,
    /// Number of initial members. They run on the first hosts.
    pub(super) size: usize,
    pub(super) hosts: Vec<Host>,
    /// The host that each URL leads to. If it is empty, hosts never move.
    pub(super) routes: BTreeMap<String, usize>,
    pub(super) network: Network,
    /// Pairs of hosts, the lower first, that cannot connect.
    pub(super) cuts: BTreeSet<(usize, usize)>,
    /// A host whose frames are lost, although its connections stay open.
    pub(super) muted: Option<usize>,
    pub(super) max_delay_ms: u64,
    pub(super) queue: QueueLimits,
    pub(super) responses: BTreeMap<u64, Response>,
    /// The highest index of a response, by history.
    pub(super) acknowledged: BTreeMap<u64, u64>,
    /// Term and data of each applied entry, by history and index.
    entries: BTreeMap<(u64, u64), (u64, Bytes)>,
    last_number: u64,
    pub(super) deployment: Deployment,
    pub(super) stats: LifecycleStats,
    /// Set once a disaster may have given hosts any history.
    pub(super) promise: Option<Promise>,
    /// The histories of the hosts that a rescue has fenced.
    pub(super) replaced: BTreeSet<u64>,
    /// A second cluster, if the scenario has one.
    pub(super) bystander: Bystander,
    /// Handshakes with this host take most of an election timeout, and no others are slow.
    pub(super) slow_host: Option<usize>,
    /// The copies of directories that the operator passes with `--from`.
    pub(super) given: Vec<(String, SimDisk)>,
}

impl Site {
    /// A new cluster with the history 0. None of its members runs yet.
    pub(super) fn new(plan: Plan, size: usize, max_delay_ms: u64, trace: Trace) -> Self {
        let mut rng = Rng::new(plan.seed ^ 0xad31);
        let max_requests = *rng.pick(&[4, 1_000, 1_000]);
        let mut site = Self {
            rng,
            trace,
            now_ms: 0,
            commands: 0,
            size,
            hosts: (0..size + SPARE_HOSTS).map(|_| Host::default()).collect(),
            network: Network::new(max_delay_ms),
            routes: BTreeMap::new(),
            cuts: BTreeSet::new(),
            muted: None,
            max_delay_ms,
            queue: QueueLimits::new(max_requests, plan.segment_bytes as usize, 0),
            responses: BTreeMap::new(),
            acknowledged: BTreeMap::new(),
            entries: BTreeMap::new(),
            last_number: 100,
            deployment: Deployment::default(),
            stats: LifecycleStats::default(),
            promise: None,
            bystander: Bystander::default(),
            slow_host: None,
            replaced: BTreeSet::new(),
            given: Vec::new(),
            plan,
        };
        (0..size).for_each(|index| site.install_initial(index, 0));
        (size..size + SPARE_HOSTS).for_each(|index| site.hosts[index].node.starts_ms = NEVER);
        site
    }

    pub(super) fn end(mut self) -> LifecycleStats {
        self.wait("P10: rest", |site| {
            let mut members = site.hosts.iter().flat_map(|host| &host.node.member);
            members.all(|member| member.unfinished().is_none())
        });
        self.stats.tally.ms = self.now_ms;
        self.stats
    }

    pub(super) fn note(&mut self, what: Arguments<'_>) {
        let now_ms = self.now_ms;
        self.trace.note(format_args!("{now_ms}: {what}"));
    }

    pub(super) fn count(&mut self, decision: &'static str) {
        *self.stats.decisions.entry(decision).or_default() += 1;
    }

    /// A number that was not returned before: for histories, members, connections and writes.
    pub(super) fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// The members that the flags name, as in the first state of a new or restored cluster.
    pub(super) fn initial_members(&self) -> Vec<MemberInfo> {
        let member = |id| MemberInfo { name: String::new(), ..first_member(id) };
        (1..=self.size as u64).map(member).collect()
    }

    pub(super) fn initial_cluster_id(&self) -> u64 {
        cluster_id(&(1..=self.size as u64).collect::<Vec<_>>())
    }

    /// A directory that has only an identity.
    pub(super) fn create_directory(&mut self, cluster: u64, member: u64) -> SimDisk {
        let (disk, segment_bytes) = (SimDisk::new(), self.plan.segment_bytes);
        let random = u128::from(self.rng.next()).to_be_bytes();
        let created =
            Identity::create(&disk, Config::fixed(segment_bytes), random, cluster, member);
        created.expect("an empty disk");
        disk
    }

    /// Gives a host an empty directory and the flags of an initial member.
    pub(super) fn install_initial(&mut self, index: usize, history: u64) {
        let disk = self.create_directory(self.initial_cluster_id(), index as u64 + 1);
        self.install(index, disk, history);
        let members = self.initial_members();
        self.hosts[index].initial_peers = peers_of(index as u64 + 1, &members);
        self.hosts[index].node.bootstrap.members = members;
    }

    /// Replaces the directory of a host. It starts soon.
    pub(super) fn install(&mut self, index: usize, disk: SimDisk, history: u64) {
        let starts_ms = self.now_ms + self.rng.below(600);
        let mut node = SimNode::new(Bootstrap::default(), self.plan.clone(), starts_ms);
        (node.disk, node.life) = (disk, self.hosts[index].node.life);
        self.hosts[index] = Host { node, history, ..Host::default() };
        self.note(format_args!("host {index} gets a directory of history {history}"));
    }

    /// Kills the process of a host, if it has one, and sets the time of the next start.
    pub(super) fn kill(&mut self, index: usize, starts_ms: u64) {
        let crash = Crash::draw(&mut self.rng, self.plan.sector_bytes);
        let linked: Vec<usize> = self.linked_hosts(index).collect();
        let host = &mut self.hosts[index];
        host.node.end(crash, starts_ms);
        host.startup = None;
        host.obstacle = None;
        host.restarts_ms = None;
        host.asks = None;
        host.witnesses.clear();
        if let Some(server) = &mut host.server {
            server.joiner = None;
            server.exchange = Exchange::None;
        }
        if let Some(process) = host.process.take() {
            // Its peers see its connections end.
            for peer in linked {
                let handshake = &mut self.hosts[peer].process_mut().handshake;
                handshake.note_alive(process.identity.member, None);
            }
            self.stats.tally.add(Fault::Crash, 1);
            self.note(format_args!("host {index} is down"));
        }
    }

    /// Handles a member that stops by itself. No supervisor restarts it, but a server with `--join`
    /// keeps running.
    pub(super) fn stop(&mut self, index: usize, reason: Arguments<'_>) {
        let host = &self.hosts[index];
        assert!(
            host.fate != Fate::Runs || self.deployment.removed.contains(&host.identity().member),
            "HANDSHAKE-2, ADMISSION-1: host {index} stopped by itself: {reason}"
        );
        if let Some(process) = &host.process
            && process.handshake.is_refused_for_good(host.state().membership())
        {
            // The disk may be full.
            let _ = mark_outdated(&host.node.disk);
        }
        self.note(format_args!("host {index} stops: {reason}"));
        self.notify(index, Event::Expelled);
    }

    /// The host to which a peer URL leads.
    pub(super) fn route(&self, url: &str) -> usize {
        self.routes.get(url).copied().unwrap_or_else(|| address(url))
    }

    pub(super) fn is_awake(&self, index: usize) -> bool {
        self.hosts[index].node.is_awake(self.now_ms)
    }

    /// The host whose member leads the cluster with this history, in the newest term.
    pub(super) fn leader(&self, history: u64) -> Option<usize> {
        let leads = |index: &usize| {
            let host = &self.hosts[*index];
            host.history == history && self.is_awake(*index) && host.member().leads()
        };
        let term = |index: &usize| self.hosts[*index].member().status().term;
        (0..self.hosts.len()).filter(leads).max_by_key(term)
    }

    /// Whether two hosts cannot complete a handshake.
    pub(super) fn is_cut(&self, one: usize, other: usize) -> bool {
        let has_expired = |index: usize| self.hosts[index].has_expired_certificate;
        self.cuts.contains(&(one.min(other), one.max(other)))
            || has_expired(one)
            || has_expired(other)
    }

    pub(super) fn cut(&mut self, one: usize, other: usize) {
        self.cuts.insert((one.min(other), one.max(other)));
    }

    /// # Panics
    /// If `is_reached` stays false.
    pub(super) fn wait(&mut self, goal: &str, is_reached: impl Fn(&Self) -> bool) {
        let deadline_ms = self.now_ms + WAIT_LIMIT_MS;
        while !is_reached(self) {
            // Checks the invariants that promise progress, such as HANDSHAKE-3.
            assert!(self.now_ms < deadline_ms, "{goal}: timed out\n{}", self.describe());
            self.step();
        }
    }

    pub(super) fn run_for(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        self.wait("a pause", |site| site.now_ms >= end_ms);
    }

    /// Runs for a while with writes, partitions, pauses and crashes, then ends these faults.
    pub(super) fn run_with_faults(&mut self) {
        let (end_ms, hosts) = (self.now_ms + self.rng.below(5_000), self.hosts.len() as u64);
        // Initial partitions decide the order in which members meet.
        for _ in 0..self.rng.below(2 * hosts) {
            let (one, other) = (self.rng.below(hosts), self.rng.below(hosts));
            self.cut(one as usize, other as usize);
        }
        while self.now_ms < end_ms {
            let (one, other) = (self.rng.below(hosts) as usize, self.rng.below(hosts) as usize);
            self.inject_fault(one, other);
            self.step();
        }
        self.cuts.clear();
    }

    pub(super) fn inject_fault(&mut self, index: usize, other: usize) {
        let later_ms = self.now_ms + self.rng.below(1_500);
        let host = &mut self.hosts[index];
        match self.rng.below(150) {
            0..=2 => {
                self.cut(index, other);
                self.stats.tally.add(Fault::Partition, 1);
            }
            3..=5 => self.cuts.retain(|pair| pair.0 != index && pair.1 != index),
            // A copy must not restart: its number of starts would catch up with the recorded one.
            6 if host.process.is_some() && host.fate == Fate::Runs => self.kill(index, later_ms),
            7 => {
                host.node.paused_ms = later_ms;
                self.stats.tally.add(Fault::Pause, 1);
            }
            8..=19 if host.is_ready() => {
                let put = self.random_put(16);
                self.submit(index, put);
            }
            _ => {}
        }
    }

    /// Advances time, and lets each host act.
    pub(super) fn step(&mut self) {
        self.now_ms += 1 + self.rng.below(30);
        for index in 0..self.hosts.len() {
            if self.hosts[index].restarts_ms.is_some_and(|due_ms| due_ms <= self.now_ms) {
                self.notify(index, Event::Changed);
            }
            self.ask_again(index);
            let host = &self.hosts[index];
            if host.server.is_some() {
                self.run_server(index);
            } else if !host.is_up() && host.node.starts_ms <= self.now_ms {
                self.start(index);
            }
        }
        self.run_network();
        // Each of these may stop a member.
        for act in [Self::run_links, Self::run_clients, Self::run_member] {
            for index in 0..self.hosts.len() {
                if self.is_awake(index) {
                    act(self, index);
                }
            }
        }
    }

    fn run_member(&mut self, index: usize) {
        let (host, mut events) = (&mut self.hosts[index], Vec::new());
        let result = host.node.run_threads(self.now_ms, &mut self.rng, &mut events);
        // The assumption of ADMISSION-1: the next segment is prepared before the current is full.
        host.member_mut().work_on_files();
        if let Some(promise) = &mut self.promise {
            promise.observe(index, host.member(), &events);
        }
        if let Some(disk) = host.member_mut().kept_disks.pop() {
            host.moved.push(disk);
            self.count("keeps its files before a repair");
            self.note(format_args!("host {index} keeps its files"));
        }
        for event in events {
            self.handle(index, event);
        }
        if let Err(reason) = result {
            self.halt(index, &reason);
        }
    }

    fn handle(&mut self, index: usize, event: MemberEvent) {
        let process = self.hosts[index].process_mut();
        match event {
            MemberEvent::Applied { entries, .. } => {
                process.are_links_stale = true;
                entries.iter().for_each(|(entry, _)| self.check_entry(index, entry));
                if self.hosts[index].server.is_some() {
                    self.deployment
                        .removed
                        .extend(self.hosts[index].state().membership().removed());
                }
                let last_index = entries.last().map_or(0, |(entry, _)| entry.index);
                self.respond(
                    index,
                    entries.into_iter().filter_map(|(_, outcome)| outcome),
                    last_index,
                );
            }
            MemberEvent::Installed(_) => {
                process.are_links_stale = true;
                self.fail_proposals(index, |_, _| true);
            }
            MemberEvent::NotDone(counter) => {
                self.fail_proposals(index, |other, _| other == counter);
            }
            MemberEvent::Read(id, _) => drop(process.confirmed_reads.insert(id)),
            MemberEvent::Dials(dial) => self.dial(index, dial),
            MemberEvent::Logs(event) => self.note(format_args!("host {index}: {event:?}")),
            MemberEvent::Proposes(operation) => {
                if let Operation::Alarm { alarm, raise, .. } = &operation {
                    self.note(format_args!("host {index} proposes {alarm:?}: {raise}"));
                }
                self.submit(index, operation);
            }
            MemberEvent::Quarantined if self.hosts[index].node.is_corrupt => {}
            MemberEvent::Diverged { .. } | MemberEvent::Quarantined
                if self.promise.as_ref().is_none_or(|promise| !promise.may_fork) =>
            {
                panic!("HANDSHAKE-1: host {index} reports {event:?}")
            }
            _ => {}
        }
    }

    /// P1: the members of one history apply the same entry at each index.
    fn check_entry(&mut self, index: usize, entry: &Committed) {
        let host = &self.hosts[index];
        if self.promise.is_some() {
            return;
        }
        let content = (entry.term, entry.data.clone());
        let slot = self.entries.entry((host.history, entry.index));
        let first = slot.or_insert_with(|| content.clone());
        assert!(*first == content, "P1: host {index} has another entry {}", entry.index);
    }

    pub(super) fn describe(&self) -> String {
        let lines = self.hosts.iter().enumerate().map(|(index, host)| {
            let (history, fate, is_ready) = (host.history, host.fate, host.is_ready());
            let member = host.node.member.as_ref();
            let state = member.map(|member| {
                let alarms = member.state_machine.store().alarms();
                (member.id, member.status(), member.is_low_on_space(), alarms, member.unfinished())
            });
            let server = host.server.as_ref();
            let server = server.map(|server| (&server.name, server.joiner.as_ref().map(Joiner::status)));
            format!("host {index}: history {history}, {fate:?}, ready {is_ready}, {state:?} {server:?} {:?}\n", host.obstacle)
        });
        lines.collect()
    }
}

/// The ids and URLs of the `members` other than `local_id`.
pub(super) fn peers_of(local_id: u64, members: &[MemberInfo]) -> PeerUrls {
    let others = members.iter().filter(|member| member.id != local_id);
    others.map(|peer| (peer.id, peer.peer_urls.clone())).collect()
}
