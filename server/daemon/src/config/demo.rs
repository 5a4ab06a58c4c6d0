//! The arguments of `quorate demo`: flags of the server, which all three members get.

use std::ffi::OsString;

use super::settings::{self, Settings};
use super::table::GROUPS;
use super::{ParsedFlags, UsageError, flags, rules};

/// Whether a flag would give a member another identity, other data, or other addresses.
pub(super) fn is_reserved(flag: &str) -> bool {
    let names = ["name", "data-dir", "config-file", "force-new-cluster", "cluster-size"];
    let prefixes = ["listen-", "initial-cluster", "discovery", "join"];
    names.contains(&flag)
        || flag.contains("advertise-")
        || prefixes.iter().any(|prefix| flag.starts_with(prefix))
}

/// Returns the flags for all members, including those that were set as variables.
///
/// # Errors
/// As [`super::parse`], and for flags that the demo sets itself.
pub fn parse_demo(
    args: Vec<String>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<ParsedFlags<Vec<String>>, UsageError> {
    let mut settings = Settings::default();
    if let Some(query) = settings.read_command_line(args)? {
        return Ok(ParsedFlags::Query(query));
    }
    if let Some(flag) = settings.command_line.iter().find(|flag| is_reserved(flag)) {
        let reason = format!("quorate demo does not take --{flag}: it forms its own cluster");
        return Err(UsageError::config(reason));
    }
    // Reserved variables describe this machine's real member, whose data the demo must not touch.
    let known = GROUPS.iter().flat_map(|(_, flags)| *flags);
    let reserved = known.filter(|flag| is_reserved(flag.name));
    let reserved: Vec<_> = reserved.map(|flag| flags::variable(flag.name)).collect();
    let mut variables = settings::etcd_variables(env.into_iter().collect::<Vec<_>>())?;
    variables.retain(|(name, _)| !reserved.contains(name) && !name.starts_with("ETCD_BACKUP_"));
    settings.read_variables(&variables)?;
    let console = settings.values.entry("console");
    console.or_insert_with(|| "write".to_owned());
    // Pass variables on as flags: the members start without any ETCD_* variables.
    let values = settings.values.iter();
    let flags: Vec<_> = values.map(|(name, value)| format!("--{name}={value}")).collect();
    // Validate here, so that a mistake is reported once and not buried in three logs.
    let config = rules::config(&mut settings).map_err(UsageError::config)?;
    if !config.enable_v2 || !config.enable_grpc_gateway {
        let reason = "quorate demo needs --enable-v2 and --enable-grpc-gateway for its own client";
        return Err(UsageError::config(reason));
    }
    Ok(ParsedFlags::Run(flags))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demo(args: &[&str], env: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        let env = env.iter().map(|(name, value)| (name.into(), value.into()));
        match parse_demo(args, env).map_err(|error| error.to_string())? {
            ParsedFlags::Run(flags) => Ok(flags),
            other => Err(format!("{other:?}")),
        }
    }

    #[test]
    fn members_get_the_flags_but_not_the_settings_of_a_real_member() {
        assert_eq!(demo(&[], &[]).unwrap(), ["--console=write"]);
        let env = [
            ("ETCD_CONFIG_FILE", "/etc/etcd.yaml"),
            ("ETCD_DATA_DIR", "/var/lib/quorate"),
            ("ETCD_BACKUP_TO", "/srv/backup"),
            ("ETCD_MAX_TXN_OPS", "7"),
        ];
        let flags = demo(&["--console", "read"], &env).unwrap();
        assert_eq!(flags, ["--console=read", "--max-txn-ops=7"]);
        for (flag, text) in [
            ("--data-dir=x", "does not take --data-dir"),
            ("--enable-v2=false", "needs --enable-v2"),
            ("--enable-grpc-gateway=false", "and --enable-grpc-gateway"),
            ("--consol=read", "not defined"),
            ("extra", "extra"),
            ("--help", "Query(Help)"),
        ] {
            let error = demo(&[flag], &[]).unwrap_err();
            assert!(error.contains(text), "{error}");
        }
    }
}
