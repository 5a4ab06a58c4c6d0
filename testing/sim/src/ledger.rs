//! The committed log, as reported by the first member that applied each entry. Every member is
//! checked against it.
//!
//! LEDGER-1: all members apply the same entry at an index, always with the same result (P1, P3).
//!
//! LEDGER-2: the result of a request is that of a simple model (P3), and nothing expires early
//! (P5).
//!
//! LEDGER-3: members at the same index have the same state, row by row, except for the positions of
//! values (STORE-1).

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_log::EntryAt;
use quorate_member::{Committed, Purged, StateMachine};
use quorate_store::command::{Operation, RequestId};
use quorate_store::{
    BytesError, ClusterTime, Command, KeyVersion, MemberInfo, Outcome, ReplicatedState, ValueAt,
    Values, key_row, key_versions,
};

use crate::compare::{check_revision, check_state, rows};
use crate::member::SimMember;
use crate::requests::Requests;
use crate::rng::Rng;
use quorate_model::{Model, Times};

/// Index of the first entry: a fresh cluster starts at index 1.
const FIRST: u64 = 2;

#[derive(Debug)]
pub(crate) struct Ledger {
    pub(crate) model: Model,
    first: Vec<MemberInfo>,
    entries: Vec<Arc<Entry>>,
    /// Applies every entry, with the values in `entries`.
    reference: StateMachine,
}

#[derive(Debug)]
struct Entry {
    entry: Committed,
    outcome: Option<(RequestId, Outcome)>,
    digest: u64,
    /// The revision after it.
    revision: u64,
    /// When its request was sent; 0 unless a client has sent it.
    sent_ms: u64,
}

/// A command that was applied for the first time.
#[derive(Debug)]
pub(crate) struct NewCommand {
    pub(crate) index: u64,
    pub(crate) operation: Operation,
    pub(crate) is_ok: bool,
}

impl Ledger {
    /// For a cluster with these initial members.
    pub(crate) fn new(first: Vec<MemberInfo>) -> Self {
        Self {
            model: Model::with_members(first.clone()),
            entries: Vec::new(),
            reference: StateMachine::genesis(first.clone()),
            first,
        }
    }

    pub(crate) fn last_index(&self) -> u64 {
        FIRST - 1 + self.entries.len() as u64
    }

    pub(crate) fn state(&self) -> &ReplicatedState {
        self.reference.state()
    }

    pub(crate) fn time(&self) -> ClusterTime {
        self.reference.time()
    }

    pub(crate) fn format(&self) -> u8 {
        self.reference.format()
    }

    fn entry(&self, index: u64) -> Option<&Arc<Entry>> {
        self.entries.get(usize::try_from(index.checked_sub(FIRST)?).ok()?)
    }

    /// The digest of the state at an index; `None` if no member has applied it.
    pub(crate) fn digest_at(&self, index: u64) -> Option<u64> {
        self.entry(index).map(|entry| entry.digest)
    }

    /// An entry, the revision after it, and a time in milliseconds at which it did not exist yet.
    pub(crate) fn committed(&self, index: u64) -> Option<(Committed, u64, u64)> {
        let known = self.entry(index)?;
        Some((known.entry.clone(), known.revision, known.sent_ms))
    }

    /// The result of an entry's request.
    pub(crate) fn outcome(&self, index: u64) -> Option<&Outcome> {
        let (_, outcome) = self.entry(index)?.outcome.as_ref()?;
        Some(outcome)
    }

    /// Checks an applied entry. Returns its command if it is new.
    pub(crate) fn applied(
        &mut self,
        member_id: u64,
        entry: &Committed,
        outcome: Option<&Outcome>,
        now_ms: u64,
        requests: &mut Requests,
    ) -> Option<NewCommand> {
        let index = entry.index;
        let (known, new) = match self.entry(index).cloned() {
            Some(known) => (known, None),
            None => self.append(entry, now_ms, requests),
        };
        let of = |entry: &Committed| (entry.index, entry.term, entry.data.clone());
        let (found, expected) = (of(entry), of(&known.entry));
        assert_eq!(found, expected, "P1, LEDGER-1: entry {index} on member {member_id}");
        if let (Some(outcome), Some((_, expected))) = (outcome, &known.outcome) {
            assert_eq!(outcome, expected, "P3: the result of entry {index} on member {member_id}");
        }
        new
    }

    fn append(
        &mut self,
        entry: &Committed,
        now_ms: u64,
        requests: &mut Requests,
    ) -> (Arc<Entry>, Option<NewCommand>) {
        let index = entry.index;
        assert_eq!(index, self.last_index() + 1, "P1: a gap in the log");
        let (segment, offset) = (u32::try_from(index).expect("small"), 0);
        let entry = Committed { location: Some(EntryAt { segment, offset }), ..entry.clone() };
        // An empty entry has no command.
        let command = (!entry.data.is_empty()).then(|| Command::decode(&entry.data));
        let command = command.map(|command| command.expect("a committed entry is a command"));
        let sent = command.as_ref().map_or(0, |command| requests.committed(command, index, now_ms));
        let is_internal = (command.as_ref()).is_none_or(|command| command.id.counter == 0);
        let known = |outcome, state: &ReplicatedState| {
            Arc::new(Entry {
                entry: entry.clone(),
                outcome,
                digest: state.digest(),
                revision: state.store().revision().get(),
                sent_ms: if is_internal { 0 } else { sent },
            })
        };
        self.entries.push(known(None, self.reference.state()));
        let before = self.time();
        let batch = [entry.clone()];
        let applied = self.reference.apply(&batch, &Archive(&self.entries));
        let mut outcomes = applied.expect("a committed entry can be applied").outcomes;
        let outcome = outcomes.pop();
        let known = known(outcome.clone(), self.reference.state());
        self.entries.pop();
        self.entries.push(known.clone());
        let Some(((_, outcome), command)) = outcome.zip(command) else {
            return (known, None);
        };
        assert!(command.time >= before, "P5: cluster time steps back");
        let times = Times { sent, now: now_ms };
        let expected = self.model.apply(&command, times);
        let operation = command.operation;
        assert_eq!(outcome, expected, "P3, LEDGER-2: entry {index}: {operation:?}");
        let new = NewCommand { index, operation, is_ok: outcome.result.is_ok() };
        (known, Some(new))
    }

    /// Checks the committed entries on the disk of a member that starts.
    pub(crate) fn reopened(&self, member_id: u64, entries: &[Committed], to: u64) {
        for entry in entries.iter().filter(|entry| entry.index <= to) {
            let known = self.entry(entry.index);
            // It may be committed but not applied by any member yet.
            let Some(known) = known else { continue };
            let of = (known.entry.term, &known.entry.data);
            let found = (entry.term, &entry.data);
            let index = entry.index;
            assert_eq!(found, of, "P1: entry {index} has changed on member {member_id}");
        }
    }

    /// Compares reads with the model: fully if the member has applied everything,
    /// otherwise at two revisions.
    pub(crate) fn check_reads(&self, member: &SimMember, rng: &mut Rng) {
        let (state, (applied, _)) = (member.state_machine.state(), member.state_machine.applied());
        let store = state.store();
        let model = &self.model;
        if store.is_paused() && !member.has_diverged {
            let digest = self.digest_at(applied);
            assert!(digest.is_none_or(|digest| digest == state.digest()), "SLICE-1: the digest");
        }
        if applied == self.last_index() && !store.is_paused() {
            check_state(model, store, &member.values, rng);
        } else if store.revision().get() > 0 && !state.members().is_empty() {
            let oldest = store.oldest().get().max(1);
            let span = store.revision().get() - oldest + 1;
            let past = oldest + rng.below(span);
            for revision in [past, store.revision().get()] {
                check_revision(model, store, &member.values, revision);
            }
        }
    }

    /// LEDGER-3, for a member that has applied and purged everything.
    pub(crate) fn check_full_state(&mut self, member: &SimMember) {
        let member_id = member.id;
        assert_eq!(member.state_machine.applied(), self.reference.applied());
        while self.reference.purge(usize::MAX) == Purged::Part {}
        let (found, expected) = (&member.state_machine, &self.reference);
        assert_eq!(found.time(), expected.time(), "cluster time of {member_id}");
        let (found, expected) = (found.state(), expected.state());
        let sizes =
            |state: &ReplicatedState| (state.store().live_bytes(), state.store().key_count());
        assert_eq!(sizes(found), sizes(expected), "P10: the size of member {member_id}");
        let (found, expected) = (placeless(found), placeless(expected));
        assert_eq!(found, expected, "LEDGER-3: the state of member {member_id}");
    }
}

impl Clone for Ledger {
    /// Applies all entries again, because a state machine cannot be copied.
    fn clone(&self) -> Self {
        let mut reference = StateMachine::genesis(self.first.clone());
        let entries = self.entries.iter().map(|known| known.entry.clone());
        let applied = reference.apply(&entries.collect::<Vec<_>>(), &Archive(&self.entries));
        applied.expect("what was applied once can be applied again");
        Self {
            model: self.model.clone(),
            first: self.first.clone(),
            entries: self.entries.clone(),
            reference,
        }
    }
}

/// The rows of a store, with the positions of all values made equal.
fn placeless(state: &ReplicatedState) -> Vec<Bytes> {
    let rows = rows(state).into_iter().map(Bytes::from);
    let placeless = rows.map(|row| {
        let Some((key, mut versions)) = key_versions(&row).expect("a walk's own row") else {
            return row;
        };
        for version in &mut versions {
            if let Some(at) = version.location() {
                version.set_location(ValueAt { segment: 0, offset: 0, ..at });
            }
        }
        let versions: Vec<&KeyVersion> = versions.iter().collect();
        let mut row = Vec::new();
        key_row(&key, &versions, &mut row);
        row.into()
    });
    placeless.collect()
}

/// The values of all entries ever committed.
struct Archive<'a>(&'a [Arc<Entry>]);

impl Values for Archive<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let index = u64::from(at.segment) - FIRST;
        let entry = self.0.get(usize::try_from(index).expect("small"));
        let from = at.offset as usize;
        let value = entry.and_then(|entry| entry.entry.data.get(from..from + at.len as usize));
        value.map(Cow::Borrowed).ok_or(BytesError::Missing)
    }
}

/// An entry in a trace.
pub(crate) fn describe(entry: &Committed) -> String {
    let of = format!("{} of term {}", entry.index, entry.term);
    let Ok(command) = Command::decode(&entry.data) else {
        return of;
    };
    let Command { id, time, operation, .. } = command;
    let operation: String = format!("{operation:?}").chars().take(160).collect();
    let id = (id.member, id.incarnation, id.counter);
    format!("{of} at {}, request {id:?}: {operation}", time.0)
}
