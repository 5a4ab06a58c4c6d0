//! Refuses to form a cluster with a port that is open to the network against the operator's intent.
//!
//! EXPOSURE-1: these rules stop only a new cluster. A member with data starts, a server joins an
//!     existing cluster, and founders restore their own backup: an upgrade or a lost disk must not
//!     cause an outage. `doctor` reports the open ports of such a cluster.

use quorate_node::Node;

use crate::config::Config;

/// Why a server must not form a new cluster.
#[derive(Debug, thiserror::Error)]
pub enum OpenPort {
    /// A client URL needs neither a password nor a certificate.
    #[error(
        "refusing to form a new cluster: anyone who can reach {0} could read and write all keys. \
         Set a password with ETCD_ROOT_PASSWORD_FILE, require client certificates with https URLs \
         and ETCD_TRUSTED_CA_FILE, or accept this with ETCD_ALLOW_UNAUTHENTICATED=true"
    )]
    Clients(String),
    /// A peer URL has no TLS, although there is a join secret.
    #[error(
        "refusing to form a new cluster: anyone who can reach {0} could act as a member without \
         the join secret. Change the peer URLs to https, which needs no certificate"
    )]
    Peers(String),
}

/// Checks the ports of a server that is about to form a new cluster.
pub(crate) fn check_new_cluster(config: &Config) -> Result<(), OpenPort> {
    if config.join.is_some() {
        for listener in config.network_listeners() {
            if listener.is_for_peers && listener.url.starts_with("http:") {
                return Err(OpenPort::Peers(listener.url));
            }
        }
    }
    if config.root_password_file.is_some() {
        return Ok(());
    }
    unintended_client_url(config).map_or(Ok(()), |url| Err(OpenPort::Clients(url)))
}

/// Logs a warning if an existing cluster serves clients that a new one would not.
pub(crate) async fn warn_if_open(config: &Config, node: &Node) {
    let Some(url) = unintended_client_url(config) else {
        return;
    };
    // A member that has just joined has no users only because it is behind.
    if node.reader().read_index().await.is_ok() && !node.logins().identities().is_enabled() {
        tracing::warn!(
            url,
            "authentication is disabled, so anyone who can reach this URL can read and write all \
             keys; create users and run `quoratectl auth enable`"
        );
    }
}

/// A client URL on the network that needs no certificate, unless the operator allows those.
fn unintended_client_url(config: &Config) -> Option<String> {
    if config.allows_unauthenticated {
        return None;
    }
    let mut listeners = config.network_listeners().into_iter();
    let open = listeners.find(|listener| !listener.is_for_peers && !listener.requires_certificate);
    open.map(|listener| listener.url)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(flags: &str) -> &'static str {
        let flags = flags.split_whitespace().map(|flag| flag.split_once('=').unwrap());
        let advertised = ("advertise-client-urls", "http://a:1");
        match check_new_cluster(&Config::from_flags(flags.chain([advertised])).unwrap()) {
            Ok(()) => "forms",
            Err(OpenPort::Clients(_)) => "clients",
            Err(OpenPort::Peers(_)) => "peers",
        }
    }

    #[test]
    fn a_new_cluster_needs_a_password_or_certificates_unless_the_operator_allows_it() {
        let tls = "cert-file=a key-file=b listen-client-urls=https://0.0.0.0:1";
        for (flags, expected) in [
            ("", "clients"),
            ("allow-unauthenticated=true", "forms"),
            ("root-password-file=a", "forms"),
            ("listen-client-urls=http://127.0.0.1:1", "forms"),
            ("client-cert-auth=true", "clients"),
            (tls, "clients"),
            (&format!("{tls} trusted-ca-file=c"), "forms"),
            (&format!("{tls},http://[::]:2 trusted-ca-file=c"), "clients"),
            (&format!("{tls} trusted-ca-file=c listen-client-http-urls=http://[::]:2"), "clients"),
        ] {
            let image = "allow-unauthenticated=false listen-client-urls=http://0.0.0.0:1";
            assert_eq!(check(&format!("{image} {flags}")), expected, "{flags}");
        }
        assert_eq!(check("listen-client-urls=http://0.0.0.0:1"), "forms");
    }

    #[test]
    fn a_join_secret_needs_tls_on_each_peer_url_on_the_network() {
        for (urls, expected) in [
            ("https://0.0.0.0:1", "forms"),
            ("http://127.0.0.1:1", "forms"),
            ("http://0.0.0.0:1", "peers"),
            ("https://0.0.0.0:1,http://10.0.0.1:2", "peers"),
        ] {
            let flags = format!("join=a join-secret-file=b listen-peer-urls={urls}");
            assert_eq!(check(&flags), expected, "{urls}");
        }
        assert_eq!(check("listen-peer-urls=http://0.0.0.0:1"), "forms");
    }
}
