//! Both APIs on a cluster of several members.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_daemon::config::{ClusterState, Config, InitialCluster, parse_peer_urls};
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::{
    AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseTimeToLiveRequest,
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, PutRequest,
    RangeRequest, StatusRequest, WatchCreateRequest, WatchRequest, auth_client::AuthClient,
    cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient, request_op::Request as Op, watch_client::WatchClient,
    watch_request::RequestUnion,
};
use quorate_proto::v3lockpb::{LockRequest, lock_client::LockClient};
use quorate_testkit::grpc;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio_stream::StreamExt as _;
use tonic::{Code, Request, Status};

use crate::metrics::client::HttpClient as _;
use quorate_embedded::{Member, ReservedUrl, block_on};

const NO_LEADER: &str = "etcdserver: no leader";

/// Members named `m1` and so on.
pub(crate) struct Cluster {
    pub(crate) peers: Vec<ReservedUrl>,
    pub(crate) members: Vec<Member>,
    /// The delay of everything that members send each other.
    pub(crate) delay: Duration,
}

/// Forwards the connections of a listener, and delays each piece of their data.
async fn forward_slowly(listener: TcpListener, to: ReservedUrl, delay: Duration) {
    let copy = move |mut read: OwnedReadHalf, mut write: OwnedWriteHalf| async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = read.read(&mut buffer).await {
            tokio::time::sleep(delay).await;
            write.write_all(&buffer[..length]).await?;
        }
        std::io::Result::Ok(())
    };
    while let Ok((incoming, _)) = listener.accept().await {
        if let Ok(onward) = TcpStream::connect(to.address).await {
            let (incoming, onward) = (incoming.into_split(), onward.into_split());
            tokio::spawn(copy(incoming.0, onward.1));
            tokio::spawn(copy(onward.0, incoming.1));
        }
    }
}

impl Cluster {
    pub(crate) async fn start(count: usize) -> Self {
        Self::with_delay(count, Duration::ZERO).await
    }

    /// The followers apply a write `delay` after the leader has responded.
    pub(crate) async fn with_delay(count: usize, delay: Duration) -> Self {
        let peers: Vec<_> = (0..count).map(|_| ReservedUrl::new()).collect();
        let mut cluster = Self { peers, members: Vec::new(), delay };
        let members = (0..count).map(|at| cluster.start_member(at, ClusterState::New));
        cluster.members = join_all(members).await;
        cluster
    }

    pub(crate) async fn start_member(&self, at: usize, state: ClusterState) -> Member {
        let urls = self.peers.iter().enumerate();
        let urls = urls.map(|(at, peer)| format!("m{}={}", at + 1, peer.url));
        let all = parse_peer_urls(&urls.collect::<Vec<_>>().join(",")).expect("URLs");
        let mut listen_url = self.peers[at].to_listen_url();
        if !self.delay.is_zero() {
            let listener = TcpListener::bind(listen_url.address).await.expect("reserved");
            let inner = ReservedUrl::new();
            listen_url = inner.to_listen_url();
            tokio::spawn(forward_slowly(listener, inner, self.delay));
        }
        Member::start_with(|config: &mut Config| {
            config.member.name = format!("m{}", at + 1);
            config.listen_peer_urls = vec![listen_url];
            config.member.advertise_peer_urls = vec![self.peers[at].url.clone()];
            config.initial_cluster = InitialCluster::Static(all);
            config.initial_cluster_state = state;
            config.member.heartbeat_interval = Duration::from_millis(50);
            config.member.election_timeout = Duration::from_millis(500);
        })
        .await
    }

    /// The index of the leader, once all know it, and of a follower.
    pub(crate) async fn leader_and_follower(&self) -> (usize, usize) {
        loop {
            let leaders: Vec<_> =
                self.members.iter().map(|m| m.node.cluster().status().leader).collect();
            let first = leaders[0];
            if first.is_some() && leaders.iter().all(|leader| *leader == first) {
                let ids = self.members.iter().map(|member| Some(member.node.member_id()));
                let leader = ids.into_iter().position(|id| id == first);
                let leader = leader.expect("a member leads");
                return (leader, (leader + 1) % self.members.len());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

fn needing_leader<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("hasleader", "true".parse().expect("text"));
    request
}

fn code_and_text(status: &Status) -> (Code, &str) {
    (status.code(), status.message())
}

#[test]
fn v2_changes_members_and_each_member_reports_its_peers() {
    block_on(async {
        let mut cluster = Cluster::start(3).await;
        let (leader, follower) = cluster.leader_and_follower().await;
        let leads = &cluster.members[leader];
        let follows = &cluster.members[follower];
        let response = follows.fetch("GET /v2/stats/leader").await;
        assert_eq!(
            (response.status, &response.body[..]),
            (403, r#"{"message":"not current leader"}"#)
        );
        let response = leads.fetch("GET /v2/stats/leader").await;
        let stats: serde_json::Value = serde_json::from_str(&response.body).expect("JSON");
        let id = format!("{:x}", follows.node.member_id());
        assert!(stats["followers"][&id]["latency"]["current"].is_number(), "{stats}");
        assert_eq!(stats["followers"].as_object().map(|all| all.len()), Some(2));
        leads
            .scrape_until(|scrape| {
                let to = [("To", &id[..])];
                let count = "etcd_network_peer_round_trip_time_seconds_count";
                let active = scrape.all("etcd_network_active_peers", &[("Remote", &id)]);
                scrape.get(count, &to) > Some(0.0) && active == [1.0]
            })
            .await;

        let third = 3 - leader - follower;
        let gone = format!("{:x}", cluster.members[third].node.member_id());
        let other = format!(r#"{{"peerURLs":["{}"]}}"#, cluster.peers[follower].url);
        let same_urls = format!(r#"{{"peerURLs":["{}"]}}"#, cluster.peers[third].url);
        let path = format!("/v2/members/{gone}");
        for (request, body, status, text) in [
            ("PUT", &other[..], 409, r#"{"message":"membership: peerURL exists"}"#),
            ("PUT", &same_urls, 204, ""),
            ("DELETE", "", 204, ""),
            ("DELETE", "", 410, &format!(r#"{{"message":"Member permanently removed: {gone}"}}"#)),
            ("PUT", &same_urls, 500, r#"{"message":"Internal Server Error"}"#),
        ] {
            let response = follows.send_json(&format!("{request} {path}"), body).await;
            assert_eq!((response.status, &response.body[..]), (status, text), "{request} {body}");
        }
        let removed = cluster.members.remove(third);
        let reason = removed.ended().await;
        assert!(reason.contains("permanently removed"), "{reason}");
        for member in &cluster.members {
            // No series is left on which an alert about the removed member could fire.
            let label = format!("=\"{gone}\"");
            while member.fetch_metrics("/metrics").await.body.contains(&label) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        }
        for member in cluster.members {
            member.stop().await;
        }
    });
}

#[test]
fn member_that_removes_itself_responds_and_stops() {
    block_on(async {
        let mut cluster = Cluster::start(3).await;
        let (_, follower) = cluster.leader_and_follower().await;
        let leaves = cluster.members.remove(follower);
        let id = leaves.node.member_id();
        let mut members = ClusterClient::new(leaves.channel().await);
        let response = members.member_remove(MemberRemoveRequest { id }).await;
        let left = response.expect("it is removed").into_inner().members;
        assert!(left.len() == 2 && left.iter().all(|member| member.id != id));
        let reason = leaves.ended().await;
        assert!(reason.contains("permanently removed"), "{reason}");
        for member in cluster.members {
            member.stop().await;
        }
    });
}

/// Connections that stay silent, or become silent after one request.
async fn crowd(address: SocketAddr) -> Vec<TcpStream> {
    let mut crowd = Vec::new();
    for at in 0..200 {
        let mut stream = TcpStream::connect(address).await.expect("it listens");
        if at % 2 == 0 {
            let request = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n";
            stream.write_all(request).await.expect("it reads");
            assert!(stream.read(&mut [0; 512]).await.expect("an answer") > 0);
        }
        crowd.push(stream);
    }
    crowd
}

#[test]
fn idle_connections_do_not_block_peers_or_scrapers() {
    block_on(async {
        let mut cluster = Cluster::start(1).await;
        cluster.peers.push(ReservedUrl::new());
        let mut members = ClusterClient::new(cluster.members[0].channel().await);
        let request = MemberAddRequest {
            peer_ur_ls: vec![cluster.peers[1].url.to_string()],
            is_learner: false,
        };
        members.member_add(request).await.expect("it is added");
        let _at_peers = crowd(cluster.peers[0].address).await;
        let _at_metrics = crowd(cluster.members[0].metrics.address).await;
        let scraped = cluster.members[0].fetch_metrics("/metrics").await;
        assert_eq!(scraped.status, 200);
        let added = cluster.start_member(1, ClusterState::Existing).await;
        while added.fetch("GET /readyz").await.status != 200 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        added.stop().await;
    });
}

/// It is a learner at first, but etcdctl must print "added to cluster" for scripts.
#[test]
fn added_voter_is_reported_as_a_voter() {
    block_on(async {
        let mut cluster = Cluster::start(1).await;
        let mut members = ClusterClient::new(cluster.members[0].channel().await);
        let peer = ReservedUrl::new();
        let request =
            MemberAddRequest { peer_ur_ls: vec![peer.url.to_string()], is_learner: false };
        let added = members.member_add(request).await.expect("it is added");
        let added = added.into_inner();
        assert!(added.member.is_some_and(|member| !member.is_learner));
        assert!(added.members.iter().all(|member| !member.is_learner));
        for member in cluster.members.drain(..) {
            member.stop().await;
        }
    });
}

#[test]
fn a_member_can_be_removed_and_added_again_within_a_second() {
    block_on(async {
        let mut cluster = Cluster::start(1).await;
        let mut members = ClusterClient::new(cluster.members[0].channel().await);
        let peer = ReservedUrl::new();
        let add = MemberAddRequest { peer_ur_ls: vec![peer.url.to_string()], is_learner: false };
        for _ in 0..3 {
            let added = members.member_add(add.clone()).await.expect("it is added");
            let id = added.into_inner().member.expect("the new member").id;
            let remove = MemberRemoveRequest { id };
            members.member_remove(remove).await.expect("it is removed");
        }
        for member in cluster.members.drain(..) {
            member.stop().await;
        }
    });
}

#[test]
fn learner_serves_requests_but_is_not_ready_until_promoted() {
    block_on(async {
        let mut cluster = Cluster::start(1).await;
        cluster.peers.push(ReservedUrl::new());
        let mut members = ClusterClient::new(cluster.members[0].channel().await);
        let request = MemberAddRequest {
            peer_ur_ls: vec![cluster.peers[1].url.to_string()],
            is_learner: true,
        };
        let added = members.member_add(request).await.expect("it is added");
        let id = added.into_inner().member.expect("it").id;
        let learner = cluster.start_member(1, ClusterState::Existing).await;
        let channel = learner.channel().await;
        let mut kv = KvClient::new(channel.clone());
        let range = |serializable| RangeRequest { serializable, ..grpc::range("k") };
        kv.put(grpc::put("k", "v")).await.expect("it forwards a write");
        for serializable in [false, true] {
            let response = kv.range(range(serializable)).await.expect("it reads");
            assert_eq!(response.into_inner().count, 1);
        }
        let mut local_members = ClusterClient::new(channel.clone());
        local_members.member_list(MemberListRequest::default()).await.expect("it lists members");
        let mut leases = LeaseClient::new(channel.clone());
        leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 7 }).await.expect("a lease");
        let requests = tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }]);
        let mut renewals = leases.lease_keep_alive(requests).await.expect("a stream").into_inner();
        assert_eq!(renewals.next().await.expect("a response").expect("a renewal").ttl, 60);
        let mut maintenance = MaintenanceClient::new(channel.clone());
        let status = maintenance.status(StatusRequest::default()).await;
        assert!(status.expect("it says how it is").into_inner().is_learner);
        assert_eq!(learner.fetch("GET /health").await.status, 200);
        assert_eq!(learner.fetch("GET /livez").await.status, 200);
        let ready = learner.fetch("GET /readyz").await;
        let failed = "[-]non_learner failed: not supported for learner";
        assert!(ready.status == 503 && ready.body.contains(failed), "{}", ready.body);

        loop {
            match members.member_promote(MemberPromoteRequest { id }).await {
                Ok(_) => break,
                Err(early) => assert_eq!(early.code(), Code::FailedPrecondition),
            }
        }
        let again = members.member_promote(MemberPromoteRequest { id }).await;
        assert_eq!(
            code_and_text(&again.expect_err("it votes")),
            (Code::FailedPrecondition, "etcdserver: can only promote a learner member")
        );
        let promoted = |status: u16| status == 200;
        while !promoted(learner.fetch("GET /readyz").await.status) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        kv.range(range(false)).await.expect("it serves all");
        learner.stop().await;
    });
}

#[test]
fn quorum_loss_ends_streams_and_fails_requests_with_the_reason() {
    block_on(async {
        let mut cluster = Cluster::start(3).await;
        let (leader, _) = cluster.leader_and_follower().await;
        let last = cluster.members.remove((leader + 2) % 3);
        let channel = last.channel().await;
        let mut kv = KvClient::new(channel.clone());
        let mut leases = LeaseClient::new(channel.clone());
        let grant = LeaseGrantRequest { ttl: 60, id: 7 };
        leases.lease_grant(grant).await.expect("a lease");
        let alive = LeaseKeepAliveRequest { id: 7 };
        let requests = tokio_stream::iter([alive]).chain(tokio_stream::pending());
        let renewals = leases.lease_keep_alive(needing_leader(requests)).await;
        let mut renewals = renewals.expect("a stream").into_inner();
        let renewed = renewals.next().await.expect("an answer");
        assert_eq!(renewed.expect("a renewal").ttl, 60);
        let create = grpc::watch(grpc::watcher("k"));
        let mut watches = WatchClient::new(channel.clone());
        let requests = || tokio_stream::iter([create.clone()]).chain(tokio_stream::pending());
        let bound = watches.watch(needing_leader(requests())).await;
        let mut bound = bound.expect("a stream").into_inner();
        assert!(bound.next().await.expect("an answer").expect("created").created);
        let free = watches.watch(requests()).await;
        let mut free = free.expect("a stream").into_inner();
        assert!(free.next().await.expect("an answer").expect("created").created);

        for member in cluster.members {
            member.stop().await;
        }
        while last.node.cluster().has_leader() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        // These usually arrive during the election, and must not wait for their timeout.
        let mut other_kv = kv.clone();
        let (put, range) = tokio::join!(
            kv.put(needing_leader(grpc::put("k", ""))),
            other_kv.range(needing_leader(grpc::range("k"))),
        );
        for result in [put.map(drop), range.map(drop)] {
            let status = result.expect_err("a refusal");
            assert_eq!(code_and_text(&status), (Code::Unavailable, NO_LEADER));
        }
        let ended = bound.next().await.expect("an end").expect_err("an error");
        assert_eq!(code_and_text(&ended), (Code::Unavailable, NO_LEADER));
        let ended = renewals.next().await.expect("an end").expect_err("an error");
        assert_eq!(code_and_text(&ended), (Code::Unavailable, NO_LEADER));
        let refused = kv.put(needing_leader(PutRequest::default())).await;
        assert_eq!(code_and_text(&refused.expect_err("at once")), (Code::Unavailable, NO_LEADER));

        let mut maintenance = MaintenanceClient::new(channel.clone());
        let status = maintenance.status(StatusRequest::default()).await;
        let status = status.expect("it says how it is").into_inner();
        assert_eq!((status.leader, &status.errors[..]), (0, &[NO_LEADER.to_owned()][..]));
        let health = last.fetch("GET /health").await;
        assert_eq!(
            (health.status, &health.body[..]),
            (503, "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n")
        );
        let response = last.fetch("GET /v2/members/leader").await;
        assert_eq!(
            (response.status, &response.body[..]),
            (503, r#"{"message":"During election"}"#)
        );

        while !last.node.cluster().status().is_leaderless {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        check_leaderless(&last).await;
        let created = free.next();
        assert!(
            tokio::time::timeout(Duration::ZERO, created).await.is_err(),
            "a watch that needs no leader goes on"
        );
        last.stop().await;
    });
}

/// LEADERLESS-1: none of these errors is that of a timeout.
async fn check_leaderless(member: &Member) {
    let channel = member.channel().await;
    let mut kv = KvClient::new(channel.clone());
    let mut leases = LeaseClient::new(channel.clone());
    let writes = [
        kv.put(grpc::put("k", "")).await.map(drop),
        kv.txn(grpc::txn([Op::RequestPut(grpc::put("k", ""))])).await.map(drop),
        leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 8 }).await.map(drop),
        LockClient::new(channel.clone()).lock(LockRequest::default()).await.map(drop),
    ];
    for result in writes {
        let status = result.expect_err("a refusal");
        assert_eq!(code_and_text(&status), (Code::Unavailable, "there is no connection available"));
        assert_eq!(Reason::of_status(&status), Some(Reason::NoLeader));
    }
    let renewals = tokio_stream::iter([LeaseKeepAliveRequest { id: 7 }]);
    let others = [
        kv.range(grpc::range("k")).await.map(drop),
        kv.txn(grpc::txn([Op::RequestRange(grpc::range("k"))])).await.map(drop),
        kv.put(needing_leader(grpc::put("k", ""))).await.map(drop),
        leases.lease_time_to_live(LeaseTimeToLiveRequest { id: 7, keys: false }).await.map(drop),
        leases.lease_keep_alive(renewals).await.map(drop),
        AuthClient::new(channel).authenticate(AuthenticateRequest::default()).await.map(drop),
    ];
    for result in others {
        assert_eq!(code_and_text(&result.expect_err("a refusal")), (Code::Unavailable, NO_LEADER));
    }

    let response = member.send_json("POST /v3/kv/put", r#"{"key":"aw=="}"#).await;
    assert!(response.status == 503 && response.body.contains(NO_LEADER), "{}", response.body);
    for request in ["PUT /v2/keys/k?value=1", "GET /v2/keys/k?quorum=true"] {
        let response = member.fetch(request).await;
        assert!(response.status == 500 && response.body.contains(NO_LEADER), "{}", response.body);
    }
    // The fast path, and hyper.
    for connection in ["keep-alive", "close"] {
        let mut stream = TcpStream::connect(member.client.address).await.expect("it listens");
        let headers =
            format!("Host: localhost\r\nUser-Agent: Patroni/4\r\nConnection: {connection}");
        let request = format!("PUT /v2/keys/k HTTP/1.1\r\n{headers}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("it reads");
        let mut response = String::new();
        let _ = stream.read_to_string(&mut response).await;
        let is_complete = response.contains(NO_LEADER) || response.ends_with("\r\n0\r\n\r\n");
        assert!(!is_complete, "Patroni moves on only after a broken connection: {response}");
    }
    let new_member = r#"{"peerURLs":["http://127.0.0.1:9"]}"#;
    assert_eq!(member.send_json("POST /v2/members", new_member).await.status, 500);

    let local = RangeRequest { serializable: true, ..grpc::range("k") };
    kv.range(local.clone()).await.expect("a serializable range");
    kv.txn(grpc::txn([Op::RequestRange(local)])).await.expect("a serializable txn");
    assert_eq!(member.fetch("GET /v2/keys/k").await.status, 404);
}

/// The revision with which a member answers a progress request.
async fn progress(member: &Member) -> i64 {
    let requests = [
        RequestUnion::CreateRequest(WatchCreateRequest::default()),
        RequestUnion::ProgressRequest(Default::default()),
    ];
    let requests = requests.map(|request| WatchRequest { request_union: Some(request) });
    let mut client = WatchClient::new(member.channel().await);
    let responses = client.watch(tokio_stream::iter(requests)).await;
    let mut responses = responses.expect("a stream").into_inner().skip(1);
    let progress = responses.next().await.expect("an answer");
    progress.expect("progress").header.expect("a header").revision
}

#[test]
fn a_follower_catches_up_before_it_answers_a_progress_request() {
    block_on(async {
        let cluster = Cluster::with_delay(3, Duration::from_millis(10)).await;
        let (leader, _) = cluster.leader_and_follower().await;
        let mut kv = KvClient::new(cluster.members[leader].channel().await);
        // A slow member answers without waiting, so try again. Without the wait, the followers
        // are behind.
        for attempt in 0.. {
            assert!(attempt < 100, "the answers were never up to date");
            for member in &cluster.members {
                member.node.reader().read_index().await.expect("a leader");
            }
            let header = kv.put(grpc::put("k", "")).await.expect("a put").into_inner().header;
            let written = header.expect("a header").revision;
            if join_all(cluster.members.iter().map(progress)).await == [written; 3] {
                break;
            }
        }
        for member in cluster.members {
            member.stop().await;
        }
    });
}
