//! Indexes across all users and roles: the users of a role, and the roles that permit a key.

use alloc::sync::Arc;
use core::cmp::Ordering;
use core::ops::ControlFlow;

use super::permission::{Cut, Permission};
use super::set::{Item, Node, Set};

/// A role of a user. Shares both names with the user's entry.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Grant {
    pub(super) role: Arc<str>,
    pub(super) user: Arc<str>,
}

impl Item for Grant {
    type Summary = ();

    fn order(&self, other: &Self) -> Ordering {
        self.cmp(other)
    }
}

impl Set<Grant> {
    /// The names of the users that have `role`, which need not exist.
    pub(super) fn users_of<'a>(&'a self, role: &'a str) -> impl Iterator<Item = &'a Arc<str>> {
        let grants = self.iter_from(move |grant| *grant.role >= *role);
        grants.take_while(move |grant| *grant.role == *role).map(|grant| &grant.user)
    }
}

/// A permission of a role. Shares the permission and the name with the role's entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct RolePermission {
    pub(super) permission: Permission,
    pub(super) role: Arc<str>,
}

impl Item for RolePermission {
    /// The permission that ends last.
    type Summary = Option<Permission>;

    fn order(&self, other: &Self) -> Ordering {
        let by_range = self.permission.order(&other.permission);
        by_range.then_with(|| self.role.cmp(&other.role))
    }

    fn summarize(
        &self,
        left: Option<&Self::Summary>,
        right: Option<&Self::Summary>,
    ) -> Self::Summary {
        let below = left.into_iter().chain(right).flatten();
        below.chain([&self.permission]).max_by_key(|permission| permission.end()).cloned()
    }
}

impl Set<RolePermission> {
    /// Visits the permissions that start before `cut` and reach up to it.
    pub(super) fn try_for_each_at<'a, T>(
        &'a self,
        cut: Cut<'_>,
        mut visit: impl FnMut(&'a RolePermission) -> ControlFlow<T>,
    ) -> ControlFlow<T> {
        visit_at(self.root(), cut, &mut visit)
    }
}

fn visit_at<'a, T>(
    node: Option<&'a Node<RolePermission>>,
    cut: Cut<'_>,
    visit: &mut impl FnMut(&'a RolePermission) -> ControlFlow<T>,
) -> ControlFlow<T> {
    let Some(node) = node else {
        return ControlFlow::Continue(());
    };
    if !node.summary.as_ref().is_some_and(|last| cut.is_reached_by(last.end())) {
        return ControlFlow::Continue(());
    }
    let permission = &node.item.permission;
    if cut.is_after(permission.start()) {
        visit_at(node.right(), cut, visit)?;
        if cut.is_reached_by(permission.end()) {
            visit(&node.item)?;
        }
    }
    visit_at(node.left(), cut, visit)
}
