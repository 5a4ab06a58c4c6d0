//! A v2 watch: its task, which the server runs in `api::v2::watch`, and the checks of its client.

use std::sync::Arc;
use std::task::Poll;

use quorate_model::Model;
use quorate_store::tree::{Event, Path, Watch};
use quorate_store::{KeyRange, Requester, Revision, Store};
use quorate_stream::{TreeEnd, TreeMode, TreeOutput, TreeRequest, TreeTask, TreeWatch};

use super::state::{Loaded, MAX_RUNS, State};
use crate::wake_flag::WakeFlag;
use crate::watchers::is_reported;

const PATHS: [&str; 6] = ["/t", "/t/a", "/t/d", "/t/d/x", "/t/d/in", "/t/e/z"];
/// What an event counts in the output, in bytes.
const EVENT_BYTES: usize = 50;

pub(super) struct TreeClient {
    watch: TreeWatch,
    mode: TreeMode,
    flag: Arc<WakeFlag>,
    /// Whether the task has caught up, and waits to be woken.
    is_waiting: bool,
    /// Whether a step is due, and waits for the store.
    is_stepping: bool,
    /// After a tick, the number of steps that may complete without output.
    silent_steps: Option<u8>,
    loaded: Loaded,
    /// The client reads at one in this many chances.
    reads_every: u64,
    /// Which events the client expects, from the index `first` on.
    rules: Watch,
    first: u64,
    /// No event before this index of the model's log is left to report.
    cursor: usize,
    /// The client is known to have all events up to this index.
    complete_to: u64,
}

/// The output of one step: each event with the number of its later siblings.
struct Operation<'a> {
    rules: &'a Watch,
    events: Vec<(Event, usize)>,
}

impl TreeClient {
    /// Returns `None` if the request is refused.
    pub(super) fn connect(state: &mut State) -> Option<Self> {
        let modes = [TreeMode::Once, TreeMode::Stream, TreeMode::Resumable];
        let (mode, wait_index) = (*state.rng.pick(&modes), state.draw_start());
        let first = if wait_index == 0 { state.revision() + 1 } else { wait_index };
        let is_resumable = mode == TreeMode::Resumable;
        let rules = Watch {
            path: Path::parse((*state.rng.pick(&PATHS)).into()).expect("a clean path"),
            recursive: !state.rng.one_in(3),
            accepted: Revision::new(if is_resumable { first - 1 } else { state.revision() }),
        };
        let request = TreeRequest {
            path: rules.path.clone(),
            recursive: rules.recursive,
            wait_index,
            mode,
            requester: state.requester(),
            client: 0,
        };
        state.note(format_args!("{request:?}"));
        may_read(&rules, state).then_some(())?;
        let watch = TreeWatch::new(state.hubs.clone(), state.plan.limits, state.store(), request);
        assert_eq!(watch.is_ok(), first > state.store().oldest().get(), "index {first}");
        Some(Self {
            watch: watch.ok()?,
            mode,
            flag: Arc::default(),
            is_waiting: false,
            is_stepping: false,
            silent_steps: None,
            loaded: Loaded::default(),
            reads_every: *state.rng.pick(&[1, 1, 3, 100]),
            rules,
            first,
            cursor: 0,
            complete_to: first - 1,
        })
    }

    pub(super) fn is_open(&self) -> bool {
        self.watch.end().is_none()
    }

    /// Interrupts the task for a keepalive, if it sends server-sent events.
    pub(super) fn time_out(&mut self, state: &mut State) {
        if self.mode != TreeMode::Resumable || !self.is_open() {
            return;
        }
        self.watch.tick();
        self.silent_steps.get_or_insert(1);
        self.poll(state);
        if state.is_quarantined {
            let is_sent = self.silent_steps.is_none();
            assert!(is_sent, "TREEWATCH-3: no keepalive in a quarantine");
            state.stats.quarantine_keepalives += 1;
        }
    }

    pub(super) fn run(&mut self, state: &mut State) {
        if !self.is_stepping && (self.flag.take() || !self.is_waiting) {
            self.poll(state);
        }
        if self.is_stepping && !state.is_locked && state.rng.one_in(self.reads_every) {
            self.step(state);
        }
    }

    fn poll(&mut self, state: &mut State) {
        let task = self.watch.poll(&self.flag.clone().into());
        self.is_waiting = task.is_pending();
        self.is_stepping = task == Poll::Ready(TreeTask::Step);
        if let Poll::Ready(TreeTask::Keepalive(index)) = task {
            let missed = self.first_missed(&state.model, index.get());
            assert_eq!(missed, None, "P4, TREEWATCH-2: a keepalive has {index:?}");
            self.silent_steps = None;
            state.stats.keepalives += 1;
        }
        let is_silent = self.is_waiting && self.silent_steps.is_some();
        assert!(!is_silent, "TREEWATCH-3: a keepalive is missing");
    }

    /// Checks a task that will not run again by itself.
    pub(super) fn check_if_idle(&mut self, state: &State) {
        if self.is_idle() {
            let missed = self.first_missed(&state.model, state.revision());
            assert_eq!(missed, None, "P4, TREEHUB-1: a v2 watch is not woken");
            let may_read = may_read(&self.rules, state);
            assert!(may_read, "TREEWATCH-1: a v2 watch outlives its permission");
        }
    }

    pub(super) fn settle(&mut self, state: &mut State) {
        let reads_every = std::mem::replace(&mut self.reads_every, 1);
        let has_settled = (0..MAX_RUNS).any(|_| {
            self.run(state);
            self.is_idle() || !self.is_open()
        });
        assert!(has_settled, "P4: a v2 watch never catches up");
        self.reads_every = reads_every;
        self.check_if_idle(state);
    }

    /// Checks a waiting task after the hub has closed.
    pub(super) fn check_stop(&mut self) {
        assert!(self.flag.take(), "it is not woken");
        let task = self.watch.poll(&self.flag.clone().into());
        assert_eq!(task, Poll::Ready(TreeTask::End(TreeEnd::Stopping)));
    }

    fn is_idle(&self) -> bool {
        self.is_waiting && !self.flag.is_set()
    }

    fn step(&mut self, state: &mut State) {
        let (rules, events) = (&self.rules, Vec::new());
        let mut operation = Operation { rules, events };
        let values = state.values(&self.loaded);
        let stepped = self.watch.step(state.store(), &values, &mut operation);
        if self.loaded.after(stepped).is_none() {
            state.stats.cold_reads += 1;
            return;
        }
        let (events, limit) = (operation.events, state.plan.limits.chunk_bytes);
        assert!(events.len() <= limit.div_ceil(EVENT_BYTES), "P8: a long chunk");
        for (event, siblings) in &events {
            state.note(format_args!("sends {event:?}"));
            self.check_event(event, *siblings, state);
        }
        // A client of server-sent events resumes after this index.
        let sent_up_to = self.watch.sent_up_to().get();
        let missed = self.first_missed(&state.model, sent_up_to);
        assert_eq!(missed, None, "P4, TREEWATCH-2: a v2 watch is at {sent_up_to}");
        self.check_end(events.len(), state);
        state.stats.tree_events += events.len() as u64;
        self.silent_steps.take_if(|_| !events.is_empty());
        if let Some(steps) = self.silent_steps.as_mut().filter(|_| !state.is_quarantined) {
            *steps = steps.checked_sub(1).expect("TREEWATCH-3: a second step");
        }
        self.is_stepping = false;
    }

    fn check_event(&mut self, event: &Event, siblings: usize, state: &State) {
        let model = &state.model;
        assert!(may_read(&self.rules, state), "TREEWATCH-1: it may not read");
        let expected = self.next_event(model);
        if state.plan.is_mirror {
            // A mirror does not know when and why its source wrote.
            let subject = |event: &Event| (event.revision, event.node.path.clone());
            assert_eq!(Some(subject(event)), expected.map(subject), "P4: v2");
        } else {
            assert_eq!(Some(event), expected, "P4: a v2 watch");
        }
        self.cursor += 1;
        let later = model.tree_log[self.cursor..].iter();
        let later = later.take_while(|later| later.revision == event.revision);
        let expected = later.filter(|later| is_reported(&self.rules, later, model));
        assert_eq!(siblings, expected.count(), "the siblings of {event:?}");
    }

    fn check_end(&self, events: usize, state: &mut State) {
        let (end, store) = (self.watch.end(), state.store());
        let is_right = match end {
            None => self.mode != TreeMode::Once || events == 0,
            Some(TreeEnd::Complete) => self.mode == TreeMode::Once && events == 1,
            Some(TreeEnd::Compacted) => {
                self.complete_to < store.oldest().get() || store.is_incomplete()
            }
            Some(TreeEnd::Denied) => !may_read(&self.rules, state),
            Some(TreeEnd::Stopping) => false,
        };
        assert!(is_right, "P4: a v2 watch at {} ends: {end:?}", self.complete_to);
        state.stats.tree_compacted += u64::from(end == Some(TreeEnd::Compacted));
        state.stats.tree_denied += u64::from(end == Some(TreeEnd::Denied));
    }

    fn next_event<'a>(&mut self, model: &'a Model) -> Option<&'a Event> {
        while let Some(event) = model.tree_log.get(self.cursor) {
            if event.revision.get() >= self.first && is_reported(&self.rules, event, model) {
                return Some(event);
            }
            self.cursor += 1;
        }
        None
    }

    /// Takes the claim that all events up to `index` were sent. Returns one that was not.
    fn first_missed(&mut self, model: &Model, index: u64) -> Option<u64> {
        self.complete_to = self.complete_to.max(index);
        let next = self.next_event(model).map(|event| event.revision.get());
        next.filter(|next| *next <= index)
    }
}

impl TreeOutput for Operation<'_> {
    fn may_read(&self, store: &Store, requester: &Requester) -> bool {
        store.permit_read(requester, &range(self.rules)).is_ok()
    }

    fn send(&mut self, event: &Event, siblings: impl Iterator) {
        self.events.push((event.clone(), siblings.count()));
    }

    fn buffered_bytes(&self) -> usize {
        self.events.len() * EVENT_BYTES
    }
}

fn may_read(rules: &Watch, state: &State) -> bool {
    state.model.may_read(&state.requester(), &range(rules))
}

/// The keys that a watch needs the permission to read.
fn range(rules: &Watch) -> KeyRange {
    let path = rules.path.as_bytes();
    let end = rules.recursive.then(|| [path, b"0"].concat());
    KeyRange::from_parts(path.to_vec().into(), end.unwrap_or_default().into())
}
