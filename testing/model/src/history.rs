//! The history of a run: all requests and responses of the clients. It is the input of the checker.
//!
//! All times are from one monotonic clock, so "A returned before B was invoked" is exact. Contains
//! no rules about correctness.

use std::collections::HashSet;
use std::fmt;

use bytes::Bytes;
use quorate_store::command::{Operation, Range};
use quorate_store::{KeyValue, tree};

use crate::model::{File, Model, Name};

/// Nanoseconds since the start of the run.
pub type Nanos = u64;

/// A member's number, from 0.
pub type Member = usize;

/// A node as a response or an event shows it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ObservedNode {
    /// Its value; `None` for a directory.
    pub value: Option<Bytes>,
    /// The revision at which it was created.
    pub created: u64,
    /// The revision of its last change.
    pub modified: u64,
    /// Writes since its creation; `None` in v2, which does not show it.
    pub version: Option<u64>,
    /// Its lease, 0 for none; `None` in v2, which does not show it.
    pub lease: Option<i64>,
}

impl ObservedNode {
    /// Whether both can show the same node.
    pub fn matches(&self, other: &Self) -> bool {
        fn agree<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
            one.is_none() || other.is_none() || one == other
        }
        (&self.value, self.created, self.modified) == (&other.value, other.created, other.modified)
            && agree(self.version, other.version)
            && agree(self.lease, other.lease)
    }

    /// The key as the reference store has it; `None` for a directory.
    pub fn file(&self) -> Option<File> {
        Some(File {
            value: self.value.clone()?,
            value_from: self.modified,
            create: self.created,
            modified: self.modified,
            version: self.version.unwrap_or(1),
            lease: self.lease.unwrap_or(0),
            due: None,
        })
    }
}

impl From<&KeyValue> for ObservedNode {
    fn from(kv: &KeyValue) -> Self {
        Self {
            value: Some(kv.value.clone()),
            created: kv.create.get(),
            modified: kv.modified.get(),
            version: Some(kv.version),
            lease: Some(kv.lease),
        }
    }
}

impl From<&tree::EventNode> for ObservedNode {
    fn from(node: &tree::EventNode) -> Self {
        Self {
            value: node.value.clone(),
            created: node.created.get(),
            modified: node.modified.get(),
            version: None,
            lease: None,
        }
    }
}

/// Nodes, ordered by name.
pub type Nodes = Vec<(Name, ObservedNode)>;

/// A request to a member.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// A command.
    Command(Operation),
    /// A v3 read.
    Range {
        /// The requested range.
        range: Range,
        /// Whether it may return an older state of the member. Otherwise it is linearizable.
        is_local: bool,
    },
    /// A v2 read of a file, or of everything below a directory.
    List {
        /// The path.
        path: Name,
        /// As in [`Self::Range`].
        is_local: bool,
    },
    /// A lease renewal.
    KeepAlive {
        /// The lease's id.
        lease: i64,
        /// The lease's TTL, in seconds.
        ttl_s: i64,
    },
}

/// The response to a request that was executed.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Observation {
    /// The revision of a write, or the revision that a read returned.
    pub revision: u64,
    /// Whether a transaction took its first branch, or a v2 write succeeded.
    pub succeeded: bool,
    /// The nodes in each operation's response. For a write, the replaced ones.
    pub results: Vec<Nodes>,
}

/// How a call ended for the client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Outcome {
    /// The request was executed.
    Ok(Observation),
    /// It was not executed and never will be.
    NotDone(String),
    /// It may have been executed, or may be executed later.
    Unknown(String),
}

/// A call to a member.
#[derive(Clone, Debug)]
pub struct Call {
    /// The client's name.
    pub client: String,
    /// The called member.
    pub member: Member,
    /// Number of the member's process that responded; `None` if it was restarted meanwhile.
    pub run: Option<u32>,
    /// When the request was sent.
    pub invoked: Nanos,
    /// When the response was received.
    pub returned: Nanos,
    /// The request.
    pub request: Request,
    /// The result.
    pub outcome: Outcome,
}

impl Call {
    /// The response, if there was one.
    pub fn response(&self) -> Option<&Observation> {
        match &self.outcome {
            Outcome::Ok(response) => Some(response),
            Outcome::NotDone(_) | Outcome::Unknown(_) => None,
        }
    }

    /// Whether it is a read that may return an older state.
    pub fn is_local(&self) -> bool {
        matches!(
            self.request,
            Request::Range { is_local: true, .. } | Request::List { is_local: true, .. }
        )
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |at: Nanos| at as f64 / 1e6;
        let (from, to) = (ms(self.invoked), ms(self.returned));
        write!(f, "{} at member {}, {from:.3} to {to:.3} ms", self.client, self.member)?;
        write!(f, "\n        {:?}\n        {:?}", self.request, self.outcome)
    }
}

/// A change of a node.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Change {
    /// The node was written.
    Put(ObservedNode),
    /// The node was deleted or has expired.
    Delete,
}

impl Change {
    /// Whether both can show the same change.
    pub fn matches(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Put(one), Self::Put(other)) => one.matches(other),
            (Self::Delete, Self::Delete) => true,
            _ => false,
        }
    }
}

/// An event that a watcher received.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Event {
    /// When it was received.
    pub at: Nanos,
    /// Number of the message that contained it.
    pub message: u64,
    /// The revision of the change.
    pub revision: u64,
    /// The changed key or path.
    pub key: Name,
    /// The change.
    pub change: Change,
}

/// The API of a watcher, which determines its events.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Api {
    /// One event for each node that a client has named. Deleting a directory is one event.
    V2,
    /// One event for each key. All events of a revision arrive in one message.
    #[default]
    V3,
}

/// A watcher of all keys of the test, resumed after each interruption.
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// Name for error messages.
    pub name: String,
    /// Its API.
    pub api: Api,
    /// The first revision that it requested.
    pub from: u64,
    /// The received events.
    pub events: Vec<Event>,
}

/// The history of a run.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The state before the first call.
    pub base: Model,
    /// The revision of the last write, which all watchers should have reached.
    pub end_revision: u64,
    /// All calls, in any order.
    pub calls: Vec<Call>,
    /// Revisions that changed only keys outside the test.
    pub elsewhere: HashSet<u64>,
    /// Watchers that were active during the calls.
    pub watches: Vec<Watch>,
    /// All events since [`Self::base`], read from each member after the run.
    pub logs: Vec<Watch>,
}
