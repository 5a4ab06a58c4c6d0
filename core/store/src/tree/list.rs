//! Lists a part of the tree in order.
//!
//! A walk stores names, not positions in a map, so the store may change while the walk is
//! suspended. This bounds memory and lock times for listings of any size. One search skips
//! everything below a child.
//!
//! Children are listed in the byte order of their names, which is not the order of the keys: key
//! `/a-b` is before `/a/c`, but name `a` is before `a-b`. A directory without an entry exists only
//! through the keys below it, so a search by key can find `a-b` before `a`. The walk therefore also
//! looks for directories whose name is a prefix of the name that it found.

use alloc::vec::Vec;
use core::iter::Peekable;
use core::ops::Bound::{Included, Unbounded};

use crate::chain::{Chain, Versioned};
use crate::map::{KeyMap, Range};
use crate::path::{self, Path};
use crate::{DirVersion, Key, KeyVersion, Revision, Store};

use super::GuestScope;
use super::view::{DirImage, FileOrDir, View};

/// Entries to skip one by one before the map is searched again.
const NEAR: usize = 4;
/// A search takes about as long as passing this many keys.
const KEYS_PER_SEARCH: usize = 32;

/// A walk below one path at one revision, which must not be compacted meanwhile.
#[derive(Clone, Debug)]
pub struct Lister {
    at: Revision,
    recursive: bool,
    /// The open directories, outermost first.
    open: Vec<Open>,
    /// The child returned last, not entered yet.
    entered: Option<Vec<u8>>,
    guest: Option<GuestScope>,
}

#[derive(Clone, Debug)]
struct Open {
    /// Its path with a trailing slash.
    prefix: Vec<u8>,
    /// The name of the child returned last.
    last: Vec<u8>,
}

/// A step of a walk.
#[derive(Debug)]
pub enum WalkStep<'a> {
    /// The start of a child of the current directory.
    Open {
        /// Its path.
        path: Vec<u8>,
        /// The node.
        found: FileOrDir<'a>,
    },
    /// A hidden or invalid child with a path of this many bytes. The work grows with that length.
    Skip(usize),
    /// The end of the child opened last.
    Close,
    /// The end of the walk.
    End,
}

impl Lister {
    /// A walk below `path`, of all levels or only its children.
    pub fn new(path: &[u8], at: Revision, recursive: bool) -> Self {
        Self { at, recursive, open: Vec::from([Open::new(path)]), entered: None, guest: None }
    }

    /// Also skips the nodes that a guest may not see.
    #[must_use]
    pub fn within(self, guest: Option<GuestScope>) -> Self {
        Self { guest, ..self }
    }

    /// Skips this child of the top directory, and all children before it.
    pub fn pass(&mut self, child: &Path) {
        if let Some(open) = self.open.first_mut() {
            let name = child.as_bytes().strip_prefix(&open.prefix[..]);
            open.last = name.expect("a child of this directory").to_vec();
        }
    }

    /// Continues the walk. The store may change again after the returned [`Walk`] is dropped.
    pub fn resume<'a>(&mut self, store: &'a Store) -> Walk<'_, 'a> {
        assert!(self.at >= store.oldest_unpurged(), "{} is purged", self.at);
        let view = View::new(store, self.at);
        Walk {
            lister: self,
            store,
            view,
            keys: Near::default(),
            dirs: Near::default(),
            examined: 0,
        }
    }
}

impl Open {
    fn new(path: &[u8]) -> Self {
        Self { prefix: [path, b"/"].concat(), last: Vec::new() }
    }
}

/// A part of a walk during which the store does not change.
#[derive(Debug)]
pub struct Walk<'l, 'a> {
    lister: &'l mut Lister,
    store: &'a Store,
    view: View<'a>,
    keys: Near<'a, KeyVersion>,
    dirs: Near<'a, DirVersion>,
    examined: usize,
}

impl<'a> Walk<'_, 'a> {
    /// The work so far that no step shows, in deleted keys that were passed.
    pub fn examined(&self) -> usize {
        self.examined
    }

    /// The next step.
    pub fn step(&mut self) -> WalkStep<'a> {
        // The child that the last step opened is closed at once, or entered. A file is entered,
        // too, because v3 can write keys below it.
        if let Some(path) = self.lister.entered.take() {
            if !self.lister.recursive {
                return WalkStep::Close;
            }
            self.lister.open.push(Open::new(&path));
        }
        let Some(mut open) = self.lister.open.pop() else {
            return WalkStep::End;
        };
        if let Some((name, found)) = self.next_child(&open) {
            let child = [&open.prefix[..], &name].concat();
            let guest = self.lister.guest.as_ref();
            let hidden =
                name.starts_with(b"_") || guest.is_some_and(|guest| !guest.shows(&child, found));
            assert!(name > open.last, "children are in the order of their names");
            open.last = name;
            self.lister.open.push(open);
            // Skipping a child also skips everything below it.
            if hidden || !path::is_path(&child) {
                return WalkStep::Skip(child.len());
            }
            self.lister.entered = Some(child.clone());
            return WalkStep::Open { path: child, found };
        }
        // The top directory was not opened by a step, so it is not closed by one.
        if self.lister.open.is_empty() { WalkStep::End } else { WalkStep::Close }
    }

    /// The next child of a directory. Its name may be invalid in a path.
    fn next_child(&mut self, open: &Open) -> Option<(Vec<u8>, FileOrDir<'a>)> {
        let Open { prefix, last } = open;
        // Find the first key whose child's name comes after `last`.
        let mut from = [&prefix[..], last].concat();
        let LiveEntry { key, file, dir } = loop {
            let entry = self.first_from(&from, prefix)?;
            let relative = &entry.key[prefix.len()..];
            let name = first_element(relative);
            if name > &last[..] {
                break entry;
            }
            // `name` is `last` or a prefix of it: skip this key, or everything below it.
            // A zero byte gives the next key. `0` is the byte after `/`, so it ends the keys below.
            let past: &[u8] = if name.len() == relative.len() { b"\0" } else { b"0" };
            from = [&prefix[..], name, past].concat();
        };
        let relative = &key[prefix.len()..];
        let name = first_element(relative);
        // The key `a-b` comes before `a/c`, but the name `a` before `a-b`. So each prefix that is
        // followed by a byte below `/` may be an earlier directory that has not been found yet.
        // Only those that fit into a path are searched: a key may be far longer.
        let end = name.len().min((path::MAX_BYTES + 1).saturating_sub(prefix.len()));
        let earlier = (1..end).filter(|&at| name[at] < b'/' && name[..at] > last[..]);
        let mut implied = earlier.map(|at| &name[..at]).filter_map(|name| {
            self.examined += KEYS_PER_SEARCH;
            let (_, first) = self.view.keys_below(&[&prefix[..], name].concat()).next()?;
            Some((name, first))
        });
        if let Some((name, first)) = implied.next() {
            return Some((name.to_vec(), FileOrDir::Dir(DirImage::implied(first))));
        }
        let found = match (file, dir) {
            // A file takes precedence over a directory of the same name.
            (Some(file), _) if name.len() == relative.len() => FileOrDir::File(file),
            (_, Some(dir)) if name.len() == relative.len() => FileOrDir::Dir(DirImage::of(dir)),
            // A directory without an entry. A key was found below it, because the parent of a
            // directory entry always has an entry.
            (file, _) => FileOrDir::Dir(DirImage::implied(
                file.expect("TREE-1: without a key below, its entry would have been found"),
            )),
        };
        Some((name.to_vec(), found))
    }

    /// The first live key or entry at or after `from` that begins with `prefix`.
    fn first_from(&mut self, from: &[u8], prefix: &[u8]) -> Option<LiveEntry<'a>> {
        assert!(from.starts_with(prefix));
        let at = self.lister.at;
        let store = self.store;
        self.keys.seek(&store.keys, from);
        self.dirs.seek(&store.dirs, from);
        // Keys and directory entries are in separate maps. Both advance together: a search of one
        // alone would pass its deleted entries again for each child in the other.
        loop {
            let next = [self.keys.peek(prefix), self.dirs.peek(prefix)];
            let key = next.into_iter().flatten().min()?;
            let file = self.keys.live(key, at);
            let dir = self.dirs.live(key, at);
            if file.is_some() || dir.is_some() {
                return Some(LiveEntry { key, file, dir });
            }
            self.examined += 1;
        }
    }
}

/// A path with a live key, a live directory entry, or both.
struct LiveEntry<'a> {
    key: &'a Key,
    file: Option<&'a KeyVersion>,
    dir: Option<&'a DirVersion>,
}

fn first_element(relative: &[u8]) -> &[u8] {
    relative.split(|&byte| byte == b'/').next().unwrap_or_default()
}

/// An iterator over an ordered map. It is reused, because the next search usually starts a few
/// entries later.
#[derive(Debug)]
struct Near<'a, V> {
    /// The start of the last search; `None` before the first.
    from: Option<Vec<u8>>,
    range: Peekable<Range<'a, Chain<V>>>,
}

impl<V> Default for Near<'_, V> {
    fn default() -> Self {
        Self { from: None, range: Range::default().peekable() }
    }
}

impl<'a, V: Versioned> Near<'a, V> {
    /// Moves to the first entry at or after `from`, or past deleted ones after it.
    fn seek(&mut self, map: &'a KeyMap<Chain<V>>, from: &[u8]) {
        // The iterator only moves forward. If the target is behind it or too far ahead, search
        // again.
        let is_ahead = self.from.as_ref().is_some_and(|last| from >= &last[..]);
        let mut steps = if is_ahead { 0 } else { NEAR };
        while steps < NEAR && self.range.next_if(|(key, _)| key[..] < *from).is_some() {
            steps += 1;
        }
        if steps == NEAR {
            self.range = map.range((Included(from), Unbounded)).peekable();
        }
        self.from = Some(from.to_vec());
    }

    /// The next key, if it begins with `prefix`.
    fn peek(&mut self, prefix: &[u8]) -> Option<&'a Key> {
        let (key, _) = self.range.peek()?;
        key.starts_with(prefix).then_some(*key)
    }

    /// The version of the next entry, if that has this key. Skips it if it did not exist `at`.
    fn live(&mut self, key: &Key, at: Revision) -> Option<&'a V> {
        let (_, chain) = *self.range.peek().filter(|(next, _)| *next == key)?;
        let version = chain.live_at(at);
        if version.is_none() {
            self.range.next();
        }
        version
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::string::String;
    use std::vec::Vec;

    use super::*;
    use crate::tree::tests::{Draw, mkdir, put};

    fn listed(store: &Store, path: &str, recursive: bool) -> Vec<String> {
        let mut lister = Lister::new(path.as_bytes(), store.revision(), recursive);
        let mut walk = lister.resume(store);
        let mut paths = Vec::new();
        let mut depth = 0;
        loop {
            match walk.step() {
                WalkStep::Open { path, .. } => {
                    depth += 1;
                    paths.push(String::from_utf8(path).unwrap());
                }
                WalkStep::Skip(_) => {}
                WalkStep::Close => depth -= 1,
                WalkStep::End => break,
            }
        }
        assert_eq!(depth, 0, "every child that opens closes");
        paths
    }

    #[test]
    fn children_are_sorted_by_name_and_not_by_key() {
        let mut store = Store::default();
        for key in ["/d/a-b", "/d/a/c", "/d/a", "/d/a.b/x", "/d/b", "/d/b-/y", "/d/ab/c/d"] {
            put(&mut store, key);
        }
        let names = ["/d/a", "/d/a-b", "/d/a.b", "/d/ab", "/d/b", "/d/b-"];
        assert_eq!(listed(&store, "/d", false), names);
    }

    #[test]
    fn a_name_far_beyond_the_limit_of_a_path_is_one_short_step() {
        let mut store = Store::default();
        let longest = std::format!("/d/{}", "-".repeat(path::MAX_BYTES - 3));
        // Without the limit, this would search a million prefixes of half a megabyte.
        let too_long = std::format!("{longest}{}", "-".repeat(1 << 20));
        for key in [&too_long, &std::format!("{longest}/x"), "/d/z"] {
            put(&mut store, key);
        }
        assert_eq!(listed(&store, "/d", false), [&longest, "/d/z"]);
        let mut lister = Lister::new(b"/d", store.revision(), false);
        lister.pass(&Path::parse(longest.into()).unwrap());
        let step = lister.resume(&store).step();
        assert!(matches!(step, WalkStep::Skip(bytes) if bytes == too_long.len()));
    }

    #[test]
    fn hidden_and_unclean_names_are_left_out() {
        let mut store = Store::default();
        for key in ["k", "/", "/_h", "/a//b", "/b/./c", "/c/_h/x", "/../x", "/e/"] {
            put(&mut store, key);
        }
        assert_eq!(listed(&store, "", true), ["/a", "/b", "/c", "/e"]);
        assert_eq!(listed(&store, "/c/_h", true), ["/c/_h/x"]);
    }

    /// Compares with a model that splits every key into its ancestors.
    #[test]
    fn a_listing_shows_each_node_once_in_order() {
        let mut draw = Draw(7);
        for _ in 0..300 {
            let mut store = Store::default();
            let mut model = BTreeSet::new();
            for _ in 0..draw.below(12) {
                let elements: Vec<String> = (0..=draw.below(3))
                    .map(|_| (0..=draw.below(3)).map(|_| *draw.of(&['a', 'b', '-', '!'])).collect())
                    .collect();
                let key = std::format!("/{}", elements.join("/"));
                let made = draw.below(3) == 0 && mkdir(&mut store, &key);
                if !made {
                    put(&mut store, &key);
                }
                for depth in 0..elements.len() {
                    model.insert(elements[..=depth].to_vec());
                }
            }
            let expected: Vec<String> =
                model.iter().map(|elements| std::format!("/{}", elements.join("/"))).collect();
            assert_eq!(listed(&store, "", true), expected);
        }
    }
}
