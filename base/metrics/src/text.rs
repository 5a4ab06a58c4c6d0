use std::collections::HashMap;
use std::fmt::{Display, Write as _};
use std::time::Duration;

use crate::{Bounds, Histogram};

/// Metrics in Prometheus' text format, version 0.0.4.
///
/// The value of a label may be any text. Names and help texts are not escaped.
pub struct Text {
    text: String,
    /// The name of the current metric.
    name: String,
    /// Help texts by the names of the metrics.
    helps: HashMap<&'static str, &'static str>,
}

const WRITES: &str = "writing to a String does not fail";

impl Text {
    /// Creates an empty text. `documentation` is Markdown with a row ``| `name` | … | help |`` for
    /// each metric.
    pub fn new(documentation: &'static str) -> Self {
        let rows = documentation.lines().filter_map(|row| {
            let (name, rest) = row.strip_prefix("| `")?.split_once("` | ")?;
            let (_, help) = rest.strip_suffix(" |")?.rsplit_once(" | ")?;
            Some((name, help))
        });
        Self { text: String::new(), name: String::new(), helps: rows.collect() }
    }

    /// Begins a metric. [`Self::sample`] adds its values.
    pub fn family(&mut self, name: &str, kind: &str) {
        name.clone_into(&mut self.name);
        let help = self.helps.get(name).copied().unwrap_or_default();
        writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}").expect(WRITES);
    }

    /// Adds a value to the current metric.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.part("", labels, value);
    }

    /// Adds a value to the part of the current histogram whose name ends with `suffix`.
    pub fn part(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        self.text.extend([&self.name, suffix]);
        for (at, (label, text)) in labels.iter().enumerate() {
            let open = if at == 0 { '{' } else { ',' };
            write!(self.text, "{open}{label}=").expect(WRITES);
            self.push_label_value(text);
        }
        let close = if labels.is_empty() { "" } else { "}" };
        writeln!(self.text, "{close} {value}").expect(WRITES);
    }

    /// Appends a value in quotes. The format has only these escapes, and refuses any other.
    fn push_label_value(&mut self, value: &str) {
        self.text.push('"');
        for character in value.chars() {
            match character {
                '\\' | '"' => self.text.extend(['\\', character]),
                '\n' => self.text.push_str("\\n"),
                _ => self.text.push(character),
            }
        }
        self.text.push('"');
    }

    /// Adds a counter, which never decreases.
    pub fn counter(&mut self, name: &str, value: impl Display) {
        self.family(name, "counter");
        self.sample(&[], value);
    }

    /// Adds a gauge, which can increase and decrease.
    pub fn gauge(&mut self, name: &str, value: impl Display) {
        self.family(name, "gauge");
        self.sample(&[], value);
    }

    /// Adds a metric with the constant value 1, which has its information in labels.
    pub fn info(&mut self, name: &str, labels: &[(&str, &str)]) {
        self.family(name, "gauge");
        self.sample(labels, 1);
    }

    /// Adds a histogram, in seconds.
    pub fn histogram<B: Bounds>(&mut self, name: &str, times: &Histogram<B>) {
        self.family(name, "histogram");
        self.durations(&[], B::US, &[times]);
    }

    /// Adds the sum of some histograms to the current metric. `bounds_us` are some of their bounds.
    pub fn durations<B: Bounds>(
        &mut self,
        labels: &[(&str, &str)],
        bounds_us: &[u64],
        times: &[&Histogram<B>],
    ) {
        for bound in bounds_us {
            let count: u64 = times.iter().map(|times| times.within(*bound)).sum();
            let bound = (*bound as f64 / 1e6).to_string();
            self.part("_bucket", &[labels, &[("le", &bound)]].concat(), count);
        }
        let count: u64 = times.iter().map(|times| times.count()).sum();
        let total: Duration = times.iter().map(|times| times.total()).sum();
        self.part("_bucket", &[labels, &[("le", "+Inf")]].concat(), count);
        self.part("_sum", labels, total.as_secs_f64());
        self.part("_count", labels, count);
    }

    /// The whole text.
    pub fn into_string(self) -> String {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_is_a_valid_label_value() {
        let mut text = Text::new("");
        text.info("m", &[("kind", r"caf\xc3\xa9"), ("name", "é\"} 1\nforged")]);
        let sample = r#"m{kind="caf\\xc3\\xa9",name="é\"} 1\nforged"} 1"#;
        assert_eq!(text.into_string().lines().skip(2).collect::<Vec<_>>(), [sample]);
    }
}
