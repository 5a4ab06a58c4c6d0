//! Finds the invisible bytes that an editor or a shell has added to a secret.

use std::fmt;

/// Why a copy of a secret's visible text, as from a password manager, would be another secret.
///
/// It is displayed as a predicate, such as "has a byte order mark", which reveals nothing of the
/// secret.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Flaw {
    /// UTF-8 text with U+FEFF. After `cat`, that may be in any line.
    ByteOrderMark,
    /// Text in UTF-16, with or without a byte order mark.
    Utf16,
    /// Text whose inner line endings are part of the secret.
    SeveralLines,
}

impl Flaw {
    pub(crate) fn find(bytes: &[u8]) -> Option<Self> {
        if is_utf16(bytes) {
            return Some(Self::Utf16);
        }
        let text = str::from_utf8(bytes).ok()?;
        let is_binary = text.contains(|char: char| char.is_control() && !char.is_whitespace());
        if is_binary {
            return None;
        }
        if text.contains('\u{feff}') {
            return Some(Self::ByteOrderMark);
        }
        text.trim().contains(['\r', '\n']).then_some(Self::SeveralLines)
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::ByteOrderMark => "has a byte order mark",
            Self::Utf16 => "is in UTF-16",
            Self::SeveralLines => "has several lines",
        })
    }
}

/// A byte order mark alone proves nothing: one in 32,768 random keys begins with one. These rules
/// match fewer than one in 10^14.
fn is_utf16(bytes: &[u8]) -> bool {
    let (units, _) = bytes.as_chunks();
    // A line in any script, as Windows writes it.
    if let [[0xff, 0xfe], .., [b'\r', 0], [b'\n', 0]] | [[0xfe, 0xff], .., [0, b'\r'], [0, b'\n']] =
        units
    {
        return true;
    }
    let ascii_units = units.iter().filter(|unit| is_ascii_unit(**unit)).count();
    2 * ascii_units > units.len()
}

fn is_ascii_unit(unit: [u8; 2]) -> bool {
    let ([byte, 0] | [0, byte]) = unit else { return false };
    byte.is_ascii_graphic() || byte.is_ascii_whitespace()
}
