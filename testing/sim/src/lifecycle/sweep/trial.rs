//! Starts the servers of a case one after the other, and checks what the cluster serves.

use std::fmt;

use quorate_log::HardState;

use super::damage::Damage;
use super::history::{AcknowledgedWrite, BEHIND, DAMAGED, INTACT, SavedState, Writes};
use super::inspection::{Excuse, SilentLoss, Start, check_vote};
use super::script;
use crate::lifecycle::host::{Fate, NEVER, Response};
use crate::lifecycle::promise::Promise;
use crate::lifecycle::site::Site;
use crate::member::SimMember;
use crate::trace::Trace;

/// How a case has ended.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum SweepOutcome {
    /// The member has started, and has served all writes.
    Intact,
    /// It has refused to start. Other members have served all writes.
    Refused,
    /// The same in a cluster, because its only checkpoint is damaged (SWEEP-5).
    RefusedWithoutCheckpoint,
    /// It has started in quarantine, and has received another member's state.
    Quarantined,
    /// Some values were unreadable. In a cluster, they were repaired.
    FailedRead,
    /// Writes were lost without an error, or the cluster has refused the member for that loss.
    Excused(Excuse),
}

/// How long one of three servers runs alone, in milliseconds.
const ALONE_MS: u64 = 300;
/// How long two servers may try to accept a write before the third starts, in milliseconds.
const ELECTION_MS: u64 = 6_000;
/// Time limit for healing, in milliseconds.
const HEALING_MS: u64 = 40_000;

/// The hosts in the order in which they start. The others keep running.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order(&'static [usize]);

impl Order {
    pub(super) fn all(size: usize) -> &'static [Self] {
        if size == 1 {
            return &[Self(&[DAMAGED])];
        }
        &[
            Self(&[DAMAGED, BEHIND, INTACT]),
            Self(&[DAMAGED, INTACT, BEHIND]),
            Self(&[BEHIND, DAMAGED, INTACT]),
            Self(&[BEHIND, INTACT, DAMAGED]),
            Self(&[INTACT, DAMAGED, BEHIND]),
            Self(&[INTACT, BEHIND, DAMAGED]),
            // A leader that stays remembers what the damaged member has acknowledged.
            Self(&[BEHIND, DAMAGED]),
        ]
    }
}

impl fmt::Display for Order {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hosts {:?} start", self.0)
    }
}

pub(super) struct Trial {
    site: Site,
    order: Order,
    start: Start,
    writes: Writes,
    /// The last durable term and vote of each host.
    votes: Vec<HardState>,
}

impl Trial {
    pub(super) fn new(
        state: &SavedState,
        damage: &Damage,
        order: Order,
        start: Start,
        trace: Trace,
    ) -> Self {
        let is_running = order.0.len() < state.size();
        let mut site =
            if is_running { script::replay(state) } else { script::new_site(state.size()) };
        site.trace = trace;
        site.now_ms = state.now_ms;
        for &index in order.0 {
            site.kill(index, NEVER);
            site.hosts[index].node.disk =
                if index == DAMAGED { damage.apply(state) } else { state.images[index].to_disk() };
        }
        site.hosts[DAMAGED].node.is_corrupt = true;
        // `check_member` decides who may stop.
        site.hosts.iter_mut().for_each(|host| host.fate = Fate::MayStop);
        site.promise.insert(Promise::default()).may_fork = matches!(start, Start::Shortened(_));
        let mut votes: Vec<_> = state.log_ends.iter().map(|end| end.hard).collect();
        if matches!(start, Start::Shortened(SilentLoss { excuse: Excuse::EarlierState, .. })) {
            votes[DAMAGED] = HardState::default();
        }
        Self { site, order, start, writes: state.writes.clone(), votes }
    }

    /// # Panics
    /// If a promise is broken.
    pub(super) fn run(mut self) -> SweepOutcome {
        self.start_in_order();
        let mut is_complete = self.heal();
        if self.site.hosts[DAMAGED].process.is_some() {
            self.run_until(HEALING_MS, |site| site.hosts[DAMAGED].member().is_quiet());
            self.site.kill(DAMAGED, NEVER);
            script::start(&mut self.site, DAMAGED);
            is_complete &= self.heal();
        }
        match self.start {
            Start::Shortened(loss) if !is_complete => SweepOutcome::Excused(loss.excuse),
            Start::Shortened(_) | Start::Complete => SweepOutcome::Intact,
            Start::BadValues => SweepOutcome::FailedRead,
            Start::Quarantined => SweepOutcome::Quarantined,
            Start::Refused => SweepOutcome::Refused,
        }
    }

    fn start_in_order(&mut self) {
        for &index in self.order.0 {
            match self.site.hosts.iter().filter(|host| host.is_up()).count() {
                0 => {}
                1 => _ = self.run_until(ALONE_MS, |_| false),
                _ => _ = self.write(ELECTION_MS),
            }
            script::start(&mut self.site, index);
        }
    }

    /// Waits until the members agree. Returns whether all that have started serve all writes.
    fn heal(&mut self) -> bool {
        let has_members = self.site.hosts.iter().any(|host| host.process.is_some());
        let is_stable =
            !has_members || self.write(HEALING_MS) && self.run_until(HEALING_MS, agrees);
        let is_excused = matches!(self.start, Start::Shortened(_));
        assert!(is_stable || is_excused, "SWEEP-5: it does not heal\n{}", self.site.describe());
        let mut is_complete = is_stable;
        for index in 0..self.site.size {
            is_complete &= self.check_member(index);
        }
        is_complete
    }

    /// Returns false if a member has stopped or lacks a write, and that is excused.
    fn check_member(&self, index: usize) -> bool {
        let host = &self.site.hosts[index];
        if index == DAMAGED && matches!(self.start, Start::Refused) {
            assert!(host.process.is_none(), "SWEEP-4: the server runs the member");
            return true;
        }
        let loss = match self.start {
            Start::Shortened(loss) => Some(loss),
            Start::Complete | Start::BadValues | Start::Quarantined | Start::Refused => None,
        };
        if !host.is_ready() || host.member().is_quarantined() {
            assert!(loss.is_some(), "SWEEP-5: host {index} has stopped\n{}", self.site.describe());
            return false;
        }
        let mut is_complete = true;
        for (key, write) in &self.writes {
            if !self.serves(host.member(), key, write) {
                let is_excused = loss.is_some_and(|loss| write.moment >= loss.moment);
                assert!(is_excused, "SWEEP-1: host {index} has lost the write of {key}");
                is_complete = false;
            }
        }
        is_complete
    }

    /// Whether a read returns the value of this write, or the error that the inspection has found.
    fn serves(&self, member: &SimMember, key: &str, write: &AcknowledgedWrite) -> bool {
        let Some(version) = member.state_machine.store().live_version(key.as_bytes()) else {
            return false;
        };
        match version.read(key.as_bytes(), &member.values) {
            Ok(value) => *value == *write.value,
            Err(_) => self.site.size == 1 && matches!(self.start, Start::BadValues),
        }
    }

    /// Tries for this long to write a new key. Returns whether that was acknowledged.
    fn write(&mut self, limit_ms: u64) -> bool {
        let deadline_ms = self.site.now_ms + limit_ms;
        while self.run_until(deadline_ms.saturating_sub(self.site.now_ms), has_leader) {
            let leader = self.site.leader(0).expect("waited for");
            let key = format!("later{}", self.site.now_ms);
            let (operation, value) = script::put(&mut self.site, &key, 100);
            let ticket = self.site.submit(leader, operation);
            self.run_until(deadline_ms.saturating_sub(self.site.now_ms), |site| {
                site.responses.contains_key(&ticket) || site.hosts[leader].process.is_none()
            });
            if let Some(Response::Applied(outcome)) = self.site.responses.remove(&ticket) {
                assert!(outcome.result.is_ok(), "a put is refused: {outcome:?}");
                self.writes.insert(key, AcknowledgedWrite { value, moment: usize::MAX });
                return true;
            }
            if self.site.now_ms >= deadline_ms {
                break;
            }
        }
        false
    }

    /// Returns whether the goal was reached in time.
    fn run_until(&mut self, limit_ms: u64, is_reached: impl Fn(&Site) -> bool) -> bool {
        let deadline_ms = self.site.now_ms + limit_ms;
        while !is_reached(&self.site) {
            if self.site.now_ms >= deadline_ms {
                return false;
            }
            self.site.step();
            self.check_votes();
            if matches!(self.start, Start::BadValues) && self.site.size > 1 {
                self.repair_value();
            }
        }
        true
    }

    fn check_votes(&mut self) {
        for (index, vote) in self.votes.iter_mut().enumerate() {
            let Some(member) = &self.site.hosts[index].node.member else { continue };
            let hard = member.consensus().hard();
            check_vote(index, *vote, hard);
            if member.log_is_idle() {
                *vote = hard;
            }
        }
    }

    /// Fetches an unreadable value from a peer, as `node::repair` does when a client reads it.
    fn repair_value(&mut self) {
        let Some(member) = &self.site.hosts[DAMAGED].node.member else { return };
        let Some(value) = member.corrupt_values().pop() else { return };
        let mut peers = self.site.hosts[INTACT..].iter().flat_map(|host| &host.node.member);
        if let Some(data) = peers.find_map(|peer| peer.value(&value)) {
            self.site.hosts[DAMAGED].member_mut().repair(value, data);
        }
    }
}

fn has_leader(site: &Site) -> bool {
    site.leader(0).is_some()
}

/// Whether all running members serve clients, and have applied the same entries.
fn agrees(site: &Site) -> bool {
    let Some(leader) = site.leader(0) else {
        return false;
    };
    let applied = site.hosts[leader].member().state_machine.applied();
    let mut running = site.hosts.iter().filter(|host| host.process.is_some());
    let is_current = running.clone().all(|host| {
        let member = host.member();
        host.is_ready() && !member.is_quarantined() && member.state_machine.applied() == applied
    });
    // A single member cannot repair values.
    is_current && (site.size == 1 || running.all(|host| host.member().corrupt_values().is_empty()))
}
