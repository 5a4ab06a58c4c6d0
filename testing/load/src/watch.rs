//! Reads from watch responses what is measured: the number of events and their due time.

use prost::Message;
use quorate_proto::etcdserverpb::WatchResponse;

use crate::template::read_time;

/// The measured parts of a watch response.
#[derive(Debug, Default, Eq, PartialEq)]
pub(crate) struct WatchSummary {
    pub(crate) is_created: bool,
    pub(crate) is_canceled: bool,
    pub(crate) events: u64,
    /// The due time in the last event's value.
    pub(crate) due: Option<u64>,
}

/// Parses a response; `None` if it is malformed.
pub(crate) fn read(message: &[u8]) -> Option<WatchSummary> {
    let response = WatchResponse::decode(message).ok()?;
    let last = response.events.last().and_then(|event| event.kv.as_ref());
    Some(WatchSummary {
        is_created: response.created,
        is_canceled: response.canceled,
        events: response.events.len() as u64,
        due: last.and_then(|kv| read_time(&kv.value)),
    })
}

#[cfg(test)]
mod tests {
    use super::{WatchSummary, read};

    /// Encodes a length-delimited field.
    fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
        let mut out = vec![number << 3 | 2, u8::try_from(bytes.len()).expect("short")];
        out.extend(bytes);
        out
    }

    #[test]
    fn events_are_counted_and_their_time_is_read() {
        let header = [field(1, &[0x18, 0x96, 0x01]), vec![0x10, 7]].concat();
        let event = |value: &[u8]| {
            let kv = [field(1, b"key"), vec![0x18, 5], field(5, value)].concat();
            field(11, &field(2, &kv))
        };
        let message = [header, event(b"none"), event(b"00000000000000ffx")].concat();
        let summary = read(&message).expect("a message");
        assert_eq!((summary.events, summary.due), (2, Some(255)));
        assert_eq!(
            read(&[0x18, 1]),
            Some(WatchSummary { is_created: true, ..WatchSummary::default() })
        );
        assert_eq!(read(&[0x5a, 9, 1]), None);
        assert_eq!(read(&[0xff]), None);
    }
}
