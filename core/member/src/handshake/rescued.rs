//! Stops a member that returns after a rescue has replaced its cluster.
//!
//! The member dials its former peers as always. One that has been rescued refuses it, and adds the
//! handshake's proof for the directory that it had then. Only a member of the old cluster knows
//! that secret, and a restore does not keep it. Nobody calls the old members to tell them.
//!
//! HANDSHAKE-5: a member stops for a rescue only if it has no leader, has dialled a peer at its
//!     recorded address, and that peer has proved that its own directory was rescued.
//! HANDSHAKE-6: a member that starts takes part in no election until it has tried to reach each
//!     peer, or an election timeout has passed.

use quorate_planted::planted;
use quorate_store::StorageId;

use super::hello::{Hello, PeerRefusal, RescueProof, proof};
use super::{Dial, Handshake, MemberView};
use crate::Fence;

impl Handshake {
    /// The refusal for a caller whose cluster this member's has replaced.
    pub(super) fn prove_rescue(&self, view: MemberView<'_>, theirs: &Hello) -> Option<PeerRefusal> {
        let storage = |directory| StorageId { directory, incarnation: 0 };
        let mut rescued = self.rescued.iter();
        let mut known = rescued.find(|old| theirs.proof == proof(theirs.storage, storage(old.id)));
        if planted!(StopsForAnyRescue) {
            known = self.rescued.first();
        }
        let old = known?;
        Some(PeerRefusal::Rescued(RescueProof {
            cluster: self.cluster,
            revision: view.state_machine.store().revision().get(),
            last_entry: old.last_entry,
            proof: proof(storage(old.id), theirs.storage),
        }))
    }

    /// Takes a refusal with a proof, and returns the fence behind which this member must stop
    /// (HANDSHAKE-5).
    pub fn check_rescue(
        &self,
        view: MemberView<'_>,
        dial: &Dial,
        theirs: &RescueProof,
    ) -> Option<Fence> {
        if planted!(IgnoresProofOfRescue) {
            return None;
        }
        let mut has_leader = view.active_leader(self.member).is_some();
        if planted!(StopsDespiteLeader) {
            has_leader = false;
        }
        let peer = view.membership().members().get(&dial.hello.recipient)?;
        let mut is_proven =
            peer.storage.directory != 0 && theirs.proof == proof(peer.storage, self.storage);
        if planted!(StopsForAnyRescue) {
            is_proven = true;
        }
        // A copy of the peer's directory may have been rescued elsewhere, for a test.
        let is_recorded = peer.peer_urls.contains(&dial.url);
        if has_leader || !is_proven || !is_recorded {
            return None;
        }
        // Nobody knows how far a damaged log had reached.
        let mut has_later_entries = view.consensus.last_entry().exceeds(theirs.last_entry)
            || view.consensus.quarantine().is_some();
        if planted!(HidesLaterEntries) {
            has_later_entries = false;
        }
        Some(Fence {
            successor: theirs.cluster,
            server: peer.name.clone(),
            revision: theirs.revision,
            last_entry: Some(theirs.last_entry),
            report_url: has_later_entries.then(|| dial.url.clone()),
        })
    }
}
