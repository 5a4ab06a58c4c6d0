//! Measures the first page of `changes` over a million revisions. The target is a second.

use std::path::Path;
use std::time::{Instant, SystemTime};

use anyhow::Result;
use prost::Message as _;
use prost::encoding::bytes;
use quorate_load::{DIGITS, Keys, Template, Until, Work};
use quorate_proto::time::unix_ms;
use quorate_testkit::{base64, grpc};
use serde_json::json;

use super::cases::{HUNDRED, VALUE_BYTES, put_random};
use super::pair::{Side, run};

/// Each round writes this many keys. In nine rounds of ten, they are Leases.
const KEYS: u32 = 1_000;
const ROUNDS: u64 = 1_000;
const LEASES: &str = "/registry/leases/";

/// Prints the time for all keys, for nothing but renewals, and for a prefix without writes.
pub(super) fn measure(server: &Path) -> Result<()> {
    let (side, other) = (Side::start("quorate", server, 1)?, put_random(VALUE_BYTES));
    let (mut generator, mut times) = (side.connect(HUNDRED, &other)?, Vec::new());
    for round in 0..ROUNDS {
        let put = match round % 10 {
            9 => other.clone(),
            _ => renewal(round),
        };
        let keys = Keys::Each((0..KEYS).collect());
        let work = Work::closed(put, keys, Until::Count(KEYS.into()));
        run(&side, &mut generator, &work)?;
        times.push(unix_ms(SystemTime::now()));
    }
    println!("first page of {} revisions:", side.member.revision());
    for prefix in ["", LEASES, "/unused/"] {
        // After the Leases were created. The limit is that of quoratectl.
        let request = json!({"prefix": base64(prefix), "since": {"time": times[10]}, "limit": 50});
        let began = Instant::now();
        let page = side.member.call("inspect/revisions", request);
        let time = began.elapsed();
        let renewals = page["hidden"]["renewals"].as_str().unwrap_or("0");
        let changes = page["revisions"].as_array().map_or(0, Vec::len);
        println!("  prefix {prefix:18} {time:.2?}: {changes} changes, {renewals} renewals");
    }
    Ok(())
}

/// A put of a Lease in Kubernetes' protobuf, with this `spec.renewTime`.
fn renewal(seconds: u64) -> Template {
    let field = |number, content: &[u8]| {
        let mut field = Vec::new();
        bytes::encode(number, &content.to_vec(), &mut field);
        field
    };
    let kind = [field(1, b"coordination.k8s.io/v1"), field(2, b"Lease")].concat();
    let name = field(1, DIGITS.as_bytes());
    // prost encodes a number as field 1 of a message, where a time has its seconds.
    let spec = [name.clone(), field(4, &seconds.encode_to_vec())].concat();
    let lease = [field(1, &name), field(2, &spec)].concat();
    let value = [b"k8s\0".to_vec(), field(1, &kind), field(2, &lease)].concat();
    let put = grpc::put(format!("{LEASES}{DIGITS}"), value);
    Template::grpc("/etcdserverpb.KV/Put", &put.encode_to_vec(), 2)
}
