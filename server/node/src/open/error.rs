//! Why a member did not start, and what the operator can do about it.

use std::io;
use std::path::Path;

use quorate_auth::KeyError;
use quorate_log::LogError;
use quorate_member::startup::Obstacle;
use quorate_member::{Advice, Halt};
use quorate_store::Refusal;

use crate::data_dir::{NotDataDir, advise, flag_value};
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
        /// Its path, quoted for a shell.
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
         settings describe a different member: use the original settings. {advice}"
    )]
    OtherMember {
        /// The directory's member id.
        member: u64,
        /// The directory's cluster id.
        cluster: u64,
        /// How to move its files aside.
        advice: String,
    },
    /// The member must not run with these files. The text has the advice.
    #[error("{0}. {1}")]
    Blocked(Obstacle, String),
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
    #[error("the cluster rejected this member: {0}. {1}")]
    Refused(Refusal, String),
    /// The cluster has refused this directory at an earlier start.
    #[error(
        "the cluster rejected this data directory because it is missing data that the member \
         previously had. {0}"
    )]
    Outdated(String),
    /// The member ran, but did not become ready.
    #[error("the member did not become ready: {0}")]
    NotReady(#[from] Unavailable),
}

impl OpenError {
    /// The error of the member whose files are in `path`.
    pub fn blocked(obstacle: Obstacle, path: &Path) -> Self {
        let mut advice = advise(Advice::Rescue, path);
        match obstacle {
            Obstacle::Damage(_) => {
                advice += ". `quorate util export` saves the intact data of this directory alone";
            }
            Obstacle::MovedAside
            | Obstacle::PeerHasData { conflict: None, .. }
            | Obstacle::BackupHasData
            | Obstacle::BackupUnreadable(_) => {
                advice += &format!(
                    ". To create an empty cluster anyway, run `quorate util move-aside \
                     --new-cluster --data-dir={}`, which allows that once",
                    flag_value(path)
                );
            }
            Obstacle::PeerHasData { conflict: Some(_), .. } => {
                advice += ". Only to give up that cluster with all its keys, run `quorate util \
                           move-aside --new-cluster --data-dir=DIR` on all servers, which allows \
                           an empty one once";
            }
            // During a restore, the plan of a rescue would offer to bring the old data back.
            Obstacle::Fence(ref fence) if !fence.has_later_entries() => {
                advice = format!(
                    "If no such command is running or can be repeated, run `quorate rescue \
                     --data-dir={}` on this server's host; it changes nothing until you confirm",
                    flag_value(path)
                );
            }
            Obstacle::Fork(_) | Obstacle::Fence(_) => {}
        }
        Self::Blocked(obstacle, advice)
    }
}
