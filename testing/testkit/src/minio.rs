//! Runs MinIO, an S3-compatible server, with one bucket.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::{Port, Process, http, scratch, wait_until};

const USER: &str = "quorate";
const PASSWORD: &str = "only-for-tests";

/// Has the bucket `backups`.
pub struct Minio {
    /// The process of the latest start.
    pub process: Process,
    command: Command,
    port: Port,
    _data: TempDir,
}

impl Minio {
    /// Starts `minio` from a directory of programs, and waits until it serves.
    pub fn start(programs: &Path) -> Self {
        Self::start_on(programs, "127.0.0.1")
    }

    /// Like [`Self::start`], on an address that includes loopback, such as 0.0.0.0.
    pub fn start_on(programs: &Path, address: &str) -> Self {
        let (data, port) = (scratch(), Port::reserve());
        std::fs::create_dir_all(data.path().join("objects/backups")).expect("a bucket");
        let mut command = Command::new(programs.join("minio"));
        command.args(["server", "--quiet", &format!("--address={address}:{}", port.number)]);
        command.arg(data.path().join("objects"));
        command.env("HOME", data.path()).envs([
            ("MINIO_ROOT_USER", USER),
            ("MINIO_ROOT_PASSWORD", PASSWORD),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ]);
        let process = Process::spawn(&mut command);
        let health = || http::get(port.number, "/minio/health/cluster");
        wait_until("MinIO", || health().is_ok_and(|response| response.status == 200));
        Self { process, command, port, _data: data }
    }

    /// Kills it if it runs, and starts it again. Does not wait for it.
    pub fn restart(&mut self) {
        self.process.kill();
        self.process = Process::spawn(&mut self.command);
    }

    /// Returns the variables with which a client reaches it.
    pub fn variables(&self) -> [(&'static str, String); 5] {
        [
            ("AWS_ENDPOINT", self.port.url()),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
            ("AWS_ACCESS_KEY_ID", USER.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", PASSWORD.to_owned()),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ]
    }
}
