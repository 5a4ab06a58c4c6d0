//! Why a mirror refuses a command.

use alloc::string::String;

use crate::Revision;

/// Why a mirror refuses a command, or a cluster cannot become one.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum MirrorRefusal {
    /// A write of a client.
    #[error(
        "this cluster is a read-only migration target: write to the old cluster until `quorate \
         migrate --cut-over` reports that clients can switch"
    )]
    ReadOnly,
    /// Only an empty cluster can become a mirror.
    #[error("the new cluster has data of its own, at revision {0}: migrate to an empty cluster")]
    NotEmpty(Revision),
    /// The cluster is a mirror of another source.
    #[error("the new cluster is already a copy of cluster {0:x}: migrate to an empty cluster")]
    OtherSource(u64),
    /// The cluster is not a mirror, or no longer.
    #[error("this cluster is not a copy of another one")]
    NotMirror,
    /// The command was made for another revision than the latest, for example because it was sent
    /// twice.
    #[error("the copy is at revision {0}, which does not directly precede this change")]
    OtherRevision(Revision),
    /// It cannot be read, and cannot end yet.
    #[error("the copy is incomplete until revision {0}")]
    Incomplete(Revision),
    /// A write needs a lease that does not exist.
    #[error("lease {0:x} is missing")]
    LeaseMissing(i64),
    /// Copying users would replace those that an operator has added.
    #[error(
        "the new cluster has users or roles of its own: delete them, or keep them with \
         --without-auth"
    )]
    OwnUsers,
    /// A v2 node would replace or delete a v3 key.
    #[error("v2 key {0:?} conflicts with a v3 key: rename one, or use --without-v2")]
    V2Conflict(String),
    /// A later attempt has fenced this one.
    #[error("another `quorate migrate` canceled this cut-over: run only one at a time")]
    OtherAttempt,
    /// The source cannot have sent this.
    #[error("invalid {0}")]
    Invalid(&'static str),
}
