//! Limits the time in which the head of a request must arrive, and closes connections that exceed
//! it.
//!
//! Idle connections of clients have no time limit. docs/internals/limits.md lists all states.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use quorate_metrics::Counter;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::Sleep;

/// Timeout for the head of a request, and for the first bytes of a connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the client to read the last bytes of a connection.
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// What a connection waits for.
#[derive(Debug)]
pub struct Stage {
    state: AtomicU8,
    /// Number of requests read so far.
    pub(crate) requests: Counter,
    pub(crate) accepted: Instant,
    /// Time from `accepted` to the end of the last response, in microseconds.
    last_response_us: Counter,
}

/// Waits for the rest of a request's head.
const HEAD: u8 = 0;
/// Waits for the response to a request.
const RESPONSE: u8 = 1;
/// Waits for the next request.
const IDLE: u8 = 2;

impl Stage {
    /// A new connection waits for the head of a request.
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            state: AtomicU8::new(HEAD),
            requests: Counter::default(),
            accepted: Instant::now(),
            last_response_us: Counter::default(),
        })
    }

    /// Bytes arrived.
    pub(crate) fn received(&self) {
        // Only from `IDLE`: bytes that arrive during a request must not start the header timeout.
        let _ = self.state.compare_exchange(IDLE, HEAD, Relaxed, Relaxed);
    }

    /// A request's head is complete.
    pub(crate) fn request_received(&self) {
        self.requests.add_unshared(1);
        // Also from `IDLE`: a pipelined request has arrived before the previous response.
        self.state.store(RESPONSE, Relaxed);
    }

    /// A response is complete.
    pub(crate) fn response_sent(&self) {
        if self.state.load(Relaxed) == RESPONSE {
            self.state.store(IDLE, Relaxed);
            let elapsed = self.accepted.elapsed();
            self.last_response_us.set(elapsed.as_micros() as u64);
        }
    }

    /// Since when no request has been open; `None` while one is.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let elapsed = Duration::from_micros(self.last_response_us.get());
        (self.state.load(Relaxed) != RESPONSE).then(|| self.accepted + elapsed)
    }

    /// Whether every request is answered.
    pub(crate) fn is_idle(&self) -> bool {
        self.state.load(Relaxed) == IDLE
    }
}

/// A response that is sent in pieces. It is complete when this is dropped.
pub(crate) struct Streaming(pub(crate) Arc<Stage>);

impl Drop for Streaming {
    fn drop(&mut self) {
        self.0.response_sent();
    }
}

/// Ends a connection whose next request takes longer than [`HEAD_TIMEOUT`] to arrive.
#[derive(Default)]
pub struct HeadTimeout {
    /// Runs while the connection waits for something that has a time limit.
    pub timer: Option<Pin<Box<Sleep>>>,
    progress: u64,
    limits_silence: bool,
}

impl HeadTimeout {
    /// Also limits the time between two requests.
    pub(crate) fn with_silence() -> Self {
        Self { limits_silence: true, ..Self::default() }
    }

    /// Ready once the limit is exceeded. Call it after each poll of the connection.
    pub fn poll(&mut self, stage: &Stage, context: &mut Context<'_>) -> Poll<()> {
        let waits = match stage.state.load(Relaxed) {
            HEAD => true,
            IDLE => self.limits_silence,
            _ => false,
        };
        self.poll_while(waits, stage.requests.get(), context)
    }

    /// Ready once the connection `waits` for its client for too long, with the same `progress`.
    pub(crate) fn poll_while(
        &mut self,
        waits: bool,
        progress: u64,
        context: &mut Context<'_>,
    ) -> Poll<()> {
        if !waits || progress != self.progress {
            self.timer = None;
            self.progress = progress;
        }
        if !waits {
            return Poll::Pending;
        }
        // Created lazily: most requests arrive in one piece, and never need a timer.
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(HEAD_TIMEOUT)));
        timer.as_mut().poll(context)
    }
}

/// Sends `bytes` and closes the connection once the client has read them: closing a socket with
/// unread input may discard its output.
pub(crate) async fn close_with(mut stream: impl AsyncRead + AsyncWrite + Unpin, bytes: &[u8]) {
    let steps = async {
        stream.write_all(bytes).await?;
        stream.shutdown().await?;
        let mut rest = vec![0; 4_096];
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    // Best effort: the connection ends anyway.
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, steps).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Waker;

    #[tokio::test]
    async fn the_timeout_runs_only_while_a_request_head_is_awaited() {
        let stage = Stage::new();
        let mut timeout = HeadTimeout::default();
        let mut deadline = || {
            let mut context = Context::from_waker(Waker::noop());
            assert!(timeout.poll(&stage, &mut context).is_pending());
            timeout.timer.as_ref().map(|timer| timer.deadline())
        };
        let first = deadline().expect("a first head is timed");
        assert_eq!(deadline(), Some(first), "however many pieces it comes in");
        for _ in 0..3 {
            stage.received();
            stage.request_received();
            assert_eq!(deadline(), None, "a response may take long");
            stage.received();
            assert_eq!(deadline(), None, "so may the body");
            stage.response_sent();
            assert_eq!(deadline(), None, "silence is allowed");
        }
        stage.received();
        let later = deadline().expect("a later head is timed");
        assert!(later > first);
        stage.request_received();
        stage.response_sent();
        stage.received();
        assert!(deadline() > Some(later), "each for itself");
    }

    #[tokio::test]
    async fn the_optional_idle_timeout_runs_between_requests() {
        let stage = Stage::new();
        let mut timeout = HeadTimeout::with_silence();
        stage.request_received();
        stage.response_sent();
        let mut context = Context::from_waker(Waker::noop());
        assert!(timeout.poll(&stage, &mut context).is_pending());
        assert!(timeout.timer.is_some());
    }
}
