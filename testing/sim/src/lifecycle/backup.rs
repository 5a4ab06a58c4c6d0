//! The backup of a cluster that a disaster strikes. It has no faults: `crate::backup` has those.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate_backup::{
    Backlog, BackupError, BackupWriter, CopyUpload, Effect, Input, MemberRole, MemberView,
    ObjectStore, Point, Repository, Request, Response, StoreResult, WriterConfig,
};
use quorate_log::scan;
use quorate_member::transfer::Sending;
use quorate_member::{Committed, DiskValues, HoldPurpose, StateMachine};
use quorate_store::{UnixMs, ValueAt, Values as _};

use super::promise::keys_of;
use super::site::Site;
use crate::disk::{Crash, SimDisk};
use crate::folders::folders_in;

impl Site {
    /// Runs one round of a backup writer, with the state that is committed on this host's disk.
    pub(super) fn back_up(&mut self, index: usize) {
        let disk = self.hosts[index].node.disk.survivors(Crash::Clean);
        let Some(mut state_machine) = self.intact_state(&disk).map(|opened| opened.state_machine)
        else {
            return;
        };
        let (values, cluster_id) = (DiskValues(disk), self.hosts[index].identity().cluster);
        let new_repository = || Repository(Rc::new(MemoryStore::default()));
        let repository = self.promise().backup.get_or_insert_with(new_repository).clone();
        let ancestry = state_machine.ancestry().clone();
        let member = MemberView {
            now: Duration::ZERO,
            role: MemberRole::Leader,
            applied: Point::of(&state_machine, UnixMs(self.now_ms)),
            digest: state_machine.state().digest(),
            cluster_time: state_machine.time(),
            has_leader: true,
            cluster_id,
            ancestry: ancestry.clone(),
            backlog: &backlog(&values, state_machine.applied().0),
            log: &values,
        };
        let config = WriterConfig { object_bytes: 2_048, ..WriterConfig::default() };
        let (mut writer, mut input) = (BackupWriter::new(config), Input::Tick);
        loop {
            input = match writer.step(input, &member) {
                Effect::Store(request) => Input::Response(repository.0.execute(request)),
                Effect::ReadIndex | Effect::CheckKey => Input::Response(Ok(Response::Done)),
                // The state on the disk may be behind an earlier upload, without a fork.
                Effect::Branch(_) => Input::Response(Err(BackupError::NotLeader)),
                Effect::TakeFullCopy(_, timeline) => {
                    let repository = repository.timeline(timeline);
                    let upload =
                        CopyUpload::new(repository, member.applied, member.digest, 1 << 16);
                    break copy(upload, &mut state_machine, &values);
                }
                Effect::Expire(..) | Effect::Wait(_) | Effect::Exit => break,
            };
        }
        let catalog = repository.of_cluster(&ancestry).and_then(|backup| backup.catalog());
        let period = catalog.ok().and_then(|catalog| catalog.periods().pop());
        if let Some((start, end)) = period.filter(|(_, end)| end.index == member.applied.index) {
            self.count(if start.index < end.index { "backs up the log" } else { "takes a copy" });
            self.promise().backed_up = (keys_of(&state_machine), cluster_id);
        }
    }
}

/// The entries on a disk up to the index `last`.
fn backlog(values: &DiskValues<SimDisk>, last: u64) -> Backlog {
    let (backlog, remains) = (Backlog::new(usize::MAX), scan(&values.0).expect("it has power"));
    let entries = remains.into_iter().flat_map(|remains| remains.runs).flat_map(|run| run.entries);
    for entry in entries.filter(|entry| entry.index <= last) {
        let (segment, offset) = (entry.at.segment, entry.at.offset);
        let data = values.read(&ValueAt { segment, offset, len: entry.len, crc: entry.crc });
        let data = data.expect("the scan has checked it").into_owned().into();
        let location = Some(entry.at);
        backlog.add(&[Committed { index: entry.index, term: entry.term, data, location }]);
    }
    backlog
}

/// Leaves the copy unfinished if a value is corrupt.
fn copy(mut upload: CopyUpload, state_machine: &mut StateMachine, values: &DiskValues<SimDisk>) {
    let mut sending = Sending::begin(state_machine, HoldPurpose::FullCopy);
    let (head, mut rows) = (sending.head(), Vec::new());
    loop {
        match sending.frame(state_machine, values, 100, 1 << 16, &mut rows) {
            Ok(true) => {}
            Ok(false) => break,
            Err(_) => return,
        }
    }
    for frame in [head, rows, sending.end().expect("nothing revokes it")] {
        upload.add(&frame).expect("a store in memory");
    }
    upload.finish(&|| {}).expect("a store in memory");
}

#[derive(Default)]
struct MemoryStore(RefCell<BTreeMap<String, Bytes>>);

impl ObjectStore for MemoryStore {
    fn execute(&self, request: Request) -> StoreResult {
        let mut objects = self.0.borrow_mut();
        match request {
            Request::Put(name, content) => drop(objects.insert(name, content.into())),
            Request::ListFolders(folder) => {
                return Ok(Response::Names(folders_in(&folder, objects.keys())));
            }
            Request::Get(name) | Request::GetAtMost(name, _) => {
                return Ok(Response::Object(objects.get(&name).cloned()));
            }
            Request::List(folder, after) | Request::ListPage(folder, after) => {
                let names = objects.range(after..).map(|(name, _)| name.clone());
                return Ok(Response::Names(
                    names.filter(|name| name.starts_with(&folder)).collect(),
                ));
            }
            Request::Delete(names) => objects.retain(|name, _| !names.contains(name)),
        }
        Ok(Response::Done)
    }
}
