//! Tests the v3 API over gRPC, with a member in this process and clients on its socket.

mod buffered;
mod console;
mod crowd;
mod deadlines;
mod extremes;
mod gateway;
mod golden;
mod gzip;
mod history;
pub(crate) mod http2;
mod keep_alive;
mod large;
mod listing;
mod locks;
mod maintenance;
mod mirror;
mod overload;
mod pages;
mod permissions;
mod recorded;
mod snapshot;
mod streams;
mod users;
mod visibility;
mod waiters;
mod wire;
