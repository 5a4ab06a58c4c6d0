//! Decides what an undo does to each key.
//!
//! [`TargetKey::read`] copies the earlier state of keys out of one store, and
//! [`Difference::read`] compares it with another. So the rules are the same whether the first store
//! is the member's own, or one from the backup.
//!
//! UNDO-2: a key that had a lease or a TTL is not restored without one, because it would never
//!     expire.
//! UNDO-4: a key that has or had a lease or a TTL is changed only with `with_leased_keys`. It may
//!     be a lock, whose holder would lose it without notice.
//! UNDO-10: a compaction hides no conflict. It removes a deleted key without a trace, so a missing
//!     key is a conflict unless the history or the backup shows all revisions since the undone one.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::inspect::{KeyDifference, Version};
use quorate_proto::shell;
use quorate_store::command::{Blob, Compare, DeleteRange, Op, Operand, Put, Relation};
use quorate_store::tree::View;
use quorate_store::{Change, Key, KeyKind, KeyRange, KeyVersion, Revision, Store, ValueError};

use crate::fold::common_prefix;
use crate::scan::{MIN_KEY_BYTES, STEP_BYTES};
use crate::source::Source;

/// A `recover` command names up to this many keys, and otherwise their prefix.
const MAX_NAMED_OBJECTS: usize = 20;
/// Kubernetes' API server keeps this key outside its prefix. An earlier value would make it compact
/// at the wrong revision.
const COMPACTOR_KEY: &[u8] = b"compact_rev_key";
const PREFIX_WARNING: &str = "  # includes objects that were deleted later: check its plan";

/// What an undo compares.
#[derive(Clone, Copy, Debug)]
pub struct UndoRules<'a> {
    /// Changes after this revision are conflicts.
    pub conflicts_after: Option<Revision>,
    /// Except these, the steps of the operation that is reverted. Sorted.
    pub reverted: &'a [Revision],
    /// The revision of the current state.
    pub now: Revision,
    /// Why a key that may be a lock is left out (UNDO-4); `None` if it is not.
    pub leased_reason: Option<&'static str>,
}

/// Reads the writes of consecutive revisions from the states of a backup.
pub trait WriteCollector {
    /// The last revision that was read.
    fn end(&self) -> Revision;

    /// Passes revisions without writes, such as those that a restore has skipped.
    fn skip_to(&mut self, revision: Revision);

    /// Takes the next change.
    fn note(&mut self, store: &Store, change: Change<'_>);

    /// Reads the next revisions up to `last` from a state of the backup, unless it lacks the first.
    fn add(&mut self, source: Source<'_>, last: Revision) {
        if source.oldest > self.end() {
            return;
        }
        let changes = source.store.changes(self.end().next());
        for change in changes.take_while(|change| change.revision <= last) {
            self.note(source.store, change);
        }
        self.skip_to(source.store.revision().min(last));
    }
}

/// The writes of some keys in revisions that the store has compacted, from the backup (UNDO-10).
#[derive(Debug)]
pub struct CompactedWrites<'a> {
    /// Sorted.
    keys: &'a [Key],
    /// All revisions after [`UndoRules::conflicts_after`] and up to this one were read.
    end: Revision,
    /// The last of them that has changed a key, by its position in `keys`.
    last_changes: BTreeMap<usize, Revision>,
}

/// When a key was last changed.
#[derive(Clone, Copy)]
enum LastChange {
    At(Revision),
    /// Not after [`UndoRules::conflicts_after`].
    Earlier,
    /// It may have been written and deleted in revisions that are compacted.
    Unknown,
}

/// The state that a key is to get.
#[derive(Clone, Debug)]
pub struct TargetKey {
    key: Key,
    /// `None` if it is to be deleted.
    version: Option<Version>,
    has_ttl: bool,
    is_in_expiring_directory: bool,
    /// Whether it had a lease or a TTL, also directly after the undone revision.
    is_leased: bool,
    /// Whether v2 wrote that version, or the one of the undone revision.
    is_from_v2: bool,
}

/// A key that differs from its target.
#[derive(Debug)]
pub struct Difference {
    /// What the user sees of it.
    pub details: KeyDifference,
    /// It may be written only while a directory above it has a TTL (UNDO-2).
    pub needs_expiring_directory: bool,
    /// v2 wrote its target state, the undone change, or its current state.
    pub is_from_v2: bool,
    keeps_ttl: bool,
}

/// The Kubernetes objects that an undo would write back.
#[derive(Debug, Default)]
pub struct UndoneObjects {
    /// The first ones, and one more if there are too many to name.
    keys: Vec<Bytes>,
    prefix: Bytes,
}

impl UndoRules<'_> {
    /// The revision of a key's last change, if that is a conflict. For an unknown change, that of
    /// the compaction.
    fn conflict(self, store: &Store, last_change: LastChange) -> Option<Revision> {
        let conflicts_after = self.conflicts_after?;
        match last_change {
            LastChange::Earlier => None,
            LastChange::Unknown => Some(store.oldest()),
            LastChange::At(revision) => {
                let is_reverted = self.reverted.binary_search(&revision).is_ok();
                (revision > conflicts_after && !is_reverted).then_some(revision)
            }
        }
    }
}

impl<'a> CompactedWrites<'a> {
    /// Knows nothing yet about the writes of `keys` after a revision. The keys must be sorted.
    pub fn new(keys: &'a [Key], after: Revision) -> Self {
        Self { keys, end: after, last_changes: BTreeMap::new() }
    }

    /// The last change of a key of which `store` has no version.
    fn last_change(&self, store: &Store, key: &Key) -> LastChange {
        let position = self.keys.binary_search(key).ok();
        if let Some(revision) = position.and_then(|position| self.last_changes.get(&position)) {
            return LastChange::At(*revision);
        }
        if self.end >= store.oldest_unpurged() { LastChange::Earlier } else { LastChange::Unknown }
    }
}

impl WriteCollector for CompactedWrites<'_> {
    fn end(&self) -> Revision {
        self.end
    }

    fn skip_to(&mut self, revision: Revision) {
        self.end = self.end.max(revision);
    }

    fn note(&mut self, _: &Store, change: Change<'_>) {
        if change.kind == KeyKind::Key
            && let Ok(position) = self.keys.binary_search(change.key)
        {
            self.last_changes.insert(position, change.revision);
        }
    }
}

impl TargetKey {
    /// A permanent key with this value, or a deleted one.
    pub fn new(key: Key, value: Option<Bytes>) -> Self {
        Self {
            key,
            version: value.map(|value| Version { value, ..Version::default() }),
            has_ttl: false,
            is_in_expiring_directory: false,
            is_leased: false,
            is_from_v2: false,
        }
    }

    /// Copies the state at `revision` of as many of the first `keys` as fit into a step.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn read(
        source: Source<'_>,
        revision: Revision,
        undone: Option<Revision>,
        keys: &[Key],
    ) -> Result<Vec<Self>, ValueError> {
        let store = source.store;
        let found = versions_of_step(store, revision, keys.iter());
        let versions = source.read_versions(&found)?;
        let targets = found.into_iter().zip(versions).map(|((key, before), version)| {
            let after = undone.and_then(|undone| store.version_at(key, undone));
            let change = undone.and_then(|undone| store.version_written_at(key, undone));
            Self {
                key: key.clone(),
                version,
                has_ttl: before.is_some_and(has_ttl),
                is_in_expiring_directory: before.is_some()
                    && View::new(store, revision).expires_with_directory(key),
                is_leased: before.into_iter().chain(after).any(is_leased),
                is_from_v2: before.into_iter().chain(change).any(KeyVersion::is_from_v2),
            }
        });
        Ok(targets.collect())
    }

    /// Why no option restores the key. Most would never expire (UNDO-2).
    fn reason_to_skip(&self, store: &Store, now: Option<&KeyVersion>) -> Option<String> {
        if self.key[..] == *COMPACTOR_KEY {
            return Some("Kubernetes' API server records its compactions in this key".to_owned());
        }
        let lease = self.version.as_ref()?.lease;
        if lease != 0 && !store.leases().contains_key(&lease) {
            return Some(format!("the key's lease {lease:x} no longer exists"));
        }
        // A transaction can keep a TTL, but not set one.
        if self.has_ttl && !now.is_some_and(has_ttl) {
            return Some("the key had a v2 TTL".to_owned());
        }
        // The directory may have expired since the preview.
        let is_permanent = self.is_in_expiring_directory
            && !View::new(store, store.revision()).expires_with_directory(&self.key);
        is_permanent.then(|| "the key's directory had a v2 TTL".to_owned())
    }
}

impl Difference {
    /// Compares as many of the first `targets` with the current state as fit into a step. Returns
    /// an item for each, which is `None` if the key needs no write.
    ///
    /// # Errors
    /// [`ValueError`].
    pub fn read(
        source: Source<'_>,
        rules: UndoRules<'_>,
        compacted: &CompactedWrites<'_>,
        targets: &[TargetKey],
    ) -> Result<Vec<Option<Self>>, ValueError> {
        let keys = targets.iter().map(|target| &target.key);
        let versions = source.read_versions(&versions_of_step(source.store, rules.now, keys))?;
        let pairs = targets.iter().zip(versions);
        Ok(pairs
            .map(|(target, now)| Self::of(source.store, rules, compacted, target, now))
            .collect())
    }

    fn of(
        store: &Store,
        rules: UndoRules<'_>,
        compacted: &CompactedWrites<'_>,
        target: &TargetKey,
        now: Option<Version>,
    ) -> Option<Self> {
        let key = &target.key;
        let live = store.version_at(key, rules.now);
        // A key that is already restored is no conflict.
        if contents(&target.version) == contents(&now)
            && target.has_ttl == live.is_some_and(has_ttl)
        {
            return None;
        }
        let versions = || store.unpurged_versions(key, rules.now.next());
        let mut left_out = target.reason_to_skip(store, live);
        // A deletion has no lease, so look at the version before it.
        let last_live = versions().find(|version| version.count() > 0);
        if left_out.is_none() && (target.is_leased || last_live.is_some_and(is_leased)) {
            left_out = rules.leased_reason.map(str::to_owned);
        }
        let last_change = match versions().next() {
            Some(newest) => LastChange::At(newest.revision()),
            None => compacted.last_change(store, key),
        };
        let conflict = rules.conflict(store, last_change);
        Some(Self {
            details: KeyDifference {
                key: Bytes::copy_from_slice(key),
                before: target.version.clone(),
                now,
                changed_again: conflict.map_or(0, Revision::to_wire),
                is_change_unknown: conflict.is_some() && matches!(last_change, LastChange::Unknown),
                left_out: left_out.unwrap_or_default(),
            },
            needs_expiring_directory: target.is_in_expiring_directory,
            is_from_v2: target.is_from_v2 || versions().next().is_some_and(KeyVersion::is_from_v2),
            keeps_ttl: target.has_ttl,
        })
    }

    /// An empty v2 directory that the undo would have to create or remove.
    pub fn of_directory(path: &[u8]) -> Self {
        let details = KeyDifference {
            key: Bytes::copy_from_slice(path),
            left_out: "an undo neither creates nor removes empty v2 directories".to_owned(),
            ..KeyDifference::default()
        };
        Self { details, needs_expiring_directory: false, is_from_v2: true, keeps_ttl: false }
    }

    /// Requires the version that was compared. A missing key has the revision 0.
    pub fn condition(&self) -> Compare {
        Compare {
            range: KeyRange::point(self.details.key.clone()),
            relation: Relation::Equal,
            operand: Operand::Mod(self.details.now.as_ref().map_or(0, |now| now.revision)),
        }
    }

    /// The write that gives the key its target state.
    pub fn operation(&self) -> Op {
        let key = self.details.key.clone();
        let Some(before) = &self.details.before else {
            return Op::DeleteRange(DeleteRange { range: KeyRange::point(key), prev_kv: false });
        };
        Op::Put(Put {
            key,
            value: Blob::new(before.value.clone()),
            lease: before.lease,
            prev_kv: false,
            ignore_value: false,
            // A put cannot set a v2 TTL, so it keeps the one that the key has now.
            ignore_lease: self.keeps_ttl,
        })
    }
}

impl UndoneObjects {
    /// Adds the key of an object.
    pub fn add(&mut self, key: &Bytes) {
        if self.keys.is_empty() {
            self.prefix = key.clone();
        }
        self.prefix.truncate(common_prefix(&self.prefix, key).len());
        if self.keys.len() <= MAX_NAMED_OBJECTS {
            self.keys.push(key.clone());
        }
    }

    /// The command that recovers them as they were at `revision`; empty if there are none.
    pub fn recover_command(&self, revision: Revision) -> String {
        let flags = format!("--at {revision} --apply");
        match self.keys.len() {
            0 => String::new(),
            1..=MAX_NAMED_OBJECTS => shell::command("quoratectl recover", &self.keys, &flags),
            _ => {
                shell::command("quoratectl recover --prefix", &[&self.prefix], &flags)
                    + PREFIX_WARNING
            }
        }
    }
}

/// The versions at `revision` of as many keys as fit into a step; at least of one.
fn versions_of_step<'a>(
    store: &'a Store,
    revision: Revision,
    keys: impl Iterator<Item = &'a Key>,
) -> Vec<(&'a Key, Option<&'a KeyVersion>)> {
    let mut versions = Vec::new();
    let mut bytes = 0;
    for key in keys {
        let version = store.version_at(key, revision);
        versions.push((key, version));
        bytes += key.len().max(MIN_KEY_BYTES) + version.map_or(0, KeyVersion::value_len);
        if bytes >= STEP_BYTES {
            break;
        }
    }
    versions
}

fn contents(version: &Option<Version>) -> Option<(i64, &Bytes)> {
    version.as_ref().map(|version| (version.lease, &version.value))
}

fn has_ttl(version: &KeyVersion) -> bool {
    version.expiry().deadline().is_some()
}

fn is_leased(version: &KeyVersion) -> bool {
    version.expiry().ends().is_some()
}
