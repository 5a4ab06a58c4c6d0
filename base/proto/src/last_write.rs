//! The words for the last write of a timeline, which the server and its clients both report.

use std::fmt;

use crate::inspect::LastWrite;
use crate::time::rfc3339;

impl fmt::Display for LastWrite {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.revision, self.written_at) {
            (0, _) => out.write_str("an unknown revision"),
            (revision, 0) => write!(out, "revision {revision}"),
            (revision, at) => write!(out, "revision {revision} at {}", rfc3339(at)),
        }
    }
}
