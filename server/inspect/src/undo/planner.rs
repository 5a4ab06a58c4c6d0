//! Finds the earlier state of an undo, and compares it with the current one.
//!
//! This runs on a thread, and reads the member's store in short steps.
//!
//! UNDO-6: a plan has only keys that the user may read now, and writes that the user may make now.
//!     The permissions in a backup count for nothing.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use quorate_api::grpc::status;
use quorate_backup::{BackupError, RecoveryTarget};
use quorate_history::{CompactedWrites, Difference, Moment, RevertedWrites, TargetKey, UndoRules};
use quorate_kubernetes::DecodeLimits;
use quorate_net::memory::CallMemory;
use quorate_node::{Pace, Pinned, Reader};
use quorate_proto::inspect::{KeyDifference, UndoResponse};
use quorate_store::command::Txn;
use quorate_store::{Key, KeyKind, KeyRange, Operation, ReadError, Refusal, Revision, Store};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

use super::growth::PlannedGrowth;
use super::plan::{Limits, Plan, PlanWriter};
use super::revert::find_writes;
use super::scope::{Scope, Target};
use super::snapshot::{Snapshot, SnapshotStore, compacted_meanwhile};
use crate::backup_search::{BackupReader, SearchError};
use crate::handlers::InspectApi;
use crate::moments::Past;

/// Limits the threads that plan from the store at the same time.
static PLANNERS: Semaphore = Semaphore::const_new(2);

/// A plan, and the keys of its preview.
type PlanResult = Result<(Arc<Plan>, Vec<KeyDifference>), Status>;

/// The request for a plan.
struct Planner {
    scope: Scope,
    /// Earlier keys were written by earlier steps.
    start: Bytes,
    limit: usize,
    reader: Arc<Reader>,
    runtime: Handle,
    data_dir: PathBuf,
    memory_bytes: u64,
    max_request_bytes: usize,
}

impl InspectApi<'_> {
    /// Plans the writes for the keys from `start` on. The preview has up to `limit` keys.
    pub(super) async fn plan(&self, mut scope: Scope, start: &Bytes, limit: usize) -> PlanResult {
        let node = &self.api.node;
        let undone = scope.target.undone();
        if let Target::At(moment @ Moment::Time(_), _) = &mut scope.target
            && let Past::InStore(revision) = self.find(*moment).await?
        {
            *moment = Moment::Revision(revision);
        }
        let pinned = pin_target(self.memory, node.reader(), &scope.target).await;
        let planner = Planner {
            scope,
            start: start.clone(),
            limit,
            reader: node.reader().clone(),
            runtime: Handle::current(),
            data_dir: node.config().data_dir.clone(),
            memory_bytes: self.memory_bytes,
            max_request_bytes: usize::try_from(node.config().max_request_bytes)
                .unwrap_or(usize::MAX),
        };
        match (pinned, self.backup.clone()) {
            (Ok(pinned), _) => planner.plan_from_store(self.memory, pinned).await,
            (Err(ReadError::Refused(Refusal::Compacted { .. })), Some(access)) => {
                let result =
                    access.run(self.memory, "get", |backup| planner.plan_from_backup(backup)).await;
                result.map_err(SearchError::into_status)?
            }
            (Err(ReadError::Refused(refusal)), _) => {
                Err(refused(undone, &refusal, node.config().backup.is_some()))
            }
            (Err(ReadError::Value(error)), _) => Err(status::value(error)),
        }
    }
}

/// Pins the earlier state; `None` for a bulk write.
async fn pin_target(
    memory: &CallMemory<'_>,
    reader: &Arc<Reader>,
    target: &Target,
) -> Result<Option<Pinned>, ReadError> {
    let Some(moment) = target.moment() else { return Ok(None) };
    let pinned = reader.read(memory, |store, _| {
        if let Some(undone) = target.undone() {
            store.resolve_revision(undone.to_wire())?;
        }
        // A time that the store has is a revision by now.
        let Moment::Revision(revision) = moment else {
            return Err(store.refuse_compacted(0).into());
        };
        Ok(Some(reader.pin_in(store, store.resolve_revision(revision.to_wire())?)))
    });
    pinned.await
}

impl Planner {
    async fn plan_from_store(self, memory: &CallMemory<'_>, pinned: Option<Pinned>) -> PlanResult {
        // The thread continues for a moment if the call is cancelled.
        let reservations = memory.keep();
        let (sender, receiver) = oneshot::channel();
        // Not a thread of the runtime, which would delay a shutdown.
        std::thread::spawn(move || {
            // Not in the call, which may pause with the permit while its client does not read.
            let permit = self.runtime.block_on(PLANNERS.acquire());
            let is_needed = || !sender.is_closed();
            let earlier = pinned.map(|pinned| self.snapshot(pinned, &is_needed));
            let result = self.plan(earlier, None, &is_needed);
            drop((permit, reservations));
            let _ = sender.send(result);
        });
        receiver.await.map_err(|_| Status::internal("the undo failed: see the member's log"))?
    }

    fn plan_from_backup(self, mut backup: BackupReader) -> Result<PlanResult, BackupError> {
        let target = &self.scope.target;
        let moment = target.moment().expect("a bulk write reads no history");
        // The state after a revision also has its keys, and their versions before it.
        let state = backup.restore_complete(target.undone().map_or(moment, Moment::Revision))?;
        let revision = match moment {
            Moment::Revision(revision) => revision,
            Moment::Time(_) => state.revision(),
        };
        if revision < state.source().oldest {
            return Err(BackupError::NotCovered(RecoveryTarget::Revision(revision.get())));
        }
        let is_needed = &*backup.is_needed.clone();
        let earlier = Snapshot { revision, store: SnapshotStore::Backup(&state), is_needed };
        Ok(self.plan(Some(earlier), Some(&mut backup), is_needed))
    }

    fn plan(
        mut self,
        earlier: Option<Snapshot<'_>>,
        mut backup: Option<&mut BackupReader>,
        is_needed: &dyn Fn() -> bool,
    ) -> PlanResult {
        let earlier = earlier.as_ref();
        let revision = earlier.map_or(Revision::ZERO, |earlier| earlier.revision);
        let now = self.snapshot(self.pin_shown(revision)?, is_needed);
        // The call that confirms the plan has these revisions.
        self.scope.shown = Some(now.revision);
        if let Target::At(moment, _) = &mut self.scope.target {
            *moment = Moment::Revision(revision);
        }
        let reverted = self.reverted_writes(earlier, &now, backup.as_deref_mut())?;
        let rules = self.scope.rules(now.revision, &reverted.revisions);
        let mut keys = self.keys(earlier, &now, reverted.keys)?;
        let mut summary = self.describe_target(earlier)?;
        if self.scope.only_permitted_keys {
            let readable = now.readable(&self.scope.requester, &keys)?;
            summary.has_hidden_keys = readable.len() < keys.len();
            keys = readable;
        }
        let compacted = self.compacted_writes(&keys, rules, &now, backup.as_deref_mut())?;
        summary.backup_problems = backup.map_or(Vec::new(), |backup| backup.problems.clone());
        let limits = Limits {
            preview_keys: self.limit,
            request_bytes: self.max_request_bytes,
            decoding: DecodeLimits::for_memory(self.memory_bytes),
        };
        let mut writer = PlanWriter::new(
            self.scope.clone(),
            self.start.clone(),
            summary,
            limits,
            &self.data_dir,
        )?;
        let mut rest = &keys[..];
        while !rest.is_empty() {
            let targets = self.targets(earlier, rest)?;
            let (step, later) = rest.split_at(targets.len());
            self.compare(&now, rules, &compacted, step, &targets, &mut writer)?;
            rest = later;
        }
        if let Some(earlier) = earlier {
            for path in self.skipped_directories(earlier, &now)? {
                writer.add(Difference::of_directory(&path), PlannedGrowth::default())?;
            }
        }
        writer.finish(revision)
    }

    /// The writes of the operation to revert; none for another target.
    fn reverted_writes(
        &self,
        earlier: Option<&Snapshot<'_>>,
        now: &Snapshot<'_>,
        backup: Option<&mut BackupReader>,
    ) -> Result<RevertedWrites, Status> {
        let Target::Reverted(operation, range) = &self.scope.target else {
            return Ok(RevertedWrites::default());
        };
        let range = range.as_ref();
        if backup.is_none() {
            let history = earlier.expect("an undo has an earlier state");
            return find_writes(*operation, range, now.revision, history, None);
        }
        let pin = self.reader.view(|store| self.reader.pin_in(store, store.oldest()));
        let history = self.snapshot(self.runtime.block_on(pin), now.is_needed);
        find_writes(*operation, range, now.revision, &history, backup)
    }

    /// Searches the backup for conflicts of which the store has no trace (UNDO-10).
    fn compacted_writes<'k>(
        &self,
        keys: &'k [Key],
        rules: UndoRules<'_>,
        now: &Snapshot<'_>,
        backup: Option<&mut BackupReader>,
    ) -> Result<CompactedWrites<'k>, Status> {
        let after = rules.conflicts_after.unwrap_or(now.revision);
        let mut writes = CompactedWrites::new(keys, after);
        let oldest = || self.runtime.block_on(self.reader.view(Store::oldest));
        if let Some(backup) = backup
            && after < oldest()
            && now.lacks_any(keys)?
            && let Err(error) = backup.collect(&mut writes, &oldest)
        {
            // The keys that it has not cleared are conflicts, which the preview shows.
            backup.note(error);
        }
        Ok(writes)
    }

    /// The empty v2 directories that exist only in one of the two states, and that the user may
    /// read. A transaction can only write keys.
    fn skipped_directories(
        &self,
        earlier: &Snapshot<'_>,
        now: &Snapshot<'_>,
    ) -> Result<Vec<Key>, Status> {
        let range = self.scope.target.range();
        let mut paths = match &self.scope.target {
            Target::Before(undone, _) => {
                earlier.changed_in(KeyKind::Dir, *undone..=*undone, range, |_, _| true)?
            }
            Target::At(..) => earlier.directories_changed_until(now, range)?,
            // These have written only keys.
            Target::Reverted(..) | Target::Deleted(_) | Target::Values(_) => Vec::new(),
        };
        paths.retain(|path| path[..] >= self.start[..]);
        paths.sort_unstable();
        paths.dedup();
        let mut skipped = Vec::new();
        for path in paths {
            let differs = match (earlier.has_directory(&path)?, now.has_directory(&path)?) {
                (true, false) => earlier.is_empty_below(&path)?,
                (false, true) => now.is_empty_below(&path)?,
                (true, true) | (false, false) => false,
            };
            let key = KeyRange::point(Bytes::copy_from_slice(&path));
            let requester = &self.scope.requester;
            if differs
                && now.read(|source| Ok(source.store.permit_read(requester, &key).is_ok()))?
            {
                skipped.push(path);
            }
        }
        Ok(skipped)
    }

    /// The fields of the preview that say where the earlier state is from.
    fn describe_target(&self, earlier: Option<&Snapshot<'_>>) -> Result<UndoResponse, Status> {
        let Some(earlier) = earlier else { return Ok(UndoResponse::default()) };
        let written = self.scope.target.undone().unwrap_or(earlier.revision);
        let written_at = earlier.read(|source| Ok(source.written_at(written)))?;
        Ok(UndoResponse {
            to_revision: earlier.revision.to_wire(),
            target_written_at: written_at.map_or(0, |time| time.0),
            is_from_backup: matches!(earlier.store, SnapshotStore::Backup(_)),
            ..UndoResponse::default()
        })
    }

    fn snapshot<'a>(&self, pinned: Pinned, is_needed: &'a dyn Fn() -> bool) -> Snapshot<'a> {
        let revision = pinned.revision();
        Snapshot { revision, store: SnapshotStore::Member(pinned, self.runtime.clone()), is_needed }
    }

    /// Pins the state that the user has previewed (UNDO-1), or else the latest one.
    fn pin_shown(&self, earlier: Revision) -> Result<Pinned, Status> {
        if self.scope.shown.is_some_and(|shown| shown < earlier) {
            let reason = "`shown_revision` is older than the target revision";
            return Err(Status::invalid_argument(reason));
        }
        let shown = self.scope.shown.map_or(0, Revision::to_wire);
        match self.runtime.block_on(self.reader.pin(shown)) {
            Ok((pinned, _)) => Ok(pinned),
            Err(Refusal::Compacted { .. }) => Err(compacted_meanwhile()),
            Err(refusal) => Err(Status::out_of_range(refusal.to_string())),
        }
    }

    /// The keys that may differ from their targets, in order.
    fn keys(
        &self,
        earlier: Option<&Snapshot<'_>>,
        now: &Snapshot<'_>,
        reverted_keys: Vec<Key>,
    ) -> Result<Vec<Key>, Status> {
        let earlier = || earlier.expect("an undo has an earlier state");
        let mut keys = match &self.scope.target {
            Target::Before(undone, range) => {
                earlier()
                    .changed_in(KeyKind::Key, *undone..=*undone, range.as_ref(), |_, _| true)?
            }
            Target::Reverted(..) => reverted_keys,
            Target::At(_, range) => {
                let mut keys = earlier().keys_not_in(Some(now), range)?;
                keys.extend(now.keys_not_in(Some(earlier()), range)?);
                keys
            }
            Target::Deleted(range) => now.keys_not_in(None, range)?,
            Target::Values(values) => values.keys().cloned().collect(),
        };
        keys.retain(|key| key[..] >= self.start[..]);
        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    /// The targets of as many of the first keys as fit into a step.
    fn targets(
        &self,
        earlier: Option<&Snapshot<'_>>,
        keys: &[Key],
    ) -> Result<Vec<TargetKey>, Status> {
        let target = &self.scope.target;
        if let Some(earlier) = earlier {
            let undone = target.undone();
            return earlier
                .read(|source| Ok(TargetKey::read(source, earlier.revision, undone, keys)?));
        }
        let value = |key| match target {
            Target::Values(values) => values.get(key).cloned(),
            Target::Before(..) | Target::Reverted(..) | Target::At(..) | Target::Deleted(_) => None,
        };
        let mut pace = Pace::default();
        let keys = keys.iter().take_while(|key| pace.admit(key));
        Ok(keys.map(|key| TargetKey::new(key.clone(), value(key))).collect())
    }

    /// Adds the keys that differ from their targets to the plan.
    fn compare(
        &self,
        now: &Snapshot<'_>,
        rules: UndoRules<'_>,
        compacted: &CompactedWrites<'_>,
        keys: &[Key],
        targets: &[TargetKey],
        writer: &mut PlanWriter,
    ) -> Result<(), Status> {
        let mut done = 0;
        while done < targets.len() {
            let writes = now.read(|source| {
                let mut differences = Difference::read(source, rules, compacted, &targets[done..])?;
                self.permit(source.store, &keys[done..][..differences.len()], &mut differences)?;
                let writes = differences.into_iter().map(|difference| {
                    let difference = difference?;
                    let is_conflict = difference.details.changed_again > 0;
                    let growth =
                        writer.forecast.add(source.store, &difference.operation(), is_conflict);
                    Some((difference, growth))
                });
                Ok(writes.collect::<Vec<_>>())
            })?;
            done += writes.len();
            for (difference, growth) in writes.into_iter().flatten() {
                writer.add(difference, growth)?;
            }
        }
        Ok(())
    }

    /// Checks the user's permissions (UNDO-6). A preview needs those to write, too, so that it
    /// shows only what can be undone.
    fn permit(
        &self,
        store: &Store,
        keys: &[Key],
        differences: &mut [Option<Difference>],
    ) -> Result<(), Refusal> {
        let requester = &self.scope.requester;
        let rights = store.auth().rights(requester)?;
        if rights.is_root() {
            return Ok(());
        }
        if self.scope.only_permitted_keys {
            for Difference { details, .. } in differences.iter_mut().flatten() {
                if !rights.may_write(&KeyRange::point(details.key.clone())) {
                    details.left_out = "you may not write this key".to_owned();
                }
            }
        }
        // That a key needs no write also says something about its value.
        for key in keys {
            store.permit_read(requester, &KeyRange::point(Bytes::copy_from_slice(key)))?;
        }
        let writes = differences.iter().flatten().filter(|one| one.details.left_out.is_empty());
        let txn = Txn { success: writes.map(Difference::operation).collect(), ..Txn::default() };
        Ok(store.permit(requester, &Operation::Txn(Box::new(txn)))?)
    }
}

/// The error for a target that the store does not have.
fn refused(undone: Option<Revision>, refusal: &Refusal, has_backup: bool) -> Status {
    let Refusal::Compacted { requested, oldest } = refusal else {
        return Status::out_of_range(refusal.to_string());
    };
    let reason = match undone {
        // The store reports the pinned revision, but the user asked about the one after it.
        Some(undone) => format!(
            "the state before revision {undone} has been compacted: only revisions after {oldest} \
             can be undone"
        ),
        None if *requested == 0 => {
            format!("that time is compacted; the oldest revision is {oldest}")
        }
        None => refusal.to_string(),
    };
    let advice =
        if has_backup { ". A user with the root role can undo from the backup" } else { "" };
    Status::out_of_range(reason + advice)
}
