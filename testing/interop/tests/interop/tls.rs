//! Tests TLS with curl, openssl, and both etcdctl 3.4.23 and `quoratectl`.

mod clients;
mod scenarios;
mod users;

use std::path::{Path, PathBuf};

use anyhow::Result;
use quorate_programs::needs::{CURL, ETCD, OPENSSL, needs};
use quorate_testkit::certificates::{Authority, Identity};
use quorate_testkit::{Member, Port, http, program_path, scratch, server};

/// Defines a module with one test for each scenario, which runs with this client.
macro_rules! scenarios {
    ($module:ident, $client:expr) => {
        scenarios!($module, $client;
            all_apis_are_served: scenarios::served,
            clients_need_certificates: scenarios::client_certificates,
            only_allowed_names_connect: scenarios::allowed_names,
            certificates_name_users: users::named_by_certificates,
            a_server_creates_its_own_certificate: scenarios::own_certificate,
            files_change_under_an_open_watch: scenarios::files_change,
            a_revoked_certificate_is_refused: scenarios::revoked,
            versions_and_cipher_suites_are_limited: scenarios::versions,
            members_connect_over_tls: scenarios::members,
            the_wrong_protocol_gets_an_error: scenarios::wrong_port,
            one_port_serves_http_and_https: scenarios::both_schemes,
            incomplete_handshakes_block_nobody: scenarios::half_handshakes,
            unusable_files_are_refused_at_the_start: scenarios::refused
        );
    };
    ($module:ident, $client:expr; $($test:ident: $scenario:path),*) => {
        mod $module {
            use super::*;

            $(#[test]
            fn $test() -> Result<()> {
                run($client, $scenario)
            })*
        }
    };
}

scenarios!(with_etcdctl, "etcdctl".into());
scenarios!(with_quoratectl, program_path("quoratectl"));

/// The scenario gets an authority that signs the certificates of its servers.
fn run(client: PathBuf, scenario: fn(&Bench<'_>, &Authority) -> Result<()>) -> Result<()> {
    needs([CURL, ETCD, OPENSSL]);
    let scratch = scratch();
    let dir = scratch.path();
    scenario(&Bench { client, dir }, &Authority::new(dir, "ours")?)
}

struct Bench<'a> {
    /// etcdctl, or a program with its commands.
    client: PathBuf,
    /// For certificates.
    dir: &'a Path,
}

/// A server with https for clients and peers, and http for metrics.
struct Secured {
    member: Member,
    client: PathBuf,
    metrics: Port,
}

impl Bench<'_> {
    /// Returns a server that has not been started.
    fn server(&self, name: &str) -> Secured {
        let mut member = Member::new(&server(), name);
        member.initial_cluster = format!("{name}=https://127.0.0.1:{}", member.peer.number);
        Secured { member, client: self.client.clone(), metrics: Port::reserve() }
    }

    /// Starts a server with these flags, and waits until it is healthy.
    fn start(&self, flags: &[String]) -> Secured {
        self.server("default").spawn(flags).ready()
    }

    /// Starts a cluster, each member with its own flags, and waits until all are healthy.
    fn start_cluster(&self, flags: &[&[String]]) -> Vec<Secured> {
        let servers: Vec<_> = (0..flags.len()).map(|at| self.server(&format!("m{at}"))).collect();
        let entries = servers.iter().map(|server| server.member.initial_cluster.as_str());
        let initial_cluster = entries.collect::<Vec<_>>().join(",");
        let servers = servers.into_iter().zip(flags).map(|(mut server, flags)| {
            server.member.initial_cluster.clone_from(&initial_cluster);
            server.spawn(flags)
        });
        servers.collect::<Vec<_>>().into_iter().map(Secured::ready).collect()
    }
}

impl Secured {
    /// Starts the server, without waiting for it.
    fn spawn(mut self, flags: &[String]) -> Self {
        let clients = self.url("");
        let peers = format!("https://127.0.0.1:{}", self.member.peer.number);
        self.member.flags = vec![
            format!("--listen-client-urls={clients}"),
            format!("--advertise-client-urls={clients}"),
            format!("--listen-peer-urls={peers}"),
            format!("--initial-advertise-peer-urls={peers}"),
            format!("--listen-metrics-urls={}", self.metrics.url()),
        ];
        self.member.flags.extend_from_slice(flags);
        self.member.restart();
        self
    }

    /// Waits until the server is healthy.
    fn ready(mut self) -> Self {
        let port = self.metrics.number;
        self.member.wait_until("a healthy server", || http::is_healthy(port));
        self
    }

    /// The URL of a path on the client port.
    fn url(&self, path: &str) -> String {
        format!("https://127.0.0.1:{}{path}", self.member.client.number)
    }

    /// An etcdctl client.
    fn etcdctl<'a>(
        &'a self,
        trusted: &'a Path,
        identity: Option<&'a Identity>,
    ) -> clients::Requester<'a> {
        clients::Requester { server: self, trusted, identity }
    }

    /// Number of TLS connections with this result.
    fn connections(&self, result: &str) -> Result<f64> {
        let name = format!("quorate_tls_connections_total{{result=\"{result}\"}}");
        http::metric(self.metrics.number, &name)
    }
}
