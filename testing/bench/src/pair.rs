//! The Quorate and etcd processes under test, and their memory, CPU and disk use.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quorate_load::{Generator, Keys, Report, Spread, Template, Until, Work, cpu};

use super::cases::{HUNDRED, KEYS};
use quorate_programs::workspace;
use quorate_testkit::{Member, grpc, http, start_all, try_wait_for};
use serde_json::json;

/// The quota is larger than any case needs. With the default `--bcrypt-cost` of 10, two cores
/// cannot do 20 logins/s: each takes 50 ms of CPU time in etcd, and 80 ms in Quorate.
const FLAGS: &[&str] = &["--quota-backend-bytes=8589934592", "--bcrypt-cost=9"];

/// The name of a server with counters, which it writes only if it is not killed.
pub(super) const TRAINED: &str = "trained";

/// A server or a cluster under test.
pub(super) struct Side {
    pub(super) name: &'static str,
    /// The leader, which receives the requests.
    pub(super) member: Member,
    /// The followers, if any.
    others: Vec<Member>,
}

/// Disk use of a data directory, in bytes.
#[derive(Default)]
pub(super) struct Disk {
    /// Sum of file lengths.
    pub(super) length: u64,
    /// Sum of file lengths without the preallocated zeros at their ends.
    pub(super) written: u64,
    /// On disk.
    pub(super) allocated: u64,
}

impl Side {
    /// Starts up to three members with empty directories.
    pub(super) fn start(name: &'static str, program: &Path, members: usize) -> Result<Self> {
        Self::start_with(name, program, members, &[])
    }

    /// The same with further flags.
    pub(super) fn start_with(
        name: &'static str,
        program: &Path,
        members: usize,
        flags: &[&str],
    ) -> Result<Self> {
        let mut others = Vec::from(Member::named(program, ["m1", "m2", "m3"]));
        others.truncate(members);
        Member::connect(&mut others);
        others.iter_mut().for_each(|member| member.client_threads = None);
        let mut others = start_all(others, &[FLAGS, flags].concat());
        let leader = others.iter().position(Member::is_leader).context("nobody leads")?;
        let member = others.remove(leader);
        Ok(Self { name, member, others })
    }

    pub(super) fn members_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.others.iter_mut().chain([&mut self.member])
    }

    /// Takes the leader out, if there is a follower. That one gets the requests from now on.
    pub(super) fn take_leader(&mut self) -> Option<Member> {
        let follower = self.others.pop()?;
        Some(std::mem::replace(&mut self.member, follower))
    }

    /// Replaces one of the other members, if there is any, by an empty one. Does not wait for it.
    pub(super) fn replace_follower(&mut self) -> Result<()> {
        let Some(old) = self.others.last_mut() else {
            return Ok(());
        };
        let status = old.call("maintenance/status", json!({}));
        let id = &status["header"]["member_id"];
        self.member.call("cluster/member/remove", json!({"ID": id}));
        old.kill();
        std::fs::remove_dir_all(old.data_dir())?;
        self.member.call("cluster/member/add", json!({"peerURLs": [old.peer.url()]}));
        old.flags.push("--initial-cluster-state=existing".to_owned());
        old.restart();
        Ok(())
    }

    pub(super) fn connect(&self, spread: Spread, template: &Template) -> Result<Generator> {
        let connected = Generator::connect(self.member.client.number, spread, template);
        connected.with_context(|| format!("{} cannot be reached", self.name))
    }

    /// CPU time of the member's main thread, on which Quorate runs Raft.
    pub(super) fn main_cpu(&self) -> Result<Duration> {
        Ok(cpu::of_main_thread(self.member.pid())?)
    }

    /// CPU time of the server, or of all its members.
    pub(super) fn cpu(&self) -> Result<Duration> {
        let members = self.others.iter().chain([&self.member]);
        let times = members.map(|member| Ok(cpu::of_process(member.pid())?));
        times.sum()
    }

    /// Waits until the server has finished its checkpoints, so that their CPU time is not counted.
    pub(super) fn await_idle(&self) -> Result<()> {
        for _ in 0..120 {
            let before = self.cpu()?;
            std::thread::sleep(Duration::from_millis(500));
            if self.cpu()? - before < Duration::from_millis(20) {
                break;
            }
        }
        Ok(())
    }

    /// Waits until the continuous backup has all writes.
    pub(super) fn await_backup(&self) -> Result<()> {
        let revision = Some(self.member.revision() as f64);
        try_wait_for("a complete backup", Duration::from_secs(3_600), || {
            // Rendering the metrics costs CPU time, too.
            std::thread::sleep(Duration::from_millis(200));
            let has_all = |member: &Member| member.metric("quorate_backup_revision") >= revision;
            let mut members = self.others.iter().chain([&self.member]);
            Ok(members.any(has_all).then_some(()))
        })
    }

    /// The time to receive the response of a method such as `KV/Range`, without decoding it.
    pub(super) fn discard(&self, method: &str, request: &[u8]) -> Result<Duration> {
        let (path, body) = (format!("/etcdserverpb.{method}"), grpc::framed(request));
        let (runtime, began) = (grpc::runtime()?, Instant::now());
        let (code, text) = runtime.block_on(grpc::call(self.port(), &path, &body, &[]))?;
        ensure!(code == 0, "{method}: {text}");
        Ok(began.elapsed())
    }

    pub(super) fn serves_v2(&self) -> bool {
        !http::get(self.port(), "/v2/keys").is_ok_and(|response| response.status == 404)
    }

    pub(super) fn port(&self) -> u16 {
        self.member.client.number
    }

    pub(super) fn disk(&self) -> Result<Disk> {
        let mut disk = Disk::default();
        for path in workspace::walk(&self.member.data_dir())? {
            let file = match File::open(&path) {
                // The server deletes its spares when it becomes idle.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                file => file?,
            };
            let metadata = file.metadata()?;
            disk.length += metadata.len();
            disk.written += written(&file, metadata.len())?;
            disk.allocated += metadata.blocks() * 512;
        }
        Ok(disk)
    }

    /// A value from `/metrics`; 0 if the server does not have it.
    pub(super) fn metric(&self, name: &str) -> f64 {
        self.member.metric(name).unwrap_or(0.0)
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        if self.name == TRAINED {
            self.members_mut().for_each(|member| drop(member.stop()));
        }
    }
}

/// `quorate migrate` from one server to another.
pub(super) fn migration(from: &Side, to: &Side) -> Command {
    let mut command = Command::new(&to.member.server);
    command.args(["migrate", "--from", &from.member.url(), "--to", &to.member.url()]);
    command
}

/// The length of all files in a directory.
pub(super) fn megabytes(dir: &Path) -> Result<f64> {
    // Files come and go meanwhile.
    let files = workspace::walk(dir)?.into_iter().filter_map(|path| path.metadata().ok());
    Ok(files.map(|file| file.len()).sum::<u64>() as f64 / 1e6)
}

/// The length of a file without the zeros at its end.
fn written(file: &File, length: u64) -> io::Result<u64> {
    let mut buffer = vec![0; 1 << 20];
    let mut end = length;
    while end > 0 {
        let start = end.saturating_sub(buffer.len() as u64);
        let piece = &mut buffer[..(end - start) as usize];
        file.read_exact_at(piece, start)?;
        if let Some(last) = piece.iter().rposition(|byte| *byte != 0) {
            return Ok(start + last as u64 + 1);
        }
        end = start;
    }
    Ok(0)
}

pub(super) fn fill(side: &Side, template: Template, keys: Vec<u32>) -> Result<Report> {
    let mut generator = side.connect(HUNDRED, &template)?;
    let until = Until::Count(keys.len() as u64);
    let work = Work::closed(template, Keys::Each(keys), until);
    run(side, &mut generator, &work)
}

/// Writes the first `count` keys, in random order.
pub(super) fn fill_shuffled(side: &Side, template: Template, count: u32) -> Result<Report> {
    let mut keys: Vec<_> = (0..count).collect();
    fastrand::Rng::with_seed(1).shuffle(&mut keys);
    fill(side, template, keys)
}

/// Writes all keys that the cases read.
pub(super) fn fill_all(side: &Side, template: Template) -> Result<()> {
    fill(side, template, (0..KEYS).collect()).map(drop)
}

/// Runs a load, and fails if any request fails.
pub(super) fn run(side: &Side, generator: &mut Generator, work: &Work) -> Result<Report> {
    let name = side.name;
    let report = generator.run(work);
    let report = report.with_context(|| format!("{name}: {}", side.member.log_tail()))?;
    if let Some(failure) = &report.failure {
        bail!("{name}: {} requests failed: {failure}", report.failed);
    }
    ensure!(report.done > 0, "{name}: no request was sent");
    Ok(report)
}

/// The bytes that were written to the block device of a directory. Only Linux reports that.
pub(super) fn device_bytes(dir: &Path) -> Result<u64> {
    let device = std::fs::metadata(dir)?.dev() as rustix::fs::Dev;
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let stat = std::fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/stat"))?;
    let sectors: u64 = stat.split_whitespace().nth(6).context("no sectors")?.parse()?;
    Ok(512 * sectors)
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::written;

    #[test]
    fn trailing_zeros_do_not_count_as_written_bytes() {
        let dir = quorate_testkit::scratch();
        let path = dir.path().join("file");
        let mut bytes = vec![0; 3 << 20];
        let mut check = |end: usize| {
            if end > 0 {
                bytes[end - 1] = 1;
            }
            std::fs::write(&path, &bytes).expect("a file");
            let file = File::open(&path).expect("it is there");
            assert_eq!(written(&file, bytes.len() as u64).expect("it is readable"), end as u64);
        };
        [0, 1, 1 << 20, (2 << 20) + 7, 3 << 20].into_iter().for_each(&mut check);
    }
}
