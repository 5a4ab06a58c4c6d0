//! How much a command may add to the bytes that the quota counts, and to users and roles.

use alloc::vec;
use alloc::vec::Vec;

use super::{Op, Operation, Put, Txn, mirror, tree};
use crate::quota::{LEASE_BYTES, VERSION_BYTES, dir_bytes};
use crate::{Auth, path};

impl Operation {
    /// Maximum bytes that it adds; `None` if the quota never refuses it.
    pub fn growth_bytes(&self) -> Option<u64> {
        match self {
            Self::Put(put) => Some(put.growth_bytes()),
            // A txn without puts must work when the quota is full: it may be what frees space.
            Self::Txn(txn) => Some(txn.growth_bytes()).filter(|&bytes| bytes > 0),
            Self::LeaseGrant { .. } => Some(LEASE_BYTES),
            Self::Tree(request) => match request.op {
                tree::Op::Set { .. }
                | tree::Op::Create { .. }
                | tree::Op::Update { .. }
                | tree::Op::CompareAndSwap { .. } => {
                    // Missing parent directories are created, too.
                    let above = path::ancestors(request.path.as_bytes()).map(dir_bytes);
                    Some(VERSION_BYTES + request.size_bytes() as u64 + above.sum::<u64>())
                }
                tree::Op::Delete { .. } | tree::Op::CompareAndDelete { .. } => None,
            },
            Self::Mirror(change) => change.growth_bytes(),
            Self::DeleteRange(_)
            | Self::Compact { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseRenew { .. }
            | Self::LeaseRenewBatch { .. }
            | Self::LeaseEnds { .. }
            | Self::Alarm { .. }
            | Self::Expire
            | Self::Tick
            | Self::UpgradeFormat
            | Self::Member { .. }
            | Self::Auth(_) => None,
        }
    }

    /// Maximum bytes that it adds to the memory of the users and roles in `auth`; `None` if it adds
    /// nothing, whatever is applied before it.
    #[inline]
    pub fn auth_growth_bytes(&self, auth: &Auth) -> Option<u64> {
        match self {
            Self::Auth(change) => auth.memory_growth_bytes(change),
            Self::Mirror(mirror::Change::Users(users)) => {
                Some(users.memory_bytes().saturating_sub(auth.memory_bytes()))
            }
            Self::Mirror(_)
            | Self::Put(_)
            | Self::Txn(_)
            | Self::Tree(_)
            | Self::DeleteRange(_)
            | Self::Compact { .. }
            | Self::LeaseGrant { .. }
            | Self::LeaseRevoke { .. }
            | Self::LeaseRenew { .. }
            | Self::LeaseRenewBatch { .. }
            | Self::LeaseEnds { .. }
            | Self::Alarm { .. }
            | Self::Expire
            | Self::Tick
            | Self::UpgradeFormat
            | Self::Member { .. } => None,
        }
    }

    /// Its puts of v3 keys, in both branches of each txn.
    pub fn puts(&self) -> Vec<&Put> {
        let (mut puts, mut txns) = match self {
            Self::Put(put) => (vec![put], Vec::new()),
            Self::Txn(txn) => (Vec::new(), vec![txn]),
            _ => return Vec::new(),
        };
        while let Some(txn) = txns.pop() {
            for op in txn.success.iter().chain(&txn.failure) {
                match op {
                    Op::Put(put) => puts.push(put),
                    Op::Txn(txn) => txns.push(txn),
                    Op::Range(_) | Op::DeleteRange(_) => {}
                }
            }
        }
        puts
    }
}

impl Put {
    /// The bytes that it adds to the quota.
    pub fn growth_bytes(&self) -> u64 {
        VERSION_BYTES + (self.key.len() + self.value.bytes.len()) as u64
    }
}

impl Txn {
    /// The maximum of both branches.
    fn growth_bytes(&self) -> u64 {
        let branch = |ops: &[Op]| -> u64 {
            let bytes = ops.iter().map(|op| match op {
                Op::Put(put) => put.growth_bytes(),
                Op::Txn(inner) => inner.growth_bytes(),
                Op::Range(_) | Op::DeleteRange(_) => 0,
            });
            bytes.sum()
        };
        branch(&self.success).max(branch(&self.failure))
    }
}
