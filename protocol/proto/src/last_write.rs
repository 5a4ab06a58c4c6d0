//! The words for a split brain, which the server and its clients both report.

use std::fmt;

use crate::inspect::LastWrite;
use crate::time::rfc3339;

/// What to do about two clusters that should be one.
pub const SPLIT_BRAIN_ADVICE: &str = "Each side may have writes that the other lacks, and a damaged \
    or restarted member may have later ones than it reports. Compare them with `quorate rescue \
    --data-dir=DIR` on a member's host, which changes nothing. Then run `quorate util move-aside \
    --data-dir=DIR` on the servers of the side that you give up, which keeps their files. If the \
    clusters are unrelated, check --initial-cluster and the peer URLs";

impl fmt::Display for LastWrite {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.revision, self.written_at) {
            (0, _) => out.write_str("an unknown revision"),
            (revision, 0) => write!(out, "revision {revision}"),
            (revision, at) => write!(out, "revision {revision} at {}", rfc3339(at)),
        }
    }
}
