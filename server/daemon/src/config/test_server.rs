//! The arguments of `quorate test-server`.
//!
//! TESTSERVER-1: no variable configures a test server, and it refuses every flag that names a
//!     cluster, a data directory or a backup.

use super::settings::Settings;
use super::{Config, ParsedFlags, UsageError, demo, rules};

/// The system chooses the port.
const URL: &str = "http://127.0.0.1:0";

/// Settings that apply unless a flag replaces them.
const DEFAULTS: [(&str, &str); 6] = [
    ("listen-client-urls", URL),
    ("advertise-client-urls", URL),
    // A member needs a peer URL, and the default would be that of a real server on this machine.
    ("initial-advertise-peer-urls", URL),
    ("unsafe-no-fsync", "true"),
    // Otherwise each of many servers would start a thread for each core.
    ("client-threads", "0"),
    ("log-level", "error"),
];

/// Whether a flag would reach the files of a real cluster, or mix the log with the printed URL.
fn is_reserved(flag: &str) -> bool {
    demo::is_reserved(flag)
        || ["wal-dir", "replica", "log-outputs"].contains(&flag)
        || flag.starts_with("backup-")
        || flag.starts_with("restore-")
}

/// Returns the configuration and the warnings about it. The caller must set the data directory.
///
/// # Errors
/// As [`super::parse`], and for flags that a test server does not take.
pub fn parse_test_server(
    args: Vec<String>,
) -> Result<ParsedFlags<(Config, Vec<String>)>, UsageError> {
    let mut settings = Settings::default();
    if let Some(query) = settings.read_command_line(args)? {
        return Ok(ParsedFlags::Query(query));
    }
    if let Some(flag) = settings.values.keys().find(|flag| is_reserved(flag)) {
        let reason = format!("quorate test-server does not take --{flag}");
        let advice = "Remove the flag, or start a regular server with 'quorate --unsafe-no-fsync'.";
        return Err(UsageError::config(reason).with_advice(advice));
    }
    for (flag, value) in DEFAULTS {
        settings.values.entry(flag).or_insert_with(|| value.to_owned());
    }
    let mut config = rules::config(&mut settings).map_err(UsageError::config)?;
    config.listen_peer_urls.clear();
    Ok(ParsedFlags::Run((config, settings.warnings)))
}
