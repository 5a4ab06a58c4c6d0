//! How members authenticate each other, and what they exchange.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::config::ClusterState;
use quorate_node::Node;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::cluster::Cluster;
use quorate_embedded::{Member, ReservedUrl, block_on};

/// Opens a peer connection as `member`, and returns the response headers.
async fn greet(address: SocketAddr, node: &Node, member: u64, urls: &str) -> String {
    let (cluster, wanted) = (node.cluster_id(), node.member_id());
    let request = format!(
        "GET /quorate/link HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: quorate-1\r\n\
         X-Etcd-Cluster-ID: {cluster:x}\r\nX-Quorate-Member: {member:x}\r\n\
         X-Quorate-Wanted: {wanted:x}\r\nX-Quorate-Directory: 0\r\nX-Quorate-Incarnation: ff\r\n\
         X-Quorate-Last-Index: ffffff\r\nX-Quorate-Peer-URLs: {urls}\r\n\r\n"
    );
    let mut stream = TcpStream::connect(address).await.expect("it listens");
    let written = stream.write_all(request.as_bytes()).await;
    written.expect("it reads");
    read_head(&mut stream).await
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
        peers: vec![ReservedUrl::new(), ReservedUrl::new()],
        members: Vec::new(),
        replication_delay: Default::default(),
    };
    let first = cluster.start_member(0, ClusterState::New).await;
    (cluster, first)
}

#[test]
fn only_members_are_told_the_identity_of_a_directory() {
    block_on(async {
        let (cluster, first) = start_first().await;
        let [asked, other] = [0, 1].map(|at| cluster.peers[at].address);
        let other = TcpListener::bind(other).await.expect("the port is free");
        let (mut stream, _) = other.accept().await.expect("a connection");
        let head = read_head(&mut stream).await;
        let mut fields = head.lines().filter_map(|line| line.split_once(": "));
        let identity = fields.find(|(name, _)| name.eq_ignore_ascii_case("x-quorate-directory"));
        let (_, identity) = identity.expect("members get the identity");
        assert!(identity.len() > 16, "{head}");

        let unknown = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", unknown.local_addr().expect("its address"));
        let answer = greet(asked, &first.node, 0xdead, &url).await;
        assert!(answer.starts_with("HTTP/1.1 101"), "{answer}");
        let (mut stream, _) = unknown.accept().await.expect("a connection");
        for head in [answer, read_head(&mut stream).await] {
            assert!(!head.contains(identity), "{head}");
        }
    });
}

#[test]
fn a_member_that_lost_its_leader_lets_in_nobody_without_a_proof() {
    block_on(async {
        let mut cluster = Cluster::start(2).await;
        cluster.leader_and_follower().await;
        let gone = cluster.members.remove(1);
        let node = cluster.members[0].node.clone();
        let asked = cluster.peers[0].address;
        let answer = greet(asked, &node, gone.node.member_id(), "").await;
        assert!(answer.starts_with("HTTP/1.1 409"), "{answer}");
        gone.stop().await;
        while node.status().leader.is_some() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let answer = greet(asked, &node, 0xdead, "").await;
        assert!(answer.starts_with("HTTP/1.1 404"), "{answer}");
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
        let answer = format!(
            "HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n{body}"
        );
        let written = stream.write_all(answer.as_bytes()).await;
        written.expect("it reads");
    }
    paths
}

#[test]
fn an_etcd_in_place_of_a_member_stops_only_who_never_had_a_leader() {
    block_on(async {
        let (alone, waits) = start_first().await;
        let paths = be_etcd(alone.peers[1].address).await;
        assert_eq!(paths, ["/quorate/link", "/raft/probing"]);
        let why = waits.ended().await;
        let text = format!("the member at {} is an etcd", alone.peers[1].url);
        assert!(why.contains(&text) && why.contains("util import"), "{why}");

        let mut cluster = Cluster::start(2).await;
        cluster.leader_and_follower().await;
        cluster.members.remove(1).stop().await;
        let paths = be_etcd(cluster.peers[1].address).await;
        assert_eq!(paths, ["/quorate/link", "/quorate/link"]);
        cluster.members.remove(0).stop().await;
    });
}
