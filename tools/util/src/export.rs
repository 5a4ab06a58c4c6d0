//! `quorate util export`: reads a data directory as a rescue does, and writes an etcd snapshot.

use std::error::Error;
use std::fs::File;
use std::io::{self, Seek as _};
use std::path::Path;

use quorate_backup_io::ScratchDisk;
use quorate_daemon::layout;
use quorate_etcd_files::{self as etcd_files, ExportError, Exported, Options, WriteError};
use quorate_log::Files;
use quorate_node::data_dir;
use quorate_node::disk::{DirLock, FsDisk};
use quorate_os::PendingFile;
use quorate_rescue::{FirstState, Rebuilt};

use crate::output::{Done, named, note, print};
use crate::owner::Owner;

pub(crate) fn export(owner: &Owner, file: &Path) -> Done {
    let data_dir = &layout::files(&owner.dir)?;
    data_dir::check_finished(data_dir)?;
    let disk = FsDisk::open(data_dir)?;
    // A running server could purge segments in the middle of the export.
    let _lock = DirLock::take_to_read(&disk)?;
    let rebuilt = Rebuilt::of_directory(Files::of(disk)).map_err(|error| error.to_string())?;
    let Some((rebuilt, damage)) = rebuilt else {
        data_dir::check(data_dir)?;
        return Err(named(data_dir, &"its member has not received any data yet").into());
    };
    let mut losses: Vec<_> =
        damage.iter().map(|damage| format!("the log is corrupt ({damage})")).collect();
    let exported = create_file(owner, file, |output| write(rebuilt, file, output, &mut losses));
    let exported =
        exported.map_err(|error| [&losses[..], &[error.to_string()]].concat().join("; "))?;
    let file = file.display();
    let revision = exported.revision;
    // Keep the partial snapshot, but fail so that scripts do not take it for a complete one.
    if !losses.is_empty() {
        return Err(format!(
            "{}, so {file} stops at revision {revision} and may be missing writes or history. \
             `quorate rescue` can take the rest from other members or a backup",
            losses.join(" and ")
        )
        .into());
    }
    print(format!("{file} holds revision {revision} ({} bytes)", exported.bytes))
}

/// Writes the whole history, or only the current keys if a value is corrupt.
fn write(
    rebuilt: Rebuilt,
    path: &Path,
    mut file: File,
    losses: &mut Vec<String>,
) -> Result<Exported, Box<dyn Error>> {
    let export = |rebuilt: &Rebuilt, file| {
        etcd_files::export(&rebuilt.state_machine, &rebuilt.values, path, file)
    };
    match export(&rebuilt, file.try_clone()?) {
        Err(ExportError::Write { error: WriteError::Value(_), .. }) => {}
        exported => return Ok(exported?),
    }
    if rebuilt.lost_values.is_empty() {
        losses.push("an old value is corrupt".to_owned());
    }
    note("a value is corrupt, so the snapshot has no history");
    let keys = rebuilt.lost_values.iter().map(|key| key.escape_ascii());
    losses.extend(keys.map(|key| format!("the value of \"{key}\" is corrupt")));
    let options = Options { mark_compacted: true, ..Options::default() };
    let mut journal = ScratchDisk::journal()?;
    let first = FirstState { options, ..FirstState::default() };
    rebuilt.write(first, &mut journal).map_err(|error| error.to_string())?;
    let compacted = Rebuilt::of_directory(Files::of(journal.disk().clone()));
    let (compacted, _) =
        compacted.map_err(|error| error.to_string())?.expect("it was just written");
    file.set_len(0).and_then(|()| file.rewind())?;
    Ok(export(&compacted, file)?)
}

/// Creates a private file, which `write` fills. It gets its name once it is complete.
fn create_file<T>(
    owner: &Owner,
    path: &Path,
    write: impl FnOnce(File) -> Result<T, Box<dyn Error>>,
) -> Result<T, Box<dyn Error>> {
    let create = || {
        if path.symlink_metadata().is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let pending = PendingFile::create(path)?;
        Ok((pending.file().try_clone()?, pending))
    };
    let (output, pending) =
        owner.as_root(create).map_err(|error: io::Error| named(path, &error))?;
    let written = write(output);
    // Removing the file after an error needs the same rights as publishing it.
    owner.as_root(move || {
        let written = written?;
        pending.publish_new().map_err(|error| named(path, &error))?;
        Ok(written)
    })
}
