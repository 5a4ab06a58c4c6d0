//! Users and roles in v2.
//!
//! Pattern `x*` means all keys with the prefix `x`, `x` the key itself, and `*` everything. Ranges
//! that no pattern can express also apply to v2 requests, but v2 does not show them.
//!
//! Source: docs/spec/v2-api.md §3.4, one-store.md M12.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use bytes::Bytes;

use super::permission::Action;
use super::{Access, Auth, GUEST, ROOT, Reply, Role, RoleList, User};
use crate::{KeyEnd, KeyRange};

pub use crate::refusal::AuthTreeRefusal as Refusal;

/// Revisions that the first write uses for the directories in which etcd stores users.
const DIRECTORIES: u64 = 4;

/// A change through v2. Each increases the revision of the store.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Write {
    /// Require clients to authenticate. Clients without a user name have the role guest.
    Enable,
    /// Stop requiring it.
    Disable,
    /// Creates or changes a user.
    PutUser {
        /// The user.
        name: String,
        /// The hash of a new password.
        password: Option<String>,
        /// Roles of a new user. Excludes `grant` and `revoke`.
        roles: Vec<String>,
        /// Roles to add to an existing user.
        grant: Vec<String>,
        /// Roles to remove from an existing user.
        revoke: Vec<String>,
    },
    /// Removes a user.
    DeleteUser {
        /// The user.
        name: String,
    },
    /// Creates a role.
    CreateRole {
        /// The role.
        name: String,
        /// Its permissions.
        permissions: Patterns,
    },
    /// Changes a role.
    UpdateRole {
        /// The role.
        name: String,
        /// Permissions to add.
        grant: Patterns,
        /// Permissions to remove.
        revoke: Patterns,
    },
    /// Removes a role, but not from its users.
    DeleteRole {
        /// The role.
        name: String,
    },
}

/// Permissions in v2's notation.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Patterns {
    /// Patterns of keys that may be read.
    pub read: Vec<String>,
    /// Patterns of keys that may be written.
    pub write: Vec<String>,
}

impl Auth {
    /// Applies a change. Returns how many revisions of the store it uses.
    pub(super) fn write_by_tree(&mut self, write: Write) -> Result<(Reply, u64), super::Refusal> {
        // etcd writes one v2 node for each changed object, and each write takes an index.
        let mut objects = 1;
        let reply = match write {
            Write::Enable => {
                objects += u64::from(self.enable_by_tree()?);
                Reply::Done
            }
            Write::Disable => {
                if !self.disable() {
                    return Err(Refusal::Disabled.into());
                }
                Reply::Done
            }
            Write::PutUser { name, password, roles, grant, revoke } => {
                // v2 has one request for creating and updating. The fields tell which one is meant.
                if !self.users.contains_key(&name) {
                    let is_update = !(grant.is_empty() && revoke.is_empty());
                    self.create_user(name, password, roles, is_update)?
                } else if roles.is_empty() {
                    self.update_user(name, password, grant, revoke)?
                } else {
                    // `roles` is only valid for a new user, so this is a failed creation.
                    let refusal = match password {
                        Some(_) => Refusal::UserExists(name),
                        None => Refusal::NoPassword(name),
                    };
                    return Err(refusal.into());
                }
            }
            Write::DeleteUser { name } => {
                if self.enabled && name == ROOT {
                    return Err(Refusal::RootNeeded.into());
                }
                if !self.users.contains_key(&name) {
                    return Err(Refusal::UserNotFound(name).into());
                }
                self.set_user(&name, None);
                Reply::Done
            }
            Write::CreateRole { name, .. }
            | Write::UpdateRole { name, .. }
            | Write::DeleteRole { name }
                if name == ROOT =>
            {
                return Err(Refusal::RootRole.into());
            }
            Write::CreateRole { name, permissions } => self.create_role(name, &permissions)?,
            Write::UpdateRole { name, grant, revoke } => self.update_role(name, &grant, &revoke)?,
            Write::DeleteRole { name } => {
                if !self.roles.contains_key(&name) {
                    return Err(Refusal::RoleNotFound(name).into());
                }
                self.set_role(&name, None);
                Reply::Done
            }
        };
        self.revision += 1;
        // Only once in the life of the store, so that indexes advance as they do in etcd.
        if !core::mem::replace(&mut self.seen_by_tree, true) {
            objects += DIRECTORIES;
        }
        Ok((reply, objects))
    }

    /// Returns whether it created the role guest.
    fn enable_by_tree(&mut self) -> Result<bool, Refusal> {
        if self.enabled {
            return Err(Refusal::Enabled);
        }
        let mut root = self.users.get(ROOT).cloned().ok_or(Refusal::RootMissing)?;
        // In v2, root always has this role.
        root.roles.insert(ROOT);
        self.set_user(ROOT, Some(root));
        let has_guest = self.roles.contains_key(GUEST);
        if !has_guest {
            // Clients without a user name keep their access until the operator restricts this role.
            let everything = Access { read: true, write: true };
            let guest = Role::from([(generated_guest_range(), everything)]);
            self.set_role(GUEST, Some(guest));
        }
        self.enabled = true;
        self.has_guests = true;
        Ok(!has_guest)
    }

    fn create_user(
        &mut self,
        name: String,
        password: Option<String>,
        mut roles: Vec<String>,
        is_update: bool,
    ) -> Result<Reply, Refusal> {
        if is_update {
            return Err(Refusal::UserNotFound(name));
        }
        if password.is_none() {
            return Err(Refusal::NoPassword(name));
        }
        // In v2, root always has this role.
        if name == ROOT && !roles.iter().any(|role| role == ROOT) {
            roles.push(ROOT.into());
        }
        self.set_password(&name, User::new(password, roles.clone()));
        Ok(Reply::User { created: true, roles: RoleList::Requested(roles) })
    }

    fn update_user(
        &mut self,
        name: String,
        password: Option<String>,
        grant: Vec<String>,
        revoke: Vec<String>,
    ) -> Result<Reply, Refusal> {
        // Change a copy, so that a refusal halfway leaves the user as it was (STORE-5).
        let mut user = self.users.get(&name).expect("the caller has found it").clone();
        if password.is_none() && grant.is_empty() && revoke.is_empty() {
            return Err(Refusal::UserUnchanged);
        }
        for role in grant {
            if !user.roles.insert(&role) {
                return Err(Refusal::RoleGranted { user: name, role });
            }
        }
        for role in revoke {
            if !user.roles.remove(&role) {
                return Err(Refusal::RoleNotGranted { user: name, role });
            }
        }
        // v2 cannot revoke this role from root, and disabling auth requires it.
        if name == ROOT {
            user.roles.insert(ROOT);
        }
        let roles = RoleList::Stored(user.roles.clone());
        // Only a new password ends the user's logins (USER-1).
        match password {
            Some(hash) => self.set_password(&name, User { password: Some(hash.into()), ..user }),
            None => self.set_user(&name, Some(user)),
        };
        Ok(Reply::User { created: false, roles })
    }

    fn create_role(&mut self, name: String, permissions: &Patterns) -> Result<Reply, Refusal> {
        if self.roles.contains_key(&name) {
            return Err(Refusal::RoleExists(name));
        }
        let mut role = Role::new();
        // Unlike in an update, a repeated pattern is not an error.
        for (range, action) in permissions.ranges() {
            set_access(&mut role, &range, action, true);
        }
        self.set_role(&name, Some(role));
        Ok(Reply::Done)
    }

    fn update_role(
        &mut self,
        name: String,
        grant: &Patterns,
        revoke: &Patterns,
    ) -> Result<Reply, Refusal> {
        let Some(old) = self.roles.get(&name) else {
            return Err(Refusal::RoleNotFound(name));
        };
        let mut role = old.clone();
        for (range, action) in grant.ranges() {
            if set_access(&mut role, &range, action, true) {
                let pattern = pattern_of(&range).unwrap_or_default();
                let write = matches!(action, Action::Write);
                return Err(Refusal::PermissionGranted { pattern, write });
            }
        }
        // Unlike a repeated grant, revoking a missing permission is no error.
        for (range, action) in revoke.ranges() {
            set_access(&mut role, &range, action, false);
        }
        if role == *old {
            return Err(Refusal::RoleUnchanged);
        }
        self.set_role(&name, Some(role.clone()));
        Ok(Reply::Role(role))
    }
}

/// Grants or revokes `action` for a range. Returns whether it was granted before.
fn set_access(role: &mut Role, range: &KeyRange, action: Action, is_granted: bool) -> bool {
    let mut access = role.get(range).unwrap_or_default();
    let was_granted = core::mem::replace(access.field_mut(action), is_granted);
    // A permission without any access could not be encoded.
    if access == Access::default() {
        role.remove(range);
    } else {
        role.insert(range, access);
    }
    was_granted
}

impl Patterns {
    /// The patterns of a role, in order, as v2 shows them.
    pub fn of(role: &Role) -> Self {
        let list = |may: fn(&Access) -> bool| {
            let ranges = role.iter().filter(|(_, access)| may(access));
            // Patterns sort differently from ranges, so they are sorted again.
            let patterns: BTreeSet<String> =
                ranges.filter_map(|(range, _)| pattern_of(&range)).collect();
            patterns.into_iter().collect()
        };
        Self { read: list(|access| access.read), write: list(|access| access.write) }
    }

    /// The role root, as v2 shows it.
    pub fn of_root() -> Self {
        let all = || Vec::from(["/*".to_string()]);
        Self { read: all(), write: all() }
    }

    /// The ranges of the patterns, each with the action of its list.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (KeyRange, Action)> {
        let read = self.read.iter().map(|pattern| (range_of(pattern), Action::Read));
        let write = self.write.iter().map(|pattern| (range_of(pattern), Action::Write));
        read.chain(write)
    }
}

/// The range of the permission that enabling authentication generates for the role guest.
pub(super) fn generated_guest_range() -> KeyRange {
    range_of("/*")
}

/// All keys below a path.
pub fn below(path: &[u8]) -> KeyRange {
    begins_with(&[path, b"/"].concat())
}

fn range_of(pattern: &str) -> KeyRange {
    match pattern.strip_suffix('*') {
        Some(prefix) => begins_with(prefix.as_bytes()),
        None => KeyRange::point(Bytes::copy_from_slice(pattern.as_bytes())),
    }
}

/// The keys with a prefix, whose last byte must be below 255.
fn begins_with(prefix: &[u8]) -> KeyRange {
    // The first key after all keys with the prefix: the prefix with its last byte increased.
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        assert!(*last < u8::MAX, "UTF-8 has no such byte");
        *last += 1;
    }
    KeyRange {
        start: Bytes::copy_from_slice(prefix),
        end: match end[..] {
            // The empty prefix, from the pattern `*`, has no end.
            [] => KeyEnd::Open,
            _ => KeyEnd::Before(end.into()),
        },
    }
}

/// The pattern of a range, if it has one.
fn pattern_of(range: &KeyRange) -> Option<String> {
    let start = core::str::from_utf8(&range.start).ok()?;
    match range.end {
        // A single key that ends with `*` would be read back as a prefix.
        KeyEnd::Point => (!start.ends_with('*')).then(|| start.into()),
        // v3's notation for everything.
        KeyEnd::Open if start == "\0" => Some("*".into()),
        KeyEnd::Before(_) | KeyEnd::Open => {
            (begins_with(&range.start) == *range).then(|| [start, "*"].concat())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Wire as _;
    use crate::format::{FIRST_FORMAT, FORMAT};

    #[test]
    fn patterns_round_trip_through_ranges() {
        for pattern in ["/a", "/a/*", "/a*", "*", "", "/\u{ff}*"] {
            assert_eq!(pattern_of(&range_of(pattern)).as_deref(), Some(pattern));
        }
        let from_wire = |start: &'static str, end: &'static str| {
            pattern_of(&KeyRange::from_parts(start.into(), end.into()))
        };
        assert_eq!(from_wire("\0", "\0").as_deref(), Some("*"));
        assert_eq!(from_wire("/a", "/b").as_deref(), Some("/a*"));
        for (start, end) in [("/a", "/c"), ("/a", "\0"), ("/a*", "")] {
            assert_eq!(from_wire(start, end), None);
        }
    }

    #[test]
    fn user_3_guests_exist_only_if_v2_enabled_auth() {
        use crate::auth::{Change, Requester};
        let root = User::new(Some("hash".into()), [ROOT.into()]);
        let imported = |is_enabled| {
            let roles = [(GUEST.into(), Role::new())];
            let users = [(ROOT.into(), root.clone())];
            Auth::imported(is_enabled, 1, roles, users)
        };
        assert_eq!(imported(true).v2_anonymous(), Requester::Anonymous);
        let mut auth = imported(false);
        for (change, format, expected) in [
            (Change::Enable, FORMAT, Requester::Anonymous),
            (Change::Tree(Write::Disable), FORMAT, Requester::Anonymous),
            (Change::Tree(Write::Enable), FORMAT, Requester::Guest),
            (Change::Enable, FIRST_FORMAT, Requester::Guest),
            (Change::Enable, FORMAT, Requester::Anonymous),
            (Change::Disable, FORMAT, Requester::Anonymous),
            (Change::Enable, FORMAT, Requester::Anonymous),
        ] {
            auth.change(change.clone(), format).unwrap();
            assert_eq!(auth.v2_anonymous(), expected, "{change:?}");
            let mut rows = Vec::new();
            auth.encode(&mut rows);
            let decoded = Auth::decode(&mut crate::codec::Read::new(rows.into()));
            assert_eq!(decoded.unwrap(), auth, "{change:?}");
        }
    }
}
