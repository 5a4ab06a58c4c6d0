//! Replaces users and roles, and keeps the digest, the size and the cached rights up to date.

use alloc::string::String;

use super::{Auth, GUEST, Rights, Role, User, tree, wire};

impl Auth {
    /// Replaces or removes a user. Returns true, because the users have changed.
    pub(super) fn set_user(&mut self, name: &str, user: Option<User>) -> bool {
        if let Some(old) = self.users.remove(name) {
            self.remove_row(&wire::user_row(name, &old));
        }
        if let Some(mut user) = user {
            // Rights are computed at each change, so that a request needs only a lookup (USER-2).
            user.rights = Rights::of(&self.roles, user.roles.iter().map(String::as_str));
            self.add_row(&wire::user_row(name, &user));
            self.users.insert(name.into(), user);
        }
        true
    }

    /// Replaces or removes a role. Returns true, because the roles have changed.
    pub(super) fn set_role(&mut self, name: &str, role: Option<Role>) -> bool {
        if let Some(old) = self.roles.remove(name) {
            self.remove_row(&wire::role_row(name, &old));
        }
        if let Some(role) = role {
            self.add_row(&wire::role_row(name, &role));
            self.roles.insert(name.into(), role);
        }
        // USER-2: the users of this role get its new permissions at once.
        for user in self.users.values_mut() {
            if user.roles.contains(name) {
                user.rights = Rights::of(&self.roles, user.roles.iter().map(String::as_str));
            }
        }
        if name == GUEST {
            self.guest = Rights::of(&self.roles, [GUEST]);
            let generated = tree::generated_guest_range();
            let permissions = self.roles.get(GUEST).into_iter().flatten();
            self.guest_grants = Rights::default();
            self.guest_grants.add(permissions.filter(|(range, _)| **range != generated));
        }
        true
    }
}
