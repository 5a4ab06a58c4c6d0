//! The only reader of PEM: certificates, keys and revocation lists, in files as people save them.
//!
//! The parsers of our libraries take a marker that does not begin its line for a comment, so they
//! lose entries of files that were joined with `cat`. A lost revocation list lets a client in.
//!
//! A file may mix kinds of entries, and have comments between them. Each caller selects one kind.
//!
//! PEM-1: a file yields all its certificates and revocation lists, or an error with the cause.
//! PEM-2: an entry that is commented out does not count.
//!
//! Source: RFC 7468, the lax grammar.

mod entry;
#[cfg(test)]
mod tests;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate};

use super::key::{self, UnsupportedKey};
use entry::{Defect, Entry, Kind};

/// The encoded OID 1.2.840.113549.1.7, below which PKCS #7 has its types of content.
const PKCS_7_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x07];

/// The entries of a file.
pub struct Pem {
    entries: Vec<Entry>,
    /// Content that is not PEM text, and may hide entries.
    foreign: Option<Format>,
}

/// Why a file does not yield what it should. The text contains nothing of the file.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct PemError(#[from] Cause);

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("no {} found", .0.name())]
    Missing(Kind),
    #[error("line {0}: {1}")]
    Entry(usize, Defect),
    #[error(transparent)]
    Format(Format),
    #[error("the file has {0}: create another key")]
    Key(UnsupportedKey),
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
enum Format {
    #[error(
        "the file is DER, not PEM: convert it with `openssl x509 -inform der`, or a key with \
         `openssl pkey -inform der`"
    )]
    Der,
    #[error(
        "the file is PKCS #7 or PKCS #12, not PEM: convert it with `openssl pkcs7 -inform der \
         -print_certs` or `openssl pkcs12 -nodes`"
    )]
    Container,
    #[error("the file mixes PEM and DER: convert each part to PEM before you join them")]
    MixedDer,
    #[error(
        "the file mixes UTF-16 with another encoding, or is UTF-16 without a byte order mark: save \
         each part as UTF-8"
    )]
    MixedText,
    #[error("the file has an incomplete or invalid revocation list in DER: get a new copy")]
    InvalidDerList,
}

impl Pem {
    /// Finds the entries. An invalid one fails the method that needs it.
    pub fn parse(bytes: &[u8]) -> Self {
        // Only revocation lists may be DER, which is what etcd reads.
        if let Some(lists) = Self::of_der_lists(bytes) {
            return lists;
        }
        let (text, ..) = encoding_rs::UTF_8.decode(bytes);
        let entries = entry::scan(&text);
        let foreign = foreign_format(bytes, &text, &entries);
        Self { entries, foreign }
    }

    /// Returns `None` unless the file begins with a revocation list in DER.
    fn of_der_lists(mut bytes: &[u8]) -> Option<Self> {
        let mut entries = Vec::new();
        while let Some(length) = Kind::RevocationList.length(bytes) {
            let (list, rest) = bytes.split_at(length);
            entries.push(Entry { kind: Kind::RevocationList, line: 1, content: Ok(list.to_vec()) });
            bytes = rest.trim_ascii_start();
        }
        if entries.is_empty() {
            return None;
        }
        let foreign = if bytes.iter().all(|byte| *byte == 0) {
            None
        } else if count_markers(bytes) > 0 {
            Some(Format::MixedDer)
        } else {
            Some(Format::InvalidDerList)
        };
        Some(Self { entries, foreign })
    }

    /// All certificates, in the order of the file; at least one.
    ///
    /// # Errors
    /// If there is none, or one would be lost (PEM-1).
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, PemError> {
        let all = self.all(Kind::Certificate)?;
        Ok(all.into_iter().map(|der| der.to_vec().into()).collect())
    }

    /// Each certificate, or why it cannot be read.
    pub(super) fn each_certificate(
        &self,
    ) -> impl Iterator<Item = Result<CertificateDer<'static>, PemError>> {
        self.each(Kind::Certificate).map(|der| Ok(der?.to_vec().into()))
    }

    /// Whether an entry is labeled as a revocation list, valid or not.
    pub(super) fn has_revocation_list(&self) -> bool {
        self.entries.iter().any(|entry| entry.kind == Kind::RevocationList)
    }

    /// All revocation lists, in DER; at least one.
    pub(super) fn revocation_lists(&self) -> Result<Vec<&[u8]>, PemError> {
        if matches!(self.foreign, Some(Format::Der)) {
            return Err(Cause::Format(Format::InvalidDerList).into());
        }
        Ok(self.all(Kind::RevocationList)?)
    }

    /// The first unencrypted private key. As in Go, its content decides the encoding, not its
    /// label.
    ///
    /// # Errors
    /// If there is none, or it is invalid or of an unsupported size.
    pub fn private_key(&self) -> Result<PrivateKeyDer<'static>, PemError> {
        let der = self.first(Kind::PrivateKey).ok_or_else(|| self.absence(Kind::PrivateKey))??;
        let key = PrivateKeyDer::try_from(der).expect("`Entry::read` has checked it");
        key::check_private(&key).map_err(Cause::Key)?;
        Ok(key.clone_key())
    }

    /// The first public key, or else that of the first certificate, without its algorithm: PKCS #1
    /// for RSA, a point for other keys.
    ///
    /// # Errors
    /// As [`Self::private_key`].
    pub fn public_key(&self) -> Result<Vec<u8>, PemError> {
        let der = self.first(Kind::PublicKey).or_else(|| self.first(Kind::Certificate));
        let der = der.ok_or_else(|| self.absence(Kind::PublicKey))??;
        let key = if let Ok((_, certificate)) = X509Certificate::from_der(der) {
            certificate.public_key().subject_public_key.data.to_vec()
        } else if let Ok((_, info)) = SubjectPublicKeyInfo::from_der(der) {
            info.subject_public_key.data.to_vec()
        } else {
            der.to_vec()
        };
        key::check_rsa_public(&key).map_err(Cause::Key)?;
        Ok(key)
    }

    fn each(&self, kind: Kind) -> impl Iterator<Item = Result<&[u8], Cause>> {
        self.entries.iter().filter_map(move |entry| read(entry, kind))
    }

    fn all(&self, kind: Kind) -> Result<Vec<&[u8]>, Cause> {
        if let Some(format) = self.foreign {
            return Err(Cause::Format(format));
        }
        let all: Vec<_> = self.each(kind).collect::<Result<_, _>>()?;
        if all.is_empty() {
            return Err(Cause::Missing(kind));
        }
        Ok(all)
    }

    /// One key is all that a caller needs, so the rest of the file does not matter.
    fn first(&self, kind: Kind) -> Option<Result<&[u8], Cause>> {
        let mut entries = self.entries.iter().filter(|entry| entry.kind == kind);
        read(entries.find(|entry| entry.content != Err(Defect::Encrypted))?, kind)
    }

    /// Why [`Self::first`] has found nothing.
    fn absence(&self, kind: Kind) -> Cause {
        self.all(kind).err().unwrap_or(Cause::Missing(kind))
    }
}

/// Writes one entry in the strict form, which every program reads.
pub(super) fn encode(label: &str, der: &[u8]) -> String {
    let lines: Vec<_> = der.chunks(48).map(|chunk| STANDARD.encode(chunk)).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

fn read(entry: &Entry, kind: Kind) -> Option<Result<&[u8], Cause>> {
    Some(entry.read(kind)?.map_err(|defect| Cause::Entry(entry.line, defect)))
}

/// Looks for what `text`, the decoded file, does not show (PEM-1).
fn foreign_format(bytes: &[u8], text: &str, entries: &[Entry]) -> Option<Format> {
    if entries.is_empty() && bytes.windows(PKCS_7_OID.len()).any(|window| window == PKCS_7_OID) {
        return Some(Format::Container);
    }
    if entries.is_empty() && entry::looks_like_der(bytes) {
        return Some(Format::Der);
    }
    // Without its zeros, ASCII in UTF-16 is ASCII.
    let ascii: Vec<u8> = bytes.iter().copied().filter(|byte| *byte != 0).collect();
    if count_markers(&ascii) > count_markers(text.as_bytes()) {
        return Some(Format::MixedText);
    }
    for start in 0..bytes.len() {
        // A sequence of over 127 bytes. Text in UTF-8 never has these two bytes.
        let rest @ [0x30, 0x81..=0x84, ..] = &bytes[start..] else {
            continue;
        };
        if Kind::Certificate.length(rest).or(Kind::RevocationList.length(rest)).is_some() {
            return Some(Format::MixedDer);
        }
    }
    None
}

fn count_markers(bytes: &[u8]) -> usize {
    let marker = entry::BEGIN.as_bytes();
    bytes.windows(marker.len()).filter(|window| window.eq_ignore_ascii_case(marker)).count()
}
