//! The reference store: the current state and the complete history.

mod apply;
mod members;
mod past;
mod records;
mod shape;
mod tree;
mod txn;
mod users;

use std::collections::{BTreeMap, BTreeSet};

use quorate_store::command::{Op, Operation, Range, Txn};
use quorate_store::tree::Event;
use quorate_store::{Alarm, AlarmBy, KeyRange, MemberInfo, Requester};

use past::Log;
use users::Users;

pub use records::{Dir, Due, File, Lease, Name, Times, is_below, key_value};
pub use shape::check_shape;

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
    pub members: BTreeMap<u64, MemberInfo>,
    /// Ids of removed members.
    pub removed: BTreeSet<u64>,
    /// The size that the cluster keeps by itself.
    pub size: Option<quorate_store::ClusterSize>,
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
    pub fn with_members(members: impl IntoIterator<Item = MemberInfo>) -> Self {
        let members = members.into_iter().map(|member| (member.id, member));
        Self {
            revision: 1,
            compacted: -1,
            leases: BTreeMap::new(),
            alarms: BTreeMap::new(),
            members: members.collect(),
            removed: BTreeSet::new(),
            size: None,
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
        Self { revision, files, ..Self::default() }
    }

    /// Clears the history, so that the logs contain only later changes.
    pub fn forget_past(&mut self) {
        (self.file_log, self.dir_log) = (Log::default(), Log::default());
        self.tree_log.clear();
    }

    /// Whether `requester` may read all of `range`.
    pub fn may_read(&self, requester: &Requester, range: &KeyRange) -> bool {
        let read = Operation::Txn(Box::new(Txn {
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
        let dirs = self.dirs.iter().filter_map(|(path, dir)| Some((path, false, dir.due?)));
        let files = self.files.iter().filter_map(|(path, file)| Some((path, true, file.due?)));
        dirs.chain(files).map(|(path, is_file, due)| ((due.at, &path[..], is_file), due)).collect()
    }

    /// A directory as v2 shows it. Without an entry, it exists if there are keys below it.
    pub fn dir(&self, path: &[u8]) -> Option<Dir> {
        self.dirs.get(path).cloned().or_else(|| {
            let (_, first) = self.files.iter().find(|(key, _)| is_below(key, path))?;
            Some(Dir { created: first.create, modified: first.create, due: None })
        })
    }
}
