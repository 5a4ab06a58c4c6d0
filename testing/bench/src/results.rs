//! The measured figures.

use std::collections::BTreeMap;

/// Figures of one server in one case, by name. The name ends with the unit.
pub(super) type Figures = BTreeMap<&'static str, f64>;

/// Figures by case and server.
#[derive(Default)]
pub(super) struct Results(BTreeMap<(&'static str, &'static str), Figures>);

impl Results {
    pub(super) fn put(&mut self, case: &'static str, server: &'static str, figures: Figures) {
        self.0.insert((case, server), figures);
    }

    pub(super) fn get(&self, case: &str, server: &str, figure: &str) -> Option<f64> {
        self.0.get(&(case, server))?.get(figure).copied()
    }

    /// etcd's figure and ours.
    pub(super) fn both(&self, case: &str, figure: &str) -> Option<[f64; 2]> {
        Some([self.get(case, "etcd", figure)?, self.get(case, "quorate", figure)?])
    }

    /// Our figure divided by etcd's.
    pub(super) fn ratio(&self, case: &str, figure: &str) -> Option<f64> {
        self.both(case, figure).map(|[etcd, ours]| ours / etcd)
    }
}

/// Figures that are only printed: descriptions with their units, and values.
pub(super) type Rows = Vec<(&'static str, f64)>;

/// Prints the rows of two named programs side by side, with their ratios. A figure that the first
/// program lacks is a dash, and so is its ratio.
pub(super) fn print_rows(case: &str, first: (&str, Rows), second: (&str, Rows)) {
    println!("{case:52} {:>10} {:>10}", first.0, second.0);
    let cell = |value: f64| {
        if value.is_finite() { format!("{value:.3}") } else { "-".to_owned() }
    };
    for (index, (about, value)) in second.1.into_iter().enumerate() {
        let base = first.1.get(index).map_or(f64::NAN, |row| row.1);
        let [base, value, ratio] = [base, value, value / base].map(cell);
        println!("  {about:50} {base:>10} {value:>10}  {ratio} ×");
    }
}
