//! The results of changes to users and roles.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::{Role, RoleNames};

/// A login, replicated to every member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Login {
    /// The user.
    pub user: Arc<str>,
    /// The token for the user's requests.
    pub token: Arc<str>,
    /// The auth revision at which the password was checked.
    pub revision: u64,
}

/// A [`Login`] without its token.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct HashedLogin {
    /// The user.
    pub user: Arc<str>,
    /// The first half of the token's SHA-256, little-endian.
    pub token_hash: u128,
    /// The auth revision at which the password was checked.
    pub revision: u64,
}

/// The reply to a change.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Reply {
    /// The change has no result.
    Done,
    /// To a login.
    Login(Login),
    /// To a login with a hash.
    HashedLogin(HashedLogin),
    /// To a logout.
    Logout {
        /// As [`HashedLogin::token_hash`].
        token_hash: u128,
    },
    /// For v2: a created or updated user.
    User {
        /// Whether the user is new.
        created: bool,
        /// The user's roles.
        roles: RoleList,
    },
    /// For v2: an updated role.
    Role(Role),
}

/// The roles of a user in a [`Reply`].
#[derive(Clone, Eq, PartialEq)]
pub enum RoleList {
    /// Those of a new user, in the order of the request.
    Requested(Vec<String>),
    /// Those of an updated user. They may be many, so they are shared with the store (USER-4).
    Stored(RoleNames),
}

impl RoleList {
    /// The names.
    pub fn names(&self) -> Vec<&str> {
        match self {
            Self::Requested(roles) => roles.iter().map(String::as_str).collect(),
            Self::Stored(roles) => roles.iter().collect(),
        }
    }
}

impl fmt::Debug for RoleList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.names().fmt(f)
    }
}
