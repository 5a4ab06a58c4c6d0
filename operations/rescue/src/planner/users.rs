//! Decides whose users a restored cluster has: those of the restored data, or its own.
//!
//! A cluster that goes back to its own past gets the users of that time. For another cluster's
//! data, no default is safe, because two jobs look alike. A refresh of staging must keep staging's
//! users, or production's passwords would open it. A recovery into a new cluster must restore the
//! users, or the applications could not log in.
//!
//! USERS-1: a restore replaces a cluster's users with another cluster's only if the operator has
//!     chosen that, or if it takes access from nobody.

use quorate_store::auth::ROOT;
use quorate_store::{Auth, Relation};

use super::Planner;
use crate::rebuild::Rebuilt;
use crate::refusal::Refusal;
use crate::survey::AuthChoice;

impl Planner<'_> {
    /// Refuses if the operator must choose the users, or has chosen unknown ones.
    pub(super) fn check_auth(&self) -> Result<(), Refusal> {
        match self.options.auth {
            AuthChoice::Keep if self.current_auth().is_none() => Err(Refusal::UnknownUsers),
            AuthChoice::Default
                if self.options.restore.is_some()
                    && self.current_states().iter().any(|state| self.needs_choice(state)) =>
            {
                Err(Refusal::OtherUsers)
            }
            AuthChoice::Default | AuthChoice::Restore | AuthChoice::Keep | AuthChoice::Omit => {
                Ok(())
            }
        }
    }

    /// The users of the replaced cluster; `None` if they are unknown or ambiguous.
    pub(super) fn current_auth(&self) -> Option<Auth> {
        let states = self.current_states();
        let Some((first, others)) = states.split_first() else {
            // The survey does not rebuild the state of a cluster without keys and users.
            let local = &self.survey.sources[self.survey.local().source?];
            return local.summary.is_unused.then(Auth::default);
        };
        let auth = first.state_machine.store().auth();
        let is_shared = others.iter().all(|other| auth.is_like(other.state_machine.store().auth()));
        is_shared.then(|| auth.clone())
    }

    /// The states that the restore replaces: this server's, or else all related ones.
    fn current_states(&self) -> Vec<&Rebuilt> {
        let local = self.survey.local().source;
        let (local_states, others): (Vec<_>, Vec<_>) = self
            .discarded_states()
            .partition(|(timeline, _)| local.is_some_and(|at| timeline.sources.contains(&at)));
        let states = if local_states.is_empty() { others } else { local_states };
        states.into_iter().map(|(_, rebuilt)| rebuilt).collect()
    }

    /// Whether the operator must choose between the users of `current` and the restored ones.
    fn needs_choice(&self, current: &Rebuilt) -> bool {
        let current_store = current.state_machine.store();
        let current_auth = current_store.auth();
        let restored_auth = self.rebuilt.state_machine.store().auth();
        if current_store.is_unused() || current_auth.is_like(restored_auth) {
            return false;
        }
        // Without authentication, users give no access.
        if !current_auth.is_enabled() && !restored_auth.is_enabled() {
            return false;
        }
        !self.is_past_of(current) && !self.keeps_only_login(current_auth, restored_auth)
    }

    /// Whether the restored data is known to come from the same cluster as `current`.
    fn is_past_of(&self, current: &Rebuilt) -> bool {
        let restored = &self.rebuilt.state_machine;
        let current = &current.state_machine;
        if let Some(ours) = &current.ancestry().timeline
            && let Some(theirs) = &restored.ancestry().timeline
        {
            if ours.relation(theirs) == Relation::Unrelated {
                return false;
            }
            // A staging that began as a copy of production is related to it for good, but has a
            // backup location of its own.
            if self.survey.restored_point.is_some() {
                return true;
            }
        }
        // A hash has a random salt, so it arises only once.
        let hash = root_hash(current.store().auth());
        hash.is_some() && hash == root_hash(restored.store().auth())
    }

    /// Whether root is the only current user, and can log in as before. New servers with the
    /// settings of a lost cluster are in this state.
    fn keeps_only_login(&self, current: &Auth, restored: &Auth) -> bool {
        if current.users().len() != 1 || !self.has_configured_password(current) {
            return false;
        }
        // In a cluster without users, the server creates root again from its file.
        restored.users().is_empty()
            || restored.is_enabled() && self.has_configured_password(restored)
    }

    /// Whether root's password is that of the server's `--root-password-file`.
    fn has_configured_password(&self, auth: &Auth) -> bool {
        let Some(password) = &self.settings.root_password else { return false };
        root_hash(auth).is_some_and(|hash| password.matches(hash))
    }
}

fn root_hash(auth: &Auth) -> Option<&str> {
    auth.users().get(ROOT)?.password.as_deref()
}
