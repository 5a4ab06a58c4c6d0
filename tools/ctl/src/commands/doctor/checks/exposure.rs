//! Checks of a cluster that other machines can connect to: who may use it, and its backup.
//!
//! A cluster that listens only on loopback addresses has none of these problems.

use super::facts::{Cluster, Finding, finding};

pub(super) fn check(cluster: &Cluster) -> impl Iterator<Item = Finding> {
    let findings = [
        open_to_clients(cluster),
        open_to_guests(cluster),
        open_to_peers(cluster),
        no_backup(cluster),
    ];
    findings.into_iter().flatten()
}

/// The client or peer listeners on the network that require no certificate.
fn open_listeners(cluster: &Cluster, is_for_peers: bool) -> Vec<String> {
    let listeners = cluster.inspected.members.iter().flat_map(|member| {
        let listeners = member.status.iter().flat_map(|one| &one.network_listeners);
        let open = listeners.filter(|one| one.is_for_peers == is_for_peers);
        let open = open.filter(|one| !one.requires_certificate);
        open.map(|one| format!("{} on {}", one.url, cluster.name(member.id)))
    });
    listeners.collect()
}

fn open_to_clients(cluster: &Cluster) -> Option<Finding> {
    let mut open = open_listeners(cluster, false);
    if cluster.inspected.members.is_empty() {
        // etcd reports only advertised URLs, and not whether those with TLS require a certificate.
        open.extend(cluster.cleartext_urls().cloned());
    }
    (cluster.has_users == Some(false) && !open.is_empty()).then(|| {
        let problem = format!(
            "the cluster is open to the network: authentication is disabled, so anyone who can \
             reach {} can read and write all keys",
            open.join(", ")
        );
        let action = "create users and run `auth enable`, require client certificates \
                      (--client-cert-auth), or listen only on loopback (--listen-client-urls)";
        finding("security", problem, action)
    })
}

fn open_to_guests(cluster: &Cluster) -> Option<Finding> {
    let open = open_listeners(cluster, false);
    (cluster.has_guests && !open.is_empty()).then(|| {
        let problem = format!(
            "the cluster is open to the network: anyone who can reach {} gets the guest role in \
             the v2 API, which has access to all keys under /",
            open.join(", ")
        );
        let action = "run `role revoke-permission guest / --prefix`, or set --enable-v2=false";
        finding("security", problem, action)
    })
}

fn open_to_peers(cluster: &Cluster) -> Option<Finding> {
    let open = open_listeners(cluster, true);
    (!open.is_empty()).then(|| {
        let problem = format!(
            "the peer port is open to the network: anyone who can reach {} can act as a member",
            open.join(", ")
        );
        let action = "use https peer URLs with --peer-cert-file, --peer-key-file and \
                      --peer-trusted-ca-file; `quorate util certificates` creates the files";
        finding("security", problem, action)
    })
}

fn no_backup(cluster: &Cluster) -> Option<Finding> {
    let statuses = || cluster.inspected.members.iter().flat_map(|one| &one.status);
    let is_on_network = statuses().any(|status| !status.network_listeners.is_empty());
    (is_on_network && statuses().all(|status| status.backup.is_none())).then(|| {
        let problem = "there is no backup: --backup-to is not set on any member".to_owned();
        let action = "start all members with --backup-to; if you take snapshots some other way, \
                      run `doctor --skip backups`";
        finding("backups", problem, action)
    })
}

#[cfg(test)]
mod tests {
    use quorate_proto::inspect::{BackupStatus, Listener, MembersResponse};

    use super::super::tests::healthy;

    #[test]
    fn a_listener_on_the_network_needs_a_login_or_certificates_and_a_backup() {
        // For peers, requires a certificate, has users, has a backup.
        for (settings, expected) in [
            ([false, false, false, false], &["security", "backups"][..]),
            ([false, false, false, true], &["security"]),
            ([false, false, true, true], &[]),
            ([false, true, false, true], &[]),
            ([true, false, true, true], &["security"]),
            ([true, true, false, false], &["backups"]),
        ] {
            let [is_for_peers, requires_certificate, has_users, has_backup] = settings;
            let mut cluster = healthy();
            cluster.has_users = Some(has_users);
            let status = cluster.inspected.members[1].status.as_mut().unwrap();
            status.backup = has_backup.then(BackupStatus::default);
            status.network_listeners.push(Listener {
                url: "https://0.0.0.0:1".to_owned(),
                is_for_peers,
                requires_certificate,
            });
            let checks: Vec<_> = super::check(&cluster).map(|finding| finding.check).collect();
            assert_eq!(checks, expected, "{settings:?}");
        }
    }

    #[test]
    fn exposure_of_etcd_is_derived_from_its_advertised_urls() {
        let mut cluster = healthy();
        cluster.inspected = MembersResponse::default();
        let findings: Vec<_> = super::check(&cluster).collect();
        assert_eq!(findings.len(), 1);
        assert!(findings[0].problem.contains("http://10.0.0.1:2379"));
        cluster.has_users = None;
        assert_eq!(super::check(&cluster).count(), 0);
    }
}
