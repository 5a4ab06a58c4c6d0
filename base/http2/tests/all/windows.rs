//! Flow control in both directions.

use bytes::Bytes;
use quorate_http2::{ConnectionLimits, Event, hpack};

use crate::server::{LIMITS, RESPONSE_BODY, Server, frames, request};

/// The lengths of the DATA frames sent on a stream, and whether it has ended.
fn data(server: &mut Server, stream: u32) -> (Vec<usize>, bool) {
    let sent = server.sent();
    let frames = sent.iter().filter(|frame| frame.stream == stream);
    let ended = frames.clone().any(|frame| frame.kind <= 1 && frame.flags & 1 == 1);
    let data = frames.filter(|frame| frame.kind == 0);
    (data.map(|frame| frame.payload.len()).collect(), ended)
}

/// Starts a response that is not complete.
fn begin(server: &mut Server, stream: u32, data: Vec<u8>) {
    let mut head = Vec::new();
    hpack::put_status(&mut head, 200);
    server.http2.head(stream, &head, false);
    server.http2.data(stream, data.into(), false);
    server.write();
}

fn manual_server() -> Server {
    let mut server = Server::new();
    server.auto_responds = false;
    server
}

/// SENDING-1
#[test]
fn a_response_waits_for_the_stream_window() {
    let mut server = Server::new();
    server.take(&frames("SETTINGS 0 0x0004 1"));
    server.take(&request(1));
    assert_eq!(data(&mut server, 1), (vec![1], false));
    server.take(&frames("WINDOW_UPDATE 1 2"));
    assert_eq!(data(&mut server, 1), (vec![2], false));
    // All windows grow by two bytes, but this stream has already used its initial window.
    server.take(&frames("SETTINGS 0 0x0004 3"));
    assert_eq!(data(&mut server, 1), (vec![2], false));
    // The windows shrink below what was already sent.
    server.take(&frames("SETTINGS 0 0x0004 0; WINDOW_UPDATE 1 3"));
    assert_eq!(data(&mut server, 1), (vec![], false));
    server.take(&frames("WINDOW_UPDATE 1 100"));
    assert_eq!(data(&mut server, 1), (vec![1], true));
}

/// SENDING-2
#[test]
fn responses_share_the_connection_window_round_robin() {
    let mut server = manual_server();
    server.take(&frames("SETTINGS 0 0x0004 1000000"));
    for stream in [1, 3] {
        server.take(&request(stream));
        begin(&mut server, stream, vec![b'x'; 400_000]);
    }
    let sent: usize = server.sent().iter().filter(|f| f.kind == 0).map(|f| f.payload.len()).sum();
    assert_eq!(sent, 65_535, "what every client takes at first");
    server.take(&frames("WINDOW_UPDATE 0 400000"));
    let sent = server.sent();
    let lens = [1, 3].map(|stream| {
        let data = sent.iter().filter(|frame| frame.stream == stream);
        data.map(|frame| frame.payload.len()).sum::<usize>()
    });
    assert_eq!(lens.iter().sum::<usize>(), 400_000);
    assert!(lens.iter().all(|len| *len > 100_000), "{lens:?}");
}

#[test]
fn a_small_response_overtakes_a_blocked_large_one() {
    let mut server = manual_server();
    server.take(&request(1));
    begin(&mut server, 1, vec![b'x'; 65_535 + 1]);
    assert!(!server.http2.has_room(1));
    server.auto_responds = true;
    server.take(&frames("WINDOW_UPDATE 0 100"));
    server.take(&request(3));
    assert_eq!(data(&mut server, 3), (vec![RESPONSE_BODY.len()], true));
}

#[test]
fn a_stream_buffers_at_most_one_chunk_of_its_response() {
    let mut server = manual_server();
    server.take(&request(1));
    assert!(server.http2.has_room(1));
    begin(&mut server, 1, vec![b'x'; 100_000]);
    assert!(!server.http2.has_room(1));
    assert_eq!(server.http2.next_with_room(), None);
    server.take(&frames("WINDOW_UPDATE 0 200000; WINDOW_UPDATE 1 200000"));
    assert_eq!(server.http2.next_with_room(), Some(1));
    assert_eq!(server.http2.next_with_room(), None);
    // The flow-control windows are open, but the output is not sent.
    server.http2.data(1, Bytes::from(vec![b'x'; 70_000]), false);
    assert!(!server.http2.has_room(1));
    assert_eq!(server.http2.next_with_room(), None);
    server.write();
    assert_eq!(server.http2.next_with_room(), Some(1));
}

#[test]
fn a_request_body_is_throttled_until_it_is_read() {
    let mut server = manual_server();
    server.take(&frames("HEADERS 1+end_headers post"));
    let piece = frames("DATA 1 'x'*16384");
    let pieces = LIMITS.stream_window as usize / 16_384;
    for _ in 0..pieces {
        server.take(&piece);
    }
    let sent = server.sent();
    let widened = sent.iter().filter(|frame| frame.kind == 8);
    let streams: Vec<u32> = widened.map(|frame| frame.stream).collect();
    assert_eq!(streams, [0], "HTTP2-1: nothing was read, but other requests can arrive");
    server.http2.release(1, 16_384);
    server.write();
    assert!(server.sent().is_empty(), "a little is not worth a frame");
    server.http2.release(1, 16_384 * (pieces - 1));
    server.write();
    let sent = server.sent();
    let widened = sent.iter().filter(|frame| frame.kind == 8);
    let streams: Vec<u32> = widened.map(|frame| frame.stream).collect();
    assert_eq!(streams, [1]);
    server.take(&piece);
    assert!(server.http2.fault().is_none());
}

#[test]
fn closing_a_stream_releases_its_share_of_the_connection_window() {
    let mut server = Server::new();
    let piece = frames("DATA 1 'x'*16384");
    // In total far more than the connection's window. The server releases nothing explicitly.
    for stream in (1..600).step_by(2) {
        let begun = format!(
            "HEADERS {stream}+end_headers post; DATA {stream} 'x'*16000; DATA {stream}+end_stream+padded 0xff 'x'*300"
        );
        server.take(&frames(&begun));
        assert_eq!(data(&mut server, stream), (vec![RESPONSE_BODY.len()], true));
    }
    // The same on a closed stream.
    for _ in 0..300 {
        server.take(&piece);
    }
    assert!(server.http2.fault().is_none());
}

#[test]
fn data_beyond_the_receive_window_is_refused() {
    let mut server = manual_server();
    server.take(&frames("HEADERS 1+end_headers post"));
    let mut reset = false;
    for _ in 0..=LIMITS.stream_window / 16_384 {
        let frame = frames("DATA 1 'x'*16384");
        let mut input = &frame[..];
        while let Some(event) = server.http2.read(&mut input).expect("no fault") {
            reset = matches!(event, Event::Reset { stream: 1 });
        }
    }
    assert!(reset);
}

/// WINDOWS-1. If each change visited each stream, this would take ten billion steps.
#[test]
fn the_initial_window_may_change_any_number_of_times() {
    const STREAMS: u32 = 50_000;
    let mut server = Server::with_limits(ConnectionLimits { streams: STREAMS, ..LIMITS });
    server.take(&frames("SETTINGS 0 0x0004 0; WINDOW_UPDATE 0 1000000"));
    for number in 0..STREAMS {
        server.take(&request(2 * number + 1));
    }
    let changes = frames("SETTINGS 0 0x0004 100; SETTINGS 0 0x0004 0");
    for _ in 0..100_000 {
        server.take(&changes);
    }
    assert_eq!(server.http2.fault(), None);
    assert!(server.sent().iter().all(|frame| frame.kind != 0));
    server.take(&frames("SETTINGS 0 0x0004 100"));
    let responses = server.sent().into_iter().filter(|frame| frame.payload == RESPONSE_BODY);
    assert_eq!(responses.count(), STREAMS as usize);
}

#[test]
fn a_larger_initial_window_opens_only_the_windows_that_it_makes_positive() {
    let mut server = Server::new();
    server.take(&frames("SETTINGS 0 0x0004 4; HEADERS 1+whole get"));
    server.take(&frames("SETTINGS 0 0x0004 1; HEADERS 3+whole get"));
    server.sent();
    // The window of stream 1 grows from -3 to -2, and then to 0.
    server.take(&frames("WINDOW_UPDATE 1 1"));
    server.take(&frames("SETTINGS 0 0x0004 3"));
    let sent = server.sent().into_iter().filter(|frame| frame.kind == 0);
    let lens: Vec<_> = sent.map(|frame| (frame.stream, frame.payload.len())).collect();
    assert_eq!(lens, [(3, 2)]);
    server.take(&frames("SETTINGS 0 0x0004 5"));
    assert_eq!(data(&mut server, 1), (vec![2], true));
}

#[test]
fn a_larger_initial_window_gives_room_to_a_response_that_waits_for_it() {
    let mut server = manual_server();
    server.take(&frames("SETTINGS 0 0x0004 0; HEADERS 1+whole get"));
    begin(&mut server, 1, vec![b'x'; 100]);
    assert!(!server.http2.has_room(1));
    assert_eq!(server.http2.next_with_room(), None);
    server.take(&frames("SETTINGS 0 0x0004 100"));
    assert_eq!(data(&mut server, 1), (vec![100], false));
    assert_eq!(server.http2.next_with_room(), Some(1));
}

#[test]
fn a_window_that_was_used_or_closed_does_not_limit_the_initial_window() {
    let mut server = manual_server();
    server.take(&frames("HEADERS 1+whole get; WINDOW_UPDATE 1 100"));
    begin(&mut server, 1, vec![b'x'; 100]);
    server.take(&frames("HEADERS 3+whole get; WINDOW_UPDATE 3 100; RST_STREAM 3 8"));
    server.take(&frames("SETTINGS 0 0x0004 2147483647"));
    assert_eq!(server.http2.fault(), None);
}

#[test]
fn an_aborted_response_ends_with_trailers_unless_its_data_waits() {
    for (data_bytes, last_kind) in [(100, 1), (100_000, 3)] {
        let mut server = manual_server();
        server.take(&request(1));
        begin(&mut server, 1, vec![b'x'; data_bytes]);
        server.http2.abort(1, Bytes::from_static(b"\x00\x01a\x01b"));
        server.write();
        assert_eq!(server.sent().last().map(|frame| frame.kind), Some(last_kind));
        assert_eq!(server.http2.buffered(), 0);
    }
}
