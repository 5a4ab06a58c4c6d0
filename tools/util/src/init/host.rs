//! The machines in `--hosts`. A host also names its member and its folder.

use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use quorate_daemon::config::MAX_CLUSTER_SIZE;

/// The name of the operator's folder, which no host may have.
pub(super) const OPERATOR: &str = "operator";
pub(super) const CLIENT_PORT: u16 = 2379;
pub(super) const PEER_PORT: u16 = 2380;

/// The limits of DNS (RFC 1035).
const MAX_NAME_BYTES: usize = 253;
const MAX_LABEL_BYTES: usize = 63;

/// A machine. Its text is safe in a path, a URL and a shell command.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Host {
    Address(IpAddr),
    /// In lower case, and without a final dot.
    Name(String),
}

/// An element of `--hosts`: `HOST`, or `OLD=NEW`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct HostEntry {
    pub(super) host: Host,
    pub(super) old_host: Option<Host>,
}

impl FromStr for HostEntry {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text.split_once('=') {
            Some((old, new)) => Self { host: new.parse()?, old_host: Some(old.parse()?) },
            None => Self { host: text.parse()?, old_host: None },
        })
    }
}

impl Host {
    pub(super) fn is_loopback(&self) -> bool {
        matches!(self, Self::Address(address) if address.is_loopback())
    }

    /// Returns `HOST:PORT`, with an IPv6 address in brackets.
    pub(super) fn with_port(&self, port: u16) -> String {
        format!("{}:{port}", self.in_url())
    }

    /// The host as a URL has it.
    pub(super) fn in_url(&self) -> String {
        match self {
            Self::Address(IpAddr::V6(address)) => format!("[{address}]"),
            Self::Address(_) | Self::Name(_) => self.to_string(),
        }
    }

    pub(super) fn url(&self, port: u16) -> String {
        format!("https://{}", self.with_port(port))
    }

    pub(super) fn listen_url(&self, port: u16) -> String {
        // Loopback hosts share one machine. Any other host may be a name, or behind a NAT.
        if self.is_loopback() { self.url(port) } else { format!("https://0.0.0.0:{port}") }
    }

    pub(super) fn folder(&self, dir: &Path) -> PathBuf {
        dir.join(self.to_string())
    }
}

impl FromStr for Host {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let unbracketed = text.strip_circumfix('[', ']');
        if let Ok(address) = unbracketed.unwrap_or(text).parse::<IpAddr>() {
            let address = address.to_canonical();
            if address.is_unspecified() || address.is_multicast() {
                return Err("use the address at which the other machines reach this one");
            }
            return Ok(Self::Address(address));
        }
        let name = text.trim_suffix('.').to_ascii_lowercase();
        match name.as_str() {
            OPERATOR => Err("the operator's folder has this name: use the full name or an address"),
            "localhost" => Err("use an address instead, such as 127.0.0.1"),
            _ if is_dns_name(&name) => Ok(Self::Name(name)),
            _ => Err("a host must be an IP address or a DNS name, without a port"),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => write!(out, "{address}"),
            Self::Name(name) => out.write_str(name),
        }
    }
}

fn is_dns_name(name: &str) -> bool {
    let is_label = |label: &str| {
        (1..=MAX_LABEL_BYTES).contains(&label.len())
            && label.chars().all(|char| char.is_ascii_alphanumeric() || char == '-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    // A text such as 10.0.0.256 is a mistyped address.
    let last_label = name.rsplit('.').next().unwrap_or_default();
    let is_numeric = last_label.chars().all(|char| char.is_ascii_digit());
    name.len() <= MAX_NAME_BYTES && name.split('.').all(is_label) && !is_numeric
}

/// Refuses hosts that cannot be in one cluster.
pub(super) fn check_list(hosts: &[Host]) -> Result<(), String> {
    for (position, host) in hosts.iter().enumerate() {
        if hosts[..position].contains(host) {
            return Err(format!("--hosts lists {host} twice: list each machine once"));
        }
        check_reachable(&hosts[0], host)?;
    }
    Ok(())
}

pub(super) fn check_reachable(first: &Host, second: &Host) -> Result<(), String> {
    if first.is_loopback() == second.is_loopback() {
        return Ok(());
    }
    Err(format!(
        "{first} and {second} cannot be in one cluster, because other machines cannot reach a \
         loopback address. Use only loopback addresses or none, and one --dir for each cluster"
    ))
}

/// Refuses hosts with which `--join` would never form a cluster.
pub(super) fn check_founders(hosts: &[Host]) -> Result<(), String> {
    if hosts.len() > MAX_CLUSTER_SIZE as usize {
        return Err(format!(
            "a cluster has at most {MAX_CLUSTER_SIZE} members: list three or five"
        ));
    }
    // `--join` takes a single name to resolve to all servers, and then expects numbered members.
    if let [Host::Name(name)] = hosts {
        return Err(format!("for a cluster of one, use the IP address of {name}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Host;

    #[test]
    fn each_machine_has_one_spelling() {
        for (text, name, url) in [
            ("10.0.0.1", "10.0.0.1", "https://10.0.0.1:1"),
            ("::ffff:10.0.0.1", "10.0.0.1", "https://10.0.0.1:1"),
            ("[FD00:0::1]", "fd00::1", "https://[fd00::1]:1"),
            ("DB-1.Example.", "db-1.example", "https://db-1.example:1"),
        ] {
            let host: Host = text.parse().unwrap();
            assert_eq!(host.to_string(), name);
            assert_eq!(host.url(1), url);
        }
    }

    #[test]
    fn a_host_that_is_unsafe_or_unreachable_is_refused() {
        let paths = ["", ".", "..", "../a", "/etc", ".a", "Operator", &"a".repeat(64)];
        let commands = ["-rf", "a b", "a\nETCD_X=1", "$(id)", "*.example", "é"];
        let addresses = ["10.0.0.256", "10.0.0.1:2380", "https://a", "0.0.0.0", "::", "localhost"];
        for text in [&paths[..], &commands, &addresses].concat() {
            assert!(text.parse::<Host>().is_err(), "{text:?}");
        }
    }
}
