//! Checks `--backup-to`, which the servers read later and on other machines.

use std::path::PathBuf;

use quorate_backup::BackupError;
use quorate_backup_io::Location;

use super::host::Host;
use crate::output::Result;

/// Returns the location as the settings have it. `host` is any of the cluster's machines. Errors
/// do not quote the text, which may contain credentials.
pub(super) fn parse(text: &str, host: &Host) -> Result<String> {
    // Other errors are about this machine's environment, which the servers do not share.
    let checked = Location { url: text.to_owned(), key_file: None }.check();
    if text.is_empty() || matches!(checked, Err(BackupError::Url)) {
        return Err(BackupError::Url.into());
    }
    let path = text.trim_prefix("file://");
    let location = if path.contains("://") {
        text.trim_end_matches('/').to_owned()
    } else if is_directory(path) || host.is_loopback() {
        let path: PathBuf = std::path::absolute(path)?.components().collect();
        path.display().to_string()
    } else {
        return Err("--backup-to must be the absolute path of a directory on the machines".into());
    };
    // Both systemd and shells read the settings, and they quote differently.
    if !location.chars().all(|char| char.is_ascii_alphanumeric() || "/._-+=:".contains(char)) {
        return Err("the full path of --backup-to may contain only letters, digits and \
                    / . _ - + = :"
            .into());
    }
    Ok(location)
}

/// Whether a result of [`parse`] is a directory, and not an object store.
pub(super) fn is_directory(location: &str) -> bool {
    location.starts_with('/')
}
