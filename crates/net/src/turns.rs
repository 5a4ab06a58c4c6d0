//! Lets long reads on a thread take turns, so that a short request waits behind one of them,
//! however many there are. Groups of connections take turns first, so that the many reads of one
//! tenant count as one for the others (GROUP-1).
//!
//! A group also takes turns for all its other work, once it keeps a thread busy. That is measured,
//! so it holds for requests whose cost no limit foresees. Unless a single call takes long, it may
//! use all of an idle thread.
//! Everybody can connect without a group. So once a thread has served one, those connections count
//! as one more.
//!
//! GROUP-2: however many connections and calls a busy group has, another connection waits for one
//!     [`SLICE`] of them, and for the call that runs at its end.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use quorate_os::thread_cpu_time;
use tokio::sync::oneshot;
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep_until};

use crate::open::RecentWork;
use crate::{CONNECTION, ConnectionGroup, OpenConnection};

/// How long a connection of a group runs before it lets others run.
const SLICE: Duration = Duration::from_micros(500);

/// The waiting reads of each group that has some, by its address.
type Waiting = VecDeque<(Option<usize>, VecDeque<oneshot::Sender<()>>)>;

thread_local! {
    /// The long reads that wait for their turn on this thread, or `None` if the next one need not
    /// wait.
    static WAITING: RefCell<Option<Waiting>> = const { RefCell::new(None) };
    static GATE: Cell<Gate> = const { Cell::new(Gate::Open) };
    /// Present while a connection is polled in a slice.
    static SLICE_END: Cell<Option<Instant>> = const { Cell::new(None) };
    /// The work of the connections without a group; `None` until this thread has served a group.
    static UNGROUPED: Cell<Option<RecentWork>> = const { Cell::new(None) };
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
pub(crate) fn without_long_reads<T>(poll: impl FnOnce() -> T) -> (T, bool) {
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
pub(crate) fn is_paused() -> bool {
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
    if let Some(turn) = request_turn() {
        // An error means that the runtime stops.
        let _ = turn.await;
    }
}

/// `None` if it is this task's turn now.
fn request_turn() -> Option<oneshot::Receiver<()>> {
    let turn = WAITING.with_borrow_mut(|waiting| {
        let Some(waiting) = waiting else {
            *waiting = Some(VecDeque::new());
            return None;
        };
        let (sender, turn) = oneshot::channel();
        let group = ConnectionGroup::current().map(|group| Arc::as_ptr(&group).addr());
        match waiting.iter_mut().find(|(other, _)| *other == group) {
            Some((_, reads)) => reads.push_back(sender),
            None => waiting.push_back((group, [sender].into())),
        }
        Some(turn)
    });
    if turn.is_none() {
        tokio::spawn(Turns.run());
    }
    turn
}

/// Runs the future that serves a connection. While its group is busy, each poll waits for a turn
/// (GROUP-2).
pub(crate) async fn in_slices(open: &OpenConnection, mut serving: Pin<&mut impl Future>) {
    struct EndSlice;
    impl Drop for EndSlice {
        fn drop(&mut self) {
            SLICE_END.set(None);
        }
    }
    let mut wait = Wait::default();
    let sliced = poll_fn(|context| {
        let group = open.group().clone();
        let Some(work) = group.as_ref().map(|it| *it.work()).or(UNGROUPED.get()) else {
            return serving.as_mut().poll(context);
        };
        let began = Instant::now();
        ready!(wait.poll(work, began, context));
        let (_end, cpu_before) = (EndSlice, work.is_busy(began).then(thread_cpu_time));
        SLICE_END.set(Some(began + SLICE));
        let polled = serving.as_mut().poll(context);
        let cpu_time = cpu_before.map_or(Duration::ZERO, |before| thread_cpu_time() - before);
        let mut ungrouped = UNGROUPED.get().unwrap_or_default();
        match group {
            Some(group) => group.work().add(began, began.elapsed(), cpu_time),
            None => ungrouped.add(began, began.elapsed(), cpu_time),
        }
        UNGROUPED.set(Some(ungrouped));
        polled
    });
    sliced.await;
}

/// What a connection waits for before its next slice.
#[derive(Default)]
struct Wait {
    rest: Option<Pin<Box<Sleep>>>,
    turn: Option<oneshot::Receiver<()>>,
}

impl Wait {
    fn poll(&mut self, work: RecentWork, now: Instant, context: &mut Context<'_>) -> Poll<()> {
        if let Some(end) = work.rest_end.filter(|end| *end > now) {
            let rest = self.rest.insert(Box::pin(sleep_until(end.into())));
            self.turn = None;
            ready!(rest.as_mut().poll(context));
        }
        self.rest = None;
        if self.turn.is_none() && work.is_busy(now) {
            self.turn = request_turn();
        }
        if let Some(turn) = &mut self.turn {
            let _ = ready!(Pin::new(turn).poll(context));
            self.turn = None;
        }
        Poll::Ready(())
    }
}

/// Spawns a task that may outlive this task's connection, but has its client and its turns.
pub fn spawn_for_client(task: impl Future<Output = ()> + Send + 'static) {
    match CONNECTION.try_with(Arc::clone) {
        Ok(open) => tokio::spawn(CONNECTION.scope(open.clone(), async move {
            in_slices(&open, pin!(task)).await;
        })),
        Err(_) => tokio::spawn(task),
    };
}

/// Lets others run if this task has had its share. For loops whose steps never wait.
pub async fn share_thread() {
    match is_slice_over() {
        true => yield_now().await,
        false => consume_budget().await,
    }
}

/// Whether the connection that is being polled must leave its further calls for the next poll.
#[inline]
pub(crate) fn is_slice_over() -> bool {
    SLICE_END.get().is_some_and(|end| Instant::now() >= end)
}

/// Whether [`response_room`] would return at once.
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
        if has_response_room() {
            read.as_mut().poll(context).map(Some)
        } else {
            Poll::Ready(None)
        }
    });
    gated.await
}

impl Turns {
    async fn run(self) {
        loop {
            yield_now().await;
            // A read whose client has left does not use its turn.
            let give = |waiting: &mut Waiting| {
                std::iter::from_fn(|| take_next(waiting)).any(|turn| turn.send(()).is_ok())
            };
            if !WAITING.with_borrow_mut(|waiting| waiting.as_mut().is_some_and(give)) {
                return;
            }
        }
    }
}

fn take_next(waiting: &mut Waiting) -> Option<oneshot::Sender<()>> {
    let (group, mut reads) = waiting.pop_front()?;
    let next = reads.pop_front();
    if !reads.is_empty() {
        waiting.push_back((group, reads));
    }
    next
}

impl Drop for Turns {
    fn drop(&mut self) {
        WAITING.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
    async fn group_1_the_reads_of_a_group_count_as_one() {
        let [flooding, other] = [Arc::default(), Arc::default()];
        let wait = |group| {
            let mut turn = Box::pin(thread_turn());
            let polled = crate::open::in_group(group, || turn.as_mut().now_or_never());
            assert!(polled.is_none());
            turn
        };
        thread_turn().await;
        let mut flood = Vec::from_iter((0..1_000).map(|_| wait(&flooding)));
        wait(&other).await;
        flood.retain_mut(|turn| turn.as_mut().now_or_never().is_none());
        assert!(flood.len() > 990, "{}", flood.len());
    }

    #[tokio::test]
    async fn group_2_another_task_runs_between_the_slices_of_a_group() {
        let (group, slices) = (Arc::<ConnectionGroup>::default(), Rc::new(Cell::new(0)));
        let run = async move {
            for number in 0..200 {
                let open = OpenConnection::new(0, ([127, 0, 0, 1], 0).into(), true);
                if number % 2 == 0 {
                    open.join(group.clone());
                }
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
