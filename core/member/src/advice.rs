//! Advice for operators about a server's data.
//!
//! Advice is a value, so that the simulator can follow it.
//!
//! ADVICE-1: following any advice destroys nothing, even if the diagnosis is wrong (promise P11).

use std::fmt;

/// The next command for an operator.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Advice {
    /// Print the plan of a rescue. That plan says what to do next.
    Rescue,
    /// Move this server's files aside, and let it join as a new member.
    Rejoin,
}

impl Advice {
    /// The advice in words, for the data directory at this path, which is quoted for a shell.
    pub fn for_directory(self, path: &str) -> String {
        match self {
            Self::Rescue => format!(
                "To see which data is left and how to bring it back, run `quorate rescue \
                 --data-dir={path}` on the server's host; it changes nothing without --apply"
            ),
            Self::Rejoin => format!(
                "To join as a new member, run `quorate util move-aside --data-dir={path}`, which \
                 keeps the old files. Without --join, then remove the member, add it again, and \
                 restart the server with the settings that `member add` prints"
            ),
        }
    }
}

impl fmt::Display for Advice {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.for_directory("DIR"))
    }
}
