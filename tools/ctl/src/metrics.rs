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

    /// The lowest value of a label among the samples with this name.
    pub(crate) fn label(&self, name: &str, label: &str) -> Option<&str> {
        self.0.get(name)?.iter().filter_map(|sample| sample.label(label)).min()
    }

    /// The cumulative buckets of a histogram without other labels, by their upper bounds.
    pub(crate) fn buckets(&self, name: &str) -> Vec<(f64, f64)> {
        let samples = self.0.get(&format!("{name}_bucket")).into_iter().flatten();
        let bucket = |sample: &Sample| Some((sample.label("le")?.parse().ok()?, sample.value));
        let mut buckets: Vec<(f64, f64)> = samples.filter_map(bucket).collect();
        buckets.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        buckets
    }
}

impl Sample {
    fn label(&self, name: &str) -> Option<&str> {
        let (_, value) = self.labels.iter().find(|(label, _)| label == name)?;
        Some(value.as_str())
    }
}

/// The upper bound of the bucket with a quantile, for example 0.99; `None` without samples.
pub(crate) fn quantile(buckets: &[(f64, f64)], quantile: f64) -> Option<f64> {
    let (_, total) = buckets.last().filter(|(_, total)| *total > 0.0)?;
    let (bound, _) = buckets.iter().find(|(_, count)| *count >= quantile * total)?;
    Some(*bound)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "HTTP/1.0 200 OK\r
\r
# TYPE h histogram
h_bucket{le=\"0.001\"} 90
h_bucket{le=\"0.002\"} 98
h_bucket{le=\"+Inf\"} 100
requests{code=\"OK\",method=\"Put\"} 7
requests{code=\"Aborted\",method=\"Put\"} 1
requests{code=\"OK\",method=\"Range\"} 2e3
up 1
";

    #[test]
    fn totals_labels_and_buckets_are_read() {
        let metrics = Metrics::parse(TEXT);
        assert_eq!(metrics.total("up"), Some(1.0));
        assert_eq!(metrics.total("down"), None);
        assert_eq!(metrics.total("requests"), Some(2_008.0));
        assert_eq!(metrics.label("requests", "code"), Some("Aborted"));
        assert_eq!(metrics.label("up", "code"), None);
        let buckets = metrics.buckets("h");
        assert_eq!(buckets, [(0.001, 90.0), (0.002, 98.0), (f64::INFINITY, 100.0)]);
        assert_eq!(quantile(&buckets, 0.9), Some(0.001));
        assert_eq!(quantile(&buckets, 0.98), Some(0.002));
        assert_eq!(quantile(&buckets, 0.99), Some(f64::INFINITY));
        assert_eq!(quantile(&[], 0.5), None);
    }
}
