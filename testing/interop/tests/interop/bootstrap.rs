//! Members without data find their cluster through other servers: discovery tokens of a Quorate
//! server, keys of an etcd server, and Debian's discovery service backed by Quorate.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use quorate_programs::needs::{DISCOVERY, ETCD, needs};
use quorate_testkit::{Member, Port, Process, http, server, single, wait_for};

/// Three members form a cluster, a fourth joins as learner, and a fifth is refused. Three etcd
/// members use a second token.
#[test]
fn members_of_quorate_and_etcd_use_the_tokens_of_a_quorate_server() -> Result<()> {
    let ([etcd], server) = (needs([ETCD]), &server());
    let service = single(server, &[]);
    let new_token = || http::read(service.client.number, "/new?size=3");
    let token = new_token()?;
    let ours = cluster(&token, server);
    let mut late = discover(&token, server, "four", &[]);
    let learner = "\"isLearner\":true,\"name\":\"four\"";
    late.wait_until("a learner", || {
        http::read(ours[0].peer.number, "/members").is_ok_and(|list| list.contains(learner))
    });
    // Like etcd's proxy, it forwards writes.
    let written = http::form(late.client.number, "PUT", "/v2/keys/k", "value=late")?;
    let key = http::read(ours[0].client.number, "/v2/keys/k")?;
    ensure!(key.contains("\"value\":\"late\""), "{written:?} {key}");
    let refusal = "rejected this member as a learner: too many learners";
    assert_fails(discover(&token, server, "five", &[]), refusal);
    cluster(&new_token()?, &etcd);
    Ok(())
}

/// Two Quorate members and an etcd member get the same cluster id. A fourth member is refused.
#[test]
fn quorate_and_etcd_members_use_v3_discovery_on_etcd() -> Result<()> {
    const CREATING: &str = "\"msg\":\"creating a cluster\",\"cluster_id\":\"";
    let ([etcd], server) = (needs([ETCD]), &server());
    let store = single(&etcd, &[]);
    let token = new_token(&store, "by-etcd")?;
    let members =
        [(server, "one", CREATING), (server, "two", CREATING), (&etcd, "three", " in cluster ")];
    let members = members.map(|(server, name, text)| (discover(&token, server, name, &[]), text));
    let id = |(member, text): &(Member, &str)| {
        wait_for("a cluster", || number_after(text, &member.log()))
    };
    let ids = members.each_ref().map(id);
    ensure!(ids.iter().all(|id| *id == ids[0]), "{ids:?}");
    let late = discover(&token, server, "four", &["--discovery-fallback=exit"]);
    assert_fails(late, "failed to join discovery cluster (discovery: cluster is full");
    Ok(())
}

/// The service stores its tokens in a first cluster. A second cluster forms with such a token.
#[test]
fn the_discovery_service_of_etcd_runs_on_quorate() -> Result<()> {
    let ([etcd, service], server) = (needs([ETCD, DISCOVERY]), &server());
    let etcd = single(&etcd, &[]);
    let first = cluster(&new_token(&etcd, "first")?, server);
    let (port, mut start) = (Port::reserve(), Command::new(service));
    start.arg(format!("--addr=127.0.0.1:{}", port.number));
    start.arg(format!("--etcd={}", first[0].url()));
    let _service = Process::spawn(start.arg(format!("--host={}", port.url())));
    let token = wait_for("a token", || {
        let token = http::read(port.number, "/new?size=3").ok();
        token.filter(|text| text.starts_with("http://"))
    });
    let second = cluster(&token, server);
    for member in [&first[0], &second[0]] {
        let list = http::read(member.client.number, "/v2/members")?;
        let is_listed = |name| list.contains(&format!("\"name\":\"{name}\""));
        ensure!(["one", "two", "three"].into_iter().all(is_listed), "{list}");
    }
    Ok(())
}

/// Starts three healthy members.
fn cluster(token: &str, server: &Path) -> [Member; 3] {
    let mut members = ["one", "two", "three"].map(|name| discover(token, server, name, &[]));
    members.iter_mut().for_each(Member::wait_ready);
    members
}

fn new_token(store: &Member, name: &str) -> Result<String> {
    let path = format!("/v2/keys/{name}");
    let size = format!("{path}/_config/size");
    http::form(store.client.number, "PUT", &size, "value=3")?;
    Ok(store.url() + &path)
}

/// Starts a member that finds its cluster with a token.
fn discover(token: &str, server: &Path, name: &str, flags: &[&str]) -> Member {
    let mut member = Member::new(server, name);
    member.start(&[flags, &[&format!("--discovery={token}")]].concat());
    member
}

#[track_caller]
fn assert_fails(mut member: Member, error: &str) {
    let log = member.process().wait().failure();
    assert!(log.contains(error), "{log}");
}

/// The hexadecimal number after `text` in a log.
fn number_after(text: &str, log: &str) -> Option<String> {
    let (_, rest) = log.split_once(text)?;
    let end = rest.find(|c: char| !c.is_ascii_hexdigit())?;
    Some(rest[..end].to_owned())
}
