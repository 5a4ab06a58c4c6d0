//! Checks the responses of an isolated member.
//!
//! Requests that need the cluster must fail within the server's timeout, with etcd's errors. All
//! others must work.
//!
//! Source: docs/spec/v3-api.md §3.2 (without quorum, hasleader), docs/spec/v2-api.md §1.13.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use prost::Message as _;
use quorate_model::history::Member;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, RangeRequest, StatusRequest, WatchCreateRequest,
    WatchResponse,
};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Streaming;

use quorate_testkit::chaos::{Cluster, Setup, with_cluster};
use quorate_testkit::{grpc, http};

/// On top of the server's timeout.
const SLACK: Duration = Duration::from_secs(3);
const KEY: &str = "/cutoff/key";
const UNAVAILABLE: i32 = 14;

/// v2 requests that wait until they time out.
const V2_REQUESTS: [(&str, &str, &str); 5] = [
    ("PUT", "/v2/keys/cutoff/v2", "value=x"),
    ("PUT", "/v2/keys/cutoff/v2", "value=x&prevExist=false"),
    ("POST", "/v2/keys/cutoff/v2", "value=x"),
    ("DELETE", "/v2/keys/cutoff/v2", ""),
    ("GET", "/v2/keys/cutoff?quorum=true", ""),
];

/// A gRPC method, its message, and whether it has the metadata `hasleader`: then it fails at once
/// instead of waiting.
type Request = (&'static str, Vec<u8>, bool);

#[test]
fn an_isolated_member_refuses_only_requests_that_need_a_quorum() -> Result<()> {
    with_cluster(Setup::new(3), async |cluster, _| {
        let leader = cluster.leader().await?;
        check(cluster, leader).await.context("the leader")?;
        let follower = (cluster.leader().await? + 1) % cluster.size();
        check(cluster, follower).await.context("a follower")
    })
}

/// Isolates a member, and sends it requests of every kind.
async fn check(cluster: &mut Cluster, member: Member) -> Result<()> {
    let port = cluster.port(member);
    grpc::kv(port)?.put(grpc::put(KEY, "x")).await?;
    let grant = LeaseGrantRequest { ttl: 600, id: 0 };
    let lease = LeaseClient::new(grpc::channel(port)?).lease_grant(grant).await?;
    let (with_leader, mut leaderless) = (watch(port, true).await?, watch(port, false).await?);
    cluster.isolate(member)?;
    await_no_leader(port).await?;
    let limit = Duration::from_secs(5) + cluster.setup.election * 2 + SLACK;
    let mut tasks = JoinSet::new();
    let (urgent, patient): (Vec<_>, Vec<_>) =
        (requests(lease.into_inner().id).into_iter()).partition(|(.., needs_leader)| *needs_leader);
    tasks.spawn(async move {
        let mut texts = vec![ends_without_leader(with_leader, limit).await?];
        // Only now is the time for an election certainly over.
        for request in urgent {
            texts.push(refused(port, request, limit).await?);
        }
        Ok(texts.join("\n"))
    });
    for request in patient {
        tasks.spawn(refused(port, request, limit));
    }
    for (method, path, form) in V2_REQUESTS {
        tasks.spawn_blocking(move || refused_v2(port, method, path, form, limit));
    }
    let count = tasks.len();
    for _ in 0..5 {
        serves_local_reads(port).await?;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let mut wrong = 0;
    while let Some(done) = tasks.join_next().await {
        match done? {
            Ok(text) => println!("{text}"),
            Err(error) => {
                wrong += 1;
                println!("WRONG: {error:#}");
            }
        }
    }
    serves_local_reads(port).await?;
    cluster.heal();
    cluster.wait_ready();
    grpc::kv(port)?.put(grpc::put(KEY, "x")).await?;
    let event = timeout(limit, leaderless.message()).await;
    let event = event.context("a watch without hasleader is silent after healing")??;
    ensure!(event.is_some(), "a watch without hasleader ended");
    ensure!(wrong == 0, "{wrong} of {count} requests were not refused as they should");
    Ok(())
}

/// Waits until the member itself reports that there is no leader.
async fn await_no_leader(port: u16) -> Result<()> {
    let since = Instant::now();
    let mut client = MaintenanceClient::new(grpc::channel(port)?);
    loop {
        let status = client.status(StatusRequest {}).await?.into_inner();
        if status.leader == 0 {
            let mut errors = status.errors.iter();
            let says = errors.any(|error| error == "etcdserver: no leader");
            ensure!(says, "Status has no error: {status:?}");
            return Ok(());
        }
        let waits = since.elapsed() < Duration::from_secs(20);
        ensure!(waits, "a member that is cut off still has a leader: {status:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Requests that the cluster or the leader must answer.
fn requests(lease: i64) -> Vec<Request> {
    let (put, range) = (grpc::put(KEY, "x"), grpc::range(KEY));
    let txn = grpc::txn([Op::RequestPut(put.clone())]);
    let local = RangeRequest { serializable: true, ..range.clone() };
    // `LeaseKeepAliveRequest` has the same encoding.
    let revoke = LeaseRevokeRequest { id: lease }.encode_to_vec();
    let grant = LeaseGrantRequest { ttl: 60, id: 0 };
    let (put, range) = (put.encode_to_vec(), range.encode_to_vec());
    vec![
        ("KV/Put", put.clone(), false),
        ("KV/Range", range.clone(), false),
        ("KV/DeleteRange", grpc::delete(KEY).encode_to_vec(), false),
        ("KV/Txn", txn.encode_to_vec(), false),
        ("KV/Compact", grpc::compaction(1).encode_to_vec(), false),
        ("Lease/LeaseGrant", grant.encode_to_vec(), false),
        ("Lease/LeaseRevoke", revoke.clone(), false),
        ("Lease/LeaseKeepAlive", revoke, false),
        ("KV/Put", put, true),
        ("KV/Range", range, true),
        ("KV/Range", local.encode_to_vec(), true),
        ("Watch/Watch", grpc::watch(create()).encode_to_vec(), true),
    ]
}

fn create() -> WatchCreateRequest {
    grpc::watcher(KEY)
}

async fn watch(port: u16, needs_leader: bool) -> Result<Streaming<WatchResponse>> {
    let mut responses = grpc::open_watch(port, create(), needs_leader).await?;
    responses.message().await?;
    Ok(responses)
}

/// Reads a watch until it ends, as it must without a leader.
async fn ends_without_leader(
    mut responses: Streaming<WatchResponse>,
    limit: Duration,
) -> Result<String> {
    let end = async {
        loop {
            match responses.message().await {
                Ok(Some(response)) if response.canceled => return Ok(response.cancel_reason),
                Ok(Some(_)) => {}
                Ok(None) => bail!("a watch with hasleader ended without an error"),
                Err(status) => return Ok(status.message().to_owned()),
            }
        }
    };
    let end = timeout(limit, end).await;
    let text = end.context("a watch with hasleader continues without a leader")??;
    ensure!(text == "etcdserver: no leader", "a watch ended with {text:?}");
    Ok(format!("a watch with hasleader: {text}"))
}

/// Sends a request, which must fail in time, with one of etcd's errors.
async fn refused(
    port: u16,
    (method, message, needs_leader): Request,
    limit: Duration,
) -> Result<String> {
    let (metadata, limit): (&[(&str, &[u8])], _) =
        if needs_leader { (&[("hasleader", b"true")], SLACK) } else { (&[], limit) };
    let name = format!("{method} {metadata:?}");
    let since = Instant::now();
    let path = format!("/etcdserverpb.{method}");
    let body = grpc::framed(&message);
    let response = timeout(limit, grpc::call(port, &path, &body, metadata)).await;
    let (code, text) =
        response.with_context(|| format!("{name}: no answer within {limit:?}"))??;
    let is_right = code == UNAVAILABLE && is_refusal(&text);
    ensure!(is_right, "{name}: {code} {text}");
    Ok(format!("{name}: {text} after {:.1?}", since.elapsed()))
}

fn is_refusal(text: &str) -> bool {
    text == "etcdserver: no leader"
        || text == "there is no connection available"
        || text.starts_with("etcdserver: request timed out")
}

fn refused_v2(port: u16, method: &str, path: &str, form: &str, limit: Duration) -> Result<String> {
    let name = format!("{method} {path} {form}");
    let since = Instant::now();
    let response = http::form(port, method, path, form)?;
    let took = since.elapsed();
    ensure!(took < limit, "{name}: answered after {took:?}");
    let body: serde_json::Value = serde_json::from_str(&response.body)?;
    let cause = body["cause"].as_str().unwrap_or_default();
    let is_right = response.status == 500 && body["errorCode"] == 300 && is_refusal(cause);
    ensure!(is_right, "{name}: {response:?}");
    Ok(format!("{name}: {cause} after {took:.1?}"))
}

async fn serves_local_reads(port: u16) -> Result<()> {
    let range = RangeRequest { serializable: true, ..grpc::range(KEY) };
    let local = timeout(SLACK, grpc::kv(port)?.range(range)).await;
    local.context("a local range waits")??;
    let since = Instant::now();
    let response = http::get(port, "/v2/keys/")?;
    let is_right = response.status == 200 && since.elapsed() < SLACK;
    ensure!(is_right, "a plain v2 read: {response:?}");
    Ok(())
}
