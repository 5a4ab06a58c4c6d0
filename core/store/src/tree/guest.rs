//! Keeps v2's guests from the keys of v3.
//!
//! Enabling authentication through v2 gives guests the permission `/*`. etcd has two stores, so
//! that permission reaches no key of v3 there. Here, it covers only the nodes that v2 wrote. Every
//! other permission of the role guest is the operator's, and covers all keys in its range.
//!
//! GUEST-1: with only `/*`, a guest reads, changes and deletes no key that v3 wrote, and adds no
//!     key to a directory that only such keys imply.
//!
//! Source: docs/spec/one-store.md M12.

use alloc::vec::Vec;

use super::{Event, FileOrDir, Op, Request, View};
use crate::auth::{OwnedRights, Refusal};
use crate::{Change, KeyKind, Operation, Requester, Store, path};

/// The most keys that a guest deletes at once: the check visits them in one step. A rule of
/// [`crate::command::GUEST_FORMAT`].
const MAX_KEYS_BELOW: usize = 10_000;
/// etcd reserves this directory. Its discovery tokens are directories with a TTL.
const ETCD_PREFIX: &[u8] = b"/_etcd/";

/// The nodes that a guest reaches, if the role guest permits their paths.
#[derive(Clone, Debug)]
pub struct GuestScope {
    /// The rights of the role guest without `/*`.
    grants: OwnedRights,
}

impl GuestScope {
    /// Returns `None` for every requester but a guest.
    pub fn of(store: &Store, requester: &Requester) -> Option<Self> {
        let grants = store.auth().guest_grants(requester)?;
        Some(Self { grants: grants.into_owned() })
    }

    /// Whether the guest may see a node.
    pub fn shows(&self, path: &[u8], node: FileOrDir<'_>) -> bool {
        if node.is_from_v2() || self.grants.get().may_read_key(path) {
            return true;
        }
        // A listing must pass through a directory to reach the granted keys below it.
        let prefix = [path, b"/"].concat();
        let next_granted = self.grants.get().next_readable(&prefix);
        matches!(node, FileOrDir::Dir(_))
            && next_granted.is_some_and(|key| key.starts_with(&prefix))
    }

    /// Whether the guest may see the event of a change. For a deletion, the deleted version counts.
    pub fn shows_change(&self, store: &Store, change: Change<'_>) -> bool {
        let after = View::new(store, change.revision);
        let before = View::new(store, change.revision.previous());
        let node = match change.kind {
            KeyKind::Key => after.file(change.key).or(before.file(change.key)).map(FileOrDir::File),
            KeyKind::Dir => after.dir(change.key).or(before.dir(change.key)).map(FileOrDir::Dir),
        };
        node.is_some_and(|node| self.shows(change.key, node))
    }

    /// Removes the previous node from an event if the guest may not see it.
    pub fn hide_previous(&self, store: &Store, event: &mut Event) {
        let path = &event.node.path;
        let previous = View::new(store, event.revision.previous()).get(path);
        if previous.is_some_and(|node| !self.shows(path, node)) {
            event.previous = None;
        }
    }
}

impl Store {
    /// Checks what [`Self::permit`] leaves out for a guest (GUEST-1).
    ///
    /// # Errors
    /// [`Refusal::NoUser`] if guest access has ended, [`Refusal::Denied`].
    pub fn permit_guest(
        &self,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<(), Refusal> {
        let Some(grants) = self.auth.guest_grants(requester) else {
            return Ok(());
        };
        if !self.auth.has_guests() {
            return Err(Refusal::NoUser);
        }
        let Operation::Tree(request) = operation else {
            return Err(Refusal::Denied);
        };
        // The response has the previous value if the role may read it, also through `/*`.
        let path = request.path.as_bytes();
        let hides_value = !self.auth.rights(requester)?.may_read_key(path);
        let is_granted =
            self.may_write_tree(&grants, request) && (hides_value || grants.may_read_key(path));
        if is_granted || self.changes_only_v2(request) { Ok(()) } else { Err(Refusal::Denied) }
    }

    fn changes_only_v2(&self, request: &Request) -> bool {
        let view = View::new(self, self.revision);
        let path = request.path.as_bytes();
        if self.reaches_below(request) {
            // A directory with a TTL would also delete the keys that v3 writes below it later.
            if !matches!(request.op, Op::Delete { .. }) && !path.starts_with(ETCD_PREFIX) {
                return false;
            }
            let mut keys = view.keys_below(path);
            let is_v2 = keys.by_ref().take(MAX_KEYS_BELOW).all(|(_, version)| version.is_from_v2());
            if !is_v2 || keys.next().is_some() {
                return false;
            }
        }
        let paths: Vec<&[u8]> = path::ancestors(path).chain([path]).collect();
        let nearest = paths.into_iter().rev().find_map(|path| view.get(path));
        nearest.is_none_or(FileOrDir::is_from_v2)
    }
}
