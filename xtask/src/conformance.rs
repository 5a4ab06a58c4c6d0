//! Replays recorded responses of real etcd servers (`testdata/conformance`).

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::workspace;

pub(crate) fn v2(server: &Path) -> Result<String> {
    let flags = "--enable-v2 --logger=zap --log-level=error --log-outputs=/dev/null --data-dir {dir} \
                 --listen-client-urls {client} --advertise-client-urls {client} \
                 --listen-peer-urls {peer} --initial-advertise-peer-urls {peer} \
                 --initial-cluster default={peer}";
    let command = format!("{} {flags}", server.display());
    // The second recording is from `testdata/clients/v2_diff.py`.
    replay("v2", &["v2.json", "v2.extra.json"], &["--cmd", &command])
}

pub(crate) fn v3(server: &Path) -> Result<String> {
    let server = server.display().to_string();
    // The second recording is from etcd 3.4.23, with errors as in 3.7.
    replay("v3", &["v3.json", "v3.locks.json"], &["--etcd", &server])
}

/// Replays recordings with the script `NAME.py`.
fn replay(name: &str, files: &[&str], arguments: &[&str]) -> Result<String> {
    let dir = workspace::root().join("testdata/conformance");
    let (mut text, mut totals) = (String::new(), Vec::new());
    for file in files {
        let output = Command::new("python3")
            .arg("-u")
            .arg(dir.join(format!("{name}.py")))
            .arg("--in")
            .arg(dir.join(file))
            .args(arguments)
            .output()?;
        let replayed = String::from_utf8_lossy(&output.stdout);
        println!("{replayed}{}", String::from_utf8_lossy(&output.stderr));
        let total = replayed.lines().find(|line| line.starts_with("total: "));
        let total = total.with_context(|| format!("{name}.py did not come to its end"))?;
        totals.push(total.to_owned());
        text += &replayed;
    }
    let deviations = fs::read_to_string(dir.join(format!("{name}.deviations.txt")))?;
    judge(&differences(&text), &deviations, &totals.join("; "))
}

/// The indented lines, each with the name of its step if the preceding line has one.
fn differences(output: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut step = None;
    for line in output.lines() {
        if let Some(failed) = line.strip_prefix("FAIL ") {
            step = failed.split(' ').next();
        } else if let Some(difference) = line.strip_prefix("    ") {
            let step = step.map(|step| format!("{step} ")).unwrap_or_default();
            found.insert(format!("{step}{}", difference.trim()));
        }
    }
    found
}

/// Passes if the differences are exactly the listed deviations.
fn judge(found: &BTreeSet<String>, deviations: &str, total: &str) -> Result<String> {
    let mut listed: Vec<_> = deviations.lines().collect();
    listed.retain(|line| !line.is_empty() && !line.starts_with('#'));
    let is_listed = |line: &&String| listed.iter().any(|known| line.starts_with(known));
    let is_found = |known: &&&str| found.iter().any(|line| line.starts_with(**known));
    let unlisted = found.iter().filter(|line| !is_listed(line)).count();
    let stale: Vec<_> = listed.iter().filter(|known| !is_found(known)).collect();
    for line in &stale {
        println!("listed as a deviation, but not so: {line}");
    }
    ensure!(
        unlisted == 0 && stale.is_empty(),
        "{total}; {unlisted} not listed, {} listed in vain",
        stale.len()
    );
    Ok(format!(
        "{total}; those of docs/compat.md: {}",
        listed.len()
    ))
}

#[cfg(test)]
mod tests {
    use super::{differences, judge};

    const OUTPUT: &str =
        "root  2 probes 1 DIFFERENCES\n    root step 2 (GET /x): status want 200 got 400\n";

    #[test]
    fn a_difference_must_be_listed() {
        let found = differences(OUTPUT);
        assert!(judge(&found, "# none\n", "total").is_err());
        assert!(judge(&found, "root step 2 (GET /x): status\n", "total").is_ok());
    }

    #[test]
    fn a_deviation_that_is_gone_must_leave_the_list() {
        let found = differences("root  2 probes ok\n");
        assert!(judge(&found, "root step 2\n", "total").is_err());
    }

    #[test]
    fn a_difference_is_of_the_step_named_before_it() {
        let found = differences("FAIL txn#7 /v3/kv/txn note\n    .status: expected 1, got 2\n");
        assert!(found.contains("txn#7 .status: expected 1, got 2"));
    }
}
