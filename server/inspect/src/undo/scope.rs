//! Which keys a request concerns, and which state they are to get.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::grpc::status;
use quorate_history::{Moment, OperationRef, UndoRules};
use quorate_proto::inspect::{BulkWriteRequest, UndoRequest};
use quorate_proto::recipes::below;
use quorate_store::codec::Wire as _;
use quorate_store::command::{Blob, UndoMark, UndoTarget};
use quorate_store::{Key, KeyRange, Refusal, Requester, Revision, UnixMs};
use tonic::Status;

/// The memory of an imported key beside its bytes and those of its value.
const VALUE_BYTES: usize = 160;

/// Why UNDO-4 leaves a key out of an undo, and out of a bulk write.
const LEASED: &str =
    "the key has or had a lease or TTL and may be a lock (see `undo --with-leased-keys`)";
const LEASED_IN_BULK: &str = "the key has or had a lease or TTL and may be a lock";

/// Everything that a plan depends on.
#[derive(Clone, PartialEq)]
pub(super) struct Scope {
    pub(super) requester: Requester,
    pub(super) target: Target,
    /// The revision of the preview; `None` in the request for one.
    pub(super) shown: Option<Revision>,
    /// Later changes are conflicts; `None` for those after the undone revision.
    newer_than: Option<Revision>,
    with_leased_keys: bool,
    /// Keys that the user may not read or write are left out, instead of failing the plan.
    pub(super) only_permitted_keys: bool,
    import_id: u32,
    /// Whether the cluster's data format has operation IDs.
    pub(super) has_operation_id: bool,
}

/// The state that keys are to get.
#[derive(Clone, PartialEq)]
pub(super) enum Target {
    /// That before a revision, for the keys that it has changed: all, or those in a range.
    Before(Revision, Option<KeyRange>),
    /// That at the preview of an earlier undo, for the keys that this undo has written.
    Reverted(OperationRef, Option<KeyRange>),
    /// That at a moment.
    At(Moment, KeyRange),
    Deleted(KeyRange),
    Values(BTreeMap<Key, Bytes>),
}

impl Scope {
    pub(super) fn of_undo(requester: &Requester, request: &UndoRequest) -> Result<Self, Status> {
        let range = KeyRange::from_wire(request.key.clone(), request.range_end.clone()).ok();
        let shown = Revision::from_wire(request.shown_revision);
        let mut moment = Revision::from_wire(request.to_revision).map(Moment::Revision);
        // A time could mean another revision than it did in the preview.
        if request.to_time > 0 && shown.is_none() {
            moment.get_or_insert(Moment::Time(UnixMs(request.to_time)));
        }
        let reverted = Revision::from_wire(request.revert_revision);
        let target = match (Revision::from_wire(request.revision), reverted, moment, range) {
            (Some(undone), None, None, range) => Target::Before(undone, range),
            (None, Some(shown), None, range) => {
                Target::Reverted(OperationRef { shown, id: request.revert_operation_id }, range)
            }
            (None, None, Some(moment), Some(range)) => Target::At(moment, range),
            _ => {
                let reason = "set either `revision`, `revert_revision`, or `to_revision` and `key`";
                return Err(Status::invalid_argument(reason));
            }
        };
        if request.revert_operation_id != 0 && reverted.is_none() {
            return Err(Status::invalid_argument("`revert_operation_id` needs `revert_revision`"));
        }
        Ok(Self {
            requester: requester.clone(),
            target,
            shown,
            newer_than: Revision::from_wire(request.newer_than_revision),
            with_leased_keys: request.with_leased_keys,
            only_permitted_keys: request.only_permitted_keys,
            import_id: 0,
            has_operation_id: false,
        })
    }

    pub(super) fn of_bulk_write(
        requester: &Requester,
        request: &BulkWriteRequest,
    ) -> Result<Self, Status> {
        if request.delete_prefix.is_empty() == request.puts.is_empty() {
            return Err(Status::invalid_argument("set either `delete_prefix` or `puts`"));
        }
        let mut values = BTreeMap::new();
        for put in &request.puts {
            if put.key.is_empty() {
                return Err(status::refused(Refusal::EmptyKey));
            }
            if values.insert(Key::from(&put.key[..]), put.value.clone()).is_some() {
                let reason = format!("key \"{}\" appears twice", put.key.escape_ascii());
                return Err(Status::invalid_argument(reason));
            }
        }
        let target = if values.is_empty() {
            Target::Deleted(below(&request.delete_prefix))
        } else {
            Target::Values(values)
        };
        let shown = Revision::from_wire(request.shown_revision);
        Ok(Self {
            requester: requester.clone(),
            target,
            shown,
            newer_than: None,
            with_leased_keys: false,
            only_permitted_keys: false,
            import_id: request.import_id,
            has_operation_id: false,
        })
    }

    /// The mark of the transactions that write the plan.
    pub(super) fn mark(&self) -> UndoMark {
        let target = match self.target {
            Target::Before(undone, _) => UndoTarget::Before(undone),
            Target::At(Moment::Revision(revision), _) => UndoTarget::At(revision),
            Target::Reverted(operation, _) => UndoTarget::At(operation.shown),
            Target::At(Moment::Time(_), _) => unreachable!("the planner resolves the time"),
            Target::Deleted(_) | Target::Values(_) => UndoTarget::Bulk,
        };
        let shown = self.shown.expect("a plan has the revision of its preview");
        UndoMark { target, shown, operation_id: self.operation_id(target), is_for_v2: false }
    }

    /// A checksum of the user and the request, so that each member finds the same ID for each step.
    /// It omits the keys of an import, which differ between its calls.
    fn operation_id(&self, target: UndoTarget) -> u32 {
        if !self.has_operation_id {
            return 0;
        }
        let mut bytes = Vec::new();
        target.encode(&mut bytes);
        self.import_id.encode(&mut bytes);
        self.target.reverted().map_or(0, |operation| operation.id).encode(&mut bytes);
        self.target.range().cloned().encode(&mut bytes);
        if let Requester::User { name, .. } = &self.requester {
            bytes.extend(name.as_bytes());
        }
        Blob::new(bytes.into()).crc.max(1)
    }

    /// How keys are compared with their state at `now`. `reverted` has the revisions to revert.
    pub(super) fn rules<'a>(&self, now: Revision, reverted: &'a [Revision]) -> UndoRules<'a> {
        let reason = if self.target.is_bulk_write() { LEASED_IN_BULK } else { LEASED };
        let leased_reason = (!self.with_leased_keys).then_some(reason);
        let reverted_after = self.target.reverted().map(|operation| operation.shown);
        let conflicts_after = self.newer_than.or(self.target.undone()).or(reverted_after);
        UndoRules { conflicts_after, reverted, now, leased_reason }
    }
}

impl Target {
    /// The memory of its keys and values, in bytes.
    pub(super) fn memory_bytes(&self) -> usize {
        let Self::Values(values) = self else { return 0 };
        values.iter().map(|(key, value)| VALUE_BYTES + key.len() + value.len()).sum()
    }

    /// The range that the request names, if any.
    pub(super) fn range(&self) -> Option<&KeyRange> {
        match self {
            Self::Before(_, range) | Self::Reverted(_, range) => range.as_ref(),
            Self::At(_, range) | Self::Deleted(range) => Some(range),
            Self::Values(_) => None,
        }
    }

    pub(super) fn undone(&self) -> Option<Revision> {
        match self {
            Self::Before(undone, _) => Some(*undone),
            Self::Reverted(..) | Self::At(..) | Self::Deleted(_) | Self::Values(_) => None,
        }
    }

    /// The operation whose steps are reverted.
    pub(super) fn reverted(&self) -> Option<OperationRef> {
        match self {
            Self::Reverted(operation, _) => Some(*operation),
            Self::Before(..) | Self::At(..) | Self::Deleted(_) | Self::Values(_) => None,
        }
    }

    /// When the keys had this state; `None` for a bulk write.
    pub(super) fn moment(&self) -> Option<Moment> {
        match self {
            // Nothing was written before revision 2.
            Self::Before(undone, _) => {
                Some(Moment::Revision(undone.previous().max(Revision::FIRST)))
            }
            Self::Reverted(operation, _) => Some(Moment::Revision(operation.shown)),
            Self::At(moment, _) => Some(*moment),
            Self::Deleted(_) | Self::Values(_) => None,
        }
    }

    pub(super) fn is_bulk_write(&self) -> bool {
        self.moment().is_none()
    }
}
