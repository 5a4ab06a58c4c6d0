//! Data directories that a server must reject: it exits with code 1 and an error message, and changes nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use crc_fast::crc32_iscsi;

use super::connections;
use crate::member::{self, Member};
use crate::{full_disk, tools, workspace};

/// Runs all cases, and returns how many. `used` contains the data directory of a stopped server.
pub(super) fn all(server: &Path, used: &Path) -> Result<usize> {
    let note = connections::too_many(server)?;
    println!("more connections than files: {note}");
    let dir = workspace::empty_dir("bad-input-dirs")?;
    let data = member::data_dir(used);
    let cases = Cases { server, dir: &dir };
    let mut errors = vec![
        ("a directory that another server has", cases.in_use()?),
        ("a file in place of the directory", cases.file()?),
        ("a directory of etcd", cases.etcd()?),
        ("a directory of a newer version", cases.newer(&data)?),
        (
            "a directory without identity",
            cases.without_identity(&data)?,
        ),
        ("a name that is too long", cases.long_name()?),
        ("a directory that cannot be made", cases.cannot_be_made()?),
    ];
    match tools::use_own_mounts() {
        Ok(()) => errors.extend([
            ("an empty directory, read-only", cases.read_only(None)?),
            ("a used directory, read-only", cases.read_only(Some(&data))?),
            ("a disk that is full", cases.full()?),
        ]),
        Err(error) => println!("read-only directories and a full disk: skipped: {error}"),
    }
    for (name, error) in &errors {
        println!("{name}: {error}");
    }
    Ok(errors.len() + 1)
}

/// Each case returns the server's error.
struct Cases<'a> {
    server: &'a Path,
    dir: &'a Path,
}

impl Cases<'_> {
    /// Starts the server in `data`. It must exit with code 1, and an error that contains `wanted`.
    fn refused(&self, data: &Path, wanted: &str) -> Result<String> {
        let (client, peer) = member::free_ports();
        let (client, peer) = (member::url(client), member::url(peer));
        // Kill the server if it starts after all.
        let output = Command::new("timeout")
            .args(["--signal=KILL", "20"])
            .arg(self.server)
            .arg(format!("--data-dir={}", data.display()))
            .arg(format!("--initial-cluster=default={peer}"))
            .args(member::addresses(&client, &peer))
            .output()?;
        let (status, text) = (output.status, String::from_utf8_lossy(&output.stderr));
        let last = text.lines().last().unwrap_or_default();
        let is_said_once = last.contains(wanted) && text.matches(wanted).count() == 1;
        ensure!(status.code() == Some(1) && is_said_once, "{status}: {text}");
        Ok(last.to_owned())
    }

    fn copy(&self, name: &str, data: &Path) -> Result<PathBuf> {
        let copy = self.dir.join(name);
        let mut copying = Command::new("cp");
        tools::run(
            copying
                .args(["-r", "--sparse=always"])
                .args([data, copy.as_path()]),
        )?;
        Ok(copy)
    }

    fn in_use(&self) -> Result<String> {
        let _holder = Member::start(self.server, self.dir, &[])?;
        self.refused(&member::data_dir(self.dir), "is in use by another process")
    }

    fn file(&self) -> Result<String> {
        let path = self.dir.join("file");
        fs::write(&path, "not a directory")?;
        let refused = self.refused(&path, "File exists")?;
        ensure!(fs::read(&path)? == b"not a directory");
        Ok(refused)
    }

    fn etcd(&self) -> Result<String> {
        let path = self.dir.join("etcd");
        fs::create_dir_all(path.join("member/wal"))?;
        let refused = self.refused(&path, "is etcd's")?;
        let files = fs::read_dir(&path)?.count();
        ensure!(files == 1, "something was written to it");
        Ok(refused)
    }

    /// An `identity` file of format version 2, with a valid checksum.
    fn newer(&self, data: &Path) -> Result<String> {
        let copy = self.copy("newer", data)?;
        let path = copy.join("identity");
        let mut bytes = fs::read(&path)?;
        bytes[8..12].copy_from_slice(&2_u32.to_le_bytes());
        let end = bytes.len() - 4;
        let crc = crc32_iscsi(&bytes[..end]).to_le_bytes();
        bytes[end..].copy_from_slice(&crc);
        fs::write(&path, &bytes)?;
        let refused = self.refused(&copy, "identity has format version 2")?;
        ensure!(fs::read(&path)? == bytes, "the identity was changed");
        Ok(refused)
    }

    fn without_identity(&self, data: &Path) -> Result<String> {
        let copy = self.copy("nameless", data)?;
        fs::remove_file(copy.join("identity"))?;
        self.refused(&copy, "the file is missing, but there is a")
    }

    fn long_name(&self) -> Result<String> {
        self.refused(&self.dir.join("n".repeat(300)), "name too long")
    }

    fn cannot_be_made(&self) -> Result<String> {
        let data = Path::new("/proc/quorate/data");
        self.refused(data, "cannot create the data directory")
    }

    fn read_only(&self, used: Option<&Path>) -> Result<String> {
        let path = match used {
            Some(data) => self.copy("read-only-used", data)?,
            None => self.dir.join("read-only"),
        };
        fs::create_dir_all(&path)?;
        let mut mount = Command::new("mount");
        tools::run(mount.args(["--bind", "-o", "ro"]).args([&path, &path]))?;
        self.refused(&path, "Read-only file system")
    }

    fn full(&self) -> Result<String> {
        let path = self.dir.join("full");
        full_disk::mount(&path, 1)?;
        self.refused(&path, "not enough disk space for a new data directory")
    }
}
