//! The machines of the cluster. Each has its own network, a small disk and a memory limit.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use quorate_testkit::certificates::Authority;
use quorate_testkit::chaos::Namespaces;
use quorate_testkit::os::{self, MemoryLimit, Mount};
use quorate_testkit::{Member, TIMEOUT, http, scratch, server, try_wait_for};
use serde_json::json;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::usage::Usage;

/// The usual size of the cluster.
pub(super) const VOTERS: usize = 3;
/// Its size for a part of each cycle.
pub(super) const MAX_VOTERS: usize = 5;
/// The machine of the replica.
pub(super) const REPLICA: usize = MAX_VOTERS;
/// The request of the Helm chart.
const MEMORY_MIB: u64 = 256;
const DISK_MIB: u64 = 512;
const PEER_PORT: u16 = 2380;
const TLS_PORT: u16 = 2379;

/// The fields are dropped in this order.
struct Machine {
    member: Member,
    disk: Mount,
    memory: MemoryLimit,
}

pub(super) struct Site {
    machines: Vec<Machine>,
    network: Namespaces,
    /// For the disks, and the files that all machines share.
    dir: TempDir,
}

impl Site {
    /// Creates all machines, and forms a cluster on the first ones.
    pub(super) fn start(runtime: &Runtime) -> Result<Self> {
        let (dir, mut machines) = (scratch(), Vec::new());
        for seat in 0..=REPLICA {
            machines.push(Machine {
                member: Member::new(&server(), &format!("q-{seat}")),
                disk: Mount::ext4(&dir.path().join(format!("disk-{seat}")), DISK_MIB)?,
                memory: MemoryLimit::new(MEMORY_MIB)?,
            });
        }
        let ports = machines.iter().map(|machine| machine.member.client.number);
        let network = runtime.block_on(Namespaces::start(&ports.collect::<Vec<_>>()))?;
        let mut site = Self { machines, network, dir };
        fs::write(site.path("secret"), "a secret for tests, and long enough")?;
        fs::create_dir(site.path("backup"))?;
        site.issue_certificate()?;
        (0..=REPLICA).for_each(|seat| site.configure(seat));
        (0..VOTERS).for_each(|seat| site.member_mut(seat).restart());
        site.await_voters(VOTERS)?;
        let limit = site.member(0).metric("quorate_memory_limit_bytes");
        let expected = (MEMORY_MIB << 20) as f64;
        ensure!(limit == Some(expected), "the member sees {limit:?} bytes");
        Ok(site)
    }

    fn configure(&mut self, seat: usize) {
        let peer = |seat| format!("{}:{PEER_PORT}", self.network.address(seat));
        let path = |name: &str| self.path(name).display().to_string();
        let urls = [self.member(seat).url(), self.tls_url(seat)];
        let join: Vec<_> = (0..MAX_VOTERS).map(peer).collect();
        let mut flags = vec![
            format!("--data-dir={}", self.data_dir(seat).display()),
            format!("--join={}", join.join(",")),
            format!("--join-secret-file={}", path("secret")),
            format!("--cluster-size={VOTERS}"),
            format!("--listen-peer-urls=https://{}", peer(seat)),
            format!("--initial-advertise-peer-urls=https://{}", peer(seat)),
            format!("--listen-client-urls={}", urls.join(",")),
            "--client-cert-auth".to_owned(),
            format!("--trusted-ca-file={}", path("ca.pem")),
            format!("--cert-file={}", path("server.crt")),
            format!("--key-file={}", path("server.key")),
            format!("--backup-to={}", path("backup")),
            "--backup-interval=1m".to_owned(),
            "--backup-retention=2m".to_owned(),
        ];
        flags.extend((seat == REPLICA).then(|| "--replica".to_owned()));
        let machine = &mut self.machines[seat];
        machine.member.wrapper = [machine.memory.wrapper(), self.network.wrapper(seat)].concat();
        machine.member.flags = flags;
    }

    /// A path in the directory that all machines share.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn data_dir(&self, seat: usize) -> PathBuf {
        self.path(&format!("disk-{seat}/data"))
    }

    pub(super) fn tls_url(&self, seat: usize) -> String {
        format!("https://{}:{TLS_PORT}", self.network.address(seat))
    }

    pub(super) fn member(&self, seat: usize) -> &Member {
        &self.machines[seat].member
    }

    pub(super) fn member_mut(&mut self, seat: usize) -> &mut Member {
        &mut self.machines[seat].member
    }

    pub(super) fn voters(&self) -> Vec<&Member> {
        (0..VOTERS).map(|seat| self.member(seat)).collect()
    }

    /// Replaces `ca.pem`, and the certificate that all members and the operator use.
    pub(super) fn issue_certificate(&self) -> Result<()> {
        let addresses: Vec<_> = (0..=REPLICA).map(|seat| self.network.address(seat)).collect();
        let hosts: Vec<_> = addresses.iter().map(String::as_str).collect();
        Authority::new(self.dir.path(), "ca")?.sign("server", "server", &hosts)?;
        Ok(())
    }

    /// Runs `quoratectl` against `q-0`, and returns its output.
    pub(super) fn ctl(&self, args: &[&str]) -> Result<String> {
        let output = self.member(0).ctl(args);
        ensure!(output.code == Some(0), "{args:?}: {}", output.text);
        Ok(output.text)
    }

    /// Waits until exactly the first machines are the voters, and all are ready.
    pub(super) fn await_voters(&mut self, count: usize) -> Result<()> {
        (0..count).try_for_each(|seat| self.await_ready(seat))?;
        let expected = format!("voters: {count} of {count}");
        try_wait_for(&expected, TIMEOUT, || {
            let status = self.ctl(&["status"]).ok();
            Ok(status.filter(|status| status.contains(&expected)).map(drop))
        })
    }

    /// Fails if the server has ended, for example because it has exceeded its memory limit.
    pub(super) fn await_ready(&mut self, seat: usize) -> Result<()> {
        let member = self.member_mut(seat);
        let ready = try_wait_for("a ready member", TIMEOUT, || {
            let status = member.process().status();
            ensure!(status.is_none(), "it has ended with {status:?}");
            Ok(http::is_ready(member.client.number).then_some(()))
        });
        ready.with_context(|| format!("{}:\n{}", member.name, member.log_tail()))
    }

    pub(super) fn make_leader(&self, seat: usize) -> Result<()> {
        let target = json!({"targetID": self.member(seat).header_id("member_id").to_string()});
        try_wait_for("a leader transfer", TIMEOUT, || {
            for leader in self.voters().iter().filter(|member| member.is_leader()) {
                // An election may be in progress.
                let _ = leader.try_call("maintenance/transfer-leadership", target.clone());
            }
            Ok(self.member(seat).is_leader().then_some(()))
        })
    }

    /// Kills a server, and empties its disk.
    pub(super) fn wipe(&mut self, seat: usize) -> Result<()> {
        self.member_mut(seat).kill();
        Ok(fs::remove_dir_all(self.data_dir(seat))?)
    }

    /// Replaces a voter by an empty server of the same name.
    pub(super) fn replace(&mut self, seat: usize) -> Result<()> {
        self.wipe(seat)?;
        self.member_mut(seat).restart();
        self.await_voters(VOTERS)
    }

    /// Drops all packets between a voter and the others, or stops doing so.
    pub(super) fn set_cut_off(&self, seat: usize, is_cut_off: bool) -> Result<()> {
        let others = (0..VOTERS).filter(|other| *other != seat);
        for (from, to) in others.flat_map(|other| [(seat, other), (other, seat)]) {
            if is_cut_off {
                self.network.shut(from, to)?;
            } else {
                self.network.open(from, to);
            }
        }
        Ok(())
    }

    pub(super) fn usage(&self, seat: usize) -> Result<Usage> {
        let Machine { member, disk, .. } = &self.machines[seat];
        Ok(Usage([
            os::anonymous_kib(member.pid())? as f64 / 1_024.0,
            disk.used_bytes()? as f64 / f64::from(1 << 20),
            os::open_files(member.pid())? as f64,
            os::threads(member.pid())? as f64,
        ]))
    }
}
