//! The results of changes to users and roles.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Role;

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
        roles: Vec<String>,
    },
    /// For v2: an updated role.
    Role(Role),
}
