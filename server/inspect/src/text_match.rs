//! Finds a search text in a value, in upper or lower case.
//!
//! The console formats JSON, and also shows it as YAML. A text that was copied from these views
//! must find the stored value, so the layout of JSON does not matter.

use std::ops::Range;

/// The first part of `value` that matches `text`, which must be in lower case and not empty.
pub(crate) fn find(value: &[u8], text: &str) -> Option<Range<usize>> {
    let is_json = matches!(value.trim_ascii_start().first(), Some(b'{' | b'['));
    let mut offset = 0;
    for chunk in value.utf8_chunks() {
        let original = chunk.valid();
        let lower_case = original.to_lowercase();
        let mut found = lower_case.find(text).map(|start| start..start + text.len());
        if found.is_none() && is_json {
            found = find_in_json(&lower_case, text);
        }
        if let Some(found) = found {
            let start = offset + original_position(original, found.start);
            return Some(start..offset + original_position(original, found.end));
        }
        offset += original.len() + chunk.invalid().len();
    }
    None
}

fn find_in_json(json: &str, text: &str) -> Option<Range<usize>> {
    if !text.contains(is_punctuation) {
        return None;
    }
    let is_yaml = text.contains(": ") && !text.contains('"');
    let compact_text: String = compact(text, is_yaml).map(|(_, character)| character).collect();
    let compact_json: String = compact(json, is_yaml).map(|(_, character)| character).collect();
    let start = compact_json.find(&compact_text)?;
    let mut matched = compact(json, is_yaml)
        .skip(compact_json[..start].chars().count())
        .take(compact_text.chars().count())
        .map(|(position, character)| position..position + character.len_utf8());
    let first = matched.next()?;
    Some(first.start..matched.last().map_or(first.end, |last| last.end))
}

/// The characters of a text with their positions, except for the whitespace around punctuation.
fn compact(text: &str, without_quotes: bool) -> impl Iterator<Item = (usize, char)> {
    // Decided once for each run of whitespace, so that a long run takes linear time.
    let mut is_layout = None;
    text.char_indices().filter(move |&(position, character)| {
        if !character.is_ascii_whitespace() {
            is_layout = None;
            return !(without_quotes && character == '"');
        }
        !*is_layout.get_or_insert_with(|| {
            let (before, after) = text.split_at(position);
            before.ends_with(is_punctuation) || after.trim_ascii_start().starts_with(is_punctuation)
        })
    })
}

fn is_punctuation(character: char) -> bool {
    matches!(character, '{' | '}' | '[' | ']' | ',' | ':')
}

/// Converts a position in the lower case of `original`. The cases of a letter may differ in length.
fn original_position(original: &str, lower_case_position: usize) -> usize {
    let mut lower_case_bytes = 0;
    for (position, character) in original.char_indices() {
        if lower_case_bytes >= lower_case_position {
            return position;
        }
        lower_case_bytes += character.to_lowercase().map(char::len_utf8).sum::<usize>();
    }
    original.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matched<'a>(value: &'a str, text: &str) -> Option<&'a str> {
        find(value.as_bytes(), text).map(|range| &value[range])
    }

    #[test]
    fn the_layout_of_json_does_not_matter() {
        let compact = r#"{"id":17342,"Name":"wéb 1","tags":["a","b"]}"#;
        assert_eq!(matched(compact, r#""id": 17342"#), Some(r#""id":17342"#));
        assert_eq!(matched(compact, r#"[   "a",   "b" ]"#), Some(r#"["a","b"]"#));
        assert_eq!(matched(compact, "name: wéb 1"), Some(r#"Name":"wéb 1"#));
        assert_eq!(matched("{\n  \"id\" : 1\n}", r#"{"id":1}"#), Some("{\n  \"id\" : 1\n}"));
    }

    #[test]
    fn other_whitespace_and_quotes_matter() {
        assert_eq!(matched(r#"{"name":"web 1"}"#, r#""name": "web1"#), None);
        assert_eq!(matched(r#"{"valid":1}"#, r#""id": 1"#), None);
        assert_eq!(matched("id:1", "id: 1"), None);
    }

    #[test]
    fn positions_refer_to_the_stored_bytes() {
        assert_eq!(matched("İİİ \u{212a} Host", "k host"), Some("\u{212a} Host"));
        assert_eq!(find(b"\xff\xfeHost", "host"), Some(2..6));
    }
}
