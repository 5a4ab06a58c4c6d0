//! The result of comparing two stores.

use alloc::string::String;
use alloc::vec::Vec;

use crate::Key;

/// Something that clients have written.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum StatePart {
    /// A key with its value, and its lease or TTL.
    Key(Key),
    /// A v2 directory.
    Directory(Key),
    /// The lease with this id.
    Lease(i64),
    /// A user with their password and roles.
    User(String),
    /// A role with its permissions.
    Role(String),
    /// Whether authentication is enabled.
    AuthEnabled(bool),
}

/// The result of [`crate::Store::difference`].
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Difference {
    /// The parts that the other store lacks.
    pub missing: Vec<StatePart>,
    /// The parts that it has with other contents.
    pub changed: Vec<StatePart>,
}

impl Difference {
    /// Adds the part of `ours` unless `theirs` has the same contents.
    pub(crate) fn compare<T>(
        &mut self,
        part: StatePart,
        ours: &T,
        theirs: Option<&T>,
        is_same: fn(&T, &T) -> bool,
    ) {
        match theirs {
            None => self.missing.push(part),
            Some(theirs) if !is_same(ours, theirs) => self.changed.push(part),
            Some(_) => {}
        }
    }
}
