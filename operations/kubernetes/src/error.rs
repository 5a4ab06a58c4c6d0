//! Why a value cannot be shown, and the limits.

use std::cell::Cell;

/// Maximum number of items in a value. Each takes about 200 bytes, from as little as one stored.
const MAX_ITEMS: usize = 1 << 18;
/// An object or a list counts as this many further items.
const CONTAINER_ITEMS: usize = 2;
/// Maximum size of a value, in bytes. Kubernetes writes at most 1.5 MiB by default.
pub(crate) const MAX_VALUE_BYTES: usize = 4 << 20;
/// Maximum number of nested objects and lists. JSON's parser has the same limit.
pub(crate) const MAX_DEPTH: usize = 127;
/// Maximum size of the text for one object, in bytes. Indentation and paths multiply the input.
const MAX_TEXT_BYTES: usize = 32 << 20;
/// The memory for each item and for each byte of text, in bytes. A comparison has two objects and a
/// copy of each, and a text doubles as it grows.
const ITEM_MEMORY_BYTES: usize = 1_200;
const TEXT_MEMORY_BYTES: usize = 10;

/// Limits on decoding a value, and on showing or comparing its object. Beyond them, it is
/// [`Error::TooLarge`]. The defaults are the highest.
#[derive(Clone, Copy, Debug)]
pub struct DecodeLimits {
    pub(crate) items: usize,
    pub(crate) text_bytes: usize,
}

impl Default for DecodeLimits {
    fn default() -> Self {
        Self { items: MAX_ITEMS, text_bytes: MAX_TEXT_BYTES }
    }
}

impl DecodeLimits {
    /// The limits under which showing or comparing objects takes at most about `bytes`.
    pub fn for_memory(bytes: u64) -> Self {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        Self {
            items: MAX_ITEMS.min(bytes / ITEM_MEMORY_BYTES),
            text_bytes: MAX_TEXT_BYTES.min(bytes / TEXT_MEMORY_BYTES),
        }
    }
}

/// A value is from Kubernetes, but cannot be shown.
#[derive(Debug, Eq, PartialEq, thiserror::Error)]
pub enum Error {
    /// Only an API server with the key can read it.
    #[error("encrypted by provider {provider:?} with key {key:?}")]
    Encrypted {
        /// For example `aescbc` or `kms`.
        provider: String,
        /// The name in the API server's encryption configuration.
        key: String,
    },
    /// It is not valid in its format.
    #[error("malformed {format}: {reason}")]
    Damaged {
        /// `protobuf`, `JSON` or `CBOR`.
        format: &'static str,
        /// What the parser has found.
        reason: String,
    },
    /// It has more than 127 levels.
    #[error("nested more than {MAX_DEPTH} levels deep")]
    TooDeep,
    /// It has over 4 MiB or about 260,000 items, or its text would have over 32 MiB.
    /// [`DecodeLimits::for_memory`] has lower limits.
    #[error("too large to decode")]
    TooLarge,
}

impl Error {
    pub(crate) fn damaged(format: &'static str, reason: impl ToString) -> Self {
        Self::Damaged { format, reason: reason.to_string() }
    }
}

/// The level within a value, and how many more items the whole value may have.
#[derive(Clone, Copy)]
pub(crate) struct Depth<'a> {
    pub(crate) level: usize,
    pub(crate) limits: DecodeLimits,
    left: &'a Cell<usize>,
}

impl Depth<'_> {
    /// Runs `decode` for one value.
    pub(crate) fn top<T>(limits: DecodeLimits, decode: impl FnOnce(Depth<'_>) -> T) -> T {
        decode(Depth { level: 0, limits, left: &Cell::new(limits.items) })
    }

    /// Counts an object or list, and returns the depth of its children.
    pub(crate) fn descend(self) -> Result<Self, Error> {
        self.count(CONTAINER_ITEMS)?;
        let level = self.level + 1;
        (level <= MAX_DEPTH).then_some(Self { level, ..self }).ok_or(Error::TooDeep)
    }

    /// Counts the items of a JSON text, before it is parsed.
    pub(crate) fn count_json(self, text: &[u8]) -> Result<(), Error> {
        let mut is_string = false;
        let mut is_escaped = false;
        let mut items = 0;
        for byte in text {
            match byte {
                _ if is_escaped => is_escaped = false,
                b'\\' => is_escaped = true,
                b'"' => is_string = !is_string,
                b'{' | b'[' if !is_string => items += 1 + CONTAINER_ITEMS,
                b',' if !is_string => items += 1,
                _ => {}
            }
        }
        self.count(items)
    }

    pub(crate) fn count(self, items: usize) -> Result<(), Error> {
        let left = self.left.get().checked_sub(items);
        self.left.set(left.ok_or(Error::TooLarge)?);
        Ok(())
    }
}
