//! Finds the clients that changes of users and roles may have taken a right from.

use alloc::sync::Arc;
use alloc::vec::Vec;

use super::index::Grant;
use super::permission::Action;
use super::set::{Node, Set};
use super::table::Entry;
use super::{Auth, GUEST, Role, Table, User};

/// What [`Auth::restricted_since`] needs of an earlier state.
///
/// It lacks the users. Deleting a role changes all of its users, and would have to copy each one
/// that is shared.
#[derive(Clone, Debug)]
pub struct Baseline {
    enabled: bool,
    has_guests: bool,
    revision: u64,
    since: u64,
    roles: Table<Role>,
    grants: Set<Grant>,
}

/// The clients that may have lost their login, or a permission to read.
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
    /// Remembers this state, in constant time.
    pub fn baseline(&self) -> Baseline {
        Baseline {
            enabled: self.enabled,
            has_guests: self.has_guests,
            revision: self.revision,
            since: self.since,
            roles: self.roles.clone(),
            grants: self.grants.clone(),
        }
    }

    /// Compares this state with an earlier one, in time proportional to the changes and the users
    /// that are found. `None` if no client has lost anything.
    pub fn restricted_since(&self, before: &Baseline) -> Option<Restricted> {
        if self.enabled != before.enabled
            || self.has_guests != before.has_guests
            || self.since != before.since
        {
            return Some(Restricted::All);
        }
        if !self.enabled || self.revision == before.revision {
            return None;
        }
        let mut users = Vec::new();
        let mut includes_guests = false;
        // This includes the deleted users, except those without a role, which could read nothing.
        before.grants.for_each_missing_in(&self.grants, |grant| users.push(grant.user.clone()));
        add_new_passwords(self.users.entries.root(), before.revision, &mut users);
        before.roles.entries.for_each_missing_in(&self.roles.entries, |old| {
            if has_lost_read(&old.value, self.roles.get(&old.name).unwrap_or(Role::EMPTY)) {
                users.extend(self.grants.users_of(&old.name).cloned());
                includes_guests |= *old.name == *GUEST;
            }
        });
        (includes_guests || !users.is_empty())
            .then_some(Restricted::Some { users, includes_guests })
    }
}

/// Adds the users of a subtree whose password was set after this auth revision.
fn add_new_passwords(node: Option<&Node<Entry<User>>>, revision: u64, users: &mut Vec<Arc<str>>) {
    let Some(node) = node.filter(|node| node.summary > revision) else {
        return;
    };
    if node.item.value.since > revision {
        users.push(node.item.name.clone());
    }
    add_new_passwords(node.left(), revision, users);
    add_new_passwords(node.right(), revision, users);
}

/// Whether a permission to read is gone. Others may still cover its keys.
fn has_lost_read(old: &Role, new: &Role) -> bool {
    let mut has_lost = false;
    old.permissions.for_each_missing_in(&new.permissions, |permission| {
        has_lost = has_lost
            || permission.permits(Action::Read)
                && !new.get(&permission.range()).is_some_and(|access| access.read);
    });
    has_lost
}
