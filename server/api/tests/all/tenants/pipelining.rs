//! Tests a tenant's client that sends requests faster than its slices serve them (TURNS-1).

use quorate_embedded::block_on;
use quorate_store::StoreId;
use quorate_testkit::grpc::frame;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::{HANG_TIMEOUT, start};

const REQUESTS: u64 = 30_000;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// All that the client sends: serializable reads of the key `k`.
fn input() -> Vec<u8> {
    let mut input = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    input.extend(frame(SETTINGS, 0, 0, &[]));
    input.extend(frame(WINDOW_UPDATE, 0, 0, &(1_u32 << 30).to_be_bytes()));
    // POST and http. The first request adds the other headers to the table, the others cite them.
    let (mut first, others) = (vec![0x83, 0x86], [0x83, 0x86, 0xc0, 0xbf, 0xbe]);
    for (name, value) in [
        (":path", "/etcdserverpb.KV/Range"),
        (":authority", "a.etcd.test"),
        ("content-type", "application/grpc"),
    ] {
        first.extend([0x40, name.len() as u8].into_iter().chain(name.bytes()));
        first.extend([value.len() as u8].into_iter().chain(value.bytes()));
    }
    for stream in (1..2 * REQUESTS as u32).step_by(2) {
        let headers = if stream == 1 { &first[..] } else { &others };
        input.extend(frame(HEADERS, END_HEADERS, stream, headers));
        input.extend(frame(DATA, END_STREAM, stream, b"\0\0\0\0\x05\x0a\x01k\x38\x01"));
    }
    input
}

/// Removes the complete frames, and returns how many of them end a response.
fn take_responses(output: &mut Vec<u8>) -> u64 {
    let (mut rest, mut responses) = (&output[..], 0);
    while let [0, high, low, kind, flags, ..] = *rest
        && let Some(next) = rest.get(9 + usize::from(u16::from_be_bytes([high, low]))..)
    {
        responses += u64::from(kind == HEADERS && flags & END_STREAM != 0);
        rest = next;
    }
    *output = rest.to_vec();
    responses
}

#[test]
fn a_connection_reads_no_more_requests_while_it_has_a_backlog() {
    block_on(async {
        let member = start().await;
        let socket = TcpStream::connect(member.client.address).await.unwrap();
        let (reader, mut writer) = socket.into_split();
        let writing =
            tokio::spawn(async move { writer.write_all(&input()).await.map(|()| writer) });
        let (mut output, mut responses) = (Vec::new(), 0);
        while responses < REQUESTS {
            timeout(HANG_TIMEOUT, reader.readable()).await.unwrap().unwrap();
            let begun = member.node.state().load(StoreId(1)).usage.total.requests;
            while let Ok(bytes) = reader.try_read_buf(&mut output) {
                assert!(bytes > 0, "the connection was closed");
            }
            responses += take_responses(&mut output);
            // One read of 64 KiB has 2,000 requests.
            assert!(begun < responses + 10_000, "{begun} and {responses}");
        }
        drop((reader, writing.await));
        member.stop().await;
    });
}
