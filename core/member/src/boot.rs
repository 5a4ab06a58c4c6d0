//! The settings and the recovered state that a member starts with.

use quorate_store::{ClusterTime, MemberInfo};

use crate::clocks::Now;
use crate::leases::LeaseClocks;
use crate::quarantine::Quarantine;
use crate::storage::RaftStorage;

/// Settings with which a member is started.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// Its id.
    pub member: u64,
    /// Number of its starts so far.
    pub incarnation: u64,
    /// The newest data format that its build reads.
    pub max_format: u8,
    /// Whether changes that could cost the quorum are refused.
    pub strict_reconfig: bool,
    /// `--leader-priority`: members with a higher one are preferred as the leader.
    pub priority: u32,
    /// Election timeout, in ticks.
    pub election_ticks: usize,
    /// Milliseconds between ticks.
    pub tick_ms: u64,
    /// Entries that may wait for this member's disk, in bytes. One more batch may exceed it.
    pub max_unsynced_bytes: usize,
    /// Applied entries to keep in memory if there are other members, in bytes.
    pub recent_bytes: usize,
    /// Log before its checkpoint that a starting member reads again, to send it to other members,
    /// in bytes.
    pub replay_bytes: u64,
    /// Seed for random election timeouts.
    pub seed: u64,
    /// The clocks at start.
    pub now: Now,
    /// Whether the first election may start up to one election timeout early, because there is no
    /// known leader to disturb.
    pub early_election: bool,
}

/// The state that the consensus layer starts with.
#[derive(Debug)]
pub struct Boot {
    /// The member's settings.
    pub settings: Settings,
    /// The members that vote.
    pub voters: Vec<u64>,
    /// The members that do not vote.
    pub learners: Vec<u64>,
    /// All members.
    pub members: Vec<MemberInfo>,
    /// The number of voters that the cluster keeps by itself, if any.
    pub size: Option<u32>,
    /// Raft's hard state from the log.
    pub hard: quorate_log::HardState,
    /// The part of the log that is available.
    pub(crate) storage: RaftStorage,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Digest of the state at that index.
    pub digest: u64,
    /// The highest cluster time in an applied entry.
    pub time: ClusterTime,
    /// Newest command format applied.
    pub format: u8,
    /// See [`crate::StateMachine::is_new`].
    pub is_new: bool,
    /// The leases that exist.
    pub(crate) leases: LeaseClocks,
    /// When the next v2 TTL expires.
    pub(crate) next_deadline: Option<ClusterTime>,
    /// Why another member's state must replace this one, if so.
    pub quarantine: Option<Quarantine>,
    /// How far defragmentation had come.
    pub(crate) defrag: quorate_log::DefragRecord,
}
