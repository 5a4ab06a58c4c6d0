//! Reads a member's metrics, in Prometheus' text format.

use std::collections::BTreeMap;

/// Samples by name and labels, such as
/// `grpc_server_handled_total{grpc_code="OK",grpc_method="Put"}`.
#[derive(Debug, Default)]
pub(crate) struct Metrics(BTreeMap<String, Vec<Sample>>);

#[derive(Debug)]
struct Sample {
    labels: Vec<(String, String)>,
    value: f64,
}

impl Metrics {
    /// Lines that are not samples are ignored.
    pub(crate) fn parse(text: &str) -> Self {
        let mut metrics = Self::default();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let Some((series, value)) = line.trim_end().rsplit_once(' ') else {
                continue;
            };
            let Ok(value) = value.parse() else { continue };
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            // Labels of the metrics that we read contain no commas or quotes.
            let labels = labels.trim_end_matches('}').split(',');
            let labels = labels.filter_map(|label| label.split_once('='));
            let labels = labels.map(|(name, value)| (name.to_owned(), value.replace('"', "")));
            let samples = metrics.0.entry(name.to_owned()).or_default();
            samples.push(Sample { labels: labels.collect(), value });
        }
        metrics
    }

    /// The sum of all samples with this name; `None` if there are none.
    pub(crate) fn total(&self, name: &str) -> Option<f64> {
        let samples = self.0.get(name)?;
        Some(samples.iter().map(|sample| sample.value).sum())
    }

    /// The samples with this name, added up by the value of a label.
    pub(crate) fn by(&self, name: &str, label: &str) -> BTreeMap<&str, f64> {
        let mut sums = BTreeMap::new();
        for sample in self.0.get(name).into_iter().flatten() {
            if let Some(value) = sample.label(label) {
                *sums.entry(value).or_default() += sample.value;
            }
        }
        sums
    }

    /// The cumulative buckets of a histogram, by their upper bounds. Only samples with these labels
    /// are counted.
    pub(crate) fn buckets(&self, name: &str, labels: &[(&str, &str)]) -> Vec<(f64, f64)> {
        let mut buckets: Vec<(f64, f64)> = Vec::new();
        for sample in self.0.get(&format!("{name}_bucket")).into_iter().flatten() {
            let has_label = |(name, value): &(&str, &str)| sample.label(name) == Some(value);
            let bound = sample.label("le").and_then(|bound| bound.parse().ok());
            let Some(bound) = bound.filter(|_| labels.iter().all(has_label)) else {
                continue;
            };
            match buckets.iter_mut().find(|(known, _)| *known == bound) {
                Some((_, count)) => *count += sample.value,
                None => buckets.push((bound, sample.value)),
            }
        }
        buckets.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        buckets
    }
}

impl Sample {
    fn label(&self, name: &str) -> Option<&str> {
        let found = self.labels.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| &value[..])
    }
}

/// The upper bound of the bucket with a quantile, for example 0.99; `None` without samples.
pub(crate) fn quantile(buckets: &[(f64, f64)], quantile: f64) -> Option<f64> {
    let (_, total) = buckets.last().filter(|(_, total)| *total > 0.0)?;
    let found = buckets.iter().find(|(_, count)| *count >= quantile * total);
    found.map(|(bound, _)| *bound)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "HTTP/1.0 200 OK\r
\r
# TYPE h histogram
h_bucket{method=\"Put\",le=\"0.001\"} 90
h_bucket{method=\"Put\",le=\"0.002\"} 98
h_bucket{method=\"Put\",le=\"+Inf\"} 100
h_bucket{method=\"Range\",le=\"0.001\"} 1
h_bucket{method=\"Range\",le=\"0.002\"} 1
h_bucket{method=\"Range\",le=\"+Inf\"} 1
requests{code=\"OK\",method=\"Put\"} 7
requests{code=\"Aborted\",method=\"Put\"} 1
requests{code=\"OK\",method=\"Range\"} 2e3
up 1
";

    #[test]
    fn samples_are_summed_by_label_and_bucket() {
        let metrics = Metrics::parse(TEXT);
        assert_eq!(metrics.total("up"), Some(1.0));
        assert_eq!(metrics.total("down"), None);
        let by_method = metrics.by("requests", "method");
        assert_eq!(by_method, BTreeMap::from([("Put", 8.0), ("Range", 2_000.0)]));
        let put = metrics.buckets("h", &[("method", "Put")]);
        assert_eq!(put, [(0.001, 90.0), (0.002, 98.0), (f64::INFINITY, 100.0)]);
        assert_eq!(quantile(&put, 0.9), Some(0.001));
        assert_eq!(quantile(&put, 0.98), Some(0.002));
        assert_eq!(quantile(&put, 0.99), Some(f64::INFINITY));
        assert_eq!(metrics.buckets("h", &[])[0], (0.001, 91.0));
        assert_eq!(quantile(&[], 0.5), None);
    }
}
