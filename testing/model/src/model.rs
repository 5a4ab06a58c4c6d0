//! The reference store: the current state and the complete history.

mod apply;
mod members;
mod past;
mod shape;
mod tree;
mod txn;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_store::command::{Body, Command, Op, Range, Txn};
use quorate_store::tree::Event;
use quorate_store::{Alarm, AlarmBy, KeyRange, KeyValue, Member, Outcome, Requester, Revision};

use apply::Apply;
use past::Log;
use users::Users;

pub use shape::check_shape;

/// A key or path.
pub type Name = Vec<u8>;

/// A key; also a v2 file if its name is a path.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct File {
    /// Its value.
    pub value: Bytes,
    /// The revision that set the value; older than `modified` if a later write kept the value.
    pub value_from: u64,
    /// The revision at which the key was created.
    pub create: u64,
    /// The revision of the last write.
    pub modified: u64,
    /// Number of writes since the creation, from 1.
    pub version: u64,
    /// The lease; 0 for none.
    pub lease: i64,
    /// When it expires, if it has a v2 TTL.
    pub due: Option<Due>,
}

/// A directory entry.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Dir {
    /// v2 `createdIndex`.
    pub created: u64,
    /// v2 `modifiedIndex`.
    pub modified: u64,
    /// When it expires, if it has a TTL.
    pub due: Option<Due>,
}

/// When a v2 node expires.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Due {
    /// In cluster time, in milliseconds.
    pub at: u64,
    /// The wall-clock time that clients see, in milliseconds.
    pub shown: u64,
    /// Earliest correct time, in milliseconds of the test's clock: when the request was sent, plus the TTL.
    pub not_before: u64,
}

/// A lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Lease {
    /// The granted TTL, in seconds.
    pub ttl_s: i64,
    /// Earliest correct expiration, in milliseconds of the test's clock.
    pub ends: u64,
    /// The expiration in cluster time, if the log contains it.
    pub logged: Option<u64>,
}

impl Lease {
    /// A lease that may have ended already.
    pub(crate) fn new(ttl_s: i64) -> Self {
        Self {
            ttl_s,
            ends: 0,
            logged: None,
        }
    }

    /// Restarts the TTL at `now_ms`.
    pub fn renewed(&mut self, now_ms: u64) {
        let ttl_ms = u64::try_from(self.ttl_s).unwrap_or(0) * 1000;
        self.ends = self.ends.max(now_ms + ttl_ms);
    }
}

/// Times of a command, in milliseconds of the test's clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Times {
    /// When the client sent the request.
    pub asked: u64,
    /// When the command is applied.
    pub now: u64,
}

/// The reference store.
#[derive(Clone, Debug)]
pub struct Model {
    /// The latest revision.
    pub revision: u64,
    /// The revision of the last compaction; -1 before the first.
    pub compacted: i64,
    /// The leases, by id.
    pub leases: BTreeMap<i64, Lease>,
    /// The alarms, with their origin.
    pub alarms: BTreeMap<Alarm, AlarmBy>,
    /// The members, by id.
    pub members: BTreeMap<u64, Member>,
    /// Ids of removed members.
    pub removed: BTreeSet<u64>,
    /// The keys.
    pub files: BTreeMap<Name, File>,
    /// The directory entries.
    pub dirs: BTreeMap<Name, Dir>,
    /// Every change of a key.
    pub file_log: Log<File>,
    /// Every change of a directory entry.
    pub dir_log: Log<Dir>,
    /// Every event that v2 watchers can receive.
    pub tree_log: Vec<Event>,
    users: Users,
}

impl Default for Model {
    fn default() -> Self {
        Self::with_members([])
    }
}

impl Model {
    /// An empty store with the initial members.
    pub fn with_members(members: impl IntoIterator<Item = Member>) -> Self {
        let members = members.into_iter().map(|member| (member.id, member));
        Self {
            revision: 1,
            compacted: -1,
            leases: BTreeMap::new(),
            alarms: BTreeMap::new(),
            members: members.collect(),
            removed: BTreeSet::new(),
            files: BTreeMap::new(),
            dirs: BTreeMap::new(),
            file_log: Log::default(),
            dir_log: Log::default(),
            tree_log: Vec::new(),
            users: Users::default(),
        }
    }

    /// A store at `revision` with these keys and without history.
    pub fn with_files(revision: u64, files: BTreeMap<Name, File>) -> Self {
        Self {
            revision,
            files,
            ..Self::default()
        }
    }

    /// Applies a command and returns the expected response.
    ///
    /// # Panics
    /// If a lease or TTL expires too early (P5).
    pub fn apply(&mut self, command: &Command, times: Times) -> Outcome {
        let written = self.file_log.len() + self.dir_log.len();
        let mut apply = Apply {
            revision: self.revision + 1,
            command,
            times,
            written,
            model: self,
        };
        let result = apply.perform(&command.body);
        if self.file_log.len() + self.dir_log.len() > written {
            assert!(result.is_ok(), "a refused command changes nothing");
            self.revision = self
                .file_log
                .last_revision()
                .max(self.dir_log.last_revision());
            self.file_log.index();
            self.dir_log.index();
        }
        Outcome {
            revision: Revision::new(self.revision),
            result,
        }
    }

    /// Clears the history, so that the logs contain only later changes.
    pub fn forget_past(&mut self) {
        (self.file_log, self.dir_log) = (Log::default(), Log::default());
        self.tree_log.clear();
    }

    /// Whether `requester` may read all of `range`.
    pub fn may_read(&self, requester: &Requester, range: &KeyRange) -> bool {
        let read = Body::Txn(Box::new(Txn {
            success: vec![Op::Range(Range::all(range.clone()))],
            ..Txn::default()
        }));
        self.users.permit(requester, &read, &self.files).is_ok()
    }

    /// The oldest readable revision.
    pub fn oldest(&self) -> u64 {
        u64::try_from(self.compacted).unwrap_or(0)
    }

    /// The keys at `revision`.
    pub fn files_at(&self, revision: u64) -> BTreeMap<&[u8], &File> {
        self.file_log.at(revision)
    }

    /// The directory entries at `revision`.
    pub fn dirs_at(&self, revision: u64) -> BTreeMap<&[u8], &Dir> {
        self.dir_log.at(revision)
    }

    /// Whether a node existed at `revision`.
    pub fn existed(&self, path: &[u8], revision: u64) -> bool {
        let files = self.files_at(revision);
        let at_or_below = |key: &&[u8]| *key == path || is_below(key, path);
        self.dirs_at(revision).contains_key(path) || files.into_keys().any(|key| at_or_below(&key))
    }

    /// The nodes with a TTL, in order of expiration: by time, then path, directories before files.
    pub fn dues(&self) -> BTreeMap<(u64, &[u8], bool), Due> {
        let dirs = self
            .dirs
            .iter()
            .filter_map(|(path, dir)| Some((path, false, dir.due?)));
        let files = self
            .files
            .iter()
            .filter_map(|(path, file)| Some((path, true, file.due?)));
        dirs.chain(files)
            .map(|(path, is_file, due)| ((due.at, &path[..], is_file), due))
            .collect()
    }

    /// A directory as v2 shows it. Without an entry, it exists if there are keys below it.
    pub fn dir(&self, path: &[u8]) -> Option<Dir> {
        self.dirs.get(path).cloned().or_else(|| {
            let (_, first) = self.files.iter().find(|(key, _)| is_below(key, path))?;
            Some(Dir {
                created: first.create,
                modified: first.create,
                due: None,
            })
        })
    }
}

/// Whether a key is below a directory, at any depth.
pub fn is_below(key: &[u8], path: &[u8]) -> bool {
    key.strip_prefix(path)
        .is_some_and(|rest| rest.first() == Some(&b'/'))
}

/// A key as v3 shows it.
pub fn key_value(key: &[u8], file: &File) -> KeyValue {
    KeyValue {
        key: key.into(),
        create: Revision::new(file.create),
        modified: Revision::new(file.modified),
        version: file.version,
        lease: file.lease,
        value: file.value.clone(),
    }
}
