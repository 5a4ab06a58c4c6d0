//! Finds the settings of a server that is not running, so that no result depends on whether the
//! operator has loaded them into the shell.
//!
//! Each variable comes from the first of these that has it: the environment, the [`Record`] in the
//! data directory, and the package's file in `/etc/default`. If that file was edited after the
//! server's last start, it precedes the record: the machine may be a clone with new settings.
//!
//! SETTINGS-3: a rescue without any settings refuses, unless the operator says what to do about the
//!     backup.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use quorate_daemon::config::{
    self, Config, ParsedFlags, Record, Variables, host_name, parse_variables,
};
use quorate_daemon::layout;
use quorate_node::data_dir::SETTINGS_FILE;
use quorate_rescue::{Options, WriteError};

use crate::arguments::Restore;
use crate::owner::Owner;

/// Any of these in the environment shows that the operator has loaded the server's settings.
const MAIN_VARIABLES: [&str; 5] =
    ["ETCD_NAME", "ETCD_JOIN", "ETCD_INITIAL_CLUSTER", "ETCD_BACKUP_TO", "ETCD_CONFIG_FILE"];
/// The flags that a plan shows.
const PRINTED_FLAGS: [&str; 6] =
    ["config-file", "name", "initial-advertise-peer-urls", "join", "initial-cluster", "backup-to"];

/// The settings of the server of a data directory.
#[derive(Debug, Default)]
pub(crate) struct ServerSettings {
    variables: Variables,
    /// Where they come from; empty if none were found.
    sources: Vec<String>,
    has_foreign_record: bool,
}

/// The file from which the package's service reads its variables.
struct PackageFile {
    path: PathBuf,
    variables: Variables,
    is_newer_than_record: bool,
}

impl ServerSettings {
    /// Finds the settings for a `--data-dir`, which need not exist. From then on, this process also
    /// uses their variables for object stores. Only root can read the package's file.
    pub(crate) fn find(data_dir: &Path) -> Self {
        let files = layout::files(data_dir).unwrap_or_else(|_| data_dir.to_owned());
        let mut environment = Variables::new();
        for (name, value) in std::env::vars_os() {
            environment.insert(name.to_string_lossy().into(), value.to_string_lossy().into());
        }
        let package = PackageFile::find(Path::new("/etc/default"), data_dir, &files);
        let settings = Self::merge(environment, Record::read(&files), package);
        quorate_backup_io::set_default_variables(settings.variables.clone());
        settings
    }

    fn merge(environment: Variables, record: Record, mut package: Option<PackageFile>) -> Self {
        let mut settings = Self::default();
        if MAIN_VARIABLES.iter().any(|name| environment.contains_key(*name)) {
            settings.sources.push("the ETCD_* variables".to_owned());
        }
        settings.variables = environment;
        if let Some(file) = package.take_if(|file| file.is_newer_than_record) {
            settings.add(file.path.display().to_string(), file.variables);
        }
        match record {
            Record::Local(variables) => settings.add("its last start".to_owned(), variables),
            Record::Foreign => settings.has_foreign_record = true,
            Record::Missing => {}
        }
        if let Some(file) = package {
            settings.add(file.path.display().to_string(), file.variables);
        }
        settings
    }

    /// Adds the variables that are not set yet.
    fn add(&mut self, source: String, variables: Variables) {
        self.sources.push(source);
        for (name, value) in variables {
            self.variables.entry(name).or_insert(value);
        }
    }

    fn get(&self, flag: &str) -> Option<String> {
        let name = format!("ETCD_{}", flag.replace('-', "_").to_uppercase());
        self.variables.get(&name).filter(|value| !value.is_empty()).cloned()
    }

    /// Says which settings were found, and where.
    fn describe(&self) -> String {
        if self.sources.is_empty() {
            let reason = if self.has_foreign_record {
                "those in its data directory were recorded on another machine or at another path"
            } else {
                "its data directory has no record of them"
            };
            return format!("The server is not running, and its settings are unknown: {reason}.");
        }
        let mut flags = Vec::new();
        for flag in PRINTED_FLAGS {
            flags.extend(self.get(flag).map(|value| format!("--{flag}={value}")));
        }
        let flags = if flags.is_empty() { "the defaults".to_owned() } else { flags.join(" ") };
        format!("Using the server's settings from {}: {flags}", self.sources.join(", then "))
    }

    /// Refuses a rescue that may miss the backup (SETTINGS-3).
    fn check(&self, options: &Options) -> Result<(), String> {
        if !self.sources.is_empty() || options.ignores_backup || !options.from.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{} Its backup may have newer writes, so nothing was changed. Set the server's ETCD_* \
             variables, or run `quorate rescue` with --from=BACKUP. If there is no backup, add \
             --ignore-backup",
            self.describe()
        ))
    }

    /// The configuration for a rescue, and a line about it for the plan.
    pub(crate) fn for_rescue(
        &self,
        owner: &Owner,
        options: &Options,
    ) -> Result<(Config, String), WriteError> {
        self.check(options)?;
        let variables = self.variables.iter().map(|(name, value)| (name.into(), value.into()));
        let parsed =
            config::parse(Vec::new(), variables, |path| owner.as_root(|| fs::read_to_string(path)));
        match parsed {
            Ok(ParsedFlags::Run((config, _))) => Ok((config, self.describe())),
            Ok(ParsedFlags::Query(_)) => unreachable!("there are no flags"),
            Err(error) => Err(format!("{error}\n{}", self.describe()).into()),
        }
    }

    /// Fills in the arguments of a restore that the operator has not set. If it has changed
    /// any, returns a note.
    pub(crate) fn complete(&self, member: &mut Restore) -> Option<String> {
        let original = member.clone();
        if member.name == "default"
            && let Some(name) = self.get("name")
        {
            member.name = name;
        }
        for (argument, flag) in [
            (&mut member.backup_to, "backup-to"),
            (&mut member.join, "join"),
            (&mut member.initial_cluster, "initial-cluster"),
            (&mut member.initial_cluster_token, "initial-cluster-token"),
            (&mut member.initial_advertise_peer_urls, "initial-advertise-peer-urls"),
        ] {
            if argument.is_none() {
                *argument = self.get(flag);
            }
        }
        if member.backup_key_file.is_none() {
            member.backup_key_file = self.get("backup-key-file").map(PathBuf::from);
        }
        (*member != original).then(|| format!("{} (flags take precedence)", self.describe()))
    }
}

impl PackageFile {
    /// Returns the file in `etc` whose service uses `data_dir`. `files` has the record.
    fn find(etc: &Path, data_dir: &Path, files: &Path) -> Option<Self> {
        let data_dir = resolve(data_dir);
        let mut paths: Vec<_> = etc.read_dir().ok()?.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        for path in paths {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            // The second form is that of quorate@.service. A dot marks a copy, such as .dpkg-old.
            let is_service = name == "quorate" || name.starts_with("quorate-");
            if !is_service || name.contains('.') {
                continue;
            }
            let Ok(text) = fs::read_to_string(&path) else { continue };
            // The service sets these two before it reads the file.
            let defaults = format!("ETCD_NAME={}\nETCD_DATA_DIR=/var/lib/{name}\n", host_name());
            let variables = parse_variables(&(defaults + &text));
            if resolve(Path::new(&variables["ETCD_DATA_DIR"])) == data_dir {
                let is_newer_than_record = modified(&path) > modified(&files.join(SETTINGS_FILE));
                return Some(Self { path, variables, is_newer_than_record });
            }
        }
        None
    }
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

    fn merge(environment: &str, is_newer_than_record: bool) -> ServerSettings {
        let record = parse_variables("ETCD_NAME=recorded\nETCD_BACKUP_TO=/recorded");
        let variables = parse_variables("# ETCD_NAME=no\nETCD_NAME='packaged'\nETCD_JOIN=a,b");
        let package = PackageFile { path: "FILE".into(), variables, is_newer_than_record };
        ServerSettings::merge(parse_variables(environment), Record::Local(record), Some(package))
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
            let settings = ServerSettings::merge(parse_variables("ETCD_DATA_DIR=d"), record, None);
            let error = settings.check(&Options::default()).unwrap_err();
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
        fs::write(etc.path().join("quorate-b"), "ETCD_DATA_DIR=/no/b").unwrap();
        for (data_dir, expected) in [
            ("/var/lib/quorate/", Some("quorate")),
            ("/no/b", Some("quorate-b")),
            ("/var/lib/quorate-b", None),
        ] {
            let file = PackageFile::find(etc.path(), data_dir.as_ref(), data_dir.as_ref());
            assert_eq!(file.map(|file| file.path), expected.map(|name| etc.path().join(name)));
        }
    }

    #[test]
    fn the_flags_of_a_restore_precede_the_settings() {
        let mut member = RestoreBackup::parse_from(["restore", "--from=f", "--name=flag"]).member;
        merge("", false).complete(&mut member);
        assert_eq!(member.name, "flag");
        assert_eq!(member.join.as_deref(), Some("a,b"));
        assert_eq!(member.backup_to.as_deref(), Some("/recorded"));
    }
}
