//! Manual control of a world, for tests of specific cases.

use quorate_member::{Renewal, StateMachine};
use quorate_store::Operation;

use super::World;

impl World {
    /// Sends a client's request. [`World::settle`] or [`World::pass`] run until it is answered.
    pub fn request(&mut self, operation: &Operation) {
        self.propose(operation);
    }

    /// Runs the member for `ms` milliseconds.
    ///
    /// # Panics
    /// If the member goes down.
    pub fn pass(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.now_ms += 10.min(until - self.now_ms);
            let run = self.run_threads();
            assert!(self.survived(run), "the member halted");
        }
    }

    /// Sets the wall clock `ms` milliseconds ahead.
    pub fn jump_wall(&mut self, ms: u64) {
        self.node.jump_wall(ms);
    }

    /// Advances time by `ms` milliseconds while the member's process is paused.
    pub fn pause(&mut self, ms: u64) {
        self.now_ms += ms;
        self.awake_since_ms = self.now_ms;
    }

    /// Runs one iteration of the member's event loop, and no other thread.
    ///
    /// # Panics
    /// If the member goes down.
    pub fn turn_only(&mut self) {
        let mut happened = Vec::new();
        let turned = self.node.turn(self.now_ms, &mut happened);
        self.see_all(happened);
        assert!(self.survived(turned), "the member halted");
    }

    /// Runs one iteration of the disk thread. The event loop does not learn yet what became
    /// durable.
    ///
    /// # Panics
    /// If the member goes down.
    pub fn disk_only(&mut self) {
        let run = self.node.run_disk(self.now_ms);
        assert!(self.survived(run), "the member halted");
    }

    /// The member's state machine.
    ///
    /// # Panics
    /// If the member is down.
    pub fn state_machine(&self) -> &StateMachine {
        &self.node.running().state_machine
    }

    /// Renews a lease, through the log if necessary. Returns false if the lease does not exist.
    ///
    /// # Panics
    /// If the member is down.
    pub fn keep_alive(&mut self, lease: i64) -> bool {
        let now = self.node.now(self.now_ms);
        let renewal = self.node.running_mut().renew(now, lease);
        self.trace.note(format_args!("{}: renewed {lease}: {renewal:?}", self.now_ms));
        match renewal {
            Renewal::Done { .. } => self.oracle.renewed(lease, self.now_ms),
            Renewal::ByLog => self.propose(&Operation::LeaseRenew { id: lease }),
            Renewal::Unknown => return false,
        }
        true
    }
}
