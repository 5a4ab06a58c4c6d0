//! The steps of scripts and schedules.

use std::fmt;

/// A member's id.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) struct Id(pub(super) u8);

impl Id {
    pub(super) fn new(id: u64) -> Self {
        Self(id.try_into().expect("a scenario has few members"))
    }

    pub(super) fn get(self) -> u64 {
        self.0.into()
    }

    /// Its position among the members of a scenario, whose ids count from 1.
    pub(super) fn position(self) -> usize {
        usize::from(self.0) - 1
    }
}

/// A queue that keeps its order. The fair schedule serves the first channel that is not empty, so
/// the network is faster than the disks.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(super) enum Channel {
    /// The frames from the first member to the second.
    Link(Id, Id),
    /// The same for state transfers, which have connections of their own.
    Transfer(Id, Id),
    /// The requests to a member's log.
    Disk(Id),
}

impl Channel {
    /// The member that gets an input from this channel.
    pub(super) fn receiver(self) -> Id {
        match self {
            Self::Link(_, id) | Self::Transfer(_, id) | Self::Disk(id) => id,
        }
    }

    /// Whether it is a connection between `member` and another one.
    pub(super) fn connects(self, member: Id) -> bool {
        match self {
            Self::Link(from, to) | Self::Transfer(from, to) => from == member || to == member,
            Self::Disk(_) => false,
        }
    }
}

/// What a client asks a member to do.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Request {
    Write,
    /// A linearizable read.
    Read,
    /// Add a joining member.
    Add(Id),
    /// Record that this member has started.
    Publish,
    Promote(Id),
    Remove(Id),
    MoveLeader(Id),
}

/// How a process ends. The next one starts at once.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) enum Restart {
    /// The power fails, and the writes in flight are lost.
    BeforeSync,
    /// The writes in flight become durable, but the member does not learn of that.
    AfterSync,
    /// The log loses its last applied entry and everything after it.
    Damaged,
}

/// One step.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Action {
    /// Delivers the first message of a channel, or finishes the first request to a log.
    Deliver(Channel),
    /// Drops the first message of a channel.
    Lose(Channel),
    /// Skips a channel until all others are empty.
    Delay(Channel),
    /// Ends all delays.
    EndDelays,
    /// Skips a channel until [`Self::Resume`].
    Stall(Channel),
    /// Stalls all connections of a member.
    Isolate(Id),
    /// Makes a member queue committed entries until [`Self::Resume`], as if it waited for values.
    PauseApply(Id),
    /// Ends all stalls and pauses.
    Resume,
    /// Breaks a member's connections, which loses their frames. Its peers take it for dead.
    Disconnect(Id),
    Tick(Id),
    /// Runs a member's clock until it campaigns or steps down. Only its last tick sends frames.
    Timeout(Id),
    Restart(Id, Restart),
    Request(Id, Request),
    /// Gives all members this many ticks, and delivers everything after each.
    Wait(u8),
    /// Takes the next step of the script.
    Continue,
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "m{}", self.0)
    }
}

impl fmt::Display for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Link(from, to) => write!(f, "{from}->{to}"),
            Self::Transfer(from, to) => write!(f, "transfer {from}->{to}"),
            Self::Disk(id) => write!(f, "disk of {id}"),
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write => write!(f, "write"),
            Self::Read => write!(f, "read"),
            Self::Add(id) => write!(f, "add {id}"),
            Self::Publish => write!(f, "publish"),
            Self::Promote(id) => write!(f, "promote {id}"),
            Self::Remove(id) => write!(f, "remove {id}"),
            Self::MoveLeader(id) => write!(f, "move the leader to {id}"),
        }
    }
}

/// Recorded schedules refer to their deviations by these texts.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deliver(Channel::Disk(id)) => write!(f, "sync {id}"),
            Self::Deliver(channel) => write!(f, "deliver {channel}"),
            Self::Lose(channel) => write!(f, "lose {channel}"),
            Self::Delay(channel) => write!(f, "delay {channel}"),
            Self::EndDelays => write!(f, "end delays"),
            Self::Stall(channel) => write!(f, "stall {channel}"),
            Self::Isolate(id) => write!(f, "isolate {id}"),
            Self::PauseApply(id) => write!(f, "pause apply at {id}"),
            Self::Resume => write!(f, "resume"),
            Self::Disconnect(id) => write!(f, "disconnect {id}"),
            Self::Tick(id) => write!(f, "tick {id}"),
            Self::Timeout(id) => write!(f, "timeout {id}"),
            Self::Restart(id, Restart::BeforeSync) => write!(f, "crash {id}"),
            Self::Restart(id, Restart::AfterSync) => write!(f, "sync and crash {id}"),
            Self::Restart(id, Restart::Damaged) => write!(f, "damage the log of {id}"),
            Self::Request(id, request) => write!(f, "{request} at {id}"),
            Self::Wait(ticks) => write!(f, "wait {ticks} ticks"),
            Self::Continue => write!(f, "continue"),
        }
    }
}
