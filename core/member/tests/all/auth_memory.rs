//! Admits changes of users and roles within the memory of the voters (ADMISSION-9).

use std::sync::Arc;
use std::time::Duration;

use quorate_log::MemoryDisk;
use quorate_member::admission::{
    Admission, Event, Host, Queue, QueueLimits, Rejection, Step, Write,
};
use quorate_member::{AutoCompaction, DiskValues, KindPolicy, KindSizes, StateLimits};
use quorate_store::auth::tree::{self, Patterns};
use quorate_store::auth::{Access, Change, User};
use quorate_store::command::{Proposal, RequestId};
use quorate_store::{
    Auth, ClusterTime, Command, CostLimits, KeyRange, LogPosition, MemberInfo, Operation, Refusal,
    ReplicatedState, Requester, UnixMs, mirror,
};

const MAX_KEYS_BYTES: u64 = 252_000;

/// The only voter. Its quota and its disk are full.
struct Voter {
    state: ReplicatedState,
    limits: StateLimits,
    max_keys_bytes: u64,
    is_memory_full: bool,
    in_flight: Vec<Proposal>,
}

impl Voter {
    fn new() -> Self {
        Self {
            state: ReplicatedState::with_members([MemberInfo { id: 1, ..MemberInfo::default() }]),
            limits: StateLimits {
                quota_bytes: Some(1),
                compacts_for_quota: false,
                history_bytes: u64::MAX,
                compaction: AutoCompaction::Never,
            },
            max_keys_bytes: MAX_KEYS_BYTES,
            is_memory_full: false,
            in_flight: Vec::new(),
        }
    }

    /// Proposes a write. The writes in flight are applied only if it has to wait for them.
    fn propose(&mut self, operation: &Operation) -> Result<(), Rejection> {
        let cost_limits = CostLimits::DEFAULT;
        let timeout = Duration::from_secs(7);
        let write = Write { requester: &Requester::Member, operation, cost_limits, timeout };
        let mut admission = Admission::default();
        loop {
            match admission.step(&write, &self.state, self) {
                Step::Admit => break,
                Step::Refuse(rejection) => return Err(rejection),
                Step::Wait(Event::Queue(_), _) => self.apply(),
                Step::Wait(event, _) => assert!(matches!(event, Event::ReadIndex), "{event:?}"),
            }
        }
        let id = RequestId::default();
        self.in_flight.push(Proposal::requested_by(write.requester, id, UnixMs(0), operation));
        Ok(())
    }

    fn apply(&mut self) {
        let values = DiskValues(MemoryDisk::default());
        for proposal in self.in_flight.drain(..) {
            let command = Command::decode(&proposal.stamp(ClusterTime(0))).expect("a command");
            let outcome = self.state.apply(command, LogPosition::default(), &values);
            outcome.expect("no value is read").result.expect("a valid change");
        }
    }

    fn change(&mut self, change: Change) -> Result<(), Rejection> {
        self.propose(&Operation::Auth(change))?;
        self.apply();
        Ok(())
    }

    /// Adds users in one burst, until one is refused.
    fn fill(&mut self) {
        let mut results =
            (0..10_000).map(|number| self.propose(&Operation::Auth(add_user(&number.to_string()))));
        assert_eq!(results.find(Result::is_err), Some(FULL));
        self.apply();
    }
}

impl Host for Voter {
    fn member_id(&self) -> u64 {
        1
    }

    fn limits(&self) -> &StateLimits {
        &self.limits
    }

    fn is_low_on_space(&self) -> bool {
        true
    }

    fn is_memory_full(&self) -> bool {
        self.is_memory_full
    }

    fn queue(&self) -> Queue {
        Queue {
            limits: QueueLimits::new(usize::MAX, usize::MAX, u64::MAX),
            peers: 0,
            requests: self.in_flight.len(),
            bytes: self.in_flight.iter().map(Proposal::len).sum(),
            bytes_in_line: 0,
            is_behind: false,
        }
    }

    fn voter_state_bytes(&self) -> Option<u64> {
        Some(self.max_keys_bytes / 7 * 8)
    }

    fn kinds(&self) -> Arc<KindSizes> {
        Arc::new(KindSizes::new(KindPolicy { prefix: "/registry/".into(), vital: Vec::new() }))
    }

    fn elapsed(&self) -> Duration {
        Duration::ZERO
    }
}

const FULL: Result<(), Rejection> = Err(Rejection::Store(Refusal::AuthMemoryFull));

fn add_user(name: &str) -> Change {
    Change::AddUser { name: name.into(), password: Some("hash".into()) }
}

fn grant(key: &'static str, write: bool) -> Change {
    let range = KeyRange::point(key.into());
    Change::GrantPermission { role: "app".into(), range, access: Access { read: true, write } }
}

fn update_role(grant: &[&str], revoke: &[&str]) -> Change {
    let patterns = |keys: &[&str]| Patterns {
        read: keys.iter().map(ToString::to_string).collect(),
        write: Vec::new(),
    };
    let name = "app".into();
    Change::Tree(tree::Write::UpdateRole { name, grant: patterns(grant), revoke: patterns(revoke) })
}

#[test]
fn admission_9_a_burst_of_users_fills_the_memory_and_no_more() {
    let mut voter = Voter::new();
    voter.fill();
    let bytes = voter.state.store().live_memory_bytes();
    assert!((MAX_KEYS_BYTES - 200..=MAX_KEYS_BYTES).contains(&bytes), "{bytes}");
}

#[test]
fn admission_9_beyond_the_limit_only_growth_is_refused() {
    let mut voter = Voter::new();
    for change in [
        add_user("root"),
        Change::GrantRole { user: "root".into(), role: "root".into() },
        Change::AddRole { name: "app".into() },
        Change::GrantRole { user: "root".into(), role: "app".into() },
        grant("/a", false),
        grant("/b", false),
    ] {
        voter.change(change).unwrap();
    }
    voter.fill();
    // The member restarts with less memory.
    voter.max_keys_bytes /= 2;
    for change in [
        add_user("new"),
        Change::AddRole { name: "new".into() },
        Change::GrantRole { user: "0".into(), role: "app".into() },
        Change::SetPassword { name: "0".into(), password: "h".repeat(100) },
        grant("/c", false),
        update_role(&["/c"], &[]),
    ] {
        assert_eq!(voter.change(change.clone()), FULL, "{change:?}");
    }
    for change in [
        Change::Enable,
        Change::Logout { token_hash: 1 },
        Change::SetPassword { name: "root".into(), password: "next".into() },
        Change::GrantRole { user: "root".into(), role: "app".into() },
        grant("/a", true),
        update_role(&[], &["/b"]),
        Change::RevokePermission { role: "app".into(), range: KeyRange::point("/a".into()) },
        Change::RevokeRole { user: "root".into(), role: "app".into() },
        Change::DeleteRole { name: "app".into() },
        Change::Disable,
    ] {
        assert_eq!(voter.change(change.clone()), Ok(()), "{change:?}");
    }
    for number in 0..1_000 {
        voter.change(Change::DeleteUser { name: number.to_string() }).unwrap();
    }
    assert_eq!(voter.change(add_user("new")), Ok(()));
}

#[test]
fn admission_9_a_few_users_fit_even_if_keys_have_filled_the_memory() {
    let mut voter = Voter { is_memory_full: true, ..Voter::new() };
    voter.fill();
    let bytes = voter.state.store().live_memory_bytes();
    assert!((MAX_KEYS_BYTES / 70..=MAX_KEYS_BYTES / 64).contains(&bytes), "{bytes}");
}

#[test]
fn admission_9_the_users_of_a_mirror_must_fit() {
    let copy = |count: usize| {
        let users = (0..count).map(|number| (number.to_string(), User::default()));
        Operation::Mirror(mirror::Change::Users(Auth::imported(false, 1, [], users).into()))
    };
    assert_eq!(Voter::new().propose(&copy(100)), Ok(()));
    assert_eq!(Voter::new().propose(&copy(5_000)), FULL);
}
