//! The time of a mirror's leases begins when the mirror ends.

use std::borrow::Cow;

use quorate_log::EntryAt;
use quorate_member::{Committed, LeaseEvent, StateMachine};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::mirror::{Change, V2Tree};
use quorate_store::{BytesError, ClusterTime, Revision, UnixMs, ValueAt, Values};

/// The values of keys are not read here.
struct NoValues;

impl Values for NoValues {
    fn read<'a>(&'a self, _: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        Err(BytesError::Missing)
    }
}

/// Applies a command, and returns what the leader learns of leases.
fn apply(state_machine: &mut StateMachine, change: Change) -> Vec<LeaseEvent> {
    let operation = Operation::Mirror(change);
    let proposal = Proposal::new(RequestId::default(), UnixMs(0), &operation);
    let (index, term) = state_machine.applied();
    let entry = Committed {
        index: index + 1,
        term,
        data: proposal.stamp(ClusterTime(0)),
        location: Some(EntryAt::default()),
    };
    let applied = state_machine.apply(&[entry], &NoValues).expect("no halt");
    assert!(applied.outcomes[0].1.result.is_ok());
    applied.notice.leases
}

#[test]
fn the_leases_of_a_mirror_start_when_it_ends() {
    let mut state_machine = StateMachine::genesis([]);
    let begin = Change::Begin { source: 1, complete_at: Revision::FIRST, attempt: 0 };
    let leases = vec![(7, 60), (8, 5)];
    assert_eq!(apply(&mut state_machine, begin), []);
    assert_eq!(apply(&mut state_machine, Change::Leases(leases)), []);
    assert_eq!(state_machine.store().running_leases().count(), 0);
    let revision = Revision::FIRST;
    let v2 = V2Tree::default();
    let end = Change::End { revision, v2, attempt: 0 };
    let started = apply(&mut state_machine, end.clone());
    let granted = [(7, 60), (8, 5)]
        .map(|(id, ttl_s)| [LeaseEvent::Granted { id, ttl_s }, LeaseEvent::Renewed { id }])
        .concat();
    assert_eq!(started, granted);
    assert_eq!(state_machine.store().running_leases().count(), 2);
    let stopped = [7, 8].map(|id| LeaseEvent::Ended { id });
    assert_eq!(apply(&mut state_machine, Change::Freeze), stopped);
    assert_eq!(apply(&mut state_machine, Change::Freeze), []);
    assert_eq!(apply(&mut state_machine, end), granted);
}

// MIRROR-3.
#[test]
fn the_leader_learns_that_copied_leases_are_paused_and_resumed() {
    let mut state_machine = StateMachine::genesis([]);
    let (revision, attempt, id) = (Revision::FIRST, 1, 7);
    apply(&mut state_machine, Change::Begin { source: 1, complete_at: revision, attempt });
    apply(&mut state_machine, Change::Leases(vec![(id, 60)]));
    let end = Change::End { revision, v2: V2Tree::default(), attempt };
    let ends = ClusterTime::NEVER;
    let paused = [
        LeaseEvent::Granted { id, ttl_s: 60 },
        LeaseEvent::Renewed { id },
        LeaseEvent::Noted { id, ends, keys: 0 },
    ];
    assert_eq!(apply(&mut state_machine, end.clone()), paused);
    apply(&mut state_machine, Change::Freeze);
    assert_eq!(apply(&mut state_machine, end), paused);
    assert_eq!(apply(&mut state_machine, Change::ResumeExpiry), [LeaseEvent::Renewed { id }]);
}
