//! What the checker reports.

use std::fmt;

/// A kind of violation.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Kind {
    /// Two members report different events.
    MembersDiffer,
    /// A revision has no event.
    MissingRevision,
    /// No call explains the changes of a revision.
    UnexplainedChange,
    /// Two writes returned the same revision.
    DuplicateRevision,
    /// A write changed something other than what it requested.
    WrongWrite,
    /// An acknowledged write is missing.
    LostWrite,
    /// A write was executed although the client was told that it was not.
    RefusedWriteDone,
    /// A response does not match the state at its revision.
    WrongResponse,
    /// A linearizable call returned an older revision than a client had seen before.
    StaleRead,
    /// A local read is older than a previous response of the same process.
    StaleLocalRead,
    /// A watcher missed an event.
    WatchGap,
    /// A watcher received an event twice or out of order.
    WatchRepeats,
    /// A watcher received a wrong event.
    WatchWrongEvent,
    /// The events of a revision arrived in two messages.
    WatchSplitsRevision,
    /// A lease expired early.
    EarlyExpiry,
}

/// A violation, with the calls and events that show it.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The kind of violation.
    pub kind: Kind,
    /// The calls and events that show it.
    pub text: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {}", self.kind, self.text)
    }
}

#[derive(Default)]
pub(super) struct Violations(pub(super) Vec<Violation>);

impl Violations {
    pub(super) fn push(&mut self, kind: Kind, text: impl Into<String>) {
        let text = text.into();
        self.0.push(Violation { kind, text });
    }
}
