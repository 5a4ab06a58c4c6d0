//! The clusters and scripts that are explored, and the bound of each.

use quorate_store::{MemberInfo, Role};

use super::action::Action::{
    self, Disconnect, Isolate, Request, Resume, Stall, Tick, Timeout, Wait,
};
use super::action::Channel::{Disk, Link};
use super::action::Request::{Add, MoveLeader, Promote, Publish, Read, Remove, Write};
use super::action::{Id, Restart};
use crate::member::{Bootstrap, first_member};
use crate::plan::Plan;

const M1: Id = Id(1);
const M2: Id = Id(2);
const M3: Id = Id(3);
const M4: Id = Id(4);
const M5: Id = Id(5);

/// A prepared cluster, and what happens to it.
#[derive(Debug)]
pub struct Scenario {
    /// Its name on the command line.
    pub name: &'static str,
    /// The bound of the nightly run.
    pub max_deviations: usize,
    /// The number of initial voters. Their ids come first, then those of the other two kinds.
    voters: u8,
    learners: u8,
    /// The number of servers that start with an empty disk.
    joiners: u8,
    /// `--leader-priority` in the order of the ids; 1 for the rest.
    priorities: &'static [u32],
    /// Whether a removed member starts again after its process has ended. In production, it does
    /// not: see [`UNFINISHED_SHRINK`].
    pub(super) restarts_removed: bool,
    /// The steps that prepare the cluster. They have no deviations.
    pub(super) setup: &'static [Action],
    pub(super) script: &'static [Action],
}

/// Three voters, of which m1 leads.
const BASE: Scenario = Scenario {
    name: "",
    max_deviations: 2,
    voters: 3,
    learners: 0,
    joiners: 0,
    priorities: &[],
    restarts_removed: false,
    setup: &[Timeout(M1)],
    script: &[],
};

/// m1 leads, and m4 has joined and caught up. It has no vote yet.
const WITH_JOINER: &[Action] = &[Timeout(M1), Request(M1, Add(M4)), Wait(2), Request(M4, Publish)];

/// The scenarios that must pass.
pub static SCENARIOS: [Scenario; 16] = [
    // The leader is lost while only one follower has its last write.
    Scenario {
        name: "election",
        script: &[Stall(Link(M1, M3)), Stall(Link(M2, M1)), Request(M1, Write), Disconnect(M1)],
        ..BASE
    },
    // Two members campaign in a new cluster, and one of them cannot reach the third.
    Scenario {
        name: "rivals",
        setup: &[],
        script: &[Stall(Link(M1, M2)), Timeout(M3), Timeout(M1)],
        ..BASE
    },
    // A follower's read waits while the leader changes. Then the former leader is asked, too.
    Scenario {
        name: "follower-read",
        script: &[
            Request(M1, Write),
            Isolate(M1),
            Request(M3, Read),
            Timeout(M3),
            Timeout(M2),
            Request(M2, Write),
            Request(M1, Read),
        ],
        ..BASE
    },
    // A learner still reaches a leader that the voters have replaced (READS-2).
    Scenario {
        name: "learner-read",
        max_deviations: 1,
        learners: 1,
        script: &[
            Stall(Link(M2, M1)),
            Stall(Link(M3, M1)),
            Stall(Link(M2, M4)),
            Timeout(M3),
            Timeout(M2),
            Request(M2, Write),
            Request(M4, Read),
        ],
        ..BASE
    },
    // The same for one follower of four.
    Scenario {
        name: "five-voters",
        max_deviations: 1,
        voters: 5,
        script: &[
            Stall(Link(M2, M1)),
            Stall(Link(M2, M5)),
            Timeout(M4),
            Timeout(M3),
            Timeout(M2),
            Request(M2, Write),
            Request(M5, Read),
        ],
        ..BASE
    },
    // A follower applies a write for a read, and loses it in a crash.
    Scenario {
        name: "early-apply",
        script: &[
            Stall(Disk(M3)),
            Request(M1, Write),
            Request(M3, Read),
            Action::Restart(M3, Restart::BeforeSync),
            Resume,
            Request(M3, Read),
            Disconnect(M1),
        ],
        ..BASE
    },
    // A forwarded write is delayed and retried. Its first leader leads again when it arrives.
    Scenario {
        name: "retry",
        script: &[
            Stall(Link(M3, M1)),
            Request(M3, Write),
            Request(M1, MoveLeader(M2)),
            Request(M2, MoveLeader(M1)),
        ],
        ..BASE
    },
    // The leader learns the priorities at its first tick, and hands over at its second.
    Scenario {
        name: "priorities",
        priorities: &[0, 1, 2],
        script: &[Tick(M1), Tick(M1), Request(M2, Write)],
        ..BASE
    },
    // A joiner replaces the leader. The first and the last configuration have disjoint quorums.
    Scenario {
        name: "replace-leader",
        joiners: 1,
        setup: WITH_JOINER,
        script: &[Request(M1, Promote(M4)), Request(M1, Remove(M1))],
        ..BASE
    },
    // The same for a follower, with the removal first.
    Scenario {
        name: "replace-follower",
        joiners: 1,
        setup: WITH_JOINER,
        script: &[Request(M1, Remove(M2)), Request(M1, Promote(M4))],
        ..BASE
    },
    // A joiner receives a state that includes its own write. Then the leader changes (RETRY-3).
    Scenario {
        name: "join",
        max_deviations: 1,
        joiners: 1,
        script: &[Request(M4, Write), Request(M1, Add(M4)), Tick(M1), Request(M1, MoveLeader(M2))],
        ..BASE
    },
    // One voter grows to two. The ticks start the transfer of the state, and then of the log.
    Scenario {
        name: "grow",
        voters: 1,
        joiners: 1,
        setup: &[],
        script: &[
            Request(M1, Add(M2)),
            Tick(M1),
            Tick(M1),
            Request(M1, Promote(M2)),
            Request(M1, Write),
        ],
        ..BASE
    },
    // Two voters shrink to the leader.
    Scenario {
        name: "remove-follower",
        voters: 2,
        restarts_removed: true,
        script: &[Request(M1, Remove(M2)), Request(M1, Write), Request(M2, Read)],
        ..BASE
    },
    // Two voters shrink to the follower.
    Scenario {
        name: "remove-leader",
        voters: 2,
        restarts_removed: true,
        script: &[Request(M1, Remove(M1)), Tick(M2), Request(M2, Write), Request(M1, Read)],
        ..BASE
    },
    // A single voter leads again before its new term is durable (RAFT-3).
    Scenario {
        name: "lone-voter",
        voters: 1,
        learners: 1,
        setup: &[Wait(1)],
        script: &[
            Request(M2, Write),
            Action::Restart(M1, Restart::BeforeSync),
            Tick(M1),
            Request(M1, Read),
            Request(M1, Write),
        ],
        ..BASE
    },
    // A follower loses a write that the other one lacks. It is repaired, and the leader is lost.
    Scenario {
        name: "repair",
        // The leader sends its state only after a comparison of the states (REPAIR-3).
        setup: &[Timeout(M1), Wait(11), Stall(Link(M1, M3)), Request(M1, Write)],
        script: &[Action::Restart(M2, Restart::Damaged), Tick(M2), Tick(M2), Disconnect(M1)],
        ..BASE
    },
];

/// Shows a known limit: its check of progress fails. One of two voters stops after its removal. If
/// the other has not stored that the removal is committed, it waits for a vote that never comes.
static UNFINISHED_SHRINK: Scenario =
    Scenario { name: "unfinished-shrink", voters: 2, script: &[Request(M1, Remove(M1))], ..BASE };

impl Scenario {
    /// The scenario with this name.
    pub fn named(name: &str) -> Option<&'static Self> {
        SCENARIOS.iter().chain([&UNFINISHED_SHRINK]).find(|scenario| scenario.name == name)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = Id> + use<> {
        (1..=self.voters + self.learners + self.joiners).map(Id)
    }

    pub(super) fn bootstrap(&self, id: Id) -> Bootstrap {
        let founder_count = self.voters + self.learners;
        let mut members = Vec::new();
        if id.0 <= founder_count {
            for founder in 1..=founder_count {
                let role = if founder <= self.voters { Role::Voter } else { Role::Learner };
                members.push(MemberInfo { role, ..first_member(founder.into()) });
            }
        }
        Bootstrap { id: id.get(), members }
    }

    /// Small files make a start cheap. Still, no schedule logs enough to make a checkpoint due.
    pub(super) fn plan(&self, id: Id) -> Plan {
        Plan {
            // Gives each member other election timeouts.
            seed: id.get(),
            segment_bytes: 8 << 10,
            checkpoint_growth: 16 << 10,
            recent_bytes: 1 << 20,
            max_unsynced_bytes: 1 << 20,
            chunk_keys: 64,
            slice_keys: 64,
            purge_chunk: 64,
            history_bytes: u64::MAX,
            priorities: (1..).zip(self.priorities.iter().copied()).collect(),
            ..Plan::default()
        }
    }
}
