//! Draws every chart of the console and of reports. Only the marks are SVG, which stretches. Labels are HTML,
//! so they keep their size.

use maud::{Html, html};

/// The styles of figures.
pub const STYLE: &str = include_str!("../assets/charts.css");
/// The height of a plot, in the units of its SVG.
pub const HEIGHT: f64 = 100.0;

/// The colour of a mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Colour {
    Main,
    Second,
    Third,
    Bad,
    Warning,
    Muted,
}

impl Colour {
    /// Returns the class that gives a mark this colour.
    #[must_use]
    pub const fn class(self) -> &'static str {
        match self {
            Self::Main => "ink-main",
            Self::Second => "ink-second",
            Self::Third => "ink-third",
            Self::Bad => "ink-bad",
            Self::Warning => "ink-warning",
            Self::Muted => "ink-muted",
        }
    }

    /// Returns a sample for a legend.
    #[must_use]
    pub fn swatch(self) -> Html {
        html! { span.swatch.(self.class()) aria-hidden="true" {} }
    }
}

/// A plot with its labels.
pub struct Figure<'a> {
    /// A description of the figure, for screen readers.
    pub title: &'a str,
    /// The items of the legend.
    pub legend: Html,
    /// The labels of evenly spaced rules, from the bottom up.
    pub scale: Vec<String>,
    /// The width of the plot, in the units of its SVG.
    pub width: f64,
    /// The elements of the SVG.
    pub marks: Html,
    /// What lies over the plot: the labels of the horizontal axis, and tooltips.
    pub labels: Html,
    /// What follows the plot.
    pub below: Html,
}

impl Figure<'_> {
    /// Returns the figure as HTML.
    #[must_use]
    pub fn draw(&self) -> Html {
        html! {
            figure.chart {
                ul.legend { (self.legend) }
                div.plot role="img" aria-label=(self.title) {
                    div.scale { @for label in self.scale.iter().rev() { span { (label) } } }
                    div.area {
                        div.rules { @for _ in &self.scale { span {} } }
                        svg viewBox={ "0 0 " (self.width) " " (HEIGHT) } preserveAspectRatio="none" {
                            (self.marks)
                        }
                        div.slots { (self.labels) }
                    }
                }
                (self.below)
            }
        }
    }
}

/// Returns the path of a line. It has a gap for each unknown point, and a point between two gaps is a dot.
pub fn course(points: impl Iterator<Item = Option<(f64, f64)>>) -> String {
    let mut goes_on = false;
    let step = |point: Option<(f64, f64)>| {
        let start = if std::mem::replace(&mut goes_on, point.is_some()) { 'L' } else { 'M' };
        point.map(|(x, y)| format!("{start}{x:.1} {y:.2}h0"))
    };
    points.filter_map(step).collect()
}

/// Returns the smallest round number that is at least `least`: 1, 2 or 5 times a power of ten.
#[must_use]
pub fn round_step(least: f64) -> f64 {
    let power = 10_f64.powf(least.log10().floor());
    let steps = [1.0, 2.0, 5.0].map(|factor| factor * power);
    steps.into_iter().find(|step| *step >= least).unwrap_or(10.0 * power)
}
