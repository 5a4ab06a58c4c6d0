//! What clients see of a server that stops.

use std::io::{Read, Write};

use anyhow::{Result, ensure};
use quorate_testkit::{Signal, cluster, http};

/// If the server stops during a long poll, it must close the connection without the final chunk:
/// clients would reject a complete but empty response.
#[test]
fn a_long_poll_is_cut_off_without_a_final_chunk() -> Result<()> {
    let [member] = cluster(&[]);
    let mut stream = http::connect(member.client.number)?;
    stream.write_all(b"GET /v2/keys/nothing?wait=true HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")?;
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        response.extend(byte);
    }
    member.signal(Signal::TERM);
    stream.read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response);
    let is_open = response.contains("chunked") && response.ends_with("\r\n\r\n");
    let is_complete = response.ends_with("\r\n0\r\n\r\n");
    ensure!(is_open && !is_complete, "the response is complete: {response}");
    Ok(())
}
