//! Decides whether old data may bring back its locks without the operator's choice.
//!
//! A key with a lease or a v2 TTL may be a lock or a leader key. If it has changed hands since the
//! restored point, neither default is safe. With the key, the former holder has the lock again.
//! Without it, any client can take the lock while the current holder still uses it.
//!
//! HOLDERS-1: a restore keeps or omits such keys only if the operator has chosen that, or if they
//!     have the same holders in the cluster's latest state.

use std::collections::{BTreeMap, BTreeSet};

use quorate_store::tree::View;
use quorate_store::{Key, KeyEnd, KeyRange, KeyVersion, Revision, Store};

/// Number of keys that a message names.
const LISTED_KEYS: usize = 20;

const CHOICE: &str = "Stop the clients that use them as locks. Then repeat the command with \
    --without-leased-keys to omit all leases and their keys, or with --with-leased-keys to restore \
    them with their former holders";

/// Why the operator must choose whether to restore the keys with a lease or TTL.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{}. {CHOICE}", self.problem())]
pub enum StaleLocks {
    /// These keys differ from the cluster's latest state.
    Changed(Vec<Key>),
    /// The data has these keys, and the cluster's latest state is unknown.
    Unknown(Vec<Key>),
}

impl StaleLocks {
    /// The message without the advice.
    #[must_use]
    pub fn problem(&self) -> String {
        let (verb, keys) = match self {
            Self::Changed(keys) => ("have", keys),
            Self::Unknown(keys) => ("may have", keys),
        };
        format!("keys with a lease or TTL {verb} changed since the restored state: {}", list(keys))
    }
}

/// The keys of one state that expire with a lease, a TTL, or the TTL of a v2 directory.
#[derive(Clone, Debug, Default)]
pub struct Locks {
    holders: BTreeMap<Key, Holder>,
    /// A lease without keys counts, too: its owner may have taken a lock with it later.
    has_leases: bool,
}

/// Identifies the client that holds a key. v2 has no leases, so its clients differ only by value.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Holder {
    lease: i64,
    value_len: usize,
    value_crc: u32,
}

impl Holder {
    fn of(version: &KeyVersion) -> Self {
        let value = version.value();
        Self { lease: version.expiry().lease(), value_len: value.len(), value_crc: value.crc() }
    }
}

impl Locks {
    /// The locks of `store` at `revision`, which must not be compacted.
    #[must_use]
    pub fn at(store: &Store, revision: Revision) -> Self {
        let all = KeyRange { start: vec![0].into(), end: KeyEnd::Open };
        let tree = View::new(store, revision);
        let mut holders = BTreeMap::new();
        for row in store.scan(&all, revision) {
            if row.version.expiry().ends().is_some() || tree.expires_with_directory(row.key) {
                holders.insert(row.key.clone(), Holder::of(row.version));
            }
        }
        Self { holders, has_leases: !store.leases().is_empty() }
    }

    /// The locks of `store` at its latest revision.
    #[must_use]
    pub fn of(store: &Store) -> Self {
        Self::at(store, store.revision())
    }

    /// Whether there is nothing to keep or omit.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.holders.is_empty() && !self.has_leases
    }

    pub(crate) fn keys(&self) -> Vec<Key> {
        self.holders.keys().cloned().collect()
    }

    /// Checks that these locks can replace those of a `later` state (HOLDERS-1).
    pub(crate) fn check_against(&self, later: &Self) -> Result<(), StaleLocks> {
        let mut changed = BTreeSet::new();
        for key in self.holders.keys().chain(later.holders.keys()) {
            if self.holders.get(key) != later.holders.get(key) {
                changed.insert(key.clone());
            }
        }
        if changed.is_empty() || self.is_empty() {
            return Ok(());
        }
        Err(StaleLocks::Changed(changed.into_iter().collect()))
    }
}

/// Checks that data with these leased `keys` can replace an unknown later state (HOLDERS-1).
pub(crate) fn check_against_unknown(keys: Vec<Key>) -> Result<(), StaleLocks> {
    if keys.is_empty() { Ok(()) } else { Err(StaleLocks::Unknown(keys)) }
}

/// The first keys of a list, on one line.
pub(crate) fn list(keys: &[Key]) -> String {
    let quoted = keys.iter().take(LISTED_KEYS).map(|key| format!("\"{}\"", key.escape_ascii()));
    let listed = quoted.collect::<Vec<_>>().join(", ");
    match keys.len().saturating_sub(LISTED_KEYS) {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each key comes with its lease and the checksum of its value.
    fn locks(keys: &[(&str, i64, u32)]) -> Locks {
        let mut locks = Locks::default();
        for (key, lease, value_crc) in keys.iter().copied() {
            let holder = Holder { lease, value_len: 1, value_crc };
            locks.holders.insert(Key::from(key.as_bytes()), holder);
        }
        locks
    }

    fn changed(key: &str) -> Result<(), StaleLocks> {
        Err(StaleLocks::Changed(vec![Key::from(key.as_bytes())]))
    }

    /// HOLDERS-1
    #[test]
    fn any_change_of_a_holder_needs_a_choice() {
        let restored = locks(&[("a", 1, 7)]);
        for (later, expected) in [
            (locks(&[("a", 1, 7)]), Ok(())),
            (locks(&[("a", 2, 7)]), changed("a")),
            (locks(&[("a", 1, 8)]), changed("a")),
            (locks(&[]), changed("a")),
            (locks(&[("a", 1, 7), ("b", 1, 7)]), changed("b")),
        ] {
            assert_eq!(restored.check_against(&later), expected, "{later:?}");
        }
    }

    #[test]
    fn a_later_lock_needs_a_choice_only_if_the_data_has_leases() {
        let later = locks(&[("a", 1, 7)]);
        assert_eq!(Locks::default().check_against(&later), Ok(()));
        let restored = Locks { has_leases: true, ..Locks::default() };
        assert_eq!(restored.check_against(&later), changed("a"));
    }
}
