//! Checks of a cluster that other machines can connect to: who may use it, and its backup.
//!
//! A cluster that listens only on loopback addresses has none of these problems.

use quorate_proto::inspect::{Finding, Listener};

use crate::cluster::{Cluster, is_loopback};
use crate::finding::Check;

pub(super) fn check(cluster: &Cluster<'_>) -> impl Iterator<Item = Finding> + use<> {
    let findings = [
        open_to_clients(cluster),
        open_to_guests(cluster),
        open_to_peers(cluster),
        cleartext_passwords(cluster),
        no_backup(cluster),
    ];
    findings.into_iter().flatten()
}

/// Lists the selected listeners on the network that require no certificate; `None` if there are
/// none.
fn open_listeners(cluster: &Cluster<'_>, is_selected: fn(&Listener) -> bool) -> Option<String> {
    let mut listeners = Vec::new();
    for (member, status) in cluster.statuses() {
        for listener in &status.network_listeners {
            if is_selected(listener) && !listener.requires_certificate {
                listeners.push(format!("{} on {}", listener.url, cluster.name(member.id)));
            }
        }
    }
    (!listeners.is_empty()).then(|| listeners.join(", "))
}

fn open_to_clients(cluster: &Cluster<'_>) -> Option<Finding> {
    if cluster.store?.is_auth_enabled {
        return None;
    }
    let listeners = open_listeners(cluster, |listener| !listener.is_for_peers)?;
    let problem = format!(
        "the cluster is open to the network: authentication is disabled, so anyone who can reach \
         {listeners} can read and write all keys"
    );
    let action = "create users and run `quoratectl auth enable`, require client certificates \
                  (--client-cert-auth), or listen only on loopback (--listen-client-urls)";
    Some(Check::Security.warning(problem, action))
}

fn open_to_guests(cluster: &Cluster<'_>) -> Option<Finding> {
    if !cluster.store?.is_open_to_guests {
        return None;
    }
    let listeners = open_listeners(cluster, |listener| listener.serves_v2)?;
    let problem = format!(
        "the cluster is open to the network: anyone who can reach {listeners} gets the guest role \
         in the v2 API, which has access to all keys that v2 clients have written"
    );
    let action =
        "run `quoratectl role revoke-permission guest / --prefix`, or set --enable-v2=false";
    Some(Check::Security.warning(problem, action))
}

fn open_to_peers(cluster: &Cluster<'_>) -> Option<Finding> {
    let listeners = open_listeners(cluster, |listener| listener.is_for_peers)?;
    let problem = format!(
        "the peer port is open to the network: anyone who can reach {listeners} can act as a member"
    );
    let action = "use https peer URLs. With a join secret, they need no certificate. Otherwise, set \
                  --peer-cert-file, --peer-key-file and --peer-trusted-ca-file; the guide's page \
                  on TLS shows how to create the files";
    Some(Check::Security.warning(problem, action))
}

fn cleartext_passwords(cluster: &Cluster<'_>) -> Option<Finding> {
    if !cluster.store?.is_auth_enabled {
        return None;
    }
    let mut urls = cluster.members().flat_map(|member| &member.client_urls);
    let url = urls.find(|url| url.starts_with("http://") && !is_loopback(url))?;
    let problem = format!("clients send passwords and tokens in cleartext to {url}");
    Some(Check::Configuration.warning(problem, "use https URLs with --cert-file and --key-file"))
}

fn no_backup(cluster: &Cluster<'_>) -> Option<Finding> {
    let statuses = || cluster.statuses().map(|(_, status)| status);
    let is_on_network = statuses().any(|status| !status.network_listeners.is_empty());
    (is_on_network && statuses().all(|status| status.backup.is_none())).then(|| {
        let problem = "there is no backup: --backup-to is not set";
        let action = "start all members with --backup-to; if you take snapshots some other way, \
                      run `quoratectl doctor --skip backups`";
        Check::Backups.warning(problem, action)
    })
}
