//! The header block of a request, checked against the rules of HTTP/2.
//!
//! The authority is not checked: Go's etcd client up to 3.4 sends a whole URL, and no decision here
//! depends on it.
//!
//! Source: RFC 9113 §8.2, §8.3.

use crate::headers::Fields;

/// A request without its body.
#[derive(Clone, Debug)]
pub struct Request {
    fields: Fields,
    /// Positions of method, scheme, path and authority among the fields.
    pseudo: [Option<usize>; 4],
    content_length: Option<u64>,
}

const PSEUDO: [&[u8]; 4] = [b":method", b":scheme", b":path", b":authority"];
const METHOD: usize = 0;
const SCHEME: usize = 1;
const PATH: usize = 2;
const AUTHORITY: usize = 3;

impl Request {
    /// Creates a request from the fields of a header block. `None` if it is malformed or a CONNECT.
    pub(crate) fn new(fields: Fields) -> Option<Self> {
        let mut pseudo = [None; 4];
        let mut content_length = None;
        for (at, (name, value)) in fields.iter().enumerate() {
            if name.first() != Some(&b':') {
                check(name, value)?;
                if name == b"content-length" {
                    let length = std::str::from_utf8(value).ok()?.parse().ok()?;
                    if content_length.replace(length).is_some_and(|other| other != length) {
                        return None;
                    }
                }
                continue;
            }
            let index = PSEUDO.iter().position(|known| *known == name)?;
            // Pseudo-headers must occur at most once and precede all other fields.
            let before = pseudo.iter().flatten().count();
            if at != before || pseudo[index].replace(at).is_some() || !is_value(value) {
                return None;
            }
        }
        for required in [METHOD, SCHEME, PATH] {
            let (_, value) = fields.get(pseudo[required]?);
            if value.is_empty() {
                return None;
            }
        }
        Some(Self { fields, pseudo, content_length })
    }

    /// The method, such as `POST`.
    pub fn method(&self) -> &[u8] {
        self.pseudo(METHOD)
    }

    /// Path and query; not empty.
    pub fn path(&self) -> &[u8] {
        self.pseudo(PATH)
    }

    /// The authority; empty if the client sent none.
    pub fn authority(&self) -> &[u8] {
        self.pseudo(AUTHORITY)
    }

    /// The value of the first field with this name. `name` must be in lower case.
    pub fn get(&self, name: &[u8]) -> Option<&[u8]> {
        self.fields.find(name)
    }

    /// All fields except pseudo-headers, with names in lower case.
    pub fn fields(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.fields.iter().skip(self.pseudo.iter().flatten().count())
    }

    pub(crate) fn content_length(&self) -> Option<u64> {
        self.content_length
    }

    fn pseudo(&self, index: usize) -> &[u8] {
        self.pseudo[index].map_or(b"", |at| self.fields.get(at).1)
    }
}

/// Whether the fields are valid as trailers.
pub(crate) fn are_trailers(fields: &Fields) -> bool {
    fields.iter().all(|(name, value)| check(name, value).is_some())
}

/// Checks a field that is not a pseudo-header.
fn check(name: &[u8], value: &[u8]) -> Option<()> {
    let is_token = |byte: &u8| matches!(byte, b'!'..=b'~') && !byte.is_ascii_uppercase();
    let is_name = !name.is_empty() && name.iter().all(is_token) && !name.contains(&b':');
    // HTTP/2 has no connection-specific fields.
    let is_allowed = match name {
        b"connection" | b"keep-alive" | b"proxy-connection" | b"transfer-encoding" | b"upgrade" => {
            false
        }
        b"te" => value == b"trailers",
        _ => true,
    };
    (is_name && is_allowed && is_value(value)).then_some(())
}

fn is_value(value: &[u8]) -> bool {
    !value.iter().any(|byte| matches!(byte, 0 | b'\r' | b'\n'))
}
