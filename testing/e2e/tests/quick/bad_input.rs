//! Sends invalid and hostile input to running servers.
//!
//! Each case has a name and prints a line. After each of them the server must still run, answer,
//! and use less memory than [`MAX_MEMORY_MIB`]. After all of them no connection may be left open,
//! all stored keys must exist, and writes must work, also after a kill. Responses are compared with
//! etcd's if etcd has one, else with our own error text.
//!
//! Source: docs/spec/v3-api.md §2.13, §2.14, §6; docs/spec/v2-api.md §1.5, §1.7.

mod connections;
mod directory;
mod gateway;
mod grpc;
mod http1;
mod http2;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::runtime::Runtime;

use quorate_testkit::grpc::framed;
use quorate_testkit::{http, os, server, single, try_wait_for};

/// Maximum memory of the process, without mapped files: the limit for all arriving requests, and
/// the same amount for everything else.
const MAX_MEMORY_MIB: u64 = 512;
/// Keys written before the first case.
const KEYS: usize = 200;
/// Time limit for the server to drop a closed connection.
const END_LIMIT: Duration = Duration::from_secs(30);

/// The server under test.
struct Target {
    client: u16,
    peer: u16,
    pid: u32,
    runtime: Runtime,
}

impl Target {
    /// Makes a gRPC call with an arbitrary body. Returns the status and its message.
    fn call(&self, method: &str, body: &[u8]) -> Result<(i32, String)> {
        let path = format!("/etcdserverpb.{method}");
        let response = quorate_testkit::grpc::call(self.client, &path, body, &[]);
        self.runtime.block_on(response)
    }

    /// Memory of the process. Fails if it is too high.
    fn memory_mib(&self) -> Result<u64> {
        let mib = os::anonymous_kib(self.pid)? >> 10;
        ensure!(mib < MAX_MEMORY_MIB, "the server holds {mib} MiB");
        Ok(mib)
    }
}

/// A name and a test, which returns a summary.
type Case = (&'static str, fn(&Target) -> Result<String>);

#[test]
fn invalid_grpc_requests_do_no_harm() -> Result<()> {
    run(grpc::CASES)
}

#[test]
fn invalid_json_requests_do_no_harm() -> Result<()> {
    run(gateway::CASES)
}

#[test]
fn invalid_http1_requests_do_no_harm() -> Result<()> {
    run(http1::CASES)
}

#[test]
fn http2_floods_do_no_harm() -> Result<()> {
    run(http2::CASES)
}

#[test]
fn idle_connections_do_no_harm() -> Result<()> {
    run(connections::CASES)
}

/// Runs cases one after the other on the same server.
fn run(cases: &[Case]) -> Result<()> {
    os::raise_open_files_limit()?;
    let mut member = single(&server(), &["--memory-limit-bytes=536870912"]);
    let target = Target {
        client: member.client.number,
        peer: member.peer.number,
        pid: member.pid(),
        runtime: quorate_testkit::grpc::runtime()?,
    };
    store(&target)?;
    let before = stored(&target)?;
    // The server takes 20 s to end these, so the cases run meanwhile.
    let slow = connections::SlowConnections::open(&target)?;
    for (name, case) in cases {
        let note = case(&target).context(*name)?;
        // After each case, the server must still work.
        write(&target).context(*name)?;
        println!("{name}: {note} ({} MiB)", target.memory_mib().context(*name)?);
    }
    println!("{}", slow.end()?.join("\n"));
    try_wait_for("end of all connections and requests", END_LIMIT, || {
        // Including this connection.
        let open = http::metric(target.client, "quorate_client_connections")?;
        let arriving_bytes =
            http::metric(target.client, r#"quorate_memory_reserved_bytes{purpose="input"}"#)?;
        Ok((open == 1.0 && arriving_bytes == 0.0).then_some(()))
    })?;
    ensure!(stored(&target)? == before, "what was stored has changed");
    write(&target)?;
    member.restart();
    member.wait_ready();
    let is_unchanged = stored(&target)? == before;
    ensure!(is_unchanged, "what was stored is gone after a restart");
    Ok(())
}

/// Writes keys that must survive all cases.
fn store(target: &Target) -> Result<()> {
    for number in 0..KEYS {
        let form = format!("value={number}-{}", "x".repeat(number * 10));
        let path = format!("/v2/keys/kept/{number}");
        let response = http::form(target.client, "PUT", &path, &form)?;
        ensure!(response.status == 201, "{response:?}");
    }
    Ok(())
}

fn stored(target: &Target) -> Result<String> {
    let response = http::get(target.client, "/v2/keys/kept?recursive=true&sorted=true")?;
    ensure!(response.status == 200, "{response:?}");
    ensure!(response.body.matches("\"value\"").count() == KEYS);
    Ok(response.body)
}

fn write(target: &Target) -> Result<()> {
    let response = http::form(target.client, "PUT", "/v2/keys/after", "value=1")?;
    ensure!(matches!(response.status, 200 | 201), "{response:?}");
    let put = grpc::message(&[(1, b"after/v3"), (2, b"1")]);
    let (code, text) = target.call("KV/Put", &framed(&put))?;
    ensure!(code == 0, "{code} {text}");
    Ok(())
}

/// Reproducible random bytes, which match no protocol.
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut random = fastrand::Rng::with_seed(seed);
    (0..len).map(|_| random.u8(..)).collect()
}
