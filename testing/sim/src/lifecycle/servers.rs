//! Servers with `--join`: the sockets and files of `daemon::join`. `member::join` decides.

use quorate_log::Identity;
use quorate_member::join::{
    self, Agreement, Application, ApplicationStep, Backup, BackupPolicy, Directory, JoinSettings,
    JoinStep, Joiner, Probe, Responder, RestorePoint, ServerStatus, Verdict,
};
use quorate_member::startup::{Event, Obstacle, Plan};
use quorate_member::{Monotonic, has_no_state, write_genesis};

use super::host::{Endpoint, Exchange, Fate, NEVER, Response, Server, StatusRequest, url};
use super::site::{Site, peers_of};
use crate::disk::SimDisk;

/// The longest `--join`.
pub(super) const SEATS: usize = 5;
/// The time after which a round or an application ends, in milliseconds.
const ROUND_MS: u64 = 1_000;
const APPLICATION_MS: u64 = 4_000;
/// How long a backup must be unchanged before it is restored, in milliseconds.
const QUIET_MS: u64 = 4_000;

impl Site {
    pub(super) fn server(&mut self, index: usize) -> &mut Server {
        self.hosts[index].server.as_mut().expect("it has --join")
    }

    fn server_of(&self, index: usize) -> Option<&Server> {
        self.hosts[index].server.as_ref()
    }

    fn joiner(&mut self, index: usize) -> &mut Joiner {
        self.server(index).joiner.as_mut().expect("it is not a member")
    }

    /// Lets a server start, stop, or continue its exchange with the others.
    pub(super) fn run_server(&mut self, index: usize) {
        let (host, now_ms) = (&self.hosts[index], self.now_ms);
        if !host.is_up() {
            if host.node.starts_ms <= now_ms {
                self.start(index);
            }
            return;
        }
        // A server with another timeline waits for the operator.
        let is_joining = host.server.as_ref().is_some_and(|server| server.joiner.is_some());
        if host.node.paused_ms > now_ms || host.process.is_none() && !is_joining {
            return;
        }
        if host.process.is_some() {
            if host.member().consensus().may_stop() {
                return self.kill(index, NEVER);
            }
            self.check_one_cluster(index);
        }
        let is_due = self.server(index).due_ms <= now_ms;
        match std::mem::take(&mut self.server(index).exchange) {
            Exchange::None if is_due => self.begin_round(index),
            Exchange::None => {}
            Exchange::Round(local_status, requests, probes) => {
                self.advance_round(index, local_status, requests, probes)
            }
            // The response is lost, but the member may still be added.
            Exchange::Reading(..) | Exchange::Proposing(..) if is_due => {}
            exchange => self.advance_application(index, exchange),
        }
    }

    fn check_one_cluster(&mut self, index: usize) {
        let (host, deployment) = (&self.hosts[index], &mut self.deployment);
        if host.member().leads()
            && !deployment.abandoned.contains(&host.history)
            && self.promise.is_none()
        {
            let cluster = *deployment.cluster.get_or_insert(host.history);
            assert!(cluster == host.history, "JOIN-1, P9: host {index} leads a second cluster");
        }
    }

    pub(super) fn begin_joining(&mut self, index: usize, directory: Directory) {
        let deployment = &self.deployment;
        let addresses = if deployment.has_dns_name {
            vec!["all:2380".to_owned()]
        } else {
            (0..SEATS).map(|seat| format!("seat{seat}:2380")).collect()
        };
        let settings = JoinSettings {
            size: self.founders(index) as u32,
            may_start_empty: self.hosts[index].may_create(),
            backup: match (&deployment.backup, deployment.may_restore) {
                (None, _) => BackupPolicy::Unused,
                (Some(_), false) => BackupPolicy::Wait,
                (Some(_), true) => BackupPolicy::RestoreAfter(QUIET_MS),
            },
            // Otherwise no member has to call first, and more faults hit the agreement.
            listen_ms: if deployment.lists_only_founders { 3 * ROUND_MS } else { 0 },
            name: self.server(index).name.clone(),
            peer_urls: vec![self.hosts[index].advertised_url(index)],
            is_replica: self.server(index).is_replica,
            addresses,
            round_ms: ROUND_MS,
        };
        self.note(format_args!("host {index} waits as {}: {directory:?}", settings.name));
        self.server(index).joiner = Some(Joiner::new(settings, directory, self.rng.next()));
    }

    /// The `--cluster-size` of a server.
    pub(super) fn founders(&self, index: usize) -> usize {
        if self.is_bystander(index) { self.bystander.hosts.len() } else { self.deployment.founders }
    }

    pub(super) fn status(&mut self, index: usize, caller: Option<&ServerStatus>) -> ServerStatus {
        if let Some(joiner) = &self.server(index).joiner {
            return joiner.status();
        }
        let name = self.server(index).name.clone();
        let peer_urls = vec![self.hosts[index].advertised_url(index)];
        let (handshake, view) = self.hosts[index].handshake(self.now_ms);
        join::member_status(handshake, view, name, peer_urls, caller)
    }

    /// The entries of `--join`, each with a host to which it resolves.
    fn resolve(&mut self, caller: usize) -> Vec<(Option<usize>, usize)> {
        let hosts = self.hosts.iter().enumerate();
        let hosts =
            hosts.filter(|(index, _)| self.is_bystander(*index) == self.is_bystander(caller));
        let hosts = hosts.filter_map(|(index, host)| {
            Some((host.server.as_ref()?.seat, self.route(&url(index))))
        });
        let mut hosts: Vec<_> = hosts.collect();
        if self.deployment.lists_only_founders {
            hosts.retain(|(seat, _)| *seat < self.deployment.founders);
        }
        if self.deployment.is_dns_faulty {
            hosts.retain(|_| !self.rng.one_in(6));
        }
        if self.deployment.has_dns_name {
            return hosts.into_iter().map(|(_, index)| (Some(0), index)).collect();
        }
        // The name of a seat leads to one of its servers, or to an old address.
        hosts.sort_by_cached_key(|(seat, _)| (*seat, self.rng.next()));
        hosts.dedup_by_key(|(seat, _)| *seat);
        if self.deployment.is_dns_faulty
            && self.rng.one_in(8)
            && let Some(first) = hosts.first_mut()
        {
            first.1 = self.rng.below(self.hosts.len() as u64) as usize;
        }
        hosts.into_iter().map(|(seat, index)| (Some(seat), index)).collect()
    }

    fn begin_round(&mut self, index: usize) {
        let learned = match self.server(index).joiner.as_ref().map(Joiner::learned_urls) {
            Some(urls) => urls,
            None if join::is_searching(self.hosts[index].handshake(self.now_ms).1) => Vec::new(),
            None => return self.server(index).due_ms = self.now_ms + 300,
        };
        let mut targets = self.resolve(index);
        targets.extend(learned.iter().map(|url| (None, self.route(url))));
        let requests = targets.into_iter().map(|(entry, host)| {
            let delay_ms = if self.rng.one_in(12) { ROUND_MS } else { self.max_delay_ms };
            (entry, host, self.now_ms + self.rng.below(delay_ms))
        });
        let requests = requests.collect();
        let (local_status, due_ms) = (self.status(index, None), self.now_ms + ROUND_MS);
        let server = self.server(index);
        (server.exchange, server.due_ms) =
            (Exchange::Round(local_status, requests, Vec::new()), due_ms);
    }

    fn advance_round(
        &mut self,
        index: usize,
        local_status: ServerStatus,
        mut requests: Vec<StatusRequest>,
        mut probes: Vec<Probe>,
    ) {
        let now_ms = self.now_ms;
        let has_arrived = |(_, to, at_ms): &mut (_, usize, u64)| {
            let is_cut = self.is_cut(index, *to);
            *at_ms <= now_ms && !is_cut && self.hosts[*to].node.paused_ms <= now_ms
        };
        for (entry, to, _) in requests.extract_if(.., has_arrived).collect::<Vec<_>>() {
            if self.has_status(to) {
                self.hear(to, &local_status, None);
                let (url, status) = (url(to), self.status(to, Some(&local_status)));
                probes.push(Probe { entry, url, status });
            }
        }
        let server = self.server(index);
        if !requests.is_empty() && now_ms < server.due_ms {
            return server.exchange = Exchange::Round(local_status, requests, probes);
        }
        self.server(index).due_ms = now_ms + 100 + self.rng.below(300);
        if let Some(joiner) = &mut self.server(index).joiner {
            let step = joiner.decide(Monotonic(now_ms), &probes);
            self.perform(index, step);
        } else if probes.iter().any(|probe| self.hear(index, &probe.status, Some(&probe.url))) {
            self.count("learns of its removal from an unknown member");
            self.stop(index, format_args!("an unknown member has removed it"));
        }
    }

    fn has_status(&self, index: usize) -> bool {
        let has_member = self.hosts[index].process.is_some();
        self.server_of(index).is_some_and(|server| has_member || server.joiner.is_some())
    }

    /// Passes the status of another server to this one. Returns whether this one must stop.
    fn hear(&mut self, index: usize, theirs: &ServerStatus, url: Option<&str>) -> bool {
        let now_ms = self.now_ms;
        if let Some(joiner) = &mut self.server(index).joiner {
            joiner.note_caller(Monotonic(now_ms), theirs);
            return false;
        }
        self.hosts[index].process_mut().are_links_stale = true;
        let (handshake, view) = self.hosts[index].handshake(now_ms);
        join::note_status(handshake, view, theirs, url)
    }

    /// The member's side of an application.
    fn advance_application(&mut self, index: usize, exchange: Exchange) {
        let (Exchange::Reading(to, application, number)
        | Exchange::Proposing(to, application, number)) = &exchange
        else {
            unreachable!("the caller handles the others");
        };
        if self.reach(index, to.host) != Some(*to) {
            return;
        }
        let is_done = match &exchange {
            _ if !self.is_awake(to.host) => false,
            Exchange::Reading(..) => self.hosts[to.host].process().confirmed_reads.contains(number),
            _ => match self.responses.remove(number) {
                Some(Response::Applied(outcome)) if outcome.result.is_ok() => true,
                Some(_) => {
                    return self.respond_to(index, application, Verdict::Refused(String::new()));
                }
                None => false,
            },
        };
        if !is_done {
            return self.server(index).exchange = exchange;
        }
        self.consider(index, *to, application, None);
    }

    fn consider(
        &mut self,
        index: usize,
        member: Endpoint,
        application: &Application,
        responder: Option<Responder>,
    ) {
        let (handshake, view) = self.hosts[member.host].handshake(self.now_ms);
        match join::consider(handshake, view, application, responder) {
            // The response is lost.
            ApplicationStep::Respond(_) if self.rng.one_in(8) => {}
            ApplicationStep::Respond(verdict) => self.respond_to(index, application, verdict),
            ApplicationStep::Probe { .. } => {
                let responder = self.probe(member.host, application);
                self.consider(index, member, application, Some(responder));
            }
            ApplicationStep::Propose(operation) => {
                let ticket = self.submit(member.host, *operation);
                self.server(index).exchange =
                    Exchange::Proposing(member, application.clone(), ticket);
            }
        }
    }

    /// Lets the member on the host `from` request the status at an applicant's peer URLs.
    fn probe(&mut self, from: usize, application: &Application) -> Responder {
        let mut responses = Vec::new();
        for url in &application.peer_urls {
            let to = self.route(url);
            let is_paused = self.hosts[to].node.paused_ms > self.now_ms;
            if self.has_status(to) && !self.is_cut(from, to) && !is_paused {
                let bytes = self.status(to, None).encode();
                responses.push(ServerStatus::decode(bytes.into()).expect("a valid status"));
            }
        }
        let responder = Responder::of(application, &responses);
        self.count(match responder {
            Responder::Applicant => "reaches an applicant",
            Responder::Namesake => "reaches an applicant's namesake",
            Responder::Nobody => "does not reach an applicant",
        });
        responder
    }

    fn respond_to(&mut self, index: usize, application: &Application, verdict: Verdict) {
        let verdict = Verdict::decode(verdict.encode().into()).expect("a valid verdict");
        self.server(index).due_ms = self.now_ms + 200;
        let step = self.joiner(index).applied(application, verdict);
        self.perform(index, step);
    }

    fn perform(&mut self, index: usize, step: JoinStep) {
        self.stats.tally.operations += 1;
        self.note(format_args!("host {index}: {step:?}"));
        let (disk, now_ms) = (self.hosts[index].node.disk.clone(), self.now_ms);
        match step {
            JoinStep::Wait(_) => {}
            JoinStep::Survey => {
                let backup = self.deployment.backup.as_ref().map(|(state, writes_ms)| Backup {
                    end: RestorePoint { index: state.applied().0, ..RestorePoint::default() },
                    activity: now_ms.min(*writes_ms) / 1_000,
                });
                let result = if self.rng.one_in(40) { Err(String::new()) } else { Ok(backup) };
                let step = self.joiner(index).surveyed(Monotonic(now_ms), result);
                self.perform(index, step);
            }
            JoinStep::Apply(url, application) => {
                let to: Option<Endpoint> = self.reach(index, self.route(&url));
                if let Some(to) = to {
                    let read = self.hosts[to.host].read();
                    let server = self.server(index);
                    (server.exchange, server.due_ms) =
                        (Exchange::Reading(to, application, read), now_ms + APPLICATION_MS);
                }
            }
            JoinStep::Record(agreement) => {
                self.count(if agreement.is_some() { "agrees" } else { "gives up a forming" });
                let written = agreement
                    .as_ref()
                    .map_or_else(|| Agreement::remove(&disk), |one| one.save(&disk));
                written.expect("an intact disk");
                self.joiner(index).recorded(agreement);
            }
            JoinStep::Create(plan, restore) => self.notify(index, Event::Planned(plan, restore)),
        }
    }

    /// Creates the files of a server with `--join`. Its process may be killed meanwhile.
    pub(super) fn create_member(&mut self, index: usize, plan: &Plan, is_restored: bool) {
        let Plan { cluster_id: cluster, member_id: member, .. } = *plan;
        if plan.joining {
            self.count("joins");
            Agreement::remove(&self.hosts[index].node.disk).expect("an intact disk");
            self.create_identity(index, cluster, member);
            self.hosts[index].initial_peers = peers_of(member, &plan.members);
            return;
        }
        if let Some((state, writes_ms)) = self.deployment.backup.take() {
            let is_allowed = self.deployment.may_restore && self.now_ms > writes_ms;
            assert!(
                is_allowed && is_restored,
                "JOIN-6: host {index} forms a cluster beside a backup"
            );
            self.count("restores");
            self.hosts[index].node.disk =
                self.restore_directory((cluster, member), plan.members.clone(), &state);
            self.deployment.backup = Some((state, writes_ms));
            return;
        }
        let identity = self.create_identity(index, cluster, member);
        if self.deployment.is_dns_faulty && self.rng.one_in(8) {
            return self.kill(index, self.now_ms + 500);
        }
        self.count("founds");
        let disk = self.hosts[index].node.disk.clone();
        write_genesis(disk, identity.directory, plan.first_members()).expect("an intact disk");
    }

    /// Moves the files of another member aside, and creates the identity unless it exists.
    fn create_identity(&mut self, index: usize, cluster: u64, member: u64) -> Identity {
        let disk = self.hosts[index].node.disk.clone();
        let old = Identity::load(&disk);
        if old != Ok(None) {
            let (old, has_state) =
                (old.ok().flatten(), !has_no_state(&disk).expect("a disk with power"));
            if let Some(old) = old
                .clone()
                .filter(|old| (old.cluster, old.member) == (cluster, member) && !has_state)
            {
                self.count("continues with its identity");
                return old;
            }
            let is_successor = matches!(&self.hosts[index].obstacle, Some(Obstacle::Fence(fence)) if fence.successor == cluster);
            assert!(
                old.is_none_or(|old| old.cluster == cluster) || is_successor || !has_state,
                "JOIN-2: host {index} moves the data of another cluster"
            );
            let is_bystander = |at: &usize| self.hosts[*at].history == cluster;
            assert!(
                self.is_bystander(index) || !self.bystander.hosts.iter().any(is_bystander),
                "JOIN-2: host {index} has data, and joins an unrelated cluster"
            );
            self.count("moves its data aside");
            let (host, agreement) = (&mut self.hosts[index], Agreement::load(&disk));
            host.move_aside(SimDisk::new());
            host.fate = if self.promise.is_some() { Fate::MayStop } else { Fate::Runs };
            let agreement = agreement.expect("an intact disk");
            agreement.map(|one| one.save(&host.node.disk)).transpose().expect("an intact disk");
        }
        let (disk, random) =
            (&self.hosts[index].node.disk, u128::from(self.rng.next()).to_be_bytes());
        Identity::create(disk, self.log_config(), random, cluster, member).expect("an intact disk")
    }
}
