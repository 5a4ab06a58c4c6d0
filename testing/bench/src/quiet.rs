//! `quiet`: what a cluster of three costs when it has little to do. Needs root.
//!
//! All programs and rates run at the same time. Each member has an ext4 on a loop device of its
//! own, so the written bytes include the file system's journal, and the preparation of segments.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_programs::output;
use quorate_testkit::os::{Mount, use_own_mounts};
use quorate_testkit::{Member, start_all};

use super::pair::{Program, device_bytes, disk_bytes};
use super::results::report;

/// Names, and the time between two puts.
const CASES: [(&str, Duration); 2] =
    [("quiet", Duration::from_millis(200)), ("idle", Duration::from_secs(2))];
const VALUE_BYTES: usize = 600;
/// At five puts a second, a run fills one segment.
const LENGTH: Duration = Duration::from_mins(20);
/// Converts bytes a second to gigabytes a day.
const GB_PER_DAY: f64 = 86_400e-9;
/// The IP and TCP headers of a packet, in bytes.
const HEADER_BYTES: u64 = 52;

struct Cluster {
    case: &'static str,
    name: &'static str,
    interval: Duration,
    members: Vec<Member>,
    mounts: Vec<Mount>,
}

/// Reports the figures of a member, and the traffic of the whole cluster. The length of the run is
/// divided by `divisor`.
pub(super) fn measure(programs: &[Program], divisor: u32) -> Result<()> {
    use_own_mounts();
    let mut clusters = Vec::new();
    for (case, interval) in CASES {
        for (name, program) in programs {
            clusters.push(Cluster::start(case, name, program, interval)?);
        }
    }
    // What the start has written must not count.
    std::thread::sleep(Duration::from_secs(10));
    rustix::fs::sync();
    let counters = || clusters.iter().map(Cluster::counters).collect::<Result<Vec<_>>>();
    let (began, before) = (Instant::now(), counters()?);
    std::thread::scope(|scope| {
        for cluster in &clusters {
            scope.spawn(|| cluster.write_for(LENGTH / divisor));
        }
    });
    let seconds = began.elapsed().as_secs_f64();
    for ((cluster, before), after) in clusters.iter().zip(&before).zip(counters()?) {
        let [written, traffic, wake_ups] =
            [0, 1, 2].map(|at| after[at].saturating_sub(before[at]) as f64 / seconds);
        let disk_bytes = cluster.members.iter().map(disk_bytes).sum::<Result<u64>>()?;
        let figures = [
            ("daily_writes_gb", written / 3.0 * GB_PER_DAY),
            ("daily_traffic_gb", traffic * GB_PER_DAY),
            ("disk_mb", disk_bytes as f64 / 3e6),
            ("wake_ups", wake_ups / 3.0),
        ];
        report(cluster.case, cluster.name, &figures.into())?;
    }
    Ok(())
}

impl Cluster {
    fn start(
        case: &'static str,
        name: &'static str,
        program: &Path,
        interval: Duration,
    ) -> Result<Self> {
        let mut members = Vec::from(Member::named(program, ["m1", "m2", "m3"]));
        Member::connect(&mut members);
        members.iter_mut().for_each(|member| member.client_threads = None);
        let mounts = members.iter().map(|member| Mount::ext4(&member.data_dir(), 4_096));
        let mounts = mounts.collect::<Result<_>>()?;
        Ok(Self { case, name, interval, members: start_all(members, &[]), mounts })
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
            totals[0] += device_bytes(&member.data_dir())?;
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
fn put_lease(member: &Member, number: u32) {
    let value: String = std::iter::repeat_with(fastrand::alphanumeric).take(VALUE_BYTES).collect();
    member.put(&format!("/leases/node-{}", number % 10), &value);
}

/// The sum of the numbers in all words that begin with `label`.
fn sum(text: &str, label: &str) -> u64 {
    text.split_whitespace().filter_map(|word| word.strip_prefix(label)?.parse::<u64>().ok()).sum()
}
