//! Answers requests for `/metrics`. Callers that wait at the same time share one rendering.

use std::io::Read as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http::{Response, StatusCode};
use quorate_net::task::spawn_blocking;
use quorate_node::Node;
use tokio::sync::watch;

use super::metrics;
use crate::web::text_response;

/// Renders the metrics once for all callers that wait.
#[derive(Default)]
pub(crate) struct Renderer {
    /// The next rendering, until it begins. A caller never gets numbers from before its request.
    next: Mutex<Option<NextRendering>>,
    /// Held during a rendering.
    turn: tokio::sync::Mutex<()>,
}

struct NextRendering {
    receiver: watch::Receiver<Option<Rendering>>,
    /// Whether any of its callers accepts gzip.
    needs_gzip: bool,
}

#[derive(Clone)]
struct Rendering {
    text: Bytes,
    gzip: Option<Bytes>,
}

impl Renderer {
    /// Answers `/metrics`. It never waits for memory, so that a shortage can be seen.
    pub(super) async fn respond(
        self: &Arc<Self>,
        node: &Node,
        accepts_gzip: bool,
    ) -> Response<Body> {
        let Some(Rendering { text, gzip }) = self.rendering(node, accepts_gzip).await else {
            return text_response(
                StatusCode::INTERNAL_SERVER_ERROR,
                "failed to render metrics; see the member's log for the panic\n",
            );
        };
        let kind = [(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
        match gzip {
            Some(gzip) if accepts_gzip => {
                (kind, [(CONTENT_ENCODING, "gzip")], gzip).into_response()
            }
            _ => (kind, text).into_response(),
        }
    }

    /// Waits for the next rendering; `None` if it has panicked.
    async fn rendering(self: &Arc<Self>, node: &Node, accepts_gzip: bool) -> Option<Rendering> {
        let mut receiver = {
            let mut next = self.next();
            let next = next.get_or_insert_with(|| self.spawn(node.clone()));
            next.needs_gzip |= accepts_gzip;
            next.receiver.clone()
        };
        receiver.wait_for(Option::is_some).await.ok()?.clone()
    }

    /// In a task of its own, because a caller's task may pause while its client does not read.
    fn spawn(self: &Arc<Self>, node: Node) -> NextRendering {
        let (sender, receiver) = watch::channel(None);
        let renderer = self.clone();
        tokio::spawn(async move {
            let _turn = renderer.turn.lock().await;
            let needs_gzip = renderer.next().take().is_some_and(|next| next.needs_gzip);
            sender.send_replace(render(node, needs_gzip).await);
        });
        NextRendering { receiver, needs_gzip: false }
    }

    fn next(&self) -> MutexGuard<'_, Option<NextRendering>> {
        self.next.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn render(node: Node, needs_gzip: bool) -> Option<Rendering> {
    let text = metrics::collect(node).await?;
    if !needs_gzip {
        return Some(Rendering { text, gzip: None });
    }
    // This takes milliseconds, and the current thread may also run Raft.
    spawn_blocking(move || Rendering { gzip: Some(compress(&text)), text }).await.ok()
}

fn compress(text: &[u8]) -> Bytes {
    let mut gzip = Vec::new();
    let mut encoder = GzEncoder::new(text, Compression::fast());
    encoder.read_to_end(&mut gzip).expect("the input and the output are in memory");
    gzip.into_boxed_slice().into()
}
