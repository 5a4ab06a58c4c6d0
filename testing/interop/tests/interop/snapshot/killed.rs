//! Imports data of a killed etcd whose last writes are only in its write-ahead log.

use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{RoundTrip, path};
use quorate_testkit::http::{self, HttpResponse};

/// Keeps etcd from writing its database, so that every write must come from the log.
const ONLY_LOGGED: [&str; 2] = ["--backend-batch-interval=1h", "--backend-batch-limit=100000"];

impl RoundTrip {
    /// After the import, keys, history, leases and HashKV must be the same as in etcd.
    pub(super) fn killed(&self) -> Result<()> {
        let mut etcd = self.start_with(&self.etcd, "killed", &ONLY_LOGGED);
        let expected = self.work(&etcd, 5, 600)?;
        etcd.kill();
        self.refuses_its_directory("killed")?;
        self.util(&["import", "--confirm-retention", path(&self.data("killed"))?], "revived")?;
        let revived = self.start(&self.quorate, "revived");
        self.check_state(&revived, &expected, "Quorate on the data directory of a killed etcd")
    }

    /// After the import, v2 clients must see the same keys as in etcd. Some writes are in etcd's
    /// last snapshot, others only in its log.
    pub(super) fn killed_with_v2(&self) -> Result<()> {
        let flags = [&ONLY_LOGGED[..], &["--snapshot-count=150"]].concat();
        let mut etcd = self.start_with(&self.etcd, "killed-v2", &flags);
        for number in 0..200 {
            let file = |number| format!("dir{}/key{number}", number % 7);
            let form = match number % 5 {
                0 => format!("value={number}&ttl=5000"),
                _ => format!("value={number}"),
            };
            let (method, key, form) = match number % 10 {
                3 => ("POST", "queue".to_owned(), form),
                4 => ("DELETE", file(number - 2), String::new()),
                5 => ("PUT", format!("empty{number}"), "dir=true&ttl=6000".to_owned()),
                6 => ("PUT", file(number - 5), form + "&prevExist=true"),
                _ => ("PUT", file(number), form),
            };
            let response =
                http::form(etcd.client.number, method, &format!("/v2/keys/{key}"), &form)?;
            ensure!(response.status < 300, "{method} {key}: {response:?}");
        }
        let expected = all_keys(etcd.client.number)?;
        etcd.kill();
        self.util(&["import", path(&self.data("killed-v2"))?], "revived-v2")?;
        let revived = self.start(&self.quorate, "revived-v2");
        let found = all_keys(revived.client.number)?;
        let is_same = found == expected;
        ensure!(is_same, "v2 keys differ:\n{found:#?}\nare not\n{expected:#?}");
        println!("v2 keys of a killed etcd: alike, index {}", found.0);
        Ok(())
    }

    /// Quorate must not start on etcd's files, and must name the command that converts them.
    fn refuses_its_directory(&self, name: &str) -> Result<()> {
        let data: &Path = &self.data(name);
        let output =
            std::process::Command::new(&self.quorate).arg("--data-dir").arg(data).output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        let data = data.display();
        let command = format!("`quorate util import {data} --data-dir={data}.quorate`");
        let names_it = !output.status.success() && stderr.contains(&command);
        ensure!(names_it, "it printed {stderr}");
        Ok(())
    }
}

/// The index and all keys, sorted, without fields that depend on the current time.
fn all_keys(port: u16) -> Result<(i64, Value)> {
    let response = http::get(port, "/v2/keys/?recursive=true&sorted=true")?;
    let HttpResponse { index, body, .. } = response;
    let mut response: Value = serde_json::from_str(&body)?;
    timeless(&mut response["node"]);
    Ok((index, response))
}

/// Removes expirations, whose precision differs.
fn timeless(node: &mut Value) {
    if let Some(fields) = node.as_object_mut() {
        fields.remove("ttl");
        if let Some(Value::String(end)) = fields.get_mut("expiration") {
            end.truncate("2026-12-21T08:00:00".len());
        }
    }
    let nodes = node["nodes"].as_array_mut();
    nodes.into_iter().flatten().for_each(timeless);
}
