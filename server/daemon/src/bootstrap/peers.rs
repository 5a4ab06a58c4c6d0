//! Asks the other members about their cluster: `GET /members` on their peer ports.
//!
//! The requests are sent concurrently. [`join`] uses the first response that fits the settings.

use std::time::{Duration, Instant};

use http::HeaderValue;
use quorate_member::handshake::OtherProtocol;
use quorate_member::startup::{Conflict, PeerReport};
use quorate_node::peer::{self, EtcdMember, is_etcd};
use quorate_proto::Reason;
use quorate_store::MemberInfo;
use serde_json::Value;
use tokio::task::JoinSet;

use super::client::{Client, RequestError, Response};
use super::{BootError, Plan, address};

/// Timeout for members of an existing cluster, which run or are about to start.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for members of a new cluster, as in etcd: most have not started yet.
const NEW_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for members that should be stopped, but may be busy.
const STOPPED_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for resolving the host names of URLs.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster according to one of its members.
#[derive(Debug)]
pub(super) struct ClusterInfo {
    pub(super) url: String,
    pub(super) cluster_id: u64,
    /// Sorted by id.
    pub(super) members: Vec<MemberInfo>,
    is_etcd: bool,
    /// See [`peer::has_other_protocol`].
    has_other_protocol: bool,
    /// The value of [`peer::DATA`].
    data: Option<HeaderValue>,
}

/// Why a member does not provide a [`ClusterInfo`].
#[derive(Debug, thiserror::Error)]
pub(super) enum InfoError {
    #[error(transparent)]
    Request(#[from] RequestError),
    #[error("status {status}")]
    Status { status: u16, has_data: bool },
    #[error("it uses another peer protocol")]
    OtherProtocol,
    #[error("no cluster ID: not an etcd peer URL")]
    NoClusterId,
    #[error("invalid member list")]
    InvalidMembers,
    #[error("member list is still empty")]
    NoMembers,
}

/// Asks the other members of a new cluster what they have. Most have not started yet, and are left
/// out.
pub(super) async fn ask(client: &Client, new: &Plan) -> Result<Vec<PeerReport>, BootError> {
    let mut requests = request_info(client, new, NEW_TIMEOUT);
    let mut reports = Vec::new();
    while let Some(response) = requests.join_next().await {
        match response {
            Ok((url, Ok(info))) => {
                check_program(new, &info)?;
                let is_intact = info.data != Some(peer::HAS_FILES);
                let cluster = is_intact.then_some((info.cluster_id, info.members));
                reports.push(PeerReport { url, has_data: info.data.is_some(), cluster });
            }
            Ok((url, Err(InfoError::Status { has_data, .. }))) => {
                reports.push(PeerReport { url, has_data, cluster: None });
            }
            Ok((url, Err(InfoError::OtherProtocol))) => return Err(OtherProtocol(url).into()),
            Ok((_, Err(_))) | Err(_) => {}
        }
    }
    reports.sort_by(|one, other| one.url.cmp(&other.url));
    Ok(reports)
}

/// Fails for etcd and for incompatible builds (HANDSHAKE-7). They answer `GET /members` like this
/// one, but use another protocol between members.
fn check_program(plan: &Plan, info: &ClusterInfo) -> Result<(), BootError> {
    if info.is_etcd {
        Err(BootError::Etcd(EtcdMember { url: info.url.clone(), flags: super::flags_of(plan) }))
    } else if info.has_other_protocol {
        Err(OtherProtocol(info.url.clone()).into())
    } else {
        Ok(())
    }
}

/// Fails if one of `members` responds for this cluster, or as a waiting server, with another
/// protocol.
pub(super) async fn check_protocols(
    client: &Client,
    cluster_id: u64,
    members: &[MemberInfo],
) -> Result<(), OtherProtocol> {
    let mut requests = request_members(client, members.iter(), STOPPED_TIMEOUT);
    while let Some(response) = requests.join_next().await {
        match response {
            Ok((url, Ok(info))) if info.has_other_protocol && info.cluster_id == cluster_id => {
                return Err(OtherProtocol(url));
            }
            Ok((url, Err(InfoError::OtherProtocol))) => return Err(OtherProtocol(url)),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Plans to join the cluster of the other members. `listed` is the cluster in `--initial-cluster`.
pub(super) async fn join(client: &Client, listed: &Plan) -> Result<Plan, BootError> {
    let mut requests = request_info(client, listed, JOIN_TIMEOUT);
    let mut failures = Vec::new();
    let mut refused = None;
    while let Some(response) = requests.join_next().await {
        match response {
            Ok((_, Ok(info))) => {
                check_program(listed, &info)?;
                match match_members(listed, &info, Instant::now() + LOOKUP_TIMEOUT).await {
                    Ok(plan) => return Ok(plan),
                    // Another member may be more up to date.
                    Err(error) => refused = refused.or(Some(error)),
                }
            }
            Ok((url, Err(reason))) => failures.push(format!("{url}: {reason}")),
            Err(error) => failures.push(error.to_string()),
        }
    }
    if let Some(error) = refused {
        return Err(error);
    }
    let reason = if failures.is_empty() {
        "--initial-cluster has no other member; it must list all members, as printed by \
            `member add`"
            .to_owned()
    } else {
        failures.join("; ")
    };
    Err(BootError::Unreachable(format!(
        "could not retrieve cluster information from the given URLs ({reason})"
    )))
}

/// Plans to join a cluster if each of its members is in `listed` and this one has not started yet.
async fn match_members(
    listed: &Plan,
    info: &ClusterInfo,
    deadline: Instant,
) -> Result<Plan, BootError> {
    let mut members = Vec::new();
    let mut local_member = None;
    let mut unmatched = None;
    let entries = split_unnamed(&listed.members, &info.members);
    for one in &info.members {
        match listed_as(one, &entries, deadline).await {
            Ok(entry) => {
                if entry.id == listed.member_id {
                    local_member = Some(one);
                }
                // Keep the cluster's ID for the member, but take the name from the flags: a member
                // that has not started has none in the cluster.
                members.push(MemberInfo { name: entry.name.clone(), ..one.clone() });
            }
            Err(error) => unmatched = unmatched.or(Some(error)),
        }
    }
    let url = &info.url;
    let unknown = match local_member {
        Some(_) => String::new(),
        None => format!(
            "; {url} does not know this member's peer URLs {}: add it first with `quoratectl \
             member add`",
            super::local_member(listed).peer_urls.join(",")
        ),
    };
    let here = entries.len();
    let there = info.members.len();
    if here != there {
        return Err(BootError::Mismatch(format!(
            "member count is unequal: --initial-cluster has {here}, the cluster at {url} has \
             {there}{unknown}"
        )));
    }
    if let Some(error) = unmatched {
        return Err(BootError::Mismatch(format!("{error}{unknown}")));
    }
    let local_member =
        local_member.expect("the lists have equal lengths, and each member is in both");
    joining_plan(info, local_member, members)
}

/// The plan to join a cluster as `local_member`, unless that member has started before.
pub(super) fn joining_plan(
    info: &ClusterInfo,
    local_member: &MemberInfo,
    members: Vec<MemberInfo>,
) -> Result<Plan, BootError> {
    let cluster_id = info.cluster_id;
    let member_id = local_member.id;
    // The member has run before, but its data is not here. Reusing its ID could let it vote twice
    // in one term.
    if !local_member.client_urls.is_empty() {
        return Err(Conflict::Bootstrapped { id: member_id, url: info.url.clone() }.into());
    }
    Ok(Plan { cluster_id, member_id, members, joining: true, has_agreed_names: false })
}

/// Returns `listed` with one entry per unnamed member. `member add` prints `=URL` for each of them,
/// so only the cluster knows which of those URLs belong together.
fn split_unnamed(listed: &[MemberInfo], cluster: &[MemberInfo]) -> Vec<MemberInfo> {
    let mut entries = Vec::new();
    for mut entry in listed.iter().cloned() {
        if entry.name.is_empty() {
            for member in cluster {
                let urls = &member.peer_urls;
                if urls.iter().all(|url| entry.peer_urls.contains(url)) {
                    entry.peer_urls.retain(|url| !urls.contains(url));
                    entries.push(member.clone());
                }
            }
        }
        if !entry.peer_urls.is_empty() {
            entries.push(entry);
        }
    }
    entries
}

#[derive(Debug, thiserror::Error)]
#[error(
    "PeerURLs: no match found for existing member ({id:x}, {}), last resolver error ({last})",
    quorate_net::redact(&format!("{:?}", .urls))
)]
struct NotListed {
    id: u64,
    urls: Vec<String>,
    last: String,
}

/// The entry of `listed` that has this member's URLs.
async fn listed_as<'a>(
    member: &MemberInfo,
    listed: &'a [MemberInfo],
    deadline: Instant,
) -> Result<&'a MemberInfo, NotListed> {
    let mut last = String::new();
    for entry in listed {
        match address::compare(&member.peer_urls, &entry.peer_urls, deadline).await {
            Ok(()) => return Ok(entry),
            Err(difference) => last = difference.to_string(),
        }
    }
    Err(NotListed { id: member.id, urls: member.peer_urls.clone(), last })
}

/// Requests the cluster information from all other members of a plan. Each result comes with the
/// URL that was asked.
fn request_info(
    client: &Client,
    plan: &Plan,
    limit: Duration,
) -> JoinSet<(String, Result<ClusterInfo, InfoError>)> {
    request_members(client, plan.members.iter().filter(|one| one.id != plan.member_id), limit)
}

fn request_members<'a>(
    client: &Client,
    members: impl Iterator<Item = &'a MemberInfo>,
    limit: Duration,
) -> JoinSet<(String, Result<ClusterInfo, InfoError>)> {
    let mut requests = JoinSet::new();
    for url in members.flat_map(|member| member.peer_urls.clone()) {
        let client = client.clone();
        requests.spawn(async move {
            let response = client.get(&url, "/members", limit).await;
            let mut info =
                response.map_err(InfoError::from).and_then(|response| read(&url, &response));
            match &mut info {
                Ok(info) => info.is_etcd = is_etcd(&client.0, &url, limit).await,
                Err(error) => tracing::debug!(url, %error, "failed to fetch cluster info"),
            }
            (url, info)
        });
    }
    requests
}

/// Decodes the response to `GET /members`.
pub(super) fn read(url: &str, response: &Response) -> Result<ClusterInfo, InfoError> {
    let data = response.headers.get(peer::DATA).cloned();
    let has_other_protocol = peer::has_other_protocol(&response.headers);
    if response.status != 200 {
        // Only Quorate names a reason: a proxy whose member is down does not.
        if has_other_protocol && Reason::of_headers(&response.headers).is_some() {
            return Err(InfoError::OtherProtocol);
        }
        return Err(InfoError::Status { status: response.status, has_data: data.is_some() });
    }
    let cluster = response.headers.get("X-Etcd-Cluster-ID");
    let cluster = cluster.and_then(|id| u64::from_str_radix(id.to_str().ok()?, 16).ok());
    let cluster_id = cluster.ok_or(InfoError::NoClusterId)?;
    let members: Vec<Value> =
        serde_json::from_slice(&response.body).map_err(|_| InfoError::InvalidMembers)?;
    let members: Option<Vec<_>> = members.iter().map(read_member).collect();
    let mut members = members.ok_or(InfoError::InvalidMembers)?;
    if members.is_empty() {
        return Err(InfoError::NoMembers);
    }
    members.sort_by_key(|one| one.id);
    Ok(ClusterInfo {
        url: url.to_owned(),
        cluster_id,
        members,
        is_etcd: false,
        has_other_protocol,
        data,
    })
}

fn read_member(value: &Value) -> Option<MemberInfo> {
    let urls = |field| {
        let all = match &value[field] {
            // etcd omits the client URLs of a member that has not started.
            Value::Null => return Some(Vec::new()),
            other => other.as_array()?,
        };
        let mut urls: Vec<String> =
            all.iter().map(|url| url.as_str().map(str::to_owned)).collect::<Option<_>>()?;
        urls.sort();
        Some(urls)
    };
    Some(MemberInfo {
        id: value["id"].as_u64()?,
        name: value["name"].as_str().unwrap_or_default().to_owned(),
        peer_urls: urls("peerURLs")?,
        client_urls: urls("clientURLs")?,
        ..MemberInfo::default()
    })
}
