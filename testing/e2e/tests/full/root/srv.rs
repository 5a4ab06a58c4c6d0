//! Members and clients find a cluster by SRV records, which a minimal DNS server provides.

use std::fs;
use std::net::UdpSocket;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use domain::base::iana::Rcode;
use domain::base::{Message, MessageBuilder, Name};
use domain::rdata::Srv;
use quorate_testkit::os::{Mount, use_own_mounts, use_own_network};
use quorate_testkit::{Member, http, program, run, server};

/// Address of the DNS server. Resolvers always use port 53.
const DNS: &str = "127.53.53.53:53";

/// A cluster of one forms from an SRV record, and a client finds it by another one, both through
/// the search list. The DNS server serves only these records; the hosts file contains the address
/// of the host that they name.
#[test]
fn a_member_and_a_client_find_their_cluster_by_srv_records() -> Result<()> {
    use_own_network();
    use_own_mounts();
    let mut member = Member::new(&server(), "one");
    let (client, peer) = (member.client.number, member.peer.number);
    let socket = UdpSocket::bind(DNS).context(DNS)?;
    let ip = socket.local_addr()?.ip();
    let records =
        [("_etcd-server-q._tcp.srv.test", peer), ("_etcd-client-q._tcp.srv.test", client)];
    std::thread::spawn(move || serve_dns(&socket, &records, "one.srv.test"));
    let mut mounts = Vec::new();
    for (path, text) in [
        ("/etc/resolv.conf", format!("search other.test test\nnameserver {ip}\noptions ndots:5\n")),
        ("/etc/hosts", "127.0.0.1 localhost one.srv.test\n".to_owned()),
    ] {
        let ours = member.path(path.trim_start_matches("/etc/"));
        fs::write(&ours, text)?;
        mounts.push(Mount::new(Path::new(path), &["--bind", &ours.to_string_lossy()])?);
    }
    const SRV: [&str; 2] = ["--discovery-srv=srv", "--discovery-srv-name=q"];
    member.start(&SRV);
    let expected_member = format!("\"peerURLs\":[\"http://one.srv.test:{peer}\"],\"name\":\"one\"");
    member.wait_until("its own entry", || {
        http::read(peer, "/members").is_ok_and(|members| members.contains(&expected_member))
    });
    let members = run(program("quoratectl").args(SRV).args(["member", "list"])).success();
    ensure!(members.contains("http://one.srv.test"), "{members}");
    for domain in ["--discovery-srv=srv.test", "--discovery-srv=srv.test."] {
        run(program("quoratectl").args([domain, SRV[1], "member", "list"])).success();
    }
    Ok(())
}

/// Answers questions for SRV records, all of which have this target.
fn serve_dns(socket: &UdpSocket, records: &[(&str, u16)], target: &str) {
    let mut query = [0; 512];
    while let Ok((length, from)) = socket.recv_from(&mut query) {
        match resolve(&query[..length], records, target) {
            // The resolver may no longer be waiting.
            Ok(response) => drop(socket.send_to(&response, from)),
            Err(error) => println!("a question to the DNS server: {error:#}"),
        }
    }
}

fn resolve(query: &[u8], records: &[(&str, u16)], target: &str) -> Result<Vec<u8>> {
    let query = Message::from_octets(query)?;
    let name = query.sole_question()?.into_qname();
    let known = records.iter().find(|(known, _)| name.to_string() == *known);
    let code = known.map_or(Rcode::NXDOMAIN, |_| Rcode::NOERROR);
    let mut response = MessageBuilder::new_vec().start_answer(&query, code)?;
    if let Some((_, port)) = known {
        let target: Name<Vec<u8>> = target.parse()?;
        response.push((name, 9, Srv::new(0, 0, *port, target)))?;
    }
    Ok(response.finish())
}
