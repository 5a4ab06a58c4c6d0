//! Commands that may delete or read any number of keys, and are therefore applied in slices.
//!
//! Between two slices the command is *paused*. Its versions have a revision that the store has not
//! reached yet, so reads do not find them, and the member can serve clients and peers meanwhile.
//!
//! SLICE-1: while a command is paused, reads, watches, walks and the digest show the state before
//!     it, except for the keys of leases, the next deadline, and the counts of bytes and keys.
//! SLICE-2: the outcome and the resulting state do not depend on the sizes of the slices.

use alloc::boxed::Box;

use quorate_planted::planted;

use super::deletion::Deletion;
use super::reply_size::ReplySize;
use super::txn::RunningTxn;
use crate::store::{Totals, WriteBatch};
use crate::{Action, Key, Outcome, Reply, Store, V2Event, ValueError, Values, tree};

/// The result of a slice.
#[derive(Debug)]
pub enum Sliced {
    /// The command is complete.
    Done(Outcome),
    /// The command is invisible so far. Call [`crate::ReplicatedState::resume`] next.
    Paused(Box<Paused>),
}

impl Sliced {
    pub(crate) fn expect_done(self) -> Outcome {
        match self {
            Self::Done(outcome) => outcome,
            Self::Paused(_) => unreachable!("the budget is unlimited, and the values never wait"),
        }
    }
}

/// A command that is partly applied.
#[derive(Debug)]
pub struct Paused {
    remainder: Remainder,
    batch: WriteBatch,
    size: ReplySize,
    /// With its writes so far.
    totals: Totals,
}

/// The rest of a command that has passed all its checks.
#[derive(Debug)]
pub(crate) enum Remainder {
    Delete(Deletion),
    Revoke(i64),
    Txn(RunningTxn),
    /// v2's recursive deletion of the directory at this path.
    DeleteTree(Key, Deletion),
}

impl Store {
    /// Whether a command is partly applied; see [`crate::ReplicatedState::apply_slice`].
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(crate) fn resume(
        &mut self,
        paused: Paused,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Sliced, ValueError> {
        let Paused { remainder, batch, size, totals } = paused;
        assert!(self.is_paused, "a command is paused");
        self.is_paused = false;
        let before = self.replace_totals(totals);
        self.run(remainder, batch, size, before, values, budget)
    }

    /// Runs one slice of a remainder. `before` are the totals before its command.
    pub(super) fn run(
        &mut self,
        mut remainder: Remainder,
        mut batch: WriteBatch,
        mut size: ReplySize,
        before: Totals,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Sliced, ValueError> {
        let reply = self.advance(&mut remainder, &mut batch, &mut size, values, budget);
        if let Ok(Some(reply)) = reply {
            self.finish(&batch);
            let revision = self.revision;
            let result = Ok(reply);
            return Ok(Sliced::Done(Outcome { revision, result }));
        }
        // Hide the writes so far (SLICE-1). A command that has failed stays hidden, too.
        let mut totals = self.replace_totals(before);
        if planted!(ShowsPausedCommand) && matches!(remainder, Remainder::Delete(_)) {
            self.finish(&batch);
            totals.revision = self.revision;
        }
        self.is_paused = true;
        reply.map(|_| Sliced::Paused(Box::new(Paused { remainder, batch, size, totals })))
    }

    /// Returns the reply once the remainder is complete.
    fn advance(
        &mut self,
        remainder: &mut Remainder,
        batch: &mut WriteBatch,
        size: &mut ReplySize,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Option<Reply>, ValueError> {
        Ok(match remainder {
            Remainder::Delete(deletion) => {
                self.delete_range(deletion, batch, size, values, budget)?
            }
            Remainder::Revoke(id) => self.revoke(*id, batch, budget),
            Remainder::Txn(txn) => self.execute(txn, batch, size, values, budget)?.map(Reply::Txn),
            Remainder::DeleteTree(path, deletion) => {
                let deleted = self.delete_range(deletion, batch, size, values, budget)?;
                let event = deleted.map(|_| tree::end_deletion(self, path, batch, values));
                event.transpose()?.map(|event| Reply::Tree(Box::new(event)))
            }
        })
    }

    /// Deletes the keys of a lease, in order, at one revision, and then the lease.
    fn revoke(&mut self, id: i64, batch: &mut WriteBatch, budget: &mut usize) -> Option<Reply> {
        // STORE-4: deleting a key detaches it from the lease.
        while let Some(key) = self.leases[&id].keys.first().cloned() {
            *budget = budget.checked_sub(1)?;
            self.delete_key(batch, &key, V2Event::visible(Action::Expire));
            let is_detached = self.leases[&id].keys.first() != Some(&key);
            assert!(is_detached, "each key of a lease names it");
        }
        self.take_lease(id);
        Some(Reply::LeaseRevoked)
    }
}
