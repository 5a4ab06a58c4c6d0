//! The tree at one revision.

use core::ops::Bound;

use crate::path;
use crate::store::DirIndexes;
use crate::{Deadline, DirVersion, Key, KeyVersion, Revision, Store};

use super::{Path, Refusal};

/// The tree at one revision, which must not be compacted.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    store: &'a Store,
    at: Revision,
}

/// A node of the tree.
#[derive(Clone, Copy, Debug)]
pub enum FileOrDir<'a> {
    /// A file. There may be keys below it (one-store.md M2).
    File(&'a KeyVersion),
    /// A directory.
    Dir(DirImage<'a>),
}

/// A directory as v2 shows it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct DirImage<'a> {
    /// v2 `createdIndex`; 0 for the root.
    pub created: Revision,
    /// v2 `modifiedIndex`; 0 for the root.
    pub modified: Revision,
    /// Its deadline.
    pub deadline: Option<&'a Deadline>,
    /// Whether it has an entry, or v2 wrote the key that implies it.
    is_from_v2: bool,
}

impl FileOrDir<'_> {
    pub(super) fn is_from_v2(self) -> bool {
        match self {
            Self::File(version) => version.is_from_v2(),
            Self::Dir(image) => image.is_from_v2,
        }
    }
}

impl<'a> DirImage<'a> {
    /// From a directory entry.
    pub(super) fn of(entry: &'a DirVersion) -> Self {
        Self {
            created: entry.created,
            modified: entry.modified,
            deadline: entry.deadline.as_deref(),
            is_from_v2: true,
        }
    }

    /// For a directory without an entry, from the first key below it.
    pub(super) fn implied(first: &KeyVersion) -> Self {
        Self {
            created: first.create(),
            modified: first.create(),
            deadline: None,
            is_from_v2: first.is_from_v2(),
        }
    }

    /// The revisions of its creation and of its last change.
    pub(super) fn indexes(self) -> DirIndexes {
        DirIndexes { created: self.created, modified: self.modified }
    }
}

impl<'a> View<'a> {
    /// The tree of `store` at `at`.
    pub fn new(store: &'a Store, at: Revision) -> Self {
        Self { store, at }
    }

    /// The file at a path or key.
    pub fn file(&self, path: &[u8]) -> Option<&'a KeyVersion> {
        self.store.keys.get(path)?.live_at(self.at)
    }

    /// The directory entry at a path.
    pub(super) fn entry(&self, path: &[u8]) -> Option<&'a DirVersion> {
        self.store.dirs.get(path)?.live_at(self.at)
    }

    /// The directory at a path, with an entry or implied by keys (one-store.md M1).
    pub fn dir(&self, path: &[u8]) -> Option<DirImage<'a>> {
        // The root always exists, and has no entry.
        if path.is_empty() {
            let zero = Revision::ZERO;
            return Some(DirImage {
                created: zero,
                modified: zero,
                deadline: None,
                is_from_v2: true,
            });
        }
        if let Some(entry) = self.entry(path) {
            return Some(DirImage::of(entry));
        }
        // v3 writes no directory entries, so a directory also exists if any key is below it.
        self.keys_below(path).next().map(|(_, first)| DirImage::implied(first))
    }

    /// Whether a directory above `path` has a deadline.
    pub fn expires_with_directory(&self, path: &[u8]) -> bool {
        path::ancestors(path)
            .filter_map(|above| self.entry(above))
            .any(|entry| entry.deadline.is_some())
    }

    /// The node at a path. A file takes precedence over a directory.
    pub fn get(&self, path: &[u8]) -> Option<FileOrDir<'a>> {
        self.file(path).map(FileOrDir::File).or_else(|| self.dir(path).map(FileOrDir::Dir))
    }

    /// The node at a path, or why there is none.
    ///
    /// # Errors
    /// [`Refusal::NotDirectory`] names the topmost file among the ancestors, [`Refusal::NotFound`]
    /// the first missing element, whichever comes first.
    pub fn find(&self, path: &Path) -> Result<FileOrDir<'a>, Refusal> {
        let path = path.as_bytes();
        // The common case needs one lookup. The ancestors are examined only to name the error.
        if let Some(found) = self.get(path) {
            return Ok(found);
        }
        // From the top, because the error names the first element that is wrong.
        let mut found: Option<&Key> = None;
        for ancestor in path::ancestors(path) {
            if self.file(ancestor).is_some() {
                return Err(Refusal::NotDirectory(Key::from(ancestor)));
            }
            // The key that an earlier search has found saves passing the same deleted ones again.
            let rest = found.and_then(|key| key.strip_prefix(ancestor));
            if !rest.is_some_and(|rest| rest.starts_with(b"/")) && self.entry(ancestor).is_none() {
                let first = self.keys_below(ancestor).next();
                found = Some(first.ok_or_else(|| Refusal::NotFound(Key::from(ancestor)))?.0);
            }
        }
        Err(Refusal::NotFound(Key::from(path)))
    }

    /// Live keys below a path, including invalid paths.
    pub(super) fn keys_below(
        &self,
        path: &[u8],
    ) -> impl Iterator<Item = (&'a Key, &'a KeyVersion)> + use<'a> {
        self.keys_between(&bounds_below(path))
    }

    /// Live keys from `start` up to `end`, which is excluded.
    pub(super) fn keys_between(
        &self,
        [start, end]: &[alloc::vec::Vec<u8>; 2],
    ) -> impl Iterator<Item = (&'a Key, &'a KeyVersion)> + use<'a> {
        let at = self.at;
        let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let chains = self.store.keys.range_at(range, at);
        chains.filter_map(move |(key, chain)| Some((key, chain.live_at(at)?)))
    }

    /// Directory entries below a path, in order.
    pub fn entries_below(
        &self,
        path: &[u8],
    ) -> impl Iterator<Item = (&'a Key, &'a DirVersion)> + use<'a> {
        self.entries_between(&bounds_below(path))
    }

    /// Directory entries from `start` up to `end`, which is excluded.
    pub(super) fn entries_between(
        &self,
        [start, end]: &[alloc::vec::Vec<u8>; 2],
    ) -> impl Iterator<Item = (&'a Key, &'a DirVersion)> + use<'a> {
        let at = self.at;
        let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let chains = self.store.dirs.range_at(range, at);
        chains.filter_map(move |(key, chain)| Some((key, chain.live_at(at)?)))
    }

    /// Whether anything is below a path, including hidden and invalid names.
    pub(super) fn has_content(&self, path: &[u8]) -> bool {
        self.keys_below(path).next().is_some() || self.entries_below(path).next().is_some()
    }
}

/// The keys below a path are between `/` and the next byte.
pub(super) fn bounds_below(path: &[u8]) -> [alloc::vec::Vec<u8>; 2] {
    [[path, b"/"].concat(), [path, b"0"].concat()]
}
