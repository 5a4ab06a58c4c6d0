//! Checks that a member's certificate is valid for the address from which the member connects.
//!
//! A certificate without alternative names is accepted from any address. Any other certificate must
//! contain the address, or a host name that resolves to it.
//!
//! Source: etcd's `checkCertSAN`.

use std::net::IpAddr;
use std::time::Duration;

use domain::resolv::StubResolver;
use domain::resolv::lookup::lookup_addr;
use futures_util::future::BoxFuture;
use tokio::task::JoinSet;

use super::certificate::Subjects;
use crate::task::spawn_blocking;
use crate::{dns, system_resolver};

const HOSTS: &str = "/etc/hosts";
/// Timeout for a reverse DNS lookup.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// A certificate is not valid for the address that it comes from. The texts are etcd's.
#[derive(Debug, thiserror::Error)]
pub(super) enum AddressError {
    #[error("x509: certificate is valid for {valid}, not {from}")]
    OtherAddresses { valid: String, from: IpAddr },
    #[error("tls: {from:?} does not match any of DNSNames {names:?}")]
    OtherNames { names: Vec<String>, from: String },
}

pub(super) async fn check(subjects: &Subjects, from: IpAddr) -> Result<(), AddressError> {
    // A dual-stack listener reports IPv4 peers as IPv4-mapped IPv6 addresses.
    let from = from.to_canonical();
    let Subjects { names, addresses } = subjects;
    if names.is_empty() && addresses.is_empty() {
        return Ok(());
    }
    if addresses.iter().any(|named| named.to_canonical() == from) {
        return Ok(());
    }
    if names.is_empty() {
        let valid: Vec<_> = addresses.iter().map(IpAddr::to_string).collect();
        let valid = valid.join(", ");
        return Err(AddressError::OtherAddresses { valid, from });
    }
    if has_address(names, from).await {
        return Ok(());
    }
    Err(AddressError::OtherNames { names: names.clone(), from: from.to_string() })
}

/// Whether one of the names belongs to the address, by the hosts file or by the DNS.
async fn has_address(names: &[String], address: IpAddr) -> bool {
    let read_files = || {
        let hosts = std::fs::read_to_string(HOSTS).unwrap_or_default();
        (hosts, system_resolver())
    };
    let (hosts, resolver) = spawn_blocking(read_files).await.unwrap_or_default();
    if hosts_of(&hosts, address).any(|host| names_host(names, host)) {
        return true;
    }
    // The lookups run concurrently, because the peer's timeout for connecting has begun.
    let mut lookups = JoinSet::new();
    let patterns = names.to_vec();
    lookups.spawn(async move {
        let hosts = host_names(resolver, address).await;
        hosts.iter().any(|host| names_host(&patterns, host))
    });
    // A wildcard cannot be resolved, so only the reverse lookup can match it.
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        let name = name.clone();
        lookups.spawn(async move {
            let all = dns::lookup(&name, 0).await.unwrap_or_default();
            all.iter().any(|resolved| resolved.ip().to_canonical() == address)
        });
    }
    while let Some(is_match) = lookups.join_next().await {
        if matches!(is_match, Ok(true)) {
            // Dropping the set cancels the remaining tasks.
            return true;
        }
    }
    false
}

/// The names of an address in a hosts file.
fn hosts_of(file: &str, address: IpAddr) -> impl Iterator<Item = &str> {
    let lines = file.lines().map(|line| line.split('#').next().unwrap_or(""));
    let lines = lines.map(str::split_whitespace);
    let named = lines.filter_map(move |mut words| {
        let named: IpAddr = words.next()?.parse().ok()?;
        (named.to_canonical() == address).then_some(words)
    });
    named.flatten()
}

/// The host names of an address in the DNS; none if the lookup fails.
///
/// Boxed, so that other crates do not compile the resolver again.
fn host_names(resolver: StubResolver, address: IpAddr) -> BoxFuture<'static, Vec<String>> {
    Box::pin(async move {
        let lookup = lookup_addr(&resolver, address);
        let Ok(Ok(names)) = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await else {
            return Vec::new();
        };
        names.iter().map(|name| name.to_string()).collect()
    })
}

/// Whether a host is one of these names, ignoring case. As in etcd, a wildcard matches any number
/// of labels.
fn names_host(names: &[String], host: &str) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let mut names = names.iter().map(|name| name.to_ascii_lowercase());
    names.any(|name| match name.strip_prefix('*') {
        Some(end) if end.starts_with('.') => host.ends_with(end),
        _ => name == host,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hosts_file_maps_an_address_to_its_names() {
        let file = "# 10.0.0.5 no\n10.0.0.5\tm5 m5.b.example # m6\n10.0.0.55 m55\nFD00::2 m2\n\n10.0.0.5 five";
        let hosts = |address: &str| -> Vec<_> {
            hosts_of(file, address.parse().expect("an address")).collect()
        };
        assert_eq!(hosts("10.0.0.5"), ["m5", "m5.b.example", "five"]);
        assert_eq!(hosts("fd00::2"), ["m2"]);
        assert!(hosts("10.0.0.6").is_empty());
    }

    #[test]
    fn a_wildcard_matches_any_subdomain() {
        let names = ["*.b.example", "C.example"].map(str::to_owned);
        for host in ["a.b.example", "x.a.b.example.", "M2.B.Example", "c.example."] {
            assert!(names_host(&names, host), "{host}");
        }
        for host in ["b.example", "ab.example", "xb.example", "d.c.example", ""] {
            assert!(!names_host(&names, host), "{host}");
        }
    }
}
