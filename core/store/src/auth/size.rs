//! The memory of users and roles, and how much a change may add to it.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::sync::Arc;

use super::index::{Grant, RolePermission};
use super::permission::Permission;
use super::set::Set;
use super::tree::{Patterns, Write};
use super::{Access, Auth, Change, ROOT, Role, Table, User};
use crate::allocation::shared_bytes;
use crate::{KeyRange, Refusal};

/// No command adds more memory to users and roles than this many times its length. The extreme is a
/// v2 role with many patterns of one byte.
pub const MAX_GROWTH_FACTOR: u64 = 48;

/// A role with this many permissions, or a user with this many roles, gets no more. Each change
/// hashes all of them again, which takes every member about half a millisecond at this limit.
pub const MAX_GRANTS: usize = 10_000;

/// The nodes for one role of a user, in bytes.
const GRANT_BYTES: u64 = Set::<Arc<str>>::NODE_BYTES + Set::<Grant>::NODE_BYTES;
/// The nodes for one permission of a role, in bytes.
const PERMISSION_BYTES: u64 = Set::<Permission>::NODE_BYTES + Set::<RolePermission>::NODE_BYTES;

impl Auth {
    /// The memory of users and roles, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.users.memory_bytes + self.roles.memory_bytes
    }

    /// The most that a change adds to [`Self::memory_bytes`] in this state, less what it frees.
    /// `None` if it adds nothing in any state. That includes enabling authentication, although v2
    /// may then create the role guest.
    ///
    /// A change that names a missing user or role adds 0 bytes: the store refuses it, and its error
    /// says more than a lack of memory would.
    pub(crate) fn memory_growth_bytes(&self, change: &Change) -> Option<u64> {
        let bytes = match change {
            Change::AddUser { name, .. } if self.users.contains_key(name) => 0,
            Change::AddUser { name, password } => {
                Table::<User>::entry_bytes(name) + password_bytes(password.as_deref())
            }
            Change::SetPassword { name, password } => {
                // A user that was created without a password stays without one.
                let old = self.users.get(name).and_then(|user| user.password.as_deref());
                old.map_or(0, |old| {
                    shared_bytes(password.len()).saturating_sub(shared_bytes(old.len()))
                })
            }
            Change::GrantRole { user, role } => match self.users.get(user) {
                Some(user) if !user.roles.contains(role) => grant_bytes(role),
                Some(_) | None => 0,
            },
            Change::AddRole { name } if self.roles.contains_key(name) => 0,
            Change::AddRole { name } => Table::<Role>::entry_bytes(name),
            Change::GrantPermission { role, range, .. } => match self.roles.get(role) {
                Some(role) if role.get(range).is_none() => permission_bytes(range),
                Some(_) | None => 0,
            },
            Change::Tree(write) => return self.tree_growth_bytes(write),
            Change::Enable
            | Change::Disable
            | Change::Login(_)
            | Change::HashedLogin(_)
            | Change::Logout { .. }
            | Change::DeleteUser { .. }
            | Change::RevokeRole { .. }
            | Change::DeleteRole { .. }
            | Change::RevokePermission { .. } => return None,
        };
        Some(bytes)
    }

    /// Checks a change that adds memory against [`MAX_GRANTS`], before it is proposed.
    ///
    /// # Errors
    /// [`Refusal::TooManyPermissions`], [`Refusal::TooManyRoles`].
    pub fn check_grants(&self, change: &Change) -> Result<(), Refusal> {
        match change {
            Change::GrantPermission { role: name, .. }
            | Change::Tree(Write::UpdateRole { name, .. })
                if self.roles.get(name).is_some_and(|role| role.len() >= MAX_GRANTS) =>
            {
                Err(Refusal::TooManyPermissions(MAX_GRANTS))
            }
            Change::GrantRole { user, .. } => self.check_role_count(user),
            Change::Tree(Write::PutUser { name, grant, .. }) if !grant.is_empty() => {
                self.check_role_count(name)
            }
            _ => Ok(()),
        }
    }

    fn check_role_count(&self, name: &str) -> Result<(), Refusal> {
        if self.users.get(name).is_some_and(|user| user.roles.len() >= MAX_GRANTS) {
            return Err(Refusal::TooManyRoles(MAX_GRANTS));
        }
        Ok(())
    }

    fn tree_growth_bytes(&self, write: &Write) -> Option<u64> {
        let bytes = match write {
            Write::PutUser { name, password, roles, grant, revoke } => {
                let added = if self.users.contains_key(name) { grant } else { roles };
                self.user_growth_bytes(name, password.as_deref(), added, revoke)
            }
            Write::CreateRole { name, .. } if self.roles.contains_key(name) => 0,
            Write::CreateRole { name, permissions } => {
                let added_bytes = role_growth_bytes(Role::EMPTY, permissions, &Patterns::default());
                Table::<Role>::entry_bytes(name) + added_bytes
            }
            Write::UpdateRole { name, grant, revoke } => {
                self.roles.get(name).map_or(0, |role| role_growth_bytes(role, grant, revoke))
            }
            Write::Enable
            | Write::Disable
            | Write::DeleteUser { .. }
            | Write::DeleteRole { .. } => return None,
        };
        Some(bytes)
    }

    /// The growth if v2 creates or updates a user. The store refuses the whole update if a granted
    /// role is not new, or a revoked one is missing.
    fn user_growth_bytes(
        &self,
        name: &str,
        password: Option<&str>,
        grant: &[String],
        revoke: &[String],
    ) -> u64 {
        let user = self.users.get(name);
        let mut added_bytes = if user.is_some() { 0 } else { Table::<User>::entry_bytes(name) };
        let mut freed_bytes = 0;
        if password.is_some() {
            added_bytes += password_bytes(password);
            freed_bytes += password_bytes(user.and_then(|user| user.password.as_deref()));
        }
        // In v2, root always has the role root.
        if name == ROOT && !user.is_some_and(|user| user.roles.contains(ROOT)) {
            added_bytes += grant_bytes(ROOT);
        }
        let is_optional = |role: &&String| name != ROOT || *role != ROOT;
        added_bytes += grant.iter().filter(is_optional).map(|role| grant_bytes(role)).sum::<u64>();
        freed_bytes += revoke.iter().filter(is_optional).map(|role| grant_bytes(role)).sum::<u64>();
        added_bytes.saturating_sub(freed_bytes)
    }
}

/// The growth if v2 grants and then revokes these patterns.
fn role_growth_bytes(role: &Role, grant: &Patterns, revoke: &Patterns) -> u64 {
    let mut new_accesses = BTreeMap::new();
    for (patterns, is_granted) in [(grant, true), (revoke, false)] {
        for (range, action) in patterns.ranges() {
            let old = role.get(&range).unwrap_or_default();
            *new_accesses.entry(range).or_insert(old).field_mut(action) = is_granted;
        }
    }
    let mut old_bytes = 0;
    let mut new_bytes = 0_u64;
    for (range, access) in &new_accesses {
        if role.get(range).is_some() {
            old_bytes += permission_bytes(range);
        }
        if *access != Access::default() {
            new_bytes += permission_bytes(range);
        }
    }
    new_bytes.saturating_sub(old_bytes)
}

fn grant_bytes(role: &str) -> u64 {
    GRANT_BYTES + shared_bytes(role.len())
}

fn permission_bytes(range: &KeyRange) -> u64 {
    PERMISSION_BYTES + Permission::memory_bytes_for(range)
}

/// See [`super::table::Row::memory_bytes`].
pub(super) fn of_user(user: &User) -> u64 {
    let roles_bytes = user.roles.len() as u64 * GRANT_BYTES + user.roles.name_bytes;
    password_bytes(user.password.as_deref()) + roles_bytes
}

/// See [`super::table::Row::memory_bytes`].
pub(super) fn of_role(role: &Role) -> u64 {
    role.len() as u64 * PERMISSION_BYTES + role.permission_bytes
}

fn password_bytes(password: Option<&str>) -> u64 {
    password.map_or(0, |password| shared_bytes(password.len()))
}
