//! What `maintenance` finds out about a member, and `consensus` reports to the leader.

use quorate_store::wire;

/// The limits that a member exceeds. Each raises the NOSPACE alarm if the member votes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct ExceededLimits {
    /// Its disk is low on space.
    pub disk: bool,
    /// The live keys do not fit into its memory.
    pub memory: bool,
    /// The store exceeds its quota, and the reserve of that.
    pub quota: bool,
}

wire! {
    struct ExceededLimits { disk, memory, quota }
}

impl ExceededLimits {
    /// The names of the exceeded limits.
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
        let Self { disk, memory, quota } = self;
        [disk.then_some("disk"), memory.then_some("memory"), quota.then_some("quota")]
            .into_iter()
            .flatten()
    }
}
