//! Finds the settings of a server that is not running, so that no result depends on whether the
//! operator has loaded them into the shell.
//!
//! Each variable comes from the first of these that has it: the environment, the [`Record`] in the
//! data directory, and the package's file in `/etc/default`. If that file was edited after the
//! server's last start, it precedes the record: the machine may be a clone with new settings.
//! The server's own reader then reads these variables, or the config file that they name.
//!
//! SETTINGS-3: a rescue without any settings refuses, unless the operator says what to do about the
//!     backup.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{fs, io};

use quorate_backup::KeyFile;
use quorate_daemon::config::{self, EnvironmentFile, ParsedFlags, Record, Variables, host_name};
use quorate_daemon::layout;
use quorate_daemon::rescue::FoundConfig;
use quorate_node::data_dir::SETTINGS_FILE;
use quorate_rescue::{Options, WriteError};

use crate::arguments::Restore;
use crate::output::{MissingDataDir, Result, named, note};
use crate::owner::Owner;
use crate::variables::warn_of_ignored_lines;

/// Any of these in the environment shows that the operator has loaded the server's settings.
const MAIN_VARIABLES: [&str; 5] =
    ["ETCD_NAME", "ETCD_JOIN", "ETCD_INITIAL_CLUSTER", "ETCD_BACKUP_TO", "ETCD_CONFIG_FILE"];
/// The flags that a plan shows.
const PRINTED_FLAGS: [&str; 6] =
    ["config-file", "name", "initial-advertise-peer-urls", "join", "initial-cluster", "backup-to"];
/// The flags that a restore shares with the server.
pub(crate) const MEMBER_FLAGS: [&str; 8] = [
    "data-dir",
    "name",
    "initial-cluster",
    "initial-cluster-token",
    "initial-advertise-peer-urls",
    "join",
    "backup-to",
    "backup-key-file",
];

/// Values by the name of their flag.
type Values = BTreeMap<&'static str, String>;

/// The settings of a server.
#[derive(Debug, Default)]
pub(crate) struct ServerSettings {
    variables: Variables,
    /// Where they come from; empty if none were found.
    sources: Vec<String>,
    has_foreign_record: bool,
    /// Each config file is read once: it may be a pipe, or change while the command runs.
    config_files: RefCell<BTreeMap<PathBuf, Vec<u8>>>,
}

/// The file from which the package's service reads its variables.
struct PackageFile {
    path: PathBuf,
    variables: Variables,
    is_newer_than_record: bool,
}

impl ServerSettings {
    /// The settings in the environment of this process.
    pub(crate) fn from_environment() -> Self {
        let mut environment = Variables::new();
        for (name, value) in std::env::vars_os() {
            environment.insert(name.to_string_lossy().into(), value.to_string_lossy().into());
        }
        Self::new(environment)
    }

    fn new(variables: Variables) -> Self {
        let mut settings = Self { variables, ..Self::default() };
        if MAIN_VARIABLES.iter().any(|name| settings.variables.contains_key(*name)) {
            settings.sources.push("the ETCD_* variables".to_owned());
        }
        settings
    }

    /// Adds the settings that this machine has for a `--data-dir`, which need not exist. From then
    /// on, this process also uses their variables for object stores.
    pub(crate) fn add_stored(&mut self, data_dir: &Path) {
        let files = layout::files(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let record = Record::read(&files).unwrap_or_else(|error| {
            warn_of_unread(&files.join(SETTINGS_FILE), &error);
            Record::Missing
        });
        let package = self.find_package_file(Path::new("/etc/default"), data_dir, &files);
        self.merge(record, package);
        quorate_backup_io::set_default_variables(self.variables.clone());
    }

    fn merge(&mut self, record: Record, mut package: Option<PackageFile>) {
        if let Some(file) = package.take_if(|file| file.is_newer_than_record) {
            self.add(file.path.display().to_string(), file.variables);
        }
        match record {
            Record::Local(variables) => self.add("its last start".to_owned(), variables),
            Record::Foreign => self.has_foreign_record = true,
            Record::Missing => {}
        }
        if let Some(file) = package {
            self.add(file.path.display().to_string(), file.variables);
        }
    }

    /// Adds the variables that are not set yet.
    fn add(&mut self, source: String, variables: Variables) {
        self.sources.push(source);
        for (name, value) in variables {
            self.variables.entry(name).or_insert(value);
        }
    }

    /// Returns the file in `etc` whose service uses `data_dir`. `files` has the record.
    fn find_package_file(&self, etc: &Path, data_dir: &Path, files: &Path) -> Option<PackageFile> {
        let mut paths: Vec<_> = etc.read_dir().ok()?.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // The second form is that of quorate@.service. A dot marks a copy, such as .dpkg-old.
            let is_service = name == "quorate" || name.starts_with("quorate-");
            if !is_service || name.contains('.') {
                continue;
            }
            // Not an error: only root may read some of these files, and they may be for others.
            let file = EnvironmentFile::read(&path);
            let Ok(file) = file.inspect_err(|error| warn_of_unread(&path, error)) else { continue };
            let mut variables = file.variables();
            // The service sets these two before it reads the file.
            variables.entry("ETCD_NAME".into()).or_insert_with(host_name);
            variables.entry("ETCD_DATA_DIR".into()).or_insert(format!("/var/lib/{name}"));
            if resolve(&self.service_directory(&path, &variables)) == resolve(data_dir) {
                warn_of_ignored_lines(&path, &file);
                let is_newer_than_record = modified(&path) > modified(&files.join(SETTINGS_FILE));
                return Some(PackageFile { path, variables, is_newer_than_record });
            }
        }
        None
    }

    /// The data directory of the service that gets `variables` from `path`.
    fn service_directory(&self, path: &Path, variables: &Variables) -> PathBuf {
        let values = self.read(&["data-dir"], variables);
        let values = values.inspect_err(|error| warn_of_unread(path, error)).unwrap_or_default();
        values.get("data-dir").unwrap_or(&variables["ETCD_DATA_DIR"]).into()
    }

    fn read(&self, flags: &[&str], variables: &Variables) -> Result<Values> {
        let values = config::read_values(flags, variables, |path| self.read_config_file(path));
        let values = values.map_err(|error| {
            format!("cannot read the server's settings: {}", error.to_string().trim_end())
        })?;
        for (flag, value) in &values {
            config::check_secret_url(flag, value)?;
        }
        Ok(values)
    }

    fn read_config_file(&self, path: &Path) -> io::Result<Vec<u8>> {
        let mut files = self.config_files.borrow_mut();
        if !files.contains_key(path) {
            files.insert(path.to_owned(), fs::read(path)?);
        }
        Ok(files[path].clone())
    }

    /// The server's value of a flag, if it is set.
    pub(crate) fn get(&self, flag: &str) -> Result<Option<String>> {
        Ok(self.read(&[flag], &self.variables)?.remove(flag))
    }

    /// The command's `--data-dir`, or else the server's.
    pub(crate) fn data_dir(&self, argument: Option<&Path>) -> Result<PathBuf> {
        if let Some(path) = argument {
            return Ok(path.to_owned());
        }
        Ok(self.get("data-dir")?.ok_or(MissingDataDir)?.into())
    }

    /// Says which settings were found, and where.
    pub(crate) fn describe(&self) -> String {
        if self.sources.is_empty() {
            let reason = if self.has_foreign_record {
                "those in its data directory were recorded on another machine or at another path"
            } else {
                "its data directory has no record of them"
            };
            return format!("The server is not running, and its settings are unknown: {reason}.");
        }
        let sources = format!("Using the server's settings from {}", self.sources.join(", then "));
        // The caller reports invalid settings.
        let Ok(values) = self.read(&PRINTED_FLAGS, &self.variables) else { return sources };
        let mut flags = Vec::new();
        for flag in PRINTED_FLAGS {
            flags.extend(values.get(flag).map(|value| format!("--{flag}={value}")));
        }
        let flags = if flags.is_empty() { "the defaults".to_owned() } else { flags.join(" ") };
        format!("{sources}: {flags}")
    }

    /// Refuses a rescue that may miss the backup (SETTINGS-3).
    fn check(&self, options: &Options) -> Result<()> {
        if !self.sources.is_empty() || options.ignores_backup || !options.from.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{} Its backup may have newer writes, so nothing was changed. Set the server's ETCD_* \
             variables, or run `quorate rescue` with --from=BACKUP. If there is no backup, add \
             --ignore-backup",
            self.describe()
        )
        .into())
    }

    /// The configuration for a rescue, and a line about it for the plan.
    pub(crate) fn for_rescue(
        &self,
        owner: &Owner,
        options: &Options,
    ) -> std::result::Result<FoundConfig, WriteError> {
        self.check(options).map_err(|error| error.to_string())?;
        let variables = self.variables.iter().map(|(name, value)| (name.into(), value.into()));
        let parsed = config::parse(Vec::new(), variables, |path| {
            owner.as_root(|| self.read_config_file(path))
        });
        match parsed {
            Ok(ParsedFlags::Run((config, _))) => {
                Ok(FoundConfig { config, description: self.describe() })
            }
            Ok(ParsedFlags::Query(_)) => unreachable!("there are no flags"),
            Err(error) => {
                Err(format!("{} {}", error.to_string().trim_end(), self.describe()).into())
            }
        }
    }

    /// Fills in those of `flags` that the operator has not passed to a restore.
    pub(crate) fn complete(&self, member: &mut Restore, flags: &[&str]) -> Result<()> {
        let mut values = self.read(flags, &self.variables)?;
        for (argument, flag) in [
            (&mut member.data_dir, "data-dir"),
            (&mut member.name, "name"),
            (&mut member.initial_cluster, "initial-cluster"),
            (&mut member.initial_cluster_token, "initial-cluster-token"),
            (&mut member.initial_advertise_peer_urls, "initial-advertise-peer-urls"),
            (&mut member.join, "join"),
            (&mut member.backup_to, "backup-to"),
        ] {
            if argument.is_none() {
                *argument = values.remove(flag);
            }
        }
        if member.backup_key_file.is_none() {
            member.backup_key_file =
                values.remove("backup-key-file").map(|path| KeyFile::new(path.into()));
        }
        Ok(())
    }
}

fn warn_of_unread(path: &Path, error: &dyn std::fmt::Display) {
    note(format!("warning: not using the settings in {}", named(path, error)));
}

fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().or_else(|_| std::path::absolute(path)).unwrap_or_default()
}

fn modified(path: &Path) -> Option<SystemTime> {
    path.metadata().ok()?.modified().ok()
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::RestoreBackup;

    fn parse_variables(text: &str) -> Variables {
        EnvironmentFile::parse(text).variables()
    }

    fn merge(environment: &str, is_newer_than_record: bool) -> ServerSettings {
        let record = parse_variables("ETCD_NAME=recorded\nETCD_BACKUP_TO=/recorded");
        let variables = parse_variables("# ETCD_NAME=no\nETCD_NAME='packaged'\nETCD_JOIN=a,b");
        let package = PackageFile { path: "FILE".into(), variables, is_newer_than_record };
        let mut settings = ServerSettings::new(parse_variables(environment));
        settings.merge(Record::Local(record), Some(package));
        settings
    }

    #[test]
    fn variables_precede_the_record_and_the_record_precedes_an_older_package_file() {
        assert_eq!(
            merge("ETCD_BACKUP_TO=/set", false).describe(),
            "Using the server's settings from the ETCD_* variables, then its last start, then \
             FILE: --name=recorded --join=a,b --backup-to=/set"
        );
        assert_eq!(
            merge("", true).describe(),
            "Using the server's settings from FILE, then its last start: --name=packaged \
             --join=a,b --backup-to=/recorded"
        );
    }

    /// SETTINGS-3
    #[test]
    fn a_rescue_without_settings_needs_a_decision_about_the_backup() {
        for record in [Record::Missing, Record::Foreign] {
            let mut settings = ServerSettings::new(parse_variables("ETCD_DATA_DIR=d"));
            settings.merge(record, None);
            let error = settings.check(&Options::default()).unwrap_err().to_string();
            assert!(error.contains("--ignore-backup"), "{error}");
            settings.check(&Options { ignores_backup: true, ..Options::default() }).unwrap();
            settings.check(&Options { from: vec!["b".into()], ..Options::default() }).unwrap();
        }
        merge("", false).check(&Options::default()).unwrap();
    }

    #[test]
    fn the_package_file_applies_only_to_the_directory_of_its_service() {
        let etc = tempfile::tempdir().unwrap();
        fs::write(etc.path().join("quorate"), "").unwrap();
        fs::write(etc.path().join("quorate-b"), b"# caf\xe9\nETCD_DATA_DIR=/no/\\\nb").unwrap();
        let config_file = etc.path().join("c.yaml");
        fs::write(&config_file, "data-dir: /no/c").unwrap();
        let variable = format!("ETCD_CONFIG_FILE={}", config_file.display());
        fs::write(etc.path().join("quorate-c"), variable).unwrap();
        for (data_dir, expected) in [
            ("/var/lib/quorate/", Some("quorate")),
            ("/no/b", Some("quorate-b")),
            ("/var/lib/quorate-b", None),
            ("/no/c", Some("quorate-c")),
            ("/var/lib/quorate-c", None),
        ] {
            let data_dir = Path::new(data_dir);
            let file = ServerSettings::default().find_package_file(etc.path(), data_dir, data_dir);
            assert_eq!(file.map(|file| file.path), expected.map(|name| etc.path().join(name)));
        }
    }

    #[test]
    fn the_flags_of_a_restore_precede_the_settings() {
        let mut member = RestoreBackup::parse_from(["restore", "--from=f", "--name=flag"]).member;
        merge("", false).complete(&mut member, &MEMBER_FLAGS).unwrap();
        assert_eq!(member.name.as_deref(), Some("flag"));
        assert_eq!(member.join.as_deref(), Some("a,b"));
        assert_eq!(member.backup_to.as_deref(), Some("/recorded"));
    }

    #[test]
    fn a_config_file_is_read_once_and_replaces_the_variables() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "<<: {data-dir: /d}\nName: filed\njoin: [c, d]").unwrap();
        let environment = format!("ETCD_NAME=set\nETCD_CONFIG_FILE={}", file.path().display());
        let settings = merge(&environment, false);
        assert_eq!(settings.data_dir(None).unwrap(), Path::new("/d"));
        drop(file);

        let mut member = RestoreBackup::parse_from(["restore"]).member;
        settings.complete(&mut member, &MEMBER_FLAGS).unwrap();
        assert_eq!(member.name.as_deref(), Some("filed"));
        assert_eq!(member.join.as_deref(), Some("c,d"));
        assert_eq!(member.backup_to, None);
        assert!(merge(&environment, false).complete(&mut member, &MEMBER_FLAGS).is_err());
    }

    #[test]
    fn a_command_checks_only_the_variables_that_it_uses() {
        let settings = merge("ETCD_LOG_LEVEL=loud\nETCD_DATA_DIR=/d\nETCD_JOIN=a=b", false);
        assert_eq!(settings.data_dir(None).unwrap(), Path::new("/d"));
        assert!(settings.get("join").unwrap_err().to_string().contains("ETCD_JOIN"));
    }
}
