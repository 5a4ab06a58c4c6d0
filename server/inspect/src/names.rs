//! The names directly below a prefix, like the entries of a directory.
//!
//! After a prefix, reading continues behind its keys: to list a million keys in a hundred
//! directories, a hundred keys are read. A range would count all of them.

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_net::backpressure::long_read_turn;
use quorate_node::list::MAX_LIST_BYTES;
use quorate_node::{Pace, Unavailable};
use quorate_proto::inspect::{NamesRequest, NamesResponse};
use quorate_proto::list::limit;
use quorate_proto::recipes::prefix_end;
use quorate_store::{KeyRange, Requester, Store};
use tonic::Status;

use crate::handlers::InspectApi;
use crate::prefixes::Groups;

const LIMIT: usize = 100;
/// Number of keys, including deleted ones, that are read in one step.
const STEP_KEYS: usize = 1_024;

impl InspectApi<'_> {
    /// Answers `Names`.
    pub(crate) async fn names(
        &self,
        requester: &Requester,
        request: NamesRequest,
    ) -> Result<Bytes, Status> {
        let groups = Groups::new(request.prefix.clone(), request.delimiter.clone(), 1)?;
        let mut rest = groups.range();
        if request.contains.is_empty() {
            self.api.permit_read(requester, &rest).await?;
        }
        if !request.from.is_empty() {
            // The permission check covered only the prefix, so `from` must not leave it.
            if !rest.contains(&request.from) {
                let reason =
                    "`from` must start with the prefix: pass `next` from the previous response";
                return Err(Status::invalid_argument(reason));
            }
            rest.start = request.from.clone();
        }
        let max_names = limit(request.limit, LIMIT);
        if !request.contains.is_empty() {
            return self.search(requester, rest, &request, max_names).await;
        }
        let mut names = Vec::new();
        let mut more = true;
        let mut bytes = 0;
        while more && names.len() < max_names && bytes < MAX_LIST_BYTES {
            let count = names.len();
            long_read_turn(self.memory).await;
            let step = self.api.node.reader().view(|store| {
                // Checked in every step, because the lock is released between steps.
                let is_readable = !store.is_incomplete() || request.allow_incomplete;
                is_readable.then(|| add_names(store, &groups, &mut rest, max_names, &mut names))
            });
            let step = step.await;
            more = step.ok_or_else(|| status::unavailable(Unavailable::Incomplete))?;
            bytes += names[count..].iter().map(Bytes::len).sum::<usize>();
        }
        let details =
            if request.with_details { self.details(requester, &names).await? } else { Vec::new() };
        Ok(framed(&NamesResponse {
            header: self.api.latest_header(),
            names,
            details,
            next: if more { rest.start } else { Bytes::new() },
        }))
    }
}

/// Adds the next names of `rest`, until there are `max_names`, or [`STEP_KEYS`] keys or one step of
/// a [`Pace`] were read. Advances the start of `rest`, and returns whether more names may be left.
fn add_names(
    store: &Store,
    groups: &Groups,
    rest: &mut KeyRange,
    max_names: usize,
    names: &mut Vec<Bytes>,
) -> bool {
    let mut pace = Pace::default();
    for _ in 0..STEP_KEYS {
        if names.len() == max_names {
            break;
        }
        let next = store.visit(rest, store.revision()).next();
        let Some((key, version)) = next else {
            return false;
        };
        if !pace.admit(key) {
            break;
        }
        // Appending a zero byte gives the smallest key after this one. It also tells a key that
        // ends in the delimiter from one that has none: only the first has a shorter name.
        let after = [key, &b"\0"[..]].concat();
        let name = groups.name(&after);
        let name = name.expect("the range has only this prefix");
        let is_prefix = name.len() < after.len();
        // A deleted key must not make its directory appear, so only that key is skipped.
        if version.is_none() {
            rest.start = after.into();
        } else if is_prefix {
            names.push(Bytes::copy_from_slice(name));
            rest.start = prefix_end(name);
        } else {
            names.push(Bytes::copy_from_slice(key));
            rest.start = after.into();
        }
    }
    // A prefix at the end of the range was the last name.
    !rest.is_empty()
}
