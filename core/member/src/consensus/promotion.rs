//! The leader promotes a joining member once it has caught up, and has room for the state.
//!
//! Only a member itself knows its limits. So while any member is joining, all members tell the
//! leader at each tick which limits they exceed.
//!
//! PROMOTION-1: a member is not promoted automatically while it exceeds a limit that no voter
//!     exceeds: with a vote, it would raise the NOSPACE alarm. A cluster that is full by itself can
//!     still replace a member.

use std::collections::BTreeMap;

use quorate_planted::planted;
use quorate_store::command::Operation;
use quorate_store::{MemberChange, MemberInfo, Role};

use super::{Consensus, Effect};
use crate::clocks::{Monotonic, Now};
use crate::exceeded_limits::ExceededLimits;
use crate::frame::Frame;

/// What the leader knows about the limits of the members, including its own.
#[derive(Debug, Default)]
pub(super) struct Promotion {
    reports: BTreeMap<u64, Report>,
    /// A report on an earlier state does not show that a member has room for the current one.
    min_index: u64,
    /// When `min_index` is raised to the commit index. Under a steady load, no report has the
    /// newest index, so this happens only once per election timeout.
    next_raise: Monotonic,
}

#[derive(Debug)]
struct Report {
    /// The last entry that the member had applied.
    index: u64,
    exceeded: ExceededLimits,
}

impl Promotion {
    pub(super) fn note(&mut self, member: u64, index: u64, exceeded: ExceededLimits) {
        self.reports.insert(member, Report { index, exceeded });
    }

    /// The member may return with other limits.
    pub(super) fn forget(&mut self, member: u64) {
        self.reports.remove(&member);
    }

    fn has_recent_report(&self, member: u64) -> bool {
        self.reports.get(&member).is_some_and(|report| report.index >= self.min_index)
    }

    fn exceeded_limits(&self, member: u64) -> impl Iterator<Item = &'static str> {
        self.reports.get(&member).into_iter().flat_map(|report| report.exceeded.names())
    }
}

impl Consensus {
    /// The name of a limit that delays the promotion of a joining member (PROMOTION-1). Valid only
    /// on the leader.
    pub fn insufficient_limit(&self, member: u64) -> Option<&'static str> {
        if planted!(PromotesSmallMember) {
            return None;
        }
        for limit in self.promotion.exceeded_limits(member) {
            let mut of_voters = self.voters().flat_map(|id| self.promotion.exceeded_limits(id));
            if !of_voters.any(|other| other == limit) {
                return Some(limit);
            }
        }
        None
    }

    pub(super) fn report_limits(&mut self, exceeded: ExceededLimits, out: &mut Vec<Effect>) {
        if !self.members.iter().any(is_joining) {
            self.promotion = Promotion::default();
            return;
        }
        match self.raft.leader() {
            Some(leader) if leader != self.member => {
                self.promotion = Promotion::default();
                out.push(Frame::ExceededLimits(self.applied, exceeded).send_to(leader));
            }
            Some(_) | None => self.promotion.note(self.member, self.applied, exceeded),
        }
    }

    /// Promotes a joining member that is ready. Called at each tick of the leader.
    pub(super) fn promote(&mut self, now: Now) {
        // One membership change at a time.
        if !self.members.iter().any(is_joining) || self.leadership.is_change_in_flight(self.applied)
        {
            return;
        }
        if now.monotonic >= self.promotion.next_raise {
            self.promotion.min_index = self.raft.committed();
            self.promotion.next_raise = Monotonic(now.monotonic.0 + self.election_ms);
        }
        if let Some(member) = self.members.iter().find(|member| self.may_promote(now, member)) {
            let id = member.id;
            let change = MemberChange::Promote;
            self.leadership.propose_internal(now, &Operation::Member { id, change });
        }
    }

    fn may_promote(&self, now: Now, member: &MemberInfo) -> bool {
        if !is_joining(member) || !member.has_started() || !self.heard_from(now, member.id) {
            return false;
        }
        // It must have everything that was committed at the last tick.
        let progress = self.raft.progress().into_iter().find(|peer| peer.member == member.id);
        if progress.is_none_or(|peer| peer.matched < self.leadership.committed_before) {
            return false;
        }
        self.promotion.has_recent_report(member.id) && self.insufficient_limit(member.id).is_none()
    }
}

fn is_joining(member: &MemberInfo) -> bool {
    member.role == Role::Joining
}
