//! Describes how two responses differ. In each pair, etcd's comes first and the copy's second.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse};
use quorate_proto::mvccpb::{Event, KeyValue};

/// Printed bytes of a key or a value.
const MAX_QUOTED_BYTES: usize = 512;

pub(super) struct Difference {
    /// A key or a range. The report has one line for each.
    pub(super) subject: String,
    pub(super) detail: String,
}

/// A revision, and a key that it writes.
pub(super) type VersionId = (i64, Bytes);

pub(super) fn version_id(kv: &KeyValue) -> VersionId {
    (kv.mod_revision, kv.key.clone())
}

pub(super) fn of_ranges(
    request: &RangeRequest,
    responses: [&RangeResponse; 2],
    show_values: bool,
) -> Vec<Difference> {
    let [old, new] = responses;
    if (&old.kvs, old.count, old.more) == (&new.kvs, new.count, new.more) {
        return Vec::new();
    }
    // A key after the end of a limited response is not missing.
    let limited = responses.iter().filter(|response| response.more);
    let ends = limited.filter_map(|response| Some(&response.kvs.last()?.key));
    let end = ends.min();
    let is_covered = |kv: &&KeyValue| end.is_none_or(|end| kv.key <= *end);
    let kvs = responses.map(|response| response.kvs.iter().filter(is_covered));
    let mut differences = of_lists(kvs, |kv| (request.revision, kv.key.clone()), show_values);
    if differences.is_empty() {
        let [old, new] = responses.map(|response| {
            let keys = response.kvs.len();
            let count = response.count;
            let more = response.more;
            format!("{keys} of {count} keys (more: {more})")
        });
        differences.push(Difference {
            subject: format!("the range from {}", quote(&request.key)),
            detail: format!(
                "at revision {} differs in count or order: {old} in etcd, {new} in the copy",
                request.revision
            ),
        });
    }
    differences
}

pub(super) fn of_events(events: [&[Event]; 2], show_values: bool) -> Vec<Difference> {
    let kvs = events.map(|events| events.iter().filter_map(|event| event.kv.as_ref()));
    let mut differences = of_lists(kvs, version_id, show_values);
    let [old, new] = events;
    if differences.is_empty() && old != new {
        // Both have the same versions, so name the first event that is out of place.
        let equal = old.iter().zip(new).take_while(|(old, new)| old == new);
        let position = equal.count();
        let event = old.get(position).or(new.get(position));
        let kv = event.and_then(|event| event.kv.as_ref());
        differences.extend(kv.map(|kv| of_version(&version_id(kv), [Some(kv); 2], show_values)));
    }
    differences
}

/// Compares the versions that have the same `id`.
fn of_lists<'a>(
    lists: [impl Iterator<Item = &'a KeyValue>; 2],
    id: impl Fn(&KeyValue) -> VersionId,
    show_values: bool,
) -> Vec<Difference> {
    let mut pairs = BTreeMap::<_, [Option<&KeyValue>; 2]>::new();
    for (side, list) in lists.into_iter().enumerate() {
        for kv in list {
            pairs.entry(id(kv)).or_default()[side] = Some(kv);
        }
    }
    let unequal = pairs.into_iter().filter(|(_, [old, new])| old != new);
    unequal.map(|(id, pair)| of_version(&id, pair, show_values)).collect()
}

/// Describes a version that is known to differ.
pub(super) fn of_version(
    id: &VersionId,
    pair: [Option<&KeyValue>; 2],
    show_values: bool,
) -> Difference {
    let (revision, key) = id;
    let problem = match pair {
        [Some(old), Some(new)] if old == new => "the order or type of events differs".to_owned(),
        [Some(old), Some(new)] => unequal_fields(old, new, show_values).join("; "),
        [Some(old), None] if old.version == 0 => "not deleted in the copy".to_owned(),
        [None, Some(new)] if new.version == 0 => "deleted only in the copy".to_owned(),
        [_, None] => "missing in the copy".to_owned(),
        [None, _] => "only in the copy".to_owned(),
    };
    Difference { subject: quote(key), detail: format!("at revision {revision}: {problem}") }
}

fn unequal_fields(old: &KeyValue, new: &KeyValue, show_values: bool) -> Vec<String> {
    let mut fields = Vec::new();
    if old.value != new.value {
        let describe = |value: &Bytes| {
            if show_values { quote(value) } else { format!("{} bytes", value.len()) }
        };
        let old = describe(&old.value);
        let new = describe(&new.value);
        fields.push(format!("the value differs ({old} in etcd, {new} in the copy)"));
    }
    for (name, old, new) in [
        ("create_revision", old.create_revision, new.create_revision),
        ("mod_revision", old.mod_revision, new.mod_revision),
        ("version", old.version, new.version),
        ("lease", old.lease, new.lease),
    ] {
        if old != new {
            fields.push(format!("{name} is {old} in etcd, {new} in the copy"));
        }
    }
    fields
}

pub(super) fn quote(bytes: &[u8]) -> String {
    let (start, rest) = bytes.split_at(bytes.len().min(MAX_QUOTED_BYTES));
    let ellipsis = if rest.is_empty() { "" } else { "…" };
    format!("\"{}\"{ellipsis}", start.escape_ascii())
}
