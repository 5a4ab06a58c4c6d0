//! The memory of the call that a thread is polling.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use axum_core::body::Body;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quorate_memory::{Purpose, Refusal};

use super::ALLOWANCE_BYTES;
use super::reservation::{Reservation, Room};
use crate::open::CONNECTION;

thread_local!(static CURRENT: Cell<Option<Scope>> = const { Cell::new(None) });

/// What one call has reserved. Most calls reserve nothing, and allocate nothing for that.
#[derive(Default)]
pub(crate) struct Scope(Option<Box<CallMemory>>);

#[derive(Default)]
struct CallMemory {
    /// Shared with the buffers and threads that may outlive the call.
    reservations: Vec<Arc<Reservation>>,
    /// That of its last long request, which ends with the request's buffer.
    request: Weak<Reservation>,
    room: Room,
    /// The two parts of `room`: the response, and the values that are loaded from the disk for it.
    response_bytes: u64,
    loaded_bytes: u64,
    last_refusal: Option<Refusal>,
    is_converted: bool,
}

impl CallMemory {
    fn work_bytes(&self) -> u64 {
        self.reservations.iter().map(|reservation| reservation.bytes()).sum()
    }

    /// All that it keeps while its room waits.
    fn held_bytes(&self) -> u64 {
        self.work_bytes() + self.request.upgrade().map_or(0, |request| request.bytes())
    }

    fn cover(&mut self) -> Result<(), Refusal> {
        let covered = self.room.cover(self.response_bytes + self.loaded_bytes);
        covered.inspect_err(|refusal| self.last_refusal = Some(*refusal))
    }
}

impl Scope {
    /// Runs a step of the call.
    #[inline]
    pub(crate) fn enter<T>(&mut self, step: impl FnOnce() -> T) -> T {
        let outer = CURRENT.replace(Some(std::mem::take(self)));
        let _entered = EnteredScope { scope: self, outer };
        step()
    }

    /// Runs the handler of the call.
    pub(crate) async fn run<F: Future>(&mut self, mut handler: Pin<&mut F>) -> F::Output {
        poll_fn(|context| self.enter(|| handler.as_mut().poll(context))).await
    }

    /// Ends the reservations for a piece of the response. A long piece gets one of its own.
    #[inline]
    pub(crate) fn hand_over(&mut self, mut piece: Bytes) -> Bytes {
        if piece.len() as u64 >= ALLOWANCE_BYTES {
            let mut reservation = Reservation::new(Purpose::Output);
            reservation.charge(piece.len() as u64);
            reservation.await_client(true);
            piece = Reservation::attach(reservation, piece);
        }
        if let Some(memory) = &mut self.0 {
            **memory = CallMemory { is_converted: memory.is_converted, ..CallMemory::default() };
        }
        piece
    }

    /// Returns a body that is polled in this scope, and hands over its pieces.
    pub(crate) fn into_body(self, body: Body) -> Body {
        Body::new(ScopedBody { body, scope: self })
    }
}

/// Leaves a scope, also after a panic.
struct EnteredScope<'a> {
    scope: &'a mut Scope,
    outer: Option<Scope>,
}

impl Drop for EnteredScope<'_> {
    #[inline]
    fn drop(&mut self) {
        *self.scope = CURRENT.replace(self.outer.take()).unwrap_or_default();
    }
}

struct ScopedBody {
    body: Body,
    scope: Scope,
}

impl HttpBody for ScopedBody {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self { body, scope } = self.get_mut();
        let frame = ready!(scope.enter(|| Pin::new(body).poll_frame(context)));
        let hand_over = |frame: Frame<Bytes>| frame.map_data(|piece| scope.hand_over(piece));
        Poll::Ready(frame.map(|frame| frame.map(hand_over)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Outside of any scope, the change is not kept, because nothing would ever end it.
fn with_memory<T>(change: impl FnOnce(&mut CallMemory) -> T) -> T {
    let Some(mut scope) = CURRENT.take() else { return change(&mut CallMemory::default()) };
    let result = change(scope.0.get_or_insert_default());
    CURRENT.set(Some(scope));
    result
}

/// Like [`with_memory`], but allocates nothing for a call that has reserved nothing.
#[inline]
fn with_existing_memory<T>(change: impl FnOnce(&mut CallMemory) -> T) -> Option<T> {
    let mut scope = CURRENT.take()?;
    let result = scope.0.as_deref_mut().map(change);
    CURRENT.set(Some(scope));
    result
}

/// Runs work that is not part of a call. What it reserves ends with it.
pub async fn scoped<F: Future>(work: F) -> F::Output {
    Scope::default().run(pin!(work)).await
}

/// Waits in turn for `bytes`, unless they are within the allowance, and keeps them until the next
/// piece of this call's response.
///
/// # Errors
/// If they can never fit, or the call has waited for the request timeout.
pub async fn reserve(bytes: u64) -> Result<(), Refusal> {
    if bytes > ALLOWANCE_BYTES {
        // Boxed to keep the future of small calls small.
        adopt(Box::pin(reserve_apart(bytes)).await?);
    }
    Ok(())
}

/// Like [`reserve`], but the caller decides how long it keeps them.
///
/// # Errors
/// As [`reserve`].
pub async fn reserve_apart(bytes: u64) -> Result<Reservation, Refusal> {
    let held_bytes = with_existing_memory(|memory| memory.held_bytes() + memory.room.bytes());
    let reserved = Reservation::wait(bytes, held_bytes.unwrap_or(0)).await;
    reserved.inspect_err(|refusal| with_memory(|memory| memory.last_refusal = Some(*refusal)))
}

/// Like [`reserve`], but does not wait.
///
/// # Errors
/// If they do not fit now.
pub fn try_reserve(bytes: u64) -> Result<(), Refusal> {
    let mut reservation = Reservation::new(Purpose::Work);
    reservation.try_resize(bytes)?;
    adopt(reservation);
    Ok(())
}

/// Makes sure that this call has `bytes` in all, for memory that it has asked for before, or that
/// cannot be refused any more.
pub fn charge(bytes: u64) {
    if bytes <= ALLOWANCE_BYTES {
        return;
    }
    with_memory(|memory| {
        let missing_bytes = bytes.saturating_sub(memory.work_bytes());
        if missing_bytes > memory.room.bytes() {
            memory.room.reservation().charge(missing_bytes);
        }
    });
}

/// Counts what this call has reserved as [`Purpose::Resident`], because the call may now wait for
/// as long as its client likes. Some memory is then always left for the work of others.
///
/// # Errors
/// If it does not fit now.
pub fn make_resident() -> Result<(), Refusal> {
    let work = with_existing_memory(|memory| std::mem::take(&mut memory.reservations));
    let bytes: u64 = work.into_iter().flatten().map(|reservation| reservation.bytes()).sum();
    if bytes > 0 {
        let mut reservation = Reservation::new(Purpose::Resident);
        reservation.try_resize(bytes)?;
        adopt(reservation);
    }
    Ok(())
}

/// Keeps a reservation until the next piece of this call's response.
pub fn adopt(reservation: Reservation) {
    with_memory(|memory| memory.reservations.push(reservation.into()));
}

/// Notes the reservation of a request, which this call cannot give up while it waits.
pub(crate) fn note_held(request: &Arc<Reservation>) {
    with_memory(|memory| memory.request = Arc::downgrade(request));
}

/// Returns this call's reservations, for work that continues if the call is cancelled.
pub fn keep() -> Vec<Arc<Reservation>> {
    with_existing_memory(|memory| memory.reservations.clone()).unwrap_or_default()
}

/// Makes sure that `bytes` are reserved for the piece of the response that is being built.
///
/// # Errors
/// If they do not fit now. The caller drops what it has built, and tries [`poll_cover`].
#[inline]
pub fn cover(bytes: u64) -> Result<(), Refusal> {
    if bytes <= ALLOWANCE_BYTES {
        return Ok(());
    }
    with_memory(|memory| {
        memory.response_bytes = memory.response_bytes.max(bytes);
        memory.cover()
    })
}

/// Like [`cover`], for the values that are loaded from the disk.
///
/// # Errors
/// As [`cover`].
pub fn cover_loaded(bytes: u64) -> Result<(), Refusal> {
    with_memory(|memory| {
        memory.loaded_bytes = memory.loaded_bytes.max(bytes);
        memory.cover()
    })
}

/// Why this call last got no memory. The store's errors have no room for that.
pub fn last_refusal() -> Refusal {
    with_existing_memory(|memory| memory.last_refusal).flatten().unwrap_or(Refusal::Busy)
}

/// Whether [`cover`] has failed, and waiting may help.
pub fn is_short() -> bool {
    with_existing_memory(|memory| memory.room.is_short()) == Some(true)
}

/// Waits for the memory that [`cover`] has lacked. Ready when the work can be repeated. If there is
/// no memory by the deadline, the next failure is final.
pub fn poll_cover(context: &mut Context<'_>) -> Poll<()> {
    with_memory(|memory| {
        let held_bytes = memory.held_bytes();
        memory.room.poll_wait(context, held_bytes)
    })
}

/// Notes that this call's responses are converted to JSON.
pub fn expect_conversion() {
    with_memory(|memory| memory.is_converted = true);
}

/// The further memory for converting a response of `bytes`; 0 unless [`expect_conversion`] was
/// called. It is reserved together with the response, because a write cannot be refused later.
#[inline]
pub fn conversion_bytes(bytes: u64) -> u64 {
    let is_converted = with_existing_memory(|memory| memory.is_converted);
    // Base64 adds a third.
    if is_converted == Some(true) { bytes + bytes / 2 } else { 0 }
}

/// The most that this task's client can reserve, in bytes.
pub fn share_bytes() -> u64 {
    let share = CONNECTION
        .try_with(|connection| connection.memory_owner().share(connection.pool.capacity_bytes()));
    share.unwrap_or(u64::MAX)
}
