//! Watches /app/ with TLS and a login, and misses no change. See docs/guide/clients.md.
//!
//! Tested with etcd-client 0.21.1 (feature `tls`) and tokio (`full`). The build needs `protoc`.

use std::time::Duration;

use etcd_client::{
    Certificate, Client, Compare, CompareOp, ConnectOptions, Error, GetOptions, TlsOptions, Txn,
    TxnOp, WatchOptions,
};

const MEMBERS: [&str; 3] =
    ["https://10.0.0.1:2379", "https://10.0.0.2:2379", "https://10.0.0.3:2379"];
const PREFIX: &str = "/app/";

async fn connect() -> Result<Client, Error> {
    let authority = Certificate::from_pem(std::fs::read("ca.crt")?);
    let options = ConnectOptions::new()
        .with_tls(TlsOptions::new().ca_certificate(authority))
        .with_user("ann", "pass")
        .with_auto_token_refresh(true)
        // Detect dead members.
        .with_keep_alive(Duration::from_secs(10), Duration::from_secs(5));
    Client::connect(MEMBERS, Some(options)).await
}

/// Prints the keys and returns the next revision.
async fn load(client: &mut Client) -> Result<i64, Error> {
    let response = client.get(PREFIX, Some(GetOptions::new().with_prefix())).await?;
    for kv in response.kvs() {
        println!("{} = {}", kv.key_str()?, kv.value_str()?);
    }
    Ok(response.header().map_or(0, |header| header.revision()) + 1)
}

/// Prints all changes starting at revision `next`, which is 0 if the keys must be read first.
async fn watch(client: &mut Client, next: &mut i64) -> Result<(), Error> {
    if *next == 0 {
        *next = load(client).await?;
    }
    let options = WatchOptions::new().with_prefix().with_start_revision(*next);
    let mut stream = client.watch(PREFIX, Some(options)).await?;
    while let Some(response) = stream.message().await? {
        if response.compact_revision() != 0 {
            *next = 0;
        }
        if response.canceled() {
            eprintln!("the watch was canceled: {}", response.cancel_reason());
            // The token may have expired, and watches do not refresh it automatically.
            return client.refresh_token().await;
        }
        for event in response.events() {
            if let Some(kv) = event.kv() {
                println!("{:?} {} {}", event.event_type(), kv.key_str()?, kv.value_str()?);
                *next = kv.mod_revision() + 1;
            }
        }
    }
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let mut client = connect().await?;
    client.put("/app/color", "red", None).await?;
    let swap = Txn::new()
        .when([Compare::value("/app/color", CompareOp::Equal, "red")])
        .and_then([TxnOp::put("/app/color", "green", None)]);
    let swap = client.txn(swap).await?;
    println!("changed from red to green: {}", swap.succeeded());

    let mut next = 0;
    loop {
        if let Err(error) = watch(&mut client, &mut next).await {
            eprintln!("{error}");
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
