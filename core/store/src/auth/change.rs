//! Changes of users and roles by v3.

use alloc::string::String;

use super::{Access, Auth, HashedLogin, Login, ROOT, Reply, Role, User, tree};
use crate::KeyRange;
use crate::format::GUEST_FORMAT;
use crate::refusal::AuthRefusal as Refusal;

/// A change of users and roles, or a login. Passwords are bcrypt hashes.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Change {
    /// Require clients to authenticate. From [`GUEST_FORMAT`] on, that includes v2's guests.
    Enable,
    /// Stop requiring it, and end all logins.
    Disable,
    /// Log in a user whose password was checked.
    Login(Login),
    /// The same, without revealing the token to the readers of the log.
    HashedLogin(HashedLogin),
    /// Ends the login of a token. The store has no tokens, so it only passes the hash on.
    Logout {
        /// As [`HashedLogin::token_hash`].
        token_hash: u128,
    },
    /// Creates a user.
    AddUser {
        /// Not empty, and not taken.
        name: String,
        /// `None` if the user can never have one.
        password: Option<String>,
    },
    /// Removes a user.
    DeleteUser {
        /// The user.
        name: String,
    },
    /// Sets a user's password, if the user can have one.
    SetPassword {
        /// The user.
        name: String,
        /// Its hash.
        password: String,
    },
    /// Gives a role to a user.
    GrantRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Takes a role from a user.
    RevokeRole {
        /// The user.
        user: String,
        /// The role.
        role: String,
    },
    /// Creates a role without permissions.
    AddRole {
        /// Not empty, and not taken.
        name: String,
    },
    /// Removes a role, also from its users.
    DeleteRole {
        /// The role.
        name: String,
    },
    /// Gives a permission to a role, and replaces any for the same range.
    GrantPermission {
        /// The role.
        role: String,
        /// The keys.
        range: KeyRange,
        /// The permitted access.
        access: Access,
    },
    /// Removes the permission for exactly this range from a role.
    RevokePermission {
        /// The role.
        role: String,
        /// The keys.
        range: KeyRange,
    },
    /// A change through v2.
    Tree(tree::Write),
}

impl Change {
    /// Whether it is a login or a logout, which change no users or roles.
    pub fn is_login_or_logout(&self) -> bool {
        matches!(self, Self::Login(_) | Self::HashedLogin(_) | Self::Logout { .. })
    }
}

impl Auth {
    /// Applies a change. Returns how many revisions of the store it uses: 0 for v3. A login changes
    /// nothing.
    pub(crate) fn change(&mut self, change: Change, format: u8) -> Result<(Reply, u64), Refusal> {
        let before = self.rows_digest();
        let changed = match change {
            // These two manage the auth revision themselves.
            Change::Tree(write) => return self.write_by_tree(write),
            Change::Login(login) => {
                self.check_login(&login.user, login.revision)?;
                return Ok((Reply::Login(login), 0));
            }
            Change::HashedLogin(login) => {
                self.check_login(&login.user, login.revision)?;
                return Ok((Reply::HashedLogin(login), 0));
            }
            Change::Logout { token_hash } => return Ok((Reply::Logout { token_hash }, 0)),
            Change::Enable => self.enable(format)?,
            Change::Disable => self.disable(),
            Change::AddUser { name, password } => self.add_user(name, password)?,
            Change::DeleteUser { name } => self.delete_user(&name)?,
            Change::SetPassword { name, password } => {
                let mut user = self.user(&name)?;
                // A user that was created without a password stays without one.
                user.password = user.password.map(|_| password.into());
                self.set_password(&name, user)
            }
            Change::GrantRole { user, role } => self.grant_role(&user, role)?,
            Change::RevokeRole { user, role } => self.revoke_role(user, role)?,
            Change::AddRole { name } => self.add_role(name)?,
            Change::DeleteRole { name } => self.delete_role(&name)?,
            Change::GrantPermission { role: name, range, access } => {
                if range.start.is_empty() || range.is_empty() {
                    return Err(Refusal::Invalid);
                }
                let mut role = self.role(&name)?;
                // This replaces the access to the same range: granting read after write leaves only
                // read.
                role.insert(&range, access);
                self.set_role(&name, Some(role))
            }
            Change::RevokePermission { role: name, range } => {
                let mut role = self.role(&name)?;
                role.remove(&range).ok_or(Refusal::PermissionNotGranted)?;
                self.set_role(&name, Some(role))
            }
        };
        assert!(changed || self.rows_digest() == before, "USER-1: same revision");
        self.revision += u64::from(changed);
        Ok((Reply::Done, 0))
    }

    fn check_login(&self, user: &str, revision: u64) -> Result<(), Refusal> {
        if !self.enabled {
            return Err(Refusal::NotEnabled);
        }
        // The password was checked before the login was proposed, and may have changed since.
        if !self.is_logged_in(user, revision) {
            return Err(Refusal::LoginFailed);
        }
        Ok(())
    }

    /// No logins exist yet, so the auth revision changes only if guests lose their access.
    fn enable(&mut self, format: u8) -> Result<bool, Refusal> {
        let root = self.users.get(ROOT).ok_or(Refusal::RootMissing);
        // Without root, nobody could change users or disable auth again.
        if !self.enabled && !root?.roles.contains(ROOT) {
            return Err(Refusal::RootNotRoot);
        }
        self.enabled = true;
        Ok(format >= GUEST_FORMAT && core::mem::take(&mut self.has_guests))
    }

    pub(super) fn disable(&mut self) -> bool {
        if self.enabled {
            // The caller increases the revision to this one, so all existing logins are older.
            self.since = self.revision + 1;
        }
        self.has_guests = false;
        core::mem::replace(&mut self.enabled, false)
    }

    fn add_user(&mut self, name: String, password: Option<String>) -> Result<bool, Refusal> {
        if name.is_empty() {
            return Err(Refusal::NoUser);
        }
        if self.users.contains_key(&name) {
            return Err(Refusal::UserExists(name));
        }
        Ok(self.set_password(&name, User::new(password, [])))
    }

    fn delete_user(&mut self, name: &str) -> Result<bool, Refusal> {
        // While auth is enabled, root must keep its access. The same holds for its role below.
        if self.enabled && name == ROOT {
            return Err(Refusal::Invalid);
        }
        self.user(name)?;
        Ok(self.set_user(name, None))
    }

    fn grant_role(&mut self, name: &str, role: String) -> Result<bool, Refusal> {
        let mut user = self.user(name)?;
        // The role root exists even if it was never created.
        if role != ROOT && !self.roles.contains_key(&role) {
            return Err(Refusal::RoleNotFound(role));
        }
        // Granting a role twice is no error, and changes nothing.
        Ok(user.roles.insert(&role) && self.set_user(name, Some(user)))
    }

    fn revoke_role(&mut self, name: String, role: String) -> Result<bool, Refusal> {
        if self.enabled && name == ROOT && role == ROOT {
            return Err(Refusal::Invalid);
        }
        let mut user = self.user(&name)?;
        if !user.roles.remove(&role) {
            return Err(Refusal::RoleNotGranted { user: name, role });
        }
        Ok(self.set_user(&name, Some(user)))
    }

    fn add_role(&mut self, name: String) -> Result<bool, Refusal> {
        if name.is_empty() {
            return Err(Refusal::NoRole);
        }
        if self.roles.contains_key(&name) {
            return Err(Refusal::RoleExists(name));
        }
        // v2 keeps the names of deleted roles in their users, and v3 does not show them. These
        // users must not get the new role.
        if name != ROOT {
            self.strip_role(&name);
        }
        Ok(self.set_role(&name, Some(Role::new())))
    }

    fn delete_role(&mut self, name: &str) -> Result<bool, Refusal> {
        if self.enabled && name == ROOT {
            return Err(Refusal::Invalid);
        }
        self.role(name)?;
        // Unlike v2, v3 also takes the role from its users.
        self.strip_role(name);
        Ok(self.set_role(name, None))
    }

    /// Sets a user with a new password.
    pub(super) fn set_password(&mut self, name: &str, user: User) -> bool {
        // The auth revision that this change will have: logins with the old password are older.
        let since = self.revision + 1;
        self.set_user(name, Some(User { since, ..user }))
    }

    fn user(&self, name: &str) -> Result<User, Refusal> {
        let user = self.users.get(name).cloned();
        user.ok_or_else(|| Refusal::UserNotFound(name.into()))
    }

    fn role(&self, name: &str) -> Result<Role, Refusal> {
        let role = self.roles.get(name).cloned();
        role.ok_or_else(|| Refusal::RoleNotFound(name.into()))
    }
}
