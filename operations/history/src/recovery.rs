//! Finds the objects to recover, and prints their manifests.
//!
//! Without a moment, it follows the writes of a period, and keeps the version that each object had
//! before it was deleted or began to terminate. With a moment, it reads the keys as they were then.
//!
//! RECOVER-1: an object is printed in its last version that was not terminating, or has a note.
//! RECOVER-2: a namespace returns with the objects that were deleted with it, not earlier ones.
//! RECOVER-3: no selected object is left out silently: it has a note, or is counted as generated.
//! RECOVER-4: a note says if objects that were deleted with a namespace or definition are missing.
//! RECOVER-5: a Helm release returns as it was before `helm uninstall`, without the objects and
//!     records that its upgrades had removed.

mod raw;
mod report;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_kubernetes::{DecodeLimits, Object};
use quorate_proto::inspect::{Gap, RecoverRequest};
use quorate_store::{KeyRange, Position, Revision, UnixMs, ValueError};

use crate::cascade::Cascade;
use crate::query::Query;
use crate::scan::{Batch, MIN_KEY_BYTES, STEP_BYTES, Scan, Write};
use crate::selection::{InvalidSelection, Selection};
use crate::source::{Moment, Source};
use raw::RawPage;

/// Maximum size of the collected keys and values, and of the manifests, in bytes.
const MAX_BYTES: usize = 64 << 20;
/// The memory for each of those bytes: the values, and the manifests while their buffer doubles.
const MEMORY_FACTOR: usize = 4;
/// The number of versions that are searched for one that is not terminating.
const MAX_VERSIONS: usize = 64;
/// The start of a scan that reports the compacted revisions as a gap.
const ALL_HISTORY: Moment = Moment::Revision(Revision::ZERO);

/// The selected objects exceed 64 MiB.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "the selected objects exceed {} MiB: narrow the selection by namespace, prefix or --since",
    .max_bytes >> 20
)]
pub struct TooLarge {
    max_bytes: usize,
}

/// The version of an object that would be printed.
#[derive(Debug)]
struct Candidate {
    /// `None` if it is generated, and in no rollout history.
    value: Option<Bytes>,
    /// Otherwise, it is only kept in case a selected object needs it.
    is_selected: bool,
    /// Kubernetes creates the object again by itself.
    is_generated: bool,
    /// The UID of the workload in whose rollout history it is.
    workload: Option<String>,
    /// When its deletion has begun; `None` if that is before the scan, or it was not deleted.
    ended: Option<(Revision, UnixMs)>,
    /// When the deletion of an earlier object with this key has begun.
    earlier_end: Option<Revision>,
    exists_again: bool,
}

impl Candidate {
    fn end(&self) -> Option<Revision> {
        self.ended.map(|(revision, _)| revision)
    }

    fn bytes(&self) -> usize {
        self.value.as_ref().map_or(0, Bytes::len)
    }
}

/// One recovery.
#[derive(Debug, Default)]
pub struct Recovery {
    selection: Selection,
    with_secrets: bool,
    /// Later writes only show which objects exist again.
    deleted_by: Option<Revision>,
    scan: Scan,
    /// The keys that are still to be read at a revision. `None`: deletions are scanned.
    at: Option<(Revision, KeyRange)>,
    candidates: BTreeMap<Bytes, Candidate>,
    /// The candidates that may have a rollout history.
    keys_by_uid: BTreeMap<String, Bytes>,
    /// When the selected release was last deployed or uninstalled.
    release_changed: Option<Revision>,
    cascade: Cascade,
    /// The namespaces and definitions that are terminating, and since when: at the revision of
    /// `at`, or else at the end of the scan.
    terminating: BTreeMap<Bytes, Revision>,
    gaps: Vec<Gap>,
    bytes: usize,
    /// A lower limit than [`MAX_BYTES`].
    memory_limit: Option<usize>,
    decode_limits: DecodeLimits,
    /// If set, the writes are only collected here.
    raw: Option<RawPage>,
}

impl Recovery {
    /// Begins a search for deletions. If the request has `at`, call [`Self::read_at`] next.
    ///
    /// # Errors
    /// [`InvalidSelection`].
    pub fn new(request: &RecoverRequest) -> Result<Self, InvalidSelection> {
        let Some(search) = &request.raw else {
            return Self::with_query(request, Query::default());
        };
        let query = Query::from_wire(search).ok_or(InvalidSelection::Patterns)?;
        let mut recovery = Self::with_query(request, query)?;
        let next = search.next.clone().unwrap_or_default();
        let revision = Revision::from_wire(next.revision);
        recovery.scan.next = revision.map(|revision| Position { revision, sub: next.sub });
        recovery.raw = Some(RawPage::new(next));
        Ok(recovery)
    }

    /// Lowers its limits so that it takes at most about `bytes`, with its encoded response.
    #[must_use]
    pub fn with_memory(mut self, bytes: u64) -> Self {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.memory_limit = Some(bytes / MEMORY_FACTOR);
        self
    }

    /// Sets the limits for the objects that it decodes from now on.
    pub fn limit_decoding(&mut self, limits: DecodeLimits) {
        self.decode_limits = limits;
    }

    /// Whether it collects a page of raw writes, and that is full.
    pub fn is_page_full(&self) -> bool {
        self.raw.as_ref().is_some_and(|page| page.bytes > self.max_bytes() / 2)
    }

    fn max_bytes(&self) -> usize {
        MAX_BYTES.min(self.memory_limit.unwrap_or(MAX_BYTES))
    }

    fn check_size(&self, bytes: usize) -> Result<(), TooLarge> {
        let max_bytes = self.max_bytes();
        if bytes > max_bytes { Err(TooLarge { max_bytes }) } else { Ok(()) }
    }

    /// As [`Self::new`], with a selection in kubectl's words.
    ///
    /// # Errors
    /// [`InvalidSelection`].
    pub fn with_query(request: &RecoverRequest, query: Query) -> Result<Self, InvalidSelection> {
        let since = Moment::from_wire(request.since);
        if since.and(Moment::from_wire(request.at)).is_some() {
            return Err(InvalidSelection::TwoMoments);
        }
        // A named key has its own note if it is not found. Other objects would just be missing.
        let is_open_ended =
            request.is_prefix || !request.namespace.is_empty() || !query.objects.is_empty();
        let since = since.or(is_open_ended.then_some(ALL_HISTORY));
        Ok(Self {
            selection: Selection::new(request, query)?,
            with_secrets: request.with_secrets,
            deleted_by: Revision::from_wire(request.deleted_by),
            scan: Scan::new(since, None),
            ..Self::default()
        })
    }

    /// The period, and how far it was read.
    pub fn scan(&self) -> Scan {
        self.scan
    }

    /// All keys that may be read.
    pub fn range(&self) -> KeyRange {
        // `0` is the byte after `/`.
        let start = format!("{}/", self.selection.root);
        let end = format!("{}0", self.selection.root);
        KeyRange::from_parts(start.into(), end.into())
    }

    /// Reads the objects as they were at a revision, which each source must have.
    pub fn read_at(&mut self, revision: Revision) {
        let mut rest = self.range();
        if let Some(page) = &mut self.raw {
            page.next.revision = revision.to_wire();
            // The permission check has covered only the range.
            if rest.contains(&page.next.key) {
                rest = rest.after(&page.next.key);
            }
        }
        self.at = Some((revision, rest));
    }

    /// Ends the search for deletions at a revision, so that new writes cannot prolong it.
    pub fn end_at(&mut self, revision: Revision) {
        self.scan.until = Some(Moment::Revision(revision));
    }

    /// Whether batches must include this key.
    fn wants(&self, key: &[u8]) -> bool {
        self.may_recover(key) || (self.at.is_none() && self.selection.is_dependent(key))
    }

    fn may_recover(&self, key: &[u8]) -> bool {
        let selection = &self.selection;
        selection.contains(key) || selection.is_dependency(key) || selection.is_rollout_history(key)
    }

    /// Copies the next writes or keys.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn read(&self, source: Source<'_>) -> Result<Batch, ValueError> {
        match &self.at {
            Some((revision, rest)) => self.read_keys(source, *revision, rest),
            None => self.scan.read(source, |key| self.wants(key), |_| true),
        }
    }

    /// Returns each key as a write of its version at `revision`, followed by older versions if that
    /// may be terminating. A key that was deleted by then is returned as that deletion.
    fn read_keys(
        &self,
        source: Source<'_>,
        revision: Revision,
        rest: &KeyRange,
    ) -> Result<Batch, ValueError> {
        let mut batch = Batch::default();
        let mut versions = Vec::new();
        let mut bytes = 0;
        // For each of `versions`, the revision that has deleted it.
        let mut deletions = Vec::new();
        for (key, version) in source.store.visit(rest, revision) {
            batch.has_more = bytes >= STEP_BYTES;
            if batch.has_more {
                break;
            }
            bytes += key.len().max(MIN_KEY_BYTES);
            batch.last_key = Some(key.clone());
            if !self.wants(key) {
                continue;
            }
            let Some(version) = version else {
                let mut older = source.store.versions(key, revision.next());
                if let Some((deletion, last)) = older.next().zip(older.next()) {
                    versions.push((key, Some(last)));
                    deletions.push(Some(deletion.revision()));
                    bytes += last.value_len();
                }
                continue;
            };
            let older = source.store.versions(key, version.revision());
            let older =
                older.take_while(|older| older.create() == version.create() && older.count() > 0);
            let mut key_bytes = 0;
            for version in [version].into_iter().chain(older).take(MAX_VERSIONS) {
                versions.push((key, Some(version)));
                deletions.push(None);
                key_bytes += version.value_len();
                if key_bytes > 8 * STEP_BYTES {
                    break;
                }
            }
            bytes += key_bytes;
        }
        let values = source.read_all(&versions)?.into_iter().zip(deletions);
        for ((key, version), (value, deletion)) in versions.into_iter().zip(values) {
            let written = version.map_or(revision, |version| version.revision());
            let (before, after) = match deletion {
                Some(_) => (value, None),
                None => (None, value),
            };
            batch.writes.push(Write {
                key: key.clone(),
                position: Position::start_of(deletion.unwrap_or(written)),
                time: UnixMs(0),
                before,
                after,
            });
        }
        Ok(batch)
    }

    /// Adds the batch from [`Self::read`]. Returns whether it needs more from the same source.
    ///
    /// # Errors
    /// [`TooLarge`].
    pub fn add(&mut self, batch: Batch) -> Result<bool, TooLarge> {
        let has_more = batch.has_more;
        match (&mut self.at, &batch.last_key) {
            (Some((_, rest)), Some(key)) => *rest = rest.after(key),
            (Some(_), None) => {}
            (None, _) => self.scan.advance(&batch),
        }
        if let Some(page) = &mut self.raw {
            page.add(batch);
            return Ok(has_more && !self.is_page_full());
        }
        if self.at.is_some() {
            let keys = batch.writes.chunk_by(|a, b| a.key == b.key);
            keys.for_each(|versions| self.add_versions(versions));
        } else {
            self.gaps.extend(batch.gap);
            batch.writes.iter().for_each(|write| self.follow(write));
        }
        self.check_size(self.bytes + self.cascade.bytes)?;
        Ok(has_more)
    }

    /// Adds what [`Self::read_keys`] has returned for one key.
    fn add_versions(&mut self, versions: &[Write]) {
        let newest = &versions[0];
        let key = &versions[0].key;
        if newest.after.is_none() {
            return self.follow_unprinted(newest);
        }
        let is_ending = |write: &&Write| {
            write.after.as_deref().is_some_and(|after| is_terminating(after, self.decode_limits))
        };
        let count = versions.iter().take_while(is_ending).count();
        if count > 0 && self.selection.is_dependency(key) {
            let beginning = versions[count - 1].position.revision;
            self.bytes += key.len();
            self.terminating.insert(Bytes::copy_from_slice(key), beginning);
        }
        let value = versions[count.min(versions.len() - 1)].after.as_ref();
        let is_needed = self.selection.contains(key) || self.selection.query.is_for_apply;
        if is_needed && let Some(value) = value {
            self.keep(key, value, None);
        }
    }

    fn follow_unprinted(&mut self, write: &Write) {
        match (&write.before, &write.after) {
            (None, _) => self.cascade.remove(&write.key),
            (Some(before), None) if !self.is_generated(before) => {
                self.cascade.insert(&write.key, write.position.revision);
            }
            (Some(_), _) => {}
        }
    }

    fn follow(&mut self, write: &Write) {
        if !self.may_recover(&write.key) {
            return self.follow_unprinted(write);
        }
        self.follow_release(write);
        self.follow_termination(write);
        let candidate = self.candidates.get_mut(&write.key[..]);
        if self.deleted_by.is_some_and(|last| write.position.revision > last) {
            // An object that was still terminating then is not a new one.
            if let Some(candidate) = candidate {
                let was_created = candidate.exists_again || write.before.is_none();
                candidate.exists_again = was_created && write.after.is_some();
            }
            return;
        }
        match (&write.before, &write.after) {
            (None, _) => {
                if let Some(candidate) = candidate {
                    candidate.exists_again = true;
                }
            }
            // Only a rollback of an uninstalled release makes a candidate live again.
            (Some(_), Some(after)) if !is_terminating(after, self.decode_limits) => {
                if let Some(candidate) = candidate {
                    candidate.exists_again = true;
                }
            }
            (Some(before), _) if !is_terminating(before, self.decode_limits) => {
                let ended = (write.position.revision, write.time);
                self.keep(&write.key, before, Some(ended));
            }
            // It was terminating already when the scan began.
            (Some(before), _) if candidate.is_none_or(|candidate| candidate.exists_again) => {
                self.keep(&write.key, before, None);
            }
            (Some(_), _) => {}
        }
    }

    fn follow_termination(&mut self, write: &Write) {
        if !self.selection.is_dependency(&write.key) {
            return;
        }
        if write.after.as_deref().is_some_and(|after| is_terminating(after, self.decode_limits)) {
            let key = Bytes::copy_from_slice(&write.key);
            self.terminating.entry(key).or_insert(write.position.revision);
        } else {
            self.terminating.remove(&write.key[..]);
        }
    }

    /// RECOVER-5: notes when Helm finishes a deployment of the release, or begins to uninstall it.
    fn follow_release(&mut self, write: &Write) {
        let record = |value: &Option<Bytes>| {
            let object = self.object(value.as_ref()?)?;
            (object.helm_status().is_some() && self.is_in_release(&object)).then_some(object)
        };
        if self.selection.query.release.is_some()
            && let Some(before) = record(&write.before)
            && let Some(after) = record(&write.after)
        {
            let is_deployed = |record: &Object| record.helm_status() == Some("deployed");
            if !before.is_uninstalled()
                && (after.is_uninstalled() || (is_deployed(&after) && !is_deployed(&before)))
            {
                self.release_changed = Some(write.position.revision);
            }
        }
    }

    fn is_in_release(&self, object: &Object) -> bool {
        let Selection { query, scope, .. } = &self.selection;
        let release = query.release.as_deref();
        release.is_none_or(|name| object.helm_release() == Some((scope, name)))
    }

    /// Whether an object has the requested labels and release.
    fn matches(&self, key: &[u8], object: &Object) -> bool {
        // A namespace or a CRD of the release takes other objects with it.
        let is_cascading = |key: Bytes| {
            self.candidates.get(&key).is_some_and(|parent| {
                parent.is_selected && parent.ended.is_some() && !parent.exists_again
            })
        };
        let labels = self.selection.query.labels.as_ref();
        labels.is_none_or(|labels| labels.matches(object))
            && (self.is_in_release(object) || self.selection.dependencies(key).any(is_cascading))
    }

    fn keep(&mut self, key: &[u8], value: &Bytes, ended: Option<(Revision, UnixMs)>) {
        let earlier = self.forget(key).and_then(|earlier| earlier.end());
        let object = self.object(value);
        let selection = &self.selection;
        let object = object.as_ref();
        let is_named = selection.is_named(key);
        // An unreadable value might match, so it gets a note (RECOVER-3).
        let is_selected = is_named
            || (selection.contains(key) && object.is_none_or(|object| self.matches(key, object)));
        let workload = object.and_then(Object::rollout_owner).filter(|uid| {
            let namespace = selection.parse(key).and_then(|key| key.namespace);
            // In a namespace that is being deleted, a revision can go before its workload.
            let is_near = is_selected || namespace == Some(&selection.scope);
            selection.is_rollout_history(key) && (is_near || self.keys_by_uid.contains_key(*uid))
        });
        if !is_selected && workload.is_none() && !selection.is_dependency(key) {
            return;
        }
        let is_generated = !is_named && object.is_some_and(Object::is_generated);
        let key = Bytes::copy_from_slice(key);
        if selection.query.is_for_apply
            && !is_generated
            && let Some(object) = object
        {
            self.bytes += object.uid().len();
            self.keys_by_uid.insert(object.uid().into(), key.clone());
        }
        let candidate = Candidate {
            // A slice would keep the whole buffer of a response alive.
            value: (!is_generated || workload.is_some()).then(|| Bytes::copy_from_slice(value)),
            is_selected,
            is_generated,
            workload: workload.map(str::to_owned),
            ended,
            earlier_end: earlier,
            exists_again: false,
        };
        self.bytes += key.len() + candidate.bytes();
        self.candidates.insert(key, candidate);
    }

    fn forget(&mut self, key: &[u8]) -> Option<Candidate> {
        let candidate = self.candidates.remove(key)?;
        self.bytes -= key.len() + candidate.bytes();
        if let Some(object) = candidate.value.as_deref().and_then(|value| self.object(value))
            && self.keys_by_uid.remove(object.uid()).is_some()
        {
            self.bytes -= object.uid().len();
        }
        Some(candidate)
    }

    fn object(&self, value: &[u8]) -> Option<Object> {
        self.decode_limits.decode(value)?.ok()
    }

    fn is_generated(&self, value: &[u8]) -> bool {
        self.object(value).is_some_and(|object| object.is_generated())
    }
}

/// A value that cannot be decoded does not count as terminating.
fn is_terminating(value: &[u8], limits: DecodeLimits) -> bool {
    let object = limits.decode(value).and_then(Result::ok);
    object.is_some_and(|object| object.is_terminating() || object.is_uninstalled())
}
