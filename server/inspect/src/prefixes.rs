//! Space and recent changes of keys, grouped by prefix, or by the kind or namespace of Kubernetes'
//! objects. These are taken from the keys: no value is read.
//!
//! Keys and changes are read in pieces, between which other requests are served. Meanwhile, the
//! state may change: the sums are approximate. Keys are searched for delimiters between these
//! steps.

use std::borrow::Cow;
use std::collections::HashMap;
use std::time::SystemTime;

use bytes::Bytes;
use quorate_api::grpc::{self, framed};
use quorate_kubernetes::{DEFAULT_ROOT, ObjectKey};
use quorate_net::backpressure::long_read_turn;
use quorate_net::memory::CallMemory;
use quorate_node::Pace;
use quorate_node::list::{Largest, truncate_list};
use quorate_proto::inspect::{
    Grouping, Usage, UsageRequest, UsageResponse, Writes, WritesRequest, WritesResponse,
};
use quorate_proto::list::limit;
use quorate_proto::recipes::below;
use quorate_proto::time::unix_ms;
use quorate_store::{Key, KeyKind, KeyRange, KeyVersion, Position, Requester, Revision, Store};
use tonic::Status;

use crate::handlers::InspectApi;

const LIMIT: usize = 100;
/// Number of versions or changes that are read in one step.
const STEP_ITEMS: usize = 2_048;
/// Number of changes that are counted by default, and the most that a client can request.
const DEFAULT_CHANGES: usize = 10_000;
const MAX_CHANGES: usize = 100_000;
/// Maximum number of groups in a [`Sums`]. A single command can delete a million keys.
const MAX_GROUPS: usize = 100_000;
/// Maximum total length of their names, in bytes.
const MAX_GROUP_BYTES: usize = 16 << 20;
/// Groups of this many bytes fit into what each call reserves. Further ones reserve more.
const RESERVATION_STEP_BYTES: usize = 1 << 20;
/// Longest delimiter, in bytes. A search takes the product of its length and the key's.
const MAX_DELIMITER_BYTES: usize = 64;
/// Maximum number of segments in the name of a group.
const MAX_DEPTH: i64 = 1_000;

/// Assigns the keys with a prefix to groups, by default by their next segments.
pub(crate) struct Groups {
    prefix: Bytes,
    delimiter: String,
    depth: usize,
    grouping: Grouping,
    kubernetes_root: String,
}

impl Groups {
    /// # Errors
    /// If the delimiter or the depth exceeds its limit.
    pub(crate) fn new(prefix: Bytes, delimiter: String, depth: i64) -> Result<Self, Status> {
        if delimiter.len() > MAX_DELIMITER_BYTES {
            return Err(Status::invalid_argument(format!(
                "the delimiter is too long ({} bytes): use at most {MAX_DELIMITER_BYTES}",
                delimiter.len()
            )));
        }
        if depth > MAX_DEPTH {
            let reason = format!("depth {depth} is too large: use at most {MAX_DEPTH}");
            return Err(Status::invalid_argument(reason));
        }
        Ok(Self {
            prefix,
            delimiter: if delimiter.is_empty() { "/".to_owned() } else { delimiter },
            depth: usize::try_from(depth).unwrap_or(0).max(1),
            grouping: Grouping::ByPrefix,
            kubernetes_root: String::new(),
        })
    }

    /// Sets the grouping, from the fields of a request.
    ///
    /// # Errors
    /// If it is unknown.
    fn by(mut self, grouping: i32, kubernetes_root: &str) -> Result<Self, Status> {
        let unknown = |_| Status::invalid_argument(format!("unknown grouping {grouping}"));
        self.grouping = Grouping::try_from(grouping).map_err(unknown)?;
        let root = if kubernetes_root.is_empty() { DEFAULT_ROOT } else { kubernetes_root };
        self.kubernetes_root = root.trim_end_matches('/').into();
        // Kinds and namespaces exist only under the Kubernetes root, so scan nothing else.
        if !self.is_in_key_order() && self.prefix.is_empty() {
            self.prefix = format!("{}/", self.kubernetes_root).into();
        }
        Ok(self)
    }

    /// Whether the keys of each group follow one another.
    fn is_in_key_order(&self) -> bool {
        match self.grouping {
            Grouping::ByPrefix | Grouping::ByKey => true,
            Grouping::ByKind | Grouping::ByNamespace => false,
        }
    }

    /// The name of a key's group; `None` if it belongs to none.
    fn group<'a>(&self, key: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        if !key.starts_with(&self.prefix) {
            return None;
        }
        let object = || ObjectKey::parse(&self.kubernetes_root, key);
        Some(match self.grouping {
            Grouping::ByPrefix => self.name(key)?.into(),
            Grouping::ByKey => key.into(),
            Grouping::ByKind => object()?.qualified_resource().into_bytes().into(),
            Grouping::ByNamespace => object()?.namespace.unwrap_or_default().as_bytes().into(),
        })
    }

    /// All keys with the prefix.
    pub(crate) fn range(&self) -> KeyRange {
        below(&self.prefix)
    }

    /// The prefix and the next segments of a key: all of the key if it has too few segments.
    /// Returns `None` for a key without the prefix.
    pub(crate) fn name<'a>(&self, key: &'a [u8]) -> Option<&'a [u8]> {
        let delimiter = self.delimiter.as_bytes();
        let mut rest = key.strip_prefix(&self.prefix[..])?;
        // Leading delimiters do not count, or all keys that start with `/` would form one group.
        while let Some(more) = rest.strip_prefix(delimiter) {
            rest = more;
        }
        for _ in 0..self.depth {
            let mut windows = rest.windows(delimiter.len());
            let Some(at) = windows.position(|bytes| bytes == delimiter) else {
                return Some(key);
            };
            rest = &rest[at + delimiter.len()..];
        }
        Some(&key[..key.len() - rest.len()])
    }
}

/// A sum for each group, with a limit on their number and on the length of their names.
#[derive(Default)]
struct Sums<T> {
    by_name: HashMap<Bytes, T>,
    /// Total length of the names.
    name_bytes: usize,
    /// The memory that the call has reserved for them, in bytes.
    reserved_bytes: usize,
    /// There were more than [`MAX_GROUPS`] or [`MAX_GROUP_BYTES`], or than fit into the memory.
    has_overflowed: bool,
}

impl<T: Default> Sums<T> {
    /// Changes the sum of a group, unless it is new and there is no room for it.
    fn update(&mut self, memory: &CallMemory<'_>, name: &[u8], add: impl FnOnce(&mut T)) {
        if let Some(sum) = self.by_name.get_mut(name) {
            add(sum);
        } else if !self.has_overflowed && self.make_room(memory, name) {
            self.name_bytes += name.len();
            let name = Bytes::copy_from_slice(name);
            add(self.by_name.entry(name).or_default());
        } else {
            self.has_overflowed = true;
        }
    }

    /// Whether another group fits.
    fn make_room(&mut self, memory: &CallMemory<'_>, name: &[u8]) -> bool {
        let count = self.by_name.len();
        if count == MAX_GROUPS || self.name_bytes >= MAX_GROUP_BYTES {
            return false;
        }
        // The table doubles, and is then copied to a list.
        let bytes = self.name_bytes + name.len() + 4 * count * size_of::<(Bytes, T)>();
        if bytes > self.reserved_bytes + RESERVATION_STEP_BYTES {
            if memory.try_reserve((bytes - self.reserved_bytes) as u64).is_err() {
                return false;
            }
            self.reserved_bytes = bytes;
        }
        true
    }

    /// Returns the sums, sorted by name.
    fn into_sorted(self) -> Vec<(Bytes, T)> {
        let mut sums: Vec<_> = self.by_name.into_iter().collect();
        sums.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        sums
    }
}

/// The sums of [`InspectApi::usage`].
struct UsageSums {
    groups: Groups,
    /// The group of the last key, if the keys of a group follow one another. There may be millions
    /// of such groups, so only the largest are kept.
    current: Usage,
    largest: Largest<Usage>,
    /// All groups, otherwise.
    unordered: Sums<Usage>,
    total: Usage,
    /// All keys with the prefix were read.
    is_complete: bool,
}

impl UsageSums {
    fn new(groups: Groups, limit: usize) -> Self {
        let total = Usage { name: groups.prefix.clone(), ..Usage::default() };
        Self {
            groups,
            current: Usage::default(),
            largest: Largest::new(limit),
            unordered: Sums::default(),
            total,
            is_complete: false,
        }
    }

    /// Adds a version of a key. `value_bytes` is `None` unless it is the key's current version.
    fn add(
        &mut self,
        memory: &CallMemory<'_>,
        key: &Key,
        quota_bytes: u64,
        value_bytes: Option<usize>,
    ) {
        let Some(name) = self.groups.group(key) else {
            // Keys arrive in order, so the first one outside the prefix ends the scan.
            self.is_complete = !key.starts_with(&self.groups.prefix);
            return;
        };
        let bytes = grpc::count(quota_bytes);
        let add = |sum: &mut Usage| {
            sum.total_bytes += bytes;
            if let Some(value_bytes) = value_bytes {
                sum.keys += 1;
                sum.value_bytes += grpc::count(value_bytes as u64);
            } else {
                sum.history_bytes += bytes;
            }
        };
        add(&mut self.total);
        if !self.groups.is_in_key_order() {
            return self.unordered.update(memory, &name, add);
        }
        if self.current.name != *name {
            self.end_group();
            // Shares the memory of the key: thousands of long names may be kept.
            self.current.name = Bytes::from_owner(key.clone()).slice(..name.len());
        }
        add(&mut self.current);
    }

    fn end_group(&mut self) {
        let group = std::mem::take(&mut self.current);
        if group.total_bytes > 0 {
            self.largest.add(group.total_bytes.unsigned_abs(), || group);
        }
    }

    fn into_response(mut self) -> UsageResponse {
        self.end_group();
        let has_overflowed = self.unordered.has_overflowed;
        // Sorted, so that ties do not depend on the order of the hash map.
        for (name, sum) in self.unordered.into_sorted() {
            let weight = sum.total_bytes.unsigned_abs();
            self.largest.add(weight, || Usage { name, ..sum });
        }
        let (mut groups, mut more) = self.largest.into_items();
        more |= truncate_list(&mut groups);
        UsageResponse {
            header: None,
            groups,
            total: Some(self.total),
            more: more || has_overflowed,
            grouping: self.groups.grouping.into(),
        }
    }
}

/// The sums of [`InspectApi::writes`].
struct WriteSums {
    groups: Groups,
    counts: Sums<u64>,
    total: u64,
    /// Wall-clock time of the first change; 0 while `total` is 0.
    first_at: u64,
    /// Wall-clock time of the last change.
    last_at: u64,
}

impl WriteSums {
    fn new(groups: Groups) -> Self {
        Self { groups, counts: Sums::default(), total: 0, first_at: 0, last_at: 0 }
    }

    fn add(&mut self, memory: &CallMemory<'_>, key: &Key, wall_ms: u64) {
        let Some(name) = self.groups.group(key) else {
            return;
        };
        if self.total == 0 {
            self.first_at = wall_ms;
        }
        self.last_at = wall_ms;
        self.total += 1;
        self.counts.update(memory, &name, |count| *count += 1);
    }

    fn into_response(self, limit: usize) -> WritesResponse {
        let mut largest = Largest::new(limit);
        let has_overflowed = self.counts.has_overflowed;
        for (name, count) in self.counts.into_sorted() {
            largest.add(count, || Writes { name, count: grpc::count(count) });
        }
        let (mut groups, mut more) = largest.into_items();
        more |= truncate_list(&mut groups);
        WritesResponse {
            groups,
            total: Some(Writes { name: self.groups.prefix, count: grpc::count(self.total) }),
            more: more || has_overflowed,
            first_at: self.first_at,
            last_at: self.last_at,
            grouping: self.groups.grouping.into(),
            ..WritesResponse::default()
        }
    }
}

impl InspectApi<'_> {
    /// Answers `Usage`.
    pub(crate) async fn usage(
        &self,
        requester: &Requester,
        request: UsageRequest,
    ) -> Result<Bytes, Status> {
        let groups = Groups::new(request.prefix, request.delimiter, request.depth)?;
        let groups = groups.by(request.grouping, &request.kubernetes_root)?;
        let range = groups.range();
        self.api.permit_read(requester, &range).await?;
        let mut cursor = Some((Key::from(&groups.prefix[..]), Revision::ZERO));
        let mut last = self.api.revision();
        let mut usage = UsageSums::new(groups, limit(request.limit, LIMIT));
        while !usage.is_complete {
            let mut piece = Vec::new();
            long_read_turn(self.memory).await;
            let step = self.api.node.reader().view(|store| {
                // A compaction has overtaken the scan. Continue at the current revision instead of
                // failing, since the sums are approximate anyway.
                if store.oldest() > last {
                    last = store.revision();
                }
                let mut add = |key: &Key, version: &KeyVersion, is_newest: bool| {
                    let value_bytes =
                        (is_newest && version.count() > 0).then(|| version.value_len());
                    piece.push((key.clone(), version.quota_bytes(key), value_bytes));
                };
                store.retained_versions(&mut cursor, store.oldest(), last, STEP_ITEMS, &mut add)
            });
            let more = step.await;
            // Group the keys outside the store's lock: searching long keys takes time.
            let mut pace = Pace::default();
            for (key, quota_bytes, value_bytes) in piece {
                pace.wait(self.memory, &key).await;
                usage.add(self.memory, &key, quota_bytes, value_bytes);
                if usage.is_complete {
                    break;
                }
            }
            usage.is_complete |= !more;
        }
        Ok(framed(&UsageResponse { header: Some(self.api.header(last)), ..usage.into_response() }))
    }

    /// Answers `Writes`.
    pub(crate) async fn writes(
        &self,
        requester: &Requester,
        request: WritesRequest,
    ) -> Result<Bytes, Status> {
        let groups = Groups::new(request.prefix, request.delimiter, request.depth)?;
        let groups = groups.by(request.grouping, &request.kubernetes_root)?;
        let range = groups.range();
        self.api.permit_read(requester, &range).await?;
        let since = request.since_revision;
        let bounds = |store: &Store| (first_counted(store, since), store.revision());
        let (first, latest) = self.api.view(bounds).await;
        let mut writes_by_group = WriteSums::new(groups);
        let mut next = Some(Position::start_of(first));
        let mut period_start = None;
        while let Some(at) = next {
            long_read_turn(self.memory).await;
            let step = self.api.node.reader().view(|store| changes(store, at));
            let (piece, rest) = step.await;
            let mut pace = Pace::default();
            for (key, wall_ms) in piece {
                pace.wait(self.memory, &key).await;
                period_start.get_or_insert(wall_ms);
                writes_by_group.add(self.memory, &key, wall_ms);
            }
            next = rest;
        }
        let period_ms = match period_start {
            None | Some(0) => 0,
            Some(start) => unix_ms(SystemTime::now()).saturating_sub(start).max(1),
        };
        Ok(framed(&WritesResponse {
            period_ms,
            header: Some(self.api.header(latest)),
            since_revision: first.previous().to_wire(),
            ..writes_by_group.into_response(limit(request.limit, LIMIT))
        }))
    }
}

/// Returns the keys and wall-clock times of a piece of the changes from `at` on, and the position
/// of the next piece if there is one.
fn changes(store: &Store, at: Position) -> (Vec<(Key, u64)>, Option<Position>) {
    let mut changes = store.changes_from(at);
    let piece = changes.by_ref().take(STEP_ITEMS);
    // v2 directories are in the history too, but they are not keys.
    let keys = piece.filter(|change| change.kind != KeyKind::Dir);
    let keys: Vec<_> = keys.map(|change| (change.key.clone(), change.wall.0)).collect();
    let next = changes.next().map(|change| Position { revision: change.revision, sub: change.sub });
    (keys, next)
}

/// The first revision whose changes are counted.
fn first_counted(store: &Store, since: i64) -> Revision {
    let since = Revision::from_wire(since);
    let max_changes = since.map_or(DEFAULT_CHANGES, |_| MAX_CHANGES);
    let first = store.revision_at(store.history_len().saturating_sub(max_changes));
    let first = first.unwrap_or(store.revision().next());
    since.map_or(first, |since| {
        // `since` comes from the client, so clamp it before adding one.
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
            let groups = groups.unwrap();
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
            assert_eq!(found.as_deref(), Some(group), "{prefix} {delimiter} {depth} {key}");
        }
        assert_eq!(name("/a/", "", 1, "/b/c"), None);
    }

    #[test]
    fn namespaces_beyond_the_limit_count_only_in_the_total() {
        let groups = Groups::new(Bytes::new(), String::new(), 1).unwrap();
        let groups = groups.by(Grouping::ByNamespace.into(), "").unwrap();
        let mut usage = UsageSums::new(groups, 10 * MAX_GROUPS);
        for number in 0..5 * MAX_GROUPS {
            let key = Key::from(format!("/registry/pods/{number}/a").into_bytes());
            usage.add(&CallMemory::for_member(), &key, 1, Some(1));
        }
        assert_eq!(usage.unordered.by_name.len(), MAX_GROUPS);
        let response = usage.into_response();
        assert!(response.more);
        assert_eq!(response.total.unwrap().keys, 5 * MAX_GROUPS as i64);
    }

    #[test]
    fn long_delimiters_and_great_depths_are_refused() {
        let new = |bytes, depth| Groups::new(Bytes::new(), "a".repeat(bytes), depth).map(drop);
        assert!(new(MAX_DELIMITER_BYTES, MAX_DEPTH).is_ok());
        for (bytes, depth) in [(MAX_DELIMITER_BYTES + 1, 1), (300_000, 1), (1, i64::MAX)] {
            let status = new(bytes, depth).unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument);
        }
    }

    #[test]
    fn the_names_of_counted_groups_and_the_response_are_limited_in_bytes() {
        let mut writes_by_group =
            WriteSums::new(Groups::new(Bytes::new(), String::new(), 1).unwrap());
        for byte in b'A'..=b'Z' {
            writes_by_group.add(&CallMemory::for_member(), &Key::from(vec![byte; 1 << 20]), 0);
        }
        let name_bytes = writes_by_group.counts.name_bytes;
        assert_eq!((name_bytes, writes_by_group.total), (MAX_GROUP_BYTES, 26));
        let response = writes_by_group.into_response(LIMIT);
        assert_eq!((response.groups.len(), response.more), (2, true));
    }
}
