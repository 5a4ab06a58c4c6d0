//! Finds keys by a part of their name or value.
//!
//! The search skips the ranges that the user may not read. So neither its results nor the key at
//! which it continues reveal a name from these.

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_net::backpressure::long_read_turn;
use quorate_node::list::MAX_LIST_BYTES;
use quorate_node::{Pace, Unavailable};
use quorate_proto::inspect::{KeyDetails, NamesRequest, NamesResponse};
use quorate_store::{KeyRange, Requester, Store};
use tonic::Status;

use crate::details::STEP_BYTES;
use crate::handlers::InspectApi;

/// A page ends after this many steps, which is about 130,000 short keys.
const MAX_STEPS: usize = 64;
/// It also ends once it has searched this many bytes of values.
const MAX_VALUE_BYTES: u64 = 64 * STEP_BYTES as u64;
/// The length of the text, at most, in bytes.
const MAX_TEXT_BYTES: usize = 256;

/// A page that is being filled.
struct Matches {
    page: NamesResponse,
    max_names: usize,
    name_bytes: usize,
    /// The size of the values that were searched.
    value_bytes: u64,
}

impl InspectApi<'_> {
    /// Answers `Names` with `contains`.
    pub(crate) async fn search(
        &self,
        requester: &Requester,
        mut rest: KeyRange,
        request: &NamesRequest,
        max_names: usize,
    ) -> Result<Bytes, Status> {
        if request.contains.len() > MAX_TEXT_BYTES {
            let reason = format!("the search text is longer than {MAX_TEXT_BYTES} bytes");
            return Err(Status::invalid_argument(reason));
        }
        let text = request.contains.to_lowercase();
        let page = NamesResponse { header: self.api.latest_header(), ..Default::default() };
        let mut matches = Matches { page, max_names, name_bytes: 0, value_bytes: 0 };
        for step in 1..=MAX_STEPS {
            long_read_turn(self.memory).await;
            let keys = self.api.view(|store| next_keys(store, requester, &mut rest));
            let Some(keys) = keys.await? else { break };
            let next = if request.search_values {
                self.search_values(requester, &keys, &text, &mut matches).await?
            } else {
                matches.add_names(&keys, &text)
            };
            if let Some(key) = next {
                matches.page.next = key;
                break;
            }
            if step == MAX_STEPS && !rest.is_empty() {
                matches.page.next = rest.start.clone();
            }
        }
        let mut page = matches.page;
        if !request.with_details {
            page.details.clear();
        } else if !request.search_values {
            page.details = self.details(requester, &page.names).await?;
        }
        Ok(framed(&page))
    }

    /// Adds the keys whose name or value has the text. Returns the key at which the page has ended.
    async fn search_values(
        &self,
        requester: &Requester,
        mut keys: &[Bytes],
        text: &str,
        matches: &mut Matches,
    ) -> Result<Option<Bytes>, Status> {
        while let Some(first) = keys.first() {
            if matches.value_bytes >= MAX_VALUE_BYTES {
                return Ok(Some(first.clone()));
            }
            let step = self.inspect_keys(requester, keys, text.to_owned()).await?;
            let (read, later) = keys.split_at(step.len());
            for (key, found) in read.iter().zip(step) {
                matches.value_bytes += found.details.value_bytes;
                if (found.is_match || has_text(key, text)) && !matches.add(key, found.details) {
                    return Ok(Some(key.clone()));
                }
            }
            keys = later;
        }
        Ok(None)
    }
}

impl Matches {
    /// Adds the keys whose name has the text. Returns the key at which the page has ended.
    fn add_names(&mut self, keys: &[Bytes], text: &str) -> Option<Bytes> {
        for key in keys {
            if has_text(key, text) && !self.add(key, KeyDetails::default()) {
                return Some(key.clone());
            }
        }
        None
    }

    /// Returns false if the page has no room for the key.
    fn add(&mut self, key: &Bytes, details: KeyDetails) -> bool {
        if self.page.names.len() == self.max_names || self.name_bytes >= MAX_LIST_BYTES {
            return false;
        }
        self.name_bytes += key.len() + details.excerpt.len();
        self.page.names.push(key.clone());
        self.page.details.push(details);
        true
    }
}

fn has_text(key: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(key).to_lowercase().contains(text)
}

/// Takes one step of readable keys from the start of `rest`; `None` if there are no more.
fn next_keys(
    store: &Store,
    requester: &Requester,
    rest: &mut KeyRange,
) -> Result<Option<Vec<Bytes>>, Status> {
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
            keys.extend(version.map(|_| Bytes::copy_from_slice(key)));
            *rest = rest.after(key);
        } else {
            rest.start = Bytes::copy_from_slice(readable);
            visited = store.visit(rest, store.revision());
        }
    }
    Ok(has_advanced.then_some(keys))
}
