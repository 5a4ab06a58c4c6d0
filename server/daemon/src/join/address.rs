//! The defaults of a server with `--join` that depend on its machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use quorate_net::{Url, dns};

use super::probe::{self, resolve};
use super::wait::JoinError;
use crate::config::{Config, host_name};

/// Addresses that are reserved for documentation, so only a default route leads to them.
const ANYWHERE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Uses the host name as the name, and replaces 0.0.0.0 and `[::]` in the advertised URLs.
pub(crate) async fn fill_defaults(config: &mut Config) -> Result<(), JoinError> {
    let Some(join) = &config.join else {
        return Ok(());
    };
    let member = &mut config.member;
    let host_name = host_name();
    let urls = member.advertise_peer_urls.iter_mut().chain(&mut member.advertise_client_urls);
    let mut candidates = None;
    for url in urls {
        let Some(any) = url.server_name().parse().ok().filter(IpAddr::is_unspecified) else {
            continue;
        };
        // Resolve lazily: a server with explicit URLs should not wait for DNS.
        if candidates.is_none() {
            candidates = Some(local_addresses(&member.join_urls, &host_name).await);
        }
        // Both wildcards accept both IP versions, but 0.0.0.0 prefers an IPv4 address.
        let addresses = candidates.iter().flatten();
        let address = addresses.min_by_key(|address| any.is_ipv4() && address.is_ipv6());
        url.host = match address.ok_or(JoinError::NoAddress)? {
            IpAddr::V4(address) => address.to_string(),
            IpAddr::V6(address) => format!("[{address}]"),
        };
    }
    if join.uses_host_name {
        member.name = host_name;
    }
    Ok(())
}

/// The addresses from which this machine reaches the other servers, the most likely first.
async fn local_addresses(join_urls: &[Url], host_name: &str) -> Vec<IpAddr> {
    let spawn = |host: &str, limit| tokio::spawn(resolve(host.to_owned(), limit));
    let mut lookups: Vec<_> =
        join_urls.iter().map(|url| spawn(url.server_name(), dns::TIMEOUT)).collect();
    // The host name is only a fallback, and often not in the DNS.
    lookups.push(spawn(host_name, probe::TIMEOUT));
    let mut targets = Vec::new();
    for lookup in lookups {
        targets.push(lookup.await.unwrap_or_default());
    }
    // Debian gives the host name a loopback address, which only servers on this machine can use.
    let is_local = |addresses: &Vec<IpAddr>| {
        !addresses.is_empty() && addresses.iter().all(IpAddr::is_loopback)
    };
    let are_all_local = targets[..join_urls.len()].iter().all(is_local);
    let sources = targets.into_iter().flatten().chain(ANYWHERE).filter_map(source);
    sources.filter(|address| address.is_loopback() == are_all_local).collect()
}

/// The address that packets to `target` would come from. Nothing is sent.
fn source(target: IpAddr) -> Option<IpAddr> {
    let any = match target {
        IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        IpAddr::V6(_) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Connecting a UDP socket only makes the kernel pick a route and a source address.
    socket.connect(SocketAddr::new(target, 2380)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}
