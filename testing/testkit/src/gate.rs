//! Stops a client at a chosen request, so that a test can kill it exactly there.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::thread;

use crate::{url, wait_until};

/// A TCP proxy that stalls each connection whose client sends a marker, until it is opened. Its
/// threads end with the test program.
pub struct Gate {
    port: u16,
    state: Arc<State>,
}

struct State {
    marker: &'static [u8],
    is_reached: AtomicBool,
    opened: OnceLock<()>,
}

impl Gate {
    /// Starts a proxy for a port of this machine.
    pub fn new(server: u16, marker: &'static str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = listener.local_addr().expect("it is bound").port();
        let state = Arc::new(State {
            marker: marker.as_bytes(),
            is_reached: AtomicBool::new(false),
            opened: OnceLock::new(),
        });
        let shared = state.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let state = shared.clone();
                thread::spawn(move || state.forward(client, server));
            }
        });
        Self { port, state }
    }

    /// Its port, for another gate in front of it.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The URL for the client.
    pub fn url(&self) -> String {
        url(self.port)
    }

    /// Waits until a connection is stalled.
    pub fn wait(&self) {
        wait_until("the marker", || self.state.is_reached.load(SeqCst));
    }

    /// Forwards the stalled requests, also those of a killed client, and all later ones.
    pub fn open(&self) {
        self.state.opened.get_or_init(|| ());
    }
}

impl State {
    fn forward(&self, mut client: TcpStream, server: u16) -> io::Result<()> {
        let mut server = TcpStream::connect(("127.0.0.1", server))?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let (mut responses, mut receiver) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || {
            // Either side may have closed the connection.
            let _ = io::copy(&mut responses, &mut receiver);
            receiver.shutdown(Shutdown::Both)
        });
        // The end of the previous read is kept, because the marker may span two.
        let (mut buffer, mut recent) = (vec![0; 64 << 10], Vec::new());
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            recent.extend_from_slice(&buffer[..length]);
            if (recent.windows(self.marker.len())).any(|window| window == self.marker) {
                self.is_reached.store(true, SeqCst);
                self.opened.wait();
            }
            recent.drain(..recent.len().saturating_sub(self.marker.len() - 1));
            server.write_all(&buffer[..length])?;
        }
        server.shutdown(Shutdown::Write)
    }
}
