//! Opens the sources in `quorate rescue --from`, with the rights of the operator.

use std::path::Path;

use quorate_backup::KeyFile;
use quorate_backup_io::{Location, ScratchDisk, await_target};
use quorate_daemon::layout;
use quorate_etcd_files::{HashCheck, Import};
use quorate_node::data_dir::aside;
use quorate_rescue::{Given, Options, WriteError, download, download_point, has_no_data};

use crate::output::note;
use crate::owner::Owner;
use crate::progress;

const GIVE_UP_WRITES: &str = "To give them up, name the source to keep with --timeline";

/// Turns each source into a directory, and adds what the backups show to the options.
pub(crate) fn open(owner: &Owner, options: &mut Options) -> Result<Given<ScratchDisk>, WriteError> {
    progress::during("reading --from", || open_all(owner, options))
}

fn open_all(owner: &Owner, options: &mut Options) -> Result<Given<ScratchDisk>, WriteError> {
    let key_file = options.key_file.as_ref().map(|path| KeyFile::new(path.into()));
    let mut directories = Vec::new();
    for from in options.from.clone() {
        let failed = |error| format!("--from={from}: {error}");
        // A restore reads a directory only as a backup: a member's needs a rescue.
        let takes_directory = options.restore.is_none();
        let opened = match open_path(owner, Path::new(&from), takes_directory).map_err(failed)? {
            Some(disk) => vec![(from.clone(), disk)],
            None => open_backup(owner, &from, key_file.clone(), options).map_err(failed)?,
        };
        if opened.is_empty() {
            return Err(has_no_data(&from));
        }
        directories.extend(opened);
    }
    Ok(Given(directories))
}

/// Opens a snapshot or a data directory; `None` for anything else.
fn open_path(
    owner: &Owner,
    path: &Path,
    takes_directory: bool,
) -> Result<Option<ScratchDisk>, WriteError> {
    if owner.as_root(|| path.is_file()) {
        let database = owner.as_root(|| quorate_etcd_files::open(path, HashCheck::Required))?;
        let mut journal = ScratchDisk::journal()?;
        progress::with_ticks(
            || progress::report_snapshot(&database),
            || {
                Import::read(&database, None, &mut journal, false)?
                    .write(Vec::new(), Default::default())
            },
        )?;
        return Ok(Some(journal.disk().clone()));
    }
    owner.as_root(|| {
        if !takes_directory || !path.is_dir() {
            return Ok(None);
        }
        let files = layout::files(path).map_err(|error| error.to_string())?;
        let has_member = aside::has_member_files(&files)?;
        Ok(has_member.then(|| ScratchDisk::of_directory(&files)).transpose()?)
    })
}

/// Downloads each timeline of a backup. Even a closed one may be the server's own. For a
/// restore, downloads only its point.
fn open_backup(
    owner: &Owner,
    url: &str,
    key_file: Option<KeyFile>,
    options: &mut Options,
) -> Result<Vec<(String, ScratchDisk)>, WriteError> {
    let location = owner.open(&Location { url: url.to_owned(), key_file })?;
    let location = location.observed(|download| {
        progress::report(download.into());
        Ok(())
    });
    let choice = options.restore.and(options.timeline.as_ref()).and_then(|id| id.parse().ok());
    let timelines = location.timelines_for(choice)?;
    options.from_revision = options.from_revision.max(timelines.highest_revision());
    if let Some(at) = options.restore {
        let mut journal = ScratchDisk::journal()?;
        let choice = options.timeline.as_deref();
        let point = download_point(&location, choice, at, &mut journal, |repository, catalog| {
            await_target(repository, catalog, at)
        })?;
        options.is_latest_point = point.is_latest;
        point.notes.into_iter().for_each(note);
        options.timeline = Some(point.timeline.to_string());
        return Ok(vec![(url.to_owned(), journal.disk().clone())]);
    }
    let open = timelines.open();
    let restorable = timelines.iter().filter(|folder| folder.end().is_some());
    let has_several = restorable.clone().count() > 1;
    // Unusable is not absent (FOLDER-2).
    if let Some(folder) = open.iter().find(|folder| folder.end().is_none())
        && options.timeline.is_none()
    {
        return Err(format!(
            "timeline {} has no full copy. To give up its writes, name the source to keep with \
             --timeline",
            folder.id()
        )
        .into());
    }
    for folder in &open {
        let Some(damage) = folder.damage() else { continue };
        let problem = format!("timeline {} may lack writes, because {damage}", folder.id());
        if options.timeline.is_none() {
            return Err(format!("{problem}. {GIVE_UP_WRITES}").into());
        }
        note(format!("warning: {problem}"));
    }
    let mut directories = Vec::new();
    for folder in restorable {
        let name = if has_several { format!("{url}/{}", folder.id()) } else { url.to_owned() };
        let journal = ScratchDisk::journal()?;
        let disk = journal.disk().clone();
        let is_closed = open.iter().all(|open| open.id() != folder.id());
        match download(&location, folder, journal) {
            Ok(None) => {}
            Ok(Some(damage)) => {
                let problem = format!("the later writes in {name} cannot be read: {damage}");
                if !is_closed && options.timeline.is_none() {
                    return Err(format!("{problem}. {GIVE_UP_WRITES}").into());
                }
                note(format!("warning: {problem}"));
            }
            Err(error) if is_closed => {
                note(format!("warning: the replaced timeline {name} cannot be read: {error}"));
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
