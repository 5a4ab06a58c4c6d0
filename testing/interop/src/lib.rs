//! Clean Debian systems in a network of their own, in which the packages and the guide are tested.
//!
//! They are containers with systemd as their first process, so that the server runs under the
//! restrictions of its unit. All share one installation. What they write is in memory, and lost
//! when they stop, except in `/mnt/backup`, which they share.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use rustix::process::{Pid, kill_process};

use quorate_programs::needs::{CONTAINERS, needs};
use quorate_programs::output;
use quorate_testkit::golden::Shell;
use quorate_testkit::os::{needs_root, use_own_network};
use quorate_testkit::{Process, ProcessGroup, Signal, scratch, try_wait_for};
use tempfile::TempDir;

const BOOT_LIMIT: Duration = Duration::from_secs(60);
const LOCK_FILE: &str = "/run/quorate-systems.lock";

/// Installs Debian in a directory. Root may log in from one system to another, and exported
/// variables are kept for later commands.
const INSTALL: &str = r#"
mmdebstrap --quiet --variant=minbase --dpkgopt=force-unsafe-io --aptopt='APT::Get::Assume-Yes "true"' \
    --include=systemd,rpm,curl,openssh-server,openssl,etcd-server,etcd-client bookworm "$1"
cd "$1"
rm -f etc/hostname etc/systemd/system/multi-user.target.wants/etcd.service
install -d -m 700 root/.ssh
ssh-keygen -q -t ed25519 -N '' -f root/.ssh/id_ed25519
cp root/.ssh/id_ed25519.pub root/.ssh/authorized_keys
printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' > root/.ssh/config
echo '127.0.0.1 localhost' > etc/hosts
cat > root/.bash_env <<'.'
unset BASH_ENV
[ ! -e /run/exported ] || . /run/exported
trap 'export -p > /run/exported' EXIT
.
"#;

/// An installation of Debian, which all systems share.
pub struct Installation {
    process: Process,
    dir: TempDir,
    binds: Vec<String>,
    /// `/mnt/backup` in all systems, as if it were mounted over NFS.
    shared: TempDir,
    /// Locked, because the names of systems and of their control groups are the machine's.
    _lock: File,
}

impl Installation {
    /// Begins to install. This takes half a minute, in which the packages can be built. Waits
    /// while another installation exists.
    pub fn start() -> Self {
        needs([CONTAINERS]);
        needs_root();
        let lock = File::create(LOCK_FILE).expect("root may create the lock file");
        lock.lock().expect("the file can be locked");
        let dir = scratch();
        let shared = scratch();
        let process =
            Process::spawn(Command::new("sh").args(["-ec", INSTALL, "sh"]).arg(dir.path()));
        Self { process, dir, binds: Vec::new(), shared, _lock: lock }
    }

    /// Waits until Debian is installed. `binds` are directories of this machine, with their paths
    /// in the systems.
    pub fn finish(&mut self, binds: &[(&Path, &str)]) {
        self.process.wait_timeout(Duration::from_mins(20)).success();
        let binds = binds.iter();
        let binds = binds.map(|(from, to)| format!("--bind-ro={}:{to}", from.display()));
        self.binds = binds.collect();
        self.binds.push(format!("--bind={}:/mnt/backup", self.shared.path().display()));
    }

    /// Empties `/mnt/backup`, for another cluster with the same backup location.
    pub fn clear_shared_storage(&self) -> Result<()> {
        let mut find = Command::new("find");
        output(find.arg(self.shared.path()).args(["-mindepth", "1", "-delete"])).map(drop)
    }
}

/// Moves this thread to a network of its own, in which systems can reach each other.
pub fn create_network() -> Result<()> {
    use_own_network();
    let script = "\
        ip link add systems type bridge
        ip address add 10.0.0.254/24 dev systems
        ip link set systems up";
    output(Command::new("sh").args(["-ec", script])).map(drop)
}

/// Starts the systems m1, m2 and so on, with the addresses 10.0.0.1, 10.0.0.2 and so on.
pub fn cluster(installation: &Installation, count: u8) -> Result<Vec<System>> {
    let systems = (1..=count).map(|number| System::start(installation, number));
    let mut systems: Vec<_> = systems.collect();
    systems.iter_mut().try_for_each(System::await_boot)?;
    Ok(systems)
}

/// Starts a container in control groups of its own, since the host may not run systemd.
const START: &str = r#"
name=$1
shift
for root in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
    if [ -e $root/cgroup.procs ]; then
        mkdir -p $root/quorate-$name
        echo $$ > $root/quorate-$name/cgroup.procs
    fi
done
exec systemd-nspawn --quiet --boot --console=pipe --volatile=overlay --register=no --keep-unit \
    --network-bridge=systems --machine=$name "$@"
"#;

/// A running system. It stops when this is dropped.
pub struct System {
    /// `m1`, `m2` and so on.
    pub name: String,
    /// The last number of its address.
    number: u8,
    container: Process,
    /// The commands of its shell.
    group: ProcessGroup,
    /// The id of its first process.
    pub init: String,
}

impl System {
    /// Starts a system with the address 10.0.0.`number`. Needs [`create_network`].
    fn start(installation: &Installation, number: u8) -> Self {
        let name = format!("m{number}");
        let mut boot = Command::new("sh");
        boot.args(["-ec", START, "sh", &name, "--directory"]);
        boot.arg(installation.dir.path()).args(&installation.binds);
        Self {
            name,
            number,
            container: Process::spawn(&mut boot),
            group: ProcessGroup::default(),
            init: String::new(),
        }
    }

    /// Waits until all services run, and connects the system with the others.
    fn await_boot(&mut self) -> Result<()> {
        let pid = self.container.pid();
        let enter = |init: &str, args: &[&str]| {
            let mut enter = Command::new("nsenter");
            enter.args(["--target", init]).args(args);
            enter
        };
        self.init = try_wait_for("running system", BOOT_LIMIT, || {
            let children = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
            let Some(init) = children.split_whitespace().next() else {
                return Ok(None);
            };
            let status = enter(init, &["--all", "systemctl", "is-system-running"]).output()?;
            Ok(status.status.success().then(|| init.to_owned()))
        })?;
        let address = format!("10.0.0.{}/24", self.number);
        for args in [
            &["--net", "ip", "address", "add", &address, "dev", "host0"][..],
            &["--net", "ip", "link", "set", "host0", "up"],
        ] {
            output(&mut enter(&self.init, args))?;
        }
        self.run("ln -s /packages/quorate* /root")
    }

    /// Runs a shell script as root, which must succeed.
    pub fn run(&self, script: &str) -> Result<()> {
        let mut enter = Command::new("nsenter");
        output(enter.args(["--all", "--target", &self.init, "sh", "-ec", script])).map(drop)
    }

    /// Calls `work` with a shell of root in a directory.
    pub fn with_shell<T>(&self, dir: &str, work: impl FnOnce(&Shell<'_>) -> T) -> T {
        work(&Shell {
            group: &self.group,
            dir: Path::new("/"),
            env: &[
                ("BASH_ENV", "/root/.bash_env"),
                ("DEBIAN_FRONTEND", "noninteractive"),
                ("HOME", "/root"),
                ("PATH", "/usr/local/bin:/usr/sbin:/usr/bin"),
            ],
            enter: &["nsenter", "--all", "--target", &self.init, "env", "--chdir", dir],
        })
    }
}

impl Drop for System {
    fn drop(&mut self) {
        // All other processes end with the first one. Fails if it has already ended.
        let init = self.init.parse().ok().and_then(Pid::from_raw);
        let _ = init.map(|init| kill_process(init, Signal::KILL));
        let _ = try_wait_for("its end", BOOT_LIMIT, || Ok(self.container.status()));
        let groups = format!("*/quorate-{}*", self.name);
        let mut remove = Command::new("find");
        remove.args(["/sys/fs/cgroup", "-depth", "-type", "d", "-path", &groups, "-delete"]);
        let _ = remove.status();
    }
}
