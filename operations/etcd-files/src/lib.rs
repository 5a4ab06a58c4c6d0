//! etcd's files: snapshots, databases and data directories, in and out.
//!
//! A database is a bbolt file ([`bolt`]) with buckets such as `key` (by revision) and `lease`; a
//! snapshot is a database followed by its SHA-256. What etcd does not have (directories, v2
//! deadlines, how v2 sees a version) is in an extra bucket, `quorate`, which etcd keeps and
//! ignores.
//!
//! SNAPSHOT-1: a snapshot is of one revision: it has all versions up to it that compaction kept,
//! and no later ones.
//! SNAPSHOT-2: an import of valid files leaves a data directory that a member can open.
//!
//! Formats: docs/formats/snapshot.md, docs/formats/etcd.md.

pub mod bolt;
mod buckets;
mod check;
mod cluster;
mod data_dir;
mod database;
mod error;
mod export;
mod file;
mod hash_kv;
mod history;
mod import;
mod replay;
mod request;
mod revert;
mod source;
mod status;
mod ttl_leases;
mod users;
mod v2_store;
mod wal;
mod writer;

pub use check::{open, open_restorable, open_unverified};
pub use cluster::Cluster;
pub use data_dir::{DataDir, DataDirError};
pub use error::ImportError;
pub use export::{ExportError, Exported, export};
pub use file::{Defect, Download, FileError, HashCheck, Hashing, has_hash, verify};
pub use hash_kv::{HashedVersions, KeysDigest};
pub use history::History;
#[cfg(fuzzing)]
pub use import::fuzz;
pub use import::{Import, ImportRisk, Imported, Options};
pub use revert::StoppedMember;
pub use source::{SnapshotHeader, Source};
pub use status::{SnapshotStatus, etcdutl_status, status};
pub use wal::WalError;
pub use writer::{SnapshotWriter, WriteError};

#[cfg(test)]
mod tests;
