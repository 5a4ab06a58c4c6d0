//! One round of requests for the status of other servers.

use std::collections::BTreeMap;
use std::error::Error;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::Request;
use quorate_api::join::STATUS;
use quorate_member::join::{JoinSettings, Probe, ServerStatus};
use quorate_net::tls::Tls;
use quorate_net::{Url, dns};
use quorate_node::peer::has_other_protocol;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::bootstrap::client::{Client, RequestError};

/// Timeout of a DNS lookup, and of a request for a status. Founders rely on the length of a round,
/// so it does not wait for a slow lookup: that continues, and a later round gets its result.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

enum Event {
    Resolved(u16, Vec<IpAddr>),
    Responded(Probe),
    Failed(String, PostError),
}

/// Why a request to another server has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error(transparent)]
    Request(RequestError),
    #[error("HTTP status {status}")]
    Status {
        status: u16,
        /// See [`has_other_protocol`]. A server that has proved the join secret runs Quorate.
        has_other_protocol: bool,
    },
    #[error(transparent)]
    Invalid(Box<dyn Error + Send + Sync>),
    #[error("the name does not resolve")]
    NoAddress,
}

impl PostError {
    pub(super) fn invalid(error: impl Error + Send + Sync + 'static) -> Self {
        Self::Invalid(error.into())
    }
}

/// Requests that run concurrently. Dropping it ends them.
pub(super) struct Round {
    client: Client,
    local_status: Bytes,
    tasks: JoinSet<Event>,
    /// The reason for each URL without a response.
    pub(super) failures: BTreeMap<String, PostError>,
}

impl Round {
    /// Sends `local_status` to the addresses of `--join`, and to the `learned` URLs.
    pub(super) fn begin(
        tls: &Arc<Tls>,
        join_urls: &[Url],
        learned: Vec<String>,
        local_status: &ServerStatus,
    ) -> Self {
        let mut round = Self {
            client: Client(tls.clone()),
            local_status: local_status.encode().into(),
            tasks: JoinSet::new(),
            failures: BTreeMap::new(),
        };
        let is_dns_name =
            JoinSettings::is_dns_name(&join_urls.iter().map(Url::authority).collect::<Vec<_>>());
        for (entry, url) in join_urls.iter().enumerate() {
            if is_dns_name {
                // One name stands for all servers, so each of its addresses is probed separately.
                let host = url.host.clone();
                let port = url.port;
                round
                    .tasks
                    .spawn(async move { Event::Resolved(port, resolve(host, TIMEOUT).await) });
            } else {
                round.request(Some(entry), url.to_string());
            }
        }
        let is_listed = |url: &String| join_urls.iter().any(|listed| listed.to_string() == *url);
        learned.into_iter().filter(|url| !is_listed(url)).for_each(|url| round.request(None, url));
        round
    }

    /// The next response; `None` once all requests have ended.
    pub(super) async fn next(&mut self) -> Option<Probe> {
        loop {
            match self.tasks.join_next().await?.expect("a request does not panic") {
                Event::Responded(probe) => return Some(probe),
                Event::Failed(url, reason) => drop(self.failures.insert(url, reason)),
                Event::Resolved(port, addresses) => {
                    if addresses.is_empty() {
                        self.failures.insert("--join".to_owned(), PostError::NoAddress);
                    }
                    // All addresses come from the only entry of --join.
                    for address in addresses {
                        self.request(
                            Some(0),
                            format!("https://{}", SocketAddr::new(address, port)),
                        );
                    }
                }
            }
        }
    }

    fn request(&mut self, entry: Option<usize>, url: String) {
        let client = self.client.clone();
        let local_status = self.local_status.clone();
        self.tasks.spawn(async move {
            // The limit of `post` does not include the lookup.
            let body = timeout(TIMEOUT, post(&client, &url, STATUS, local_status, TIMEOUT)).await;
            let body =
                body.unwrap_or_else(|_| Err(PostError::Request(RequestError::Timeout(TIMEOUT))));
            match body.and_then(|body| ServerStatus::decode(body).map_err(PostError::invalid)) {
                Ok(status) => Event::Responded(Probe { entry, url, status }),
                Err(reason) => Event::Failed(url, reason),
            }
        });
    }
}

/// Returns the body of a successful response.
pub(crate) async fn post(
    client: &Client,
    url: &str,
    path: &str,
    body: Bytes,
    limit: Duration,
) -> Result<Bytes, PostError> {
    match client.send(url, path, Request::post("/"), body, limit).await {
        Ok(response) if response.status == 200 => Ok(response.body),
        Ok(response) => Err(PostError::Status {
            status: response.status,
            has_other_protocol: has_other_protocol(&response.headers),
        }),
        Err(error) => Err(PostError::Request(error)),
    }
}

/// The addresses of a host; none if the lookup fails, or takes longer than `limit`.
pub(crate) async fn resolve(host: String, limit: Duration) -> Vec<IpAddr> {
    let addresses = timeout(limit, dns::lookup(&host, 0)).await;
    let addresses = addresses.into_iter().flatten().flatten();
    addresses.map(|address| address.ip()).collect()
}
