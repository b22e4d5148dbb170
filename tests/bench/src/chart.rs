//! Draws measured times as SVG.

use fencelock_chaos::samples::Samples;
use svg::Document;
use svg::node::element::{Group, Line, Rectangle, Text};

const WIDTH: f64 = 1060.0;
const PLOT_LEFT: f64 = 440.0;
const PLOT_WIDTH: f64 = 420.0;
const PLOT_RIGHT: f64 = PLOT_LEFT + PLOT_WIDTH;
const PLOT_TOP: f64 = 72.0;
const ROW_HEIGHT: f64 = 32.0;

const TEXT_COLOUR: &str = "#1e293b";
const AXIS_COLOUR: &str = "#64748b";
const GRID_COLOUR: &str = "#e2e8f0";
const P50_COLOUR: &str = "#2563eb";
const P99_COLOUR: &str = "#94a3b8";
const BAND_COLOUR: &str = "#93c5fd";

/// Draws a band from p10 to p90 for each series, with lines at p50 and p99, on a logarithmic axis.
pub(crate) fn quantiles(title: &str, unit: &str, series: &[(&str, Samples)]) -> String {
    let quantiles = |samples: &Samples| [0.1, 0.5, 0.9, 0.99].map(|share| samples.quantile(share));
    let series: Vec<_> = series.iter().map(|(name, samples)| (name, quantiles(samples))).collect();
    let all = || series.iter().flat_map(|(_, quantiles)| *quantiles).filter(|v| *v > 0.0);
    let (min, max) = (all().fold(f64::MAX, f64::min), all().fold(0.0, f64::max));
    let ticks = log_ticks(min, max);
    let (from, until) = match &ticks[..] {
        [first, .., last] => (first.ln(), last.ln()),
        _ => (0.0, 1.0),
    };
    let x = |value: f64| {
        PLOT_LEFT + PLOT_WIDTH * ((value.ln() - from) / (until - from)).clamp(0.0, 1.0)
    };
    // Three labels per decade only fit if there are few decades.
    let label_all = ticks.len() <= 10;
    let ticks: Vec<_> = ticks
        .iter()
        .map(|&t| {
            let is_power_of_ten = (t.log10() - t.log10().round()).abs() < 1e-9;
            (x(t), if label_all || is_power_of_ten { tick_label(t) } else { String::new() })
        })
        .collect();

    let mut rows = Group::new();
    for (i, (name, quantiles)) in series.iter().enumerate() {
        let y = PLOT_TOP + ROW_HEIGHT * i as f64;
        let [p10, p50, p90, p99] = quantiles.map(x);
        rows = rows
            .add(label(name, y))
            .add(line(p90, y + 16.0, p99, y + 16.0).set("stroke", P99_COLOUR))
            .add(bar(p10, y + 8.0, (p90 - p10).max(1.0), 16.0, BAND_COLOUR))
            .add(bar(p50 - 1.5, y + 5.0, 3.0, 22.0, P50_COLOUR))
            .add(bar(p99 - 1.0, y + 11.0, 2.0, 10.0, P99_COLOUR))
            .add(text(PLOT_RIGHT + 12.0, y + 20.0, &format!("{:.0}", quantiles[1])));
    }
    let legend: &[_] = &[(P50_COLOUR, "p50"), (BAND_COLOUR, "p10 to p90"), (P99_COLOUR, "p99")];
    frame(title, unit, series.len(), legend, &ticks).add(rows).to_string()
}

fn frame(
    title: &str,
    unit: &str,
    rows: usize,
    legend: &[(&str, &str)],
    ticks: &[(f64, String)],
) -> Document {
    let bottom = PLOT_TOP + ROW_HEIGHT * rows as f64;
    let height = bottom + 52.0;
    let mut grid = Group::new();
    for (x, caption) in ticks {
        grid = grid.add(line(*x, PLOT_TOP, *x, bottom).set("stroke", GRID_COLOUR)).add(
            text(*x, bottom + 18.0, caption).set("text-anchor", "middle").set("fill", AXIS_COLOUR),
        );
    }
    let middle = PLOT_LEFT + PLOT_WIDTH / 2.0;
    grid = grid.add(line(PLOT_LEFT, PLOT_TOP, PLOT_LEFT, bottom).set("stroke", TEXT_COLOUR)).add(
        text(middle, bottom + 38.0, unit).set("text-anchor", "middle").set("fill", AXIS_COLOUR),
    );
    let mut x = PLOT_LEFT;
    for (colour, caption) in legend {
        grid = grid
            .add(bar(x, 47.0, 10.0, 10.0, colour))
            .add(text(x + 15.0, 56.0, caption).set("fill", AXIS_COLOUR));
        x += 40.0 + 6.5 * caption.len() as f64;
    }
    Document::new()
        .set("viewBox", format!("0 0 {WIDTH} {height}"))
        .set("width", WIDTH)
        .set("height", height)
        .set("font-family", "sans-serif")
        .set("font-size", 12)
        .set("fill", TEXT_COLOUR)
        .add(Rectangle::new().set("width", "100%").set("height", "100%").set("fill", "#ffffff"))
        .add(text(16.0, 28.0, title).set("font-size", 17).set("font-weight", "bold"))
        .add(grid)
}

/// Returns 1, 2 and 5 times the powers of ten, from the last one below all values to the first one
/// above.
fn log_ticks(min: f64, max: f64) -> Vec<f64> {
    let decades = min.log10().floor() as i32..=max.log10().ceil() as i32;
    let ticks: Vec<f64> = decades
        .flat_map(|decade| [1.0, 2.0, 5.0].map(|factor| factor * 10_f64.powi(decade)))
        .collect();
    let first = ticks.iter().rposition(|t| *t <= min).unwrap_or(0);
    let last = ticks.iter().position(|t| *t >= max).unwrap_or(ticks.len() - 1);
    ticks[first..=last.max(first + 1).min(ticks.len() - 1)].to_vec()
}

/// Formats a value for an axis, without insignificant digits.
fn tick_label(value: f64) -> String {
    match value {
        v if v >= 10_000.0 => format!("{:.0}k", v / 1e3),
        v if v >= 100.0 => format!("{v:.0}"),
        v => format!("{}", (v * 100.0).round() / 100.0),
    }
}

fn label(content: &str, y: f64) -> Text {
    text(PLOT_LEFT - 10.0, y + 20.0, content).set("text-anchor", "end")
}

fn text(x: f64, y: f64, content: &str) -> Text {
    Text::new(content).set("x", rounded(x)).set("y", rounded(y))
}

fn bar(x: f64, y: f64, width: f64, height: f64, colour: &str) -> Rectangle {
    Rectangle::new()
        .set("x", rounded(x))
        .set("y", rounded(y))
        .set("width", rounded(width.max(0.0)))
        .set("height", rounded(height))
        .set("fill", colour)
}

fn line(x1: f64, y1: f64, x2: f64, y2: f64) -> Line {
    Line::new()
        .set("x1", rounded(x1))
        .set("y1", rounded(y1))
        .set("x2", rounded(x2))
        .set("y2", rounded(y2))
}

fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logarithmic_axis_holds_all_values() {
        assert_eq!(log_ticks(130.0, 1_900.0), [100.0, 200.0, 500.0, 1000.0, 2000.0]);
        assert_eq!(log_ticks(100.0, 100.0), [100.0, 200.0]);
    }
}
