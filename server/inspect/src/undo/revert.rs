//! Finds what an earlier undo or bulk write has written, in the backup and in the store's history.

use quorate_history::{
    OperationRef, OperationWrites, RevertError, RevertedWrites, WriteCollector as _,
};
use quorate_store::{KeyKind, KeyRange, Revision};
use tonic::Status;

use super::snapshot::Snapshot;
use crate::backup_search::{BackupReader, SearchError};

/// Returns all keys and revisions that an operation has written up to `now`. `history` is the
/// member's store, pinned at the operation's preview or, if that is compacted, where its history
/// begins. `backup` has the revisions in between.
pub(super) fn find_writes(
    operation: OperationRef,
    range: Option<&KeyRange>,
    now: Revision,
    history: &Snapshot<'_>,
    backup: Option<&mut BackupReader>,
) -> Result<RevertedWrites, Status> {
    let preview = operation.shown;
    let mut writes = OperationWrites::new(operation, range, now);
    if let Some(backup) = backup {
        let result = backup.collect(&mut writes, &|| history.revision);
        result.map_err(|error| SearchError::from(error).into_status())?;
    }
    // The operation may have written more in a gap (UNDO-11).
    if writes.end() < history.revision {
        let cause = format!("the backup lacks revision {}", writes.end().next());
        return Err(unknown_steps(preview, &cause));
    }
    let revisions = writes.end().next()..=now;
    let keys = history.changed_in(KeyKind::Key, revisions, range, |store, revision| {
        writes.admit(store, revision)
    })?;
    let mut reverted = writes.finish().map_err(|error| refused(preview, error))?;
    reverted.keys.extend(keys);
    Ok(reverted)
}

fn refused(preview: Revision, error: RevertError) -> Status {
    match error {
        RevertError::UnknownSteps => unknown_steps(
            preview,
            "a restore from a snapshot loses that, and before `quoratectl upgrade finish` so does a \
             restart. Try another member",
        ),
        RevertError::NoSuchOperation(id) => Status::not_found(format!(
            "found no write of operation {id} after revision {preview}: check both numbers and the \
             prefix. A restore from a snapshot loses the IDs of operations"
        )),
        RevertError::Ambiguous(ids) => {
            let flags: String = ids.iter().map(|id| format!("--operation {id}, or ")).collect();
            Status::failed_precondition(format!(
                "several undos or bulk writes began after revision {preview}: select one with \
                 {flags}--prefix"
            ))
        }
    }
}

fn unknown_steps(preview: Revision, cause: &str) -> Status {
    Status::out_of_range(format!(
        "this member no longer knows which writes after revision {preview} belong to that operation: \
         {cause}. `quoratectl undo --to {preview} --prefix PREFIX` also reverts them, but with all \
         that others have written there"
    ))
}
