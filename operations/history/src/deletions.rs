//! Lists the Kubernetes objects that were deleted in a period, grouped by incident.
//!
//! It follows the writes, and keeps a small record of each deletion, without the object. At the
//! end, `group` finds the incidents, and `describe` the command that recovers each.
//!
//! DELETIONS-1: each deleted object is in exactly one incident, unless Kubernetes or a controller
//!     creates it, or it is an old revision that Helm has pruned.
//! DELETIONS-2: if the records do not fit into their memory, the newest stay, and the response says
//!     up to which moment deletions are missing.

mod describe;
mod group;
mod record;

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quorate_backup::{BackupError, UnknownTime};
use quorate_kubernetes::{DecodeLimits, Error, Object};
use quorate_proto::inspect::{self, DeletionsRequest, DeletionsResponse, Gap};
use quorate_proto::list::limit;
use quorate_store::{Key, KeyRange, Revision, ValueError};

use crate::filter::Filter;
use crate::scan::{Batch, Scan, Write};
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
/// An encrypted release counts as uninstalled if its Secret was rewritten at most this long before
/// its deletion, in milliseconds. That is three times Helm's default timeout.
const UNINSTALL_MS: u64 = 15 * 60_000;

/// One search for deletions.
#[derive(Debug, Default)]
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
    gaps: Vec<Gap>,
    /// Records up to this write were dropped.
    forgotten: Option<Stamp>,
    bytes: usize,
    is_done: bool,
    decode_limits: DecodeLimits,
}

impl Deletions {
    /// Begins a search.
    pub fn new(request: &DeletionsRequest) -> Self {
        let until = Moment::from_wire(request.until);
        Self {
            scan: Scan::new(Moment::from_wire(request.since), until),
            filter: Filter::new(request.filter.as_ref()),
            limit: limit(request.limit, LIMIT),
            is_in_past: until.is_some(),
            ..Self::default()
        }
    }

    /// Sets the limits for the objects that it decodes from now on.
    pub fn limit_decoding(&mut self, limits: DecodeLimits) {
        self.decode_limits = limits;
    }

    /// The period, and how far it was read.
    pub fn scan(&self) -> Scan {
        self.scan
    }

    /// All keys that may be read.
    pub fn range(&self) -> KeyRange {
        // `0` is the byte after `/`.
        let start = format!("{}/", self.filter.root);
        let end = format!("{}0", self.filter.root);
        KeyRange::from_parts(start.into(), end.into())
    }

    /// Ends an open period at a revision, so that new writes cannot prolong it.
    pub fn end_at(&mut self, revision: Revision) {
        self.scan.until.get_or_insert(Moment::Revision(revision));
    }

    /// Copies the next writes.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn read(&self, source: Source<'_>) -> Result<Batch, ValueError> {
        let wants = |key: &[u8]| self.filter.parse(key).is_some_and(|key| !is_transient(key));
        self.scan.read(source, wants, |key| self.is_parent(key))
    }

    /// Adds the batch from [`Self::read`]. Returns whether its source has more.
    pub fn add(&mut self, batch: Batch) -> bool {
        self.scan.advance(&batch);
        self.is_done = batch.is_last;
        self.gaps.extend(batch.gap);
        for write in &batch.writes {
            self.follow(write);
            while self.bytes > MAX_BYTES {
                self.make_room(Stamp::of(write));
            }
        }
        batch.has_more
    }

    /// Adds the writes in one state of a backup. Breaks once the period ends.
    ///
    /// # Errors
    /// If a value is unreadable, or if the period ends at a time whose state is not known.
    pub fn add_all(&mut self, source: Source<'_>) -> Result<ControlFlow<()>, BackupError> {
        while self.add(self.read(source).map_err(BackupError::member)?) {}
        if !self.is_done {
            return Ok(ControlFlow::Continue(()));
        }
        match self.scan.until.map(|until| source.locate(until)) {
            // A period before the history is reported as a gap.
            None | Some(Ok(_) | Err(UnknownTime::BeforeHistory)) => Ok(ControlFlow::Break(())),
            Some(Err(unknown)) => Err(unknown.into()),
        }
    }

    /// Whether the end of the period was reached, so that a later store has nothing to add.
    pub fn is_done(&self) -> bool {
        self.is_done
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
            incidents: newest
                .map(|group| describe::incident(group, &self.filter, flags, self.is_in_past))
                .collect(),
            more: groups.len() > self.limit || self.forgotten.is_some(),
            incomplete_until: (self.forgotten).map(|Stamp { revision, time }| inspect::Moment {
                revision: revision.to_wire(),
                time: time.0,
            }),
            gaps: self.gaps.clone(),
            untimed_revision: self.scan.untimed.to_wire(),
            ..DeletionsResponse::default()
        }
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
        self.bytes += record_bytes(&record);
        if let Some(earlier) = self.latest.insert(write.key.clone(), self.records.len()) {
            self.records[earlier].is_deleted_again = true;
        }
        self.records.push(record);
    }

    fn note_update(&mut self, write: &Write) {
        let stamp = Stamp::of(write);
        if write.before.is_none() {
            self.updates.remove(&write.key);
        } else if self.is_parent(&write.key) {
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
        let before = write.before.as_ref()?;
        let stamp = Stamp::of(write);
        let decoded = self.decode_limits.decode(write.after.as_ref().unwrap_or(before))?;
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
                object.map_or(written.is_near(stamp, UNINSTALL_MS), Object::is_uninstalled);
            (highest == number && is_marked).then_some(*written)
        });
        let previous = self.decode_limits.decode(before).and_then(Result::ok);
        let updates = if object.is_none() { self.updates.get(&write.key) } else { None };
        Some(Record {
            key: write.key.clone(),
            began: updates.map_or(stamp, |(first, _)| *first),
            ended: write.after.is_none().then_some(stamp),
            began_earlier: (write.after.is_none() || self.is_parent(&write.key))
                && previous.is_some_and(|previous| previous.is_terminating()),
            release: (secret.map(|(release, _)| release)).or_else(|| record::release_of(object?)),
            uninstall,
            is_encrypted: matches!(decoded, Err(Error::Encrypted { .. })),
            exists_again: false,
            is_deleted_again: false,
        })
    }

    /// Whether a key is that of a namespace or a CRD.
    fn is_parent(&self, key: &[u8]) -> bool {
        self.filter.parse(key).is_some_and(|key| is_namespace(key) || is_definition(key))
    }

    /// Frees memory (DELETIONS-2). First forgets the objects in other namespaces that only count
    /// towards the incident of a CRD, and then the older half of everything.
    fn make_room(&mut self, now: Stamp) {
        let mut records = std::mem::take(&mut self.records);
        records.retain(|record| {
            record.release.is_some() || !self.filter.is_elsewhere(record.name(&self.filter))
        });
        // A namespace or CRD stays for as long as its objects are being deleted.
        let is_parent: Vec<_> = records.iter().map(|record| self.is_parent(&record.key)).collect();
        let last_write = |(record, is_parent): (&Record, bool)| {
            record.ended.unwrap_or(if is_parent { now } else { record.began })
        };
        let stamps: Vec<_> = records.iter().zip(is_parent).map(last_write).collect();
        self.records = records;
        if self.count_bytes() > MAX_BYTES / 4 * 3 {
            let updates = self.updates.values().map(|(_, last)| last);
            let releases = self.releases.values().map(|(_, written)| written);
            let mut all: Vec<_> = stamps.iter().chain(updates).chain(releases).copied().collect();
            let middle = all.len() / 2;
            let (_, &mut cut, _) = all.select_nth_unstable_by_key(middle, |stamp| stamp.revision);
            let mut stamps = stamps.iter();
            self.records.retain(|_| stamps.next().is_some_and(|last| last.revision > cut.revision));
            self.updates.retain(|_, (_, last)| last.revision > cut.revision);
            self.releases.retain(|_, (_, written)| written.revision > cut.revision);
            self.forgotten = Some(cut);
        }
        self.bytes = self.count_bytes();
        let keys = self.records.iter().map(|record| record.key.clone());
        self.latest = keys.zip(0..).collect();
    }

    fn count_bytes(&self) -> usize {
        let updates = self.updates.keys().map(|key| RECORD_BYTES + key.len());
        let releases = self.releases.keys().map(|release| RECORD_BYTES + release_bytes(release));
        self.records.iter().map(record_bytes).chain(updates).chain(releases).sum()
    }
}

fn record_bytes(record: &Record) -> usize {
    RECORD_BYTES + record.key.len() + record.release.as_ref().map_or(0, release_bytes)
}

fn release_bytes(release: &Release) -> usize {
    let (namespace, name) = release;
    namespace.len() + name.len()
}

#[cfg(test)]
mod tests {
    use quorate_proto::inspect::ObjectFilter;
    use quorate_store::{Position, UnixMs};

    use super::*;

    /// Deletes encrypted objects, one in each revision from 2 on.
    fn search(namespace: &str, paths: impl Iterator<Item = String>) -> DeletionsResponse {
        let filter = Some(ObjectFilter { namespace: namespace.into(), ..ObjectFilter::default() });
        let mut deletions = Deletions::new(&DeletionsRequest { filter, ..Default::default() });
        for (revision, path) in (2..).zip(paths) {
            let write = Write {
                key: format!("/registry/{path}").into_bytes().into(),
                position: Position::start_of(Revision::new(revision)),
                time: UnixMs(revision),
                before: Some("k8s:enc:aescbc:v1:key:x".into()),
                after: None,
            };
            deletions.add(Batch { writes: vec![write], ..Batch::default() });
            assert!(deletions.bytes <= MAX_BYTES);
        }
        assert!(deletions.count_bytes() <= MAX_BYTES);
        deletions.finish(&[])
    }

    #[test]
    fn deletions_2_the_newest_incidents_remain_far_beyond_the_limit() {
        let secrets = |count| (0..count).map(|number| format!("secrets/a/{number}"));
        let response = search("", secrets(10_000));
        assert!(response.more && response.incidents.len() == 100);
        assert_eq!(response.incidents[0].title, "secret/9950 and 49 more");
        assert_eq!(response.incomplete_until, None);
        let response = search("", secrets(200_000).chain(["secrets/b/last".into()]));
        assert_eq!(response.incidents[0].title, "secret/last");
        assert!((100_000..190_000).contains(&response.incomplete_until.unwrap().revision));
    }

    #[test]
    fn custom_resources_of_other_namespaces_do_not_displace_the_selected_one() {
        let reports = (0..200_000).map(|number| format!("x.io/reports/ci/{number}"));
        let response =
            search("shop", ["x.io/reports/shop/first".into()].into_iter().chain(reports));
        assert!(response.incidents.len() == 1 && !response.more, "{response:?}");
    }
}
