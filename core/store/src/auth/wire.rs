//! Encoding of changes and rows: docs/formats/command.md and state.md.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use super::tree::{self, Patterns};
use super::{Access, Auth, Change, Login, Requester, Role, User};
use crate::KeyRange;
use crate::codec::row::{AUTH, ROLE, USER};
use crate::codec::{DecodeError, Read, Write};
use crate::job::JobId;

impl Requester {
    /// Encodes the user's name and auth revision. If there is no user, the name is empty and the
    /// revision is 0 for [`Self::Anonymous`], 1 for [`Self::Guest`], and the maximum for
    /// [`Self::Member`]. For [`Self::Job`] it is 2, and the id follows.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (name, revision) = match self {
            Self::Anonymous => ("", 0),
            Self::Member => ("", u64::MAX),
            Self::Guest => ("", 1),
            Self::Job(_) => ("", 2),
            Self::User { name, revision } => (&**name, *revision),
        };
        out.bytes(name.as_bytes());
        out.u64(revision);
        if let Self::Job(job) = self {
            out.u64(job.0);
        }
    }

    pub(crate) fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let name = read.bytes()?;
        let revision = read.u64()?;
        // A user's name is never empty, so the other requesters can use the revision as their tag.
        Ok(match (&name[..], revision) {
            ([], 0) => Self::Anonymous,
            ([], u64::MAX) => Self::Member,
            ([], 1) => Self::Guest,
            ([], 2) => Self::Job(JobId(read.u64()?)),
            ([], _) => return Err(DecodeError::Bad("requester")),
            (name, revision) => Self::User {
                name: core::str::from_utf8(name).map_err(|_| DecodeError::Bad("text"))?.into(),
                revision,
            },
        })
    }
}

const ENABLE: u8 = 1;
const DISABLE: u8 = 2;
const LOGIN: u8 = 3;
const ADD_USER: u8 = 4;
const DELETE_USER: u8 = 5;
const SET_PASSWORD: u8 = 6;
const GRANT_ROLE: u8 = 7;
const REVOKE_ROLE: u8 = 8;
const ADD_ROLE: u8 = 9;
const DELETE_ROLE: u8 = 10;
const GRANT_PERMISSION: u8 = 11;
const REVOKE_PERMISSION: u8 = 12;
const TREE_ENABLE: u8 = 21;
const TREE_DISABLE: u8 = 22;
const TREE_PUT_USER: u8 = 23;
const TREE_DELETE_USER: u8 = 24;
const TREE_CREATE_ROLE: u8 = 25;
const TREE_UPDATE_ROLE: u8 = 26;
const TREE_DELETE_ROLE: u8 = 27;

impl Change {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Enable => out.u8(ENABLE),
            Self::Disable => out.u8(DISABLE),
            Self::Login(login) => {
                texts(out, LOGIN, [&login.user, &login.token]);
                out.u64(login.revision);
            }
            Self::AddUser { name, password } => {
                texts(out, ADD_USER, [name]);
                optional(out, password.as_deref());
            }
            Self::DeleteUser { name } => texts(out, DELETE_USER, [name]),
            Self::SetPassword { name, password } => texts(out, SET_PASSWORD, [name, password]),
            Self::GrantRole { user, role } => texts(out, GRANT_ROLE, [user, role]),
            Self::RevokeRole { user, role } => texts(out, REVOKE_ROLE, [user, role]),
            Self::AddRole { name } => texts(out, ADD_ROLE, [name]),
            Self::DeleteRole { name } => texts(out, DELETE_ROLE, [name]),
            Self::GrantPermission { role, range, access } => {
                texts(out, GRANT_PERMISSION, [role]);
                range.encode(out);
                access.encode(out);
            }
            Self::RevokePermission { role, range } => {
                texts(out, REVOKE_PERMISSION, [role]);
                range.encode(out);
            }
            Self::Tree(write) => write.encode(out),
        }
    }

    pub(crate) fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(match read.u8()? {
            ENABLE => Self::Enable,
            DISABLE => Self::Disable,
            LOGIN => Self::Login(Login {
                user: Arc::from(read.string()?),
                token: Arc::from(read.string()?),
                revision: read.u64()?,
            }),
            ADD_USER => Self::AddUser { name: read.string()?, password: read_optional(read)? },
            DELETE_USER => Self::DeleteUser { name: read.string()? },
            SET_PASSWORD => Self::SetPassword { name: read.string()?, password: read.string()? },
            GRANT_ROLE => Self::GrantRole { user: read.string()?, role: read.string()? },
            REVOKE_ROLE => Self::RevokeRole { user: read.string()?, role: read.string()? },
            ADD_ROLE => Self::AddRole { name: read.string()? },
            DELETE_ROLE => Self::DeleteRole { name: read.string()? },
            GRANT_PERMISSION => Self::GrantPermission {
                role: read.string()?,
                range: owned_range(read)?,
                access: Access::decode(read)?,
            },
            REVOKE_PERMISSION => {
                Self::RevokePermission { role: read.string()?, range: owned_range(read)? }
            }
            // The remaining tags are v2's. Its decoder refuses unknown ones.
            tag => Self::Tree(tree::Write::decode(tag, read)?),
        })
    }
}

impl tree::Write {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Enable => out.u8(TREE_ENABLE),
            Self::Disable => out.u8(TREE_DISABLE),
            Self::PutUser { name, password, roles, grant, revoke } => {
                texts(out, TREE_PUT_USER, [name]);
                optional(out, password.as_deref());
                for names in [roles, grant, revoke] {
                    list(out, names);
                }
            }
            Self::DeleteUser { name } => texts(out, TREE_DELETE_USER, [name]),
            Self::CreateRole { name, permissions } => {
                texts(out, TREE_CREATE_ROLE, [name]);
                permissions.encode(out);
            }
            Self::UpdateRole { name, grant, revoke } => {
                texts(out, TREE_UPDATE_ROLE, [name]);
                grant.encode(out);
                revoke.encode(out);
            }
            Self::DeleteRole { name } => texts(out, TREE_DELETE_ROLE, [name]),
        }
    }

    fn decode(tag: u8, read: &mut Read) -> Result<Self, DecodeError> {
        Ok(match tag {
            TREE_ENABLE => Self::Enable,
            TREE_DISABLE => Self::Disable,
            TREE_PUT_USER => Self::PutUser {
                name: read.string()?,
                password: read_optional(read)?,
                roles: read.list(Read::string)?,
                grant: read.list(Read::string)?,
                revoke: read.list(Read::string)?,
            },
            TREE_DELETE_USER => Self::DeleteUser { name: read.string()? },
            TREE_CREATE_ROLE => {
                Self::CreateRole { name: read.string()?, permissions: Patterns::decode(read)? }
            }
            TREE_UPDATE_ROLE => Self::UpdateRole {
                name: read.string()?,
                grant: Patterns::decode(read)?,
                revoke: Patterns::decode(read)?,
            },
            TREE_DELETE_ROLE => Self::DeleteRole { name: read.string()? },
            _ => return Err(DecodeError::Bad("change of users")),
        })
    }
}

impl Patterns {
    fn encode(&self, out: &mut Vec<u8>) {
        list(out, &self.read);
        list(out, &self.write);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self { read: read.list(Read::string)?, write: read.list(Read::string)? })
    }
}

impl Access {
    fn encode(self, out: &mut Vec<u8>) {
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

    /// Encodes all rows for a command.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut rows = Vec::new();
        self.rows(&mut |row| rows.push(row.to_vec()));
        out.count(rows.len());
        out.extend(rows.concat());
    }

    pub(crate) fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let mut auth = Self::default();
        for _ in 0..read.count()? {
            match read.u8()? {
                kind @ (AUTH | ROLE | USER) => auth.take_row(kind, read)?,
                _ => return Err(DecodeError::Bad("row")),
            }
        }
        Ok(auth)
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
                role.insert(owned_range(read)?, Access::decode(read)?);
            }
            // This also rebuilds the digest, the size and the rights, none of which is stored.
            self.set_role(&name, Some(role));
        } else {
            let password = read_optional(read)?;
            let since = read.u64()?;
            let user = User::new(password, read.list(Read::string)?);
            self.set_user(&name, Some(User { since, ..user }));
        }
        Ok(())
    }
}

pub(super) fn role_row(name: &str, role: &Role) -> Vec<u8> {
    let mut row = Vec::new();
    texts(&mut row, ROLE, [name]);
    row.count(role.len());
    for (range, access) in role {
        range.encode(&mut row);
        access.encode(&mut row);
    }
    row
}

pub(super) fn user_row(name: &str, user: &User) -> Vec<u8> {
    let mut row = Vec::new();
    texts(&mut row, USER, [name]);
    optional(&mut row, user.password.as_deref());
    row.u64(user.since);
    list(&mut row, &user.roles);
    row
}

/// Copies a range, so that it does not keep the whole entry in memory.
fn owned_range(read: &mut Read) -> Result<KeyRange, DecodeError> {
    let mut owned_bytes = || read.bytes().map(|bytes| Bytes::copy_from_slice(&bytes));
    Ok(KeyRange::from_parts(owned_bytes()?, owned_bytes()?))
}

/// Encodes a tag and strings.
fn texts<const COUNT: usize>(out: &mut Vec<u8>, tag: u8, texts: [&str; COUNT]) {
    out.u8(tag);
    for text in texts {
        out.bytes(text.as_bytes());
    }
}

fn optional(out: &mut Vec<u8>, text: Option<&str>) {
    out.bool(text.is_some());
    if let Some(text) = text {
        out.bytes(text.as_bytes());
    }
}

fn read_optional(read: &mut Read) -> Result<Option<String>, DecodeError> {
    read.bool()?.then(|| read.string()).transpose()
}

fn list<'a>(
    out: &mut Vec<u8>,
    texts: impl IntoIterator<Item = &'a String, IntoIter: ExactSizeIterator>,
) {
    let texts = texts.into_iter();
    out.count(texts.len());
    texts.for_each(|text| out.bytes(text.as_bytes()));
}
