//! Encoding of changes and rows: docs/formats/command.md and state.md.

use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;

use super::tree::{self, Patterns};
use super::{Access, Auth, Change, HashedLogin, Login, Requester, Role, User};
use crate::codec::row::{AUTH, ROLE, USER};
use crate::codec::{DecodeError, Encoding, Read, Wire, Write};
use crate::{KeyRange, wire};

/// The user's name and auth revision. If there is no user, the name is empty and the revision is 0
/// for [`Self::Anonymous`], 1 for [`Self::Guest`], and the maximum for [`Self::Member`]. 2 is
/// retired (020).
impl Wire for Requester {
    fn encode(&self, out: &mut Vec<u8>) {
        let (name, revision) = match self {
            Self::Anonymous => ("", 0),
            Self::Member => ("", u64::MAX),
            Self::Guest => ("", 1),
            Self::User { name, revision } => (&**name, *revision),
        };
        out.bytes(name.as_bytes());
        out.u64(revision);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let name = read.bytes()?;
        let revision = read.u64()?;
        // A user's name is never empty, so the other requesters can use the revision as their tag.
        Ok(match (&name[..], revision) {
            ([], 0) => Self::Anonymous,
            ([], u64::MAX) => Self::Member,
            ([], 1) => Self::Guest,
            ([], _) => return Err(DecodeError::Bad("requester")),
            (name, revision) => Self::User {
                name: core::str::from_utf8(name).map_err(|_| DecodeError::Bad("text"))?.into(),
                revision,
            },
        })
    }
}

wire! {
    enum Change {
        1 => Enable,
        2 => Disable,
        3 => Login(login),
        4 => AddUser { name, password },
        5 => DeleteUser { name },
        6 => SetPassword { name, password },
        7 => GrantRole { user, role },
        8 => RevokeRole { user, role },
        9 => AddRole { name },
        10 => DeleteRole { name },
        11 => GrantPermission { role, range as Copied, access },
        12 => RevokePermission { role, range as Copied },
        13 => HashedLogin(login),
        14 => Logout { token_hash },
    } else Tree
}

// These share their tags with the changes of v3 above.
wire! {
    enum tree::Write {
        21 => Enable,
        22 => Disable,
        23 => PutUser { name, password, roles, grant, revoke },
        24 => DeleteUser { name },
        25 => CreateRole { name, permissions },
        26 => UpdateRole { name, grant, revoke },
        27 => DeleteRole { name },
    } else "change of users"
}

wire! { struct Login { user, token, revision } }
wire! { struct HashedLogin { user, token_hash, revision } }
wire! { struct Patterns { read, write } }

impl Wire for Access {
    fn encode(&self, out: &mut Vec<u8>) {
        assert!(self.read || self.write, "a permission permits something");
        out.u8(u8::from(self.read) | u8::from(self.write) << 1);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        match read.u8()? {
            bits @ 1..=3 => Ok(Self { read: bits & 1 != 0, write: bits & 2 != 0 }),
            _ => Err(DecodeError::Bad("access")),
        }
    }
}

/// All rows, for a command.
impl Wire for Auth {
    fn encode(&self, out: &mut Vec<u8>) {
        let mut rows = Vec::new();
        self.rows(&mut |row| rows.push(row.to_vec()));
        out.count(rows.len());
        out.extend(rows.concat());
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let mut auth = Self::default();
        for _ in 0..read.count()? {
            match read.u8()? {
                kind @ (AUTH | ROLE | USER) => auth.take_row(kind, read)?,
                _ => return Err(DecodeError::Bad("row")),
            }
        }
        Ok(auth)
    }
}

impl Auth {
    /// Emits one row for the general fields, then one for each role and each user. The default
    /// value has no rows.
    pub(crate) fn rows(&self, out: &mut dyn FnMut(&[u8])) {
        if *self == Self::default() {
            return;
        }
        out(&self.head_row(self.has_guests));
        // Roles come before users, whose rights are computed from them when they are loaded.
        for (name, role) in &self.roles {
            out(&role_row(name, role));
        }
        for (name, user) in &self.users {
            out(&user_row(name, user));
        }
    }

    pub(super) fn head_row(&self, has_guests: bool) -> Vec<u8> {
        let mut row = Vec::from([AUTH]);
        // 0: disabled, 1: enabled, 2: enabled through v2.
        row.u8(u8::from(self.enabled) + u8::from(has_guests));
        row.u64(self.revision);
        row.u64(self.since);
        row.bool(self.seen_by_tree);
        row
    }

    /// Reads one of its rows, in their order.
    pub(crate) fn take_row(&mut self, kind: u8, read: &mut Read) -> Result<(), DecodeError> {
        if kind == AUTH {
            (self.enabled, self.has_guests) = match read.u8()? {
                0 => (false, false),
                1 => (true, false),
                2 => (true, true),
                _ => return Err(DecodeError::Bad("state of auth")),
            };
            self.revision = read.u64()?;
            // Later changes increase the revision, which must not overflow.
            if self.revision > crate::Revision::MAX_LOADED.get() {
                return Err(DecodeError::Bad("auth revision"));
            }
            self.since = read.u64()?;
            self.seen_by_tree = read.bool()?;
            return Ok(());
        }
        let name = read.string()?;
        if kind == ROLE {
            let mut role = Role::new();
            for _ in 0..read.count()? {
                role.insert(Copied::decode(read)?, Access::decode(read)?);
            }
            // This also rebuilds the digest, the size and the rights, none of which is stored.
            self.set_role(&name, Some(role));
        } else {
            let password = Option::decode(read)?;
            let since = read.u64()?;
            let user = User::new(password, Vec::<String>::decode(read)?);
            self.set_user(&name, Some(User { since, ..user }));
        }
        Ok(())
    }
}

pub(super) fn role_row(name: &str, role: &Role) -> Vec<u8> {
    let mut row = Vec::from([ROLE]);
    row.bytes(name.as_bytes());
    row.count(role.len());
    for (range, access) in role {
        range.encode(&mut row);
        access.encode(&mut row);
    }
    row
}

pub(super) fn user_row(name: &str, user: &User) -> Vec<u8> {
    let mut row = Vec::from([USER]);
    row.bytes(name.as_bytes());
    user.password.encode(&mut row);
    row.u64(user.since);
    user.roles.encode(&mut row);
    row
}

/// Copies a range, so that it does not keep the whole entry in memory.
struct Copied;

impl Encoding<KeyRange> for Copied {
    fn decode(read: &mut Read) -> Result<KeyRange, DecodeError> {
        let mut owned_bytes = || read.bytes().map(|bytes| Bytes::copy_from_slice(&bytes));
        Ok(KeyRange::from_parts(owned_bytes()?, owned_bytes()?))
    }
}
