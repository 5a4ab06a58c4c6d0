//! Fills in the placeholders of a template.
//!
//! | placeholder | text |
//! |---|---|
//! | `{commit}`, `{date}`, `{machine}`, `{etcd}` | that part of the [`crate::Source`] |
//! | `{steps}` | a sentence that names each step that has not passed in its first run |
//! | `{STEP}` | whether the step has passed |
//! | `{STEP FIGURE}` | a figure with its unit, or a dash unless the step has passed |
//! | `{STEP CASE.*.FIGURE}` | two cells: etcd's figure, in bold if it is better, and Quorate's |

use anyhow::{Context as _, Result};

use crate::{Results, Status};

/// The suffixes of figure names, and their units.
const UNITS: [(&str, &str); 6] = [
    ("_us", " µs"),
    ("_ms", " ms"),
    ("_s", " s"),
    ("_mb", " MB"),
    ("_gb", " GB"),
    ("per_second", ""),
];

pub(crate) fn fill(template: &str, results: &Results) -> Result<String> {
    let mut parts = template.split('{');
    let mut text = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (placeholder, rest) = part.split_once('}').context("a placeholder has no end")?;
        text += &expand(placeholder, results)?;
        text += rest;
    }
    Ok(text)
}

fn expand(placeholder: &str, results: &Results) -> Result<String> {
    let source = &results.source;
    let Some((step, name)) = placeholder.split_once(' ') else {
        return Ok(match placeholder {
            "commit" => source.commit.clone(),
            "date" => source.date.clone(),
            "machine" => source.machine.clone(),
            "etcd" => source.etcd.clone(),
            "steps" => describe_steps(results)?,
            step => describe_status(results, step)?,
        });
    };
    let is_comparison = name.contains('*');
    if !results.has_passed(step) {
        let status = describe_status(results, step)?;
        return Ok(if is_comparison { format!("{status} | {status}") } else { "-".to_owned() });
    }
    let figure = |name: &str| {
        let value = results.steps[step].figures.get(name).copied();
        value.with_context(|| format!("the step {step} has no figure {name}"))
    };
    if !is_comparison {
        return Ok(format_figure(name, figure(name)?));
    }
    let etcd = figure(&name.replace('*', "etcd"))?;
    let quorate = figure(&name.replace('*', "quorate"))?;
    let etcd_cell = format_figure(name, etcd);
    let quorate_cell = format_figure(name, quorate);
    let is_more_better = name.ends_with("per_second") || name.contains(".is_");
    let is_etcd_better = etcd_cell != quorate_cell && (etcd > quorate) == is_more_better;
    let emphasis = if is_etcd_better { "**" } else { "" };
    Ok(format!("{emphasis}{etcd_cell}{emphasis} | {quorate_cell}"))
}

fn describe_steps(results: &Results) -> Result<String> {
    let mut exceptions = Vec::new();
    for (step, outcome) in &results.steps {
        if outcome.status != Status::Passed || !outcome.earlier_failures.is_empty() {
            exceptions.push(format!("`{step}` ({})", describe_status(results, step)?));
        }
    }
    let sentence = "Each benchmark and test passed in its first run";
    if exceptions.is_empty() {
        return Ok(format!("{sentence}."));
    }
    Ok(format!("{sentence}, except for\n{}.", exceptions.join(",\n")))
}

fn describe_status(results: &Results, step: &str) -> Result<String> {
    let outcome = results.steps.get(step).with_context(|| format!("there is no step {step}"))?;
    Ok(match (&outcome.status, outcome.earlier_failures.len()) {
        (Status::Passed, 0) => "passed".to_owned(),
        (Status::Passed, failures) => format!("passed in 1 of {} runs", failures + 1),
        (Status::Failed(_), _) => "**failed**".to_owned(),
        (Status::NotRun(_), _) => "not run".to_owned(),
    })
}

/// A count is exact. A measurement has three significant digits.
fn format_figure(name: &str, value: f64) -> String {
    if name.contains(".is_") {
        return if value > 0.0 { "yes" } else { "no" }.to_owned();
    }
    let unit = UNITS.iter().find(|(ending, _)| name.ends_with(ending));
    let (value, unit) = match unit {
        None if value.fract() == 0.0 => return with_commas(value),
        None => (value, ""),
        Some(("_ms", _)) if value >= 1e3 => (value / 1e3, " s"),
        Some(("_mb", _)) if value >= 1e3 => (value / 1e3, " GB"),
        Some((_, unit)) => (value, *unit),
    };
    let number = if value < 10.0 {
        format!("{value:.2}")
    } else if value < 100.0 {
        format!("{value:.1}")
    } else {
        let step = 10_f64.powf(value.log10().floor() - 2.0);
        with_commas((value / step).round() * step)
    };
    number + unit
}

fn with_commas(value: f64) -> String {
    let mut text = format!("{value:.0}");
    for position in (1..text.len()).rev().skip(2).step_by(3) {
        text.insert(position, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Figures, Source, medians};

    fn results() -> Results {
        let source = Source {
            commit: "0123abcd".into(),
            date: "2027-01-05".into(),
            machine: "2 cores".into(),
            etcd: "3.7.1".into(),
        };
        let mut results = Results { source, steps: [].into() };
        let lines = "put.etcd.per_second 5379\nput.quorate.per_second 27651\n\
                     put.etcd.p99_ms 9.2\nput.quorate.p99_ms 1234\nruns 1234567\n";
        results.insert("requests", Status::Passed, medians(lines).unwrap());
        results
    }

    #[test]
    fn a_comparison_marks_the_figures_that_etcd_wins() {
        let template = "{etcd} | {requests put.*.per_second} | {requests put.*.p99_ms}";
        let text = fill(template, &results()).unwrap();
        assert_eq!(text, "3.7.1 | 5,380 | 27,700 | **9.20 ms** | 1.23 s");
    }

    #[test]
    fn a_count_is_exact() {
        assert_eq!(fill("{requests runs}", &results()).unwrap(), "1,234,567");
    }

    #[test]
    fn an_unknown_step_or_figure_is_an_error() {
        assert!(fill("{request}", &results()).is_err());
        assert!(fill("{requests put.*.p50_ms}", &results()).is_err());
    }

    #[test]
    fn a_step_that_has_ever_failed_is_named() {
        let mut results = results();
        assert!(fill("{steps}", &results).unwrap().ends_with("in its first run."));
        results.insert("power", Status::Failed("exit code 1".into()), Figures::new());
        results.insert("power", Status::Passed, Figures::new());
        let text = fill("{steps}", &results).unwrap();
        assert!(text.ends_with("except for\n`power` (passed in 1 of 2 runs)."), "{text}");
    }

    #[test]
    fn a_step_that_has_not_passed_is_shown_as_such() {
        let mut results = results();
        results.insert("power", Status::NotRun("needs root".into()), Figures::new());
        let template = "{power}; {power cuts}; {power a.*.b}";
        assert_eq!(fill(template, &results).unwrap(), "not run; -; not run | not run");
        results.insert("power", Status::Failed("exit code 1".into()), Figures::new());
        assert_eq!(fill("{power}", &results).unwrap(), "**failed**");
        results.insert("power", Status::Passed, Figures::new());
        assert_eq!(fill("{power}", &results).unwrap(), "passed in 1 of 2 runs");
    }
}
