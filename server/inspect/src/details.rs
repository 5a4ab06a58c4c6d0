//! What a listing shows of a key beside its name.
//!
//! DETAILS-1: a listing never shows or searches the value of a Kubernetes object, which may be a
//!     Secret.

use bytes::Bytes;
use quorate_api::grpc::status;
use quorate_history::time_of;
use quorate_kubernetes::DecodeLimits;
use quorate_node::Pace;
use quorate_proto::inspect::KeyDetails;
use quorate_store::{Refusal, Requester, Store, ValueError, Values, prefetch};
use tonic::Status;

use crate::handlers::InspectApi;
use crate::text_match::find;

/// The length of an excerpt, and how much of it is before the text that a search has found, in
/// bytes.
const EXCERPT_BYTES: usize = 200;
const CONTEXT_BYTES: usize = 30;
/// A step ends once it has copied this many bytes of values.
pub(crate) const STEP_BYTES: usize = 512 << 10;

/// What one step has found out about a key.
pub(crate) struct Inspected {
    pub(crate) details: KeyDetails,
    /// Whether its value contains the text.
    pub(crate) is_match: bool,
}

impl InspectApi<'_> {
    /// Returns the details of each of `names`.
    pub(crate) async fn details(
        &self,
        requester: &Requester,
        names: &[Bytes],
    ) -> Result<Vec<KeyDetails>, Status> {
        let mut details = Vec::new();
        while details.len() < names.len() {
            let step = self.inspect_keys(requester, &names[details.len()..], String::new()).await?;
            details.extend(step.into_iter().map(|key| key.details));
        }
        Ok(details)
    }

    /// Reads as many of the first `keys` as fit into a step, and at least one. Searches their
    /// values for `text`, which must be in lower case.
    pub(crate) async fn inspect_keys(
        &self,
        requester: &Requester,
        keys: &[Bytes],
        text: String,
    ) -> Result<Vec<Inspected>, Status> {
        let read = |store: &Store, values: &dyn Values| {
            let rights = store.auth().rights(requester).map_err(Refusal::from)?;
            let mut pace = Pace::default();
            let mut step = Vec::new();
            let mut bytes = 0;
            for (position, key) in keys.iter().enumerate() {
                if bytes >= STEP_BYTES || !pace.admit(key) {
                    break;
                }
                // The permissions may have changed since the key was listed.
                if !rights.may_read_key(key) {
                    step.push((key.clone(), KeyDetails::default()));
                    continue;
                }
                let details = copy(store, values, key).inspect_err(|_| {
                    let rest = keys[position..].iter();
                    prefetch(rest.filter_map(|key| store.live_version(key)), values);
                })?;
                bytes += details.excerpt.len();
                step.push((key.clone(), details));
            }
            Ok(step)
        };
        let step =
            self.api.node.reader().read_in_turn(self.memory, read).await.map_err(status::read)?;
        self.run_decoder(move |limits| {
            step.into_iter().map(|(key, details)| shorten(&key, details, &text, limits)).collect()
        })
        .await
    }
}

/// The details of a key, with its whole value as the excerpt.
fn copy(store: &Store, values: &dyn Values, key: &[u8]) -> Result<KeyDetails, ValueError> {
    let Some(version) = store.live_version(key) else {
        return Ok(KeyDetails::default());
    };
    let value = match version.read(key, values) {
        Ok(value) => value.into_owned().into(),
        // The read has started a repair. One corrupt value must not hide the other keys.
        Err(ValueError::Corrupt(_)) => Bytes::new(),
        Err(error) => return Err(error),
    };
    Ok(KeyDetails {
        revision: version.revision().to_wire(),
        written_at: time_of(store, version).0,
        value_bytes: version.value_len() as u64,
        excerpt: value,
        lease: version.expiry().lease(),
        ..KeyDetails::default()
    })
}

/// Reduces the result of [`copy`] to the part around `text`, or else to its beginning.
fn shorten(key: &[u8], mut details: KeyDetails, text: &str, limits: DecodeLimits) -> Inspected {
    let value = std::mem::take(&mut details.excerpt);
    if limits.is_object_at(key, &value) {
        return Inspected { details: KeyDetails { is_object: true, ..details }, is_match: false };
    }
    let found = if text.is_empty() { None } else { find(&value, text) };
    let start = found.as_ref().map_or(0, |found| found.start.saturating_sub(CONTEXT_BYTES));
    if let Some(found) = &found {
        details.match_offset = (found.start - start) as u32;
        details.match_bytes = (found.end.min(start + EXCERPT_BYTES) - found.start) as u32;
    }
    details.excerpt_offset = start as u64;
    details.excerpt = Bytes::copy_from_slice(&value[start..value.len().min(start + EXCERPT_BYTES)]);
    Inspected { details, is_match: found.is_some() }
}
