//! Runs MinIO, an S3-compatible server, with one bucket.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::member::{self, Member};
use crate::{http, tools};

const USER: &str = "quorate";
const PASSWORD: &str = "only-for-tests";

/// Has the bucket `backups`.
pub(crate) struct Minio(pub(crate) Member);

impl Minio {
    pub(crate) fn start(dir: &Path) -> Result<Self> {
        let programs = tools::ensure_conda("minio", &["minio-server=2025.01.20.14.49.07"])?;
        let (data, (port, _)) = (dir.join("minio"), member::free_ports());
        std::fs::create_dir_all(data.join("backups"))?;
        let mut command = Command::new(programs.join("minio"));
        command.args(["server", "--quiet", &format!("--address=127.0.0.1:{port}")]);
        command.arg(data).env("HOME", dir).envs([
            ("MINIO_ROOT_USER", USER),
            ("MINIO_ROOT_PASSWORD", PASSWORD),
            ("MINIO_BROWSER", "off"),
            ("MINIO_UPDATE", "off"),
        ]);
        let mut minio = Member::run(command, dir.join("minio.log"), port)?;
        let health = || http::get(port, "/minio/health/cluster");
        minio.await_answer(|| health().is_ok_and(|response| response.status == 200))?;
        Ok(Self(minio))
    }

    /// The variables with which a client reaches it.
    pub(crate) fn variables(&self) -> [(&'static str, String); 5] {
        [
            ("AWS_ENDPOINT", member::url(self.0.client_port)),
            ("AWS_ALLOW_HTTP", "true".to_owned()),
            ("AWS_ACCESS_KEY_ID", USER.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", PASSWORD.to_owned()),
            ("NO_PROXY", "127.0.0.1".to_owned()),
        ]
    }
}
