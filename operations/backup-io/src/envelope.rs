//! The header, compression, encryption and checksum that all objects have (BACKUP-1).

use std::ops::Range;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use aws_lc_rs::hmac;
use bytes::Bytes;
use quorate_backup::{BackupError, FORMAT, SizeLimit};
use quorate_convert::backup as older;
use quorate_secret::{Flaw, Secret};

use crate::buffer::{Buffer, ReserveMemory};
use crate::compression::{compress, content_bytes, decompress_into};

const MAGIC: &[u8] = b"QRTBACK\0";
/// The bits of the byte that follows the format.
const ENCRYPTED: u8 = 1;
const COMPRESSED: u8 = 2;
const HEADER_BYTES: usize = MAGIC.len() + 2;

/// The format numbers that a reader accepts.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Formats {
    Current,
    /// Those that [`quorate_convert::backup`] converts.
    Older,
}

impl Formats {
    pub(crate) fn limit(self, name: &str) -> SizeLimit {
        match self {
            Self::Current => SizeLimit::of(name),
            Self::Older => older::SIZE_LIMIT,
        }
    }

    /// The flags of an object, as today's format has them.
    fn flags(self, name: &str, format: u8, flags: u8) -> Result<u8, BackupError> {
        if self == Self::Older {
            let compression = if older::is_compressed(name, format)? { COMPRESSED } else { 0 };
            return Ok(flags & ENCRYPTED | compression);
        }
        if format < FORMAT {
            return Err(BackupError::Older(name.to_owned()));
        }
        if format > FORMAT || flags & !(ENCRYPTED | COMPRESSED) != 0 {
            return Err(BackupError::Newer(name.to_owned()));
        }
        Ok(flags)
    }
}

/// Converts between the content of an object and its stored bytes. Encrypts if it has a key.
#[derive(Default)]
pub(crate) struct Envelope {
    key: Option<RandomizedNonceKey>,
    /// The flaw of the key file, which may explain why an object cannot be decrypted.
    flaw: Option<Flaw>,
}

impl Envelope {
    pub(crate) fn with_secret(secret: &Secret) -> Self {
        let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.key()), MAGIC);
        let key = RandomizedNonceKey::new(&AES_256_GCM, key.as_ref());
        Self { key: Some(key.expect("SHA-256 has the length of the key")), flaw: secret.flaw() }
    }

    /// Returns the stored bytes in pieces, so that the content is not copied.
    pub(crate) fn seal(&self, name: &str, mut content: Vec<u8>) -> [Bytes; 3] {
        let mut flags = if self.key.is_some() { ENCRYPTED } else { 0 };
        if let Some(frame) = compress(&content) {
            content = frame;
            flags |= COMPRESSED;
        }
        let mut header = [MAGIC, &[FORMAT, flags]].concat();
        let mut trailer = Vec::new();
        if let Some(key) = &self.key {
            let sealed = key.seal_in_place_separate_tag(Aad::from(name), &mut content);
            let (nonce, tag) = sealed.expect("an object is shorter than GCM's limit");
            header.extend_from_slice(nonce.as_ref());
            trailer.extend_from_slice(tag.as_ref());
        }
        trailer.extend(checksum(&[name.as_bytes(), &header, &content, &trailer]));
        [header, content, trailer].map(Bytes::from)
    }

    /// Returns the content of an object, if that is within `limit` (BACKUP-16).
    pub(crate) fn open(
        &self,
        name: &str,
        mut stored: Buffer,
        formats: Formats,
        limit: SizeLimit,
        reserve: Option<&ReserveMemory>,
    ) -> Result<Bytes, BackupError> {
        let checked = stored.data.split_last_chunk();
        let checked = checked.filter(|(rest, sum)| checksum(&[name.as_bytes(), rest]) == **sum);
        let parts = checked.and_then(|(rest, _)| rest.split_first_chunk::<HEADER_BYTES>());
        let wrong = || BackupError::corrupt(name, "it is incomplete or has a checksum mismatch");
        let (&[.., format, flags], body) = parts.ok_or_else(wrong)?;
        let flags = formats.flags(name, format, flags)?;
        let body_bytes = body.len();
        let body = &mut stored.data[HEADER_BYTES..][..body_bytes];
        let range = self.decrypted(name, flags & ENCRYPTED != 0, body)?;
        let payload = stored.into_bytes().slice(HEADER_BYTES..).slice(range);
        if flags & COMPRESSED == 0 {
            limit.check_content(name, payload.len() as u64)?;
            return Ok(payload);
        }
        let corrupt = |error| BackupError::corrupt(name, error);
        let bytes = content_bytes(&payload).map_err(corrupt)?;
        limit.check_content(name, bytes)?;
        let mut content = Buffer::allocate(name, bytes, reserve)?;
        decompress_into(&payload, &mut content.data).map_err(corrupt)?;
        Ok(content.into_bytes())
    }

    /// Decrypts in place, and returns where the plaintext is in `body`.
    fn decrypted(
        &self,
        name: &str,
        is_encrypted: bool,
        body: &mut [u8],
    ) -> Result<Range<usize>, BackupError> {
        let refusal = match (&self.key, is_encrypted) {
            (None, false) => return Ok(0..body.len()),
            (None, true) => "the backup is encrypted: set --backup-key-file",
            // Writing a plain object needs no key, so never advise a restore without the key.
            (Some(_), false) => {
                "--backup-key-file is set, but an object of the backup is not encrypted: the \
                 backup may have been tampered with. Check the location, and who can write to it. \
                 To start encrypting, set --backup-to to an empty location"
            }
            (Some(key), true) => match decrypt(key, name, body) {
                Some(content) => return Ok(content),
                None => explain_wrong_key(self.flaw),
            },
        };
        Err(BackupError::Key(refusal))
    }
}

/// The flaw may be in the file that was given, or in the one that encrypted the backup.
fn explain_wrong_key(flaw: Option<Flaw>) -> &'static str {
    macro_rules! wrong_key {
        ($cause:literal) => {
            concat!(
                "cannot decrypt an object of the backup: it was encrypted with a different key \
                 than the one in --backup-key-file, or it has been tampered with. If `quorate \
                 init` has changed the key, the earlier one is cluster/operator/old-N/backup.key. ",
                $cause
            )
        };
    }
    match flaw {
        None => wrong_key!(
            "If the text of the key is right, the server's file may have had a byte order mark, \
             been in UTF-16, or had several lines. That is part of the key: try a copy that is \
             saved in the same way"
        ),
        Some(Flaw::ByteOrderMark) => wrong_key!(
            "The key file has a byte order mark, which is part of the key: try a copy without it"
        ),
        Some(Flaw::Utf16) => {
            wrong_key!("The key file is in UTF-16, which is part of the key: try a copy in UTF-8")
        }
        Some(Flaw::SeveralLines) => wrong_key!(
            "The key file has several lines, whose endings are part of the key: try a copy with LF \
             and one with CRLF, without trailing spaces"
        ),
    }
}

fn decrypt(key: &RandomizedNonceKey, name: &str, body: &mut [u8]) -> Option<Range<usize>> {
    let (nonce, sealed) = body.split_first_chunk_mut::<NONCE_LEN>()?;
    let content = key.open_in_place(Nonce::from(&*nonce), Aad::from(name), sealed).ok()?;
    Some(NONCE_LEN..NONCE_LEN + content.len())
}

pub(crate) fn checksum(parts: &[&[u8]]) -> [u8; 4] {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    parts.iter().for_each(|part| digest.update(part));
    (digest.finalize() as u32).to_le_bytes()
}
