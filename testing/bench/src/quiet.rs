//! `--quiet`: what a cluster of three costs when it has little to do. Needs root.
//!
//! All programs and rates run at the same time. Each member has an ext4 on a loop device of its
//! own, so the written bytes include the file system's journal, and the preparation of segments.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_programs::{output, workspace};
use quorate_testkit::os::{Mount, use_own_mounts};
use quorate_testkit::{Member, start_all};

/// The time between two puts.
const INTERVALS: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];
const VALUE_BYTES: usize = 600;
/// Figures are printed after each period. At five puts a second, two periods fill one segment.
const PERIOD: Duration = Duration::from_secs(600);
/// The IP and TCP headers of a packet, in bytes.
const HEADER_BYTES: u64 = 52;

struct Cluster {
    name: &'static str,
    interval: Duration,
    members: Vec<Member>,
    mounts: Vec<Mount>,
}

/// Prints the figures of all programs. Times are divided by `divisor`.
pub(super) fn measure(programs: &[(&'static str, PathBuf)], divisor: u32) -> Result<()> {
    use_own_mounts();
    let mut clusters = Vec::new();
    for interval in INTERVALS {
        for (name, program) in programs {
            clusters.push(Cluster::start(name, program, interval)?);
        }
    }
    // What the start has written must not count.
    std::thread::sleep(Duration::from_secs(10));
    rustix::fs::sync();
    let counters = || clusters.iter().map(Cluster::counters).collect::<Result<Vec<_>>>();
    let (began, before) = (Instant::now(), counters()?);
    for _ in 0..2 {
        std::thread::scope(|scope| {
            for cluster in &clusters {
                scope.spawn(|| cluster.write_for(PERIOD / divisor));
            }
        });
        let seconds = began.elapsed().as_secs_f64();
        println!("after {seconds:.0} s; for each member, but the traffic for the cluster");
        for ((cluster, before), after) in clusters.iter().zip(&before).zip(counters()?) {
            let [written, traffic, wake_ups] =
                [0, 1, 2].map(|at| after[at].saturating_sub(before[at]) as f64 / seconds);
            println!(
                "  {:8} a put every {:5?}: {:5.2} GB a day written, {:5.1} MB on disk, {:.2} GB a day between peers, {:3.0} wake-ups a second",
                cluster.name,
                cluster.interval,
                written / 3.0 * 86_400e-9,
                disk_bytes(&cluster.members)? as f64 / 3e6,
                traffic * 86_400e-9,
                wake_ups / 3.0,
            );
        }
    }
    Ok(())
}

impl Cluster {
    fn start(name: &'static str, program: &Path, interval: Duration) -> Result<Self> {
        let mut members = Vec::from(Member::named(program, ["m1", "m2", "m3"]));
        Member::connect(&mut members);
        members.iter_mut().for_each(|member| member.client_threads = None);
        let mounts = members.iter().map(|member| Mount::ext4(&member.data_dir(), 4_096));
        let mounts = mounts.collect::<Result<_>>()?;
        Ok(Self { name, interval, members: start_all(members, &[]), mounts })
    }

    /// Writes through each member in turn.
    fn write_for(&self, time: Duration) {
        let (began, count) = (Instant::now(), time.div_duration_f64(self.interval) as u32);
        for (number, member) in (1..=count).zip(self.members.iter().cycle()) {
            put_lease(member, number);
            std::thread::sleep((self.interval * number).saturating_sub(began.elapsed()));
        }
    }

    /// Over all members: the bytes written to devices, the bytes between peers, and the wake-ups.
    fn counters(&self) -> Result<[u64; 3]> {
        let mut totals = [0; 3];
        for member in &self.members {
            totals[0] += crate::pair::device_bytes(&member.data_dir())?;
            let filter = format!("sport = :{0} or dport = :{0}", member.peer.number);
            let sockets = output(Command::new("ss").args(["-tinH", &filter]))?;
            totals[1] += sum(&sockets, "bytes_sent:") + HEADER_BYTES * sum(&sockets, "segs_out:");
            for thread in fs::read_dir(format!("/proc/{}/task", member.pid()))? {
                let status = fs::read_to_string(thread?.path().join("status")).unwrap_or_default();
                totals[2] += sum(&status.replace('\t', ""), "voluntary_ctxt_switches:");
            }
        }
        Ok(totals)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // The members own the directories in which the file systems are mounted.
        self.members.iter_mut().for_each(Member::kill);
        self.mounts.clear();
    }
}

/// Writes one of ten keys, as a kubelet renews its Lease.
pub(super) fn put_lease(member: &Member, number: u32) {
    let value: String = std::iter::repeat_with(fastrand::alphanumeric).take(VALUE_BYTES).collect();
    member.put(&format!("/leases/node-{}", number % 10), &value);
}

/// The disk space that the members' files take.
pub(super) fn disk_bytes(members: &[Member]) -> Result<u64> {
    let mut bytes = 0;
    for member in members {
        for file in workspace::walk(&member.data_dir())? {
            bytes += fs::metadata(file).map_or(0, |metadata| 512 * metadata.blocks());
        }
    }
    Ok(bytes)
}

/// The sum of the numbers in all words that begin with `label`.
fn sum(text: &str, label: &str) -> u64 {
    text.split_whitespace().filter_map(|word| word.strip_prefix(label)?.parse::<u64>().ok()).sum()
}
