//! Encoding of changes and rows: docs/formats/command.md and state.md.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::table::Row;
use super::tree::{self, Patterns};
use super::{Access, Auth, Change, HashedLogin, Login, Requester, Role, Table, User, size};
use crate::codec::row::{AUTH, ROLE, USER};
use crate::codec::{DecodeError, Read, Wire, Write};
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
        11 => GrantPermission { role, range, access },
        12 => RevokePermission { role, range },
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

/// All rows, for a command.
impl Wire for Auth {
    fn encode(&self, out: &mut Vec<u8>) {
        let head_rows = usize::from(!self.is_default());
        out.count(head_rows + self.roles.len() + self.users.len());
        self.rows(RowCursor::Head, usize::MAX, &mut |row| out.extend_from_slice(row));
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

/// The next row that [`Auth::rows`] emits.
#[derive(Clone, Debug)]
pub(crate) enum RowCursor {
    Head,
    /// The first role from this name on.
    Role(Arc<str>),
    /// The first user from this name on.
    User(Arc<str>),
}

/// This many bytes of a row count as another row, so that a step is short even if rows are long.
const BYTES_PER_ROW: u64 = 256;

impl Auth {
    /// Emits up to `max` further rows, and returns the next one unless it has emitted the last.
    /// There is one row for the general fields, then one for each role and each user. The default
    /// value has no rows.
    pub(crate) fn rows(
        &self,
        next: RowCursor,
        mut max: usize,
        out: &mut dyn FnMut(&[u8]),
    ) -> Option<RowCursor> {
        match next {
            RowCursor::Head if self.is_default() => None,
            RowCursor::Head => {
                out(&self.head_row(self.has_guests));
                self.rows(RowCursor::Role(Arc::default()), max - 1, out)
            }
            RowCursor::Role(first) => match table_rows(&self.roles, &first, &mut max, out) {
                Some(next) => Some(RowCursor::Role(next)),
                None => self.rows(RowCursor::User(Arc::default()), max, out),
            },
            RowCursor::User(first) => {
                table_rows(&self.users, &first, &mut max, out).map(RowCursor::User)
            }
        }
    }

    pub(super) fn head_row(&self, has_guests: bool) -> [u8; 19] {
        let mut row = [0; 19];
        row[0] = AUTH;
        // 0: disabled, 1: enabled, 2: enabled through v2.
        row[1] = u8::from(self.enabled) + u8::from(has_guests);
        row[2..10].copy_from_slice(&self.revision.to_le_bytes());
        row[10..18].copy_from_slice(&self.since.to_le_bytes());
        row[18] = u8::from(self.seen_by_tree);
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
                role.insert(&KeyRange::decode(read)?, Access::decode(read)?);
            }
            // This also rebuilds the digest, the sizes and the indexes, none of which is stored.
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

/// Emits the rows from the name `first` on, and subtracts them from `budget`. Returns the next name
/// if that does not suffice.
fn table_rows<V: Row>(
    table: &Table<V>,
    first: &str,
    budget: &mut usize,
    out: &mut dyn FnMut(&[u8]),
) -> Option<Arc<str>> {
    let mut row = Vec::new();
    for entry in table.entries.iter_from(|entry| *entry.name >= *first) {
        if *budget == 0 {
            return Some(entry.name.clone());
        }
        *budget = budget.saturating_sub(1 + (entry.row_bytes / BYTES_PER_ROW) as usize);
        row.clear();
        row.reserve_exact(entry.row_bytes as usize);
        entry.value.encode_row(&entry.name, &mut |part| row.extend_from_slice(part));
        out(&row);
    }
    None
}

impl Row for Role {
    fn encode_row(&self, name: &str, out: &mut impl FnMut(&[u8])) {
        out(&[ROLE]);
        emit_text(name, out);
        emit_count(self.len(), out);
        self.permissions.for_each(|permission| out(permission.encoded()));
    }

    fn memory_bytes(&self) -> u64 {
        size::of_role(self)
    }
}

impl Row for User {
    fn encode_row(&self, name: &str, out: &mut impl FnMut(&[u8])) {
        out(&[USER]);
        emit_text(name, out);
        out(&[u8::from(self.password.is_some())]);
        if let Some(password) = &self.password {
            emit_text(password, out);
        }
        out(&self.since.to_le_bytes());
        emit_count(self.roles.len(), out);
        self.roles.names.for_each(|role| emit_text(role, out));
    }

    fn memory_bytes(&self) -> u64 {
        size::of_user(self)
    }

    fn since(&self) -> u64 {
        self.since
    }
}

/// As [`Write::bytes`], without a buffer.
fn emit_text(text: &str, out: &mut impl FnMut(&[u8])) {
    emit_count(text.len(), out);
    out(text.as_bytes());
}

/// As [`Write::count`], without a buffer.
fn emit_count(count: usize, out: &mut impl FnMut(&[u8])) {
    out(&u32::try_from(count).expect("a row is smaller than 4 GiB").to_le_bytes());
}
