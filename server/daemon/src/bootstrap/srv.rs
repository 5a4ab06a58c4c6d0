//! The initial cluster from DNS SRV records.
//!
//! `_etcd-server-ssl._tcp` has the members with TLS, `_etcd-server._tcp` those without. This member
//! recognises its own record by an address that it advertises.
//!
//! SRV-1: a new cluster has every member that the records list. The server waits for a missing
//!     address, because the initial membership is permanent.
//!
//! Source: docs/spec/v2-api.md §4.4.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use domain::resolv::StubResolver;
use quorate_net::srv::{self, Service};
use quorate_net::{Scheme, Url, dns};

use super::BootError;
use crate::config::{ClusterState, Config, PeerUrls};

const SERVICES: [(Scheme, &str); 2] =
    [(Scheme::Https, "etcd-server-ssl"), (Scheme::Http, "etcd-server")];
/// Pause between two searches while a member has no address.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Reads the members from the DNS. For a new cluster, waits until all have an address (SRV-1).
pub(super) async fn members(
    resolver: &StubResolver,
    config: &Config,
    domain: &str,
    suffix: &str,
) -> Result<PeerUrls, BootError> {
    let mut listing = Listing::read(resolver, domain, suffix).await;
    if listing.records.is_empty() && listing.unresolved.is_empty() {
        return Err(BootError::Srv(listing.failures.join("; ")));
    }
    let mut logged = String::new();
    while config.initial_cluster_state == ClusterState::New && !listing.unresolved.is_empty() {
        let unresolved = listing.unresolved.join("; ");
        if unresolved != logged {
            tracing::warn!(unresolved, "waiting until every member in the SRV records resolves");
            logged = unresolved;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
        // Read the records again, too: the operator may remove a stale one.
        listing.update(Listing::read(resolver, domain, suffix).await);
    }
    // A domain may have only one of the two services, so a single failed query is not an error.
    for reason in &listing.failures {
        tracing::info!("{reason}");
    }
    for target in &listing.unresolved {
        tracing::warn!("ignoring {target}");
    }
    let members = name_members(config, listing.records, &local_addresses(config).await?);
    let name = &config.member.name;
    if !members.contains_key(name) {
        return Err(BootError::Srv(format!(
            "cannot find local etcd member {name:?} in SRV records: no record matches \
             --initial-advertise-peer-urls"
        )));
    }
    for (name, urls) in &members {
        tracing::info!(name, "got bootstrap from DNS: {}", super::rules::texts(urls).join(","));
    }
    Ok(members)
}

/// The result of one search for both services.
#[derive(Default)]
struct Listing {
    records: Vec<Record>,
    /// The targets without an address, each with the reason.
    unresolved: Vec<String>,
    /// Why a service has no records.
    failures: Vec<String>,
    /// The absolute names of the services that have records.
    names: Vec<String>,
}

/// A target that has an address.
struct Record {
    url: Url,
    address: SocketAddr,
}

impl Listing {
    async fn read(resolver: &StubResolver, domain: &str, suffix: &str) -> Self {
        let mut listing = Self::default();
        for (scheme, service) in SERVICES {
            let service = match suffix {
                "" => service.to_owned(),
                suffix => format!("{service}-{suffix}"),
            };
            match srv::search(resolver, &format!("_{service}._tcp.{domain}")).await {
                Ok(service) => listing.add_service(scheme, service).await,
                Err(error) => listing.failures.push(error.to_string()),
            }
        }
        listing
    }

    async fn add_service(&mut self, scheme: Scheme, service: Service) {
        let Service { name, mut targets } = service;
        self.names.push(name);
        // DNS servers may rotate the records. Sorting keeps the placeholder names stable.
        targets.sort();
        for (host, port) in targets {
            let url = Url { scheme, host, port };
            match address(&url.host, port).await {
                Ok(address) => self.records.push(Record { url, address }),
                Err(reason) => self.unresolved.push(format!("{url}: {reason}")),
            }
        }
    }

    /// Adopts a newer listing, unless it lacks a whole service: a failed query must not end the
    /// wait for that service's members, or replace them with those of another domain in the search
    /// list (SRV-1).
    fn update(&mut self, newer: Self) {
        if self.names.iter().all(|name| newer.names.contains(name)) {
            *self = newer;
        }
    }
}

/// Gives this member its name, and the others numbers. SRV records carry no member names, so each
/// member publishes its real name when it starts.
fn name_members(
    config: &Config,
    records: Vec<Record>,
    local_urls: &BTreeMap<SocketAddr, &Url>,
) -> PeerUrls {
    let mut members = PeerUrls::new();
    let mut unnamed = 0;
    for Record { url, address } in records {
        // Match by address: the record and the advertised URL may use different host names.
        let name = match local_urls.get(&address) {
            Some(local_url) if local_url.scheme != url.scheme => {
                tracing::warn!("ignoring {url}: this member advertises {local_url}");
                continue;
            }
            Some(_) => config.member.name.clone(),
            None => {
                unnamed += 1;
                (unnamed - 1).to_string()
            }
        };
        let urls = members.entry(name).or_default();
        urls.push(url);
        urls.sort_by_cached_key(Url::to_string);
    }
    members
}

async fn local_addresses(config: &Config) -> Result<BTreeMap<SocketAddr, &Url>, BootError> {
    let mut local_urls = BTreeMap::new();
    let urls = config.member.advertise_peer_urls.iter();
    for url in urls.filter(|url| !url.scheme.is_unix()) {
        let address = address(&url.host, url.port).await.map_err(|reason| {
            BootError::Srv(format!("--initial-advertise-peer-urls={url}: {reason}"))
        })?;
        local_urls.insert(address, url);
    }
    Ok(local_urls)
}

/// The first address of a host.
async fn address(host: &str, port: u16) -> io::Result<SocketAddr> {
    // URLs put IPv6 addresses in brackets, which are not part of the address.
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let addresses = dns::lookup(bare, port).await?;
    let missing = || io::Error::new(io::ErrorKind::NotFound, "no addresses found");
    addresses.first().copied().ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use domain::resolv::stub::conf::{ResolvConf, ServerConf, Transport};
    use tokio::net::UdpSocket;

    use super::super::tests::server::block_on;
    use super::*;
    use crate::config::{parse_peer_urls, peer_urls_text};

    /// A name in the wire format: each label after its length.
    fn labels(name: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        for label in name.split('.') {
            bytes.push(u8::try_from(label.len()).expect("short"));
            bytes.extend_from_slice(label.as_bytes());
        }
        bytes
    }

    /// Name, target and port.
    type Records = &'static [(&'static str, &'static str, u16)];

    /// A DNS server that has other records for each search of both services. The last ones stay.
    async fn dns(searches: Vec<Records>) -> StubResolver {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
        let mut conf = ResolvConf::new();
        let address = socket.local_addr().expect("it is bound");
        conf.servers = vec![ServerConf::new(address, Transport::UdpTcp)];
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            let mut queries = 0;
            while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
                let records = searches[(queries / SERVICES.len()).min(searches.len() - 1)];
                queries += 1;
                let _ = socket.send_to(&response(&buffer[..length], records), from).await;
            }
        });
        StubResolver::from_conf(conf)
    }

    fn response(query: &[u8], records: &[(&str, &str, u16)]) -> Vec<u8> {
        let end = 12 + query[12..].iter().position(|byte| *byte == 0).expect("a name's end") + 5;
        let question = &query[12..end];
        let known = records.iter().filter(|(name, ..)| question.starts_with(&labels(name)));
        let known: Vec<_> = known.collect();
        let code = if known.is_empty() { 3 } else { 0 };
        let count = u8::try_from(known.len()).expect("few");
        let mut message = query[..2].to_vec();
        message.extend_from_slice(&[0x81, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0]);
        message.extend_from_slice(question);
        for (_, target, port) in known {
            let mut target = labels(target);
            target.push(0);
            // The question's name; SRV, IN; a TTL; priority and weight.
            message.extend_from_slice(&[0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 9, 0]);
            message.push(u8::try_from(target.len() + 6).expect("short"));
            message.extend_from_slice(&[0, 0, 0, 0]);
            message.extend_from_slice(&port.to_be_bytes());
            message.extend_from_slice(&target);
        }
        message
    }

    fn found(records: Records, advertised: &str, suffix: &str) -> Result<String, String> {
        found_in(vec![records], ClusterState::New, advertised, suffix)
    }

    fn found_in(
        searches: Vec<Records>,
        state: ClusterState,
        advertised: &str,
        suffix: &str,
    ) -> Result<String, String> {
        block_on(async {
            let resolver = dns(searches).await;
            let mut urls = parse_peer_urls(&format!("me={advertised}")).expect("a URL");
            let mut config = Config { initial_cluster_state: state, ..Config::default() };
            config.member.name = "me".to_owned();
            config.member.advertise_peer_urls = urls.remove("me").expect("it is there");
            let members = super::members(&resolver, &config, "d.example", suffix).await;
            members.map(|members| peer_urls_text(&members)).map_err(|error| error.to_string())
        })
    }

    const CLEARTEXT: &str = "_etcd-server._tcp.d.example";
    const TLS: &str = "_etcd-server-ssl._tcp.d.example";

    #[test]
    fn this_member_recognises_its_record_by_the_address() {
        // Addresses are resolved by the system, not by this DNS server.
        let three = &[
            (CLEARTEXT, "localhost", 2380),
            (CLEARTEXT, "localhost", 2381),
            (CLEARTEXT, "localhost", 2382),
            ("_etcd-server-x._tcp.d.example", "localhost", 2383),
        ];
        assert_eq!(
            found(three, "http://localhost:2381", "").as_deref(),
            Ok("0=http://localhost:2380,1=http://localhost:2382,me=http://localhost:2381")
        );
        assert_eq!(
            found(three, "http://localhost:2383", "x").as_deref(),
            Ok("me=http://localhost:2383")
        );
        let both =
            &[(TLS, "localhost", 1), (CLEARTEXT, "localhost", 2), (CLEARTEXT, "localhost", 1)];
        assert_eq!(
            found(both, "https://localhost:1", "").as_deref(),
            Ok("0=http://localhost:2,me=https://localhost:1"),
            "with the wrong scheme it is left out"
        );
    }

    #[test]
    fn records_without_this_member_are_refused() {
        let error = found(&[(CLEARTEXT, "localhost", 2380)], "http://localhost:1", "");
        let error = error.expect_err("it is not in them");
        let start = "error setting up initial cluster: cannot find local etcd member \"me\" in SRV \
                     records";
        assert!(error.starts_with(start), "{error}");
        assert_eq!(
            found(&[], "http://localhost:1", ""),
            Err(
                "error setting up initial cluster: error querying DNS SRV records for \
                 _etcd-server-ssl._tcp.d.example. (no such host); error querying DNS SRV records for \
                 _etcd-server._tcp.d.example. (no such host)"
                    .to_owned()
            )
        );
    }

    /// The search list may find the records of another cluster (SRV-1).
    #[test]
    fn a_listing_from_another_domain_of_the_search_list_does_not_end_the_wait() {
        let listing = |name: &str| Listing { names: vec![name.to_owned()], ..Listing::default() };
        let mut first = listing("_etcd-server._tcp.etcd.shop.svc.");
        first.update(listing("_etcd-server._tcp.etcd.svc."));
        assert_eq!(first.names, ["_etcd-server._tcp.etcd.shop.svc."]);
    }

    /// Otherwise the founders could disagree about the members (SRV-1).
    #[test]
    fn only_a_new_cluster_waits_for_a_member_without_an_address() {
        let incomplete: Records = &[(CLEARTEXT, "localhost", 1), (CLEARTEXT, "nowhere.invalid", 2)];
        let failed: Records = &[];
        let complete: Records = &[(CLEARTEXT, "localhost", 1), (CLEARTEXT, "localhost", 2)];
        let searches = vec![incomplete, failed, complete];
        assert_eq!(
            found_in(searches.clone(), ClusterState::New, "http://localhost:1", "").as_deref(),
            Ok("0=http://localhost:2,me=http://localhost:1")
        );
        // The existing cluster checks the list itself.
        assert_eq!(
            found_in(searches, ClusterState::Existing, "http://localhost:1", "").as_deref(),
            Ok("me=http://localhost:1")
        );
    }
}
