//! Members tell each other how much memory they have.
//!
//! A member that is down cannot ask for a compaction, but must later apply the log, or receive the
//! state with its history. So the history must fit into the smallest voter at all times. The
//! leader also limits the entries that are in flight to a small member.
//!
//! The sizes are not replicated: a member that restarts knows only those of the running members.

use std::collections::{BTreeMap, BTreeSet};

use super::{Consensus, Effect};
use crate::frame::Frame;
use crate::logged::MESSAGE_BYTES;
use crate::raw_raft::MAX_IN_FLIGHT;

/// The messages in flight to a member may take this fraction of the memory for its state.
const IN_FLIGHT_DIVISOR: u64 = 5;
/// Fewer messages in flight would slow down a stream of small writes.
const MIN_IN_FLIGHT: u64 = 8;

#[derive(Debug, Default)]
pub(super) struct PeerMemory {
    /// The memory of each peer for its state, in bytes.
    pub(super) state_bytes: BTreeMap<u64, u64>,
    /// The peers that have received this member's size on their current link.
    pub(super) informed_peers: BTreeSet<u64>,
}

impl Consensus {
    /// The smallest memory for the state among the peers that vote (MAINTENANCE-3), in bytes.
    pub(crate) fn min_peer_state_bytes(&self) -> Option<u64> {
        let sizes = self.voters().filter_map(|id| self.memory.state_bytes.get(&id));
        sizes.copied().min()
    }

    /// Called once per tick.
    pub(super) fn exchange_memory(&mut self, state_bytes: u64, out: &mut Vec<Effect>) {
        // These are the connected peers. A new member does not know the members yet.
        for &peer in self.formats.peers.keys() {
            if self.memory.informed_peers.insert(peer) {
                out.push(Frame::Memory(state_bytes).send_to(peer));
            }
        }
        let is_member = |id: u64| self.members.iter().any(|member| member.id == id);
        let is_known = |peer: &u64| is_member(*peer) || self.formats.peers.contains_key(peer);
        self.memory.state_bytes.retain(|peer, _| is_known(peer));
        for (&peer, bytes) in &self.memory.state_bytes {
            let messages = bytes / IN_FLIGHT_DIVISOR / MESSAGE_BYTES;
            let messages = messages.clamp(MIN_IN_FLIGHT, MAX_IN_FLIGHT as u64);
            self.raft.limit_in_flight(peer, messages as usize);
        }
    }
}
