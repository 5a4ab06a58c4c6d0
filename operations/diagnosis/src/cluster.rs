//! The input of the checks.

use quorate_proto::inspect::{Member, MemberStatus, MembersResponse};
use quorate_proto::shell;
use quorate_store::auth::tree::below;
use quorate_store::mirror::Mirror;
use quorate_store::{Revision, Store};

use crate::finding::Check;

/// Maximum number of lease ids in a finding.
const MAX_LEASE_IDS: usize = 20;

/// How findings refer to members.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Names {
    /// By their names or URLs.
    Visible,
    /// By their ids, for a caller without a login.
    Hidden,
}

/// A cluster, as one member or one client sees it.
pub(crate) struct Cluster<'a> {
    pub(crate) report: &'a MembersResponse,
    /// The member that has collected the report; `None` for a client.
    pub(crate) observer: Option<u64>,
    /// `None` if it is unknown.
    pub(crate) store: Option<&'a StoreFacts>,
    pub(crate) names: Names,
    /// The checks whose findings the operator does not see.
    pub(crate) skipped: &'a [Check],
}

/// What the checks need of the replicated store.
#[derive(Debug, Default)]
pub(crate) struct StoreFacts {
    pub(crate) revision: Revision,
    pub(crate) is_auth_enabled: bool,
    /// Whether v2 clients may read all of v2's keys without a login, although authentication is
    /// enabled.
    pub(crate) is_open_to_guests: bool,
    /// The migration for which the store rejects writes.
    pub(crate) mirror: Option<Mirror>,
    pub(crate) paused_leases: PausedLeases,
    pub(crate) paused_ttls: usize,
}

/// The leases that a migration has copied, and that do not expire yet.
#[derive(Clone, Debug, Default)]
pub(crate) struct PausedLeases {
    pub(crate) count: usize,
    pub(crate) first_ids: Vec<i64>,
}

impl PausedLeases {
    pub(crate) fn of(mut ids: impl Iterator<Item = i64>) -> Self {
        let first_ids: Vec<_> = ids.by_ref().take(MAX_LEASE_IDS).collect();
        Self { count: first_ids.len() + ids.count(), first_ids }
    }
}

impl StoreFacts {
    pub(crate) fn of(store: &Store) -> Self {
        let auth = store.auth();
        let guest_rights = auth.rights(&auth.v2_anonymous());
        let mut facts = Self {
            revision: store.revision(),
            is_auth_enabled: auth.is_enabled(),
            is_open_to_guests: auth.has_guests()
                && guest_rights.is_ok_and(|rights| rights.may_read(&below(b""))),
            mirror: store.mirror().copied(),
            ..Self::default()
        };
        // Other stores need not visit their leases.
        if store.last_mirror().is_some() {
            facts.paused_leases = PausedLeases::of(store.paused_leases());
            facts.paused_ttls = store.paused_ttls();
        }
        facts
    }
}

impl<'a> Cluster<'a> {
    pub(crate) fn members(&self) -> impl Iterator<Item = &'a Member> + use<'a> {
        self.report.members.iter()
    }

    pub(crate) fn voters(&self) -> impl Iterator<Item = &'a Member> + use<'a> {
        self.members().filter(|member| !member.is_learner)
    }

    /// The members that have reported a status.
    pub(crate) fn statuses(
        &self,
    ) -> impl Iterator<Item = (&'a Member, &'a MemberStatus)> + use<'a> {
        self.members().filter_map(|member| Some((member, member.status.as_ref()?)))
    }

    /// Whether the operator sees the findings of a check. Only then may one of them replace the
    /// finding of another check (DIAGNOSIS-5).
    pub(crate) fn shows(&self, check: Check) -> bool {
        !self.skipped.contains(&check)
    }

    pub(crate) fn has_leader(&self) -> bool {
        self.members().any(|member| member.is_leader)
    }

    pub(crate) fn responding_voters(&self) -> usize {
        self.voters().filter(|voter| voter.is_reachable).count()
    }

    pub(crate) fn has_quorum(&self) -> bool {
        self.responding_voters() > self.voters().count() / 2
    }

    pub(crate) fn name(&self, id: u64) -> String {
        if self.names == Names::Hidden && self.observer == Some(id) {
            return "this member".to_owned();
        }
        match self.members().find(|member| member.id == id) {
            Some(member) if self.names == Names::Visible => member_name(member),
            Some(_) | None => format!("member {id:x}"),
        }
    }

    /// The command that plans a rescue, and where to run it. It names the observer's directory,
    /// unless that is unknown or hidden.
    pub(crate) fn rescue_command(&self) -> String {
        let observer = self.statuses().find(|(member, _)| Some(member.id) == self.observer);
        match observer {
            Some((member, status)) if self.names == Names::Visible => {
                rescue_command(member, status)
            }
            Some(_) | None => RESCUE_WITHOUT_PATH.to_owned(),
        }
    }

    pub(crate) fn observer_name(&self) -> String {
        self.observer.map_or("this client".to_owned(), |id| self.name(id))
    }
}

/// Replaces [`rescue_command`] if no member's data directory is known.
pub const RESCUE_WITHOUT_PATH: &str = "quorate rescue on a member's host, with its --data-dir";

/// The command that plans a rescue with the data of this member, and where to run it.
pub fn rescue_command(member: &Member, status: &MemberStatus) -> String {
    if status.data_dir.is_empty() {
        return RESCUE_WITHOUT_PATH.to_owned();
    }
    let data_dir = shell::quote(&status.data_dir);
    format!("`quorate rescue --data-dir={data_dir}` on the host of {}", member_name(member))
}

/// The name of a member; before it has published one, its peer URL.
pub fn member_name(member: &Member) -> String {
    match (&member.name[..], member.peer_urls.first()) {
        ("", Some(url)) => format!("the member at {url}"),
        ("", None) => format!("member {:x}", member.id),
        (name, _) => name.to_owned(),
    }
}

/// Whether a member serves only its own machine on purpose, which is the default with `--join`.
pub fn is_local_only(report: &MembersResponse, member: &Member) -> bool {
    report.size > 0 && member.client_urls.iter().all(|url| is_loopback(url))
}

pub(crate) fn is_loopback(url: &str) -> bool {
    let host = url.split_once("://").map_or(url, |(_, host)| host);
    ["127.", "localhost", "[::1]"].iter().any(|loopback| host.starts_with(loopback))
}
