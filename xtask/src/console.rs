//! Uses the console in headless Chromium, on a cluster of three with many keys.

use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use tokio::task::JoinSet;

use crate::member::{Member, three, url};
use crate::{grpc, tools, workspace};

/// Keys in directories of [`TXN_PUTS`] × 10.
const KEYS: u32 = 1_000_000;
const TXN_PUTS: u32 = 100;
const WRITERS: u32 = 16;

pub(crate) fn suite(server: &Path) -> Result<String> {
    let chromium = tools::ensure_debian("chromium", "chromium")?;
    let python = tools::venv("console")?;
    let dir = workspace::empty_dir("console")?;
    let flags = ["--console=write", "--max-txn-ops=128"];
    let members = Member::start_cluster(server, &dir, &three(), &flags)?;
    grpc::runtime()?.block_on(fill(members[0].client_port))?;
    let mut test = Command::new(python);
    test.arg(workspace::root().join("testdata/clients/console/browser.py"));
    test.arg(chromium).arg(&dir).arg(KEYS.to_string());
    for member in &members {
        test.arg(url(member.client_port))
            .arg(member.pid().to_string());
    }
    tools::run(&mut test)?;
    let log = members[0].log();
    let is_logged = log.contains("success.request_put.key=/edit/me");
    ensure!(is_logged, "the log does not say who changed a key");
    ensure!(!log.contains("not in the log"), "the log contains a value");
    Ok(String::new())
}

/// Writes `/many/000/000` to `/many/999/999`.
async fn fill(port: u16) -> Result<()> {
    let next = Arc::new(AtomicU32::new(0));
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let next = next.clone();
        writers.spawn(async move {
            let mut client = grpc::kv(port)?;
            loop {
                let first = next.fetch_add(TXN_PUTS, Ordering::Relaxed);
                if first >= KEYS {
                    return anyhow::Ok(());
                }
                let puts = (first..first + TXN_PUTS).map(|number| {
                    let key = format!("/many/{:03}/{:03}", number / 1_000, number % 1_000);
                    Op::RequestPut(grpc::put(key, "value"))
                });
                client.txn(grpc::txn(puts)).await?;
            }
        });
    }
    while let Some(ended) = writers.join_next().await {
        ended??;
    }
    Ok(())
}
