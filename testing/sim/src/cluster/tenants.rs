//! Tenants, whose clients all use the same keys, lease ids and user names, and an operator who
//! creates, changes, suspends and deletes them meanwhile. Random commands restore, clone and move
//! them, so checkpoints and transfers meet jobs in each phase.
//!
//! The ledger compares each result and state with a model that sees only the commands of that
//! tenant (TENANT-1).

use quorate_store::command::Operation;
use quorate_store::job::{self, Action, JobStep, Kind};
use quorate_store::tenant::{Change, Limit, Phase, Refusal, Tenant};
use quorate_store::{MemberChange, Requester, StoreId};

use super::{Cluster, ClusterPlan, ClusterStats};
use crate::compare::{READS, is_paused};
use crate::ledger::NewCommand;
use crate::trace::Trace;
use crate::{watchers, workload};

/// Suspends and resumes tenants in quick succession, while the leader's disk is slow. So its lease
/// clocks still run when the resumption arrives.
///
/// # Panics
/// If a lease ends early, or another promise is broken.
pub fn short_suspensions(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    while cluster.now_ms < cluster.plan.faults_ms {
        cluster.run_until(cluster.now_ms + 2_000);
        let Some(leader) = cluster.leader() else {
            continue;
        };
        cluster.stall(leader, cluster.now_ms + 300);
        for is_suspended in [true, false] {
            cluster.suspend_all(leader, is_suspended);
            cluster.run_until(cluster.now_ms + 30);
        }
    }
    cluster.settle_and_end()
}

impl Cluster {
    pub(super) fn send_tenant_request(&mut self) {
        let Some(id) = self.pick_awake() else {
            return;
        };
        let store = self.pick_store();
        let has_few = self.ledger.model.tenants.len() < 2;
        // The operator is as fast with many clients as with one.
        if self.rng.one_in(if has_few { 12 } else { 50 } * self.plan.clients) {
            let change = workload::tenant_change(&mut self.rng, &self.ledger.model);
            self.propose(id, &Operation::Tenant(change));
        }
        if self.rng.one_in(16 * self.plan.clients) {
            let (requester, store, operation) =
                workload::job_command(&mut self.rng, &self.ledger.model);
            self.propose_as(&requester, id, store, &operation);
        }
        let Some(store) = store else {
            return;
        };
        match self.rng.below(24) {
            0..=9 => {
                // The client of a deleted store sends what a client of another one might.
                let model = self.ledger.model.get(store).unwrap_or(&self.ledger.model);
                let operation = workload::request(&mut self.rng, model, &self.plan.sizes);
                self.submit(id, store, operation);
            }
            10 => self.start_renewal(store),
            11 if self.nodes[&id].is_sound() => self.check_tenant(id, store),
            12 if self.rng.one_in(3) => self.change_users(id, store),
            13 if self.rng.one_in(16) => self.act_as_operator(id, store),
            14 if self.rng.one_in(4) => self.take_snapshot(id, Some(store)),
            _ => {}
        }
    }

    /// Ends the member's snapshot, and may begin the next one.
    fn take_snapshot(&mut self, id: u64, next: Option<StoreId>) {
        let has_faults = self.now_ms < self.plan.faults_ms && self.plan.calm > 0;
        let is_sound = self.nodes[&id].is_sound();
        let Some(member) = self.node(id).member.as_mut() else {
            return;
        };
        let is_outdated = member.end_snapshot(is_sound);
        if let Some(store) = next.filter(|_| is_sound && has_faults) {
            member.begin_snapshot(store);
        }
        self.stats.tenants.outdated_snapshots += u64::from(is_outdated);
    }

    /// Mostly a store that exists, and sometimes one whose clients do not know of its deletion.
    fn pick_store(&mut self) -> Option<StoreId> {
        let model = &self.ledger.model;
        let stores: Vec<_> = model.tenants.keys().copied().collect();
        if stores.is_empty() {
            None
        } else if self.rng.one_in(16) {
            Some(StoreId(1 + self.rng.below(model.last_store.0)))
        } else {
            Some(*self.rng.pick(&stores))
        }
    }

    /// A tenant tries to remove a member, or to change the tenants.
    fn act_as_operator(&mut self, id: u64, store: StoreId) {
        let change = MemberChange::Remove;
        let operation = if self.rng.one_in(2) {
            Operation::Member { id, change }
        } else {
            Operation::Tenant(workload::tenant_change(&mut self.rng, &self.ledger.model))
        };
        self.propose_for(id, store, &operation);
    }

    /// Reads the keys and some of the latest events of a store from a member.
    fn check_tenant(&mut self, id: u64, store_id: StoreId) {
        let member = self.nodes[&id].running();
        self.ledger.check_reads(member, store_id, &mut self.rng);
        self.stats.tally.operations += READS;
        let (state, values) = (member.state_machine.state(), &member.values);
        self.stats.tenants.paused_reads += u64::from(is_paused(state));
        let store = state.get(store_id).filter(|store| !store.is_incomplete());
        if let Some((store, model)) = store.zip(self.ledger.model.get(store_id)) {
            let from = store.revision().get().saturating_sub(self.rng.below(20));
            let from = from.max(model.oldest()).max(1);
            self.stats.watched += watchers::replay(store, values, model, from) as u64;
        }
    }

    /// Counts a command that was just committed, and gives some new tenants their first users.
    pub(super) fn follow_tenants(&mut self, new: &NewCommand) {
        let outcome = self.ledger.outcome(new.index).expect("it is a command");
        let (stats, is_tenant) = (&mut self.stats.tenants, new.store != StoreId::DEFAULT);
        match (&outcome.result, &new.operation) {
            (Err(quorate_store::Refusal::Tenant(refusal)), _) => {
                stats.closed += u64::from(*refusal == Refusal::Closed);
                stats.exceeded += u64::from(matches!(refusal, Refusal::Exceeded(..)));
                stats.refused_after_move += u64::from(matches!(refusal, Refusal::Moved(_)));
            }
            (Err(quorate_store::Refusal::Auth(_)), Operation::Put(_)) => {
                stats.denied += u64::from(is_tenant);
            }
            (Err(_), _) => {}
            (Ok(_), Operation::Tenant(Change::Create(tenant))) => {
                if let Some(leader) = self.leader().filter(|_| !tenant.is_open) {
                    self.add_first_users(leader, self.ledger.model.last_store);
                }
            }
            (Ok(_), Operation::Tenant(Change::Set { .. })) => {}
            (Ok(_), Operation::Tenant(Change::Job { id, .. })) => {
                let job = self.ledger.state().job(*id).expect("it was changed");
                let is_done = job.step == JobStep::Finished(job::Outcome::Done);
                stats.replaced += u64::from(is_done && job.plan.kind == Kind::Restore);
                stats.expired_jobs += u64::from(job.step.outcome() == Some(job::Outcome::Expired));
            }
            (Ok(_), Operation::Tenant(Change::Delete { .. })) => {
                stats.deleted_in_transfer += u64::from(self.network.has_transfer());
            }
            (Ok(_), _) => stats.executed += u64::from(is_tenant),
        }
    }

    /// Notes the phases of the stores of a member that has just received a state.
    pub(super) fn count_loaded_phases(&mut self, id: u64) {
        let Some(member) = self.nodes[&id].member.as_ref() else {
            return;
        };
        let (stores, stats) =
            (member.state_machine.state().stores(StoreId::DEFAULT), &mut self.stats.tenants);
        for tenant in stores.filter_map(|(_, store)| store.tenant()) {
            match tenant.phase {
                Phase::Filling(_) => stats.loaded_filling += 1,
                Phase::Prepared(_) => stats.loaded_prepared += 1,
                Phase::Held(_) => stats.loaded_held += 1,
                Phase::Serving | Phase::Moved(_) => {}
            }
        }
    }

    /// Resumes the tenants, and ends their holds and snapshots before the final checks, because
    /// their leases must then expire, and their stores be purged.
    pub(super) fn resume_tenants(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.take_snapshot(id, None);
        }
        while let Some(id) = self.find_hold() {
            let action = Action::Cancel;
            self.execute(&Operation::Tenant(Change::Job { id, action }));
        }
        if let Some(leader) = self.leader() {
            self.suspend_all(leader, false);
        }
    }

    pub(super) fn find_hold(&self) -> Option<job::JobId> {
        let mut jobs = self.ledger.state().jobs();
        Some(jobs.find(|job| job.step == JobStep::Holding)?.id)
    }

    fn suspend_all(&mut self, at: u64, is_suspended: bool) {
        for id in self.ledger.model.settings().map(|(_, tenant)| tenant.id).collect::<Vec<_>>() {
            let operation =
                Operation::Tenant(workload::tenant_settings(id, Some(is_suspended), &[]));
            self.propose_as(&Requester::Member, at, StoreId::DEFAULT, &operation);
        }
    }

    /// Creates a tenant without users, and returns its store.
    pub(super) fn create_tenant(&mut self, id: u64, limits: &[(Limit, u64)]) -> StoreId {
        let mut tenant = Tenant::new(id, format!("t{id}"));
        tenant.is_open = true;
        tenant.limits.set(limits.iter().copied());
        self.execute(&Operation::Tenant(Change::Create(tenant)));
        self.ledger.state().find_by_id(id).expect("it was created")
    }

    /// Whether all members have freed the deleted stores and compacted versions of tenants.
    pub(super) fn are_tenants_purged(&self) -> bool {
        let members = self.ledger.state().members().keys();
        members.filter_map(|id| self.member(*id)).all(|member| {
            let state = member.state_machine.state();
            let mut tenants = state.walked_stores().skip(1);
            tenants.all(|(id, store)| state.get(id).is_some() && store.is_purged())
        })
    }
}
