//! Compares two objects by field.

use std::collections::BTreeSet;
use std::fmt;

use serde_json::Value;

use crate::error::Error;
use crate::yaml;

/// The fields that identify an item of a list, as Kubernetes' merge keys do. The first one that is
/// a unique string in all items counts.
const MERGE_KEYS: [&str; 3] = ["name", "type", "manager"];

/// A field that differs. It prints as `spec.replicas 3 → 0`, with `(none)` for a missing side.
#[derive(Debug, Eq, PartialEq)]
pub struct Change {
    /// For example `spec.containers[web].image`, `spec.finalizers[0]` or `data["a.conf"]`.
    pub path: String,
    /// The value as YAML on one line; `None` if the field was added.
    pub before: Option<String>,
    /// Likewise; `None` if the field was removed.
    pub after: Option<String>,
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let before = self.before.as_deref().unwrap_or("(none)");
        let after = self.after.as_deref().unwrap_or("(none)");
        write!(f, "{} {before} → {after}", self.path)
    }
}

/// A value before and after; `None` where it is missing.
type Pair<'a> = [Option<&'a Value>; 2];

/// Returns the fields without children that differ, unless their paths exceed `max_bytes`.
pub(crate) fn changes(
    before: &Value,
    after: &Value,
    max_bytes: usize,
) -> Result<Vec<Change>, Error> {
    let mut comparison = Comparison { max_bytes, ..Comparison::default() };
    comparison.compare([Some(before), Some(after)])?;
    Ok(comparison.changes)
}

#[derive(Default)]
struct Comparison {
    path: String,
    changes: Vec<Change>,
    /// The size of the paths in `changes`.
    bytes: usize,
    max_bytes: usize,
}

impl Comparison {
    fn compare(&mut self, pair: Pair<'_>) -> Result<(), Error> {
        if pair[0] == pair[1] {
            return Ok(());
        }
        let children = [entries(pair), items(pair)].concat();
        // An empty object or list that gets children has no change of its own.
        let is_container = |value: &&Value| value.is_object() || value.is_array();
        let is_leaf = |value: &&Value| children.is_empty() || !is_container(value);
        let [before, after] = pair.map(|value| value.filter(is_leaf).map(yaml::scalar));
        if before != after {
            self.bytes += self.path.len();
            if self.bytes > self.max_bytes {
                return Err(Error::TooLarge);
            }
            let path = self.path.trim_start_matches('.').to_owned();
            (self.changes).push(Change { path, before, after });
        }
        let length = self.path.len();
        for (step, pair) in children {
            self.path += &step;
            self.compare(pair)?;
            self.path.truncate(length);
        }
        Ok(())
    }
}

fn is_simple(name: &str) -> bool {
    let is_simple = |c: char| c.is_ascii_alphanumeric() || "-_#".contains(c);
    !name.is_empty() && name.chars().all(is_simple)
}

/// Pairs the entries of objects, each with its step of the path.
fn entries(pair: Pair<'_>) -> Vec<(String, Pair<'_>)> {
    let maps = pair.map(|value| value?.as_object());
    let names: BTreeSet<_> = maps.iter().flatten().flat_map(|map| map.keys()).collect();
    let entry = |name: &String| {
        let step =
            if is_simple(name) { format!(".{name}") } else { format!("[{}]", yaml::quoted(name)) };
        (step, maps.map(|map| map?.get(name)))
    };
    names.into_iter().map(entry).collect()
}

/// Pairs the items of lists by a merge key, so that an insertion does not change all later items.
/// Pairs them by position if they have none, or if their order has changed.
fn items(pair: Pair<'_>) -> Vec<(String, Pair<'_>)> {
    let lists = pair.map(|value| value.and_then(Value::as_array).map_or(&[][..], |items| items));
    MERGE_KEYS
        .into_iter()
        .find_map(|key| items_by_key(lists.map(|list| list.iter().collect()), key))
        .or_else(|| conditions(lists))
        .unwrap_or_else(|| {
            let item = |at| (format!("[{at}]"), lists.map(|list| list.get(at)));
            (0..lists[0].len().max(lists[1].len())).map(item).collect()
        })
}

/// Pairs conditions by their type, unless only their order has changed. Controllers move the one
/// that they update to the end.
fn conditions(lists: [&[Value]; 2]) -> Option<Vec<(String, Pair<'_>)>> {
    let mut lists = lists.map(|list| list.iter().collect::<Vec<_>>());
    for list in &mut lists {
        list.sort_by_key(|item| item["type"].as_str());
    }
    let are_conditions = lists.iter().flatten().all(|item| item["status"].is_string());
    (are_conditions && lists[0] != lists[1]).then(|| items_by_key(lists, "type"))?
}

fn items_by_key<'a>(lists: [Vec<&'a Value>; 2], key: &str) -> Option<Vec<(String, Pair<'a>)>> {
    let names = |list: &[&'a Value]| {
        let names: Option<Vec<_>> = list.iter().map(|&item| item.get(key)?.as_str()).collect();
        let names = names?;
        let set: BTreeSet<_> = names.iter().copied().collect();
        (set.len() == names.len()).then_some((names, set))
    };
    let (old, old_set) = names(&lists[0])?;
    let (new, new_set) = names(&lists[1])?;
    let [old_items, new_items] = lists;
    let mut old = old.into_iter().zip(old_items).peekable();
    let mut new = new.into_iter().zip(new_items).peekable();
    let mut items = Vec::new();
    loop {
        let (name, pair) = if let Some(entry) = old.next_if(|entry| !new_set.contains(entry.0)) {
            (entry.0, [Some(entry.1), None])
        } else if let Some(entry) = new.next_if(|entry| !old_set.contains(entry.0)) {
            (entry.0, [None, Some(entry.1)])
        } else {
            match old.next().zip(new.next()) {
                Some((old, new)) if old.0 == new.0 => (old.0, [Some(old.1), Some(new.1)]),
                Some(_) => return None,
                None => return Some(items),
            }
        };
        items.push((format!("[{}]", yaml::string(name)), pair));
    }
}
