//! Encodings of composite values, declared once for both directions: see [`wire!`](crate::wire).

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

use super::{DecodeError, Read, Write as _};
use crate::revision::{ClusterTime, Revision, UnixMs};

/// A type with an encoding. Most implement it with a table: see [`wire!`](crate::wire).
pub trait Wire: Sized {
    /// Appends the value to `out`.
    fn encode(&self, out: &mut Vec<u8>);

    /// Reads one value, and leaves the bytes after it.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not a valid value.
    fn decode(read: &mut Read) -> Result<Self, DecodeError>;
}

/// The two parts of an enum's encoding, for formats that have other fields between them.
pub trait Tagged: Sized {
    /// The number of its variant.
    fn tag(&self) -> u8;

    /// Appends the fields of its variant to `out`.
    fn encode_fields(&self, out: &mut Vec<u8>);

    /// Reads the fields of the variant with this tag.
    ///
    /// # Errors
    /// [`DecodeError`], also for an unknown tag.
    fn decode_fields(tag: u8, read: &mut Read) -> Result<Self, DecodeError>;
}

/// Replaces the encoding of `T` for one field. One that only validates keeps [`Self::encode`].
pub trait Encoding<T: Wire> {
    /// As [`Wire::encode`].
    fn encode(value: &T, out: &mut Vec<u8>) {
        value.encode(out);
    }

    /// As [`Wire::decode`].
    ///
    /// # Errors
    /// [`DecodeError`].
    fn decode(read: &mut Read) -> Result<T, DecodeError>;
}

/// Implements [`Wire`] for a struct or an enum from a table.
///
/// Fields are encoded in the order of the table, each as its type says. So **the table and the
/// types of the fields are the format**. A missing field or variant does not compile.
///
/// - An enum begins with its tag, one byte. An unknown tag is [`DecodeError::Bad`] with the text
///   after `else`. If `else` names a variant instead, the enum in that variant has the other tags.
/// - `enum … as u8` has no fields, and its tags are its discriminants.
/// - `field as Other` uses that [`Encoding`].
/// - `field: 0` is not encoded: the tag implies this value. The first row that matches is used.
///
/// ```
/// use quorate_store::codec::{DecodeError, Read, Varint, Wire};
/// use quorate_store::wire;
///
/// #[derive(Debug, PartialEq)]
/// enum Request {
///     Stop,
///     Get { key: String, limit: u64 },
/// }
///
/// wire! {
///     enum Request {
///         1 => Stop,
///         2 => Get { limit: 0, key },
///         3 => Get { limit as Varint, key },
///     } else "request"
/// }
///
/// let mut bytes = Vec::new();
/// let get = |limit| Request::Get { key: "a".to_owned(), limit };
/// get(0).encode(&mut bytes);
/// get(7).encode(&mut bytes);
/// bytes.push(4);
/// assert_eq!(bytes, [2, 1, 0, 0, 0, b'a', 3, 7, 1, 0, 0, 0, b'a', 4]);
///
/// let read = &mut Read::new(bytes.into());
/// assert_eq!(Request::decode(read), Ok(get(0)));
/// assert_eq!(Request::decode(read), Ok(get(7)));
/// assert_eq!(Request::decode(read), Err(DecodeError::Bad("request")));
/// ```
#[macro_export]
macro_rules! wire {
    (struct $type:ty { $($field:tt $(as $encoding:ty)?),+ $(,)? }) => {
        $crate::wire!(@impl Wire for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                $($crate::wire!(@encode out, &self.$field, $(as $encoding)?);)+
            }

            fn decode(read: &mut Read) -> Result<Self, DecodeError> {
                Ok(Self { $($field: $crate::wire!(@decode read, $field $(as $encoding)?)),+ })
            }
        });
    };

    (enum $type:ident as u8 { $($variant:ident),+ $(,)? } else $unknown:literal) => {
        $crate::wire!(@impl Wire for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                // The pattern makes the compiler check that the table is complete.
                let ($(Self::$variant)|+) = self;
                out.push(*self as u8);
            }

            fn decode(read: &mut Read) -> Result<Self, DecodeError> {
                match read.u8()? {
                    $(tag if tag == Self::$variant as u8 => Ok(Self::$variant),)+
                    _ => Err(DecodeError::Bad($unknown)),
                }
            }
        });
    };

    (enum $type:ty {
        $($tag:tt => $variant:ident
            $(($($item:ident $(as $item_encoding:ty)?),+))?
            $({ $($field:ident $(: $implied:literal)? $(as $encoding:ty)?),+ $(,)? })?,
        )+
    } else $($nested:ident)? $($unknown:literal)?) => {
        $crate::wire!(@impl Tagged for $type {
            #[allow(unused_variables)]
            fn tag(&self) -> u8 {
                match self {
                    $(Self::$variant $(($($item),+))? $({ $($field $(: $implied)?),+ })? => $tag,)+
                    $(Self::$nested(nested) => nested.tag(),)?
                }
            }

            fn encode_fields(&self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$variant $(($($item),+))? $({ $($field $(: $implied)?),+ })? => {
                        $($($crate::wire!(@encode out, $item, $(as $item_encoding)?);)+)?
                        $($($crate::wire!(@encode out, $field, $(: $implied)? $(as $encoding)?);)+)?
                    })+
                    $(Self::$nested(nested) => nested.encode_fields(out),)?
                }
            }

            fn decode_fields(tag: u8, read: &mut Read) -> Result<Self, DecodeError> {
                Ok(match tag {
                    $($tag => Self::$variant
                        $(($($crate::wire!(@decode read, $item $(as $item_encoding)?)),+))?
                        $({ $($field: $crate::wire!(
                            @decode read, $field $(: $implied)? $(as $encoding)?
                        )),+ })?,
                    )+
                    $(_ => Self::$nested($crate::codec::Tagged::decode_fields(tag, read)?),)?
                    $(_ => return Err(DecodeError::Bad($unknown)),)?
                })
            }
        });
        $crate::wire!(@impl Wire for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                out.push($crate::codec::Tagged::tag(self));
                $crate::codec::Tagged::encode_fields(self, out);
            }

            fn decode(read: &mut Read) -> Result<Self, DecodeError> {
                $crate::codec::Tagged::decode_fields(read.u8()?, read)
            }
        });
    };

    // The block keeps these imports out of the module that has the table.
    (@impl $trait:ident for $type:ty { $($methods:tt)+ }) => {
        const _: () = {
            extern crate alloc;
            use alloc::vec::Vec;
            use $crate::codec::{DecodeError, Read, $trait};

            impl $trait for $type { $($methods)+ }
        };
    };

    (@encode $out:ident, $value:expr,) => { $crate::codec::Wire::encode($value, $out) };
    (@encode $out:ident, $value:expr, : $implied:literal) => {};
    (@encode $out:ident, $value:expr, as $encoding:ty) => {
        <$encoding as $crate::codec::Encoding<_>>::encode($value, $out)
    };

    (@decode $read:ident, $field:tt) => { $crate::codec::Wire::decode($read)? };
    (@decode $read:ident, $field:tt : $implied:literal) => { $implied };
    (@decode $read:ident, $field:tt as $encoding:ty) => {
        <$encoding as $crate::codec::Encoding<_>>::decode($read)?
    };
}

/// Implements [`Wire`] with the methods of [`Read`] and [`super::Write`].
macro_rules! primitives {
    ($($type:ty: $read:ident, |$value:ident| $write:ident($argument:expr);)+) => {$(
        impl Wire for $type {
            #[inline]
            fn encode(&self, out: &mut Vec<u8>) {
                let $value = self;
                out.$write($argument);
            }

            #[inline]
            fn decode(read: &mut Read) -> Result<Self, DecodeError> {
                read.$read().map(Self::from)
            }
        }
    )+};
}

primitives! {
    bool: bool, |flag| bool(*flag);
    u32: u32, |number| u32(*number);
    u64: u64, |number| u64(*number);
    i64: i64, |number| i64(*number);
    u128: u128, |number| extend_from_slice(&number.to_le_bytes());
    Bytes: bytes, |bytes| bytes(bytes);
    String: string, |text| bytes(text.as_bytes());
    Arc<str>: string, |text| bytes(text.as_bytes());
    Revision: revision, |revision| u64(revision.get());
}

wire! { struct ClusterTime { 0 } }
wire! { struct UnixMs { 0 } }

/// A boolean, and the value if there is one.
impl<T: Wire> Wire for Option<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.bool(self.is_some());
        self.iter().for_each(|value| value.encode(out));
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        read.bool()?.then(|| T::decode(read)).transpose()
    }
}

/// A count, and that many items.
impl<T: Wire> Wire for Vec<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.count(self.len());
        self.iter().for_each(|item| item.encode(out));
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        // Nothing is allocated in advance, so a forged count costs no memory.
        let mut items = Self::new();
        for _ in 0..read.count()? {
            items.push(T::decode(read)?);
        }
        Ok(items)
    }
}

/// As a `Vec`. Decoding accepts any order, and duplicates.
impl<T: Wire + Ord> Wire for BTreeSet<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.count(self.len());
        self.iter().for_each(|item| item.encode(out));
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Vec::<T>::decode(read)?.into_iter().collect())
    }
}

impl<T: Wire> Wire for Box<T> {
    fn encode(&self, out: &mut Vec<u8>) {
        T::encode(self, out);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        T::decode(read).map(Self::new)
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
        self.1.encode(out);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok((A::decode(read)?, B::decode(read)?))
    }
}

/// Encodes a number as [`Write::varint`](super::Write::varint) does.
pub struct Varint;

impl<T: Wire + Copy + Into<u64> + TryFrom<u64>> Encoding<T> for Varint {
    fn encode(number: &T, out: &mut Vec<u8>) {
        out.varint((*number).into());
    }

    fn decode(read: &mut Read) -> Result<T, DecodeError> {
        T::try_from(read.varint()?).map_err(|_| DecodeError::Bad("number"))
    }
}

impl Encoding<Revision> for Varint {
    fn encode(revision: &Revision, out: &mut Vec<u8>) {
        out.varint(revision.get());
    }

    fn decode(read: &mut Read) -> Result<Revision, DecodeError> {
        read.revision_after(Revision::ZERO)
    }
}
