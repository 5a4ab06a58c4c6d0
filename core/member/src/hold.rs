//! Holds: values that keep the state from changing under long work, until they are dropped.
//!
//! The state machine has only weak references to its holds, so nobody has to release one. Work that
//! ends, fails or panics takes its hold with it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Weak};

/// The work that has a [`Hold`].
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum HoldPurpose {
    /// A checkpoint reads the state. Nothing is purged.
    Checkpoint,
    /// The state is being sent to a peer. Nothing is purged.
    Transfer,
    /// A full copy for the backup reads the state. Nothing is purged.
    FullCopy,
    /// A client's snapshot reads the store. Nothing is purged.
    Snapshot,
    /// Values are being copied within the log. No checkpoint chooses its segments.
    Relocation,
}

impl HoldPurpose {
    /// Its name for operators, with an article.
    pub fn name(self) -> &'static str {
        match self {
            Self::Checkpoint => "a checkpoint",
            Self::Transfer => "a state transfer",
            Self::FullCopy => "a full copy for the backup",
            Self::Snapshot => "a snapshot",
            Self::Relocation => "value relocation",
        }
    }

    /// Whether it reads old versions.
    pub(crate) fn blocks_purge(self) -> bool {
        match self {
            Self::Checkpoint | Self::Transfer | Self::FullCopy | Self::Snapshot => true,
            Self::Relocation => false,
        }
    }
}

/// Lasts until it and all its clones are dropped, or until it is revoked.
#[derive(Clone, Debug)]
#[must_use = "the hold ends when this is dropped"]
pub struct Hold(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    purpose: HoldPurpose,
    is_revoked: AtomicBool,
}

/// Can end a [`Hold`] from outside, but does not keep it.
#[derive(Clone, Debug)]
pub struct Revoker(Weak<Shared>);

impl Hold {
    /// Whether its work was given up, or its state replaced. Check this under the same lock of the
    /// state as each read: what was read under an intact hold is valid.
    pub fn is_revoked(&self) -> bool {
        self.0.is_revoked.load(Relaxed)
    }

    /// A handle that can end this hold.
    pub fn revoker(&self) -> Revoker {
        Revoker(Arc::downgrade(&self.0))
    }
}

impl Revoker {
    /// Ends the hold, if it still exists.
    pub fn revoke(&self) {
        if let Some(shared) = self.0.upgrade() {
            shared.is_revoked.store(true, Relaxed);
        }
    }

    fn purpose(&self) -> Option<HoldPurpose> {
        let shared = self.0.upgrade()?;
        (!shared.is_revoked.load(Relaxed)).then_some(shared.purpose)
    }
}

/// The holds on one state.
#[derive(Debug, Default)]
pub(crate) struct Holds(Vec<Revoker>);

impl Holds {
    pub(crate) fn add(&mut self, purpose: HoldPurpose) -> Hold {
        self.0.retain(|revoker| revoker.purpose().is_some());
        let is_revoked = AtomicBool::new(false);
        let hold = Hold(Arc::new(Shared { purpose, is_revoked }));
        self.0.push(hold.revoker());
        hold
    }

    pub(crate) fn purposes(&self) -> impl Iterator<Item = HoldPurpose> {
        self.0.iter().filter_map(Revoker::purpose)
    }

    pub(crate) fn revoke_all(&self) {
        self.0.iter().for_each(Revoker::revoke);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hold_ends_with_its_last_clone_or_when_it_is_revoked() {
        let mut holds = Holds::default();
        let first = holds.add(HoldPurpose::Checkpoint);
        let second = holds.add(HoldPurpose::Transfer);
        let clone = first.clone();
        drop(first);
        second.revoker().revoke();
        assert!(holds.purposes().eq([HoldPurpose::Checkpoint]));
        assert!(second.is_revoked() && !clone.is_revoked());
        drop(clone);
        assert_eq!(holds.purposes().count(), 0);
    }

    #[test]
    fn holds_that_have_ended_use_no_memory() {
        let mut holds = Holds::default();
        (0..10_000).for_each(|_| drop(holds.add(HoldPurpose::Relocation)));
        assert_eq!(holds.0.len(), 1);
    }
}
