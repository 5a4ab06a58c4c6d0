//! PANICS-1, with a handler that panics in the step that the request's path names.

use std::sync::Arc;

use crate::limits::Role;
use crate::memory::CallMemory;
use crate::tls::{ClientCertificate, Tls};
use crate::{
    CallResponse, ClientThreads, Counters, Handler, ListenUrl, Listener, Parsed, Port, Url,
};
use axum_core::body::Body;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http::{Request, Response};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;

struct Faulty;

impl Handler for Faulty {
    type Method = bool;
    type Admitted = ();
    type FastRequest = ();

    async fn respond(&self, _: &CallMemory<'_>, request: Request<Body>) -> Response<Body> {
        let path = request.uri().path().to_owned();
        assert_ne!(path, "/head");
        let pieces = stream::iter(["first", "second"]).map(move |piece| {
            assert_ne!((&*path, piece), ("/body", "second"));
            Ok::<_, std::io::Error>(piece)
        });
        Response::new(Body::from_stream(pieces))
    }

    fn method(path: &[u8]) -> Option<bool> {
        path.starts_with(b"/call").then_some(path == b"/call/begin")
    }

    fn admit(
        &self,
        panics_at_once: bool,
        _: &quorate_http2::Request,
        _: Option<&ClientCertificate>,
    ) -> Result<(), Box<Response<Body>>> {
        assert!(!panics_at_once);
        Ok(())
    }

    async fn call(&self, _: &CallMemory<'_>, _: bool, (): (), _: Bytes) -> CallResponse {
        panic!("a bug")
    }

    fn parse_fast(&self, input: &[u8]) -> Parsed<()> {
        if input.starts_with(b"GET /fast") {
            return Parsed::Complete((), input.len());
        }
        Parsed::Other
    }

    async fn respond_fast(
        &self,
        _: &CallMemory<'_>,
        (): (),
        _: Option<&ClientCertificate>,
        _: impl Fn() -> bool + Send,
    ) -> (Vec<u8>, Option<Body>) {
        panic!("a bug")
    }
}

/// Serves [`Faulty`] while `test` runs with its port, and returns the number of panics.
fn count_panics(test: impl AsyncFnOnce(u16)) -> u64 {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(async {
        let counters = Arc::<Counters>::default();
        let url = ListenUrl {
            url: Url::parse("http://127.0.0.1:2379").unwrap(),
            address: ([127, 0, 0, 1], 0).into(),
        };
        let listener = Listener::bind(&[url], false).unwrap().remove(0);
        let number = listener.urls()[0].port;
        let port = Port::new(Role::Client, Faulty, Tls::anonymous(), counters.clone(), 100);
        let (_stop, stopping) = watch::channel(false);
        let threads = Arc::new(ClientThreads::default());
        tokio::spawn(crate::accept(listener, port, threads, stopping));
        test(number).await;
        counters.panics.get()
    })
}

/// PANICS-1
#[test]
fn a_panic_fails_only_its_own_call_of_an_http2_connection() {
    let panics = count_panics(async |port| {
        let socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let (mut sender, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let mut call = async |path| {
            let request = Request::post(format!("http://member{path}"));
            let request = request.header("content-type", "application/grpc").body(());
            let (response, mut body) = sender.send_request(request.unwrap(), false).unwrap();
            body.send_data(Bytes::from_static(&[0; 5]), true).unwrap();
            let (head, mut body) = response.await?.into_parts();
            while body.data().await.transpose()?.is_some() {}
            Ok::<_, h2::Error>(head.headers.get("grpc-status").cloned())
        };
        for path in ["/head", "/call/begin", "/call/poll"] {
            // The status `Internal`.
            assert_eq!(call(path).await.unwrap().unwrap(), "13", "{path}");
        }
        let reset = call("/body").await.unwrap_err();
        assert_eq!(reset.reason(), Some(h2::Reason::INTERNAL_ERROR));
        assert_eq!(call("/healthy").await.unwrap(), None);
    });
    assert_eq!(panics, 4);
}

#[test]
fn a_panic_is_a_server_error_over_http1() {
    let panics = count_panics(async |port| {
        let get = async |path| {
            let mut socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
            let request = format!("GET {path} HTTP/1.1\r\nConnection: close\r\n\r\n");
            socket.write_all(request.as_bytes()).await.unwrap();
            let mut response = String::new();
            let _ = socket.read_to_string(&mut response).await;
            response
        };
        for path in ["/head", "/fast"] {
            assert!(get(path).await.starts_with("HTTP/1.1 500"), "{path}");
        }
        assert!(!get("/body").await.ends_with("0\r\n\r\n"));
        assert!(get("/healthy").await.ends_with("second\r\n0\r\n\r\n"));
    });
    assert_eq!(panics, 3);
}
