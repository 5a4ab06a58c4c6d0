//! An object store that is slow, fails, loses replies, and applies writes after they have timed
//! out. It also checks that each cluster writes one folder, unless it has a copy (BACKUP-4).
//!
//! Objects are not encrypted: each records its key, and a client with another key cannot read it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::rc::Rc;

use bytes::Bytes;
use quorate_backup::{BackupError, ObjectStore, Request, Response, StoreResult, prefix_of};
use quorate_store::TimelineId;

use super::plan::{BackupPlan, StoreFaults};
use crate::folders::folders_in;
use crate::rng::Rng;

/// Maximum delay of a write that has timed out.
pub(super) const MAX_LATE_ROUNDS: u64 = 15;

/// Who sends a request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Sender {
    pub(super) cluster: usize,
    /// The first byte of its secret.
    pub(super) key: u8,
}

pub(super) struct StoredObject {
    pub(super) sender: Sender,
    /// `None`: it is corrupt.
    pub(super) content: Option<Bytes>,
}

pub(super) struct Bucket {
    pub(super) objects: BTreeMap<String, StoredObject>,
    /// The folder of each cluster that has one.
    pub(super) folders: BTreeMap<usize, TimelineId>,
    /// The cluster whose backup is audited: the first, its last successor, or its clone.
    pub(super) audited: usize,
    pub(super) faults: StoreFaults,
    /// All requests fail until this time.
    pub(super) down_until: u64,
    /// The store is full: it accepts a write only while its objects have fewer bytes than this.
    pub(super) capacity_bytes: Option<usize>,
    /// The folders that a cluster and its copy have begun or shared; empty if there is no copy.
    forked_folders: BTreeSet<TimelineId>,
    /// Listings omit the log chunks and full copies from this index on.
    pub(super) unlisted_from: Option<u64>,
    /// Listings omit the end markers whose names sort after this one.
    pub(super) last_listed_marker: Option<String>,
    /// The store refuses to overwrite a record.
    pub(super) refuses_records: bool,
    /// The number of records that it has accepted.
    pub(super) record_writes: u64,
    /// The folders that were created in a directory. They stay without objects.
    directories: BTreeSet<String>,
    /// Every write of a part of a full copy fails.
    pub(super) refuses_parts: bool,
    /// The members see an empty mount point instead of that directory.
    pub(super) is_unmounted: bool,
    pub(super) injected_faults: u64,
    pub(super) late_writes: u64,
    /// Writes that have timed out, and when they take effect.
    delayed: Vec<(u64, Request, Sender)>,
    round_ms: u64,
    now: u64,
    rng: Rng,
}

/// A blocking client, whose requests take no time.
pub(super) struct BucketClient {
    pub(super) bucket: Rc<RefCell<Bucket>>,
    pub(super) sender: Sender,
    pub(super) has_faults: bool,
    /// A killed process cannot clean up.
    pub(super) is_killed: Cell<bool>,
}

impl ObjectStore for BucketClient {
    fn execute(&self, request: Request) -> StoreResult {
        match (self.is_killed.get(), self.has_faults) {
            (true, _) => Err(store_error("killed")),
            (false, true) => self.bucket.borrow_mut().execute(request, self.sender),
            (false, false) => self.bucket.borrow_mut().apply(request, self.sender),
        }
    }
}

impl Bucket {
    pub(super) fn new(plan: &BackupPlan, rng: Rng) -> Self {
        Self {
            objects: BTreeMap::new(),
            folders: BTreeMap::new(),
            audited: 0,
            faults: plan.store_faults,
            down_until: 0,
            capacity_bytes: None,
            forked_folders: BTreeSet::new(),
            unlisted_from: None,
            last_listed_marker: None,
            refuses_records: false,
            record_writes: 0,
            directories: BTreeSet::new(),
            refuses_parts: false,
            is_unmounted: false,
            injected_faults: 0,
            late_writes: 0,
            delayed: Vec::new(),
            round_ms: plan.round_ms,
            now: 0,
            rng,
        }
    }

    /// Applies the delayed writes that are due.
    pub(super) fn advance(&mut self, now: u64) {
        self.now = now;
        let due: Vec<_> = self.delayed.extract_if(.., |(at, ..)| *at <= now).collect();
        for (_, request, sender) in due {
            self.late_writes += 1;
            // Nobody waits for the response.
            let _ = self.apply(request, sender);
        }
    }

    pub(super) fn create_folder(&mut self, timeline: TimelineId) {
        assert!(!self.is_unmounted, "BACKUP-19: a member creates {timeline} under the mount point");
        self.directories.insert(prefix_of(timeline));
    }

    pub(super) fn has_delayed_writes(&self) -> bool {
        !self.delayed.is_empty()
    }

    pub(super) fn used_bytes(&self) -> usize {
        let contents = self.objects.values().flat_map(|object| &object.content);
        contents.map(Bytes::len).sum()
    }

    /// From now on, both clusters may write to the folder of `original`, and may branch.
    pub(super) fn add_copy_of(&mut self, original: usize, copy: usize) {
        let folder = self.folders[&original];
        self.folders.insert(copy, folder);
        self.forked_folders.insert(folder);
    }

    /// The timeline that is audited.
    pub(super) fn timeline(&self) -> TimelineId {
        self.folders.get(&self.audited).copied().unwrap_or_default()
    }

    /// The names of its objects in a folder begin with this.
    pub(super) fn prefix(&self, folder: &str) -> String {
        format!("{}{folder}/", prefix_of(self.timeline()))
    }

    /// The time that a request or a response is in transit, in milliseconds.
    pub(super) fn latency_ms(&mut self) -> u64 {
        if self.draw(self.faults.slow) {
            self.rng.below(2 * self.round_ms)
        } else {
            1 + self.rng.below(self.round_ms / 100)
        }
    }

    /// Executes a request, perhaps with a fault.
    pub(super) fn execute(&mut self, request: Request, sender: Sender) -> StoreResult {
        if self.is_unmounted {
            return match request {
                Request::ListFolders(_) => Ok(Response::Names(Vec::new())),
                _ => Err(BackupError::NoFolder(self.timeline())),
            };
        }
        if self.now < self.down_until || self.draw(self.faults.failed) {
            // A delete of several objects may fail in the middle.
            if let Request::Delete(mut names) = request {
                names.retain(|_| self.rng.one_in(2));
                self.apply(Request::Delete(names), sender)?;
            }
            return Err(store_error("unavailable"));
        }
        // The write that lists a full copy is rare, and matters most.
        let lists_copy = matches!(&request, Request::Put(name, _) if name.contains("full/"));
        let late = self.faults.late.min(if lists_copy { 3 } else { u64::MAX });
        if self.draw(late) {
            self.abandon(request, sender);
            return Err(store_error("timed out"));
        }
        let response = self.apply(request, sender);
        if self.draw(self.faults.lost_reply) {
            Err(store_error("connection reset"))
        } else {
            response
        }
    }

    /// Executes a request later, although its sender no longer waits for it.
    pub(super) fn abandon(&mut self, request: Request, sender: Sender) {
        if matches!(request, Request::Put(..) | Request::Delete(_)) {
            let at = self.now + self.rng.below(MAX_LATE_ROUNDS * self.round_ms);
            self.delayed.push((at, request, sender));
        }
    }

    fn draw(&mut self, one_in: u64) -> bool {
        let is_fault = one_in > 0 && self.rng.one_in(one_in);
        self.injected_faults += u64::from(is_fault);
        is_fault
    }

    fn apply(&mut self, request: Request, sender: Sender) -> StoreResult {
        let is_full = |capacity| self.used_bytes() >= capacity;
        match request {
            Request::Put(..) if self.capacity_bytes.is_some_and(is_full) => {
                return Err(store_error("no space left"));
            }
            Request::Put(name, _) if self.refuses_records && name.ends_with("/record") => {
                return Err(store_error("too many versions"));
            }
            Request::Put(name, _) if self.refuses_parts && name.contains("parts/") => {
                return Err(store_error("timed out"));
            }
            Request::Put(name, content) => self.put(name, content, sender),
            Request::ListFolders(folder) => {
                let names: BTreeSet<_> = self.objects.keys().chain(&self.directories).collect();
                return Ok(Response::Names(folders_in(&folder, names.into_iter())));
            }
            Request::Get(name) | Request::GetAtMost(name, _) => return self.get(&name, sender),
            Request::List(folder, after) | Request::ListPage(folder, after) => {
                let names = self.objects.range((Excluded(after), Unbounded));
                let names = names.map(|(name, _)| name.clone());
                let names = names.take_while(|name| name.starts_with(&folder));
                let names = names.filter(|name| self.is_listed(name));
                return Ok(Response::Names(names.collect()));
            }
            Request::Delete(names) => {
                for name in names {
                    self.objects.remove(&name);
                }
            }
        }
        Ok(Response::Done)
    }

    fn is_listed(&self, name: &str) -> bool {
        if name.contains("/ends/") {
            return self.last_listed_marker.as_deref().is_none_or(|last| name <= last);
        }
        let Some(first_unlisted) = self.unlisted_from else { return true };
        let index = name.rsplit_once('/').and_then(|(_, numbers)| numbers.get(..20)?.parse().ok());
        index.is_none_or(|index: u64| index < first_unlisted)
    }

    fn put(&mut self, name: String, content: Vec<u8>, sender: Sender) {
        let (folder, _) = name.split_once('/').unwrap_or_default();
        let id: TimelineId = folder.parse().expect("each object is in a timeline's folder");
        match self.folders.get(&sender.cluster) {
            Some(known) if self.forked_folders.contains(known) => {
                if self.forked_folders.insert(id) {
                    self.folders.insert(sender.cluster, id);
                }
            }
            Some(known) => assert_eq!(*known, id, "FOLDER-3, BACKUP-11: {sender:?} writes {name}"),
            None => {
                assert_eq!(sender.cluster, 0, "FOLDER-1: an unrelated cluster writes {name}");
                self.folders.insert(0, id);
            }
        }
        self.record_writes += u64::from(name.ends_with("/record"));
        let content = Some(content.into());
        self.objects.insert(name, StoredObject { sender, content });
    }

    fn get(&self, name: &str, sender: Sender) -> StoreResult {
        match self.objects.get(name) {
            None => Ok(Response::Object(None)),
            Some(StoredObject { content: None, .. }) => Err(BackupError::corrupt(name, "checksum")),
            Some(object) if object.sender.key != sender.key => Err(BackupError::Key("another key")),
            Some(object) => Ok(Response::Object(object.content.clone())),
        }
    }
}

fn store_error(text: &str) -> BackupError {
    BackupError::Store(text.to_owned())
}
