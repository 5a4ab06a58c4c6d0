//! Lists the Kubernetes objects that were deleted in a period, grouped by incident.
//!
//! It follows the writes, and keeps a small record of each deletion, without the object. At the
//! end, `group` finds the incidents, and `describe` the command that recovers each.
//!
//! DELETIONS-1: each deleted object is in exactly one incident, unless Kubernetes or a controller
//!     creates it, or it is an old revision that Helm has pruned.

mod describe;
mod group;
mod record;

use std::collections::BTreeMap;

use quorate_kubernetes::{Error, Object, decode};
use quorate_proto::inspect::{DeletionsRequest, DeletionsResponse, Gap, Incident};
use quorate_proto::list::limit;
use quorate_store::{Key, KeyRange, Revision, ValueError};

use crate::filter::Filter;
use crate::scan::{Batch, Scan, Search, Write};
use crate::selection::{is_definition, is_namespace, is_transient};
use crate::source::{Moment, Source};
pub use describe::backup_flags;
use record::{Record, Release, Stamp, release_secret};

/// The default number of incidents in a response.
const LIMIT: usize = 100;
/// Maximum memory of all records, and that of one without its key, in bytes.
const MAX_BYTES: usize = 16 << 20;
const RECORD_BYTES: usize = 256;
/// An encrypted namespace or CRD does not show when it began to terminate. That is taken to be the
/// first of its last updates, which have at most this pause between them, in milliseconds.
const TERMINATION_PAUSE_MS: u64 = 60_000;
/// Encrypted objects of these resources count as created by a controller.
const GENERATED_RESOURCES: [&str; 6] =
    ["controllerrevisions", "endpoints", "endpointslices", "ipaddresses", "pods", "replicasets"];

/// The records of a period exceed 16 MiB.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "too many objects were deleted in this time range: narrow the range, or select a namespace"
)]
pub struct TooManyDeletions;

/// One search for deletions.
#[derive(Debug)]
pub struct Deletions {
    scan: Scan,
    filter: Filter,
    limit: usize,
    /// Whether the period ends before the present, so that later deletions are unknown.
    is_in_past: bool,
    /// In the order in which the deletions began.
    records: Vec<Record>,
    /// The position of the last record of each key.
    latest: BTreeMap<Key, usize>,
    /// The highest revision of each Helm release whose Secret was written, and its last write.
    releases: BTreeMap<Release, (u64, Stamp)>,
    /// The first and last of the latest updates of each namespace and CRD.
    updates: BTreeMap<Key, (Stamp, Stamp)>,
    /// The commands for incidents after this revision do not name the backup.
    backup_until: Option<Revision>,
    gaps: Vec<Gap>,
    bytes: usize,
}

impl Deletions {
    /// Begins a search.
    pub fn new(request: &DeletionsRequest) -> Self {
        let until = Moment::from_wire(request.until);
        Self {
            scan: Scan { since: Moment::from_wire(request.since), until, next: None },
            filter: Filter::new(request.filter.as_ref()),
            limit: limit(request.limit, LIMIT),
            is_in_past: until.is_some(),
            records: Vec::new(),
            latest: BTreeMap::new(),
            releases: BTreeMap::new(),
            updates: BTreeMap::new(),
            backup_until: None,
            gaps: Vec::new(),
            bytes: 0,
        }
    }

    /// All keys that may be read.
    pub fn range(&self) -> KeyRange {
        let [start, end] = ['/', '0'].map(|last| format!("{}{last}", self.filter.root));
        KeyRange::from_parts(start.into(), end.into())
    }

    /// Ends an open period at a revision, so that new writes cannot prolong it.
    pub fn end_at(&mut self, revision: Revision) {
        self.scan.until.get_or_insert(Moment::Revision(revision));
    }

    /// Recovers the incidents after the store's oldest revision without the backup, which may not
    /// have them.
    pub fn avoid_backup_after(&mut self, oldest: Revision) {
        self.backup_until = Some(oldest);
    }

    /// Copies the next writes.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn read(&self, source: Source<'_>) -> Result<Batch, ValueError> {
        self.scan.read(source, |key| self.wants(key, true))
    }

    /// Adds the batch from [`Self::read`]. Returns whether its source has more.
    ///
    /// # Errors
    /// [`TooManyDeletions`].
    pub fn add(&mut self, batch: Batch) -> Result<bool, TooManyDeletions> {
        self.scan.next = batch.next;
        self.gaps.extend(batch.gap);
        batch.writes.iter().for_each(|write| self.follow(write));
        let fits = self.bytes <= MAX_BYTES;
        fits.then_some(batch.has_more).ok_or(TooManyDeletions)
    }

    /// Returns the incidents, without a header. Their commands get these `flags`.
    pub fn finish(self, flags: &[String]) -> DeletionsResponse {
        let is_pruned = |record: &Record| {
            release_secret(record.name(&self.filter)).is_some_and(|(release, number)| {
                (self.releases.get(&release)).is_some_and(|(highest, _)| number < *highest)
            })
        };
        let mut groups = group::incidents(&self.records, &self.filter, is_pruned);
        let is_selected = |record: &&Record| self.filter.matches(&record.key);
        groups.retain(|group| group.records.iter().any(is_selected));
        let newest = groups.iter().rev().take(self.limit);
        DeletionsResponse {
            incidents: newest.map(|group| self.describe(group, flags)).collect(),
            more: groups.len() > self.limit,
            gaps: self.gaps.clone(),
            ..DeletionsResponse::default()
        }
    }

    fn describe(&self, group: &group::Group<'_>, flags: &[String]) -> Incident {
        let began = group.began.revision;
        if self.backup_until.is_none_or(|last| began <= last) {
            return describe::incident(group, &self.filter, flags, self.is_in_past);
        }
        let mut incident = describe::incident(group, &self.filter, &[], self.is_in_past);
        let note = "The backup may not include this deletion. Recover the objects before the next \
             compaction.";
        incident.notes.push(note.into());
        incident
    }

    fn follow(&mut self, write: &Write) {
        let stamp = Stamp::of(write);
        if write.after.is_some() {
            self.note_release(write);
            self.note_update(write);
        }
        if let Some(&position) = self.latest.get(&write.key) {
            let record = &mut self.records[position];
            if record.ended.is_none() && write.before.is_some() {
                record.ended = write.after.is_none().then_some(stamp);
                return;
            }
            // After a gap, its end may be missing.
            record.ended.get_or_insert(record.began);
            record.exists_again = write.after.is_some();
        }
        let Some(record) = self.begin(write) else {
            return;
        };
        // Only the incident of a release or a CRD can span namespaces.
        let key = record.name(&self.filter);
        let may_matter =
            record.release.is_some() || key.group.is_some() || self.latest.contains_key(&write.key);
        if self.filter.is_elsewhere(key) && !may_matter {
            return;
        }
        let release =
            (record.release.as_ref()).map(|(namespace, name)| namespace.len() + name.len());
        self.bytes += RECORD_BYTES + write.key.len() + release.unwrap_or(0);
        if let Some(earlier) = self.latest.insert(write.key.clone(), self.records.len()) {
            self.records[earlier].is_deleted_again = true;
        }
        self.records.push(record);
    }

    fn note_update(&mut self, write: &Write) {
        let (key, stamp) = (self.filter.parse(&write.key), Stamp::of(write));
        if write.before.is_none() {
            self.updates.remove(&write.key);
        } else if key.is_some_and(|key| is_namespace(key) || is_definition(key)) {
            let (first, last) = self.updates.entry(write.key.clone()).or_insert_with(|| {
                self.bytes += RECORD_BYTES + write.key.len();
                (stamp, stamp)
            });
            if !last.is_near(stamp, TERMINATION_PAUSE_MS) {
                *first = stamp;
            }
            *last = stamp;
        }
    }

    fn note_release(&mut self, write: &Write) {
        let Some((release, number)) = self.filter.parse(&write.key).and_then(release_secret) else {
            return;
        };
        let highest = self.releases.get(&release).map(|(highest, _)| *highest);
        if highest.is_none() {
            self.bytes += RECORD_BYTES + write.key.len();
        }
        // A release that is installed again begins with revision 1.
        if highest <= Some(number) || (number == 1 && write.before.is_none()) {
            self.releases.insert(release, (number, Stamp::of(write)));
        }
    }

    /// Returns a record if the write deletes an object, or makes it terminate.
    fn begin(&self, write: &Write) -> Option<Record> {
        let (before, stamp) = (write.before.as_ref()?, Stamp::of(write));
        let decoded = decode(write.after.as_ref().unwrap_or(before))?;
        let object = decoded.as_ref().ok();
        let is_ending = write.after.is_none() || object.is_some_and(Object::is_terminating);
        let key = self.filter.parse(&write.key)?;
        let is_usually_generated = key.group.is_none()
            && (GENERATED_RESOURCES.contains(&key.resource)
                || (key.resource, key.name) == ("configmaps", "kube-root-ca.crt"));
        if !is_ending || object.map_or(is_usually_generated, Object::is_generated) {
            return None;
        }
        let secret = release_secret(key);
        // `helm uninstall` first marks the newest Secret, and deletes it last.
        let uninstall = secret.as_ref().and_then(|(release, number)| {
            let (highest, written) = self.releases.get(release)?;
            let is_marked =
                object.map_or(written.is_within_uninstall_of(stamp), Object::is_uninstalled);
            (highest == number && is_marked).then_some(*written)
        });
        let previous = decode(before).and_then(Result::ok);
        let updates = self.updates.get(&write.key).filter(|_| object.is_none());
        Some(Record {
            key: write.key.clone(),
            began: updates.map_or(stamp, |(first, _)| *first),
            ended: write.after.is_none().then_some(stamp),
            began_earlier: self.needs_previous(&write.key, write.after.is_none())
                && previous.is_some_and(|previous| previous.is_terminating()),
            release: (secret.map(|(release, _)| release)).or_else(|| record::release_of(object?)),
            uninstall,
            is_encrypted: matches!(decoded, Err(Error::Encrypted { .. })),
            exists_again: false,
            is_deleted_again: false,
        })
    }
}

impl Search for Deletions {
    fn scan(&self) -> Scan {
        self.scan
    }

    fn wants(&self, key: &[u8], _is_deletion: bool) -> bool {
        self.filter.parse(key).is_some_and(|key| !is_transient(key))
    }

    fn needs_previous(&self, key: &[u8], is_deletion: bool) -> bool {
        let key = self.filter.parse(key);
        is_deletion || key.is_some_and(|key| is_namespace(key) || is_definition(key))
    }
}
