//! The part of [`crate::Store::difference`] that compares users and roles.

use super::{Auth, Role, User};
use crate::{Difference, StatePart};

impl Auth {
    /// Whether both give the same clients the same access. Logins do not count.
    pub fn is_like(&self, other: &Self) -> bool {
        let mut difference = Difference::default();
        self.add_difference(other, &mut difference);
        other.add_difference(self, &mut difference);
        difference == Difference::default()
    }

    pub(crate) fn add_difference(&self, other: &Self, difference: &mut Difference) {
        let Self {
            enabled,
            has_guests,
            users,
            roles,
            // Logins end with their cluster.
            revision: _,
            since: _,
            // These follow from the changes of users and roles.
            seen_by_tree: _,
            grants: _,
            permissions: _,
            guest_grants: _,
        } = self;
        if *enabled != other.enabled || *has_guests != other.has_guests {
            difference.changed.push(StatePart::AuthEnabled(*enabled));
        }
        for (name, user) in users.iter() {
            let part = StatePart::User(name.into());
            difference.compare(part, user, other.users.get(name), is_same_user);
        }
        for (name, role) in roles.iter() {
            let part = StatePart::Role(name.into());
            difference.compare(part, role, other.roles.get(name), Role::eq);
        }
    }
}

fn is_same_user(ours: &User, theirs: &User) -> bool {
    let User { password, roles, since: _ } = ours;
    *password == theirs.password && *roles == theirs.roles
}
