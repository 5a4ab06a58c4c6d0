//! Reads the data of formats that the server no longer writes, and presents it in today's.
//!
//! No other crate knows these formats. This one never writes them.

pub mod backup;
pub mod directory;
pub mod state;
