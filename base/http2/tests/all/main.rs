//! Tests of a connection from the client's side.

mod conformance;
mod limits;
mod server;
mod windows;
