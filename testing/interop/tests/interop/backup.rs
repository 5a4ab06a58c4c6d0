//! A cluster of three backs up to MinIO while both fail. Restores to random moments must equal the
//! recorded states.
//!
//! History is compacted often, so a restore succeeds only if the uploaded log has no gap.

mod versioned;

use std::path::PathBuf;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use quorate_programs::needs::{MINIO, needs};
use quorate_testkit::minio::Minio;
use quorate_testkit::states::{self, State};
use quorate_testkit::{
    Member, Output, Signal, TIMEOUT, grpc, http, program, run, scratch, seed, server, size,
    start_all, three, try_wait_for, wait_for,
};
use tokio::runtime::Runtime;

const URL: &str = "s3://backups/cluster";
/// Writes between two faults.
const WRITES: usize = 60;

#[test]
fn restores_equal_the_recorded_states_although_members_and_minio_fail() -> Result<()> {
    let [minio] = needs([MINIO]);
    let (seed, dir) = (seed(), scratch());
    let mut test = Test {
        key: dir.path().join("key"),
        minio: Minio::start(&minio),
        members: three(&server(), &[]).into(),
        runtime: grpc::runtime()?,
        rng: Rng::with_seed(seed),
        recorded: Vec::new(),
    };
    std::fs::write(&test.key, seed.to_string().repeat(32))?;
    test.enable_backups()?;
    test.inject_faults()?;
    test.await_output("backup verify", "all objects are intact")?;
    test.write()?;
    // The leader uploads the last writes while it stops.
    let leader = test.leader();
    test.members[leader].stop();
    test.members.clear();
    for _ in 0..size(10, 100) {
        test.restore_random_moment()?;
    }
    test.restore_cluster()
}

struct Test {
    /// The file with the key of the backup.
    key: PathBuf,
    minio: Minio,
    members: Vec<Member>,
    runtime: Runtime,
    rng: Rng,
    recorded: Vec<(State, SystemTime)>,
}

impl Test {
    /// First with wrong credentials.
    fn enable_backups(&mut self) -> Result<()> {
        self.await_output("backup status", "continuous backup is off")?;
        // A full copy has several parts.
        self.runtime.block_on(async {
            let mut client = grpc::kv(self.members[0].client.number)?;
            for number in 1..=5 {
                client.put(grpc::put(number.to_string(), vec![number; 1 << 20])).await?;
            }
            anyhow::Ok(())
        })?;
        self.restart_all(&[("AWS_SECRET_ACCESS_KEY", "wrong")]);
        self.await_output("backup status", "SignatureDoesNotMatch")?;
        self.restart_all(&[]);
        self.await_output("backup status", "verified by a trial restore")
    }

    fn inject_faults(&mut self) -> Result<()> {
        println!("the leader is killed");
        self.write()?;
        self.kill_leader();
        self.write()?;
        self.await_backup()?;
        println!("the store hangs, and the leader is killed during its upload");
        self.minio.process.signal(Signal::STOP);
        (0..4).try_for_each(|_| self.write())?;
        self.kill_leader();
        self.minio.process.signal(Signal::CONT);
        self.write()?;
        println!("the store is killed, then all members");
        self.minio.process.kill();
        self.write()?;
        self.await_output("doctor", "is failing on")?;
        self.restart_all(&[]);
        self.minio.restart();
        self.write()?;
        self.await_backup()
    }

    fn write(&mut self) -> Result<()> {
        let count = self.recorded.len() + WRITES;
        try_wait_for("writes", TIMEOUT, || {
            let port = self.members[self.rng.usize(..self.members.len())].client.number;
            // A write can fail after a change of leader.
            self.recorded.extend(self.runtime.block_on(states::step(port, &mut self.rng)));
            Ok((self.recorded.len() == count).then_some(()))
        })
    }

    fn last_state(&self) -> &State {
        &self.recorded[self.recorded.len() - 1].0
    }

    fn await_backup(&self) -> Result<()> {
        let revision = self.last_state().revision;
        self.await_output("backup status", &format!("complete up to revision {revision},"))
    }

    /// Repeats a command of quoratectl until it prints `part`.
    fn await_output(&self, words: &str, part: &str) -> Result<()> {
        let (args, mut text) = (words.split(' ').collect::<Vec<_>>(), String::new());
        let found = try_wait_for(&format!("{part:?} from {words}"), TIMEOUT, || {
            text = self.members[0].ctl(&args).text;
            Ok(text.contains(part).then_some(()))
        });
        found.context(text)
    }

    fn leader(&self) -> usize {
        wait_for("a leader", || self.members.iter().position(Member::is_leader))
    }

    fn kill_leader(&mut self) {
        let leader = self.leader();
        self.members[leader].kill();
        self.leader();
        self.members[leader].restart();
        self.members.iter_mut().for_each(Member::wait_ready);
    }

    /// Kills all members, and starts them with backups.
    fn restart_all(&mut self, overrides: &[(&'static str, &str)]) {
        self.members.iter_mut().for_each(Member::kill);
        let key = self.key.display().to_string();
        let backup = [
            ("ETCD_BACKUP_TO", URL),
            ("ETCD_BACKUP_INTERVAL", "3s"),
            ("ETCD_BACKUP_KEY_FILE", &key),
        ];
        for member in &mut self.members {
            member.variables.extend(self.minio.variables());
            for (name, value) in backup.iter().chain(overrides) {
                member.variables.insert(name, (*value).to_owned());
            }
        }
        start_all(&mut self.members, &[]);
    }

    /// Restores each member of a new cluster, and starts them.
    fn restore<const N: usize>(&self, flags: &[&str]) -> [Member; N] {
        let members = Member::group();
        for member in &members {
            self.run_restore(member, flags).success();
        }
        start_all(members, &[])
    }

    fn run_restore(&self, member: &Member, flags: &[&str]) -> Output {
        let mut command = program("quorate");
        // The recorded states include the revision.
        command.args(["restore", "--bump-revision=0", "--with-leased-keys", "--from", URL]);
        command.args(flags).args(member.identity_flags());
        command.arg("--backup-key-file").arg(&self.key);
        run(command.envs(self.minio.variables()))
    }

    fn compare(&self, member: &Member, recorded: &State) -> Result<()> {
        let restored = self.runtime.block_on(State::read(member.client.number))?;
        ensure!(restored == *recorded, "restored {restored:?}\nrecorded {recorded:?}");
        Ok(())
    }

    /// Restores a state by its revision, and sometimes also by its time.
    fn restore_random_moment(&mut self) -> Result<()> {
        let (state, time) = &self.recorded[self.rng.usize(..self.recorded.len())];
        let time = self.rng.bool().then(|| humantime::format_rfc3339_millis(*time).to_string());
        for at in [state.revision.to_string()].into_iter().chain(time) {
            let [member] = Member::group();
            let output = self.run_restore(&member, &["--at", &at]);
            // TIME-1: a time in a failover, or after the last upload, only names its revision.
            if output.text.contains(&format!("that revision, use --at={}\n", state.revision)) {
                continue;
            }
            output.success();
            let [member] = start_all([member], &[]);
            self.compare(&member, state).context(at)?;
        }
        Ok(())
    }

    /// The restored cluster accepts writes, but may not use the location of the old one (BACKUP-4),
    /// unless it was restored with `--continue-backup`.
    fn restore_cluster(&mut self) -> Result<()> {
        self.members = self.restore::<3>(&[]).into();
        for member in &self.members {
            self.compare(member, self.last_state())?;
        }
        self.restart_all(&[]);
        self.await_output("backup status", "backups of another cluster")?;
        let leader = self.members[self.leader()].client.number;
        ensure!(
            http::metric(leader, "quorate_backup_failing")? == 1.0,
            "no metric shows the refusal"
        );
        self.restart_all(&[("ETCD_BACKUP_TO", "s3://backups/restored")]);
        self.write()?;
        self.await_backup()?;
        self.members.clear();
        self.members = self.restore::<3>(&["--continue-backup", "--backup-to", URL]).into();
        self.restart_all(&[]);
        self.write()?;
        self.await_backup()?;
        let [member] = self.restore(&[]);
        self.compare(&member, self.last_state())
    }
}
