//! Size updates for the client's header table.

use bytes::Bytes;
use quorate_http2::frame::{CONTINUATION, HEADERS};

use crate::server::{Server, frames, request};

const STATUS: u8 = 0x88;
const SIZE_UPDATE: u8 = 0x20;

/// The payloads of the header frames that were sent since the last call.
fn blocks(server: &mut Server) -> Vec<Vec<u8>> {
    let sent = server.sent().into_iter();
    let headers = sent.filter(|frame| [HEADERS, CONTINUATION].contains(&frame.kind));
    headers.map(|frame| frame.payload).collect()
}

/// nghttp2 closes the connection without the update (SENDING-3).
#[test]
fn each_smaller_header_table_gets_one_size_update() {
    let mut server = Server::new();
    let cases: [(&str, &[u8]); 6] = [
        ("0x0001 4096", &[STATUS]),
        ("0x0001 65536", &[STATUS]),
        ("0x0001 4095", &[SIZE_UPDATE, STATUS]),
        ("", &[STATUS]),
        ("0x0001 0", &[SIZE_UPDATE, STATUS]),
        ("0x0001 0 0x0001 4096", &[SIZE_UPDATE, STATUS]),
    ];
    for (stream, (settings, block)) in (1..).step_by(2).zip(cases) {
        server.take(&frames(&format!("SETTINGS 0 {settings}")));
        server.take(&request(stream));
        assert_eq!(blocks(&mut server), [block], "{settings}");
    }
}

#[test]
fn queued_trailers_get_the_size_update_of_a_later_header_table() {
    let mut server = Server::new();
    server.auto_responds = false;
    server.take(&frames("SETTINGS 0 0x0004 0; HEADERS 1+whole get"));
    let trailers = b"\x00\x01a\x01b";
    server.http2.respond(1, &[STATUS], "data".into(), Bytes::from_static(trailers));
    // The head is still in the output, before the acknowledgement.
    server.take(&frames("SETTINGS 0 0x0001 0 0x0004 100"));
    assert_eq!(blocks(&mut server), [vec![STATUS], [&[SIZE_UPDATE], &trailers[..]].concat()]);
}

#[test]
fn a_size_update_does_not_overfill_a_header_frame() {
    let mut server = Server::new();
    server.auto_responds = false;
    server.take(&frames("SETTINGS 0 0x0001 0; HEADERS 1+whole get"));
    server.http2.head(1, &[STATUS; 16_384], true);
    server.write();
    let lens: Vec<usize> = blocks(&mut server).iter().map(Vec::len).collect();
    assert_eq!(lens, [16_384, 1]);
}
