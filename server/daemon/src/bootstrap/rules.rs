//! Rules for the names, URLs and ids of an initial cluster. The error texts are etcd's.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_net::Url;
use quorate_proto::shell::quote;
use quorate_store::MemberInfo;

use super::{BootError, Plan, address};
use crate::config::{Config, PeerUrls, peer_urls_text};
use quorate_node::{cluster_id, member_id};

/// How long to retry lookups, as in etcd: in some networks, a member's own name resolves only after
/// the member has started.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Plans the member `name` of a new cluster.
pub(super) fn new_cluster(name: &str, members: &PeerUrls, token: &str) -> Result<Plan, BootError> {
    let Some(local_urls) = members.get(name) else {
        return settings(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        ));
    };
    let mut urls = BTreeSet::new();
    if !members.values().flatten().all(|url| urls.insert(url)) {
        return settings(format!("initial cluster {} has duplicate url", peer_urls_text(members)));
    }
    let mut planned: Vec<MemberInfo> = members
        .iter()
        .map(|(name, urls)| MemberInfo {
            id: member_id(urls, token),
            name: name.clone(),
            peer_urls: texts(urls),
            ..MemberInfo::default()
        })
        .collect();
    planned.sort_by_key(|member| member.id);
    // IDs are truncated hashes, so distinct URLs do not rule out a collision.
    if let Some(pair) = planned.windows(2).find(|pair| pair[0].id == pair[1].id) {
        let one = &pair[0].name;
        let other = &pair[1].name;
        return settings(format!(
            "member exists with identical ID {:x}: {one} and {other}; change a URL or the token",
            pair[0].id
        ));
    }
    let ids: Vec<u64> = planned.iter().map(|member| member.id).collect();
    Ok(Plan {
        cluster_id: cluster_id(&ids),
        member_id: member_id(local_urls, token),
        members: planned,
        joining: false,
        has_agreed_names: false,
    })
}

/// Checks that this member's URLs in `members` have the same addresses as those that it advertises.
pub(super) async fn check_advertised(config: &Config, members: &PeerUrls) -> Result<(), BootError> {
    let (listed, advertised) = both(config, members);
    match address::compare(&advertised, &listed, Instant::now() + LOOKUP_TIMEOUT).await {
        Ok(()) => Ok(()),
        Err(reason) => settings(differ(config, &listed, &advertised, &reason.to_string())),
    }
}

/// Like [`check_advertised`], but does not resolve names.
pub(super) fn check_advertised_text(config: &Config, members: &PeerUrls) -> Result<(), BootError> {
    let (listed, advertised) = both(config, members);
    if listed == advertised || listed.is_empty() {
        Ok(())
    } else {
        settings(differ(config, &listed, &advertised, "names are not resolved"))
    }
}

fn both(config: &Config, members: &PeerUrls) -> (Vec<String>, Vec<String>) {
    let listed = members.get(&config.member.name).map(|urls| texts(urls));
    (listed.unwrap_or_default(), texts(&config.member.advertise_peer_urls))
}

/// The error text if the advertised URLs differ from those in the initial cluster.
fn differ(config: &Config, listed: &[String], advertised: &[String], reason: &str) -> String {
    let only_in = |one: &[String], other: &[String], prefix: &str| {
        let urls = one.iter().filter(|url| !other.contains(url));
        urls.map(|url| format!("{prefix}{url}")).collect::<Vec<_>>().join(",")
    };
    let name = format!("{}=", config.member.name);
    let extra = only_in(listed, advertised, &name);
    if !extra.is_empty() {
        return format!(
            "--initial-cluster has {extra} but missing from --initial-advertise-peer-urls={} ({reason})",
            advertised.join(",")
        );
    }
    format!(
        "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
        only_in(advertised, listed, ""),
        only_in(listed, &[], &name)
    )
}

pub(super) fn texts(urls: &[Url]) -> Vec<String> {
    let mut texts: Vec<_> = urls.iter().map(Url::to_string).collect();
    texts.sort();
    texts
}

fn settings<T>(text: String) -> Result<T, BootError> {
    Err(BootError::Settings(text))
}

/// See [`import_flags`](super::import_flags).
pub(super) fn flags_of(plan: &Plan) -> String {
    let member = local_member(plan);
    if plan.members.len() == 1
        && member.name == "default"
        && member.peer_urls == ["http://localhost:2380"]
    {
        return String::new();
    }
    let pairs = |one: &MemberInfo| {
        one.peer_urls
            .iter()
            .map(|url| format!("{}={}", quote(&one.name), quote(url)))
            .collect::<Vec<_>>()
    };
    let mut all: Vec<String> = plan.members.iter().flat_map(pairs).collect();
    all.sort();
    format!(
        " --name={} --initial-cluster={} --initial-advertise-peer-urls={}",
        quote(&member.name),
        all.join(","),
        quote(&member.peer_urls.join(","))
    )
}

/// This member.
pub(super) fn local_member(plan: &Plan) -> &MemberInfo {
    let member = plan.members.iter().find(|one| one.id == plan.member_id);
    member.expect("BOOT-1: this member is in the plan")
}
