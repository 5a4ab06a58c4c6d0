//! Prints the difference between two versions of a key.

use quorate_client::cli::failure::Failure;
use quorate_kubernetes::{Error, Object, View, decode_at};
use quorate_proto::inspect::Version;
use similar::{ChangeTag, TextDiff};

use crate::print::{Format, Printer, Text, key, size, undecoded};

/// Values up to this length are compared, in bytes.
const MAX_COMPARED: usize = 64 << 10;
/// Maximum number of changed lines that are printed for a version.
const MAX_LINES: usize = 40;
/// Maximum length of a line about a Kubernetes object. One field can hold a whole file.
const MAX_LINE_CHARS: usize = 1_000;
const SAME: &str = "  (unchanged)";

/// Fails if the output format would print the stored bytes of a Secret without `--show-secrets`.
/// Each version comes with its key.
pub(super) fn check_secrets<'a>(
    print: Printer,
    versions: impl IntoIterator<Item = (&'a [u8], &'a Version)>,
) -> Result<(), Failure> {
    let is_secret = |(name, version): (&[u8], &Version)| match decode_at(name, &version.value) {
        Some(Ok(object)) => object.kind() == "Secret",
        None | Some(Err(Error::Encrypted { .. })) => false,
        // Its kind is unknown.
        Some(Err(_)) => true,
    };
    let is_raw = print.format != Format::Simple && !print.view.secrets;
    if is_raw && versions.into_iter().any(is_secret) {
        Err(Failure::error(
            "this output format cannot redact Secrets or corrupt objects: add --show-secrets",
        ))
    } else {
        Ok(())
    }
}

/// Prints what differs between two versions of a key.
pub(super) fn show_changes(
    out: &mut Text,
    name: &[u8],
    before: Option<&Version>,
    after: Option<&Version>,
) {
    let lines = object_changes(name, before, after, out.view());
    let lines = lines.unwrap_or_else(|| changes(value(before), value(after)));
    lines.iter().for_each(|line| out.line(line));
}

fn value(version: Option<&Version>) -> &[u8] {
    version.map_or(&[], |version| &version.value)
}

/// The fields that differ, or the YAML of an object that is created or deleted. `None` unless a
/// value is from Kubernetes: its text must not be compared, because that would print Secrets.
fn object_changes(
    name: &[u8],
    before: Option<&Version>,
    after: Option<&Version>,
    view: View,
) -> Option<Vec<String>> {
    let yaml = |object: Object, version: Option<&Version>, sign| {
        let yaml = object.yaml(version.map_or(0, |version| version.revision), view)?;
        Ok(yaml.lines().map(|line| format!("{sign}{line}")).collect())
    };
    let fields = |old: Object, new: Object| {
        let changes = new.changes_since(&old, view)?;
        Ok(changes.iter().map(ToString::to_string).collect())
    };
    let (lines, subject): (Result<Vec<_>, Error>, _) =
        match [before, after].map(|version| decode_at(name, value(version))) {
            [None, None] => return None,
            _ if value(before) == value(after) => return Some(vec![SAME.to_owned()]),
            [Some(Ok(old)), Some(Ok(new))] => (fields(old, new), after),
            [_, Some(new)] => (new.and_then(|new| yaml(new, after, '+')), after),
            [Some(old), None] => (old.and_then(|old| yaml(old, before, '-')), before),
        };
    let mut lines =
        lines.unwrap_or_else(|error| vec![format!("({})", undecoded(&error, value(subject)))]);
    if lines.is_empty() {
        lines.push("(only managedFields or the encoding differ)".to_owned());
    }
    if lines.len() > MAX_LINES {
        let more = lines.split_off(MAX_LINES).len();
        lines.push(format!("(and {more} more lines: see get --decode --rev)"));
    }
    let indent = |line: &String| match line.char_indices().nth(MAX_LINE_CHARS) {
        Some((end, _)) => format!("  {}…", &line[..end]),
        None => format!("  {line}"),
    };
    Some(lines.iter().map(indent).collect())
}

/// The lines that differ between two values, or a summary.
fn changes(before: &[u8], after: &[u8]) -> Vec<String> {
    if before == after && !before.is_empty() {
        return vec![SAME.to_owned()];
    }
    let summary = |reason: &str| vec![format!("  ({reason}, {})", size(after.len() as u64))];
    let Ok(old) = str::from_utf8(before) else {
        return summary("not text");
    };
    let Ok(new) = str::from_utf8(after) else {
        return summary("not text");
    };
    if before.len().max(after.len()) > MAX_COMPARED {
        return summary("too long to compare");
    }
    let compared = TextDiff::from_lines(old, new);
    let changed = compared.iter_all_changes().filter_map(|change| {
        let sign = match change.tag() {
            ChangeTag::Delete => '-',
            ChangeTag::Insert => '+',
            ChangeTag::Equal => return None,
        };
        let line = change.value().trim_end_matches('\n');
        Some(format!("  {sign}{}", key(line.as_bytes())))
    });
    let changed: Vec<_> = changed.collect();
    if changed.len() > MAX_LINES {
        summary(&format!("{} lines differ", changed.len()))
    } else {
        changed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_texts_are_compared_by_line() {
        assert_eq!(changes(b"", b"1"), ["  +1"]);
        assert_eq!(changes(b"1", b"2"), ["  -1", "  +2"]);
        assert_eq!(changes(b"a\nb\nc\n", b"a\nB\nc\n"), ["  -b", "  +B"]);
        assert_eq!(changes(b"1", b"1"), ["  (unchanged)"]);
        assert_eq!(changes(b"", b"\x1b[2J"), [r"  +\x1b[2J"]);
        assert_eq!(changes(b"1", b"\xff"), ["  (not text, 1 B)"]);
        let long = "line\n".repeat(41);
        assert_eq!(changes(b"", long.as_bytes()), ["  (41 lines differ, 205 B)"]);
        let longest = vec![b'x'; MAX_COMPARED + 1];
        assert_eq!(changes(b"", &longest), ["  (too long to compare, 66 kB)"]);
    }

    fn object_lines(before: &str, after: &str) -> Vec<String> {
        let [before, after] = [before, after].map(|value| Version {
            value: value.to_owned().into(),
            revision: 7,
            ..Version::default()
        });
        object_changes(b"/registry/secrets/a/b", Some(&before), Some(&after), View::default())
            .unwrap()
    }

    fn secret(data: &str) -> String {
        format!(r#"{{"apiVersion":"v1","kind":"Secret","data":{{{data}}}}}"#)
    }

    /// The fallback to a text diff must not reveal a Secret (DECODE-3).
    #[test]
    fn a_secret_is_not_printed_as_text_whatever_it_is_compared_with() {
        let old = secret(r#""a":"old""#);
        let new = secret(r#""a":"new""#);
        assert_eq!(object_lines(&old, &new), ["  data.a (hidden) → (hidden, changed)"]);
        for other in ["", "text", "k8s:enc:aescbc:v1:key:", &old[..old.len() - 1]] {
            for lines in [object_lines(&new, other), object_lines(other, &new)] {
                let text = lines.concat();
                assert!(!text.contains("old") && !text.contains("new"), "{text}");
            }
        }
    }

    #[test]
    fn objects_far_beyond_the_limits_are_cut() {
        let keys = (0..100 * MAX_LINES).map(|number| format!(r#""{number}":"""#));
        let lines = object_lines(&secret(""), &secret(&keys.collect::<Vec<_>>().join(",")));
        assert_eq!(lines[MAX_LINES..], ["  (and 3960 more lines: see get --decode --rev)"]);
        let key = "é".repeat(100 * MAX_LINE_CHARS);
        let lines = object_lines(&secret(""), &secret(&format!(r#""{key}":"""#)));
        assert_eq!(lines[0].chars().count(), MAX_LINE_CHARS + 3);
    }

    #[test]
    fn values_far_beyond_the_diff_limits_are_summarised() {
        let many_lines = "a\n".repeat(100 * MAX_LINES);
        let summary = changes(b"", many_lines.as_bytes());
        assert_eq!(summary, ["  (4000 lines differ, 8.0 kB)"]);
        let summary = changes(b"a", &vec![b'x'; 100 * MAX_COMPARED]);
        assert_eq!(summary, ["  (too long to compare, 6.6 MB)"]);
    }
}
