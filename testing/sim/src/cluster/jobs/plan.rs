//! Parameters of a run. Consecutive seeds try each interruption at each step of each job.

use quorate_migrate::{Request, Side};
use quorate_proto::inspect::change_job_request::Action;

use crate::cluster::ClusterPlan;
use crate::rng::Rng;

/// Number of steps of all jobs. The first seeds kill the worker at each of them.
pub const JOB_STEPS: u64 = 2 * COPY_STEPS.len() as u64 + MOVE_STEPS.len() as u64;
/// Number of combinations of a step and an interruption. Only later seeds have other faults, too.
pub const JOB_CASES: u64 = JOB_STEPS * INTERRUPTIONS.len() as u64;

const COPY_STEPS: [Step; 8] = [
    Step::Start,
    Step::Begin,
    Step::Users,
    Step::Keys,
    Step::Leases,
    Step::Compare,
    Step::Nodes,
    Step::Commit,
];

const MOVE_STEPS: [Step; 13] = [
    Step::Start,
    Step::Begin,
    Step::Users,
    Step::Keys,
    Step::Leases,
    Step::Hold,
    Step::LastLeases,
    Step::Compare,
    Step::Nodes,
    Step::Prepare,
    Step::Commit,
    Step::Serve,
    Step::Acknowledge,
];

const INTERRUPTIONS: [Interruption; 8] = [
    Interruption::Kill,
    Interruption::KillWithLateRequest,
    Interruption::Pause,
    Interruption::Rival,
    Interruption::Cancel,
    Interruption::Signal,
    Interruption::LateRequest,
    Interruption::Crash,
];

/// What the operator wants.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Goal {
    Restore,
    RestoreDeleted,
    Clone,
    Move,
}

/// A step of a worker, which begins with a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Step {
    Start,
    Begin,
    Users,
    Keys,
    Leases,
    Hold,
    /// While the source is held.
    LastLeases,
    Compare,
    Nodes,
    Prepare,
    Commit,
    Serve,
    Acknowledge,
}

/// What happens when the worker sends the first request of a step.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Interruption {
    /// The worker is killed, and the request takes effect.
    Kill,
    /// The same, but the request may arrive after the deadline, or during the next command.
    KillWithLateRequest,
    /// The worker is paused for longer than the deadline, before the request leaves.
    Pause,
    /// The worker is paused for a moment, and a second command starts.
    Rival,
    /// The operator cancels all running jobs.
    Cancel,
    /// The worker gets SIGINT.
    Signal,
    /// The request times out, and takes effect later.
    LateRequest,
    /// The leader, or every member, crashes while the request is in flight.
    Crash,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct JobPlan {
    pub(super) goal: Goal,
    pub(super) step: Step,
    pub(super) interruption: Interruption,
    /// Whether members, networks, requests and workers also fail at random.
    pub(super) has_random_faults: bool,
    /// Whether clients use the v2 API, too.
    pub(super) has_v2: bool,
    /// Whether the operator changes the tenant's settings, and may suspend it.
    pub(super) changes_settings: bool,
    /// Average time between two requests of clients to a cluster, in milliseconds.
    pub(super) request_interval_ms: u64,
}

impl JobPlan {
    pub(super) fn draw(seed: u64, rng: &mut Rng) -> Self {
        let creation = *rng.pick(&[Goal::Clone, Goal::RestoreDeleted]);
        let copies = [Goal::Restore, creation].map(|goal| COPY_STEPS.map(|step| (goal, step)));
        let moves = MOVE_STEPS.map(|step| (Goal::Move, step));
        let steps = [copies.as_flattened(), &moves].concat();
        let (goal, step) = steps[(seed % JOB_STEPS) as usize];
        Self {
            goal,
            step,
            interruption: INTERRUPTIONS[(seed % JOB_CASES / JOB_STEPS) as usize],
            has_random_faults: seed >= JOB_CASES && !rng.one_in(4),
            has_v2: rng.one_in(4) || step == Step::Nodes,
            changes_settings: rng.one_in(3),
            request_interval_ms: *rng.pick(&[40, 150, 600]),
        }
    }

    /// The plan of one of the clusters, without their own clients.
    pub(super) fn draw_cluster(self, rng: &mut Rng) -> ClusterPlan {
        let mut plan = ClusterPlan::draw(rng.next() >> 24).quiet();
        (plan.sizes.has_extremes, plan.sizes.longest_value) = (false, 200);
        ClusterPlan {
            members: *rng.pick(&[3, 3, 1]),
            longest_delay_ms: 2,
            calm: *rng.pick(&[150, 500]) * u64::from(self.has_random_faults),
            clients: 0,
            ..plan
        }
    }
}

impl Step {
    /// The step to which a request belongs; `None` for renewals, most reads, and a cleanup.
    pub(super) fn of(request: &Request, side: Side, has_held: bool) -> Option<Self> {
        Some(match request {
            Request::ChangeJob(change) => match change.action() {
                Action::Start if side == Side::Source => Self::Hold,
                Action::Start => Self::Start,
                Action::Prepare => Self::Prepare,
                Action::Commit => Self::Commit,
                Action::Serve => Self::Serve,
                Action::Acknowledge => Self::Acknowledge,
                Action::Renew | Action::Cancel | Action::Abort => return None,
            },
            Request::Begin(_) => Self::Begin,
            Request::SetUsers(_) => Self::Users,
            Request::Write(_) => Self::Keys,
            Request::SetLeases(_) if has_held => Self::LastLeases,
            Request::SetLeases(_) => Self::Leases,
            Request::HashKv(_) => Self::Compare,
            Request::WriteV2(_) => Self::Nodes,
            _ => return None,
        })
    }
}
