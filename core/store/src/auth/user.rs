//! A user, and the names of its roles.

use alloc::string::String;
use alloc::sync::Arc;
use core::cmp::Ordering;

use super::set::{Item, Set};
use crate::allocation::shared_bytes;

/// A user.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct User {
    /// The bcrypt hash of the password; `None` if the user can never have one.
    pub password: Option<Arc<str>>,
    /// The user's roles. v2 may have deleted or never created some of them.
    pub roles: RoleNames,
    /// The auth revision at which the password was set. Earlier logins are invalid.
    pub(super) since: u64,
}

impl User {
    /// A user with this password hash; without one, the user can never log in with a password.
    pub fn new(password: Option<String>, roles: impl IntoIterator<Item = String>) -> Self {
        let mut user = Self { password: password.map(Arc::from), ..Self::default() };
        for role in roles {
            user.roles.insert(&role);
        }
        user
    }

    /// The auth revision at which the password was set; 0 for an imported user.
    pub fn password_revision(&self) -> u64 {
        self.since
    }
}

/// The names of a user's roles. Its clones share them.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RoleNames {
    pub(super) names: Set<Arc<str>>,
    /// The memory of the names without their nodes.
    pub(super) name_bytes: u64,
}

impl RoleNames {
    /// The number of roles.
    pub fn len(&self) -> usize {
        self.names.len()
    }

    /// Whether there are no roles.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the user has this role.
    pub fn contains(&self, role: &str) -> bool {
        self.names.get(|name| role.cmp(name)).is_some()
    }

    /// The names, in order.
    pub fn iter(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(|name| &**name)
    }

    /// The name, if there is exactly one.
    pub(super) fn only(&self) -> Option<&str> {
        if self.len() != 1 {
            return None;
        }
        self.names.root().map(|root| &*root.item)
    }

    /// Returns whether the role is new.
    pub(super) fn insert(&mut self, role: &str) -> bool {
        if self.contains(role) {
            return false;
        }
        self.names.insert(role.into());
        self.name_bytes += shared_bytes(role.len());
        true
    }

    /// Returns whether the user had the role.
    pub(super) fn remove(&mut self, role: &str) -> bool {
        if self.names.remove(|name| role.cmp(name)).is_none() {
            return false;
        }
        self.name_bytes -= shared_bytes(role.len());
        true
    }
}

impl Item for Arc<str> {
    type Summary = ();

    fn order(&self, other: &Self) -> Ordering {
        self.cmp(other)
    }
}
