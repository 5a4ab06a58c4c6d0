//! Replaces users and roles, and keeps the indexes up to date.
//!
//! A change edits a clone of a user or role, which shares all that the change leaves alone. The
//! indexes follow the difference between the two.

use super::index::{Grant, RolePermission};
use super::set::Item as _;
use super::{Auth, GUEST, Role, User, tree};

impl Auth {
    /// Replaces or removes a user. Returns true, because the users have changed.
    pub(super) fn set_user(&mut self, name: &str, user: Option<User>) -> bool {
        let name = self.users.shared_name(name);
        let new = user.as_ref().map(|user| user.roles.names.clone()).unwrap_or_default();
        let old = self.users.set(&name, user).unwrap_or_default().roles.names;
        old.for_each_missing_in(&new, |role| {
            let grant = Grant { role: role.clone(), user: name.clone() };
            self.grants.remove(|other| grant.order(other));
        });
        new.for_each_missing_in(&old, |role| {
            self.grants.insert(Grant { role: role.clone(), user: name.clone() });
        });
        true
    }

    /// Replaces or removes a role. Returns true, because the roles have changed.
    pub(super) fn set_role(&mut self, name: &str, role: Option<Role>) -> bool {
        let name = self.roles.shared_name(name);
        let mut new = role.clone().unwrap_or_default();
        let old = self.roles.set(&name, role).unwrap_or_default();
        old.permissions.for_each_missing_in(&new.permissions, |permission| {
            let removed = RolePermission { permission: permission.clone(), role: name.clone() };
            self.permissions.remove(|other| removed.order(other));
        });
        new.permissions.for_each_missing_in(&old.permissions, |permission| {
            let added = RolePermission { permission: permission.clone(), role: name.clone() };
            self.permissions.insert(added);
        });
        if *name == *GUEST {
            new.remove(&tree::generated_guest_range());
            self.guest_grants = new;
        }
        true
    }

    /// Removes a role from all users.
    pub(super) fn strip_role(&mut self, role: &str) {
        // A clone, because `set_user` changes the index.
        for name in self.grants.clone().users_of(role) {
            let mut user = self.users.get(name).expect("a grant has its user").clone();
            user.roles.remove(role);
            self.set_user(name, Some(user));
        }
    }
}
