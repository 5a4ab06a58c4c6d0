//! The results file, `docs/evidence.json`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use anyhow::{Context as _, Result};
use quorate_programs::workspace::root;
use serde::{Deserialize, Serialize};

/// The path of the file in the repository.
pub const FILE: &str = "docs/evidence.json";

/// Figures by name. A name ends with the unit. In a comparison, it is `CASE.SERVER.FIGURE`.
pub type Figures = BTreeMap<String, f64>;

/// All that was measured with one commit on one machine.
#[derive(Clone, Deserialize, Serialize)]
pub struct Results {
    /// What was measured, and where.
    pub source: Source,
    /// By the name of the step.
    pub steps: BTreeMap<String, Outcome>,
}

/// What was measured, and where.
#[derive(Clone, Deserialize, Serialize)]
pub struct Source {
    /// Quorate's commit, abbreviated.
    pub commit: String,
    /// The day of the first step, as YYYY-MM-DD.
    pub date: String,
    /// The cores, the memory, the kernel and the file system.
    pub machine: String,
    /// The version of the etcd that was compared.
    pub etcd: String,
}

/// The last run of a step.
#[derive(Clone, Deserialize, Serialize)]
pub struct Outcome {
    /// How it ended.
    pub status: Status,
    /// Why earlier runs of this step with the same commit have failed.
    pub earlier_failures: Vec<String>,
    /// Empty unless it has passed.
    pub figures: Figures,
}

/// How a step ended.
#[derive(Clone, Deserialize, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// All of its checks have passed.
    Passed,
    /// It has failed, timed out or was interrupted, for this reason.
    Failed(String),
    /// It has not started, for this reason.
    NotRun(String),
}

impl Results {
    /// Reads the file; `None` if there is none.
    ///
    /// # Errors
    /// If it is unreadable or malformed.
    pub fn load() -> Result<Option<Self>> {
        match fs::read_to_string(path()) {
            Ok(text) => serde_json::from_str(&text).context("docs/evidence.json is malformed"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Replaces the file. An interruption leaves either the old or the new one.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn save(&self) -> Result<()> {
        let new_path = path().with_extension("new");
        fs::write(&new_path, serde_json::to_string_pretty(self)? + "\n")?;
        Ok(fs::rename(new_path, path())?)
    }

    /// Whether a step has passed.
    pub fn has_passed(&self, step: &str) -> bool {
        self.steps.get(step).is_some_and(|outcome| outcome.status == Status::Passed)
    }

    /// Stores how a step has ended. An earlier failure stays on record.
    pub fn insert(&mut self, step: &str, status: Status, figures: Figures) {
        let mut earlier_failures = Vec::new();
        if let Some(previous) = self.steps.remove(step) {
            earlier_failures = previous.earlier_failures;
            if let Status::Failed(reason) = previous.status {
                earlier_failures.push(reason);
            }
        }
        self.steps.insert(step.to_owned(), Outcome { status, earlier_failures, figures });
    }
}

fn path() -> PathBuf {
    root().join(FILE)
}

/// Returns the median of each figure in the lines of [`quorate_programs::record_figure`], or the
/// sum if its name ends with `_total`.
///
/// # Errors
/// If a line is not a name and a finite number.
pub fn medians(lines: &str) -> Result<Figures> {
    let mut samples = BTreeMap::<&str, Vec<f64>>::new();
    for line in lines.lines() {
        let (name, value) = line.split_once(' ').unwrap_or((line, ""));
        let value = value.parse().ok().filter(|value: &f64| value.is_finite());
        samples.entry(name).or_default().push(value.with_context(|| format!("bad figure {line}"))?);
    }
    let mut figures = Figures::new();
    for (name, mut values) in samples {
        values.sort_by(f64::total_cmp);
        let is_total = name.ends_with("_total");
        let value = if is_total { values.iter().sum() } else { values[values.len() / 2] };
        figures.insert(name.to_owned(), (value * 1e3).round() / 1e3);
    }
    Ok(figures)
}

#[cfg(test)]
mod tests {
    use super::medians;

    #[test]
    fn repeated_figures_give_their_median() {
        let figures = medians("a 9\nb 0.12345\na 1\na 2\n").unwrap();
        assert_eq!(figures, [("a".to_owned(), 2.0), ("b".to_owned(), 0.123)].into());
        assert!(medians("a NaN\n").is_err());
    }

    #[test]
    fn a_total_is_the_sum_of_all_runs() {
        assert_eq!(medians("a_total 0\na_total 2\na_total 0\n").unwrap()["a_total"], 2.0);
    }
}
