//! The configuration file: YAML (which includes JSON), with the structure of etcd's file.
//!
//! Keys are names of flags, ignoring case. Some are in sections such as
//! `client-transport-security:`. A comma-separated list can be a YAML list. A plain number for a
//! duration is in nanoseconds, as in etcd. Scalars are read as text: the flag decides whether `y`
//! is a name or a boolean.

use std::collections::BTreeSet;

use saphyr::{ScalarStyle, Yaml, YamlLoader};
use saphyr_parser::Parser;

use super::error::{SettingError, invalid};
use super::flags::{Flag, Kind};
use super::settings::Settings;
use super::syntax::integer;
use super::table;

/// The sections of etcd's file.
const SECTIONS: [&str; 7] = [
    "client-transport-security",
    "peer-transport-security",
    "socket-options",
    "discovery-config",
    "discovery-config.client",
    "discovery-config.client.secure",
    "discovery-config.client.auth",
];

/// Reads the text of a file into `settings`. As in etcd, an unknown key only causes a warning. A
/// known key in the wrong section is an error.
pub(super) fn read(text: &str, settings: &mut Settings) -> Result<(), SettingError> {
    match load(text)? {
        Some(document) if !is_null(&document) => read_section("", &document, settings),
        _ => Ok(()),
    }
}

/// Reads the keys of a section. The file itself is the section "".
///
/// The case of keys is ignored, as in etcd, which decodes its file with Go's JSON package.
fn read_section(
    section: &str,
    node: &Yaml<'_>,
    settings: &mut Settings,
) -> Result<(), SettingError> {
    let name = if section.is_empty() { "the file" } else { section };
    let Yaml::Mapping(entries) = node else {
        return invalid(format!("{name} must be a mapping"));
    };
    let mut keys = BTreeSet::new();
    for (key, value) in entries {
        let Yaml::Representation(key, ..) = key else {
            return invalid(format!("{name} has a key that is not a string"));
        };
        let key = key.to_ascii_lowercase();
        let path = join(section, &key);
        if !keys.insert(key.clone()) {
            return invalid(format!("{name} has a duplicate key: {key}"));
        }
        // etcd's sample file lists many keys without a value.
        if is_null(value) {
            continue;
        }
        if SECTIONS.contains(&path.as_str()) {
            read_section(&path, value, settings)?;
        } else if let Some(flag) = find(section, &key) {
            set(flag, &path, value, settings)?;
        } else {
            check_unknown(&key, &path, settings)?;
        }
    }
    Ok(())
}

/// Fails for a key that is valid elsewhere, and warns of any other.
fn check_unknown(key: &str, path: &str, settings: &mut Settings) -> Result<(), SettingError> {
    let outer = SECTIONS.into_iter().filter(|section| !section.contains('.'));
    let sections = std::iter::once("").chain(outer).filter(|section| find(section, key).is_some());
    let valid_paths: Vec<_> = sections.map(|section| join(section, key)).collect();
    if !valid_paths.is_empty() {
        let valid_paths = valid_paths.join(" or ");
        return invalid(format!("{path:?} is in the wrong place: write it as {valid_paths}"));
    }
    if key == "config-file" {
        return invalid("\"config-file\" cannot be set in a file");
    }
    settings.warn_once(format!(
        "{path:?} in the config file is ignored: neither etcd nor Quorate has such a setting{}",
        table::suggestion(key, str::to_owned)
    ));
    Ok(())
}

fn join(section: &str, key: &str) -> String {
    match section {
        "" => key.to_owned(),
        _ => format!("{section}.{key}"),
    }
}

/// The only document of the text, with unparsed scalars. `None` for an empty text.
fn load(text: &str) -> Result<Option<Yaml<'_>>, SettingError> {
    let mut loader = YamlLoader::<Yaml<'_>>::default();
    // Keep scalars as written, so that a name such as `007` does not become a number.
    loader.early_parse(false);
    Parser::new_from_str(text)
        .load(&mut loader, true)
        .or_else(|error| invalid(error.to_string()))?;
    if let Some(error) = loader.error() {
        return invalid(error.to_string());
    }
    let mut documents = loader.into_documents();
    if documents.len() > 1 {
        return invalid("the file has more than one YAML document");
    }
    Ok(documents.pop())
}

/// The flag that a key of a section sets.
fn find(section: &str, key: &str) -> Option<&'static Flag> {
    // `allowed-cn` is the flag `peer-cert-allowed-cn`, and the other keys have the names of their
    // flags.
    let tls_name = if key.starts_with("allowed-") { format!("cert-{key}") } else { key.to_owned() };
    let peer_flag = table::find(&format!("peer-{tls_name}")).filter(|flag| flag.has_effect);
    match section {
        "" => table::find(key).filter(|flag| flag.name != "config-file"),
        // The name in the sample file of etcd 3.3.
        "peer-transport-security" if key == "peer-client-cert-auth" => table::find(key),
        "peer-transport-security" => peer_flag,
        // Both TLS sections have the same keys.
        "client-transport-security" => peer_flag.and_then(|_| {
            table::find(&tls_name).or_else(|| table::find(&format!("client-{tls_name}")))
        }),
        "socket-options" => table::find(&format!("socket-{key}")),
        // Only the discovery sections are left.
        _ if key == "username" => table::find("discovery-user"),
        _ => table::find(&format!("discovery-{key}")),
    }
}

fn set(
    flag: &'static Flag,
    key: &str,
    value: &Yaml<'_>,
    settings: &mut Settings,
) -> Result<(), SettingError> {
    let text = match value {
        Yaml::Sequence(items) => {
            let items: Result<Vec<_>, _> = items.iter().map(|item| scalar(item, key)).collect();
            items?.join(",")
        }
        _ => scalar(value, key)?.to_owned(),
    };
    let value = match (flag.kind, text.to_ascii_lowercase().as_str()) {
        // The default, as in etcd, which refuses it only as a flag.
        (Kind::Choice(_), "") => return Ok(()),
        // YAML 1.1 has these booleans, but the flag syntax does not.
        (Kind::Bool, "y" | "yes" | "on") => "true".to_owned(),
        (Kind::Bool, "n" | "no" | "off") => "false".to_owned(),
        (Kind::Duration, _) => integer::<i64>(&text).map_or(text.clone(), |ns| format!("{ns}ns")),
        _ => text.clone(),
    };
    let done = settings.set(flag, &value);
    done.or_else(|reason| invalid(format!("invalid value {text:?} for {key}: {reason}")))
}

fn scalar<'a>(node: &'a Yaml<'_>, key: &str) -> Result<&'a str, SettingError> {
    match node {
        Yaml::Representation(text, ..) => Ok(text),
        _ => invalid(format!("{key} must be a string, a number, a boolean or a list of these")),
    }
}

fn is_null(node: &Yaml<'_>) -> bool {
    match node {
        Yaml::Representation(text, ScalarStyle::Plain, None) => {
            // Only an unquoted, untagged scalar can be null: `"null"` is a string.
            matches!(text.as_ref(), "" | "~" | "null" | "Null" | "NULL")
        }
        _ => false,
    }
}
