//! Checks whether a client may run a command.
//!
//! The check runs twice: before a member proposes a command, so that refused commands are not
//! logged, and when the command is applied, because users may have changed in between.
//!
//! Source: docs/spec/v3-api.md §2.10 "who needs what", one-store.md M12.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::auth::{Refusal, Requester, Rights};
use crate::command::{DeleteRange, Op, Operation, Put, Txn};
use crate::tree::{self, FileOrDir, View};
use crate::{KeyRange, Store, auth};

impl Rights<'_> {
    /// A txn requires the rights for both branches.
    fn may_txn(&self, txn: &Txn) -> bool {
        // Both branches, so that the result does not depend on what the comparisons find.
        let mut ops = txn.success.iter().chain(&txn.failure);
        txn.compare.iter().all(|compare| self.may_read(&compare.range))
            && ops.all(|op| match op {
                Op::Range(range) => self.may_read(&range.range),
                Op::Put(put) => self.may_put(put),
                Op::DeleteRange(delete) => self.may_delete(delete),
                Op::Txn(txn) => self.may_txn(txn),
            })
    }

    fn may_put(&self, put: &Put) -> bool {
        let key = KeyRange::point(put.key.clone());
        // The previous value is returned, so it must be readable.
        self.may_write(&key) && (!put.prev_kv || self.may_read(&key))
    }

    fn may_delete(&self, delete: &DeleteRange) -> bool {
        self.may_write(&delete.range) && (!delete.prev_kv || self.may_read(&delete.range))
    }
}

impl Store {
    /// Checks whether `requester` may read all of `range`.
    ///
    /// # Errors
    /// As [`Self::permit`].
    pub fn permit_read(
        &self,
        requester: &Requester,
        range: &KeyRange,
    ) -> Result<(), crate::Refusal> {
        if !self.auth.rights(requester)?.may_read(range) {
            return Err(Refusal::Denied.into());
        }
        Ok(())
    }

    /// Checks whether `requester` may run a read-only txn.
    ///
    /// # Errors
    /// As [`Self::permit`].
    pub fn permit_read_txn(&self, requester: &Requester, txn: &Txn) -> Result<(), crate::Refusal> {
        if !self.auth.rights(requester)?.may_txn(txn) {
            return Err(Refusal::Denied.into());
        }
        Ok(())
    }

    /// Checks whether `requester` may run a command.
    ///
    /// # Errors
    /// As [`crate::Auth::rights`]; [`Refusal::Denied`].
    pub fn permit(&self, requester: &Requester, operation: &Operation) -> Result<(), Refusal> {
        let rights = self.auth.rights(requester)?;
        if rights.is_root() {
            return Ok(());
        }
        let permitted = match operation {
            Operation::Put(put) => rights.may_put(put),
            Operation::DeleteRange(delete) => rights.may_delete(delete),
            Operation::Txn(txn) => rights.may_txn(txn),
            Operation::LeaseGrant { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. } => true,
            Operation::Tree(request) => self.may_write_tree(&rights, request),
            // Only root and the members themselves may run these.
            Operation::Compact { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Auth(_)
            | Operation::Mirror(_)
            | Operation::Expire
            | Operation::Tick
            | Operation::UpgradeFormat
            | Operation::Member { .. } => false,
        };
        // Using a lease requires write access to all its keys. An unknown one passes here, so that
        // the command is refused with "lease not found".
        let leases = used_leases(operation).into_iter();
        let mut leases = leases.filter_map(|id| self.leases.get(&id));
        let permitted = permitted && leases.all(|lease| rights.may_write_lease(lease));
        permitted.then_some(()).ok_or(Refusal::Denied)
    }

    pub(crate) fn may_write_tree(&self, rights: &Rights, request: &tree::Request) -> bool {
        let path = request.path.as_bytes();
        let point = |path: Vec<u8>| KeyRange::point(path.into());
        // A permission may name a directory with a trailing slash, which a path never has.
        (rights.may_write(&point(path.to_vec())) || rights.may_write(&point([path, b"/"].concat())))
            && (!self.reaches_below(request) || rights.may_write(&auth::tree::below(path)))
    }

    /// A recursive delete and a directory's ttl can delete everything below the path.
    pub(crate) fn reaches_below(&self, request: &tree::Request) -> bool {
        let path = request.path.as_bytes();
        match &request.op {
            tree::Op::Set { dir, write } | tree::Op::Create { dir, write, .. } => {
                *dir && write.ttl_s.is_some()
            }
            // An update does not say whether it is for a directory, so look at the current node.
            tree::Op::Update { write } => {
                let found = View::new(self, self.revision).get(path);
                write.ttl_s.is_some() && matches!(found, Some(FileOrDir::Dir(_)))
            }
            tree::Op::Delete { recursive, .. } => *recursive,
            tree::Op::CompareAndSwap { .. } | tree::Op::CompareAndDelete { .. } => false,
        }
    }
}

/// The leases that a command revokes or renews, or to which it attaches keys.
fn used_leases(operation: &Operation) -> BTreeSet<i64> {
    fn add(txn: &Txn, leases: &mut BTreeSet<i64>) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) if put.lease != 0 => _ = leases.insert(put.lease),
                Op::Txn(inner) => add(inner, leases),
                Op::Put(_) | Op::Range(_) | Op::DeleteRange(_) => {}
            }
        }
    }
    let mut leases = BTreeSet::new();
    match operation {
        Operation::Put(put) if put.lease != 0 => leases.extend([put.lease]),
        Operation::Txn(txn) => add(txn, &mut leases),
        Operation::LeaseRevoke { id } | Operation::LeaseRenew { id } => leases.extend([id]),
        Operation::LeaseRenewBatch { ids } => leases.extend(ids),
        Operation::Put(_)
        | Operation::DeleteRange(_)
        | Operation::Tree(_)
        | Operation::LeaseGrant { .. }
        | Operation::Compact { .. }
        | Operation::LeaseEnds { .. }
        | Operation::Alarm { .. }
        | Operation::Auth(_)
        | Operation::Mirror(_)
        | Operation::Expire
        | Operation::Tick
        | Operation::UpgradeFormat
        | Operation::Member { .. } => {}
    }
    leases
}
