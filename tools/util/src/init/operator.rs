//! The operator's folder: the CA, the secrets, the shared settings, and variables for `quoratectl`.

use std::fmt::Display;
use std::path::{Path, PathBuf};

use quorate_daemon::config::EnvironmentFile;
use quorate_net::tls::{Authority, write_new};
use quorate_proto::shell;
use quorate_secret::Secret;

use super::folder;
use super::host::{self, CLIENT_PORT, Host, OPERATOR, PEER_PORT};
use crate::certificates::read_authority;
use crate::output::{Result, named, note};
use crate::secret;
use crate::variables::{read_variables, warn_of_ignored_lines};

/// The file of settings, in the operator's folder and in each machine's.
pub(super) const SETTINGS: &str = "settings";
/// The variables for `quoratectl`.
pub(super) const ENV: &str = "env";
pub(super) const BACKUP_KEY: &str = "backup.key";
const JOIN_SECRET: &str = "join-secret";
const SECRETS: [&str; 3] = [JOIN_SECRET, "root-password", BACKUP_KEY];

/// The content of the operator's folder.
pub(super) struct Operator {
    pub(super) authority: Authority,
    /// The name and the content of each file.
    pub(super) secrets: Vec<(&'static str, Secret)>,
    /// The operator may have edited them, for example to add credentials.
    pub(super) settings: EnvironmentFile,
}

impl Operator {
    /// The folder's path below `--dir`.
    pub(super) fn path(dir: &Path) -> PathBuf {
        dir.join(OPERATOR)
    }

    /// Writes the folder of a new cluster.
    pub(super) fn create(dir: &Path, hosts: &[Host], backup_to: &str) -> Result<()> {
        let path = Self::path(dir);
        let variables = client_variables(&std::path::absolute(&path)?, hosts);
        folder::create(&path, |temporary| {
            write_authority(dir, temporary)?;
            for name in SECRETS {
                write_new(&temporary.join(name), 0o600, &secret::generate())?;
            }
            write_new(&temporary.join(SETTINGS), 0o600, &shared_settings(hosts, backup_to))?;
            write_new(&temporary.join(ENV), 0o600, &variables)
        })
    }

    /// Fails if a file is missing (INIT-3).
    pub(super) fn open(dir: &Path) -> Result<Self> {
        let path = Self::path(dir);
        let mut secrets = Vec::new();
        for name in SECRETS {
            let file = path.join(name);
            let secret = Secret::read(&file).map_err(|error| advise_copy(named(&file, &error)))?;
            secrets.push((name, secret));
        }
        let settings = read_variables(&path.join(SETTINGS)).map_err(advise_copy)?;
        warn_of_ignored_lines(&path.join(SETTINGS), &settings);
        let authority = read_authority(&path)?;
        Ok(Self { authority, secrets, settings })
    }

    /// Warns of flaws in secrets that the operator has replaced. They are copied as they are, since
    /// a running cluster may need them (INIT-3). The servers refuse to form a new one.
    pub(super) fn warn_of_flaws(&self, dir: &Path) {
        for (name, secret) in &self.secrets {
            let flaw = match *name {
                JOIN_SECRET => secret.flaw_of_list(),
                BACKUP_KEY => secret.flaw(),
                _ => secret.flaw_of_password(),
            };
            if let Some(flaw) = flaw {
                note(format!(
                    "warning: {} {flaw}. Keep it if the cluster exists already. Otherwise, save it \
                     in every folder as one line of UTF-8 without a byte order mark",
                    Self::path(dir).join(name).display()
                ));
            }
        }
    }

    pub(super) fn backup_key(&self) -> &[u8] {
        let entry = self.secrets.iter().find(|(name, _)| *name == BACKUP_KEY);
        entry.expect("all secrets were read").1.bytes()
    }

    /// Refuses a host that was meant for another cluster.
    pub(super) fn check_reachable(&self, host: &Host) -> Result<()> {
        if let Some(founder) = self.founders().first() {
            host::check_reachable(founder, host)?;
        }
        Ok(())
    }

    pub(super) fn backup_to(&self) -> &str {
        self.setting("ETCD_BACKUP_TO")
    }

    /// The hosts in `ETCD_JOIN`. Any other server can only join a cluster that has room for it.
    pub(super) fn founders(&self) -> Vec<Host> {
        let parse =
            |entry: &str| entry.parse().ok().or_else(|| entry.rsplit_once(':')?.0.parse().ok());
        self.setting("ETCD_JOIN").split(',').filter_map(parse).collect()
    }

    pub(super) fn setting(&self, name: &str) -> &str {
        self.settings.get(name)
    }
}

fn advise_copy(error: impl Display) -> String {
    format!("{error}. Restore it from your copy of this folder")
}

/// Copies the CA that the operator has put into `dir`, or creates one.
fn write_authority(dir: &Path, target: &Path) -> Result<()> {
    let cert = dir.join("ca.crt");
    let key = dir.join("ca.key");
    if !cert.exists() && !key.exists() {
        return Authority::create(&target.join("ca.crt"), &target.join("ca.key")).map(drop);
    }
    // `Operator::open` prints the warning about a CA that expires soon.
    let (authority, _) = Authority::read(&cert, &key)?;
    write_new(&target.join("ca.crt"), 0o644, authority.certificate())?;
    write_new(&target.join("ca.key"), 0o600, authority.key())
}

fn shared_settings(hosts: &[Host], backup_to: &str) -> String {
    let addresses: Vec<_> = hosts.iter().map(|host| host.with_port(PEER_PORT)).collect();
    let addresses = addresses.join(",");
    let size = hosts.len();
    format!(
        "\
# Written by `quorate init`. These settings are the same on all members. See `man quorate`.
ETCD_JOIN={addresses}
ETCD_CLUSTER_SIZE={size}
ETCD_JOIN_SECRET_FILE=/etc/quorate/join-secret
ETCD_CERT_FILE=/etc/quorate/member.crt
ETCD_KEY_FILE=/etc/quorate/member.key
ETCD_ROOT_PASSWORD_FILE=/etc/quorate/root-password
ETCD_BACKUP_TO={backup_to}
ETCD_BACKUP_KEY_FILE=/etc/quorate/backup.key
# Console access: read or write. User permissions still apply.
ETCD_CONSOLE=read
"
    )
}

/// The content of `env`. `path` is the absolute path of the operator's folder.
fn client_variables(path: &Path, hosts: &[Host]) -> String {
    let endpoints: Vec<_> = hosts.iter().map(|host| host.url(CLIENT_PORT)).collect();
    let endpoints = endpoints.join(",");
    let path = shell::quote_path(path);
    format!(
        "\
# Source this file to use quoratectl as root. If you move this folder, correct the next line.
quorate_operator={path}
export ETCDCTL_ENDPOINTS='{endpoints}'
export ETCDCTL_CACERT=\"$quorate_operator/ca.crt\"
export ETCDCTL_USER=\"root:$(head -n 1 \"$quorate_operator/root-password\" | tr -d '\\r')\"
"
    )
}
