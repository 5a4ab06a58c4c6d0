//! The states of a connection (docs/internals/limits.md), on real sockets.

use std::io;

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream;
use http::{Request, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::*;
use crate::memory::CallMemory;
use crate::tls::{ClientCertificate, Tls};
use crate::{CallResponse, ListenUrl, Parsed, Url};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const SETTINGS: &[u8] = b"\0\0\0\x04\0\0\0\0\0";
const GET: &[u8] = b"GET / HTTP/1.1\r\n\r\n";
const WATCH: &[u8] = b"GET /watch HTTP/1.1\r\n\r\n";

/// Responds at once, except to `/watch`. `/pieces` has no known length, and `/long` is long.
struct Server;

impl Handler for Server {
    type Method = !;
    type Admitted = ();
    type FastRequest = !;

    async fn respond(&self, _: &CallMemory<'_>, request: Request<Body>) -> Response<Body> {
        Response::new(match request.uri().path() {
            "/watch" => Body::from_stream(stream::pending::<io::Result<Bytes>>()),
            "/pieces" => Body::from_stream(stream::iter([io::Result::Ok("piece")])),
            "/long" => vec![0; 5 << 20].into(),
            _ => Body::empty(),
        })
    }

    fn method(_: &[u8]) -> Option<!> {
        None
    }

    fn admit(
        &self,
        method: !,
        _: &quorate_http2::Request,
        _: Option<&ClientCertificate>,
    ) -> Result<(), Box<Response<Body>>> {
        match method {}
    }

    async fn call(&self, _: &CallMemory<'_>, method: !, (): (), _: Bytes) -> CallResponse {
        match method {}
    }

    fn parse_fast(&self, _: &[u8]) -> Parsed<!> {
        Parsed::Other
    }

    async fn respond_fast(
        &self,
        _: &CallMemory<'_>,
        request: !,
        _: Option<&ClientCertificate>,
        _: impl Fn() -> bool + Send,
    ) -> (Vec<u8>, Option<Body>) {
        match request {}
    }
}

/// Serves a port until the test ends, and returns its address.
fn listen(port: Arc<Port<Server>>) -> SocketAddr {
    let url = ListenUrl::from_url(Url::parse("http://127.0.0.1:0").unwrap()).unwrap();
    let listener = Listener::bind(&[url], false).unwrap().remove(0);
    let address = ([127, 0, 0, 1], listener.urls()[0].port).into();
    tokio::spawn(async move {
        let (_stop, stopping) = watch::channel(false);
        accept(listener, port, Arc::default(), stopping).await;
    });
    address
}

/// An HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    let head = [0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream];
    [&head, payload].concat()
}

/// A complete GET request over HTTP/2.
fn get(stream: u8, path: &str) -> Vec<u8> {
    let block = [&[0x82, 0x86, 4, path.len() as u8], path.as_bytes()].concat();
    frame(1, 5, stream, &block)
}

/// Sends the pieces, five seconds apart. Returns whether the server closes the connection, at the
/// latest some minutes after the last one.
async fn is_closed_after(address: SocketAddr, pieces: &[Vec<u8>]) -> bool {
    let mut stream = TcpStream::connect(address).await.unwrap();
    // Nagle's algorithm would hold a piece back in real time, while the paused clock runs on.
    stream.set_nodelay(true).unwrap();
    for piece in pieces {
        if stream.write_all(piece).await.is_err() {
            return true;
        }
        sleep(Duration::from_secs(5)).await;
    }
    let mut output = Vec::new();
    let end = timeout(Duration::from_secs(300), stream.read_to_end(&mut output));
    end.await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn only_idle_clients_and_open_requests_have_no_deadline() {
    // The paused clock jumps to the next timer even if a socket is ready. Keep the jumps short.
    tokio::spawn(async {
        loop {
            sleep(Duration::from_millis(100)).await;
        }
    });
    let http1 = |pieces: &[&[u8]]| pieces.iter().map(|piece| piece.to_vec()).collect();
    let http2 = |pieces: &[Vec<u8>]| [&[[PREFACE, SETTINGS].concat()], pieces].concat();
    let half = b"GET / HT";
    let ping = frame(6, 0, 0, &[0; 8]);
    let pieces = b"GET /pieces HTTP/1.1\r\n\r\n";
    let block = frame(1, 1, 1, &[0x82, 0x86, 0x84]);
    let mut slow_block = vec![frame(9, 0, 1, &[]); 50];
    (slow_block[0], slow_block[49]) = (block.clone(), frame(9, 4, 1, &[]));
    // Each piece ends inside a frame, but completes the previous one.
    let mut slow_pings = vec![[&ping[9..], &ping[..9]].concat(); 50];
    (slow_pings[0], slow_pings[49]) = (ping[..9].to_vec(), ping[9..].to_vec());
    let unread = [get(1, "/long"), get(3, "/long"), get(5, "/long")];
    // Whether it is closed on a client port, and on the other ports.
    #[rustfmt::skip]
    let states: [(&str, Vec<Vec<u8>>, bool, bool); 16] = [
        ("silent", Vec::new(), true, true),
        ("half a head", http1(&[half]), true, true),
        ("idle", http1(&[GET]), false, true),
        ("idle after pieces", http1(&[pieces]), false, true),
        ("half a second head", http1(&[GET, half]), true, true),
        ("half a head after pieces", http1(&[pieces, half]), true, true),
        ("a pipelined watch", http1(&[&[GET, WATCH].concat(), half]), false, false),
        ("no settings", http1(&[PREFACE]), true, true),
        ("HTTP/2 without a request", http2(&[]), false, true),
        ("HTTP/2 idle", http2(&[get(1, "/")]), false, true),
        ("half a frame", http2(&[ping[..5].to_vec()]), true, true),
        ("half a header block", http2(&[block]), true, true),
        ("a slow header block", http2(&slow_block), true, true),
        ("slow frames", http2(&slow_pings), false, true),
        ("HTTP/2 watch", http2(&[get(1, "/watch")]), false, false),
        ("unread responses", http2(&unread), false, true),
    ];
    for role in [Role::Client, Role::Peer, Role::Metrics] {
        let port = Port::new(role, Server, Tls::anonymous(), Arc::default(), 100);
        let address = listen(port);
        let checks = states.iter().map(async |(name, pieces, client, other)| {
            let expected = if role == Role::Client { client } else { other };
            let is_closed = is_closed_after(address, pieces).await;
            assert_eq!(is_closed, *expected, "{role:?}: {name}");
        });
        join_all(checks).await;
    }
}

/// Sends a request over HTTP/1.1, and returns whether the head of a response arrives.
async fn is_served(stream: &mut TcpStream, request: &[u8]) -> bool {
    let mut head = Vec::new();
    let mut is_open = stream.write_all(request).await.is_ok();
    while is_open && !head.ends_with(b"\r\n\r\n") {
        is_open = stream.read_u8().await.map(|byte| head.push(byte)).is_ok();
    }
    is_open
}

/// A port with room for `limit` connections, and its address.
fn small_port(role: Role, limit: usize) -> (Arc<Port<Server>>, SocketAddr) {
    let mut port = Port::new(role, Server, Tls::anonymous(), Arc::default(), 100);
    Arc::get_mut(&mut port).unwrap().permits = Arc::new(Semaphore::new(limit));
    (port.clone(), listen(port))
}

#[tokio::test]
async fn a_full_port_serves_a_new_client_and_keeps_its_established_ones() {
    const LIMIT: usize = 12;
    let test = async |role, flood: Vec<u8>| {
        let (port, address) = small_port(role, LIMIT);
        let connect = async || TcpStream::connect(address).await.unwrap();
        let mut idle = connect().await;
        let mut watch = connect().await;
        assert!(is_served(&mut idle, GET).await && is_served(&mut watch, WATCH).await);
        let mut others = Vec::new();
        for _ in 0..3 * LIMIT {
            let mut other = connect().await;
            match &flood[..] {
                GET | WATCH => assert!(is_served(&mut other, &flood).await),
                _ => other.write_all(&flood).await.unwrap(),
            }
            others.push(other);
        }
        let name = format!("{role:?}: {}", flood.escape_ascii());
        assert!(is_served(&mut connect().await, GET).await, "{name}");
        let open = port.connections.all();
        assert!(open.len() <= LIMIT, "{name}");
        let has_watch = open.iter().any(|open| open.id == 2);
        assert!(has_watch, "{name}");
        let is_unused = ![GET, WATCH].contains(&&flood[..]);
        assert_eq!(is_served(&mut idle, GET).await, is_unused, "{name}");
        let evicted = port.counters.connections_evicted.get();
        assert_eq!(evicted > 0, role == Role::Client, "{name}");
    };
    let floods = [&[][..], &[PREFACE, SETTINGS].concat(), GET, WATCH].map(<[u8]>::to_vec);
    let roles = [Role::Client, Role::Peer].into_iter();
    join_all(roles.flat_map(|role| floods.clone().map(|flood| test(role, flood)))).await;
}
