//! etcd's data directory, read only: `member/snap/db` and the write-ahead log after it.
//!
//! etcd acknowledges a write when it is in the log, and commits `db` up to 100 ms later. The v2
//! store is only written as a snapshot (`*.snap`), every 10,000 or 100,000 entries. etcd 3.8
//! writes no such files, and deletes those of earlier versions.
//!
//! Format: docs/formats/etcd.md.

use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use prost::Message;
use quorate_store::ClusterTime;
use rustix::fs::{FlockOperation, flock};

use super::bolt::Database;
use super::cluster::{self, Cluster};
use super::database::{Metadata, is_without_v2};
use super::error::ImportError;
use super::file::{FileError, open_database};
use super::request::{Action, Request};
use super::v2_store::{V2Contents, V2Store};
use super::wal::{self, ConfState, Entry, Log, NumberedFile, WalError, numbered_files};

/// The parts of a data directory other than its database.
pub struct DataDir {
    log: Log,
    /// The last entry in the database.
    applied: u64,
    /// The members as of an entry that the log continues. `None` if the v2 store is skipped.
    snapshot: Option<SnapshotMetadata>,
    /// The last time in the log, in nanoseconds since 1970.
    time_ns: u64,
    /// The v2 store as of its last snapshot, and the path below which its keys are imported.
    v2: Option<(V2Store, String)>,
}

/// Why a data directory cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// There is no database.
    #[error("{}: not an etcd 3 data directory: member/snap/db is missing", .0.display())]
    NoDatabase(PathBuf),
    /// The log is somewhere else.
    #[error("{}: etcd's write-ahead log is missing; if etcd ran with --wal-dir, pass it here too", .0.display())]
    NoLog(PathBuf),
    /// The log does not have all writes since the last snapshot of the v2 store.
    #[error(
        "{}: cannot read etcd's v2 store: its newest .snap file is missing or corrupt, or log \
         files are missing. Put them back, or use another member's directory. If no client has \
         used the v2 API, run `quorate util import --without-v2`", .0.display()
    )]
    NoV2Store(PathBuf),
    /// An etcd has the database open.
    #[error("{}: etcd is running in this directory; stop it first, or import a \
        snapshot", .0.display())]
    InUse(PathBuf),
    /// The database cannot be opened.
    #[error(transparent)]
    File(#[from] FileError),
    /// The log cannot be read.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// The contents of a file are invalid.
    #[error("{}: {error}", path.display())]
    Contents {
        /// A database or snapshot.
        path: PathBuf,
        /// What is wrong.
        error: ImportError,
    },
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotFile {
    #[prost(uint32, tag = "1")]
    pub(crate) crc: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) data: Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Snapshot {
    /// The v2 store as JSON.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
    #[prost(message, required, tag = "2")]
    pub(crate) metadata: SnapshotMetadata,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct SnapshotMetadata {
    #[prost(message, required, tag = "1")]
    pub(crate) conf: ConfState,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
    #[prost(uint64, tag = "3")]
    pub(crate) term: u64,
}

impl DataDir {
    /// Opens the data directory `path` of a stopped etcd. `wal_dir` is the value of its
    /// `--wal-dir`. Keys of the v2 store are imported below `v2_prefix`, or not at all if that is
    /// `None`.
    ///
    /// # Errors
    /// [`DataDirError`].
    pub fn open(
        path: &Path,
        wal_dir: Option<&Path>,
        v2_prefix: Option<&str>,
    ) -> Result<(Database, Self), DataDirError> {
        let snap = path.join("member/snap");
        let db = snap.join("db");
        if !db.is_file() {
            return Err(DataDirError::NoDatabase(path.to_owned()));
        }
        let (database, applied) = newest_database(&snap, db)?;
        let (v2, snapshot) = match v2_prefix {
            None => (None, None),
            Some(prefix) => {
                let (store, snapshot) = starting_point(&snap, &database, applied)?;
                (store.map(|store| (store, prefix.to_owned())), Some(snapshot))
            }
        };
        let wal_dir = wal_dir.map_or_else(|| path.join("member/wal"), Path::to_owned);
        if !wal_dir.is_dir() {
            return Err(DataDirError::NoLog(wal_dir));
        }
        let v2_index = v2.as_ref().map_or(applied, |(store, _)| store.snapshot);
        let mut time_ns = 0;
        let mut is_needed = |entry: &Entry| {
            // An invalid request is reported when it is replayed.
            let request = Request::read(entry.data.clone()).unwrap_or_default();
            if let Some(Action::V2(request)) = &request.action {
                time_ns = time_ns.max(request.time_ns());
            }
            entry.kind != 0 || entry.index > applied || request.is_v2()
        };
        let log = match wal::read(&wal_dir, applied.min(v2_index), &mut is_needed) {
            Err(WalError::Gap { .. }) if v2_index < applied => {
                return Err(DataDirError::NoV2Store(snap));
            }
            log => log?,
        };
        // The leader has sent its state, and no later entry shows the gap in the log.
        let is_replaced =
            log.snapshot_index > log.last_index.max(v2_index) && log.snapshot_index <= log.commit;
        if v2.is_some() && is_replaced {
            return Err(DataDirError::NoV2Store(snap));
        }
        if time_ns == 0 {
            time_ns = modified_ns(&wal_dir);
        }
        Ok((database, Self { log, applied, snapshot, time_ns, v2 }))
    }

    /// Returns the cluster at the end of the log. `None` if the log ends before `database`, so that
    /// etcd must have used another one.
    ///
    /// # Errors
    /// [`ImportError`].
    /// # Panics
    /// If the directory was opened without the v2 store, whose snapshot has the members.
    pub fn cluster(&self, database: &Database) -> Result<Option<Cluster>, ImportError> {
        let snapshot = self.snapshot.as_ref().expect("the last snapshot was read");
        let log = &self.log;
        if log.last_index.max(log.commit) < self.applied {
            return Ok(None);
        }
        let entries = self.entries_after(snapshot.index);
        let members =
            cluster::members(database, &snapshot.conf, entries, self.applied, log.commit)?;
        Ok(Some(Cluster {
            id: log.ids.cluster,
            member_id: log.ids.member,
            members,
            is_restored: log.term <= 1,
        }))
    }

    pub(crate) fn term(&self) -> u64 {
        self.log.term
    }

    pub(crate) fn entries_after(&self, index: u64) -> &[Entry] {
        let entries = &self.log.entries;
        &entries[entries.partition_point(|entry| entry.index <= index)..]
    }

    /// Returns the contents of the v2 store after the log, for a state with the cluster time
    /// `time` and subs up to `last_sub`. `None` if no client has used it.
    pub(crate) fn take_v2(
        &mut self,
        time: ClusterTime,
        last_sub: u32,
    ) -> Result<Option<V2Contents>, ImportError> {
        let Some((mut store, prefix)) = self.v2.take() else {
            return Ok(None);
        };
        for entry in self.entries_after(store.snapshot) {
            store.apply_entry(entry)?;
        }
        store.finish(&prefix, time, self.time_ns, last_sub)
    }

    /// What an operator should know about the log. `applied` is the last entry in the database.
    pub(crate) fn notes(&self, applied: u64) -> Vec<String> {
        let mut notes = Vec::new();
        let replayed = self.entries_after(applied).len();
        if replayed > 0 {
            notes.push(format!(
                "replayed {replayed} entries from etcd's log that were not in member/snap/db"
            ));
        }
        if self.log.is_torn {
            notes.push(
                "etcd's log ends in an incomplete record. After a crash, this is just an \
                 unacknowledged write; after disk corruption, acknowledged writes may be missing"
                    .to_owned(),
            );
        }
        notes
    }

    /// The term and index of the last entry in the log, unless the database is newer.
    pub(crate) fn last_entry(&self) -> Option<(u64, u64)> {
        self.log.last_entry.filter(|(_, index)| *index >= self.applied)
    }
}

/// Opens the database, or a later one that the leader sent and that has not replaced it yet. Also
/// returns the index of the last entry in it.
fn newest_database(snap: &Path, db: PathBuf) -> Result<(Database, u64), DataDirError> {
    let open = |path: PathBuf| {
        let database = open_database(&path).map_err(|defect| defect.in_file(&path))?;
        let lock = flock(database.source(), FlockOperation::NonBlockingLockShared);
        if lock == Err(rustix::io::Errno::WOULDBLOCK) {
            return Err(DataDirError::InUse(path));
        }
        match Metadata::read(&database) {
            Ok(metadata) => Ok((database, metadata.applied)),
            Err(error) => Err(DataDirError::Contents { path, error }),
        }
    };
    let (database, applied) = open(db)?;
    match numbered_files(snap, ".snap.db").unwrap_or_default().pop() {
        Some(sent) if sent.index > applied => {
            let (database, applied) = open(sent.path)?;
            Ok((database, applied.max(sent.index)))
        }
        Some(_) | None => Ok((database, applied)),
    }
}

/// The v2 store, if this etcd has one, and the members, as of the entry from which the log is read.
fn starting_point(
    snap: &Path,
    database: &Database,
    applied: u64,
) -> Result<(Option<V2Store>, SnapshotMetadata), DataDirError> {
    if let Some((store, snapshot)) = last_v2_snapshot(snap)? {
        return Ok((Some(store), snapshot));
    }
    let invalid = |error| DataDirError::Contents { path: snap.join("db"), error };
    // Only the version tells etcd 3.8 from an older one that has lost its files. During an upgrade,
    // its database still has the version of the other members.
    if !is_without_v2(database).map_err(invalid)? {
        return Ok((Some(V2Store::default()), SnapshotMetadata::default()));
    }
    let voters = cluster::recorded_members(database).map_err(invalid)?.into_keys().collect();
    let conf = ConfState { voters, learners: Vec::new() };
    Ok((None, SnapshotMetadata { conf, index: applied, term: 0 }))
}

/// The v2 store of the newest intact snapshot.
fn last_v2_snapshot(snap: &Path) -> Result<Option<(V2Store, SnapshotMetadata)>, DataDirError> {
    let files = numbered_files(snap, ".snap").unwrap_or_default();
    for NumberedFile { index, path, .. } in files.into_iter().rev() {
        let Some(snapshot) = std::fs::read(&path).ok().and_then(decode_snapshot) else {
            continue;
        };
        let store = V2Store::read(index, &snapshot.data).map(|store| (store, snapshot.metadata));
        return store.map(Some).map_err(|error| DataDirError::Contents { path, error });
    }
    Ok(None)
}

/// Returns `None` for a corrupt file.
fn decode_snapshot(file: Vec<u8>) -> Option<Snapshot> {
    let file = SnapshotFile::decode(Bytes::from(file)).ok()?;
    let is_intact = crc_fast::crc32_iscsi(&file.data) == file.crc;
    is_intact.then(|| Snapshot::decode(file.data).ok())?
}

/// When the newest file in a directory was written, in nanoseconds since 1970.
fn modified_ns(dir: &Path) -> u64 {
    let files = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let times = files.filter_map(|file| file.metadata().ok()?.modified().ok());
    let since = times.filter_map(|time| time.duration_since(UNIX_EPOCH).ok());
    let last = since.max().unwrap_or_default();
    u64::try_from(last.as_nanos()).unwrap_or(u64::MAX)
}
