//! Users and their permissions.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_store::auth::{Access, Change, Refusal, Reply};
use quorate_store::command::{DeleteRange, Op, Operation, Put, Txn};
use quorate_store::{KeyEnd, KeyRange, Requester};

use super::records::contains;
use super::{File, Name};

#[derive(Clone, Debug, Default)]
pub(super) struct Users {
    is_enabled: bool,
    users: BTreeMap<String, BTreeSet<String>>,
    roles: BTreeMap<String, Vec<(KeyRange, Access)>>,
}

/// The permissions of one user, and the keys that exist.
struct Rights<'a> {
    permissions: Vec<&'a (KeyRange, Access)>,
    files: &'a BTreeMap<Name, File>,
}

impl Users {
    pub(super) fn change(&mut self, change: &Change) -> Result<Reply, Refusal> {
        match change {
            Change::Enable => {
                let root = self.users.get("root").ok_or(Refusal::RootMissing)?;
                if !root.contains("root") && !self.is_enabled {
                    return Err(Refusal::RootNotRoot);
                }
                self.is_enabled = true;
            }
            Change::AddUser { name, .. } => {
                if self.users.contains_key(name) {
                    return Err(Refusal::UserExists(name.clone()));
                }
                self.users.insert(name.clone(), BTreeSet::new());
            }
            Change::AddRole { name } => {
                if self.roles.contains_key(name) {
                    return Err(Refusal::RoleExists(name.clone()));
                }
                self.roles.insert(name.clone(), Vec::new());
            }
            Change::GrantRole { user, role } => {
                let exists = role == "root" || self.roles.contains_key(role);
                let roles = self.user(user)?;
                if !exists {
                    return Err(Refusal::RoleNotFound(role.clone()));
                }
                roles.insert(role.clone());
            }
            Change::RevokeRole { user, role } => {
                if !self.user(user)?.remove(role) {
                    let (user, role) = (user.clone(), role.clone());
                    return Err(Refusal::RoleNotGranted { user, role });
                }
            }
            Change::GrantPermission { role, range, access } => {
                let role = self.role(role)?;
                role.retain(|(granted, _)| granted != range);
                role.push((range.clone(), *access));
            }
            Change::RevokePermission { role, range } => {
                let role = self.role(role)?;
                let before = role.len();
                role.retain(|(granted, _)| granted != range);
                if role.len() == before {
                    return Err(Refusal::PermissionNotGranted);
                }
            }
            other => unreachable!("no generator asks for {other:?}"),
        }
        Ok(Reply::Done)
    }

    fn user(&mut self, name: &str) -> Result<&mut BTreeSet<String>, Refusal> {
        self.users.get_mut(name).ok_or_else(|| Refusal::UserNotFound(name.into()))
    }

    fn role(&mut self, name: &str) -> Result<&mut Vec<(KeyRange, Access)>, Refusal> {
        self.roles.get_mut(name).ok_or_else(|| Refusal::RoleNotFound(name.into()))
    }

    /// Checks a client's permissions for a command.
    pub(super) fn permit(
        &self,
        requester: &Requester,
        operation: &Operation,
        files: &BTreeMap<Name, File>,
    ) -> Result<(), Refusal> {
        let name = match requester {
            _ if !self.is_enabled => return Ok(()),
            Requester::Member => return Ok(()),
            Requester::Anonymous => return Err(Refusal::NoUser),
            Requester::Guest => unreachable!("no generator asks as a guest"),
            Requester::User { name, .. } => &**name,
        };
        let roles = self.users.get(name).ok_or(Refusal::Denied)?;
        if roles.contains("root") {
            return Ok(());
        }
        let permissions = roles.iter().filter_map(|role| self.roles.get(role));
        let rights = Rights { permissions: permissions.flatten().collect(), files };
        let is_permitted = match operation {
            Operation::Put(put) => rights.may_put(put),
            Operation::DeleteRange(delete) => rights.may_delete(delete),
            Operation::Txn(txn) => rights.may_txn(txn),
            Operation::LeaseGrant { .. } => true,
            Operation::LeaseRevoke { id } | Operation::LeaseRenew { id } => {
                rights.may_end_lease(*id)
            }
            Operation::LeaseRenewBatch { ids } => ids.iter().all(|id| rights.may_end_lease(*id)),
            _ => false,
        };
        is_permitted.then_some(()).ok_or(Refusal::Denied)
    }
}

impl Rights<'_> {
    /// Whether permissions cover a range completely. A gap can only start where the range starts or
    /// a permission ends.
    fn cover(&self, range: &KeyRange, allows: fn(&Access) -> bool) -> bool {
        let granted = self.permissions.iter().filter(|(_, access)| allows(access));
        let granted: Vec<&KeyRange> = granted.map(|(range, _)| range).collect();
        let ends = granted.iter().filter_map(|range| match &range.end {
            KeyEnd::Point => Some(Bytes::from([&range.start[..], b"\0"].concat())),
            KeyEnd::Before(end) => Some(end.clone()),
            KeyEnd::Open => None,
        });
        let mut ends = ends.filter(|end| contains(range, end));
        let is_granted = |key: &Bytes| granted.iter().any(|range| contains(range, key));
        is_granted(&range.start) && ends.all(|key| is_granted(&key))
    }

    fn may_read(&self, range: &KeyRange) -> bool {
        self.cover(range, |access| access.read)
    }

    fn may_write(&self, range: &KeyRange) -> bool {
        self.cover(range, |access| access.write)
    }

    fn may_end_lease(&self, id: i64) -> bool {
        let mut keys = self.files.iter().filter(|(_, file)| file.lease == id);
        keys.all(|(key, _)| self.may_write(&KeyRange::point(key.clone().into())))
    }

    fn may_put(&self, put: &Put) -> bool {
        let key = KeyRange::point(put.key.clone());
        self.may_write(&key)
            && (!put.prev_kv || self.may_read(&key))
            && (put.lease == 0 || self.may_end_lease(put.lease))
    }

    fn may_delete(&self, delete: &DeleteRange) -> bool {
        self.may_write(&delete.range) && (!delete.prev_kv || self.may_read(&delete.range))
    }

    fn may_txn(&self, txn: &Txn) -> bool {
        let mut ops = txn.success.iter().chain(&txn.failure);
        txn.compare.iter().all(|compare| self.may_read(&compare.range))
            && ops.all(|op| match op {
                Op::Range(range) => self.may_read(&range.range),
                Op::Put(put) => self.may_put(put),
                Op::DeleteRange(delete) => self.may_delete(delete),
                Op::Txn(inner) => self.may_txn(inner),
            })
    }
}
