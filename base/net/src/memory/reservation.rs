//! Memory that is reserved until a value is dropped.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use quorate_memory::{HoldId, Ledger, Owner, Purpose, Refusal, SharedBuffer};

use super::ALLOWANCE_BYTES;
use crate::open::OpenConnection;

/// Input of up to this many bytes is never refused: it needs less memory than its stream does, and
/// leases must be renewed while long requests use up the pool.
const ALWAYS_ACCEPTED_BYTES: u64 = 1 << 10;

/// Bytes of the pool, for the client whose [`Client::reservation`] has made it.
#[derive(Debug)]
pub struct Reservation {
    client: Client,
    purpose: Purpose,
    bytes: u64,
    /// Opened for the client's user of that moment, when it first gets a size.
    hold: Option<HoldId>,
}

impl Reservation {
    /// Waits in turn for `bytes`. The call keeps `held_bytes` meanwhile.
    pub(super) async fn wait(mut self, bytes: u64, held_bytes: u64) -> Result<Self, Refusal> {
        if let Some((connection, id)) = self.open() {
            let answer = connection.pool.claim(id, bytes, held_bytes).await;
            answer.expect("the pool answers each claim")?;
        }
        self.note_size(bytes);
        Ok(self)
    }

    /// Moves its bytes to the result, and leaves it empty.
    pub fn take(&mut self) -> Self {
        let empty = self.client.reservation(self.purpose);
        std::mem::replace(self, empty)
    }

    /// Gives all of it back. If it grows again, it counts for the client's user of that moment.
    #[inline]
    pub(crate) fn clear(&mut self) {
        let bytes = std::mem::take(&mut self.bytes);
        if let Some(id) = self.hold.take()
            && let Some(connection) = &self.client.0
        {
            connection.reserved_bytes.fetch_sub(bytes, Relaxed);
            connection.pool.close(connection, id);
        }
    }

    /// The client for which it counts.
    pub(super) fn client(&self) -> &Client {
        &self.client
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
                ledger.try_resize(id, bytes, now_ms)?;
                if begins_input {
                    ledger.await_client(id, Some(now_ms));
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

    /// Like [`Self::try_resize`], but only if `spare_bytes` more would fit, too.
    ///
    /// # Errors
    /// If they do not. It then keeps its size.
    pub fn try_resize_with_spare(&mut self, bytes: u64, spare_bytes: u64) -> Result<(), Refusal> {
        if let Some((connection, id)) = self.open() {
            let resized = connection.pool.with_ledger(|ledger, now_ms| {
                ledger.try_resize(id, bytes.saturating_add(spare_bytes), now_ms)?;
                ledger.charge(id, bytes, now_ms);
                Ok(())
            });
            resized.inspect_err(|_| connection.pool.refusals.increment())?;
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
            connection.pool.with_ledger(|ledger, now_ms| ledger.charge(id, bytes, now_ms));
        }
        self.note_size(bytes);
    }

    /// Notes whether, from now on, only the client can end it, by sending or by reading.
    pub fn await_client(&mut self, is_awaited: bool) {
        if let Some((connection, id)) = self.open() {
            let since = |now_ms| is_awaited.then_some(now_ms);
            connection.pool.with_ledger(|ledger, now_ms| ledger.await_client(id, since(now_ms)));
        }
    }

    /// Returns the same bytes, which keep `reservation` until their last part is dropped.
    pub fn attach(reservation: impl AsRef<Self> + Send + 'static, buffer: Bytes) -> Bytes {
        Bytes::from_owner(ReservedBuffer { buffer, _reservation: reservation })
    }

    /// Returns `None` for the member itself.
    fn open(&mut self) -> Option<(&Arc<OpenConnection>, HoldId)> {
        let connection = self.client.0.as_ref()?;
        let id = self.hold.get_or_insert_with(|| {
            connection.pool.open(connection, connection.memory_owner(), self.purpose)
        });
        Some((connection, *id))
    }

    fn note_size(&mut self, bytes: u64) {
        if let Some(connection) = &self.client.0 {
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
        self.clear();
    }
}

/// The connection for which memory is reserved, or the member itself.
#[derive(Clone, Debug)]
pub struct Client(Option<Arc<OpenConnection>>);

impl Client {
    /// The member itself. Its reservations are not counted, never wait and are never refused.
    #[inline]
    pub const fn member() -> Self {
        Self(None)
    }

    pub(crate) fn of(connection: &Arc<OpenConnection>) -> Self {
        Self(Some(connection.clone()))
    }

    #[inline]
    pub(crate) fn connection(&self) -> Option<&OpenConnection> {
        self.0.as_deref()
    }

    /// The most that this client can reserve, in bytes.
    pub fn share_bytes(&self) -> u64 {
        let Some(connection) = &self.0 else { return u64::MAX };
        connection.memory_owner().share(connection.pool.capacity_bytes())
    }

    /// An empty reservation, which takes no lock until it grows. Any thread may resize it.
    #[inline]
    pub fn reservation(&self, purpose: Purpose) -> Reservation {
        Reservation { client: self.clone(), purpose, bytes: 0, hold: None }
    }

    /// Returns the same bytes, which stay reserved until their last part is dropped. The buffer
    /// counts once, however many clients share it in this way.
    ///
    /// # Errors
    /// If it does not count for this client's user yet, and does not fit.
    pub fn try_share(&self, buffer: &Bytes) -> Result<Bytes, Refusal> {
        let identity = identity(buffer);
        let reservation = self.open_shared(identity.bytes, |ledger, id, now_ms| {
            ledger.try_share(id, identity, now_ms)
        })?;
        Ok(Reservation::attach(reservation, buffer.clone()))
    }

    /// Like [`Self::try_share`], for a buffer that cannot be refused any more. From now on,
    /// only the client can end it, by reading.
    pub(super) fn share_until_read(&self, buffer: Bytes) -> Bytes {
        let identity = identity(&buffer);
        let Ok(reservation) = self.open_shared(identity.bytes, |ledger, id, now_ms| {
            ledger.share(id, identity);
            ledger.await_client(id, Some(now_ms));
            Ok::<_, !>(())
        });
        Reservation::attach(reservation, buffer)
    }

    /// Opens a hold and calls `share` for it, and takes the pool's lock only once for both.
    fn open_shared<E>(
        &self,
        bytes: u64,
        share: impl FnOnce(&mut Ledger, HoldId, u64) -> Result<(), E>,
    ) -> Result<Reservation, E> {
        let mut reservation = self.reservation(Purpose::Output);
        if let Some(connection) = &self.0 {
            let owner = connection.memory_owner();
            let (id, shared) = connection.pool.open_with(connection, owner, Purpose::Output, share);
            reservation.hold = Some(id);
            shared?;
        }
        reservation.note_size(bytes);
        Ok(reservation)
    }

    /// Waits in turn for `bytes` of the whole pool, which do not count for the client's user. Only
    /// for work that needs the root role, and that runs once at a time.
    ///
    /// # Errors
    /// As [`super::CallMemory::reserve`].
    pub async fn reserve_beyond_share(&self, bytes: u64) -> Result<Reservation, Refusal> {
        let mut reservation = self.reservation(Purpose::Work);
        if bytes <= ALLOWANCE_BYTES {
            return Ok(reservation);
        }
        if let Some(connection) = &self.0 {
            reservation.hold = Some(connection.pool.open(connection, Owner::Anyone, Purpose::Work));
        }
        reservation.wait(bytes, 0).await
    }

    /// Blocks this thread until it is the client's turn for `bytes`.
    ///
    /// # Errors
    /// As [`super::CallMemory::reserve`].
    pub fn blocking_reserve(&self, bytes: u64) -> Result<Reservation, Refusal> {
        let reservation = self.reservation(Purpose::Work);
        if bytes <= ALLOWANCE_BYTES {
            return Ok(reservation);
        }
        // The thread may be inside a runtime of its own, which cannot run meanwhile.
        futures_executor::block_on(tokio::task::unconstrained(reservation.wait(bytes, 0)))
    }
}

/// A reservation keeps its buffer allocated, so no other buffer has that address meanwhile.
fn identity(buffer: &Bytes) -> SharedBuffer {
    SharedBuffer { address: buffer.as_ptr().addr() as u64, bytes: buffer.len() as u64 }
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
}

impl Room {
    /// An empty room.
    pub fn new(client: &Client) -> Self {
        Self { reservation: client.reservation(Purpose::Work), state: RoomState::Ready }
    }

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
        let resized = self.reservation.try_resize(bytes);
        self.state = match resized {
            Err(Refusal::Busy) => RoomState::Short(bytes),
            Ok(()) | Err(Refusal::TooLarge { .. }) => RoomState::Ready,
        };
        resized
    }

    pub(super) fn is_short(&self) -> bool {
        matches!(self.state, RoomState::Short(_))
    }

    /// Gives up what is reserved, and waits for all that the last attempt has lacked, if anything.
    /// The call keeps `held_bytes` meanwhile.
    ///
    /// # Errors
    /// As [`super::CallMemory::reserve`].
    pub fn poll_wait(
        &mut self,
        context: &mut Context<'_>,
        held_bytes: u64,
    ) -> Poll<Result<(), Refusal>> {
        if let RoomState::Short(bytes) = self.state {
            self.reservation.clear();
            let wait = self.reservation.take().wait(bytes, held_bytes);
            self.state = RoomState::Waiting(Box::pin(wait));
        }
        if let RoomState::Waiting(wait) = &mut self.state {
            let granted = ready!(wait.as_mut().poll(context));
            self.state = RoomState::Ready;
            self.reservation = granted?;
        }
        Poll::Ready(Ok(()))
    }

    /// What is reserved, to change it.
    pub fn reservation(&mut self) -> &mut Reservation {
        &mut self.reservation
    }
}
