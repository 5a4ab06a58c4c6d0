//! Refuses to form a cluster with a secret that depends on how its file was saved.
//!
//! SECRET-3: only a new cluster without data is refused. A member with data starts, a server joins,
//!     and a restore or a rescue runs, because they need the secret as it is. That includes a new
//!     backup key of an existing cluster, which `doctor` reports.

use std::path::{Path, PathBuf};

use quorate_net::tls::Tls;
use quorate_secret::Flaw;

use crate::config::Config;

/// A secret with which a server must not form a new cluster.
#[derive(Debug, thiserror::Error)]
#[error(
    "refusing to form a new cluster: --{flag} {} {flaw}, so a copy of its text would be a \
     different secret. If a backup or a cluster already uses the file, keep an exact copy. Then \
     save it as one line of UTF-8 without a byte order mark, or create a new file with \
     `quorate util secret FILE`",
    path.display()
)]
pub struct FlawedSecret {
    flag: &'static str,
    path: PathBuf,
    flaw: Flaw,
}

/// Checks the secrets of a server that is about to form a new cluster. Reads no file.
pub(crate) fn check_new_cluster(config: &Config, tls: &Tls) -> Result<(), FlawedSecret> {
    if let Some(backup) = &config.member.backup
        && let Some(file) = &backup.location.key_file
    {
        check("backup-key-file", file.path(), file.flaw())?;
    }
    if let Some(path) = &config.tls.join_secret_file {
        check("join-secret-file", path, tls.join_secret_flaw())?;
    }
    if let Some(path) = &config.root_password_file {
        check("root-password-file", path, config.member.root_password_flaw)?;
    }
    Ok(())
}

fn check(flag: &'static str, path: &Path, flaw: Option<Flaw>) -> Result<(), FlawedSecret> {
    flaw.map_or(Ok(()), |flaw| Err(FlawedSecret { flag, path: path.to_owned(), flaw }))
}
