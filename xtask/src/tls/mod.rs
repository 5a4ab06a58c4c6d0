//! Tests TLS with curl, openssl and etcdctl 3.4.23.
//!
//! Each scenario has its own server and certificates. The suite also runs on a real etcd 3.4.23
//! (`xtask suite tls --server /usr/bin/etcd`), without checks of features that etcd lacks. All other checks pass on
//! both.

mod clients;
mod scenarios;
mod users;

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::certificates::{Authority, Identity};
use crate::member::{self, Member, is_healthy};
use crate::{http, tools, workspace};

/// The authority signs the certificates of the scenario's servers.
type Scenario = fn(&Bench<'_>, &Authority) -> Result<()>;

const SCENARIOS: &[(&str, Scenario)] = &[
    ("everything is served over TLS", scenarios::served),
    (
        "clients must show certificates",
        scenarios::client_certificates,
    ),
    ("only allowed names come in", scenarios::allowed_names),
    ("certificates name users", users::named_by_certificates),
    (
        "a server makes its own certificate",
        scenarios::own_certificate,
    ),
    ("files change under an open watch", scenarios::files_change),
    ("a revoked certificate is refused", scenarios::revoked),
    ("versions and suites have bounds", scenarios::versions),
    ("members meet over TLS", scenarios::members),
    (
        "what is spoken to the wrong port is answered",
        scenarios::wrong_port,
    ),
    ("one port speaks both", scenarios::both_schemes),
    (
        "handshakes that stop halfway keep nobody out",
        scenarios::half_handshakes,
    ),
    ("what cannot work is refused at start", scenarios::refused),
];

pub(crate) fn suite(server: &Path) -> Result<String> {
    tools::ensure_debian("curl", "curl")?;
    tools::ensure_debian("openssl", "openssl")?;
    tools::ensure_debian("etcdctl", "etcd-client")?;
    let version = tools::output(Command::new(server).arg("--version"))?;
    let is_ours = version.contains("Quorate");
    for (at, (name, scenario)) in SCENARIOS.iter().enumerate() {
        let dir = workspace::empty_dir(&format!("tls/{at}"))?;
        let bench = Bench {
            server,
            dir: &dir,
            is_ours,
        };
        let ours = Authority::new(&dir, "ours")?;
        scenario(&bench, &ours).with_context(|| (*name).to_owned())?;
        println!("{name}");
    }
    Ok(format!("{} scenarios", SCENARIOS.len()))
}

struct Bench<'a> {
    server: &'a Path,
    dir: &'a Path,
    is_ours: bool,
}

/// A server with https for clients and peers, and http for metrics.
struct Secured {
    member: Member,
    ports: Ports,
}

impl Bench<'_> {
    /// Starts a server with these flags, and waits until it is healthy.
    fn start(&self, flags: &[String]) -> Result<Secured> {
        self.spawn(flags)?.ready()
    }

    /// Starts a cluster, each member with its own flags, and waits until all are healthy.
    fn start_cluster(&self, flags: &[&[String]]) -> Result<Vec<Secured>> {
        let ports: Vec<_> = flags.iter().map(|_| Ports::free()).collect();
        let urls = ports.iter().enumerate();
        let urls = urls.map(|(at, ports)| format!("m{at}=https://127.0.0.1:{}", ports.peer));
        let cluster = format!("--initial-cluster={}", Vec::from_iter(urls).join(","));
        let mut members = Vec::new();
        for (at, (flags, ports)) in flags.iter().zip(ports).enumerate() {
            let dir = self.dir.join(format!("m{at}"));
            let own = [format!("--name=m{at}"), cluster.clone()];
            let bench = Bench { dir: &dir, ..*self };
            members.push(bench.spawn_on(ports, &[flags, &own[..]].concat())?);
        }
        members.into_iter().map(Secured::ready).collect()
    }

    /// Starts a server, without waiting for it.
    fn spawn(&self, flags: &[String]) -> Result<Secured> {
        self.spawn_on(Ports::free(), flags)
    }

    fn spawn_on(&self, ports: Ports, flags: &[String]) -> Result<Secured> {
        let [https, peers] =
            [ports.client, ports.peer].map(|port| format!("https://127.0.0.1:{port}"));
        let own = [
            format!("--initial-cluster=default={peers}"),
            format!("--listen-metrics-urls=http://127.0.0.1:{}", ports.metrics),
        ];
        let all = [&member::addresses(&https, &peers)[..], &own, flags].concat();
        let all: Vec<_> = all.iter().map(String::as_str).collect();
        let member = Member::spawn(self.server, self.dir, (ports.client, ports.peer), &all)?;
        Ok(Secured { member, ports })
    }
}

#[derive(Clone, Copy)]
struct Ports {
    client: u16,
    peer: u16,
    metrics: u16,
}

impl Ports {
    fn free() -> Self {
        let ((client, peer), (metrics, _)) = (member::free_ports(), member::free_ports());
        Self {
            client,
            peer,
            metrics,
        }
    }
}

impl Secured {
    /// Waits until the server is healthy.
    fn ready(mut self) -> Result<Self> {
        let port = self.ports.metrics;
        self.member.await_answer(|| is_healthy(port))?;
        Ok(self)
    }

    /// The URL of a path on the client port.
    fn url(&self, path: &str) -> String {
        format!("https://127.0.0.1:{}{path}", self.ports.client)
    }

    /// An etcdctl client.
    fn etcdctl<'a>(
        &'a self,
        trusted: &'a Path,
        shown: Option<&'a Identity>,
    ) -> clients::Requester<'a> {
        clients::Requester {
            server: self,
            trusted,
            shown,
        }
    }

    /// Number of TLS connections with this result.
    fn connections(&self, result: &str) -> Result<f64> {
        let name = format!("quorate_tls_connections_total{{result=\"{result}\"}}");
        http::metric(self.ports.metrics, &name)
    }
}
