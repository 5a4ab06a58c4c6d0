//! Runs processes of an example against three members on the demo's ports, and checks a rule at
//! every revision of the store.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::process::Command;

use anyhow::{Context, Result};
use quorate_programs::needs::{SYSTEMS, needs};
use quorate_testkit::os::use_own_network;
use quorate_testkit::{
    Member, Port, Process, ProcessGroup, Signal, TIMEOUT, base64, bytes, int, scratch, server,
    start_all, try_wait_for, wait_for,
};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::languages;

const DEMO_PORTS: [u16; 3] = [2379, 22379, 32379];

/// Checks one revision, given the keys before and after it.
pub(super) type Rule = Box<dyn Fn(&Snapshot, &Snapshot) -> Result<()>>;

/// The keys below `/examples/` at one revision, without that prefix.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub revision: i64,
    pub keys: BTreeMap<String, Entry>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Entry {
    pub value: String,
    pub create_revision: i64,
    pub mod_revision: i64,
}

impl Snapshot {
    /// Returns the keys with a prefix, without that prefix.
    pub(super) fn below(&self, prefix: &str) -> BTreeMap<&str, &Entry> {
        let keys = self.keys.iter();
        keys.filter_map(|(key, entry)| Some((key.strip_prefix(prefix)?, entry))).collect()
    }
}

/// A process of an example.
struct Instance {
    process: Process,
    /// Also has the programs that a script runs.
    group: ProcessGroup,
}

pub(super) struct Harness {
    /// By process ID, which the examples use as their name.
    instances: BTreeMap<String, Instance>,
    pub members: [Member; 3],
    /// One snapshot for each revision so far.
    pub history: Vec<Snapshot>,
    rule: Rule,
    words: Vec<OsString>,
    _dir: TempDir,
}

impl Harness {
    /// Starts the members, and `count` processes of a file below `examples`.
    pub(super) fn start(file: &str, count: usize, rule: Rule) -> Result<Self> {
        let ([python], dir) = (needs([SYSTEMS]), scratch());
        let words = languages::prepare(file, &python, dir.path())?;
        use_own_network();
        let mut members = Member::named(&server(), ["m1", "m2", "m3"]);
        for (member, port) in members.iter_mut().zip(DEMO_PORTS) {
            member.client = Port::fixed(port);
        }
        let (members, history) = (start_all(members, &[]), vec![Snapshot::default()]);
        let mut harness =
            Self { instances: BTreeMap::new(), members, history, rule, words, _dir: dir };
        for _ in 0..count {
            harness.spawn(harness.command());
        }
        Ok(harness)
    }

    pub(super) fn command(&self) -> Command {
        languages::command(&self.words)
    }

    /// Starts another process, and returns its name.
    pub(super) fn spawn(&mut self, mut command: Command) -> String {
        let group = ProcessGroup::default();
        let process = Process::spawn_in(&group, &mut command);
        let name = process.pid().to_string();
        self.instances.insert(name.clone(), Instance { process, group });
        name
    }

    /// Returns the names of the processes that have not been killed.
    pub(super) fn names(&self) -> Vec<String> {
        self.instances.keys().cloned().collect()
    }

    pub(super) fn log(&self, name: &str) -> String {
        self.instances[name].process.log()
    }

    pub(super) fn signal(&self, name: &str, signal: Signal) {
        self.instances[name].group.signal(signal);
    }

    pub(super) fn kill(&mut self, name: &str) {
        self.signal(name, Signal::KILL);
        self.instances.remove(name);
    }

    /// Kills and restarts each member, starting with the leader, so that every process loses the
    /// member that it talks to. Calls `check_progress` while the member is down.
    pub(super) fn kill_each_member(
        &mut self,
        mut check_progress: impl FnMut(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let leader = wait_for("a leader", || self.members.iter().position(Member::is_leader));
        for index in (0..3).map(|offset| (leader + offset) % 3) {
            self.members[index].kill();
            check_progress(self).with_context(|| format!("without member {index}"))?;
            self.members[index].restart();
            self.members[index].wait_ready();
        }
        Ok(())
    }

    /// Makes a call that is safe to repeat, on any member.
    pub(super) fn call(&self, path: &str, request: &Value) -> Value {
        let try_call = |member: &Member| member.try_call(path, request.clone()).ok();
        wait_for(path, || self.members.iter().find_map(try_call))
    }

    /// Returns the newest snapshot that was read.
    pub(super) fn latest(&self) -> &Snapshot {
        self.history.last().expect("the history starts with an empty snapshot")
    }

    /// Reads all new revisions, and checks the rule at each.
    pub(super) fn catch_up(&mut self) -> Result<&Snapshot> {
        let newest =
            int(&self.call("kv/range", &json!({"key": base64("/")}))["header"]["revision"]);
        for revision in self.latest().revision + 1..=newest {
            let (before, after) = (self.latest(), self.read(revision));
            (self.rule)(before, &after).with_context(|| format!("{before:#?}\n{after:#?}"))?;
            self.history.push(after);
        }
        Ok(self.latest())
    }

    fn read(&self, revision: i64) -> Snapshot {
        let (key, range_end) = (base64("/examples/"), base64("/examples0"));
        let request = json!({"key": key, "range_end": range_end, "revision": revision});
        let response = self.call("kv/range", &request);
        let text = |field: &Value| String::from_utf8_lossy(&bytes(field)).into_owned();
        let keys = response["kvs"].as_array().into_iter().flatten().map(|kv| {
            let entry = Entry {
                value: text(&kv["value"]),
                create_revision: int(&kv["create_revision"]),
                mod_revision: int(&kv["mod_revision"]),
            };
            (text(&kv["key"]).replacen("/examples/", "", 1), entry)
        });
        Snapshot { revision, keys: keys.collect() }
    }

    /// Follows the history until `poll` returns a value. Fails as soon as the rule is broken.
    pub(super) fn wait_for<T>(
        &mut self,
        subject: &str,
        mut poll: impl FnMut(&Self) -> Option<T>,
    ) -> Result<T> {
        try_wait_for(subject, TIMEOUT, || {
            self.catch_up()?;
            Ok(poll(self))
        })
    }

    /// Like [`Self::wait_for`], for a condition.
    pub(super) fn wait_until(
        &mut self,
        subject: &str,
        mut condition: impl FnMut(&Self) -> bool,
    ) -> Result<()> {
        self.wait_for(subject, |harness| condition(harness).then_some(()))
    }
}
