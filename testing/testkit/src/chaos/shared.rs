//! The keys, the timeout and the state that all clients of a round share.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_model::Name;
use quorate_model::history::{Member, Nanos, Observation};

use super::members::Endpoint;

/// Client timeout. Longer than the server's own request timeout (5 s plus two election timeouts).
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(12);

/// The keys of the test.
pub(super) const PREFIX: &str = "/chaos/";

/// The end of the key range.
pub(super) const PREFIX_END: &str = "/chaos0";

/// State shared by all clients.
pub(super) struct Shared {
    pub(super) endpoints: Arc<Vec<Endpoint>>,
    pub(super) base_revision: u64,
    started: Instant,
    stopped: AtomicBool,
    /// Recent values, for comparisons.
    values: Mutex<HashMap<Name, Bytes>>,
    newest: AtomicU64,
}

impl Shared {
    pub(super) fn new(
        endpoints: Arc<Vec<Endpoint>>,
        base_revision: u64,
        started: Instant,
    ) -> Arc<Self> {
        Arc::new(Self {
            endpoints,
            base_revision,
            started,
            stopped: AtomicBool::new(false),
            values: Mutex::default(),
            newest: AtomicU64::new(base_revision),
        })
    }

    pub(super) fn now(&self) -> Nanos {
        let elapsed = self.started.elapsed().as_nanos();
        Nanos::try_from(elapsed).expect("no run takes centuries")
    }

    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::SeqCst)
    }

    /// Number of the member's current process.
    pub(super) fn run(&self, member: Member) -> u32 {
        self.endpoints[member].run.load(Ordering::SeqCst)
    }

    /// The newest revision in any response.
    pub(super) fn newest(&self) -> u64 {
        self.newest.load(Ordering::SeqCst)
    }

    /// A recent value of the key.
    pub(super) fn value(&self, key: &str) -> Option<Bytes> {
        let values = self.values.lock().expect("no task panics with it");
        values.get(key.as_bytes()).cloned()
    }

    pub(super) fn learn(&self, response: &Observation) {
        self.newest.fetch_max(response.revision, Ordering::SeqCst);
        let mut values = self.values.lock().expect("no task panics with it");
        for (key, observed) in response.results.iter().flatten() {
            values.extend(observed.value.clone().map(|value| (key.clone(), value)));
        }
    }
}
