//! What operators use and etcd's APIs lack: monitoring over HTTP, and the gRPC services Inspect and
//! Mirror.

pub(crate) mod debug;
pub(crate) mod health;
mod inspect;
pub(crate) mod metrics;
mod mirror;
mod process;
mod undo;
