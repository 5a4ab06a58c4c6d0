//! Admits changes of users and roles within the memory of the voters (ADMISSION-9).

use std::sync::Arc;
use std::time::Duration;

use quorate_log::MemoryDisk;
use quorate_member::admission::{
    Admission, Event, Host, Queue, QueueLimits, Rejection, Step, Write,
};
use quorate_member::{AutoCompaction, DiskValues, KindPolicy, KindSizes, StateLimits};
use quorate_store::auth::tree::{self, Patterns};
use quorate_store::auth::{Access, Change, MAX_GRANTS, User};
use quorate_store::command::{Blob, Proposal, Put, RequestId};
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
    peers: usize,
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
            peers: 0,
            in_flight: Vec::new(),
        }
    }

    /// Proposes a write. The writes in flight are applied only if it has to wait for them.
    fn propose(&mut self, operation: &Operation) -> Result<(), Rejection> {
        let write = write(operation);
        let mut admission = Admission::default();
        loop {
            match admission.step(&write, &self.state, self) {
                Step::Admit => break,
                Step::Refuse(rejection) => return Err(rejection),
                Step::Wait(Event::Queue(_), _) => self.apply(),
                Step::Wait(event, _) => assert!(matches!(event, Event::ReadIndex), "{event:?}"),
            }
        }
        self.enqueue(operation);
        Ok(())
    }

    fn enqueue(&mut self, operation: &Operation) {
        let id = RequestId::default();
        self.in_flight.push(Proposal::requested_by(&Requester::Member, id, UnixMs(0), operation));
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
            peers: self.peers,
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

fn write(operation: &Operation) -> Write<'_> {
    let cost_limits = CostLimits::DEFAULT;
    let timeout = Duration::from_secs(7);
    Write { requester: &Requester::Member, operation, cost_limits, timeout }
}

/// Adds a role that takes a little more than this part of the memory.
fn add_large_role(percent: u64) -> Operation {
    Operation::Auth(Change::AddRole { name: "r".repeat((MAX_KEYS_BYTES * percent / 100) as usize) })
}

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
        Change::AddUser { name: "cert".into(), password: None },
        Change::GrantRole { user: "root".into(), role: "root".into() },
        Change::AddRole { name: "app".into() },
        Change::GrantRole { user: "root".into(), role: "app".into() },
        grant("/a", false),
        grant("/b", false),
        grant("/w", true),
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
        // The permission to write stays.
        update_role(&["/c"], &["/w"]),
    ] {
        assert_eq!(voter.change(change.clone()), FULL, "{change:?}");
    }
    for change in [
        Change::Enable,
        Change::Logout { token_hash: 1 },
        Change::SetPassword { name: "root".into(), password: "next".into() },
        Change::GrantRole { user: "root".into(), role: "app".into() },
        grant("/a", true),
        Change::SetPassword { name: "cert".into(), password: "ignored".into() },
        update_role(&["/b/x"], &["/b"]),
        update_role(&[], &["/b/x"]),
        Change::Tree(tree::Write::PutUser {
            name: "root".into(),
            password: None,
            roles: Vec::new(),
            grant: vec!["new".into()],
            revoke: vec!["app".into()],
        }),
        Change::RevokePermission { role: "app".into(), range: KeyRange::point("/a".into()) },
        Change::RevokeRole { user: "root".into(), role: "new".into() },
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

#[test]
fn the_leases_of_a_mirror_must_fit_unless_they_replace_as_many() {
    let copy = |ids: std::ops::Range<i64>| {
        Operation::Mirror(mirror::Change::Leases(ids.map(|id| (id, 60)).collect()))
    };
    let no_space = Err(Rejection::Store(Refusal::NoSpace));
    let mut voter = Voter::new();
    let complete_at = quorate_store::Revision::FIRST;
    voter.enqueue(&Operation::Mirror(mirror::Change::Begin { source: 1, complete_at, attempt: 0 }));
    voter.apply();
    assert_eq!(voter.propose(&copy(1..1_000)), no_space);
    assert_eq!(voter.propose(&copy(1..800)), Ok(()));
    voter.apply();
    voter.max_keys_bytes /= 2;
    assert_eq!(voter.propose(&copy(1..801)), no_space);
    assert_eq!(voter.propose(&copy(1_001..1_800)), Ok(()));
}

#[test]
fn admission_9_users_do_not_fill_the_memory_beyond_what_keys_and_history_leave() {
    let mut voter = Voter::new();
    for number in 0..2_000 {
        let key = (number % 1_000).to_string().into();
        let value = Blob::new("value".into());
        voter.enqueue(&Operation::Put(Put {
            key,
            value,
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }));
    }
    voter.apply();
    let used_bytes = |voter: &Voter| {
        voter.state.store().live_memory_bytes() + voter.state.store().history_memory_bytes()
    };
    // Less than the reserve for users is free.
    voter.max_keys_bytes = (used_bytes(&voter) + 500) / 7 * 7;
    voter.fill();
    assert!(!voter.state.store().auth().is_empty());
    assert!(used_bytes(&voter) <= voter.max_keys_bytes);
}

#[test]
fn admission_9_each_member_has_a_share_of_the_free_memory() {
    let mut voter = Voter { peers: 2, ..Voter::new() };
    assert_eq!(voter.propose(&add_large_role(34)), FULL);
    // The allocator rounds the name up to 80 KiB, which is just below a third.
    assert_eq!(voter.propose(&add_large_role(32)), Ok(()));
}

#[test]
fn admission_9_of_two_threads_that_were_admitted_only_the_first_joins_the_queue() {
    let mut voter = Voter::new();
    let operation = add_large_role(70);
    let mut admission = Admission::default();
    assert!(matches!(admission.step(&write(&operation), &voter.state, &voter), Step::Admit));
    assert!(admission.may_join(&voter.queue(), &operation));
    voter.propose(&add_large_role(60)).unwrap();
    assert!(!admission.may_join(&voter.queue(), &operation));
}

#[test]
fn admission_9_a_burst_cannot_trade_one_permission_for_many() {
    let mut voter = Voter::new();
    voter.change(Change::AddRole { name: "app".into() }).unwrap();
    voter.change(grant("/a", false)).unwrap();
    voter.max_keys_bytes = 7;
    assert_eq!(voter.propose(&Operation::Auth(update_role(&["/b"], &["/a"]))), Ok(()));
    assert_eq!(voter.propose(&Operation::Auth(update_role(&["/c"], &["/a"]))), FULL);
}

#[test]
fn a_role_or_user_at_its_limit_gets_no_more_grants_until_one_is_revoked() {
    let mut voter = Voter::new();
    voter.max_keys_bytes = 1 << 30;
    let names: Vec<_> = (0..MAX_GRANTS).map(|number| format!("/{number}")).collect();
    let permissions = Patterns { read: names.clone(), write: Vec::new() };
    let put_user = |password: &str, roles, grant| {
        let password = Some(password.to_owned());
        let name = "ann".into();
        Change::Tree(tree::Write::PutUser { name, password, roles, grant, revoke: Vec::new() })
    };
    voter
        .change(Change::Tree(tree::Write::CreateRole { name: "app".into(), permissions }))
        .unwrap();
    voter.change(put_user("hash", names, Vec::new())).unwrap();

    let role_is_full = Err(Rejection::Store(Refusal::TooManyPermissions(MAX_GRANTS)));
    assert_eq!(voter.change(grant("/a", false)), role_is_full);
    assert_eq!(voter.change(update_role(&["/a"], &[])), role_is_full);
    voter.change(grant("/0", true)).unwrap();
    voter.change(update_role(&[], &["/1"])).unwrap();
    voter.change(grant("/a", false)).unwrap();

    let user_is_full = Err(Rejection::Store(Refusal::TooManyRoles(MAX_GRANTS)));
    let grant_role = Change::GrantRole { user: "ann".into(), role: "app".into() };
    assert_eq!(voter.change(grant_role.clone()), user_is_full);
    assert_eq!(voter.change(put_user("hash", Vec::new(), vec!["app".into()])), user_is_full);
    voter.change(put_user(&"longer hash".repeat(5), Vec::new(), Vec::new())).unwrap();
    voter.change(Change::RevokeRole { user: "ann".into(), role: "/0".into() }).unwrap();
    voter.change(grant_role).unwrap();
}
