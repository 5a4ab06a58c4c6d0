//! A version of a key, packed into 32 bytes.
//!
//! Versions are most of a store's memory, and nearly all of them have numbers that need far fewer
//! bits than their types. Those are packed. The others are kept in a box with all their fields:
//! versions with a lease or a deadline, with an inline value of more than 13 bytes, or with a
//! number that is too large. So packing limits nothing, and no reader can tell the two layouts
//! apart.
//!
//! The count and the position in the revision share their bits, because hardly any version has a
//! high number in both.
//!
//! PACK-1: a version returns exactly the fields that it was made from.
//! PACK-2: a position below 2^27 costs no memory, unless both it and the count are at least 2^15.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use core::fmt;
use core::hint::cold_path;

use crate::chain::Versioned;
use crate::{
    Action, BytesError, CorruptValue, Expiry, InlineValue, Key, Revision, V2Event, Value, ValueAt,
    ValueError, Values,
};

/// The fields of a [`KeyVersion`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct VersionFields {
    /// The revision that wrote it (v3 `mod_revision`, v2 `modifiedIndex`).
    pub revision: Revision,
    /// The revision that created the key, also in its tombstone.
    pub create: Revision,
    /// Writes since the creation, from 1; 0 for a tombstone.
    pub count: u64,
    /// Its position among the writes of its revision.
    pub sub: u32,
    /// How v2 reports it.
    pub v2_event: V2Event,
    /// The value; empty in a tombstone.
    pub value: Value,
    /// Its lease or deadline.
    pub expiry: Expiry,
}

/// A version of a key. v2 shows the key as a file if its name is a valid path.
#[derive(Clone, Eq, PartialEq)]
pub struct KeyVersion(Layout);

const _: () = assert!(size_of::<Option<KeyVersion>>() == 32);

#[derive(Clone, Eq, PartialEq)]
enum Layout {
    Packed(Packed),
    Boxed(Box<VersionFields>),
}

/// Its integers are arrays of bytes, which need no padding.
#[derive(Clone, Copy, Eq, PartialEq)]
struct Packed {
    /// [`REVISION`], [`AGE`], [`COUNT`] and [`V2_EVENT`].
    numbers: [u8; 16],
    /// The low bits of the position, and [`HAS_HIGH_SUB`].
    sub: [u8; 2],
    value: PackedValue,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum PackedValue {
    /// Its whole position takes the place of the value.
    Tombstone {
        sub: [u8; 4],
    },
    Inline {
        len: PackedLen,
        bytes: [u8; 13],
    },
    /// `location` has [`CRC`], [`LEN`], [`OFFSET`] and [`SEGMENT`].
    Logged {
        location: [u8; 13],
    },
}

/// The length of an inline value. As an enum, it shares its byte with the tags of the layouts.
#[derive(Clone, Copy, Eq, PartialEq)]
#[rustfmt::skip]
enum PackedLen { L0, L1, L2, L3, L4, L5, L6, L7, L8, L9, L10, L11, L12, L13 }

impl PackedLen {
    #[inline]
    fn new(len: usize) -> Option<Self> {
        use PackedLen::*;
        const ALL: [PackedLen; 14] = [L0, L1, L2, L3, L4, L5, L6, L7, L8, L9, L10, L11, L12, L13];
        ALL.get(len).copied()
    }
}

/// A range of bits in an integer.
#[derive(Clone, Copy)]
struct BitField {
    shift: u32,
    bits: u32,
}

const REVISION: BitField = BitField { shift: 0, bits: 48 };
/// Revisions since the creation. A restore jumps to a revision from the clock, which has up to 47
/// bits.
const AGE: BitField = REVISION.followed_by(47);
const COUNT: BitField = AGE.followed_by(27);
const V2_EVENT: BitField = COUNT.followed_by(6);

/// If this bit of [`Packed::sub`] is set, [`SHORT_COUNT`] and [`HIGH_SUB`] replace [`COUNT`].
const HAS_HIGH_SUB: u16 = 1 << LOW_SUB_BITS;
const LOW_SUB_BITS: u32 = 15;
const SHORT_COUNT: BitField = AGE.followed_by(15);
const HIGH_SUB: BitField = SHORT_COUNT.followed_by(12);

const CRC: BitField = BitField { shift: 0, bits: 32 };
/// A box is negligible beside a value of 2 MiB.
const LEN: BitField = CRC.followed_by(21);
/// A segment has at most 64 MiB.
const OFFSET: BitField = LEN.followed_by(26);
const SEGMENT: BitField = OFFSET.followed_by(25);

impl BitField {
    const fn followed_by(self, bits: u32) -> Self {
        Self { shift: self.shift + self.bits, bits }
    }

    /// Returns `None` if the number does not fit.
    #[inline]
    fn pack(self, number: u64) -> Option<u128> {
        (number >> self.bits == 0).then_some(u128::from(number) << self.shift)
    }

    #[inline]
    fn unpack(self, packed: u128) -> u64 {
        (packed >> self.shift) as u64 & ((1 << self.bits) - 1)
    }
}

impl Packed {
    /// Packs `fields`, with `value` in place of theirs. Returns `None` if they do not fit.
    #[inline]
    fn new(fields: &VersionFields, value: &Value) -> Option<Self> {
        if fields.expiry.ends().is_some() {
            return None;
        }
        let age = fields.revision.get().checked_sub(fields.create.get())?;
        let numbers = REVISION.pack(fields.revision.get())?
            | AGE.pack(age)?
            | V2_EVENT.pack(fields.v2_event.to_bits().into())?;
        if fields.count == 0 {
            let value = PackedValue::tombstone(value, fields.sub)?;
            return Some(Self { numbers: numbers.to_le_bytes(), sub: [0; 2], value });
        }
        let value = PackedValue::new(value)?;
        let high_sub = u64::from(fields.sub >> LOW_SUB_BITS);
        let mut sub = fields.sub as u16;
        let count = if high_sub == 0 {
            COUNT.pack(fields.count)?
        } else {
            cold_path();
            sub |= HAS_HIGH_SUB;
            SHORT_COUNT.pack(fields.count)? | HIGH_SUB.pack(high_sub)?
        };
        Some(Self { numbers: (numbers | count).to_le_bytes(), sub: sub.to_le_bytes(), value })
    }

    #[inline]
    fn number(&self, field: BitField) -> u64 {
        field.unpack(u128::from_le_bytes(self.numbers))
    }

    #[inline]
    fn has_high_sub(&self) -> bool {
        u16::from_le_bytes(self.sub) & HAS_HIGH_SUB != 0
    }

    #[inline]
    fn count(&self) -> u64 {
        if self.has_high_sub() {
            cold_path();
            return self.number(SHORT_COUNT);
        }
        self.number(COUNT)
    }

    #[inline]
    fn sub(&self) -> u32 {
        if let PackedValue::Tombstone { sub } = self.value {
            return u32::from_le_bytes(sub);
        }
        let high = if self.has_high_sub() { self.number(HIGH_SUB) as u32 } else { 0 };
        high << LOW_SUB_BITS | u32::from(u16::from_le_bytes(self.sub) & !HAS_HIGH_SUB)
    }
}

impl PackedValue {
    #[inline]
    fn new(value: &Value) -> Option<Self> {
        match value {
            Value::Inline(inline) => {
                let len = PackedLen::new(inline.len())?;
                Some(Self::Inline { len, bytes: inline.first_bytes() })
            }
            Value::Logged(at) => {
                let location = CRC.pack(at.crc.into())?
                    | LEN.pack(at.len.into())?
                    | OFFSET.pack(at.offset.into())?
                    | SEGMENT.pack(at.segment.into())?;
                let [location @ .., _, _, _] = location.to_le_bytes();
                Some(Self::Logged { location })
            }
            Value::Unsynced(_) => None,
        }
    }

    #[inline]
    fn tombstone(value: &Value, sub: u32) -> Option<Self> {
        let is_empty = matches!(value, Value::Inline(inline) if inline.is_empty());
        is_empty.then_some(Self::Tombstone { sub: sub.to_le_bytes() })
    }

    /// The bytes of a value that is not in the log.
    #[inline]
    fn inline_bytes(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..*len as usize],
            Self::Tombstone { .. } | Self::Logged { .. } => &[],
        }
    }

    #[inline]
    fn location(&self) -> Option<ValueAt> {
        let Self::Logged { location } = self else {
            return None;
        };
        let mut bytes = [0; 16];
        bytes[..location.len()].copy_from_slice(location);
        let number = |field: BitField| field.unpack(u128::from_le_bytes(bytes)) as u32;
        Some(ValueAt {
            segment: number(SEGMENT),
            offset: number(OFFSET),
            len: number(LEN),
            crc: number(CRC),
        })
    }
}

impl From<VersionFields> for KeyVersion {
    #[inline]
    fn from(fields: VersionFields) -> Self {
        Self(match Packed::new(&fields, &fields.value) {
            Some(packed) => Layout::Packed(packed),
            None => Layout::Boxed(Box::new(fields)),
        })
    }
}

impl KeyVersion {
    /// See [`VersionFields::revision`].
    #[inline]
    pub fn revision(&self) -> Revision {
        match &self.0 {
            Layout::Packed(packed) => Revision::new(packed.number(REVISION)),
            Layout::Boxed(fields) => fields.revision,
        }
    }

    /// See [`VersionFields::create`].
    #[inline]
    pub fn create(&self) -> Revision {
        match &self.0 {
            Layout::Packed(packed) => Revision::new(packed.number(REVISION) - packed.number(AGE)),
            Layout::Boxed(fields) => fields.create,
        }
    }

    /// See [`VersionFields::count`].
    #[inline]
    pub fn count(&self) -> u64 {
        match &self.0 {
            Layout::Packed(packed) => packed.count(),
            Layout::Boxed(fields) => fields.count,
        }
    }

    /// See [`VersionFields::sub`].
    #[inline]
    pub fn sub(&self) -> u32 {
        match &self.0 {
            Layout::Packed(packed) => packed.sub(),
            Layout::Boxed(fields) => fields.sub,
        }
    }

    /// See [`VersionFields::v2_event`].
    #[inline]
    pub fn v2_event(&self) -> V2Event {
        match &self.0 {
            Layout::Packed(packed) => {
                V2Event::from_bits(packed.number(V2_EVENT) as u8).expect("PACK-1: it was an event")
            }
            Layout::Boxed(fields) => fields.v2_event,
        }
    }

    /// Whether a v2 request wrote it, here or in the cluster that it was imported from.
    pub fn is_from_v2(&self) -> bool {
        let event = self.v2_event();
        // Imported and converted versions may lack `by_v2`, but no v3 request has these events.
        let is_v2_action = matches!(event.action, Action::Set | Action::CompareAndSwap);
        event.by_v2 || is_v2_action || event.refresh
    }

    /// Whether its value has the same length and checksum as that of `other`. Reads neither.
    pub fn has_same_checksum(&self, other: &Self) -> bool {
        self.value_len() == other.value_len() && self.value().crc() == other.value().crc()
    }

    /// See [`VersionFields::expiry`].
    #[inline]
    pub fn expiry(&self) -> &Expiry {
        match &self.0 {
            Layout::Packed(_) => &Expiry::NONE,
            Layout::Boxed(fields) => &fields.expiry,
        }
    }

    /// See [`VersionFields::value`].
    #[inline]
    pub fn value(&self) -> Cow<'_, Value> {
        let value = match &self.0 {
            Layout::Packed(packed) => &packed.value,
            Layout::Boxed(fields) => return Cow::Borrowed(&fields.value),
        };
        Cow::Owned(match value.location() {
            Some(at) => Value::Logged(at),
            None => Value::Inline(InlineValue::new(value.inline_bytes()).expect("it was inline")),
        })
    }

    /// The length of its value, in bytes.
    #[inline]
    pub fn value_len(&self) -> usize {
        match &self.0 {
            Layout::Packed(Packed { value, .. }) => {
                value.location().map_or(value.inline_bytes().len(), |at| at.len as usize)
            }
            Layout::Boxed(fields) => fields.value.len(),
        }
    }

    /// The position of its value, if that is in the log.
    #[inline]
    pub fn location(&self) -> Option<ValueAt> {
        match &self.0 {
            Layout::Packed(packed) => packed.value.location(),
            Layout::Boxed(fields) => match fields.value {
                Value::Logged(at) => Some(at),
                Value::Inline(_) | Value::Unsynced(_) => None,
            },
        }
    }

    /// Whether its value is a [`Value::Unsynced`].
    #[inline]
    pub(crate) fn is_unsynced(&self) -> bool {
        matches!(&self.0, Layout::Boxed(fields) if matches!(fields.value, Value::Unsynced(_)))
    }

    /// Copies all fields.
    pub fn fields(&self) -> VersionFields {
        self.with_value(self.value().into_owned())
    }

    /// Copies all fields but the value.
    #[inline]
    pub fn with_value(&self, value: Value) -> VersionFields {
        VersionFields {
            revision: self.revision(),
            create: self.create(),
            count: self.count(),
            sub: self.sub(),
            v2_event: self.v2_event(),
            value,
            expiry: self.expiry().clone(),
        }
    }

    /// Records that its value is at `at` in the log.
    pub fn set_location(&mut self, at: ValueAt) {
        *self = self.with_value(Value::Logged(at)).into();
    }

    /// Whether it needs a box, wherever in the log its value is or will be. So the answer stays the
    /// same after [`Self::set_location`].
    #[inline]
    pub(crate) fn needs_box(&self) -> bool {
        let Layout::Boxed(fields) = &self.0 else {
            return false;
        };
        if let Value::Inline(_) = fields.value {
            return true;
        }
        let at = ValueAt { segment: 0, offset: 0, len: fields.value.len() as u32, crc: 0 };
        Packed::new(fields, &Value::Logged(at)).is_none()
    }

    /// Calls [`Values::prefetch`] if the value is in the log.
    pub fn prefetch(&self, values: &dyn Values) {
        if let Some(at) = self.location() {
            values.prefetch(&at);
        }
    }

    /// Reads the value and checks its CRC. `key` is used for the error.
    ///
    /// # Errors
    /// [`ValueError`].
    #[inline]
    pub fn read<'a>(
        &'a self,
        key: &[u8],
        values: &'a dyn Values,
    ) -> Result<Cow<'a, [u8]>, ValueError> {
        // An inline value needs no disk, and has no checksum of its own.
        let at = match &self.0 {
            Layout::Packed(packed) => match packed.value.location() {
                Some(at) => at,
                None => return Ok(Cow::Borrowed(packed.value.inline_bytes())),
            },
            Layout::Boxed(fields) => match &fields.value {
                Value::Inline(bytes) => return Ok(Cow::Borrowed(bytes)),
                Value::Unsynced(value) => return Ok(Cow::Borrowed(&value.bytes)),
                Value::Logged(at) => *at,
            },
        };
        match values.read(&at) {
            // The checksum is verified at every read: the disk may have changed the bytes since the
            // last.
            Ok(bytes) if Value::verifies(&at, &bytes) => Ok(bytes),
            Err(BytesError::NotResident) => Err(ValueError::NotResident(at)),
            Err(BytesError::NoMemory(refusal)) => Err(ValueError::NoMemory(refusal)),
            Ok(_) | Err(BytesError::Missing) => {
                let key = Key::from(key);
                let revision = self.revision();
                let corrupt = CorruptValue { key, revision, at };
                // Report it, so that the owner can fetch an intact copy from another member
                // (promise P6).
                values.corrupt(&corrupt);
                Err(ValueError::Corrupt(Box::new(corrupt)))
            }
        }
    }
}

/// A reader announces about this many bytes of values at once.
const PREFETCH_BYTES: usize = 128 << 10;
/// A shorter value counts as this long, which limits an announcement to 512 versions.
const MIN_PREFETCH_BYTES: usize = 256;

/// Announces the first of the versions that a reader needs next, after a value was not in memory.
/// Only announced values are loaded, so without this a reader would wait for each in turn.
pub fn prefetch<'a>(versions: impl IntoIterator<Item = &'a KeyVersion>, values: &dyn Values) {
    let mut bytes = 0;
    for version in versions {
        version.prefetch(values);
        bytes += version.value_len().max(MIN_PREFETCH_BYTES);
        if bytes >= PREFETCH_BYTES {
            return;
        }
    }
}

impl Versioned for KeyVersion {
    #[inline]
    fn revision(&self) -> Revision {
        self.revision()
    }

    #[inline]
    fn sub(&self) -> u32 {
        self.sub()
    }

    #[inline]
    fn is_tombstone(&self) -> bool {
        match &self.0 {
            Layout::Packed(packed) => matches!(packed.value, PackedValue::Tombstone { .. }),
            Layout::Boxed(fields) => fields.count == 0,
        }
    }

    #[inline]
    fn value_len(&self) -> usize {
        self.value_len()
    }
}

impl fmt::Debug for KeyVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.fields().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use std::vec::Vec;

    use super::*;
    use crate::value::INLINE_BYTES;

    const AT: ValueAt = ValueAt { segment: 7, offset: 60_000_000, len: 1_500_000, crc: u32::MAX };

    /// A hot key of a cluster that is restored in 2057.
    fn typical() -> VersionFields {
        VersionFields {
            revision: Revision::new(100_000_000_000_000),
            create: Revision::new(5),
            count: 100_000_000,
            sub: 127,
            v2_event: V2Event::of_count(2),
            value: Value::Logged(AT),
            expiry: Expiry::NONE,
        }
    }

    /// The numbers on both sides of each power of two.
    fn edges(bits: u32) -> impl Iterator<Item = u64> {
        (0..bits).flat_map(|bit| [(1 << bit) - 1, 1 << bit, u64::MAX >> (63 - bit)])
    }

    #[test]
    fn pack_1_a_version_returns_its_fields_on_both_sides_of_every_limit() {
        let mut all = Vec::new();
        for number in edges(63) {
            let revision = Revision::new(number);
            all.push(VersionFields { revision, create: revision, ..typical() });
            all.push(VersionFields { revision, ..typical() });
            all.push(VersionFields { count: number, ..typical() });
        }
        for number in edges(32).map(|number| number as u32) {
            let locations = [
                ValueAt { segment: number, ..AT },
                ValueAt { offset: number, ..AT },
                ValueAt { len: number, ..AT },
                ValueAt { crc: number, ..AT },
            ];
            all.extend(locations.map(|at| VersionFields { value: Value::Logged(at), ..typical() }));
            for count in edges(32) {
                all.push(VersionFields { sub: number, count, ..typical() });
                all.push(VersionFields { sub: number, count, value: Value::empty(), ..typical() });
            }
            for len in 0..=INLINE_BYTES {
                let value = Value::Inline(InlineValue::new(&[0xff; 64][..len]).unwrap());
                all.push(VersionFields { sub: number, value, ..typical() });
            }
        }
        let events = (0..=u8::MAX).filter_map(V2Event::from_bits);
        all.extend(events.map(|v2_event| VersionFields { v2_event, ..typical() }));
        all.push(VersionFields { expiry: Expiry::from_lease(-1), ..typical() });
        for fields in all {
            let version = KeyVersion::from(fields.clone());
            assert_eq!(version.fields(), fields);
            assert_eq!(version.value_len(), fields.value.len());
            assert_eq!(version.is_tombstone(), fields.count == 0);
        }
    }

    #[test]
    fn typical_versions_and_the_tombstones_of_a_large_deletion_are_packed() {
        let tombstone =
            VersionFields { count: 0, sub: 10_000_000, value: Value::empty(), ..typical() };
        for fields in [typical(), tombstone] {
            assert!(matches!(KeyVersion::from(fields).0, Layout::Packed(_)));
        }
    }

    #[test]
    fn pack_2_a_version_is_packed_at_any_position_of_a_long_revision() {
        let inline = Value::Inline(InlineValue::new(&[0xff; 13]).unwrap());
        for value in [Value::empty(), inline, Value::Logged(AT)] {
            for sub in edges(27).map(|sub| sub as u32) {
                let count = if sub < 1 << 15 { typical().count } else { (1 << 15) - 1 };
                let fields = VersionFields { sub, count, value: value.clone(), ..typical() };
                assert!(matches!(KeyVersion::from(fields).0, Layout::Packed(_)), "{sub}");
            }
        }
    }

    #[test]
    fn moving_a_value_does_not_change_the_memory_that_is_counted() {
        let mut version = KeyVersion::from(typical());
        let bytes = version.memory_bytes();
        for at in [ValueAt { segment: u32::MAX - 1, offset: u32::MAX, ..AT }, AT] {
            version.set_location(at);
            assert_eq!((version.location(), version.memory_bytes()), (Some(at), bytes));
        }
    }
}
