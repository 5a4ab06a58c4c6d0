//! Reads a range from a state of a backup.

use quorate_proto::convert;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use quorate_proto::size::size;
use quorate_store::{ReadError, Revision, Store};

use crate::source::Source;

/// The memory of a row in a response beside its key and value, in bytes.
const ROW_BYTES: usize = 128;

/// Why a range was not read.
#[derive(Debug, thiserror::Error)]
pub enum RangeError {
    /// The request is refused, or a value is unreadable.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The response would exceed this many bytes.
    #[error("the keys exceed {}: read fewer, or use --from-backup", size(*.0 as u64))]
    TooLarge(usize),
}

/// Returns the keys as they were at `revision`, if they have at most `max_bytes`.
///
/// # Errors
/// [`RangeError`].
pub fn read_range(
    source: Source<'_>,
    revision: Revision,
    request: RangeRequest,
    max_bytes: usize,
) -> Result<RangeResponse, RangeError> {
    let revision = revision.to_wire();
    let range = convert::range(RangeRequest { revision, ..request }).map_err(ReadError::from)?;
    let result = source.store.range(&range, source.values)?;
    let mut kvs = Vec::new();
    let mut bytes = 0;
    for row in &result.rows {
        let pair = if range.keys_only {
            Store::without_value(row.key, row.version)
        } else {
            Store::key_value(row.key, row.version, source.values).map_err(ReadError::from)?
        };
        bytes += ROW_BYTES + pair.key.len() + pair.value.len();
        if bytes > max_bytes {
            return Err(RangeError::TooLarge(max_bytes));
        }
        kvs.push(convert::key_value(pair));
    }
    Ok(RangeResponse {
        header: Some(ResponseHeader { revision, ..ResponseHeader::default() }),
        kvs,
        more: result.more,
        count: result.count.cast_signed(),
    })
}
