//! Writes the files of an etcd that continues a cluster of one, with the same ids.
//!
//! As after a restore, the log has one entry, which adds the member, and a snapshot at that entry.
//!
//! Format: docs/formats/etcd.md.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use prost::Message;
use quorate_log::{Disk, Files, Identity};
use quorate_member::{DiskValues, Opened};
use quorate_store::MemberInfo;
use serde_json::{Value as Json, json};

use super::buckets;
use super::data_dir::{Snapshot, SnapshotFile, SnapshotMetadata};
use super::export::{self, ExportError};
use super::source::SnapshotHeader;
use super::v2_store::MemberChange;
use super::wal::{self, ConfState, Entry, Ids};
use super::writer::{SnapshotWriter, WriteError};

/// The length of a file of the log. etcd relies on its zeros to recognize a torn write.
const LOG_BYTES: u64 = 64_000_000;
const INDEX: u64 = 1;
/// Term 1 would mean a restored snapshot: see [`crate::Cluster::is_restored`].
const TERM: u64 = 2;

/// A member whose whole state fits into an etcd.
pub struct StoppedMember<D: Disk> {
    opened: Opened<Files>,
    values: DiskValues<D>,
    header: SnapshotHeader,
    ids: Ids,
}

impl<D: Disk + 'static> StoppedMember<D> {
    /// Reads a data directory, without changing it.
    ///
    /// # Errors
    /// [`ExportError`], also if etcd would lack any of the data.
    pub fn open(disk: D, identity: &Identity) -> Result<Self, ExportError> {
        let values = DiskValues(disk.clone());
        let (opened, damage) = export::read(disk, identity.directory, &values)?;
        if let Some(damage) = damage {
            return Err(ExportError::Damaged(damage));
        }
        let mut head = opened.state_machine.state().head();
        if head.is_incomplete() {
            return Err(ExportError::Incomplete);
        }
        if !matches!(&head.members[..], [member] if member.id == identity.member) {
            return Err(ExportError::NotAlone);
        }
        // etcd never updates the remaining times, so they would be wrong at the next import.
        head.leases.set_ends(|_| None);
        let applied = (INDEX, TERM);
        let time = opened.state_machine.time();
        Ok(Self {
            header: SnapshotHeader { applied, format: opened.state_machine.format(), time, head },
            ids: Ids { member: identity.member, cluster: identity.cluster },
            opened,
            values,
        })
    }

    /// Writes and syncs the files of `member/snap` and `member/wal` in two empty directories. The
    /// log is one file. Returns the revision.
    ///
    /// # Errors
    /// [`ExportError::Write`].
    pub fn write_for_etcd(self, snap_dir: &Path, wal_dir: &Path) -> Result<u64, ExportError> {
        let member = &self.header.head.members[0];
        let conf = ConfState { voters: vec![member.id], learners: Vec::new() };
        let path = snap_dir.join(format!("{TERM:016x}-{INDEX:016x}.snap"));
        create(&path, |file| Ok(file.write_all(&snapshot(member, &conf))?))?;
        // The cluster keeps its id, so clients expect that its term does not go back.
        let last_term = self.opened.recovered.hard.term;
        let log = wal::first_file(&self.ids, &first_entry(member), conf, last_term);
        let path = wal_dir.join("0000000000000000-0000000000000000.wal");
        create(&path, |file| {
            file.get_ref().set_len(LOG_BYTES)?;
            Ok(file.write_all(&log)?)
        })?;
        let store = self.opened.state_machine.store();
        let mut writer = SnapshotWriter::new((store, &self.values), self.header);
        create(&snap_dir.join("db"), |file| writer.write(file).map(drop))?;
        Ok(store.revision().get())
    }
}

fn create(
    path: &Path,
    write: impl FnOnce(&mut BufWriter<File>) -> Result<(), WriteError>,
) -> Result<(), ExportError> {
    let mut options = File::options();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let written = file.map_err(WriteError::from).and_then(|file| {
        let mut file = BufWriter::with_capacity(1 << 20, file);
        write(&mut file)?;
        file.flush()?;
        Ok(file.get_ref().sync_all()?)
    });
    written.map_err(|error| ExportError::Write { path: path.to_owned(), error })
}

fn first_entry(member: &MemberInfo) -> Entry {
    let addition =
        MemberChange { kind: 0, member: member.id, context: buckets::member(member).1.into() };
    Entry { kind: 1, term: TERM, index: INDEX, data: addition.encode_to_vec().into() }
}

/// A `.snap` file. Up to 3.5, etcd reads its members from the v2 store in it.
fn snapshot(member: &MemberInfo, conf: &ConfState) -> Vec<u8> {
    let id = format!("{:x}", member.id);
    let path = format!("/0/members/{id}");
    let key = |name, value: Json| node(&format!("{path}/{name}"), &value.to_string(), Json::Null);
    let attributes = json!({"name": member.name, "clientURLs": member.client_urls});
    let keys = json!({
        "attributes": key("attributes", attributes),
        "raftAttributes": key("raftAttributes", json!({"peerURLs": member.peer_urls})),
    });
    let members = node("/0/members", "", json!({id: node(&path, "", keys)}));
    let top = json!({
        "0": node("/0", "", json!({"members": members})),
        "1": node("/1", "", json!({})),
    });
    let store = json!({"Root": node("/", "", top), "CurrentIndex": 1, "CurrentVersion": 2});
    let snapshot = Snapshot {
        data: store.to_string().into(),
        metadata: SnapshotMetadata { conf: conf.clone(), index: INDEX, term: TERM },
    };
    let data = snapshot.encode_to_vec();
    SnapshotFile { crc: crc_fast::crc32_iscsi(&data), data: data.into() }.encode_to_vec()
}

fn node(path: &str, value: &str, children: Json) -> Json {
    json!({
        "Path": path,
        "CreatedIndex": 1,
        "ModifiedIndex": 1,
        "ExpireTime": "0001-01-01T00:00:00Z",
        "Value": value,
        "Children": children,
    })
}
