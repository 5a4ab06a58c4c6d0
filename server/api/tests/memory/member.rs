//! A member that runs on threads of its own, so that the allocator can tell it from the test.

use std::sync::mpsc;
use std::thread::{self, JoinHandle};

use quorate_daemon::config::Config;
use quorate_embedded::{SEGMENT_BYTES, block_on};
use quorate_net::memory::Purpose;
use quorate_node::Node;
use quorate_testkit::{Port, wait_until};
use tempfile::TempDir;
use tokio::sync::oneshot;

/// What a member keeps between its starts.
pub(crate) struct Site {
    pub(crate) name: &'static str,
    pub(crate) peer: Port,
    pub(crate) directory: TempDir,
}

/// A running member.
pub(crate) struct Member {
    pub(crate) node: Node,
    pub(crate) port: u16,
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Site {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, peer: Port::reserve(), directory: TempDir::new().expect("a directory") }
    }

    /// Starts the member with additional flags, and waits until it serves.
    pub(crate) fn start(&self, flags: &[(&str, &str)]) -> Member {
        let data_dir = self.directory.path().join("data").display().to_string();
        let peer_url = self.peer.url();
        let common_flags = [
            ("name", self.name),
            ("data-dir", &data_dir),
            ("listen-peer-urls", &peer_url),
            ("initial-advertise-peer-urls", &peer_url),
            // A second one would allocate its buffers at an unknown time.
            ("client-threads", "1"),
            ("memory-limit-bytes", "268435456"),
            ("unsafe-no-fsync", "true"),
            ("bcrypt-cost", "4"),
            // Each start waits for an election, and each step of a defragmentation for a tick.
            ("heartbeat-interval", "20"),
            ("election-timeout", "100"),
        ];
        let flags = common_flags.into_iter().chain(flags.iter().copied());
        let mut config = Config::from_flags(flags).expect("valid flags");
        config.member.max_segment_bytes = SEGMENT_BYTES;
        let (ready, started) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::spawn(move || block_on(serve(config, ready, stopped)));
        let (node, port) = started.recv().expect("the member starts");
        Member { node, port, stop, thread }
    }
}

async fn serve(mut config: Config, ready: mpsc::Sender<(Node, u16)>, stop: oneshot::Receiver<()>) {
    let member = quorate_embedded::Member::start_with(|defaults| {
        config.listen_client_urls.clone_from(&defaults.listen_client_urls);
        config.member.advertise_client_urls.clone_from(&defaults.member.advertise_client_urls);
        *defaults = config;
    });
    let member = member.await;
    ready.send((member.node.clone(), member.client.address.port())).expect("the test waits");
    // The sender is dropped if the test fails.
    let _ = stop.await;
    member.stop().await;
}

impl Member {
    /// What the account has for the state, in bytes.
    pub(crate) fn state_bytes(&self) -> i64 {
        let state_bytes = block_on(self.node.view_cluster(|state| state.memory_bytes()));
        (state_bytes + self.node.metrics().lease_grants.memory_bytes()) as i64
    }

    /// What the account has for the state, the pool and the connections, in bytes.
    pub(crate) fn counted_bytes(&self) -> i64 {
        let network = &self.node.metrics().network;
        let bytes = network.memory.reserved_bytes() + network.connections.idle_bytes();
        self.state_bytes() + bytes as i64
    }

    /// Waits until no job runs, and only the open calls of `connection_count` connections are left.
    pub(crate) fn wait_until_idle(&self, connection_count: usize) {
        let network = &self.node.metrics().network;
        wait_until("an idle member", || {
            let resident_bytes = network.memory.usage().bytes[Purpose::Resident as usize];
            network.connections.count() == connection_count
                && network.memory.reserved_bytes() <= resident_bytes
                && self.node.inspector().background().running.is_empty()
                && self.node.state().is_purged()
        });
    }

    pub(crate) fn stop(self) {
        self.stop.send(()).expect("the member runs");
        self.thread.join().expect("the member stops cleanly");
    }
}
