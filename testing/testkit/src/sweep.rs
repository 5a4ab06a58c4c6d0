//! The calls of the memory sweep. It varies the request, and the state.
//!
//! [`cases`] has each call with its largest and its most numerous request and response. The
//! requests are generated from the descriptors of [`Method::ALL`], so a new method or field is
//! included without a change here. The requests with large responses come from a `match` without a
//! wildcard. Each is sent as gRPC, as JSON and over a WebSocket, if the method has these.
//!
//! [`ordinary_cases`] has each call with ordinary requests, for a [`LargeState`] in any
//! [`Dimension`].

mod case;
mod client;
mod dimension;
mod fixture;
mod large_state;
mod ordinary;
mod pipeline;
mod requests;
mod responses;

use anyhow::Result;
use prost_reflect::DynamicMessage;
use quorate_proto::method::{Kind, Method};

use crate::grpc;
pub use case::{Case, Transport};
use case::{Request, http_case};
pub use client::{Client, Outcome};
pub use dimension::Dimension;
pub use fixture::Fixture;
pub use large_state::LargeState;
pub use ordinary::Stage;

/// Returns all cases. `gateway_path` returns the path of a method after `/v3/`, if it has one.
pub fn cases(
    fixture: &Fixture,
    gateway_path: impl Fn(Method) -> Option<&'static str>,
) -> Vec<Case> {
    let transports = [Transport::Grpc, Transport::Http, Transport::WebSocket];
    let mut cases = responses::without_method(fixture);
    // The generated requests come last, because they leave long keys and names behind.
    let mut generated = Vec::new();
    for method in Method::ALL {
        let path = gateway_path(method);
        for (copy, transport) in transports.into_iter().enumerate() {
            let case = |request| encode(method, path, transport, request);
            cases.extend(responses::of(method, fixture, copy).into_iter().filter_map(case));
            generated.extend(requests::of(method, copy).into_iter().filter_map(case));
        }
    }
    cases.extend(generated);
    cases.extend(["/v2/auth/users", "/v2/auth/roles"].map(|path| http_case("GET", path, "", 1)));
    cases
}

/// Returns the cases of one stage. Call it when that stage begins. Repeatable methods are also sent
/// as JSON, if `gateway_path` has their path.
pub fn ordinary_cases(
    state: &LargeState,
    stage: Stage,
    gateway_path: impl Fn(Method) -> Option<&'static str>,
) -> Result<Vec<Case>> {
    let requests = ordinary::Requests { state, revision: state.revision()? };
    let mut cases = Vec::new();
    for transport in [Transport::Grpc, Transport::Http] {
        if transport == Transport::Http && stage != Stage::Repeatable {
            break;
        }
        for method in Method::ALL {
            for (_, request) in requests.of(method).into_iter().filter(|(at, _)| *at == stage) {
                cases.extend(encode(method, gateway_path(method), transport, request));
            }
        }
    }
    let others = requests.without_method().into_iter();
    cases.extend(others.filter_map(|(at, case)| (at == stage).then_some(case)));
    Ok(cases)
}

/// `None` if the transport cannot carry the request.
fn encode(
    method: Method,
    gateway_path: Option<&str>,
    transport: Transport,
    request: Request,
) -> Option<Case> {
    let Request { label, message, min_bytes } = request;
    let (path, body) = if transport == Transport::Grpc {
        (format!("/{}/{}", method.service(), method.name()), grpc::framed(&message))
    } else {
        let path = format!("/v3/{}", gateway_path?);
        let input = grpc::descriptor(method.service(), method.name()).input();
        let message = DynamicMessage::decode(input, &message[..]).expect("a valid request");
        if message.unknown_fields().next().is_some() {
            return None;
        }
        (path, serde_json::to_vec(&message).expect("a message is JSON"))
    };
    let is_endless = method.kind() == Kind::BidiStream
        || matches!(method.name(), "Watch" | "Observe" | "Lock" | "Campaign");
    Some(Case { transport, verb: "POST", path, label, body: body.into(), min_bytes, is_endless })
}
