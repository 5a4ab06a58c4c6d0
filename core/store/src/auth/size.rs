//! The memory of users and roles, and how much a change may add to it.

use alloc::string::String;
use alloc::sync::Arc;

use super::index::{Grant, RolePermission};
use super::permission::{Permission, shared_bytes};
use super::set::Set;
use super::tree::{Patterns, Write};
use super::{Auth, Change, Role, Table, User};
use crate::KeyRange;
use crate::allocation::allocation_bytes;

/// No command adds more memory to users and roles than this many times its length. The extreme is a
/// v2 role with many patterns of one byte.
pub const MAX_GROWTH_FACTOR: u64 = 48;

/// The nodes for one role of a user, in bytes.
const GRANT_BYTES: u64 = Set::<Arc<str>>::NODE_BYTES + Set::<Grant>::NODE_BYTES;
/// The nodes for one permission of a role, in bytes.
const PERMISSION_BYTES: u64 = Set::<Permission>::NODE_BYTES + Set::<RolePermission>::NODE_BYTES;

impl Auth {
    /// The memory of users and roles, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.users.memory_bytes + self.roles.memory_bytes
    }

    /// The most that a change adds to [`Self::memory_bytes`]. Enabling authentication counts as
    /// nothing, although v2 may then create the role guest.
    pub(crate) fn memory_growth_bytes(&self, change: &Change) -> u64 {
        match change {
            Change::AddUser { name, password } if !self.users.contains_key(name) => {
                self.user_growth_bytes(name, password.as_ref(), &[])
            }
            Change::SetPassword { name, password } if self.users.contains_key(name) => {
                self.user_growth_bytes(name, Some(password), &[])
            }
            Change::GrantRole { user, role } if self.users.contains_key(user) => {
                self.user_growth_bytes(user, None, core::slice::from_ref(role))
            }
            Change::AddRole { name } => self.role_growth_bytes(name, []),
            Change::GrantPermission { role, range, .. } if self.roles.contains_key(role) => {
                self.role_growth_bytes(role, [range.clone()])
            }
            Change::Tree(write) => self.tree_growth_bytes(write),
            // The store refuses these, and its error says more than a lack of memory would.
            Change::AddUser { .. }
            | Change::SetPassword { .. }
            | Change::GrantRole { .. }
            | Change::GrantPermission { .. } => 0,
            Change::Enable
            | Change::Disable
            | Change::Login(_)
            | Change::HashedLogin(_)
            | Change::Logout { .. }
            | Change::DeleteUser { .. }
            | Change::RevokeRole { .. }
            | Change::DeleteRole { .. }
            | Change::RevokePermission { .. } => 0,
        }
    }

    fn tree_growth_bytes(&self, write: &Write) -> u64 {
        match write {
            Write::PutUser { name, password, roles, grant, revoke: _ } => {
                let added = if self.users.contains_key(name) { grant } else { roles };
                self.user_growth_bytes(name, password.as_ref(), added)
            }
            Write::CreateRole { name, permissions: added }
            | Write::UpdateRole { name, grant: added, revoke: _ } => {
                self.role_growth_bytes(name, Patterns::ranges(added).map(|(range, _)| range))
            }
            Write::Enable
            | Write::Disable
            | Write::DeleteUser { .. }
            | Write::DeleteRole { .. } => 0,
        }
    }

    /// The growth if a user, which may be new, gets this password and these roles.
    fn user_growth_bytes(&self, name: &str, password: Option<&String>, roles: &[String]) -> u64 {
        let user = self.users.get(name);
        let mut bytes = if user.is_some() { 0 } else { Table::<User>::entry_bytes(name) };
        let old_password = user.and_then(|user| user.password.as_ref());
        bytes += password_bytes(password).saturating_sub(password_bytes(old_password));
        for role in roles {
            if !user.is_some_and(|user| user.roles.contains(role)) {
                bytes += GRANT_BYTES + shared_bytes(role.len());
            }
        }
        bytes
    }

    /// The growth if a role, which may be new, gets permissions for these ranges.
    fn role_growth_bytes(&self, name: &str, ranges: impl IntoIterator<Item = KeyRange>) -> u64 {
        let role = self.roles.get(name);
        let mut bytes = if role.is_some() { 0 } else { Table::<Role>::entry_bytes(name) };
        for range in ranges {
            if role.is_none_or(|role| role.get(&range).is_none()) {
                bytes += PERMISSION_BYTES + Permission::memory_bytes_for(&range);
            }
        }
        bytes
    }
}

/// See [`super::table::Row::memory_bytes`].
pub(super) fn of_user(user: &User) -> u64 {
    let roles_bytes = user.roles.len() as u64 * GRANT_BYTES + user.roles.name_bytes;
    password_bytes(user.password.as_ref()) + roles_bytes
}

/// See [`super::table::Row::memory_bytes`].
pub(super) fn of_role(role: &Role) -> u64 {
    role.len() as u64 * PERMISSION_BYTES + role.permission_bytes
}

fn password_bytes(password: Option<&String>) -> u64 {
    password.map_or(0, |password| allocation_bytes(password.len()))
}
