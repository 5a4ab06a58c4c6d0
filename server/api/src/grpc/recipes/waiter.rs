//! A call of Lock or Campaign, from its admission until it holds the lock or has left the queue.
//!
//! Each has its own task, so that it leaves the queue when its client disconnects, whatever was in
//! flight. A call that waits outlasts its token. If its user loses the rights, it fails, and this
//! member removes what the call has created.
//!
//! Thousands of these tasks may exist, so their futures are kept small. `select!` has room for each
//! of its futures twice, and therefore gets pinned references.
//!
//! WAITER-1: a call reserves the memory for its whole wait before it creates a lease or a key. If
//!     there is none, it is refused, and the calls in the queue keep their positions.
//! WAITER-2: a waiting call reserves no memory for a txn. One deletion or disconnect can wake all
//!     calls, so each needs one of a few permits to continue.

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_auth::Caller;
use quorate_net::memory::{self, CallMemory, Client, Purpose, Reservation};
use quorate_net::spawn_for_client;
use quorate_node::{Node, Unavailable};
use quorate_proto::etcdserverpb::{LeaseRevokeRequest, ResponseHeader};
use quorate_proto::recipes::{Contender, LockGrant, Next, Txn, below};
use quorate_store::Store;
use quorate_store::auth::Rights;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::sleep;
use tonic::Status;

use super::{RecipeApi, WATCHED_COPIES, point};
use crate::grpc::status::{self, without_code};

const RENEW_INTERVAL: Duration = Duration::from_secs(20);
/// How often the rights of a waiting call are checked.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The memory of a waiter beside its task and its keys, in bytes: its two watchers, and the part
/// of its call that the connection does not count.
const OTHER_BYTES: u64 = 3 << 10;
/// The further memory of a call until it first waits, for its txns, in bytes.
const ENTRY_BYTES: u64 = 4 << 10;
/// The longest slash and lease that follow a lock's name in a key, in bytes.
const KEY_SUFFIX_BYTES: u64 = 18;
/// Waiters leave one part in this many of their user's share to other calls. Without that, the
/// holder's Unlock could be refused. It is less than the margin that new calls have beyond a share,
/// so that work which fills the share does not refuse waiters (MEMORY-1).
const SPARE_ONE_IN: u64 = 32;
/// The same for a call whose lock is free, so that a full queue does not refuse other locks.
const FREE_LOCK_SPARE_ONE_IN: u64 = 128;
/// A queue of up to this many keys is faster to search than the history.
const SHORT_QUEUE_KEYS: usize = 32;

/// What the caller holds, with the response's header; `None` if it lost its position in the queue.
type Outcome = Result<Option<(ResponseHeader, LockGrant)>, Status>;

struct Waiter {
    recipes: RecipeApi,
    client: Client,
    caller: Caller,
    contender: Contender,
    /// A lease that was created for this call. Only this call knows and renews it.
    new_lease: Option<i64>,
    reservation: Reservation,
    /// The part of `reservation` that ends with the first wait, in bytes.
    entry_bytes: u64,
    /// Held from a wake-up until the next wait (WAITER-2).
    step_permit: Option<OwnedSemaphorePermit>,
    /// The longest key of another contender that `reservation` covers, in bytes.
    watched_key_bytes: u64,
    /// Those of a long request, whose buffer the contender keeps.
    _request_reservations: Vec<Arc<Reservation>>,
}

impl RecipeApi {
    /// Waits until a contender holds the lock or the leadership with this `name`. Returns its
    /// lease, which is new if `lease` is zero.
    pub(super) async fn acquire(
        &self,
        memory: &CallMemory<'_>,
        caller: &Caller,
        name: &[u8],
        lease: i64,
        contender: impl FnOnce(i64) -> Contender,
    ) -> Result<(i64, Option<(ResponseHeader, LockGrant)>), Status> {
        memory.make_resident().map_err(no_memory)?;
        let is_new = lease == 0;
        // These are boxed, because this future lasts for the whole wait.
        let caller = Box::pin(self.identified(caller)).await?;
        let key_bytes = name.len() as u64 + KEY_SUFFIX_BYTES;
        let is_free = Box::pin(self.is_free(name)).await;
        let reservation = reserve(memory, key_bytes, is_free).map_err(no_memory)?;
        let lease = Box::pin(self.lease_or_new(memory, &caller, lease)).await?;
        let waiter = Box::new(Waiter {
            recipes: self.clone(),
            client: memory.client().clone(),
            caller,
            contender: contender(lease),
            new_lease: is_new.then_some(lease),
            reservation,
            entry_bytes: ENTRY_BYTES,
            step_permit: None,
            watched_key_bytes: key_bytes,
            _request_reservations: memory.keep(),
        });
        let (sender, receiver) = oneshot::channel();
        // A disconnect drops this future. The task survives that, and can remove the key.
        spawn_for_client(Box::pin(waiter.run(sender)));
        let stopped = |_| Err(without_code(status::unavailable(Unavailable::Stopped)));
        Ok((lease, receiver.await.unwrap_or_else(stopped)?))
    }

    /// Whether this member knows of no contender for `name`.
    async fn is_free(&self, name: &[u8]) -> bool {
        let queue = below(&[name, b"/"].concat().into());
        self.api.view(|store| store.scan(&queue, store.revision()).next().is_none()).await
    }
}

impl Waiter {
    async fn run(mut self: Box<Self>, mut sender: oneshot::Sender<Outcome>) {
        let outcome = {
            let renewing = pin!(renew(self.recipes.api.node.clone(), self.new_lease));
            let contending = pin!(self.contend(&mut sender));
            tokio::select! {
                outcome = contending => outcome,
                never = renewing => match never {},
            }
        };
        let is_granted = matches!(outcome, Ok(Some(_)));
        let is_delivered = sender.send(outcome).is_ok();
        // If the client never learns of a lock on a new lease, nobody could release it. On the
        // client's lease, the lock stays held until that lease ends.
        let is_abandoned = !is_granted || self.new_lease.is_some() && !is_delivered;
        if is_abandoned {
            self.clean_up().await;
        }
    }

    /// Contends until the outcome is known, or the client has disconnected.
    async fn contend(&mut self, sender: &mut oneshot::Sender<Outcome>) -> Outcome {
        // Not cancelled: otherwise it would be unknown whether there is a key to delete.
        let (header, next) = self.enter().await?;
        let interrupt = pin!(self.recipes.api.interrupt(false, true));
        let decided = pin!(self.follow(header, next));
        tokio::select! {
            // Handle a response first: without it, the contender cannot leave the queue.
            biased;
            outcome = decided => outcome,
            () = sender.closed() => Ok(None),
            // On a stalled member, the key would win the lock without its client learning that.
            status = interrupt => Err(without_code(status)),
        }
    }

    /// Puts the contender's key. Every member applies that txn, so it does not search a long queue.
    async fn enter(&mut self) -> Result<(ResponseHeader, Next), Status> {
        let join = self.recipes.api.view(|store| self.contender.join(store, SHORT_QUEUE_KEYS));
        if let Some(join) = join.await
            && self.permit().await.is_ok()
        {
            let (header, next) = self.advance(&join).await?;
            if self.contender.has_entered() {
                return Ok((header, next));
            }
        }
        let enter = self.contender.enter();
        self.advance(&enter).await
    }

    /// Takes the steps that follow the first txn, whose response has this `header`.
    async fn follow(&mut self, mut header: ResponseHeader, mut next: Next) -> Outcome {
        if next == Next::Send(self.contender.check()) {
            let api = &self.recipes.api;
            let wait = api.view(|store| self.contender.find_predecessor(store, SHORT_QUEUE_KEYS));
            next = wait.await.unwrap_or(next);
        }
        loop {
            let txn = match next {
                Next::Send(txn) => txn,
                Next::Wait { key, from } => {
                    self.reserve_for_watching(&key)?;
                    self.step_permit = None;
                    self.wait(&key, from).await?;
                    self.acquire_step_permit().await;
                    // A change is only a hint: an earlier waiter may have left without the lock
                    // being free.
                    self.contender.check()
                }
                Next::Acquired(grant) => return Ok(Some((header, grant))),
                Next::Lost => return Ok(None),
            };
            (header, next) = self.advance(&txn).await?;
        }
    }

    /// Executes a txn. Its response may have another contender's value, which this one must not
    /// keep while it waits.
    async fn advance(&mut self, txn: &Txn) -> Result<(ResponseHeader, Next), Status> {
        let memory = CallMemory::new(&self.client);
        let (header, response) = self.recipes.run_step_unboxed(&memory, &self.caller, txn).await?;
        Ok((header, self.contender.next(&response)))
    }

    async fn acquire_step_permit(&mut self) {
        if self.step_permit.is_none() {
            let permits = self.recipes.api.resources.woken_waiters.clone();
            self.step_permit = Some(permits.acquire_owned().await.expect("it is never closed"));
        }
    }

    /// Only a key that is no contender's for the same name can need more memory.
    fn reserve_for_watching(&mut self, key: &[u8]) -> Result<(), Status> {
        let further_bytes = (key.len() as u64).saturating_sub(self.watched_key_bytes);
        let bytes = self.reservation.bytes() - self.entry_bytes + WATCHED_COPIES * further_bytes;
        self.reservation.try_resize(bytes).map_err(no_memory)?;
        self.entry_bytes = 0;
        self.watched_key_bytes += further_bytes;
        Ok(())
    }

    /// Waits for a change of the `predecessor` from revision `from` on.
    async fn wait(&self, predecessor: &Bytes, from: i64) -> Result<(), Status> {
        let predecessor = point(predecessor);
        // Its own key may be deleted first: with the lease, or by a client.
        let contender_key = point(self.contender.key());
        let predecessor_changed = pin!(self.recipes.changed(&predecessor, from));
        let contender_changed = pin!(self.recipes.changed(&contender_key, from));
        let rights_lost = pin!(self.rights_lost());
        tokio::select! {
            _ = predecessor_changed => Ok(()),
            _ = contender_changed => Ok(()),
            status = rights_lost => Err(status),
        }
    }

    /// Waits until the caller may no longer contend. The call must not wait for its turn to find
    /// that out: by then its key holds the lock, and [`Contender::withdraw`] leaves it there.
    async fn rights_lost(&self) -> Status {
        loop {
            sleep(RECHECK_INTERVAL).await;
            if let Err(status) = self.permit().await {
                return without_code(status);
            }
        }
    }

    /// Refuses a caller that may not enter the contender's queue now.
    async fn permit(&self) -> Result<(), Status> {
        let api = &self.recipes.api;
        if !api.node.logins().identities().is_enabled() {
            return Ok(());
        }
        let requester = api.requester(&self.caller).await?;
        let enter = self.contender.enter().command().map_err(status::refused)?;
        let may = |store: &Store, _: &Rights| store.permit_read_txn(&requester, &enter).is_ok();
        api.permit(&requester, may).await
    }

    /// Removes the key of a call that has failed, or its new lease with that key.
    async fn clean_up(&mut self) {
        self.acquire_step_permit().await;
        // The user had the rights when the key was created, and the key would block the queue.
        if self.contender.has_entered() && self.permit().await.is_err() {
            self.caller = Caller::member();
        }
        let api = &self.recipes.api;
        let memory = CallMemory::new(&self.client);
        if let Some(id) = self.new_lease {
            // Only this call knows the lease. If revoking it fails, it expires.
            if let Ok(requester) = api.requester(&self.caller).await {
                let _ = api.revoke(&memory, &requester, LeaseRevokeRequest { id }).await;
            }
        } else if let Some(txn) = self.contender.withdraw() {
            // If leaving the queue fails, the key is deleted when its lease expires.
            let _ = self.recipes.run_step_unboxed(&memory, &self.caller, &txn).await;
        }
    }
}

/// Keeps a lease alive, if there is one.
async fn renew(node: Node, lease: Option<i64>) -> ! {
    let Some(lease) = lease else { pending::<!>().await };
    loop {
        sleep(RENEW_INTERVAL).await;
        // If this fails, the next renewal may succeed.
        let _ = node.leases().renew(&[lease]).await;
    }
}

/// Reserves the memory of a waiter whose key has `key_bytes` (WAITER-1).
fn reserve(
    memory: &CallMemory<'_>,
    key_bytes: u64,
    is_free: bool,
) -> Result<Reservation, memory::Refusal> {
    // The allocator rounds up.
    let task_bytes = (future_bytes(Waiter::run) + size_of::<Waiter>()) as u64 * 9 / 8;
    // It watches two keys. The reservation of a long request covers their copies already.
    let request_bytes = memory.keep().iter().map(|reservation| reservation.bytes()).sum();
    let copied_bytes = (2 * WATCHED_COPIES * key_bytes).saturating_sub(request_bytes);
    let client = memory.client();
    let mut reservation = client.reservation(Purpose::Resident);
    let bytes = task_bytes + OTHER_BYTES + ENTRY_BYTES + copied_bytes;
    let spare_one_in = if is_free { FREE_LOCK_SPARE_ONE_IN } else { SPARE_ONE_IN };
    reservation.try_resize_with_spare(bytes, client.share_bytes() / spare_one_in)?;
    Ok(reservation)
}

/// The size of the future that a function returns.
fn future_bytes<A, B, F: Future>(_: fn(A, B) -> F) -> usize {
    size_of::<F>()
}

fn no_memory(refusal: memory::Refusal) -> Status {
    match refusal {
        memory::Refusal::Busy => Status::resource_exhausted(
            "etcdserver: this member has no memory for another call that waits for a lock or an \
             election: retry later, use another member, or raise the member's memory limit",
        ),
        memory::Refusal::TooLarge { .. } => status::no_memory(refusal),
    }
}
