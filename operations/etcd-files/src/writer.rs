//! Writes a snapshot while commands are applied: measures it first, since its length is sent first.
//!
//! Memory: 24 bytes for each version of a key, independent of the length of its value, and a map
//! entry for each different v2 TTL.

use std::io::{self, Write};

use prost::Message;
use quorate_proto::convert;
use quorate_store::{Cursor, Key, KeyVersion, Revision, ValueError, prefetch};

use super::bolt::{self, BucketSizes, KeyValues, Layout};
use super::buckets::{self, QuorateHead, V2Row};
use super::source::{SnapshotHeader, Source};
use super::ttl_leases::{TtlLease, TtlLeases};
use super::users::{self, Items};

/// Versions visited per call of the source.
const STEP: usize = 512;
/// Versions whose values are read per call. One that is not in memory makes the step start again.
const VALUES_STEP: usize = 64;
/// Bytes of values read per call, approximately.
const STEP_BYTES: usize = 64 << 10;

/// Why a snapshot could not be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// The output failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// A value cannot be read.
    #[error("{0}")]
    Value(#[from] ValueError),
}

/// A version of a key that the snapshot contains.
#[derive(Debug)]
struct Version {
    revision: Revision,
    sub: u32,
    /// The length of the encoded key and value, and three flags above it.
    length_and_flags: u32,
    key: Key,
}

impl Version {
    const IS_TOMBSTONE: u32 = 1 << 31;
    const HAS_V2_ROW: u32 = 1 << 30;
    const HAS_TTL_LEASE: u32 = 1 << 29;

    fn of(key: &Key, version: &KeyVersion, ttl_lease: Option<i64>) -> Self {
        let lease_bytes = ttl_lease.map_or(0, |id| buckets::lease_field(id).len());
        let length = u32::try_from(buckets::key_value_bytes(key, version) + lease_bytes).ok();
        let length = length.filter(|length| *length < Self::HAS_TTL_LEASE);
        // The row tells an import that no client has attached the key to that lease.
        let has_v2_row = buckets::has_v2_row(version) || ttl_lease.is_some();
        let flags = (Self::IS_TOMBSTONE * u32::from(version.count() == 0))
            | (Self::HAS_V2_ROW * u32::from(has_v2_row))
            | (Self::HAS_TTL_LEASE * u32::from(ttl_lease.is_some()));
        Self {
            revision: version.revision(),
            sub: version.sub(),
            length_and_flags: flags | length.expect("a value fits into a segment of the log"),
            key: key.clone(),
        }
    }

    fn value_bytes(&self) -> usize {
        (self.length_and_flags % Self::HAS_TTL_LEASE) as usize
    }

    fn is_tombstone(&self) -> bool {
        self.length_and_flags & Self::IS_TOMBSTONE != 0
    }

    fn has_ttl_lease(&self) -> bool {
        self.length_and_flags & Self::HAS_TTL_LEASE != 0
    }

    fn has_v2_row(&self) -> bool {
        self.length_and_flags & Self::HAS_V2_ROW != 0
    }
}

/// A bucket whose size users decide. Its items are encoded anew for each pass, and never kept.
#[derive(Clone, Copy)]
enum Table {
    Leases,
    Roles,
    Users,
}

enum Bucket {
    InMemory(KeyValues),
    Generated(Table),
    Keys,
    Quorate,
}

/// A snapshot that was measured and can be written.
pub struct SnapshotWriter<S> {
    content: Content<S>,
    buckets: Vec<Bucket>,
    layout: Layout,
}

impl<S: Source> SnapshotWriter<S> {
    /// Measures the snapshot of `source` as of `header`.
    pub fn new(mut source: S, header: SnapshotHeader) -> Self {
        let (versions, ttl_leases) = versions(&mut source, &header);
        let mut content = Content { source, header, versions, ttl_leases };
        let mut sizes = Vec::new();
        let mut buckets = Vec::new();
        for (name, bucket) in all_buckets(&content.header) {
            let bucket_sizes = match &bucket {
                Bucket::InMemory(items) => BucketSizes::of(items),
                Bucket::Generated(table) => sizes_of(content.items(*table)),
                Bucket::Keys => content.key_sizes(),
                Bucket::Quorate => content.quorate_sizes(),
            };
            sizes.push((name.to_vec(), bucket_sizes));
            buckets.push(bucket);
        }
        Self { layout: Layout::new(sizes), content, buckets }
    }

    /// The snapshot's length without its SHA-256.
    pub fn bytes(&self) -> u64 {
        self.layout.bytes()
    }

    /// Writes the snapshot without its SHA-256.
    ///
    /// # Errors
    /// [`WriteError`]; the output is incomplete then.
    pub fn write<W: Write>(&mut self, out: W) -> Result<W, WriteError> {
        let mut writer = bolt::Writer::begin(&self.layout, out)?;
        for (number, bucket) in self.buckets.iter().enumerate() {
            let mut bucket_writer = writer.bucket(number);
            let mut item = |key: &[u8], value: &[u8]| bucket_writer.item(key, value);
            match bucket {
                Bucket::InMemory(items) => {
                    items.iter().try_for_each(|(key, value)| item(key, value))?
                }
                Bucket::Generated(table) => {
                    self.content.items(*table).try_for_each(|(key, value)| item(&key, &value))?
                }
                Bucket::Keys => self.content.write_keys(&mut item)?,
                Bucket::Quorate => self.content.write_quorate(&mut item)?,
            }
            bucket_writer.finish()?;
        }
        Ok(writer.finish()?)
    }
}

/// What goes into a snapshot.
struct Content<S> {
    source: S,
    header: SnapshotHeader,
    versions: Vec<Version>,
    ttl_leases: TtlLeases,
}

impl<S: Source> Content<S> {
    fn write_keys(&mut self, item: &mut WriteItem<'_>) -> Result<(), WriteError> {
        let mut rest = &self.versions[..];
        while !rest.is_empty() {
            let values = self.source.read(|store, values| {
                let mut step = Vec::new();
                let mut bytes = 0;
                let find = |Version { key, revision, .. }: &Version| {
                    store.version_written_at(key, *revision).expect("the source purges nothing")
                };
                for (position, listed) in rest.iter().enumerate().take(VALUES_STEP) {
                    let value = buckets::key_value(&listed.key, find(listed), values);
                    let next = rest[position..].iter().map(find);
                    let mut value = value.inspect_err(|_| prefetch(next, values))?;
                    if listed.has_ttl_lease() {
                        let lease = TtlLease::of(store, &self.header, &listed.key, find(listed));
                        value.extend(buckets::lease_field(lease.expect("it was measured").id));
                    }
                    bytes += value.len();
                    step.push(value);
                    if bytes >= STEP_BYTES {
                        break;
                    }
                }
                Ok::<_, ValueError>(step)
            })?;
            let (step, later) = rest.split_at(values.len());
            for (version, value) in step.iter().zip(values) {
                let revision = version.revision;
                let sub = version.sub;
                let key = buckets::revision_key(revision, sub, version.is_tombstone());
                item(&key, &value)?;
            }
            rest = later;
        }
        if let Some(key) = self.last_revision_key() {
            item(&key, &[])?;
        }
        Ok(())
    }

    fn items(&self, table: Table) -> Items<'_> {
        match table {
            Table::Leases => {
                let rows = self.ttl_leases.rows_with(&self.header);
                Box::new(rows.map(|row| (row.id.to_be_bytes().to_vec(), row.encode_to_vec())))
            }
            Table::Roles => users::role_items(&self.header.head.auth),
            Table::Users => users::user_items(&self.header.head.auth),
        }
    }

    fn write_quorate(&mut self, item: &mut WriteItem<'_>) -> Result<(), WriteError> {
        item(buckets::DATA_FORMAT, &[self.header.format])?;
        item(buckets::QUORATE_HEAD, &quorate_head(&self.header))?;
        for step in self.versions.chunks(STEP) {
            let step: Vec<_> = step.iter().filter(|version| version.has_v2_row()).collect();
            let v2_rows = self.source.with_store(|store| {
                let row = |version: &&Version| {
                    let version = store.version_written_at(&version.key, version.revision);
                    V2Row::of(version.expect("the source purges nothing")).encode()
                };
                step.iter().map(row).collect::<Vec<_>>()
            });
            for (version, row) in step.iter().zip(v2_rows) {
                item(&buckets::v2_key(version.revision, version.sub), &row)?;
            }
        }
        let mut number = 0;
        self.state_rows(&mut |row| {
            let key = buckets::row_key(number);
            number += 1;
            item(&key, row)
        })?;
        Ok(())
    }

    /// etcd takes the revision of the last item in `key` as the latest. If the last changes were of
    /// directories, which are not in that bucket, a tombstone without a key adds the revision.
    fn last_revision_key(&self) -> Option<Vec<u8>> {
        let revision = self.header.head.revision;
        let last = self.versions.last();
        let last = last.map_or(Revision::FIRST, |version| version.revision);
        let is_known = last >= revision || self.header.head.compacted >= revision.to_wire();
        (!is_known).then(|| buckets::revision_key(revision, 0, true))
    }

    fn key_sizes(&self) -> BucketSizes {
        let mut sizes = BucketSizes::default();
        for version in &self.versions {
            let key_bytes = buckets::REVISION_BYTES + usize::from(version.is_tombstone());
            sizes.add(key_bytes, version.value_bytes());
        }
        if let Some(key) = self.last_revision_key() {
            sizes.add(key.len(), 0);
        }
        sizes
    }

    fn quorate_sizes(&mut self) -> BucketSizes {
        let mut sizes = BucketSizes::default();
        sizes.add(buckets::DATA_FORMAT.len(), size_of_val(&self.header.format));
        sizes.add(buckets::QUORATE_HEAD.len(), quorate_head(&self.header).len());
        for _ in self.versions.iter().filter(|version| version.has_v2_row()) {
            sizes.add(buckets::V2_KEY_BYTES, buckets::V2_ROW_BYTES);
        }
        let measured = self.state_rows(&mut |row| {
            sizes.add(buckets::ROW_KEY_BYTES, row.len());
            Ok(())
        });
        measured.expect("measuring cannot fail");
        sizes
    }

    /// Passes the rows of clock times and directories to `out`. Commands that are applied between
    /// two calls do not change them.
    fn state_rows(&mut self, out: &mut dyn FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
        let revision = self.header.head.revision;
        // One version of a directory per row: newer versions count towards `max`, so longer rows
        // would differ between calls.
        for (mut cursor, max, repeat) in [
            (Cursor::of_clock_times(revision), STEP, 1),
            (Cursor::of_directories(revision), 1, STEP),
        ] {
            let mut step: Vec<Vec<u8>> = Vec::new();
            let mut more = true;
            while more {
                self.source.with_store(|store| {
                    for _ in 0..repeat {
                        more = store.walk(&mut cursor, max, &mut |row| step.push(row.to_vec()));
                        if !more {
                            break;
                        }
                    }
                });
                step.drain(..).try_for_each(|row| out(&row))?;
            }
        }
        Ok(())
    }
}

/// Takes a key and a value.
type WriteItem<'a> = dyn FnMut(&[u8], &[u8]) -> io::Result<()> + 'a;

/// SNAPSHOT-1: all versions up to the revision of `header` that compaction kept, in the order of
/// their revisions.
fn versions(source: &mut impl Source, header: &SnapshotHeader) -> (Vec<Version>, TtlLeases) {
    let oldest = Revision::oldest_after(header.head.compacted);
    let last = header.head.revision;
    // A list that grows would need twice its memory while it is moved.
    let capacity = source.with_store(|store| store.version_count());
    let mut versions: Vec<Version> = Vec::with_capacity(capacity);
    let mut ttl_leases = TtlLeases::default();
    let mut after = None;
    while source.with_store(|store| {
        store.retained_versions(&mut after, oldest, last, STEP, &mut |key, version, _| {
            let ttl_lease = TtlLease::of(store, header, key, version);
            if let Some(lease) = ttl_lease {
                ttl_leases.add(lease);
            }
            versions.push(Version::of(key, version, ttl_lease.map(|lease| lease.id)));
        })
    }) {}
    versions.sort_unstable_by_key(|version| (version.revision, version.sub));
    separate_subs(&mut versions);
    let last = versions.last().map(|version| version.revision);
    assert!(last <= Some(header.head.revision), "SNAPSHOT-1");
    (versions, ttl_leases)
}

/// Raises subs that occur twice in a revision, because an item's key must be unique. Earlier
/// releases gave two imports of v2 keys the same subs.
fn separate_subs(sorted: &mut [Version]) {
    let mut next = (Revision::ZERO, 0);
    for version in sorted {
        (_, version.sub) = next.max((version.revision, version.sub));
        next = (version.revision, version.sub.saturating_add(1));
    }
}

/// All buckets in the order of their names.
fn all_buckets(header: &SnapshotHeader) -> [(&'static [u8], Bucket); 11] {
    let head = &header.head;
    let alarms = head.alarms.iter();
    let alarms = alarms.map(|(alarm, _)| (convert::alarm(alarm).encode_to_vec(), Vec::new()));
    let members = head.members.iter().map(buckets::member);
    [
        (buckets::ALARM, sorted(alarms)),
        (buckets::AUTH, Bucket::InMemory(users::head_items(&head.auth))),
        (buckets::AUTH_ROLES, Bucket::Generated(Table::Roles)),
        (buckets::AUTH_USERS, Bucket::Generated(Table::Users)),
        // Without a cluster version, etcd of any version accepts the file and sets its own.
        (buckets::CLUSTER, Bucket::InMemory(Vec::new())),
        (buckets::KEY, Bucket::Keys),
        (buckets::LEASE, Bucket::Generated(Table::Leases)),
        (buckets::MEMBERS, sorted(members)),
        (buckets::MEMBERS_REMOVED, Bucket::InMemory(Vec::new())),
        (buckets::META, meta(header)),
        (buckets::QUORATE, Bucket::Quorate),
    ]
}

fn sizes_of(items: Items<'_>) -> BucketSizes {
    let mut sizes = BucketSizes::default();
    items.for_each(|(key, value)| sizes.add(key.len(), value.len()));
    sizes
}

fn sorted(items: impl Iterator<Item = (Vec<u8>, Vec<u8>)>) -> Bucket {
    let mut items: KeyValues = items.collect();
    items.sort_unstable();
    Bucket::InMemory(items)
}

fn meta(header: &SnapshotHeader) -> Bucket {
    let (index, term) = header.applied;
    let conf_state = buckets::conf_state(&header.head.members);
    let mut items = vec![
        (buckets::CONF_STATE, conf_state),
        (buckets::CONSISTENT_INDEX, index.to_be_bytes().to_vec()),
        (buckets::TERM, term.to_be_bytes().to_vec()),
    ];
    if let Ok(compacted) = u64::try_from(header.head.compacted) {
        let revision = buckets::revision_key(Revision::new(compacted), 0, false);
        items.push((buckets::FINISHED_COMPACTION, revision.clone()));
        items.push((buckets::SCHEDULED_COMPACTION, revision));
    }
    sorted(items.into_iter().map(|(key, value)| (key.to_vec(), value)))
}

fn quorate_head(header: &SnapshotHeader) -> Vec<u8> {
    let head = QuorateHead { revision: header.head.revision, time: header.time };
    head.encode()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_with_the_same_position_get_different_items() {
        let version = |(revision, sub)| Version {
            revision: Revision::new(revision),
            sub,
            length_and_flags: 0,
            key: Key::from(&b"k"[..]),
        };
        let mut versions = [(2, 7), (2, 7), (2, 8), (2, 20), (3, 0)].map(version);
        separate_subs(&mut versions);
        assert_eq!(versions.map(|version| version.sub), [7, 8, 9, 20, 0]);
    }
}
