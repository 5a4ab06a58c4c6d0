//! Sends invalid and hostile input to one running server.
//!
//! Each case has a name and prints a line. After each of them the server must still run, answer, and use less memory
//! than [`MAX_MEMORY_MIB`]. After all of them no connection may be left open, all stored keys must exist, and writes
//! must work, also after a kill. Responses are compared with etcd's if etcd has one, else with our own error text.
//!
//! Source: docs/spec/v3-api.md §2.13, §2.14, §6; docs/spec/v2-api.md §1.5, §1.7.

mod connections;
mod directory;
mod gateway;
mod grpc;
mod http1;
mod http2;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::runtime::Runtime;

use crate::grpc::framed;
use crate::member::{self, Member};
use crate::tools::wait_for;
use crate::{http, workspace};

/// Maximum memory of the process, without mapped files: the limit for all arriving requests, and the same amount for
/// everything else.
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
        let answer = crate::grpc::call(self.client, &path, body, &[]);
        self.runtime.block_on(answer)
    }

    /// Memory of the process. Fails if it is too high.
    fn memory_mib(&self) -> Result<u64> {
        let mib = member::anonymous_kib(self.pid)? >> 10;
        ensure!(mib < MAX_MEMORY_MIB, "the server holds {mib} MiB");
        Ok(mib)
    }
}

/// A name and a test, which returns a summary.
type Case = (&'static str, fn(&Target) -> Result<String>);

pub(crate) fn suite(server: &Path) -> Result<String> {
    let dir = workspace::empty_dir("bad-input")?;
    let ports = member::free_ports();
    let mut member = Member::spawn(server, &dir, ports, &[])?;
    member.await_ready()?;
    let target = Target {
        client: ports.0,
        peer: ports.1,
        pid: member.pid(),
        runtime: crate::grpc::runtime()?,
    };
    store(&target)?;
    let before = stored(&target)?;
    let (mut count, mut failed) = (0, Vec::new());
    // These are slow, so the other cases run meanwhile.
    let slow = connections::SlowConnections::open(&target)?;
    let cases = [grpc::CASES, gateway::CASES, http1::CASES, http2::CASES];
    for (name, case) in cases.into_iter().chain([connections::CASES]).flatten() {
        // After each case, the server must still work.
        let healthy = || write(&target).and_then(|()| target.memory_mib());
        match case(&target).and_then(|note| Ok((note, healthy()?))) {
            Ok((note, mib)) => println!("{name}: {note} ({mib} MiB)"),
            Err(error) => {
                println!("FAILED {name}: {error:#}");
                failed.push(name);
                // Later cases need a running server.
                healthy().with_context(|| format!("{name}: {}", member.log_tail()))?;
            }
        }
        count += 1;
    }
    for line in slow.end()? {
        println!("{line}");
        count += 1;
    }
    wait_for("end of all connections and requests", END_LIMIT, || {
        // Including this connection.
        let open = http::metric(target.client, "quorate_client_connections")?;
        let held = http::metric(target.client, "quorate_arriving_bytes")?;
        Ok((open == 1.0 && held == 0.0).then_some(()))
    })?;
    ensure!(stored(&target)? == before, "what was stored has changed");
    write(&target)?;
    member.restart()?;
    member.await_ready()?;
    let is_kept = stored(&target)? == before;
    ensure!(is_kept, "what was stored is gone after a restart");
    drop(member);
    ensure!(
        failed.is_empty(),
        "{} of {count} cases: {failed:?}",
        failed.len()
    );
    count += directory::all(server, &dir)?;
    Ok(format!(
        "{count} cases; the server lives, nothing is lost, no connection is left"
    ))
}

/// Writes keys that must survive all cases.
fn store(target: &Target) -> Result<()> {
    for number in 0..KEYS {
        let form = format!("value={number}-{}", "x".repeat(number * 10));
        let path = format!("/v2/keys/kept/{number}");
        let answer = http::form(target.client, "PUT", &path, &form)?;
        ensure!(answer.status == 201, "{answer:?}");
    }
    Ok(())
}

fn stored(target: &Target) -> Result<String> {
    let answer = http::get(target.client, "/v2/keys/kept?recursive=true&sorted=true")?;
    ensure!(answer.status == 200, "{answer:?}");
    ensure!(answer.body.matches("\"value\"").count() == KEYS);
    Ok(answer.body)
}

fn write(target: &Target) -> Result<()> {
    let answer = http::form(target.client, "PUT", "/v2/keys/after", "value=1")?;
    ensure!(matches!(answer.status, 200 | 201), "{answer:?}");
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
