//! A v3 stream: its client, and its task, which the server runs in `api::grpc::watch`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Waker;

use quorate_store::{KeyRange, ValueError};
use quorate_stream::{Create, Next, Request, WatchStream};

use super::checker::{Checker, Connection};
use super::state::{Loaded, MAX_RUNS, State};
use crate::wake_flag::WakeFlag;

/// Single keys, prefixes, open and empty ranges.
const RANGES: [(&str, &str); 12] = [
    ("\0", "\0"),
    ("k", "l"),
    ("k0", ""),
    ("k1", "k3"),
    ("m1", ""),
    ("m", "\0"),
    ("pair/", "pair0"),
    ("/t/", "/t0"),
    ("/t/d/", "/t/d0"),
    ("/t/d/x", ""),
    ("unused", ""),
    ("l", "k"),
];

pub(super) struct KeyClient {
    stream: WatchStream,
    checker: Checker,
    flag: Arc<WakeFlag>,
    waker: Waker,
    phase: Phase,
    loaded: Loaded,
    /// Requests that the task has not read.
    requests: VecDeque<Request>,
    /// Whether the task has found no request. Only then does the next one wake it.
    awaits_request: bool,
    /// `Some` once the task has started the timer: whether it has ticked.
    ticker: Option<bool>,
    /// `Some` while the task waits for the leader: whether that has responded.
    read_index: Option<bool>,
    /// The client reads at one in this many chances.
    reads_every: u64,
    /// False once it settles: a long revision needs many steps with room.
    has_faults: bool,
    is_short_of_memory: bool,
}

/// What the task does when it runs next. Other threads run in between.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Phase {
    /// It starts when it is woken and its output was sent.
    Parked,
    Polls,
    /// It needs the store's read lock.
    Steps,
}

impl KeyClient {
    pub(super) fn new(state: &mut State) -> Self {
        let flag = Arc::new(WakeFlag::default());
        let reads_every = *state.rng.pick(&[1, 1, 3, 100]);
        let is_short_of_memory = reads_every == 3;
        let mut checker = Checker::default();
        if is_short_of_memory {
            checker.memory.limit = *state.rng.pick(&[4, 20, u64::MAX]);
        }
        Self {
            stream: WatchStream::new(state.hubs.clone(), state.plan.limits, 0),
            checker,
            waker: flag.clone().into(),
            flag,
            phase: Phase::Polls,
            loaded: Loaded::default(),
            requests: VecDeque::new(),
            awaits_request: false,
            ticker: None,
            read_index: None,
            reads_every,
            has_faults: true,
            is_short_of_memory,
        }
    }

    /// Sends requests, or lets a timer or the token expire.
    pub(super) fn act(&mut self, state: &mut State) {
        let is_crowded = self.checker.watchers() + self.requests.len() > 10;
        match state.rng.below(10) {
            0..=3 if !is_crowded => {
                for _ in 0..=state.rng.below(3) {
                    self.send(Request::Create(draw_options(state)));
                }
            }
            0..=4 => self.send(Request::Cancel(self.checker.draw_id(&mut state.rng))),
            5..=6 => self.send(Request::Progress),
            7 if state.rng.one_in(4) => self.checker.has_token ^= true,
            8 if state.rng.one_in(4) => self.send(Request::Unknown),
            _ => self.tick(),
        }
    }

    /// Lets the client read, the leader respond, and the task run one phase.
    pub(super) fn run(&mut self, state: &mut State) {
        if self.read_index == Some(false) && state.rng.one_in(2) {
            self.read_index = Some(true);
            self.waker.wake_by_ref();
        }
        match self.phase {
            Phase::Parked if self.checker.buffered_bytes > 0 => {
                self.checker.buffered_bytes *= usize::from(!state.rng.one_in(self.reads_every));
            }
            Phase::Parked if !self.flag.take() => {}
            Phase::Parked | Phase::Polls => self.poll(),
            Phase::Steps if state.is_locked => {}
            Phase::Steps => self.step(state),
        }
    }

    /// Checks a task that will not run again by itself.
    pub(super) fn check_if_idle(&mut self, state: &State) {
        if self.is_idle() {
            let has_request = !self.requests.is_empty() || !self.stream.accepts_request();
            assert!(!has_request, "WATCH-3: an idle stream has a request");
            self.checker.check_idle(state);
        }
    }

    /// Lets the stream catch up. A tick and a request must then report progress, once each.
    pub(super) fn settle(&mut self, state: &mut State) {
        self.has_faults = false;
        self.run_until_idle(state);
        // The first tick skips watchers with recent events.
        self.tick();
        self.run_until_idle(state);
        self.checker.reset_progress();
        self.tick();
        self.send(Request::Progress);
        self.run_until_idle(state);
        self.checker.check_progress_was_reported(state);
    }

    /// Ends the stream as the server does when it stops.
    pub(super) fn end(mut self, state: &mut State) {
        if state.is_locked {
            return;
        }
        let mut connection = Connection::new(&mut self.checker, state);
        (self.stream).report_final_progress(state.store(), &self.waker, &mut connection);
        let (stats, _) = connection.finish(false);
        state.stats.final_progress += stats.progress - state.stats.progress;
    }

    fn run_until_idle(&mut self, state: &mut State) {
        let is_idle = (0..MAX_RUNS).any(|_| {
            if self.phase == Phase::Parked {
                self.checker.buffered_bytes = 0;
            }
            self.run(state);
            self.is_idle()
        });
        assert!(is_idle, "P4: a stream never catches up");
        self.check_if_idle(state);
    }

    fn is_idle(&self) -> bool {
        self.phase == Phase::Parked && !self.flag.is_set() && self.read_index.is_none()
    }

    fn send(&mut self, request: Request) {
        self.requests.push_back(request);
        if std::mem::take(&mut self.awaits_request) {
            self.waker.wake_by_ref();
        }
    }

    fn tick(&mut self) {
        if let Some(has_ticked) = &mut self.ticker {
            *has_ticked = true;
            self.waker.wake_by_ref();
        }
    }

    fn poll(&mut self) {
        if self.stream.accepts_request() {
            self.awaits_request = self.requests.is_empty();
            if let Some(request) = self.requests.pop_front() {
                self.checker.requested(&request);
                self.stream.request(request);
            }
        }
        if self.stream.needs_read_index() && *self.read_index.get_or_insert(false) {
            self.read_index = None;
            self.stream.read_index_done();
        }
        if self.stream.needs_ticks() && self.ticker.replace(false) == Some(true) {
            self.stream.tick();
        }
        self.phase = match self.stream.poll(&self.waker) {
            Next::Step => Phase::Steps,
            Next::Yield | Next::Wait => Phase::Parked,
        };
    }

    fn step(&mut self, state: &mut State) {
        let mut connection = Connection::new(&mut self.checker, state);
        let (store, values) = (state.store(), state.values(&self.loaded));
        let stepped = self.stream.step(store, &values, &self.waker, &mut connection);
        let (stats, lines) = connection.finish(self.stream.accepts_request());
        state.stats = stats;
        for line in lines {
            state.note(format_args!("{line}"));
        }
        let memory = &mut self.checker.memory;
        if matches!(stepped, Err(ValueError::NoMemory(_))) {
            state.stats.memory_waits += 1;
            memory.granted = memory.wanted;
            self.phase = Phase::Polls;
            return;
        }
        // Other streams take the memory that this one does not keep.
        if self.is_short_of_memory && self.has_faults {
            memory.granted = self.stream.event_bytes().max(state.rng.below(8));
        }
        let next = self.loaded.after(stepped);
        state.stats.cold_reads += u64::from(next.is_none());
        if next == Some(Next::Step) {
            self.phase = Phase::Polls;
            return;
        }
        self.phase = Phase::Parked;
        // The task wakes itself to yield, and the thread that has loaded a value wakes it, too.
        if next != Some(Next::Wait) {
            self.waker.wake_by_ref();
        }
    }
}

fn draw_options(state: &mut State) -> Create {
    let start_revision = state.draw_start() as i64;
    let rng = &mut state.rng;
    let (start, end) = *rng.pick(&RANGES);
    Create {
        range: KeyRange::from_parts(start.into(), end.into()),
        start_revision: if rng.one_in(30) {
            *rng.pick(&[-1, i64::MIN, i64::MAX])
        } else {
            start_revision
        },
        watch_id: *rng.pick(&[0, 0, 0, 0, 1, 2, 5, i64::MAX]),
        puts: !rng.one_in(8),
        deletes: !rng.one_in(8),
        prev_kv: rng.one_in(3),
        fragment: rng.one_in(3),
        progress_notify: rng.one_in(2),
    }
}
