//! Rights of users to ranges of keys.
//!
//! A user has no copy of its permissions: a check asks its roles (USER-2). It begins at the end of
//! the range, and finds a role that permits the keys just before. If that role does not reach the
//! start of the range, the check continues where it stops, with the next role.
//!
//! With many roles, the index of all permissions tells which roles to ask. But the permissions of
//! other roles may crowd that index at a key. So a check gives up on the index after as many
//! permissions as the user has roles, and asks each role instead.
//!
//! So a check has one step for each time that the permitting role changes within the range, or
//! among the keys of a lease, and never more steps than the user has permissions. A step mostly
//! takes one search, and at worst two for each role of the user. Only a merged copy for each user
//! could avoid that, and its memory would grow with users times permissions.

use alloc::boxed::Box;
use alloc::sync::Arc;
use core::ops::{Bound, ControlFlow};

use super::permission::{Action, Cut, End};
use super::set::Node;
use super::{Auth, GUEST, ROOT, Refusal, Requester, Role, RoleNames};
use crate::{KeyEnd, KeyRange, Lease};

/// Up to this many roles, asking each is faster than a search in the index.
const MAX_UNINDEXED_ROLES: usize = 4;

/// The rights of a user.
#[derive(Clone, Copy, Debug)]
pub struct Rights<'a>(Source<&'a Role, UserRoles<'a>>);

/// [`Rights`] that outlive the lock of the store, and ignore later changes. They share their
/// permissions with the store.
#[derive(Clone, Debug)]
pub struct OwnedRights(Source<Role, (Box<Auth>, RoleNames)>);

#[derive(Clone, Copy, Debug)]
enum Source<One, Many> {
    Everything,
    Role(One),
    Roles(Many),
}

/// The roles of a user, which may not all exist.
#[derive(Clone, Copy, Debug)]
struct UserRoles<'a> {
    auth: &'a Auth,
    names: &'a RoleNames,
}

impl Auth {
    /// The current rights of `requester`.
    ///
    /// # Errors
    /// [`Refusal::NoUser`] without a name, [`Refusal::Denied`] if the user does not exist,
    /// [`Refusal::Old`] if the user must log in again.
    #[inline]
    pub fn rights(&self, requester: &Requester) -> Result<Rights<'_>, Refusal> {
        // Before the requester is looked at: without auth, even an unknown user may do everything.
        if !self.enabled {
            return Ok(*Rights::ALL);
        }
        match requester {
            Requester::Member => Ok(*Rights::ALL),
            Requester::Anonymous => Err(Refusal::NoUser),
            Requester::Guest => Ok(self.rights_of_role(GUEST)),
            Requester::User { name, revision } => self.rights_of_user(name, *revision),
        }
    }

    /// The rights of a guest to the keys of v3 (GUEST-1); `None` if `requester` is not treated as a
    /// guest.
    pub fn guest_grants(&self, requester: &Requester) -> Option<Rights<'_>> {
        let is_guest = self.enabled && *requester == Requester::Guest;
        is_guest.then_some(Rights(Source::Role(&self.guest_grants)))
    }

    /// The rights are the user's present ones, not those at the time of the login (USER-1).
    fn rights_of_user(&self, name: &str, login_revision: u64) -> Result<Rights<'_>, Refusal> {
        let user = self.users.get(name).ok_or(Refusal::Denied)?;
        if !self.is_login_valid(user, login_revision) {
            return Err(Refusal::Old);
        }
        // The role root has all rights, even if it was never created.
        Ok(match user.roles.only() {
            Some(ROOT) => *Rights::ALL,
            Some(role) => self.rights_of_role(role),
            None if user.roles.contains(ROOT) => *Rights::ALL,
            None => Rights(Source::Roles(UserRoles { auth: self, names: &user.roles })),
        })
    }

    fn rights_of_role(&self, name: &str) -> Rights<'_> {
        Rights(Source::Role(self.roles.get(name).unwrap_or(Role::EMPTY)))
    }
}

impl<'a> Rights<'a> {
    /// All rights. Every client has them while auth is disabled.
    pub const ALL: &'static Rights<'static> = &Rights(Source::Everything);

    /// Whether everything is permitted.
    #[inline]
    pub fn is_root(&self) -> bool {
        matches!(self.0, Source::Everything)
    }

    /// Whether all of a range may be read. For an empty range, whether its start may be read.
    #[inline]
    pub fn may_read(&self, range: &KeyRange) -> bool {
        self.is_root() || self.permits_range(Action::Read, range)
    }

    /// Whether a key may be read.
    #[inline]
    pub fn may_read_key(&self, key: &[u8]) -> bool {
        self.is_root() || self.permitted_from(Action::Read, Cut::After(key), key).is_some()
    }

    /// The first key from `key` on that may be read, whether it exists or not.
    pub fn next_readable(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        if self.may_read_key(key) {
            return Some(key);
        }
        match self.0 {
            Source::Everything => Some(key),
            Source::Role(role) => role.next_readable_start(key),
            Source::Roles(roles) => roles.next_readable_start(key),
        }
    }

    /// Whether all of a range may be written. For an empty range, whether its start may be written.
    #[inline]
    pub fn may_write(&self, range: &KeyRange) -> bool {
        self.is_root() || self.permits_range(Action::Write, range)
    }

    /// Whether the keys of a lease may be read.
    pub fn may_read_lease(&self, lease: &Lease) -> bool {
        self.is_root() || self.permits_lease(Action::Read, lease)
    }

    /// Whether the keys of a lease may be written, as revoking or renewing it requires.
    pub fn may_write_lease(&self, lease: &Lease) -> bool {
        self.is_root() || self.permits_lease(Action::Write, lease)
    }

    /// The same rights without a borrow. Takes constant time.
    pub fn into_owned(self) -> OwnedRights {
        OwnedRights(match self.0 {
            Source::Everything => Source::Everything,
            Source::Role(role) => Source::Role(role.clone()),
            Source::Roles(UserRoles { auth, names }) => {
                Source::Roles((Box::new(auth.clone()), names.clone()))
            }
        })
    }

    fn permits_range(&self, action: Action, range: &KeyRange) -> bool {
        let floor = &range.start[..];
        let mut cut = match &range.end {
            KeyEnd::Before(end) if !range.is_empty() => Cut::At(End::Before(end)),
            KeyEnd::Before(_) | KeyEnd::Point => Cut::After(floor),
            KeyEnd::Open => Cut::At(End::Open),
        };
        while let Some(start) = self.permitted_from(action, cut, floor) {
            if start <= floor {
                return true;
            }
            cut = Cut::At(End::Before(start));
        }
        false
    }

    /// Takes one search for each permitted interval that has keys of the lease, not for each key.
    fn permits_lease(&self, action: Action, lease: &Lease) -> bool {
        let Some(first) = lease.keys.first() else {
            return true;
        };
        let mut unchecked = lease.keys.last();
        while let Some(key) = unchecked {
            let Some(start) = self.permitted_from(action, Cut::After(key), first) else {
                return false;
            };
            let rest = (Bound::Unbounded, Bound::Excluded(start));
            unchecked = lease.keys.range::<[u8], _>(rest).next_back();
        }
        true
    }

    /// [`Role::permitted_from`] of any role that permits `action` just before `cut`.
    fn permitted_from(&self, action: Action, cut: Cut<'_>, floor: &[u8]) -> Option<&'a [u8]> {
        match self.0 {
            Source::Everything => Some(&[]),
            Source::Role(role) => role.permitted_from(action, cut, floor),
            Source::Roles(roles) => roles.permitted_from(action, cut, floor),
        }
    }
}

impl OwnedRights {
    /// The rights, for a check.
    pub fn get(&self) -> Rights<'_> {
        Rights(match &self.0 {
            Source::Everything => Source::Everything,
            Source::Role(role) => Source::Role(role),
            Source::Roles((auth, names)) => Source::Roles(UserRoles { auth, names }),
        })
    }
}

impl<'a> UserRoles<'a> {
    fn permitted_from(self, action: Action, cut: Cut<'_>, floor: &[u8]) -> Option<&'a [u8]> {
        if self.names.len() > MAX_UNINDEXED_ROLES {
            match self.search_index(action, cut) {
                ControlFlow::Continue(()) => return None,
                ControlFlow::Break(Some(role)) => return role.permitted_from(action, cut, floor),
                ControlFlow::Break(None) => {}
            }
        }
        self.find_map(self.names.names.root(), &|role| role.permitted_from(action, cut, floor))
    }

    /// Breaks with a role that permits `action` just before `cut`, or with `None` if it gives up.
    fn search_index(self, action: Action, cut: Cut<'_>) -> ControlFlow<Option<&'a Role>> {
        let mut budget = self.names.len();
        self.auth.permissions.try_for_each_at(cut, |candidate| {
            if candidate.permission.permits(action) && self.names.contains(&candidate.role) {
                return ControlFlow::Break(self.auth.roles.get(&candidate.role));
            }
            budget -= 1;
            if budget == 0 { ControlFlow::Break(None) } else { ControlFlow::Continue(()) }
        })
    }

    /// Asks the roles of a subtree of names. Unlike an iterator, this allocates nothing.
    fn find_map<T>(
        self,
        names: Option<&Node<Arc<str>>>,
        ask: &impl Fn(&'a Role) -> Option<T>,
    ) -> Option<T> {
        let node = names?;
        let found = self.auth.roles.get(&node.item).and_then(ask);
        found
            .or_else(|| self.find_map(node.left(), ask))
            .or_else(|| self.find_map(node.right(), ask))
    }

    fn next_readable_start(self, key: &[u8]) -> Option<&'a [u8]> {
        let later = self.auth.permissions.iter_from(|other| other.permission.start() > key);
        for candidate in later.take(self.names.len()) {
            if candidate.permission.permits(Action::Read) && self.names.contains(&candidate.role) {
                return Some(candidate.permission.start());
            }
        }
        let roles = self.names.iter().filter_map(|name| self.auth.roles.get(name));
        roles.filter_map(|role| role.next_readable_start(key)).min()
    }
}
