//! Applies commands to the store.
//!
//! A refusal is the same on every member. An unreadable value is a fault of this member only, which
//! must stop before its state diverges from the others'.

mod alarms;
mod deletion;
mod mirror;
mod reply;
mod reply_size;
mod slices;
mod txn;
mod wait;

use alloc::boxed::Box;

use quorate_planted::planted;

use self::deletion::Deletion;
pub use self::reply::{Outcome, RangeReply, Reply, TxnReply};
use self::reply_size::ReplySize;
use self::slices::Remainder;
pub use self::slices::{Paused, Sliced};
use crate::command::{CONVERTED_FORMAT, Command, GUEST_FORMAT, Operation, Put};
use crate::store::{NewVersion, WriteBatch};
use crate::{
    Action, Expiry, Key, KeyRange, KeyVersion, LeaseTime, LogPosition, Refusal, Row, Store,
    V2Event, ValueError, Values, tree,
};

/// What follows the checks of a command.
enum Execution {
    Done(Reply),
    Run(Remainder),
}

impl Store {
    /// Applies a command, but refuses changes of the members. `values` must not make it wait
    /// ([`Values::must_wait`]).
    ///
    /// # Errors
    /// [`ValueError`] if the command needs a value that cannot be read. This member must then stop,
    /// because others may have applied the command.
    pub fn apply(
        &mut self,
        command: Command,
        position: LogPosition,
        values: &dyn Values,
    ) -> Result<Outcome, ValueError> {
        let sliced = self.apply_slice(command, position, values, &mut { usize::MAX });
        sliced.map(Sliced::expect_done)
    }

    pub(crate) fn apply_slice(
        &mut self,
        command: Command,
        position: LogPosition,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Sliced, ValueError> {
        assert!(!self.is_paused(), "commands are applied one after another");
        let before = self.summary();
        let totals = self.totals();
        // The batch has the next revision, but the store advances only if something is written.
        let mut batch = self.begin(command.wall, command.time, position);
        batch.is_converted = command.format == CONVERTED_FORMAT;
        self.authors.note(batch.revision, &command.requester);
        self.undo_marks.note_command(batch.revision);
        // Permissions may have changed since the command was proposed.
        let mut permission = self.permit(&command.requester, &command.operation);
        if permission.is_ok() && command.format >= GUEST_FORMAT {
            permission = self.permit_guest(&command.requester, &command.operation);
        }
        if planted!(SkipsPermissionCheck) {
            permission = Ok(());
        }
        let mut size = ReplySize::new(command.id);
        let step = match permission {
            Ok(()) => self.perform(command, &mut batch, &mut size, values)?,
            Err(refusal) => Err(refusal.into()),
        };
        let result = match step {
            Ok(Execution::Run(remainder)) => {
                return self.run(remainder, batch, size, totals, values, budget);
            }
            Ok(Execution::Done(reply)) => Ok(reply),
            Err(refusal) => Err(refusal),
        };
        self.finish(&batch);
        // A refusal that left a trace would have to be undone, and the store has no rollback. The
        // summary is cheap enough to compare for every command.
        let is_unchanged = self.summary() == before;
        assert!(result.is_ok() || is_unchanged, "STORE-5: {result:?}");
        let revision = self.revision;
        Ok(Sliced::Done(Outcome { revision, result }))
    }

    /// Values that show whether a command has changed something.
    fn summary(&self) -> impl PartialEq + use<> {
        let revisions = (self.revision, self.compacted, self.auth.rights_version());
        (revisions, self.digest, self.written, self.live_bytes())
    }

    fn perform(
        &mut self,
        command: Command,
        batch: &mut WriteBatch,
        size: &mut ReplySize,
        values: &dyn Values,
    ) -> Result<Result<Execution, Refusal>, ValueError> {
        let Command { format, operation, .. } = command;
        // In this function, the outer error stops the member, and the inner one is the client's
        // response.
        if let Err(refusal) = self.check_alarms(&operation, format) {
            return Ok(Err(refusal));
        }
        if let Err(refusal) = self.check_mirror(&operation) {
            return Ok(Err(refusal.into()));
        }
        let run = |remainder: Result<Remainder, Refusal>| Ok(remainder.map(Execution::Run));
        let reply = match operation {
            Operation::Put(put) => match self.check_put(&put) {
                Ok(()) => Ok(self.put(put, batch, size, values)?),
                Err(refusal) => Err(refusal),
            },
            Operation::DeleteRange(delete) => {
                let deletion = Deletion::new(delete, V2Event::visible(Action::Delete));
                return run(Ok(Remainder::Delete(deletion)));
            }
            Operation::Txn(txn) => {
                batch.undo = txn.undo;
                batch.by_v2 = txn.undo.is_some_and(|mark| mark.is_for_v2);
                return run(self.begin_txn(*txn, values)?.map(Remainder::Txn));
            }
            Operation::Compact { revision } => self.compact(revision),
            Operation::LeaseGrant { id, ttl_s } => self.grant(id, ttl_s),
            Operation::LeaseRevoke { id } => {
                let lease = self.leases.get(&id).ok_or(Refusal::LeaseNotFound { id });
                return run(lease.map(|_| Remainder::Revoke(id)));
            }
            Operation::LeaseRenew { id } => self.renew_lease(id),
            Operation::LeaseRenewBatch { ids } => Ok(self.renew_leases(&ids)),
            Operation::LeaseEnds { leases } => {
                for (id, ends) in leases {
                    // The lease may no longer exist.
                    self.set_lease_end(id, Some(ends));
                }
                Ok(Reply::Done)
            }
            Operation::Alarm { alarm, raise, by } => Ok(self.alarm(alarm, raise, by)),
            Operation::Tree(request) => {
                batch.by_v2 = true;
                if let Some((path, keys)) = tree::recursive_deletion(self, &request) {
                    let deletion = Deletion::new(keys, V2Event::covered(Action::Delete));
                    return run(Ok(Remainder::DeleteTree(path, deletion)));
                }
                let mut result = tree::apply(self, request, batch, values)?;
                size.limit_tree(&mut result, values);
                result.map(|reply| Reply::Tree(Box::new(reply))).map_err(Refusal::Tree)
            }
            Operation::Expire => {
                tree::expire(self, batch);
                Ok(Reply::Done)
            }
            Operation::Tick | Operation::UpgradeFormat => Ok(Reply::Done),
            Operation::Auth(change) => {
                let done = self.auth.change(change, format);
                done.map_err(Refusal::Auth).map(|(reply, revisions)| {
                    // etcd stores v2's users as nodes, so changing them advances the index. v3's
                    // changes do not.
                    if revisions > 0 {
                        batch.take_revisions(revisions);
                    }
                    Reply::Auth(reply)
                })
            }
            Operation::Mirror(change) => {
                let done = self.change_mirror(change, batch);
                done.map(|()| Reply::Done).map_err(Refusal::Mirror)
            }
            // Only a `ReplicatedState` has members.
            Operation::Member { id, .. } => Err(Refusal::MemberNotFound { id }),
        };
        Ok(reply.map(Execution::Done))
    }

    /// Checks a put against the state.
    pub(crate) fn check_put(&self, put: &Put) -> Result<(), Refusal> {
        // STORE-4: a key never refers to a lease that does not exist.
        if put.lease != 0 && !self.leases.contains_key(&put.lease) {
            return Err(Refusal::LeaseNotFound { id: put.lease });
        }
        if (put.ignore_value || put.ignore_lease) && self.live_version(&put.key).is_none() {
            return Err(Refusal::KeyNotFound);
        }
        Ok(())
    }

    fn put(
        &mut self,
        put: Put,
        batch: &mut WriteBatch,
        size: &mut ReplySize,
        values: &dyn Values,
    ) -> Result<Reply, ValueError> {
        // Share the stored key's allocation, if there is one.
        let slot = self.keys.find(&put.key);
        let found = slot.ok().map(|slot| (self.keys.key_at(slot), self.keys.at(slot)));
        let key: Key = found.map_or_else(|| Key::from(&put.key[..]), |(key, _)| key.clone());
        let previous = found.and_then(|(_, chain)| chain.live());
        // Read the previous value before anything is written: this is the only step that can fail.
        let prev = match previous {
            Some(version)
                if put.prev_kv
                    && size.admits_rows(&[Row { key: &key, version }], false, values) =>
            {
                Some(Self::key_value(&key, version, values)?)
            }
            _ => None,
        };
        let message = "a put that keeps something was checked";
        let value = if put.ignore_value {
            // The new version refers to the same bytes in the log. Nothing is read or copied.
            previous.expect(message).value().into_owned()
        } else {
            batch.value(&put.value)
        };
        let expiry = if put.ignore_lease {
            // This also keeps a v2 deadline, which any other put removes.
            previous.expect(message).expiry().clone()
        } else {
            Expiry::from_lease(put.lease)
        };
        let new = NewVersion {
            value,
            expiry,
            v2_event: V2Event::of_count(previous.map_or(1, |previous| previous.count() + 1)),
            resets_creation: false,
        };
        self.put_key_at(slot, batch, &key, new);
        Ok(Reply::Put { prev })
    }

    /// Live keys of `range`, in order.
    pub(crate) fn live_in<'a>(
        &'a self,
        range: &KeyRange,
    ) -> impl Iterator<Item = (&'a Key, &'a KeyVersion)> + use<'a> {
        let horizon = self.horizon();
        let found = range.bounds().map(|bounds| self.keys.range_at(bounds, horizon));
        let chains = found.into_iter().flatten();
        chains.filter_map(move |(key, chain)| Some((key, chain.live_at(horizon)?)))
    }

    fn compact(&mut self, requested: i64) -> Result<Reply, Refusal> {
        // `compacted` starts at -1, so that a compaction at 0 succeeds once, as in etcd.
        if requested <= self.compacted {
            return Err(self.refuse_compacted(requested));
        }
        if requested > self.revision.to_wire() {
            return Err(Refusal::Future { requested, latest: self.revision });
        }
        // Only the boundary moves, so a compaction takes constant time. `purge` removes the
        // versions later, in steps.
        self.compacted = requested;
        Ok(Reply::Compacted)
    }

    fn grant(&mut self, id: i64, ttl_s: i64) -> Result<Reply, Refusal> {
        // The lease's time runs on the leader. The store learns of its end only if that is logged.
        if !self.add_lease(LeaseTime { id, ttl_s, ends: None }) {
            return Err(Refusal::LeaseExists { id });
        }
        Ok(Reply::LeaseGranted { id, ttl_s })
    }

    pub(crate) fn renew_lease(&mut self, id: i64) -> Result<Reply, Refusal> {
        // The logged end is obsolete. The leader restarts the TTL when it applies this command.
        let ttl_s = self.set_lease_end(id, None);
        let ttl_s = ttl_s.ok_or(Refusal::LeaseNotFound { id })?;
        Ok(Reply::LeaseRenewed { ttl_s })
    }

    fn renew_leases(&mut self, ids: &[i64]) -> Reply {
        // One expired lease must not fail the renewals of the other clients in the batch.
        let ttls = ids.iter().map(|id| self.set_lease_end(*id, None));
        Reply::LeasesRenewed(ttls.collect())
    }
}
