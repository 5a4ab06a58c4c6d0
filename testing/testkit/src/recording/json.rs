//! Reads and compares the JSON of recordings.

use serde_json::Value;

/// Decides whether an actual value matches a recorded string. Its first argument is the actual
/// object or array that contains the value.
pub(super) type Matcher<'a> = dyn FnMut(&Value, &str, &Value) -> bool + 'a;

/// Returns the differences between two JSON values. Additional fields are differences, too.
pub(super) fn compare(
    path: &str,
    expected: &Value,
    actual: &Value,
    matcher: &mut Matcher,
) -> Vec<String> {
    let mut differences = Vec::new();
    let mut pending = vec![(path.to_owned(), expected, actual, &Value::Null)];
    while let Some((path, expected, actual, parent)) = pending.pop() {
        match (expected, actual) {
            (Value::Object(recorded), Value::Object(fields)) => {
                for (name, expected) in recorded {
                    let path = format!("{path}.{name}");
                    match fields.get(name) {
                        Some(field) => pending.push((path, expected, field, actual)),
                        None => differences.push(format!("{path}: missing")),
                    }
                }
                for name in fields.keys().filter(|name| !recorded.contains_key(*name)) {
                    differences.push(format!("{path}.{name}: unexpected {}", fields[name]));
                }
            }
            (Value::Array(recorded), Value::Array(items)) if recorded.len() == items.len() => {
                for (index, (expected, item)) in recorded.iter().zip(items).enumerate() {
                    pending.push((format!("{path}[{index}]"), expected, item, actual));
                }
            }
            (Value::String(pattern), _) if matcher(parent, pattern, actual) => {}
            _ if !expected.is_string() && expected == actual => {}
            _ => differences.push(format!("{path}: expected {expected}, got {actual}")),
        }
    }
    differences
}

pub(super) fn string(value: &Value) -> &str {
    value.as_str().expect("a string in the recording")
}

/// Returns the items of an array. A missing array is empty.
pub(super) fn items(array: &Value) -> &[Value] {
    array.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn strings(array: &Value) -> impl Iterator<Item = &str> {
    items(array).iter().map(string)
}

/// Returns the fields of an object of strings. A missing object is empty.
pub(super) fn fields(object: &Value) -> impl Iterator<Item = (&str, &str)> {
    let fields = object.as_object().into_iter().flatten();
    fields.map(|(name, value)| (name.as_str(), string(value)))
}
