//! Converts Kubernetes' CBOR to the JSON of its API.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cbor4ii::core::Value as Cbor;
use cbor4ii::core::dec::Decode as _;
use cbor4ii::core::error::DecodeError;
use cbor4ii::core::utils::SliceReader;
use serde_json::Value;

use crate::error::{DecodeLimits, Depth, Error};
use crate::protobuf::{number, text_or_base64};

/// Marks bytes that JSON has as base64. Source: RFC 8949, 3.4.5.2.
const BASE64_TAG: u64 = 22;

/// Decodes the item that follows the magic bytes.
pub(crate) fn decode(bytes: &[u8], limits: DecodeLimits) -> Result<Value, Error> {
    Depth::top(limits, |depth| {
        depth.count(count_items(bytes))?;
        match Cbor::decode(&mut SliceReader::new(bytes)) {
            Ok(item) => convert(item, depth),
            Err(DecodeError::DepthOverflow { .. }) => Err(Error::TooDeep),
            Err(DecodeError::Eof { .. }) => Err(Error::damaged("CBOR", "unexpected end of data")),
            Err(_) => Err(Error::damaged("CBOR", "invalid item")),
        }
    })
}

/// Counts the items before the library allocates them. Source: RFC 8949, 3.
fn count_items(mut rest: &[u8]) -> usize {
    let mut items = 0;
    while let Some(&head) = rest.split_off_first() {
        let is_string = matches!(head >> 5, 2 | 3);
        let info = head & 31;
        let argument = match info {
            ..24 => u64::from(info),
            24..28 => (rest.split_off(..1 << (info - 24)).unwrap_or_default().iter())
                .fold(0, |number, byte| number << 8 | u64::from(*byte)),
            28.. => 0,
        };
        if is_string {
            rest = rest.get(argument as usize..).unwrap_or_default();
        }
        items += 1;
    }
    items
}

fn convert(item: Cbor, depth: Depth<'_>) -> Result<Value, Error> {
    Ok(match item {
        Cbor::Null => Value::Null,
        Cbor::Bool(value) => value.into(),
        Cbor::Integer(value) => json_integer(value),
        Cbor::Float(value) => number(value),
        Cbor::Text(text) => text.into(),
        // Kubernetes writes text as bytes.
        Cbor::Bytes(bytes) => text_or_base64(&bytes),
        Cbor::Tag(tag, item) => match *item {
            Cbor::Bytes(bytes) if tag == BASE64_TAG => STANDARD.encode(bytes).into(),
            item => convert(item, depth.descend()?)?,
        },
        Cbor::Array(items) => {
            let depth = depth.descend()?;
            let items = items.into_iter().map(|item| convert(item, depth));
            items.collect::<Result<_, _>>()?
        }
        Cbor::Map(entries) => {
            let depth = depth.descend()?;
            let entry = |(key, value)| match convert(key, depth)? {
                Value::String(key) => Ok((key, convert(value, depth)?)),
                _ => Err(Error::damaged("CBOR", "a key is not a string")),
            };
            entries.into_iter().map(entry).collect::<Result<_, _>>()?
        }
        _ => {
            return Err(Error::damaged("CBOR", "an item cannot be represented in JSON"));
        }
    })
}

fn json_integer(value: i128) -> Value {
    serde_json::Number::from_i128(value).map_or_else(|| value.to_string().into(), Value::Number)
}
