//! Reads and checks a database of etcd. Its bytes are untrusted.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message;
use quorate_proto::mvccpb::KeyValue;
use quorate_store::command::{DecodeError, FIRST_FORMAT, FORMAT};
use quorate_store::{
    Alarm, Auth, ClusterTime, Expiry, KeyVersion, Revision, V2Event, Value, VersionFields,
    is_dir_or_clock_row,
};

use super::bolt::Database;
use super::buckets::{self, LeaseRow, QuorateHead, V2Row};
use super::error::{ImportError, invalid};
use super::users;

/// A database without its keys and directories.
#[derive(Debug, Default)]
pub(crate) struct Metadata {
    /// The revision of the last compaction, -1 if there was none.
    pub(crate) compacted: i64,
    /// By id.
    pub(crate) leases: BTreeMap<i64, LeaseRow>,
    pub(crate) alarms: Vec<Alarm>,
    pub(crate) auth: Auth,
    /// `None` if Quorate did not write the database.
    pub(crate) quorate: Option<QuorateHead>,
    /// The data format of the cluster that wrote it, if the database has that.
    data_format: Option<u8>,
    /// Index of the last log entry that is applied in the database.
    pub(crate) applied: u64,
    /// The size of the cluster.
    pub(crate) members: usize,
    v2_rows: BTreeMap<(u64, u32), V2Row>,
    /// The leases that stand in for v2 TTLs (SNAPSHOT-3). They are not in `leases`.
    ttl_leases: BTreeMap<i64, LeaseRow>,
}

/// A version of a key with its value.
pub(crate) struct Row {
    pub(crate) key: Bytes,
    /// Without its value.
    pub(crate) version: KeyVersion,
    pub(crate) value: Bytes,
}

impl Metadata {
    pub(crate) fn read(database: &Database) -> Result<Self, ImportError> {
        let mut metadata = Self { compacted: -1, auth: auth(database)?, ..Self::default() };
        for_each(database, buckets::META, |key, value| metadata.meta_item(key, value))?;
        for_each(database, buckets::MEMBERS, |_, _| {
            metadata.members += 1;
            Ok(())
        })?;
        for_each(database, buckets::LEASE, |key, value| {
            let row = LeaseRow::decode(value).map_err(|error| invalid("lease", error))?;
            if row.id == 0 || key != row.id.to_be_bytes() {
                return Err(invalid("lease", format!("ID mismatch for lease {:x}", row.id)));
            }
            let leases =
                if row.is_v2_ttl { &mut metadata.ttl_leases } else { &mut metadata.leases };
            leases.insert(row.id, row);
            Ok(())
        })?;
        for_each(database, buckets::ALARM, |key, _| {
            let alarm = buckets::decode_alarm_key(key);
            let alarm = alarm.ok_or_else(|| invalid("alarm", "unknown alarm type"))?;
            metadata.alarms.push(alarm);
            Ok(())
        })?;
        for_each(database, buckets::QUORATE, |key, value| metadata.quorate_item(key, value))?;
        Ok(metadata)
    }

    /// The cluster time at which the imported state begins.
    pub(crate) fn time(&self) -> ClusterTime {
        self.quorate.map(|head| head.time).unwrap_or_default()
    }

    /// Treats the leases that stand in for v2 TTLs as etcd does: as ordinary leases.
    pub(crate) fn keep_ttl_leases(&mut self) {
        self.leases.append(&mut self.ttl_leases);
    }

    /// The lease of a version in the import, given the one in the file.
    fn imported_lease(&mut self, id: i64, has_v2_row: bool) -> i64 {
        let Some(row) = self.ttl_leases.get(&id) else { return id };
        if has_v2_row {
            return 0;
        }
        // A client of etcd has attached this version.
        self.leases.insert(id, row.clone());
        id
    }

    /// The data format of the imported state: that of its source, or the newest one for etcd's.
    pub(crate) fn format(&self) -> u8 {
        let default = if self.quorate.is_some() { FIRST_FORMAT } else { FORMAT };
        // The snapshot itself has nothing that depends on a later format.
        self.data_format.unwrap_or(default).clamp(FIRST_FORMAT, FORMAT)
    }

    fn meta_item(&mut self, key: &[u8], value: &[u8]) -> Result<(), ImportError> {
        if key == buckets::FINISHED_COMPACTION || key == buckets::SCHEDULED_COMPACTION {
            let decoded = buckets::decode_revision_key(value);
            let revision = decoded.and_then(|(revision, _, _)| i64::try_from(revision).ok());
            let revision =
                revision.ok_or_else(|| invalid("meta", "invalid compaction revision"))?;
            // A scheduled compaction was acknowledged.
            self.compacted = self.compacted.max(revision);
        } else if key == buckets::CONSISTENT_INDEX {
            self.applied = number("meta", key, value)?;
        }
        Ok(())
    }

    fn quorate_item(&mut self, key: &[u8], value: &[u8]) -> Result<(), ImportError> {
        let invalid = |error| invalid("quorate", error);
        if key == buckets::QUORATE_HEAD {
            self.quorate = Some(QuorateHead::decode(value).map_err(invalid)?);
        } else if key == buckets::DATA_FORMAT {
            let [format] = *value else { return Err(invalid(DecodeError::Bad("data format"))) };
            self.data_format = Some(format);
        } else if let Some(version) = buckets::decode_v2_key(key) {
            let row = V2Row::decode(value).map_err(invalid)?;
            self.v2_rows.insert(version, row);
        }
        Ok(())
    }

    /// Passes all versions of all keys to `out`, in the order of revisions. Returns the last
    /// revision.
    pub(crate) fn versions(
        &mut self,
        database: &Database,
        out: &mut dyn FnMut(Row) -> Result<(), ImportError>,
    ) -> Result<u64, ImportError> {
        let mut last = (0, 0);
        let Some(bucket) = database.bucket(buckets::KEY)? else {
            return Err(invalid("key", "missing: this is not an etcd 3 database"));
        };
        let mut items = database.items(&bucket)?;
        while let Some(item) = items.next()? {
            let (revision, sub, is_tombstone) = buckets::decode_revision_key(item.key)
                .filter(|(revision, ..)| *revision <= Revision::MAX_LOADED.get())
                .ok_or_else(|| {
                    invalid("key", format!("a key is not a revision: {:?}", item.key))
                })?;
            let wrong =
                |problem: &str| invalid("key", format!("revision {revision}.{sub}: {problem}"));
            if (revision, sub) <= last {
                return Err(wrong("duplicate revision"));
            }
            last = (revision, sub);
            let sub = u32::try_from(sub).ok().filter(|sub| *sub < u32::MAX);
            let sub = sub.ok_or_else(|| wrong("too many changes"))?;
            let kv =
                KeyValue::decode(item.shared_value()).map_err(|error| wrong(&error.to_string()))?;
            // An item without a key only raises the revision, as `etcdutl --bump-revision` does.
            if !kv.key.is_empty() {
                let row = self.row(revision, sub, is_tombstone, kv);
                out(row.map_err(wrong)?)?;
            }
        }
        Ok(last.0)
    }

    fn row(
        &mut self,
        revision: u64,
        sub: u32,
        is_tombstone: bool,
        kv: KeyValue,
    ) -> Result<Row, &'static str> {
        let v2_row = self.v2_rows.remove(&(revision, sub));
        let number = |number: i64| u64::try_from(number).map_err(|_| "negative number");
        let (create, count, lease, value) = if is_tombstone {
            // The revision in which the key was created follows from the version before.
            (revision, 0, Expiry::NONE, Bytes::new())
        } else {
            let create = number(kv.create_revision)?;
            let modified = number(kv.mod_revision)?;
            let count = number(kv.version)?;
            if create == 0 || create > revision || modified != revision {
                return Err("the key's revisions do not match");
            }
            if count == 0 || count > revision {
                return Err("the key's version does not match");
            }
            let lease = self.imported_lease(kv.lease, v2_row.is_some());
            (create, count, Expiry::from_lease(lease), kv.value)
        };
        let deadline = v2_row.as_ref().and_then(|row| row.deadline);
        let v2_event = v2_row.map_or(V2Event::of_count(count), |row| row.v2_event);
        let version = VersionFields {
            revision: Revision::new(revision),
            create: Revision::new(create),
            count,
            sub,
            v2_event,
            value: Value::empty(),
            expiry: if lease.ends().is_some() { lease } else { Expiry::from_deadline(deadline) },
        };
        Ok(Row { key: kv.key, version: version.into(), value })
    }
}

/// Passes the rows of clock times and directories to `out`, as a checkpoint has them.
pub(crate) fn state_rows(
    database: &Database,
    out: &mut dyn FnMut(&[u8]) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let row = |key: &[u8], row: &[u8]| {
        if !buckets::is_row_key(key) {
            return Ok(());
        }
        // Other rows could add users that nothing has checked.
        if !is_dir_or_clock_row(row) {
            return Err(invalid("quorate", "unexpected row type"));
        }
        out(row)
    };
    for_each(database, buckets::QUORATE, row)
}

/// The names of buckets that are not imported.
pub(crate) fn unknown_buckets(database: &Database) -> Result<BTreeSet<String>, ImportError> {
    let mut unknown = BTreeSet::new();
    let mut roots = database.items(&database.root())?;
    while let Some(root) = roots.next()? {
        if !buckets::ALL.contains(&root.key) {
            unknown.insert(String::from_utf8_lossy(root.key).into_owned());
        }
    }
    Ok(unknown)
}

fn auth(database: &Database) -> Result<Auth, ImportError> {
    let mut is_enabled = false;
    let mut revision = 0;
    let mut guests_revision = None;
    for_each(database, buckets::AUTH, |key, value| {
        if key == buckets::AUTH_ENABLED {
            is_enabled = value == [1];
        } else if key == buckets::AUTH_REVISION {
            revision = number("auth", key, value)?;
        } else if key == buckets::AUTH_V2_GUESTS {
            guests_revision = Some(number("auth", key, value)?);
        }
        Ok(())
    })?;
    let mut users = Vec::new();
    let mut roles = Vec::new();
    for_each(database, buckets::AUTH_USERS, |_, value| {
        users.push(users::user(value).map_err(|error| invalid("authUsers", error))?);
        Ok(())
    })?;
    for_each(database, buckets::AUTH_ROLES, |_, value| {
        roles.push(users::role(value).map_err(|error| invalid("authRoles", error))?);
        Ok(())
    })?;
    let auth = Auth::imported(is_enabled, revision, roles, users);
    Ok(if guests_revision == Some(revision) { auth.with_guests() } else { auth })
}

fn number(bucket: &'static str, key: &[u8], value: &[u8]) -> Result<u64, ImportError> {
    let bytes = value.try_into();
    let bytes =
        bytes.map_err(|_| invalid(bucket, format!("{} is not a number", key.escape_ascii())));
    bytes.map(u64::from_be_bytes)
}

/// Passes the items of a bucket to `out`. A missing bucket has none.
pub(crate) fn for_each(
    database: &Database,
    name: &[u8],
    mut out: impl FnMut(&[u8], &[u8]) -> Result<(), ImportError>,
) -> Result<(), ImportError> {
    let Some(bucket) = database.bucket(name)? else {
        return Ok(());
    };
    let mut items = database.items(&bucket)?;
    while let Some(item) = items.next()? {
        out(item.key, item.value)?;
    }
    Ok(())
}

/// Whether etcd 3.6 or later has written the database. Such an etcd has no v2 keys.
pub(crate) fn is_without_v2(database: &Database) -> Result<bool, ImportError> {
    const FIRST: (u32, u32) = (3, 6);
    let storage = version(database, buckets::META, buckets::STORAGE_VERSION)?;
    // An older etcd that has restored a newer snapshot keeps the storage version, but not this one.
    let cluster = version(database, buckets::CLUSTER, buckets::CLUSTER_VERSION)?;
    Ok(storage >= Some(FIRST) && cluster.is_none_or(|cluster| cluster >= FIRST))
}

/// The major and minor version in an item; `None` if it is missing. Invalid parts count as 0.
fn version(
    database: &Database,
    bucket: &[u8],
    name: &[u8],
) -> Result<Option<(u32, u32)>, ImportError> {
    let mut version = None;
    for_each(database, bucket, |key, value| {
        if key == name {
            let text = String::from_utf8_lossy(value);
            let mut parts = text.split('.').map(|part| part.parse().unwrap_or(0));
            version = Some((parts.next().unwrap_or(0), parts.next().unwrap_or(0)));
        }
        Ok(())
    })?;
    Ok(version)
}
