//! The writes of an undo, divided into steps.
//!
//! A small plan is in memory. A larger one is in a file without a name in the data directory, so
//! nothing is left if the process is killed.

use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorate_history::{Difference, UndoneObjects};
use quorate_kubernetes::is_object;
use quorate_proto::inspect::{KeyDifference, UndoRequest, UndoResponse, Version};
use quorate_store::codec::{Read, Wire as _};
use quorate_store::command::{Blob, Operand, Txn};
use quorate_store::tree::View;
use quorate_store::{Operation, Revision, Store, wire};
use tempfile::SpooledTempFile;
use tonic::Status;

use super::scope::Scope;
use crate::backup_search::ScratchSpace;

/// Longest transaction, in bytes. Members also send each other batches of this length under load.
pub(super) const MAX_COMMAND_BYTES: usize = 16 << 20;
/// A longer plan moves to a file, in bytes.
const MAX_MEMORY_BYTES: usize = 2 << 20;
/// A step has at most this many bytes, unless it has only one key.
const STEP_BYTES: usize = 512 << 10;
/// Bytes of an operation and a comparison without keys and values, at most; also those of a command
/// without them.
const OP_BYTES: usize = 64;
const HEADER_BYTES: usize = 1 << 10;
/// The memory of an operation and a comparison that are decoded, copied and answered, in bytes.
const OP_MEMORY_BYTES: usize = 768;
/// A preview ends once it has this many bytes of keys and values.
const MAX_PREVIEW_BYTES: usize = 1 << 20;

/// What an undo writes.
pub(super) struct Plan {
    /// With the revisions that the plan compares.
    pub(super) scope: Scope,
    /// The counts and the source.
    pub(super) summary: UndoResponse,
    /// Its length as one command, at most.
    pub(super) command_bytes: usize,
    /// It covers the keys from this one on.
    start: Bytes,
    first_object: Option<Bytes>,
    /// With the revision of the later change.
    first_conflict: Option<(Bytes, i64)>,
    steps: Vec<StoredStep>,
    file: Mutex<SpooledTempFile>,
}

/// One transaction.
#[derive(Default)]
pub(super) struct Step {
    pub(super) txn: Txn,
    /// The keys that need a directory with a TTL (UNDO-2).
    expiring_keys: Vec<Bytes>,
}

wire! { struct Step { txn, expiring_keys } }

/// Where a step is in the file.
struct StoredStep {
    first_key: Bytes,
    offset: u64,
    len: usize,
    op_count: usize,
    crc: u32,
    /// What it counts against the quota.
    growth_bytes: u64,
}

/// Builds a plan and its preview. Its methods block.
pub(super) struct PlanWriter {
    plan: Plan,
    step: Step,
    step_bytes: usize,
    space: ScratchSpace,
    objects: UndoneObjects,
    /// The first keys that are left out, that are conflicts, and of the others.
    previews: [Preview; 3],
    limit: usize,
}

#[derive(Default)]
struct Preview {
    keys: Vec<KeyDifference>,
    bytes: usize,
}

impl Plan {
    pub(super) fn step_count(&self) -> usize {
        self.steps.len()
    }

    /// The number of the step that continues at a key.
    pub(super) fn step_at(&self, key: &[u8]) -> Option<usize> {
        if key == self.start {
            return Some(0);
        }
        self.steps.binary_search_by(|step| step.first_key[..].cmp(key)).ok()
    }

    pub(super) fn first_key_of(&self, step: usize) -> Option<Bytes> {
        self.steps.get(step).map(|step| step.first_key.clone())
    }

    /// What a step and all later ones count against the quota.
    pub(super) fn growth_bytes_from(&self, step: usize) -> u64 {
        self.steps[step..].iter().map(|step| step.growth_bytes).sum()
    }

    /// The memory for loading and proposing some steps as one command, in bytes.
    pub(super) fn write_memory_bytes(&self, steps: Range<usize>) -> u64 {
        let steps = self.steps[steps].iter();
        steps.map(|step| 2 * step.len + OP_MEMORY_BYTES * step.op_count).sum::<usize>() as u64
    }

    /// Its own memory, in bytes.
    pub(super) fn memory_bytes(&self) -> u64 {
        let file_bytes = self.steps.last().map_or(0, |step| step.offset as usize + step.len);
        // The file's buffer doubles, until the file moves to the disk.
        let buffer_bytes = if file_bytes > MAX_MEMORY_BYTES { 0 } else { 2 * file_bytes };
        let step_bytes = |step: &StoredStep| 2 * size_of::<StoredStep>() + step.first_key.len();
        let steps_bytes: usize = self.steps.iter().map(step_bytes).sum();
        (buffer_bytes + steps_bytes + self.scope.target.memory_bytes()) as u64
    }

    /// Fails if the plan needs an option that is not set (UNDO-3).
    pub(super) fn check_overrides(&self, options: &UndoRequest) -> Result<(), Status> {
        if let Some(key) = &self.first_object
            && !options.bypass_kubernetes
        {
            return Err(Status::failed_precondition(format!(
                "\"{}\" is a Kubernetes object, so nothing was written: use `quoratectl recover`, \
                 or set `bypass_kubernetes` to skip the API server's checks",
                key.escape_ascii()
            )));
        }
        if let Some((key, revision)) = &self.first_conflict
            && !options.overwrite
        {
            return Err(Status::failed_precondition(format!(
                "revision {revision} changed \"{}\" again: set `overwrite` to undo that change too",
                key.escape_ascii()
            )));
        }
        Ok(())
    }

    /// Reads some steps as one.
    pub(super) async fn load(self: Arc<Self>, steps: Range<usize>) -> Result<Step, Status> {
        let read = tokio::task::spawn_blocking(move || self.read(steps)).await;
        read.unwrap_or_else(|error| Err(error.into())).map_err(file_error)
    }

    fn read(&self, steps: Range<usize>) -> io::Result<Step> {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        let mut all = Step::default();
        for stored in &self.steps[steps] {
            let mut bytes = vec![0; stored.len];
            file.seek(SeekFrom::Start(stored.offset))?;
            file.read_exact(&mut bytes)?;
            let content = Blob::new(bytes.into());
            if content.crc != stored.crc {
                return Err(io::Error::other("checksum mismatch"));
            }
            let step = Step::decode(&mut Read::new(content.bytes)).map_err(io::Error::other)?;
            all.txn.compare.extend(step.txn.compare);
            all.txn.success.extend(step.txn.success);
            all.expiring_keys.extend(step.expiring_keys);
        }
        let Txn { compare, success, .. } = &all.txn;
        assert_eq!(compare.len(), success.len(), "UNDO-1: each write has its comparison");
        Ok(all)
    }
}

impl Drop for Plan {
    fn drop(&mut self) {
        let file = self.file.get_mut().unwrap_or_else(PoisonError::into_inner);
        if file.is_rolled() {
            // Freeing the blocks of a large file would stall the thread that serves clients.
            let file = std::mem::replace(file, SpooledTempFile::new(0));
            drop(std::thread::Builder::new().spawn(|| drop(file)));
        }
    }
}

impl Step {
    /// Whether one of its keys would no longer expire with its directory.
    pub(super) fn has_lost_directory(&self, store: &Store) -> bool {
        let view = View::new(store, store.revision());
        !self.expiring_keys.iter().all(|key| view.expires_with_directory(key))
    }

    /// A key whose comparison fails. The reply to a transaction does not name it.
    pub(super) fn changed_key(&self, store: &Store) -> Option<Bytes> {
        let changed = self.txn.compare.iter().find(|compare| {
            let now = store.live_version(&compare.range.start);
            compare.operand != Operand::Mod(now.map_or(0, |now| now.revision().to_wire()))
        });
        changed.map(|compare| compare.range.start.clone())
    }
}

impl PlanWriter {
    /// Begins a plan for the keys from `start` on, whose preview has up to `limit` keys.
    pub(super) fn new(
        scope: Scope,
        start: Bytes,
        limit: usize,
        data_dir: &Path,
    ) -> Result<Self, Status> {
        let plan = Plan {
            scope,
            summary: UndoResponse::default(),
            command_bytes: HEADER_BYTES,
            start,
            first_object: None,
            first_conflict: None,
            steps: Vec::new(),
            file: Mutex::new(SpooledTempFile::new_in(MAX_MEMORY_BYTES, data_dir)),
        };
        Ok(Self {
            plan,
            step: Step::default(),
            step_bytes: 0,
            space: ScratchSpace::of(data_dir).map_err(file_error)?,
            objects: UndoneObjects::default(),
            previews: Default::default(),
            limit,
        })
    }

    /// Adds the next key. Keys must be in order.
    pub(super) fn add(&mut self, mut difference: Difference) -> Result<(), Status> {
        if difference.details.left_out.is_empty() {
            self.note_object(&mut difference.details);
        }
        let details = &difference.details;
        if !details.left_out.is_empty() {
            self.plan.summary.left_out += 1;
            self.previews[0].add(difference.details, self.limit);
            return Ok(());
        }
        self.add_write(&difference)?;
        if details.changed_again == 0 {
            self.previews[2].add(difference.details, self.limit);
            return Ok(());
        }
        self.plan.summary.changed_again += 1;
        self.plan.first_conflict.get_or_insert((details.key.clone(), details.changed_again));
        self.previews[1].add(difference.details, self.limit);
        Ok(())
    }

    /// Returns the plan, which restores the state at `revision`, and its preview. `backup_flags`
    /// are empty unless that state is from the backup.
    pub(super) fn finish(
        mut self,
        revision: Revision,
        backup_flags: &[String],
    ) -> Result<(Arc<Plan>, Vec<KeyDifference>), Status> {
        self.end_step()?;
        let summary = &mut self.plan.summary;
        summary.to_revision = revision.to_wire();
        summary.is_from_backup = !backup_flags.is_empty();
        summary.recover_command = self.objects.recover_command(revision, backup_flags);
        let mut preview = Preview::default();
        for details in self.previews.into_iter().flat_map(|preview| preview.keys) {
            preview.add(details, self.limit);
        }
        Ok((Arc::new(self.plan), preview.keys))
    }

    /// Counts a Kubernetes object, or leaves it out of a bulk write.
    fn note_object(&mut self, details: &mut KeyDifference) {
        let has_object = |version: &Version| is_object(&version.value);
        let was_object = details.before.as_ref().is_some_and(has_object);
        if !was_object && !details.now.as_ref().is_some_and(has_object) {
            return;
        }
        if self.plan.scope.target.is_bulk_write() {
            details.left_out = "the key is a Kubernetes object: use kubectl".to_owned();
            return;
        }
        self.plan.summary.kubernetes_objects += 1;
        self.plan.first_object.get_or_insert(details.key.clone());
        if was_object {
            self.objects.add(&details.key);
        }
    }

    fn add_write(&mut self, difference: &Difference) -> Result<(), Status> {
        let KeyDifference { key, before, .. } = &difference.details;
        // The key appears twice: in the comparison and in the operation.
        let mut bytes = OP_BYTES + 2 * key.len();
        if let Some(before) = before {
            bytes += before.value.len();
            self.plan.summary.restored += 1;
        } else {
            self.plan.summary.deleted += 1;
        }
        if self.step_bytes + bytes > STEP_BYTES {
            self.end_step()?;
        }
        self.step_bytes += bytes;
        self.plan.command_bytes += bytes;
        self.step.txn.compare.push(difference.condition());
        self.step.txn.success.push(difference.operation());
        if difference.needs_expiring_directory {
            self.step.expiring_keys.push(key.clone());
        }
        Ok(())
    }

    fn end_step(&mut self) -> Result<(), Status> {
        let step = std::mem::take(&mut self.step);
        let Some(first) = step.txn.compare.first() else { return Ok(()) };
        if self.plan.command_bytes > MAX_COMMAND_BYTES && self.space.is_used_up() {
            return Err(Status::resource_exhausted(
                "this member does not have enough disk space for a copy of the values: select \
                 fewer keys, or use another member",
            ));
        }
        let mut bytes = Vec::with_capacity(std::mem::take(&mut self.step_bytes));
        step.encode(&mut bytes);
        let content = Blob::new(bytes.into());
        let file = self.plan.file.get_mut().unwrap_or_else(PoisonError::into_inner);
        let offset = file.stream_position().map_err(file_error)?;
        file.write_all(&content.bytes).map_err(file_error)?;
        self.plan.steps.push(StoredStep {
            // A copy, because the key may be a part of a long request.
            first_key: Bytes::copy_from_slice(&first.range.start),
            op_count: step.txn.success.len(),
            offset,
            len: content.bytes.len(),
            crc: content.crc,
            growth_bytes: Operation::Txn(Box::new(step.txn)).growth_bytes().unwrap_or(0),
        });
        Ok(())
    }
}

impl Preview {
    fn add(&mut self, details: KeyDifference, limit: usize) {
        if self.keys.len() < limit && self.bytes < MAX_PREVIEW_BYTES {
            let versions = details.before.iter().chain(&details.now);
            self.bytes += versions.map(|version| version.value.len()).sum::<usize>();
            self.bytes += details.key.len();
            self.keys.push(details);
        }
    }
}

fn file_error(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(format!(
        "cannot use a temporary file in the data directory: {error}. Try another member"
    ))
}
