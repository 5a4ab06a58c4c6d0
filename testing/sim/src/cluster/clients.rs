//! Clients that send requests to any member and never retry them.

use quorate_member::Input;
use quorate_store::command::{Operation, RequestId};
use quorate_store::{MemberChange, Role, StorageId};

use super::Cluster;
use super::RenewalRequest;
use crate::compare::READS;
use crate::member::SimMember;
use crate::node::ReadKey;
use crate::tally::Fault;
use crate::workload;

/// Interval at which a started member publishes itself until that is committed, in milliseconds.
const PUBLISH_EVERY_MS: u64 = 3000;
/// Time after which a waiting client asks another member, in milliseconds.
const RETRY_AFTER_MS: u64 = 500;

impl Cluster {
    pub(super) fn let_clients_act(&mut self) {
        self.publish();
        self.renew_at_resumed();
        self.admit_writes();
        for _ in 0..self.plan.clients {
            if self.plan.has_limits && !self.rng.one_in(3) {
                self.send_limited_request()
            } else {
                self.send_random_request()
            }
        }
    }

    /// Sends a request to a random running member. Returns its id and the time at which the client
    /// gives up.
    pub(super) fn propose_anywhere(&mut self, operation: &Operation) -> Option<(RequestId, u64)> {
        let member = self.pick_awake()?;
        let request = self.propose(member, operation)?;
        Some((request, self.now_ms + RETRY_AFTER_MS))
    }

    /// Sends a put to a running member.
    pub(super) fn put_at(&mut self, id: u64) -> RequestId {
        let put = self.propose(id, &Operation::Put(workload::simple_put()));
        put.expect("the member runs")
    }

    /// A random member that is running and not paused.
    pub(super) fn pick_awake(&mut self) -> Option<u64> {
        let awake = self.awake();
        (!awake.is_empty()).then(|| *self.rng.pick(&awake))
    }

    fn send_random_request(&mut self) {
        let Some(id) = self.pick_awake() else {
            return;
        };
        match self.rng.below(24) {
            0..=7 => {
                let operation =
                    workload::request(&mut self.rng, &self.ledger.model, &self.plan.sizes);
                // While an alarm is active, nearly every request is refused.
                let raises = matches!(operation, Operation::Alarm { raise: true, .. });
                if !raises || self.rng.one_in(8) {
                    self.propose(id, &operation);
                }
            }
            8..=9 => drop(self.start_read(id)),
            // Rare, so that some leases expire.
            10 if self.rng.one_in(3) || self.plan.hunts_leader => self.start_renewal(),
            12 if self.nodes[&id].is_sound() => {
                self.ledger.check_reads(self.nodes[&id].running(), &mut self.rng);
                self.stats.tally.operations += READS;
            }
            13 if self.rng.one_in(self.plan.change_every) => self.change_members(id),
            15..=17 => self.send_to_watcher(),
            18 if self.plan.has_users => self.change_users(id),
            14 if self.plan.transfer_every > 0 && self.rng.one_in(self.plan.transfer_every) => {
                let to = self.pick_awake().expect("one is awake");
                if let Some(leader) = self.leader()
                    && self.injects(Fault::Transfer)
                {
                    self.input(leader, Input::Transfer { member: to });
                }
            }
            _ => {}
        }
    }

    /// Started members publish themselves until that is committed.
    pub(super) fn publish(&mut self) {
        for id in self.awake() {
            let now_ms = self.now_ms;
            let node = self.node(id);
            if node.publishes_ms.is_none_or(|at| at > now_ms) {
                continue;
            }
            node.publishes_ms = Some(now_ms + PUBLISH_EVERY_MS);
            let member = node.running();
            if member.state_machine.membership().members().is_empty() || member.is_quarantined() {
                // It does not know the cluster yet, or is quarantined.
                node.publishes_ms = Some(now_ms + 100);
                continue;
            }
            let incarnation = member.incarnation();
            let change = MemberChange::Publish {
                name: format!("m{id}"),
                client_urls: vec![format!("http://m{id}:2379")],
                storage: StorageId { directory: u128::from(id), incarnation },
            };
            self.propose(id, &Operation::Member { id, change });
        }
    }

    /// Sends lease renewals to members whose pause has just ended, before they receive anything
    /// else.
    fn renew_at_resumed(&mut self) {
        for id in self.awake() {
            let was_paused = std::mem::take(&mut self.node(id).paused_ms) > 0;
            if was_paused {
                for lease in 1..=5 {
                    self.renew_now(id, RenewalRequest { lease, sent_ms: self.now_ms });
                }
            }
        }
    }

    pub(super) fn start_read(&mut self, id: u64) -> Option<ReadKey> {
        let key = self.nodes.get_mut(&id).filter(|node| node.is_serving())?.read();
        self.requests.start_read(key);
        Some(key)
    }

    /// The first running member that is sure to be the leader.
    pub(super) fn leader(&self) -> Option<u64> {
        self.leaders().first().copied()
    }

    /// Includes former leaders that do not know yet that they were replaced.
    fn leaders(&self) -> Vec<u64> {
        let mut awake = self.awake();
        awake.retain(|id| self.member(*id).is_some_and(SimMember::leads));
        awake
    }

    pub(super) fn start_renewal(&mut self) {
        let leaders = self.leaders();
        if leaders.is_empty() {
            return;
        }
        let id = *self.rng.pick(&leaders);
        let (lease, sent_ms) = (1 + self.rng.below(5) as i64, self.now_ms);
        let renewal = RenewalRequest { lease, sent_ms };
        // The server sends renewals only to the leader. A linearizable read also confirms the
        // leadership.
        if self.plan.hunts_leader || self.rng.one_in(2) {
            self.renew_now(id, renewal);
            return;
        }
        if let Some(key) = self.start_read(id) {
            self.renewals.insert(key, renewal);
        }
    }

    /// Handles a confirmed read: sends the lease renewal that waited for it, if any.
    pub(super) fn renew(&mut self, key: ReadKey) {
        if let Some(renewal) = self.renewals.remove(&key) {
            self.renew_now(key.0, renewal);
        }
    }

    fn change_members(&mut self, at: u64) {
        let members: Vec<u64> = self.ledger.state().members().keys().copied().collect();
        let first_newcomer = self.plan.members + 1;
        let joined = self.next_id - first_newcomer;
        let choice = if self.plan.learners_only { 0 } else { self.rng.below(5) };
        let (id, change) = match choice {
            0 | 1 if joined < self.plan.newcomers => {
                let id = self.next_id;
                self.next_id += 1;
                let roles = [Role::Joining, Role::Joining, Role::Learner];
                let role =
                    if self.plan.learners_only { Role::Learner } else { *self.rng.pick(&roles) };
                let change = MemberChange::Add {
                    peer_urls: vec![format!("http://m{id}:2380")],
                    role,
                    max_learners: 2,
                };
                (id, change)
            }
            2 if self.plan.newcomers > 0 && members.len() > 1 => {
                (*self.rng.pick(&members), MemberChange::Remove)
            }
            3 => (*self.rng.pick(&members), MemberChange::Promote),
            _ => return,
        };
        if self.injects(Fault::Membership) {
            self.propose(at, &Operation::Member { id, change });
        }
    }
}
