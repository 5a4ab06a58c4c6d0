//! What tests need from the operating system beyond POSIX.
//!
//! Facts about processes come from `/proc` on Linux, and from `ps` and `lsof` elsewhere. Namespaces
//! and mounts need root on Linux.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use quorate_programs::output;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpSocket;

const HAS_PROC: bool = cfg!(target_os = "linux");

/// Returns the memory of a process without mapped files, in KiB. Other systems than Linux count
/// mapped files, too.
pub fn anonymous_kib(pid: u32) -> Result<u64> {
    memory_kib(pid, "RssAnon:")
}

/// Returns the memory of a process including mapped files, in KiB.
pub fn resident_kib(pid: u32) -> Result<u64> {
    memory_kib(pid, "VmRSS:")
}

fn memory_kib(pid: u32, field: &str) -> Result<u64> {
    if !HAS_PROC {
        return portable::resident_kib(pid);
    }
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let mut lines = status.lines();
    let kib = lines.find_map(|line| line.strip_prefix(field)?.strip_suffix(" kB"));
    Ok(kib.with_context(|| format!("no {field}"))?.trim().parse()?)
}

/// Returns the number of file descriptors that a process has open.
pub fn open_files(pid: u32) -> Result<usize> {
    if !HAS_PROC {
        return portable::open_files(pid);
    }
    Ok(fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Returns the number of threads of a process. Needs Linux.
pub fn threads(pid: u32) -> Result<usize> {
    Ok(fs::read_dir(format!("/proc/{pid}/task"))?.count())
}

/// Lets this program open thousands of files. The usual soft limit is 1,024 or less.
pub fn raise_open_files_limit() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    // macOS refuses more, although its hard limit is infinite.
    let files = limit.maximum.unwrap_or(u64::MAX).min(10_240);
    limit.current = limit.current.map(|current| current.max(files));
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Finds the process that has a TCP connection on loopback from one port to another.
pub fn owner_of_connection(pids: &[u32], from: u16, to: u16) -> Result<Option<u32>> {
    if !HAS_PROC {
        for pid in pids {
            if portable::has_connection(*pid, from, to)? {
                return Ok(Some(*pid));
            }
        }
        return Ok(None);
    }
    // Under load, this file has many thousand lines.
    let table = fs::read_to_string("/proc/net/tcp").context("the kernel's table of sockets")?;
    let Some(inode) = socket_inode(&table, from, to) else {
        return Ok(None);
    };
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    Ok(pids.iter().copied().find(|pid| {
        // The process may have ended.
        let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter();
        (files.flatten().flatten())
            .any(|file| fs::read_link(file.path()).is_ok_and(|target| target == socket))
    }))
}

/// The columns of the table are: number, local address, remote address, state, queues, timer,
/// retransmits, user, timeout, inode.
fn socket_inode(table: &str, from: u16, to: u16) -> Option<&str> {
    let (from, to) = (format!(":{from:04X}"), format!(":{to:04X}"));
    table.lines().find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let matches = fields.next()?.ends_with(&from) && fields.next()?.ends_with(&to);
        matches.then(|| fields.nth(6))?
    })
}

/// The functions for other systems than Linux. They work there, too, and an interop test runs them.
pub mod portable {
    use super::{Command, Result, output};

    /// See [`super::resident_kib`].
    pub fn resident_kib(pid: u32) -> Result<u64> {
        let text = output(Command::new("ps").args(["-o", "rss=", "-p", &pid.to_string()]))?;
        Ok(text.trim().parse()?)
    }

    /// See [`super::open_files`].
    pub fn open_files(pid: u32) -> Result<usize> {
        let text = lsof(pid, "-Ff")?;
        let descriptors = text.lines().filter_map(|line| line.strip_prefix('f'));
        Ok(descriptors.filter(|name| name.parse::<u32>().is_ok()).count())
    }

    /// Whether a process has a TCP connection on loopback from one port to another.
    pub fn has_connection(pid: u32, from: u16, to: u16) -> Result<bool> {
        let name = format!("n127.0.0.1:{from}->127.0.0.1:{to}");
        Ok(lsof(pid, "-Fn")?.lines().any(|line| line == name))
    }

    /// Prints nothing if the process has ended.
    fn lsof(pid: u32, fields: &str) -> Result<String> {
        let mut lsof = Command::new("lsof");
        lsof.args(["-nP", fields, "-p", &pid.to_string()]);
        Ok(String::from_utf8(lsof.output()?.stdout)?)
    }
}

/// Declares that a test needs root.
///
/// # Panics
/// For other users.
#[track_caller]
pub fn needs_root() {
    assert!(rustix::process::geteuid().is_root(), "this test needs root");
}

/// Moves this thread, and all that it starts, to a network in which every port is free.
///
/// # Panics
/// Unless this is root on Linux.
#[track_caller]
pub fn use_own_network() {
    quorate_programs::needs::needs([quorate_programs::needs::IP]);
    unshare(Namespace::Network);
    crate::run(Command::new("ip").args(["link", "set", "lo", "up"])).success();
}

/// Lets this thread, and all that it starts, mount file systems that nobody else sees.
///
/// # Panics
/// Unless this is root on Linux.
#[track_caller]
pub fn use_own_mounts() {
    unshare(Namespace::Mounts);
    crate::run(Command::new("mount").args(["--make-rprivate", "/"])).success();
}

/// Creates a TCP socket in the network namespace of this file. Needs root on Linux.
pub(crate) fn socket_in(namespace: &Path) -> Result<TcpSocket> {
    let create = || {
        enter_network(fs::File::open(namespace)?)?;
        Ok(TcpSocket::new_v4()?)
    };
    std::thread::scope(|scope| scope.spawn(create).join().expect("it does not panic"))
}

#[cfg(target_os = "linux")]
fn enter_network(namespace: fs::File) -> Result<()> {
    Ok(nix::sched::setns(namespace, nix::sched::CloneFlags::CLONE_NEWNET)?)
}

#[cfg(not(target_os = "linux"))]
fn enter_network(_: fs::File) -> Result<()> {
    anyhow::bail!("this test needs Linux")
}

enum Namespace {
    Network,
    Mounts,
}

#[cfg(target_os = "linux")]
#[track_caller]
fn unshare(namespace: Namespace) {
    use nix::sched::CloneFlags;
    needs_root();
    let flags = match namespace {
        Namespace::Network => CloneFlags::CLONE_NEWNET,
        Namespace::Mounts => CloneFlags::CLONE_NEWNS,
    };
    nix::sched::unshare(flags).expect("this test needs the right to create namespaces");
}

#[cfg(not(target_os = "linux"))]
#[track_caller]
fn unshare(_: Namespace) {
    panic!("this test needs Linux");
}

/// A mounted file system. It is detached when this is dropped, so that its directory can be
/// deleted.
#[must_use]
pub struct Mount(PathBuf);

impl Mount {
    /// Mounts an empty tmpfs on a directory, which is created. Call [`use_own_mounts`] first.
    pub fn tmpfs(dir: &Path, mib: u32) -> Result<Self> {
        fs::create_dir_all(dir)?;
        Self::new(dir, &["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs"])
    }

    /// Mounts an empty ext4 on a directory, which is created. Unlike a tmpfs, it does not count as
    /// memory. Call [`use_own_mounts`] first.
    pub fn ext4(dir: &Path, mib: u64) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let image = dir.with_extension("image");
        fs::File::create(&image)?.set_len(mib << 20)?;
        output(Command::new("mkfs.ext4").args(["-q", "-m0"]).arg(&image))?;
        Self::new(dir, &["-o", "loop", &image.to_string_lossy()])
    }

    /// Returns the bytes that are in use on this file system.
    pub fn used_bytes(&self) -> Result<u64> {
        let usage = rustix::fs::statvfs(&self.0)?;
        Ok((usage.f_blocks - usage.f_bfree) * usage.f_frsize)
    }

    /// Runs `mount ARGUMENTS PATH`. Call [`use_own_mounts`] first.
    pub fn new(path: &Path, arguments: &[&str]) -> Result<Self> {
        output(Command::new("mount").args(arguments).arg(path))?;
        Ok(Self(path.to_owned()))
    }

    /// Changes the options, such as `ro`.
    pub fn remount(&self, options: &str) -> Result<()> {
        let options = format!("remount,{options}");
        output(Command::new("mount").args(["-o", &options]).arg(&self.0)).map(drop)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = output(Command::new("umount").arg("--lazy").arg(&self.0));
    }
}

/// A control group in which the kernel enforces a memory limit. Drop it after its processes.
pub struct MemoryLimit(PathBuf);

impl MemoryLimit {
    /// Creates the group. Needs root on Linux, with either version of control groups.
    pub fn new(mib: u64) -> Result<Self> {
        let name = format!("quorate-{}-{}", std::process::id(), fastrand::u32(..));
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let dir = match groups.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, parent)) => format!("memory{parent}/{name}"),
            // In version 2, a group that has processes cannot limit its children.
            None => name,
        };
        let group = Self(Path::new("/sys/fs/cgroup").join(dir));
        fs::create_dir(&group.0).context("a control group")?;
        group.resize(mib)?;
        Ok(group)
    }

    /// Changes the limit, also while programs run.
    pub fn resize(&self, mib: u64) -> Result<()> {
        let files = ["memory.limit_in_bytes", "memory.max"].map(|name| self.0.join(name));
        let file = files.iter().find(|file| file.exists()).context("a memory controller")?;
        Ok(fs::write(file, (mib << 20).to_string())?)
    }

    /// Returns the command that runs a program in this group.
    pub fn wrapper(&self) -> Vec<String> {
        let processes = self.0.join("cgroup.procs").display().to_string();
        let script = r#"echo $$ > "$0" && exec "$@""#;
        vec!["sh".into(), "-c".into(), script.into(), processes]
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::owner_of_connection;

    #[test]
    fn a_connection_belongs_to_the_process_that_opened_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let [from, to] = [client.local_addr(), client.peer_addr()].map(|end| end.unwrap().port());
        let pid = std::process::id();
        assert_eq!(owner_of_connection(&[1, pid], from, to).unwrap(), Some(pid));
        assert_eq!(owner_of_connection(&[1], from, to).unwrap(), None);
    }
}
