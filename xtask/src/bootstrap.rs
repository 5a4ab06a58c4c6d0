//! Members without data find their cluster through other servers: discovery tokens of a Quorate server, keys of an etcd
//! server (with an etcd member, and one member too many), Debian's discovery service backed by Quorate, and SRV records
//! from a minimal DNS server.
//!
//! A mount namespace makes the system resolver use that DNS server, so this needs root.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::Srv;

use crate::member::{Member, Ports, addresses, free_ports, is_healthy, url};
use crate::rust_checks::build_clients;
use crate::tools::wait_for;
use crate::{http, tools, workspace};

/// Time limit for each step, such as forming a cluster.
const LIMIT: Duration = Duration::from_secs(30);
/// Address of the DNS server. Resolvers always use port 53.
const DNS: &str = "127.53.53.53:53";

pub(crate) fn suite(server: &Path) -> Result<String> {
    tools::use_own_mounts()?;
    let etcd = tools::ensure_debian("etcd", "etcd-server")?;
    let service = tools::ensure_debian("discovery.etcd.io", "etcd-discovery")?;
    let dir = workspace::empty_dir("bootstrap")?;
    by_quorate(server, &etcd, &dir.join("by-quorate")).context("by Quorate's own tokens")?;
    by_etcd(server, &etcd, &dir.join("by-etcd")).context("by etcd's keys")?;
    by_service(server, &etcd, &service, &dir.join("by-service"))?;
    by_srv(server, &dir.join("by-srv"))?;
    Ok("5 clusters by discovery, 1 of them etcd's, 1 with a late learner; 1 by SRV records".into())
}

/// A Quorate server provides discovery. Three Quorate members form a cluster, a fourth joins as learner, and a fifth is
/// refused. Three etcd members use a second token.
fn by_quorate(server: &Path, etcd: &Path, dir: &Path) -> Result<()> {
    let service = Member::start(server, &dir.join("service"), &[])?;
    let new_token = || http::read(service.client_port, "/new?size=3");
    let token = new_token()?;
    let ours = cluster(&token, server, &dir.join("ours"))?;
    let late = discover(&token, server, dir, "four")?;
    let learner = "\"isLearner\":true,\"name\":\"four\"";
    // The members' ports are consecutive.
    let members = || http::read(ours[0].client_port + 1, "/members");
    let joined = wait_for("learner", LIMIT, || {
        Ok(members()?.contains(learner).then_some(()))
    });
    joined.with_context(|| late.log_tail())?;
    // Like etcd's proxy, it forwards writes.
    let written = http::form(late.client_port, "PUT", "/v2/keys/k", "value=late")?;
    let key = http::read(ours[0].client_port, "/v2/keys/k")?;
    ensure!(key.contains("\"value\":\"late\""), "{written:?} {key}");
    let refusal = "refuses this member as a learner: too many learners";
    ends_with(discover(&token, server, dir, "five")?, refusal)?;
    cluster(&new_token()?, etcd, &dir.join("etcds")).map(drop)
}

/// Two Quorate members and an etcd member form a cluster through the keys of an etcd. A fourth member is refused.
fn by_etcd(server: &Path, etcd: &Path, dir: &Path) -> Result<()> {
    let store = Member::start(etcd, &dir.join("store"), &[])?;
    let token = new_token(&store, "by-etcd")?;
    let mut ids = Vec::new();
    let members = [
        (
            server,
            "one",
            "\"msg\":\"creating a cluster\",\"cluster_id\":\"",
        ),
        (
            server,
            "two",
            "\"msg\":\"creating a cluster\",\"cluster_id\":\"",
        ),
        (etcd, "three", " in cluster "),
    ];
    let start = |(server, name, text)| Ok((discover(&token, server, dir, name)?, text));
    let started = members.into_iter().map(start).collect::<Result<Vec<_>>>()?;
    for (member, text) in &started {
        let id = wait_for("cluster", LIMIT, || Ok(number_after(text, &member.log())));
        ids.push(id.with_context(|| member.log_tail())?);
    }
    ensure!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    let mut late = command(server, dir, "four", free_ports());
    late.arg(format!("--discovery={token}"));
    late.arg("--discovery-fallback=exit");
    let late = Member::run(late, dir.join("four.log"), 0)?;
    ends_with(
        late,
        "failed to join discovery cluster (discovery: cluster is full",
    )
}

/// Debian's discovery service stores its tokens in a first Quorate cluster. A second cluster forms with a token of
/// this service.
fn by_service(server: &Path, etcd: &Path, service: &Path, dir: &Path) -> Result<()> {
    let etcd = Member::start(etcd, &dir.join("etcd"), &[])?;
    let first = cluster(&new_token(&etcd, "first")?, server, &dir.join("first"))?;
    let (port, _) = free_ports();
    let mut start = Command::new(service);
    start.arg(format!("--addr=127.0.0.1:{port}"));
    start.arg(format!("--etcd={}", url(first[0].client_port)));
    start.arg(format!("--host={}", url(port)));
    let _service = Member::run(start, dir.join("service.log"), port)?;
    let token = wait_for("token", LIMIT, || {
        let token = http::read(port, "/new?size=3").ok();
        Ok(token.filter(|text| text.starts_with("http://")))
    })?;
    let second = cluster(&token, server, &dir.join("second"))?;
    for member in [&first[0], &second[0]] {
        let list = http::read(member.client_port, "/v2/members")?;
        let is_listed = |name| list.contains(&format!("\"name\":\"{name}\""));
        ensure!(["one", "two", "three"].into_iter().all(is_listed), "{list}");
    }
    Ok(())
}

/// Starts three healthy members.
fn cluster(token: &str, server: &Path, dir: &Path) -> Result<Vec<Member>> {
    let names = ["one", "two", "three"].into_iter();
    let members = names.map(|name| discover(token, server, dir, name));
    let mut members = members.collect::<Result<Vec<_>>>()?;
    for member in &mut members {
        let port = member.client_port;
        member.await_answer(|| is_healthy(port))?;
    }
    Ok(members)
}

fn new_token(store: &Member, name: &str) -> Result<String> {
    let path = format!("/v2/keys/{name}");
    let size = format!("{path}/_config/size");
    http::form(store.client_port, "PUT", &size, "value=3")?;
    Ok(url(store.client_port) + &path)
}

/// Starts a member that finds its cluster with a token.
fn discover(token: &str, server: &Path, dir: &Path, name: &str) -> Result<Member> {
    let ports = free_ports();
    let mut start = command(server, dir, name, ports);
    start.arg(format!("--discovery={token}"));
    Member::run(start, dir.join(format!("{name}.log")), ports.0)
}

/// The command of a member that does not know its cluster.
fn command(server: &Path, dir: &Path, name: &str, (client, peer): Ports) -> Command {
    let mut command = Command::new(server);
    command
        .args(["--name", name, "--data-dir"])
        .arg(dir.join(name));
    command.args(addresses(&url(client), &url(peer)));
    command
}

/// Waits until a server fails, with `text` in its log.
fn ends_with(mut member: Member, text: &str) -> Result<()> {
    let status = member.await_end(LIMIT)?.context("a member does not end")?;
    let log = member.log_tail();
    ensure!(!status.success() && log.contains(text), "{log}");
    Ok(())
}

/// The hexadecimal number after `text` in a log.
fn number_after(text: &str, log: &str) -> Option<String> {
    let (_, rest) = log.split_once(text)?;
    let end = rest.find(|c: char| !c.is_ascii_hexdigit())?;
    Some(rest[..end].to_owned())
}

/// A cluster of one forms from an SRV record, and a client finds it by another one. The DNS server serves only these
/// records; the hosts file contains the address of the host that they name.
fn by_srv(server: &Path, dir: &Path) -> Result<()> {
    fs::create_dir_all(dir)?;
    let (client, peer) = free_ports();
    let socket = UdpSocket::bind(DNS).context(DNS)?;
    let ip = socket.local_addr()?.ip();
    let records = [
        ("_etcd-server-q._tcp.srv.test", peer),
        ("_etcd-client-q._tcp.srv.test", client),
    ];
    std::thread::spawn(move || serve_dns(&socket, &records, "one.srv.test"));
    for (path, text) in [
        ("/etc/resolv.conf", format!("nameserver {ip}\n")),
        (
            "/etc/hosts",
            "127.0.0.1 localhost one.srv.test\n".to_owned(),
        ),
    ] {
        let ours = dir.join(path.trim_start_matches("/etc/"));
        fs::write(&ours, text)?;
        let mut mount = Command::new("mount");
        tools::run(mount.arg("--bind").args([&ours, Path::new(path)]))?;
    }
    const SRV: [&str; 2] = ["--discovery-srv=srv.test", "--discovery-srv-name=q"];
    let mut start = command(server, dir, "one", (client, peer));
    start.args(SRV);
    let member = Member::run(start, dir.join("one.log"), client)?;
    let own = format!("\"peerURLs\":[\"http://one.srv.test:{peer}\"],\"name\":\"one\"");
    let found = wait_for("member", LIMIT, || {
        let members = http::read(peer, "/members").unwrap_or_default();
        Ok(members.contains(&own).then_some(()))
    });
    found.with_context(|| member.log_tail())?;
    let mut get = Command::new(build_clients()?.join("quoratectl"));
    let members = tools::output(get.args(SRV).args(["member", "list"]))?;
    ensure!(members.contains("http://one.srv.test"), "{members}");
    Ok(())
}

/// Answers questions for SRV records, all of which have this target.
fn serve_dns(socket: &UdpSocket, records: &[(&str, u16)], target: &str) {
    let mut query = [0; 512];
    while let Ok((length, from)) = socket.recv_from(&mut query) {
        match answer(&query[..length], records, target) {
            // The resolver may no longer be waiting.
            Ok(answer) => drop(socket.send_to(&answer, from)),
            Err(error) => println!("a question to the DNS server: {error:#}"),
        }
    }
}

fn answer(query: &[u8], records: &[(&str, u16)], target: &str) -> Result<Vec<u8>> {
    let query = Message::from_octets(query)?;
    let name = query.sole_question()?.into_qname();
    let known = records.iter().find(|(known, _)| name.to_string() == *known);
    let code = known.map_or(Rcode::NXDOMAIN, |_| Rcode::NOERROR);
    let mut answer = MessageBuilder::new_vec().start_answer(&query, code)?;
    if let Some((_, port)) = known {
        let target: Name<Vec<u8>> = target.parse()?;
        answer.push((name, 9, Srv::new(0, 0, *port, target)))?;
    }
    Ok(answer.finish())
}
