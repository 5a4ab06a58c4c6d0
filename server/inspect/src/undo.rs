//! Restores keys to an earlier state, in one transaction.
//!
//! The difference between two revisions becomes an ordinary transaction, so permissions, the quota
//! and watches work as for any other write, and older members can apply it. Keys and values are
//! read in pieces, between which other requests are served.
//!
//! UNDO-1: nothing is overwritten that was written after the difference was shown: the transaction
//!     requires that each key still has the version that was shown.
//! UNDO-2: a key that had a lease or a TTL is not restored without one, because it would never
//! expire.
//! UNDO-3: an object of Kubernetes is written or deleted only with `bypass_kubernetes`.
//! UNDO-4: a key that has or had a lease or a TTL is changed only with `with_leased_keys`. It may
//!     be a lock, whose holder would lose it without notice.

mod scope;

use bytes::Bytes;
use quorate_api::grpc::{self, framed, status};
use quorate_node::Pace;
use quorate_node::common_command_bytes;
use quorate_proto::inspect::{KeyDifference, UndoRequest, UndoResponse};
use quorate_proto::list::limit;
use quorate_recorder::version;
use quorate_store::command::{Compare, Op, Operand, Relation, Txn};
use quorate_store::{
    Key, KeyRange, Operation, Reply, Requester, Revision, Store, ValueError, Values,
};
use tonic::{Code, Status};

use crate::handlers::InspectApi;
use scope::{Difference, Scope};

/// Number of keys in a response.
const LIMIT: usize = 100;
/// A response ends once it has this many bytes of keys and values.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Longest transaction, in bytes. Members also send each other batches of this length under load.
const MAX_COMMAND_BYTES: usize = 16 << 20;
/// Bytes of an operation and a comparison without keys and values, at most; also those of a command
/// without them.
const OP_BYTES: usize = 64;
const HEADER_BYTES: usize = 1 << 10;

impl InspectApi<'_> {
    /// Answers `Undo`.
    pub(crate) async fn undo(
        &self,
        requester: &Requester,
        request: UndoRequest,
    ) -> Result<Bytes, Status> {
        // The policy lets learners serve all Inspect methods, but this one writes.
        if self.api.node.state().is_learner() {
            return Err(status::not_for_learner());
        }
        self.api.linearize().await?;
        let range = scope::range(&request);
        // Without a range, the keys are not known yet. `changed_keys` then checks each one.
        self.api
            .permit(requester, |_, rights| {
                range.as_ref().is_none_or(|range| rights.may_read(range))
            })
            .await?;
        let scope = Scope::new(self.api.node.reader(), &request).await?;
        let keys = scope.changed_keys(requester).await?;
        let differences = self.differences(&scope, &keys).await?;
        let operation = Operation::Txn(Box::new(txn(&differences)));
        // A preview needs the write permissions too, so that it shows only what can be undone.
        self.api.permit(requester, |store, _| store.permit(requester, &operation).is_ok()).await?;
        // Read before the write: a compaction could follow it.
        let preview = preview(&scope, &differences, limit(request.limit, LIMIT)).await?;
        let mut response = UndoResponse {
            header: Some(self.api.header(scope.now)),
            keys: preview,
            ..summary(&differences)
        };
        // Without `shown_revision`, the call is only a preview.
        if request.shown_revision > 0 && response.restored + response.deleted > 0 {
            if !request.bypass_kubernetes {
                refuse_kubernetes(&differences)?;
            }
            if !request.overwrite {
                refuse_changed_again(&differences)?;
            }
            // A size of 0 bypasses `--max-request-bytes`. `differences` has enforced the undo
            // limit.
            let proposed = self.api.propose(requester, 0, operation).await;
            let (header, reply) = proposed.map_err(explain_lease)?;
            match reply {
                Reply::Txn(reply) if reply.succeeded => {}
                Reply::Txn(_) => {
                    let changed = self.api.view(|store| changed_meanwhile(store, &differences));
                    return Err(changed.await);
                }
                other => return Err(status::mismatch(&other)),
            }
            response.header = Some(header);
            response.is_done = true;
        }
        Ok(framed(&response))
    }

    /// Compares `keys`, in order, and refuses more differences than fit into a transaction.
    async fn differences(&self, scope: &Scope, keys: &[Key]) -> Result<Vec<Difference>, Status> {
        let mut found = Vec::new();
        let mut bytes = HEADER_BYTES;
        let mut max_bytes = common_command_bytes(self.api.node.config());
        let mut pace = Pace::default();
        for key in keys {
            pace.wait(key).await;
            let Some(difference) = scope.difference(key, &mut pace).await? else {
                continue;
            };
            bytes += difference.bytes();
            // Look up the cluster's actual limit only if the common one is not enough.
            if bytes > max_bytes {
                max_bytes = self.longest_command().await;
            }
            if bytes > max_bytes {
                return Err(Status::resource_exhausted(format!(
                    "the changes are too large for one transaction (limit: {} MB): undo them in \
                     parts, by prefix or key range; the keys before \"{}\" fit",
                    max_bytes / 1_000_000,
                    key.escape_ascii()
                )));
            }
            found.push(difference);
        }
        Ok(found)
    }

    /// Length in bytes of the longest command that every member can log now, at most
    /// [`MAX_COMMAND_BYTES`].
    async fn longest_command(&self) -> usize {
        let accepted = self.api.node.inspector().longest_command().await;
        usize::try_from(accepted)
            .unwrap_or(usize::MAX)
            .min(MAX_COMMAND_BYTES)
            .max(common_command_bytes(self.api.node.config()))
    }
}

impl Difference {
    /// Bytes that it takes in the transaction, at most.
    fn bytes(&self) -> usize {
        // The key appears twice: in the comparison and in the operation.
        match &self.op {
            Ok(Op::Put(put)) => OP_BYTES + 2 * self.key.len() + put.value.bytes.len(),
            Ok(_) => OP_BYTES + 2 * self.key.len(),
            Err(_) => 0,
        }
    }

    fn describe(&self, store: &Store, values: &dyn Values) -> Result<KeyDifference, ValueError> {
        let written_at = |revision: Option<Revision>| {
            let found = revision.and_then(|revision| store.version_written_at(&self.key, revision));
            let found = found.map(|found| version(store, &self.key, found, values));
            found.transpose()
        };
        Ok(KeyDifference {
            key: Bytes::copy_from_slice(&self.key),
            before: written_at(self.before)?,
            now: written_at(self.now)?,
            changed_again: self.changed_again.map_or(0, Revision::to_wire),
            left_out: self.op.as_ref().err().cloned().unwrap_or_default(),
        })
    }
}

/// The transaction that restores all keys that are not left out.
fn txn(differences: &[Difference]) -> Txn {
    let mut txn = Txn::default();
    for difference in differences {
        let Ok(op) = &difference.op else { continue };
        // Require the version that was shown (UNDO-1). A missing key has the revision 0.
        txn.compare.push(Compare {
            range: KeyRange::point(Bytes::copy_from_slice(&difference.key)),
            relation: Relation::Equal,
            operand: Operand::Mod(difference.now.map_or(0, Revision::to_wire)),
        });
        txn.success.push(op.clone());
    }
    assert_eq!(txn.compare.len(), txn.success.len(), "UNDO-1: each write has its comparison");
    txn
}

/// The counts of a response.
fn summary(differences: &[Difference]) -> UndoResponse {
    let count = |is_counted: fn(&Difference) -> bool| {
        grpc::count(differences.iter().filter(|difference| is_counted(difference)).count() as u64)
    };
    UndoResponse {
        restored: count(|difference| matches!(difference.op, Ok(Op::Put(_)))),
        deleted: count(|difference| matches!(difference.op, Ok(Op::DeleteRange(_)))),
        left_out: count(|difference| difference.op.is_err()),
        changed_again: count(|difference| {
            difference.op.is_ok() && difference.changed_again.is_some()
        }),
        kubernetes_objects: count(|difference| difference.is_kubernetes),
        ..UndoResponse::default()
    }
}

/// The first differences with their values: those that need attention come first.
async fn preview(
    scope: &Scope,
    differences: &[Difference],
    limit: usize,
) -> Result<Vec<KeyDifference>, Status> {
    let mut ordered: Vec<_> = differences.iter().collect();
    // `false` sorts first, and the sort is stable, so each group stays in key order.
    ordered.sort_by_key(|difference| (difference.op.is_ok(), difference.changed_again.is_none()));
    let mut preview = Vec::new();
    let mut bytes = 0;
    for difference in ordered.into_iter().take(limit) {
        let describe = |store: &Store, values: &dyn Values| difference.describe(store, values);
        let described = scope.read(describe).await?;
        let versions = described.before.iter().chain(&described.now);
        bytes += described.key.len();
        bytes += versions.map(|version| version.value.len()).sum::<usize>();
        preview.push(described);
        if bytes >= MAX_RESPONSE_BYTES {
            break;
        }
    }
    Ok(preview)
}

fn refuse_kubernetes(differences: &[Difference]) -> Result<(), Status> {
    match differences.iter().find(|difference| difference.is_kubernetes) {
        None => Ok(()),
        Some(difference) => Err(Status::failed_precondition(format!(
            "\"{}\" is a Kubernetes object, so nothing was written: use `quoratectl recover`, or \
             set `bypass_kubernetes` to skip the API server's checks",
            difference.key.escape_ascii()
        ))),
    }
}

fn refuse_changed_again(differences: &[Difference]) -> Result<(), Status> {
    let mut restored = differences.iter().filter(|difference| difference.op.is_ok());
    let conflict =
        restored.find_map(|difference| Some((&difference.key, difference.changed_again?)));
    match conflict {
        None => Ok(()),
        Some((key, revision)) => Err(Status::failed_precondition(format!(
            "revision {revision} changed \"{}\" again: set `overwrite` to undo that \
             change too",
            key.escape_ascii()
        ))),
    }
}

/// Rewords the error for a lease that has ended between the preview and the transaction.
fn explain_lease(status: Status) -> Status {
    match status.code() {
        Code::NotFound => Status::failed_precondition(
            "a lease expired or was revoked after the preview, so nothing was written: preview \
             the undo again",
        ),
        _ => status,
    }
}

/// The error for a transaction whose comparisons failed.
fn changed_meanwhile(store: &Store, differences: &[Difference]) -> Status {
    // The reply does not say which comparison failed, so search for the key. The search misses a
    // key that was created and has since been deleted again.
    let changed = differences.iter().find(|difference| {
        let now = store.live_version(&difference.key).map(|now| now.revision());
        difference.op.is_ok() && now != difference.now
    });
    let key = changed
        .map_or_else(String::new, |difference| format!(" \"{}\"", difference.key.escape_ascii()));
    Status::failed_precondition(format!(
        "key{key} was changed after the preview, so nothing was written: preview the undo again"
    ))
}
