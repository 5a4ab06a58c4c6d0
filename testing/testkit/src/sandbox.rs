//! The system call filter of the packaged systemd units, without systemd as process 1.
//!
//! systemd answers a forbidden call with EPERM, which a server may swallow. This filter kills the
//! server with SIGSYS instead, and [`crate::Process`] then fails the test.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context as _, Result, ensure};
use quorate_programs::needs::{SYSTEMD, needs};
use quorate_programs::{SANDBOX_VARIABLE, output, workspace};

use crate::process::temporary_root;

const UNITS: &str = "packaging/root/usr/lib/systemd/system";

/// The members of each of systemd's sets, such as `@sync`. A member may be another set.
type CallSets = BTreeMap<String, Vec<String>>;

/// Returns the system calls that all units allow.
///
/// # Errors
/// If a unit or systemd's sets cannot be read.
pub fn allowed_calls() -> Result<BTreeSet<String>> {
    needs([SYSTEMD]);
    let listing = output(Command::new("systemd-analyze").args(["--no-pager", "syscall-filter"]))?;
    let sets = parse_sets(&listing);
    let mut common: Option<BTreeSet<String>> = None;
    for unit in workspace::files(&workspace::root().join(UNITS), "service")? {
        let allowed = allowed_by(&fs::read_to_string(&unit)?, &sets)?;
        common = Some(common.map_or_else(|| allowed.clone(), |common| &common & &allowed));
    }
    common.context("there is no unit")
}

/// Returns the command that runs a program under the filter, for [`crate::Member::wrapper`].
///
/// # Panics
/// If systemd or a C compiler is missing.
pub fn wrapper() -> &'static [String] {
    static WRAPPER: LazyLock<Vec<String>> = LazyLock::new(|| build().expect("the units' filter"));
    &WRAPPER
}

/// Whether all members of this test program run under the filter.
pub(crate) fn is_requested() -> bool {
    std::env::var_os(SANDBOX_VARIABLE).is_some()
}

fn build() -> Result<Vec<String>> {
    let calls: Vec<_> = allowed_calls()?.into_iter().collect();
    let program = temporary_root().join("sandbox");
    let source = program.with_extension("c");
    fs::write(&source, include_str!("sandbox.c"))?;
    output(Command::new("cc").arg("-o").args([&program, &source]).arg("-l:libseccomp.so.2"))?;
    Ok(vec![program.display().to_string(), calls.join(",")])
}

/// Parses the output of `systemd-analyze syscall-filter`.
fn parse_sets(listing: &str) -> CallSets {
    let mut sets = CallSets::new();
    let mut name = "";
    for line in listing.lines() {
        if line.starts_with('@') {
            name = line.trim();
        } else if line.starts_with(' ') && !line.trim().starts_with('#') {
            sets.entry(name.to_owned()).or_default().push(line.trim().to_owned());
        }
    }
    sets
}

/// Applies a unit's `SystemCallFilter` lines in order, as systemd.exec(5) describes.
fn allowed_by(unit: &str, sets: &CallSets) -> Result<BTreeSet<String>> {
    let lines = unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter="));
    let rules: Vec<_> = lines.collect();
    ensure!(rules.first().is_some_and(|rule| !rule.starts_with('~')), "there is no allow list");
    let mut allowed = expand("@default", sets)?;
    for rule in rules {
        for name in rule.trim_start_matches('~').split_whitespace() {
            let calls = expand(name, sets)?;
            allowed = if rule.starts_with('~') { &allowed - &calls } else { &allowed | &calls };
        }
    }
    Ok(allowed)
}

fn expand(name: &str, sets: &CallSets) -> Result<BTreeSet<String>> {
    if !name.starts_with('@') {
        return Ok(BTreeSet::from([name.to_owned()]));
    }
    let mut calls = BTreeSet::new();
    for member in sets.get(name).with_context(|| format!("systemd has no set {name}"))? {
        calls.append(&mut expand(member, sets)?);
    }
    Ok(calls)
}
