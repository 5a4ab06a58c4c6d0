//! Finds the clients that changes of users and roles may have taken a right from.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::{Auth, GUEST, Role};

/// The clients that may have lost a permission or their login.
#[derive(Debug, Eq, PartialEq)]
pub enum Restricted {
    /// Authentication was enabled or disabled, or all users were replaced.
    All,
    /// Only these.
    Some {
        /// The names of users, possibly repeated.
        users: Vec<Arc<str>>,
        /// Whether the guests of v2 are among them.
        includes_guests: bool,
    },
}

impl Auth {
    /// Compares this state with its earlier clone, in time proportional to the changes and the
    /// users that are found.
    pub fn restricted_since(&self, before: &Self) -> Restricted {
        if self.enabled != before.enabled
            || self.has_guests != before.has_guests
            || self.since != before.since
        {
            return Restricted::All;
        }
        let mut users = Vec::new();
        let mut includes_guests = false;
        if !self.enabled {
            return Restricted::Some { users, includes_guests };
        }
        before.users.entries.for_each_missing_in(&self.users.entries, |old| {
            users.push(old.name.clone());
        });
        before.roles.entries.for_each_missing_in(&self.roles.entries, |old| {
            let new = self.roles.get(&old.name).unwrap_or(Role::EMPTY);
            let mut has_lost = false;
            old.value.permissions.for_each_missing_in(&new.permissions, |_| has_lost = true);
            if has_lost {
                users.extend(self.grants.users_of(&old.name).cloned());
                includes_guests |= *old.name == *GUEST;
            }
        });
        Restricted::Some { users, includes_guests }
    }
}
