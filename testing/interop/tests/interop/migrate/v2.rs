//! Moves an etcd cluster that has only v2 keys, under load and kills. Afterwards, both must list
//! the same nodes and indexes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{ETCD, LIMIT, QUORATE, Run, ports};
use quorate_testkit::{http, try_wait_for};

const FLAGS: [&str; 2] = ["--with-v2", "--v2-hidden=/_h"];

pub(super) fn run(mut run: Run) -> Result<()> {
    let (old, mut chance) = (ports(&run.clusters[ETCD]), run.chance.fork());
    let is_done = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let results = std::iter::repeat_with(|| write(&old, &mut chance));
            let results = results.take_while(|_| !is_done.load(Ordering::Relaxed));
            results.filter(|is_acknowledged| *is_acknowledged).count()
        });
        let migrated = migrate(&mut run);
        is_done.store(true, Ordering::Relaxed);
        migrated.map(|()| writer.join().expect("the writer does not panic"))
    })?;
    for path in ["", "_h"] {
        let [expected, found] = [ETCD, QUORATE].map(|cluster| list(&run, cluster, path));
        let (expected, found) = (expected?.1, found?.1);
        ensure!(found == expected, "v2 keys differ:\n{found}\nare not\n{expected}");
    }
    run.query(ETCD, async |port| put(port, 401))?;
    let accepted = run.query(QUORATE, async |port| put(port, 201))?;
    ensure!(accepted > list(&run, ETCD, "")?.0, "the index went back");
    println!("{acknowledged} acknowledged writes");
    Ok(())
}

fn migrate(run: &mut Run) -> Result<()> {
    let mut migration = run.start_with_kills(&FLAGS)?;
    for _ in 0..3 {
        let target = list(run, ETCD, "")?.0 + 20;
        try_wait_for("progress of the copy", LIMIT, || {
            ensure!(migration.is_running(), "the migration ended");
            Ok((run.revision(QUORATE)? >= target).then_some(()))
        })?;
    }
    drop(migration);
    run.cut_over(&[FLAGS[0], FLAGS[1], "--cut-over"])
}

/// Sends a random write. The few names are keys and directories in turn. Returns whether it was
/// acknowledged.
fn write(ports: &[u16], chance: &mut fastrand::Rng) -> bool {
    std::thread::sleep(Duration::from_millis(3));
    let mut path = format!("/v2/keys/{}", ["a", "b", "c", "_h"][chance.usize(..4)]);
    for _ in 0..chance.u32(1..6).min(2) {
        path += ["/a", "/b", "/c"][chance.usize(..3)];
    }
    let ttl = ["", "&ttl=5000"][chance.usize(..2)];
    let value = format!("value={}{ttl}", "v".repeat(chance.usize(..50)));
    let (method, query, form) = match chance.u32(..10) {
        0 => ("DELETE", "?recursive=true", String::new()),
        1 => ("PUT", "?dir=true", ttl.to_owned()),
        2 => ("PUT", "?dir=true&prevExist=true", ttl.to_owned()),
        3 => ("PUT", "?refresh=true&prevExist=true", "ttl=6000".to_owned()),
        4 => ("POST", "", value),
        5 | 6 => ("PUT", "?prevExist=true", value),
        _ => ("PUT", "", value),
    };
    let response = http::form(ports[chance.usize(..3)], method, &(path + query), &form);
    response.is_ok_and(|response| response.status < 300)
}

/// Returns the index after a put with this status.
fn put(port: u16, status: u16) -> Result<i64> {
    let response = http::form(port, "POST", "/v2/keys/later", "value=1")?;
    ensure!(response.status == status, "{response:?}");
    Ok(response.index)
}

/// The index, and the nodes at and below a path, without times.
fn list(run: &Run, cluster: usize, path: &str) -> Result<(i64, Value)> {
    run.query(cluster, async |port| {
        let response =
            http::get(port, &format!("/v2/keys/{path}?recursive=true&sorted=true&quorum=true"))?;
        ensure!(response.status < 500, "{response:?}");
        let mut node = serde_json::from_str::<Value>(&response.body)?["node"].take();
        remove_times(&mut node);
        Ok((response.index, node))
    })
}

fn remove_times(node: &mut Value) {
    let Some(fields) = node.as_object_mut() else {
        return;
    };
    fields.remove("ttl");
    fields.entry("expiration").and_modify(|time| *time = true.into());
    let nodes = fields.get_mut("nodes").and_then(Value::as_array_mut);
    nodes.into_iter().flatten().for_each(remove_times);
}
