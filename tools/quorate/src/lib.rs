//! The command line of `quorate`: the server's flags and the commands beside them.

mod completion;
pub mod demo;
mod help;
mod invocation;
pub mod test_server;

pub use completion::command_line;
pub use invocation::{Invocation, parse};
