//! How members authenticate each other, and what they exchange.

use std::net::SocketAddr;
use std::time::Duration;

use quorate_daemon::config::ClusterState;
use quorate_node::Node;
use quorate_testkit::http;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::cluster::Cluster;
use quorate_embedded::{Member, ReservedUrl, block_on};

/// Opens a peer connection as `member`, and returns the response headers.
async fn greet(address: SocketAddr, node: &Node, member: u64, urls: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let written = stream.write_all(hello(node, member, urls).as_bytes()).await;
    written.expect("it reads");
    read_head(&mut stream).await
}

fn hello(node: &Node, member: u64, urls: &str) -> String {
    let (cluster, target) = (node.cluster_id(), node.member_id());
    format!(
        "GET /quorate/link HTTP/1.1\r\nHost: localhost\r\n\
         Connection: upgrade\r\nUpgrade: quorate-2\r\n\
         X-Etcd-Cluster-ID: {cluster:x}\r\nX-Quorate-Member: {member:x}\r\n\
         X-Quorate-Wanted: {target:x}\r\nX-Quorate-Directory: 0\r\nX-Quorate-Incarnation: ff\r\n\
         X-Quorate-Process: 1\r\nX-Quorate-Proof: 0\r\nX-Quorate-Term: 0\r\nX-Quorate-Format: 6\r\n\
         X-Quorate-Duplex: 0\r\nX-Quorate-Has-Leader: 0\r\nX-Quorate-Lineage: \r\n\
         X-Quorate-Last-Index: ffffff\r\nX-Quorate-Peer-URLs: {urls}\r\n\r\n"
    )
}

async fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.expect("a whole head"));
    }
    String::from_utf8(head).expect("text")
}

/// The first of two members, which waits for the other one.
async fn start_first() -> (Cluster, Member) {
    let cluster = Cluster {
        delay: Default::default(),
        peers: vec![ReservedUrl::new(), ReservedUrl::new()],
        members: Vec::new(),
    };
    let first = cluster.start_member(0, ClusterState::New).await;
    (cluster, first)
}

#[test]
fn directory_id_is_sent_only_to_members() {
    block_on(async {
        let (cluster, first) = start_first().await;
        let [address, other] = [0, 1].map(|at| cluster.peers[at].address);
        let other = TcpListener::bind(other).await.expect("the port is free");
        let (mut stream, _) = other.accept().await.expect("a connection");
        let head = read_head(&mut stream).await;
        let mut fields = head.lines().filter_map(|line| line.split_once(": "));
        let identity = fields.find(|(name, _)| name.eq_ignore_ascii_case("x-quorate-directory"));
        let (_, identity) = identity.expect("members get the identity");
        assert!(identity.len() > 16, "{head}");

        let unknown = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", unknown.local_addr().expect("its address"));
        let response = greet(address, &first.node, 0xdead, &url).await;
        assert!(response.starts_with("HTTP/1.1 101"), "{response}");
        let (mut stream, _) = unknown.accept().await.expect("a connection");
        for head in [response, read_head(&mut stream).await] {
            assert!(!head.contains(identity), "{head}");
        }
    });
}

#[test]
fn leaderless_member_refuses_peers_without_a_proof() {
    block_on(async {
        let mut cluster = Cluster::start(2).await;
        cluster.leader_and_follower().await;
        let gone = cluster.members.remove(1);
        let node = cluster.members[0].node.clone();
        let address = cluster.peers[0].address;
        let response = greet(address, &node, gone.node.member_id(), "").await;
        assert!(response.starts_with("HTTP/1.1 409"), "{response}");
        gone.stop().await;
        while node.cluster().status().leader.is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let response = greet(address, &node, 0xdead, "").await;
        assert!(response.starts_with("HTTP/1.1 404"), "{response}");
    });
}

#[test]
fn a_hello_that_a_proxy_has_stripped_of_its_upgrade_is_refused_with_that_reason() {
    block_on(async {
        let member = Member::start().await;
        let hello = hello(&member.node, 0xdead, "").replace(": upgrade", ": close");
        for (from, to, expected) in [
            ("Upgrade: quorate-2\r\n", "", "`Upgrade: quorate-2`"),
            ("HTTP/1.1", "HTTP/1.0", "`Upgrade: quorate-2`"),
            ("quorate-2", "quorate-0", "incompatible versions"),
        ] {
            let response =
                http::exchange_async(member.peer.address, &hello.replace(from, to)).await;
            assert!(response.contains(expected), "{response}");
        }
        member.stop().await;
    });
}

/// Responds to two requests like an etcd peer. Returns the paths.
async fn be_etcd(address: SocketAddr) -> [String; 2] {
    let listener = TcpListener::bind(address).await.expect("the port is free");
    let mut paths = [const { String::new() }; 2];
    for path in &mut paths {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let head = read_head(&mut stream).await;
        *path = head.split(' ').nth(1).expect("a path").to_owned();
        let (status, body) = match &path[..] {
            "/raft/probing" => ("200 OK", r#"{"OK":true}"#),
            _ => ("404 Not Found", ""),
        };
        let len = body.len();
        let response = format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n{body}"
        );
        let written = stream.write_all(response.as_bytes()).await;
        written.expect("it reads");
    }
    paths
}

#[test]
fn etcd_peer_stops_only_a_member_that_never_had_a_leader() {
    block_on(async {
        let (alone, waits) = start_first().await;
        let paths = be_etcd(alone.peers[1].address).await;
        assert_eq!(paths, ["/quorate/link", "/raft/probing"]);
        let reason = waits.ended().await;
        let text = format!("the member at {} is running etcd", alone.peers[1].url);
        assert!(reason.contains(&text) && reason.contains("util import"), "{reason}");

        let mut cluster = Cluster::start(2).await;
        cluster.leader_and_follower().await;
        cluster.members.remove(1).stop().await;
        let paths = be_etcd(cluster.peers[1].address).await;
        assert_eq!(paths, ["/quorate/link", "/quorate/link"]);
        cluster.members.remove(0).stop().await;
    });
}
