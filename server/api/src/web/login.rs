//! Authenticates HTTP requests: those of v2, and of the endpoints for operators.
//!
//! HTTP Basic authentication names the user of a request, or else its client certificate. Without
//! either, the client is a guest if v2 has enabled authentication, and otherwise has no rights.
//!
//! Source: docs/spec/v2-api.md §3.4, one-store.md M12.

use axum_core::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{Request, Response, StatusCode};
use quorate_store::auth::Refusal;
use quorate_store::{Requester, Store};

use super::response::{V2Error, json_message};
use crate::audit::{AuditEntry, Outcome, Source};
use quorate_net::tls::ClientCertificate;
use quorate_node::IdentifyError;
use quorate_node::{Node, Unavailable};

/// Credentials of a request.
#[derive(Debug, Default)]
pub(crate) struct Credentials {
    /// The `Authorization` header.
    pub(crate) authorization: Option<Vec<u8>>,
    /// The client certificate of the connection.
    pub(crate) certificate: Option<ClientCertificate>,
}

impl Credentials {
    pub(crate) fn of(request: &Request<Body>) -> Self {
        let header = request.headers().get(AUTHORIZATION);
        Self {
            authorization: header.map(|value| value.as_bytes().to_vec()),
            certificate: request.extensions().get().cloned(),
        }
    }
}

/// The outcome of a failed login in the log.
const LOGIN_FAILED: &str = "invalid user name or password";

/// Authenticates a request, and logs a failure. `is_local` means that the request accepts stale
/// data, so this member need not know the latest users.
///
/// # Errors
/// [`IdentifyError::Token`] if the credentials are wrong.
pub(crate) async fn requester(
    node: &Node,
    credentials: &Credentials,
    is_local: bool,
) -> Result<Requester, IdentifyError> {
    let requester = identify(node, credentials, is_local).await;
    let refuse = |reason: &str| {
        login_entry(node, "Authenticate", credentials).refuse(reason);
    };
    match &requester {
        Err(IdentifyError::Token) => refuse(LOGIN_FAILED),
        // Without a leader, a wrong password ends like this, while the right one is accepted.
        Err(IdentifyError::Unavailable(reason)) if credentials.authorization.is_some() => {
            refuse(&reason.to_string());
        }
        Ok(_) | Err(IdentifyError::Unavailable(_)) => {}
    }
    requester
}

/// Starts a log entry with the user that the client claims to be.
fn login_entry(node: &Node, call: &'static str, credentials: &Credentials) -> AuditEntry {
    let mut entry = AuditEntry::new(Source::V2, call).with_audit_log(node);
    if let Some((name, _)) = credentials.authorization.as_deref().and_then(basic) {
        entry.set_claimed_user(&name);
    }
    entry
}

async fn identify(
    node: &Node,
    credentials: &Credentials,
    is_local: bool,
) -> Result<Requester, IdentifyError> {
    let is_enabled = || node.logins().identities().is_enabled();
    let header = credentials.authorization.as_ref();
    if header.is_some() && !is_local && !is_enabled() {
        // This member may not know yet that authentication was enabled. If this read fails, the
        // request will fail too.
        let _ = node.reader().read_index().await;
    }
    if !is_enabled() {
        return Ok(Requester::Anonymous);
    }
    // The certificate is only a fallback: a wrong password fails even with a valid one.
    let Some(header) = header else {
        if let Some(user) = of_certificate(node, credentials).await {
            return Ok(user);
        }
        let anonymous = |store: &Store| store.auth().v2_anonymous();
        if is_local {
            return Ok(node.reader().view(anonymous).await);
        }
        // Authentication may have been enabled again since, through the other API.
        let linearized = node.reader().read_index().await.map_err(IdentifyError::Unavailable)?;
        return linearized.view(anonymous).await.map_err(IdentifyError::Unavailable);
    };
    let (name, password) = basic(header).ok_or(IdentifyError::Token)?;
    node.logins().authenticate(&name, &password).await
}

/// Returns the user that the client certificate names, if that user exists and `--client-cert-auth`
/// is set.
async fn of_certificate(node: &Node, credentials: &Credentials) -> Option<Requester> {
    let user_of = |certificate| node.logins().identities().user_of(certificate);
    let name = credentials.certificate.as_ref().and_then(user_of)?.clone();
    let user = node.reader().view(|store| {
        let revision = store.auth().revision();
        let is_user = store.auth().users().contains_key(&name);
        is_user.then_some(Requester::User { name, revision })
    });
    user.await
}

/// Returns name and password from HTTP Basic.
pub(crate) fn basic(header: &[u8]) -> Option<(String, String)> {
    let (scheme, text) = header.split_at_checked(6)?;
    if !scheme.eq_ignore_ascii_case(b"basic ") {
        return None;
    }
    let text = String::from_utf8(STANDARD.decode(text).ok()?).ok()?;
    // Split at the first colon, since passwords may contain colons.
    let (name, password) = text.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

/// Authenticates a request that only root may make. While authentication is disabled, every client
/// is root.
///
/// # Errors
/// The response for other users.
pub(crate) async fn root(
    node: &Node,
    credentials: Credentials,
) -> Result<Requester, Response<Body>> {
    let requester = requester(node, &credentials, false).await;
    let root = check_root(node, requester).await;
    root.map_err(|error| error.into_response(node))
}

/// Like [`root`], for a change that is logged. The caller finishes the entry with [`finish`].
///
/// # Errors
/// The response for other users, which is logged.
pub(crate) async fn root_change(
    node: &Node,
    credentials: Credentials,
    call: &'static str,
    target: &str,
) -> Result<(Requester, AuditEntry), Response<Body>> {
    let mut entry = login_entry(node, call, &credentials);
    if !target.is_empty() {
        entry.describe(format_args!("name={target:?}"));
    }
    // Not `requester`, which would log a failed login a second time.
    let requester = identify(node, &credentials, false).await;
    if let Ok(requester) = &requester {
        entry.set_requester(requester, false);
    }
    match check_root(node, requester).await {
        Ok(root) => {
            entry.set_requester(&root, true);
            Ok((root, entry))
        }
        Err(error) => {
            entry.refuse(&error.to_string());
            Err(error.into_response(node))
        }
    }
}

/// Logs the result of a change, and returns its response.
pub(crate) async fn finish(
    node: &Node,
    entry: AuditEntry,
    result: Result<Response<Body>, V2Error>,
) -> Response<Body> {
    let outcome = match &result {
        Ok(_) => Outcome::Done,
        // After a server error such as a timeout, the change may still be committed.
        Err(V2Error(500.., text)) => Outcome::Unknown(text),
        Err(V2Error(_, text)) => Outcome::Refused(text),
    };
    entry.finish(outcome).await;
    result.unwrap_or_else(|error| error.into_response(node))
}

/// Why a client may not act as root.
#[derive(Debug, thiserror::Error)]
enum RootError {
    #[error("{LOGIN_FAILED}")]
    Login,
    #[error("permission denied")]
    Denied,
    #[error("etcdserver: {0}")]
    Unavailable(Unavailable),
}

impl RootError {
    fn into_response(self, node: &Node) -> Response<Body> {
        match self {
            Self::Login | Self::Denied => {
                json_message(StatusCode::UNAUTHORIZED, "Insufficient credentials")
            }
            Self::Unavailable(_) => V2Error(503, self.to_string()).into_response(node),
        }
    }
}

async fn check_root(
    node: &Node,
    requester: Result<Requester, IdentifyError>,
) -> Result<Requester, RootError> {
    let requester = requester.map_err(|error| match error {
        IdentifyError::Token => RootError::Login,
        IdentifyError::Unavailable(reason) => RootError::Unavailable(reason),
    })?;
    let permitted = node.reader().permits(|store| {
        let is_root = store.auth().rights(&requester)?.is_root();
        if is_root { Ok(()) } else { Err(Refusal::Denied) }
    });
    let permitted = permitted.await.map_err(RootError::Unavailable)?;
    permitted.map_err(|_| RootError::Denied)?;
    Ok(requester)
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_http_basic_names_a_user() {
        let named = |name: &str, password: &str| Some((name.to_owned(), password.to_owned()));
        for (header, expected) in [
            ("Basic cm9vdDpwdw==", named("root", "pw")),
            ("bAsIc cm9vdDpwOnc=", named("root", "p:w")),
            ("Basic cm9vdDo=", named("root", "")),
            ("Basic cm9vdA==", None),
            ("Basic cm9vdDpwdw", None),
            ("Basic", None),
            ("", None),
            ("Bearer cm9vdDpwdw==", None),
        ] {
            assert_eq!(basic(header.as_bytes()), expected, "{header}");
        }
    }
}
