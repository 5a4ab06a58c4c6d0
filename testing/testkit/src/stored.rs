//! Frozen samples of what earlier builds have stored, in `testdata/stored`.
//!
//! A sample is one archive, which [`write()`] creates once with the programs of one build:
//!
//! | path | content |
//! |---|---|
//! | `m0/`, `m1/`, `m2/` | data directories with a checkpoint, and unequal logs after it |
//! | `backup/`, `snapshot.db` | a continuous backup and a snapshot of the same state |
//! | `state.txt`, `members.txt` | that state and its members, as the build itself served them |
//! | `encrypted-backup/`, `backup.key` | a backup of an earlier state |
//! | `encrypted-state.txt` | that earlier state |
//! | `cluster/`, `init-time` | the files of `quorate init`, if the build has it, and their Unix time |
//!
//! `m0` was killed first, and lacks acknowledged writes. `m1` was killed next. `m2` was the leader
//! and was stopped: its last entry is not committed, and has no effect if it is.
//!
//! Peer URLs are part of the data. They are Unix sockets with relative paths, so a sample needs no
//! fixed port, and any number of copies can run at once.

mod generate;
mod state;
mod writes;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_programs::workspace::root;
use tempfile::TempDir;

use crate::{Member, run, scratch};
pub use generate::{WORK_DIR, write};
pub use state::{assert_same, read_members, read_state};
pub use writes::{MISTAKE, UNDONE_KEY};

/// The password of `root`.
pub const ROOT_PASSWORD: &str = "sample";
/// The names of the members, and of their directories in a sample.
pub const NAMES: [&str; 3] = ["m0", "m1", "m2"];

/// Returns the path of a sample's archive.
pub fn archive(name: &str) -> PathBuf {
    root().join(format!("testdata/stored/{name}.tar.gz"))
}

/// An unpacked copy of a sample, which a test may change.
pub struct Sample {
    scratch: TempDir,
}

impl Sample {
    /// Unpacks the sample with this name.
    #[track_caller]
    pub fn unpack(name: &str) -> Self {
        Self::unpack_file(&archive(name))
    }

    #[track_caller]
    fn unpack_file(archive: &Path) -> Self {
        let scratch = scratch();
        run(Command::new("tar").arg("-xzf").arg(archive).current_dir(scratch.path())).success();
        Self { scratch }
    }

    /// Returns a path in the copy.
    pub fn path(&self, name: &str) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// Reads a text file of the sample.
    #[track_caller]
    pub fn text(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).expect("a file of the sample")
    }

    /// Moves the data directories to three members of `server`, which must not outlive the sample.
    /// Start them with [`Member::restart`]: [`Member::start`] would replace their flags.
    #[track_caller]
    pub fn members(&self, server: &Path) -> [Member; 3] {
        let members = connected_members(server, self.scratch.path());
        for member in &members {
            fs::rename(self.path(&member.name), member.data_dir()).expect("a data directory");
        }
        members
    }
}

/// Returns members whose peer sockets are in `work_dir`.
fn connected_members(server: &Path, work_dir: &Path) -> [Member; 3] {
    let peer_url = |name: &str| format!("unix://{name}.socket:2380");
    let initial_cluster = NAMES.map(|name| format!("{name}={}", peer_url(name))).join(",");
    NAMES.map(|name| {
        let mut member = Member::new(server, name);
        member.initial_cluster.clone_from(&initial_cluster);
        member.wrapper = ["sh", "-c", r#"cd "$0" && exec "$@""#].map(str::to_owned).into();
        member.wrapper.push(work_dir.display().to_string());
        member.flags = vec![
            format!("--listen-peer-urls={}", peer_url(name)),
            format!("--initial-advertise-peer-urls={}", peer_url(name)),
            "--bcrypt-cost=4".to_owned(),
            // The history ages, but must stay.
            "--auto-compaction-retention=0".to_owned(),
        ];
        member
    })
}

/// Starts or restarts members with their flags, waits until they serve, and logs in as root.
#[track_caller]
pub fn start_as_root(members: &mut [Member]) {
    members.iter_mut().for_each(Member::restart);
    for member in members {
        member.token = None;
        member.wait_ready();
        member.log_in("root", ROOT_PASSWORD);
    }
}

/// Sends a request to `/v2/{path}` as root. Returns the body of a successful response.
#[track_caller]
fn v2_as_root(member: &Member, method: &str, path: &str, body: &str) -> serde_json::Value {
    let authorization = format!("Basic {}", crate::base64(format!("root:{ROOT_PASSWORD}")));
    let is_json = body.starts_with('{');
    let kind = if is_json { "application/json" } else { "application/x-www-form-urlencoded" };
    let headers = [("Content-Type", kind), ("Authorization", &authorization)];
    let response = member.http(method, &format!("/v2/{path}"), &headers, body);
    let status = response.status;
    let text = response.text();
    assert!(status < 300, "{method} {path}: {status} {text}");
    serde_json::from_str(&text).expect("JSON")
}
