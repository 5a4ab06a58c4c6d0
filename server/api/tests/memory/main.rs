//! The memory sweep: what a member counts is what it allocates.
//!
//! This is a program of its own, because it replaces the allocator. `requests` sends the largest
//! requests to a store of keys. `states` sends ordinary requests to states that are large in each
//! other way.
//!
//! Source: docs/decisions/030-memory-account.md.

mod allocator;
mod member;
mod report;
mod requests;
mod states;

use quorate_api::grpc::Policy;
use quorate_proto::method::Method;

fn gateway_path(method: Method) -> Option<&'static str> {
    Policy::of(method).paths.first().copied()
}
