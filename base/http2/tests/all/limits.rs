//! Limits for clients, and graceful shutdown.

use quorate_http2::{Connection, Reason};

use crate::server::{LIMITS, Server, frames, request};

/// Repeats frames until the connection fails. Returns the number of repetitions and the reason.
fn repeated(mut text: impl FnMut(u32) -> String) -> (u32, Reason) {
    let mut server = Server::new();
    server.auto_responds = false;
    for count in 0..10_000 {
        server.take(&frames(&text(2 * count + 1)));
        if let Some(fault) = server.http2.fault() {
            return (count, fault.reason);
        }
    }
    panic!("it goes on for ever");
}

#[test]
fn rapid_resets_close_the_connection() {
    let rapid = repeated(|stream| format!("HEADERS {stream}+whole get; RST_STREAM {stream} 8"));
    assert_eq!(rapid, (1_000, Reason::Calm));
    // The same, but an invalid frame makes the server reset the stream.
    let made = repeated(|stream| format!("HEADERS {stream}+whole get; WINDOW_UPDATE {stream} 0"));
    assert_eq!(made, (1_000, Reason::Calm));
}

#[test]
fn occasional_resets_are_tolerated() {
    let mut server = Server::new();
    for stream in (1..20_000).step_by(4) {
        let next = stream + 2;
        server.take(&request(stream));
        server.take(&frames(&format!("HEADERS {next}+end_headers post; RST_STREAM {next} 8")));
    }
    assert!(server.http2.fault().is_none());
}

#[test]
fn resets_of_requests_that_had_to_wait_are_not_limited() {
    let mut server = Server::new();
    server.auto_responds = false;
    for stream in (1..10_000).step_by(2) {
        server.take(&request(stream));
        server.take(&frames(&format!("RST_STREAM {stream} 8")));
    }
    assert!(server.http2.fault().is_none());
}

#[test]
fn an_endless_header_block_closes_the_connection() {
    let mut server = Server::new();
    server.take(&frames("HEADERS 1 get"));
    (0..100).for_each(|_| server.take(&frames("CONTINUATION 1")));
    assert_eq!(server.http2.fault().map(|fault| fault.reason), Some(Reason::Calm));
    let mut server = Server::new();
    server.take(&frames("HEADERS 1 get"));
    (0..3).for_each(|_| server.take(&frames("CONTINUATION 1 'x'*16000")));
    assert_eq!(server.http2.fault().map(|fault| fault.reason), Some(Reason::Calm));
}

#[test]
fn oversized_headers_are_refused_and_leave_the_hpack_table_intact() {
    let mut server = Server::new();
    // Adds a large field to the table, then refers to it ten thousand times.
    let bomb = "0x400178 0x7fc51e 'v'*4000 0xbe*10000";
    server.take(&frames(&format!("HEADERS 1+whole get {bomb}")));
    let sent = server.sent();
    let head = sent.iter().find(|frame| frame.stream == 1).expect("an answer");
    assert_eq!((head.kind, head.flags, &head.payload[..]), (1, 5, &b"\x08\x03431"[..]));
    server.take(&frames("HEADERS 3+whole get 0xbe"));
    assert!(server.sent().iter().any(|frame| (frame.kind, frame.stream) == (0, 3)));
}

#[test]
fn graceful_shutdown_completes_requests_in_flight() {
    let mut server = Server::new();
    server.auto_responds = false;
    server.take(&request(1));
    server.http2.stop();
    server.write();
    let kinds: Vec<u8> = server.sent().iter().map(|frame| frame.kind).collect();
    assert_eq!(kinds, [7, 6], "a warning, and whether it was heard");
    // This request was in flight.
    server.take(&request(3));
    server.take(&frames("PING 0+ack 'stopping'"));
    let sent = server.sent();
    assert_eq!((sent[0].kind, &sent[0].payload[..4]), (7, &[0, 0, 0, 3][..]));
    server.take(&request(5));
    assert_eq!(server.sent().first().map(|f| (f.kind, f.stream)), Some((3, 5)));
    assert!(!server.http2.is_done());
    for stream in [1, 3] {
        server.http2.head(stream, &[0x88], true);
    }
    assert!(server.http2.is_done());
}

#[test]
fn shutdown_does_not_wait_for_a_client_without_a_preface() {
    let mut http2 = Connection::new(LIMITS);
    http2.stop();
    assert!(http2.is_done());
}

#[test]
fn an_early_response_resets_the_unfinished_request() {
    let mut server = Server::new();
    server.take(&frames("HEADERS 1+end_headers post"));
    server.http2.head(1, &[0x88], true);
    server.write();
    let last = server.sent().pop().expect("an answer");
    assert_eq!((last.kind, last.payload), (3, vec![0; 4]), "for no error");
    // These frames may be in flight, including trailers.
    server.take(&frames("DATA 1 'x'; WINDOW_UPDATE 1 5; HEADERS 1+whole a=b; RST_STREAM 1 8"));
    assert!(server.sent().is_empty());
    assert!(server.http2.fault().is_none());
}
