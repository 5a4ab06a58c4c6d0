//! Makes a snapshot from the data directory of a stopped member.

use std::fs::File;
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

use quorate_log::{Config as JournalConfig, Corrupt, DirectoryId, Disk, Files};
use quorate_member::{Committed, OpenError, Opened, StateMachine};
use quorate_store::Values;

use super::file::Hashing;
use super::source::SnapshotHeader;
use super::writer::{SnapshotWriter, WriteError};
use quorate_member::DiskValues;

/// Why nothing was exported.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The data directory cannot be read.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The directory is a mirror that lacks keys.
    #[error("`quorate migrate` has not copied all keys into this data directory: let it finish")]
    Incomplete,
    /// Only for a revert: the cluster has other members.
    #[error(
        "it does not belong to a single-member cluster, and etcd cannot be a peer of Quorate: \
         remove the other members first, or restore a snapshot with etcd's etcdutl on all of them"
    )]
    NotAlone,
    /// Only for a revert: writes may be missing.
    #[error(
        "its log is corrupt ({0}): restore a backup, or salvage the remaining data with `quorate \
         util export`"
    )]
    Damaged(Corrupt),
    /// The snapshot cannot be written.
    #[error("{}: {error}", path.display())]
    Write {
        /// The snapshot's.
        path: PathBuf,
        /// The cause.
        error: WriteError,
    },
}

/// What was exported.
#[derive(Clone, Debug)]
pub struct Exported {
    /// The store's revision.
    pub revision: u64,
    /// The file's length without its SHA-256.
    pub bytes: u64,
}

/// Writes a snapshot of a state to an empty file, and syncs that.
///
/// # Errors
/// [`ExportError`]; the file is unusable then.
pub fn export(
    state_machine: &StateMachine,
    values: &impl Values,
    path: &Path,
    file: File,
) -> Result<Exported, ExportError> {
    let header = SnapshotHeader {
        applied: state_machine.applied(),
        format: state_machine.format(),
        time: state_machine.time(),
        head: state_machine.state().head(),
    };
    if header.head.is_incomplete() {
        return Err(ExportError::Incomplete);
    }
    let revision = header.head.revision.get();
    let mut writer = SnapshotWriter::new((state_machine.store(), values), header);
    let output = Hashing::new(BufWriter::with_capacity(1 << 20, file));
    let written = writer.write(output).and_then(|output| {
        let (mut file, hash) = output.finish();
        file.write_all(&hash)?;
        Ok(file.into_inner().map_err(io::Error::from)?.sync_all()?)
    });
    written.map_err(|error| ExportError::Write { path: path.to_owned(), error })?;
    Ok(Exported { revision, bytes: writer.bytes() })
}

/// Returns the state after the whole log, and the damage at which the log ends, if any.
pub(crate) fn read<D: Disk + 'static>(
    disk: D,
    directory: DirectoryId,
    values: &DiskValues<D>,
) -> Result<(Opened<Files>, Option<Corrupt>), OpenError> {
    let config = JournalConfig::default();
    let mut opened = Opened::read(Files::of(disk), directory, config, 0, values, &mut |_| {})?;
    apply_rest(&mut opened, values)?;
    let damage = opened.quarantine.and(opened.rejected.pop());
    Ok((opened, damage))
}

/// Applies the rest of the log, some of which may have been acknowledged. A member of a cluster of
/// one commits it when it is elected.
fn apply_rest(opened: &mut Opened<Files>, values: &dyn Values) -> Result<(), OpenError> {
    let applied = opened.state_machine.applied().0;
    let entries = std::mem::take(&mut opened.recovered.entries);
    let entries = entries.into_iter().map(Committed::from);
    for entry in entries.filter(|entry| entry.index > applied) {
        opened.state_machine.apply(&[entry], values)?;
    }
    Ok(())
}
