//! The arguments of this program when it is called as `etcdutl`.
//!
//! Source: docs/spec/v3-api.md §4.2.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand};
use quorate_proto::{duration, size};

use crate::arguments::{Restore, WriteOut};

/// Restore or inspect a snapshot. This is Quorate's etcdutl: the data directories it creates work
/// only with Quorate.
#[derive(Debug, Parser)]
#[command(name = "etcdutl", after_help = "For more commands, see `quorate util --help`.")]
pub(crate) struct Etcdutl {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// The output format.
    #[arg(short, long, global = true, value_enum, default_value_t, ignore_case = true)]
    pub(crate) write_out: WriteOut,
    /// Ignored: no command waits for a lock.
    #[arg(long, global = true, value_parser = duration::parse)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Inspect or restore a snapshot, as saved by `etcdctl snapshot save`.
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Print the version.
    Version,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Snapshot {
    /// Print the hash, revision, number of keys, size and storage version of a snapshot.
    Status {
        /// The snapshot file.
        file: PathBuf,
    },
    /// Verify a snapshot's SHA-256 and create a data directory from it.
    Restore {
        /// The snapshot file.
        file: PathBuf,
        #[command(flatten)]
        target: Box<Restore>,
        /// Restore the snapshot even if its SHA-256 is missing or wrong.
        #[arg(long)]
        skip_hash_check: bool,
        /// Ignored: the log is in the data directory.
        #[arg(long)]
        wal_dir: Option<String>,
        /// Ignored: there is no bbolt database.
        #[arg(long, value_parser = size::parse)]
        initial_memory_map_size: Option<u64>,
    },
}
