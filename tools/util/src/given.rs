//! Opens the sources in `quorate rescue --from`, with the rights of the operator.

use std::path::Path;

use quorate_backup::KeyFile;
use quorate_backup_io::{Location, ScratchDisk};
use quorate_daemon::layout;
use quorate_etcd_files::{HashCheck, Import};
use quorate_node::data_dir::aside;
use quorate_rescue::{Given, Options, WriteError, download, has_no_data};

use crate::output::note;
use crate::owner::Owner;

/// Turns each source into a directory, and adds what the backups show to the options.
pub(crate) fn open(owner: &Owner, options: &mut Options) -> Result<Given<ScratchDisk>, WriteError> {
    let mut directories = Vec::new();
    for from in options.from.clone() {
        let failed = |error| format!("--from={from}: {error}");
        let opened = match open_path(owner, Path::new(&from)).map_err(failed)? {
            Some(disk) => vec![(from.clone(), disk)],
            None => open_backup(owner, &from, options).map_err(failed)?,
        };
        if opened.is_empty() {
            return Err(has_no_data(&from));
        }
        directories.extend(opened);
    }
    Ok(Given(directories))
}

/// Opens a snapshot or a data directory; `None` for anything else.
fn open_path(owner: &Owner, path: &Path) -> Result<Option<ScratchDisk>, WriteError> {
    if owner.as_root(|| path.is_file()) {
        let database = owner.as_root(|| quorate_etcd_files::open(path, HashCheck::Required))?;
        let mut journal = ScratchDisk::journal()?;
        Import::read(&database, None, &mut journal, false)?
            .write(Vec::new(), Default::default())?;
        return Ok(Some(journal.disk().clone()));
    }
    owner.as_root(|| {
        if !path.is_dir() {
            return Ok(None);
        }
        let files = layout::files(path).map_err(|error| error.to_string())?;
        let has_member = aside::has_member_files(&files)?;
        Ok(has_member.then(|| ScratchDisk::of_directory(&files)).transpose()?)
    })
}

/// Downloads each history of a backup. Even a closed one may be the server's own.
fn open_backup(
    owner: &Owner,
    url: &str,
    options: &mut Options,
) -> Result<Vec<(String, ScratchDisk)>, WriteError> {
    let key_file = options.key_file.as_ref().map(|path| KeyFile::new(path.into()));
    let location = owner.open(&Location { url: url.to_owned(), key_file })?;
    let histories = location.histories()?;
    options.from_revision = options.from_revision.max(histories.highest_revision());
    let restorable = histories.iter().filter(|history| history.end().is_some());
    let has_several = restorable.clone().count() > 1;
    let mut directories = Vec::new();
    for history in restorable {
        let name = if has_several { format!("{url}/{}", history.id) } else { url.to_owned() };
        let journal = ScratchDisk::journal()?;
        let disk = journal.disk().clone();
        let is_closed = histories.open().all(|open| open.id != history.id);
        match download(&location, history, journal) {
            Ok(None) => {}
            Ok(Some(damage)) => {
                note(format!("warning: the later writes in {name} cannot be read: {damage}"));
            }
            Err(error) if is_closed => {
                note(format!("warning: the replaced history {name} cannot be read: {error}"));
                continue;
            }
            Err(error) => return Err(error),
        }
        if is_closed {
            options.closed.push(name.clone());
        }
        directories.push((name, disk));
    }
    Ok(directories)
}
