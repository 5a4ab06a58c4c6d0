//! `quorate util recover`: asks the server of a data directory to restart with
//! `--force-new-cluster`.
//!
//! The request is a file in that directory. Without a quorum no user can log in, so access to the
//! data is the only authority that can be checked. The server writes the result to another file.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_node::data_dir;
use quorate_node::disk::{DirLock, FsDisk};

/// Is empty, or contains [`IGNORE_BACKUP`]. The server removes it when it has decided.
pub(crate) const REQUEST: &str = "recover";
pub(crate) const IGNORE_BACKUP: &str = "ignore-backup";
/// Stays until the next request, because several commands may wait for it.
pub(crate) const RESULT: &str = "recover.result";
/// Begins the result of a recovery that has succeeded.
pub(crate) const DONE: &str = "recovered";
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout for a server to take the request.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for it to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the command, and returns the text for the operator.
pub(crate) fn request(path: &Path, ignores_backup: bool) -> Result<String, String> {
    data_dir::check(path)
        .map_err(|error| format!("{error}: run this beside a member that has data"))?;
    let disk = FsDisk::open(path).map_err(|error| error.to_string())?;
    if DirLock::take(&disk).is_ok() {
        return Err(format!(
            "no server runs in {}: start it first",
            path.display()
        ));
    }
    let _ = fs::remove_file(path.join(RESULT));
    let option = if ignores_backup { IGNORE_BACKUP } else { "" };
    // Not `replace_file`: the server may run as another user, and must be able to read it.
    let unfinished = path.join(REQUEST).with_extension("tmp");
    fs::write(&unfinished, option)
        .and_then(|()| fs::set_permissions(&unfinished, fs::Permissions::from_mode(0o644)))
        .and_then(|()| fs::rename(unfinished, path.join(REQUEST)))
        .map_err(|error| format!("{}: {error}", path.display()))?;
    let began = Instant::now();
    while began.elapsed() < RESTART_TIMEOUT {
        std::thread::sleep(POLL_INTERVAL);
        let result = fs::read_to_string(path.join(RESULT)).unwrap_or_default();
        if let Some(result) = result.strip_suffix('\n').map(str::to_owned) {
            return if result.starts_with(DONE) {
                Ok(result)
            } else {
                Err(result)
            };
        }
        if began.elapsed() > ACCEPT_TIMEOUT && fs::remove_file(path.join(REQUEST)).is_ok() {
            return Err("the server does not respond: it is not a member, or runs without --join. Nothing was changed. \
                Without --join, restart it once with --force-new-cluster. If it was removed and has the only data, \
                stop it, and restore the snapshot that `quorate util export` makes of it".to_owned());
        }
    }
    Err("the server has not finished the recovery: see its log".to_owned())
}
