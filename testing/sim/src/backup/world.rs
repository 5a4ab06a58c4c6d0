//! The state of one run.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Arguments;
use std::rc::Rc;

use quorate_store::{Operation, UnixMs};

use super::bucket::{Bucket, BucketClient, Sender};
use super::history::{EPOCH_MS, History};
use super::member::BackupMember;
use super::plan::BackupPlan;
use super::stats::BackupStats;
use crate::cluster::Cluster;
use crate::rng::Rng;
use crate::trace::Trace;

pub(super) struct BackupWorld {
    pub(super) plan: BackupPlan,
    pub(super) rng: Rng,
    /// Virtual time, in milliseconds.
    pub(super) now: u64,
    pub(super) bucket: Rc<RefCell<Bucket>>,
    /// One for each cluster.
    pub(super) histories: Vec<History>,
    /// The only cluster, in a run with Raft. `histories` and `members` then follow it.
    pub(super) raft: Option<Cluster>,
    /// The members of all clusters.
    pub(super) members: Vec<BackupMember>,
    /// The position of the member whose thread is running.
    pub(super) running_member: usize,
    /// The periods that were called restorable: from the index of a full copy to the last index,
    /// and the last time.
    pub(super) promises: BTreeMap<u64, (u64, u64)>,
    /// Whether the operator has deleted or corrupted objects, which breaks earlier promises.
    pub(super) is_damaged: bool,
    /// Whether a status may not yet know of that.
    pub(super) is_damage_recent: bool,
    /// Whether a cluster and its copy may both have written, so that no status is a promise.
    pub(super) has_fork: bool,
    /// Whether the location is known to have clients' writes, which keep other clusters out.
    pub(super) is_location_used: bool,
    /// Whether the retention has changed. A late delete may then remove what it should keep.
    pub(super) has_new_retention: bool,
    pub(super) stats: BackupStats,
    trace: Trace,
}

impl BackupWorld {
    pub(super) fn draw(seed: u64, trace: Trace) -> Self {
        let mut rng = Rng::new(seed);
        Self::new(BackupPlan::draw(&mut rng), rng, trace)
    }

    pub(super) fn new(plan: BackupPlan, mut rng: Rng, trace: Trace) -> Self {
        let mut members: Vec<_> =
            (0..plan.members).map(|_| BackupMember::new(0, &plan, 0, rng.next())).collect();
        let mut histories = vec![History::new(1, 0)];
        if plan.has_rival {
            let mut rival = History::new(2, members.len());
            // Its first command names its timeline.
            rival.commit(&Operation::Tick, 0, UnixMs(EPOCH_MS));
            histories.push(rival);
            members.push(BackupMember::new(1, &plan, 0, rng.next()));
        }
        for history in &histories {
            members[history.leader].leads_until = u64::MAX;
        }
        let mut world = Self {
            bucket: Rc::new(RefCell::new(Bucket::new(&plan, Rng::new(rng.next())))),
            plan: plan.clone(),
            rng,
            now: 0,
            histories,
            raft: None,
            members,
            running_member: 0,
            promises: BTreeMap::new(),
            is_damaged: false,
            is_damage_recent: false,
            has_fork: false,
            has_new_retention: false,
            is_location_used: false,
            stats: BackupStats::default(),
            trace,
        };
        world.note(format_args!("{plan:?}"));
        world
    }

    pub(super) fn note(&mut self, line: Arguments<'_>) {
        self.trace.note(format_args!("{:7} {line}", self.now));
    }

    /// A random time within the next rounds.
    pub(super) fn within_rounds(&mut self, rounds: u64) -> u64 {
        self.now + 1 + self.rng.below(rounds * self.plan.round_ms)
    }

    /// The cluster that owns the location.
    pub(super) fn owner(&self) -> Option<usize> {
        let bucket = self.bucket.borrow();
        bucket.folders.contains_key(&bucket.audited).then_some(bucket.audited)
    }

    pub(super) fn client(&self, sender: Sender, has_faults: bool) -> Rc<BucketClient> {
        Rc::new(BucketClient {
            bucket: self.bucket.clone(),
            sender,
            has_faults,
            is_killed: Cell::new(false),
        })
    }
}
