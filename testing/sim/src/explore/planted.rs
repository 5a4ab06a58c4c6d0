//! The planted bugs that the explorer must find.
//!
//! docs/internals/exploration.md says what the bounds exclude. Seeds find the other bugs.

use quorate_planted::Bug;

use super::scenario::Scenario;

/// Returns the scenario that detects a planted bug within its bound, if any does.
pub fn scenario_for(bug: Bug) -> Option<&'static Scenario> {
    let name = match bug {
        Bug::SendsBeforeSync | Bug::ReportsBeforeSync | Bug::AppliesUncommitted => "election",
        Bug::CountsVotesBeforeSync => "rivals",
        Bug::ReadsBeforeCommit
        | Bug::ReadsUnconfirmed
        | Bug::ReadsBeforeApply
        | Bug::ReadsAsLoneVoter
        | Bug::RequestConfirmsLeadersReads => "follower-read",
        Bug::LearnerConfirmsRead => "learner-read",
        Bug::TwoOfFiveConfirmRead => "five-voters",
        Bug::AcceptsOldForwards | Bug::RetriesInNewTerm | Bug::TrustsLateRefusal => "retry",
        Bug::QueuesMemberChange | Bug::AppliesUnsyncedChange | Bug::OmitsCommitIndex => {
            "replace-leader"
        }
        Bug::ConcurrentChanges => "replace-follower",
        Bug::RetriesAfterInstall | Bug::CheckpointsUnsynced | Bug::InstallKeepsLog => "join",
        Bug::CountsRemoved => "remove-follower",
        Bug::LeadsBeforeSync => "lone-voter",
        Bug::NeverQuarantined | Bug::IgnoresEndRecord => "repair",
        _ => return None,
    };
    Some(Scenario::named(name).expect("the scenario exists"))
}

/// Whether a planted bug is left to the explorer, so that no seed has to detect it.
pub fn needs_explorer(bug: Bug) -> bool {
    matches!(
        bug,
        Bug::CountsVotesBeforeSync
            | Bug::QueuesMemberChange
            | Bug::AppliesUnsyncedChange
            | Bug::OmitsCommitIndex
    )
}
