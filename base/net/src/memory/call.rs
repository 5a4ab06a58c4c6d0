//! The memory of one call.

use std::borrow::Cow;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::{Context, Poll, ready};

use axum_core::body::Body;
use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use quorate_memory::{Purpose, Refusal};

use super::ALLOWANCE_BYTES;
use super::reservation::{Client, Reservation, Room};

/// What one call has reserved, and for which client. The reservations end with the next piece of
/// the call's response, or when the last handle is dropped.
///
/// A handler borrows it from the connection. The body of a response outlives its handler, and so
/// keeps a handle from [`Self::share`]. A small call reserves nothing: it allocates nothing here,
/// and takes no lock.
pub struct CallMemory<'a> {
    client: Cow<'a, Client>,
    /// Set by the first reservation, or for a second handle.
    shared: OnceLock<Arc<Shared>>,
    is_converted: bool,
    /// Whether the call's connection applies [`crate::backpressure`] to it.
    has_backpressure: bool,
}

/// What the handles of a call have in common. One task uses them all, so the lock is uncontended.
#[derive(Default)]
struct Shared {
    /// Whether `reserved` is present, so that a short piece needs no lock.
    has_reserved: AtomicBool,
    /// See [`CallMemory::note_shared_piece`].
    is_piece_shared: AtomicBool,
    reserved: Mutex<Option<Box<Reserved>>>,
}

struct Reserved {
    /// Shared with the buffers and threads that may outlive the call.
    reservations: Vec<Arc<Reservation>>,
    /// That of its last long request, which ends with the request's buffer.
    request: Weak<Reservation>,
    room: Room,
    /// The two parts of `room`: the response, and the values that are loaded from the disk for it.
    response_bytes: u64,
    loaded_bytes: u64,
}

impl CallMemory<'static> {
    /// For work of the member itself, which has no connection. It is not counted, never waits and
    /// is never refused.
    pub fn for_member() -> Self {
        Self::with_client(Cow::Owned(Client::member()))
    }
}

impl<'a> CallMemory<'a> {
    /// For a new call of `client`, or for a step of work that outlives a call.
    #[inline]
    pub fn new(client: &'a Client) -> Self {
        Self::with_client(Cow::Borrowed(client))
    }

    /// For a call that has to share its connection with other calls.
    #[inline]
    pub(crate) fn with_backpressure(client: &'a Client) -> Self {
        Self { has_backpressure: true, ..Self::new(client) }
    }

    #[inline]
    fn with_client(client: Cow<'a, Client>) -> Self {
        Self { client, shared: OnceLock::new(), is_converted: false, has_backpressure: false }
    }

    /// The client for which the call reserves memory.
    #[inline]
    pub fn client(&self) -> &Client {
        &self.client
    }

    #[inline]
    pub(crate) fn has_backpressure(&self) -> bool {
        self.has_backpressure
    }

    /// Returns another handle to the same reservations, for the body of the request or response.
    pub fn share(&self) -> CallMemory<'static> {
        CallMemory {
            client: Cow::Owned(self.client().clone()),
            shared: OnceLock::from(self.shared.get_or_init(Arc::default).clone()),
            is_converted: self.is_converted,
            has_backpressure: self.has_backpressure,
        }
    }

    /// [`Self::share`] for a handler whose responses are converted to JSON.
    pub fn with_conversion(&self) -> CallMemory<'static> {
        CallMemory { is_converted: true, ..self.share() }
    }

    /// Whether the responses are converted to JSON.
    #[inline]
    pub fn is_converted(&self) -> bool {
        self.is_converted
    }

    /// The further memory for converting a response of `bytes`; 0 unless it is converted. It is
    /// reserved together with the response, because a write cannot be refused later.
    #[inline]
    pub fn conversion_bytes(&self, bytes: u64) -> u64 {
        if self.is_converted { json_bytes(bytes) } else { 0 }
    }

    /// Waits in turn for `bytes`, unless they are within the allowance, and keeps them until the
    /// next piece of the response.
    ///
    /// # Errors
    /// If they can never fit, or the call has waited for the request timeout.
    pub async fn reserve(&self, bytes: u64) -> Result<(), Refusal> {
        if bytes > ALLOWANCE_BYTES {
            // Boxed to keep the future of small calls small.
            self.adopt(Box::pin(self.reserve_apart(bytes)).await?);
        }
        Ok(())
    }

    /// Like [`Self::reserve`], but the caller decides how long it keeps them.
    ///
    /// # Errors
    /// As [`Self::reserve`].
    pub async fn reserve_apart(&self, bytes: u64) -> Result<Reservation, Refusal> {
        let held_bytes = self.update_existing(|call| call.held_bytes() + call.room.bytes());
        self.client.reservation(Purpose::Work).wait(bytes, held_bytes.unwrap_or(0)).await
    }

    /// Like [`Self::reserve`], but does not wait.
    ///
    /// # Errors
    /// If they do not fit now.
    pub fn try_reserve(&self, bytes: u64) -> Result<(), Refusal> {
        self.try_reserve_for(Purpose::Work, bytes)
    }

    fn try_reserve_for(&self, purpose: Purpose, bytes: u64) -> Result<(), Refusal> {
        let mut reservation = self.client.reservation(purpose);
        reservation.try_resize(bytes)?;
        self.adopt(reservation);
        Ok(())
    }

    /// Makes sure that the call has `bytes` in all, for memory that it has asked for before, or
    /// that cannot be refused any more.
    pub fn charge(&self, bytes: u64) {
        if bytes <= ALLOWANCE_BYTES {
            return;
        }
        self.update(|call| {
            let missing_bytes = bytes.saturating_sub(call.work_bytes());
            if missing_bytes > call.room.bytes() {
                call.room.reservation().charge(missing_bytes);
            }
        });
    }

    /// Counts what the call has reserved as [`Purpose::Resident`], because it may now wait for as
    /// long as its client likes. Some memory is then always left for the work of others.
    ///
    /// # Errors
    /// If it does not fit now.
    pub fn make_resident(&self) -> Result<(), Refusal> {
        let work = self.update_existing(|call| std::mem::take(&mut call.reservations));
        let bytes: u64 = work.into_iter().flatten().map(|reservation| reservation.bytes()).sum();
        if bytes == 0 {
            return Ok(());
        }
        self.try_reserve_for(Purpose::Resident, bytes)
    }

    /// Keeps a reservation until the next piece of the response.
    pub fn adopt(&self, reservation: Reservation) {
        self.update(|call| call.reservations.push(reservation.into()));
    }

    /// Notes the reservation of a request, which the call cannot give up while it waits.
    pub(crate) fn note_held(&self, request: &Arc<Reservation>) {
        self.update(|call| call.request = Arc::downgrade(request));
    }

    /// Returns the call's reservations, for work that continues if the call is cancelled.
    pub fn keep(&self) -> Vec<Arc<Reservation>> {
        self.update_existing(|call| call.reservations.clone()).unwrap_or_default()
    }

    /// Makes sure that `bytes` are reserved for the piece of the response that is being built.
    /// Never waits, so the store may be locked.
    ///
    /// # Errors
    /// After [`Refusal::Busy`], the caller drops what it has built, calls [`Self::wait_for_room`],
    /// and begins again.
    #[inline]
    pub fn cover(&self, bytes: u64) -> Result<(), Refusal> {
        if bytes <= ALLOWANCE_BYTES {
            return Ok(());
        }
        self.update(|call| {
            call.response_bytes = call.response_bytes.max(bytes);
            call.cover()
        })
    }

    /// Like [`Self::cover`], for the values that are loaded from the disk.
    ///
    /// # Errors
    /// As [`Self::cover`].
    pub fn cover_loaded(&self, bytes: u64) -> Result<(), Refusal> {
        self.update(|call| {
            call.loaded_bytes = call.loaded_bytes.max(bytes);
            call.cover()
        })
    }

    /// Whether the last [`Self::cover`] has failed with [`Refusal::Busy`].
    pub fn lacks_room(&self) -> bool {
        self.update_existing(|call| call.room.is_short()).unwrap_or(false)
    }

    /// Waits in turn for the memory that [`Self::cover`] has lacked, if any.
    ///
    /// # Errors
    /// As [`Self::reserve`].
    pub fn wait_for_room(&self) -> impl Future<Output = Result<(), Refusal>> {
        poll_fn(|context| self.poll_room(context))
    }

    /// [`Self::wait_for_room`] for a `poll` function.
    pub fn poll_room(&self, context: &mut Context<'_>) -> Poll<Result<(), Refusal>> {
        let polled = self.update_existing(|call| {
            let held_bytes = call.held_bytes();
            call.room.poll_wait(context, held_bytes)
        });
        polled.unwrap_or(Poll::Ready(Ok(())))
    }

    /// Notes that other calls may send the same buffer as the next piece of the response, so that
    /// it counts only once. A long piece must be from [`Client::try_share`], or the call must have
    /// reserved memory for it.
    #[inline]
    pub fn note_shared_piece(&self) {
        self.shared.get_or_init(Arc::default).is_piece_shared.store(true, Relaxed);
    }

    #[inline]
    pub(crate) fn is_piece_shared(&self) -> bool {
        self.shared.get().is_some_and(|shared| shared.is_piece_shared.load(Relaxed))
    }

    /// Ends the reservations for a piece of the response. A long piece gets one of its own.
    #[inline]
    pub(crate) fn hand_over(&self, mut piece: Bytes) -> Bytes {
        if piece.len() as u64 >= ALLOWANCE_BYTES {
            piece = self.charge_output(piece);
        }
        if let Some(shared) = self.shared.get() {
            shared.is_piece_shared.store(false, Relaxed);
            if shared.has_reserved.load(Relaxed) {
                shared.release();
            }
        }
        piece
    }

    /// Like [`Self::hand_over`] for a shared piece, but a short one gets a reservation, too.
    #[cold]
    pub(crate) fn hand_over_reserved(&self, piece: Bytes) -> Bytes {
        let piece = self.hand_over(piece);
        if piece.len() as u64 >= ALLOWANCE_BYTES {
            return piece;
        }
        self.client.share_until_read(piece)
    }

    #[cold]
    fn charge_output(&self, piece: Bytes) -> Bytes {
        if self.is_piece_shared() {
            return self.client.share_until_read(piece);
        }
        let mut reservation = self.client.reservation(Purpose::Output);
        reservation.charge(piece.len() as u64);
        reservation.await_client(true);
        Reservation::attach(reservation, piece)
    }

    /// Returns a body that hands over its pieces.
    pub(crate) fn into_body(self, body: Body) -> Body {
        let Self { client, shared, is_converted, has_backpressure } = self;
        let client = Cow::Owned(client.into_owned());
        let memory = CallMemory { client, shared, is_converted, has_backpressure };
        Body::new(CountedBody { body, memory })
    }

    #[inline(never)]
    fn update<T>(&self, change: impl FnOnce(&mut Reserved) -> T) -> T {
        let shared = self.shared.get_or_init(Arc::default);
        shared.has_reserved.store(true, Relaxed);
        change(shared.lock().get_or_insert_with(|| Box::new(Reserved::new(&self.client))))
    }

    /// Like [`Self::update`], but does nothing for a call that has reserved nothing.
    fn update_existing<T>(&self, change: impl FnOnce(&mut Reserved) -> T) -> Option<T> {
        self.shared.get()?.lock().as_deref_mut().map(change)
    }
}

/// The memory for the JSON text of a response of `bytes`. Base64 adds a third.
#[inline]
pub fn json_bytes(bytes: u64) -> u64 {
    bytes + bytes / 2
}

impl Shared {
    #[cold]
    fn release(&self) {
        self.has_reserved.store(false, Relaxed);
        *self.lock() = None;
    }

    fn lock(&self) -> MutexGuard<'_, Option<Box<Reserved>>> {
        self.reserved.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Reserved {
    fn new(client: &Client) -> Self {
        Self {
            reservations: Vec::new(),
            request: Weak::new(),
            room: Room::new(client),
            response_bytes: 0,
            loaded_bytes: 0,
        }
    }

    fn work_bytes(&self) -> u64 {
        self.reservations.iter().map(|reservation| reservation.bytes()).sum()
    }

    /// All that the call keeps while its room waits.
    fn held_bytes(&self) -> u64 {
        self.work_bytes() + self.request.upgrade().map_or(0, |request| request.bytes())
    }

    fn cover(&mut self) -> Result<(), Refusal> {
        self.room.cover(self.response_bytes + self.loaded_bytes)
    }
}

struct CountedBody {
    body: Body,
    memory: CallMemory<'static>,
}

impl HttpBody for CountedBody {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Self { body, memory } = self.get_mut();
        let frame = ready!(Pin::new(body).poll_frame(context));
        Poll::Ready(frame.map(|frame| Ok(frame?.map_data(|piece| memory.hand_over(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
