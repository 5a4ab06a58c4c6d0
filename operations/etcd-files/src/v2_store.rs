//! The v2 store of an etcd up to 3.5: its last snapshot and the log after it.
//!
//! etcd has separate indexes for this store, and uses it for more than client keys: these are below
//! `/1`, members below `/0`, users below `/2`. So the log is replayed into a separate store whose
//! revisions are etcd's indexes, and the client keys are copied from it (docs/spec/one-store.md).
//! Its cluster time is in nanoseconds since 1970, like the times of etcd's v2.
//!
//! Format: docs/formats/etcd.md.

mod snapshot;
mod values;

use bytes::Bytes;
use prost::Message;
use quorate_store::auth::{Change, tree as auth};
use quorate_store::command::Blob;
use quorate_store::tree::{self, Condition, Op, View, Write};
use quorate_store::{
    Auth, ClusterTime, Deadline, DirVersion, Expiry, Key, KeyVersion, Operation, Requester,
    Revision, UnixMs, Value,
};
use serde_json::Value as Json;

use super::database::Row;
use super::error::ImportError;
use super::replay::Replay;
use super::request::{Action, Request, V2Request};
use super::wal::Entry;
use snapshot::{Nodes, Snapshot, directory};
use values::{FIRST_EXPIRATION_NS, MS_NS, SECOND_NS, invalid, path};

const KEYS: &str = "/1";
/// Versions from v2 have subs from this one on, so that they differ from v3's versions of the same
/// revision.
const FIRST_SUB: u32 = 1 << 31;
/// They begin later if v3 has such subs from an earlier import, but not beyond this one.
const MAX_FIRST_SUB: u32 = 3 << 30;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct MemberChange {
    #[prost(int32, required, tag = "2")]
    pub(crate) kind: i32,
    #[prost(uint64, tag = "3")]
    pub(crate) member: u64,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) context: Bytes,
}

pub(crate) const REMOVE: i32 = 1;
pub(crate) const UPDATE: i32 = 2;

/// The store while the log is replayed.
#[derive(Default)]
pub(crate) struct V2Store {
    replay: Replay<'static>,
    /// Index of the last log entry in the snapshot.
    pub(crate) snapshot: u64,
    /// Whether a client has written since before the snapshot.
    is_used: bool,
}

/// The keys and users of clients.
pub(crate) struct V2Contents {
    /// The last index.
    pub(crate) index: Revision,
    pub(crate) keys: Vec<Row>,
    /// In the order of their paths.
    pub(crate) directories: Vec<(Key, DirVersion)>,
    pub(crate) auth: Auth,
}

impl V2Store {
    /// Reads the snapshot that was taken after the log entry `snapshot`.
    pub(crate) fn read(snapshot: u64, json: &[u8]) -> Result<Self, ImportError> {
        let mut store = Self { snapshot, ..Self::default() };
        // Snapshots of etcd 3.8 and later are empty.
        if !json.is_empty() {
            let snapshot: Snapshot = serde_json::from_slice(json).map_err(invalid)?;
            let mut nodes = Nodes::default();
            nodes.add(snapshot.root, &mut store.replay)?;
            store.is_used = nodes.any_below(b"/1/");
            store.replay.store = nodes.store(snapshot.current_index)?;
        }
        Ok(store)
    }

    /// Applies an entry of the log.
    pub(crate) fn apply_entry(&mut self, entry: &Entry) -> Result<(), ImportError> {
        if entry.data.is_empty() {
            return Ok(());
        }
        if entry.kind != 0 {
            return self.change_members(&entry.data);
        }
        let index = entry.index;
        let request = Request::read(entry.data.clone());
        let request = request.map_err(|error| ImportError::Entry { index, error })?;
        match request.action {
            Some(Action::V2(request)) => self.apply_request(&request),
            Some(Action::SetClusterVersion(set)) => self.set("/0/version", &set.version),
            Some(Action::SetMemberAttributes(set)) => {
                self.set(&format!("/0/members/{:x}/attributes", set.member), "")
            }
            _ => Ok(()),
        }
    }

    fn apply_request(&mut self, request: &V2Request) -> Result<(), ImportError> {
        if request.method == "SYNC" {
            return self.expire(request.time_ns());
        }
        self.is_used |= request.path.starts_with(b"/1/");
        let Some(op) = self.operation(request) else {
            return Ok(());
        };
        // A TTL of one second adds 1,000 to the time of the command.
        let expiration_ns = match request.expiration {
            FIRST_EXPIRATION_NS.. => request.expiration.unsigned_abs(),
            _ => SECOND_NS,
        };
        let time = ClusterTime(expiration_ns - 1_000);
        let wall = UnixMs(expiration_ns / MS_NS - 1_000);
        self.apply(&request.path, op, time, wall).map(drop)
    }

    fn operation(&self, request: &V2Request) -> Option<Op> {
        let write = Write {
            value: Blob::new(request.value.clone()),
            ttl_s: (request.expiration >= FIRST_EXPIRATION_NS).then_some(1),
            refresh: request.refresh.unwrap_or(false),
        };
        let condition = Condition {
            value: Some(request.prev_value.clone()).filter(|value| !value.is_empty()),
            index: request.prev_index,
        };
        let dir = request.dir;
        let recursive = request.recursive;
        let has_condition = condition != Condition::default();
        Some(match (&*request.method, request.prev_exist) {
            ("POST", _) | ("PUT", Some(false)) => {
                Op::Create { dir, in_order: request.method == "POST", write }
            }
            ("PUT", _) if has_condition => Op::CompareAndSwap { condition, write },
            ("PUT", Some(true)) => Op::Update { write },
            ("PUT", None) if self.is_of_removed_member(&request.path) => return None,
            ("PUT", None) => Op::Set { dir, write },
            ("DELETE", _) if has_condition => Op::CompareAndDelete { condition },
            ("DELETE", _) => Op::Delete { dir, recursive },
            _ => return None,
        })
    }

    /// Expires nodes up to the time `now_ns`. Each one increments the index.
    fn expire(&mut self, now_ns: u64) -> Result<(), ImportError> {
        let time = ClusterTime(now_ns);
        let wall = UnixMs(now_ns / MS_NS);
        let is_due = |due| due <= time;
        while self.replay.store.next_deadline().is_some_and(is_due) {
            self.replay.apply(&Requester::Member, &Operation::Expire, time, wall)?;
        }
        Ok(())
    }

    /// etcd keeps the members in this store, so their changes increment its index.
    fn change_members(&mut self, data: &Bytes) -> Result<(), ImportError> {
        let change = MemberChange::decode(data.clone()).map_err(invalid)?;
        let member = format!("/0/members/{:x}", change.member);
        let attributes = format!("{member}/raftAttributes");
        let removed = format!("/0/removed_members/{:x}", change.member);
        let context: Json = serde_json::from_slice(&change.context).unwrap_or_default();
        let write = Write { value: Blob::new(Bytes::new()), ttl_s: None, refresh: false };
        let create = Op::Create { dir: false, in_order: false, write: write.clone() };
        // These nodes have no TTL, so the time does not matter.
        let time = ClusterTime(0);
        let wall = UnixMs(0);
        if change.kind == REMOVE {
            let delete = Op::Delete { dir: true, recursive: true };
            if self.apply(member.as_bytes(), delete, time, wall)? {
                self.apply(removed.as_bytes(), create, time, wall)?;
            }
        } else if change.kind == UPDATE || context["isPromote"] == true {
            self.apply(attributes.as_bytes(), Op::Update { write }, time, wall)?;
        } else if self.is_empty() {
            // The first index is 1, which is the revision of an empty store here.
            let mut nodes = Nodes::default();
            let first = Revision::FIRST;
            let path = path(attributes.as_bytes())?;
            nodes.add_key(path, first, first, None, Value::empty());
            self.replay.store = nodes.store(1)?;
        } else if self.key(removed.as_bytes()).is_none() {
            self.apply(attributes.as_bytes(), create, time, wall)?;
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.replay.store.revision() == Revision::FIRST && self.replay.store.key_count() == 0
    }

    /// Whether `path` has the attributes of a removed member. etcd ignores a write to them.
    fn is_of_removed_member(&self, path: &[u8]) -> bool {
        let member =
            path.strip_suffix(b"/attributes").filter(|path| path.starts_with(b"/0/members/"));
        member.is_some_and(|member| self.key(&[member, b"/raftAttributes"].concat()).is_none())
    }

    fn set(&mut self, path: &str, value: &str) -> Result<(), ImportError> {
        self.apply_request(&V2Request {
            method: "PUT".to_owned(),
            path: Bytes::copy_from_slice(path.as_bytes()),
            value: Bytes::copy_from_slice(value.as_bytes()),
            ..V2Request::default()
        })
    }

    fn key(&self, path: &[u8]) -> Option<&KeyVersion> {
        self.replay.store.live_version(path)
    }

    /// Returns whether the store accepted the operation.
    fn apply(
        &mut self,
        path: &[u8],
        op: Op,
        time: ClusterTime,
        wall: UnixMs,
    ) -> Result<bool, ImportError> {
        let operation = Operation::Tree(tree::Request { path: self::path(path)?, op });
        Ok(self.replay.apply(&Requester::Member, &operation, time, wall)?.is_some())
    }

    /// Returns the keys below `prefix`, for a state with the cluster time `time`, which is `now_ns`
    /// here, and whose versions have subs up to `last_sub`. `None` if no client has used the store.
    pub(crate) fn finish(
        self,
        prefix: &str,
        time: ClusterTime,
        now_ns: u64,
        last_sub: u32,
    ) -> Result<Option<V2Contents>, ImportError> {
        if !self.is_used {
            return Ok(None);
        }
        let store = &self.replay.store;
        let index = store.revision();
        let moved = |key: &Key| {
            let moved = path(&[prefix.as_bytes(), &key[KEYS.len()..]].concat())?;
            Ok::<_, ImportError>(Key::from(moved.as_bytes()))
        };
        let deadline = |deadline: &Deadline| Deadline {
            at: ClusterTime(time.0 + deadline.at.0.saturating_sub(now_ns).div_ceil(MS_NS).max(1)),
            expiration: deadline.expiration,
        };
        let mut subs = last_sub.saturating_add(1).clamp(FIRST_SUB, MAX_FIRST_SUB)..;
        let mut keys = Vec::new();
        for row in store.scan(&auth::below(KEYS.as_bytes()), index) {
            let mut key = self.replay.row(row.key, row.version)?;
            key.key = Bytes::copy_from_slice(&moved(row.key)?);
            let mut fields = key.version.fields();
            fields.sub = subs.next().expect("fewer than 2^30 keys");
            let limit = key.version.expiry().deadline().map(deadline);
            fields.expiry = Expiry::from_deadline(limit);
            key.version = fields.into();
            keys.push(key);
        }
        let mut directories = Vec::new();
        let prefix = path(prefix.as_bytes())?;
        let above = tree::ancestors(prefix.as_bytes()).chain([prefix.as_bytes()]);
        for path in above.filter(|path| !path.is_empty()) {
            directories.push((Key::from(path), directory(index, index, None)));
        }
        for (path, version) in View::new(store, index).entries_below(KEYS.as_bytes()) {
            let deadline = version.deadline.as_deref().map(deadline);
            directories
                .push((moved(path)?, directory(version.created, version.modified, deadline)));
        }
        for (_, version) in &mut directories {
            version.sub = subs.next().expect("fewer than 2^30 keys");
        }
        directories.sort_by(|(a, _), (b, _)| a.cmp(b));
        Ok(Some(V2Contents { index, keys, directories, auth: self.auth()? }))
    }

    /// The users and roles of v2 clients.
    fn auth(&self) -> Result<Auth, ImportError> {
        let mut replay = Replay::default();
        let mut change = |write| {
            let operation = Operation::Auth(Change::Tree(write));
            replay.apply(&Requester::Member, &operation, ClusterTime(0), UnixMs(0))
        };
        let strings = |list: &Json| -> Vec<String> {
            let list = list.as_array().into_iter().flatten();
            list.filter_map(|text| text.as_str().map(str::to_owned)).collect()
        };
        for (name, role) in self.objects("/2/roles")? {
            let permissions = auth::Patterns {
                read: strings(&role["permissions"]["kv"]["read"]),
                write: strings(&role["permissions"]["kv"]["write"]),
            };
            change(auth::Write::CreateRole { name, permissions })?;
        }
        for (name, user) in self.objects("/2/users")? {
            change(auth::Write::PutUser {
                name,
                password: user["password"].as_str().map(str::to_owned),
                roles: strings(&user["roles"]),
                grant: Vec::new(),
                revoke: Vec::new(),
            })?;
        }
        if let Some(enabled) = self.key(b"/2/enabled")
            && *self.replay.row(b"/2/enabled", enabled)?.value == *b"true"
        {
            change(auth::Write::Enable)?;
        }
        Ok(replay.store.auth().clone())
    }

    /// The JSON values in a directory, by name.
    fn objects(&self, directory: &str) -> Result<Vec<(String, Json)>, ImportError> {
        let store = &self.replay.store;
        let read = |row: quorate_store::Row<'_>| {
            let value = self.replay.row(row.key, row.version)?.value;
            let name = String::from_utf8_lossy(&row.key[directory.len() + 1..]).into_owned();
            let json = serde_json::from_slice(&value);
            let json = json.map_err(|error| invalid(format!("{directory}/{name}: {error}")))?;
            Ok((name, json))
        };
        let range = auth::below(directory.as_bytes());
        store.scan(&range, store.revision()).map(read).collect()
    }
}
