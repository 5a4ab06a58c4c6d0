//! What the consensus layer does at each tick.

use super::{Consensus, Effect};
use crate::Halt;
use crate::clocks::Now;

impl Consensus {
    pub(super) fn tick(&mut self, now: Now, out: &mut Vec<Effect>) -> Result<(), Halt> {
        let slept = now.monotonic.0.saturating_sub(self.last_tick);
        self.last_tick = now.monotonic.0;
        // After a suspension another member may lead: confirm leadership before this member expires
        // leases and TTLs.
        if slept > self.max_silence_ms() && self.raft.is_leader() && !self.raft.is_lone_voter() {
            self.leadership.unconfirmed = Some(self.reads.last + 1);
        }
        // Missed ticks count as one: a suspended process must not start an election when it
        // resumes.
        if now.monotonic.0 >= self.next_tick {
            // Not a whole tick from now: the owner's next tick is often a little too early.
            self.next_tick =
                (self.next_tick + self.tick_ms).max(now.monotonic.0 + self.tick_ms / 2);
            self.raft.tick()?;
            self.check_lag(now);
            self.check_disk_stall(now, out);
            self.tick_checks(now, out);
            self.advance_hand_over(now);
            self.follow_priorities(now, out);
        }
        self.repeat_read_request(out);
        self.compare(now, out);
        self.request_state(now, out);
        self.advance_stop(now, out);
        self.leadership.watch_members(now, &self.members, slept > self.election_ms);
        self.leadership.expire_probe();
        // The rest acts on the clock or the state, which only an established leader may do.
        if !self.leads() {
            return Ok(());
        }
        // Without a majority, nobody can renew a lease. A revocation would wait in the log, and
        // take effect if this member is elected again.
        if self.leads_at(now) {
            self.leader_seen = self.time(now);
            self.expire_leases_and_keys(now);
        }
        self.promote(now);
        self.shrink(now);
        self.remove_gone_replica(now);
        // A learner under a steady load never has the newest commit. It must reach the previous
        // tick's.
        self.leadership.committed_before = self.raft.committed();
        Ok(())
    }
}
