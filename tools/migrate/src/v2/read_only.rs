//! Makes etcd refuse v2 writes, which no alarm does: enables authentication for v2, with guests
//! that may only read.
//!
//! The password is public. That gives nobody new rights, because everybody could write before.

use http::{Method, StatusCode};
use serde_json::json;

use super::http::Api;
use crate::source::Source;
use crate::stop::Stop;

const PASSWORD: &str = "quorate-migrate";
/// A role without permissions. It is created first and deleted last, and shows that the users and
/// roles are ours.
const MARKER: &str = "/v2/auth/roles/quorate-migrate";
const ROOT: &str = "/v2/auth/users/root";
const GUEST: &str = "/v2/auth/roles/guest";
const ENABLE: &str = "/v2/auth/enable";

fn as_root(source: &Source) -> Api<'_> {
    Api { client: &source.client, user: Some(("root", PASSWORD)) }
}

/// Whether [`begin`] has changed etcd, and [`end`] has not finished since.
pub(crate) async fn is_ours(source: &Source) -> Result<bool, Stop> {
    Ok(as_root(source).get(MARKER).await?.status().is_success())
}

/// Whether the operator has enabled authentication for v2.
pub(super) async fn has_other_auth(source: &Source) -> Result<bool, Stop> {
    Ok(is_enabled(source).await? && !is_ours(source).await?)
}

/// Whether the operator has disabled the authentication that [`begin`] has enabled.
pub(crate) async fn was_undone(source: &Source) -> Result<bool, Stop> {
    Ok(is_ours(source).await? && !is_enabled(source).await?)
}

async fn is_enabled(source: &Source) -> Result<bool, Stop> {
    Ok(Api::as_guest(&source.client).get(ENABLE).await?.json()?["enabled"] == true)
}

/// Never changes users or roles of the operator. If there are any, it fails, unless the operator
/// has confirmed that the writers are stopped.
pub(crate) async fn begin(source: &Source, are_writers_stopped: bool) -> Result<(), Stop> {
    let api = as_root(source);
    if !is_ours(source).await? {
        let has_users = api.get("/v2/auth/users").await?.json()?["users"][0].is_object();
        if has_users || api.get(GUEST).await?.status().is_success() {
            if are_writers_stopped {
                return Ok(());
            }
            return Err(Stop::fail(
                "etcd has v2 users or roles, so its v2 writes cannot be blocked: stop the clients \
                 that write v2 keys, and add --v2-writers-stopped",
            ));
        }
    }
    let role = |name, read: &[&str]| {
        let permissions = json!({"kv": {"read": read, "write": []}});
        json!({"role": name, "permissions": permissions})
    };
    for (path, body) in [
        (MARKER, role("quorate-migrate", &[])),
        (GUEST, role("guest", &["/*"])),
        (ROOT, json!({"user": "root", "password": PASSWORD})),
        (ENABLE, json!({})),
    ] {
        let response = api.send(Method::PUT, path, body.to_string()).await?;
        // These mean that an earlier attempt has done it.
        response.allow(&[StatusCode::CONFLICT, StatusCode::BAD_REQUEST])?;
    }
    if !is_enabled(source).await? {
        return Err(Stop::retry("etcd did not enable v2 authentication"));
    }
    source.env.note(format_args!(
        "etcd now rejects v2 writes, except from user root:{PASSWORD} and certificates with the \
         common name root"
    ));
    Ok(())
}

/// Lets clients write again.
pub(crate) async fn end(source: &Source) -> Result<(), Stop> {
    if !is_ours(source).await? {
        return Ok(());
    }
    for path in [ENABLE, ROOT, GUEST, MARKER] {
        let response = as_root(source).send(Method::DELETE, path, String::new()).await?;
        response.allow(&[StatusCode::CONFLICT, StatusCode::NOT_FOUND])?;
    }
    Ok(())
}
