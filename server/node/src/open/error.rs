//! Why a member did not start, and what the operator can do about it.

use std::io;

use quorate_auth::KeyError;
use quorate_log::LogError;
use quorate_member::Halt;
use quorate_member::handshake::ForceError;
use quorate_store::Refusal;

use crate::data_dir::{NotDataDir, WipeAdvice};
use crate::disk::LockError;
use crate::error::Unavailable;

/// Why a member did not start.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory cannot be created.
    #[error("cannot create the data directory {path}: {error}")]
    Directory {
        /// Its path.
        path: String,
        /// The system's error.
        error: io::Error,
    },
    /// The file of the audit log cannot be opened.
    #[error("cannot open the audit log {path}: {error}; its directory must exist and be writable")]
    AuditLog {
        /// Its path.
        path: String,
        /// The system's error.
        error: io::Error,
    },
    /// The data directory cannot be used, or another process has locked it.
    #[error(transparent)]
    Locked(#[from] LockError),
    /// An import did not finish.
    #[error(transparent)]
    NotDataDir(#[from] NotDataDir),
    /// The data directory belongs to etcd.
    #[error(
        "{path} is an etcd data directory. To migrate, stop all etcd members, run `quorate util \
         import {path} --data-dir={path}.quorate{flags}`, and start Quorate with \
         --data-dir={path}.quorate. For a multi-member cluster, import the same member's directory \
         on every machine. When invoked as `etcd`, Quorate imports a single-member cluster in \
         place"
    )]
    Etcd {
        /// Its path.
        path: String,
        /// Flags for `quorate util import`, each after a space.
        flags: String,
    },
    /// There is not enough disk space for a new data directory.
    #[error("not enough disk space for a new data directory in {0}: {1}")]
    NoRoom(String, String),
    /// The directory was made for another member.
    #[error(
        "the data directory belongs to member {member:x} of cluster {cluster:x}, but the current \
         settings describe a different member: empty the directory or use the original settings. \
         {advice}"
    )]
    OtherMember {
        /// The directory's member id.
        member: u64,
        /// The directory's cluster id.
        cluster: u64,
        /// How to empty the directory.
        advice: WipeAdvice,
    },
    /// `--force-new-cluster` is refused.
    #[error("--force-new-cluster: {0}")]
    Force(#[from] ForceError),
    /// The log is corrupt, and the other members cannot repair it.
    #[error("{0}. {1}")]
    Corrupt(Box<quorate_member::OpenError>, WipeAdvice),
    /// The file that names the directory's member is corrupt or missing.
    #[error(
        "{0}. This member cannot start without its identity file. If the other members have a \
         quorum, start it with an empty directory (without --join, remove and re-add the member \
         first). Otherwise, restore a backup. {1}"
    )]
    Identity(LogError, WipeAdvice),
    /// The key for tokens is not usable.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// The data on disk could not be read or verified.
    #[error("{0}")]
    Log(#[from] LogError),
    /// The data on disk is not a valid member state.
    #[error("{0}")]
    Halt(#[from] Halt),
    /// The state could not be restored from disk.
    #[error(transparent)]
    Read(quorate_member::OpenError),
    /// The cluster refuses this member.
    #[error(
        "the cluster rejected this member: {0}; remove the member and add it again with an empty \
         directory. {1}"
    )]
    Refused(Refusal, WipeAdvice),
    /// The cluster has refused this directory at an earlier start.
    #[error(
        "the cluster rejected this data directory because it is missing data that the member \
         previously had: remove the member and add it again with an empty directory. {1}. If this \
         is the only surviving copy of the data, delete {0} and start with --force-new-cluster"
    )]
    Outdated(String, WipeAdvice),
    /// The member ran, but did not become ready.
    #[error("the member did not become ready: {0}")]
    NotReady(#[from] Unavailable),
}
