//! Puts a report together from etcd's own API, for an etcd cluster.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quorate_client::Client;
use quorate_client::cli::failure::Failure;
use quorate_diagnosis::{RESCUE_WITHOUT_PATH, diagnose_without_state};
use quorate_proto::etcdserverpb::{self, StatusRequest, StatusResponse};
use quorate_proto::inspect::{Alarm, DialFailure, Finding, Member, MemberStatus, MembersResponse};

use crate::commands::endpoint::different_clusters;
use crate::commands::member::members;
use crate::commands::report::{WRONG_MEMBER, split_brain};
use crate::context::member_client;

const ALARM_ADVICE: &str = "fix the cause (NOSPACE: compact, then defragment; CORRUPT: compare \
    `endpoint hashkv --cluster`, and keep a copy of the data of any member that you replace), then \
    run `alarm disarm`";

pub(super) async fn diagnose(client: &Client) -> Result<Vec<Finding>, Failure> {
    // Not linearizable, because there may be no leader.
    let list = members(client, true).await?;
    let cluster_id = list.header.unwrap_or_default().cluster_id;
    let endpoints = client.settings().endpoints.iter().map(async |endpoint| {
        Some((endpoint, status_at(client, std::slice::from_ref(endpoint)).await.ok()?))
    });
    let endpoints: Vec<_> = join_all(endpoints).await.into_iter().flatten().collect();
    // Through port forwarding, a member responds at an endpoint, but not at its own URLs.
    let statuses = list.members.iter().map(async |member| {
        let is_from_member = |status: &StatusResponse| {
            let header = status.header.unwrap_or_default();
            header.member_id == member.id && header.cluster_id == cluster_id
        };
        if let Some((_, status)) = endpoints.iter().find(|(_, status)| is_from_member(status)) {
            return Ok(status.clone());
        }
        let status = status_at(client, &member.client_ur_ls).await?;
        if is_from_member(&status) { Ok(status) } else { Err(Failure::error(WRONG_MEMBER)) }
    });
    let statuses = join_all(statuses).await;
    let cluster_ids = endpoints
        .iter()
        .map(|(endpoint, status)| (*endpoint, status.header.unwrap_or_default().cluster_id));
    let mut findings = Vec::new();
    if let Some(problem) = different_clusters(cluster_ids) {
        findings.push(split_brain(problem, RESCUE_WITHOUT_PATH));
    }
    findings.extend(diagnose_without_state(&report(list.members, &statuses)));
    Ok(findings)
}

async fn status_at(client: &Client, urls: &[String]) -> Result<StatusResponse, Failure> {
    if urls.is_empty() {
        return Err(Failure::error("it has no client URL"));
    }
    Ok(member_client(client.settings(), urls)?.read(StatusRequest {}).await?)
}

/// `statuses` has one item for each member.
fn report(
    members: Vec<etcdserverpb::Member>,
    statuses: &[Result<StatusResponse, Failure>],
) -> MembersResponse {
    let responses = || statuses.iter().flatten();
    let members = members.into_iter().zip(statuses).map(|(member, status)| Member {
        id: member.id,
        name: member.name,
        peer_urls: member.peer_ur_ls,
        client_urls: member.client_ur_ls,
        is_learner: member.is_learner,
        is_leader: responses().any(|status| status.leader == member.id),
        is_reachable: status.is_ok(),
        status: (status.as_ref().ok()).map(|status| MemberStatus {
            version: status.version.clone(),
            is_cut_off: status.leader == 0,
            ..MemberStatus::default()
        }),
        failure: (status.as_ref().err()).map(|failure| DialFailure {
            cause: failure.text.clone(),
            is_alive: false,
            is_host_reachable: true,
        }),
        ..Member::default()
    });
    let errors: BTreeSet<_> = responses().flat_map(|status| &status.errors).collect();
    MembersResponse {
        members: members.collect(),
        alarms: errors.into_iter().filter_map(|error| parse_alarm(error)).collect(),
        ..MembersResponse::default()
    }
}

/// A status lists an alarm as `memberID:1 alarm:NOSPACE`. Listing the alarms would be a write.
fn parse_alarm(error: &str) -> Option<Alarm> {
    let field = |name| error.split_whitespace().find_map(|word| word.strip_prefix(name));
    Some(Alarm {
        member_id: field("memberID:").and_then(|id| id.parse().ok()).unwrap_or(0),
        name: field("alarm:")?.to_owned(),
        cause: "writes are rejected".to_owned(),
        action: ALARM_ADVICE.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_and_missing_members_are_found_in_the_statuses_of_etcd() {
        let member = |id| etcdserverpb::Member { id, name: format!("m{id}"), ..Default::default() };
        let errors = vec!["memberID:2 alarm:NOSPACE ".to_owned(), "etcdserver: other".to_owned()];
        let status = StatusResponse { leader: 1, errors, ..StatusResponse::default() };
        let statuses = [Ok(status.clone()), Ok(status), Err(Failure::error("refused"))];
        let findings = diagnose_without_state(&report((1..=3).map(member).collect(), &statuses));
        let problems: Vec<_> = findings.iter().map(|finding| &finding.problem).collect();
        let expected =
            ["NOSPACE alarm on m2: writes are rejected", "m3 is not responding: refused"];
        assert_eq!(problems, expected);
    }
}
