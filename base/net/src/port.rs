//! A port of the server: who connects to it, how its connections are limited, and what answers
//! their requests.

use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use axum_core::body::Body;
use bytes::Bytes;
use http::{Request, Response};
use tokio::sync::{Semaphore, watch};

use crate::limits::{self, Role};
use crate::memory::{CallMemory, Purpose};
use crate::tls::{ClientCertificate, Tls};
use crate::{Counters, OpenConnections, RecentErrors};

/// Answers the requests of a port.
///
/// Every request can be answered by [`Self::respond`]. On ports for clients, the most frequent ones
/// are read and answered as raw bytes: gRPC calls by [`Self::call`], small requests over HTTP/1.1
/// by [`Self::respond_fast`]. Each gets the memory of its call.
pub trait Handler: Send + Sync + 'static {
    /// A unary gRPC method.
    type Method: Copy + Send;
    /// What [`Self::call`] needs of the head of its request.
    type Admitted: Send;
    /// A request over HTTP/1.1 that is answered as raw bytes.
    type FastRequest: Send;

    /// Answers a request.
    fn respond(
        &self,
        memory: &CallMemory<'_>,
        request: Request<Body>,
    ) -> impl Future<Output = Response<Body>> + Send;

    /// Whether connections may use HTTP/2. If not, gRPC clients choose another server.
    fn accepts_http2(&self) -> bool {
        true
    }

    /// The method that a path names, if [`Self::call`] answers it.
    fn method(path: &[u8]) -> Option<Self::Method>;

    /// What the memory for the body of a request to this path counts as.
    fn input_purpose(_path: &[u8]) -> Purpose {
        Purpose::Input
    }

    /// Reads the head of a gRPC call, which the call's future cannot borrow.
    ///
    /// # Errors
    /// The response that refuses the call.
    fn admit(
        &self,
        method: Self::Method,
        request: &quorate_http2::Request,
        client: Option<&ClientCertificate>,
    ) -> Result<Self::Admitted, Box<Response<Body>>>;

    /// Answers a gRPC call. `message` includes the header of its gRPC frame.
    fn call(
        &self,
        memory: &CallMemory<'_>,
        method: Self::Method,
        admitted: Self::Admitted,
        message: Bytes,
    ) -> impl Future<Output = CallResponse> + Send;

    /// Reads the first request of `input`.
    fn parse_fast(&self, input: &[u8]) -> Parsed<Self::FastRequest>;

    /// Returns the bytes of the response, and a body if the rest is to be sent in chunks. `is_last`
    /// returns whether the connection closes after this response.
    fn respond_fast(
        &self,
        memory: &CallMemory<'_>,
        request: Self::FastRequest,
        client: Option<&ClientCertificate>,
        is_last: impl Fn() -> bool + Send,
    ) -> impl Future<Output = (Vec<u8>, Option<Body>)> + Send;
}

/// The response to a gRPC call.
pub enum CallResponse {
    /// Success, with one message in its gRPC frame.
    Message(Bytes),
    /// An error, or a long message.
    Http(Response<Body>),
}

/// The beginning of a connection's input.
pub enum Parsed<P> {
    /// A request that [`Handler::respond_fast`] answers, and its length in bytes.
    Complete(P, usize),
    /// The beginning of such a request.
    Partial,
    /// Anything else.
    Other,
}

/// A port, which may have several listeners.
pub struct Port<H> {
    pub(crate) handler: Arc<H>,
    pub(crate) role: Role,
    pub(crate) tls: Arc<Tls>,
    pub(crate) counters: Arc<Counters>,
    /// Maximum number of open requests on one HTTP/2 connection.
    pub(crate) max_streams: u32,
    pub(crate) connections: Arc<OpenConnections>,
    /// One for each further connection that may be opened.
    pub(crate) permits: Arc<Semaphore>,
    /// The texts of the errors that were logged recently.
    pub(crate) handshake_errors: Mutex<RecentErrors<(IpAddr, String)>>,
}

impl<H: Handler> Port<H> {
    /// A port for `role`. `max_streams` is the maximum number of open requests on one HTTP/2
    /// connection.
    pub fn new(
        role: Role,
        handler: H,
        tls: Arc<Tls>,
        counters: Arc<Counters>,
        max_streams: u32,
    ) -> Arc<Self> {
        let limit = limits::max_connections(role, limits::max_open_files());
        counters.evict_for_pool();
        // Only client connections are listed for operators.
        let connections = match role {
            Role::Client => {
                counters.connections_bound.set(limit as u64);
                counters.connections.clone()
            }
            Role::Peer => counters.peer_connections.clone(),
            Role::Metrics => counters.metrics_connections.clone(),
        };
        Arc::new(Self {
            handler: Arc::new(handler),
            role,
            tls,
            counters,
            max_streams,
            connections,
            permits: Arc::new(Semaphore::new(limit)),
            handshake_errors: Mutex::default(),
        })
    }
}

/// Waits until the server stops.
pub(crate) async fn shutdown(stopping: &mut watch::Receiver<bool>) {
    // An error means that the sender was dropped, so the server has stopped.
    let _ = stopping.wait_for(|stopping| *stopping).await;
}
