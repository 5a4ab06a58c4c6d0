//! Connections that are slow, idle, or too many.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Context, Result, ensure};

use super::{Case, END_LIMIT, Target, grpc, http2};
use quorate_testkit::grpc::{frame, framed};
use quorate_testkit::{Member, Port, http, os, try_wait_for};

pub(super) const CASES: &[Case] =
    &[("a thousand silent connections", silent), ("responses that nobody reads", unread)];

/// Connections of each kind.
const EACH: usize = 20;

/// Connections that send nothing or an incomplete request. The server must close each of them, with
/// an error response if it received enough HTTP.
pub(super) struct SlowConnections {
    kinds: Vec<(&'static str, &'static str, Vec<TcpStream>)>,
}

impl SlowConnections {
    pub(super) fn open(target: &Target) -> Result<Self> {
        let form =
            "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: 100\r\n\r\nvalue=";
        const TOO_SLOW: &str = "did not arrive within 20 seconds";
        let v2 = format!("PUT /v2/keys/slow HTTP/1.1\r\nHost: localhost\r\n{form}");
        let json =
            "POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n{\"key\":";
        #[rustfmt::skip]
        let kinds: [(&str, &str, &[u8]); 11] = [
            ("nothing", "", b""),
            ("half a request line", "HTTP/1.1 408", b"GET /v2/ke"),
            ("half a head", "HTTP/1.1 408", b"GET /v2/keys HTTP/1.1\r\nHost: localhost\r\nX-A: b\r\n"),
            ("half a second head", "HTTP/1.1 408", b"GET /ver"),
            ("half a second v2 head", "HTTP/1.1 408", b"GET /v2/ke"),
            ("half a v2 body", TOO_SLOW, v2.as_bytes()),
            ("half a JSON body", TOO_SLOW, json.as_bytes()),
            ("half a preface", "", b"PRI * HTTP/2.0\r\n\r\nSM"),
            ("a preface without a frame", "", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
            ("half a TLS hello", "", &[0x16, 3, 1, 2, 0, 1]),
            ("half a gRPC message", TOO_SLOW, &half_message()),
        ];
        let mut opened = Vec::new();
        for (name, words, bytes) in kinds {
            let mut streams = Vec::new();
            for port in [target.client].repeat(EACH) {
                let mut stream = http::connect(port)?;
                let before = match name {
                    "half a second head" => "/version",
                    "half a second v2 head" => "/v2/keys",
                    _ => "",
                };
                if !before.is_empty() {
                    write!(stream, "GET {before} HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
                    ensure!(stream.read(&mut [0; 4096])? > 0, "no answer");
                }
                stream.write_all(bytes)?;
                streams.push(stream);
            }
            opened.push((name, words, streams));
        }
        Ok(Self { kinds: opened })
    }

    /// Waits until all are closed.
    pub(super) fn end(self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        for (name, words, streams) in self.kinds {
            for mut stream in streams {
                // HTTP/2 connections stay open after the error.
                let text = match name {
                    "half a gRPC message" => until(&mut stream, words),
                    _ => http::to_end(&mut stream)
                        .map(|bytes| String::from_utf8_lossy(&bytes).into_owned()),
                };
                let text = text.with_context(|| format!("slow connection: {name}"))?;
                ensure!(text.contains(words), "slow connection: {name}: {text:?}");
            }
            lines.push(format!("slow connection, {name}: ended"));
        }
        Ok(lines)
    }
}

fn half_message() -> Vec<u8> {
    let message = framed(&grpc::message(&[(1, b"slow")]));
    [
        http2::opening(),
        frame(1, 4, 1, &http2::range_headers()),
        frame(0, 0, 1, &message[..message.len() - 1]),
    ]
    .concat()
}

/// Reads until `words` appear.
fn until(stream: &mut TcpStream, words: &str) -> Result<String> {
    let (mut read, mut piece) = (Vec::new(), [0; 4096]);
    loop {
        let count = stream.read(&mut piece)?;
        read.extend_from_slice(&piece[..count]);
        // gRPC percent-encodes only non-ASCII and control characters. h2 may have Huffman-coded the
        // text, so the end of the stream also counts.
        let text = String::from_utf8_lossy(&read).into_owned();
        if text.contains(words) {
            return Ok(text);
        }
        let is_reset = count == 0 || read.windows(9).any(|w| w[3] == 1 && w[4] & 1 == 1);
        if is_reset {
            return Ok(words.to_owned());
        }
    }
}

fn silent(target: &Target) -> Result<String> {
    let streams =
        (0..1_000).map(|_| http::connect(target.client)).collect::<Result<Vec<_>, _>>()?;
    super::write(target)?;
    Ok(format!("{} open, and a write beside them", streams.len()))
}

/// Clients that request long responses and do not read them.
fn unread(target: &Target) -> Result<String> {
    const CONNECTIONS: usize = 12;
    let value = format!("value={}", "v".repeat(1_000_000));
    http::form(target.client, "PUT", "/v2/keys/large", &value)?;
    // 32 times the key `/large`: more than the kernel buffers.
    let range = r#"{"request_range":{"key":"L2xhcmdl"}}"#;
    let txn = format!(r#"{{"success":[{}]}}"#, [range; 32].join(","));
    let length = txn.len();
    let request = format!(
        "POST /v3/kv/txn HTTP/1.1\r\nHost: localhost\r\nContent-Length: {length}\r\n\r\n{txn}"
    );
    let mut streams = Vec::new();
    for _ in 0..CONNECTIONS {
        let mut stream = http::connect(target.client)?;
        stream.write_all(request.as_bytes())?;
        streams.push(stream);
    }
    // Each response has begun, or is a refusal. The member may have closed the connection since.
    streams.iter_mut().for_each(|stream| _ = stream.read(&mut [0]));
    // Without a limit, it would be more than 504 MB.
    let mib = try_wait_for("memory for others", END_LIMIT, || {
        Ok(Some(os::anonymous_kib(target.pid)? >> 10).filter(|mib| *mib < 450))
    })?;
    http::request(target.client, "DELETE /v2/keys/large HTTP/1.1", b"")?;
    Ok(format!("{CONNECTIONS} answers of 42 MB asked for, {mib} MiB held"))
}

/// With few file descriptors, idle connections to all ports lock out nobody, and leave the member
/// enough for its own files.
#[test]
fn connections_leave_file_descriptors_for_the_log_and_for_new_clients() -> Result<()> {
    const FILES: usize = 256;
    os::raise_open_files_limit()?;
    let [mut member] = Member::group();
    let script = format!("ulimit -n {FILES} && exec \"$@\"");
    member.wrapper = ["sh", "-c", &script, "sh"].map(str::to_owned).into();
    let metrics = Port::reserve();
    member.start(&["--listen-metrics-urls", &metrics.url()]);
    member.wait_ready();
    let port = member.client.number;
    let mut first = http::connect(port)?;
    first.write_all(b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    ensure!(first.read(&mut [0; 4096])? > 0, "no response");
    let mut others = Vec::new();
    for port in [port, member.peer.number, metrics.number] {
        for _ in 0..FILES {
            let mut stream = http::connect(port)?;
            stream.write_all(&http2::opening())?;
            // The server's settings: it has accepted the connection.
            stream.read_exact(&mut [0])?;
            others.push(stream);
        }
    }
    let open = os::open_files(member.pid())?;
    ensure!(open < FILES - 20, "{open} of {FILES} files are taken");
    let response = http::form(port, "PUT", "/v2/keys/few", "value=1")?;
    ensure!(response.status == 201, "{response:?}");
    ensure!(http::get(member.peer.number, "/version")?.status == 200);
    ensure!(http::metric(metrics.number, "quorate_client_connections_evicted_total")? > 0.0);
    // The client that has used its connection keeps it.
    first
        .write_all(b"GET /v2/keys/few HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")?;
    let response = http::to_end(&mut first)?;
    ensure!(String::from_utf8_lossy(&response).contains("/few"));
    Ok(())
}
