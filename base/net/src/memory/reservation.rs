//! Memory that is reserved until a value is dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use quorate_memory::{HoldId, Purpose, Refusal};

use super::ALLOWANCE_BYTES;
use crate::open::{CONNECTION, OpenConnection};

/// Input of up to this many bytes is never refused: it needs less memory than its stream does, and
/// leases must be renewed while long requests use up the pool.
const ALWAYS_ACCEPTED_BYTES: u64 = 1 << 10;

/// Bytes of the pool, for the client of the task that first gives it a size.
#[derive(Debug)]
pub struct Reservation {
    purpose: Purpose,
    bytes: u64,
    hold: Option<(Arc<OpenConnection>, HoldId)>,
}

impl Reservation {
    /// An empty reservation, which costs nothing.
    #[inline]
    pub const fn new(purpose: Purpose) -> Self {
        Self { purpose, bytes: 0, hold: None }
    }

    /// An empty reservation for the client of this task, which another thread may resize.
    pub fn for_thread(purpose: Purpose) -> Self {
        let mut reservation = Self::new(purpose);
        reservation.open();
        reservation
    }

    /// Waits in turn for `bytes` of work. The call keeps `held_bytes` meanwhile.
    pub(super) async fn wait(bytes: u64, held_bytes: u64) -> Result<Self, Refusal> {
        let mut reservation = Self::for_thread(Purpose::Work);
        if let Some((connection, id)) = &reservation.hold {
            let answer = connection.pool.claim(*id, bytes, held_bytes).await;
            answer.expect("the pool answers each claim")?;
        }
        reservation.note_size(bytes);
        Ok(reservation)
    }

    /// What it is for.
    pub(crate) fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Its size, in bytes.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Sets its size without waiting. Input counts as waiting for its client from then on.
    ///
    /// # Errors
    /// Only if it grows. It then keeps its size.
    #[inline]
    pub fn try_resize(&mut self, bytes: u64) -> Result<(), Refusal> {
        if bytes <= self.bytes {
            self.shrink(bytes);
            return Ok(());
        }
        if self.purpose.is_arriving() && bytes <= ALWAYS_ACCEPTED_BYTES {
            return Ok(());
        }
        self.try_grow(bytes)
    }

    fn try_grow(&mut self, bytes: u64) -> Result<(), Refusal> {
        let begins_input = self.purpose.is_arriving() && self.bytes == 0;
        let is_final = self.purpose != Purpose::Work;
        if let Some((connection, id)) = self.open() {
            let resized = connection.pool.with_ledger(|ledger, now_ms| {
                ledger.try_resize(*id, bytes, now_ms)?;
                if begins_input {
                    ledger.await_client(*id, Some(now_ms));
                }
                Ok(())
            });
            // Work that does not fit now waits, unless it can never fit.
            if resized.is_err_and(|refusal| is_final || refusal != Refusal::Busy) {
                connection.pool.refusals.increment();
            }
            resized?;
        }
        self.note_size(bytes);
        Ok(())
    }

    /// Lowers its size to at most `bytes`.
    #[inline]
    pub fn shrink(&mut self, bytes: u64) {
        if bytes >= self.bytes {
            return;
        }
        self.charge(bytes);
        if bytes == 0 && self.purpose.is_arriving() {
            self.await_client(false);
        }
    }

    /// Sets its size, for memory that cannot be refused any more.
    pub fn charge(&mut self, bytes: u64) {
        if let Some((connection, id)) = self.open() {
            connection.pool.with_ledger(|ledger, now_ms| ledger.charge(*id, bytes, now_ms));
        }
        self.note_size(bytes);
    }

    /// Notes whether, from now on, only the client can end it, by sending or by reading.
    pub fn await_client(&mut self, is_awaited: bool) {
        if let Some((connection, id)) = self.open() {
            let since = |now_ms| is_awaited.then_some(now_ms);
            connection.pool.with_ledger(|ledger, now_ms| ledger.await_client(*id, since(now_ms)));
        }
    }

    /// Returns the same bytes, which keep `reservation` until their last part is dropped.
    pub fn attach(reservation: impl AsRef<Self> + Send + 'static, buffer: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBuffer { buffer, _reservation: reservation })
    }

    fn open(&mut self) -> Option<&(Arc<OpenConnection>, HoldId)> {
        if self.hold.is_none() {
            let open = |connection: &Arc<OpenConnection>| {
                let owner = connection.memory_owner();
                (connection.clone(), connection.pool.open(connection, owner, self.purpose))
            };
            self.hold = CONNECTION.try_with(open).ok();
        }
        self.hold.as_ref()
    }

    fn note_size(&mut self, bytes: u64) {
        if let Some((connection, _)) = &self.hold {
            // The difference wraps around if it shrinks, and so does the addition.
            connection.reserved_bytes.fetch_add(bytes.wrapping_sub(self.bytes), Relaxed);
        }
        self.bytes = bytes;
    }
}

impl AsRef<Self> for Reservation {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        if let Some((connection, id)) = &self.hold {
            connection.reserved_bytes.fetch_sub(self.bytes, Relaxed);
            connection.pool.close(connection, *id);
        }
    }
}

/// The client of a task, for whom other threads reserve memory.
#[derive(Clone, Default)]
pub struct Client(Option<Arc<OpenConnection>>);

impl Client {
    /// That of this task.
    pub fn current() -> Self {
        Self(CONNECTION.try_with(Arc::clone).ok())
    }

    /// Blocks this thread until it is the client's turn for `bytes`.
    ///
    /// # Errors
    /// As [`super::reserve`].
    pub fn blocking_reserve(&self, bytes: u64) -> Result<Reservation, Refusal> {
        match &self.0 {
            Some(connection) if bytes > ALLOWANCE_BYTES => {
                let wait = CONNECTION.scope(connection.clone(), Reservation::wait(bytes, 0));
                // The thread may be inside a runtime of its own, which cannot run meanwhile.
                futures_executor::block_on(tokio::task::unconstrained(wait))
            }
            _ => Ok(Reservation::new(Purpose::Work)),
        }
    }

    /// An empty reservation for this client.
    pub fn reservation(&self, purpose: Purpose) -> Reservation {
        let Some(connection) = &self.0 else { return Reservation::new(purpose) };
        CONNECTION.sync_scope(connection.clone(), || Reservation::for_thread(purpose))
    }
}

/// The buffer is the first field, so that it is freed before its memory is granted again.
struct ReservedBuffer<R> {
    buffer: Bytes,
    _reservation: R,
}

impl<R> AsRef<[u8]> for ReservedBuffer<R> {
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

type Wait = Pin<Box<dyn Future<Output = Result<Reservation, Refusal>> + Send + Sync>>;

/// The memory of work that finds out its size while it must not wait, because it has the store
/// locked. Such work fails, waits in [`Self::poll_wait`], and begins again.
pub struct Room {
    reservation: Reservation,
    state: RoomState,
}

enum RoomState {
    Ready,
    /// The last attempt needed this many bytes.
    Short(u64),
    Waiting(Wait),
    /// The next attempt that needs more memory fails for good.
    Refused(Refusal),
}

impl Default for Room {
    fn default() -> Self {
        Self { reservation: Reservation::new(Purpose::Work), state: RoomState::Ready }
    }
}

impl Room {
    /// What is reserved, in bytes.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.reservation.bytes
    }

    /// Makes sure that at least `bytes` are reserved, unless they are within the allowance.
    ///
    /// # Errors
    /// If they do not fit now.
    #[inline]
    pub fn cover(&mut self, bytes: u64) -> Result<(), Refusal> {
        if bytes <= ALLOWANCE_BYTES.max(self.bytes()) {
            return Ok(());
        }
        // Rounded up, so that work of many small parts seldom takes the pool's lock.
        let bytes = bytes.next_multiple_of(ALLOWANCE_BYTES);
        let previous = std::mem::replace(&mut self.state, RoomState::Ready);
        let resized = self.reservation.try_resize(bytes);
        match (resized, previous) {
            (Err(Refusal::Busy), RoomState::Refused(refusal)) => return Err(refusal),
            (Err(Refusal::Busy), _) => self.state = RoomState::Short(bytes),
            (Ok(()) | Err(Refusal::TooLarge { .. }), _) => {}
        }
        resized
    }

    /// Whether [`Self::poll_wait`] has something to wait for.
    #[inline]
    pub fn is_short(&self) -> bool {
        matches!(self.state, RoomState::Short(_) | RoomState::Waiting(_))
    }

    /// Gives up what is reserved, and waits for all that the last attempt needed. The call keeps
    /// `held_bytes` meanwhile. Ready when the work can be repeated.
    pub fn poll_wait(&mut self, context: &mut Context<'_>, held_bytes: u64) -> Poll<()> {
        if let RoomState::Short(bytes) = self.state {
            self.take();
            self.state = RoomState::Waiting(Box::pin(Reservation::wait(bytes, held_bytes)));
        }
        if let RoomState::Waiting(wait) = &mut self.state {
            self.state = match ready!(wait.as_mut().poll(context)) {
                Ok(reservation) => {
                    self.reservation = reservation;
                    RoomState::Ready
                }
                Err(refusal) => RoomState::Refused(refusal),
            };
        }
        Poll::Ready(())
    }

    /// Forgets that the last wait has ended without memory, so that the next attempt waits again.
    pub fn retry(&mut self) {
        if let RoomState::Refused(_) = self.state {
            self.state = RoomState::Ready;
        }
    }

    /// What is reserved, to change it.
    pub fn reservation(&mut self) -> &mut Reservation {
        &mut self.reservation
    }

    /// Removes what is reserved.
    pub fn take(&mut self) -> Reservation {
        std::mem::replace(&mut self.reservation, Reservation::new(Purpose::Work))
    }
}
