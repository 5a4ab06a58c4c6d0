//! The measured figures.

use std::collections::BTreeMap;

use anyhow::Result;

/// Figures of one server in one case, by name. The name ends with the unit.
pub(super) type Figures = BTreeMap<&'static str, f64>;

/// Prints the figures, and records them for `cargo xtask evidence`.
pub(super) fn report(case: &str, server: &str, figures: &Figures) -> Result<()> {
    let mut cells = Vec::new();
    for (name, value) in figures {
        quorate_programs::record_figure(&format!("{case}.{server}.{name}"), *value)?;
        let decimals = if *value < 100.0 { 2 } else { 0 };
        cells.push(format!("{name} {value:.decimals$}"));
    }
    println!("  {case:14} {server:8} {}", cells.join(", "));
    Ok(())
}
