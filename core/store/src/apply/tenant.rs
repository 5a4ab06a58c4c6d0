//! What the store of a tenant refuses.
//!
//! Like permissions, this is checked before a command is proposed, and again when it is applied.

mod import;
mod users;

use quorate_planted::planted;

use crate::command::{Operation, Txn};
use crate::tenant::{Limit, MAX_ALARMS, MAX_KEY_BYTES, Phase, Refusal, Tenant, TenantLimits};
use crate::{Command, Cost, CostLimits, Requester, Store, job, mirror};

/// Checks whether the phase and the suspension of `tenant` allow a command (PHASE-2).
fn check_phase(
    tenant: &Tenant,
    requester: &Requester,
    operation: &Operation,
) -> Result<(), crate::Refusal> {
    if let Requester::Job(job) = *requester {
        // Only the job's commit ends its mirror.
        let is_copy = matches!(operation, Operation::Mirror(change) if !matches!(
            change,
            mirror::Change::End { .. } | mirror::Change::Freeze | mirror::Change::ResumeExpiry
        ));
        let is_filling = match tenant.phase {
            Phase::Filling(owner) => owner == job || planted!(AcceptsFencedCopy),
            Phase::Prepared(_) => planted!(ChangesPreparedCopy),
            Phase::Serving | Phase::Held(_) | Phase::Moved(_) => false,
        };
        if !is_copy || !is_filling {
            return Err(job::Refusal::Fenced(job).into());
        }
        return Ok(());
    }
    if tenant.is_served() || planted!(WritesWhileHeld) && matches!(tenant.phase, Phase::Held(_)) {
        return Ok(());
    } else if tenant.phase != Phase::Serving || *requester != Requester::Member {
        return Err(Refusal::Closed.into());
    }
    // The operator repairs a suspended tenant. The leader's timers have the same requester, and
    // may not have stopped yet.
    match operation {
        Operation::LeaseGrant { .. } | Operation::LeaseRevoke { .. } => {
            Err(Refusal::LeasesStopped.into())
        }
        Operation::LeaseRenew { .. }
        | Operation::LeaseRenewBatch { .. }
        | Operation::LeaseEnds { .. }
        | Operation::Expire => Err(Refusal::Closed.into()),
        Operation::Put(_)
        | Operation::DeleteRange(_)
        | Operation::Txn(_)
        | Operation::Compact { .. }
        | Operation::Alarm { .. }
        | Operation::Tree(_)
        | Operation::Tick
        | Operation::Member { .. }
        | Operation::Auth(_)
        | Operation::Mirror(_)
        | Operation::Tenant(_) => Ok(()),
    }
}

impl Store {
    /// The limits of this store's tenant. The default store has none.
    #[inline]
    pub fn limits(&self) -> &TenantLimits {
        self.tenant().map_or(&TenantLimits::NONE, |tenant| &tenant.limits)
    }

    /// Checks a command against the phase and the limits of this store's tenant, and returns its
    /// cost. The caller refuses a command whose cost exceeds `limits`.
    ///
    /// # Errors
    /// [`Refusal::Closed`], [`Refusal::OperatorOnly`], [`Refusal::Exceeded`],
    /// [`Refusal::KeyTooLong`], [`Refusal::TooManyUsers`], [`Refusal::TooManyAlarms`],
    /// [`Refusal::Import`], [`Refusal::LeasesStopped`], [`job::Refusal::Fenced`].
    pub fn admit(
        &self,
        requester: &Requester,
        operation: &Operation,
        mut limits: CostLimits,
    ) -> Result<Cost, crate::Refusal> {
        let Some(tenant) = self.tenant() else {
            return Ok(self.cost(operation, limits));
        };
        check_phase(tenant, requester, operation)?;
        self.check_administration(requester, operation)?;
        // The tenant's limits on keys also apply to the writes of the operator.
        limits.counts_keys = true;
        Ok(self.check_cost(self.cost(operation, limits))?)
    }

    /// [`Self::admit`] for a txn that only reads. It blocks all writes while it runs.
    ///
    /// # Errors
    /// [`Refusal::Exceeded`].
    pub fn admit_read(&self, txn: &Txn, mut limits: CostLimits) -> Result<Cost, Refusal> {
        // It runs in the state in which its steps are counted.
        limits.overlap = u64::MAX;
        self.check_cost(self.txn_cost(txn, limits))
    }

    /// [`Self::admit`] for a committed command (COST-1).
    pub(super) fn check_committed(&self, command: &Command) -> Result<(), crate::Refusal> {
        // TENANT-4: version 0.1.0 applies every command, whatever it costs.
        if self.tenant().is_none() {
            return Ok(());
        }
        let limits = CostLimits::COMMITTED;
        let cost = self.admit(&command.requester, &command.operation, limits)?;
        if cost.is_too_much_work || cost.response_bytes > limits.response_bytes {
            return Err(Refusal::ReadsTooMuch.into());
        }
        Ok(())
    }

    fn check_cost(&self, cost: Cost) -> Result<Cost, Refusal> {
        if cost.key_bytes > MAX_KEY_BYTES {
            return Err(Refusal::KeyTooLong);
        }
        let max = |limit| self.limits().max(limit);
        // The map also has deleted keys, so counting the others is rarely necessary.
        let exceeds_keys = |keys: u64| keys + cost.new_keys > max(Limit::Keys);
        let limit = if cost.keys.max(cost.expiring_keys) > max(Limit::KeysPerWrite) {
            Limit::KeysPerWrite
        } else if cost.new_leases > 0 && self.leases.len() as u64 >= max(Limit::Leases) {
            Limit::Leases
        } else if cost.new_keys > 0
            && exceeds_keys(self.keys.len() as u64)
            && exceeds_keys(self.live_key_count())
        {
            Limit::Keys
        } else {
            return Ok(cost);
        };
        Err(Refusal::Exceeded(limit, max(limit)))
    }

    /// Checks the commands that are limited by something other than their [`Cost`].
    fn check_administration(
        &self,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<(), Refusal> {
        let is_client = !matches!(requester, Requester::Member | Requester::Job(_));
        match operation {
            Operation::Auth(change) if is_client => users::check(&self.auth, change),
            Operation::Alarm { raise: true, .. }
                if is_client && self.alarms.len() >= MAX_ALARMS =>
            {
                Err(Refusal::TooManyAlarms)
            }
            Operation::Mirror(change) if !is_client => {
                Ok(import::check(self, self.limits(), change)?)
            }
            Operation::Mirror(_) | Operation::Member { .. } | Operation::Tenant(_) => {
                Err(Refusal::OperatorOnly)
            }
            Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Txn(_)
            | Operation::Tree(_)
            | Operation::Compact { .. }
            | Operation::LeaseGrant { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Expire
            | Operation::Tick
            | Operation::Auth(_) => Ok(()),
        }
    }
}
