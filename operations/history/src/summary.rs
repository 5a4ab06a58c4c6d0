//! Describes a write, or the writes of a row, in one line.

use quorate_kubernetes::{DecodeLimits, Error, Object, Summary};
use quorate_proto::inspect::{RevisionSummary, UndoOrigin};
use quorate_proto::size::size;
use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};

/// The number of characters of a text that a summary quotes, and how many of them are before the
/// first difference.
const QUOTED_CHARS: usize = 40;
const CONTEXT_CHARS: usize = 15;

/// Such as "deleted 2 keys, created 1 key under /app/".
pub(crate) fn summarize_counts(row: &RevisionSummary) -> String {
    let label = undo_label(row.undo);
    let counts = if label.is_empty() {
        vec![("deleted", row.deleted), ("updated", row.updated), ("created", row.created)]
    } else {
        vec![("deleted", row.deleted), ("restored", row.updated + row.created)]
    };
    let parts = counts
        .into_iter()
        .filter(|(_, count)| *count > 0)
        .map(|(verb, count)| format!("{verb} {count} {}", if count == 1 { "key" } else { "keys" }));
    let text = label + &parts.collect::<Vec<_>>().join(", ");
    match str::from_utf8(&row.key) {
        Ok("") => text,
        Ok(prefix) => format!("{text} under {}", escape(prefix)),
        Err(_) => format!("{text} under {}", row.key.escape_ascii()),
    }
}

/// The beginning of the summary of an undo; empty for other writes.
pub(crate) fn undo_label(undo: Option<UndoOrigin>) -> String {
    match undo {
        Some(UndoOrigin { revision: revision @ 1.., .. }) => format!("undo of {revision}: "),
        Some(UndoOrigin { to_revision: revision @ 1.., .. }) => {
            format!("rollback to {revision}: ")
        }
        Some(_) | None => String::new(),
    }
}

/// Also returns whether one of the values is a Kubernetes object.
pub(crate) fn summarize_write(
    key: &[u8],
    before: Option<&[u8]>,
    after: Option<&[u8]>,
    limits: DecodeLimits,
) -> (Summary, bool) {
    let objects = [before, after].map(|value| limits.decode_at(key, value?));
    let is_object = objects.iter().any(Option::is_some);
    let text_only = |text| Summary { text, ..Summary::default() };
    let summary = match (before, after, objects) {
        (_, None, _) => text_only("deleted".into()),
        (None, _, [_, Some(Ok(new))]) => Summary::of(None, &new),
        (_, _, [Some(Ok(old)), Some(Ok(new))]) => Summary::of(Some(&old), &new),
        // The text of one side could be a Secret.
        (_, _, [_, new]) if is_object => text_only(undecoded(before.is_none(), new)),
        (_, Some(after), _) => text_only(compare(before, after)),
    };
    (summary, is_object)
}

fn undecoded(is_created: bool, new: Option<Result<Object, Error>>) -> String {
    let verb = if is_created { "created" } else { "replaced" };
    match new {
        Some(Err(error)) => format!("{verb} ({error})"),
        Some(Ok(_)) | None => verb.into(),
    }
}

/// Quotes two values where they begin to differ.
fn compare(before: Option<&[u8]>, after: &[u8]) -> String {
    let Some(before) = before else {
        return format!("created {}", quote(after, 0));
    };
    if before == after {
        return "value unchanged".into();
    }
    let common = before.iter().zip(after).take_while(|(a, b)| a == b).count();
    format!("{} → {}", quote(before, common), quote(after, common))
}

/// Returns the part of a value around a byte offset.
fn quote(value: &[u8], offset: usize) -> String {
    let Ok(text) = str::from_utf8(value) else {
        return format!("(not text, {})", size(value.len() as u64));
    };
    let earlier = text[..text.floor_char_boundary(offset)].char_indices();
    let start = match text.chars().nth(QUOTED_CHARS) {
        Some(_) => earlier.rev().nth(CONTEXT_CHARS).map_or(0, |(at, _)| at),
        None => 0,
    };
    let part: String = text[start..].chars().take(QUOTED_CHARS).collect();
    let mark = |is_cut| if is_cut { "…" } else { "" };
    let left = mark(start > 0);
    let right = mark(start + part.len() < text.len());
    // Quotes stay as they are, because most values are JSON.
    let escaped = escape(&part).replace("\\\"", "\"");
    format!("{left}'{escaped}'{right}")
}

/// Like `str::escape_debug`, but keeps combining marks, without which many scripts are unreadable.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if !character.is_ascii() && is_printable(character) {
            escaped.push(character);
        } else {
            escaped.extend(character.escape_debug());
        }
    }
    escaped
}

/// Whether it is a letter, a mark, a number, punctuation, a symbol or the ASCII space. Go prints
/// the same characters unescaped.
pub fn is_printable(character: char) -> bool {
    use GeneralCategoryGroup::{Other, Separator};
    character == ' ' || !matches!(character.general_category_group(), Separator | Other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quoted_value_keeps_its_marks_and_escapes_controls() {
        assert_eq!(quote("हिंदी\n\u{202e}".as_bytes(), 0), r"'हिंदी\n\u{202e}'");
    }
}
