//! `cargo xtask power`: cuts the power of real servers on ext4, XFS and btrfs. Needs root, FUSE and
//! loop devices.
//!
//! No flush completes from the moment of a cut. The servers run a little longer, and whatever they
//! acknowledge meanwhile counts, too: it must have been durable before.

mod clients;
mod device;

use std::process::{Command, Stdio};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use quorate_programs::needs::{MKFS, needs};
use quorate_programs::record_figure;
use quorate_testkit::{Member, Signal, base64, program, run, server, tail};
use serde_json::json;

use self::clients::Client;
use self::device::{Blocks, Device, Power};

const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "btrfs"];
/// Cuts of one cluster. Then the next one begins with empty disks.
const CUTS_PER_CLUSTER: u32 = 25;
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// Cut the power of busy clusters, and of `quorate rescue`.
#[derive(Parser)]
struct Options {
    /// Cuts of three members, over all file systems. Four in five are under load.
    #[arg(long, default_value_t = 75)]
    cuts: u32,
    /// The file systems, separated by commas.
    #[arg(long, value_delimiter = ',', default_values = FILE_SYSTEMS, value_parser = FILE_SYSTEMS)]
    file_systems: Vec<String>,
    /// Do not cut `quorate rescue`.
    #[arg(long)]
    skip_rescue: bool,
    /// Seed for the faults. The timing of the servers differs in each run.
    #[arg(long, default_value_t = fastrand::u64(..))]
    seed: u64,
}

/// Members on one power supply.
struct Site {
    members: Vec<Member>,
    power: Power,
    clients: Vec<Client>,
    devices: Vec<Device>,
    rng: fastrand::Rng,
}

fn main() -> Result<()> {
    let options = Options::parse();
    quorate_testkit::os::needs_root();
    needs([MKFS]);
    println!("seed {}", options.seed);
    let mut rng = fastrand::Rng::with_seed(options.seed);
    let is_chosen = |kind: &&str| options.file_systems.iter().any(|name| name == kind);
    let kinds: Vec<_> = FILE_SYSTEMS.into_iter().filter(is_chosen).collect();
    for &kind in &kinds {
        control(kind, rng.fork())?;
    }
    let mut cuts = 0;
    let mut recycled_cuts = 0;
    let mut writes = 0;
    for &kind in kinds.iter().cycle().take(options.cuts.div_ceil(CUTS_PER_CLUSTER) as usize) {
        let mut site = Site::new(kind, 3, &[], rng.fork())?;
        site.write_until_recycled()?;
        for _ in 0..CUTS_PER_CLUSTER.min(options.cuts - cuts) {
            cuts += 1;
            recycled_cuts += u32::from(site.members.iter().any(has_recycled_segment));
            site.cut_and_restart()
                .with_context(|| format!("cut {cuts} on {kind}\n{}", site.logs()))?;
        }
        writes += site.clients.iter().map(|client| client.acknowledged_count).sum::<u64>();
        println!(
            "{kind}: none of {writes} acknowledged writes is lost after {cuts} cuts, \
             {recycled_cuts} of them with recycled segments"
        );
    }
    record_figure("cuts", cuts.into())?;
    record_figure("writes", writes as f64)?;
    if options.skip_rescue {
        return Ok(());
    }
    let mut rescue_cuts = 0;
    for kind in kinds {
        let mut site = Site::new(kind, 3, &[], rng.fork())?;
        let cuts = site.cut_rescue().with_context(|| format!("{kind}\n{}", site.logs()))?;
        println!("{kind}: a rescue loses nothing in {cuts} cuts, one at each of its flushes");
        rescue_cuts += cuts;
    }
    record_figure("rescue_cuts", rescue_cuts as f64)
}

/// Shows that the devices do lose data.
fn control(kind: &'static str, rng: fastrand::Rng) -> Result<()> {
    let mut site = Site::new(kind, 1, &["--unsafe-no-fsync"], rng)?;
    // The directory itself must survive, or there would be nothing to check.
    Command::new("sync").arg("-f").arg(site.members[0].path("disk")).status()?;
    ensure!((0..20).all(|_| site.clients[0].write(&site.members[0])), "a write has failed");
    site.power.fail_at(0);
    site.reboot(0.0)?;
    let result = site.start(&[0]).and_then(|()| site.check(0));
    let error = result.err().context("the control has lost nothing, so the cuts prove nothing")?;
    println!("{kind}: with --unsafe-no-fsync, as expected: {error}");
    Ok(())
}

impl Site {
    fn new(
        kind: &'static str,
        size: usize,
        flags: &[&str],
        mut rng: fastrand::Rng,
    ) -> Result<Self> {
        let mut members: Vec<_> =
            (0..size).map(|id| Member::new(&server(), &format!("m{id}"))).collect();
        Member::connect(&mut members);
        let (power, mut devices) = (Power::default(), Vec::new());
        for member in &mut members {
            devices.push(Device::new(&member.path(""), kind, &power)?);
            let data_dir = format!("--data-dir={}", member.path("disk/data").display());
            let timing = [&data_dir, "--heartbeat-interval=25", "--election-timeout=250"];
            member.flags = timing.iter().chain(flags).map(ToString::to_string).collect();
        }
        let clients = (0..2 * size).map(|id| Client::new(id, rng.u64(..))).collect();
        let mut site = Self { members, power, clients, devices, rng };
        site.start(&(0..size).collect::<Vec<_>>())?;
        Ok(site)
    }

    /// Starts these members, and waits until each answers linearizable reads.
    fn start(&mut self, ids: &[usize]) -> Result<()> {
        ids.iter().for_each(|id| self.members[*id].restart());
        let deadline = Instant::now() + START_TIMEOUT;
        for id in ids {
            let member = &mut self.members[*id];
            while let Err(error) = member.try_call("kv/range", json!({"key": base64("none")})) {
                let may_start = Instant::now() < deadline && member.process().is_running();
                ensure!(may_start, "member {id} does not serve: {error}");
                sleep(Duration::from_millis(10));
            }
        }
        Ok(())
    }

    fn check(&mut self, id: usize) -> Result<()> {
        let member = &self.members[id];
        // Other members could hide such a fault by repairing it.
        ensure!(!member.log().contains("corrupt"), "member {id} takes a power cut for corruption");
        self.clients.iter_mut().try_for_each(|client| client.check(member))
    }

    fn write_until_recycled(&mut self) -> Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        while !self.members.iter().all(has_recycled_segment) {
            ensure!(Instant::now() < deadline, "no segment is recycled");
            let members = &self.members;
            scope(|scope| {
                for (client, member) in self.clients.iter_mut().zip(members.iter().cycle()) {
                    scope.spawn(move || (0..10).all(|_| client.write(member)));
                }
            });
        }
        Ok(())
    }

    fn cut_under_load(&mut self) {
        let (load_ms, flush) = (self.rng.u64(50..400), self.rng.u64(..20));
        let (members, power) = (&self.members, &self.power);
        scope(|scope| {
            for (client, member) in self.clients.iter_mut().zip(members.iter().cycle()) {
                scope.spawn(move || while client.write(member) || !power.is_off() {});
            }
            sleep(Duration::from_millis(load_ms));
            cut(power, flush);
            members.iter().for_each(|member| member.signal(Signal::KILL));
            power.drain();
        });
    }

    /// Cuts the power at one of the flushes with which idle members record the end of their logs.
    fn cut_when_idle(&mut self) {
        for (client, member) in self.clients.iter_mut().zip(self.members.iter().cycle()) {
            client.write(member);
        }
        sleep(Duration::from_millis(500));
        cut(&self.power, self.rng.u64(1..=4));
    }

    fn cut_and_restart(&mut self) -> Result<()> {
        // With unequal disks, some members answer before their own sync.
        for device in &self.devices {
            let time_ms = self.rng.choice([0, 0, 1, 5, 30]).expect("one of them");
            device.set_flush_time(Duration::from_millis(time_ms));
        }
        if self.rng.u8(..5) == 0 {
            self.cut_when_idle();
        } else {
            self.cut_under_load();
        }
        let share = self.rng.choice([0.0, 0.5, 0.9, 1.0]).expect("one of them");
        self.reboot(share)?;
        if self.rng.u8(..8) == 0 {
            // And again, while they recover.
            self.members.iter_mut().for_each(Member::restart);
            cut(&self.power, self.rng.u64(1..40));
            self.reboot(share)?;
        }
        // Only a quorum at first: the third member must not be needed.
        let last = self.rng.usize(..3);
        self.start(&[(last + 1) % 3, (last + 2) % 3])?;
        self.check((last + 1) % 3)?;
        self.start(&[last])?;
        self.check((last + 2) % 3).and_then(|()| self.check(last))
    }

    /// Kills the members after a cut, and mounts what is left of their disks.
    fn reboot(&mut self, share: f64) -> Result<Vec<Blocks>> {
        for member in &mut self.members {
            if member.process().is_running() {
                member.signal(Signal::KILL);
            }
        }
        // A process cannot end while it waits for a flush.
        self.power.drain();
        self.members.iter_mut().for_each(Member::kill);
        let remains = self.devices.iter_mut().map(|device| device.remains(share, &mut self.rng));
        let remains = remains.collect::<Result<Vec<_>>>()?;
        self.power.restore();
        for (device, blocks) in self.devices.iter_mut().zip(&remains) {
            device.boot(blocks)?;
        }
        Ok(remains)
    }

    /// Loses two members, and rescues the third with a cut at each flush in turn, and at last right
    /// after the success. Returns the number of cuts.
    fn cut_rescue(&mut self) -> Result<u64> {
        for client in &mut self.clients {
            ensure!((0..50).all(|_| client.write(&self.members[0])), "a write has failed");
        }
        // The survivor must have synced everything.
        sleep(Duration::from_secs(2));
        self.power.fail_at(0);
        let survivor = self.reboot(1.0)?.remove(0);
        for flush in 1.. {
            self.members[0].kill();
            self.devices[0].boot(&survivor)?;
            let mut command = self.plan_rescue()?.context("the rescue is refused")?;
            self.power.fail_at(flush);
            let mut rescue = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
            while !self.power.is_off() && rescue.try_wait()?.is_none() {
                sleep(Duration::from_millis(2));
            }
            self.power.fail_at(0);
            sleep(Duration::from_millis(80));
            let status = rescue.try_wait()?;
            ensure!(status.is_none_or(|status| status.success()), "the rescue has failed");
            rescue.kill()?;
            self.power.drain();
            rescue.wait()?;
            let share = if status.is_some() || self.rng.bool() { 0.0 } else { 0.5 };
            self.reboot(share)?;
            // The operator repeats it. There is no plan if it had completed.
            if status.is_none()
                && let Some(mut command) = self.plan_rescue()?
            {
                // It first completes an interrupted move of files, which may be all that is left.
                let output = run(&mut command);
                let is_done = output.code == Some(0) || output.text.contains("needs no rescue");
                ensure!(is_done, "flush {flush}: {}", output.text);
            }
            self.start(&[0])
                .and_then(|()| self.check(0))
                .with_context(|| format!("flush {flush}"))?;
            if status.is_some() {
                return Ok(flush);
            }
        }
        unreachable!("a rescue has a last flush")
    }

    /// The command that `quorate rescue` prints for the first member, if any.
    fn plan_rescue(&self) -> Result<Option<Command>> {
        let plan = program("quorate").arg("rescue").arg(&self.members[0].flags[0]).output()?;
        let text = String::from_utf8(plan.stdout)?.replace('\'', "");
        let line = text.lines().last().filter(|line| line.contains("--apply"));
        Ok(line.filter(|_| plan.status.success()).map(|line| {
            let mut command = program("quorate");
            command.args(line.split_whitespace().skip(1));
            command
        }))
    }

    /// The end of each log, also from before the cut, and the files.
    fn logs(&self) -> String {
        let describe = |member: &Member| {
            let files = run(Command::new("ls").arg("-lRi").arg(member.path("disk"))).text;
            format!("{}\n{files}", tail(&member.all_logs(), 60))
        };
        self.members.iter().map(describe).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // The members own the directories in which the devices are mounted.
        self.power.drain();
        self.members.iter_mut().for_each(Member::kill);
        self.devices.clear();
    }
}

/// Whether the member's last segment has old contents. That segment is at most a quarter full, or
/// the next one would be prepared.
fn has_recycled_segment(member: &Member) -> bool {
    let files = std::fs::read_dir(member.path("disk/data")).into_iter().flatten().flatten();
    let paths = files.map(|file| file.path());
    let last =
        paths.filter(|path| path.extension().is_some_and(|suffix| suffix == "segment")).max();
    let content = last.and_then(|path| std::fs::read(path).ok()).unwrap_or_default();
    content[content.len() / 4 * 3..].iter().any(|byte| *byte != 0)
}

/// Cuts the power at a flush, or after a second without one. Then waits for late responses.
fn cut(power: &Power, flush: u64) {
    power.fail_at(flush);
    let deadline = Instant::now() + Duration::from_secs(1);
    while !power.is_off() && Instant::now() < deadline {
        sleep(Duration::from_millis(1));
    }
    power.fail_at(0);
    sleep(Duration::from_millis(80));
}
