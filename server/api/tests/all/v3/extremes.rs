//! No integer in a request makes a handler or the member panic.

use std::time::Duration;

use prost::Message;
use prost_reflect::{DynamicMessage, Kind, MessageDescriptor, Value};
use quorate_testkit::http::fetch;
use tokio::time::timeout;

use super::wire::{Wire, service_methods};
use quorate_embedded::{Member, block_on};

const EXTREMES: [i64; 6] = [i64::MIN, -1, 1, u32::MAX as i64, i64::MAX - 1, i64::MAX];
/// Locks and watches may wait forever. The test then continues; it asserts nothing about time.
const CALL_TIMEOUT: Duration = Duration::from_millis(100);

/// A valid message, as far as keys and names go.
fn base(descriptor: &MessageDescriptor) -> DynamicMessage {
    let mut message = DynamicMessage::new(descriptor.clone());
    for name in ["key", "name"] {
        // Not every message has such a field.
        let _ = message.try_set_field_by_name(name, Value::Bytes("key".into()));
    }
    message
}

/// One message for each integer field, also of nested messages, with `number` in that field.
fn variants(descriptor: &MessageDescriptor, number: i64, depth: u32) -> Vec<DynamicMessage> {
    let mut messages = Vec::new();
    for field in descriptor.fields().filter(|field| !field.is_map()) {
        let values = match field.kind() {
            Kind::Int64 => vec![Value::I64(number)],
            Kind::Uint64 => vec![Value::U64(number as u64)],
            Kind::Int32 => vec![Value::I32(number as i32)],
            Kind::Uint32 => vec![Value::U32(number as u32)],
            Kind::Enum(_) => vec![Value::EnumNumber(number as i32)],
            Kind::Message(inner) if depth > 0 => {
                let nested = variants(&inner, number, depth - 1);
                nested.into_iter().map(Value::Message).collect()
            }
            _ => Vec::new(),
        };
        for value in values {
            let mut message = base(descriptor);
            if field.is_list() {
                message.set_field(&field, Value::List(vec![value]));
            } else {
                message.set_field(&field, value);
            }
            messages.push(message);
        }
    }
    messages
}

/// The requests with one extreme field, and those in which all fields are extreme.
fn requests(descriptor: &MessageDescriptor) -> Vec<DynamicMessage> {
    let mut requests = Vec::new();
    for number in EXTREMES {
        let variants = variants(descriptor, number, 2);
        // With ones, the request would raise an alarm.
        if number != 1 && variants.len() > 1 {
            let merged: Vec<_> = variants.iter().flat_map(Message::encode_to_vec).collect();
            requests.push(DynamicMessage::decode(descriptor.clone(), &merged[..]).expect("valid"));
        }
        requests.extend(variants);
    }
    requests
}

async fn assert_healthy(member: Member) {
    let response = fetch(member.client.address, "PUT /v2/keys/last?value=1", "", "").await;
    assert!(response.head.starts_with("HTTP/1.1 201"), "{response}");
    member.stop().await;
}

#[test]
fn extreme_integers_in_every_v3_request_cause_no_panic() {
    block_on(async {
        let member = Member::start().await;
        let wire = Wire(member.channel().await);
        let mut calls = 0;
        for method in service_methods() {
            for request in requests(&method.input()) {
                let call = async {
                    if !method.is_client_streaming() {
                        return drop(wire.unary(&method, &request, &[]).await);
                    }
                    let mut stream = wire.open(&method, &request).await;
                    drop(stream.next().await);
                };
                let _ = timeout(CALL_TIMEOUT, call).await;
                calls += 1;
            }
        }
        assert!(calls > 500, "only {calls} calls");
        assert_healthy(member).await;
    });
}

#[test]
fn extreme_integers_in_every_v2_request_cause_no_panic() {
    block_on(async {
        let member = Member::start().await;
        let signed = EXTREMES.map(|number| number.to_string());
        let unsigned = [0, 9_000_000_000, u64::MAX / 1_000, 1 << 63, u64::MAX];
        for number in signed.into_iter().chain(unsigned.map(|n| n.to_string())) {
            for request in [
                "PUT /v2/keys/a?value=1&ttl=",
                "PUT /v2/keys/a?refresh=true&prevExist=true&ttl=",
                "PUT /v2/keys/d?dir=true&ttl=",
                "POST /v2/keys/queue?value=1&ttl=",
                "GET /v2/keys/?recursive=true&revision=",
                "GET /v2/keys/?recursive=true&sorted=true&waitIndex=",
                "GET /v2/keys/a?wait=true&waitIndex=",
                "PUT /v2/keys/a?value=2&prevIndex=",
                "DELETE /v2/keys/a?prevIndex=",
                "DELETE /v2/members/",
            ] {
                let line = format!("{request}{number}");
                let _ = timeout(CALL_TIMEOUT, fetch(member.client.address, &line, "", "")).await;
            }
        }
        assert_healthy(member).await;
    });
}
