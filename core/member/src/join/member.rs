//! The part of a running member: it admits servers, and finds peers whose addresses have changed.

use quorate_planted::planted;
use quorate_store::{MemberChange, MemberInfo, Operation, Refusal, Role};

use super::messages::{Application, ServerStatus, Standing, Verdict};
use crate::Advice;
use crate::handshake::{Handshake, Lineage, MemberView};

/// What a member does next about an application.
#[derive(Clone, Debug)]
pub enum ApplicationStep {
    /// Send this to the applicant.
    Respond(Verdict),
    /// Request the status at each of the applicant's peer URLs, and call [`consider`] again with
    /// the [`Responder`].
    Probe {
        /// The member that the applicant would replace.
        namesake: Option<u64>,
    },
    /// Propose this. Once it is applied, call [`consider`] again. If it fails, refuse.
    Propose(Box<Operation>),
}

/// The server that responds at an applicant's peer URLs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Responder {
    /// The process that has sent the application.
    Applicant,
    /// Another process with the applicant's name.
    Namesake,
    /// No server with that name.
    Nobody,
}

impl Responder {
    /// Finds it in the `responses` to [`ApplicationStep::Probe`].
    pub fn of(application: &Application, responses: &[ServerStatus]) -> Self {
        let mut responder = Self::Nobody;
        for status in responses.iter().filter(|status| status.name == application.name) {
            let is_member = matches!(status.standing, Standing::Member { .. });
            if !is_member && status.nonce == application.nonce {
                return Self::Applicant;
            }
            responder = Self::Namesake;
        }
        responder
    }
}

/// A member's status, for a request or for the response to `caller`.
pub fn member_status(
    handshake: &Handshake,
    view: MemberView<'_>,
    name: String,
    peer_urls: Vec<String>,
    caller: Option<&ServerStatus>,
) -> ServerStatus {
    let (cluster, member) = handshake.ids();
    let membership = view.state_machine.membership();
    let caller = caller.and_then(|caller| member_id(cluster, caller));
    // A learner remembers its last leader until another one contacts it.
    let is_voter = membership.voters().any(|voter| voter == member);
    ServerStatus {
        name,
        peer_urls,
        known_urls: Vec::new(),
        standing: Standing::Member {
            cluster,
            member,
            members: membership.members().keys().copied().collect(),
            has_leader: is_voter && view.consensus.status().leader.is_some(),
            has_removed_caller: caller.is_some_and(|id| membership.removed().contains(&id)),
        },
        nonce: None,
    }
}

/// Whether a member should ask the addresses of `--join` where its peers are. A cluster that lacks
/// voters asks, too: they may have formed another one, which would never dial it.
pub fn is_searching(view: MemberView<'_>) -> bool {
    let consensus = view.consensus;
    let mut members = consensus.members().iter();
    let size = view.state_machine.membership().cluster_size();
    let lacks_voters = size.is_some_and(|size| consensus.voters().count() < size.voters as usize);
    lacks_voters
        || consensus.status().leader.is_none()
        || members.any(|member| consensus.is_down(member.id))
}

/// Learns the address of a server that has called, or has responded at `url`. Then call
/// [`Handshake::peers`]. Returns whether this member was removed, and must stop.
pub fn note_status(
    handshake: &mut Handshake,
    view: MemberView<'_>,
    theirs: &ServerStatus,
    url: Option<&str>,
) -> bool {
    let Some(peer) = member_id(handshake.ids().0, theirs) else {
        return false;
    };
    let mut urls = theirs.peer_urls.clone();
    // Its own URLs may have a name that DNS does not know yet.
    urls.extend(
        url.filter(|url| !urls.iter().any(|known_url| known_url == url)).map(str::to_owned),
    );
    handshake.locate(peer, urls);
    // A known peer reports the removal in the handshake, which also compares the lineages. But all
    // known peers may have been replaced.
    let is_known = view.state_machine.state().members().contains_key(&peer);
    !is_known && matches!(theirs.standing, Standing::Member { has_removed_caller: true, .. })
}

/// Decides about an application. The state must have been confirmed by a linearizable read.
/// `responder` is `None` before [`ApplicationStep::Probe`].
pub fn consider(
    handshake: &Handshake,
    view: MemberView<'_>,
    application: &Application,
    responder: Option<Responder>,
) -> ApplicationStep {
    use ApplicationStep::Respond;
    let Application { cluster, token, name, peer_urls, is_replica, former_directory, nonce: _ } =
        application;
    let membership = view.state_machine.membership();
    let admit = |member| {
        // The ids of directories are secrets of the members.
        let public =
            |member: &MemberInfo| MemberInfo { storage: Default::default(), ..member.clone() };
        let members = membership.members().values().map(public).collect();
        Respond(Verdict::Admitted { member, members })
    };
    // An empty directory may take only an id that has never had a vote or a directory.
    let is_unused =
        |member: &MemberInfo| member.role != Role::Voter && member.storage.directory == 0;
    let is_added = |member: &&MemberInfo| {
        !member.has_started() && member.peer_urls.iter().any(|url| peer_urls.contains(url))
    };
    if *cluster != handshake.ids().0 {
        return Respond(Verdict::Refused("the address now belongs to another cluster".to_owned()));
    }
    match membership.members().get(token) {
        Some(member) if is_unused(member) => return admit(member.id),
        None if !membership.removed().contains(token) => {}
        Some(_) | None => return Respond(Verdict::UsedToken),
    }
    // The secret may have been copied from another cluster, whose data the server has (JOIN-2).
    let lineage = Lineage::of(membership.members().values());
    let mut is_stranger = former_directory.is_some_and(|hash| !lineage.has_hash(hash));
    if planted!(JoinsAnyCluster) {
        is_stranger = false;
    }
    if is_stranger {
        let reason = "none of its members has had this server's damaged data directory";
        return Respond(Verdict::Refused(format!("{reason}. {}", Advice::Rescue)));
    }
    // An operator has added a member with this address.
    if let Some(added) = membership.members().values().filter(is_added).find(|one| is_unused(one)) {
        return admit(added.id);
    }
    // Checked here, too, so that a server that waits for days does not fill the log.
    let advice = match membership.check_join(name, *is_replica) {
        Ok(namesake) => {
            // After a restore or a rescue, each server replaces a member of the old cluster.
            let timeline = view.state_machine.ancestry().timeline.as_ref();
            let is_restored = timeline.is_some_and(|timeline| timeline.first_revision > 0);
            let must_respond = namesake.is_some() || is_restored && !*is_replica;
            return match responder {
                Some(responder) => check_address(application, responder, must_respond),
                None => ApplicationStep::Probe { namesake },
            };
        }
        Err(refusal @ Refusal::NameRemoved) => {
            return Respond(Verdict::Removed(format!(
                "{refusal}. To add it again, raise the size with `quoratectl cluster resize`"
            )));
        }
        Err(refusal @ Refusal::ClusterFull(size)) => format!(
            "{refusal}. To add it, run `quoratectl cluster resize {}`; to replace a lost member, \
             run `quoratectl member remove`",
            size.saturating_add(1)
        ),
        Err(Refusal::MemberExists) => format!(
            "the name {name} is taken by a non-replica member. Choose another --name, or run \
             `quoratectl member remove` for that member"
        ),
        Err(refusal) => refusal.to_string(),
    };
    Respond(Verdict::Refused(advice))
}

/// JOIN-8: a clone has its original's settings, so it advertises an address that it does not have.
fn check_address(
    application: &Application,
    mut responder: Responder,
    must_respond: bool,
) -> ApplicationStep {
    if planted!(CloneReplacesMember) {
        responder = Responder::Applicant;
    }
    let name = application.name.clone();
    let peer_urls = application.peer_urls.clone();
    let urls = peer_urls.join(",");
    let cause = match responder {
        Responder::Namesake => {
            format!("another server named {name} responds at this server's peer URL {urls}")
        }
        // A server that replaces nobody need not be reachable, because it dials the members.
        Responder::Nobody if must_respond => {
            format!("it does not respond at its peer URL {urls}, so it may be a clone of {name}")
        }
        Responder::Nobody | Responder::Applicant => {
            let change = MemberChange::Join { is_replica: application.is_replica, name, peer_urls };
            let operation = Operation::Member { id: application.token, change };
            return ApplicationStep::Propose(Box::new(operation));
        }
    };
    ApplicationStep::Respond(Verdict::Refused(format!(
        "{cause}. If this machine is a clone, stop this server. Otherwise check DNS, the firewall \
         and --initial-advertise-peer-urls. If the members can never connect to it, remove the \
         old member, if any, and add this server with `quoratectl member add`"
    )))
}

/// The id of a server, if it runs as a member of this cluster.
fn member_id(local_cluster: u64, status: &ServerStatus) -> Option<u64> {
    match status.standing {
        Standing::Member { cluster, member, .. } => (cluster == local_cluster).then_some(member),
        Standing::Empty { .. } | Standing::Retired => None,
    }
}
