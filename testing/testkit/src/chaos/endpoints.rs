//! Discovers the members of a cluster by asking one of them.

use std::time::Duration;

use quorate_proto::etcdserverpb::MemberListRequest;
use quorate_proto::etcdserverpb::cluster_client::ClusterClient;
use serde_json::Value;

use super::http::Http;
use crate::grpc;

/// Timeout of a discovery request.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The client ports of the voting members, from the one at `port`; empty on errors.
pub(super) async fn v3(port: u16) -> Vec<u16> {
    let request = async {
        let mut client = ClusterClient::new(grpc::channel(port)?);
        let response = client.member_list(MemberListRequest::default()).await?;
        anyhow::Ok(response.into_inner().members)
    };
    let Ok(Ok(members)) = tokio::time::timeout(PROBE_TIMEOUT, request).await else {
        return Vec::new();
    };
    let voters = members.into_iter().filter(|member| !member.is_learner);
    let urls = voters.flat_map(|member| member.client_ur_ls);
    urls.filter_map(|url| self::port(&url)).collect()
}

/// The client ports of all members, from the one at `port`; empty on errors.
pub(super) async fn v2(port: u16) -> Vec<u16> {
    let request = async {
        let response = Http::new(port).request("GET", "/v2/members", "").await?;
        anyhow::Ok(serde_json::from_str::<Value>(&response.body)?)
    };
    let Ok(Ok(response)) = tokio::time::timeout(PROBE_TIMEOUT, request).await else {
        return Vec::new();
    };
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let members = list(&response["members"]).into_iter();
    let urls = members.flat_map(|member| list(&member["clientURLs"]));
    urls.filter_map(|url| self::port(url.as_str()?)).collect()
}

fn port(url: &str) -> Option<u16> {
    url.rsplit(':').next()?.trim_end_matches('/').parse().ok()
}
