//! A cluster of three backs up to MinIO while both fail. Restores to random moments must equal the recorded states.
//!
//! History is compacted often, so a restore succeeds only if the uploaded log has no gap.

mod load;
pub(crate) mod minio;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use rustix::process::Signal;
use tokio::runtime::Runtime;

use crate::member::{self, Member, Ports};
use crate::{grpc, http, rust_checks, tools, workspace};
use load::State;
use minio::Minio;

const URL: &str = "s3://backups/cluster";
const TIMEOUT: Duration = Duration::from_secs(90);
/// Writes between two faults.
const WRITES: usize = 60;

pub(crate) fn suite(server: &Path) -> Result<String> {
    run(server, 10, fastrand::u64(..))
}

pub(crate) fn run(server: &Path, restores: usize, seed: u64) -> Result<String> {
    println!("seed {seed}");
    let dir = workspace::empty_dir("backup")?;
    std::fs::write(dir.join("key"), seed.to_string().repeat(32))?;
    let mut test = Test {
        server,
        ctl: rust_checks::build_clients()?.join("quoratectl"),
        minio: Minio::start(&dir)?,
        members: Member::start_cluster(server, &dir, &member::three(), &[])?,
        runtime: grpc::runtime()?,
        rng: Rng::with_seed(seed),
        recorded: Vec::new(),
        dir,
    };
    test.enable_backups()?;
    test.inject_faults()?;
    test.await_output("backup verify", "all objects are intact")?;
    test.write()?;
    // The leader uploads the last writes while it stops.
    let leader = test.leader()?;
    test.members[leader].stop()?;
    test.members.clear();
    for _ in 0..restores {
        test.restore_random_moment()?;
    }
    test.restore_cluster()?;
    test.damage_directory()?;
    let (states, dir) = (test.recorded.len(), test.dir.clone());
    drop(test);
    std::fs::remove_dir_all(dir)?;
    Ok(format!(
        "{restores} restores to random moments of {states}, and a cluster of three, equal the recorded states"
    ))
}

struct Test<'a> {
    server: &'a Path,
    ctl: PathBuf,
    dir: PathBuf,
    minio: Minio,
    members: Vec<Member>,
    runtime: Runtime,
    rng: Rng,
    recorded: Vec<(State, SystemTime)>,
}

impl Test<'_> {
    /// First with wrong credentials.
    fn enable_backups(&mut self) -> Result<()> {
        self.await_output("backup status", "writes no backups")?;
        // A full copy has several parts.
        self.runtime.block_on(async {
            let mut client = grpc::kv(self.members[0].client_port)?;
            for number in 1..=5 {
                client
                    .put(grpc::put(number.to_string(), vec![number; 1 << 20]))
                    .await?;
            }
            anyhow::Ok(())
        })?;
        self.restart_all(&[("AWS_SECRET_ACCESS_KEY", "wrong")])?;
        self.await_output("backup status", "SignatureDoesNotMatch")?;
        self.restart_all(&[])?;
        self.await_output("backup status", "verified by a trial restore")
    }

    fn inject_faults(&mut self) -> Result<()> {
        println!("the leader is killed");
        self.write()?;
        self.kill_leader()?;
        self.write()?;
        self.await_backup()?;
        println!("the store hangs, and the leader is killed during its upload");
        self.minio.0.signal(Signal::STOP)?;
        (0..4).try_for_each(|_| self.write())?;
        self.kill_leader()?;
        self.minio.0.signal(Signal::CONT)?;
        self.write()?;
        println!("the store is killed, then all members");
        self.minio.0.kill()?;
        self.write()?;
        self.await_output("doctor", "cannot write the backup")?;
        self.restart_all(&[])?;
        self.minio.0.restart()?;
        self.write()?;
        self.await_backup()
    }

    fn write(&mut self) -> Result<()> {
        let wanted = self.recorded.len() + WRITES;
        tools::wait_for("writes", TIMEOUT, || {
            let port = self.members[self.rng.usize(..self.members.len())].client_port;
            // A write can fail after a change of leader.
            self.recorded
                .extend(self.runtime.block_on(load::step(port, &mut self.rng)));
            Ok((self.recorded.len() == wanted).then_some(()))
        })
    }

    fn last_state(&self) -> &State {
        &self.recorded[self.recorded.len() - 1].0
    }

    fn await_backup(&self) -> Result<()> {
        let revision = self.last_state().revision;
        self.await_output(
            "backup status",
            &format!("complete up to revision {revision},"),
        )
    }

    /// Repeats a command of quoratectl until it prints `wanted`.
    fn await_output(&self, words: &str, wanted: &str) -> Result<()> {
        let mut command = Command::new(&self.ctl);
        command.args(["--endpoints", &member::url(self.members[0].client_port)]);
        command.args(words.split(' '));
        let mut text = String::new();
        let found = tools::wait_for(&format!("{wanted:?} from {words}"), TIMEOUT, || {
            let output = command.output()?;
            text = String::from_utf8([output.stdout, output.stderr].concat())?;
            Ok(text.contains(wanted).then_some(()))
        });
        println!("{text}");
        found
    }

    fn leader(&self) -> Result<usize> {
        tools::wait_for("leader", TIMEOUT, || {
            Ok(self.members.iter().position(Member::leads))
        })
    }

    fn kill_leader(&mut self) -> Result<()> {
        let leader = self.leader()?;
        self.members[leader].kill()?;
        self.leader()?;
        self.members[leader].restart()?;
        self.members.iter_mut().try_for_each(Member::await_ready)
    }

    /// Kills all members, and starts them with backups.
    fn restart_all(&mut self, overrides: &[(&str, &str)]) -> Result<()> {
        self.members.iter_mut().try_for_each(Member::kill)?;
        for member in &mut self.members {
            let command = member.command.envs(self.minio.variables());
            command.envs([("ETCD_BACKUP_TO", URL), ("ETCD_BACKUP_INTERVAL", "3s")]);
            command.env("ETCD_BACKUP_KEY_FILE", self.dir.join("key"));
            command.envs(overrides.iter().copied());
            member.restart()?;
        }
        self.members.iter_mut().try_for_each(Member::await_ready)
    }

    /// Restores each member of a new cluster, and starts them.
    fn restore(&self, members: &[(&str, Ports)], at: &str) -> Result<Vec<Member>> {
        let dir = workspace::empty_dir("backup/restored")?;
        for (name, (_, peer)) in members {
            let mut command = Command::new(self.server);
            command.args(["restore", "--from", URL, "--at", at, "--name", name]);
            command.args(["--initial-cluster", &member::initial_cluster(members)]);
            command.args(["--initial-advertise-peer-urls", &member::url(*peer)]);
            command.arg("--backup-key-file").arg(self.dir.join("key"));
            command
                .arg("--data-dir")
                .arg(member::data_dir(&dir.join(name)));
            tools::run(command.envs(self.minio.variables()))?;
        }
        Member::start_cluster(self.server, &dir, members, &[])
    }

    fn compare(&self, member: &Member, recorded: &State) -> Result<()> {
        let restored = self.runtime.block_on(State::read(member.client_port))?;
        ensure!(
            restored == *recorded,
            "restored {restored:?}\nrecorded {recorded:?}"
        );
        Ok(())
    }

    /// Restores a state by its revision, and sometimes also by its time.
    fn restore_random_moment(&mut self) -> Result<()> {
        let (state, time) = &self.recorded[self.rng.usize(..self.recorded.len())];
        let time = self
            .rng
            .bool()
            .then(|| humantime::format_rfc3339_millis(*time).to_string());
        for at in [state.revision.to_string()].into_iter().chain(time) {
            let members = self.restore(&member::three()[..1], &at)?;
            self.compare(&members[0], state).context(at)?;
        }
        Ok(())
    }

    /// The restored cluster accepts writes, but may not continue the backup of the old one (BACKUP-4).
    fn restore_cluster(&mut self) -> Result<()> {
        self.members = self.restore(&member::three(), "latest")?;
        for member in &self.members {
            self.compare(member, self.last_state())?;
        }
        self.restart_all(&[])?;
        self.await_output("backup status", "the backups of another cluster")?;
        let leader = self.members[self.leader()?].client_port;
        ensure!(
            http::metric(leader, "quorate_backup_failing")? == 1.0,
            "no metric shows the refusal"
        );
        self.restart_all(&[("ETCD_BACKUP_TO", "s3://backups/restored")])?;
        self.write()?;
        self.await_backup()
    }

    /// The leader replaces what is deleted or corrupt. After it has lost writes, it leaves the backup alone.
    fn damage_directory(&mut self) -> Result<()> {
        let (dir, backup) = (self.dir.join("single"), self.dir.join("directory"));
        let flag = format!("--backup-to={}", backup.display());
        self.members = vec![Member::start(self.server, &dir, &[&flag])?];
        let complete = |test: &mut Self| test.write().and_then(|()| test.await_backup());
        complete(self)?;
        let (data, old) = (member::data_dir(&dir), dir.join("old"));
        self.members[0].kill()?;
        tools::run(Command::new("cp").arg("-a").args([&data, &old]))?;
        self.members[0].restart()?;
        self.await_backup()?;
        let await_copies = |count| {
            let look = || Ok((workspace::walk(&backup.join("full"))?.len() >= count).then_some(()));
            tools::wait_for("new full copy", TIMEOUT, look)
        };
        std::fs::write(&workspace::walk(&backup.join("parts"))?[0], "half")?;
        self.await_output("backup verify", "is corrupt")?;
        await_copies(2)?;
        std::fs::remove_dir_all(backup.join("parts"))?;
        await_copies(3)?;
        complete(self)?;
        self.members[0].kill()?;
        std::fs::remove_dir_all(&data)?;
        std::fs::rename(old, data)?;
        self.members[0].restart()?;
        self.await_output("backup verify", "a loss of writes")
    }
}
