//! Checks the permissions of v2 requests.
//!
//! Permissions are checked for the path as the client sent it, and for everything below it if the
//! request is recursive.
//!
//! Source: docs/spec/v2-api.md §3.4, one-store.md M12.

use quorate_store::auth::tree::below;
use quorate_store::auth::{Refusal, Rights};
use quorate_store::tree::Event;
use quorate_store::{KeyRange, Requester, Store, tree};

use super::error::{Error, unavailable};
use quorate_node::Node;

/// The caller, and the path as the client sent it, including a slash at the end.
pub(super) struct Client<'a> {
    pub(super) requester: Requester,
    pub(super) path: &'a [u8],
}

impl Client<'_> {
    /// Returns the caller's rights, if they permit the read.
    pub(super) fn may_read<'a>(
        &self,
        store: &'a Store,
        recursive: bool,
    ) -> Result<Rights<'a>, Error> {
        let rights = may_read(store, &self.requester, self.path, recursive);
        rights.map_err(|_| Error::unauthorized())
    }
}

/// Returns the caller's rights if they permit reading `path`, as the client sent it, including a
/// slash at the end.
///
/// # Errors
/// See [`quorate_store::Auth::rights`]; [`Refusal::Denied`].
pub(super) fn may_read<'a>(
    store: &'a Store,
    requester: &Requester,
    path: &[u8],
    recursive: bool,
) -> Result<Rights<'a>, Refusal> {
    let rights = store.auth().rights(requester)?;
    let may = rights.is_root() || may_all(path, recursive, |range| rights.may_read(range));
    if may { Ok(rights) } else { Err(Refusal::Denied) }
}

/// Whether the caller may write at `path`, as the client sent it. The store checks everything else
/// that the request changes.
pub(super) async fn may_write(
    node: &Node,
    requester: &Requester,
    path: &[u8],
    recursive: bool,
) -> Result<(), Error> {
    let decision = node.reader().permits(|store| {
        let rights = store.auth().rights(requester)?;
        let may = may_all(path, recursive, |range| rights.may_write(range));
        if may { Ok(()) } else { Err(Refusal::Denied) }
    });
    let permitted = decision.await.map_err(unavailable)?;
    permitted.map_err(|_| Error::unauthorized())
}

/// Whether the caller may compare the value or the index at `path`. As in v3, that is a read.
pub(super) async fn may_compare(node: &Node, client: &Client<'_>) -> Result<(), Error> {
    let may = |store: &Store| may_read(store, &client.requester, client.path, false).map(drop);
    let permitted = node.reader().permits(may).await.map_err(unavailable)?;
    permitted.map_err(|_| Error::unauthorized())
}

/// Whether the caller may read the values in the response to its write.
pub(super) async fn may_read_back(node: &Node, requester: &Requester, path: &[u8]) -> bool {
    let may_read = |store: &Store| {
        let rights = store.auth().rights(requester);
        rights.is_ok_and(|rights| rights.may_read(&point(path)))
    };
    !node.logins().identities().is_enabled() || node.reader().view(may_read).await
}

/// Removes the values that the caller has not sent from the response to a write.
pub(super) fn hide_values(result: &mut Result<Event, tree::Refusal>, is_refresh: bool) {
    match result {
        Ok(event) => {
            if let Some(previous) = &mut event.previous {
                previous.value = None;
            }
            // A refresh sends no value, so its response has the stored one.
            if is_refresh {
                event.node.value = None;
            }
        }
        // The error text of a failed comparison quotes the stored value.
        Err(tree::Refusal::CompareFailed { value: Some((_, actual)), .. }) => {
            *actual = b"(not readable)".to_vec()
        }
        Err(_) => {}
    }
}

/// Whether `may` accepts a path and, if `recursive`, everything below it.
fn may_all(path: &[u8], recursive: bool, may: impl Fn(&KeyRange) -> bool) -> bool {
    may(&point(path)) && (!recursive || may(&below(path.trim_suffix(b"/"))))
}

fn point(path: &[u8]) -> KeyRange {
    KeyRange::point(path.to_vec().into())
}
