//! Refuses a URL with a login or a query where it is not needed, such as in place of a file.
//!
//! Many messages quote paths, and none redacts them (REDACT-1).

use quorate_net::has_secret_url;

use super::error::{SettingError, invalid};

/// Their values are redacted wherever they are formatted, or never printed.
const REDACTED: [&str; 10] = [
    "discovery",
    "discovery-endpoints",
    "discovery-password",
    "discovery-proxy",
    "discovery-token",
    "discovery-user",
    "from-user",
    "initial-cluster",
    "initial-cluster-token",
    "to-user",
];

/// Their values are keys or names, which may look like anything.
const NAMES: [&str; 9] = [
    "audit-log-prefixes",
    "client-cert-allowed-cn",
    "lost",
    "name",
    "peer-cert-allowed-cn",
    "prefix",
    "stop",
    "v2-hidden",
    "v2-prefix",
];

/// Checks the value of the server's or a command's setting with this name.
///
/// # Errors
/// If it has a URL with a login or a query that a message could reveal.
pub fn check_secret_url(name: &str, value: &str) -> Result<(), SettingError> {
    if has_secret_url(value) && !REDACTED.contains(&name) && !NAMES.contains(&name) {
        return invalid(format!(
            "{value} is a URL with a login or a query: give `{name}` a value without credentials"
        ));
    }
    Ok(())
}
