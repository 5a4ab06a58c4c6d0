//! What all tasks of a run share: the member's state and log, its hubs, and the model.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Arguments;
use std::sync::Arc;

use bytes::Bytes;
use quorate_log::EntryAt;
use quorate_member::{Applied, Committed, Halt, Recipients, StateMachine};
use quorate_model::Model;
use quorate_store::{BytesError, Loader, Requester, Store, ValueAt, ValueError, Values};
use quorate_stream::Hubs;

use super::plan::{WatchPlan, WatchStats};
use crate::compare::rows;
use crate::rng::Rng;
use crate::trace::Trace;

/// A stream that needs more runs than this to catch up makes no progress.
pub(super) const MAX_RUNS: usize = 1_000_000;
/// The user of all clients.
pub(super) const USER: &str = "ann";

pub(super) struct State {
    pub(super) plan: WatchPlan,
    pub(super) rng: Rng,
    pub(super) stats: WatchStats,
    /// Has applied the same commands as the member; for a mirror, it is the source.
    pub(super) model: Model,
    /// Number of commands that the model has applied.
    pub(super) commands: u64,
    pub(super) hubs: Arc<Hubs>,
    /// Whether the applying thread holds the write lock.
    pub(super) is_locked: bool,
    pub(super) is_quarantined: bool,
    trace: Trace,
    state_machine: StateMachine,
    /// The entries from index 1 on. Each is a segment of its own, with the number of its index.
    log: Vec<Bytes>,
    /// The segments up to this one are not in memory.
    cold_segments: u32,
}

/// Reads values from the log, as a task of the server does: without waiting for the disk.
pub(super) struct LogValues<'a> {
    log: &'a [Bytes],
    cold_segments: u32,
    loaded: &'a BTreeSet<ValueAt>,
}

/// The values that were loaded for a task's next attempt to step.
#[derive(Default)]
pub(super) struct Loaded(BTreeSet<ValueAt>);

impl State {
    pub(super) fn new(plan: WatchPlan, rng: Rng, mut trace: Trace) -> Self {
        trace.note(format_args!("{plan:?}"));
        Self {
            plan,
            rng,
            stats: WatchStats::default(),
            model: Model::default(),
            commands: 0,
            hubs: Arc::default(),
            is_locked: false,
            is_quarantined: false,
            trace,
            state_machine: StateMachine::default(),
            log: Vec::new(),
            cold_segments: 0,
        }
    }

    pub(super) fn store(&self) -> &Store {
        self.state_machine.store()
    }

    /// The member's revision.
    pub(super) fn revision(&self) -> u64 {
        self.store().revision().get()
    }

    /// The user of a client that logs in now.
    pub(super) fn requester(&self) -> Requester {
        Requester::User { name: USER.into(), revision: self.store().auth().revision() }
    }

    /// A revision to watch from, on either side of the oldest and the latest one; 0 for the next.
    pub(super) fn draw_start(&mut self) -> u64 {
        let (oldest, latest) = (self.store().oldest().get(), self.revision());
        match self.rng.below(8) {
            0..=2 => 0,
            3 => (oldest + self.rng.below(4)).saturating_sub(1),
            4 => latest + self.rng.below(12),
            _ => oldest + self.rng.below(latest - oldest + 1),
        }
    }

    pub(super) fn note(&mut self, line: Arguments<'_>) {
        let revision = self.revision();
        self.trace.note(format_args!("at {revision}: {line}"));
    }

    pub(super) fn is_traced(&self) -> bool {
        !self.trace.is_silent()
    }

    /// Adds an entry to the log.
    pub(super) fn append(&mut self, data: Bytes) -> Committed {
        self.log.push(data.clone());
        let (segment, offset) = (self.log.len() as u32, 0);
        Committed {
            index: segment.into(),
            term: 1,
            data,
            location: Some(EntryAt { segment, offset }),
        }
    }

    /// Purges some compacted changes, and applies entries without publishing them.
    pub(super) fn apply(
        &mut self,
        batch: Vec<Committed>,
        max_keys: usize,
    ) -> Result<Applied, Halt> {
        self.state_machine.purge(1 + self.rng.below(30) as usize);
        let values = LogValues { log: &self.log, cold_segments: 0, loaded: &BTreeSet::new() };
        let applied = self.state_machine.apply_slice(batch, &values, max_keys, Recipients::All)?;
        if self.plan.is_mirror {
            let mut outcomes = applied.outcomes.iter();
            let refused = outcomes.find(|(_, outcome)| outcome.result.is_err());
            assert_eq!(refused, None, "a mirror accepts the writes of its source");
        } else if !applied.notice.is_paused {
            assert_eq!(self.revision(), self.model.revision, "P3: the revision");
        }
        Ok(applied)
    }

    /// Replaces the state by a copy, as another member would send it.
    pub(super) fn reload(&mut self) {
        let mut loader = Loader::default();
        for row in rows(self.state_machine.state()) {
            loader.row(row.into()).expect("a row of a walk");
        }
        let meta = StateMachine::meta(self.state_machine.format(), self.state_machine.time());
        let copy = StateMachine::load(self.state_machine.applied(), &meta, loader);
        self.state_machine = copy.expect("the rows of a walk");
        self.stats.replacements += 1;
        self.note(format_args!("state replaced"));
    }

    /// Removes all values from memory, or brings all back.
    pub(super) fn evict_values(&mut self) {
        self.cold_segments = self.log.len() as u32 * u32::from(self.rng.one_in(3));
        self.stats.evictions += u64::from(self.cold_segments > 0);
    }

    pub(super) fn values<'a>(&'a self, loaded: &'a Loaded) -> LogValues<'a> {
        LogValues { log: &self.log, cold_segments: self.cold_segments, loaded: &loaded.0 }
    }
}

impl Values for LogValues<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        if at.segment <= self.cold_segments && !self.loaded.contains(at) {
            return Err(BytesError::NotResident);
        }
        let entry = &self.log[at.segment as usize - 1];
        Ok(entry[at.offset as usize..][..at.len as usize].into())
    }
}

impl Loaded {
    /// Loads the value that a step lacked. As in the server, a successful step frees all of them.
    pub(super) fn after<T>(&mut self, stepped: Result<T, ValueError>) -> Option<T> {
        match &stepped {
            Ok(_) => self.0.clear(),
            Err(ValueError::NotResident(at)) => assert!(self.0.insert(*at), "it was not loaded"),
            Err(error) => panic!("P6: {error}"),
        }
        stepped.ok()
    }
}
