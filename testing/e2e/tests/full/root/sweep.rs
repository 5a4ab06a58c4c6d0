//! All calls of the memory sweep at once, at members under a limit that the kernel enforces.

mod states;

use std::fs;
use std::sync::LazyLock;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use quorate_proto::authpb::{Permission, permission::Type};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest};
use quorate_proto::method::Method;
use quorate_testkit::grpc::{self, by};
use quorate_testkit::os::{MemoryLimit, raise_open_files_limit};
use quorate_testkit::sweep::{self, Case, Client, Fixture};
use quorate_testkit::{Member, start_all};
use serde_json::Value;
use tokio::task::JoinSet;

const LIMIT_MIB: u64 = 128;
const LEASE: i64 = 2;
const LEASE_TTL_S: i64 = 5;
/// How often all cases are sent. The connections that read nothing stay open throughout.
const ROUNDS: usize = 3;
/// A watcher whose events were refused would wait for ever.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// The path of a method after `/v3/`, from the description of the gateway.
fn gateway_path(method: Method) -> Option<&'static str> {
    static DESCRIPTION: LazyLock<Value> = LazyLock::new(|| {
        let path = quorate_programs::workspace::root().join("docs/openapi.json");
        serde_json::from_slice(&fs::read(path).expect("the description")).expect("JSON")
    });
    let service = method.service().rsplit('.').next()?;
    let id = format!("{service}_{}", method.name());
    let mut paths = DESCRIPTION["paths"].as_object()?.iter();
    paths.find(|(_, path)| path["post"]["operationId"] == id)?.0.strip_prefix("/v3/")
}

/// Returns the number of calls that have succeeded.
async fn send_all(cases: &[Case], readers: &[Client], stalled: &[Client]) -> usize {
    let spawn = |calls: &mut JoinSet<bool>, clients: &[Client]| {
        for case in cases {
            for client in clients {
                let client = client.clone();
                let case = case.clone();
                let succeeds = |outcome: sweep::Outcome| outcome.error.is_none();
                let limit = if client.is_stalled { Duration::MAX } else { CALL_TIMEOUT };
                calls.spawn(async move {
                    let outcome = tokio::time::timeout(limit, client.send(&case)).await;
                    outcome.is_ok_and(|outcome| outcome.is_ok_and(succeeds))
                });
            }
        }
    };
    let mut unread = JoinSet::new();
    let mut successes = 0;
    for _ in 0..ROUNDS {
        spawn(&mut unread, stalled);
        let mut calls = JoinSet::new();
        spawn(&mut calls, readers);
        successes += calls.join_all().await.into_iter().filter(|is_ok| *is_ok).count();
    }
    successes
}

/// Renews a lease and puts a key with it as `ann`, until `stopped` is disconnected.
async fn keep_working(port: u16, connected: Sender<()>, stopped: Receiver<()>) -> Result<()> {
    let channel = grpc::channel(port)?;
    let token = grpc::log_in(&mut AuthClient::new(channel.clone()), "ann").await;
    let mut leases = LeaseClient::new(channel.clone());
    let mut kv = KvClient::new(channel);
    leases.lease_grant(by(&token, LeaseGrantRequest { id: LEASE, ttl: LEASE_TTL_S })).await?;
    connected.send(())?;
    while stopped.try_recv() == Err(TryRecvError::Empty) {
        let renewal = tokio_stream::once(LeaseKeepAliveRequest { id: LEASE });
        let mut responses = leases.lease_keep_alive(by(&token, renewal)).await?.into_inner();
        responses.message().await.context("a renewal")?;
        // This fails if the lease has expired.
        let put = PutRequest { lease: LEASE, ..grpc::put("z/small", "") };
        kv.put(by(&token, put)).await.context("a small put")?;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// MEMORY-1, MEMORY-4
#[test]
fn all_calls_at_once_kill_no_member_and_stop_no_other_user() -> Result<()> {
    raise_open_files_limit()?;
    let limits = [(); 3].map(|()| MemoryLimit::new(LIMIT_MIB).expect("a control group"));
    let mut members: [Member; 3] = Member::group();
    for (member, limit) in members.iter_mut().zip(&limits) {
        member.wrapper = limit.wrapper();
    }
    let mut members = start_all(members, &[]);
    let port = members[0].client.number;
    let runtime = grpc::runtime()?;
    let fixture = runtime.block_on(Fixture::write(port))?;
    let token = runtime.block_on(async {
        let auth = &mut AuthClient::new(grpc::channel(port)?);
        let permission = Permission {
            perm_type: Type::Readwrite.into(),
            key: "z".into(),
            range_end: "~".into(),
        };
        grpc::enable_auth(auth, "ann", "app", permission).await;
        anyhow::Ok(grpc::log_in(auth, "root").await)
    })?;
    let mut cases = sweep::cases(&fixture, gateway_path);
    cases.retain(|case| !case.path.to_lowercase().ends_with("disable"));

    let anonymous = Client { port, ..Client::default() };
    let root = Client { login: Some((token, "root:pw".to_owned())), ..anonymous.clone() };
    let readers = [root, anonymous];
    let stalled = readers.clone().map(|client| Client { is_stalled: true, ..client });
    let successes = thread::scope(|scope| {
        let (connected, has_connected) = mpsc::channel();
        let (stop, stopped) = mpsc::channel();
        let user =
            scope.spawn(move || grpc::runtime()?.block_on(keep_working(port, connected, stopped)));
        has_connected.recv()?;
        let successes = runtime.block_on(send_all(&cases, &readers, &stalled));
        drop(stop);
        user.join().expect("the user does not panic").map(|()| successes)
    });
    ensure!(members.iter_mut().all(|one| one.process().is_running()), "a member was killed");
    let successes = successes?;
    println!("{} cases; {successes} calls succeeded", cases.len());
    ensure!(successes > 0, "no call was served");
    Ok(())
}
