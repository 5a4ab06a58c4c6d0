//! Rights of users to ranges of keys.

use super::{Access, Auth, ROOT, Refusal, Requester, Rights, Role};
use crate::{KeyRange, KeySet};

impl Auth {
    /// The current rights of `requester`.
    ///
    /// # Errors
    /// [`Refusal::NoUser`] without a name, [`Refusal::Denied`] if the user does not exist,
    /// [`Refusal::Old`] if the user must log in again.
    pub fn rights(&self, requester: &Requester) -> Result<&Rights, Refusal> {
        // Before the requester is looked at: without auth, even an unknown user may do everything.
        if !self.enabled {
            return Ok(Rights::ALL);
        }
        match requester {
            Requester::Member => Ok(Rights::ALL),
            Requester::Anonymous => Err(Refusal::NoUser),
            Requester::Guest => Ok(&self.guest),
            Requester::User { name, revision } => {
                // The rights are the user's present ones, not those at the time of the login
                // (USER-1).
                let user = self.users.get(&**name).ok_or(Refusal::Denied)?;
                if !self.is_logged_in(name, *revision) {
                    return Err(Refusal::Old);
                }
                Ok(&user.rights)
            }
        }
    }
}

impl Rights {
    /// All rights. Every client has them while auth is disabled.
    pub const ALL: &'static Self =
        &Self { everything: true, read: KeySet::EMPTY, write: KeySet::EMPTY };

    /// The union of the permissions of some `roles`.
    pub(super) fn of<'a>(
        roles: &alloc::collections::BTreeMap<alloc::string::String, Role>,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let mut rights = Self::default();
        for name in names {
            // The role root has all rights, even if it was never created.
            rights.everything |= name == ROOT;
            rights.add(roles.get(name).into_iter().flatten());
        }
        rights
    }

    pub(super) fn add<'a>(
        &mut self,
        permissions: impl Iterator<Item = (&'a KeyRange, &'a Access)>,
    ) {
        for (range, access) in permissions {
            if access.read {
                self.read.add(range);
            }
            if access.write {
                self.write.add(range);
            }
        }
    }

    /// Whether everything is permitted.
    pub fn is_root(&self) -> bool {
        self.everything
    }

    /// Whether all of a range may be read.
    pub fn may_read(&self, range: &KeyRange) -> bool {
        self.everything || self.read.covers(range)
    }

    /// Whether a key may be read.
    pub fn may_read_key(&self, key: &[u8]) -> bool {
        self.everything || self.read.contains(key)
    }

    /// The first key from `key` on that may be read, whether it exists or not.
    pub fn next_readable<'a>(&'a self, key: &'a [u8]) -> Option<&'a [u8]> {
        if self.may_read_key(key) { Some(key) } else { self.read.next_start(key) }
    }

    /// Whether all of a range may be written.
    pub fn may_write(&self, range: &KeyRange) -> bool {
        self.everything || self.write.covers(range)
    }

    /// Whether the keys of a lease may be read.
    pub fn may_read_lease(&self, lease: &crate::Lease) -> bool {
        self.everything || self.read.contains_all(&lease.keys)
    }

    /// Whether the keys of a lease may be written, as revoking or renewing it requires.
    pub fn may_write_lease(&self, lease: &crate::Lease) -> bool {
        self.everything || self.write.contains_all(&lease.keys)
    }
}
