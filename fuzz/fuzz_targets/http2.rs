//! An HTTP/2 connection behind its preface: a number that says how the input is cut and how
//! requests are answered, then the client's frames.
#![no_main]

use std::io::IoSlice;

use bytes::Bytes;
use quorate_http2::{Connection, ConnectionLimits, Event, PREFACE, Reason, hpack};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let Some((&how, input)) = bytes.split_first() else {
        return;
    };
    let mut http2 = Connection::new(ConnectionLimits {
        streams: 8,
        stream_window: 1 << 12,
        connection_window: 1 << 16,
        header_bytes: 1 << 10,
        long_data_bytes: 100,
    });
    let (mut buffered, mut sent) = (PREFACE.to_vec(), Vec::new());
    for piece in input.chunks(usize::from(how % 64) * 8 + 1) {
        buffered.extend_from_slice(piece);
        let mut rest = &buffered[..];
        while let Ok(Some(event)) = http2.read(&mut rest) {
            respond(&mut http2, event, how / 64);
        }
        buffered = rest.to_vec();
        while let Some(stream) = http2.next_with_room() {
            http2.data(stream, Bytes::from_static(&[b'x'; 5_000]), how % 2 == 0);
        }
        write(&mut http2, &mut sent);
    }
    check(&sent, http2.fault().is_some());
});

fn respond(http2: &mut Connection, event: Event<'_>, how: u8) {
    let (stream, ended) = match event {
        Event::Request { stream, ended, .. } => (stream, ended),
        Event::Data { stream, ended, data } => {
            http2.release(stream, data.len());
            (stream, ended)
        }
        Event::Reset { .. } => return,
    };
    let mut head = Vec::new();
    hpack::put_status(&mut head, 200);
    match how {
        0 if ended => http2.head(stream, &head, true),
        1 => http2.reset(stream, Reason::Cancel),
        2 if ended => {
            let body = vec![b'x'; 70_000].into();
            http2.respond(stream, &head, body, Bytes::from_static(b"\x00\x01a\x01b"));
        }
        3 if ended => {
            http2.head(stream, &head, false);
            if http2.has_room(stream) {
                http2.data(stream, Bytes::from_static(b"begun"), false);
                http2.has_room(stream);
            }
        }
        _ => {}
    }
}

fn write(http2: &mut Connection, sent: &mut Vec<u8>) {
    while http2.send() {
        let mut slices = [IoSlice::new(&[]); 3];
        let count = http2.output().slices(&mut slices);
        let before = sent.len();
        slices[..count].iter().for_each(|slice| sent.extend_from_slice(slice));
        http2.output().advance(sent.len() - before);
    }
}

/// What leaves are whole frames, and the last one says why when something was wrong.
fn check(mut sent: &[u8], is_wrong: bool) {
    let mut last = 0;
    while let Some((&[a, b, c, kind, _, _, _, _, _], rest)) = sent.split_first_chunk::<9>() {
        let len = u32::from_be_bytes([0, a, b, c]) as usize;
        assert!(len <= 16 << 10);
        (last, sent) = (kind, &rest[len..]);
    }
    assert!(sent.is_empty());
    assert!(!is_wrong || last == 7, "the last frame is {last}");
}
