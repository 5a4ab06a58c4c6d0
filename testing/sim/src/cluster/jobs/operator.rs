//! Starts the workers, waits, and repeats their commands.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use clap::Parser as _;
use futures_util::future::LocalBoxFuture;
use quorate_migrate::{CopyLimits, Destination, Migrate, RestoreError, Side, migrate, restore};
use quorate_proto::convert::tenant::describe;
use quorate_proto::inspect::{self, job::Kind};
use quorate_store::command::{Operation, Put};
use quorate_store::job::{JobStep, Outcome};
use quorate_store::tenant::{Change, Phase};
use quorate_store::{StoreId, auth, tree};

use super::calls::CHUNK_VERSIONS;
use super::checks::{CLONE, Checker, Content, TENANT};
use super::plan::{Goal, Interruption, Step};
use super::process::WorkerHost;
use super::world::{EXPIRY_MS, JobStats, Process, World};
use crate::cluster::Cluster;
use crate::compare::is_paused;
use crate::trace::Trace;
use crate::worker::client::Header;
use crate::worker::data::{Reader, SnapshotFile};
use crate::workload;

/// Time in which a command without random faults must end, in milliseconds.
const COMMAND_TIMEOUT_MS: u64 = 60_000;
/// Time for which there are random faults, in milliseconds.
const FAULTS_MS: u64 = 20_000;

type ExitStatus = Result<(), String>;

/// A command of the operator.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Command {
    /// A restore or clone of the snapshot with this number.
    Copy(usize),
    /// These three name the cluster that is the target.
    Follow(usize),
    CutOver(usize),
    Abort(usize),
}

struct Operator {
    world: Rc<RefCell<World>>,
    /// The workers that have not ended, by the numbers of their processes.
    workers: BTreeMap<usize, (Command, LocalBoxFuture<'static, ExitStatus>)>,
    /// That of the last worker that has ended by itself.
    last_exit: Option<ExitStatus>,
    snapshots: Vec<(SnapshotFile, Content)>,
}

/// Runs a restore, a clone or a move, and interrupts it.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn jobs(seed: u64, trace: Trace) -> JobStats {
    let mut operator = Operator {
        world: Rc::new(RefCell::new(World::new(seed, trace))),
        workers: BTreeMap::new(),
        last_exit: None,
        snapshots: Vec::new(),
    };
    operator.create_tenant();
    let goal = operator.world().plan.goal;
    match goal {
        Goal::Restore | Goal::RestoreDeleted | Goal::Clone => operator.copy_tenant(goal),
        Goal::Move => operator.move_tenant(),
    }
    operator.finish()
}

impl Operator {
    fn world(&self) -> RefMut<'_, World> {
        self.world.borrow_mut()
    }

    /// Creates a tenant with something for each step to copy, which its clients never delete.
    fn create_tenant(&mut self) {
        let world = &mut *self.world();
        let cluster = &mut world.clusters[0];
        let (store, name) = (cluster.create_tenant(TENANT.0, &[]), "first".to_owned());
        let put = Put { key: "first".into(), ..workload::simple_put() };
        let op = tree::Op::Set {
            dir: true,
            write: tree::Write { value: put.value.clone(), ttl_s: None, refresh: false },
        };
        cluster.execute_in(store, &Operation::Auth(auth::Change::AddRole { name }));
        cluster.execute_in(store, &Operation::Put(put));
        if world.plan.has_v2 {
            let path = tree::Path::parse("/dir".into()).expect("it is clean");
            cluster.execute_in(store, &Operation::Tree(tree::Request { path, op }));
        }
        world.fill_tenant();
    }

    fn copy_tenant(&mut self, goal: Goal) {
        for _ in 0..2 {
            let snapshot = self.world().clusters[0].save_snapshot();
            self.snapshots.push(snapshot);
            self.world().fill_tenant();
        }
        if goal == Goal::RestoreDeleted {
            let delete = Operation::Tenant(Change::Delete { id: TENANT.0 });
            self.world().clusters[0].execute(&delete);
            self.world().checker = Checker::default();
        }
        self.execute_with_faults(Command::Copy(0));
        self.await_rollback();
        self.world().clusters[0].assert_no_leftovers();
        if goal != Goal::Clone || self.world().clusters[0].view_tenant(CLONE.0).is_none() {
            assert_eq!(self.execute(Command::Copy(1)), Ok(()), "a repeat fails");
        }
    }

    fn move_tenant(&mut self) {
        let target = self.world().add_cluster();
        let mut copy = self.abandon_follower(target);
        self.execute_with_faults(Command::CutOver(target));
        self.await_rollback();
        if self.world().winner().is_none() && self.world().rng.one_in(3) {
            assert_eq!(self.execute(Command::Abort(target)), Ok(()));
            self.world().count("abort");
            copy = None;
        }
        let winner = self.world().winner().unwrap_or(target);
        let exit = self.execute(Command::CutOver(winner));
        assert_eq!(exit, Ok(()), "a repeat fails");
        let cluster_count = self.world().clusters.len();
        for loser in (1..cluster_count).filter(|site| *site != winner) {
            // It still delivers the verdicts for that cluster.
            assert!(self.execute(Command::CutOver(loser)).is_err(), "MOVE-1");
            self.world().cancel_jobs();
            self.await_rollback();
            self.world().count("two targets");
        }
        if let Some(copy) = copy.filter(|_| winner == target) {
            let world = self.world();
            let store = world.clusters[target].view_tenant(TENANT.0);
            let store = store.map(|tenant| tenant.id);
            assert_eq!(store, Some(copy), "a dead follower's copy is discarded");
        }
    }

    /// May run a follower, kill it, and wait for longer than any deadline. Returns its store, if
    /// nothing in this run is a reason to discard it.
    fn abandon_follower(&mut self, target: usize) -> Option<StoreId> {
        let plan = self.world().plan;
        let is_copy_step =
            [Step::Begin, Step::Users, Step::Keys, Step::Leases].contains(&plan.step);
        if is_copy_step || !self.world().rng.one_in(3) {
            return None;
        }
        self.start(Command::Follow(target));
        let copy = |operator: &Self| {
            let world = operator.world();
            let job = world.clusters[target].unfinished_jobs().next()?;
            Some((job.store, job.step))
        };
        self.run_until("a copy", |operator| copy(operator).is_some());
        let follow_ms = self.world().rng.below(2_000);
        self.run_for(follow_ms);
        self.kill_followers();
        let before = copy(self);
        let pause_ms = *self.world().rng.pick(&[0, 500, EXPIRY_MS]);
        self.run_for(pause_ms);
        assert_eq!(copy(self), before, "a dead follower's copy is discarded");
        self.world().count("dead follower");
        let is_cancelled = plan.has_random_faults
            || [Interruption::Cancel, Interruption::Rival].contains(&plan.interruption);
        let (store, _) = before.filter(|_| !plan.has_v2 && !is_cancelled)?;
        Some(store)
    }

    /// Runs a command with the plan's interruption and random faults, and perhaps a rival. It may
    /// be repeated at once, while its job and its requests are still there.
    fn execute_with_faults(&mut self, command: Command) {
        let (worker, plan) = (self.start(command), self.world().plan);
        self.world().processes[worker].fatal_step = Some(plan.step);
        self.world().has_faults = plan.has_random_faults;
        let end_ms = self.world().now_ms() + FAULTS_MS;
        for is_repeat in [false, true] {
            if is_repeat && self.world().rng.one_in(2) && self.is_possible(command) {
                self.start(command);
            }
            self.run_until("the end of the faults", |operator| {
                operator.have_ended() || operator.world().now_ms() >= end_ms
            });
        }
        self.world().has_faults = false;
        (self.world().clusters.iter_mut()).for_each(Cluster::end_faults);
        self.run_until("the end of the commands", Self::have_ended);
        self.kill_followers();
        let missed_step = self.world().processes[worker].fatal_step;
        assert!(
            missed_step.is_none() || plan.has_random_faults,
            "the worker has no step {missed_step:?}"
        );
    }

    /// `quoratectl` does not start a clone whose name exists.
    fn is_possible(&self, command: Command) -> bool {
        let has_clone = self.world().clusters[0].view_tenant(CLONE.0).is_some();
        !matches!(command, Command::Copy(_)) || !has_clone
    }

    /// Runs a command without faults.
    fn execute(&mut self, command: Command) -> ExitStatus {
        self.start(command);
        self.run_until("the end of a command", Self::have_ended);
        self.last_exit.take().expect("nobody kills it")
    }

    /// Leaves the clusters alone. They must end all jobs that have a deadline, and release a hold.
    fn await_rollback(&mut self) {
        self.run_until("the last late request", |operator| {
            let world = operator.world();
            world.calls.is_empty() && world.clusters.iter().all(Cluster::is_caught_up)
        });
        let end_ms = self.world().now_ms() + EXPIRY_MS;
        self.run_until("a rollback", |operator| {
            let world = operator.world();
            let mut jobs = world.clusters.iter().flat_map(Cluster::unfinished_jobs);
            let job = jobs.find(|job| job.deadline.is_some());
            let is_late = job.is_some() && world.now_ms() >= end_ms;
            assert!(!is_late, "P10: {job:?} does not expire");
            job.is_none()
        });
        let world = self.world();
        let phase = world.clusters[0].view_tenant(TENANT.0);
        let phase = phase.map(|tenant| tenant.settings.phase);
        let is_served = match world.plan.goal {
            Goal::RestoreDeleted => matches!(phase, None | Some(Phase::Serving)),
            Goal::Restore | Goal::Clone => phase == Some(Phase::Serving),
            Goal::Move => matches!(phase, Some(Phase::Serving | Phase::Moved(_))),
        };
        assert!(is_served, "P10: the tenant stays {phase:?}");
    }

    /// Returns the number of the new process.
    fn start(&mut self, command: Command) -> usize {
        let world = &mut *self.world.borrow_mut();
        let worker = world.processes.len();
        world.note(format_args!("worker {worker} starts: {command:?}"));
        let host = WorkerHost { world: self.world.clone(), worker };
        let limits = CopyLimits {
            // Clients write that much while the worker checks whether it has caught up.
            max_behind: 30,
            // A batch must fit a simulated segment.
            ..CopyLimits::divided_by(*world.rng.pick(&[50, 200, 1_000]))
        };
        let mut process = Process::default();
        let (target, flag) = match command {
            Command::Follow(target) => (target, ""),
            Command::CutOver(target) => (target, "--cut-over"),
            Command::Abort(target) => (target, "--abort"),
            Command::Copy(_) => (0, ""),
        };
        process.target = target;
        let shutdown = Box::pin(host.clone().signal());
        let future: LocalBoxFuture<_> = if let Command::Copy(number) = command {
            let (file, content) = self.snapshots[number].clone();
            let destination = world.destination();
            process.snapshot = Some(content);
            Box::pin(async move {
                let (cluster, snapshot) =
                    (host.connection(Side::Target, Header::None), file.open(CHUNK_VERSIONS));
                let (world, host) = (host.world.clone(), Rc::new(host));
                let result =
                    restore(host, limits, &cluster, &snapshot, &destination, shutdown).await;
                if let Err(RestoreError::RolledBack(_)) = result {
                    world.borrow_mut().forbid_commit(worker);
                }
                result.map(drop).map_err(|error| error.to_string())
            })
        } else {
            let line = format!("migrate --from=a --to=b --from-tenant={} {flag}", TENANT.1);
            let arguments = Migrate::parse_from(line.split_whitespace());
            migrate(arguments, limits, Rc::new(host), shutdown)
        };
        world.processes.push(process);
        self.workers.insert(worker, (command, future));
        worker
    }

    fn start_rival(&mut self) {
        let command = {
            let world = &mut *self.world();
            match (world.plan.goal, world.rng.below(5)) {
                (Goal::Restore | Goal::RestoreDeleted | Goal::Clone, _) => Command::Copy(1),
                (Goal::Move, 0) => Command::Follow(1),
                (Goal::Move, 1) => Command::Abort(1),
                (Goal::Move, 2) => Command::CutOver(world.add_cluster()),
                (Goal::Move, _) => Command::CutOver(1),
            }
        };
        self.start(command);
    }

    /// Whether all commands have ended that end by themselves.
    fn have_ended(&self) -> bool {
        let mut commands = self.workers.values();
        commands.all(|(command, _)| matches!(command, Command::Follow(_)))
    }

    fn kill_followers(&mut self) {
        for worker in std::mem::take(&mut self.workers).into_keys() {
            self.world().processes[worker].has_ended = true;
        }
    }

    fn run_for(&mut self, ms: u64) {
        let end_ms = self.world().now_ms() + ms;
        self.run_until("later", |operator| operator.world().now_ms() >= end_ms);
    }

    fn run_until(&mut self, event: &str, has_come: impl Fn(&Self) -> bool) {
        let end_ms = self.world().now_ms() + COMMAND_TIMEOUT_MS;
        while !has_come(self) {
            assert!(self.world().now_ms() < end_ms, "P10: {event} does not come");
            self.world().step();
            for worker in self.workers.keys().copied().collect::<Vec<_>>() {
                self.poll(worker);
            }
            if std::mem::take(&mut self.world().needs_rival) {
                self.start_rival();
            }
        }
    }

    fn poll(&mut self, worker: usize) {
        if !self.world().is_awake(worker) {
            return;
        }
        let (command, future) = self.workers.get_mut(&worker).expect("it has not ended");
        let (command, context) = (*command, &mut Context::from_waker(Waker::noop()));
        if let Poll::Ready(exit) = future.as_mut().poll(context) {
            self.world().record_exit(worker, command, &exit);
            self.last_exit = Some(exit);
        }
        if self.world().processes[worker].has_ended {
            self.workers.remove(&worker);
        }
    }

    /// Checks that nothing is left, and that all members have the state of the model.
    fn finish(mut self) -> JobStats {
        self.await_rollback();
        let world = &mut *self.world();
        let mut stats = std::mem::take(&mut world.stats);
        for mut cluster in world.clusters.drain(..) {
            cluster.assert_no_leftovers();
            let outcomes = cluster.ledger.state().jobs();
            (stats.events).extend(outcomes.map(|job| format!("{:?} {}", job.plan.kind, job.step)));
            cluster.compare_members();
            stats.tally += cluster.end().1.tally;
        }
        stats
    }
}

impl World {
    /// Lets clients give the tenant a history.
    fn fill_tenant(&mut self) {
        for _ in 0..self.rng.below(40) {
            self.send_client_request(0);
            self.step();
        }
    }

    /// What `quoratectl` would pass to its worker now.
    fn destination(&mut self) -> Destination {
        let state = self.clusters[0].ledger.state();
        let (kind, (id, name)) = match self.plan.goal {
            Goal::Clone => (Kind::Clone, CLONE),
            Goal::Restore | Goal::RestoreDeleted | Goal::Move => (Kind::Restore, TENANT),
        };
        let store = state.find_by_id(id).filter(|_| kind == Kind::Restore);
        let existing = store.and_then(|store| describe(state, state.get(store)?));
        Destination {
            kind,
            tenant: existing.unwrap_or_else(|| inspect::Tenant {
                id,
                name: name.to_owned(),
                ..inspect::Tenant::default()
            }),
            bump_revision: *self.rng.pick(&[0, 1_000_000]),
            requires_keys: false,
            command: String::new(),
        }
    }

    /// The cluster to which the source has moved the tenant.
    fn winner(&self) -> Option<usize> {
        let Phase::Moved(job) = self.clusters[0].view_tenant(TENANT.0)?.settings.phase else {
            return None;
        };
        let has_job = |site: &usize| self.clusters[*site].ledger.state().job(job).is_some();
        (1..self.clusters.len()).find(has_job)
    }

    /// RESTORE-1: a worker has reported that nothing was changed. That must stay true.
    fn forbid_commit(&mut self, worker: usize) {
        assert!(!self.has_committed(worker), "RESTORE-1: it has changed the tenant");
        for id in &self.processes[worker].job_ids {
            self.checker.snapshots.remove(id);
        }
    }

    fn has_committed(&self, worker: usize) -> bool {
        let state = self.clusters[0].ledger.state();
        let mut jobs = (self.processes[worker].job_ids.iter()).filter_map(|id| state.job(*id));
        jobs.any(|job| job.step == JobStep::Finished(Outcome::Done))
    }

    /// A command that reports a success must have had one.
    fn record_exit(&mut self, worker: usize, command: Command, exit: &ExitStatus) {
        self.note(format_args!("worker {worker} ends: {exit:?}"));
        self.processes[worker].has_ended = true;
        let has_succeeded = match command {
            Command::Copy(_) => self.has_committed(worker),
            Command::CutOver(target) => self.clusters[target].view_tenant(TENANT.0).is_some(),
            Command::Follow(_) | Command::Abort(_) => true,
        };
        assert!(has_succeeded || exit.is_err(), "{command:?} has done nothing");
    }
}

impl Cluster {
    /// Whether there is a leader, and it has applied all of its log.
    fn is_caught_up(&self) -> bool {
        let leader = self.leader().and_then(|id| self.member(id));
        leader.is_some_and(|leader| {
            let (state, last_index) = (&leader.state_machine, self.ledger.last_index());
            state.applied().0 == last_index && !is_paused(state.state())
        })
    }

    fn save_snapshot(&mut self) -> (SnapshotFile, Content) {
        self.wait("an idle leader", Self::is_caught_up);
        let leader = self.leader().and_then(|id| self.member(id));
        let (leader, tenant) = leader.zip(self.view_tenant(TENANT.0)).expect("both exist");
        let (state, values) = (&leader.state_machine, &leader.values);
        let store = state.state().get(tenant.id).expect("it has applied all");
        let file = Reader { store, values }.snapshot(state.time());
        (file.expect("its disk works"), tenant.content())
    }
}
