//! Writes a range response directly from the store's rows to the message that is sent.
//!
//! The buffer is allocated once, and keys are copied from the index and values from the log, once
//! each. The message consists of a head, the rows, and a tail, so that a long one can be written in
//! pieces.
//!
//! The generated code copies each key and value once more, and takes up to twice as long
//! (docs/decisions/003-runtime.md). Field numbers are those of `rpc.proto` and `kv.proto`; a test
//! compares the result with the generated code.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};
use quorate_net::memory::CallMemory;
use quorate_node::{RangeEncoder, RangeSummary};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_store::command::Range;
use quorate_store::{RangeRows, Revision, Row, ValueError, Values};

use super::{encode, unary};

/// `RangeResponse.header`.
const HEADER: u32 = 1;
const KVS: u32 = 2;
const MORE: u32 = 3;
const COUNT: u32 = 4;
/// Not a field of `RangeResponse`; the highest number whose tag has one byte.
const PADDING: u32 = 15;
/// `KeyValue.key`.
const KEY: u32 = 1;
const CREATE: u32 = 2;
const MOD: u32 = 3;
const VERSION: u32 = 4;
const VALUE: u32 = 5;
const LEASE: u32 = 6;
/// Maximum size of everything in a row except its key and value: four numbers and three lengths of
/// at most 11 bytes each. Also that of [`Frame`].
const MAX_FIELD_BYTES: usize = 77;

/// Everything in a `RangeResponse` except its rows.
#[derive(Clone, Copy, Debug)]
pub(super) struct Frame {
    pub(super) header: ResponseHeader,
    pub(super) more: bool,
    pub(super) count: u64,
}

impl Frame {
    /// The frame of a response that is read in pages.
    pub(super) fn of(header: ResponseHeader, summary: RangeSummary) -> Self {
        Self {
            header: encode::at(header, summary.latest),
            more: summary.more,
            count: summary.count,
        }
    }

    /// Length of the message in bytes, if its rows have `rows` bytes.
    pub(super) fn message_len(&self, rows: usize) -> usize {
        let header = nested_len(HEADER, self.header.encoded_len());
        header + rows + number_len(MORE, self.more.into()) + number_len(COUNT, self.count)
    }

    /// Writes the part before the rows.
    pub(super) fn put_head(&self, to: &mut BytesMut) {
        put_len(to, HEADER, self.header.encoded_len());
        self.header.encode_raw(to);
    }

    /// Writes the part after the rows.
    pub(super) fn put_tail(&self, to: &mut BytesMut) {
        put_number(to, MORE, self.more.into());
        put_number(to, COUNT, self.count);
    }
}

/// Encodes the response to one request.
#[derive(Clone, Copy)]
pub(super) struct Encoder {
    header: ResponseHeader,
    keys_only: bool,
}

impl Encoder {
    pub(super) fn new(header: ResponseHeader, range: &Range) -> Self {
        Self { header, keys_only: range.keys_only }
    }
}

impl RangeEncoder for Encoder {
    /// The result has gRPC's prefix, which does not count towards `max_bytes`.
    fn response(
        self,
        memory: &CallMemory<'_>,
        latest: Revision,
        found: &RangeRows<'_>,
        max_bytes: usize,
        values: &dyn Values,
    ) -> Result<Option<Bytes>, ValueError> {
        let frame =
            Frame { header: encode::at(self.header, latest), more: found.more, count: found.count };
        let data_len = |row: &Row<'_>| row.key.len() + value_len(row, self.keys_only);
        let data: usize = found.rows.iter().map(data_len).sum();
        // Give up before reading any value: the index has their lengths.
        if data > max_bytes {
            return Ok(None);
        }
        // An upper bound, so that the buffer never has to grow.
        let others = (found.rows.len() + 1) * MAX_FIELD_BYTES;
        let capacity = unary::PREFIX_BYTES + data + others;
        let bytes = capacity as u64 + memory.conversion_bytes(capacity as u64);
        memory.cover(bytes)?;
        let mut to = BytesMut::with_capacity(capacity);
        // A placeholder, overwritten once the length is known. That saves measuring each row.
        unary::put_prefix(&mut to, 0);
        frame.put_head(&mut to);
        for row in &found.rows {
            self.put_row(&mut to, row, values)?;
        }
        frame.put_tail(&mut to);
        let len = to.len() - unary::PREFIX_BYTES;
        unary::put_prefix(&mut &mut to[..unary::PREFIX_BYTES], len);
        Ok((len <= max_bytes).then(|| to.freeze()))
    }

    fn row_len(self, row: &Row<'_>) -> usize {
        nested_len(KVS, row_len(row, self.keys_only))
    }

    fn put_row(
        self,
        to: &mut BytesMut,
        row: &Row<'_>,
        values: &dyn Values,
    ) -> Result<(), ValueError> {
        let mut fields = Fields::new();
        fields.len(KVS, row_len(row, self.keys_only));
        put_row_after(&mut fields, to, row, self.keys_only, values)
    }
}

/// Returns the next piece of the fields that fill the last `missing` bytes of a message, which must
/// be at least 2. Decoders skip these fields. A piece has at most about `max_bytes`.
pub(super) fn padding(mut missing: usize, max_bytes: usize) -> Bytes {
    let mut to = BytesMut::new();
    while missing > 0 && to.len() < max_bytes {
        // Two bytes are a field's tag and length, so one byte must not be left over.
        let len = if missing > 127 { 100 } else { missing };
        put_len(&mut to, PADDING, len - 2);
        to.put_bytes(0, len - 2);
        missing -= len;
    }
    to.freeze()
}

pub(super) fn row_len(row: &Row<'_>, keys_only: bool) -> usize {
    let version = row.version;
    bytes_len(KEY, row.key.len())
        + number_len(CREATE, version.create().get())
        + number_len(MOD, version.revision().get())
        + number_len(VERSION, version.count())
        + bytes_len(VALUE, value_len(row, keys_only))
        + number_len(LEASE, version.expiry().lease() as u64)
}

fn value_len(row: &Row<'_>, keys_only: bool) -> usize {
    if keys_only { 0 } else { row.version.value_len() }
}

pub(super) fn put_row(
    to: &mut BytesMut,
    row: &Row<'_>,
    keys_only: bool,
    values: &dyn Values,
) -> Result<(), ValueError> {
    put_row_after(&mut Fields::new(), to, row, keys_only, values)
}

fn put_row_after(
    fields: &mut Fields,
    to: &mut BytesMut,
    row: &Row<'_>,
    keys_only: bool,
    values: &dyn Values,
) -> Result<(), ValueError> {
    let version = row.version;
    // proto3 omits empty fields. This must agree with `row_len`, whose result is already written.
    if !row.key.is_empty() {
        fields.len(KEY, row.key.len());
        fields.put(to);
        to.extend_from_slice(row.key);
    }
    fields.number(CREATE, version.create().get());
    fields.number(MOD, version.revision().get());
    fields.number(VERSION, version.count());
    if !keys_only && !version.value().is_empty() {
        let value = version.read(row.key, values)?;
        fields.len(VALUE, value.len());
        fields.put(to);
        to.extend_from_slice(&value);
    }
    // A negative lease is encoded as two's complement, like every `int64`.
    fields.number(LEASE, version.expiry().lease() as u64);
    fields.put(to);
    Ok(())
}

/// Buffers adjacent tags, lengths and numbers, to write them at once: a response may have
/// thousands.
struct Fields {
    bytes: [u8; Self::ROOM],
    len: usize,
}

impl Fields {
    /// Maximum size between two byte strings of a row: three numbers and a length, at most 11 bytes
    /// each.
    const ROOM: usize = 44;

    fn new() -> Self {
        Self { bytes: [0; Self::ROOM], len: 0 }
    }

    fn len(&mut self, field: u32, len: usize) {
        self.push(tag(field, WireType::LengthDelimited));
        self.varint(len as u64);
    }

    /// Adds a number. Zero is omitted.
    fn number(&mut self, field: u32, number: u64) {
        if number != 0 {
            self.push(tag(field, WireType::Varint));
            self.varint(number);
        }
    }

    fn varint(&mut self, mut number: u64) {
        // Seven bits per byte, lowest first. The high bit marks that another byte follows.
        while number >= 0x80 {
            self.push(number as u8 | 0x80);
            number >>= 7;
        }
        self.push(number as u8);
    }

    fn push(&mut self, byte: u8) {
        self.bytes[self.len] = byte;
        self.len += 1;
    }

    /// Writes the buffered fields.
    #[inline]
    fn put(&mut self, to: &mut BytesMut) {
        to.extend_from_slice(&self.bytes[..self.len]);
        self.len = 0;
    }
}

/// Returns the tag of a field whose number is below 16.
fn tag(field: u32, kind: WireType) -> u8 {
    (field << 3) as u8 | kind as u8
}

/// Length of a nested message, which is written even if it is empty.
pub(super) fn nested_len(field: u32, len: usize) -> usize {
    key_len(field) + encoded_len_varint(len as u64) + len
}

pub(super) fn put_len(to: &mut BytesMut, field: u32, len: usize) {
    encode_key(field, WireType::LengthDelimited, to);
    encode_varint(len as u64, to);
}

/// Length of a byte string. An empty one is omitted.
pub(super) fn bytes_len(field: u32, len: usize) -> usize {
    if len == 0 { 0 } else { nested_len(field, len) }
}

pub(super) fn put_bytes(to: &mut BytesMut, field: u32, bytes: &[u8]) {
    if !bytes.is_empty() {
        put_len(to, field, bytes.len());
        to.put_slice(bytes);
    }
}

/// Length of a number. Zero is omitted.
pub(super) fn number_len(field: u32, number: u64) -> usize {
    if number == 0 { 0 } else { key_len(field) + encoded_len_varint(number) }
}

pub(super) fn put_number(to: &mut BytesMut, field: u32, number: u64) {
    if number != 0 {
        encode_key(field, WireType::Varint, to);
        encode_varint(number, to);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::borrow::Cow;

    use quorate_proto::{etcdserverpb::RangeResponse, mvccpb::KeyValue};
    use quorate_store::{
        Action, BytesError, Expiry, InlineValue, Key, KeyVersion, Revision, V2Event, Value,
        ValueAt, VersionFields,
    };

    /// A log with one value.
    struct Log(Vec<u8>);

    impl Values for Log {
        fn read<'a>(&'a self, _: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
            Ok(Cow::Borrowed(&self.0))
        }
    }

    fn version(value: Value, count: u64, expiry: Expiry) -> KeyVersion {
        KeyVersion::from(VersionFields {
            revision: Revision::new(1 << 40),
            create: Revision::new(300),
            count,
            sub: 0,
            v2_event: V2Event::visible(Action::Set),
            value,
            expiry,
        })
    }

    #[test]
    fn the_generated_code_reads_what_is_written() {
        let log = Log(vec![7; 200]);
        let at = ValueAt { segment: 0, offset: 0, len: 200, crc: crc_of(&log.0) };
        let keys: [Key; 3] =
            [b"a".as_slice().into(), vec![b'k'; 130].into(), b"c".as_slice().into()];
        let versions = [
            version(Value::empty(), 1, Expiry::NONE),
            version(
                Value::Inline(InlineValue::new(b"value").expect("short")),
                128,
                Expiry::from_lease(-4),
            ),
            version(Value::Logged(at), u64::from(u32::MAX), Expiry::from_lease(9)),
        ];
        let header =
            ResponseHeader { cluster_id: 5, member_id: u64::MAX, revision: 9, raft_term: 2 };
        for (more, count, keys_only) in [(false, 0, false), (true, 1_000, true)] {
            let rows = keys.iter().zip(&versions).map(|(key, version)| Row { key, version });
            let found = RangeRows { rows: rows.collect(), more, count };
            let encoder = Encoder { header, keys_only };
            let bounded = |bytes| {
                encoder.response(&CallMemory::for_member(), Revision::new(9), &found, bytes, &log)
            };
            let written = bounded(usize::MAX);
            let written = written.expect("readable").expect("short");
            let message = written.len() - unary::PREFIX_BYTES;
            assert_eq!(bounded(message), Ok(Some(written.clone())));
            assert_eq!(bounded(message - 1), Ok(None));
            let expected = RangeResponse {
                header: Some(header),
                kvs: found.rows.iter().map(|row| generated(row, keys_only, &log)).collect(),
                more,
                count: count as i64,
            };
            assert_eq!(written, unary::framed(&expected));
        }
    }

    fn generated(row: &Row<'_>, keys_only: bool, log: &Log) -> KeyValue {
        let value = row.version.read(row.key, log).expect("readable");
        KeyValue {
            key: Bytes::copy_from_slice(row.key),
            create_revision: 300,
            mod_revision: 1 << 40,
            version: row.version.count() as i64,
            value: if keys_only { Bytes::new() } else { Bytes::copy_from_slice(&value) },
            lease: row.version.expiry().lease(),
        }
    }

    fn crc_of(bytes: &[u8]) -> u32 {
        quorate_store::command::Blob::new(Bytes::copy_from_slice(bytes)).crc
    }

    #[test]
    fn empty_response_has_only_a_header() {
        let header = ResponseHeader::default();
        let found = RangeRows { rows: Vec::new(), more: false, count: 0 };
        let encoder = Encoder { header, keys_only: false };
        let written = encoder.response(
            &CallMemory::for_member(),
            Revision::ZERO,
            &found,
            100,
            &Log(Vec::new()),
        );
        let written = written.expect("readable");
        let expected = RangeResponse { header: Some(header), ..RangeResponse::default() };
        assert_eq!(written, Some(unary::framed(&expected)));
    }

    #[test]
    fn padding_of_any_length_is_a_valid_message() {
        for len in (2..1_000).chain([1 << 20]) {
            let mut message = Vec::new();
            while message.len() < len {
                message.extend(padding(len - message.len(), 300));
            }
            assert_eq!(message.len(), len);
            let decoded = quorate_proto::etcdserverpb::RangeResponse::decode(&message[..]);
            assert_eq!(decoded, Ok(Default::default()));
        }
    }
}
