//! Refusals that concern users and roles.

use alloc::string::String;

/// Why a request is not permitted, or a change of users and roles is refused.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum AuthRefusal {
    /// The client did not authenticate, or the user name is empty.
    #[error("user name is empty")]
    NoUser,
    /// The login is no longer valid: log in again.
    #[error("revision of auth store is old")]
    Old,
    /// The user lacks the permission.
    #[error("permission denied")]
    Denied,
    /// Auth is disabled.
    #[error("authentication is not enabled")]
    NotEnabled,
    /// Unknown user or wrong password, or the password has changed meanwhile.
    #[error("authentication failed, invalid user ID or password")]
    LoginFailed,
    /// The role name is empty.
    #[error("role name is empty")]
    NoRole,
    /// Enabling auth requires a user root.
    #[error("root user does not exist")]
    RootMissing,
    /// Enabling auth requires that root has the role root.
    #[error("root user does not have root role")]
    RootNotRoot,
    /// The change would lock out root, or the range is empty.
    #[error("invalid auth management")]
    Invalid,
    /// The user already exists.
    #[error("user {0} already exists")]
    UserExists(String),
    /// The user does not exist.
    #[error("user {0} not found")]
    UserNotFound(String),
    /// The role already exists.
    #[error("role {0} already exists")]
    RoleExists(String),
    /// The role does not exist.
    #[error("role {0} not found")]
    RoleNotFound(String),
    /// The user does not have the role.
    #[error("role {role} is not granted to user {user}")]
    RoleNotGranted {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// The role has no permission for exactly this range.
    #[error("permission is not granted to the role")]
    PermissionNotGranted,
    /// A refusal that only v2 has.
    #[error(transparent)]
    Tree(#[from] AuthTreeRefusal),
}

/// Why v2 refuses a change of users and roles.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum AuthTreeRefusal {
    /// Auth is already enabled.
    #[error("already enabled")]
    Enabled,
    /// Auth is already disabled.
    #[error("already disabled")]
    Disabled,
    /// Enabling auth requires a user root.
    #[error("no root user")]
    RootMissing,
    /// Without root, auth could not be disabled again.
    #[error("root cannot be deleted while authentication is enabled")]
    RootNeeded,
    /// The role root cannot be changed.
    #[error("the root role cannot be changed")]
    RootRole,
    /// A new user needs a password.
    #[error("user {0} has no password")]
    NoPassword(String),
    /// The user already exists.
    #[error("user {0} exists")]
    UserExists(String),
    /// The user does not exist.
    #[error("user {0} does not exist")]
    UserNotFound(String),
    /// The request changes nothing.
    #[error("user not updated")]
    UserUnchanged,
    /// The role already exists.
    #[error("role {0} exists")]
    RoleExists(String),
    /// The role does not exist.
    #[error("role {0} does not exist")]
    RoleNotFound(String),
    /// The request changes nothing.
    #[error("role not updated")]
    RoleUnchanged,
    /// The user already has the role.
    #[error("user {user} has role {role}")]
    RoleGranted {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// The user does not have the role.
    #[error("user {user} does not have role {role}")]
    RoleNotGranted {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// The role already has the permission.
    #[error("permission for {pattern} is granted")]
    PermissionGranted {
        /// The pattern.
        pattern: String,
        /// For writing; otherwise for reading.
        write: bool,
    },
}
