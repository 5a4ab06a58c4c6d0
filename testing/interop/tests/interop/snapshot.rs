//! Transfers snapshots between Quorate and Debian's etcd 3.4.23, and checks them with etcd's tools.
//!
//! A restored server must have the same keys, history, leases and HashKV as the original. The data
//! goes from Quorate to etcd and back, with new writes each time.

pub(crate) mod client;
mod killed;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use quorate_programs::needs::{ETCD, needs};
use quorate_programs::output;
use quorate_testkit::{Member, grpc, scratch, server};
use tempfile::TempDir;

use client::{Client, State};

#[test]
fn snapshots_move_from_quorate_to_etcd_and_back() -> Result<()> {
    let servers = RoundTrip::new()?;
    let snapshot = servers.to_etcd()?;
    servers.back_and_away(&snapshot)?;
    servers.damaged(&snapshot)
}

#[test]
fn a_snapshot_under_load_has_all_earlier_writes() -> Result<()> {
    RoundTrip::new()?.under_load()
}

#[test]
fn the_directory_of_a_killed_etcd_is_imported() -> Result<()> {
    RoundTrip::new()?.killed()
}

#[test]
fn the_v2_keys_of_a_killed_etcd_are_imported() -> Result<()> {
    RoundTrip::new()?.killed_with_v2()
}

struct RoundTrip {
    quorate: PathBuf,
    etcd: PathBuf,
    /// Has the snapshots and the data directories.
    dir: TempDir,
    runtime: tokio::runtime::Runtime,
}

impl RoundTrip {
    fn new() -> Result<Self> {
        let [etcd] = needs([ETCD]);
        Ok(Self { quorate: server(), etcd, dir: scratch(), runtime: grpc::runtime()? })
    }

    /// Restores Quorate's snapshot in etcd, writes more, and returns that etcd's snapshot.
    fn to_etcd(&self) -> Result<PathBuf> {
        let quorate = self.start(&self.quorate, "quorate");
        let file = self.dir.path().join("quorate.db");
        let expected = self.work(&quorate, 1, 1_500)?;
        save(&quorate, &file)?;
        self.statuses_agree(&file)?;
        drop(quorate);

        self.restore_with_etcdctl(&file, "etcd")?;
        let mut etcd = self.start(&self.etcd, "etcd");
        self.check_state(&etcd, &expected, "an etcd restored from Quorate's snapshot")?;

        let expected = self.work(&etcd, 2, 1_000)?;
        let file = self.dir.path().join("etcd.db");
        save(&etcd, &file)?;
        self.statuses_agree(&file)?;
        etcd.stop();
        let database = self.data("etcd").join("member/snap/db");
        self.util(
            &[
                "import",
                "--without-wal",
                "--with-leased-keys",
                "--confirm-retention",
                path(&database)?,
            ],
            "bare",
        )?;
        let bare = self.start(&self.quorate, "bare");
        self.check_state(&bare, &expected, "Quorate on an etcd's member/snap/db")?;
        Ok(file)
    }

    /// Restores etcd's snapshot in Quorate, and Quorate's export in etcd.
    fn back_and_away(&self, file: &Path) -> Result<()> {
        self.util(&["snapshot", "restore", path(file)?], "back")?;
        let mut back = self.start(&self.quorate, "back");
        let bare = self.with(&back, async |client| client.read_state().await)?;
        let expected = self.work(&back, 3, 700)?;
        let has_advanced = expected.revision() > bare.revision();
        ensure!(has_advanced, "it does not continue from etcd's revision");
        back.stop();
        let file = self.dir.path().join("export.db");
        let mut export = Command::new(&self.quorate);
        export.args(["util", "export"]).arg(self.data("back"));
        output(export.arg(&file))?;
        self.statuses_agree(&file)?;
        self.restore_with_etcdctl(&file, "away")?;
        let away = self.start(&self.etcd, "away");
        self.check_state(&away, &expected, "an etcd restored from Quorate's export")
    }

    /// A snapshot taken during writes and compactions must contain all earlier acknowledged writes.
    fn under_load(&self) -> Result<()> {
        let quorate = self.start(&self.quorate, "load");
        let file = self.dir.path().join("load.db");
        self.work(&quorate, 4, 500)?;
        let port = quorate.client.number;
        let load = self.runtime.spawn(Client::load(port));
        let saved = save(&quorate, &file);
        load.abort();
        saved?;
        let last = status_revision(&self.quorate, &file)?;
        let mut expected = self.with(&quorate, async |client| client.keys_at(last).await)?;
        drop(quorate);
        self.restore_with_etcdctl(&file, "loaded")?;
        let etcd = self.start(&self.etcd, "loaded");
        let mut found = self.with(&etcd, async |client| client.keys_at(0).await)?;
        expected.sort_by(|a, b| a.key.cmp(&b.key));
        found.sort_by(|a, b| a.key.cmp(&b.key));
        let is_same = !expected.is_empty() && expected == found;
        ensure!(is_same, "a snapshot under load differs at {last}");
        Ok(())
    }

    /// A corrupt file must be rejected, without leaving a directory.
    fn damaged(&self, file: &Path) -> Result<()> {
        let mut bytes = std::fs::read(file)?;
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        let bad = self.dir.path().join("bad.db");
        std::fs::write(&bad, bytes)?;
        let refused = self.util(&["snapshot", "restore", path(&bad)?], "bad");
        ensure!(refused.is_err(), "a corrupt file was restored");
        let is_made = self.data("bad").exists();
        ensure!(!is_made, "a refused file left a directory");
        Ok(())
    }

    /// Starts a server in the directory `name`.
    fn start(&self, server: &Path, name: &str) -> Member {
        self.start_with(server, name, &[])
    }

    fn start_with(&self, server: &Path, name: &str, flags: &[&str]) -> Member {
        let [mut member] = Member::named(server, ["default"]);
        member.start(&[flags, &[&format!("--data-dir={}", self.data(name).display())]].concat());
        member.wait_ready();
        member
    }

    fn data(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Runs `quorate util ... --data-dir` for the directory `name`.
    fn util(&self, args: &[&str], name: &str) -> Result<()> {
        let mut command = Command::new(&self.quorate);
        command.arg("util").args(args).arg("--data-dir");
        print!("{}", output(command.arg(self.data(name)))?);
        Ok(())
    }

    /// Restores a snapshot with etcdctl in the directory `name`.
    fn restore_with_etcdctl(&self, file: &Path, name: &str) -> Result<()> {
        let mut restore = etcdctl();
        restore.args(["snapshot", "restore"]).arg(file);
        output(restore.arg("--data-dir").arg(self.data(name))).map(drop)
    }

    /// Runs requests to a server.
    fn with<T>(
        &self,
        member: &Member,
        query: impl AsyncFnOnce(&mut Client) -> Result<T>,
    ) -> Result<T> {
        let requests = async { query(&mut Client::new(member.client.number)?).await };
        self.runtime.block_on(requests)
    }

    /// Writes to a server, and returns its state.
    fn work(&self, member: &Member, seed: u64, writes: usize) -> Result<State> {
        self.with(member, async |client| {
            client.write(seed, writes).await?;
            client.read_state().await
        })
    }

    fn check_state(&self, member: &Member, expected: &State, what: &str) -> Result<()> {
        let revisions = expected.revisions();
        let found = self.with(member, async |client| client.read_state_at(revisions).await)?;
        expected.compare(&found).with_context(|| what.to_owned())?;
        println!("{what}: alike, revision {}", found.revision());
        Ok(())
    }

    /// The snapshot status of both tools must be identical.
    fn statuses_agree(&self, file: &Path) -> Result<()> {
        for form in ["simple", "json", "table"] {
            let mut theirs = etcdctl();
            theirs.args(["snapshot", "status", "-w", form]).arg(file);
            let mut ours = Command::new(&self.quorate);
            ours.args(["util", "snapshot", "status", "-w", form]).arg(file);
            let (theirs, ours) = (output(&mut theirs)?, output(&mut ours)?);
            ensure!(theirs == ours, "status of {file:?}: {ours} is not {theirs}");
        }
        Ok(())
    }
}

fn etcdctl() -> Command {
    let mut command = Command::new("etcdctl");
    command.env("ETCDCTL_API", "3");
    command
}

fn save(member: &Member, file: &Path) -> Result<()> {
    let mut save = etcdctl();
    save.arg(format!("--endpoints=127.0.0.1:{}", member.client.number));
    save.args(["--command-timeout=60s", "snapshot", "save"]);
    output(save.arg(file)).map(drop)
}

fn status_revision(quorate: &Path, file: &Path) -> Result<i64> {
    let mut command = Command::new(quorate);
    command.args(["util", "snapshot", "status", "-w", "json"]);
    let status: serde_json::Value = serde_json::from_str(&output(command.arg(file))?)?;
    status["revision"].as_i64().context("a revision")
}

fn path(path: &Path) -> Result<&str> {
    path.to_str().context("a path in UTF-8")
}
