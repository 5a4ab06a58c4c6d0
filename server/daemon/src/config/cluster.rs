//! The members of a new cluster, or where to find them.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quorate_net::tls::Transport;
use quorate_net::{Url, has_secret_url};

use super::error::{SettingError, invalid};
use super::syntax::list;

/// Names of members with their peer URLs, sorted as text. Duplicate URLs are kept, so that they can
/// be refused.
pub type PeerUrls = BTreeMap<String, Vec<Url>>;

/// The settings of a cluster that manages itself. Its addresses are in the member's settings.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Join {
    /// The number of founders; at least 1.
    pub size: u32,
    /// Whether founders may restore a backup.
    pub restore_if_empty: bool,
    /// Longest time for which a member that is asked to stop waits for another one.
    pub shutdown_wait: Duration,
    /// `--name` is not set, so the host name is used.
    pub uses_host_name: bool,
}

/// Where a member without data finds the members of its cluster.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum InitialCluster {
    /// `--initial-cluster`, by default only this member.
    Static(PeerUrls),
    /// `--discovery`: the URL of a discovery token. It also serves as the cluster token.
    Discovery(String),
    /// `--discovery-token`: a token in v3 keys.
    KeyDiscovery(Box<KeyRegistry>),
    /// DNS SRV records.
    Srv {
        /// `--discovery-srv`.
        domain: String,
        /// `--discovery-srv-name`: the suffix of the service, or empty.
        service_suffix: String,
    },
}

/// A discovery token in the v3 keys of an etcd, as in etcd 3.6.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct KeyRegistry {
    /// Also the token of the new cluster.
    pub token: String,
    /// Client endpoints of the etcd: URLs, or hosts with ports.
    pub endpoints: Vec<String>,
    /// Whether endpoints without a scheme use TLS.
    pub is_secure: bool,
    /// TLS settings for the connections to `endpoints`.
    pub tls: Transport,
    /// Empty for no user.
    pub user: String,
    /// The user's password.
    pub password: String,
}

impl fmt::Debug for KeyRegistry {
    /// Leaves out the password.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} at {}", self.token, self.endpoints.join(","))
    }
}

/// Whether a member without data creates a cluster or joins one.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ClusterState {
    /// Create a cluster with the other initial members.
    New,
    /// Join a cluster to which it was added.
    Existing,
}

/// Reads `name=URL` pairs that are separated by commas. A name with several URLs has several pairs.
/// The name is empty for a member that has not started yet, as in the output of `member add`.
///
/// # Errors
/// For the first invalid pair.
pub fn parse_peer_urls(text: &str) -> Result<PeerUrls, SettingError> {
    let members = parse_pairs(text);
    // A comma in a password splits it, so an error about one pair could show a part of it.
    if members.is_err() && text.contains('@') && has_secret_url(text) {
        return invalid("a peer URL has a login: remove it");
    }
    members
}

fn parse_pairs(text: &str) -> Result<PeerUrls, SettingError> {
    let mut members = PeerUrls::new();
    for pair in list::<Vec<_>>(text) {
        // If the name is missing, the first `=` may be that of a query, which must not be shown.
        let parts = pair.split_once('=').filter(|(name, _)| !has_secret_url(name));
        let Some((name, url)) = parts.filter(|(_, url)| !url.is_empty()) else {
            return invalid(format!("{pair:?} does not have the form name=URL"));
        };
        let urls = members.entry(name.to_owned()).or_default();
        urls.push(Url::parse(url)?);
        urls.sort_by_cached_key(Url::to_string);
    }
    Ok(members)
}

/// Reads the entries of `--join`, in their order: `HOST`, `HOST:PORT` or peer URLs.
pub(super) fn parse_addresses(text: &str) -> Result<Vec<Url>, SettingError> {
    let mut urls = Vec::new();
    for entry in list::<Vec<_>>(text) {
        // The connections of servers that prove the secret always use TLS.
        let address = entry.rsplit("://").next().unwrap_or_default();
        // Try HOST:PORT, then a host without a port, then a bare IPv6 address.
        let candidates =
            [address.to_owned(), format!("{address}:2380"), format!("[{address}]:2380")];
        let mut candidates =
            candidates.iter().map(|address| Url::parse(&format!("https://{address}")));
        let malformed = || format!("{entry:?} does not have the form HOST or HOST:PORT");
        let Some(url) = candidates.find_map(Result::ok) else {
            return invalid(malformed());
        };
        if urls.contains(&url) {
            return invalid(format!("{entry:?} is listed twice"));
        }
        if url.host.is_empty() || entry.contains(['=', ' ']) {
            return invalid(malformed());
        }
        urls.push(url);
    }
    Ok(urls)
}

/// Formats members for [`parse_peer_urls`].
#[must_use]
pub fn peer_urls_text(members: &PeerUrls) -> String {
    let pairs =
        members.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    pairs.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_have_several_urls_and_they_are_sorted() {
        let members =
            parse_peer_urls("b=http://b:1,a=http://a:2,b=http://a:3,b=http://b:1").unwrap();
        assert_eq!(peer_urls_text(&members), "a=http://a:2,b=http://a:3,b=http://b:1,b=http://b:1");
        for text in ["a", "a=", "="] {
            let error = parse_peer_urls(text).unwrap_err();
            assert_eq!(error.to_string(), format!("{text:?} does not have the form name=URL"));
        }
        assert!(parse_peer_urls("a=http://a").is_err());
        assert_eq!(parse_peer_urls(""), Ok(PeerUrls::new()));
    }
}
