//! Fetches the findings of the members for `status`, `doctor`, `backup` and `upgrade`.
//!
//! Adds only what no member can know: whether the endpoints belong to different clusters, and
//! whether a missing member responds to this client.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::join_all;
use quorate_client::cli::failure::Failure;
use quorate_client::{Client, Error, Reason, Settings};
use quorate_diagnosis::{
    Check, RESCUE_WITHOUT_PATH, note_running, reported_ancestry, rescue_command,
    two_timelines_advice,
};
use quorate_member::check_retries;
use quorate_member::handshake::Lineage;
use quorate_proto::inspect::{
    Finding, LastWrite, Member, MembersRequest, MembersResponse, Severity,
};
use quorate_store::Ancestry;

use crate::context::member_client;

/// The cause if the response from the URL of a member has another id.
pub(super) const WRONG_MEMBER: &str = "a different server is listening at its URL";

/// The members of a cluster, and what is wrong with it.
pub(super) struct Report {
    /// Without its diagnosis.
    pub(super) cluster: MembersResponse,
    /// The most urgent first.
    pub(super) findings: Vec<Finding>,
    /// The client that the member has accepted.
    pub(super) client: Client,
}

impl Report {
    /// Writes nothing to the cluster.
    pub(super) async fn fetch(client: &Client) -> Result<Self, Error> {
        let client = without_token(client)?;
        let (cluster, responses) =
            tokio::join!(client.read(MembersRequest::default()), ask_each(&client));
        let cluster = cluster?;
        if let Some(problem) = compare(&responses) {
            let finding = split_brain(problem, &local_rescue_command(&cluster));
            let mut report = Self::new(cluster, client);
            report.findings.insert(0, finding);
            return Ok(report);
        }
        let cluster = await_verdict(&client, prefer_view_with_leader(cluster, &responses)).await;
        let mut report = Self::new(cluster, client);
        for (_, response) in &responses {
            report.note_running(response.header.unwrap_or_default().member_id);
        }
        // Only then is the advice worth the wait: it would mention a rescue.
        if !has_leader(&report.cluster) {
            report.probe_missing_members().await;
        }
        Ok(report)
    }

    async fn probe_missing_members(&mut self) {
        let missing = self.cluster.members.iter().filter(|member| !member.is_reachable);
        let probes = missing.map(async |member| self.probe(member).await.ok().map(|()| member.id));
        for member_id in join_all(probes).await.into_iter().flatten() {
            self.note_running(member_id);
        }
    }

    /// Checks that the member itself responds at its advertised URLs.
    pub(super) async fn probe(&self, member: &Member) -> Result<(), Failure> {
        let client = member_client(self.client.settings(), &member.client_urls)?;
        let header = client.read(MembersRequest::default()).await?.header.unwrap_or_default();
        let cluster_id = self.cluster.header.unwrap_or_default().cluster_id;
        if header.member_id != member.id || header.cluster_id != cluster_id {
            return Err(Failure::error(WRONG_MEMBER));
        }
        Ok(())
    }

    /// Records that a member has responded to this client.
    pub(super) fn note_running(&mut self, member_id: u64) {
        note_running(&mut self.cluster, &mut self.findings, member_id);
    }

    pub(super) fn new(mut cluster: MembersResponse, client: Client) -> Self {
        let findings = cluster.diagnosis.take().unwrap_or_default().findings;
        Self { cluster, findings, client }
    }

    /// The findings that are more than warnings.
    pub(super) fn errors(&self) -> impl Iterator<Item = &Finding> {
        self.findings.iter().filter(|finding| finding.severity() != Severity::Warning)
    }
}

/// The lines of a finding.
pub(super) fn describe(Finding { check, problem, action, .. }: &Finding) -> [String; 2] {
    [format!("{check}: {problem}"), format!("    {action}")]
}

pub(super) fn split_brain(problem: String, rescue: &str) -> Finding {
    Check::Timeline.finding(Severity::Error, problem, &two_timelines_advice(rescue))
}

/// The command that plans a rescue on the member that has responded.
fn local_rescue_command(cluster: &MembersResponse) -> String {
    let id = cluster.header.unwrap_or_default().member_id;
    match cluster.members.iter().find(|member| member.id == id) {
        Some(member @ Member { status: Some(status), .. }) => rescue_command(member, status),
        Some(_) | None => RESCUE_WITHOUT_PATH.to_owned(),
    }
}

/// A client that sends its password with each `Members` request. A login would write its token to
/// the log, and so need a quorum.
fn without_token(client: &Client) -> Result<Client, Error> {
    let settings = client.settings();
    if settings.user.is_empty() || !settings.token.is_empty() {
        return Ok(client.clone());
    }
    let credentials = STANDARD.encode(format!("{}:{}", settings.user, settings.password));
    Client::new(Settings { token: format!("Basic {credentials}"), ..settings.clone() })
}

/// The endpoints that have one timeline.
struct Side<'a> {
    endpoints: Vec<&'a str>,
    last_write: LastWrite,
    lineage: Lineage,
    ancestry: Ancestry,
}

fn has_leader(cluster: &MembersResponse) -> bool {
    cluster.members.iter().any(|member| member.is_leader)
}

/// Asks again while the leader may still be checking the voters. A member responds within two
/// seconds, but that check can take three election timeouts.
async fn await_verdict(client: &Client, mut cluster: MembersResponse) -> MembersResponse {
    for _ in 0..verdict_retries(&cluster) {
        match client.read(MembersRequest::default()).await {
            Ok(response) if view_rank(&response) >= view_rank(&cluster) => cluster = response,
            Ok(_) | Err(_) => break,
        }
        if cluster.health.is_some() {
            break;
        }
    }
    cluster
}

/// How many further requests last until the leader's check has ended.
fn verdict_retries(cluster: &MembersResponse) -> u64 {
    if cluster.health.is_some() {
        return 0;
    }
    let leader = cluster.members.iter().find(|member| member.is_leader);
    let status = leader.and_then(|leader| leader.status.as_ref());
    status.map_or(0, |status| check_retries(status.election_timeout_ms))
}

/// A member that is cut off sees no quorum, although the rest of its cluster works.
fn prefer_view_with_leader(
    first: MembersResponse,
    others: &[(String, MembersResponse)],
) -> MembersResponse {
    let mut best = &first;
    for (_, response) in others {
        if view_rank(response) > view_rank(best) {
            best = response;
        }
    }
    best.clone()
}

/// A member may know its leader, and still get no answer from it.
fn view_rank(view: &MembersResponse) -> u8 {
    u8::from(has_leader(view)) + u8::from(view.health.is_some())
}

/// The endpoints that respond, with their responses; none if there is only one to ask.
async fn ask_each(client: &Client) -> Vec<(String, MembersResponse)> {
    let settings = client.settings();
    if settings.endpoints.len() <= 1 {
        return Vec::new();
    }
    let responses = settings.endpoints.iter().map(async |endpoint| {
        let member = client.member(endpoint).ok()?.with_timeout(settings.dial_timeout);
        Some((endpoint.clone(), member.read(MembersRequest::default()).await.ok()?))
    });
    join_all(responses).await.into_iter().flatten().collect()
}

/// Describes the timelines of the endpoints; `None` if they have only one.
fn compare(responses: &[(String, MembersResponse)]) -> Option<String> {
    let sides = responses.iter().filter_map(|(endpoint, response)| Side::of(endpoint, response));
    describe_sides(sides)
}

impl<'a> Side<'a> {
    fn of(endpoint: &'a str, response: &MembersResponse) -> Option<Self> {
        let id = response.header?.member_id;
        let status = response.members.iter().find(|member| member.id == id)?.status.as_ref()?;
        let last_write = status.last_write?;
        let lineage = Lineage::decode(&status.lineage)?;
        let ancestry = reported_ancestry(status);
        Some(Self { endpoints: vec![endpoint], last_write, lineage, ancestry })
    }

    /// A member that is far behind, or has an older build, is no sign of a split brain.
    fn may_be_same_timeline(&self, other: &Self) -> bool {
        self.last_write.cluster_id == other.last_write.cluster_id
            && self.lineage.conflict(&other.lineage).is_none()
            && !self.ancestry.compare(&other.ancestry).is_conflict()
    }
}

fn describe_sides<'a>(members: impl Iterator<Item = Side<'a>>) -> Option<String> {
    // The newest member of each side comes first, and represents it.
    let mut members: Vec<_> = members.collect();
    members.sort_by_key(|member| std::cmp::Reverse(member.last_write.revision));
    let mut sides = Vec::<Side<'_>>::new();
    for member in members {
        match sides.iter_mut().find(|side| side.may_be_same_timeline(&member)) {
            Some(side) => side.endpoints.extend(member.endpoints),
            None => sides.push(member),
        }
    }
    let each = sides.iter().map(|Side { endpoints, last_write, .. }| {
        let id = last_write.cluster_id;
        let endpoints = endpoints.join(", ");
        format!("{id:x}: {endpoints}, whose last write is {last_write}")
    });
    let count = sides.len();
    let each = each.collect::<Vec<_>>().join("; ");
    (count > 1).then(|| {
        format!("the endpoints belong to {count} different clusters, with separate data ({each})")
    })
}

/// The first report of problems that an endpoint gives without a login.
async fn without_login(client: &Client) -> Option<String> {
    let client = client.with_timeout(client.settings().dial_timeout);
    let texts = client.settings().endpoints.iter().map(async |endpoint| {
        let request = http::Request::get("/diagnosis").body(String::new()).ok()?;
        let response = client.http(endpoint, request).await.ok()?;
        let text = str::from_utf8(response.body()).ok()?.trim_end();
        (response.status().is_success() && !text.is_empty()).then(|| text.to_owned())
    });
    join_all(texts).await.into_iter().flatten().next()
}

/// Adds advice to the error of a request that needs a login, and what can be seen without one.
pub(super) async fn explain_login(client: &Client, mut failure: Failure) -> Failure {
    failure.text += match failure.reason {
        Some(Reason::LoginTimedOut | Reason::NoLeader) => ". Logging in requires a quorum",
        Some(Reason::NoUser) => ". Log in with --user",
        Some(Reason::PermissionDenied) => ". This command needs the root role",
        Some(Reason::NoEndpoints) => return failure,
        _ => "",
    };
    failure.with_details(without_login(client).await.unwrap_or_default().lines())
}

#[cfg(test)]
mod tests {
    use quorate_proto::inspect::MemberStatus;

    use super::*;

    #[test]
    fn an_endpoint_that_is_cut_off_does_not_hide_a_working_cluster() {
        let view = |id, is_leader| MembersResponse {
            members: vec![Member { id, is_leader, ..Member::default() }],
            ..MembersResponse::default()
        };
        let choose = |has_leader: [bool; 3]| {
            let responses = (1..).zip(has_leader).map(|(id, has)| (String::new(), view(id, has)));
            let responses: Vec<_> = responses.collect();
            prefer_view_with_leader(view(1, has_leader[0]), &responses).members[0].id
        };
        assert_eq!(choose([false, false, true]), 3);
        assert_eq!(choose([true, true, true]), 1);
        assert_eq!(choose([false, false, false]), 1);
    }

    #[test]
    fn a_missing_verdict_is_awaited_for_a_whole_round_of_the_leader() {
        let retries = [500, 1_000, 5_000].map(|election_timeout_ms| {
            let status = Some(MemberStatus { election_timeout_ms, ..MemberStatus::default() });
            let members = vec![Member { is_leader: true, status, ..Member::default() }];
            verdict_retries(&MembersResponse { members, ..MembersResponse::default() })
        });
        assert_eq!(retries, [0, 1, 8]);
        assert_eq!(verdict_retries(&MembersResponse::default()), 0, "there is no leader");
    }

    #[test]
    fn endpoints_with_one_cluster_id_and_different_lineages_are_two_sides() {
        let side = |(endpoint, revision, lineage)| Side {
            endpoints: vec![endpoint],
            last_write: LastWrite { cluster_id: 7, revision, ..LastWrite::default() },
            lineage: Lineage::decode(lineage).unwrap(),
            ancestry: Ancestry::default(),
        };
        let members = [("a", 2, "1=a"), ("b", 3, "1=a,2=b"), ("c", 21, "1=c,2=d")];
        assert_eq!(describe_sides(members.map(side).into_iter().take(2)), None);
        let text = describe_sides(members.map(side).into_iter()).unwrap();
        let sides =
            "(7: c, whose last write is revision 21; 7: b, a, whose last write is revision 3)";
        assert!(text.ends_with(sides), "{text}");
    }

    #[test]
    fn a_copy_of_a_cluster_that_has_run_is_another_side() {
        let mut sides = Vec::new();
        for (endpoint, command) in [("a", b"original"), ("b", b"original"), ("c", b"the copy")] {
            let mut ancestry = Ancestry::default();
            ancestry.epochs.append(3, 2, command);
            let last_write = LastWrite { cluster_id: 7, revision: 2, ..LastWrite::default() };
            let lineage = Lineage::default();
            sides.push(Side { endpoints: vec![endpoint], last_write, lineage, ancestry });
        }
        let text = describe_sides(sides.into_iter()).unwrap();
        assert!(text.contains("7: a, b, whose") && text.contains("7: c, whose"), "{text}");
    }
}
