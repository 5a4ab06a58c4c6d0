//! Catches a mistyped `--backup-to` at the start, before it receives a backup.

use std::path::{Component, Path};

use quorate_backup_io::Location;

use super::Record;
use super::error::{SettingError, invalid};

/// Refuses a `--backup-to` that is probably not what the operator meant, unless it is a directory
/// that has a backup already. An odd name only causes a warning if the server has started with it
/// before. `files` is the directory of its [`Record`].
pub(crate) fn check_backup_location(
    location: &Location,
    files: Option<&Path>,
) -> Result<(), SettingError> {
    let url = &location.url;
    let path = Path::new(url.trim_prefix("file://"));
    if location.is_directory() && has_backup(path) {
        return Ok(());
    }
    let first = path.components().next();
    if location.is_directory() && !matches!(first, Some(Component::RootDir | Component::CurDir)) {
        return invalid(format!(
            "--backup-to={url:?} is a relative path, and has no backup. Use an absolute path or a \
             URL such as s3://BUCKET/PATH, without quotes, ~ or variables. For a path below the \
             working directory, begin it with ./"
        ));
    }
    // A final slash confirms the name, and does not change the location.
    if url.ends_with('/') {
        return Ok(());
    }
    let Some(text) = stray_text(url) else { return Ok(()) };
    let previous = files.and_then(Record::backup_location);
    if previous.is_some_and(|previous| previous.normalized_url() == location.normalized_url()) {
        tracing::warn!("--backup-to contains {text}: end it with /, or new members will not start");
        return Ok(());
    }
    invalid(format!(
        "--backup-to={url:?} contains {text}, which would be part of the name. Remove it. If the \
         name is right, end it with /"
    ))
}

/// Describes what an editor or a file of variables may have left in a value.
fn stray_text(url: &str) -> Option<&'static str> {
    if url.contains(char::is_control) {
        Some("a line break or another control character")
    } else if url.contains(" #") {
        Some("a comment")
    } else if url.contains('$') {
        Some("a variable that was not expanded")
    } else if url.ends_with([' ', '"', '\'']) {
        Some("a final space or quote")
    } else {
        None
    }
}

/// Backups of earlier builds have no folders for timelines (docs/formats/backup.md).
fn has_backup(directory: &Path) -> bool {
    let timelines = directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut folders = timelines.chain([directory.to_owned()]);
    folders.any(|folder| folder.join("record").is_file() || folder.join("full").is_dir())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(url: &str) -> Location {
        Location { url: url.to_owned(), key_file: None }
    }

    fn check(url: &str) -> Result<(), SettingError> {
        check_backup_location(&location(url), None)
    }

    #[test]
    fn a_mistyped_backup_location_is_refused() {
        for (url, cause) in [
            ("backup", "relative path"),
            ("../no/backup", "relative path"),
            ("\"/no/backup\"", "relative path"),
            (" /no/backup", "relative path"),
            ("~/backup/", "relative path"),
            ("$NAME/backup", "relative path"),
            ("s3//bucket", "relative path"),
            ("/no/backup\r", "a line break"),
            ("s3://bucket/path\r", "a line break"),
            ("/no/backup # shared", "a comment"),
            ("s3://bucket/$NAME", "a variable"),
            ("./backup ", "a final space"),
        ] {
            let error = check(url).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
        for url in ["./backup", "/no/my backup", "file:///no/backup", "s3://b", "s3://b/$a #1/"] {
            assert_eq!(check(url), Ok(()));
        }
    }

    #[test]
    fn a_directory_with_a_backup_keeps_its_name() {
        let parent = tempfile::tempdir().unwrap();
        let up = "../".repeat(std::env::current_dir().unwrap().components().count());
        let url = format!("{up}{}/$NAME", parent.path().display());
        std::fs::create_dir_all(format!("{url}/other")).unwrap();
        assert!(check(&url).is_err());
        std::fs::create_dir_all(format!("{url}/c000000000000001/full")).unwrap();
        assert_eq!(check(&url), Ok(()));
    }

    #[test]
    fn a_server_keeps_the_location_of_its_last_start() {
        let files = tempfile::tempdir().unwrap();
        let record = files.path().join(quorate_node::data_dir::SETTINGS_FILE);
        for (previous, url, is_accepted) in [
            ("s3://b/$a", "s3://b/$a", true),
            ("s3://b/a #1", "s3://b/a #1", true),
            ("/no/$a", "/no/$a", true),
            ("s3://b/a", "s3://b/a #1", false),
            ("s3://b/a", "s3://b/a\r", false),
        ] {
            std::fs::write(&record, format!("ETCD_BACKUP_TO={previous}\n")).unwrap();
            let checked = check_backup_location(&location(url), Some(files.path()));
            assert_eq!(checked.is_ok(), is_accepted, "{url:?}");
        }
    }
}
