//! What a member does while its system calls are recorded, or fail.

use std::fs::File;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use anyhow::{Result, ensure};
use quorate_programs::workspace;
use quorate_testkit::{Signal, damage, run, try_wait_for};

use super::site::Site;
use super::strace::Tracer;
use crate::cluster::repair::corrupt;

/// Values that fill more than the first segment, which also makes a checkpoint due.
const LARGE_VALUES: usize = 5;
const LARGE_VALUE_BYTES: usize = 900_000;
/// Longer than the server's own limit for a shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(45);
const CHECKPOINT: &str = "checkpoint taken";
const FULL_COPY: &str = "backed up a full copy";

#[derive(Clone, Copy, Debug)]
pub(super) enum Workload {
    /// The leader serves, repairs a value, takes a checkpoint, frees space, and backs up.
    Serve,
    /// A member with a corrupt log connects to its peers, and receives their state.
    Repair,
    /// A member starts from its files, serves, and stops.
    Restart,
}

impl Workload {
    /// Prepares the victim, has it traced, and runs the steps. The site records those that fail.
    ///
    /// # Errors
    /// If a response is wrong.
    pub(super) fn run(self, site: &mut Site, tracer: &mut Tracer) -> Result<()> {
        for key in ["first", "cold", "damaged", "last"] {
            // Each value has pages of its own.
            site.put(key, &format!("the value of {key}{}", ".".repeat(20_000)));
        }
        site.check_read("last")?;
        site.step("the first backup", Site::backup_status);
        ensure!(site.failures.is_empty(), "before the fault: {:?}", site.failures);
        match self {
            Self::Serve => serve(site, tracer),
            Self::Repair => repair(site, tracer),
            Self::Restart => restart(site, tracer),
        }
    }
}

fn serve(site: &mut Site, tracer: &mut Tracer) -> Result<()> {
    // The full copy has mapped the earlier values, so their pages cannot be evicted.
    for key in ["before", "unread", "after"] {
        site.put(key, &"u".repeat(200_000));
    }
    evict_segments(site)?;
    tracer.attach(&site.victim);
    site.check_read("unread")?;
    site.put_at_victim("new", &"new".repeat(100));
    site.check_read("new")?;
    corrupt(&site.victim.data_dir(), b"the value of damaged")?;
    site.check_read("damaged")?;
    site.step("lease", |site| site.ctl(&["lease", "grant", "600"]));
    site.step("doctor", |site| site.ctl(&["doctor", "--skip=disk latency", "--skip=backups"]));

    let checkpoints = log_count(site, CHECKPOINT);
    let copies = log_count(site, FULL_COPY);
    for number in 0..LARGE_VALUES {
        site.put(&format!("large-{number}"), &number.to_string().repeat(LARGE_VALUE_BYTES));
    }
    await_log(site, CHECKPOINT, checkpoints + 1);
    site.check_read("large-4")?;
    site.step("backup", Site::backup_status);
    // A new leader takes over the copies.
    if site.failures.is_empty() && site.victim.is_leader() {
        await_log(site, FULL_COPY, copies + 1);
    }
    site.check_snapshot()?;
    site.step("compaction", |site| site.ctl(&["compaction", &site.revision.to_string()]));
    site.step("defrag", |site| site.ctl(&["defrag"]));
    site.check_read("cold")
}

fn repair(site: &mut Site, tracer: &mut Tracer) -> Result<()> {
    site.victim.kill();
    let segment = site.victim.data_dir().join("0000000001.segment");
    let batches = damage::batches(&segment)?;
    let file = File::options().read(true).write(true).open(&segment)?;
    damage::flip(&file, batches[batches.len() - 3].offset + damage::BATCH_HEAD, 0)?;
    // The repair must not begin before strace is attached.
    site.peers.iter().for_each(|peer| peer.signal(Signal::STOP));
    site.victim.restart();
    site.victim.process().wait_for_log("found corrupt data");
    tracer.attach(&site.victim);
    site.peers.iter().for_each(|peer| peer.signal(Signal::CONT));
    site.check_read("cold")?;
    site.put_at_victim("new", &"new".repeat(100));
    site.check_read("new")
}

fn restart(site: &mut Site, tracer: &Tracer) -> Result<()> {
    site.victim.stop().success();
    evict_segments(site)?;
    tracer.start(&mut site.victim);
    site.check_read("cold")?;
    site.put_at_victim("new", &"new".repeat(100));
    site.check_read("new")?;
    site.victim.signal(Signal::TERM);
    let status = try_wait_for("the stop", STOP_TIMEOUT, || Ok(site.victim.process().status()));
    if !status.as_ref().is_ok_and(ExitStatus::success) {
        site.failures.push(format!("stop: {status:?}"));
        // As systemd would. A signal reaches the runtime only through `sendto`.
        site.victim.kill();
    }
    Ok(())
}

fn log_count(site: &Site, text: &str) -> usize {
    site.victim.log().matches(text).count()
}

fn await_log(site: &mut Site, text: &str, count: usize) {
    site.step(text, |site| {
        if log_count(site, text) >= count { Ok(()) } else { Err("it was not logged".into()) }
    });
}

/// Drops the victim's segments from the page cache, so that reads need the disk.
fn evict_segments(site: &Site) -> Result<()> {
    for segment in workspace::files(&site.victim.data_dir(), "segment")? {
        let input = format!("if={}", segment.display());
        run(Command::new("dd").args([&input, "iflag=nocache", "count=0"])).success();
    }
    Ok(())
}
