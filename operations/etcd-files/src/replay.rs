//! A store in memory to which requests of etcd's log are applied.
//!
//! It refuses what etcd refused, and has the same revisions.

mod txn;

use std::borrow::Cow;

use bytes::Bytes;
use quorate_store::command::{Op, Proposal, RequestId, RequestLimits, Txn};
use quorate_store::mirror::{Batch, Change};
use quorate_store::{
    AlarmKind, BytesError, ClusterTime, Command, InlineValue, KeyKind, KeyVersion, LogPosition,
    Operation, Reply, Requester, Revision, Store, UnixMs, Value, ValueAt, ValueError, Values,
};

use super::database::Row;
use super::error::ImportError;
use super::request::Request;
use super::wal::Entry;

/// Segments from this number on are not files: each is one command in memory.
const IN_MEMORY: u32 = 1 << 31;
const NO_LIMIT: RequestLimits = RequestLimits { max_txn_ops: usize::MAX };

/// A store with its values.
#[derive(Default)]
pub(crate) struct Replay<'a> {
    pub(crate) store: Store,
    values: Memory<'a>,
}

#[derive(Default)]
struct Memory<'a> {
    /// Commands, and values that the store had before.
    segments: Vec<Bytes>,
    /// Values in a journal.
    journal: Option<&'a dyn Values>,
}

impl Memory<'_> {
    fn add(&mut self, bytes: Bytes) -> LogPosition {
        let number = u32::try_from(self.segments.len()).expect("fewer entries than 2^31");
        self.segments.push(bytes);
        LogPosition { segment: IN_MEMORY + number, offset: 0 }
    }
}

impl Values for Memory<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let Some(number) = at.segment.checked_sub(IN_MEMORY) else {
            return self.journal.ok_or(BytesError::Missing)?.read(at);
        };
        let segment = self.segments.get(number as usize);
        let bytes =
            segment.and_then(|bytes| bytes.get(at.offset as usize..)?.get(..at.len as usize));
        bytes.map(Cow::Borrowed).ok_or(BytesError::Missing)
    }
}

impl<'a> Replay<'a> {
    /// Begins with a store whose values are in `journal`.
    pub(crate) fn new(store: Store, journal: &'a dyn Values) -> Self {
        Self { store, values: Memory { segments: Vec::new(), journal: Some(journal) } }
    }

    /// Adds a value for a store that is about to be set.
    pub(crate) fn add_value(&mut self, value: Bytes) -> Value {
        if let Some(inline) = InlineValue::new(&value) {
            return Value::Inline(inline);
        }
        let LogPosition { segment, offset } = self.values.add(value.clone());
        Value::Logged(ValueAt::of(segment, offset, &value))
    }

    /// Applies entries to the v3 store, whose cluster time is `time`.
    pub(crate) fn apply_entries(
        &mut self,
        entries: &[Entry],
        time: ClusterTime,
    ) -> Result<(), ImportError> {
        let requests = entries.iter().filter(|entry| entry.kind == 0);
        let requests = requests.filter_map(|entry| Request::read(entry.data.clone()).ok());
        let auth_revisions = requests.map(|request| request.auth_revision());
        let max_auth_revision = auth_revisions.fold(self.store.auth().revision(), u64::max);
        entries.iter().try_for_each(|entry| self.apply_entry(entry, time, max_auth_revision))
    }

    /// `max_auth_revision` is the highest that etcd's files contain.
    fn apply_entry(
        &mut self,
        entry: &Entry,
        time: ClusterTime,
        max_auth_revision: u64,
    ) -> Result<(), ImportError> {
        if entry.kind != 0 || entry.data.is_empty() {
            return Ok(());
        }
        let index = entry.index;
        let mut salt = [0; 16];
        salt[..8].copy_from_slice(&entry.term.to_le_bytes());
        salt[8..].copy_from_slice(&index.to_le_bytes());
        let request = Request::read(entry.data.clone());
        let command = request.and_then(|request| request.command(time, salt));
        let command = command.map_err(|error| ImportError::Entry { index, error })?;
        let Some((requester, operation)) = command else {
            return Ok(());
        };
        let is_full = self.store.is_raised(AlarmKind::NoSpace);
        // Versions of etcd count changes of users differently. So only a revision that etcd has
        // confirmed makes a login outdated: otherwise an acknowledged write could be dropped.
        let auth = self.store.auth();
        let is_outdated = matches!(requester, Requester::User { revision, .. }
            if auth.is_enabled() && revision < auth.revision().min(max_auth_revision));
        match &operation {
            // etcd refuses these after any change of users or roles; the store keeps the login.
            Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_) if is_outdated => {}
            // The store allows a revocation, so that leases expire. etcd refuses both.
            Operation::LeaseRevoke { .. } | Operation::Txn(_)
                if self.store.is_raised(AlarmKind::Corrupt) => {}
            // Under NOSPACE, etcd refuses only puts that are not nested.
            Operation::Txn(txn) if is_full && has_own_put(txn) => {}
            Operation::Txn(txn) if is_full || txn.check(NO_LIMIT).is_err() => {
                if self.store.permit(&requester, &operation).is_ok() {
                    self.apply_as_etcd(txn, time)?;
                }
            }
            _ => drop(self.apply(&requester, &operation, time, UnixMs(0))?),
        }
        Ok(())
    }

    /// Applies a transaction that the store may refuse although etcd has accepted it.
    fn apply_as_etcd(&mut self, txn: &Txn, time: ClusterTime) -> Result<(), ValueError> {
        let writes = txn::writes(&self.store, &self.values, txn)?;
        if writes.is_empty() {
            return Ok(());
        }
        let operation = Operation::Mirror(Change::Write(Batch {
            after: self.store.revision(),
            revision: self.store.revision().next(),
            compacted: -1,
            leases: Vec::new(),
            writes,
        }));
        // The store refers to long values by their positions in an encoded command.
        let bytes = Proposal::new(RequestId::default(), UnixMs(0), &operation).stamp(time);
        let command = Command::decode(&bytes).expect("each key is written once");
        let Operation::Mirror(Change::Write(batch)) = command.operation else {
            unreachable!("a command is decoded as it was encoded");
        };
        self.store.import_revision(batch, self.values.add(bytes));
        Ok(())
    }

    /// Applies a command. Returns `None` if the store refuses it, as etcd did.
    pub(crate) fn apply(
        &mut self,
        requester: &Requester,
        operation: &Operation,
        time: ClusterTime,
        wall: UnixMs,
    ) -> Result<Option<Reply>, ValueError> {
        let proposal = Proposal::requested_by(requester, RequestId::default(), wall, operation);
        let bytes = proposal.stamp(time);
        let Ok(command) = Command::decode(&bytes) else {
            return Ok(None);
        };
        let position = self.values.add(bytes);
        let outcome = self.store.apply(command, position, &self.values)?;
        Ok(outcome.result.ok())
    }

    /// All versions of keys after `revision`, in order.
    pub(crate) fn versions_after(
        &self,
        revision: Revision,
    ) -> impl Iterator<Item = Result<Row, ValueError>> {
        let changes = self.store.changes(revision.next());
        let key_changes = changes.filter(|change| matches!(change.kind, KeyKind::Key));
        key_changes.filter_map(|change| {
            let version = self.store.version_written_at(change.key, change.revision)?;
            Some(self.row(change.key, version))
        })
    }

    /// A version with its value.
    pub(crate) fn row(&self, key: &[u8], version: &KeyVersion) -> Result<Row, ValueError> {
        Ok(Row {
            key: Bytes::copy_from_slice(key),
            value: Bytes::from(version.read(key, &self.values)?.into_owned()),
            version: version.with_value(Value::empty()).into(),
        })
    }
}

/// Whether a branch has a put outside of nested transactions.
fn has_own_put(txn: &Txn) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure);
    ops.any(|op| matches!(op, Op::Put(_)))
}
