//! Tests of a connection from the client's side.

mod conformance;
mod header_table;
mod limits;
mod server;
mod windows;
