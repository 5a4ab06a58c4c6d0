//! The end of a run: all faults are repaired, and the cluster must become idle, complete and
//! writable.

use quorate_driver::{Problem, Work};
use quorate_store::AlarmBy;
use quorate_store::command::Operation;

use super::Cluster;
use crate::node::SimNode;
use crate::workload;

/// Time limit for the cluster to become idle, in milliseconds.
const REST_MS: u64 = 120_000;
/// Slightly more than the longest lease or TTL, in milliseconds.
const LIMITS_MS: u64 = 11_000;
/// Only an extreme TTL ends after this time, in milliseconds.
const EXTREME_MS: u64 = 1 << 40;

impl Cluster {
    /// # Panics
    /// If the cluster does not become idle, or a member's state is wrong.
    pub(super) fn settle(&mut self) {
        self.end_faults();
        self.wait("a leader", |cluster| cluster.sure_leader().is_some());
        self.put_something();
        // A snapshot blocks the purge.
        self.ids().into_iter().for_each(|id| self.end_snapshot(id));
        self.wait("rest", Self::is_at_rest);
        let (mut quiet_from, deadline_ms) = (self.now_ms, self.now_ms + REST_MS);
        let mut leader = self.leader();
        while self.now_ms < quiet_from + LIMITS_MS {
            let acknowledged = self.requests.acknowledged;
            self.go_on_quietly();
            // Requests may still be queued after an outage, or behind a removal. They may grant
            // leases or change the leader.
            if self.requests.acknowledged != acknowledged {
                quiet_from = self.now_ms;
                assert!(quiet_from < deadline_ms, "P10: the requests do not end");
            }
            // P5 lets a new leader extend leases. Only a priority is a reason for one here.
            if self.leader().map(|id| self.priority(id)) > leader.map(|id| self.priority(id)) {
                (leader, quiet_from) = (self.leader(), self.now_ms);
            }
        }
        self.compare_members();
        // P5: there was a leader for longer than any lease or TTL lasts.
        let mut leases = self.ledger.model.leases.clone();
        leases.retain(|_, lease| lease.ends < EXTREME_MS);
        assert!(leases.is_empty(), "P5: late: {leases:?}");
        let mut dues = self.ledger.model.dues();
        dues.retain(|(at, ..), _| *at < EXTREME_MS);
        assert!(dues.is_empty(), "P5: late: {dues:?}");
    }

    /// Waits until the cluster is idle, and compares each member with the model.
    pub(super) fn compare_members(&mut self) {
        self.wait("rest", |cluster| cluster.is_at_rest() && cluster.has_no_leftovers());
        let ids: Vec<u64> = self.remaining_members().copied().collect();
        let is_complete = ids.len() == self.ledger.state().members().len();
        if is_complete {
            self.wait("a verdict without faults (HEALTH-2)", |cluster| {
                let mut verdicts = ids.iter().map(|id| cluster.member(*id)?.consensus().health());
                verdicts.all(|verdict| verdict.is_some_and(|health| health.faults.is_empty()))
                    && cluster.is_at_rest()
                    && cluster.has_no_leftovers()
            });
        }
        for id in ids {
            if is_complete {
                self.assert_no_false_alarm(id);
            }
            let member = self.nodes[&id].running();
            self.ledger.check_reads(member, &mut self.rng);
            self.ledger.check_full_state(member);
        }
        assert_eq!(self.requests.open_reads(), 0, "every read is answered");
        self.trace.note(format_args!(
            "settled at {}: index {}",
            self.now_ms,
            self.ledger.last_index()
        ));
    }

    pub(super) fn end_faults(&mut self) {
        self.note(format_args!("all faults end"));
        self.network.heal();
        self.writes.clear();
        for node in self.nodes.values_mut() {
            node.disk.cancel_faults();
            (node.paused_ms, node.stalled_ms) = (0, 0);
            node.starts_ms = node.starts_ms.min(self.now_ms + 1000);
        }
    }

    pub(super) fn go_on_quietly(&mut self) {
        self.stop_removed();
        self.publish();
        self.admit_writes();
        self.advance();
        // Otherwise a checkpoint with small chunks would take minutes.
        for id in self.awake() {
            let member = self.running(id);
            for _ in 0..4 {
                member.work_on(Work::Checkpoint);
                member.work_on(Work::Reclaim);
            }
            // So would a purge: unlike the server, the simulator pauses between its turns.
            if !member.is_purged() {
                member.state_machine.purge(32);
            }
        }
    }

    pub(super) fn wait(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let until = self.now_ms + REST_MS;
        while !is_so(self) {
            self.go_on_quietly();
            if self.now_ms >= until {
                let nodes = self.describe();
                let last = self.ledger.last_index();
                panic!("P10: the cluster does not come to {what}; index {last}, members\n{nodes}");
            }
        }
    }

    /// Waits until a member is sure to lead, and returns it.
    pub(super) fn await_leader(&mut self) -> u64 {
        self.wait("a leader", |cluster| cluster.leader().is_some());
        self.leader().expect("waited for")
    }

    /// Waits until a running member reports such a problem.
    pub(super) fn await_report(&mut self, id: u64, is_expected: impl Fn(&Problem) -> bool) {
        self.wait("a report", |cluster| {
            cluster.nodes[&id].running().driver().problems().iter().any(&is_expected)
        });
    }

    fn describe(&self) -> String {
        let nodes = self.nodes.iter().map(|(id, node)| {
            let member = node.member.as_ref();
            let state = member.map(|m| {
                (
                    m.status(),
                    m.state_machine.applied(),
                    m.is_quiet(),
                    m.unfinished(),
                    m.consensus().quarantine(),
                )
            });
            let corrupt = member.map_or(0, |member| member.corrupt_values().len());
            let diverged = if node.is_diverging() { ", diverged" } else { "" };
            format!("{id}: {state:?}, {corrupt} corrupt values{diverged}\n")
        });
        nodes.collect()
    }

    /// The leader, if all voters agree on it.
    fn sure_leader(&self) -> Option<u64> {
        let leader = self.leader()?;
        let voters = self.ledger.state().membership().voters();
        let mut voters = voters.filter_map(|id| self.member(id));
        let agree = voters.all(|member| member.status().leader == Some(leader));
        agree.then_some(leader)
    }

    /// The members, except one that has diverged and waits for the operator.
    fn remaining_members(&self) -> impl Iterator<Item = &u64> {
        let awaits_operator = |node: &SimNode| node.is_gone && node.may_diverge();
        let ids = self.ledger.state().members().keys();
        ids.filter(move |id| !self.nodes.get(id).is_some_and(awaits_operator))
    }

    fn is_at_rest(&self) -> bool {
        let last = self.ledger.last_index();
        let mut members = self.remaining_members();
        let caught_up = members.all(|id| {
            self.member(*id).is_some_and(|m| {
                m.state_machine.applied().0 == last
                    && m.status().committed == last
                    && m.is_quiet()
                    && m.unfinished().is_none()
                    && !m.is_quarantined()
                    && !m.is_diverging()
                    && self.find_corrupt_value(*id).is_none()
            })
        });
        caught_up && self.sure_leader().is_some() && self.requests.open_reads() == 0
    }

    /// Whether no member reports a problem, or has more than a link to and from each other one.
    fn has_no_leftovers(&self) -> bool {
        let mut ids = self.remaining_members();
        ids.all(|id| {
            self.member(*id).is_some_and(|member| {
                member.driver().problems().is_empty()
                    && member.socket_count() <= 2 * (self.nodes.len() - 1)
            })
        })
    }

    /// Checks that a write succeeds. Earlier client requests may still change the leader meanwhile.
    fn put_something(&mut self) {
        let put = Operation::Put(workload::simple_put());
        let deadline_ms = self.now_ms + REST_MS;
        for _ in 0..3 {
            self.wait("a leader", |cluster| cluster.sure_leader().is_some());
            let leader = self.sure_leader().expect("waited for");
            self.clear_alarms(leader);
            let request = self.propose(leader, &put).expect("it leads");
            let mut until = self.now_ms + 10_000;
            while self.now_ms < until {
                let acknowledged = self.requests.acknowledged;
                self.go_on_quietly();
                if self.outcome_of(&request).is_some() {
                    return;
                }
                // The put waits behind the backlog of an outage, in which each change of the
                // members needs a commit of its own.
                if self.requests.acknowledged != acknowledged {
                    until = until.max(deadline_ms.min(self.now_ms + 10_000));
                }
            }
        }
        panic!("the cluster answers no write; members\n{}", self.describe());
    }

    fn clear_alarms(&mut self, leader: u64) {
        for alarm in self.ledger.model.alarms.clone().into_keys() {
            let (raise, by) = (false, AlarmBy::Client);
            self.propose(leader, &Operation::Alarm { alarm, raise, by });
        }
    }

    /// Makes a member skip a put. Clears alarms first, because the others would refuse the put as
    /// well.
    pub(super) fn miss_put_at(&mut self, id: u64, leader: u64) {
        let put = Operation::Put(workload::simple_put());
        // The skipped put may be another client's that the others refuse.
        while !self.nodes[&id].is_diverging() {
            self.clear_alarms(leader);
            self.running(id).miss_next_put();
            let put = self.propose(leader, &put).expect("it leads");
            while self.outcome_of(&put).is_none() || self.applied(id) < self.applied(leader) {
                self.advance();
            }
        }
    }

    /// The last index that a running member has applied.
    pub(super) fn applied(&self, id: u64) -> Option<u64> {
        Some(self.member(id)?.state_machine.applied().0)
    }
}
