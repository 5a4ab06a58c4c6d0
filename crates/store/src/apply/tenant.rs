//! What the store of a tenant refuses.
//!
//! Like permissions, this is checked before a command is proposed, and again when it is applied.

mod import;
mod users;

use alloc::collections::BTreeMap;

use quorate_planted::planted;

use crate::command::{Op, Operation, Put, Txn};
use crate::tenant::{Limit, MAX_ALARMS, MAX_KEY_BYTES, MAX_READ_BYTES, Phase, Refusal, Tenant};
use crate::{Command, KeyEnd, KeyRange, Requester, Store, auth, job, mirror, tree};

/// What a command may need at most. Both branches of a txn count.
#[derive(Default)]
struct Demand {
    new_keys: u64,
    /// Whether one of them exceeds [`MAX_KEY_BYTES`].
    has_long_key: bool,
    new_leases: u64,
    /// Keys that it puts, deletes or examines.
    visited_keys: u64,
    /// Nodes of the largest v2 directory with a TTL that it extends, or to which it gives a TTL.
    expiring_nodes: u64,
    /// Keys that it attaches, by lease.
    attached_keys: BTreeMap<i64, u64>,
}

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
    /// Checks a command against the phase and the limits of this store's tenant. The default store
    /// accepts all.
    ///
    /// # Errors
    /// [`Refusal::Closed`], [`Refusal::OperatorOnly`], [`Refusal::Exceeded`],
    /// [`Refusal::KeyTooLong`], [`Refusal::TooManyUsers`], [`Refusal::TooManyAlarms`],
    /// [`Refusal::Import`], [`Refusal::LeasesStopped`], [`job::Refusal::Fenced`].
    pub fn check_tenant(
        &self,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<(), crate::Refusal> {
        let Some(tenant) = self.tenant() else {
            return Ok(());
        };
        check_phase(tenant, requester, operation)?;
        let max = |limit| tenant.limits.max(limit);
        let demand = self.demand(requester, operation, max(Limit::KeysPerWrite))?;
        if let Operation::Mirror(change) = operation {
            import::check(self, &tenant.limits, change).map_err(Refusal::Import)?;
        }
        if demand.has_long_key {
            return Err(Refusal::KeyTooLong.into());
        }
        let lease_keys = demand.attached_keys.iter().map(|(id, new)| {
            new + (self.leases.get(id)).map_or(0, |lease| lease.keys.len() as u64)
        });
        let work = lease_keys.fold(demand.visited_keys.max(demand.expiring_nodes), u64::max);
        // The map also has deleted keys, so counting the others is rarely necessary.
        let exceeds_keys = |keys: u64| keys + demand.new_keys > max(Limit::Keys);
        let exceeded = if work > max(Limit::KeysPerWrite) {
            Limit::KeysPerWrite
        } else if demand.new_leases > 0 && self.leases.len() as u64 >= max(Limit::Leases) {
            Limit::Leases
        } else if demand.new_keys > 0
            && exceeds_keys(self.keys.len() as u64)
            && exceeds_keys(self.live_key_count())
        {
            Limit::Keys
        } else {
            return Ok(());
        };
        Err(Refusal::Exceeded(exceeded, max(exceeded)).into())
    }

    /// [`Self::check_tenant`] for a committed command. The member that has proposed it has checked
    /// its size more strictly, but could not see the writes that were still in flight.
    pub(super) fn check_committed(&self, command: &Command) -> Result<(), crate::Refusal> {
        self.check_tenant(&command.requester, &command.operation)?;
        let (operation, max) = (&command.operation, MAX_READ_BYTES);
        let is_too_large = self.tenant().is_some()
            && (self.response_bytes(operation, max) > max
                || matches!(operation, Operation::Txn(txn) if self.examined_bytes(txn, max) > max));
        match is_too_large {
            true => Err(Refusal::ReadsTooMuch.into()),
            false => Ok(()),
        }
    }

    /// The number of keys that exist.
    pub fn live_key_count(&self) -> u64 {
        self.keys_in(&KeyRange::from_parts(
            [0].as_slice().into(),
            [0].as_slice().into(),
        ))
    }

    fn keys_in(&self, range: &KeyRange) -> u64 {
        self.count_keys(range, self.revision, usize::MAX).0
    }

    /// Stops counting visited keys beyond `max_keys`.
    fn demand(
        &self,
        requester: &Requester,
        operation: &Operation,
        max_keys: u64,
    ) -> Result<Demand, Refusal> {
        let mut demand = Demand::default();
        let is_client = !matches!(requester, Requester::Member | Requester::Job(_));
        match operation {
            Operation::Auth(change) if is_client => users::check(&self.auth, change)?,
            Operation::Alarm { raise: true, .. }
                if is_client && self.alarms.len() >= MAX_ALARMS =>
            {
                return Err(Refusal::TooManyAlarms);
            }
            Operation::Put(put) => self.add_put(put, &mut demand),
            Operation::DeleteRange(delete) => {
                self.add_range(&delete.range, 0, max_keys, &mut demand)
            }
            Operation::Txn(txn) => self.add_txn(txn, max_keys, &mut demand),
            Operation::LeaseGrant { .. } => demand.new_leases = 1,
            Operation::Tree(request) => self.add_tree(request, &mut demand),
            Operation::Mirror(_) if !is_client => {}
            Operation::Mirror(_) | Operation::Member { .. } | Operation::Tenant(_) => {
                return Err(Refusal::OperatorOnly);
            }
            Operation::Compact { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Expire
            | Operation::Tick
            | Operation::Auth(_) => {}
        }
        Ok(demand)
    }

    fn add_put(&self, put: &Put, demand: &mut Demand) {
        demand.visited_keys += 1;
        let previous = self.live_version(&put.key);
        if previous.is_none() {
            demand.new_keys += 1;
            demand.has_long_key |= put.key.len() > MAX_KEY_BYTES;
            self.add_node(&put.key, demand);
        }
        if put.lease != 0 && previous.is_none_or(|it| it.expiry.lease() != put.lease) {
            *demand.attached_keys.entry(put.lease).or_default() += 1;
        }
    }

    /// `revision` is that of the request: 0 or less for the latest.
    fn add_range(&self, range: &KeyRange, revision: i64, max_keys: u64, demand: &mut Demand) {
        if range.end == KeyEnd::Point {
            demand.visited_keys += 1;
        } else if demand.visited_keys <= max_keys {
            let revision = self.resolve_revision(revision).unwrap_or(self.revision);
            // Searching an empty range is work, too.
            demand.visited_keys += self.count_keys(range, revision, usize::MAX).0.max(1);
        }
    }

    fn add_txn(&self, txn: &Txn, max_keys: u64, demand: &mut Demand) {
        for compare in &txn.compare {
            self.add_range(&compare.range, 0, max_keys, demand);
        }
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => self.add_put(put, demand),
                Op::Range(range) => self.add_range(&range.range, range.revision, max_keys, demand),
                Op::DeleteRange(delete) => self.add_range(&delete.range, 0, max_keys, demand),
                Op::Txn(inner) => self.add_txn(inner, max_keys, demand),
            }
        }
    }

    fn add_tree(&self, request: &tree::Request, demand: &mut Demand) {
        let path = request.path.as_bytes();
        let (dir, write) = match &request.op {
            tree::Op::Create {
                dir,
                in_order: true,
                ..
            } => {
                demand.new_keys = u64::from(!dir);
                return self.add_node(&[path, b"/"].concat(), demand);
            }
            tree::Op::Set { dir, write } | tree::Op::Create { dir, write, .. } => {
                if self.live_version(path).is_none() {
                    demand.new_keys = u64::from(!dir);
                    self.add_node(path, demand);
                }
                (*dir, write)
            }
            tree::Op::Update { write } => (self.live_version(path).is_none(), write),
            tree::Op::Delete {
                recursive: true, ..
            } => return demand.visited_keys = self.nodes_below(path),
            tree::Op::CompareAndSwap { .. }
            | tree::Op::Delete { .. }
            | tree::Op::CompareAndDelete { .. } => return,
        };
        if dir && write.ttl_s.is_some() && !self.is_expiring(path) {
            demand.expiring_nodes = demand.expiring_nodes.max(self.nodes_below(path));
        }
    }

    /// Adds a new key or directory. Like a lease, a directory above it expires in one command.
    fn add_node(&self, path: &[u8], demand: &mut Demand) {
        if self.deadlines.is_empty() && self.paused_deadlines.is_empty() {
            return;
        }
        let mut ancestors = tree::ancestors(path).take(tree::MAX_ELEMENTS);
        if let Some(topmost) = ancestors.find(|ancestor| self.is_expiring(ancestor)) {
            demand.expiring_nodes = demand.expiring_nodes.max(self.nodes_below(topmost) + 1);
        }
    }

    /// Whether `path` is a v2 directory with a TTL.
    fn is_expiring(&self, path: &[u8]) -> bool {
        let entry = self.dirs.get(path).and_then(|chain| chain.live());
        entry.is_some_and(|entry| entry.deadline.is_some())
    }

    /// The number of keys and v2 directories below `path`.
    fn nodes_below(&self, path: &[u8]) -> u64 {
        let range = auth::tree::below(path);
        let count = |bounds| self.dirs.count(bounds, self.revision, usize::MAX).0 as u64;
        self.keys_in(&range) + range.bounds().map_or(0, count)
    }
}
