//! Leader election: one process writes the plan, and the others stand by.
//!
//! Copy this file to `src/main.rs` of a new package, and install `protoc` (Debian:
//! `protobuf-compiler libprotobuf-dev`). While `quorate demo` runs, use `cargo run` in two
//! terminals.
//!
//! ```toml
//! [dependencies]
//! etcd-client = "0.21.1"
//! tokio = { version = "1", features = ["full"] }
//! ```
//!
//! Press k in the demo: the same process keeps leading, with the same token. Stop it or suspend it
//! (Ctrl-Z), and another takes over after about ten seconds.

use std::time::{Duration, Instant};

use etcd_client::{Client, Compare, CompareOp, ConnectOptions, Error, Txn, TxnOp};
use tokio::time::{sleep, timeout};

const MEMBERS: [&str; 3] = ["127.0.0.1:2379", "127.0.0.1:22379", "127.0.0.1:32379"];
const TTL_SECONDS: i64 = 10;

/// Retries, because the client also sends requests to dead members. A failed request may have been
/// executed, so it must be safe to repeat.
async fn retry<T>(mut request: impl AsyncFnMut() -> Result<T, Error>) -> T {
    loop {
        match request().await {
            Ok(response) => return response,
            Err(error) => eprintln!("retrying: {error}"),
        }
        sleep(Duration::from_millis(100)).await;
    }
}

/// Renews a lease, which the client does not do by itself. Returns when no renewal has succeeded
/// for a whole TTL, or when the server reports that the lease is gone.
async fn keep_alive(mut client: Client, lease: i64) {
    let ttl = Duration::from_secs(TTL_SECONDS.unsigned_abs());
    let mut renewed_at = Instant::now();
    loop {
        let sent_at = Instant::now();
        // Opening a stream renews the lease once. A new stream can reach another member.
        match timeout(ttl / 5, client.lease_keep_alive(lease)).await {
            Ok(Ok(_)) => {
                renewed_at = sent_at;
                sleep(ttl / 5).await;
            }
            Ok(Err(Error::LeaseKeepAliveError(_))) => return,
            _ if renewed_at.elapsed() >= ttl => return,
            _ => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Waits for the leadership, and works until a write is refused.
async fn lead(mut client: Client, name: &str, lease: i64) {
    println!("{name} stands by");
    let response = retry(async || client.campaign("/examples/election", name, lease).await).await;
    let Some(leader) = response.leader() else { return };
    let token = leader.rev();
    loop {
        sleep(Duration::from_secs(1)).await; // Your work.
        // We may have been paused and replaced meanwhile. Only the guard can tell.
        let txn = Txn::new()
            .when([Compare::create_revision(leader.key(), CompareOp::Equal, token)])
            .and_then([TxnOp::put("/examples/plan", format!("{name} {token}"), None)]);
        if !retry(async || client.txn(txn.clone()).await).await.succeeded() {
            return;
        }
        println!("{name} leads with token {token}: wrote the plan");
    }
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let name = std::process::id().to_string();
    // Detect dead machines.
    let (interval, limit) = (Duration::from_secs(10), Duration::from_secs(3));
    let options =
        ConnectOptions::new().with_keep_alive(interval, limit).with_connect_timeout(limit);
    let mut client = Client::connect(MEMBERS, Some(options)).await?;
    loop {
        let lease = retry(async || client.lease_grant(TTL_SECONDS, None).await).await.id();
        tokio::select! {
            () = lead(client.clone(), &name, lease) => println!("{name} lost the leadership"),
            () = keep_alive(client.clone(), lease) => println!("{name} lost its lease"),
        }
        // Deletes our key. If every attempt fails, the lease expires.
        for _ in 0..5 {
            if client.lease_revoke(lease).await.is_ok() {
                break;
            }
        }
    }
}
