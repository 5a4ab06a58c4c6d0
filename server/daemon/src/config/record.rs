//! The file in which a server records its settings, for `quorate rescue` and `quorate restore`.
//!
//! SETTINGS-1: the file has no secret, only the paths of files with secrets.
//! SETTINGS-2: it counts only on the machine and at the path where it was written. In a copy of the
//!     directory, it has the addresses and the backup location of another server (RESCUE-6).
//!
//! Format: docs/formats/data-dir.md.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use quorate_backup_io::Location;
use quorate_node::data_dir::SETTINGS_FILE;

use super::flags::{Flag, Kind};
use super::settings::Settings;
use super::{Config, EnvironmentFile, Variables, table};

/// The recorded flags, besides those that begin with `peer-`.
const FLAGS: [&str; 14] = [
    "name",
    "listen-peer-urls",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-token",
    "join",
    "join-secret-file",
    "cluster-size",
    "backup-to",
    "backup-key-file",
    "max-request-bytes",
    "cipher-suites",
    "tls-min-version",
    "tls-max-version",
];
/// The variables of object stores that are known to have no secret.
const STORE_VARIABLES: [&str; 13] = [
    "AWS_ALLOW_HTTP",
    "AWS_CHECKSUM_ALGORITHM",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_REGION",
    "AWS_VIRTUAL_HOSTED_STYLE_REQUEST",
    "AZURE_ALLOW_HTTP",
    "AZURE_ENDPOINT",
    "AZURE_STORAGE_ACCOUNT_NAME",
    "AZURE_STORAGE_ENDPOINT",
    "GOOGLE_BASE_URL",
];
/// The last line, so that an incomplete file does not count either.
const WRITTEN_AT: &str = "WRITTEN_AT";

/// What a data directory says about the settings of its server.
#[derive(Debug, Eq, PartialEq)]
pub enum Record {
    /// It has no record.
    Missing,
    /// The record was written on another machine, or at another path (SETTINGS-2).
    Foreign,
    /// The settings with which its server last started.
    Local(Variables),
}

impl Record {
    /// Reads the record in the directory of Quorate's files.
    ///
    /// # Errors
    /// If it exists, but cannot be read.
    pub fn read(directory: &Path) -> io::Result<Self> {
        let path = directory.join(SETTINGS_FILE);
        match path.symlink_metadata() {
            Ok(file) if file.is_file() => {}
            Ok(_) => return Err(io::Error::other("it is not a regular file")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::Missing),
            Err(error) => return Err(error),
        }
        let mut variables = EnvironmentFile::read(&path)?.variables();
        if variables.get(WRITTEN_AT) != Some(&place(directory)) {
            return Ok(Self::Foreign);
        }
        // Root may run the command, and the server's user can write the file.
        variables.retain(|name, _| STORE_VARIABLES.contains(&&name[..]) || flag(name).is_some());
        Ok(Self::Local(variables))
    }

    /// The `--backup-to` with which a server has last started on these files, on any machine.
    pub(crate) fn backup_location(directory: &Path) -> Option<Location> {
        let file = EnvironmentFile::read(&directory.join(SETTINGS_FILE)).ok()?;
        let url = file.variables().remove("ETCD_BACKUP_TO")?;
        Some(Location { url, key_file: None })
    }

    /// Records the settings of a server. A failure is only logged: a disk may be full.
    pub(crate) fn save(config: &Config) {
        let directory = &config.member.data_dir;
        let path = directory.join(SETTINGS_FILE);
        let text = text(config);
        let Err(error) = replace(&path, &text, !config.member.unsafe_no_fsync) else {
            return;
        };
        let _ = fs::remove_file(path.with_extension("tmp"));
        if fs::read_to_string(&path).is_ok_and(|old_text| old_text == text) {
            return;
        }
        // Without a record, a rescue asks for the settings. With an old one, it would not.
        let _ = fs::remove_file(&path);
        tracing::warn!(%error, "cannot record the settings for `quorate rescue`");
    }
}

/// The name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// The recorded flags that differ from their defaults.
pub(super) fn variables(settings: &Settings) -> Variables {
    let mut variables = Variables::new();
    for flag in table::flags().filter(|flag| is_recorded(flag)) {
        let value = settings.text(flag.name);
        if !value.is_empty() && !flag.is_default(value) {
            variables.insert(flag.variable(), value.to_owned());
        }
    }
    variables
}

fn is_recorded(flag: &Flag) -> bool {
    flag.has_effect && (FLAGS.contains(&flag.name) || flag.name.starts_with("peer-"))
}

/// The recorded flag that a variable sets.
fn flag(variable: &str) -> Option<&'static Flag> {
    table::flags().find(|flag| is_recorded(flag) && flag.variable() == variable)
}

fn text(config: &Config) -> String {
    let heading = "# Written by the server at each start. Editing it has no effect.\n";
    let mut file = EnvironmentFile::parse(heading);
    for (name, value) in &config.recorded_variables {
        file.set(name, &absolute(name, value));
    }
    for name in STORE_VARIABLES {
        // A URL may have a password or a signature (SETTINGS-1).
        if let Ok(value) = std::env::var(name)
            && !value.contains(['@', '?'])
        {
            file.set(name, &value);
        }
    }
    file.set(WRITTEN_AT, &place(&config.member.data_dir));
    file.text().to_owned()
}

/// Makes a path absolute, because a command runs in another working directory.
fn absolute(variable: &str, value: &str) -> String {
    let is_file = flag(variable).is_some_and(|flag| matches!(flag.kind, Kind::File));
    let is_directory = variable == "ETCD_BACKUP_TO" && !value.contains("://");
    match std::path::absolute(value) {
        Ok(path) if is_file || is_directory => path.display().to_string(),
        _ => value.to_owned(),
    }
}

/// Identifies a directory among those of all machines.
fn place(directory: &Path) -> String {
    let machine_id = fs::read_to_string("/etc/machine-id").unwrap_or_default();
    // systemd asks programs not to reveal the whole id.
    let machine_id = machine_id.get(..8).unwrap_or_default();
    let path = directory.canonicalize().unwrap_or_default();
    format!("{}:{machine_id}:{}", host_name(), path.display())
}

fn replace(path: &Path, text: &str, is_synced: bool) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let mut file =
        File::options().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
    file.write_all(text.as_bytes())?;
    // The member syncs the directory when it starts.
    if is_synced {
        file.sync_all()?;
    }
    fs::rename(temporary, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn save_in(directory: &Path) {
        let flags = [
            ("data-dir", directory.to_str().unwrap()),
            ("name", "m1"),
            ("backup-to", "backup"),
            ("backup-key-file", "key"),
            ("discovery-password", "secret"),
            ("discovery-user", "ann"),
        ];
        Record::save(&Config::from_flags(flags).unwrap());
    }

    /// SETTINGS-1
    #[test]
    fn the_record_has_absolute_paths_and_no_secrets() {
        let directory = tempfile::tempdir().unwrap();
        save_in(directory.path());
        let Ok(Record::Local(variables)) = Record::read(directory.path()) else {
            panic!("no record")
        };
        let current = std::env::current_dir().unwrap();
        assert_eq!(variables["ETCD_NAME"], "m1");
        assert_eq!(Path::new(&variables["ETCD_BACKUP_TO"]), current.join("backup"));
        assert_eq!(Path::new(&variables["ETCD_BACKUP_KEY_FILE"]), current.join("key"));
        let text = fs::read_to_string(directory.path().join(SETTINGS_FILE)).unwrap();
        assert!(!text.contains("secret"), "{text}");
        quorate_node::data_dir::check_unused(directory.path()).unwrap();
    }

    /// SETTINGS-2
    #[test]
    fn the_record_does_not_count_in_a_copy() {
        let original = tempfile::tempdir().unwrap();
        let copy = tempfile::tempdir().unwrap();
        save_in(original.path());
        assert_eq!(Record::read(copy.path()).unwrap(), Record::Missing);
        fs::copy(original.path().join(SETTINGS_FILE), copy.path().join(SETTINGS_FILE)).unwrap();
        assert_eq!(Record::read(copy.path()).unwrap(), Record::Foreign);
    }
}
