//! Keeps URLs with a login or a query out of the arguments of commands (REDACT-1).

use clap::ArgMatches;
use quorate_daemon::config::{SettingError, check_secret_url};

/// Checks all arguments of a command, including those from variables.
///
/// # Errors
/// As [`check_secret_url`].
pub fn check_secret_urls(matches: &ArgMatches) -> Result<(), SettingError> {
    for id in matches.ids() {
        let name = id.as_str().replace('_', "-");
        for value in matches.get_raw(id.as_str()).into_iter().flatten() {
            check_secret_url(&name, &value.to_string_lossy())?;
        }
    }
    matches.subcommand().map_or(Ok(()), |(_, inner)| check_secret_urls(inner))
}
