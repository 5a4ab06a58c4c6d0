//! The settings of `--backup-to` and `--restore-from`.

use std::time::Duration;

use quorate_backup::{KeyFile, LocationUse, RecoveryTarget};
use quorate_backup_io::Location;
use quorate_client::cli::time::moment;
use quorate_node::config::BackupConfig;
use quorate_proto::duration;
use quorate_proto::inspect::Moment;
use quorate_proto::time::{self, rfc3339};
use quorate_store::{TimelineId, UnixMs};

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

    #[test]
    fn members_that_must_agree_get_a_timestamp_instead_of_a_duration() {
        assert_eq!(parse_recovery_target("7", true), Ok(RecoveryTarget::Revision(7)));
        assert!(matches!(parse_recovery_target("5m", false), Ok(RecoveryTarget::Time(_))));
        let error = parse_recovery_target("5m", true).unwrap_err();
        let timestamp = error.split(' ').find(|word| word.ends_with('Z')).unwrap();
        assert!(matches!(parse_recovery_target(timestamp, true), Ok(RecoveryTarget::Time(_))));
    }
}
