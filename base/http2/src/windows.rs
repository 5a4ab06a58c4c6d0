//! The send windows of a connection's streams.
//!
//! A client may change the initial window at any time, which changes the window of every stream by
//! the same amount. So a stream stores only its *credit*: its window minus the initial one.
//!
//! WINDOWS-1: a change of the initial window visits only the streams that then send data. A flood
//!     of changes therefore costs no more than a flood of pings, and needs no limit.
//!
//! Source: RFC 9113 §6.9.2.

use std::collections::BTreeSet;

use crate::stream::Stream;

#[derive(Debug)]
pub(crate) struct Windows {
    /// The initial window of a stream, in bytes.
    pub(crate) initial: i64,
    /// Credit and ID of the streams whose credit is positive.
    enlarged: BTreeSet<(i64, u32)>,
    /// Negated credit and ID of the streams whose data waits for their window.
    blocked: BTreeSet<(i64, u32)>,
}

impl Default for Windows {
    fn default() -> Self {
        Self { initial: 65_535, enlarged: BTreeSet::new(), blocked: BTreeSet::new() }
    }
}

impl Windows {
    /// A stream's remaining window, in bytes; negative if the initial window has shrunk.
    pub(crate) fn of(&self, stream: &Stream) -> i64 {
        self.initial + stream.credit
    }

    /// The largest window of any stream, including a new one.
    pub(crate) fn max(&self) -> i64 {
        self.initial + self.enlarged.last().map_or(0, |(credit, _)| *credit)
    }

    /// Changes a stream's window. The stream no longer counts as blocked.
    pub(crate) fn add(&mut self, id: u32, stream: &mut Stream, bytes: i64) {
        self.remove(id, stream);
        stream.credit += bytes;
        if stream.credit > 0 {
            self.enlarged.insert((stream.credit, id));
        }
    }

    /// Notes that a stream's data waits for its window.
    pub(crate) fn block(&mut self, id: u32, stream: &Stream) {
        self.blocked.insert((-stream.credit, id));
    }

    /// Returns a blocked stream whose window a larger initial window has opened.
    pub(crate) fn pop_unblocked(&mut self) -> Option<u32> {
        let &(debt, id) = self.blocked.first()?;
        if debt >= self.initial {
            return None;
        }
        self.blocked.pop_first();
        Some(id)
    }

    /// Forgets a stream.
    #[inline]
    pub(crate) fn remove(&mut self, id: u32, stream: &Stream) {
        if stream.credit > 0 {
            self.enlarged.remove(&(stream.credit, id));
        }
        if !self.blocked.is_empty() {
            self.blocked.remove(&(-stream.credit, id));
        }
    }
}
