//! Identifies clients, and logs them in and out.
//!
//! This member may lag behind the cluster: another one may have processed a login, or changed a
//! password or a permission. So before a client is refused, the member catches up and checks again.

use std::sync::Arc;

use quorate_auth::{Caller, Identities, NewToken};
use quorate_store::auth::{Change, Login, Refusal};
use quorate_store::command::{LOGOUT_FORMAT, TOKEN_HASH_FORMAT};
use quorate_store::{Operation, Requester};

use crate::base::Base;
use crate::error::Unavailable;
use crate::proposer::Proposer;
use crate::reader::Reader;

/// Why a caller could not be identified.
#[derive(Debug)]
pub enum IdentifyError {
    /// An invalid or expired token.
    Token,
    /// The member cannot decide at the moment, for example because there is no leader.
    Unavailable(Unavailable),
}

/// Why a login failed.
#[derive(Debug)]
pub enum LoginError {
    /// The store refused it.
    Refused(Refusal),
    /// The user was created without a password.
    WithoutPassword,
    /// The member cannot decide at the moment, for example because there is no leader.
    Unavailable(Unavailable),
}

/// How far a logout has ended a login.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Logout {
    /// No member that has caught up accepts the token.
    Ended,
    /// The token is a JWT, which cannot be ended.
    Signed {
        /// When it expires, in seconds since 1970.
        expires_at_s: u64,
    },
    /// Only this member has ended it, because the cluster's data format has no logout.
    NeedsUpgrade,
    /// This member has ended it, but no quorum has confirmed that.
    Unconfirmed,
}

/// Identifies clients, and logs them in and out.
pub struct Logins {
    base: Arc<Base>,
    reader: Arc<Reader>,
    proposer: Arc<Proposer>,
}

impl Logins {
    pub(crate) fn new(proposer: &Arc<Proposer>) -> Self {
        let base = proposer.base.clone();
        let reader = proposer.reader.clone();
        Self { base, reader, proposer: proposer.clone() }
    }

    /// Tokens and passwords.
    pub fn identities(&self) -> &Identities {
        &self.base.published.identities
    }

    /// Identifies a caller.
    ///
    /// # Errors
    /// [`IdentifyError`].
    pub async fn identify(&self, caller: &Caller) -> Result<Requester, IdentifyError> {
        let look_up = || self.reader.view(|store| self.identities().of(caller, store.auth()));
        if !self.identities().is_enabled() {
            // This member may not know yet that authentication was enabled. Without a leader, its
            // own state decides.
            let _ = self.reader.read_index().await;
        }
        let requester = match look_up().await {
            // Another member may have processed the login just now.
            None => {
                let caught_up = self.reader.read_index().await;
                caught_up.map_err(IdentifyError::Unavailable)?;
                look_up().await.ok_or(IdentifyError::Token)?
            }
            Some(requester) => requester,
        };
        if let Requester::User { name, .. } = &requester {
            quorate_net::note_user(name);
        }
        Ok(requester)
    }

    /// Notes the user of a caller for its connection, if this member knows the user already.
    pub async fn note_user(&self, caller: &Caller) {
        let known = self.reader.view(|store| self.identities().of(caller, store.auth())).await;
        if let Some(Requester::User { name, .. }) = &known {
            quorate_net::note_user(name);
        }
    }

    /// Authenticates a name and a password.
    ///
    /// # Errors
    /// [`IdentifyError::Token`] if the password is wrong.
    pub async fn authenticate(
        &self,
        name: &str,
        password: &str,
    ) -> Result<Requester, IdentifyError> {
        // The stored hash that the password did not match; that is `None` for a user without one.
        let mut mismatched_hash = None;
        loop {
            let found = self.reader.view(|store| {
                let auth = store.auth();
                let user = auth.users().get(name);
                (user.and_then(|user| user.password.as_deref().map(String::from)), auth.revision())
            });
            let (hash, revision) = found.await;
            // Catching up did not change the hash, so the password really is wrong.
            if mismatched_hash.as_ref() == Some(&hash) {
                return Err(IdentifyError::Token);
            }
            let passwords = &self.identities().passwords;
            let compared = &self.base.process.metrics().passwords_compared;
            let verified = passwords.verify(name, hash.clone(), password, compared);
            let too_many = |_| IdentifyError::Unavailable(Unavailable::TooManyPasswords);
            if verified.await.map_err(too_many)? {
                let name = name.into();
                quorate_net::note_user(&name);
                return Ok(Requester::User { name, revision });
            }
            // The password may have been changed on another member just now.
            mismatched_hash = Some(hash);
            let caught_up = self.reader.read_index().await;
            caught_up.map_err(IdentifyError::Unavailable)?;
        }
    }

    /// Logs a user in, and returns the token for later calls.
    ///
    /// # Errors
    /// [`LoginError`].
    pub async fn log_in(&self, name: &str, password: &str) -> Result<Arc<str>, LoginError> {
        // Catch up first, so that a password set on another member counts.
        let linearized = self.reader.read_index().await.map_err(LoginError::Unavailable)?;
        let checked = linearized.view(|store| {
            let auth = store.auth();
            if !auth.is_enabled() {
                return Err(LoginError::Refused(Refusal::NotEnabled));
            }
            let user = auth.users().get(name);
            if user.is_some_and(|user| user.password.is_none()) {
                return Err(LoginError::WithoutPassword);
            }
            Ok(())
        });
        checked.await.map_err(LoginError::Unavailable)??;
        let failed = LoginError::Refused(Refusal::LoginFailed);
        let (name, revision) = match self.authenticate(name, password).await {
            Ok(Requester::User { name, revision }) => (name, revision),
            Err(IdentifyError::Unavailable(reason)) => return Err(LoginError::Unavailable(reason)),
            _ => return Err(failed),
        };
        let token = match self.identities().new_token(&name, revision).ok_or(failed)? {
            NewToken::Signed(token) => return Ok(token),
            NewToken::Simple(token) => token,
        };
        let login = Login { user: name, token, revision };
        if self.reader.format().await < TOKEN_HASH_FORMAT {
            self.replicate(Change::Login(login.clone())).await?;
            if self.reader.format().await < TOKEN_HASH_FORMAT {
                return Ok(login.token);
            }
            // The upgrade was finished meanwhile, which has ended that login (TOKEN-1).
            return Box::pin(self.log_in(&login.user, password)).await;
        }
        self.replicate(Change::HashedLogin(quorate_auth::hashed(&login))).await?;
        Ok(login.token)
    }

    /// Ends the login of a token. This member need not know the token: each member expires its
    /// tokens by itself, so the others may still accept it.
    pub async fn log_out(&self, token: &str) -> Logout {
        if let Some(expires_at_s) = self.identities().jwt_expiry_s(token) {
            return Logout::Signed { expires_at_s };
        }
        // This comes first, because it needs no quorum.
        if !self.identities().end_login(token) {
            return Logout::Ended;
        }
        // The upgrade may have been finished through another member just now.
        if self.reader.read_index().await.is_err() {
            return Logout::Unconfirmed;
        }
        if self.reader.format().await < LOGOUT_FORMAT {
            // This member may have applied the login only while it caught up.
            self.identities().end_login(token);
            return Logout::NeedsUpgrade;
        }
        let token_hash = quorate_auth::token_hash(token);
        match self.replicate(Change::Logout { token_hash }).await {
            Ok(()) => Logout::Ended,
            Err(_) => Logout::Unconfirmed,
        }
    }

    /// Logs a login or a logout, so that it takes effect on every member.
    async fn replicate(&self, change: Change) -> Result<(), LoginError> {
        let done = self.proposer.propose(&Requester::Member, Operation::Auth(change)).await;
        match done.map_err(LoginError::Unavailable)?.result {
            Ok(_) => Ok(()),
            Err(quorate_store::Refusal::Auth(refusal)) => Err(LoginError::Refused(refusal)),
            Err(other) => unreachable!("a login is refused by {other:?}"),
        }
    }
}
