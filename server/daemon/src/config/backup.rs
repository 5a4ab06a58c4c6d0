//! The settings of `--backup-to` and `--restore-from`.

use std::path::{Component, Path};
use std::time::Duration;

use quorate_backup::{KeyFile, LocationUse, RecoveryTarget};
use quorate_backup_io::Location;
use quorate_client::cli::time::moment;
use quorate_node::config::BackupConfig;
use quorate_proto::duration;
use quorate_proto::inspect::Moment;
use quorate_proto::time::{self, rfc3339};
use quorate_store::{TimelineId, UnixMs};

use super::Record;
use super::error::{SettingError, invalid};
use super::settings::Settings;

/// A point in time in the backup of another cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RestoreSource {
    /// The backup, which is only read.
    pub location: Location,
    /// Never the latest write, which could differ between the founders.
    pub at: RecoveryTarget,
    /// `None` for the latest.
    pub timeline: Option<TimelineId>,
    /// Whether to restore the keys with a lease or TTL; `None` refuses a state that has any.
    pub keeps_leased_keys: Option<bool>,
    /// The time from which several founders derive their first revision.
    pub requested_at: Option<UnixMs>,
}

/// Parses `latest`, or a point in time. `is_shared` means that several members parse this text, and
/// must restore the same point: a duration is then refused.
///
/// # Errors
/// What was expected, as a text for the operator.
pub fn parse_recovery_target(text: &str, is_shared: bool) -> Result<RecoveryTarget, String> {
    if text.eq_ignore_ascii_case("latest") {
        return Ok(RecoveryTarget::Latest);
    }
    match moment(text) {
        Ok(Moment { revision, time: 0 }) => Ok(RecoveryTarget::Revision(revision.unsigned_abs())),
        Ok(Moment { time, .. }) if is_shared && duration::parse(text).is_ok() => Err(format!(
            "{text} ago is a different time for each member: use {} for all of them",
            rfc3339(time)
        )),
        Ok(Moment { time, .. }) => Ok(RecoveryTarget::Time(UnixMs(time))),
        Err(expected) => Err(format!("cannot restore to {text:?}: {expected}")),
    }
}

/// Returns `None` if backups are disabled.
pub(super) fn read(settings: &mut Settings) -> Result<Option<BackupConfig>, SettingError> {
    let Some(url) = settings.optional("backup-to") else {
        // The key is also used to read --restore-from.
        if settings.text("restore-from").is_empty() {
            settings.warn_without("backup-to", &["backup-key-file"]);
        }
        settings.warn_without("backup-to", &["backup-interval", "backup-retention"]);
        return Ok(None);
    };
    let interval = duration::parse(settings.text("backup-interval"))?;
    let retention = duration::parse(settings.text("backup-retention"))?;
    if interval < Duration::from_secs(1) {
        return invalid("--backup-interval must be at least 1s");
    }
    let key_file = settings.optional("backup-key-file").map(KeyFile::new);
    Ok(Some(BackupConfig {
        location: Location { url, key_file },
        may_share_location: false,
        location_use: LocationUse::None,
        interval,
        retention: (!retention.is_zero()).then_some(retention),
    }))
}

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

/// Returns `None` without `--restore-from`.
pub(super) fn read_source(settings: &mut Settings) -> Result<Option<RestoreSource>, SettingError> {
    let Some(url) = settings.optional::<String>("restore-from") else {
        let flags =
            ["restore-at", "restore-timeline", "restore-leased-keys", "restore-requested-at"];
        settings.warn_without("restore-from", &flags);
        return Ok(None);
    };
    if settings.text("join").is_empty() {
        return invalid("--restore-from requires --join; otherwise, use `quorate restore`");
    }
    if url.trim_end_matches('/') == settings.text("backup-to").trim_end_matches('/') {
        return invalid(
            "--restore-from creates a separate cluster, which needs its own --backup-to",
        );
    }
    let at = match settings.text("restore-at").to_ascii_lowercase().as_str() {
        // Each founder reads the backup at a different time, so "latest" could differ between them.
        "" | "latest" => Err("a revision, or a time such as 2026-12-24T18:30:00Z".to_owned()),
        _ => parse_recovery_target(settings.text("restore-at"), true),
    };
    let at =
        at.or_else(|error| invalid(format!("--restore-from requires --restore-at: {error}")))?;
    let key_file = settings.optional("backup-key-file").map(KeyFile::new);
    let timeline = settings.optional::<String>("restore-timeline").map(|text| text.parse());
    let timeline =
        timeline.transpose().or_else(|error| invalid(format!("--restore-timeline: {error}")))?;
    let keeps_leased_keys =
        settings.optional::<String>("restore-leased-keys").map(|choice| choice == "keep");
    let requested_at = match settings.text("restore-requested-at") {
        "" => None,
        text => match time::parse(text) {
            Ok(time) => Some(UnixMs(time)),
            Err(error) => return invalid(format!("--restore-requested-at: {error}")),
        },
    };
    let location = Location { url, key_file };
    Ok(Some(RestoreSource { location, at, timeline, keeps_leased_keys, requested_at }))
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

    #[test]
    fn members_that_must_agree_get_a_timestamp_instead_of_a_duration() {
        assert_eq!(parse_recovery_target("7", true), Ok(RecoveryTarget::Revision(7)));
        assert!(matches!(parse_recovery_target("5m", false), Ok(RecoveryTarget::Time(_))));
        let error = parse_recovery_target("5m", true).unwrap_err();
        let timestamp = error.split(' ').find(|word| word.ends_with('Z')).unwrap();
        assert!(matches!(parse_recovery_target(timestamp, true), Ok(RecoveryTarget::Time(_))));
    }
}
