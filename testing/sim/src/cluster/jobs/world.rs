//! The clusters, their clients, and the calls and processes of the workers.

use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::rc::Rc;

use quorate_migrate::{Request, Side};
use quorate_proto::inspect::ChangeJobRequest;
use quorate_proto::inspect::change_job_request::Action;
use quorate_store::job::{JobId, TTL_MS};
use quorate_store::tenant::{Change, Limit};
use quorate_store::{Operation, Requester, StoreId, auth};

use super::calls::PendingCall;
use super::checks::{CLONE, Checker, Content, TENANT};
use super::plan::{Goal, Interruption, JobPlan, Step};
use crate::cluster::Cluster;
use crate::rng::Rng;
use crate::tally::{Fault, Tally};
use crate::trace::Trace;
use crate::worker::client::{Call, Header, ResponseSlot};
use crate::workload;

/// Time by which a job without renewals has expired, in milliseconds: its TTL, an election, and the
/// 5 s that a new leader waits.
pub(super) const EXPIRY_MS: u64 = TTL_MS + 9_000;
/// Time that each step skips while no worker runs, in milliseconds. It makes the runs cheap.
const IDLE_STEP_MS: u64 = 35;

/// What has happened in a run.
#[derive(Clone, Debug, Default)]
pub struct JobStats {
    /// Time, operations and faults.
    pub tally: Tally,
    /// The notable events, such as `MoveOut has expired`.
    pub events: BTreeSet<String>,
}

/// The process of a worker.
#[derive(Default)]
pub(super) struct Process {
    /// The cluster that it fills. The source is cluster 0.
    pub(super) target: usize,
    /// The content of the snapshot that it restores or clones.
    pub(super) snapshot: Option<Content>,
    /// The random numbers that it has drawn.
    pub(super) job_ids: Vec<JobId>,
    /// The step at which the plan interrupts it, until then.
    pub(super) fatal_step: Option<Step>,
    pub(super) has_held: bool,
    pub(super) has_ended: bool,
    pub(super) is_signalled: bool,
    pub(super) paused_until_ms: u64,
}

/// What the sender of a call waits for.
pub(super) struct Delivery {
    pub(super) slot: ResponseSlot,
    /// When its connection breaks.
    pub(super) breaks_ms: u64,
}

pub(super) struct World {
    pub(super) plan: JobPlan,
    pub(super) rng: Rng,
    pub(super) clusters: Vec<Cluster>,
    pub(super) processes: Vec<Process>,
    pub(super) checker: Checker,
    pub(super) stats: JobStats,
    /// Whether random faults are injected now.
    pub(super) has_faults: bool,
    /// The plan's rival is due.
    pub(super) needs_rival: bool,
    /// With their clusters.
    pub(super) calls: Vec<(usize, PendingCall)>,
    /// When the plan's crash is due, and in which cluster.
    crash: Option<(u64, usize)>,
    trace: Trace,
}

impl World {
    /// A world with one cluster.
    pub(super) fn new(seed: u64, trace: Trace) -> Self {
        let mut rng = Rng::new(seed);
        let plan = JobPlan::draw(seed, &mut rng);
        let mut world = Self {
            clusters: vec![Cluster::new(plan.draw_cluster(&mut rng), trace.clone())],
            plan,
            rng,
            processes: Vec::new(),
            checker: Checker::default(),
            stats: JobStats::default(),
            has_faults: false,
            needs_rival: false,
            calls: Vec::new(),
            crash: None,
            trace,
        };
        world.note(format_args!("{plan:?}"));
        world
    }

    /// Starts another cluster, and returns its number.
    pub(super) fn add_cluster(&mut self) -> usize {
        let mut cluster = Cluster::new(self.plan.draw_cluster(&mut self.rng), self.trace.clone());
        cluster.now_ms = self.now_ms();
        self.clusters.push(cluster);
        self.clusters.len() - 1
    }

    /// Each cluster has its own clock. They differ by at most one step.
    pub(super) fn now_ms(&self) -> u64 {
        let clocks = self.clusters.iter().map(|cluster| cluster.now_ms);
        clocks.min().expect("there is a cluster")
    }

    pub(super) fn note(&mut self, text: Arguments<'_>) {
        let now_ms = self.now_ms();
        self.trace.note(format_args!("{now_ms}: {text}"));
    }

    pub(super) fn count(&mut self, event: &str) {
        self.stats.events.insert(event.to_owned());
    }

    /// Draws a number for a worker, which may become the id of its job.
    pub(super) fn draw_id(&mut self, worker: usize) -> u64 {
        let (id, process) = (self.rng.next(), &mut self.processes[worker]);
        process.job_ids.push(JobId(id));
        if let Some(content) = process.snapshot.clone() {
            self.checker.snapshots.insert(JobId(id), content);
        }
        id
    }

    pub(super) fn is_awake(&self, worker: usize) -> bool {
        let process = &self.processes[worker];
        !process.has_ended && process.paused_until_ms <= self.now_ms()
    }

    /// Lets the cluster that is furthest behind take one step.
    pub(super) fn step(&mut self) {
        let now_ms = self.now_ms();
        let mut clusters = self.clusters.iter();
        let site = clusters.position(|cluster| cluster.now_ms == now_ms);
        let site = site.expect("one has the earliest clock");
        let is_busy = (0..self.processes.len()).any(|worker| self.is_awake(worker));
        if let Some((_, site)) = self.crash.take_if(|(at_ms, _)| *at_ms <= now_ms) {
            self.crash_members(site);
        }
        let cluster = &mut self.clusters[site];
        let last_index = cluster.ledger.last_index();
        if self.has_faults {
            cluster.inject_faults();
        }
        if !is_busy && !self.processes.is_empty() {
            cluster.now_ms += IDLE_STEP_MS;
        }
        cluster.publish();
        cluster.advance();
        (self.calls).retain_mut(|(to, call)| *to != site || !call.advance(cluster));
        if cluster.ledger.last_index() > last_index {
            self.check();
        }
        // A step takes 6 ms, unless it is idle.
        if self.rng.one_in(self.plan.request_interval_ms / 6) {
            self.send_client_request(site);
        }
    }

    fn check(&mut self) {
        match self.plan.goal {
            Goal::Restore | Goal::RestoreDeleted => {
                self.checker.check_copy(&self.clusters[0], TENANT.0);
            }
            Goal::Clone => self.checker.check_copy(&self.clusters[0], CLONE.0),
            Goal::Move => self.checker.check_move(&self.clusters),
        }
    }

    /// Clients do not know the phase: they write wherever a member has a tenant of their name.
    pub(super) fn send_client_request(&mut self, site: usize) {
        let cluster = &mut self.clusters[site];
        let (awake, (tenant, name)) = (cluster.awake(), *self.rng.pick(&[TENANT, TENANT, CLONE]));
        if awake.is_empty() {
            return;
        }
        let id = *self.rng.pick(&awake);
        let Some(store) = cluster.running(id).state_machine.state().find_by_name(name) else {
            return;
        };
        let model = &cluster.ledger.model;
        let model = model.get(store).unwrap_or(model);
        let mut operation = workload::request(&mut self.rng, model, &cluster.plan.sizes);
        match (self.rng.below(16), &mut operation) {
            (0, _) => return cluster.change_users(id, store),
            (1, _) if self.plan.changes_settings => {
                // A suspension cancels a hold, so it is a fault once a worker has started.
                let may_suspend = self.has_faults || self.processes.is_empty();
                let change = Operation::Tenant(Change::Set {
                    id: tenant,
                    is_open: Some(self.rng.one_in(2)),
                    is_suspended: may_suspend.then(|| self.rng.one_in(2)),
                    limits: vec![(Limit::Keys, 1_000 + self.rng.below(10))],
                });
                cluster.propose_as(&Requester::Member, id, StoreId::DEFAULT, &change);
                return;
            }
            // These take no revision, so only a comparison shows that a copy lacks them.
            (2, _) => {
                let name = format!("role{}", self.rng.below(100));
                operation = Operation::Auth(auth::Change::AddRole { name });
            }
            (3, _) => {
                let id = 10 + self.rng.below(100).cast_signed();
                operation = Operation::LeaseGrant { id, ttl_s: 600 };
            }
            (_, Operation::Alarm { .. }) => return,
            (_, Operation::Tree(_)) if !self.plan.has_v2 => return,
            // A copy must sometimes catch up before the next compaction.
            (7.., Operation::Compact { .. }) => return,
            // Most leases must outlast a job.
            (7.., Operation::LeaseGrant { ttl_s, .. }) => *ttl_s *= 100,
            _ => {}
        }
        cluster.propose_for(id, store, &operation);
    }

    /// Sends the call of a worker, and injects the faults that hit it.
    pub(super) fn send(
        &mut self,
        worker: usize,
        side: Side,
        header: Header,
        call: Call,
    ) -> Delivery {
        self.note(format_args!("worker {worker} to {side:?} {header:?}: {call:?}"));
        let (now_ms, process) = (self.now_ms(), &mut self.processes[worker]);
        let site = process.site(side);
        let step = match &call {
            Call::Grpc(request) => Step::of(request, side, process.has_held),
            Call::Snapshot => (side == Side::Target).then_some(Step::Compare),
            Call::Http(_) => unreachable!("a job uses only gRPC"),
            Call::Renew(_) => unreachable!("a job renews no leases"),
        };
        process.has_held |= step == Some(Step::Hold);
        let is_lost = process.has_ended;
        let interruption = if process.fatal_step.take_if(|at| step == Some(*at)).is_some() {
            Some(self.plan.interruption)
        } else {
            self.draw_interruption(step.is_some())
        };
        let (mut delay_ms, mut breaks_ms) = (0, u64::MAX);
        if let Some(interruption) = interruption {
            delay_ms = self.interrupt(worker, site, interruption);
        }
        if interruption == Some(Interruption::LateRequest) {
            breaks_ms = now_ms;
        }
        // Late requests do most harm between the comparison and the end of the copy.
        if matches!(step, Some(Step::Prepare | Step::Commit)) && self.rng.one_in(2) {
            delay_ms += self.deliver_late_requests(site);
        }
        let leaves_ms = self.processes[worker].paused_until_ms.max(now_ms);
        let call = PendingCall::new(header, call, leaves_ms + delay_ms);
        let slot = call.slot.clone();
        if !is_lost {
            self.calls.push((site, call));
        }
        Delivery { slot, breaks_ms }
    }

    /// Lets the requests arrive whose senders have given up. Returns the time that they need.
    fn deliver_late_requests(&mut self, site: usize) -> u64 {
        let (now_ms, mut duration_ms) = (self.now_ms(), 0);
        for (to, call) in &mut self.calls {
            if *to == site && call.arrives_ms > now_ms && Rc::strong_count(&call.slot) == 1 {
                (call.arrives_ms, duration_ms) = (now_ms, 400);
            }
        }
        duration_ms
    }

    /// Random interruptions also hit the steps of rivals, and those of a cleanup.
    fn draw_interruption(&mut self, is_step: bool) -> Option<Interruption> {
        use Interruption::{Cancel, Crash, Kill, LateRequest, Pause, Signal};
        if !self.has_faults || !self.rng.one_in(if is_step { 6 } else { 40 }) {
            return None;
        }
        let rare = *self.rng.pick(&[Kill, Kill, Pause, Cancel, Signal, Crash]);
        Some(if self.rng.one_in(4) { rare } else { LateRequest })
    }

    /// Returns the delay of the request, in milliseconds.
    fn interrupt(&mut self, worker: usize, site: usize, interruption: Interruption) -> u64 {
        self.note(format_args!("worker {worker}: {interruption:?}"));
        let (now_ms, rng) = (self.now_ms(), &mut self.rng);
        let process = &mut self.processes[worker];
        let max_delay_ms = *rng.pick(&[50, 3_000, 10_000, 2 * EXPIRY_MS]);
        let (fault, delay_ms) = match interruption {
            Interruption::Kill => {
                process.has_ended = true;
                (Fault::Crash, 0)
            }
            Interruption::KillWithLateRequest => {
                process.has_ended = true;
                (Fault::Crash, rng.below(max_delay_ms.max(3_000)))
            }
            Interruption::Pause => {
                process.paused_until_ms = now_ms + TTL_MS + 1_000 + rng.below(3_000);
                (Fault::Pause, 0)
            }
            Interruption::Rival => {
                process.paused_until_ms = now_ms + rng.below(max_delay_ms.min(3_000));
                self.needs_rival = true;
                (Fault::Pause, 0)
            }
            Interruption::Cancel => {
                let delay_ms = rng.below(500);
                self.cancel_jobs();
                return delay_ms;
            }
            Interruption::Signal => {
                process.is_signalled = true;
                (Fault::Crash, rng.below(200))
            }
            Interruption::LateRequest => (Fault::Disconnect, rng.below(max_delay_ms)),
            Interruption::Crash => {
                self.crash = Some((now_ms + rng.below(100), site));
                (Fault::Crash, 0)
            }
        };
        self.stats.tally.add(fault, 1);
        delay_ms
    }

    /// `quoratectl job cancel`, for each running job.
    pub(super) fn cancel_jobs(&mut self) {
        for (site, cluster) in self.clusters.iter().enumerate() {
            for job in cluster.unfinished_jobs().filter(|job| job.is_running()) {
                let call = Call::Grpc(Request::ChangeJob(ChangeJobRequest {
                    action: Action::Cancel.into(),
                    id: job.id.0,
                    ..ChangeJobRequest::default()
                }));
                let arrives_ms = cluster.now_ms + self.rng.below(100);
                let call = PendingCall::new(Header::None, call, arrives_ms);
                self.calls.push((site, call));
            }
        }
    }

    fn crash_members(&mut self, site: usize) {
        let cluster = &mut self.clusters[site];
        let leader = cluster.leader().filter(|_| !self.rng.one_in(3));
        for id in leader.map_or_else(|| cluster.awake(), |leader| vec![leader]) {
            cluster.crash(id);
        }
    }
}

impl Process {
    /// The number of the cluster on that side.
    pub(super) fn site(&self, side: Side) -> usize {
        match side {
            Side::Source => 0,
            Side::Target => self.target,
        }
    }
}
