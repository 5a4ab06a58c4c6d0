//! Finds out which voters work, without changing any data.
//!
//! Each voter probes the others, and reports the results to the leader. The leader adds who answers
//! it and acknowledges its entries, and sends its verdict ([`Health`]) to all members. So they all
//! give the same answer. Reports and verdicts are sent when they change, and rarely otherwise.
//!
//! An idle cluster sends few probes, and only small ones. A *check* sends large ones, and also
//! probes the disks: a member requests it, the leader begins a round, and each voter reports after
//! its probes.
//!
//! HEALTH-1: if faults have lasted for 20 seconds, and a check then says that the cluster tolerates
//!     a failure, writes continue after any one member has stopped. This assumes that a path or a
//!     disk that passes its probe also passes larger writes.
//! HEALTH-2: without faults, a check says that the cluster tolerates the failure of any minority.
//! HEALTH-3: without faults and checks, a pair of voters is probed at most once in
//!     [`IDLE_PROBE_TICKS`] from each side, and nothing is logged.
//!
//! Source: docs/decisions/028-findings.md.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::Poll;

use quorate_planted::planted;

use super::{Consensus, Effect};
use crate::clocks::Now;
use crate::frame::{Frame, VoterReport};
use crate::health::{Health, ProbeSize, VoterFault};

/// A voter must acknowledge an entry within this time, in milliseconds.
const ACKNOWLEDGE_MS: u64 = 10_000;
/// How long a caller waits for a check, in milliseconds. Clients give each endpoint two seconds.
const CHECK_TIMEOUT_MS: u64 = 1_700;
/// Ticks between two probes of a peer, for each peer. Idle traffic grows with the rate of ticks.
const IDLE_PROBE_TICKS: u64 = 4_800;
/// Election timeouts after which a check repeats a probe, and after which a failed one is repeated.
const RECENT_ELECTIONS: u64 = 5;
const RETRY_ELECTIONS: u64 = 2;
/// The same for a large probe that has failed, outside a check. It must not fill a slow path.
const LARGE_RETRY_ELECTIONS: u64 = 10;
/// Election timeouts that a round waits for reports. A probe takes at most two.
const ROUND_ELECTIONS: u64 = 3;
/// Election timeouts after which a report or verdict is sent again, in case it was not accepted.
const REPEAT_ELECTIONS: u64 = 20;

/// How often a client must repeat its request for a check, so that it waits for a whole round.
pub fn check_retries(election_ms: u64) -> u64 {
    election_ms.saturating_mul(ROUND_ELECTIONS) / CHECK_TIMEOUT_MS
}

/// This member's part in the checks.
#[derive(Debug, Default)]
pub(super) struct Checks {
    /// Time in which the process was suspended does not count.
    ticks: u64,
    /// The last probe of each peer, on its current link.
    probes: BTreeMap<u64, Probe>,
    running_probes: BTreeMap<u64, ProbeSize>,
    /// The last probe of this member's disk, and the tick at which a running probe began.
    disk_probe: Option<Probe>,
    disk_probe_start_tick: Option<u64>,
    /// The term of the following fields, up to `verdict`.
    term: u64,
    /// The leader's last round, and the last one for which all probes have ended.
    round: u64,
    finished_round: u64,
    sent_report: Option<VoterReport>,
    tally: Tally,
    verdict: Option<Health>,
    /// The numbers of this member's last request for a check, and of the last one that has ended.
    request: u64,
    answered_request: u64,
}

#[derive(Clone, Copy, Debug)]
struct Probe {
    size: ProbeSize,
    has_succeeded: bool,
    ended_at_tick: u64,
}

/// What the leader has collected in its term.
#[derive(Debug, Default)]
struct Tally {
    /// Ticks since the term began.
    ticks: u64,
    /// The last index of the log at the ticks at which it has grown, the oldest first.
    log_ends: VecDeque<(u64, u64)>,
    reports: BTreeMap<u64, VoterReport>,
    /// When the running round ends at the latest.
    deadline_tick: Option<u64>,
    /// The requests of members, as member and number: those that wait for the round, and the last
    /// ones that have been answered.
    waiting: BTreeMap<u64, u64>,
    answered: BTreeMap<u64, u64>,
    /// The members that have been sent the current verdict.
    informed: BTreeSet<u64>,
}

impl Checks {
    /// Frames to the member may have been lost, and it may have restarted.
    pub(super) fn note_link_change(&mut self, member: u64) {
        self.probes.remove(&member);
        self.sent_report = None;
        self.tally.informed.remove(&member);
    }

    pub(super) fn note_probe(&mut self, member: u64, has_succeeded: bool) {
        let size = self.running_probes.remove(&member).unwrap_or(ProbeSize::Small);
        self.probes.insert(member, Probe { size, has_succeeded, ended_at_tick: self.ticks });
    }

    /// A busy member needs probes, too: writes of the log do not show that it can create files.
    pub(super) fn note_disk_probe(&mut self, has_succeeded: bool) {
        self.disk_probe_start_tick = None;
        let size = ProbeSize::Large;
        self.disk_probe = Some(Probe { size, has_succeeded, ended_at_tick: self.ticks });
    }

    fn is_checking(&self) -> bool {
        self.round > self.finished_round
    }

    fn has_failed(&self, member: u64) -> bool {
        self.probes.get(&member).is_some_and(|probe| !probe.has_succeeded)
    }
}

impl Tally {
    /// Notes the end of the log. Keeps only one record that is older than `max_age_ticks`.
    fn note_log_end(&mut self, index: u64, max_age_ticks: u64) {
        if self.log_ends.back().is_none_or(|(_, last)| *last < index) {
            self.log_ends.push_back((self.ticks, index));
        }
        while self.log_ends.get(1).is_some_and(|(tick, _)| tick + max_age_ticks <= self.ticks) {
            self.log_ends.pop_front();
        }
    }

    /// The entry that each voter must have: one from ten seconds ago, or the first of the term. The
    /// commit index would not do, because it stays where it is if a majority is stuck.
    fn required_index(&self) -> u64 {
        self.log_ends.front().map_or(0, |(_, index)| *index)
    }
}

impl Consensus {
    /// The verdict of the current leader; `None` if this member has none.
    pub fn health(&self) -> Option<&Health> {
        let is_current = self.raft.leader().is_some() && self.checks.term == self.raft.term();
        if is_current { self.checks.verdict.as_ref() } else { None }
    }

    /// The result of the [`crate::Input::Check`] with this number, for a caller that has waited
    /// `waited_ms`. It is `None` without a leader, or if the leader has not answered in time.
    pub fn poll_check(&self, number: u64, waited_ms: u64) -> Poll<Option<Health>> {
        if self.checks.answered_request >= self.request_number(number) {
            return Poll::Ready(self.health().cloned());
        }
        if self.raft.leader().is_none() || waited_ms >= CHECK_TIMEOUT_MS {
            return Poll::Ready(None);
        }
        Poll::Pending
    }

    /// The leader may still know the requests of an earlier run of this member.
    fn request_number(&self, number: u64) -> u64 {
        (self.incarnation << 40) + number
    }

    pub(super) fn request_check(&mut self, now: Now, number: u64, out: &mut Vec<Effect>) {
        self.checks.request = self.checks.request.max(self.request_number(number));
        self.advance_checks(now, out);
    }

    /// Called once per tick.
    pub(super) fn tick_checks(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.checks.ticks += 1;
        self.checks.tally.ticks += 1;
        if self.checks.ticks.is_multiple_of(self.ticks_of(REPEAT_ELECTIONS)) {
            self.checks.sent_report = None;
            self.checks.tally.informed.clear();
        }
        self.advance_checks(now, out);
    }

    fn ticks_of(&self, elections: u64) -> u64 {
        elections * self.election_ms / self.tick_ms
    }

    /// Forgets what belongs to an earlier leader.
    fn enter_term(&mut self) {
        let term = self.raft.term();
        let checks = &mut self.checks;
        if checks.term != term {
            checks.term = term;
            checks.round = 0;
            checks.finished_round = 0;
            checks.sent_report = None;
            checks.tally = Tally::default();
            checks.verdict = None;
        }
    }

    /// Handles a frame of the checks. Those of other terms are ignored.
    pub(super) fn receive_check(
        &mut self,
        now: Now,
        from: u64,
        frame: Frame,
        out: &mut Vec<Effect>,
    ) {
        self.enter_term();
        let leader = self.raft.leader();
        let is_leader = self.raft.is_leader();
        let checks = &mut self.checks;
        match frame {
            Frame::CheckRequest(number) if is_leader => self.note_request(from, number),
            Frame::Report(term, report) if is_leader && term == checks.term => {
                checks.tally.reports.insert(from, report);
            }
            Frame::CheckRound(term, round) if leader == Some(from) && term == checks.term => {
                checks.round = round;
            }
            Frame::Verdict(term, number, health) if leader == Some(from) && term == checks.term => {
                checks.verdict = Some(health);
                checks.answered_request = checks.answered_request.max(number.min(checks.request));
            }
            _ => return,
        }
        self.advance_checks(now, out);
    }

    fn note_request(&mut self, member: u64, number: u64) {
        let tally = &mut self.checks.tally;
        if tally.answered.get(&member) >= Some(&number) {
            // The verdict may have been lost.
            tally.informed.remove(&member);
        } else {
            tally.waiting.insert(member, number);
        }
    }

    /// Does everything that is due.
    pub(super) fn advance_checks(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.enter_term();
        let Some(leader) = self.raft.leader() else {
            return;
        };
        let is_leader = self.raft.is_leader();
        let Checks { request, answered_request, .. } = self.checks;
        if request > answered_request && is_leader {
            self.note_request(self.member, request);
        } else if request > answered_request {
            out.push(Frame::CheckRequest(request).send_to(leader));
        }
        if is_leader {
            self.begin_round(out);
        }
        if self.voters().any(|voter| voter == self.member) {
            self.start_probes(out);
            self.start_disk_probe(out);
            if !self.awaits_probes() {
                self.checks.finished_round = self.checks.round;
            }
            let report = self.report();
            if is_leader {
                self.checks.tally.reports.insert(self.member, report);
            } else if self.checks.sent_report.as_ref() != Some(&report) {
                out.push(Frame::Report(self.checks.term, report.clone()).send_to(leader));
                self.checks.sent_report = Some(report);
            }
        }
        if is_leader {
            self.judge(now, out);
        }
    }

    /// The other voters to which this member has a link.
    fn linked_voters(&self) -> Vec<u64> {
        self.voters().filter(|voter| self.is_reachable_peer(*voter)).collect()
    }

    fn start_probes(&mut self, out: &mut Vec<Effect>) {
        for member in self.linked_voters() {
            if self.checks.running_probes.contains_key(&member) {
                continue;
            }
            if let Some(size) = self.due_probe(self.checks.probes.get(&member)) {
                self.checks.running_probes.insert(member, size);
                out.push(Effect::Probe { member, size });
            }
        }
    }

    /// The probe of a peer that should follow `last` now, if any.
    fn due_probe(&self, last: Option<&Probe>) -> Option<ProbeSize> {
        if self.checks.is_checking() {
            return self.is_outdated(last).then_some(ProbeSize::Large);
        }
        let Some(last) = last else {
            return Some(ProbeSize::Small);
        };
        let age_ticks = self.checks.ticks - last.ended_at_tick;
        if last.has_succeeded {
            let peer_count = self.voters().count() as u64 - 1;
            return (age_ticks >= IDLE_PROBE_TICKS * peer_count).then_some(ProbeSize::Small);
        }
        // Only a probe of the same size shows that the fault has ended.
        let retry_elections = match last.size {
            ProbeSize::Small => RETRY_ELECTIONS,
            ProbeSize::Large => LARGE_RETRY_ELECTIONS,
        };
        (age_ticks >= self.ticks_of(retry_elections)).then_some(last.size)
    }

    /// Whether a check needs a newer probe than `last`.
    fn is_outdated(&self, last: Option<&Probe>) -> bool {
        let Some(last) = last else {
            return true;
        };
        let age_ticks = self.checks.ticks - last.ended_at_tick;
        if !last.has_succeeded {
            return age_ticks >= self.ticks_of(RETRY_ELECTIONS);
        }
        last.size == ProbeSize::Small || age_ticks >= self.ticks_of(RECENT_ELECTIONS)
    }

    fn start_disk_probe(&mut self, out: &mut Vec<Effect>) {
        if planted!(SkipsDiskProbe) {
            return;
        }
        let checks = &self.checks;
        let has_failed = checks.disk_probe.is_some_and(|probe| !probe.has_succeeded);
        let is_due =
            (checks.is_checking() || has_failed) && self.is_outdated(checks.disk_probe.as_ref());
        if is_due && checks.disk_probe_start_tick.is_none() {
            self.checks.disk_probe_start_tick = Some(self.checks.ticks);
            out.push(Effect::ProbeDisk);
        }
    }

    /// Whether the last probe of the disk has failed, or the running one has taken too long.
    fn has_failed_disk(&self) -> bool {
        let checks = &self.checks;
        let is_overdue = checks
            .disk_probe_start_tick
            .is_some_and(|start_tick| checks.ticks >= start_tick + self.ticks_of(1));
        is_overdue || checks.disk_probe.is_some_and(|probe| !probe.has_succeeded)
    }

    /// Whether the report for a round must wait. A probe that has failed before would probably only
    /// delay the answer.
    fn awaits_probes(&self) -> bool {
        let checks = &self.checks;
        if checks.disk_probe_start_tick.is_some() && !self.has_failed_disk() {
            return true;
        }
        let mut peers = self.linked_voters().into_iter();
        peers.any(|peer| checks.running_probes.contains_key(&peer) && !checks.has_failed(peer))
    }

    fn report(&self) -> VoterReport {
        let mut reached = self.linked_voters();
        let probes = &self.checks.probes;
        reached.retain(|member| probes.get(member).is_some_and(|probe| probe.has_succeeded));
        if planted!(SkipsProbes) {
            reached = self.linked_voters();
        }
        let mut is_stalled = self.is_stalled();
        if planted!(IgnoresLagOfVoters) {
            is_stalled = false;
        }
        let is_serving = self.repair.quarantine.is_none()
            && !is_stalled
            && self.stop.is_none()
            && !self.has_failed_disk();
        VoterReport { round: self.checks.finished_round, is_serving, reached }
    }
}

/// The leader's part.
impl Consensus {
    fn begin_round(&mut self, out: &mut Vec<Effect>) {
        let deadline_tick = self.checks.ticks + self.ticks_of(ROUND_ELECTIONS);
        let checks = &mut self.checks;
        if checks.tally.waiting.is_empty() || checks.tally.deadline_tick.is_some() {
            return;
        }
        checks.tally.deadline_tick = Some(deadline_tick);
        checks.round += 1;
        let frame = Frame::CheckRound(checks.term, checks.round);
        out.extend(self.linked_voters().into_iter().map(|voter| frame.send_to(voter)));
    }

    /// Updates the verdict, and sends it to the members that lack it.
    fn judge(&mut self, now: Now, out: &mut Vec<Effect>) {
        let max_age_ticks = ACKNOWLEDGE_MS / self.tick_ms;
        self.checks.tally.note_log_end(self.raft.last_index(), max_age_ticks);
        self.end_round(now);
        let voters = self.voters().collect();
        let health = Health::of(&voters, self.member, self.find_faults(now));
        let others: Vec<_> = self.others().collect();
        let checks = &mut self.checks;
        let tally = &mut checks.tally;
        tally.reports.retain(|member, _| voters.contains(member));
        tally.answered.retain(|member, _| *member == self.member || others.contains(member));
        if checks.verdict.as_ref() != Some(&health) {
            tally.informed.clear();
        }
        for member in others {
            if tally.informed.insert(member) {
                let number = tally.answered.get(&member).copied().unwrap_or(0);
                out.push(Frame::Verdict(checks.term, number, health.clone()).send_to(member));
            }
        }
        let local_request = tally.answered.get(&self.member).copied().unwrap_or(0);
        checks.answered_request = checks.answered_request.max(local_request);
        checks.verdict = Some(health);
    }

    /// Ends the round once no voter is awaited. One that has missed it no longer counts.
    fn end_round(&mut self, now: Now) {
        let Some(deadline_tick) = self.checks.tally.deadline_tick else {
            return;
        };
        if self.checks.ticks < deadline_tick && self.voters().any(|id| self.is_awaited(now, id)) {
            return;
        }
        let Checks { round, tally, .. } = &mut self.checks;
        tally.deadline_tick = None;
        tally.reports.retain(|_, report| report.round == *round);
        for (member, number) in std::mem::take(&mut tally.waiting) {
            tally.answered.insert(member, number);
            tally.informed.remove(&member);
        }
    }

    fn is_awaited(&self, now: Now, voter: u64) -> bool {
        let tally = &self.checks.tally;
        if !self.answers(now, voter) {
            return false;
        }
        // Just after an election, the first entry of the term is still on its way.
        if tally.ticks < self.ticks_of(1) && !self.has_required_entry(voter) {
            return true;
        }
        tally.reports.get(&voter).is_none_or(|report| report.round < self.checks.round)
    }

    /// A member that cannot apply its log sends frames, but answers no heartbeat.
    fn answers(&self, now: Now, voter: u64) -> bool {
        if voter == self.member {
            return true;
        }
        let is_term_new = self.checks.tally.ticks < self.ticks_of(1);
        let followed_at = self.raft.followed_at(voter);
        let is_following =
            followed_at.is_some_and(|sent_at| now.monotonic.0 < sent_at.0 + 2 * self.election_ms);
        !self.is_down(voter) && (is_term_new || is_following)
    }

    fn has_required_entry(&self, voter: u64) -> bool {
        if planted!(IgnoresLagOfVoters) {
            return true;
        }
        let required = self.checks.tally.required_index();
        if voter == self.member {
            return self.raft.last_synced() >= required;
        }
        self.raft.progress().iter().any(|peer| peer.member == voter && peer.matched >= required)
    }

    fn find_faults(&self, now: Now) -> Vec<VoterFault> {
        let mut faults = Vec::new();
        let mut working: Vec<(u64, &VoterReport)> = Vec::new();
        for voter in self.voters() {
            match self.checks.tally.reports.get(&voter) {
                _ if !self.answers(now, voter) => faults.push(VoterFault::Silent(voter)),
                _ if !self.has_required_entry(voter) => faults.push(VoterFault::Behind(voter)),
                None => faults.push(VoterFault::Silent(voter)),
                Some(report) if !report.is_serving => faults.push(VoterFault::NotServing(voter)),
                Some(report) => working.push((voter, report)),
            }
        }
        for (position, (voter, report)) in working.iter().enumerate() {
            for (peer, peer_report) in &working[position + 1..] {
                if !report.reached.contains(peer) || !peer_report.reached.contains(voter) {
                    faults.push(VoterFault::Disconnected(*voter, *peer));
                }
            }
        }
        faults
    }
}
