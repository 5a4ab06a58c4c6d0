//! Lets long reads on a thread take turns, so that a short request waits behind one of them,
//! however many there are. Groups of connections take turns first, so that the many reads of one
//! tenant count as one for the others (GROUP-1).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::oneshot;
use tokio::task::yield_now;

use crate::ConnectionGroup;

/// The waiting reads of each group that has some, by its address.
type Waiting = VecDeque<(Option<usize>, VecDeque<oneshot::Sender<()>>)>;

thread_local! {
    /// The long reads that wait for their turn on this thread, or `None` if the next one need not
    /// wait.
    static WAITING: RefCell<Option<Waiting>> = const { RefCell::new(None) };
    static GATE: Cell<Gate> = const { Cell::new(Gate::Open) };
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

/// Waits until this thread can begin another long read, which must not wait for anything itself.
/// Also waits while the client leaves too much of this connection's responses unread (CALLS-2).
pub async fn long_read_turn() {
    thread_turn().await;
    // Checked after the turn, because the reads before this one may have filled the connection.
    response_room().await;
}

/// The first part of [`long_read_turn`]: waits for the other long reads of this thread.
///
/// Between two of them, the thread looks for new input and runs all tasks that are ready.
pub async fn thread_turn() {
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
    match turn {
        // An error means that the runtime stops.
        Some(turn) => drop(turn.await),
        None => drop(tokio::spawn(Turns.run())),
    }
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
