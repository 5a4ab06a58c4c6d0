//! The configuration file: YAML (which includes JSON), with the structure of etcd's file.
//!
//! Keys are names of flags, ignoring case. Some are in sections such as
//! `client-transport-security:`. A comma-separated list can be a YAML list. For etcd's durations, a
//! plain number is in nanoseconds. Scalars are read as text: the flag decides whether `y` is a name
//! or a boolean.

use quorate_client::cli::yaml::{Entry, Node, Yaml};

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

/// The sections in which a misspelt key could turn off a check of certificates.
const TLS_SECTIONS: [&str; 3] =
    ["client-transport-security", "peer-transport-security", "discovery-config.client.secure"];
/// The only key in these sections that etcd has, and no flag sets.
const DISCOVERY_SERVER_NAME: &str = "discovery-config.client.secure.server-name";

/// Reads a file into `settings`. An unknown key only causes a warning, except in a TLS section. A
/// known key in the wrong section is an error.
pub(super) fn read(bytes: &[u8], settings: &mut Settings) -> Result<(), SettingError> {
    let yaml = Yaml::parse(bytes).or_else(|error| invalid(error.to_string()))?;
    for key in &yaml.replaced_keys {
        warn_of_duplicate(key, settings);
    }
    match &yaml.documents[..] {
        [] => Ok(()),
        [document] => read_section("", document, settings),
        _ => invalid("the file has more than one YAML document: remove the --- between them"),
    }
}

/// Reads the keys of a section. The file itself is the section "".
///
/// The case of keys is ignored, as in etcd, which decodes its file with Go's JSON package.
fn read_section(section: &str, node: &Node, settings: &mut Settings) -> Result<(), SettingError> {
    let Node::Mapping(entries) = node else {
        let name = if section.is_empty() { "the file" } else { section };
        return invalid(format!("{name} must be a mapping"));
    };
    let mut entries = entries.to_vec();
    // In etcd, `name` replaces `Name`, wherever it is.
    entries.sort_by_key(|entry| !entry.key.contains(char::is_uppercase));
    for Entry { key, value, .. } in &entries {
        let key = key.to_ascii_lowercase();
        let path = join(section, &key);
        let is_section = SECTIONS.contains(&path.as_str());
        match (find(section, &key), value) {
            (None, _) if !is_section => check_unknown(section, &key, value, settings)?,
            // etcd's sample file lists many keys without a value.
            (_, Node::Null) => {}
            (Some(flag), _) => set(flag, &path, value, settings)?,
            (None, _) => read_section(&path, value, settings)?,
        }
    }
    Ok(())
}

/// Fails for a key that is valid elsewhere or is in a TLS section, and warns of any other.
fn check_unknown(
    section: &str,
    key: &str,
    value: &Node,
    settings: &mut Settings,
) -> Result<(), SettingError> {
    let path = join(section, key);
    let outer = SECTIONS.into_iter().filter(|section| !section.contains('.'));
    let sections = std::iter::once("").chain(outer).filter(|section| find(section, key).is_some());
    let valid_paths: Vec<_> = sections.map(|section| join(section, key)).collect();
    let is_known = !valid_paths.is_empty() || key == "config-file" || path == DISCOVERY_SERVER_NAME;
    if is_known && matches!(value, Node::Null) {
        return Ok(());
    }
    if !valid_paths.is_empty() {
        let valid_paths = valid_paths.join(" or ");
        return invalid(format!("{path:?} is in the wrong place: write it as {valid_paths}"));
    }
    if key == "config-file" {
        return invalid("\"config-file\" cannot be set in a file");
    }
    if path == DISCOVERY_SERVER_NAME {
        let reason = "a certificate must match the host of its endpoint";
        settings.warn_once(format!("{path:?} in the config file has no effect: {reason}"));
        return Ok(());
    }
    let meant = table::suggestion(key, str::to_owned);
    if TLS_SECTIONS.contains(&section) {
        return invalid(format!("{path:?} is not a TLS setting: correct or remove it{meant}"));
    }
    settings.warn_once(format!(
        "{path:?} in the config file is ignored: neither etcd nor Quorate has such a setting{meant}"
    ));
    Ok(())
}

fn warn_of_duplicate(key: &str, settings: &mut Settings) {
    settings.warn_once(format!(
        "the config file sets {key:?} more than once, and only one value counts: remove the others"
    ));
}

fn join(section: &str, key: &str) -> String {
    match section {
        "" => key.to_owned(),
        _ => format!("{section}.{key}"),
    }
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
    value: &Node,
    settings: &mut Settings,
) -> Result<(), SettingError> {
    let text = match value {
        Node::List(items) => {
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
    let previous = settings.values.get(flag.name).cloned();
    let done = settings.set(flag, &value);
    done.or_else(|reason| invalid(format!("invalid value {text:?} for {key}: {reason}")))?;
    // Keys in different spellings or sections can set the same flag.
    if previous.is_some_and(|previous| previous != settings.text(flag.name)) {
        warn_of_duplicate(flag.name, settings);
    }
    Ok(())
}

fn scalar<'a>(node: &'a Node, key: &str) -> Result<&'a str, SettingError> {
    match node {
        Node::Null => Ok(""),
        Node::Scalar(text) => Ok(text),
        Node::List(_) | Node::Mapping(_) => {
            invalid(format!("{key} must be a string, a number, a boolean or a list of these"))
        }
    }
}
