//! Requests between servers with `--join`, and the ports of a server that is not a member yet.
//!
//! `quorate_member::join` has the messages and all decisions. These paths exist only for callers
//! that have proved the join secret, except [`RESCUE`], whose requests can carry their own proof.

use std::sync::Arc;

use axum_core::body::Body;
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use quorate_member::join::{Application, ServerStatus};
use quorate_net::body::PAUSE_TIMEOUT;
use quorate_net::limits::Role;
use quorate_net::memory::CallMemory;
use quorate_net::task::spawn_blocking;
use quorate_net::tls::{ClientCertificate, ProvedSecret};
use quorate_net::{CallResponse, Handler, Parsed};
use quorate_node::Node;
use quorate_node::peer;
use quorate_proto::Reason;
use quorate_proto::inspect::LastWrite;
use tokio::sync::Semaphore;

use super::peers::refuse_other_timeline;
use crate::Survivor;
use crate::web::{bad_request, text_response, with_reason};

pub use quorate_node::peer::STATUS;

/// Path for an [`Application`], by POST.
pub const APPLY: &str = "/quorate/2/join";
/// Path for the requests of a rescue, by POST.
pub const RESCUE: &str = "/quorate/2/rescue";
const MAX_BODY_BYTES: usize = 64 << 10;
/// Checking the proof of a rescue reads the disk, and anybody can ask for that. So these requests
/// get only a few of the blocking threads, which the member needs, too.
const MAX_UNPROVEN_REQUESTS: usize = 2;

/// A server that waits to become a member.
pub trait Waiting: Send + Sync + 'static {
    /// Takes the status of a caller, and returns its own; `None` if it does not try to join.
    fn exchange(&self, caller: &ServerStatus) -> Option<ServerStatus>;

    /// Returns why it waits and what an operator can do, and whether its member was removed.
    fn reason(&self) -> (String, bool);

    /// One short line for applications, which cannot act on an operator's advice.
    fn summary(&self) -> String;

    /// The last write of its member, if that has stopped because its leader has another timeline.
    fn fork(&self) -> Option<LastWrite>;

    /// Whether it has files that may have clients' writes.
    fn has_data(&self) -> bool;
}

/// Serves one port of a [`Waiting`] server: it is alive, and not ready.
pub struct WaitingRouter {
    /// The role of the port.
    pub role: Role,
    /// The server.
    pub server: Arc<dyn Waiting>,
    /// Its files.
    pub survivor: Arc<dyn Survivor>,
}

/// Whether this is a request of this module, from a server that has the secret.
pub(super) fn is_trusted(request: &Request<Body>) -> bool {
    request.extensions().get::<ProvedSecret>().is_some()
        && request.method() == Method::POST
        && [STATUS, APPLY].contains(&request.uri().path())
}

/// Responds as a running member.
pub(super) async fn respond(node: &Node, request: Request<Body>) -> Response<Body> {
    let is_status = request.uri().path() == STATUS;
    let members = node.members();
    let body = read(request).await;
    if is_status && let Ok(caller) = ServerStatus::decode(body.clone()) {
        members.note_status(&caller, None).await;
        Response::new(members.server_status(Some(&caller)).await.encode().into())
    } else if !is_status && let Ok(application) = Application::decode(body) {
        Response::new(members.admit(&application).await.encode().into())
    } else {
        bad_request()
    }
}

/// Whether this is a request of a rescue. A web page has no proof, so it needs no origin check.
pub(super) fn is_rescue(role: Role, request: &Request<Body>) -> bool {
    role == Role::Peer && request.method() == Method::POST && request.uri().path() == RESCUE
}

pub(super) async fn respond_to_rescue(
    survivor: Arc<dyn Survivor>,
    request: Request<Body>,
) -> Response<Body> {
    let is_trusted = request.extensions().get::<ProvedSecret>().is_some();
    let body = read(request).await;
    static UNPROVEN: Semaphore = Semaphore::const_new(MAX_UNPROVEN_REQUESTS);
    let permit = if is_trusted { None } else { Some(UNPROVEN.acquire().await) };
    let response = spawn_blocking(move || {
        // The work continues if the caller disconnects.
        let _permit = permit;
        survivor.respond(body, is_trusted)
    });
    response.await.map_or_else(|_| bad_request(), |body| Response::new(body.into()))
}

/// Returns no bytes for a body that is incomplete, late or too long. No message is that short.
async fn read(request: Request<Body>) -> Bytes {
    let body = Limited::new(request.into_body(), MAX_BODY_BYTES).collect();
    match tokio::time::timeout(PAUSE_TIMEOUT, body).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(_)) | Err(_) => Bytes::new(),
    }
}

/// Whether a path is a probe or the console.
fn is_for_operators(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("readyz" | "health" | "ui"))
}

impl WaitingRouter {
    async fn route(&self, request: Request<Body>) -> Response<Body> {
        if is_rescue(self.role, &request) {
            return respond_to_rescue(self.survivor.clone(), request).await;
        }
        let path = request.uri().path().to_owned();
        let is_upgrade = peer::is_upgrade(request.headers());
        if self.role == Role::Peer && path == STATUS && is_trusted(&request) {
            let Ok(caller) = ServerStatus::decode(read(request).await) else {
                return bad_request();
            };
            if let Some(status) = self.server.exchange(&caller) {
                return Response::new(status.encode().into());
            }
        }
        // The other side must show the split brain, too.
        if self.role == Role::Peer
            && is_upgrade
            && let Some(ours) = self.server.fork()
        {
            return refuse_other_timeline(
                &ours,
                "this member has stopped: it has another timeline",
            );
        }
        let (text, is_removed) = match self.role {
            // A failing liveness probe would get the waiting server restarted, which cannot help.
            Role::Client | Role::Metrics if path == "/livez" => {
                return text_response(StatusCode::OK, "ok\n");
            }
            Role::Client | Role::Metrics if is_for_operators(&path) => self.server.reason(),
            Role::Client | Role::Metrics => (self.server.summary() + "\n", self.server.reason().1),
            Role::Peer => ("this server is not a member yet\n".to_owned(), false),
        };
        let reason = if is_removed { Reason::MemberRemoved } else { Reason::NotMember };
        let mut response = text_response(StatusCode::SERVICE_UNAVAILABLE, text);
        if self.role == Role::Peer && self.server.has_data() {
            response.headers_mut().insert(peer::DATA, peer::HAS_FILES);
        }
        with_reason(response, Some(reason))
    }
}

impl Handler for WaitingRouter {
    type Method = !;
    type Admitted = ();
    type FastRequest = !;

    async fn respond(&self, _: &CallMemory<'_>, request: Request<Body>) -> Response<Body> {
        let mut response = self.route(request).await;
        if self.role == Role::Peer {
            peer::write_protocol(response.headers_mut());
        }
        response
    }

    /// A gRPC client would keep the connection, and send a share of its calls here.
    fn accepts_http2(&self) -> bool {
        self.role != Role::Client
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

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use std::time::Duration;

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn a_body_beyond_the_limit_is_discarded() {
        for (sent, expected) in [(1, MAX_BODY_BYTES), (100, 0)] {
            let request = Request::new(Body::from(vec![0; sent * MAX_BODY_BYTES]));
            assert_eq!(read(request).await.len(), expected);
        }
    }

    #[derive(Debug, Default)]
    struct SlowDisk {
        readers: AtomicUsize,
        max_readers: AtomicUsize,
    }

    impl Survivor for SlowDisk {
        fn respond(&self, _: Bytes, _: bool) -> Vec<u8> {
            self.max_readers.fetch_max(self.readers.fetch_add(1, SeqCst) + 1, SeqCst);
            std::thread::sleep(Duration::from_millis(2));
            self.readers.fetch_sub(1, SeqCst);
            Vec::new()
        }
    }

    #[tokio::test]
    async fn a_flood_of_rescue_requests_takes_few_threads() {
        let disk = Arc::new(SlowDisk::default());
        let request = |_| respond_to_rescue(disk.clone(), Request::new(Body::empty()));
        let responses = (0..200).map(request).collect::<JoinSet<_>>().join_all().await;
        assert!(responses.iter().all(|response| response.status().is_success()));
        assert!(disk.max_readers.load(SeqCst) <= MAX_UNPROVEN_REQUESTS);
    }
}
