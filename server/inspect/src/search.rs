//! Finds keys by a part of their name.
//!
//! The search skips the ranges that the user may not read. So neither its results nor the key at
//! which it continues reveal a name from these.

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_net::turns::long_read_turn;
use quorate_node::list::MAX_LIST_BYTES;
use quorate_node::{Pace, Unavailable};
use quorate_proto::inspect::NamesResponse;
use quorate_store::{Key, KeyRange, Requester, Store};
use tonic::Status;

use crate::handlers::InspectApi;

/// A page ends after this many steps, which is about 130,000 short keys.
const MAX_STEPS: usize = 64;
/// The length of the text, at most, in bytes.
const MAX_TEXT_BYTES: usize = 256;

impl InspectApi<'_> {
    /// Answers `Names` with `contains`.
    pub(crate) async fn search(
        &self,
        requester: &Requester,
        range: KeyRange,
        text: &str,
        max_names: usize,
    ) -> Result<Bytes, Status> {
        if text.len() > MAX_TEXT_BYTES {
            let reason = format!("the search text is longer than {MAX_TEXT_BYTES} bytes");
            return Err(Status::invalid_argument(reason));
        }
        let text = text.to_lowercase();
        let mut page = NamesResponse { header: self.api.latest_header(), ..Default::default() };
        let mut bytes = 0;
        let mut rest = range;
        for _ in 0..MAX_STEPS {
            long_read_turn().await;
            let step = self.api.view(|store| next_keys(store, requester, &mut rest));
            let Some(keys) = step.await? else { return Ok(framed(&page)) };
            let matches = |key: &&Key| String::from_utf8_lossy(key).to_lowercase().contains(&text);
            for key in keys.iter().filter(matches).map(|key| Bytes::copy_from_slice(key)) {
                if page.names.len() == max_names || bytes >= MAX_LIST_BYTES {
                    return Ok(framed(&NamesResponse { next: key, ..page }));
                }
                bytes += key.len();
                page.names.push(key);
            }
        }
        let next = if rest.is_empty() { Bytes::new() } else { rest.start };
        Ok(framed(&NamesResponse { next, ..page }))
    }
}

/// Takes one step of readable keys from the start of `rest`; `None` if there are no more.
fn next_keys(
    store: &Store,
    requester: &Requester,
    rest: &mut KeyRange,
) -> Result<Option<Vec<Key>>, Status> {
    if store.is_incomplete() {
        return Err(status::unavailable(Unavailable::Incomplete));
    }
    let rights = store.auth().rights(requester).map_err(|error| status::refused(error.into()))?;
    let mut visited = store.visit(rest, store.revision());
    let mut pace = Pace::default();
    let mut keys = Vec::new();
    let mut has_advanced = false;
    while let Some((key, version)) = visited.next()
        && let Some(readable) = rights.next_readable(key)
        && pace.admit(readable)
    {
        has_advanced = true;
        if *readable == key[..] {
            keys.extend(version.map(|_| key.clone()));
            *rest = rest.after(key);
        } else {
            rest.start = Bytes::copy_from_slice(readable);
            visited = store.visit(rest, store.revision());
        }
    }
    Ok(has_advanced.then_some(keys))
}
