//! The words for two histories, which the server and its clients both report.

use std::fmt;

use crate::inspect::LastWrite;
use crate::time::rfc3339;

/// The name of the problem, wherever the second history is: on a server, or in the backup.
pub const TWO_HISTORIES: &str = "Two histories";

/// What to do about two clusters that should be one.
pub const TWO_HISTORIES_ADVICE: &str = "Each side may have writes that the other lacks, and a \
    damaged or restarted member may have later ones than it reports. Run `quorate rescue \
    --data-dir=DIR` on a server that has the data you want. It compares the two, changes nothing, \
    and prints the command that keeps one. If the clusters are unrelated, check --initial-cluster \
    and the peer URLs";

/// What to do about a second history in the backup location.
pub const OTHER_BACKUP_ADVICE: &str = "This cluster is still backed up, but a restore may not \
    choose it. To compare the two, run `quorate rescue --data-dir=DIR` on a member's host, which \
    changes nothing. If the other one was a trial or is given up, stop its cluster or change its \
    --backup-to, and move its folder out of the location";

impl fmt::Display for LastWrite {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.revision, self.written_at) {
            (0, _) => out.write_str("an unknown revision"),
            (revision, 0) => write!(out, "revision {revision}"),
            (revision, at) => write!(out, "revision {revision} at {}", rfc3339(at)),
        }
    }
}
