//! The steps of a rescue, as its command shows them.

use std::fmt;

use quorate_store::wire;

/// What a rescue or a restore is doing.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Step {
    /// It reads all sources, and will change nothing.
    Planning,
    /// It reads all sources, and will carry out the plan if that still holds.
    Checking,
    /// It fences the server with this name.
    Stopping(String),
    /// It reads all sources again, because members have accepted writes until they stopped.
    Rereading,
    /// It writes the files of the new member.
    Writing,
    /// The server starts that member.
    Starting,
}

wire! {
    enum Step {
        1 => Planning,
        2 => Checking,
        3 => Stopping(server),
        4 => Rereading,
        5 => Writing,
        6 => Starting,
    } else "step of a rescue"
}

impl fmt::Display for Step {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Planning => out.write_str("planning"),
            Self::Checking => out.write_str("checking the plan"),
            Self::Stopping(server) => write!(out, "stopping {server}"),
            Self::Rereading => out.write_str("collecting the last writes"),
            Self::Writing => out.write_str("writing the new member"),
            Self::Starting => out.write_str("starting the new member"),
        }
    }
}
