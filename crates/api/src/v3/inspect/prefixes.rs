//! Space and recent changes of keys, grouped by prefix.
//!
//! Keys and changes are read in pieces, between which other requests are served. Meanwhile, the state may change: the
//! sums are approximate.

use std::collections::HashMap;

use bytes::Bytes;
use quorate_net::long_read_turn;
use quorate_proto::inspect::{
    Usage, UsageRequest, UsageResponse, Writes, WritesRequest, WritesResponse,
};
use quorate_recipes::prefix_end;
use quorate_store::{FileVersion, Key, KeyKind, KeyRange, Position, Requester, Revision, Store};
use tonic::Status;

use super::largest::Largest;
use super::limit;
use crate::v3::unary::framed;
use crate::v3::{Api, encode};

const LIMIT: usize = 100;
/// Number of versions or changes that are read each time the state machine is locked.
const PIECE: usize = 2_048;
/// Number of changes that are counted by default, and the most that a client can request.
const CHANGES: usize = 10_000;
const MAX_CHANGES: usize = 100_000;
/// Maximum number of groups of changes. A single command can delete a million keys.
const MAX_GROUPS: usize = 100_000;

/// Assigns keys to groups: a prefix, and the next segments of the key.
pub(super) struct Groups {
    prefix: Bytes,
    delimiter: String,
    depth: usize,
}

impl Groups {
    pub(super) fn new(prefix: Bytes, delimiter: String, depth: i64) -> Self {
        Self {
            prefix,
            delimiter: match delimiter.is_empty() {
                true => "/".to_owned(),
                false => delimiter,
            },
            depth: usize::try_from(depth).unwrap_or(0).max(1),
        }
    }

    /// All keys with the prefix.
    pub(super) fn range(&self) -> KeyRange {
        let start = match self.prefix.is_empty() {
            true => Bytes::from_static(b"\0"),
            false => self.prefix.clone(),
        };
        KeyRange::from_parts(start, prefix_end(&self.prefix))
    }

    /// The group of a key: all of the key if it has too few segments. Returns `None` for a key without the prefix.
    pub(super) fn name<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let delimiter = self.delimiter.as_bytes();
        let mut rest = key.strip_prefix(&self.prefix[..])?;
        while let Some(more) = rest.strip_prefix(delimiter) {
            rest = more;
        }
        for _ in 0..self.depth {
            let mut places = rest.windows(delimiter.len());
            let Some(at) = places.position(|bytes| bytes == delimiter) else {
                return Some(key);
            };
            rest = &rest[at + delimiter.len()..];
        }
        Some(&key[..key.len() - rest.len()])
    }
}

/// The sums of [`Api::usage`]. Keys come in order, so the keys of a group follow one another.
struct Measured {
    groups: Groups,
    current: Usage,
    total: Usage,
    largest: Largest<Usage>,
    /// All keys with the prefix were read.
    is_complete: bool,
}

impl Measured {
    fn new(groups: Groups, limit: usize) -> Self {
        let total = Usage {
            name: groups.prefix.clone(),
            ..Usage::default()
        };
        Self {
            groups,
            current: Usage::default(),
            total,
            largest: Largest::new(limit),
            is_complete: false,
        }
    }

    fn add(&mut self, key: &Key, version: &FileVersion, is_newest: bool) {
        let Some(name) = self.groups.name(key) else {
            self.is_complete = true;
            return;
        };
        if self.current.name != name {
            self.end_group();
            self.current.name = Bytes::copy_from_slice(name);
        }
        let bytes = encode::count(version.quota_bytes(key));
        for sum in [&mut self.current, &mut self.total] {
            sum.total_bytes += bytes;
            if is_newest && version.count > 0 {
                sum.keys += 1;
                sum.value_bytes += encode::count(version.value.len() as u64);
            } else {
                sum.history_bytes += bytes;
            }
        }
    }

    fn end_group(&mut self) {
        let group = std::mem::take(&mut self.current);
        if group.total_bytes > 0 {
            self.largest.add(group.total_bytes.unsigned_abs(), || group);
        }
    }
}

/// The sums of [`Api::writes`].
struct Counted {
    groups: Groups,
    counts: HashMap<Bytes, u64>,
    total: u64,
    /// Wall-clock times of the first and the last change.
    times: Option<(u64, u64)>,
    /// There were more than [`MAX_GROUPS`].
    has_overflowed: bool,
}

impl Counted {
    /// Counts a piece of the changes from `at` on. Returns the next position, or `None` after the last change.
    fn add_piece(&mut self, store: &Store, at: Position) -> Option<Position> {
        let mut next = None;
        for (index, change) in store.changes_from(at).enumerate() {
            if index == PIECE {
                return next;
            }
            next = Some(Position {
                revision: change.revision,
                sub: change.sub + 1,
            });
            let Some(name) = self.groups.name(&change.key) else {
                continue;
            };
            if change.kind == KeyKind::Dir {
                continue;
            }
            self.total += 1;
            let first = self.times.map_or(change.wall.0, |(first, _)| first);
            self.times = Some((first, change.wall.0));
            if let Some(count) = self.counts.get_mut(name) {
                *count += 1;
            } else if self.counts.len() < MAX_GROUPS {
                self.counts.insert(Bytes::copy_from_slice(name), 1);
            } else {
                self.has_overflowed = true;
            }
        }
        None
    }

    fn into_response(self, limit: usize) -> WritesResponse {
        let mut largest = Largest::new(limit);
        let mut counts = Vec::from_iter(self.counts);
        counts.sort_unstable();
        for (name, count) in counts {
            largest.add(count, || Writes {
                name,
                count: encode::count(count),
            });
        }
        let (groups, more) = largest.into_items();
        let (first_at, last_at) = self.times.unwrap_or_default();
        WritesResponse {
            groups,
            total: Some(Writes {
                name: self.groups.prefix,
                count: encode::count(self.total),
            }),
            more: more || self.has_overflowed,
            first_at,
            last_at,
            ..WritesResponse::default()
        }
    }
}

impl Api {
    /// Answers `Usage`.
    pub(super) async fn usage(
        &self,
        requester: &Requester,
        request: UsageRequest,
    ) -> Result<Bytes, Status> {
        let groups = Groups::new(request.prefix, request.delimiter, request.depth);
        let range = groups.range();
        self.permit(requester, |_, rights| rights.may_read(&range))
            .await?;
        let mut after = Some((Key::from(&groups.prefix[..]), Revision::ZERO));
        let mut last = self.revision();
        let mut measured = Measured::new(groups, limit(request.limit, LIMIT));
        while !measured.is_complete {
            long_read_turn().await;
            let machine = self.node.machine();
            let store = machine.store();
            if store.oldest() > last {
                last = store.revision();
            }
            let kept = (store.oldest(), last);
            let mut add = |key: &Key, version: &FileVersion, is_newest| {
                measured.add(key, version, is_newest);
            };
            let more = store.kept_versions(&mut after, kept, PIECE, &mut add);
            measured.is_complete |= !more;
        }
        measured.end_group();
        let (groups, more) = measured.largest.into_items();
        Ok(framed(&UsageResponse {
            header: Some(self.header(last)),
            groups,
            total: Some(measured.total),
            more,
        }))
    }

    /// Answers `Writes`.
    pub(super) async fn writes(
        &self,
        requester: &Requester,
        request: WritesRequest,
    ) -> Result<Bytes, Status> {
        let groups = Groups::new(request.prefix, request.delimiter, request.depth);
        let range = groups.range();
        self.permit(requester, |_, rights| rights.may_read(&range))
            .await?;
        let (first, latest) = {
            let machine = self.node.machine();
            (
                first_counted(machine.store(), request.since_revision),
                machine.store().revision(),
            )
        };
        let mut counted = Counted {
            groups,
            counts: HashMap::new(),
            total: 0,
            times: None,
            has_overflowed: false,
        };
        let mut next = Some(Position::start_of(first));
        while let Some(at) = next {
            long_read_turn().await;
            next = counted.add_piece(self.node.machine().store(), at);
        }
        Ok(framed(&WritesResponse {
            header: Some(self.header(latest)),
            since_revision: first.previous().to_wire(),
            ..counted.into_response(limit(request.limit, LIMIT))
        }))
    }
}

/// The first revision whose changes are counted.
fn first_counted(store: &Store, since: i64) -> Revision {
    let since = Revision::from_wire(since);
    let most = since.map_or(CHANGES, |_| MAX_CHANGES);
    let first = store.revision_at(store.history_len().saturating_sub(most));
    let first = first.unwrap_or(store.revision().next());
    since.map_or(first, |since| {
        first.max(since.min(Revision::MAX_LOADED).next())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_the_prefix_and_the_next_segments() {
        let name = |prefix: &str, delimiter: &str, depth, key: &str| {
            let groups = Groups::new(prefix.to_owned().into(), delimiter.to_owned(), depth);
            let name = groups.name(key.as_bytes());
            name.map(|name| String::from_utf8(name.to_vec()).expect("text"))
        };
        for (prefix, delimiter, depth, key, group) in [
            ("", "", 0, "a/b/c", "a/"),
            ("", "", 1, "/a/b/c", "/a/"),
            ("", "", 2, "/a/b/c", "/a/b/"),
            ("", "", 3, "/a/b/c", "/a/b/c"),
            ("", "", 1, "a", "a"),
            ("/a", "", 1, "/a/b/c", "/a/b/"),
            ("/a/", "", 1, "/a/b/c", "/a/b/"),
            ("/a/", "", 1, "/a/b", "/a/b"),
            ("/a", "", 1, "/ab/c", "/ab/"),
            ("", "::", 1, "a:b::c::d", "a:b::"),
            ("", ".", 1, "a.b/c", "a."),
            ("", "", 1, "//", "//"),
        ] {
            let found = name(prefix, delimiter, depth, key);
            assert_eq!(
                found.as_deref(),
                Some(group),
                "{prefix} {delimiter} {depth} {key}"
            );
        }
        assert_eq!(name("/a/", "", 1, "/b/c"), None);
    }
}
