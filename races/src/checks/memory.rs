//! Calls on different threads wait for the memory of the pool.

use std::sync::Arc;
use std::time::Duration;

use quorate_memory::{HoldId, Owner, Purpose, Refusal};
use tokio::sync::oneshot::Receiver;

use crate::model::{block_on, refuse_threads, spawn};
use crate::pool::Pool;

/// The capacity of the pool. Each call needs all of it.
const CAPACITY_BYTES: u64 = 1 << 20;

/// One call ends, a second is cancelled while it waits, and a third must get the memory.
pub(super) fn freed_memory_goes_to_a_waiting_call() {
    // The timer of the pool would hide a missing grant.
    refuse_threads();
    let (pool, first) = full_pool();
    spawn(move || drop(first));
    let second = Call::open(&pool);
    spawn(move || drop(second.claim()));
    let third = Call::open(&pool);
    assert_eq!(block_on(third.claim()), Ok(Ok(())));
    assert_eq!(pool.reserved_bytes(), CAPACITY_BYTES);
}

/// The second call begins to wait while the timer's thread decides whether to end.
pub(super) fn each_waiting_call_times_out() {
    let (pool, _first) = full_pool();
    for _ in 0..2 {
        let call = Call::open(&pool);
        assert_eq!(block_on(call.claim()), Ok(Err(Refusal::Busy)));
    }
}

/// Also returns the call that has its memory.
fn full_pool() -> (Arc<Pool<()>>, Call) {
    let pool = Arc::new(Pool::default());
    pool.configure(CAPACITY_BYTES, Duration::from_secs(1));
    let call = Call::open(&pool);
    assert_eq!(call.claim().try_recv(), Ok(Ok(())));
    (pool, call)
}

/// A call on a connection of its own. Dropping it frees its memory.
struct Call {
    pool: Arc<Pool<()>>,
    connection: Arc<()>,
    hold: HoldId,
}

impl Call {
    fn open(pool: &Arc<Pool<()>>) -> Self {
        let connection = Arc::new(());
        let hold = pool.open(&connection, Owner::Anyone, Purpose::Work);
        Self { pool: pool.clone(), connection, hold }
    }

    fn claim(&self) -> Receiver<Result<(), Refusal>> {
        self.pool.claim(self.hold, CAPACITY_BYTES, 0)
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.pool.close(&self.connection, self.hold);
    }
}
