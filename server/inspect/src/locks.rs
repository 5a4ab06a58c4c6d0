//! Lists locks and elections, with the holder and the queue of each.
//!
//! The store knows no locks, only keys. A contender's key is the lock's name, a slash, and the id
//! of the lease that the key is attached to. So the names are found among the keys of the leases.
//! Then the prefix of each name is read at one revision, because a contender waits for every older
//! key with that prefix, even if it is ordinary data or belongs to a lock with a longer name.
//!
//! LOCKLIST-1: a key is listed as a holder only if it is a contender's key of exactly that lock,
//!     and the oldest key with the lock's prefix. The console's Release deletes that key.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use quorate_api::grpc::{count, status};
use quorate_net::backpressure::long_read_turn;
use quorate_net::memory::CallMemory;
use quorate_node::list::{Largest, MAX_LIST_BYTES};
use quorate_node::{Pace, Pinned};
use quorate_proto::inspect::{LockContender, LockQueue, LocksRequest, LocksResponse};
use quorate_proto::list::limit;
use quorate_proto::recipes::{below, key_suffix};
use quorate_store::auth::Rights;
use quorate_store::{Key, KeyRange, KeyVersion, ReadError, Requester, Revision, Store};
use tonic::Status;

use crate::handlers::InspectApi;

const LIMIT: usize = 100;
const MAX_WAITERS: usize = 100;
/// What a contender adds to a response beside its key, at most, in bytes.
const CONTENDER_BYTES: usize = 400;

/// Finds the first names of locks among the keys of all leases.
struct NameScan {
    max_names: usize,
    names: BTreeSet<Bytes>,
    name_bytes: usize,
    /// A limit has left out names.
    more: bool,
    /// The lease and the key that the next step begins with.
    next_lease: i64,
    next_key: Option<Key>,
}

impl NameScan {
    fn new(max_names: usize) -> Self {
        Self {
            max_names,
            names: BTreeSet::new(),
            name_bytes: 0,
            more: false,
            next_lease: i64::MIN,
            next_key: None,
        }
    }

    /// Examines the next keys. Returns whether some are left.
    fn step(&mut self, store: &Store, rights: &Rights) -> bool {
        let mut pace = Pace::default();
        for (id, lease) in store.leases().range(self.next_lease..) {
            if *id != self.next_lease {
                self.next_lease = *id;
                self.next_key = None;
            }
            // A lease without keys takes time, too.
            if !pace.admit(&[]) {
                return true;
            }
            let suffix = key_suffix(*id);
            let start = self.next_key.take().map_or(Bound::Unbounded, Bound::Included);
            for key in lease.keys.range((start, Bound::Unbounded)) {
                if !pace.admit(key) {
                    self.next_key = Some(key.clone());
                    return true;
                }
                // Without all keys of the prefix, the holder is unknown.
                if let Some(name) = key.strip_suffix(suffix.as_bytes())
                    && rights.may_read(&keys_of(name))
                {
                    self.add(Bytes::from_owner(key.clone()).slice(..name.len()));
                }
            }
        }
        false
    }

    fn add(&mut self, name: Bytes) {
        let bytes = name.len();
        if self.names.insert(name) {
            self.name_bytes += bytes;
        }
        while self.names.len() > self.max_names
            || self.name_bytes > MAX_LIST_BYTES && self.names.len() > 1
        {
            self.name_bytes -= self.names.pop_last().expect("it has several names").len();
            self.more = true;
        }
    }
}

/// Reads the keys with the prefix of one lock.
struct QueueScan {
    name: Bytes,
    rest: KeyRange,
    /// The oldest contenders.
    contenders: Largest<Contender>,
    contender_count: u64,
    /// The oldest key that is not a contender's, with its create revision.
    oldest_other: Option<(Revision, Key)>,
}

/// A contender as the store has it.
struct Contender {
    key: Key,
    created: Revision,
    lease: i64,
}

/// A lock before the details of its contenders are read.
struct Queue {
    /// Without its holder and its waiters.
    lock: LockQueue,
    /// The oldest first.
    contenders: Vec<Contender>,
}

impl QueueScan {
    fn new(name: Bytes) -> Self {
        Self {
            rest: keys_of(&name),
            name,
            contenders: Largest::new(1 + MAX_WAITERS),
            contender_count: 0,
            oldest_other: None,
        }
    }

    /// Examines the next keys. Returns whether some are left.
    fn step(&mut self, store: &Store, revision: Revision) -> bool {
        let mut pace = Pace::default();
        for (key, version) in store.visit(&self.rest, revision) {
            if !pace.admit(key) {
                self.rest.start = Bytes::from_owner(key.clone());
                return true;
            }
            if let Some(version) = version {
                self.add(key, version);
            }
        }
        false
    }

    fn add(&mut self, key: &Key, version: &KeyVersion) {
        let created = version.create();
        let lease = version.expiry().lease();
        if lease != 0 && key[self.name.len()..] == *key_suffix(lease).as_bytes() {
            self.contender_count += 1;
            let age = u64::MAX - created.get();
            self.contenders.add(age, || Contender { key: key.clone(), created, lease });
        } else if self.oldest_other.as_ref().is_none_or(|(oldest, _)| created < *oldest) {
            self.oldest_other = Some((created, key.clone()));
        }
    }

    /// Returns `None` if the lock had no contender at the scanned revision.
    fn into_queue(self) -> Option<Queue> {
        let (contenders, _) = self.contenders.into_items();
        let first = contenders.first()?;
        let mut lock = LockQueue { name: self.name, ..LockQueue::default() };
        match self.oldest_other {
            // An older key of another kind blocks the lock, so it has no holder (LOCKLIST-1).
            Some((created, key)) if created < first.created => {
                lock.blocking_key = Bytes::from_owner(key);
                lock.waiter_count = count(self.contender_count);
            }
            _ => lock.waiter_count = count(self.contender_count - 1),
        }
        Some(Queue { lock, contenders })
    }
}

impl Queue {
    fn has_holder(&self) -> bool {
        self.lock.blocking_key.is_empty()
    }

    /// Drops the waiters that do not fit into `max_bytes`. Returns the size in the response.
    fn truncate(&mut self, max_bytes: usize) -> usize {
        let key_bytes = self.contenders.iter().map(|contender| contender.key.len()).max();
        let contender_bytes = key_bytes.unwrap_or(0) + CONTENDER_BYTES;
        let max_contenders = MAX_WAITERS + usize::from(self.has_holder());
        self.contenders.truncate((max_bytes / contender_bytes).clamp(1, max_contenders));
        self.lock.name.len()
            + self.lock.blocking_key.len()
            + contender_bytes * self.contenders.len()
    }
}

impl InspectApi<'_> {
    /// Answers `Locks`.
    pub(crate) async fn locks(
        &self,
        requester: &Requester,
        request: LocksRequest,
    ) -> Result<LocksResponse, Status> {
        self.api.refuse_in_mirror().await?;
        self.api.linearize().await?;
        let mut scan = NameScan::new(limit(request.limit, LIMIT));
        while self.view_with_rights(requester, |store, rights| scan.step(store, rights)).await? {}
        let (pinned, revision) = self.api.node.reader().pin(0).await.map_err(status::refused)?;
        let mut more = scan.more;
        let mut queues = Vec::new();
        let mut free_bytes = MAX_LIST_BYTES;
        for name in scan.names {
            if free_bytes == 0 {
                more = true;
                break;
            }
            let queue =
                read_queue(self.memory, &pinned, requester, name).await.map_err(status::read)?;
            if let Some(mut queue) = queue {
                free_bytes = free_bytes.saturating_sub(queue.truncate(free_bytes));
                queues.push(queue);
            }
            long_read_turn(self.memory).await;
        }
        drop(pinned);
        let locks = self.describe_queues(requester, queues).await?;
        Ok(LocksResponse { header: Some(self.api.header(revision)), locks, more })
    }

    /// Adds the values, the leases and the users of the contenders.
    async fn describe_queues(
        &self,
        requester: &Requester,
        queues: Vec<Queue>,
    ) -> Result<Vec<LockQueue>, Status> {
        let contenders: Vec<_> = queues.iter().flat_map(|queue| &queue.contenders).collect();
        let mut contenders = self.describe_contenders(requester, &contenders).await?.into_iter();
        let locks = self.view_with_rights(requester, |_, rights| {
            let mut locks = Vec::new();
            for queue in queues {
                let mut waiters = contenders.by_ref().take(queue.contenders.len());
                let holder = if queue.has_holder() { waiters.next() } else { None };
                let may_release = holder
                    .as_ref()
                    .is_some_and(|holder| rights.may_write(&KeyRange::point(holder.key.clone())));
                locks.push(LockQueue {
                    holder,
                    waiters: waiters.collect(),
                    may_release,
                    ..queue.lock
                });
            }
            locks
        });
        locks.await
    }

    async fn describe_contenders(
        &self,
        requester: &Requester,
        contenders: &[&Contender],
    ) -> Result<Vec<LockContender>, Status> {
        let keys: Vec<_> =
            contenders.iter().map(|contender| Bytes::from_owner(contender.key.clone())).collect();
        let ids: Vec<_> = contenders.iter().map(|contender| contender.lease).collect();
        let details = self.details(requester, &keys).await?;
        let leases = self.lease_details(requester, &ids).await?;
        let described = self.view_with_rights(requester, |store, rights| {
            let mut described = Vec::new();
            for ((contender, details), lease) in contenders.iter().zip(details).zip(leases) {
                let user = if rights.is_root() { store.author(contender.created) } else { None };
                described.push(LockContender {
                    key: Bytes::from_owner(contender.key.clone()),
                    create_revision: contender.created.to_wire(),
                    details: Some(details),
                    lease: Some(lease),
                    user: user.unwrap_or_default().to_owned(),
                });
            }
            described
        });
        described.await
    }
}

async fn read_queue(
    memory: &CallMemory<'_>,
    pinned: &Pinned,
    requester: &Requester,
    name: Bytes,
) -> Result<Option<Queue>, ReadError> {
    let mut scan = QueueScan::new(name);
    let scanned = pinned.scan(memory, |store| {
        // The permissions may have changed since the name was found.
        store.permit_read(requester, &scan.rest)?;
        Ok(scan.step(store, pinned.revision()))
    });
    scanned.await?;
    Ok(scan.into_queue())
}

/// The keys for which the contenders of a lock wait.
fn keys_of(name: &[u8]) -> KeyRange {
    below(&[name, b"/"].concat().into())
}
