//! The writes of an undo, divided into steps.
//!
//! A small plan is in memory. A larger one is in a file without a name in the data directory, so
//! nothing is left if the process is killed.
//!
//! UNDO-8: no revision is larger than a client's request may be, and its events fit into the
//!     message that a gRPC client accepts by default, unless it has only one key.
//! UNDO-9: each key of v2 gets a revision of its own, because a v2 watcher sees only one event of a
//!     revision.

use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use quorate_history::{Difference, UndoneObjects};
use quorate_kubernetes::DecodeLimits;
use quorate_proto::inspect::{KeyDifference, UndoRequest, UndoResponse, Version};
use quorate_store::Revision;
use quorate_store::codec::{Read, Wire as _};
use quorate_store::command::Blob;
use tempfile::SpooledTempFile;
use tonic::Status;

use super::growth::{Forecast, Growth, PlannedGrowth};
use super::scope::Scope;
use super::step::{KeyWrite, Step};
use crate::backup_search::ScratchSpace;

/// The events of a revision, in bytes. Clients accept 4 MiB, and a message may have earlier events.
const MAX_EVENT_BYTES: usize = (4 << 20) - (256 << 10);
/// Bytes of an event with its previous version, without keys and values, at most.
const EVENT_BYTES: usize = 128;
/// A plan of more bytes is refused if the disk is short of space.
const SMALL_PLAN_BYTES: usize = 16 << 20;
/// The number of v2 keys in a step. Their transactions are in flight together.
const STEP_V2_KEYS: usize = 64;
/// A longer plan moves to a file, in bytes.
const MAX_MEMORY_BYTES: usize = 2 << 20;
/// A step has at most this many bytes, unless it has only one key.
const STEP_BYTES: usize = 512 << 10;
/// Bytes of an operation and a comparison without keys and values, at most.
const OP_BYTES: usize = 64;
/// The memory of an operation and a comparison that are decoded, copied and answered, in bytes.
const OP_MEMORY_BYTES: usize = 1_536;
/// A preview ends once it has this many bytes of keys and values.
const MAX_PREVIEW_BYTES: usize = 1 << 20;

/// What an undo writes.
pub(super) struct Plan {
    /// With the revisions that the plan compares.
    pub(super) scope: Scope,
    /// The counts and the source.
    pub(super) summary: UndoResponse,
    /// Whether it may be written as one transaction (UNDO-8, UNDO-9).
    pub(super) fits_one_revision: bool,
    /// How many of the conflicts would be restored. The others would be deleted.
    restored_conflicts: i64,
    /// It covers the keys from this one on.
    start: Bytes,
    first_object: Option<Bytes>,
    /// With the revision of the later change.
    first_conflict: Option<(Bytes, i64)>,
    steps: Vec<StoredStep>,
    file: Mutex<SpooledTempFile>,
}

/// What a plan is made for.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The number of keys in the preview.
    pub(super) preview_keys: usize,
    /// `--max-request-bytes`.
    pub(super) request_bytes: usize,
    /// Only decoding shows whether a JSON value is an object.
    pub(super) decoding: DecodeLimits,
}

/// The size of some writes.
#[derive(Clone, Copy, Default)]
struct Size {
    /// As a request, and as the events for a watcher with `prev_kv`, at most.
    request_bytes: usize,
    event_bytes: usize,
    v2_keys: usize,
}

/// Where a step is in the file.
struct StoredStep {
    first_key: Bytes,
    offset: u64,
    len: usize,
    op_count: usize,
    crc: u32,
    growth: PlannedGrowth,
}

/// Builds a plan and its preview. Its methods block.
pub(super) struct PlanWriter {
    plan: Plan,
    step: Step,
    step_size: Size,
    step_growth: PlannedGrowth,
    total_size: Size,
    space: ScratchSpace,
    objects: UndoneObjects,
    pub(super) forecast: Forecast,
    /// The first keys that are left out, that are conflicts, and of the others.
    previews: [Preview; 3],
    limits: Limits,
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

    /// What a step and each later one add to the state.
    pub(super) fn growth_from(
        &self,
        step: usize,
        keeps_newer: bool,
    ) -> impl Iterator<Item = Growth> + Clone {
        self.steps[step..].iter().map(move |step| step.growth.select(keeps_newer))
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

    /// The counts and the source, with or without the keys that were changed again.
    pub(super) fn summary(&self, keeps_newer: bool) -> UndoResponse {
        let mut summary = self.summary.clone();
        if keeps_newer {
            summary.restored -= self.restored_conflicts;
            summary.deleted -= summary.changed_again - self.restored_conflicts;
        }
        summary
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
            && !options.keep_newer
        {
            return Err(Status::failed_precondition(format!(
                "revision {revision} changed \"{}\" again: set `keep_newer` to leave such keys \
                 alone, or `overwrite` to undo those changes too",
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
            all.writes.extend(step.writes);
        }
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

impl Size {
    fn of(difference: &Difference) -> Self {
        let KeyDifference { key, before, now, .. } = &difference.details;
        let new_bytes = before.as_ref().map_or(0, |version| version.value.len());
        let old_bytes = now.as_ref().map_or(0, |version| version.value.len());
        // The key appears twice: in the comparison and the operation, and in both versions.
        Self {
            request_bytes: OP_BYTES + 2 * key.len() + new_bytes,
            event_bytes: EVENT_BYTES + 2 * key.len() + new_bytes + old_bytes,
            v2_keys: difference.is_from_v2.into(),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            request_bytes: self.request_bytes + other.request_bytes,
            event_bytes: self.event_bytes + other.event_bytes,
            v2_keys: self.v2_keys + other.v2_keys,
        }
    }

    fn fits_request(self, max_bytes: usize) -> bool {
        self.request_bytes <= max_bytes && self.event_bytes <= MAX_EVENT_BYTES
    }
}

impl PlanWriter {
    /// Begins a plan for the keys from `start` on. `summary` describes its target.
    pub(super) fn new(
        scope: Scope,
        start: Bytes,
        summary: UndoResponse,
        limits: Limits,
        data_dir: &Path,
    ) -> Result<Self, Status> {
        let plan = Plan {
            scope,
            summary,
            fits_one_revision: false,
            restored_conflicts: 0,
            start,
            first_object: None,
            first_conflict: None,
            steps: Vec::new(),
            file: Mutex::new(SpooledTempFile::new_in(MAX_MEMORY_BYTES, data_dir)),
        };
        Ok(Self {
            plan,
            step: Step::default(),
            step_size: Size::default(),
            step_growth: PlannedGrowth::default(),
            total_size: Size::default(),
            space: ScratchSpace::of(data_dir).map_err(file_error)?,
            objects: UndoneObjects::default(),
            forecast: Forecast::default(),
            previews: Default::default(),
            limits,
        })
    }

    /// Adds the next key, whose write would cause `growth`. Keys must be in order.
    pub(super) fn add(
        &mut self,
        mut difference: Difference,
        growth: PlannedGrowth,
    ) -> Result<(), Status> {
        if difference.details.left_out.is_empty() {
            self.note_object(&mut difference.details);
        }
        let details = &difference.details;
        if !details.left_out.is_empty() {
            self.plan.summary.left_out += 1;
            self.previews[0].add(difference.details, self.limits.preview_keys);
            return Ok(());
        }
        self.add_write(&difference)?;
        self.step_growth += growth;
        if details.changed_again == 0 {
            self.previews[2].add(difference.details, self.limits.preview_keys);
            return Ok(());
        }
        self.plan.summary.changed_again += 1;
        self.plan.restored_conflicts += i64::from(details.before.is_some());
        self.plan.first_conflict.get_or_insert((details.key.clone(), details.changed_again));
        self.previews[1].add(difference.details, self.limits.preview_keys);
        Ok(())
    }

    /// Returns the plan, which restores the state at `revision`, and its preview.
    pub(super) fn finish(
        mut self,
        revision: Revision,
    ) -> Result<(Arc<Plan>, Vec<KeyDifference>), Status> {
        self.end_step()?;
        let summary = &mut self.plan.summary;
        summary.operation_id = self.plan.scope.mark().operation_id;
        summary.v2_keys = self.total_size.v2_keys as i64;
        summary.recover_command = self.objects.recover_command(revision);
        self.plan.fits_one_revision = summary.restored + summary.deleted <= 1
            || (summary.v2_keys == 0 && self.total_size.fits_request(self.limits.request_bytes));
        let mut preview = Preview::default();
        for details in self.previews.into_iter().flat_map(|preview| preview.keys) {
            preview.add(details, self.limits.preview_keys);
        }
        Ok((Arc::new(self.plan), preview.keys))
    }

    /// Counts a Kubernetes object, or leaves it out of a bulk write.
    fn note_object(&mut self, details: &mut KeyDifference) {
        let limits = self.limits.decoding;
        let has_object = |version: &Version| limits.is_object_at(&details.key, &version.value);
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
        let summary = &mut self.plan.summary;
        if difference.details.before.is_some() {
            summary.restored += 1;
        } else {
            summary.deleted += 1;
        }
        let size = Size::of(difference);
        let grown = self.step_size.plus(size);
        let max_bytes = STEP_BYTES.min(self.limits.request_bytes);
        if !grown.fits_request(max_bytes) || grown.v2_keys > STEP_V2_KEYS {
            self.end_step()?;
        }
        self.step_size = self.step_size.plus(size);
        self.total_size = self.total_size.plus(size);
        self.step.writes.push(KeyWrite::new(difference));
        Ok(())
    }

    fn end_step(&mut self) -> Result<(), Status> {
        let step = std::mem::take(&mut self.step);
        let size = std::mem::take(&mut self.step_size);
        let Some(first) = step.writes.first() else { return Ok(()) };
        if self.total_size.request_bytes > SMALL_PLAN_BYTES && self.space.is_used_up() {
            return Err(Status::resource_exhausted(
                "this member does not have enough disk space for a copy of the values: select \
                 fewer keys, or use another member",
            ));
        }
        let mut bytes = Vec::with_capacity(size.request_bytes);
        step.encode(&mut bytes);
        let content = Blob::new(bytes.into());
        let file = self.plan.file.get_mut().unwrap_or_else(PoisonError::into_inner);
        let offset = file.stream_position().map_err(file_error)?;
        file.write_all(&content.bytes).map_err(file_error)?;
        self.plan.steps.push(StoredStep {
            // A copy, because the key may be a part of a long request.
            first_key: Bytes::copy_from_slice(first.key()),
            op_count: step.writes.len(),
            offset,
            len: content.bytes.len(),
            crc: content.crc,
            growth: std::mem::take(&mut self.step_growth),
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
