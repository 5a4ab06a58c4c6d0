//! Finds what is wrong with a cluster in what its members report. No clocks, files or sockets.
//!
//! Each member keeps what only it can know, from recent data: whether its syncs are slow
//! ([`RecentSyncs`]), which work is stuck, and whether it could take over the backup. It reports
//! that in its `MemberStatus`. The member that an operator asks collects these in a [`Survey`],
//! which turns them into *findings*. `doctor`, `status`, the console, `/diagnosis` and the metric
//! `quorate_findings` only present those, so they cannot disagree.
//!
//! Whether a voter works is not decided here, but by what it has done (`quorate_member::Health`).
//! The checks only explain that. A voter that fails for no known cause has a finding, too.
//!
//! A finding says what was observed, and then what to do. That advice must be harmless if the
//! diagnosis is wrong. A command in backticks is complete, so that the operator can paste it. A
//! test pastes all commands in testdata/findings.txt, which has the text of every finding.
//!
//! DIAGNOSIS-1: a rescue is advised for a lost quorum only if the intact voters are no majority,
//!     no missing voter is running, and the observer is not cut off from their machines.
//! DIAGNOSIS-2: a cluster that has had no fault for 20 seconds, and has caught up, has no finding
//!     about its members or their disks.
//! DIAGNOSIS-3: a member whose syncs are all slow says so within 20 seconds, if it has had three.
//! DIAGNOSIS-5: skipping a check hides no error of another check.
//!
//! Source: docs/decisions/028-findings.md.

mod checks;
mod cluster;
mod finding;
mod survey;
mod syncs;

pub use checks::member::certificate_expiry;
pub use checks::settings::settings_checksum;
pub use checks::timelines::{reported_ancestry, two_timelines_advice};
pub use checks::voters::describe_tolerance;
pub use checks::work::work_problem;
pub use cluster::{Names, RESCUE_WITHOUT_PATH, is_local_only, member_name, rescue_command};
pub use finding::Check;
pub use survey::{Survey, diagnose_without_state, note_running, skip_checks};
pub use syncs::RecentSyncs;

#[cfg(test)]
mod tests;
