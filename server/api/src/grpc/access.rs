//! Identifies callers and checks their permissions.
//!
//! The admission checks the permission that a method declares. Writes are also checked where they
//! are proposed, and reads of keys where the keys are read.
//!
//! Source: docs/spec/v3-api.md §2.10, "who needs what".

use std::task::Context;

use quorate_store::auth::{Refusal, Rights};
use quorate_store::{KeyRange, Requester, Store};
use tonic::Status;

use super::{Api, status};
use crate::web::login::{self, Credentials};
use quorate_auth::Caller;
use quorate_node::IdentifyError;

impl Api {
    /// Returns the user who makes a call.
    pub(crate) async fn requester(&self, caller: &Caller) -> Result<Requester, Status> {
        if !caller.has_token() && !self.node.logins().identities().is_enabled() {
            return Ok(Requester::Anonymous);
        }
        // Boxed to keep the future of the frequent calls small.
        let requester = Box::pin(self.node.logins().identify(caller)).await;
        requester.map_err(status::unauthenticated)
    }

    /// As [`Self::requester`], but also accepts `Basic` credentials in place of the token.
    pub(super) async fn requester_by_password_or_token(
        &self,
        caller: &Caller,
    ) -> Result<Requester, Status> {
        let header = caller.token().map(str::as_bytes);
        let Some(header) = header.filter(|header| login::basic(header).is_some()) else {
            return self.requester(caller).await;
        };
        let credentials = Credentials { authorization: Some(header.to_vec()), certificate: None };
        let requester = login::requester(&self.node, &credentials, true).await;
        requester.map_err(|error| match error {
            IdentifyError::Token => status::auth(Refusal::LoginFailed),
            IdentifyError::Unavailable(error) => status::unavailable(error),
        })
    }

    /// Refuses a call unless `may` accepts the caller's rights.
    pub async fn permit(
        &self,
        requester: &Requester,
        may: impl Fn(&Store, &Rights) -> bool,
    ) -> Result<(), Status> {
        let decision = self.node.reader().permits(|store| {
            let rights = store.auth().rights(requester)?;
            if may(store, &rights) { Ok(()) } else { Err(Refusal::Denied) }
        });
        let permitted = decision.await.map_err(status::unavailable)?;
        permitted.map_err(status::auth)
    }

    /// While authentication is enabled, refuses a call unless the user is root.
    pub(super) async fn permit_root(&self, requester: &Requester) -> Result<(), Status> {
        self.permit(requester, |_, rights| rights.is_root()).await
    }

    /// Refuses a call unless the requester may read all of `range`.
    pub async fn permit_read(&self, requester: &Requester, range: &KeyRange) -> Result<(), Status> {
        self.permit(requester, |_, rights| rights.may_read(range)).await
    }

    /// Refuses a call unless the caller is a user. Decides from this member's state, without
    /// waiting.
    pub(super) fn check_login(
        &self,
        context: &mut Context<'_>,
        caller: &Caller,
    ) -> Result<(), Status> {
        self.node.reader().view_in_poll(context, |store| {
            let auth = store.auth();
            let requester = self.node.logins().identities().of(caller, auth);
            let requester =
                requester.ok_or_else(|| status::unauthenticated(IdentifyError::Token))?;
            auth.rights(&requester).map(drop).map_err(status::auth)
        })
    }
}
