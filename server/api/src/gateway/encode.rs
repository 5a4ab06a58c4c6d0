//! Encodes responses and errors as JSON.

use bytes::Bytes;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use tonic::Status;

/// Encodes a reply of a streaming call as a line of the response.
pub(super) fn line(descriptor: &MessageDescriptor, reply: Result<Bytes, Status>) -> Vec<u8> {
    match reply.and_then(|reply| encode(descriptor.clone(), reply)) {
        Ok(reply) => [b"{\"result\":", &reply[..], b"}\n"].concat(),
        Err(status) => format!("{{\"error\":{}}}\n", error(&status)).into_bytes(),
    }
}

pub(super) fn encode(descriptor: MessageDescriptor, reply: Bytes) -> Result<Vec<u8>, Status> {
    let message = DynamicMessage::decode(descriptor, reply);
    let message = message.map_err(|error| Status::internal(error.to_string()))?;
    let mut text = Vec::new();
    let options = SerializeOptions::new().use_proto_field_name(true);
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut text), &options)
        .map_err(|error| Status::internal(error.to_string()))?;
    Ok(text)
}

pub(super) fn error(status: &Status) -> serde_json::Value {
    serde_json::json!({ "code": i32::from(status.code()), "message": status.message() })
}
