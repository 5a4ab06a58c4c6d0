//! Runs the recipes in `examples`, unedited, against three members on the demo's ports.
//!
//! Each test starts three processes, and kills every member in turn, the leader first. Then it
//! kills one process, and freezes another until its lease has expired. The rules are checked
//! against the store's history: no write of a former holder, no lost job, no missed change.

mod exclusion;
mod harness;
mod python;

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};
use quorate_programs::needs::{ETCD, needs};
use quorate_programs::workspace::root;
use quorate_testkit::{base64, bytes, int, run};
use serde_json::json;

use exclusion::{check_election, check_lock};
use harness::Harness;

#[test]
fn go_lock() -> Result<()> {
    check_lock("go/lock.go")
}

#[test]
fn go_election() -> Result<()> {
    check_election("go/election.go")
}

#[test]
fn node_lock() -> Result<()> {
    check_lock("node/lock.mjs")
}

#[test]
fn node_election() -> Result<()> {
    check_election("node/election.mjs")
}

#[test]
fn rust_lock() -> Result<()> {
    check_lock("rust/lock.rs")
}

#[test]
fn rust_election() -> Result<()> {
    check_election("rust/election.rs")
}

#[test]
fn shell_lock() -> Result<()> {
    needs([ETCD]);
    check_lock("shell/lock.sh")
}

#[test]
fn shell_election() -> Result<()> {
    needs([ETCD]);
    check_election("shell/election.sh")
}

#[test]
fn shell_guarded_put_preserves_keys_and_values() -> Result<()> {
    needs([ETCD]);
    let harness = Harness::start("shell/lock.sh", 0, Box::new(|_, _| Ok(())))?;
    let get = |key: &str| harness.call("kv/range", &json!({"key": base64(key)}))["kvs"][0].clone();
    let guard = r#"a "guard" \ key"#;
    harness.call("kv/put", &json!({"key": base64(guard)}));
    let token = int(&get(guard)["create_revision"]).to_string();
    for file in ["lock.sh", "election.sh"] {
        let source = fs::read_to_string(root().join("examples/shell").join(file))?;
        let (functions, _) = source.split_once("trap exit INT").context("the main loop")?;
        let script = format!("{functions}guarded_put \"$@\"");
        for value in [r#"{"a": "b c"}"#, r"C:\dir", "two\nlines\n", "-1", "it's 5 €"] {
            let key = format!("{value} {file}");
            let mut bash = Command::new("bash");
            bash.arg("-c").arg(&script).args([file, key.as_str(), value]);
            let output = run(bash.env("key", guard).env("token", &token)).success();
            assert!(output.contains("SUCCESS"), "{output}");
            assert_eq!(String::from_utf8_lossy(&bytes(&get(&key)["value"])), value);
        }
    }
    Ok(())
}
