//! Users, roles and permissions, shared by both APIs.
//!
//! Contains users and roles ([`Auth`]), their changes ([`Change`], for v2 [`tree`]), and the
//! permission checks of commands and reads ([`Rights`], [`crate::Store::permit`]). Passwords are
//! hashed or checked before a change or login is proposed.
//!
//! USER-1: every change of users, roles or permissions increases the auth revision. A login is
//! valid until the user's password changes, the user is deleted, or auth is disabled. Its
//! permissions are those of the user's current roles.
//! USER-2: the rights of a user are always the union of the permissions of all their roles.
//! USER-3: a client without a user name has the role guest only in v2, and only if v2 has enabled
//! auth, and v3 has not enabled it since.
//!
//! Source: docs/spec/v3-api.md §2.10, one-store.md M12.

mod change;
mod difference;
mod reply;
mod rights;
mod size;
pub mod tree;
mod update;
mod wire;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::{KeyRange, KeySet};

pub use crate::refusal::AuthRefusal as Refusal;
pub use change::Change;
pub use reply::{HashedLogin, Login, Reply};
pub use size::size_bytes;

/// The name of the user and of the role with all permissions.
pub const ROOT: &str = "root";
/// The role of v2 clients without a user name.
pub const GUEST: &str = "guest";

/// Who sent a request.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum Requester {
    /// A client without a user name. Allowed while auth is disabled.
    #[default]
    Anonymous,
    /// A member itself: it may do everything.
    Member,
    /// A v2 client without a user name; see [`Auth::v2_anonymous`].
    Guest,
    /// A user.
    User {
        /// The user's name. Not empty.
        name: Arc<str>,
        /// The auth revision of the login.
        revision: u64,
    },
}

/// Users and roles.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Auth {
    enabled: bool,
    /// Whether auth is enabled, and v2 enabled it.
    has_guests: bool,
    /// Starts at 1; see USER-1.
    revision: u64,
    /// Logins at earlier auth revisions are invalid. Set when auth is disabled.
    since: u64,
    /// Whether v2 has changed users or roles before.
    seen_by_tree: bool,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    /// The rights of the role guest.
    guest: Rights,
    /// The same without the permission that v2 generates.
    guest_grants: Rights,
    /// Length of the rows of users and roles, which counts against the quota.
    bytes: u64,
    /// Sum of the digests of these rows.
    digest: u64,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: false,
            has_guests: false,
            revision: 1,
            since: 0,
            seen_by_tree: false,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            guest: Rights::default(),
            guest_grants: Rights::default(),
            digest: 0,
            bytes: 0,
        }
    }
}

/// A user.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct User {
    /// The bcrypt hash of the password; `None` if the user can never have one.
    pub password: Option<String>,
    /// The user's roles. v2 may have deleted or never created some of them.
    pub roles: BTreeSet<String>,
    /// The auth revision at which the password was set. Earlier logins are invalid.
    since: u64,
    rights: Rights,
}

/// The permissions of a role, by range.
pub type Role = BTreeMap<KeyRange, Access>;

/// The permitted access to a range. At least one field is true.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Access {
    /// Read keys and values.
    pub read: bool,
    /// Put and delete.
    pub write: bool,
}

/// The rights of a user.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Rights {
    everything: bool,
    read: KeySet,
    write: KeySet,
}

impl Auth {
    /// Users and roles from another store. Names and hashes are not checked; logins of earlier auth
    /// revisions are invalid.
    pub fn imported(
        enabled: bool,
        revision: u64,
        roles: impl IntoIterator<Item = (String, Role)>,
        users: impl IntoIterator<Item = (String, User)>,
    ) -> Self {
        // The revision is increased later, and a loaded state must not exceed the limit.
        let revision = revision.min(crate::Revision::MAX_ASSIGNED.get());
        let mut auth =
            Self { enabled, revision: revision.max(1), since: revision, ..Self::default() };
        // Roles first: a user's rights are computed from them.
        for (name, role) in roles {
            auth.set_role(&name, Some(role));
        }
        for (name, user) in users {
            auth.set_user(&name, Some(user));
        }
        auth
    }

    /// Marks imported users as enabled through v2, if they are enabled.
    #[must_use]
    pub fn with_guests(mut self) -> Self {
        self.has_guests = self.enabled;
        self
    }

    /// Takes the users and roles of another store, and ends all logins.
    pub(crate) fn replace(&mut self, other: Self) {
        // A new auth revision, so that no login of the replaced users stays valid.
        *self = Self::imported(other.enabled, self.revision + 1, other.roles, other.users);
    }

    /// Whether there are no users and no roles.
    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.roles.is_empty()
    }

    /// Whether clients must authenticate.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// Whether auth is enabled, and v2 enabled it. Otherwise `guest` is an ordinary role.
    pub fn has_guests(&self) -> bool {
        self.has_guests
    }

    /// The requester of a v2 request without credentials (USER-3).
    pub fn v2_anonymous(&self) -> Requester {
        if self.has_guests { Requester::Guest } else { Requester::Anonymous }
    }

    /// The rights of a guest to the keys of v3 (GUEST-1); `None` if `requester` is not treated as a
    /// guest.
    pub fn guest_grants(&self, requester: &Requester) -> Option<&Rights> {
        (self.enabled && *requester == Requester::Guest).then_some(&self.guest_grants)
    }

    /// The auth revision: 1 in a fresh store.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// A value that changes whenever a user's rights may have changed. The auth revision alone is
    /// not enough, because enabling auth does not increase it.
    pub fn rights_version(&self) -> (bool, u64) {
        (self.enabled, self.revision)
    }

    /// The users, by name.
    pub fn users(&self) -> &BTreeMap<String, User> {
        &self.users
    }

    /// The roles, by name. The role root need not be among them.
    pub fn roles(&self) -> &BTreeMap<String, Role> {
        &self.roles
    }

    /// The user's roles that exist; the role root always does.
    pub fn present_roles<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a String> {
        let is_there = |role: &&String| *role == ROOT || self.roles.contains_key(*role);
        user.roles.iter().filter(is_there)
    }

    /// Whether a login of this auth revision is still valid.
    pub fn is_logged_in(&self, name: &str, revision: u64) -> bool {
        let user = self.users.get(name);
        // Disabling auth ends all logins, and a new password those of one user (USER-1).
        revision >= self.since && user.is_some_and(|user| revision >= user.since)
    }

    /// The contribution to [`crate::Store::digest`].
    pub(crate) fn digest(&self) -> u64 {
        self.digest_with_guests(self.has_guests)
    }

    pub(crate) fn digest_with_guests(&self, has_guests: bool) -> u64 {
        let head = (*self != Self::default()).then(|| digest_of(&self.head_row(has_guests)));
        self.digest.wrapping_add(head.unwrap_or(0))
    }

    /// Bytes that count against the quota.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    fn add_row(&mut self, row: &[u8]) {
        // A sum does not depend on the order of changes, and a row can be subtracted again.
        self.digest = self.digest.wrapping_add(digest_of(row));
        self.bytes += row.len() as u64;
    }

    /// Subtracts the row of a user or role that was removed.
    fn remove_row(&mut self, row: &[u8]) {
        assert!(self.bytes >= row.len() as u64, "the row was counted");
        self.digest = self.digest.wrapping_sub(digest_of(row));
        self.bytes -= row.len() as u64;
        let is_empty = self.is_empty();
        assert_eq!(self.bytes == 0, is_empty, "bytes are those of all rows");
        assert!(self.digest == 0 || !is_empty, "the digest is of all rows");
    }

    /// Removes a role from all users.
    fn strip_role(&mut self, role: &str) {
        // Collect first: `set_user` changes the map.
        let users = self.users.iter();
        let users = users.filter(|(_, user)| user.roles.contains(role));
        let users: Vec<_> = users.map(|(name, user)| (name.clone(), user.clone())).collect();
        for (name, mut user) in users {
            user.roles.remove(role);
            self.set_user(&name, Some(user));
        }
    }
}

impl User {
    /// A user with this password hash; without one, the user can never log in with a password.
    pub fn new(password: Option<String>, roles: impl IntoIterator<Item = String>) -> Self {
        Self { password, roles: roles.into_iter().collect(), ..Self::default() }
    }

    /// The auth revision at which the password was set; 0 for an imported user.
    pub fn password_revision(&self) -> u64 {
        self.since
    }
}

fn digest_of(row: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(row)
}
