//! Identifies callers and checks their permissions.
//!
//! Writes are checked where they are proposed, reads of keys where the keys are read. All other
//! calls are checked here.
//!
//! Source: docs/spec/v3-api.md §2.10, "who needs what".

use quorate_store::auth::{Refusal, Rights};
use quorate_store::{Requester, Store};
use tonic::Status;

use super::audit::is_security_event;
use super::{Api, status};
use quorate_node::IdentifyError;
use quorate_node::auth::Caller;
use quorate_node::metrics::{AUTH, ELECTION, LOCK, MIRROR, MethodId};

impl Api {
    /// Returns the user who makes a call.
    pub(crate) async fn requester(&self, caller: &Caller) -> Result<Requester, Status> {
        if !caller.has_token() && !self.node.identities().is_enabled() {
            return Ok(Requester::Anonymous);
        }
        // Boxed to keep the future of the frequent calls small.
        let requester = Box::pin(self.node.identify(caller)).await;
        requester.map_err(status::unauthenticated)
    }

    /// Refuses a call unless `may` accepts the caller's rights.
    pub(crate) async fn permit(
        &self,
        requester: &Requester,
        may: impl Fn(&Store, &Rights) -> bool,
    ) -> Result<(), Status> {
        let judged = self.node.permits(|store| {
            let rights = store.auth().rights(requester)?;
            may(store, rights).then_some(()).ok_or(Refusal::Denied)
        });
        let permitted = judged.await.map_err(status::unavailable)?;
        permitted.map_err(status::auth)
    }

    /// While authentication is enabled, refuses a call unless the caller is root.
    pub(crate) async fn permit_root(&self, caller: &Caller) -> Result<(), Status> {
        let requester = self.requester(caller).await?;
        self.permit(&requester, |_, rights| rights.is_root()).await
    }

    /// Checks the caller of a long message before it is read. Only root may use the higher limit of
    /// the Mirror service, or have a long request decoded for the log.
    pub(crate) async fn admit_long(&self, method: MethodId, caller: &Caller) -> Result<(), Status> {
        let admitted = match method.get() {
            // The caller cannot be logged in yet, and a name and a password are short.
            (AUTH, "Authenticate", _) if self.node.identities().is_enabled() => {
                Err(status::auth(Refusal::LoginFailed))
            }
            (AUTH, "Authenticate", _) => Ok(()),
            (service, ..) if service == MIRROR || is_security_event(method) => {
                self.permit_root(caller).await
            }
            // These services send no error codes.
            (LOCK | ELECTION, ..) => {
                let permitted = self.permit_user(caller).await;
                permitted.map_err(|status| Status::unknown(status.message()))
            }
            _ => self.permit_user(caller).await,
        };
        admitted.inspect_err(|status| self.audit_unread(method, caller, status))
    }

    /// Like [`Self::permit_user`], but decides from this member's state without waiting.
    pub(super) fn check_login(&self, caller: &Caller) -> Result<(), Status> {
        let machine = self.node.machine();
        let auth = machine.store().auth();
        let requester = self.node.identities().of(caller, auth);
        let requester = requester.ok_or_else(|| status::unauthenticated(IdentifyError::Token))?;
        auth.rights(&requester).map(drop).map_err(status::auth)
    }

    /// While authentication is enabled, refuses a call unless the caller is a user.
    pub(super) async fn permit_user(&self, caller: &Caller) -> Result<(), Status> {
        let requester = self.requester(caller).await?;
        self.permit(&requester, |_, _| true).await
    }
}
