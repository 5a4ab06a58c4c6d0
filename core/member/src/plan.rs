//! The member that a server is about to create, and whether its peers agree.
//!
//! BOOT-2: no member is created that its cluster knows as started: it has then lost its data,
//!     including votes and entries that it acknowledged.

use quorate_store::MemberInfo;

/// The cluster and the id of a new member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Plan {
    /// The cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
    /// All members with their peer URLs, sorted by id. Other members found through DNS have a
    /// number as their name.
    pub members: Vec<MemberInfo>,
    /// Whether the cluster already exists and has this member.
    pub joining: bool,
    /// Whether all members have agreed on these names, as founders with `--join` have.
    pub has_agreed_names: bool,
}

/// What the server at the URL of another member says about itself.
#[derive(Clone, Debug)]
pub struct PeerReport {
    /// That URL.
    pub url: String,
    /// It has clients' writes, or files that may have some.
    pub has_data: bool,
    /// The id of its cluster, and the members by id; `None` unless it has an intact state.
    pub cluster: Option<(u64, Vec<MemberInfo>)>,
}

/// Why a peer does not accept the planned member. The first text begins as etcd's does.
#[allow(missing_docs, reason = "the texts say it")]
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Conflict {
    #[error(
        "member {id:x} has already been bootstrapped: the cluster at {url} reports that it has \
         started before, but its data directory is empty. If the data is lost, remove the member, \
         add it again, and start it with --initial-cluster-state=existing"
    )]
    Bootstrapped { id: u64, url: String },
    #[error(
        "member {id:x} was removed from its cluster, according to {url}. Add it again and start it \
         with --initial-cluster-state=existing"
    )]
    Removed { id: u64, url: String },
    #[error(
        "cluster {theirs:x} is already running at {url}, and this member would create cluster \
         {ours:x}. To join the running cluster, add this member to it and start with \
         --initial-cluster-state=existing"
    )]
    OtherCluster { url: String, theirs: u64, ours: u64 },
}

impl Plan {
    /// The members of the initial state. That must be equal on all members, but their settings may
    /// give one member different names. So unless these were agreed, they are left out, and each
    /// member publishes its own once it runs.
    pub fn first_members(&self) -> impl Iterator<Item = MemberInfo> + '_ {
        self.members.iter().map(|member| MemberInfo {
            name: if self.has_agreed_names { member.name.clone() } else { String::new() },
            ..member.clone()
        })
    }

    /// Compares the plan of a new cluster with the clusters that its peers have.
    ///
    /// One that was restored for the same members has another id than the settings give. The result
    /// then joins it, and fetches its state.
    ///
    /// # Errors
    /// If a cluster is running there, unless it is waiting for this member (BOOT-2).
    pub fn reconcile(mut self, reports: &[PeerReport]) -> Result<Self, Conflict> {
        let id = self.member_id;
        let ours = self.cluster_id;
        for report in reports {
            let Some((theirs, members)) = &report.cluster else { continue };
            let url = report.url.clone();
            match members.iter().find(|member| member.id == id) {
                Some(local) if is_started(local) => return Err(Conflict::Bootstrapped { id, url }),
                Some(_) => {}
                // The other members are new, too.
                None if !members.iter().any(is_started) => {}
                None if *theirs == ours => return Err(Conflict::Removed { id, url }),
                None => return Err(Conflict::OtherCluster { url, theirs: *theirs, ours }),
            }
            let member_id = |member: &MemberInfo| member.id;
            if *theirs != ours
                && members.iter().map(member_id).eq(self.members.iter().map(member_id))
            {
                self.cluster_id = *theirs;
                self.joining = true;
            }
        }
        Ok(self)
    }
}

impl PeerReport {
    /// Whether its cluster is the planned one, has begun to work, and has the planned member.
    pub(crate) fn awaits(&self, plan: &Plan) -> bool {
        self.cluster.as_ref().is_some_and(|(cluster_id, members)| {
            *cluster_id == plan.cluster_id
                && (self.has_data || members.iter().any(is_started))
                && members.iter().any(|one| one.id == plan.member_id)
        })
    }
}

/// A member publishes its client URLs when it starts.
fn is_started(member: &MemberInfo) -> bool {
    !member.client_urls.is_empty()
}
