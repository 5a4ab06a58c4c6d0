//! What the backup of a simulated cluster needs from it. `crate::backup::raft` runs the writers.

use quorate_member::Input;
use quorate_store::command::{Blob, Operation, RequestId};
use quorate_store::{MemberChange, Requester, Role};

use super::transfers::NEWCOMER;
use super::{Cluster, ClusterStats};
use crate::ledger::Ledger;
use crate::node::{ReadKey, SimNode};
use crate::workload;

/// A request after which a member has applied all entries that were committed before.
#[derive(Clone, Debug)]
pub(crate) enum Barrier {
    /// A linearizable read.
    Read,
    /// An empty command.
    Write,
    /// The command that begins a new timeline.
    Branch(MemberChange),
}

impl Barrier {
    /// Its command; `None` for a read.
    pub(crate) fn operation(&self) -> Option<Operation> {
        match self {
            Self::Read => None,
            Self::Write => Some(Operation::Tick),
            Self::Branch(change) => Some(Operation::Member { id: 0, change: change.clone() }),
        }
    }
}

/// A [`Barrier`] that was sent.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ticket {
    Read(ReadKey),
    Write(RequestId),
}

impl Cluster {
    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    pub(crate) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = (u64, &SimNode)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    /// Takes one step: with clients and faults, until their time is over.
    pub(crate) fn step_by_plan(&mut self) {
        if self.now_ms >= self.plan.faults_ms {
            return self.go_on_quietly();
        }
        self.step();
        if self.now_ms >= self.plan.faults_ms {
            self.end_faults();
            self.nodes.values_mut().for_each(|node| node.jump_wall(0));
        }
    }

    /// Returns `None` if the member refuses the request.
    pub(crate) fn send_barrier(&mut self, id: u64, barrier: &Barrier) -> Option<Ticket> {
        match barrier {
            Barrier::Read => self.start_read(id).map(Ticket::Read),
            Barrier::Write | Barrier::Branch(_) => {
                let request = self.propose_as(&Requester::Member, id, &barrier.operation()?);
                request.map(Ticket::Write)
            }
        }
    }

    /// Whether the request has succeeded; `None` while it waits.
    pub(crate) fn has_passed(&self, ticket: Ticket) -> Option<bool> {
        match ticket {
            Ticket::Read(key) => (!self.requests.is_reading(&key)).then_some(true),
            Ticket::Write(id) if self.requests.is_pending(&id) => None,
            Ticket::Write(id) => Some(self.requests.acknowledged_index(&id).is_some()),
        }
    }

    pub(crate) fn write_some_keys(&mut self) {
        for _ in 0..1 + self.rng.below(10) {
            let key = format!("key/{}", self.rng.below(20));
            self.execute(&Operation::Put(workload::put(key, Blob::new(vec![7; 100].into()))));
        }
    }

    /// Adds a voter, transfers leadership to it, and kills the previous leader.
    pub(crate) fn replace_leader_by_newcomer(&mut self) {
        // The cluster refuses new members until it has been healthy for a while.
        self.rest_for(6_000);
        let leader = self.await_leader();
        self.add_member(leader, NEWCOMER, Role::Joining);
        self.wait("its vote", |cluster| cluster.ledger.state().membership().voters().count() == 4);
        for _ in 0..100 {
            let leader = self.await_leader();
            if leader == NEWCOMER {
                break;
            }
            self.input(leader, Input::Transfer { member: NEWCOMER });
            self.rest_for(300);
        }
        assert_eq!(self.leader(), Some(NEWCOMER), "it takes over");
        self.crash_until(leader, u64::MAX);
    }

    /// Checks that the cluster comes to rest (P10), and ends the run.
    pub(crate) fn finish(self) -> ClusterStats {
        self.settle_and_end().1
    }
}
