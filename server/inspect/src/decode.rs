//! Shows the values of Kubernetes as YAML and compares them by field, for the console.
//!
//! The client sends the values, so a call reads no keys and takes no lock of the store.

use bytes::Bytes;
use quorate_api::grpc::framed;
use quorate_kubernetes::{Change, DecodeLimits, Error, Object, View};
use quorate_proto::inspect::{DecodeRequest, DecodeResponse, FieldDifference};
use tonic::Status;

use crate::handlers::InspectApi;

/// Maximum size of the YAML in a response, and of its differences, in bytes.
const MAX_TEXT_BYTES: usize = 1 << 20;

impl InspectApi<'_> {
    /// Answers `Decode`.
    pub(crate) async fn decode(&self, request: DecodeRequest) -> Result<Bytes, Status> {
        let response = self.run_decoder(move |limits| respond(&request, limits)).await?;
        Ok(framed(&DecodeResponse { header: self.api.latest_header(), ..response }))
    }
}

fn respond(request: &DecodeRequest, limits: DecodeLimits) -> DecodeResponse {
    let view = View { secrets: request.show_secrets, managed_fields: request.show_managed_fields };
    let object = decode_value(request, &request.value, limits);
    let previous = decode_value(request, &request.previous, limits);
    let mut objects = object.iter().chain(&previous).flatten();
    let mut response = DecodeResponse {
        is_object: object.is_some(),
        previous_is_object: previous.is_some(),
        is_secret: objects.any(|object| object.kind() == "Secret"),
        ..DecodeResponse::default()
    };
    let describe = |object: Object| -> Result<(), Error> {
        // If the previous value cannot be decoded, show the whole object instead of a diff.
        if let Some(Ok(previous)) = previous {
            let changes = object.changes_since(&previous, view)?;
            (response.differences, response.is_cut) = differences(changes);
            response.is_compared = true;
        } else {
            response.yaml = object.yaml(request.revision, view)?;
            response.is_cut = truncate(&mut response.yaml, MAX_TEXT_BYTES);
        }
        Ok(())
    };
    // A value that cannot be decoded is reported in the response. The call still succeeds.
    if let Some(object) = object
        && let Err(error) = object.and_then(describe)
    {
        response.error = error.to_string();
    }
    response
}

fn decode_value(
    request: &DecodeRequest,
    value: &[u8],
    limits: DecodeLimits,
) -> Option<Result<Object, Error>> {
    if request.key.is_empty() {
        limits.decode(value)
    } else {
        limits.decode_at(&request.key, value)
    }
}

/// Returns the changes that fit into a response, and whether others are left out.
fn differences(changes: Vec<Change>) -> (Vec<FieldDifference>, bool) {
    let count = changes.len();
    let mut bytes = 0;
    let converted = changes.into_iter().map(|change| FieldDifference {
        path: change.path,
        before: change.before.unwrap_or_default(),
        after: change.after.unwrap_or_default(),
    });
    let differences: Vec<_> = converted
        .take_while(|difference| {
            bytes += prost::Message::encoded_len(difference);
            bytes <= MAX_TEXT_BYTES
        })
        .collect();
    let is_cut = differences.len() < count;
    (differences, is_cut)
}

/// Returns whether the text was longer.
fn truncate(text: &mut String, max_bytes: usize) -> bool {
    let is_longer = text.len() > max_bytes;
    text.truncate(text.floor_char_boundary(max_bytes));
    is_longer
}
