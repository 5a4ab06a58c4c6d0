//! What the operator does after `quorate init`.

use std::path::Path;

use quorate_proto::shell::quote_path as quote;

use super::backup;
use super::host::Host;
use super::operator::Operator;

/// Returns the paragraphs to print. `new_hosts` are those whose folders this run has created.
pub(super) fn text(
    dir: &Path,
    operator: &Operator,
    new_hosts: &[Host],
    is_new_cluster: bool,
) -> String {
    let operator_path = quote(&Operator::path(dir));
    let mut paragraphs = vec![format!(
        "Keep a copy of {operator_path} somewhere safe, away from the cluster. It has the CA's \
         key, the\nroot password and backup.key. Without backup.key, you cannot restore the backup."
    )];
    if new_hosts.is_empty() {
        paragraphs.push(
            "To renew a machine's certificate, move its folder away and run this command again."
                .to_owned(),
        );
    } else {
        if is_new_cluster {
            paragraphs.extend(size_warning(new_hosts.len()));
            paragraphs.extend(backup_access(dir, operator.backup_to(), &new_hosts[0]));
        }
        let founders = operator.founders();
        if new_hosts.iter().any(|host| !founders.contains(host)) {
            paragraphs.push(ADDED_MACHINE.to_owned());
        }
        paragraphs.push(start_commands(dir, new_hosts));
        paragraphs.push(format!("Then, here:\n  . {operator_path}/env\n  quoratectl status"));
    }
    format!("\n{}", paragraphs.join("\n\n"))
}

/// Returns the paragraphs to print after a change of the addresses or the backup. `hosts` are those
/// that have a folder.
pub(super) fn after_change(
    dir: &Path,
    operator: &Operator,
    hosts: &[Host],
    has_new_addresses: bool,
) -> String {
    let operator_path = quote(&Operator::path(dir));
    let mut paragraphs = vec![format!(
        "Replace your safe copy of {operator_path}: the old one has outdated settings."
    )];
    let missing: Vec<_> =
        operator.founders().into_iter().filter(|host| !hosts.contains(host)).collect();
    if !missing.is_empty() {
        let missing: Vec<_> = missing.iter().map(Host::to_string).collect();
        paragraphs.push(format!(
            "The other machines need the change, too. Create their folders:\n  quorate init \
             --dir {} --hosts {}",
            quote(dir),
            missing.join(",")
        ));
    }
    paragraphs.push(if hosts.first().is_some_and(Host::is_loopback) {
        format!(
            "Stop the servers. Each HOST.data directory must have its server's current address in \
             its name.\n{}",
            start_commands(dir, hosts)
        )
    } else {
        "Copy each machine's folder there, and run as root, on one machine at a time:\n  \
         FOLDER/install.sh\n  systemctl restart quorate"
            .to_owned()
    });
    if has_new_addresses {
        paragraphs.push(NEW_ADDRESS.to_owned());
    }
    paragraphs.push(format!("Then, here:\n  . {operator_path}/env\n  quoratectl status"));
    format!("\n{}", paragraphs.join("\n\n"))
}

const NEW_ADDRESS: &str = "\
A machine that has kept its data stays a member. A new, empty machine joins once you have run
`quoratectl member remove OLD-HOST`.";

const ADDED_MACHINE: &str = "\
A machine that is not a member yet joins once there is room for it. To grow the cluster, run
`quoratectl cluster resize SIZE`. To replace a member, run this command with --hosts OLD=NEW, and
then `quoratectl member remove OLD`.";

fn size_warning(size: usize) -> Option<String> {
    (size < 3)
        .then(|| format!("A cluster of {size} tolerates no failure. Three members tolerate one."))
}

/// What the servers need to reach the backup, if anything.
fn backup_access(dir: &Path, location: &str, host: &Host) -> Option<String> {
    if !backup::is_directory(location) {
        return Some(format!(
            "Unless the machines have a role that can access {location}, write the credentials \
             to a file,\nas lines such as AWS_ACCESS_KEY_ID=VALUE, and add them to all \
             settings:\n  tee -a {}/*/settings < FILE > /dev/null",
            quote(dir)
        ));
    }
    if host.is_loopback() {
        return None;
    }
    Some(format!("{location} must be on storage that all machines share, such as NFS."))
}

fn start_commands(dir: &Path, hosts: &[Host]) -> String {
    if hosts[0].is_loopback() {
        let command = |host: &Host| format!("\n  {} &", quote(&host.folder(dir).join("run.sh")));
        let commands: String = hosts.iter().map(command).collect();
        return format!("Start each server, with quorate in your PATH:{commands}");
    }
    "Install the package on each machine, copy the machine's folder there, and run as root:\n  \
     FOLDER/install.sh\n  systemctl enable --now quorate"
        .to_owned()
}
