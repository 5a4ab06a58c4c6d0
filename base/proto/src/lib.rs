//! etcd's v3 API and our own service: messages and clients, generated from `proto/*.proto`.
//!
//! Every `bytes` field is a [`bytes::Bytes`] that shares the receive buffer: copy it to keep it for
//! long. With the feature `store`, [`convert`] maps messages to the types of `quorate-store`.

// Generated from the .proto files, where the comments are.
#![allow(missing_docs, clippy::all)]

#[cfg(feature = "store")]
#[warn(missing_docs, clippy::all)]
pub mod convert;

#[warn(missing_docs, clippy::all)]
pub mod duration;

#[warn(missing_docs, clippy::all)]
mod last_write;

#[warn(missing_docs, clippy::all)]
pub mod recipes;

#[warn(missing_docs, clippy::all)]
pub mod list;

pub mod method;
#[warn(missing_docs, clippy::all)]
mod reason;
#[warn(missing_docs, clippy::all)]
mod requests;

#[warn(missing_docs, clippy::all)]
pub mod shell;

#[warn(missing_docs, clippy::all)]
pub mod size;

#[warn(missing_docs, clippy::all)]
pub mod text;

#[warn(missing_docs, clippy::all)]
pub mod time;

pub use reason::Reason;

/// All of the .proto files as a `FileDescriptorSet`, for the JSON gateway, which finds fields by
/// their names.
pub const DESCRIPTORS: &[u8] = include_bytes!("../descriptors.binpb");

/// The request of a method that takes one message and returns one.
pub trait Unary: prost::Message + Clone + 'static {
    /// The response.
    type Response: prost::Name + Default + 'static;
    /// The method's HTTP path, such as `/etcdserverpb.KV/Range`.
    const PATH: &'static str;
}

/// KV, Watch, Lease, Cluster, Maintenance, Auth.
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
    include!(concat!(env!("OUT_DIR"), "/etcdserverpb.unary.rs"));
}

/// Permissions.
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// Keys and events.
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// Lock.
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// Election.
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// Inspect: what operators see of a running member.
pub mod inspect {
    tonic::include_proto!("quorate");
    include!(concat!(env!("OUT_DIR"), "/quorate.unary.rs"));
}

/// Mirror: copies another cluster into this one.
pub mod mirrorpb {
    tonic::include_proto!("mirrorpb");
    include!(concat!(env!("OUT_DIR"), "/mirrorpb.unary.rs"));
}

/// gRPC's own health service.
pub mod health {
    tonic::include_proto!("grpc.health.v1");
}
