//! Small states with keys, leases and users, as a server's directory or as a source in `--from`.

use bytes::Bytes;
use quorate_log::{EntryAt, Files, MemoryDisk};
use quorate_member::{Committed, DiskValues, StateMachine};
use quorate_store::auth::{Change as AuthChange, ROOT};
use quorate_store::command::{Blob, Proposal, Put, RequestId};
use quorate_store::{ClusterTime, MemberInfo, Operation, Timeline, TimelineId, UnixMs};

use super::{MemorySite, log_config, url};
use crate::{ClusterId, FirstState, NewMember, Rebuilt};

/// The name of the source in `--from`.
pub(super) const SOURCE: &str = "/source";

/// The operations that lead to a state.
#[derive(Clone, Debug, Default)]
pub(super) struct Writes(Vec<Operation>);

impl Writes {
    /// A lease of 0 makes a permanent key.
    pub(super) fn key(mut self, key: &'static str, value: &'static str, lease: i64) -> Self {
        if lease != 0 {
            self.0.push(Operation::LeaseGrant { id: lease, ttl_s: 60 });
        }
        self.0.push(Operation::Put(Put {
            key: Bytes::from(key),
            value: Blob::new(Bytes::from(value)),
            lease,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }));
        self
    }

    /// Adds a user, and a role with the same name. Equal salts give equal hashes.
    pub(super) fn user(mut self, name: &str, password: &str, salt: u8) -> Self {
        let hash = bcrypt::hash_with_salt(password, 4, [salt; 16]).unwrap().to_string();
        let changes = [
            AuthChange::AddRole { name: name.to_owned() },
            AuthChange::AddUser { name: name.to_owned(), password: Some(hash) },
            AuthChange::GrantRole { user: name.to_owned(), role: name.to_owned() },
        ];
        self.0.extend(changes.map(Operation::Auth));
        self
    }

    /// Adds root, and enables authentication. No write can follow.
    pub(super) fn root(self, password: &str, salt: u8) -> Self {
        let mut writes = self.user(ROOT, password, salt);
        writes.0.push(Operation::Auth(AuthChange::Enable));
        writes
    }

    /// Writes the directory of member 1 in the cluster `id`.
    fn directory(&self, id: u64, first: FirstState) -> MemoryDisk {
        let disk = MemoryDisk::default();
        let mut state_machine = StateMachine::genesis(Vec::new());
        for (index, operation) in (2..).zip(&self.0) {
            let request = RequestId { member: 1, incarnation: 1, counter: index };
            let data = Proposal::new(request, UnixMs(0), operation).stamp(ClusterTime(0));
            let entry = Committed { index, term: 1, data, location: Some(EntryAt::default()) };
            state_machine.apply(&[entry], &DiskValues(disk.clone())).unwrap();
        }
        let member = NewMember {
            disk: disk.clone(),
            journal: log_config(),
            directory: u128::from(id).to_be_bytes(),
            cluster: ClusterId::Given(id),
            id: 1,
        };
        let head = state_machine.state().head();
        member.write(|journal| first.write_head(&state_machine, head, journal)).unwrap();
        disk
    }
}

impl MemorySite {
    /// The server `a` has these writes in timeline 1, and its cluster's other voter is lost.
    pub(super) fn with_writes(writes: &Writes) -> Self {
        Self::with_timeline(writes, TimelineId::derive([1]))
    }

    /// As [`Self::with_writes`], in another timeline.
    pub(super) fn with_timeline(writes: &Writes, id: TimelineId) -> Self {
        let mut members = Vec::new();
        for (id, name) in (1..).zip(["a", "b"]) {
            let peer_urls = vec![url(name)];
            members.push(MemberInfo { id, name: name.into(), peer_urls, ..MemberInfo::default() });
        }
        let first = FirstState { members, timeline: Some(timeline(id)), ..FirstState::default() };
        let mut site = Self::new("a");
        site.servers.get_mut(&url("a")).unwrap().disk = writes.directory(1, first);
        site
    }

    /// Makes these writes the [`SOURCE`]. Without a timeline, it is a snapshot.
    pub(super) fn give(&mut self, writes: &Writes, timeline_number: Option<u64>) {
        let id = timeline_number.map(|number| TimelineId::derive([number]));
        let first = FirstState { timeline: id.map(timeline), ..FirstState::default() };
        self.given = vec![(SOURCE.to_owned(), writes.directory(2, first))];
    }

    /// Reads the directory of the server on which the command runs.
    pub(super) fn local_state(&self) -> Rebuilt {
        let files = Files::of(self.servers[&self.local].disk.clone());
        Rebuilt::of_directory(files).unwrap().unwrap().0
    }
}

fn timeline(id: TimelineId) -> Timeline {
    Timeline { inherited_writes: 1, ..Timeline::new(id) }
}
