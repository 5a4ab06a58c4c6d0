//! Changes the addresses or the backup of an existing cluster, in all its folders.
//!
//! The operator's folder changes first, and the machines' folders follow it. Each folder's settings
//! are written last, so that the same command finishes an interrupted change (INIT-2).
//!
//! INIT-4: a new backup key comes with a new location, and a location never gets a second key.

use std::fs;
use std::path::Path;

use quorate_daemon::config::EnvironmentFile;

use super::host::{self, Host, HostEntry};
use super::operator::{BACKUP_KEY, ENV, Operator, SETTINGS};
use super::{backup, folder};
use crate::output::{Result, named, print};
use crate::secret;
use crate::variables::{read_in_folders, read_variables};

const JOIN: &str = "ETCD_JOIN";
const BACKUP_TO: &str = "ETCD_BACKUP_TO";

/// Applies `OLD=NEW` and `--backup-to` to the operator's folder.
pub(super) fn update_operator(
    dir: &Path,
    operator: &mut Operator,
    entries: &[HostEntry],
    backup_to: Option<&str>,
) -> Result<()> {
    let path = Operator::path(dir);
    let mut settings = operator.settings.clone();
    let mut endpoints = Vec::new();
    for entry in entries {
        let Some(old_host) = &entry.old_host else { continue };
        check_new_address(dir, operator, old_host, &entry.host)?;
        settings.set(JOIN, &with_new_address(settings.get(JOIN), old_host, &entry.host));
        endpoints.push((old_host, &entry.host));
    }
    let new_location = backup_to.filter(|location| *location != operator.backup_to());
    if let Some(location) = new_location {
        check_new_location(dir, operator, entries, location)?;
        settings.set(BACKUP_TO, location);
        if entries[0].host.is_loopback() && backup::is_directory(location) {
            folder::create_private(location.as_ref())?;
        }
    }

    if settings != operator.settings {
        let mut env = folder::read(&path.join(ENV))?;
        for (old_host, new_host) in &endpoints {
            let old_url = format!("//{}:", old_host.in_url());
            env = env.replace(&old_url, &format!("//{}:", new_host.in_url()));
        }
        let old = folder::keep(&path, &[SETTINGS, ENV, BACKUP_KEY])?;
        if new_location.is_some() {
            folder::replace(&path.join(BACKUP_KEY), secret::generate())?;
        }
        folder::replace(&path.join(ENV), &env)?;
        folder::replace(&path.join(SETTINGS), settings.text())?;
        let change = if new_location.is_some() { "has a new backup key" } else { "updated" };
        print(named(&path, &format!("{change}; the old files are in {}", old.display())))?;
        *operator = Operator::open(dir)?;
    }
    endpoints.into_iter().try_for_each(|(old_host, _)| retire(dir, old_host))
}

/// Gives the machines' folders the addresses and the backup of the operator's. Returns the hosts of
/// those that have changed.
pub(super) fn update_machines(dir: &Path, operator: &Operator) -> Result<Vec<Host>> {
    let mut changed_hosts = Vec::new();
    for (host, old_settings) in machines(dir)? {
        let path = host.folder(dir);
        let mut settings = old_settings.clone();
        for name in [JOIN, BACKUP_TO] {
            settings.set(name, operator.setting(name));
        }
        if settings == old_settings {
            continue;
        }
        folder::keep(&path, &[SETTINGS, BACKUP_KEY])?;
        if old_settings.get(BACKUP_TO) != operator.backup_to() {
            folder::replace(&path.join(BACKUP_KEY), operator.backup_key())?;
        }
        folder::replace(&path.join(SETTINGS), settings.text())?;
        print(named(&path, &"updated"))?;
        changed_hosts.push(host);
    }
    Ok(changed_hosts)
}

/// The hosts that have a folder in `dir`, sorted, with their settings. A folder with another name
/// is an old copy.
pub(super) fn machines(dir: &Path) -> Result<Vec<(Host, EnvironmentFile)>> {
    let mut machines = Vec::new();
    for (folder, settings) in read_in_folders(dir, SETTINGS)? {
        let name = settings.get("ETCD_NAME");
        if let Ok(host) = name.parse::<Host>()
            && folder.ends_with(name)
        {
            machines.push((host, settings));
        }
    }
    machines.sort_by_key(|(host, _)| host.to_string());
    Ok(machines)
}

fn is_known(dir: &Path, operator: &Operator, host: &Host) -> bool {
    operator.founders().contains(host) || folder::exists(&host.folder(dir))
}

fn check_new_address(dir: &Path, operator: &Operator, old: &Host, new: &Host) -> Result<()> {
    let founders = operator.founders();
    // Only the new host is known if the command is repeated.
    if !is_known(dir, operator, old) && !is_known(dir, operator, new) {
        return Err(format!("the cluster in {} has no machine {old}", dir.display()).into());
    }
    if old == new || founders.contains(old) && founders.contains(new) {
        return Err(format!("{new} is a machine of this cluster already").into());
    }
    if founders == std::slice::from_ref(old) {
        host::check_founders(std::slice::from_ref(new))?;
    }
    Ok(())
}

fn check_new_location(
    dir: &Path,
    operator: &Operator,
    entries: &[HostEntry],
    location: &str,
) -> Result<()> {
    let path = Operator::path(dir);
    for entry in entries {
        // With other machines, the operator probably wants a second cluster.
        if entry.old_host.is_none() && !is_known(dir, operator, &entry.host) {
            let error = format!(
                "this cluster backs up to {}, and has no machine {}. To add that machine, omit \
                 --backup-to. For a new cluster, use another --dir",
                operator.backup_to(),
                entry.host
            );
            return Err(named(&path.join(SETTINGS), &error).into());
        }
    }
    for old in folder::old_folders(&path).take_while(|old| folder::exists(old)) {
        if read_variables(&old.join(SETTINGS))?.get(BACKUP_TO) == location {
            return Err(format!(
                "{location} has this cluster's earlier backup, whose key is in {}. Omit \
                 --backup-to, or choose an empty location",
                old.display()
            )
            .into());
        }
    }
    Ok(())
}

/// Moves the folder of a former address into the operator's, so that nobody installs it again.
fn retire(dir: &Path, host: &Host) -> Result<()> {
    let path = host.folder(dir);
    if !folder::exists(&path) {
        return Ok(());
    }
    let operator = Operator::path(dir);
    let old = match folder::old_folders(&operator).take_while(|old| folder::exists(old)).last() {
        Some(old) if !folder::exists(&host.folder(&old)) => old,
        Some(_) | None => folder::keep(&operator, &[SETTINGS, ENV, BACKUP_KEY])?,
    };
    let target = host.folder(&old);
    fs::rename(&path, &target).map_err(|error| named(&path, &error))?;
    print(named(&path, &format!("moved to {}", target.display())))?;
    Ok(())
}

/// Replaces a host in `ETCD_JOIN`, and keeps its port.
fn with_new_address(join: &str, old: &Host, new: &Host) -> String {
    let mut addresses = Vec::new();
    for address in join.split(',') {
        addresses.push(match address.strip_prefix(&old.in_url()) {
            Some(port) if port.is_empty() || port.starts_with(':') => new.in_url() + port,
            _ => address.to_owned(),
        });
    }
    addresses.join(",")
}
