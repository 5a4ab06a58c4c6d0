//! Writes through both APIs, and records the state after each write, to compare restores with.

use std::time::SystemTime;

use anyhow::{Result, ensure};
use fastrand::Rng;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::mvccpb::KeyValue;

use crate::{grpc, http};

/// What clients see below `/`.
#[derive(Debug, PartialEq)]
pub struct State {
    /// The revision at which the state was read.
    pub revision: i64,
    keys: Vec<KeyValue>,
    /// The listing of v2, with directories and expiration times, but without the remaining TTLs.
    tree: Vec<String>,
}

impl State {
    /// Reads the state of a member, to which nobody may write meanwhile.
    pub async fn read(port: u16) -> Result<Self> {
        let range = grpc::kv(port)?.range(grpc::range_between("/", "0")).await?.into_inner();
        let revision = range.header.unwrap_or_default().revision;
        let tree = http::get(port, "/v2/keys/?recursive=true&sorted=true")?;
        ensure!((tree.status, tree.index) == (200, revision), "v2 is not at revision {revision}");
        let fields = tree.body.split(',').filter(|field| !field.starts_with("\"ttl\""));
        let tree = fields.map(str::to_owned).collect();
        Ok(Self { revision, keys: range.kvs, tree })
    }
}

/// Sends a random write. Returns the state after it, and a time before the next one.
pub async fn step(port: u16, rng: &mut Rng) -> Result<(State, SystemTime)> {
    write(port, rng).await?;
    let recorded = (State::read(port).await?, SystemTime::now());
    // Writes have times in milliseconds.
    tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    Ok(recorded)
}

async fn write(port: u16, rng: &mut Rng) -> Result<()> {
    let (key, lease) = (format!("/keys/{}", rng.u8(..20)), rng.i64(1..4));
    let value = rng.u32(..).to_string().repeat(rng.usize(..30));
    let directory = format!("/v2/keys/tree/{}", rng.u8(..5));
    let put = PutRequest { prev_kv: rng.bool(), ..grpc::put(&key, &value) };
    let post = |path, json: String| http::post(port, path, json.as_bytes()).map(drop);
    let form = |method, path: &str, form: &str| http::form(port, method, path, form).map(drop);
    let ops = match rng.u8(..12) {
        0 => return form("PUT", &directory, "dir=true&ttl=100000"),
        1 | 2 => return form("POST", &directory, &format!("value={value}&ttl=100000")),
        3 => return form("DELETE", &format!("{directory}?recursive=true"), ""),
        4 => return post("/v3/lease/revoke", format!(r#"{{"ID":{lease}}}"#)),
        5 => {
            let revision = State::read(port).await?.revision;
            return post("/v3/kv/compaction", format!(r#"{{"revision":{revision}}}"#));
        }
        6 | 7 => {
            post("/v3/lease/grant", format!(r#"{{"ID":{lease},"TTL":100000}}"#))?;
            vec![Op::RequestPut(PutRequest { lease, ..put })]
        }
        8 => vec![
            Op::RequestDeleteRange(grpc::delete(key)),
            Op::RequestPut(grpc::put("/last", value)),
        ],
        _ => vec![Op::RequestPut(put)],
    };
    grpc::kv(port)?.txn(grpc::txn(ops)).await?;
    Ok(())
}
