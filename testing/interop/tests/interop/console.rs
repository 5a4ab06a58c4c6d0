//! Uses the console in headless Chromium, on a cluster of three with many keys.

mod pages;

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Result, ensure};
use quorate_proto::etcdserverpb::request_op::Request as Op;
use tokio::task::JoinSet;

use quorate_programs::needs::{CHROMIUM, PLAYWRIGHT, needs};
use quorate_programs::workspace::{empty_dir, root};
use quorate_testkit::{Member, Port, grpc, server, three};

use crate::run_script;

/// Keys in directories of [`TXN_PUTS`] × 10.
const KEYS: u32 = 1_000_000;
const TXN_PUTS: u32 = 100;
const WRITERS: u32 = 16;

#[test]
fn an_operator_uses_every_page_on_a_cluster_with_a_million_keys() -> Result<()> {
    let [chromium, python] = needs([CHROMIUM, PLAYWRIGHT]);
    let screenshots = empty_dir("console")?;
    let members = three(&server(), &["--console=write", "--max-txn-ops=128"]);
    grpc::runtime()?.block_on(fill(members[0].client.number))?;
    let mut test = Command::new(python.join("python"));
    test.arg(root().join("testdata/clients/console/browser.py"));
    test.arg(chromium).arg(screenshots).arg(KEYS.to_string());
    for member in &members {
        test.arg(member.url()).arg(member.pid().to_string());
    }
    run_script(&mut test);
    let log = members[0].log();
    let is_logged = log.contains("success.request_put.key=/edit/me");
    ensure!(is_logged, "the log does not say who changed a key");
    ensure!(!log.contains("not in the log"), "the log contains a value");
    Ok(())
}

#[test]
fn an_operator_finds_compacted_deletions_in_the_backup() -> Result<()> {
    run_with_backup("backup", "--console=read")
}

#[test]
fn an_operator_undoes_imports_and_searches() -> Result<()> {
    run_with_backup("editing", "--console=write")
}

#[test]
fn an_operator_finds_clients_releases_locks_and_signs_out() -> Result<()> {
    run_pages("locks", &three(&server(), &["--console=write", "--bcrypt-cost=4"]))
}

#[test]
fn no_page_misleads_in_any_state_of_the_cluster_or_the_login() -> Result<()> {
    let mut members = three(&server(), &["--console=write", "--bcrypt-cost=4"]);
    members[2].stop();
    members[2].flags = vec!["--console=read".to_owned(), "--bcrypt-cost=4".to_owned()];
    members[2].restart();
    members[2].wait_ready();
    run_pages("states", &members)
}

#[test]
fn an_operator_finds_and_reverts_changes_with_a_login() -> Result<()> {
    run_pages("reverting", &three(&server(), &["--console=write", "--bcrypt-cost=4"]))
}

/// With `UPDATE=1`, this rewrites the pictures in `docs/guide`.
#[test]
fn the_pages_reach_the_states_that_the_guide_pictures() -> Result<()> {
    run_pages("pictures", &three(&server(), &["--console=write"]))
}

#[test]
fn an_edit_changes_only_what_it_names() -> Result<()> {
    let flags = ["--console=write", "--bcrypt-cost=4", "--enable-v2"];
    run_pages("exact_changes", &three(&server(), &flags))
}

#[test]
fn the_backup_page_reports_an_object_store_that_refuses_or_hangs() -> Result<()> {
    let store = Port::reserve();
    let [mut member] = Member::group();
    member.variables.extend([
        ("AWS_ENDPOINT", store.url()),
        ("AWS_ALLOW_HTTP", "true".into()),
        ("AWS_ACCESS_KEY_ID", "id".into()),
        ("AWS_SECRET_ACCESS_KEY", "key".into()),
    ]);
    member.start(&["--backup-to=s3://bucket/path"]);
    let members = [member];
    run_script(pages_command("object_store", &members)?.env("AWS_ENDPOINT", store.url()));
    Ok(())
}

/// Runs a script of browser tests against one member with a continuous backup.
fn run_with_backup(script: &str, console_flag: &str) -> Result<()> {
    let [mut member] = Member::group();
    let backup = member.path("backup");
    let backup_flag = format!("--backup-to={}", backup.display());
    member.start(&[&backup_flag, "--bcrypt-cost=4", "--enable-v2", console_flag]);
    member.wait_ready();
    run_pages(script, &[member])
}

/// Runs a script of browser tests against members without keys.
fn run_pages(script: &str, members: &[Member]) -> Result<()> {
    run_script(&mut pages_command(script, members)?);
    Ok(())
}

fn pages_command(script: &str, members: &[Member]) -> Result<Command> {
    let [chromium, python] = needs([CHROMIUM, PLAYWRIGHT]);
    let mut test = Command::new(python.join("python"));
    test.arg("-B").arg(root().join(format!("testdata/clients/console/{script}.py")));
    test.arg(chromium).arg(empty_dir(&format!("console-{script}"))?).arg("0");
    for member in members {
        test.arg(member.url()).arg(member.pid().to_string());
    }
    Ok(test)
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
