//! The loads for profile-guided optimisation: those of `requests`, a cluster with TLS, a migration
//! and a small Kubernetes.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context, Result};
use hyper_util::rt::TokioIo;
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, TxnRequest, WatchCreateRequest,
};
use rustls::ClientConfig;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::TlsConnector;
use tokio_stream::StreamExt as _;
use tonic::transport::{Channel, Endpoint};

use super::cases::{VALUE_BYTES, put_random};
use super::kubernetes::Kubernetes;
use super::logins::add_tls_port;
use super::pair::{Side, TRAINED, fill_all};
use super::requests::Requests;
use quorate_programs::needs::ETCD;
use quorate_testkit::certificates::Authority;
use quorate_testkit::{grpc, scratch};

/// Keys that each client creates.
const KEYS: u32 = 3_000;

pub(super) fn run(server: &Path) -> Result<()> {
    let programs = [(TRAINED, server.to_owned())];
    Requests::default().measure(&programs, true)?;
    Kubernetes::for_training().measure(&programs)?;
    cluster(server)?;
    let etcd = Side::start("etcd", &ETCD.install()?, 1)?;
    fill_all(&etcd, put_random(VALUE_BYTES))?;
    let quorate = Side::start(TRAINED, server, 1)?;
    let mut migrate = Command::new(server);
    migrate.args(["migrate", "--from", &etcd.member.url(), "--to", &quorate.member.url()]);
    quorate_programs::run(migrate.args(["--cut-over", "--confirm-retention", "--without-v2"]))
}

/// Each of three members has a watcher and two clients, over TLS.
fn cluster(server: &Path) -> Result<()> {
    let mut side = Side::start(TRAINED, server, 3)?;
    let dir = scratch();
    let authority = Authority::new(dir.path(), "authority")?;
    let ports = side.members_mut().map(|member| add_tls_port(member, &authority));
    let ports = ports.collect::<Result<Vec<_>>>()?;
    let mut config = super::logins::config(&authority)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    grpc::runtime()?.block_on(async {
        let mut clients = JoinSet::new();
        for port in ports.iter().map(|port| port.number) {
            let channel = connect(port, config.clone()).await?;
            tokio::spawn(watch(channel.clone(), port));
            clients.spawn(write(channel.clone(), format!("/{port}/a")));
            clients.spawn(write(channel, format!("/{port}/b")));
        }
        clients.join_all().await.into_iter().collect()
    })
}

async fn connect(port: u16, config: ClientConfig) -> Result<Channel> {
    let tls = TlsConnector::from(Arc::new(config));
    let connector = tower::service_fn(move |_| {
        let tls = tls.clone();
        async move {
            let socket = TcpStream::connect(("127.0.0.1", port)).await?;
            socket.set_nodelay(true)?;
            let stream = tls.connect("127.0.0.1".try_into()?, socket).await?;
            anyhow::Ok(TokioIo::new(stream))
        }
    });
    let endpoint = Endpoint::from_static("http://127.0.0.1");
    Ok(endpoint.connect_with_connector(connector).await?)
}

async fn watch(channel: Channel, port: u16) -> Result<()> {
    let create = grpc::watch(WatchCreateRequest {
        prev_kv: true,
        ..grpc::watcher_between(format!("/{port}/"), format!("/{port}0"))
    });
    let requests = tokio_stream::iter([create]).chain(tokio_stream::pending());
    let mut responses = WatchClient::new(channel).watch(requests).await?;
    while responses.get_mut().message().await?.is_some() {}
    Ok(())
}

/// Creates and updates keys with compare-and-swap, reads and deletes some, and renews a lease.
async fn write(channel: Channel, prefix: String) -> Result<()> {
    let (mut kv, mut leases) = (KvClient::new(channel.clone()), LeaseClient::new(channel));
    let lease = leases.lease_grant(LeaseGrantRequest { ttl: 60, id: 0 });
    let id = lease.await?.into_inner().id;
    for number in 0..KEYS {
        let (key, mut revision) = (format!("{prefix}/{number}"), 0);
        for _ in 0..2 {
            let header = kv.txn(swap(&key, revision)).await?.into_inner().header;
            revision = header.context("a header")?.revision;
        }
        if number % 8 == 0 {
            kv.range(grpc::range(&key)).await?;
            kv.delete_range(grpc::delete(key)).await?;
            let renewal = tokio_stream::iter([LeaseKeepAliveRequest { id }]);
            let mut renewed = leases.lease_keep_alive(renewal).await?;
            renewed.get_mut().message().await?;
        }
    }
    Ok(())
}

fn swap(key: &str, revision: i64) -> TxnRequest {
    let compare = grpc::compare(key, CompareResult::Equal, TargetUnion::ModRevision(revision));
    let put = grpc::put(key, vec![b'v'; fastrand::usize(..2_000)]);
    TxnRequest {
        compare: vec![compare],
        failure: grpc::txn([Op::RequestRange(grpc::range(key))]).success,
        ..grpc::txn([Op::RequestPut(put)])
    }
}
