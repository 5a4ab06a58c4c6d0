//! The keys from which a member builds its largest responses.

use anyhow::Result;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use tonic::transport::Channel;

use super::requests::LONG_BYTES;
use crate::grpc;

/// The keys below each prefix `…/small/`, and the values below each prefix `…/large/`.
pub(super) const SMALL_KEYS: usize = 20_000;
pub(super) const LARGE_VALUES: usize = 4;
/// It has the keys below `/small/`.
pub(super) const LEASE: i64 = 1;
/// A case that changes keys has its own for each transport.
const COPIES: usize = 3;
/// The items of the object at [`OBJECT_KEY`]: nearly as many as a small member decodes.
const OBJECT_ITEMS: usize = 8_000;
pub(super) const OBJECT_KEY: &str = "/registry/example.com/things/default/dense";

/// The revisions at which keys were deleted.
pub struct Fixture {
    /// For each copy, that of `/gone/COPY/small/`.
    pub(super) small_deletions: Vec<i64>,
    /// The same for `/gone/COPY/large/`.
    pub(super) large_deletions: Vec<i64>,
    /// That at which `/escaped` was written. JSON needs six bytes for each of its bytes.
    pub(super) escaped: i64,
    /// The last revision of the fixture.
    pub(super) revision: i64,
}

/// An object that takes many times its length when it is decoded.
pub(super) fn dense_object(items: usize) -> String {
    let metadata = r#""metadata":{"name":"dense","namespace":"default"}"#;
    let list = r#"{"a":0},"#.repeat(items / 4);
    format!(r#"{{"apiVersion":"example.com/v1","kind":"Thing",{metadata},"list":[{list}0]}}"#)
}

impl Fixture {
    /// Writes the keys to an empty member without authentication.
    pub async fn write(port: u16) -> Result<Self> {
        let channel = grpc::channel(port)?;
        LeaseClient::new(channel.clone())
            .lease_grant(LeaseGrantRequest { id: LEASE, ttl: 86_400 })
            .await?;
        let kv = &mut KvClient::new(channel);
        write_small(kv, "/small/", LEASE).await?;
        write_large(kv, "/large/").await?;
        let mut small_deletions = Vec::new();
        let mut large_deletions = Vec::new();
        for copy in 0..COPIES {
            write_small(kv, &format!("/doomed/{copy}/small/"), 0).await?;
            write_large(kv, &format!("/doomed/{copy}/large/")).await?;
            let prefix = format!("/gone/{copy}/small/");
            write_small(kv, &prefix, 0).await?;
            small_deletions.push(delete(kv, &prefix).await?);
            let prefix = format!("/gone/{copy}/large/");
            write_large(kv, &prefix).await?;
            large_deletions.push(delete(kv, &prefix).await?);
        }
        put(kv, &format!("/long/{}", "k".repeat(LONG_BYTES)), b"").await?;
        put(kv, "/election/1", &vec![b'v'; LONG_BYTES]).await?;
        for items in [OBJECT_ITEMS - 4, OBJECT_ITEMS] {
            put(kv, OBJECT_KEY, dense_object(items).as_bytes()).await?;
        }
        delete(kv, "/registry/").await?;
        put(kv, "/escaped", &vec![1; LONG_BYTES]).await?;
        let escaped = put(kv, "/escaped", &vec![2; LONG_BYTES]).await?;
        Ok(Self { small_deletions, large_deletions, escaped, revision: escaped })
    }
}

/// The end of the range of a prefix that ends with a slash.
pub(super) fn end_of(prefix: &str) -> String {
    format!("{}0", prefix.trim_end_matches('/'))
}

async fn write_small(kv: &mut KvClient<Channel>, prefix: &str, lease: i64) -> Result<()> {
    let put = |number| {
        Op::RequestPut(PutRequest { lease, ..grpc::put(format!("{prefix}{number}"), "v") })
    };
    // A txn may have 128 operations, also with those of a nested one.
    let nested = |first| Op::RequestTxn(grpc::txn((first..first + 100).map(put)));
    for first in (0..SMALL_KEYS).step_by(1_000) {
        kv.txn(grpc::txn((first..first + 1_000).step_by(100).map(nested))).await?;
    }
    Ok(())
}

async fn write_large(kv: &mut KvClient<Channel>, prefix: &str) -> Result<()> {
    for number in 0..LARGE_VALUES {
        put(kv, &format!("{prefix}{number}"), &vec![b'v'; LONG_BYTES]).await?;
    }
    Ok(())
}

/// This and [`delete`] return the revision of the write.
async fn put(kv: &mut KvClient<Channel>, key: &str, value: &[u8]) -> Result<i64> {
    let response = kv.put(grpc::put(key, value)).await?.into_inner();
    Ok(response.header.unwrap_or_default().revision)
}

async fn delete(kv: &mut KvClient<Channel>, prefix: &str) -> Result<i64> {
    let response = kv.delete_range(grpc::delete_between(prefix, end_of(prefix))).await?;
    Ok(response.into_inner().header.unwrap_or_default().revision)
}
