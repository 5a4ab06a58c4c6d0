//! The input and the output of the checks.

use quorate_client::cli::failure::Failure;
use quorate_proto::etcdserverpb::{AlarmMember, StatusResponse};
use quorate_proto::inspect::{MemberStatus, MembersResponse};

use crate::metrics::Metrics;

/// A problem.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct Finding {
    pub(crate) check: &'static str,
    pub(crate) problem: String,
    /// What to do.
    pub(crate) action: String,
}

/// What a cluster reports.
pub(crate) struct Cluster {
    /// The endpoints that the user has named, with the ids of their clusters.
    pub(crate) endpoints: Vec<(String, u64)>,
    /// The histories of these endpoints, if they differ and Quorate reports them.
    pub(crate) split: Option<String>,
    pub(crate) members: Vec<Member>,
    /// Empty if the servers are etcd.
    pub(crate) inspected: MembersResponse,
    pub(crate) alarms: Result<Vec<AlarmMember>, Failure>,
    /// Whether authentication is enabled; `None` if that is unknown.
    pub(crate) has_users: Option<bool>,
    /// Whether v2 clients need no login, although authentication is enabled.
    pub(crate) has_guests: bool,
}

impl Cluster {
    pub(super) fn name(&self, id: u64) -> String {
        let member = self.members.iter().find(|member| member.member.id == id);
        member.map_or_else(|| format!("{id:x}"), Member::name)
    }

    /// The name and the status of each member that has reported one.
    pub(super) fn statuses(&self) -> impl Iterator<Item = (String, &MemberStatus)> {
        let members = self.inspected.members.iter();
        members.filter_map(|member| Some((self.name(member.id), member.status.as_ref()?)))
    }

    pub(crate) fn voters(&self) -> usize {
        self.members.iter().filter(|member| !member.member.is_learner).count()
    }

    /// The client URLs without TLS that other machines can reach.
    pub(super) fn cleartext_urls(&self) -> impl Iterator<Item = &String> {
        let urls = self.members.iter().flat_map(|one| &one.member.client_ur_ls);
        urls.filter(|url| url.starts_with("http://") && !is_local(url))
    }
}

pub(crate) struct Member {
    pub(crate) member: quorate_proto::etcdserverpb::Member,
    /// Its status, or why it does not respond.
    pub(crate) status: Result<StatusResponse, String>,
    pub(crate) metrics: Metrics,
    /// Why its advertised URLs do not work, if its status is from one of the user's endpoints.
    pub(crate) url_error: Option<String>,
}

pub(crate) fn finding(check: &'static str, problem: String, action: impl Into<String>) -> Finding {
    Finding { check, problem, action: action.into() }
}

impl Member {
    /// Its name; before it has published one, its peer URL.
    pub(crate) fn name(&self) -> String {
        match (&self.member.name[..], self.member.peer_ur_ls.first()) {
            ("", Some(url)) => format!("the member at {url}"),
            ("", None) => format!("{:x}", self.member.id),
            (name, _) => name.to_owned(),
        }
    }
}

pub(super) fn is_local(url: &str) -> bool {
    let host = url.split_once("://").map_or(url, |(_, host)| host);
    ["127.", "localhost", "[::1]"].iter().any(|local| host.starts_with(local))
}
