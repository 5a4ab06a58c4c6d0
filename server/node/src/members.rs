//! Membership changes requested by clients.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use futures_util::future::join_all;
use quorate_member::StateMachine;
use quorate_member::join::{
    self, Application, ApplicationStep, Responder, ServerStatus, Standing, Verdict,
};
use quorate_member::startup::Obstacle;
use quorate_os::random;
use quorate_proto::inspect::{LastWrite, Namesake};
use quorate_proto::shell;
use quorate_store::{MemberChange, MemberInfo, Operation, Refusal, Requester, Role};

use crate::base::Base;
use crate::error::Unavailable;
use crate::inbox::PeerInput;
use crate::inspect::Inspector;
use crate::peer::{Admission, exchange_status, source_address};
use crate::proposer::Proposer;
use quorate_net::Url;

/// Limits the connections that one application causes.
const MAX_PROBED_URLS: usize = 8;

/// Lists and changes the members.
pub struct Members {
    pub(crate) base: Arc<Base>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) inspector: Arc<Inspector>,
}

impl Members {
    /// The members of the cluster, in the order of their ids.
    pub async fn list(&self) -> Vec<MemberInfo> {
        self.base.state.view(members_of).await
    }

    /// [`Self::list`], with every change that was committed when this was called.
    ///
    /// # Errors
    /// Those of [`crate::Reader::read_index`].
    pub async fn list_linearizable(&self) -> Result<Vec<MemberInfo>, Unavailable> {
        self.proposer.reader.read_index().await?.view_machine(members_of).await
    }

    /// Whether this member votes.
    pub async fn is_voter(&self) -> bool {
        let local_id = self.base.process.member_id();
        let is_voter = self
            .base
            .state
            .view(|state_machine| state_machine.membership().voters().any(|id| id == local_id));
        is_voter.await
    }

    /// Whether the cluster has removed this member, as far as it knows.
    pub async fn is_removed(&self) -> bool {
        self.admission.is_removed().await
    }

    /// Whether this member has stopped because it was removed, or its data is outdated.
    pub fn is_expelled(&self) -> bool {
        self.admission.is_expelled.load(Ordering::Relaxed)
    }

    /// Why this member has stopped, if it must not start again with its data.
    pub fn obstacle(&self) -> Option<Obstacle> {
        self.admission.obstacle.get()?.clone()
    }

    /// This member's status for other servers with `--join`: for the response to `caller`, or for
    /// a request.
    pub async fn server_status(&self, caller: Option<&ServerStatus>) -> ServerStatus {
        let name = self.base.process.config().name.clone();
        let peer_urls = self.admission.peer_urls().await;
        self.admission
            .decide(|handshake, view| join::member_status(handshake, view, name, peer_urls, caller))
            .await
    }

    /// Whether a peer or a leader is missing, so that other servers should be asked.
    pub async fn is_searching(&self) -> bool {
        self.admission.decide(|_, view| join::is_searching(view)).await
    }

    /// The URLs at which the other members were last seen or recorded.
    pub async fn peer_urls(&self) -> Vec<String> {
        let peers = self.admission.decide(|handshake, view| handshake.peers(view));
        peers.await.into_iter().flat_map(|(_, urls)| urls).collect()
    }

    /// Takes the status of a server that has called, or has responded at `url`.
    pub async fn note_status(&self, theirs: &ServerStatus, url: Option<&str>) {
        // A member without a leader may be about to stop for a rescue. If not, it keeps dialling.
        if let Standing::Member { cluster: cluster_id, member: member_id, has_leader: true, .. } =
            theirs.standing
            && cluster_id != self.base.process.cluster_id()
        {
            let last_write = LastWrite { cluster_id, member_id, ..LastWrite::default() };
            self.inspector.contacts.lock().note_other(Instant::now(), last_write);
        }
        let admission = &self.admission;
        let is_removed =
            admission.decide(|handshake, view| join::note_status(handshake, view, theirs, url));
        if is_removed.await {
            admission.expel(quorate_member::Halt::Removed.to_string())
        } else {
            // The status may have revealed a peer's new address.
            self.base.inbox.peer_input(PeerInput::Relink)
        }
    }

    /// Adds an empty server to the cluster, if a quorum agrees.
    pub async fn admit(&self, application: &Application) -> Verdict {
        // Decide on the current membership: another member may have admitted this server already.
        if let Err(error) = self.proposer.reader.wait_for_read_index().await {
            return Verdict::Refused(error.to_string());
        }
        let mut responder = None;
        let mut namesake_id = None;
        let verdict = loop {
            let step = self
                .admission
                .decide(|handshake, view| join::consider(handshake, view, application, responder));
            match step.await {
                ApplicationStep::Respond(verdict) => break with_command(verdict, application),
                ApplicationStep::Probe { namesake } => {
                    responder = Some(self.probe(application).await);
                    namesake_id = namesake;
                }
                ApplicationStep::Propose(operation) => {
                    if let Err(refusal) = self.propose_join(application, *operation).await {
                        break refusal;
                    }
                }
            }
        };
        if let Verdict::Refused(reason) | Verdict::Removed(reason) = &verdict {
            if !application.is_replica {
                self.inspector.contacts.lock().note_applicant(Instant::now(), &application.name);
            }
            if namesake_id.is_some() || responder == Some(Responder::Namesake) {
                self.report_namesake(application, namesake_id, responder, reason);
            }
        }
        verdict
    }

    /// Finds out who responds at the peer URLs that an applicant advertises.
    async fn probe(&self, application: &Application) -> Responder {
        let ours = self.server_status(None).await;
        let urls = application.peer_urls.iter().take(MAX_PROBED_URLS);
        let responses = join_all(urls.map(|url| exchange_status(&self.base.tls, url, &ours))).await;
        let responses: Vec<_> = responses.into_iter().flatten().collect();
        Responder::of(application, &responses)
    }

    /// The error is the response to the applicant.
    async fn propose_join(
        &self,
        application: &Application,
        operation: Operation,
    ) -> Result<(), Verdict> {
        let outcome = self.proposer.propose(&Requester::Member, operation).await;
        let outcome = outcome.map_err(|error| Verdict::Refused(error.to_string()))?;
        outcome.result.map_err(|refusal| Verdict::Refused(refusal.to_string()))?;
        tracing::info!(
            name = application.name,
            member_id = format!("{:x}", application.token),
            peer_urls = application.peer_urls.join(","),
            "accepted join request"
        );
        Ok(())
    }

    fn report_namesake(
        &self,
        application: &Application,
        namesake_id: Option<u64>,
        responder: Option<Responder>,
        reason: &str,
    ) {
        let namesake = Namesake {
            name: application.name.clone(),
            member_id: namesake_id.unwrap_or(0),
            source_address: source_address().map_or_default(|address| address.to_string()),
            peer_urls: application.peer_urls.clone(),
            responds_at_peer_urls: responder == Some(Responder::Applicant),
            member_source_address: String::new(),
        };
        let is_new = self.inspector.contacts.lock().note_namesake(Instant::now(), &namesake);
        if is_new {
            tracing::warn!(
                name = namesake.name,
                from = namesake.source_address,
                peer_urls = namesake.peer_urls.join(","),
                response = reason,
                "rejected join request: another server has the same name"
            );
        }
    }

    /// Changes the cluster's members on behalf of a client.
    ///
    /// # Errors
    /// As [`Proposer::propose`].
    pub async fn change_members(
        &self,
        requester: &Requester,
        id: u64,
        change: MemberChange,
    ) -> Result<Result<(), Refusal>, Unavailable> {
        let removes_itself = id == self.base.process.member_id() && change == MemberChange::Remove;
        let operation = Operation::Member { id, change };
        match self.proposer.propose(requester, operation).await {
            Ok(outcome) => Ok(outcome.result.map(drop)),
            // The others may no longer send the entry to the removed member. It then learns of its
            // removal when they refuse its connection.
            Err(_) if removes_itself && self.admission.is_removed().await => Ok(Ok(())),
            Err(error) => Err(error),
        }
    }

    /// An id for a new member. Ids of removed members are never reused.
    pub fn new_member_id(&self) -> u64 {
        // 0 means "no member".
        u64::from_ne_bytes(random()).max(1)
    }

    /// The change that adds a member with these peer URLs. A joining voter gets its vote once it
    /// has caught up.
    pub fn addition(&self, urls: &[Url], is_learner: bool) -> MemberChange {
        MemberChange::Add {
            peer_urls: urls.iter().map(Url::to_string).collect(),
            role: if is_learner { Role::Learner } else { Role::Joining },
            max_learners: u32::try_from(self.base.process.config().max_learners)
                .unwrap_or(u32::MAX),
        }
    }
}

fn members_of(state_machine: &StateMachine) -> Vec<MemberInfo> {
    state_machine.membership().members().values().cloned().collect()
}

/// Adds the command that readmits a removed server to its advice.
fn with_command(verdict: Verdict, application: &Application) -> Verdict {
    let Verdict::Removed(advice) = verdict else { return verdict };
    let urls = format!("--peer-urls={}", shell::quote(&application.peer_urls.join(",")));
    let command = shell::command("quoratectl member add", &[&application.name], &urls);
    Verdict::Removed(format!("{advice}, or run `{command}`"))
}
