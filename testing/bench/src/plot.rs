//! Draws the charts in docs/internals.

use super::cases::CASES;
use super::kubernetes::Curve;
use super::results::Results;

const LABEL_PX: f64 = 240.0;
/// Width of a bar of ratio 1 (equal to etcd).
const UNIT_PX: f64 = 400.0;
/// Longer bars are cut off at this ratio.
const LONGEST: f64 = 1.25;
const ROW_PX: f64 = 30.0;
const TOP_PX: f64 = 40.0;

/// Two bars per case: our CPU time and p99 relative to etcd's.
pub(super) fn svg(results: &Results) -> String {
    let watch = ("watch", "watch, a delivered event");
    let cases = CASES.iter().map(|case| (case.name, case.about)).chain([watch]);
    let mut rows = String::new();
    let mut bottom = TOP_PX;
    for (name, about) in cases {
        let (cpu, p99) = (results.ratio(name, "cpu_us"), results.ratio(name, "p99_ms"));
        let (Some(cpu), Some(p99)) = (cpu, p99) else {
            continue;
        };
        rows.push_str(&format!(
            "<text x=\"{:.0}\" y=\"{:.0}\" text-anchor=\"end\">{about}</text>\n",
            LABEL_PX - 8.0,
            bottom + 17.0
        ));
        rows.push_str(&bar(cpu, bottom + 2.0, "#1f6f8b"));
        rows.push_str(&bar(p99, bottom + 14.0, "#99c4d3"));
        bottom += ROW_PX;
    }
    let (one, width) = (LABEL_PX + UNIT_PX, LABEL_PX + LONGEST * UNIT_PX + 60.0);
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width:.0}\" height=\"{:.0}\" \
         font-family=\"sans-serif\" font-size=\"11\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n\
         <text x=\"{LABEL_PX:.0}\" y=\"14\" fill=\"#1f6f8b\">CPU time per operation</text>\n\
         <text x=\"{:.0}\" y=\"14\" fill=\"#6a9fb0\">p99 latency</text>\n\
         <text x=\"{one:.0}\" y=\"30\" text-anchor=\"middle\">etcd = 1</text>\n{rows}\
         <line x1=\"{one:.0}\" x2=\"{one:.0}\" y1=\"{TOP_PX:.0}\" y2=\"{bottom:.0}\" stroke=\"#c0392b\"/>\n\
         </svg>\n",
        bottom + 10.0,
        LABEL_PX + 150.0,
    )
}

fn bar(ratio: f64, y: f64, colour: &str) -> String {
    let width = ratio.min(LONGEST) * UNIT_PX;
    format!(
        "<rect x=\"{LABEL_PX:.0}\" y=\"{y:.0}\" width=\"{width:.1}\" height=\"11\" fill=\"{colour}\"/>\
         <text x=\"{:.0}\" y=\"{:.0}\" font-size=\"9\">{ratio:.2}</text>\n",
        LABEL_PX + width + 4.0,
        y + 9.0
    )
}

/// A title with its unit, and a figure for each number of keys.
pub(super) type Series = (&'static str, Vec<(u32, f64)>);

/// A line chart for each series, side by side. The vertical axes begin at 0.
pub(super) fn growth_svg(series: &[Series]) -> String {
    const WIDTH_PX: usize = 220;
    const STEP_PX: usize = 50;
    const AXIS_PX: f64 = 150.0;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{}\" height=\"190\" \
         font-family=\"sans-serif\" font-size=\"11\" text-anchor=\"middle\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n",
        series.len() * WIDTH_PX
    );
    for (number, (title, points)) in series.iter().enumerate() {
        let max = points.iter().map(|point| point.1).fold(0.0, f64::max);
        let (middle, mut line) = (number * WIDTH_PX + WIDTH_PX / 2, String::new());
        let left = middle - (points.len() - 1) * STEP_PX / 2;
        for (step, (keys, figure)) in points.iter().enumerate() {
            let (x, y) = (left + step * STEP_PX, AXIS_PX - 105.0 * figure / max);
            let keys = match keys {
                1_000_000.. => format!("{} M", keys / 1_000_000),
                _ => format!("{} k", keys / 1_000),
            };
            line += &format!("{x},{y:.0} ");
            svg += &format!(
                "<circle cx=\"{x}\" cy=\"{y:.0}\" r=\"3\" fill=\"#1f6f8b\"/>\
                 <text x=\"{x}\" y=\"{y:.0}\" dy=\"-8\">{figure:.1}</text>\
                 <text x=\"{x}\" y=\"166\">{keys}</text>\n"
            );
        }
        svg += &format!(
            "<polyline points=\"{line}\" fill=\"none\" stroke=\"#1f6f8b\"/>\n\
             <path d=\"M{} {AXIS_PX}h180\" stroke=\"#888\"/>\
             <text x=\"{middle}\" y=\"16\" font-weight=\"bold\">{title}</text>\
             <text x=\"{middle}\" y=\"182\">keys</text>\n",
            middle - 90
        );
    }
    svg + "</svg>\n"
}

/// A line for each case: its p99 against the number of nodes, which has a logarithmic axis.
pub(super) fn kubernetes_svg(curves: &[Curve]) -> String {
    const COLOURS: [&str; 4] = ["#1f6f8b", "#c0392b", "#6a9fb0", "#888"];
    let sizes = curves.iter().flat_map(|(_, points)| points).map(|(nodes, _)| *nodes);
    let sizes: std::collections::BTreeSet<u32> = sizes.collect();
    let min = f64::from(sizes.first().copied().unwrap_or(1));
    let max = f64::from(sizes.last().copied().unwrap_or(1)).max(2.0 * min);
    let x_of = |nodes: u32| 90.0 + 480.0 * (f64::from(nodes) / min).log(max / min);
    // From 1 ms to 100 s.
    let y_of = |ms: f64| 280.0 - 50.0 * ms.clamp(1.0, 1e5).log10();
    let mut svg = String::from(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"620\" height=\"320\" \
         font-family=\"sans-serif\" font-size=\"11\" text-anchor=\"middle\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n\
         <text x=\"330\" y=\"16\" font-weight=\"bold\">p99 of writes in the worst window</text>\n\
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
    for (row, ((name, points), colour)) in curves.iter().zip(COLOURS).enumerate() {
        let mut line = String::new();
        for (nodes, ms) in points {
            let x = x_of(*nodes);
            let y = y_of(*ms);
            line += &format!("{x:.0},{y:.0} ");
            svg += &format!(
                "<circle cx=\"{x:.0}\" cy=\"{y:.0}\" r=\"3\" fill=\"{colour}\"/>\
                 <text x=\"{x:.0}\" y=\"{y:.0}\" dy=\"-8\" fill=\"{colour}\">{ms:.0}</text>\n"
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

#[cfg(test)]
mod tests {
    use super::bar;

    #[test]
    fn a_bar_is_scaled_and_labelled_by_its_ratio() {
        assert!(bar(0.25, 0.0, "#000").contains("width=\"100.0\""));
        let long = bar(3.0, 0.0, "#000");
        assert!(long.contains("width=\"500.0\"") && long.contains(">3.00<"), "{long}");
    }
}
