//! The settings of `--backup-to` and `--restore-from`.

use std::time::Duration;

use quorate_backup::{KeyFile, RecoveryTarget};
use quorate_backup_io::Location;
use quorate_node::config::BackupConfig;
use quorate_proto::duration;
use quorate_proto::time::parse_rfc3339;
use quorate_store::UnixMs;

use super::error::{SettingError, invalid};
use super::settings::Settings;

/// A point in time in the backup of another cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RestoreSource {
    /// The backup, which is only read.
    pub location: Location,
    /// Never the latest write, which could differ between the founders.
    pub at: RecoveryTarget,
    /// `None` for the newest.
    pub generation: Option<u64>,
}

/// Parses `latest`, a revision, or a time in RFC 3339.
///
/// # Errors
/// What was expected, as a text for the operator.
pub fn parse_recovery_target(text: &str) -> Result<RecoveryTarget, &'static str> {
    match (text.parse::<i64>(), parse_rfc3339(text)) {
        _ if text == "latest" => Ok(RecoveryTarget::Latest),
        (Ok(revision @ 1..), _) => Ok(RecoveryTarget::Revision(revision.unsigned_abs())),
        (_, Some(time)) => Ok(RecoveryTarget::Time(UnixMs(time))),
        _ => {
            Err("expected a positive revision or an RFC 3339 time, such as 2026-12-24T18:30:00Z. \
             Relative times are not accepted because all members must restore the same point")
        }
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
    let duration = |name| match u64::try_from(duration::parse_ns(settings.text(name))?) {
        Ok(ns) => Ok(Duration::from_nanos(ns)),
        Err(_) => invalid(format!("--{name} must not be negative")),
    };
    let (interval, retention) = (duration("backup-interval")?, duration("backup-retention")?);
    if interval < Duration::from_secs(1) {
        return invalid("--backup-interval must be at least 1s");
    }
    let key_file = settings.optional("backup-key-file").map(KeyFile::new);
    Ok(Some(BackupConfig {
        location: Location { url, key_file },
        interval,
        retention: (!retention.is_zero()).then_some(retention),
    }))
}

/// Returns `None` without `--restore-from`.
pub(super) fn read_source(settings: &mut Settings) -> Result<Option<RestoreSource>, SettingError> {
    let Some(url) = settings.optional::<String>("restore-from") else {
        settings.warn_without("restore-from", &["restore-at", "restore-generation"]);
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
    let at = parse_recovery_target(settings.text("restore-at")).ok();
    // Each founder reads the backup at a different time, so "latest" could differ between them.
    let Some(at) = at.filter(|at| *at != RecoveryTarget::Latest) else {
        return invalid(
            "--restore-from requires --restore-at: a revision, or a time such as \
             2026-12-24T18:30:00Z",
        );
    };
    let key_file = settings.optional("backup-key-file").map(KeyFile::new);
    let generation: u64 = settings.get("restore-generation");
    Ok(Some(RestoreSource {
        location: Location { url, key_file },
        at,
        generation: (generation > 0).then_some(generation),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_revision_or_a_time_with_a_zone() {
        assert_eq!(parse_recovery_target("7"), Ok(RecoveryTarget::Revision(7)));
        for text in ["1970-01-01T00:00:01.5Z", "1970-01-01 01:00:01.500+01:00"] {
            assert_eq!(parse_recovery_target(text), Ok(RecoveryTarget::Time(UnixMs(1_500))));
        }
        for text in ["0", "-1", "2026-12-24T18:30:00", "1969-01-01T00:00:00Z", ""] {
            assert!(parse_recovery_target(text).is_err(), "{text}");
        }
    }
}
