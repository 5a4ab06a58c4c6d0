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
//! USER-4: a clone shares all users and roles, and a change copies only the paths to what it
//! changes. So checkpoints and snapshots take no copy of them.
//!
//! Source: docs/spec/v3-api.md §2.10, one-store.md M12.

mod change;
mod difference;
mod index;
mod permission;
mod reply;
mod restriction;
mod rights;
mod role;
mod set;
mod size;
mod table;
pub mod tree;
mod update;
mod user;
mod wire;

use alloc::string::String;
use alloc::sync::Arc;

use index::{Grant, RolePermission};
use set::Set;

pub use crate::refusal::AuthRefusal as Refusal;
pub use change::Change;
pub use permission::Access;
pub use reply::{HashedLogin, Login, Reply, RoleList};
pub use restriction::{Baseline, Restricted};
pub use rights::{OwnedRights, Rights};
pub use role::Role;
pub use size::{MAX_GRANTS, MAX_GROWTH_FACTOR};
pub use table::Table;
pub use user::{RoleNames, User};
pub(crate) use wire::RowCursor;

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

/// Users and roles. A clone takes constant time (USER-4).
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
    users: Table<User>,
    roles: Table<Role>,
    /// The roles of all users, by role.
    grants: Set<Grant>,
    /// The permissions of all roles, by range.
    permissions: Set<RolePermission>,
    /// The role guest without the permission that v2 generates.
    guest_grants: Role,
}

impl Default for Auth {
    fn default() -> Self {
        Self {
            enabled: false,
            has_guests: false,
            revision: 1,
            since: 0,
            seen_by_tree: false,
            users: Table::default(),
            roles: Table::default(),
            grants: Set::default(),
            permissions: Set::default(),
            guest_grants: Role::new(),
        }
    }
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
        let head = Self::imported(other.enabled, self.revision + 1, [], []);
        let Self { users, roles, grants, permissions, guest_grants, .. } = other;
        *self = Self { users, roles, grants, permissions, guest_grants, ..head };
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
    pub fn users(&self) -> &Table<User> {
        &self.users
    }

    /// The roles, by name. The role root need not be among them.
    pub fn roles(&self) -> &Table<Role> {
        &self.roles
    }

    /// The number of users that have a role.
    pub fn user_count_of(&self, role: &str) -> usize {
        self.grants.users_of(role).count()
    }

    /// The user's roles that exist; the role root always does.
    pub fn present_roles<'a>(&'a self, user: &'a User) -> impl Iterator<Item = &'a str> {
        user.roles.iter().filter(|role| *role == ROOT || self.roles.contains_key(role))
    }

    /// Whether any user has `role`.
    pub fn is_granted(&self, role: &str) -> bool {
        self.grants.users_of(role).next().is_some()
    }

    /// Whether a login of this auth revision is still valid.
    pub fn is_logged_in(&self, name: &str, revision: u64) -> bool {
        self.users.get(name).is_some_and(|user| self.is_login_valid(user, revision))
    }

    fn is_login_valid(&self, user: &User, revision: u64) -> bool {
        // Disabling auth ends all logins, and a new password those of one user (USER-1).
        revision >= self.since && revision >= user.since
    }

    /// The contribution to [`crate::Store::digest`].
    pub(crate) fn digest(&self) -> u64 {
        self.digest_with_guests(self.has_guests)
    }

    pub(crate) fn digest_with_guests(&self, has_guests: bool) -> u64 {
        if self.is_default() {
            return 0;
        }
        let head = xxhash_rust::xxh3::xxh3_64(&self.head_row(has_guests));
        self.rows_digest().wrapping_add(head)
    }

    /// The sum of the digests of the rows of users and roles.
    fn rows_digest(&self) -> u64 {
        self.users.digest.wrapping_add(self.roles.digest)
    }

    /// Whether it equals [`Self::default`]. Members ask after each log entry.
    fn is_default(&self) -> bool {
        let has_head = self.enabled || self.revision != 1 || self.since != 0 || self.seen_by_tree;
        !has_head && self.is_empty()
    }

    /// Bytes that count against the quota: the length of the rows of users and roles.
    pub fn bytes(&self) -> u64 {
        self.users.row_bytes + self.roles.row_bytes
    }
}
