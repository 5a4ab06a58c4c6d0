//! Leads `quorate restore` to the location that a cluster had before its backup key was changed.

use std::path::PathBuf;

use quorate_backup::{BackupError, KeyFile, RecoveryTarget};
use quorate_backup_io::Location;
use quorate_daemon::config::parse_recovery_target;
use quorate_daemon::rescue::normalize_location;
use quorate_proto::shell::{quote, quote_path};
use quorate_secret::Secret;

use crate::arguments::RestoreBackup;
use crate::output::{Done, note};
use crate::progress;

/// The flags that a printed command replaces.
const SOURCE_FLAGS: [&str; 2] = ["--from", "--backup-key-file"];

/// Runs a restore. If it fails, or only lists, names the commands for the earlier locations.
/// `server_key` is the key file in the server's settings.
pub(crate) fn advise(
    command: &RestoreBackup,
    server_key: Option<&str>,
    restore: impl FnOnce() -> Done,
) -> Done {
    let earlier = server_key.map_or_default(|path| Location::earlier(path.as_ref()));
    // Only root may read the earlier keys, and the restore continues as the server's user.
    for key_file in earlier.iter().filter_map(|location| location.key_file.as_ref()) {
        // A key that cannot be read fails again where it is needed.
        let _ = key_file.secret(&Secret::read);
    }
    let mut advice = advice_on_flags(command, &earlier);
    let done = restore();
    let is_ok = matches!(done, Ok(true));
    if !is_ok && !command.list && other_source(command).is_none() {
        // Not before a failure: an earlier location may be gone, or may not respond.
        advice = progress::during("searching earlier backups", || search(command, &earlier));
    }
    if advice.is_empty() || is_ok && !command.list {
        return done;
    }
    if let Err(error) = done {
        return Err(format!("{error}. Note: {}", advice.join("; ")).into());
    }
    advice.into_iter().for_each(note);
    Ok(is_ok)
}

/// The `--from`, unless it is the server's own location.
fn other_source(command: &RestoreBackup) -> Option<&str> {
    command.from.as_deref().filter(|from| Some(*from) != command.member.backup_to())
}

/// The advice that needs no request to any location.
fn advice_on_flags(command: &RestoreBackup, earlier: &[Location]) -> Vec<String> {
    if let Some(from) = other_source(command) {
        let source = command.member.location(from);
        let same = earlier.iter().find(|other| other.normalized_url() == source.normalized_url());
        return match same {
            Some(location) if key_path(location) != key_path(&source) => {
                vec![format!("that location has an earlier key: run `{}`", repeat_with(location))]
            }
            Some(_) | None => Vec::new(),
        };
    }
    if command.list {
        let commands = earlier.iter().map(repeat_with);
        let lines = commands.map(|list| format!("for the time of an earlier key, run `{list}`"));
        return lines.collect();
    }
    Vec::new()
}

/// Names the earlier location that has the point in `--at`, or else those that cannot be read.
fn search(command: &RestoreBackup, earlier: &[Location]) -> Vec<String> {
    let Ok(at @ (RecoveryTarget::Revision(_) | RecoveryTarget::Time(_))) =
        parse_recovery_target(&command.at, false)
    else {
        return Vec::new();
    };
    let mut errors = Vec::new();
    for location in earlier {
        match covers(location, command, at) {
            Ok(true) => {
                let repeat = repeat_with(location);
                return vec![format!("{at} is in the backup with an earlier key: run `{repeat}`")];
            }
            Ok(false) => {}
            Err(error) => {
                let url = normalize_location(&location.url);
                errors.push(format!("cannot search the earlier backup {url}: {error}"));
            }
        }
    }
    errors
}

/// The key file may be a pipe, which only the restore may read.
fn key_path(location: &Location) -> Option<PathBuf> {
    location.key_file.as_ref()?.path().canonicalize().ok()
}

fn covers(
    location: &Location,
    command: &RestoreBackup,
    at: RecoveryTarget,
) -> Result<bool, BackupError> {
    let repository = location.open()?;
    let timelines = repository.timelines_for(command.timeline)?;
    let (_, catalog) = repository.select(&timelines, command.timeline, at)?;
    Ok(catalog.covers(at))
}

/// The operator's command, with this location as its source.
fn repeat_with(location: &Location) -> String {
    let mut words = vec!["quorate".to_owned()];
    let mut arguments = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned());
    while let Some(argument) = arguments.next() {
        match argument.split_once('=') {
            None if SOURCE_FLAGS.contains(&&argument[..]) => _ = arguments.next(),
            None => words.push(quote(&argument)),
            Some((flag, _)) if SOURCE_FLAGS.contains(&flag) => {}
            Some((flag, value)) => words.push(format!("{}={}", quote(flag), quote(value))),
        }
    }
    words.push(format!("--from={}", quote(&location.url)));
    let key_file = location.key_file.as_ref().map(KeyFile::path);
    words.extend(key_file.map(|path| format!("--backup-key-file={}", quote_path(path))));
    words.join(" ")
}
