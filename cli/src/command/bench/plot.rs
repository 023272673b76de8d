//! Renders benchmark results as an SVG bar chart.

use std::fmt::Write as _;

use rowlock_throughput::Workload;

use super::BenchResult;

/// Chart dimensions, in pixels.
const WIDTH: f64 = 900.0;
const LEFT: f64 = 190.0;
const RIGHT: f64 = 220.0;
const BAR: f64 = 16.0;
const GAP: f64 = 4.0;
const HEAD: f64 = 30.0;

/// Renders one group of bars per configuration. Each bar shows rows per second; a baseline is the
/// same work without claim logic.
pub(super) fn svg(results: &[BenchResult]) -> String {
    let bars: usize = results.iter().map(|result| result.strategies.len()).sum();
    let height = HEAD * (results.len() as f64 + 1.0) + (BAR + GAP) * bars as f64;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    let mut y = 0.0;
    for result in results {
        draw_group(&mut svg, result, &mut y);
    }
    svg.push_str("</svg>\n");
    svg
}

fn draw_group(svg: &mut String, result: &BenchResult, y: &mut f64) {
    let load = result.load;
    let max_rate = result
        .strategies
        .iter()
        .filter_map(|(workload, _)| result.rows_per_second(*workload))
        .fold(1.0, f64::max);
    let _ = writeln!(
        svg,
        "<text x=\"8\" y=\"{}\" font-weight=\"bold\">{}: workers {}, batch {}, handler {}</text>",
        *y + 20.0,
        escape_xml(&result.server),
        load.workers,
        load.batch,
        super::millis(load.handler),
    );
    *y += HEAD;
    for (workload, _) in &result.strategies {
        let rows = result.rows_per_second(*workload).unwrap_or_default();
        let length = (WIDTH - LEFT - RIGHT) * rows / max_rate;
        let share = result.baseline_ratio(*workload);
        let share = share.map_or(String::new(), |share| format!(" ({share:.2} of baseline)"));
        let _ = writeln!(
            svg,
            "<text x=\"{}\" y=\"{}\" text-anchor=\"end\">{}</text>\
             <rect x=\"{LEFT}\" y=\"{}\" width=\"{length:.1}\" height=\"{BAR}\" fill=\"{}\"/>\
             <text x=\"{:.1}\" y=\"{}\">{rows:.0} rows/s{share}</text>",
            LEFT - 8.0,
            *y + 12.0,
            escape_xml(workload.name()),
            *y,
            color(*workload),
            LEFT + length + 6.0,
            *y + 12.0,
        );
        *y += BAR + GAP;
    }
}

/// Returns the bar color: one for claim strategies, another for the reference workloads.
fn color(workload: Workload) -> &'static str {
    if workload.is_strategy() {
        "#7fb2e5"
    } else {
        "#d0d0d0"
    }
}

fn escape_xml(raw: &str) -> String {
    raw.replace('&', "&amp;").replace('<', "&lt;")
}
