//! The result of a read index: the only way to look at users, leases or members linearizably.

use quorate_member::StateMachine;
use quorate_store::Store;

use crate::error::Unavailable;
use crate::state::State;

/// Shows that this member has applied everything that was committed when a read index began.
#[derive(Clone, Copy)]
pub struct Linearized<'a> {
    pub(super) state: &'a State,
}

impl Linearized<'_> {
    /// Looks at the store, without its values.
    ///
    /// # Errors
    /// [`Unavailable::Quarantined`], because the state may then be older than the read index.
    pub async fn view<T>(self, look: impl FnOnce(&Store) -> T) -> Result<T, Unavailable> {
        self.view_machine(|state_machine| look(state_machine.store())).await
    }

    /// [`Self::view`] of the whole state.
    pub(crate) async fn view_machine<T>(
        self,
        look: impl FnOnce(&StateMachine) -> T,
    ) -> Result<T, Unavailable> {
        self.state.view_unless_quarantined(look).await
    }
}
