//! Measures the cost of the audit log, beside a server without one. The target is at most 1.10
//! times the CPU time of a put.

use std::path::Path;

use anyhow::{Result, ensure};

use super::against::{self, BEFORE, NOW};
use super::cases::CASES;
use super::pair::Side;
use super::rounds;

const MEASURED: [&str; 5] = ["put-1", "put-100", "put-1000", "txn", "v2-put"];

/// Prints the ratios of each case.
pub(super) fn measure(server: &Path, pairs: u32) -> Result<()> {
    println!("with the audit log / without:");
    for case in CASES.iter().filter(|case| MEASURED.contains(&case.name)) {
        let mut sides = [Side::start(NOW, server, 1)?, Side::start(BEFORE, server, 1)?];
        let audited = &mut sides[0].member;
        let flag = format!("--audit-log={}", audited.path("audit.log").display());
        audited.flags.push(flag);
        // Both restart, so that the flag is the only difference.
        for side in &mut sides {
            side.member.restart();
            side.member.wait_ready();
        }
        against::compare(case.name, pairs, &mut sides, |sides, length| {
            rounds::measure(sides, case, length)
        })?;
        // A line that is dropped costs less than one that is written.
        let total = |name| sides.iter().map(|side| side.metric(name)).sum::<f64>();
        let written = total("quorate_audit_lines_written_total");
        let lost = total("quorate_audit_lines_lost_total");
        ensure!(written > 0.0 && lost == 0.0, "the audit log has {written} lines, and lost {lost}");
    }
    Ok(())
}
