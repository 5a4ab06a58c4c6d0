//! Lets long reads on a thread take turns, so that a short request waits behind one of them,
//! however many there are. Tenants take turns first, so that the many reads of one tenant
//! count as one for the others.
//!
//! All other work of a tenant's connections is measured in slices, and its account decides when the
//! next one runs. That also covers requests whose cost no limit foresees. Anyone can connect
//! without a tenant. So once a thread has served a tenant, those connections take turns, too.
//!
//! TURNS-1: however many connections and calls a busy tenant has, another connection waits for one
//!     [`SLICE`] of them, and for the call that runs at its end.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Poll, ready};
use std::time::{Duration, Instant};

use quorate_accounts::{AccountId, ConnectionTime, LONG_STEP, Pace, StepKind};
use quorate_os::thread_cpu_time;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;

use crate::connection::{ConnectionAccount, current_account};
use crate::ledger::{Account, Ledger};

/// How long a connection runs before it lets others run.
const SLICE: Duration = Duration::from_micros(500);

/// Who waits for a turn.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub enum Waiter {
    /// A tenant, or all connections without one.
    Account(Option<AccountId>),
    /// The TLS handshakes of this address.
    Network(IpAddr),
}

type Waiting = quorate_accounts::Turns<Waiter, oneshot::Sender<()>>;

thread_local! {
    /// The long reads that wait for their turn on this thread, or `None` if the next one need not
    /// wait.
    static WAITING: RefCell<Option<Waiting>> = const { RefCell::new(None) };
    static GATE: Cell<Gate> = const { Cell::new(Gate::Open) };
    /// Present while a connection is polled in a slice.
    static SLICE_END: Cell<Option<Instant>> = const { Cell::new(None) };
    /// Present once this thread has served a tenant.
    static LEDGER: RefCell<Option<Arc<Ledger>>> = const { RefCell::new(None) };
}

/// Whether the call that is being polled may continue a long read.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Gate {
    Open,
    Closed,
    /// Closed, and the call waits at it.
    Reached,
}

/// Runs `poll` such that it stops at [`long_read_turn`]. Also returns whether it has stopped there:
/// nothing wakes such a call, so the caller must poll it again when its response has room.
pub fn without_long_reads<T>(poll: impl FnOnce() -> T) -> (T, bool) {
    // A guard, so that a panicking call does not leave the gate closed for the whole thread.
    struct Reopen;
    impl Drop for Reopen {
        fn drop(&mut self) {
            GATE.set(Gate::Open);
        }
    }
    let _reopen = Reopen;
    GATE.set(Gate::Closed);
    (poll(), is_paused())
}

/// Whether the call that is being polled has stopped at [`long_read_turn`].
#[inline]
pub fn is_paused() -> bool {
    GATE.get() == Gate::Reached
}

/// Gives the waiting reads their turns, in a task of its own: a connection's tasks may pause while
/// its client does not read.
struct Turns;

/// Waits until this thread can begin another long read. Also waits while the client leaves too much
/// of this connection's responses unread (CALLS-2). A read that may wait needs [`while_room`], too.
pub async fn long_read_turn() {
    thread_turn().await;
    // Checked after the turn, because the reads before this one may have filled the connection.
    response_room().await;
}

/// The first part of [`long_read_turn`]: waits for the other long reads of this thread.
///
/// Between two of them, the thread looks for new input and runs all tasks that are ready.
pub async fn thread_turn() {
    turn_of(Waiter::Account(current_account().map(|account| account.id))).await;
}

/// [`thread_turn`] for any owner.
pub async fn turn_of(owner: Waiter) {
    if let Some(turn) = request_turn(owner) {
        // An error means that the runtime stops.
        let _ = turn.await;
    }
}

/// `None` if it is this task's turn now.
fn request_turn(owner: Waiter) -> Option<oneshot::Receiver<()>> {
    let turn = WAITING.with_borrow_mut(|waiting| {
        let Some(waiting) = waiting else {
            *waiting = Some(Waiting::default());
            return None;
        };
        let (sender, turn) = oneshot::channel();
        waiting.push(owner, sender, oneshot::Sender::is_closed);
        Some(turn)
    });
    // The first caller runs immediately, and starts the task that schedules later ones.
    if turn.is_none() {
        tokio::spawn(Turns.run());
    }
    turn
}

/// Runs the future that serves a connection. While its tenant is busy, each poll waits for a turn
/// (TURNS-1).
pub async fn in_slices(connection: &ConnectionAccount, mut serving: Pin<&mut impl Future>) {
    struct EndSlice;
    impl Drop for EndSlice {
        fn drop(&mut self) {
            SLICE_END.set(None);
        }
    }
    let (mut waiting, mut time) = (None, ConnectionTime::default());
    let sliced = poll_fn(|context| {
        let account = connection.get();
        let ledger = account.as_ref().map(|account| account.ledger.clone());
        let Some(ledger) = ledger.or_else(|| LEDGER.with_borrow(Clone::clone)) else {
            // This thread has never served a tenant, so skip the accounting.
            return serving.as_mut().poll(context);
        };
        let id = account.as_ref().map_or(ledger.operator, |account| account.id);
        let now = ledger.now();
        let step = time.next_step(now, connection.has_keep_alives.load(Relaxed));
        if waiting.is_none() && ledger.with(|accounts| accounts.pace(id, step)) != Pace::Free {
            waiting = Some(Box::pin(await_slice(account, step, time.is_heavy(now))));
        }
        let _position = match &mut waiting {
            Some(wait) => ready!(wait.as_mut().poll(context)),
            None => Vec::new(),
        };
        waiting = None;
        let (_end, began, cpu_before) = (EndSlice, Instant::now(), thread_cpu_time());
        SLICE_END.set(Some(began + SLICE));
        let polled = serving.as_mut().poll(context);
        let mut duration = began.elapsed();
        if duration > LONG_STEP {
            // The thread may have waited for a core or a lock, which is not the tenant's fault.
            duration = thread_cpu_time() - cpu_before;
            time.add(now, duration);
        }
        // The first request of a connection selects its tenant within this slice.
        ledger.charge_slice(connection.get().map_or(id, |account| account.id), step, duration);
        LEDGER.set(Some(ledger));
        polled
    });
    sliced.await;
}

/// Waits for a turn in which the account does not rest. Its other connections that have rested wait
/// until the result is dropped.
async fn await_slice(
    account: Option<Arc<Account>>,
    step: StepKind,
    is_heavy: bool,
) -> Vec<OwnedMutexGuard<()>> {
    thread_turn().await;
    let mut position = Vec::new();
    let Some(account) = account else {
        return position;
    };
    while let Pace::Resting(rest) = account.with(|accounts, id| accounts.pace(id, step)) {
        if position.is_empty() {
            for queue in &account.resting[usize::from(!is_heavy)..] {
                position.push(queue.clone().lock_owned().await);
            }
        } else {
            tokio::time::sleep(rest).await;
        }
        thread_turn().await;
    }
    position
}

/// For a connection that has just joined its account: ends its slice if that account rests. With a
/// new connection for each request, a tenant would otherwise never rest. A client that
/// reconnects to renew a lease skips the rest, as it did on its previous connection.
pub async fn await_rest(is_keep_alive: bool) {
    let step = if is_keep_alive { StepKind::KeepAlive } else { StepKind::Connection };
    let pace = |account: Arc<Account>| account.with(|accounts, id| accounts.pace(id, step));
    if !matches!(current_account().map(pace), Some(Pace::Resting(_))) {
        return;
    }
    SLICE_END.set(SLICE_END.get().map(|_| Instant::now()));
    // One slice can poll this call several times.
    while is_slice_over() {
        yield_now().await;
    }
}

/// Lets others run if this task has had its share. For loops whose steps never wait.
pub async fn share_thread() {
    if is_slice_over() { yield_now().await } else { consume_budget().await }
}

/// Whether the connection that is being polled must leave its further calls for the next poll.
#[inline]
pub fn is_slice_over() -> bool {
    SLICE_END.get().is_some_and(|end| Instant::now() >= end)
}

/// Whether this thread has served a tenant.
pub fn serves_tenants() -> bool {
    LEDGER.with_borrow(Option::is_some)
}

/// Whether [`response_room`] would return at once.
#[inline]
pub fn has_response_room() -> bool {
    GATE.get() == Gate::Open
}

/// The second part of [`long_read_turn`]: waits until the connection has room for a long response.
pub async fn response_room() {
    let gate = poll_fn(|_| match GATE.get() {
        Gate::Open => Poll::Ready(()),
        Gate::Closed | Gate::Reached => {
            GATE.set(Gate::Reached);
            Poll::Pending
        }
    });
    gate.await;
}

/// Runs a long read that may have to wait, for example for the disk. If other reads fill the
/// connection meanwhile, it is dropped with all that it has loaded, and `None` is returned
/// (CALLS-2). The caller then waits for [`response_room`], and begins again.
pub async fn while_room<T>(read: impl Future<Output = T>) -> Option<T> {
    let mut read = pin!(read);
    let gated = poll_fn(|context| {
        if has_response_room() { read.as_mut().poll(context).map(Some) } else { Poll::Ready(None) }
    });
    gated.await
}

impl Turns {
    async fn run(self) {
        loop {
            yield_now().await;
            // A read whose client has left does not use its turn.
            let give = |waiting: &mut Waiting| {
                std::iter::from_fn(|| waiting.pop()).any(|turn| turn.send(()).is_ok())
            };
            if !WAITING.with_borrow_mut(|waiting| waiting.as_mut().is_some_and(give)) {
                return;
            }
        }
    }
}

impl Drop for Turns {
    fn drop(&mut self) {
        // With the queue gone, the next caller runs without waiting.
        WAITING.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::{CONNECTION, connect_to};
    use futures_util::FutureExt;
    use std::cell::Cell;
    use std::rc::Rc;
    use tokio::task::{LocalSet, spawn_local};

    #[tokio::test]
    async fn other_tasks_run_between_two_long_reads() {
        let other_polls = Rc::new(Cell::new(0));
        let counted = other_polls.clone();
        let run = async move {
            spawn_local(async move {
                loop {
                    counted.set(counted.get() + 1);
                    yield_now().await;
                }
            });
            let reads = (0..10).map(|_| {
                let other_polls = other_polls.clone();
                spawn_local(async move {
                    long_read_turn().await;
                    other_polls.get()
                })
            });
            let mut seen = Vec::new();
            for read in reads.collect::<Vec<_>>() {
                seen.push(read.await.expect("no panic"));
            }
            assert!(seen.is_sorted_by(|a, b| a < b), "{seen:?}");
        };
        LocalSet::new().run_until(run).await;
    }

    #[tokio::test]
    async fn the_reads_of_a_tenant_count_as_one() {
        let ledger = Ledger::new(1 << 30);
        let [flooding, other] = [(); 2].map(|()| connect_to(&ledger.open()));
        let wait = |open: &Arc<ConnectionAccount>| {
            let mut turn = Box::pin(thread_turn());
            let polled = CONNECTION.sync_scope(open.clone(), || turn.as_mut().now_or_never());
            assert!(polled.is_none());
            turn
        };
        thread_turn().await;
        let mut flood: Vec<_> = (0..1_000).map(|_| wait(&flooding)).collect();
        wait(&other).await;
        flood.retain_mut(|turn| turn.as_mut().now_or_never().is_none());
        assert!(flood.len() > 990, "{}", flood.len());
    }

    #[tokio::test]
    async fn turns_1_another_task_runs_between_the_slices_of_a_tenant() {
        let (account, slices) = (Ledger::new(1 << 30).open(), Rc::new(Cell::new(0)));
        let run = async move {
            for number in 0..200 {
                let open =
                    if number % 2 == 0 { connect_to(&account) } else { ConnectionAccount::new(0) };
                let slices = slices.clone();
                spawn_local(CONNECTION.scope(open.clone(), async move {
                    let work = async {
                        while !is_slice_over() {}
                        slices.set(slices.get() + 1);
                    };
                    in_slices(&open, pin!(work)).await;
                }));
            }
            let mut steps = Vec::new();
            while slices.get() < 200 {
                let before = slices.get();
                yield_now().await;
                assert!(!is_slice_over(), "this task has no slice");
                steps.push(slices.get() - before);
            }
            // Without turns, the runtime polls 61 tasks in a row.
            assert!(steps.len() > 50, "{steps:?}");
        };
        LocalSet::new().run_until(run).await;
    }

    #[tokio::test]
    async fn the_first_request_of_a_connection_waits_for_the_rest_of_its_tenant() {
        let (ledger, hour) = (Ledger::new(1 << 30), Duration::from_secs(3_600));
        let [quiet, resting] = [(); 2].map(|()| ledger.open());
        ledger.with(|accounts| {
            accounts.charge_step(resting.id, StepKind::Connection, hour, true);
            accounts.charge_step(quiet.id, StepKind::Connection, Duration::ZERO, true);
            accounts.charge_step(resting.id, StepKind::Connection, hour, true);
        });
        for (account, is_keep_alive, is_served) in
            [(&quiet, false, true), (&resting, false, false), (&resting, true, true)]
        {
            SLICE_END.set(Some(Instant::now() + hour));
            let rest = await_rest(is_keep_alive);
            let mut request = pin!(CONNECTION.scope(connect_to(account), rest));
            let is_done = (0..10).any(|_| request.as_mut().now_or_never().is_some());
            assert_eq!(is_done, is_served);
        }
    }

    /// CALLS-2
    #[test]
    fn a_waiting_read_is_dropped_if_its_connection_fills_up() {
        for is_full in [false, true] {
            let (disk, loaded) = oneshot::channel();
            let mut read = pin!(while_room(loaded));
            assert!(read.as_mut().now_or_never().is_none());
            let piece = Rc::new(());
            disk.send(piece.clone()).expect("the read waits");
            if is_full {
                let (polled, _) = without_long_reads(|| read.as_mut().now_or_never());
                assert!(matches!(polled, Some(None)));
                assert_eq!(Rc::strong_count(&piece), 1, "the piece is freed");
            } else {
                assert!(matches!(read.now_or_never(), Some(Some(Ok(_)))));
            }
        }
    }

    #[tokio::test]
    async fn a_read_that_does_not_use_its_turn_delays_nobody() {
        long_read_turn().await;
        let mut paused = Box::pin(long_read_turn());
        let mut left = Box::pin(long_read_turn());
        assert!(paused.as_mut().now_or_never().is_none());
        assert!(left.as_mut().now_or_never().is_none());
        drop(left);
        long_read_turn().await;
        paused.await;
    }
}
