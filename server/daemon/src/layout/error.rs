//! Why a data directory did not change hands.

use std::io;
use std::path::PathBuf;

use quorate_etcd_files::{DataDirError, ExportError};
use quorate_log::{DiskError, LogError};
use quorate_node::disk::LockError;
use quorate_rescue::WriteError;

use super::capacity::Shortage;
use super::plan::Conflict;

/// Why a data directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} the data directory {}: {cause}", root.display())]
pub struct LayoutError {
    pub(super) action: &'static str,
    pub(super) root: PathBuf,
    pub(super) cause: Box<Cause>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("it is in use by another process: stop that process first, or use another --data-dir")]
    InUse,
    #[error("etcd is running on it: stop etcd first")]
    EtcdRuns,
    #[error(
        "it belongs to an etcd cluster of {0} members, and Quorate cannot replicate with etcd. \
         Restart etcd, then either copy the cluster with `quorate migrate` or remove the other \
         members. If they are lost, start etcd once with --force-new-cluster"
    )]
    SeveralMembers(usize),
    #[error(
        "etcd's etcdutl has restored it for a cluster of {0} members, and Quorate cannot replicate \
         with etcd. Move it elsewhere, and restore the snapshot with Quorate's etcdutl"
    )]
    RestoredByEtcd(usize),
    #[error("{0}. etcd's files are unchanged, so etcd can still start")]
    Shortage(#[from] Shortage),
    #[error(
        "clients that etcd accepts could be refused: {0}. etcd's files are unchanged, so etcd can \
         still start. If no client depends on these certificates, set --import-confirm-certificates"
    )]
    Certificates(String),
    #[error("its member was removed from the etcd cluster: use the directory of a current member")]
    Removed,
    #[error(
        "cannot exchange {0} atomically: {1}. It must not be a mount point or on NFS. The data is \
         unchanged; use `quorate util import` or `quorate util export` to convert a copy instead"
    )]
    Exchange(&'static str, io::Error),
    #[error(
        "import failed: {0}. etcd's files are unchanged; see `quorate util import --help` for \
         more options"
    )]
    Import(WriteError),
    #[error(transparent)]
    Conflict(#[from] Conflict),
    #[error(transparent)]
    EtcdFiles(#[from] DataDirError),
    #[error(transparent)]
    Export(#[from] ExportError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Io(#[from] io::Error),
}
