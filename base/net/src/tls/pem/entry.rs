//! Splits the text of a PEM file into entries, at its BEGIN and END markers.

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use rustls::pki_types::PrivateKeyDer;
use x509_parser::prelude::{
    CertificateRevocationList, FromDer as _, SubjectPublicKeyInfo, X509Certificate,
};
use x509_parser::public_key::RSAPublicKey;

pub(super) const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";
const LINE_ENDS: [char; 2] = ['\n', '\r'];
/// The length of a full line in RFC 7468.
const BASE64_LINE_BYTES: usize = 64;
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// What an entry contains, according to its label.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    Certificate,
    RevocationList,
    PrivateKey,
    PublicKey,
    Pkcs7,
    /// Such as the `EC PARAMETERS` that OpenSSL writes before a key.
    Other,
}

impl Kind {
    fn of(label: &str) -> Self {
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" | "X.509 CERTIFICATE" | "TRUSTED CERTIFICATE" => {
                Self::Certificate
            }
            "X509 CRL" | "CRL" => Self::RevocationList,
            "PKCS7" | "PKCS #7 SIGNED DATA" | "CMS" | "CERTIFICATE CHAIN" => Self::Pkcs7,
            _ if label.ends_with("PRIVATE KEY") => Self::PrivateKey,
            _ if label.ends_with("PUBLIC KEY") => Self::PublicKey,
            _ => Self::Other,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Certificate => "PEM certificate",
            Self::RevocationList => "certificate revocation list",
            Self::PrivateKey => "unencrypted PEM private key",
            Self::PublicKey => "PEM public key",
            Self::Pkcs7 | Self::Other => "PEM entry",
        }
    }

    /// The length of the value of this kind that `der` begins with, in bytes.
    pub(super) fn length(self, der: &[u8]) -> Option<usize> {
        let rest = match self {
            Self::Certificate => X509Certificate::from_der(der).ok()?.0,
            Self::RevocationList => CertificateRevocationList::from_der(der).ok()?.0,
            Self::PrivateKey => PrivateKeyDer::try_from(der).map(|_| &[][..]).ok()?,
            Self::PublicKey => match SubjectPublicKeyInfo::from_der(der) {
                Ok((rest, _)) => rest,
                Err(_) => RSAPublicKey::from_der(der).ok()?.0,
            },
            Self::Pkcs7 | Self::Other => return None,
        };
        Some(der.len() - rest.len())
    }
}

/// Why an entry cannot be used.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(super) enum Defect {
    #[error("the entry has no matching END line, so the file may be truncated: get a new copy")]
    NoEnd,
    #[error("the entry that ends here has no valid BEGIN line: get a new copy of the file")]
    NoBegin,
    #[error("base64 data has no valid BEGIN and END lines: get a new copy of the file")]
    NoMarkers,
    #[error("other text precedes the BEGIN marker: put the marker on a line of its own")]
    AfterText,
    #[error("the entry is not valid base64: get a new copy of the file")]
    Base64,
    #[error("the private key is encrypted: decrypt it with `openssl pkey`")]
    Encrypted,
    #[error("the entry is PKCS #7: convert it with `openssl pkcs7 -print_certs`")]
    Pkcs7,
    #[error("the entry has an unknown label: correct the label, or remove the entry")]
    Label,
    #[error("the entry cannot be parsed as a valid {}: get a new copy of the file", .0.name())]
    Invalid(Kind),
    #[error(
        "the entry has extra data, such as OpenSSL's trust settings: convert it with `openssl \
         x509` or `openssl crl`"
    )]
    ExtraData,
}

pub(super) struct Entry {
    pub(super) kind: Kind,
    /// The line of its first marker, from 1.
    pub(super) line: usize,
    /// In DER.
    pub(super) content: Result<Vec<u8>, Defect>,
}

impl Entry {
    /// Returns the valid content, or `None` if the entry is certainly of another kind.
    pub(super) fn read(&self, kind: Kind) -> Option<Result<&[u8], Defect>> {
        let result = match &self.content {
            // Entries of any kind may be missing behind a cut.
            Err(defect @ (Defect::NoEnd | Defect::NoBegin | Defect::NoMarkers)) => Err(*defect),
            _ if self.kind == Kind::Pkcs7 => Err(Defect::Pkcs7),
            Ok(der) if self.kind == Kind::Other && kind.length(der).is_some() => Err(Defect::Label),
            _ if self.kind != kind => return None,
            Err(defect) => Err(*defect),
            Ok(der) => match kind.length(der) {
                Some(length) if length == der.len() => Ok(der.as_slice()),
                Some(_) => Err(Defect::ExtraData),
                None => Err(Defect::Invalid(kind)),
            },
        };
        Some(result)
    }
}

/// `-----BEGIN LABEL-----` or `-----END LABEL-----`.
struct Marker<'a> {
    is_begin: bool,
    /// Empty if the closing dashes are missing.
    label: &'a str,
    line: usize,
    /// The text since the previous marker.
    gap: &'a str,
}

impl<'a> Marker<'a> {
    /// The part of the gap that is on the marker's line, without blanks around it.
    fn prefix(&self) -> &'a str {
        self.gap.rsplit(LINE_ENDS).next().unwrap_or_default().trim_matches(is_blank)
    }

    fn closes(&self, begin: &Self) -> bool {
        !self.is_begin && !self.label.is_empty() && self.label == begin.label
    }
}

/// Returns all entries that are not commented out, including the remains of damaged ones.
pub(super) fn scan(text: &str) -> Vec<Entry> {
    // This keeps all offsets.
    let uppercase = text.to_ascii_uppercase();
    let (markers, tail) = find_markers(text, &uppercase);
    let mut markers = markers.into_iter().peekable();
    let mut entries = Vec::new();
    while let Some(marker) = markers.next() {
        let kind = Kind::of(marker.label);
        if marker.is_begin {
            entries.extend(unmarked_entry(marker.gap, marker.line));
        }
        let content = if !marker.is_begin {
            stray_end(&marker)
        } else if let Some(end) = markers.next_if(|next| next.closes(&marker)) {
            content(&marker, end.gap)
        } else {
            // A heading in the style of a marker has entries behind it.
            let is_heading = kind == Kind::Other && markers.peek().is_some();
            let is_comment = is_heading || !marker.prefix().is_empty();
            (!is_comment).then_some(Err(Defect::NoEnd))
        };
        entries.extend(content.map(|content| Entry { kind, line: marker.line, content }));
    }
    entries.extend(unmarked_entry(tail, text.matches('\n').count() + 1));
    let last_line = uppercase.rsplit(LINE_ENDS).next().unwrap_or_default();
    if last_line.len() > DASHES.len() && BEGIN.starts_with(last_line) {
        let line = text.lines().count();
        entries.push(Entry { kind: Kind::Other, line, content: Err(Defect::NoEnd) });
    }
    entries
}

/// Whether `bytes` begin like a certificate, a key or a revocation list.
pub(super) fn looks_like_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x81..=0x84, ..] | [0x30, _, 0x02 | 0x30, _, _, ..])
}

/// Finds the data of an entry whose markers are both damaged, for example by typographic dashes.
/// `gap` is text between entries, which ends on `last_line`.
fn unmarked_entry(gap: &str, last_line: usize) -> Option<Entry> {
    let lines_before_end = gap.rsplit('\n').position(is_first_line_of_data)?;
    let line = last_line - lines_before_end;
    Some(Entry { kind: Kind::Other, line, content: Err(Defect::NoMarkers) })
}

/// Whether a line is the base64 with which a certificate or a revocation list begins.
fn is_first_line_of_data(line: &str) -> bool {
    let line = line.trim_matches(is_blank);
    line.len() >= BASE64_LINE_BYTES && BASE64.decode(line).is_ok_and(|der| looks_like_der(&der))
}

/// Returns the markers, and the text after the last one.
fn find_markers<'a>(text: &'a str, uppercase: &'a str) -> (Vec<Marker<'a>>, &'a str) {
    let mut markers = Vec::new();
    let mut line = 1;
    let mut previous_end = 0;
    let mut position = 0;
    while let Some(offset) = uppercase[position..].find(DASHES) {
        let start = position + offset;
        let rest = &uppercase[start..];
        let Some(keyword) = [BEGIN, END].into_iter().find(|word| rest.starts_with(word)) else {
            position = start + 1;
            continue;
        };
        let rest_of_line = rest[keyword.len()..].split(LINE_ENDS).next().unwrap_or_default();
        let (label, length) = match rest_of_line.split_once(DASHES) {
            Some((label, _)) => (label.trim(), label.len() + DASHES.len()),
            None => ("", rest_of_line.len()),
        };
        let gap = &text[previous_end..start];
        line += gap.matches('\n').count();
        markers.push(Marker { is_begin: keyword == BEGIN, label, line, gap });
        position = start + keyword.len() + length;
        previous_end = position;
    }
    (markers, &text[previous_end..])
}

/// Returns `None` for an END marker that is a comment, or only repeats the previous one.
fn stray_end(marker: &Marker<'_>) -> Option<Result<Vec<u8>, Defect>> {
    let is_comment = !marker.prefix().is_empty() || Kind::of(marker.label) == Kind::Other;
    if is_comment || marker.gap.chars().all(is_blank) {
        return None;
    }
    Some(Err(Defect::NoBegin))
}

/// Returns `None` for an entry that is commented out (PEM-2).
fn content(begin: &Marker<'_>, body: &str) -> Option<Result<Vec<u8>, Defect>> {
    let content = decode(begin.label, body);
    match begin.prefix() {
        "" => Some(content),
        // A revocation list must be commented out entirely.
        "#" if Kind::of(begin.label) != Kind::RevocationList => None,
        // The text may disable the entry, or be the last line of the file before it. Either guess
        // could let a client in.
        _ if content.is_ok_and(|der| looks_like_der(&der)) => Some(Err(Defect::AfterText)),
        _ => None,
    }
}

fn decode(label: &str, body: &str) -> Result<Vec<u8>, Defect> {
    if label == "ENCRYPTED PRIVATE KEY" {
        return Err(Defect::Encrypted);
    }
    let mut base64 = String::with_capacity(body.len());
    for line in body.split(LINE_ENDS) {
        // The headers of RFC 1421 precede the data.
        if base64.is_empty() && line.contains(':') {
            if line.contains("4,ENCRYPTED") {
                return Err(Defect::Encrypted);
            }
            continue;
        }
        base64.extend(line.chars().filter(|character| !is_blank(*character)));
    }
    BASE64.decode(base64).map_err(|_| Defect::Base64)
}

/// `cat` leaves the byte order mark of each file in the text, and C programs a final zero.
fn is_blank(character: char) -> bool {
    character.is_whitespace() || matches!(character, '\u{feff}' | '\0')
}
