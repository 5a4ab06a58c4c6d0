//! The permissions of a role.
//!
//! Permissions may overlap or touch, and a range is permitted if they cover it together. They are
//! kept once, sorted by their start, and are not merged: a revocation would have to undo that.
//! Instead, each node of their tree knows the last *run* of its subtree, which is an interval that
//! permissions cover without a gap. So a check, a grant and a revocation each follow one path.

use core::cmp::Ordering;
use core::fmt;
use core::ops::ControlFlow;

use super::permission::{Access, Action, Cut, End, Permission};
use super::set::{Item, Node, Set};
use crate::KeyRange;

/// The permissions of a role, by range. Its clones share them.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct Role {
    pub(super) permissions: Set<Permission>,
    /// The sum of their [`Permission::memory_bytes`].
    pub(super) permission_bytes: u64,
    /// The number of permissions that end after the start of the next one.
    overlaps: usize,
}

/// The keys from the start of one permission to the end of another.
#[derive(Clone)]
pub(super) struct Run {
    first: Permission,
    last: Permission,
}

impl Role {
    pub(super) const EMPTY: &'static Self = &Self::new();

    /// A role without permissions.
    pub const fn new() -> Self {
        Self { permissions: Set::EMPTY, permission_bytes: 0, overlaps: 0 }
    }

    /// The number of permissions.
    pub fn len(&self) -> usize {
        self.permissions.len()
    }

    /// Whether it has no permissions.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Copies of the permissions, in the order of their ranges.
    pub fn iter(&self) -> impl Iterator<Item = (KeyRange, Access)> {
        self.permissions.iter().map(|permission| (permission.range(), permission.access()))
    }

    /// The access of the permission for exactly this range.
    pub fn get(&self, range: &KeyRange) -> Option<Access> {
        self.permissions.get(locate(range)).map(Permission::access)
    }

    /// Adds a permission, or replaces the one for the same range.
    pub fn insert(&mut self, range: &KeyRange, access: Access) {
        // The index of all permissions shares the stored one, and would keep it beside a new one.
        if self.get(range) == Some(access) {
            return;
        }
        let permission = Permission::new(range, access);
        self.permission_bytes += permission.memory_bytes();
        match self.permissions.insert(permission.clone()) {
            Some(replaced) => self.permission_bytes -= replaced.memory_bytes(),
            None => self.overlaps += self.overlaps_due_to(&permission),
        }
    }

    /// Removes the permission for exactly this range, and returns its access.
    pub fn remove(&mut self, range: &KeyRange) -> Option<Access> {
        let removed = self.permissions.remove(locate(range))?;
        self.permission_bytes -= removed.memory_bytes();
        self.overlaps -= self.overlaps_due_to(&removed);
        Some(removed.access())
    }

    /// How many more overlaps the role has with `permission` than without it.
    fn overlaps_due_to(&self, permission: &Permission) -> usize {
        let previous = self.permissions.last_where(|other| other.order(permission).is_lt());
        let next = self.permissions.iter_from(|other| other.order(permission).is_gt()).next();
        let this = Some(permission);
        overlap_count(previous, this) + overlap_count(this, next) - overlap_count(previous, next)
    }

    /// The key from which on `action` is permitted up to `cut`; `None` if it is not permitted just
    /// before `cut`. Does not look for a lower key once it has reached `floor`.
    pub(super) fn permitted_from(
        &self,
        action: Action,
        cut: Cut<'_>,
        floor: &[u8],
    ) -> Option<&[u8]> {
        // Mostly, the last permission that starts before the cut settles the check.
        let last = self.permissions.last_where(|permission| cut.is_after(permission.start()))?;
        let is_permitted = last.has_bit(action) && cut.is_reached_by(last.end());
        if is_permitted && last.start() <= floor {
            return Some(last.start());
        }
        if !is_permitted && self.overlaps == 0 {
            return None;
        }
        let mut search = Search { action, cut, floor, start: None };
        let _ = search.visit(self.permissions.root());
        search.start
    }

    /// The first start of a readable range after `key`.
    pub(super) fn next_readable_start(&self, key: &[u8]) -> Option<&[u8]> {
        next_readable_start(self.permissions.root(), key)
    }
}

/// 1 if both exist, and the earlier one ends after the start of the later one. Otherwise 0.
fn overlap_count(earlier: Option<&Permission>, later: Option<&Permission>) -> usize {
    let pair = earlier.zip(later);
    pair.is_some_and(|(earlier, later)| earlier.end() > End::Before(later.start())).into()
}

fn locate(range: &KeyRange) -> impl Fn(&Permission) -> Ordering {
    let sort_key = Permission::sort_key_for(range);
    move |permission| sort_key.cmp(&permission.sort_key())
}

fn next_readable_start<'a>(node: Option<&'a Node<Permission>>, key: &[u8]) -> Option<&'a [u8]> {
    let node = node.filter(|node| node.summary[Action::Read as usize].is_some())?;
    if node.item.start() <= key {
        return next_readable_start(node.right(), key);
    }
    next_readable_start(node.left(), key)
        .or_else(|| node.item.permits(Action::Read).then(|| node.item.start()))
        .or_else(|| next_readable_start(node.right(), key))
}

/// Extends a permitted interval from a cut towards lower keys.
struct Search<'role, 'request> {
    action: Action,
    cut: Cut<'request>,
    floor: &'request [u8],
    /// The start of the interval, once a permission has reached the cut.
    start: Option<&'role [u8]>,
}

impl<'role> Search<'role, '_> {
    /// Adds the permissions that start before the cut, from the last to the first.
    fn visit(&mut self, node: Option<&'role Node<Permission>>) -> ControlFlow<()> {
        let Some(node) = node else {
            return ControlFlow::Continue(());
        };
        if !self.cut.is_after(node.item.start()) {
            return self.visit(node.left());
        }
        self.visit(node.right())?;
        if node.item.permits(self.action) {
            self.add(node.item.start(), node.item.end())?;
        }
        // The earlier runs of the left subtree end before its last run starts, so they add nothing.
        match node.left().and_then(|left| left.summary[self.action as usize].as_ref()) {
            Some(run) => self.add(run.first.start(), run.last.end()),
            None => ControlFlow::Continue(()),
        }
    }

    fn add(&mut self, start: &'role [u8], end: End<'_>) -> ControlFlow<()> {
        let cut = self.start.map_or(self.cut, |start| Cut::At(End::Before(start)));
        if !cut.is_reached_by(end) {
            return ControlFlow::Continue(());
        }
        self.start = Some(start);
        if start <= self.floor { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

impl Item for Permission {
    /// The last run for each [`Action`].
    type Summary = [Option<Run>; 2];

    fn order(&self, other: &Self) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }

    fn summarize(
        &self,
        left: Option<&Self::Summary>,
        right: Option<&Self::Summary>,
    ) -> Self::Summary {
        [Action::Read, Action::Write].map(|action| {
            let left = left.and_then(|runs| runs[action as usize].as_ref());
            let right = right.and_then(|runs| runs[action as usize].as_ref());
            let middle = self.permits(action).then_some([self, self]);
            let runs = [left.map(Run::bounds), middle, right.map(Run::bounds)];
            let [first, last] = runs.into_iter().flatten().reduce(last_run)?;
            Some(Run { first: first.clone(), last: last.clone() })
        })
    }
}

impl Run {
    fn bounds(&self) -> [&Permission; 2] {
        [&self.first, &self.last]
    }
}

/// The bounds of the last run that remains of two runs, which are in the order of their starts.
fn last_run<'a>(earlier: [&'a Permission; 2], later: [&'a Permission; 2]) -> [&'a Permission; 2] {
    let [earlier_first, earlier_last] = earlier;
    let [later_first, later_last] = later;
    if earlier_last.end() < End::Before(later_first.start()) {
        return later;
    }
    if earlier_last.end() < later_last.end() { [earlier_first, later_last] } else { earlier }
}

impl fmt::Debug for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl FromIterator<(KeyRange, Access)> for Role {
    fn from_iter<I: IntoIterator<Item = (KeyRange, Access)>>(permissions: I) -> Self {
        let mut role = Self::new();
        for (range, access) in permissions {
            role.insert(&range, access);
        }
        role
    }
}

impl<const N: usize> From<[(KeyRange, Access); N]> for Role {
    fn from(permissions: [(KeyRange, Access); N]) -> Self {
        permissions.into_iter().collect()
    }
}
