//! The Inspect service: members, clients, watches, and the space and history of keys.

use futures_util::future::join_all;
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb::{
    WatchCreateRequest, auth_client::AuthClient, kv_client::KvClient, request_op,
    watch_client::WatchClient,
};
use quorate_proto::inspect::inspect_client::InspectClient;
use quorate_proto::inspect::{
    Client, ClientsRequest, CloseClientRequest, MembersRequest, NamesRequest, RevisionsRequest,
    Usage, UsageRequest, WatchesRequest, WritesRequest,
};
use quorate_testkit::TIMEOUT;
use quorate_testkit::grpc::{self, by, log_in, put};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;
use tonic::Code;
use tonic::transport::Channel;

use super::cluster::Cluster;
use crate::metrics::client::HttpClient as _;
use quorate_embedded::{Member, block_on};

/// The connections that clients have opened, without that of `inspect`.
async fn others(inspect: &mut InspectClient<Channel>) -> Vec<Client> {
    let clients = inspect.clients(ClientsRequest::default()).await;
    let mut clients = clients.expect("the clients").into_inner().clients;
    let is_inspector = |client: &Client| client.watches == 0 && client.user.is_empty();
    clients.retain(|client| !is_inspector(client));
    clients
}

#[test]
fn a_member_reports_the_others_also_those_that_do_not_respond() {
    block_on(async {
        let mut cluster = Cluster::start(3).await;
        let (_, follower) = cluster.leader_and_follower().await;
        let mut inspect = InspectClient::new(cluster.members[follower].channel().await);
        // A leader does not imply that the followers are connected, or have published their names.
        let response = timeout(TIMEOUT, async {
            loop {
                let response = inspect.members(MembersRequest::default()).await;
                let response = response.expect("the members").into_inner();
                let mut members = response.members.iter();
                if members.all(|member| member.is_reachable && !member.name.is_empty()) {
                    break response;
                }
            }
        });
        let response = response.await.expect("all members respond");
        assert_eq!(response.members.len(), 3);
        let leads = response.members.iter().filter(|member| member.is_leader);
        assert_eq!(leads.count(), 1);
        for member in &response.members {
            assert!(member.is_reachable && member.name.starts_with('m'), "{member:?}");
            let status = member.status.as_ref().expect("a status");
            assert_eq!(status.version, env!("CARGO_PKG_VERSION"));
            assert_eq!(status.election_timeout_ms, 500);
            assert!(status.raft_index > 0 && status.db_size > 0 && status.disk_free > 0);
            assert!(status.certificates.is_empty() && status.quarantine.is_empty());
        }

        let stopped = cluster.members.remove((follower + 1) % 3);
        let id = stopped.node.member_id();
        stopped.stop().await;
        let response = inspect.members(MembersRequest::default()).await;
        let members = response.expect("the members").into_inner().members;
        for member in members {
            assert_eq!(member.is_reachable, member.id != id);
            assert_eq!(member.status.is_some(), member.id != id);
        }
        for member in cluster.members {
            member.stop().await;
        }
    });
}

#[test]
fn the_gateway_reports_members_as_json() {
    block_on(async {
        let member = Member::start().await;
        let fetched = member.send_json("POST /v3/inspect/members", "{}").await;
        assert_eq!(fetched.status, 200, "{}", fetched.body);
        let response: serde_json::Value = serde_json::from_str(&fetched.body).expect("JSON");
        let local_member = &response["members"][0];
        assert_eq!(local_member["id"], member.node.member_id().to_string());
        assert_eq!(
            (&local_member["is_leader"], &local_member["is_reachable"]),
            (&true.into(), &true.into())
        );
        assert!(local_member["status"]["disk_free"].is_string(), "{local_member}");
        member.stop().await;
    });
}

#[test]
fn clients_and_their_watches_are_listed_and_can_be_closed() {
    block_on(async {
        let member = Member::start().await;
        let mut inspect = InspectClient::new(member.channel().await);
        let watching = member.channel().await;
        let mut kv = KvClient::new(watching.clone());
        for _ in 0..5 {
            kv.put(put("k1", "v")).await.expect("a put");
        }
        let create = grpc::watch(WatchCreateRequest {
            start_revision: 2,
            ..grpc::watcher_between("k", "l")
        });
        let requests = tokio_stream::once(create).chain(tokio_stream::pending());
        let mut watch = WatchClient::new(watching);
        let mut events = watch.watch(requests).await.expect("a watch").into_inner();
        let created = events.next().await.expect("a response").expect("no error");
        assert!(created.created);
        events.next().await.expect("events").expect("no error");

        let clients = others(&mut inspect).await;
        let [client] = &clients[..] else {
            panic!("one client watches: {clients:?}");
        };
        assert_eq!((client.requests, client.watches), (6, 1));
        assert_eq!((&client.protocol[..], client.is_tls), ("HTTP/2", false));
        assert!(client.address.starts_with("127.0.0.1:"), "{client:?}");
        assert!(client.received_bytes > 100 && client.sent_bytes > 100);

        let watches = inspect.watches(WatchesRequest::default()).await;
        let watches = watches.expect("the watches").into_inner();
        let [watch] = &watches.watches[..] else {
            panic!("there is one watch: {watches:?}");
        };
        assert_eq!((&watch.key[..], &watch.range_end[..]), (&b"k"[..], &b"l"[..]));
        assert_eq!((watch.client_id, watch.revision, watch.behind), (client.id, 6, 0));

        let request = |id| CloseClientRequest { id, member_id: 0 };
        let mut close = async |id| inspect.close_client(request(id)).await;
        close(client.id).await.expect("it is open");
        let gone = close(client.id).await.expect_err("it is closed");
        assert!(events.next().await.expect("an error").is_err());
        assert_eq!(gone.code(), Code::NotFound);
        let remaining = inspect.clients(ClientsRequest::default()).await;
        let remaining = remaining.expect("the clients").into_inner();
        assert_eq!((remaining.count, remaining.clients.len()), (1, 1));
        let id = remaining.clients[0].id;
        let refused = inspect.close_client(request(id)).await;
        assert_eq!(refused.expect_err("its own").code(), Code::InvalidArgument);
        member.stop().await;
    });
}

/// Writes 3,000 keys, so that they are read in several pieces.
async fn fill(kv: &mut KvClient<Channel>) {
    for txn in 0..30 {
        let puts = (0..100).map(|key| put(format!("/many/{txn:02}/{key:02}"), "0123456789"));
        kv.txn(grpc::txn(puts.map(request_op::Request::RequestPut))).await.expect("a txn");
    }
}

#[test]
fn names_are_listed_in_pages() {
    block_on(async {
        let member = Member::start().await;
        let channel = member.channel().await;
        let (mut kv, mut inspect) = (KvClient::new(channel.clone()), InspectClient::new(channel));
        fill(&mut kv).await;
        for key in ["/dir/", "/dir/a", "/dir/b/c", "//x", "alone"] {
            kv.put(put(key, "")).await.expect("a put");
        }
        let mut list = async |prefix: &str, limit| {
            let (mut pages, mut from) = (Vec::new(), Default::default());
            loop {
                let request = NamesRequest {
                    prefix: prefix.to_owned().into(),
                    limit,
                    from,
                    ..NamesRequest::default()
                };
                let response = inspect.names(request).await.expect("names").into_inner();
                let names = response.names.iter();
                let names = names.map(|name| str::from_utf8(name).expect("text").to_owned());
                pages.push(names.collect::<Vec<_>>());
                from = response.next;
                if from.is_empty() {
                    return pages;
                }
            }
        };
        let all = ["//x", "/dir/", "/many/", "alone"];
        assert_eq!(list("", 0).await, [all]);
        assert_eq!(list("", 3).await, [&all[..3], &all[3..]]);
        assert_eq!(list("/dir/", 0).await, [["/dir/", "/dir/a", "/dir/b/"]]);
        assert_eq!(list("/di", 0).await, [["/dir/"]]);
        assert_eq!(list("/many/", 7).await.concat().len(), 30);

        // More deleted keys than are read at once.
        kv.delete_range(grpc::delete_between("/many/", "/many/29")).await.expect("a delete");
        assert_eq!(list("/many/", 7).await, [["/many/29/"]]);

        let outside = NamesRequest {
            prefix: "/dir/".into(),
            from: "/many/".into(),
            ..NamesRequest::default()
        };
        let refused = inspect.names(outside).await.expect_err("it is outside");
        assert_eq!(refused.code(), Code::InvalidArgument);
        member.stop().await;
    });
}

#[test]
fn calls_that_collect_their_response_wait_for_each_other() {
    block_on(async {
        let member = Member::start().await;
        let channel = member.channel().await;
        KvClient::new(channel.clone()).put(put("k", "v")).await.expect("a put");
        // The client's library closes a connection with many small unread responses.
        for _ in 0..20 {
            let calls = (0..20).map(async |_| {
                InspectClient::new(channel.clone()).names(NamesRequest::default()).await
            });
            for response in join_all(calls).await {
                assert_eq!(response.expect("names").into_inner().names, ["k"]);
            }
        }
        member.stop().await;
    });
}

#[test]
fn space_and_writes_are_summed_by_prefix() {
    block_on(async {
        let member = Member::start().await;
        let channel = member.channel().await;
        let (mut kv, mut inspect) = (KvClient::new(channel.clone()), InspectClient::new(channel));
        fill(&mut kv).await;
        let before = member.node.reader().revision().to_wire();
        for (key, value) in [("/few/a", "1"), ("/few/a", "22"), ("/few/b", "3"), ("alone", "4")] {
            kv.put(put(key, value)).await.expect("a put");
        }
        kv.delete_range(grpc::delete("/few/b")).await.expect("a delete");

        let response = inspect.usage(UsageRequest::default()).await;
        let response = response.expect("the usage").into_inner();
        let usage = |name: &'static str, keys, value_bytes, history_bytes, total_bytes| Usage {
            name: name.into(),
            keys,
            value_bytes,
            history_bytes,
            total_bytes,
        };
        let expected = [
            usage("/many/", 3_000, 30_000, 0, 3_000 * (36 + 11 + 10)),
            usage("/few/", 1, 2, 42 + 1 + 42 + 1 + 42, 4 * 42 + 4),
            usage("alone", 1, 1, 0, 36 + 5 + 1),
        ];
        assert_eq!(response.groups, expected);
        let total = response.total.expect("a total");
        let quota_bytes = member.node.reader().view(|store| store.live_bytes()).await;
        assert_eq!((total.keys, total.total_bytes as u64), (3_002, quota_bytes));

        let request = UsageRequest { prefix: "/many/".into(), limit: 7, ..UsageRequest::default() };
        let many = inspect.usage(request).await.expect("the usage").into_inner();
        assert_eq!((many.groups.len(), many.more), (7, true));
        assert_eq!((&many.groups[0].name[..], many.groups[0].keys), (&b"/many/00/"[..], 100));
        assert_eq!(many.total.map(|total| total.keys), Some(3_000));

        for (since_revision, expected) in [
            (0, vec![("/many/", 3_000), ("/few/", 4), ("alone", 1)]),
            (before, vec![("/few/", 4), ("alone", 1)]),
            (before + 5, vec![]),
        ] {
            let request = WritesRequest { since_revision, ..WritesRequest::default() };
            let writes = inspect.writes(request).await.expect("writes").into_inner();
            let groups = writes.groups.iter();
            let groups =
                groups.map(|group| (str::from_utf8(&group.name).expect("text"), group.count));
            assert_eq!(groups.collect::<Vec<_>>(), expected);
            assert_eq!(writes.first_at > 0, !expected.is_empty());
        }
        member.stop().await;
    });
}

/// Creates root, and a user `ann` who has this permission for the keys below `a/`; then enables
/// authentication.
pub(crate) async fn add_users(channel: Channel, permission: Type) {
    let permission =
        Permission { perm_type: permission.into(), key: "a/".into(), range_end: "a0".into() };
    grpc::enable_auth(&mut AuthClient::new(channel), "ann", "reader", permission).await;
}

#[test]
fn users_see_the_keys_that_they_may_read_and_only_root_sees_clients() {
    block_on(async {
        let member = Member::start_with(|config| config.member.logins.bcrypt_cost = 4).await;
        let channel = member.channel().await;
        add_users(channel.clone(), Type::Read).await;
        let mut inspect = InspectClient::new(channel.clone());
        let mut auth = AuthClient::new(member.channel().await);
        let (ann, root) = (log_in(&mut auth, "ann").await, log_in(&mut auth, "root").await);
        let below = |prefix: &str| UsageRequest {
            prefix: prefix.to_owned().into(),
            ..UsageRequest::default()
        };
        let history = |key: &str| RevisionsRequest {
            prefix: key.to_owned().into(),
            is_single_key: true,
            ..RevisionsRequest::default()
        };
        assert!(inspect.usage(by(&ann, below("a/"))).await.is_ok());
        assert!(inspect.revisions(by(&ann, history("a/1"))).await.is_ok());
        let denied = [
            inspect.usage(by(&ann, below("a"))).await.map(drop),
            inspect.usage(by(&ann, below(""))).await.map(drop),
            inspect.writes(by(&ann, WritesRequest::default())).await.map(drop),
            inspect.revisions(by(&ann, history("b"))).await.map(drop),
            inspect.members(by(&ann, MembersRequest::default())).await.map(drop),
            inspect.watches(by(&ann, WatchesRequest::default())).await.map(drop),
            inspect.close_client(by(&ann, CloseClientRequest::default())).await.map(drop),
        ];
        for denied in denied {
            assert_eq!(denied.expect_err("denied").code(), Code::PermissionDenied);
        }
        let clients = inspect.clients(by(&root, ClientsRequest::default())).await;
        let clients = clients.expect("root may").into_inner().clients;
        assert!(clients.iter().all(|client| client.user == "root"), "{clients:?}");
        member.stop().await;
    });
}
