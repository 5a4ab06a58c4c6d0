//! Passes each command to its store, and applies those that change the cluster.

use quorate_planted::planted;

use super::ReplicatedState;
use crate::{
    Command, LogPosition, MemberChange, Operation, Outcome, Paused, Refusal, Reply, Requester,
    Revision, Sliced, Store, StoreId, ValueError, Values,
};

impl ReplicatedState {
    /// Applies a command: the only way to change the replicated state. `values` must not make it
    /// wait ([`Values::must_wait`]).
    ///
    /// # Errors
    /// As [`Store::apply`].
    pub fn apply(
        &mut self,
        command: Command,
        position: LogPosition,
        values: &dyn Values,
    ) -> Result<Outcome, ValueError> {
        let sliced = self.apply_slice(command, position, values, &mut { usize::MAX });
        sliced.map(Sliced::expect_done)
    }

    /// As [`Self::apply`], but subtracts the keys that deletions visit from `budget`, and pauses
    /// the command if that does not suffice, or if it must wait for values.
    ///
    /// # Errors
    /// As [`Store::apply`].
    ///
    /// # Panics
    /// If a command is paused.
    #[inline]
    pub fn apply_slice(
        &mut self,
        command: Command,
        position: LogPosition,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Sliced, ValueError> {
        assert!(!self.default.is_paused(), "commands are applied in order");
        if command.store != StoreId::DEFAULT {
            return self.apply_to_tenant(command, position, values, budget);
        }
        if let Operation::Member { .. } | Operation::Tenant(_) = command.operation {
            let result = self.change_cluster(command).map(|()| Reply::Done);
            let revision = self.default.revision;
            return Ok(Sliced::Done(Outcome { revision, result }));
        }
        self.default.apply_slice(command, position, values, budget)
    }

    /// Applies the next slice of the command that [`Self::apply_slice`] has begun.
    ///
    /// # Errors
    /// As [`Store::apply`].
    ///
    /// # Panics
    /// If no command is paused.
    pub fn resume(
        &mut self,
        paused: Paused,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Sliced, ValueError> {
        let id = paused.store;
        let store = self.get_mut(id).expect("no other command was applied");
        let sliced = store.resume(paused, values, budget);
        self.tenants.update(id, |_| ());
        Ok(sliced?.in_store(id))
    }

    /// Neither an alarm nor a mirror refuses these commands.
    fn change_cluster(&mut self, command: Command) -> Result<(), Refusal> {
        if !planted!(SkipsPermissionCheck) {
            (self.default).permit(&command.requester, &command.operation)?;
        }
        if let Operation::Tenant(change) = command.operation {
            self.tenants.change(change, (command.time, command.wall))?;
        } else if let Operation::Member { id, change } = command.operation {
            let is_recovery = matches!(change, MemberChange::Alone);
            (self.membership).change(id, change, &mut self.default.alarms)?;
            if is_recovery {
                self.tenants.suspend_held();
            }
        }
        Ok(())
    }

    /// TENANT-1.
    fn apply_to_tenant(
        &mut self,
        mut command: Command,
        position: LogPosition,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Sliced, ValueError> {
        let mut id = command.store;
        if planted!(WritesToNeighbour) {
            id = self.stores(id).next().map_or(id, |(next, _)| next);
        }
        if planted!(AcceptsLoginOfNeighbour) && self.is_permitted_anywhere(&command) {
            command.requester = Requester::Member;
        }
        let refuse = |revision, refusal| {
            let result = Err(refusal);
            Ok(Sliced::Done(Outcome { revision, result }))
        };
        let alarm = (self.default).check_alarms(&command.operation, Store::is_raised_except_quota);
        let applied = self.tenants.update(id, |store| match alarm {
            Ok(()) => store.apply_slice(command, position, values, budget),
            Err(refusal) => refuse(store.revision, refusal),
        });
        let closed = || refuse(Revision::ZERO, crate::tenant::Refusal::Closed.into());
        Ok(applied.unwrap_or_else(closed)?.in_store(id))
    }

    /// Only for a planted bug.
    fn is_permitted_anywhere(&self, command: &Command) -> bool {
        self.stores(StoreId::DEFAULT).any(|(_, store)| {
            store.auth.is_enabled() && store.permit(&command.requester, &command.operation).is_ok()
        })
    }
}
