//! Draws throughput over time as an SVG image.

use std::fmt::Write as _;
use std::time::Duration;

/// The dimensions of one chart, in pixels. The margins surround the area with the lines.
const WIDTH: f64 = 560.0;
const HEIGHT: f64 = 200.0;
const LEFT_MARGIN: f64 = 70.0;
const RIGHT_MARGIN: f64 = 150.0;
const VERTICAL_MARGIN: f64 = 40.0;

/// Colors that remain distinct with the common kinds of color blindness.
const COLORS: [&str; 3] = ["#0072b2", "#d55e00", "#009e73"];

/// The results of [`Run::timeline`](crate::Run::timeline) that share a pair of axes.
#[derive(Debug)]
pub struct Chart {
    /// The heading, such as the name of the server.
    pub title: String,
    /// The duration of each timeline.
    pub duration: Duration,
    /// The name of each line, and its jobs per second.
    pub lines: Vec<(&'static str, Vec<f64>)>,
}

/// Returns an SVG image with the charts below each other.
pub fn svg(charts: &[Chart]) -> String {
    let width = LEFT_MARGIN + WIDTH + RIGHT_MARGIN;
    let spacing = HEIGHT + 2.0 * VERTICAL_MARGIN;
    let height = spacing * charts.len() as f64;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"100%\" height=\"100%\" fill=\"white\"/>\n"
    );
    for (index, chart) in charts.iter().enumerate() {
        let top = VERTICAL_MARGIN + spacing * index as f64;
        let _ = writeln!(svg, "<g transform=\"translate({LEFT_MARGIN} {top})\">");
        draw_chart(&mut svg, chart);
        svg.push_str("</g>\n");
    }
    svg + "</svg>\n"
}

fn draw_chart(svg: &mut String, chart: &Chart) {
    let rates = chart.lines.iter().flat_map(|(_, rates)| rates);
    let highest = rates.copied().fold(10.0, f64::max);
    let magnitude = 10_f64.powf(highest.log10().floor());
    let top = f64::ceil(highest / magnitude) * magnitude;
    draw_axes(svg, chart, top);
    for (index, (name, rates)) in chart.lines.iter().enumerate() {
        let color = COLORS[index % COLORS.len()];
        let points = rates.iter().enumerate().map(|(step, rate)| {
            let x = WIDTH * (step as f64 + 0.5) / rates.len() as f64;
            format!("{x:.1},{:.1}", HEIGHT * (1.0 - rate / top))
        });
        let points = Vec::from_iter(points).join(" ");
        let _ = writeln!(
            svg,
            "<polyline points=\"{points}\" fill=\"none\" stroke=\"{color}\" stroke-width=\"2\"/>"
        );
        let y = 12.0 + 18.0 * index as f64;
        draw_text(svg, WIDTH + 12.0, y, &format!("fill=\"{color}\""), name);
    }
}

/// Draws the title, the period of the snapshot, and axes for up to `top` jobs per second.
fn draw_axes(svg: &mut String, chart: &Chart, top: f64) {
    let centered = "text-anchor=\"middle\"";
    let title = format!("{}: jobs per second", chart.title);
    draw_text(svg, 0.0, -22.0, "font-weight=\"bold\"", &title);
    let third = WIDTH / 3.0;
    let _ = writeln!(
        svg,
        "<rect x=\"{third:.1}\" width=\"{third:.1}\" height=\"{HEIGHT}\" fill=\"#eee\"/>"
    );
    draw_text(svg, WIDTH / 2.0, -5.0, centered, "an old snapshot is open");
    for share in [0.0, 0.5, 1.0] {
        let y = HEIGHT * (1.0 - share);
        let _ = writeln!(svg, "<path d=\"M0 {y}h{WIDTH}\" stroke=\"#bbb\"/>");
        let label = format!("{:.0}", top * share);
        draw_text(svg, -8.0, y + 4.0, "text-anchor=\"end\"", &label);
    }
    for thirds in [0.0, 1.0, 2.0, 3.0] {
        let label = format!("{:.1} s", chart.duration.as_secs_f64() * thirds / 3.0);
        draw_text(svg, third * thirds, HEIGHT + 18.0, centered, &label);
    }
}

fn draw_text(svg: &mut String, x: f64, y: f64, attribute: &str, text: &str) {
    let text = text.replace('&', "&amp;").replace('<', "&lt;");
    let _ = writeln!(
        svg,
        "<text x=\"{x:.1}\" y=\"{y}\" {attribute}>{text}</text>"
    );
}
