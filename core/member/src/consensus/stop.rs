//! A member that is asked to stop waits while the quorum needs it.
//!
//! It asks the other voters at each tick whether they stay. The question also tells them that it is
//! stopping. So of two members that stop at the same time, at least one knows of the other, and
//! the one with the lower id may go first. A voter whose disk hangs still responds, so it counts
//! only once it has synced an entry that was not committed when the stop began.
//!
//! JOIN-5: a member does not stop if that costs the quorum, unless a majority is stopping.

use std::collections::BTreeMap;

use quorate_planted::planted;
use quorate_store::command::Operation;

use super::{Consensus, Effect};
use crate::clocks::{Monotonic, Now};
use crate::frame::{Frame, Presence};
use crate::progress::quorum;
use crate::quarantine::Quarantine;

/// A smaller cluster tolerates no failure, so none of its members could ever stop.
const MIN_MEMBERS: usize = 3;
/// Election timeouts after which a member that has not responded counts as absent. One that has
/// just restarted is ready once it reaches the leader, and may connect to the others later.
const RESPONSE_TIMEOUTS: u64 = 3;

/// The state of a member that is asked to stop.
#[derive(Debug)]
pub(super) struct Stop {
    began: Monotonic,
    /// The first entry that was not committed then.
    index: u64,
    /// The last response of each member that has responded, and when it arrived.
    peers: BTreeMap<u64, (Presence, Monotonic)>,
    is_decided: bool,
}

impl Consensus {
    /// Whether this member may stop, after [`crate::Input::Stopping`]. Once true, it stays true.
    /// The owner limits the wait.
    pub fn may_stop(&self) -> bool {
        self.stop.as_ref().is_some_and(|stop| stop.is_decided)
    }

    pub(super) fn begin_stop(&mut self, now: Now, out: &mut Vec<Effect>) {
        let voting = self.members.iter().filter(|member| member.role.is_voting());
        let votes = self.voters().any(|id| id == self.member)
            && !matches!(self.repair.quarantine, Some(Quarantine::Lost { .. }));
        self.stop = Some(Stop {
            began: now.monotonic,
            index: self.raft.committed() + 1,
            peers: BTreeMap::new(),
            is_decided: !votes || voting.count() < MIN_MEMBERS,
        });
        self.advance_stop(now, out);
    }

    /// Asks the other voters again.
    pub(super) fn advance_stop(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.decide_stop(now);
        if let Some(stop) = self.stop.as_ref().filter(|stop| !stop.is_decided) {
            for member in self.voters().filter(|id| *id != self.member) {
                out.push(Frame::StopRequest(stop.index).send_to(member));
            }
            self.log_up_to(now, stop.index);
        }
    }

    /// Makes an idle leader append an entry, if its log ends before `index`.
    fn log_up_to(&mut self, now: Now, index: u64) {
        if self.raft.is_leader()
            && self.raft.last_index() < index
            && self.leadership.pending.is_empty()
        {
            self.leadership.propose_internal(now, &Operation::Tick);
        }
    }

    pub(super) fn handle_stop_request(
        &mut self,
        now: Now,
        member: u64,
        index: u64,
        out: &mut Vec<Effect>,
    ) {
        self.log_up_to(now, index);
        let mut has_synced = self.raft.last_synced() >= index;
        if planted!(StopsBesideHungDisk) {
            has_synced = true;
        }
        let is_ready = self.raft.leader().is_some()
            && self.repair.quarantine.is_none()
            && has_synced
            && self.applied >= index;
        let presence = match &mut self.stop {
            None if is_ready => Presence::Staying,
            None => Presence::Behind,
            Some(stop) if stop.is_decided => Presence::Leaving,
            Some(stop) => {
                // Only an entry of a member that has responded: it knows that this one is stopping.
                if let Some((presence, _)) = stop.peers.get_mut(&member) {
                    *presence = match *presence {
                        Presence::Staying | Presence::Waiting => Presence::Waiting,
                        Presence::Behind | Presence::Leaving => Presence::Leaving,
                    };
                }
                // The other one must not count on it.
                if is_ready { Presence::Waiting } else { Presence::Leaving }
            }
        };
        out.push(Frame::StopResponse(presence).send_to(member));
    }

    pub(super) fn handle_stop_response(&mut self, now: Now, member: u64, presence: Presence) {
        if let Some(stop) = &mut self.stop {
            stop.peers.insert(member, (presence, now.monotonic));
            self.decide_stop(now);
        }
    }

    fn decide_stop(&mut self, now: Now) {
        let Some(stop) = &self.stop else {
            return;
        };
        let is_recent = |at: Monotonic| now.monotonic.0 < at.0 + self.election_ms;
        // This member is stopping, and is alive.
        let mut staying = 0;
        let mut stopping = 1;
        let mut alive = 1;
        for id in self.voters().filter(|id| *id != self.member && !self.down.contains(id)) {
            let presence = stop.peers.get(&id).filter(|(_, at)| is_recent(*at));
            match presence.map(|(presence, _)| *presence) {
                Some(Presence::Staying) => staying += 1,
                Some(Presence::Waiting) => {
                    // Of two members that are stopping, the one with the lower id goes first.
                    let mut stops_later = id > self.member;
                    if planted!(StopsWithAnother) {
                        stops_later = true;
                    }
                    if stops_later {
                        staying += 1;
                    }
                    stopping += 1;
                }
                Some(Presence::Leaving) => stopping += 1,
                Some(Presence::Behind) => {}
                None => continue,
            }
            alive += 1;
        }
        let quorum = quorum(self.voters().count());
        // Without a quorum even now, waiting would help no client.
        let deadline_ms = stop.began.0 + RESPONSE_TIMEOUTS * self.election_ms;
        let is_quorum_lost = alive < quorum && now.monotonic.0 >= deadline_ms;
        if staying >= quorum || stopping >= quorum || is_quorum_lost {
            self.stop.as_mut().expect("it is stopping").is_decided = true;
        }
    }
}
