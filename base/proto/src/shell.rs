//! Formats the words of commands that messages tell an operator to run.

/// `text` as one word for a POSIX shell, in quotes only if it needs them.
pub fn quote(text: &str) -> String {
    let is_literal = |char: char| char.is_alphanumeric() || "/._-".contains(char);
    if text.chars().all(is_literal) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
