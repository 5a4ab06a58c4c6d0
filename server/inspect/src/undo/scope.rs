//! Which keys an undo concerns, and what restores each of them.

use std::sync::Arc;

use bytes::Bytes;
use quorate_api::grpc::status;
use quorate_kubernetes::is_object;
use quorate_node::{Pace, Pinned, Reader};
use quorate_proto::inspect::UndoRequest;
use quorate_store::command::{Blob, DeleteRange, Op, Put};
use quorate_store::tree::View;
use quorate_store::{
    Key, KeyKind, KeyRange, KeyVersion, Position, ReadError, Refusal, Requester, Revision, Store,
    ValueError, Values,
};
use tonic::Status;

/// Why UNDO-4 leaves a key out.
const LEASED: &str =
    "the key has or had a lease or TTL and may be a lock (see `undo --with-leased-keys`)";

/// A key that differs from its earlier state.
pub(super) struct Difference {
    pub(super) key: Key,
    /// The revision that wrote its earlier version, if it existed.
    pub(super) before: Option<Revision>,
    /// The revision that wrote its current version, if it exists.
    pub(super) now: Option<Revision>,
    /// The last revision that changed it after the one to undo, if any.
    pub(super) changed_again: Option<Revision>,
    /// Whether it replaces, writes or deletes an object of Kubernetes.
    pub(super) is_kubernetes: bool,
    /// What restores it, or why it is left out.
    pub(super) op: Result<Op, String>,
}

/// The keys to restore, and the revisions to compare.
pub(super) struct Scope {
    /// The revision to undo; `None` to restore all keys of the range.
    undone: Option<Revision>,
    /// `None`: all keys that `undone` has changed.
    range: Option<KeyRange>,
    /// The earlier state.
    pinned: Pinned,
    /// The keys are compared with their state at this revision.
    pub(super) now: Revision,
    with_leased_keys: bool,
}

impl Scope {
    pub(super) async fn new(reader: &Arc<Reader>, request: &UndoRequest) -> Result<Self, Status> {
        let undone = Revision::from_wire(request.revision);
        let range = range(request);
        let before = match (undone, Revision::from_wire(request.to_revision)) {
            // Nothing was written before revision 2.
            (Some(undone), None) => undone.previous().max(Revision::FIRST),
            (None, Some(to)) if range.is_some() => to,
            _ => {
                let reason = "set either `revision`, or `to_revision` and `key`";
                return Err(Status::invalid_argument(reason));
            }
        };
        let refused = |refusal| refused(undone, refusal);
        let (pinned, latest) = reader.pin(before.to_wire()).await.map_err(refused)?;
        // Compare with the state that the user previewed, not with the latest one (UNDO-1).
        let now = Revision::from_wire(request.shown_revision).unwrap_or(latest);
        if let Some(requested) = undone.into_iter().chain([now]).find(|at| *at > latest) {
            return Err(refused(Refusal::Future { requested: requested.to_wire(), latest }));
        }
        if now < before {
            let reason = "`shown_revision` is older than the target revision";
            return Err(Status::invalid_argument(reason));
        }
        Ok(Self { undone, range, pinned, now, with_leased_keys: request.with_leased_keys })
    }

    /// Reads the state, as long as the earlier revision is not compacted.
    pub(super) async fn read<T>(
        &self,
        read: impl FnMut(&Store, &dyn Values) -> Result<T, ValueError>,
    ) -> Result<T, Status> {
        self.pinned.read(read).await.map_err(|error| match error {
            ReadError::Refused(refusal) => refused(self.undone, refusal),
            ReadError::Value(error) => status::value(error),
        })
    }

    /// The keys that may differ from their earlier state, in order. Without a range, it ends at
    /// the first key that `requester` may not read.
    pub(super) async fn changed_keys(&self, requester: &Requester) -> Result<Vec<Key>, Status> {
        let keys = match (self.undone, &self.range) {
            (Some(undone), _) => self.changed_by(undone, requester).await,
            (None, Some(range)) => self.changed_in(range.clone()).await,
            (None, None) => unreachable!("`new` refuses this"),
        };
        keys.map_err(|refusal| refused(self.undone, refusal))
    }

    async fn changed_by(
        &self,
        undone: Revision,
        requester: &Requester,
    ) -> Result<Vec<Key>, Refusal> {
        let mut keys = Vec::new();
        let mut next = Position::start_of(undone);
        let scanned = self.pinned.scan(|store| {
            let mut pace = Pace::default();
            for change in store.changes_from(next).take_while(|change| change.revision == undone) {
                let key = change.key;
                if !pace.admit(key) {
                    return Ok(true);
                }
                next.sub = change.sub + 1;
                if change.kind != KeyKind::Key {
                    continue;
                }
                if let Some(range) = &self.range {
                    if !range.contains(key) {
                        continue;
                    }
                } else {
                    // Without a range, the caller could not check the permission in advance.
                    store.permit_read(requester, &KeyRange::point(Bytes::copy_from_slice(key)))?;
                }
                keys.push(key.clone());
            }
            Ok(false)
        });
        scanned.await?;
        // The history lists the keys in the order in which they were written.
        keys.sort_unstable();
        Ok(keys)
    }

    async fn changed_in(&self, mut rest: KeyRange) -> Result<Vec<Key>, Refusal> {
        let mut keys = Vec::new();
        let scanned = self.pinned.scan(|store| {
            let mut pace = Pace::default();
            let mut last = None;
            let visited = store.visit(&rest, self.pinned.revision());
            for (key, before) in visited.take_while(|(key, _)| pace.admit(key)) {
                let written =
                    |version: Option<&KeyVersion>| version.map(|version| version.revision());
                if written(before) != written(store.version_at(key, self.now)) {
                    keys.push(key.clone());
                }
                last = Some(key);
            }
            let Some(last) = last else { return Ok(false) };
            rest = rest.after(last);
            Ok(true)
        });
        scanned.await.map(|()| keys)
    }

    /// Compares a key with its earlier state.
    pub(super) async fn difference(
        &self,
        key: &Key,
        pace: &mut Pace,
    ) -> Result<Option<Difference>, Status> {
        let read = self.read(|store, values| {
            let Some(difference) = self.compare(store, key, values)? else {
                return Ok(None);
            };
            let now = store.version_at(key, self.now);
            let now = now.map(|now| now.read(key, values)).transpose()?;
            Ok(Some((difference, now.unwrap_or_default().into_owned())))
        });
        let Some((mut difference, value)) = read.await? else {
            return Ok(None);
        };
        // JSON is parsed for this, so it is done without the lock.
        pace.wait(&value).await;
        difference.is_kubernetes = match &difference.op {
            Ok(Op::Put(put)) => is_object(&put.value.bytes) || is_object(&value),
            Ok(_) => is_object(&value),
            Err(_) => false,
        };
        Ok(Some(difference))
    }

    fn compare(
        &self,
        store: &Store,
        key: &Key,
        values: &dyn Values,
    ) -> Result<Option<Difference>, ValueError> {
        let before = store.version_at(key, self.pinned.revision());
        // May be a deletion.
        let newest = store.versions(key, self.now.next()).next();
        let now = newest.filter(|version| version.count() > 0);
        let mut op = match (before, now) {
            (None, None) => return Ok(None),
            // A key that was rewritten with the same contents needs no write.
            (Some(before), Some(now)) if is_same(key, before, now, values)? => return Ok(None),
            (None, Some(_)) => Ok(Op::DeleteRange(DeleteRange {
                range: KeyRange::point(Bytes::copy_from_slice(key)),
                prev_kv: false,
            })),
            (Some(before), _) => match self.reason_to_skip(store, key, before, now) {
                Some(reason) => Err(reason),
                None => Ok(put(key, before, values)?),
            },
        };
        // A deletion has no lease, so look at the version before it (UNDO-4).
        let last_live = store.versions(key, self.now.next()).find(|version| version.count() > 0);
        let is_leased =
            before.into_iter().chain(last_live).any(|version| version.expiry().ends().is_some());
        if op.is_ok() && is_leased && !self.with_leased_keys {
            op = Err(LEASED.to_owned());
        }
        let last_change = newest.map(|newest| newest.revision());
        let changed_again =
            last_change.filter(|revision| self.undone.is_some_and(|undone| *revision > undone));
        Ok(Some(Difference {
            key: key.clone(),
            before: before.map(|before| before.revision()),
            now: now.map(|now| now.revision()),
            changed_again,
            is_kubernetes: false,
            op,
        }))
    }

    /// Why a version would never expire if it was restored (UNDO-2); `None` if it may be restored.
    fn reason_to_skip(
        &self,
        store: &Store,
        key: &Key,
        before: &KeyVersion,
        now: Option<&KeyVersion>,
    ) -> Option<String> {
        let lease = before.expiry().lease();
        if lease != 0 && !store.leases().contains_key(&lease) {
            return Some(format!("the key's lease {lease:x} no longer exists"));
        }
        // A transaction can keep a TTL, but not set one.
        if has_ttl(before) && !now.is_some_and(has_ttl) {
            return Some("the key had a v2 TTL".to_owned());
        }
        let expires_with_directory = |at| View::new(store, at).expires_with_directory(key);
        // The directory may have expired since the difference was shown.
        let is_permanent = expires_with_directory(self.pinned.revision())
            && !expires_with_directory(store.revision());
        is_permanent.then(|| "the key's directory had a v2 TTL".to_owned())
    }
}

/// The range that a request names, if any.
pub(super) fn range(request: &UndoRequest) -> Option<KeyRange> {
    let key = request.key.clone();
    let end = request.range_end.clone();
    (!key.is_empty()).then(|| KeyRange::from_parts(key, end))
}

/// The operation that writes an earlier version again.
fn put(key: &Key, before: &KeyVersion, values: &dyn Values) -> Result<Op, ValueError> {
    Ok(Op::Put(Put {
        key: Bytes::copy_from_slice(key),
        value: Blob::new(before.read(key, values)?.into_owned().into()),
        lease: before.expiry().lease(),
        prev_kv: false,
        ignore_value: false,
        // A put cannot set a v2 TTL, so it keeps the one that the key has now.
        ignore_lease: has_ttl(before),
    }))
}

/// Whether two versions have the same value, and expire in the same way.
fn is_same(
    key: &Key,
    one: &KeyVersion,
    other: &KeyVersion,
    values: &dyn Values,
) -> Result<bool, ValueError> {
    let expiry = |version: &KeyVersion| (version.expiry().lease(), has_ttl(version));
    let is_alike = expiry(one) == expiry(other) && one.value_len() == other.value_len();
    Ok(is_alike && one.read(key, values)? == other.read(key, values)?)
}

fn has_ttl(version: &KeyVersion) -> bool {
    version.expiry().deadline().is_some()
}

/// The error for a revision that cannot be read.
fn refused(undone: Option<Revision>, refusal: Refusal) -> Status {
    match (refusal, undone) {
        // The store reports the pinned revision, but the user asked about the one after it.
        (Refusal::Compacted { oldest, .. }, Some(undone)) => Status::out_of_range(format!(
            "the state before revision {undone} has been compacted: only revisions after \
             {oldest} can be undone"
        )),
        (Refusal::Future { latest, .. }, Some(undone)) if undone > latest => {
            let requested = undone.to_wire();
            Status::out_of_range(Refusal::Future { requested, latest }.to_string())
        }
        (refusal @ (Refusal::Compacted { .. } | Refusal::Future { .. }), _) => {
            Status::out_of_range(refusal.to_string())
        }
        (refusal, _) => status::refused(refusal),
    }
}
