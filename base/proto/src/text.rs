//! Makes text safe to print: names in it can neither control a terminal nor forge a line.
//!
//! Only printers call this, as their last step. Other code formats names as they are, and passes
//! several lines as a list, because a printer cannot tell our newline from one in a name.
//!
//! PRINT-1: our own commands print no control character, except the newline that ends a line.

use std::fmt::Display;

/// Whether a character controls a terminal, breaks a line, or changes the direction of text.
pub fn is_control(character: char) -> bool {
    let breaks_line = matches!(character, '\u{2028}' | '\u{2029}');
    let sets_direction = matches!(
        character,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    character.is_control() || breaks_line || sets_direction
}

/// Returns `text` as one line, with escape sequences such as `\n` for its control characters.
///
/// Backslashes stay, so escaped keys and quoted commands pass unchanged. Compact JSON keeps its
/// value: the control characters that it can contain get JSON's `\uXXXX`.
pub fn escape(text: impl Display) -> String {
    let mut line = String::new();
    for character in text.to_string().chars() {
        match character {
            '\0'..='\x1f' => line.extend((character as u8).escape_ascii().map(char::from)),
            _ if is_control(character) => line += &format!("\\u{:04x}", u32::from(character)),
            _ => line.push(character),
        }
    }
    line
}

/// Escapes each line, and joins them with newlines.
pub fn escape_lines(lines: impl IntoIterator<Item: Display>) -> String {
    lines.into_iter().map(escape).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn print_1_control_characters_are_escaped_and_other_text_is_kept() {
        assert_eq!(escape("a\n\r\t\0\x1b[2J\x7f"), r"a\n\r\t\x00\x1b[2J\u007f");
        assert_eq!(escape("\u{9b}\u{202e}\u{2028}"), r"\u009b\u202e\u2028");
        let text = "\\n 'é' \"世界\" می\u{200c}خواهم 👩\u{200d}🔧";
        assert_eq!(escape(text), text);
        assert_eq!(escape_lines(["a\nb", "c"]), "a\\nb\nc");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let controls = (char::MIN..=char::MAX).filter(|character| is_control(*character));
        let value = Value::from(controls.map(|control| format!("\\{control}")).collect::<String>());
        let line = escape(&value);
        assert!(!line.contains(is_control));
        assert_eq!(line.parse::<Value>().unwrap(), value);
    }
}
