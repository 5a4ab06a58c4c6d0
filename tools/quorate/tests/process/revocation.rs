//! A revocation list that changes while clients are connected.

use quorate_net::Url;
use quorate_net::tls::{Stream, Tls, Transport};
use quorate_testkit::certificates::{Authority, Identity};
use quorate_testkit::{Port, TIMEOUT, scratch};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use crate::new_member;

/// For each way to keep a connection open: what the client sends first, and what makes the server
/// send `mark` later. A watch needs nothing, because the test writes that value to its key.
const PROTOCOLS: [(&str, &[u8], &[u8]); 5] = [
    ("HTTP/1.1", VERSION, GET),
    ("fast path", GET, GET),
    ("watch", b"GET /v2/keys/a?wait=true&stream=true HTTP/1.1\r\nHost: localhost\r\n\r\n", b""),
    (
        "WebSocket",
        b"GET /v3/watch HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\n\
          Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
          Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n",
        // A ping.
        b"\x89\x84\0\0\0\0mark",
    ),
    (
        "HTTP/2",
        // The preface, empty settings, and the acknowledgement of the server's.
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0\0\0\0\x04\x01\0\0\0\0",
        // A ping.
        b"\0\0\x08\x06\0\0\0\0\0markmark",
    ),
];
const VERSION: &[u8] = b"GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";
const GET: &[u8] = b"GET /v2/keys/a HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// Opens a connection for each protocol, and waits for the start of its response.
async fn connect(url: &str, authority: &Authority, identity: &Identity) -> Vec<Stream> {
    let tls = Tls::outgoing(Transport {
        cert_file: Some(identity.cert.clone()),
        key_file: Some(identity.key.clone()),
        trusted_ca_file: Some(authority.file.clone()),
        ..Transport::default()
    });
    let tls = tls.expect("valid files");
    let mut streams = Vec::new();
    for (_, request, _) in PROTOCOLS {
        let mut stream = tls.connect(&Url::parse(url).expect("a URL")).await.expect("a connection");
        stream.write_all(request).await.expect("it is open");
        stream.flush().await.expect("it is open");
        stream.read_u8().await.expect("a response");
        streams.push(stream);
    }
    streams
}

/// The clients are idle, so only the revocation can wake their connections (TLS-4).
#[tokio::test]
async fn a_revocation_ends_the_connections_of_every_protocol_and_only_of_its_certificate() {
    let dir = scratch();
    let authority = Authority::new(dir.path(), "ca").unwrap();
    let [unused, stolen, innocent] =
        ["unused", "stolen", "innocent"].map(|name| authority.sign(name, name, &[]).unwrap());
    let port = Port::reserve();
    let url = format!("https://127.0.0.1:{}", port.number);
    let mut member = new_member();
    let mut flags = authority.server().unwrap().flags("");
    flags.push(format!("--listen-client-urls={},{url}", member.url()));
    flags.push(format!("--trusted-ca-file={}", authority.file.display()));
    flags.push(format!("--client-crl-file={}", authority.revoke(&unused).unwrap().display()));
    member.start(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    member.wait_ready();
    let revoked_streams = connect(&url, &authority, &stolen).await;
    let other_streams = connect(&url, &authority, &innocent).await;

    authority.revoke(&stolen).unwrap();
    for ((name, ..), mut stream) in PROTOCOLS.into_iter().zip(revoked_streams) {
        let _ = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.expect(name);
    }
    member.process().wait_for_log("closed connections with revoked certificates");

    member.put("/a", "mark");
    for ((name, _, request), mut stream) in PROTOCOLS.into_iter().zip(other_streams) {
        stream.write_all(request).await.expect(name);
        stream.flush().await.expect(name);
        let mut received = Vec::new();
        while !received.ends_with(b"mark") {
            received.push(timeout(TIMEOUT, stream.read_u8()).await.expect(name).expect(name));
        }
    }
}
