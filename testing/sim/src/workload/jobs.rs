//! Commands of the workers of jobs. Most are the next step of a job, and some are any other.

use quorate_model::Model;
use quorate_store::command::{Blob, Operation};
use quorate_store::job::{Action, Job, JobId, JobStep, Kind, Plan, Progress};
use quorate_store::mirror::{self, Batch, Write};
use quorate_store::tenant::{Change, Phase, Tenant};
use quorate_store::{Requester, Revision, StoreId};

use super::tenants::new_tenant;
use crate::rng::Rng;

/// Some of the keys that clients use.
const KEYS: [&str; 3] = ["k0", "k1", "m0"];

/// Returns a random command, with its requester and its store.
pub(crate) fn job_command(rng: &mut Rng, model: &Model) -> (Requester, StoreId, Operation) {
    let is_any = rng.one_in(6);
    let last_id = model.jobs.keys().next_back().map_or(0, |id| id.0);
    // Some requests arrive after their job has finished.
    let is_recent = |job: &&Job| !is_finished(job) || job.id.0 + 3 > last_id;
    let recent = model.jobs.values().filter(is_recent);
    let jobs: Vec<&Job> = recent.filter(|job| is_any || has_worker(job)).collect();
    let change = |id, action| {
        let operation = Operation::Tenant(Change::Job { id, action });
        (Requester::Member, StoreId::DEFAULT, operation)
    };
    let next_id = JobId(last_id + 1);
    let start = |plan| change(next_id, Action::Start(Box::new(plan)));
    if jobs.is_empty() || rng.one_in(10) {
        return start(plan(rng, model));
    }
    let job = *rng.pick(&jobs);
    // A repeated command takes over the copy.
    if job.plan.kind == Kind::MoveIn && rng.one_in(8) {
        return start(job.plan.clone());
    }
    let store = model.get(job.store).unwrap_or(model);
    let is_copying = job.step == JobStep::Copying && (store.revision == 1 || rng.one_in(2));
    if is_copying || is_any && rng.one_in(2) {
        let operation = Operation::Mirror(copy(rng, store));
        let sender = if rng.one_in(12) { next_id } else { job.id };
        return (Requester::Job(sender), job.store, operation);
    }
    let revision = Revision::new(store.revision + u64::from(rng.one_in(12)));
    let commit = Action::Commit { revision, bump_revision: *rng.pick(&[0, 0, 10, 5_000]) };
    let prepare = Action::Prepare {
        revision,
        tenant: Box::new(Tenant { is_suspended: rng.one_in(4), ..job.plan.tenant.clone() }),
    };
    let renew = Action::Renew(Progress {
        activity: "copying keys".to_owned(),
        done: store.revision,
        total: 0,
    });
    let (cancel, serve, abort) = (Action::Cancel, Action::Serve, Action::Abort);
    let actions = match job.step {
        _ if is_any => {
            let start = Action::Start(Box::new(job.plan.clone()));
            let (expire, acknowledge) = (Action::Expire, Action::Acknowledge);
            vec![start, renew, prepare, commit, cancel, expire, serve, abort, acknowledge]
        }
        JobStep::Copying if job.plan.kind == Kind::MoveIn => vec![prepare],
        JobStep::Copying => vec![commit.clone(), commit, renew],
        JobStep::Prepared => vec![serve, abort, cancel, renew],
        JobStep::Aborted => vec![prepare, cancel],
        JobStep::Holding => vec![commit, cancel.clone(), cancel, Action::Expire],
        JobStep::Delivering(_) | JobStep::Finished(_) => vec![Action::Acknowledge, commit],
    };
    change(job.id, rng.pick(&actions).clone())
}

fn is_finished(job: &Job) -> bool {
    matches!(job.step, JobStep::Finished(_))
}

/// Some workers die, so that their jobs expire, or stay prepared during transfers and backups.
fn has_worker(job: &Job) -> bool {
    let is_dead = match job.plan.kind {
        Kind::MoveIn => job.step == JobStep::Prepared && job.id.0.is_multiple_of(2),
        Kind::Restore | Kind::Clone | Kind::MoveOut => job.id.0.is_multiple_of(5),
    };
    !is_dead && !is_finished(job)
}

fn plan(rng: &mut Rng, model: &Model) -> Plan {
    let kind = *rng.pick(&[Kind::Restore, Kind::Clone, Kind::MoveIn, Kind::MoveOut]);
    let tenants: Vec<&Tenant> = model.settings().map(|(_, tenant)| tenant).collect();
    let needs_tenant = [Kind::Restore, Kind::MoveOut].contains(&kind);
    let mut tenant = new_tenant(rng);
    if needs_tenant && !tenants.is_empty() && !rng.one_in(5) {
        tenant = (*rng.pick(&tenants)).clone();
        tenant.phase = Phase::Serving;
        tenant.instance += u64::from(rng.one_in(8));
    } else if kind != Kind::MoveIn {
        tenant.instance = 0;
    }
    let command = format!("{kind:?}");
    Plan { kind, tenant, command }
}

/// The next part of a copy into `store`.
fn copy(rng: &mut Rng, store: &Model) -> mirror::Change {
    let lease = (1 + rng.below(3).cast_signed(), 1 + rng.below(6).cast_signed());
    if store.mirror.is_none() || rng.one_in(10) {
        return mirror::Change::Begin {
            source: 1,
            complete_at: Revision::new(store.revision + rng.below(4)),
            attempt: 0,
        };
    } else if rng.one_in(6) {
        return mirror::Change::Leases(vec![lease]);
    }
    let revision = Revision::new(store.revision + 1);
    let write = |(key, sub): (&'static str, u32)| {
        let old = store.files.get(key.as_bytes());
        Write {
            revision,
            sub,
            key: key.into(),
            create: old.map_or(revision, |old| Revision::new(old.create)),
            version: old.map_or(1, |old| old.version + 1),
            lease: if sub == 1 { lease.0 } else { 0 },
            // The first value stays in the index, and the others in the log.
            value: Blob::new(revision.get().to_le_bytes().repeat(1 + 20 * sub as usize).into()),
        }
    };
    let keys = KEYS.into_iter().take(1 + rng.below(3) as usize);
    mirror::Change::Write(Batch {
        after: Revision::new(store.revision),
        revision,
        compacted: *rng.pick(&[-1, -1, revision.to_wire()]),
        leases: vec![lease],
        writes: keys.zip(0..).map(write).collect(),
    })
}
