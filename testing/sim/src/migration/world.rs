//! The state of a run: both clusters, the time, and what the operator has been told.

use std::collections::BTreeMap;
use std::fmt::Arguments;

use quorate_migrate::{Migrate, Side};
use quorate_store::{Operation, Refusal, Reply};

use super::cluster::NewCluster;
use super::etcd::Etcd;
use super::history::History;
use super::plan::Plan;
use crate::rng::Rng;
use crate::tally::Tally;
use crate::trace::Trace;

/// What a run of `quorate migrate` is to do.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum Action {
    #[default]
    Follow,
    Verify,
    CutOver,
    Abort,
    Confirm,
    Back,
    /// `--back --cut-over`.
    Return,
}

impl Action {
    pub(super) fn command(self, arguments: &Migrate) -> Migrate {
        let mut command = arguments.clone();
        command.cut_over = matches!(self, Self::CutOver | Self::Return);
        command.back = matches!(self, Self::Back | Self::Return);
        (command.abort, command.confirm_switch) = (self == Self::Abort, self == Self::Confirm);
        command
    }
}

/// What the checks know about the running command.
#[derive(Default)]
pub(super) struct Observations {
    pub(super) action: Action,
    pub(super) has_sent_alarm: bool,
    /// A request was lost or delayed, or a cluster was unreachable.
    pub(super) has_network_fault: bool,
    /// It has reported equal clusters since its last retry.
    pub(super) has_compared: bool,
    /// Size of the batches that it has sent, in bytes.
    pub(super) sent_bytes: usize,
    /// The new cluster has refused a batch because its queue was full.
    pub(super) has_overrun_queue: bool,
    /// It has begun another copy since.
    pub(super) has_shrunk_window: bool,
    pub(super) started_at: u64,
    /// Bytes that etcd has read for its checksums.
    pub(super) hashed_bytes: u64,
    /// A watch of etcd has skipped a revision.
    pub(super) has_lost_events: bool,
    /// The last report of `--verify`.
    pub(super) report: String,
}

/// Everything outside `quorate migrate`.
pub(super) struct World {
    pub(super) rng: Rng,
    pub(super) plan: Plan,
    /// In milliseconds.
    pub(super) now: u64,
    pub(super) etcd: Etcd,
    pub(super) new: NewCluster,
    pub(super) command: Observations,
    /// The cluster that the last "Switch now" has named.
    pub(super) announced: Side,
    /// `--back` has begun, and has not said since that etcd refuses writes.
    pub(super) is_back_open: bool,
    /// `--abort` has warned that the operator must stop the new cluster.
    pub(super) is_abandoned: bool,
    /// etcd's watch has delivered a wrong value.
    pub(super) is_copy_corrupt: bool,
    /// Root has deleted a v2 key while etcd refused v2 writes.
    pub(super) has_v2_stray: bool,
    /// False for the last command.
    pub(super) has_faults: bool,
    pub(super) tally: Tally,
    pub(super) events: BTreeMap<&'static str, u64>,
    trace: Trace,
}

impl World {
    pub(super) fn new(seed: u64, mut trace: Trace) -> Self {
        let mut rng = Rng::new(seed);
        let plan = Plan::draw(&mut rng, seed % 4 == 3);
        trace.note(format_args!("{plan:?}"));
        Self {
            rng,
            plan,
            now: 0,
            etcd: Etcd::new(plan.serves_v2()),
            new: NewCluster::default(),
            command: Observations::default(),
            announced: Side::Source,
            is_back_open: false,
            is_abandoned: false,
            is_copy_corrupt: false,
            has_v2_stray: false,
            has_faults: true,
            tally: Tally::default(),
            events: BTreeMap::new(),
            trace,
        }
    }

    pub(super) fn log(&mut self, line: Arguments<'_>) {
        self.trace.note(format_args!("{:>7} {line}", self.now));
    }

    /// Counts a notable event.
    pub(super) fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    /// Draws a positive duration up to one of `maxima`.
    pub(super) fn draw_ms(&mut self, maxima: &[u64]) -> u64 {
        let max = *self.rng.pick(maxima);
        1 + self.rng.below(max)
    }

    /// The history of a cluster, its last compaction, and its revision.
    pub(super) fn history(&self, side: Side) -> (&History, i64, i64) {
        match side {
            Side::Source => (&self.etcd.history, self.etcd.v3.compacted, self.etcd.revision()),
            Side::Target => (&self.new.history, self.new.store().compacted(), self.new.revision()),
        }
    }

    /// Executes the v3 request of a client.
    pub(super) fn apply(&mut self, side: Side, operation: Operation) -> Result<Reply, Refusal> {
        self.tally.operations += 1;
        let request = (!self.trace.is_silent()).then(|| format!("{operation:?}"));
        let result = match side {
            Side::Source => self.etcd.apply(operation, self.now),
            Side::Target => self.new.apply(operation, self.now),
        };
        if let (Some(request), Ok(_)) = (request, &result) {
            let revision = self.history(side).2;
            self.log(format_args!("client, {side:?} at {revision}: {request}"));
        }
        result
    }
}
