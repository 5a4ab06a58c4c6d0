//! The ordinal at the end of a member's name.

/// Splits `q-10` into `q-` and 10.
pub(crate) fn split_ordinal(name: &str) -> (&str, Option<u64>) {
    let prefix = name.trim_end_matches(|char: char| char.is_ascii_digit());
    match name[prefix.len()..].parse() {
        Ok(ordinal) => (prefix, Some(ordinal)),
        Err(_) => (name, None),
    }
}
