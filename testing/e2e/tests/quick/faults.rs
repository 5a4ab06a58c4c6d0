//! Short rounds of faults under load. The target `full` has the long ones.

use anyhow::Result;
use quorate_testkit::chaos::Target::Leader;
use quorate_testkit::chaos::{Fault, Setup, survive, survive_kills};

#[test]
fn a_single_member_loses_nothing_when_it_is_killed() -> Result<()> {
    survive_kills(3)
}

#[test]
fn three_members_keep_their_promises_when_the_leader_fails() -> Result<()> {
    let faults = [Fault::Kill(Leader), Fault::Pause(Leader), Fault::CutOff(Leader)];
    survive(Setup::new(3), &faults)
}
