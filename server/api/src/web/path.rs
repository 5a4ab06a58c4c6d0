//! Request paths: escapes, cleaning, and the target of redirects from unclean paths.
//!
//! The rules are those of Go's `net/url` and `ServeMux`, which etcd uses.

/// A `%` without two hexadecimal digits, and the bytes after it; three bytes at most.
#[derive(Debug, PartialEq)]
pub(crate) struct BadEscape(pub(crate) Vec<u8>);

/// Decodes percent escapes. In a form, `+` is a space.
pub(crate) fn unescape(text: &[u8], is_form: bool) -> Result<Vec<u8>, BadEscape> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text;
    loop {
        let literal;
        (literal, rest) = rest.split_at(len_before(rest, |byte| matches!(byte, b'%' | b'+')));
        out.extend_from_slice(literal);
        let Some((&byte, after)) = rest.split_first() else {
            break;
        };
        rest = after;
        match byte {
            b'%' => {
                let byte = hex_pair(after)
                    .ok_or_else(|| BadEscape([b"%", &after[..after.len().min(2)]].concat()))?;
                out.push(byte);
                rest = &after[2..];
            }
            b'+' if is_form => out.push(b' '),
            byte => out.push(byte),
        }
    }
    Ok(out)
}

/// The number of bytes before the first special one. Long values are tested in blocks, which the
/// compiler turns into vector instructions.
#[inline]
pub(crate) fn len_before(text: &[u8], is_special: impl Fn(u8) -> bool) -> usize {
    const BLOCK: usize = 32;
    let count = |bytes: &[u8]| bytes.iter().take_while(|byte| !is_special(**byte)).count();
    // Scan the start byte by byte, which is faster for short or heavily escaped text.
    let head = count(&text[..text.len().min(BLOCK)]);
    if head < BLOCK {
        return head;
    }
    let has_special = |block: &[u8; BLOCK]| {
        // `any` would exit early, and that prevents vectorization.
        block.iter().fold(false, |found, byte| found | is_special(*byte))
    };
    let blocks = text.as_chunks().0.iter();
    let skipped = BLOCK * blocks.take_while(|block| !has_special(block)).count();
    skipped + count(&text[skipped..])
}

fn hex_pair(text: &[u8]) -> Option<u8> {
    let digit = |at: usize| char::from(*text.get(at)?).to_digit(16);
    u8::try_from(digit(0)? * 16 + digit(1)?).ok()
}

/// Removes empty, `.` and `..` elements. A slash at the end is kept.
pub(crate) fn clean(path: &[u8]) -> Vec<u8> {
    let mut elements: Vec<&[u8]> = Vec::new();
    for element in path.split(|&byte| byte == b'/') {
        match element {
            b"" | b"." => {}
            b".." => {
                // At the root, `..` has no effect.
                elements.pop();
            }
            element => elements.push(element),
        }
    }
    let mut out = Vec::with_capacity(path.len() + 1);
    for element in &elements {
        out.push(b'/');
        out.extend_from_slice(element);
    }
    if out.is_empty() || path.ends_with(b"/") {
        out.push(b'/');
    }
    out
}

/// Whether cleaning would not change the path.
pub(crate) fn is_clean(path: &[u8]) -> bool {
    path.strip_prefix(b"/").is_some_and(|rest| {
        let mut elements = rest.trim_suffix(b"/").split(|&byte| byte == b'/');
        rest.is_empty() || elements.all(|element| !matches!(element, b"" | b"." | b".."))
    })
}

/// Escapes a path for a URL.
pub(crate) fn escape(path: &[u8]) -> String {
    let is_literal = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@".contains(&byte);
    escape_bytes(path, |byte| (!is_literal(byte)).then(|| format!("%{byte:02X}")))
}

/// Escapes the bytes of a URL that are not ASCII, in lower case like Go.
pub(crate) fn escape_non_ascii(url: &str) -> String {
    escape_bytes(url.as_bytes(), |byte| (!byte.is_ascii()).then(|| format!("%{byte:02x}")))
}

fn escape_bytes(text: &[u8], escape: impl Fn(u8) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    for &byte in text {
        match escape(byte) {
            Some(escaped) => out.push_str(&escaped),
            None => out.push(char::from(byte)),
        }
    }
    out
}

/// Returns the part of `path` after `prefix`, if it is empty or begins with a slash.
pub(crate) fn below<'a>(path: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escape_is_decoded_at_any_position_of_a_long_value() {
        for len in 0..300 {
            let before = "a".repeat(len);
            let after = "b".repeat(300 - len);
            let decoded = unescape(format!("{before}%41{after}+").as_bytes(), true);
            assert_eq!(decoded, Ok(format!("{before}A{after} ").into_bytes()));
        }
    }

    #[test]
    fn cleaning_keeps_one_trailing_slash() {
        for (from, to) in [
            ("/v2/keys//a", "/v2/keys/a"),
            ("/a/./b/", "/a/b/"),
            ("/a/../../b", "/b"),
            ("/..", "/"),
            ("/a/..", "/"),
            ("//", "/"),
            ("", "/"),
            ("/...", "/..."),
        ] {
            assert_eq!(clean(from.as_bytes()), to.as_bytes(), "{from}");
            assert_eq!(is_clean(from.as_bytes()), from == to, "{from}");
            assert!(is_clean(to.as_bytes()), "{to}");
        }
    }

    #[test]
    fn plus_is_a_space_in_forms_only() {
        assert_eq!(unescape(b"a+b%2F", false), Ok(b"a+b/".to_vec()));
        assert_eq!(unescape(b"a+b%2f", true), Ok(b"a b/".to_vec()));
        assert_eq!(unescape(b"x%2", true), Err(BadEscape(b"%2".to_vec())));
    }

    #[test]
    fn a_redirect_is_ascii_in_lower_case() {
        assert_eq!(escape_non_ascii("/a%2B?x=é"), "/a%2B?x=%c3%a9");
    }

    #[test]
    fn escapes_are_those_of_a_path() {
        assert_eq!(escape("/a b'(!?é=&;".as_bytes()), "/a%20b%27%28%21%3F%C3%A9=&;");
    }
}
