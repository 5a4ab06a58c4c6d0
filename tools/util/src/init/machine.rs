//! A machine's folder: its settings, certificate and secrets, and the scripts that use them.

use std::fs;
use std::path::{Path, PathBuf};

use quorate_net::tls::write_new;

use super::folder;
use super::host::{CLIENT_PORT, Host, PEER_PORT};
use super::operator::{Operator, SETTINGS};
use crate::certificates::issue_member;
use crate::output::Result;

/// The same for all machines: they read `settings`.
const SCRIPTS: [(&str, &str); 2] =
    [("install.sh", include_str!("install.sh")), ("run.sh", include_str!("run.sh"))];

pub(super) fn create(path: &Path, host: &Host, operator: &Operator) -> Result<()> {
    folder::create(path, |temporary| {
        issue_member(&operator.authority, temporary, &[host.to_string()])?;
        for (name, secret) in &operator.secrets {
            write_new(&temporary.join(name), 0o600, secret.bytes())?;
        }
        for (name, script) in SCRIPTS {
            write_new(&temporary.join(name), 0o700, script)?;
        }
        // It may contain credentials for the backup.
        write_new(&temporary.join(SETTINGS), 0o600, &settings(host, operator.settings.text()))
    })
}

/// Returns the folder of any machine in `dir`.
pub(super) fn find_any(dir: &Path) -> Option<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).find(|path| path.join("member.crt").exists())
}

fn settings(host: &Host, shared_settings: &str) -> String {
    let listen_client_url = host.listen_url(CLIENT_PORT);
    let client_url = host.url(CLIENT_PORT);
    let listen_peer_url = host.listen_url(PEER_PORT);
    let peer_url = host.url(PEER_PORT);
    format!(
        "\
{shared_settings}
# The settings of this member.
ETCD_NAME={host}
ETCD_LISTEN_CLIENT_URLS={listen_client_url}
ETCD_ADVERTISE_CLIENT_URLS={client_url}
ETCD_LISTEN_PEER_URLS={listen_peer_url}
ETCD_INITIAL_ADVERTISE_PEER_URLS={peer_url}
"
    )
}
