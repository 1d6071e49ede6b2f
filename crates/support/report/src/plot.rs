//! Line charts as inline SVG, for HTML pages without scripts or other files.

mod timeline;

use maud::{Html, html};

use crate::figure::{Colour, Figure, HEIGHT, course, round_step};

pub use timeline::{Bar, timeline};

const WIDTH: f64 = 1000.0;
const COLOURS: [Colour; 6] =
    [Colour::Second, Colour::Main, Colour::Warning, Colour::Bad, Colour::Third, Colour::Muted];
/// The most points of a line. Longer lines are reduced to the extremes of each part.
const POINTS_MAX: usize = 1000;

/// One line. A point that is not finite makes a gap.
#[derive(Clone, Debug)]
pub struct Line {
    /// The name in the legend.
    pub name: String,
    /// The points, from left to right.
    pub points: Vec<(f64, f64)>,
    /// Whether the line is dashed, as for limits.
    pub dashed: bool,
}

impl Line {
    /// Returns a solid line.
    pub fn new(name: impl Into<String>, points: impl IntoIterator<Item = (f64, f64)>) -> Self {
        Self { name: name.into(), points: points.into_iter().collect(), dashed: false }
    }
}

/// The scale of an axis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scale {
    /// Linear, from zero.
    Linear,
    /// Logarithmic.
    Log,
    /// For percentiles, as fractions below 1: each further nine (0.9, 0.99, 0.999) has the same
    /// distance.
    Nines,
}

/// A chart with one or more lines.
#[derive(Clone, Debug)]
pub struct Chart<'a> {
    /// The name of the horizontal axis.
    pub x_name: &'a str,
    /// The name of the vertical axis.
    pub y_name: &'a str,
    /// The horizontal scale.
    pub x: Scale,
    /// The vertical scale, linear or logarithmic.
    pub y: Scale,
    /// The lines. Their order determines their colours.
    pub lines: Vec<Line>,
}

/// Maps the values from `low` to `high` to the positions from `from` to `to`.
struct Axis {
    scale: Scale,
    low: f64,
    high: f64,
    from: f64,
    to: f64,
}

impl Axis {
    fn new(scale: Scale, values: impl Iterator<Item = f64>, from: f64, to: f64) -> Self {
        let values = values.filter(|value| value.is_finite());
        let (mut low, mut high) = (f64::INFINITY, f64::NEG_INFINITY);
        for value in values.filter(|value| scale != Scale::Log || *value > 0.0) {
            (low, high) = (low.min(value), high.max(value));
        }
        let (low, high) = match scale {
            Scale::Linear => (0.0, if high > 0.0 { high } else { 1.0 }),
            Scale::Log if high > 0.0 => {
                (10f64.powf(low.log10().floor()), 10f64.powf((high * 1.0001).log10().ceil()))
            }
            Scale::Log => (0.1, 10.0),
            Scale::Nines => (0.0, nines(high.clamp(0.9, 0.999_999))),
        };
        Self { scale, low, high, from, to }
    }

    /// Extends a linear axis to its next tick.
    fn rounded(mut self) -> Self {
        if self.scale == Scale::Linear {
            let step = round_step(self.high / 8.0);
            self.high = (self.high / step).ceil() * step;
        }
        self
    }

    /// Returns the style that puts a label at a value of a horizontal axis.
    fn place(&self, value: f64) -> String {
        format!("left:{:.1}%", 100.0 * self.position(value) / WIDTH)
    }

    fn labels(&self) -> Html {
        // A narrow plot hides these. Each nine stays, since a reader cannot guess its place.
        let is_minor = |index| if self.scale == Scale::Nines { index == 0 } else { index % 2 == 1 };
        html! {
            @for (index, (at, text)) in self.ticks().into_iter().enumerate() {
                span.tick.minor[is_minor(index)] style=(self.place(at)) { (text) }
            }
        }
    }

    fn position(&self, value: f64) -> f64 {
        let (value, low, high) = match self.scale {
            Scale::Linear => (value, self.low, self.high),
            Scale::Log => (value.max(self.low).log10(), self.low.log10(), self.high.log10()),
            Scale::Nines => (nines(value), self.low, self.high),
        };
        let fraction = ((value - low) / (high - low)).clamp(0.0, 1.0);
        self.from + fraction * (self.to - self.from)
    }

    /// Returns the values and labels of the ticks.
    fn ticks(&self) -> Vec<(f64, String)> {
        match self.scale {
            Scale::Linear => {
                let step = round_step(self.high / 8.0);
                let count = (self.high / step + 1e-9).floor() as usize;
                (0..=count)
                    .map(|tick| tick as f64 * step)
                    .map(|at| (at, format_number(at)))
                    .collect()
            }
            Scale::Log => {
                let (low, high) =
                    (self.low.log10().round() as i32, self.high.log10().round() as i32);
                (low..=high)
                    .map(|power| 10f64.powi(power))
                    .map(|at| (at, format_number(at)))
                    .collect()
            }
            Scale::Nines => {
                let all = [
                    (0.0, "0 %"),
                    (0.5, "50 %"),
                    (0.9, "90 %"),
                    (0.99, "99 %"),
                    (0.999, "99.9 %"),
                    (0.9999, "99.99 %"),
                    (0.99999, "99.999 %"),
                ];
                let within = all.into_iter().filter(|(at, _)| nines(*at) <= self.high + 1e-9);
                within.map(|(at, text)| (at, text.to_owned())).collect()
            }
        }
    }
}

/// Returns the number of nines of a fraction: 1 for 0.9, and 3 for 0.999.
fn nines(fraction: f64) -> f64 {
    -(1.0 - fraction).max(1e-9).log10()
}

/// Formats a number for people.
#[must_use]
pub fn format_number(value: f64) -> String {
    let size = value.abs();
    if size >= 1e6 {
        return format!("{} M", trimmed(value / 1e6, 2));
    }
    if size >= 1e4 {
        return format!("{} k", trimmed(value / 1e3, 1));
    }
    trimmed(
        value,
        if size >= 100.0 {
            0
        } else if size >= 10.0 {
            1
        } else {
            3
        },
    )
}

/// Formats a number with at most this many decimal places.
fn trimmed(value: f64, digits: usize) -> String {
    let text = format!("{value:.digits$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

/// Escapes a text for HTML.
#[must_use]
pub fn escape_html(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\'' => escaped.push_str("&#39;"),
            other => escaped.push(other),
        }
    }
    escaped
}

/// Reduces a long line to the lowest and the highest point of each part. The drawn line looks the
/// same.
fn downsample(points: &[(f64, f64)]) -> Vec<(f64, f64)> {
    if points.len() <= POINTS_MAX {
        return points.to_vec();
    }
    let part_length = points.len().div_ceil(POINTS_MAX / 2);
    let mut kept = Vec::with_capacity(POINTS_MAX);
    for part in points.chunks(part_length) {
        let low = part.iter().min_by(|one, other| one.1.total_cmp(&other.1));
        let high = part.iter().max_by(|one, other| one.1.total_cmp(&other.1));
        let mut both: Vec<_> = low.into_iter().chain(high).copied().collect();
        both.sort_by(|one, other| one.0.total_cmp(&other.0));
        kept.extend(both);
    }
    kept
}

impl Chart<'_> {
    /// Returns the chart and its legend as HTML.
    #[must_use]
    pub fn svg(&self) -> String {
        self.svg_marked(&[])
    }

    /// As [`Self::svg`], with vertical marks: a value on the horizontal axis, and a label.
    #[must_use]
    pub fn svg_marked(&self, marks: &[(f64, String)]) -> String {
        let all = || self.lines.iter().flat_map(|line| &line.points);
        let x = Axis::new(self.x, all().map(|point| point.0), 0.0, WIDTH);
        let y = Axis::new(self.y, all().map(|point| point.1), HEIGHT, 0.0).rounded();
        let place = |(at, value): (f64, f64)| {
            let is_visible =
                at.is_finite() && value.is_finite() && (y.scale != Scale::Log || value > 0.0);
            is_visible.then(|| (x.position(at), y.position(value)))
        };
        let lines = || self.lines.iter().zip(COLOURS.into_iter().cycle().map(Colour::class));
        let figure = Figure {
            title: &format!("{} by {}", self.y_name, self.x_name),
            legend: html! {
                li { strong { (self.y_name) } @if self.y == Scale::Log { ", logarithmic" } }
                @for (line, ink) in lines() { li { span.swatch.(ink).dashed[line.dashed] {} (line.name) } }
            },
            scale: y.ticks().into_iter().map(|(_, text)| text).collect(),
            width: WIDTH,
            marks: html! {
                @for (line, ink) in lines() {
                    @let path = course(downsample(&line.points).into_iter().map(place));
                    path.line.(ink).dashed[line.dashed] d=(path) { title { (line.name) } }
                }
                @for (at, _) in marks { path.mark d=(format!("M{:.1} 0V{HEIGHT}", x.position(*at))) {} }
            },
            labels: html! {
                (x.labels())
                @for (at, name) in marks { span.note style=(x.place(*at)) { (name) } }
            },
            below: html! { figcaption { (self.x_name) } },
        };
        figure.draw().into_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_ticks_are_round() {
        let formatted: Vec<_> =
            [0.0, 0.25, 1.0, 12.34, 150.4, 10_500.0, 2_500_000.0].map(format_number).into();
        assert_eq!(formatted, ["0", "0.25", "1", "12.3", "150", "10.5 k", "2.5 M"]);
        let axis = Axis::new(Scale::Linear, [3.0, 47.0].into_iter(), 0.0, 470.0);
        let ticks: Vec<_> = axis.ticks().into_iter().map(|(_, text)| text).collect();
        assert_eq!(ticks, ["0", "10", "20", "30", "40"]);
        assert_eq!(Axis::new(Scale::Linear, [14.0].into_iter(), 0.0, 1.0).ticks().len(), 8);
        assert!((axis.position(23.5) - 235.0).abs() < 1e-9);
        let log = Axis::new(Scale::Log, [0.3, 40.0].into_iter(), 0.0, 300.0);
        assert_eq!((log.low, log.high), (0.1, 100.0));
        assert!((log.position(1.0) - 100.0).abs() < 1e-6);
        let nines = Axis::new(Scale::Nines, [0.0, 0.999].into_iter(), 0.0, 300.0);
        assert!((nines.position(0.99) - 200.0).abs() < 1e-6);
    }

    /// A figure spaces its rules evenly, so any other end would mislabel the values.
    #[test]
    fn a_vertical_axis_ends_at_its_last_tick() {
        for high in (-3000..9000).map(|power| 10_f64.powf(f64::from(power) / 1000.0)) {
            for scale in [Scale::Linear, Scale::Log] {
                let axis = Axis::new(scale, [high].into_iter(), HEIGHT, 0.0).rounded();
                assert!(axis.position(axis.ticks().last().unwrap().0) < 1e-6, "{high}");
            }
        }
    }

    #[test]
    fn a_chart_escapes_names_and_draws_gaps() {
        let line = Line::new("<b>", [(0.0, 1.0), (1.0, f64::NAN), (2.0, 3.0), (3.0, 4.0)]);
        let chart = Chart {
            x_name: "s",
            y_name: "a\"b",
            x: Scale::Linear,
            y: Scale::Linear,
            lines: vec![line],
        };
        let svg = chart.svg();
        assert!(svg.contains("&lt;b&gt;") && svg.contains("a&quot;b") && !svg.contains("<b>"));
        let path = svg.split(" d=\"").nth(1).unwrap().split('"').next().unwrap();
        assert_eq!(path.matches('M').count(), 2, "{path}");
        assert!(!svg.contains("NaN"));
    }

    #[test]
    fn empty_lines_and_single_points_are_drawn() {
        for points in [vec![], vec![(0.0, 0.0)], vec![(5.0, 1e-9)]] {
            for scale in [Scale::Linear, Scale::Log, Scale::Nines] {
                let lines = vec![Line::new("l", points.clone())];
                let svg = Chart { x_name: "x", y_name: "y", x: scale, y: scale, lines }.svg();
                assert!(!svg.contains("NaN") && !svg.contains("inf"), "{svg}");
            }
        }
    }

    #[test]
    fn downsampling_keeps_extremes() {
        let points: Vec<_> =
            (0..100_000).map(|at| (f64::from(at), if at == 77_777 { 9.0 } else { 1.0 })).collect();
        let kept = downsample(&points);
        assert!(kept.len() <= POINTS_MAX);
        assert!(kept.contains(&(77_777.0, 9.0)));
    }
}
