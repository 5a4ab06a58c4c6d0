//! Lets long reads on a thread take turns, so that a short request waits behind one of them,
//! however many there are.
//!
//! One thread serves many connections, and its runtime polls their tasks in the order of their
//! wake-ups. So a long read calls [`thread_turn`] before each step, and all other tasks run
//! between two steps. The queue belongs to the thread, so the tasks of connections need a runtime
//! that keeps them on one thread.
//!
//! TLS handshakes take turns in the same way, on their own thread.

mod queue;

use std::cell::RefCell;
use std::net::IpAddr;

use tokio::sync::oneshot;
use tokio::task::yield_now;

use queue::FairQueue;

/// A group of tasks that share their turns. Groups alternate, however many tasks each one has.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Waiter {
    LongReads,
    /// The TLS handshakes of this address.
    Network(IpAddr),
}

type Waiting = FairQueue<Waiter, oneshot::Sender<()>>;

thread_local! {
    /// The tasks that wait for their turn on this thread, or `None` if the next one need not wait.
    static WAITING: RefCell<Option<Waiting>> = const { RefCell::new(None) };
}

/// Gives the waiting reads their turns, in a task of its own: a connection's tasks may pause while
/// its client does not read.
struct Turns;

/// Waits for the other long reads of this thread. A read whose response may be long calls
/// [`crate::backpressure::long_read_turn`] instead.
///
/// Between two of them, the thread looks for new input and runs all tasks that are ready.
pub async fn thread_turn() {
    turn_of(Waiter::LongReads).await;
}

/// [`thread_turn`] for any waiter.
pub(crate) async fn turn_of(waiter: Waiter) {
    if let Some(turn) = request_turn(waiter) {
        // An error means that the runtime stops.
        let _ = turn.await;
    }
}

/// `None` if it is this task's turn now.
fn request_turn(waiter: Waiter) -> Option<oneshot::Receiver<()>> {
    let turn = WAITING.with_borrow_mut(|waiting| {
        let Some(waiting) = waiting else {
            *waiting = Some(Waiting::default());
            return None;
        };
        let (sender, turn) = oneshot::channel();
        waiting.push(waiter, sender, oneshot::Sender::is_closed);
        Some(turn)
    });
    // The first caller runs immediately, and starts the task that schedules later ones.
    if turn.is_none() {
        tokio::spawn(Turns.run());
    }
    turn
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
                    thread_turn().await;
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
    async fn the_handshakes_of_one_address_count_as_one() {
        let wait = |address: u8| {
            let mut turn = Box::pin(turn_of(Waiter::Network([10, 0, 0, address].into())));
            assert!(turn.as_mut().now_or_never().is_none());
            turn
        };
        thread_turn().await;
        let mut flood: Vec<_> = (0..1_000).map(|_| wait(1)).collect();
        wait(2).await;
        flood.retain_mut(|turn| turn.as_mut().now_or_never().is_none());
        assert!(flood.len() > 990, "{}", flood.len());
    }

    #[tokio::test]
    async fn a_read_that_does_not_use_its_turn_delays_nobody() {
        thread_turn().await;
        let mut paused = Box::pin(thread_turn());
        let mut left = Box::pin(thread_turn());
        assert!(paused.as_mut().now_or_never().is_none());
        assert!(left.as_mut().now_or_never().is_none());
        drop(left);
        thread_turn().await;
        paused.await;
    }
}
