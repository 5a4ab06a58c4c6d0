//! Joins a discovered cluster as a learner if the cluster is already full.

use std::time::Duration;

use http::{Method, Request};
use quorate_api::learner::{PATH, PEER_URLS, TOKEN};
use quorate_member::handshake::OtherProtocol;
use quorate_net::Url;
use quorate_node::peer::{has_other_protocol, is_etcd};
use tokio::time::sleep;

use super::client::Client;
use super::peers::{ClusterInfo, InfoError, joining_plan, read};
use super::{BootError, Plan};
use crate::config::PeerUrls;

/// Timeout of a request. The other member responds only after it has added the learner through the
/// log.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Plans to join the cluster of the members `first`. Retries until one of them adds this member,
/// since they may not have started yet.
pub(super) async fn join(
    client: &Client,
    first: &PeerUrls,
    local_plan: &Plan,
    token: &str,
) -> Result<Plan, BootError> {
    let peer_urls = super::local_member(local_plan).peer_urls.join(",");
    loop {
        let mut failures = Vec::new();
        for url in first.values().flatten().map(Url::to_string) {
            let request = Request::builder()
                .method(Method::POST)
                .header(TOKEN, token.as_bytes())
                .header(PEER_URLS, peer_urls.as_bytes());
            let response = client.send(&url, PATH, request, String::new(), REQUEST_TIMEOUT).await;
            let info = match response {
                // Neither etcd nor a server with another protocol has this path.
                Ok(response)
                    if response.status == 404
                        && has_other_protocol(&response.headers)
                        && !is_etcd(&client.0, &url, REQUEST_TIMEOUT).await =>
                {
                    return Err(OtherProtocol(url).into());
                }
                // A rejection is final. Other failures may only mean that the cluster is still
                // forming.
                Ok(response) if (400..500).contains(&response.status) => {
                    let reason = String::from_utf8_lossy(&response.body).trim().to_owned();
                    return Err(BootError::NoLearner { url, reason });
                }
                Ok(response) => read(&url, &response),
                Err(error) => Err(InfoError::from(error)),
            };
            match info {
                Ok(info) => return plan(info, local_plan),
                Err(error) => failures.push(format!("{url}: {error}")),
            }
        }
        tracing::warn!(
            "discovered cluster is full and has not added this member as a learner yet; retrying \
             in {} s ({})",
            RETRY_INTERVAL.as_secs(),
            failures.join("; ")
        );
        sleep(RETRY_INTERVAL).await;
    }
}

/// The plan of a learner that the cluster has added.
fn plan(info: ClusterInfo, local_plan: &Plan) -> Result<Plan, BootError> {
    // The cluster chose the learner's ID, so only the URLs identify it.
    let peer_urls = &super::local_member(local_plan).peer_urls;
    let Some(member) = info.members.iter().find(|one| one.peer_urls == *peer_urls) else {
        let reason = "the learner was removed immediately after being added".to_owned();
        return Err(BootError::NoLearner { url: info.url, reason });
    };
    joining_plan(&info, member, info.members.clone())
}
