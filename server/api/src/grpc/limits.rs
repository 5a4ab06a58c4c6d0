//! Limits on what a client may send.
//!
//! Source: docs/spec/v3-api.md §2.13.

use prost::DecodeError;
use quorate_store::{Refusal, command};
use tonic::Status;

use super::status;
use quorate_node::Config;

/// Bytes by which a gRPC message may exceed `max-request-bytes`.
const OVERHEAD_BYTES: usize = 512 << 10;
/// Bytes that etcd adds to the size of a request: the envelope of its log entry. The random id in
/// it takes 9 or 10 bytes.
const ENVELOPE_BYTES: usize = 17;

/// Maximum size of a received message, in bytes.
pub(super) fn receive_bytes(config: &Config) -> usize {
    request_bytes(config).saturating_add(OVERHEAD_BYTES)
}

/// Limits for the store's checks.
pub(super) fn commands(config: &Config) -> command::RequestLimits {
    command::RequestLimits {
        max_txn_ops: usize::try_from(config.max_txn_ops).unwrap_or(usize::MAX),
    }
}

/// Checks that a write of `bytes` bytes may be appended to the log.
///
/// # Errors
/// [`Refusal::TooLarge`].
pub(super) fn check_request(bytes: usize, config: &Config) -> Result<(), Refusal> {
    if bytes.saturating_add(ENVELOPE_BYTES) > request_bytes(config) {
        Err(Refusal::TooLarge)
    } else {
        Ok(())
    }
}

fn request_bytes(config: &Config) -> usize {
    usize::try_from(config.max_request_bytes).unwrap_or(usize::MAX)
}

/// Returns the error for bytes that are not a valid message.
///
/// Of all known messages, only txns nest deeply enough to reach the decoder's recursion limit, at
/// about 50 levels with at least one operation each. Groups can nest too, but no message uses them.
pub(super) fn undecodable(error: &DecodeError) -> Status {
    // prost exposes the cause of an error only in its text.
    let text = error.to_string();
    if text.contains("TxnRequest.") && text.ends_with("recursion limit reached") {
        return status::refused(Refusal::TooManyOps);
    }
    Status::internal(format!("grpc: error unmarshalling request: {error}"))
}

/// Refuses a message of more than `limit` bytes, with the text of Go's gRPC library.
pub(crate) fn check_received(bytes: usize, limit: usize) -> Result<(), Status> {
    if bytes <= limit {
        return Ok(());
    }
    let reason = format!("grpc: received message larger than max ({bytes} vs. {limit})");
    Err(Status::resource_exhausted(reason))
}

/// The longest message that Go's gRPC library sends.
pub(super) const MAX_SENT_BYTES: usize = i32::MAX as usize;

/// The error for a response of more than [`MAX_SENT_BYTES`].
pub(super) fn too_long(len: usize) -> Status {
    let reason =
        format!("grpc: trying to send message larger than max ({len} vs. {MAX_SENT_BYTES})");
    Status::resource_exhausted(reason)
}

#[cfg(test)]
mod tests {
    use super::*;
    use prost::Message;
    use quorate_proto::etcdserverpb::{RequestOp, TxnRequest, request_op::Request};
    use tonic::Code;

    #[test]
    fn deeply_nested_groups_are_a_decoding_error() {
        let error = TxnRequest::decode(&[0x7b; 1 << 10][..]).expect_err("too deep");
        assert_eq!(undecodable(&error).code(), Code::Internal);
    }

    #[test]
    fn a_txn_nested_too_deep_has_too_many_operations() {
        let nested = |inner| TxnRequest {
            success: vec![RequestOp { request: Some(Request::RequestTxn(inner)) }],
            ..TxnRequest::default()
        };
        let txn = (0..60).fold(TxnRequest::default(), |inner, _| nested(inner));
        let error = TxnRequest::decode(&txn.encode_to_vec()[..]).expect_err("too deep");
        let refused = undecodable(&error);
        assert_eq!(refused.code(), Code::InvalidArgument);
        assert_eq!(refused.message(), "etcdserver: too many operations in txn request");
    }
}
