//! Describes a write of an object in one line, and finds its field manager.

use serde_json::Value;

use crate::difference::Change;
use crate::object::{Object, View, items, managed_fields};

/// The number of fields that a summary names.
const MAX_FIELDS: usize = 3;
/// Maximum length of a path or a value in a summary, in characters.
const MAX_CHARS: usize = 100;
/// The number of children of a managed field that are examined. Each may cost a search of a list.
const MAX_OWNED: usize = 256;

/// What one write has done to an object. It never has the data of a Secret (DECODE-3).
#[derive(Debug, Default, Eq, PartialEq)]
pub struct Summary {
    /// For example `spec.replicas 3 → 0`, or `created Deployment`.
    pub text: String,
    /// The field manager that wrote, such as `kubectl-edit`. Empty if `managedFields` do not show
    /// it: they record neither deletions nor the removal of fields.
    pub manager: String,
    /// Whether the write only extends a Lease, or the address of an API server.
    pub is_renewal: bool,
}

impl Summary {
    /// Describes the write of `after`. `before` is `None` if the write has created the object.
    pub fn of(before: Option<&Object>, after: &Object) -> Self {
        let mut summary = Self {
            manager: shorten(manager(before, after).unwrap_or_default()),
            ..Self::default()
        };
        let changes = before.map(|before| after.changes_since(before, View::default()));
        summary.text = match changes {
            None => format!("created {}", shorten(after.kind())),
            Some(_) if after.is_terminating() && !before.is_some_and(Object::is_terminating) => {
                "deletion requested".into()
            }
            Some(Err(error)) => error.to_string(),
            Some(Ok(changes)) => {
                summary.is_renewal = is_renewal(after.kind(), &changes);
                describe(changes)
            }
        };
        summary
    }
}

fn is_renewal(kind: &str, changes: &[Change]) -> bool {
    match (kind, changes) {
        ("Lease", [only]) => only.path == "spec.renewTime",
        // The keys below `masterleases`.
        ("Endpoints", [only]) => only.path == "metadata.generation",
        _ => false,
    }
}

fn describe(mut changes: Vec<Change>) -> String {
    // These follow from other changes.
    let is_derived = |change: &Change| {
        change.path == "metadata.generation" || change.path.contains("last-applied-configuration")
    };
    if !changes.iter().all(is_derived) {
        changes.retain(|change| !is_derived(change));
    }
    if changes.is_empty() {
        return "no field changed".into();
    }
    changes.sort_by_key(|change| {
        let is_in = |field| change.path.starts_with(field);
        let path = change.path.to_ascii_lowercase();
        let is_detail = path.ends_with("time") || path.ends_with("message");
        (is_in("metadata"), is_in("status"), is_detail)
    });
    let more = changes.len().saturating_sub(MAX_FIELDS);
    let shortened = changes.iter().take(MAX_FIELDS).map(|change| Change {
        path: shorten(&change.path),
        before: change.before.as_deref().map(shorten),
        after: change.after.as_deref().map(shorten),
    });
    let mut parts: Vec<_> = shortened.map(|change| change.to_string()).collect();
    parts.extend((more > 0).then(|| format!("and {more} more")));
    parts.join(", ")
}

/// Cuts a text, and replaces control characters, because summaries go to terminals.
fn shorten(text: &str) -> String {
    let printable = |c: char| if c.is_control() { '\u{fffd}' } else { c };
    let ellipsis = text.chars().nth(MAX_CHARS).map(|_| '…');
    let start = text.chars().take(MAX_CHARS).map(printable);
    start.chain(ellipsis).collect()
}

/// Returns the manager of a write, unless there are several candidates.
///
/// The API server gives the writer's entry the current time, but only in seconds. So the entries
/// with the latest time are distinguished by the fields that they own.
fn manager<'a>(before: Option<&Object>, after: &'a Object) -> Option<&'a str> {
    let old = before.map_or(&[][..], |before| managed_fields(&before.fields));
    let new = managed_fields(&after.fields);
    let latest = new.iter().map(|entry| entry["time"].as_str()).max()?;
    let versions = [before.map_or(&Value::Null, |before| &before.fields), &after.fields];
    let candidates = new.iter().filter(|entry| entry["time"].as_str() == latest);
    let mut candidates: Vec<_> = candidates.collect();
    if candidates.len() > 1 || old.iter().any(|entry| entry["time"].as_str() >= latest) {
        candidates.retain(|entry| owns_change(&entry["fieldsV1"], versions));
    }
    let name = candidates.first()?["manager"].as_str()?;
    let is_unique = candidates.iter().all(|entry| entry["manager"] == name);
    is_unique.then_some(name)
}

/// Whether a set of fields, in the format `FieldsV1`, has one that was added or changed.
fn owns_change(fields: &Value, [before, after]: [&Value; 2]) -> bool {
    let Some(fields) = fields.as_object() else {
        return false;
    };
    if before == after || after.is_null() {
        return false;
    }
    let owns_child = |(step, fields): (&String, &Value)| match step.split_once(':') {
        Some(("f", name)) => owns_change(fields, [&before[name], &after[name]]),
        // An item of a list, identified by some of its fields.
        Some(("k", key)) => serde_json::from_str(key)
            .is_ok_and(|key| owns_change(fields, [item(before, &key), item(after, &key)])),
        // An item of a set.
        Some(("v", value)) => serde_json::from_str(value).is_ok_and(|value: Value| {
            let has = |set: &Value| set.as_array().is_some_and(|set| set.contains(&value));
            has(after) && !has(before)
        }),
        _ => false,
    };
    fields.is_empty() || fields.iter().take(MAX_OWNED).any(owns_child)
}

fn item<'a>(list: &'a Value, key: &serde_json::Map<String, Value>) -> &'a Value {
    let item = items(list).iter().find(|item| key.iter().all(|(name, value)| item[name] == *value));
    item.unwrap_or(&Value::Null)
}
