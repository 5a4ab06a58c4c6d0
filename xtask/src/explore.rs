//! `cargo xtask explore`: checks every schedule of the consensus code within bounds.

use anyhow::Result;
use quorate_programs::{cargo, run};

/// Uses the debug profile. It optimises the simulator and the core, and keeps the planted bugs and
/// the assertions of the Raft library.
pub(crate) fn run_explorer(options: &[String]) -> Result<()> {
    run(cargo(&["run", "--bin=explore", "--"]).args(options))
}
