//! Runs a [`Ledger`] for all threads of a member, and performs its events.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::{Duration, Instant};

use quorate_memory::{Claim, Event, HoldId, Ledger, Owner, Purpose, Refusal};
use quorate_metrics::Counter;
use tokio::sync::oneshot;

const TICK_INTERVAL: Duration = Duration::from_millis(50);

/// The memory of a member that its state leaves to the requests. `C` is a client's connection.
pub struct Pool<C> {
    state: Mutex<State<C>>,
    epoch: Instant,
    /// Copies of the ledger's numbers, for those who take no lock.
    reserved_bytes: AtomicU64,
    capacity_bytes: AtomicU64,
    requires_login: AtomicBool,
    pub(crate) disconnect: OnceLock<Disconnect<C>>,
    /// Requests that were refused for lack of memory.
    pub refusals: Counter,
}

type Disconnect<C> = Box<dyn Fn(&C) + Send + Sync>;

impl<C> fmt::Debug for Pool<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pool").field("reserved_bytes", &self.reserved_bytes).finish_non_exhaustive()
    }
}

/// The state of a [`Pool`] at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    /// The bytes that are reserved for each of [`Purpose::ALL`].
    pub bytes: [u64; Purpose::ALL.len()],
    /// The number of calls that wait for memory.
    pub waiting_calls: usize,
}

struct State<C> {
    ledger: Ledger,
    /// How long a call waits, in milliseconds.
    timeout_ms: u64,
    waiters: BTreeMap<HoldId, oneshot::Sender<Result<(), Refusal>>>,
    /// The connections with holds, and how many each has, by their ids in the ledger.
    clients: BTreeMap<u64, (Arc<C>, usize)>,
    is_ticking: bool,
}

impl<C> Default for Pool<C> {
    /// A pool without a limit.
    fn default() -> Self {
        let state = State {
            ledger: Ledger::new(u64::MAX),
            timeout_ms: 0,
            waiters: BTreeMap::new(),
            clients: BTreeMap::new(),
            is_ticking: false,
        };
        Self {
            state: Mutex::new(state),
            epoch: Instant::now(),
            reserved_bytes: AtomicU64::new(0),
            capacity_bytes: AtomicU64::new(u64::MAX),
            requires_login: AtomicBool::new(false),
            disconnect: OnceLock::new(),
            refusals: Counter::default(),
        }
    }
}

impl<C: Send + Sync + 'static> Pool<C> {
    /// Sets the limit on all reservations, and how long a call waits for one.
    pub fn configure(self: &Arc<Self>, capacity_bytes: u64, timeout: Duration) {
        self.update(|state, now_ms| {
            state.timeout_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            state.ledger.set_capacity(capacity_bytes, now_ms);
            self.capacity_bytes.store(capacity_bytes, Relaxed);
        });
    }

    /// Notes whether authentication is enabled, and so whether clients have shares.
    pub fn set_requires_login(&self, requires_login: bool) {
        self.requires_login.store(requires_login, Relaxed);
    }

    /// The limit on all reservations, in bytes.
    pub fn capacity_bytes(&self) -> u64 {
        self.capacity_bytes.load(Relaxed)
    }

    /// The size of all reservations, in bytes. Takes no lock.
    pub fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes.load(Relaxed)
    }

    /// What is reserved, and who waits.
    pub fn usage(&self) -> Usage {
        let ledger = &self.lock().ledger;
        let bytes = Purpose::ALL.map(|purpose| ledger.bytes_for(purpose));
        Usage { bytes, waiting_calls: ledger.waiting_count() }
    }

    /// Whether memory that could not be refused has used up the capacity.
    pub(crate) fn is_overdrawn(&self) -> bool {
        self.reserved_bytes() > self.capacity_bytes()
    }

    /// `user` returns the user of a connection, if it has one.
    pub(crate) fn owner_of(&self, user: impl FnOnce() -> Option<Arc<str>>) -> Owner {
        if !self.requires_login.load(Relaxed) {
            return Owner::Anyone;
        }
        user().map_or(Owner::Unauthenticated, Owner::User)
    }

    pub(crate) fn open(&self, connection: &Arc<C>, owner: Owner, purpose: Purpose) -> HoldId {
        self.lock().open(connection, owner, purpose)
    }

    /// Opens a hold, and changes it at once. `change` also gets the time, in milliseconds.
    pub(crate) fn open_with<T>(
        self: &Arc<Self>,
        connection: &Arc<C>,
        owner: Owner,
        purpose: Purpose,
        change: impl FnOnce(&mut Ledger, HoldId, u64) -> T,
    ) -> (HoldId, T) {
        self.update(|state, now_ms| {
            let id = state.open(connection, owner, purpose);
            (id, change(&mut state.ledger, id, now_ms))
        })
    }

    pub(crate) fn close(self: &Arc<Self>, connection: &Arc<C>, id: HoldId) {
        let client = client_id(connection);
        self.update(|state, now_ms| {
            state.waiters.remove(&id);
            state.ledger.close(id, now_ms);
            let (_, hold_count) = state.clients.get_mut(&client).expect("it has this hold");
            *hold_count -= 1;
            if *hold_count == 0 {
                state.clients.remove(&client);
            }
        });
    }

    /// The receiver gets the ledger's answer.
    pub(crate) fn claim(
        self: &Arc<Self>,
        id: HoldId,
        bytes: u64,
        held_bytes: u64,
    ) -> oneshot::Receiver<Result<(), Refusal>> {
        let (sender, receiver) = oneshot::channel();
        self.update(|state, now_ms| {
            let deadline_ms = now_ms.saturating_add(state.timeout_ms);
            state.waiters.insert(id, sender);
            state.ledger.claim(id, Claim { bytes, held_bytes, deadline_ms }, now_ms);
        });
        receiver
    }

    /// Changes the ledger. `change` also gets the time, in milliseconds.
    pub(crate) fn with_ledger<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Ledger, u64) -> T,
    ) -> T {
        self.update(|state, now_ms| change(&mut state.ledger, now_ms))
    }

    fn update<T>(self: &Arc<Self>, change: impl FnOnce(&mut State<C>, u64) -> T) -> T {
        let mut state = self.lock();
        let now_ms = self.epoch.elapsed().as_millis() as u64;
        let result = change(&mut state, now_ms);
        self.reserved_bytes.store(state.ledger.total_bytes(), Relaxed);
        if !state.is_ticking && state.ledger.needs_ticks(now_ms) {
            let pool = Arc::downgrade(self);
            // Not a task: the connections that hold the memory also keep their threads busy. If no
            // thread can be started, the next change tries again.
            let thread = std::thread::Builder::new().name("memory".into());
            state.is_ticking = thread.spawn(move || tick_while_needed(&pool)).is_ok();
        }
        let mut answers = Vec::new();
        let mut revoked = Vec::new();
        for event in state.ledger.take_events() {
            match event {
                Event::Granted(id) => answers.push((state.waiters.remove(&id), Ok(()))),
                Event::Refused(id, refusal) => {
                    self.refusals.increment();
                    answers.push((state.waiters.remove(&id), Err(refusal)));
                }
                Event::Revoked(client) => revoked.push(state.clients[&client].0.clone()),
            }
        }
        // Waking a task may drop it, and with it its reservations.
        drop(state);
        for (sender, answer) in answers {
            // The call may have been cancelled just now.
            let _ = sender.expect("only waiting calls are answered").send(answer);
        }
        if let Some(disconnect) = self.disconnect.get() {
            revoked.iter().for_each(|connection| disconnect(connection));
        }
        result
    }

    fn lock(&self) -> MutexGuard<'_, State<C>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<C> State<C> {
    fn open(&mut self, connection: &Arc<C>, owner: Owner, purpose: Purpose) -> HoldId {
        let client = client_id(connection);
        self.clients.entry(client).or_insert_with(|| (connection.clone(), 0)).1 += 1;
        self.ledger.open(owner, client, purpose)
    }
}

/// Unlike a connection's id, its address is unique among all ports. The pool keeps it allocated.
fn client_id<C>(connection: &Arc<C>) -> u64 {
    Arc::as_ptr(connection).addr() as u64
}

fn tick_while_needed<C: Send + Sync + 'static>(pool: &Weak<Pool<C>>) {
    let tick = |state: &mut State<C>, now_ms| {
        state.ledger.tick(now_ms);
        state.is_ticking = state.ledger.needs_ticks(now_ms);
        state.is_ticking
    };
    loop {
        std::thread::sleep(TICK_INTERVAL);
        if !pool.upgrade().is_some_and(|pool| pool.update(tick)) {
            return;
        }
    }
}
