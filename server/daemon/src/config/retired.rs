//! Refuses the flags of tenants. Ignoring them would send the clients of each tenant to the only
//! store.
//!
//! Source: docs/decisions/020-tenants.md.

use std::ffi::OsString;

use quorate_store::retired::TENANTS_REMOVED;

use super::error::{SettingError, invalid};

const FLAGS: [&str; 2] = ["tenant-domain", "metrics-tenant-names"];

/// Fails if `name` is that of a retired flag. `setting` says how it was set.
pub(super) fn check(name: &str, setting: &str) -> Result<(), SettingError> {
    if FLAGS.contains(&name) {
        return invalid(format!("{setting} is set: {TENANTS_REMOVED}"));
    }
    Ok(())
}

/// Fails if a variable sets a retired flag or its default. As always, an empty one is not set.
pub(super) fn check_environment(env: &[(OsString, OsString)]) -> Result<(), SettingError> {
    for (variable, _) in env.iter().filter(|(_, value)| !value.is_empty()) {
        let variable = variable.to_string_lossy();
        let name = variable.strip_prefix("ETCD_").or(variable.strip_prefix("QUORATE_DEFAULT_"));
        if let Some(name) = name {
            check(&name.to_lowercase().replace('_', "-"), &variable)?;
        }
    }
    Ok(())
}
