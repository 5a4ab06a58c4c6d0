//! Ends open connections whose certificates are revoked after their handshake.
//!
//! The check is in the socket, underneath TLS, so it covers every protocol, and also a connection
//! that was upgraded and has moved to another task. Unlike `secret`, this module does not keep a
//! second descriptor of each socket, because clients may use nearly all that the process has.
//!
//! TLS-4: a connection ends once the revocation list names a certificate that its other side has
//!     presented. No other connection ends.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use rustls::CertificateError;
use rustls::pki_types::CertificateDer;

use super::certificate::{self, CertificateId};
use super::files::Revoked;

/// The open connections to which one revocation list applies.
#[derive(Default)]
pub(super) struct Connections(Vec<Weak<PresentedChain>>);

impl Connections {
    /// Registers a connection until the result is dropped.
    ///
    /// # Errors
    /// If a certificate was revoked during the handshake.
    pub(super) fn register(
        &mut self,
        chain: &[CertificateDer<'_>],
        revoked: &Revoked,
    ) -> Result<Arc<PresentedChain>, rustls::Error> {
        let ids = chain.iter().filter_map(certificate::id).collect();
        let chain = Arc::new(PresentedChain { ids, ..PresentedChain::default() });
        if chain.is_listed(revoked) {
            return Err(CertificateError::Revoked.into());
        }
        // Remove closed connections only before the vector grows, which takes constant time on
        // average as long as half of it is free afterwards.
        if self.0.len() == self.0.capacity() {
            self.0.retain(|chain| chain.strong_count() > 0);
            self.0.reserve(self.0.len());
        }
        self.0.push(Arc::downgrade(&chain));
        Ok(chain)
    }

    /// Ends the connections whose certificates are revoked, and returns their number (TLS-4).
    pub(super) fn close_revoked(&mut self, revoked: &Revoked) -> usize {
        let mut closed = 0;
        self.0.retain(|chain| {
            let Some(chain) = chain.upgrade() else {
                return false;
            };
            let is_listed = chain.is_listed(revoked);
            if is_listed {
                chain.revoke();
                closed += 1;
            }
            !is_listed
        });
        closed
    }
}

/// The certificates that the other side of a connection has presented. Its socket owns this.
#[derive(Debug, Default)]
pub(super) struct PresentedChain {
    ids: Vec<CertificateId>,
    is_revoked: AtomicBool,
    /// By [`Direction`], because different tasks may read and write.
    wakers: [AtomicWaker; 2],
}

/// A half of a connection.
#[derive(Clone, Copy)]
pub(super) enum Direction {
    Read,
    Write,
}

impl PresentedChain {
    /// Fails once a certificate is revoked.
    pub(super) fn check(&self) -> io::Result<()> {
        if self.is_revoked.load(SeqCst) {
            let reason = "the certificate of the other side was revoked";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(())
    }

    /// Is pending until a certificate is revoked, and then returns the error.
    pub(super) fn poll_revoked<T>(
        &self,
        direction: Direction,
        context: &Context<'_>,
    ) -> Poll<io::Result<T>> {
        // Register first, or a revocation between the two steps would wake nobody.
        self.wakers[direction as usize].register(context.waker());
        self.check()?;
        Poll::Pending
    }

    fn is_listed(&self, revoked: &Revoked) -> bool {
        self.ids.iter().any(|id| revoked.contains(id))
    }

    fn revoke(&self) {
        self.is_revoked.store(true, SeqCst);
        self.wakers.iter().for_each(AtomicWaker::wake);
    }
}
