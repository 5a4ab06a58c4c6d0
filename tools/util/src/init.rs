//! `quorate init`: the files of a cluster with TLS, a root user and an encrypted backup.
//!
//! The operator's folder has the CA, the secrets, and the settings that all members share. Each
//! machine's folder is made from it, so a later run can add a machine, renew a certificate, or
//! change an address or the backup. The command opens no connection.
//!
//! INIT-1: a file is replaced only on request, and the old one is kept. No secret is printed.
//! INIT-2: a folder is complete or absent, so an interrupted run can be repeated.
//! INIT-3: all machines get the same secrets. A missing one is never generated again.

mod advice;
mod backup;
mod change;
mod folder;
mod host;
mod machine;
mod operator;

use std::path::{Path, PathBuf};

use clap::Parser;

use crate::output::{Done, Result, named, print, print_lines};
use host::{Host, HostEntry};
use operator::Operator;

/// Create the files for a cluster with TLS, a root user and an encrypted backup (preview).
///
/// Writes one folder for each machine, with its settings, certificate and secrets, and one named
/// operator, with the CA's key and the settings for quoratectl. Connects to nothing, and keeps a
/// copy of each file that it changes.
///
/// To add a machine, run it again with the new host. To renew a certificate, move the machine's
/// folder away and run it again. To try a cluster on one Linux machine, use the hosts
/// 127.0.0.1,127.0.0.2,127.0.0.3.
#[derive(Clone, Debug, Eq, Parser, PartialEq)]
#[command(name = "quorate init", bin_name = "quorate init", disable_version_flag = true)]
pub struct Init {
    /// Comma-separated IP addresses or DNS names, one for each machine.
    ///
    /// For a machine that has a new address, or replaces another one, write OLD=NEW.
    #[arg(long, required = true, value_delimiter = ',')]
    hosts: Vec<HostEntry>,
    /// Backup location; required for a new cluster.
    ///
    /// A directory that all machines share, or s3://BUCKET/PATH, gs://BUCKET/PATH or
    /// az://CONTAINER/PATH. Each cluster needs a location of its own. For an existing cluster, a
    /// new location also gets a new key.
    #[arg(long, value_name = "DIR|URL")]
    backup_to: Option<String>,
    /// Where to write the folders. Use another directory for each cluster.
    ///
    /// To use your own CA, put its ca.crt and ca.key there before the first run.
    #[arg(long, default_value = "cluster")]
    dir: PathBuf,
}

/// Executes `quorate init`.
///
/// # Errors
/// The text for the operator.
pub fn init(command: &Init) -> Done {
    let dir = &command.dir;
    let hosts: &Vec<_> = &command.hosts.iter().map(|entry| entry.host.clone()).collect();
    host::check_list(hosts)?;
    let backup_to = command.backup_to.as_ref().map(|text| backup::parse(text, &hosts[0]));
    let backup_to = backup_to.transpose()?;
    let has_old_hosts = command.hosts.iter().any(|entry| entry.old_host.is_some());
    let is_new_cluster = !folder::exists(&Operator::path(dir));
    if is_new_cluster {
        // OLD=NEW is meant for an existing cluster, so --dir is wrong.
        create_cluster(dir, hosts, if has_old_hosts { None } else { backup_to.as_deref() })?;
    }
    let mut operator = Operator::open(dir)?;
    operator.check_reachable(&hosts[0])?;
    let mut changed_hosts = Vec::new();
    if has_old_hosts || backup_to.is_some() {
        change::update_operator(dir, &mut operator, &command.hosts, backup_to.as_deref())?;
        changed_hosts = change::update_machines(dir, &operator)?;
    }
    operator.warn_of_flaws(dir);
    let mut new_hosts = Vec::new();
    for host in hosts {
        let path = host.folder(dir);
        if changed_hosts.contains(host) {
            continue;
        }
        if folder::exists(&path) {
            print(named(&path, &"already exists; left unchanged"))?;
        } else {
            machine::create(&path, host, &operator)?;
            print(named(&path, &"created"))?;
            new_hosts.push(host.clone());
        }
    }
    if has_old_hosts || !changed_hosts.is_empty() {
        let hosts: Vec<_> = change::machines(dir)?.into_iter().map(|(host, _)| host).collect();
        return print_lines(advice::after_change(dir, &operator, &hosts, has_old_hosts).lines());
    }
    print_lines(advice::text(dir, &operator, &new_hosts, is_new_cluster).lines())
}

/// Creates the operator's folder, and with it the cluster's secrets.
fn create_cluster(dir: &Path, hosts: &[Host], backup_to: Option<&str>) -> Result<()> {
    let path = Operator::path(dir);
    // The operator's folder may be in a safe. New secrets would not match the machines' (INIT-3).
    if let Some(machine) = machine::find_any(dir) {
        return Err(format!(
            "{} exists, but {} is missing. Put it back, or use another --dir for a new cluster",
            machine.display(),
            path.display()
        )
        .into());
    }
    let Some(backup_to) = backup_to else {
        return Err(format!(
            "a new cluster needs --backup-to, with a shared directory or s3://BUCKET/PATH. To \
             change an existing cluster, set --dir: there is none in {}",
            dir.display()
        )
        .into());
    };
    host::check_founders(hosts)?;
    if hosts[0].is_loopback() && backup::is_directory(backup_to) {
        // On other machines, install.sh creates it.
        folder::create_private(backup_to.as_ref())?;
    }
    Operator::create(dir, hosts, backup_to)?;
    print(named(&path, &"created"))?;
    Ok(())
}
