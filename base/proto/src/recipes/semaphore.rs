//! The reboot semaphore of CoreOS's locksmith: it limits how many machines reboot at the same time.
//!
//! It is a JSON document under one key, changed by compare-and-swap. The format is locksmith's, so
//! its clients and ours can share a semaphore. There is no lease: a machine keeps its slot while
//! it reboots, and must release it.
//!
//! The additional field `since` contains the time at which each holder took its slot. Locksmith
//! omits it when it writes the document, so a time may be missing, but is never wrong.
//!
//! Source: docs/spec/v2-api.md §5.1.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use crate::recipes::txn::{Compare, Op, Txn, TxnResponse};

/// What Go's `url.QueryEscape` escapes, without the space, which becomes `+`.
const ESCAPED: &AsciiSet =
    &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b' ');

/// The document that was read, with changes that are not written yet.
#[derive(Clone, Debug)]
pub struct Semaphore {
    key: Bytes,
    /// Its mod revision when it was read; 0 if it did not exist.
    read_at: i64,
    document: Document,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct Document {
    /// Slots left. Negative after [`Semaphore::set_max`] to fewer than there are holders.
    #[serde(rename = "semaphore")]
    free: i64,
    max: i64,
    /// `None` if there are none.
    holders: Option<BTreeSet<String>>,
    /// When holders took their slots, in seconds of Unix time.
    #[serde(default)]
    since: BTreeMap<String, u64>,
}

/// Why a slot was not taken or released.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub enum SemaphoreError {
    /// All slots are taken: try again later.
    #[error("semaphore is at 0: all slots are taken")]
    NoneFree,
    /// This holder already has a slot.
    #[error("holder exists")]
    AlreadyHeld,
    /// This holder has no slot.
    #[error("holder does not exist")]
    NotHeld,
}

/// The document is invalid: it was edited by hand, or another program uses the key.
#[derive(Debug, thiserror::Error)]
#[error("{key} is not a valid semaphore: {error}. Fix it, or delete it to reset to one free slot")]
pub struct InvalidSemaphore {
    key: String,
    error: serde_json::Error,
}

impl Semaphore {
    /// The key that locksmith uses; each group of machines has its own.
    pub fn key(group: Option<&str>) -> Bytes {
        let group = group.map_or_else(String::new, |group| {
            let group = utf8_percent_encode(group, ESCAPED).to_string();
            format!("groups/{}/", group.replace(' ', "+"))
        });
        format!("/coreos.com/updateengine/rebootlock/{group}semaphore").into()
    }

    /// The request to read the document. Pass the response to [`Self::read`].
    pub fn get(key: &Bytes) -> Txn {
        Txn::always(Op::Get(key.clone()))
    }

    /// Parses the response to [`Self::get`], or to a [`Self::write`] that failed because the
    /// document had changed. If there is no document, the semaphore has one slot and no holders.
    ///
    /// # Errors
    /// [`InvalidSemaphore`]: the document must not be overwritten.
    pub fn read(key: &Bytes, response: &TxnResponse) -> Result<Self, InvalidSemaphore> {
        let row = response.rows.first().and_then(Option::as_ref);
        let document = row.map_or(Ok(Document::default()), |row| Document::parse(&row.value));
        Ok(Self {
            key: key.clone(),
            read_at: row.map_or(0, |row| row.modified),
            document: document.map_err(|error| InvalidSemaphore {
                key: String::from_utf8_lossy(key).into_owned(),
                error,
            })?,
        })
    }

    /// Slots left; negative if there are more holders than slots.
    pub fn free(&self) -> i64 {
        self.document.free
    }

    /// Maximum number of holders.
    pub fn max(&self) -> i64 {
        self.document.max
    }

    /// The holders, and when they took their slots, in seconds of Unix time; `None` if unknown.
    pub fn holders(&self) -> BTreeMap<&String, Option<u64>> {
        let since = |holder| self.document.since.get(holder).copied();
        let holders = self.document.holders.iter().flatten();
        holders.map(|holder| (holder, since(holder))).collect()
    }

    /// Takes a slot. `now_s` is in seconds of Unix time.
    ///
    /// # Errors
    /// [`SemaphoreError::AlreadyHeld`], [`SemaphoreError::NoneFree`].
    pub fn lock(&mut self, holder: &str, now_s: u64) -> Result<(), SemaphoreError> {
        let document = &mut self.document;
        let holders = document.holders.get_or_insert_default();
        if holders.contains(holder) {
            return Err(SemaphoreError::AlreadyHeld);
        }
        if document.free <= 0 {
            return Err(SemaphoreError::NoneFree);
        }
        holders.insert(holder.to_owned());
        document.since.insert(holder.to_owned(), now_s);
        document.free -= 1;
        Ok(())
    }

    /// Releases a slot.
    ///
    /// # Errors
    /// [`SemaphoreError::NotHeld`].
    pub fn unlock(&mut self, holder: &str) -> Result<(), SemaphoreError> {
        let document = &mut self.document;
        let holders = document.holders.get_or_insert_default();
        if !holders.remove(holder) {
            return Err(SemaphoreError::NotHeld);
        }
        document.holders.take_if(|holders| holders.is_empty());
        document.since.remove(holder);
        document.free = document.free.saturating_add(1);
        Ok(())
    }

    /// Changes the maximum number of holders. Current holders keep their slots.
    pub fn set_max(&mut self, max: u32) {
        let max = i64::from(max);
        // Any client can write these numbers.
        let added = max.saturating_sub(self.document.max);
        self.document.free = self.document.free.saturating_add(added);
        self.document.max = max;
    }

    /// The request to write the document. If the document was changed after it was read,
    /// `succeeded` is false: pass the response to [`Self::read`], and repeat the change.
    ///
    /// # Panics
    /// Never: the document can always be encoded.
    pub fn write(&self) -> Txn {
        let document = serde_json::to_vec(&self.document).expect("its keys are strings");
        Txn {
            when: vec![Compare::Modified(self.key.clone(), self.read_at)],
            then: vec![Op::put(&self.key, document.into(), 0)],
            otherwise: vec![Op::Get(self.key.clone())],
        }
    }
}

impl Default for Document {
    fn default() -> Self {
        Self { free: 1, max: 1, holders: None, since: BTreeMap::new() }
    }
}

impl Document {
    fn parse(json: &[u8]) -> serde_json::Result<Self> {
        let document: Self = serde_json::from_slice(json)?;
        let free = document.free;
        let max = document.max;
        let count = document.holders.as_ref().map_or(0, BTreeSet::len);
        if max.checked_sub(count as i64) != Some(free) {
            let text = format!("{free} of {max} slots are free, but there are {count} holders");
            return Err(serde_json::Error::custom(text));
        }
        Ok(document)
    }
}

#[cfg(test)]
mod tests {
    use super::Semaphore;

    #[test]
    fn group_names_are_escaped_as_in_go() {
        let key = Semaphore::key(Some("a b/~\u{e9}+"));
        let escaped = "/coreos.com/updateengine/rebootlock/groups/a+b%2F~%C3%A9%2B/semaphore";
        assert_eq!(key, escaped);
    }
}
