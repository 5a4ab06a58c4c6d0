//! The inputs of the consensus layer.

use bytes::Bytes;
use quorate_store::command::Proposal;

use crate::effect::ReadId;
use crate::exceeded_limits::ExceededLimits;
use crate::log_writer::Persisted;
use crate::state_machine::Notice;

/// An input of the consensus layer.
#[derive(Debug)]
pub enum Input {
    /// Time has passed. Sent at least once per tick.
    Tick,
    /// Commands from this member's clients, to be proposed.
    Propose(Vec<Proposal>),
    /// A client waits for a linearizable read. Read ids must ascend.
    Read(ReadId),
    /// A [`crate::Persist`] has become durable. These arrive in the order of the effects.
    Persisted(Persisted),
    /// The state machine has applied entries.
    Applied(Notice),
    /// A frame from another member.
    Peer {
        /// The sender.
        from: u64,
        /// The encoded frame.
        frame: Bytes,
    },
    /// A member is unreachable. Frames that were sent to it may be lost.
    Unreachable {
        /// Its id.
        member: u64,
    },
    /// A member's process has probably died: all its frames were passed on, its connections are
    /// closed, and a new one has failed.
    Gone {
        /// Its id.
        member: u64,
    },
    /// A member is reachable again.
    Reachable {
        /// Its id.
        member: u64,
        /// The newest command format that it reads.
        format: u8,
    },
    /// The transfer of the state to a member has ended.
    StateSent {
        /// Its id.
        member: u64,
        /// Whether it has installed the state.
        ok: bool,
    },
    /// An [`crate::Effect::Probe`] has ended.
    Probed {
        /// The other member.
        member: u64,
        /// Whether the frame has returned in time.
        ok: bool,
    },
    /// An [`crate::Effect::ProbeDisk`] has ended.
    DiskProbed {
        /// Whether the disk has accepted the write.
        ok: bool,
    },
    /// An operator asks which voters work. The numbers ascend from 1. Then wait for
    /// [`crate::Consensus::poll_check`].
    Check(u64),
    /// Transfer leadership.
    Transfer {
        /// The member that should lead.
        member: u64,
    },
    /// The member is asked to stop: find out whether the quorum can do without it. Then wait for
    /// [`crate::Consensus::may_stop`].
    Stopping,
    /// The member will stop: if it leads, transfer leadership to any member that can take it.
    HandOver,
    /// Whether a received state is being installed. Until the consensus layer restarts from it, the
    /// log takes no entries and no election starts.
    Installing(bool),
    /// Whether the member has just started, and still waits for its first dial of some peer. It
    /// takes part in no election meanwhile (HANDSHAKE-6).
    AwaitsPeers(bool),
    /// This member's memory for its state, in bytes. Repeat it at each tick.
    Memory(u64),
    /// The limits that this member exceeds with its current state. Repeat it at each tick.
    ExceededLimits(ExceededLimits),
    /// Whether the log must take no new commands, because the state would outgrow the memory.
    Throttle(bool),
    /// The result of a [`crate::Effect::Fetch`].
    Fetched {
        /// Index of the first entry.
        first: u64,
        /// The entries' data; `None` if it cannot be read.
        entries: Option<Vec<Bytes>>,
    },
    /// An entry could not be applied, because a value that it needs cannot be read. Nothing more is
    /// applied until another state is installed.
    Stuck,
    /// The counters of an [`crate::Effect::Lost`] whose clients still wait, in the same order.
    Retry(Vec<u64>),
    /// No client waits for this member's requests up to this counter any more: drop those that are
    /// still queued.
    Forget {
        /// The highest such counter.
        counter: u64,
    },
}
