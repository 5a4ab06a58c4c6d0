//! Draws the plot of the page on performance.

use std::collections::{BTreeMap, BTreeSet};

use crate::{Figures, Results};

const STEP: &str = "kubernetes-sizes";
/// Names and colours.
const SERVERS: [(&str, &str); 2] = [("etcd", "#c0392b"), ("Quorate", "#1f6f8b")];
/// Replaces the plot of an earlier commit.
const NO_PLOT: &str = "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"620\" height=\"30\">\
    <text y=\"20\">This benchmark has failed, or has not run.</text></svg>\n";

/// A line for each server: its p99 against the number of nodes. Both axes are logarithmic.
pub(crate) fn kubernetes(results: &Results) -> String {
    if !results.has_passed(STEP) {
        return NO_PLOT.to_owned();
    }
    let curves = SERVERS.map(|(name, _)| curve(&results.steps[STEP].figures, name));
    let sizes: BTreeSet<u32> = curves.iter().flat_map(BTreeMap::keys).copied().collect();
    let min = f64::from(sizes.first().copied().unwrap_or(1));
    let max = f64::from(sizes.last().copied().unwrap_or(1)).max(2.0 * min);
    let x_of = |nodes: u32| 90.0 + 480.0 * (f64::from(nodes) / min).log(max / min);
    // From 1 ms to 100 s.
    let y_of = |ms: f64| 280.0 - 50.0 * ms.clamp(1.0, 1e5).log10();
    let mut svg = String::from(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"620\" height=\"320\" \
         font-family=\"sans-serif\" font-size=\"11\" text-anchor=\"middle\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n\
         <text x=\"330\" y=\"16\" font-weight=\"bold\">p99 of writes</text>\n\
         <text x=\"330\" y=\"312\">nodes</text>\n",
    );
    for (power, label) in (0..).zip(["1 ms", "10 ms", "100 ms", "1 s", "10 s", "100 s"]) {
        let y = y_of(10_f64.powi(power));
        let colour = if label == "100 ms" { "#555" } else { "#e4e4e4" };
        svg += &format!(
            "<path d=\"M60 {y:.0}h540\" stroke=\"{colour}\"/>\
             <text x=\"54\" y=\"{y:.0}\" dy=\"4\" text-anchor=\"end\">{label}</text>\n"
        );
    }
    for nodes in sizes {
        let thousands = f64::from(nodes) / 1e3;
        svg += &format!("<text x=\"{:.0}\" y=\"296\">{thousands} k</text>\n", x_of(nodes));
    }
    for (row, ((name, colour), points)) in SERVERS.into_iter().zip(&curves).enumerate() {
        let mut line = String::new();
        for (nodes, ms) in points {
            let x = x_of(*nodes);
            let y = y_of(*ms);
            line += &format!("{x:.0},{y:.0} ");
            svg += &format!(
                "<circle cx=\"{x:.0}\" cy=\"{y:.0}\" r=\"3\" fill=\"{colour}\"/>\
                 <text x=\"{x:.0}\" y=\"{y:.0}\" dy=\"-8\" fill=\"{colour}\">{ms:.0} ms</text>\n"
            );
        }
        svg += &format!(
            "<polyline points=\"{line}\" fill=\"none\" stroke=\"{colour}\"/>\n\
             <text x=\"70\" y=\"{}\" text-anchor=\"start\" fill=\"{colour}\">{name}</text>\n",
            48 + 14 * row
        );
    }
    svg + "</svg>\n"
}

/// The p99 of a server in milliseconds, by the number of nodes.
fn curve(figures: &Figures, server: &str) -> BTreeMap<u32, f64> {
    let ending = format!(".{}.p99_ms", server.to_lowercase());
    let points = figures.iter();
    points.filter_map(|(name, ms)| Some((name.strip_suffix(&ending)?.parse().ok()?, *ms))).collect()
}
