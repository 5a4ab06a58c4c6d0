//! Discovery: the members of a new cluster find each other by registering under a shared token.
//!
//! 1. Read the size and the list of members. Fail if this member is in the list, or if the list is
//!    full.
//! 2. Register.
//! 3. Wait until the list has enough members. The first ones to register form the cluster.
//!
//! Each step is retried until the service responds, with a delay that doubles from 2 s to 256 s. A
//! token names a directory of v2 keys (`tree`) or a prefix of v3 keys (`keys`); both implement
//! [`Registry`].
//!
//! Source: docs/spec/v2-api.md §4.1; etcd 3.6's `--discovery-token`.

mod keys;
mod tree;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_net::redact;
use tokio::time::sleep;

use super::Plan;
use super::client::RequestError;
use crate::config::{PeerUrls, parse_peer_urls, peer_urls_text};

pub(super) use keys::Keys;
pub(super) use tree::Tree;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before the first retry. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_DOUBLINGS: u32 = 7;

/// Why a token does not provide a cluster.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DiscoveryError {
    /// The token was never created, or has expired.
    #[error(
        "discovery: size key not found: {}/_config/size does not exist; check that the token is \
         correct and has not expired", redact(.0)
    )]
    SizeNotFound(String),
    /// The size of the cluster is not a positive number.
    #[error("discovery: size key is bad: {0:?}")]
    BadSize(String),
    /// This member has already registered.
    #[error(
        "discovery: found duplicate id: this member has already registered under this token. If \
         its cluster is running, start the member with its old data directory; otherwise, get a \
         new token"
    )]
    DuplicateId,
    /// Two members have the same name.
    #[error(
        "discovery: found duplicate name: two members registered with the name {0}; choose different names and \
         get a new token"
    )]
    DuplicateName(String),
    /// The cluster is full: these members registered earlier.
    #[error(
        "discovery: cluster is full: {} members have registered. Add this one to the cluster and start it \
         with --initial-cluster-state=existing; with --discovery and --discovery-fallback=proxy it becomes \
         a learner automatically", .0.len()
    )]
    Full(PeerUrls),
    /// The entry of a member is invalid.
    #[error("discovery: invalid URL: {}", redact(.0))]
    InvalidEntry(String),
    /// The URL is not that of a discovery service.
    #[error("discovery: bad discovery endpoint: {}", redact(.0))]
    BadEndpoint(String),
}

/// Why a request failed.
pub(super) enum Failure {
    /// The service did not respond. It may have executed the request.
    Unavailable(String),
    Final(DiscoveryError),
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

/// A registered member.
#[derive(Debug)]
pub(super) struct Entry {
    /// Hexadecimal.
    id: String,
    /// `NAME=URL`, separated by commas.
    pairs: String,
    /// Revision or index at which it registered.
    created: u64,
}

pub(super) trait Registry: Sync {
    /// The URL or prefix of the token, for log messages.
    fn name(&self) -> &str;

    /// The size of the cluster, as the text that is stored.
    fn size(&self) -> impl Future<Output = Result<String, Failure>> + Send;

    /// The registered members in any order, and the index at which they were read.
    fn list(&self) -> impl Future<Output = Result<(Vec<Entry>, u64), Failure>> + Send;

    /// Registers a member; `false` if its id already exists.
    fn register(&self, id: &str, pairs: &str)
    -> impl Future<Output = Result<bool, Failure>> + Send;

    /// Waits until there may be more members than at `index`.
    fn wait(&self, index: u64) -> impl Future<Output = Result<(), Failure>> + Send;
}

/// The registration of this member.
struct Session<R> {
    registry: R,
    local_id: String,
    local_pairs: String,
    retry_delay: Duration,
}

/// Registers the only member of `local_plan`, and waits for the others. If `is_retry`, it may be
/// registered already.
pub(super) async fn join(
    registry: impl Registry,
    local_plan: &Plan,
    urls: &PeerUrls,
    is_retry: bool,
) -> Result<PeerUrls, DiscoveryError> {
    let session = Session {
        registry,
        local_id: format!("{:x}", local_plan.member_id),
        local_pairs: peer_urls_text(urls),
        retry_delay: RETRY_DELAY,
    };
    session.join(is_retry).await
}

impl<R: Registry> Session<R> {
    async fn join(&self, is_retry: bool) -> Result<PeerUrls, DiscoveryError> {
        let text = self.retry("size", || self.registry.size()).await?;
        let size =
            text.parse().ok().filter(|size| *size > 0).ok_or(DiscoveryError::BadSize(text))?;
        let (entries, _) = self.list().await?;
        if !entries.iter().any(|entry| entry.id == self.local_id) {
            // Check before registering, so that a latecomer leaves no entry under the token.
            if entries.len() >= size {
                return Err(DiscoveryError::Full(members(&entries[..size])?));
            }
            self.register().await?;
            let id = &self.local_id;
            tracing::info!(id, "registered this member with the discovery service");
        } else if !is_retry {
            // The member that registered this ID may have voted, and its data is not here.
            return Err(DiscoveryError::DuplicateId);
        }
        loop {
            let (entries, index) = self.list().await?;
            if entries.len() >= size {
                // Several members can race for the last slot. All of them see the same order, so
                // they agree on who got it.
                return self.cluster(&entries[..size]);
            }
            tracing::info!(
                "found {} of {size} members through discovery; waiting for the others",
                entries.len()
            );
            // Waiting from the list's index also catches a registration that has happened since.
            self.retry("wait", || self.registry.wait(index)).await?;
        }
    }

    /// The cluster of these entries, if this member is one of them.
    fn cluster(&self, entries: &[Entry]) -> Result<PeerUrls, DiscoveryError> {
        let members = members(entries)?;
        if entries.iter().any(|entry| entry.id == self.local_id) {
            Ok(members)
        } else {
            Err(DiscoveryError::Full(members))
        }
    }

    /// The registered members, oldest first, and the index at which they were read.
    async fn list(&self) -> Result<(Vec<Entry>, u64), DiscoveryError> {
        let (mut entries, index) = self.retry("list", || self.registry.list()).await?;
        entries.sort_by_key(|entry| entry.created);
        Ok((entries, index))
    }

    async fn register(&self) -> Result<(), DiscoveryError> {
        // If an earlier attempt got no response, an existing id is this member's own registration,
        // because the list did not contain the id before.
        let may_be_registered = AtomicBool::new(false);
        let is_new = self.retry("register", || async {
            let registered = self.registry.register(&self.local_id, &self.local_pairs).await;
            if matches!(registered, Err(Failure::Unavailable(_))) {
                may_be_registered.store(true, Ordering::Relaxed);
            }
            registered
        });
        if is_new.await? || may_be_registered.load(Ordering::Relaxed) {
            Ok(())
        } else {
            Err(DiscoveryError::DuplicateId)
        }
    }

    /// Repeats a request until the service responds.
    async fn retry<T, F>(&self, step: &str, attempt: impl Fn() -> F) -> Result<T, DiscoveryError>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let mut failures: u32 = 0;
        loop {
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(Failure::Final(error)) => return Err(error),
                Err(Failure::Unavailable(reason)) => {
                    let delay = self.retry_delay * 2_u32.pow(failures.min(MAX_DOUBLINGS));
                    tracing::warn!(
                        step,
                        "error connecting to discovery service {}: {}; retrying in {} s",
                        redact(self.registry.name()),
                        // It has the endpoints, and the service's own message.
                        redact(&reason),
                        delay.as_secs_f32()
                    );
                    sleep(delay).await;
                    failures += 1;
                }
            }
        }
    }
}

fn members(entries: &[Entry]) -> Result<PeerUrls, DiscoveryError> {
    let mut members = PeerUrls::new();
    for entry in entries {
        let one = parse_peer_urls(&entry.pairs);
        let one = one.map_err(|error| DiscoveryError::InvalidEntry(error.to_string()))?;
        if one.is_empty() || one.contains_key("") {
            return Err(DiscoveryError::InvalidEntry(entry.id.clone()));
        }
        for (name, urls) in one {
            if members.insert(name.clone(), urls).is_some() {
                return Err(DiscoveryError::DuplicateName(name));
            }
        }
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::super::tests::server::{block_on, serve};
    use super::*;

    const ENTRY: &str = r#""value":"a=http://a:1","createdIndex":4"#;

    /// Joins a cluster of one as the member `a`. The service fails for the first `failing`
    /// requests, and if `loses_put`, does not respond to the first PUT.
    fn join(failing: usize, loses_put: bool) -> Result<PeerUrls, DiscoveryError> {
        block_on(async {
            let mut requests = 0;
            let mut puts = 0;
            let url = serve(move |_, line| {
                requests += 1;
                let registered = puts > 0;
                let index = "X-Etcd-Index: 9".to_owned();
                if requests <= failing {
                    return (requests % 2 == 0).then(|| (503, index, String::new()));
                }
                if line.starts_with("PUT /token/1?prevExist=false ") {
                    puts += 1;
                    return match (puts, loses_put) {
                        (1, true) => None,
                        (1, false) => Some((201, index, format!(r#"{{"node":{{{ENTRY}}}}}"#))),
                        _ => Some((412, index, r#"{"errorCode":105}"#.to_owned())),
                    };
                }
                let body = match (line.contains("/_config/size?"), registered) {
                    (true, _) => r#"{"node":{"value":"1"}}"#.to_owned(),
                    (false, false) => r#"{"node":{"dir":true}}"#.to_owned(),
                    (false, true) => {
                        format!(r#"{{"node":{{"nodes":[{{"key":"/token/1",{ENTRY}}}]}}}}"#)
                    }
                };
                Some((200, index, body))
            })
            .await;
            let url = format!("{url}/token");
            let session = Session {
                registry: tree::Tree::new(&url),
                local_id: "1".to_owned(),
                local_pairs: "a=http://a:1".to_owned(),
                retry_delay: Duration::from_millis(1),
            };
            session.join(false).await
        })
    }

    #[test]
    fn requests_are_retried_until_the_service_responds() {
        for failing in [0, 1, 5] {
            let members = join(failing, false).expect("a cluster");
            assert_eq!(peer_urls_text(&members), "a=http://a:1");
        }
    }

    #[test]
    fn a_registration_without_a_response_is_recognised() {
        assert_eq!(peer_urls_text(&join(0, true).expect("a cluster")), "a=http://a:1");
    }
}
