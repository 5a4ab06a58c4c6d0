//! Finds the generation that a leader writes: the newest one that is registered for its cluster, or
//! that its cluster already owns. Otherwise it is the first, whose owner decides (GENERATION-1).

use crate::catalog::FullCopy;
use crate::error::BackupError;
use crate::generation::{Generation, REGISTRY};
use crate::object::{Exchange, FULL, Request, Response, StoreResult, if_readable};
use crate::owner::{self, Owner};
use crate::registry::Registration;

/// The result of a [`Lookup`].
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Placement {
    pub(crate) current: Generation,
    /// A later generation with a full copy, which a restore would take instead.
    pub(crate) newer: Option<Generation>,
}

/// Examines the generations from the newest to the oldest. Its requests are to the whole location.
pub(crate) struct Lookup {
    state: LookupState,
    cluster_id: u64,
    owner: Owner,
    /// The generations that are left to examine, oldest first.
    pending: Vec<Generation>,
    newer: Option<Generation>,
}

#[derive(Clone, Copy)]
enum LookupState {
    Start,
    ListRegistry,
    GetRegistration(Generation),
    GetOwner(Generation),
    ListCopies(Generation),
    GetFirstOwner,
}

impl Lookup {
    pub(crate) fn new(cluster_id: u64, owner: Owner) -> Self {
        Self { state: LookupState::Start, cluster_id, owner, pending: Vec::new(), newer: None }
    }

    /// # Errors
    /// [`BackupError::OtherCluster`], [`BackupError::Store`].
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
    ) -> Result<Exchange<Placement>, BackupError> {
        use LookupState::*;
        let newer = self.newer;
        let done = |current| Ok(Exchange::Done(Placement { current, newer }));
        let request;
        (self.state, request) = match self.state {
            Start => (ListRegistry, Request::list(REGISTRY, 0)),
            ListRegistry => {
                self.pending = Generation::listed(response?).split_off(1);
                if self.pending.is_empty() {
                    return done(Generation::FIRST);
                }
                self.examine_next()
            }
            GetRegistration(generation) => {
                let found = response.and_then(|content| Registration::decode(generation, content));
                let found = if_readable(found)?.flatten();
                if found.is_some_and(|found| found.cluster_id == self.cluster_id) {
                    return done(generation);
                }
                // An owner keeps its generation even if its registration is damaged.
                let name = generation.prefix() + owner::NAME;
                (GetOwner(generation), Request::Get(name))
            }
            GetOwner(generation) => {
                let stored = if_readable(response)?.and_then(Response::object);
                if stored.is_some_and(|stored| self.owner.matches(&stored)) {
                    return done(generation);
                }
                let list = generation.add_prefix(Request::list(FULL, 0));
                (ListCopies(generation), list)
            }
            ListCopies(generation) => {
                let copies = FullCopy::listed(generation.strip_prefix(response)?);
                self.newer = newer.or((!copies.is_empty()).then_some(generation));
                self.examine_next()
            }
            GetFirstOwner => match if_readable(response)? {
                // The location is not empty, even if the first generation was deleted.
                Some(Response::Object(None)) => return Err(BackupError::OtherCluster),
                _ => return done(Generation::FIRST),
            },
        };
        Ok(Exchange::Send(request))
    }

    fn examine_next(&mut self) -> (LookupState, Request) {
        match self.pending.pop() {
            Some(generation) => (
                LookupState::GetRegistration(generation),
                Request::Get(Registration::name(generation)),
            ),
            None => (LookupState::GetFirstOwner, Request::Get(owner::NAME.into())),
        }
    }
}
