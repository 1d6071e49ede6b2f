//! Usage over time, as figures with tooltips and a table. A slot is one unit wide.

pub(crate) use keyward_report::figure::Colour;
use keyward_report::figure::{Figure, HEIGHT, course, round_step};
use maud::{Html, html};

use super::{dollars, number, table};

/// The least height of a bar that is not zero. One denial among a million calls stays visible.
const BAR_MIN: f64 = 1.2;
/// The most labels below a plot. A narrow plot shows every second one.
const TICKS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Count,
    PerSecond,
    Dollars,
}

/// A period on the horizontal axis.
pub(crate) struct Slot {
    /// For the axis, such as `14:00`.
    pub short: String,
    /// For the tooltip and the table.
    pub long: String,
}

pub(crate) struct Series {
    pub name: &'static str,
    pub colour: Colour,
    /// One for each slot. `None` if it is unknown.
    pub values: Vec<Option<f64>>,
}

/// Values over time.
pub(crate) struct Chart<'a> {
    /// A description of the chart, for screen readers.
    pub title: &'a str,
    pub unit: Unit,
    pub slots: &'a [Slot],
    pub series: &'a [Series],
}

impl Unit {
    pub fn text(self, value: f64) -> String {
        match self {
            Self::Dollars if value > 0.0 && value < 0.1 => small_dollars(value),
            Self::Dollars => dollars(value),
            Self::PerSecond if value > 0.0 && value < 0.05 => "< 0.1/s".to_owned(),
            Self::PerSecond if value < 10.0 && value.fract() > 0.0 => format!("{value:.1}/s"),
            Self::PerSecond => format!("{}/s", number(value.round() as u64)),
            Self::Count => number(value.round() as u64),
        }
    }

    /// Formats a value briefly, as in `2.5k`.
    fn short(self, value: f64) -> String {
        let scales = [(1e12, "T"), (1e9, "G"), (1e6, "M"), (1e3, "k")];
        let (scale, letter) =
            scales.into_iter().find(|(one, _)| value >= *one).unwrap_or((1.0, ""));
        let digits = format!("{:.6}", value / scale);
        let digits = digits.trim_end_matches('0').trim_end_matches('.');
        match self {
            Self::Dollars if value > 0.0 && value < 10.0 && value.fract() > 0.0 => self.text(value),
            Self::Dollars => format!("${digits}{letter}"),
            _ => format!("{digits}{letter}"),
        }
    }

    /// Returns round values from 0 to at least `highest`.
    fn axis(self, highest: f64) -> Vec<f64> {
        let least = if self == Self::Dollars { 1e-6 } else { 1.0 };
        let highest = if highest > 0.0 { highest.max(least) } else { 1.0 };
        let step = round_step((highest / 4.0).max(least));
        (0..=(highest / step).ceil() as u32).map(|index| f64::from(index) * step).collect()
    }
}

/// Shows two significant digits. A call costs $0.000003.
fn small_dollars(amount: f64) -> String {
    let decimals = (1.0 - amount.log10().floor()).min(6.0) as usize;
    let text = format!("{amount:.decimals$}");
    format!("${:0<4}", text.trim_end_matches('0'))
}

impl Series {
    fn at(&self, slot: usize) -> Option<f64> {
        self.values.get(slot).copied().flatten()
    }

    fn known(&self) -> impl Iterator<Item = f64> {
        self.values.iter().copied().flatten()
    }
}

impl Chart<'_> {
    /// Draws a bar for each slot, with the series on top of each other. The legend has their sums.
    pub fn bars(&self) -> Html {
        let total = |slot| self.series.iter().filter_map(|series| series.at(slot)).sum();
        let axis = self.unit.axis((0..self.slots.len()).map(total).fold(0.0, f64::max));
        let top = axis.last().copied().unwrap_or(1.0);
        let mut levels = vec![HEIGHT; self.slots.len()];
        let mut outline = |series: &Series| -> String {
            let bar = |(slot, level): (usize, &mut f64)| {
                let value = series.at(slot).filter(|value| *value > 0.0)?;
                let height = (value / top * HEIGHT).max(BAR_MIN);
                *level -= height;
                Some(format!("M{slot}.14 {level:.2}h.72v{height:.2}h-.72z"))
            };
            levels.iter_mut().enumerate().filter_map(bar).collect()
        };
        let marks = html! {
            @for series in self.series { path.bar.(series.colour.class()) d=(outline(series)) {} }
        };
        let legend = html! {
            @for series in self.series {
                li {
                    (series.colour.swatch()) (series.name) " "
                    strong { (self.unit.text(series.known().sum())) }
                }
            }
        };
        self.frame(&axis, legend, marks)
    }

    /// Draws a line for each series, and the limit. A line has gaps where values are unknown.
    pub fn lines(&self, limit: f64) -> Html {
        let axis = self.unit.axis(self.series.iter().flat_map(Series::known).fold(limit, f64::max));
        let top = axis.last().copied().unwrap_or(1.0);
        let level = |value: f64| HEIGHT - value / top * HEIGHT;
        let line = |series: &Series| {
            course(
                (0..self.slots.len())
                    .map(|slot| Some((slot as f64 + 0.5, level(series.at(slot)?)))),
            )
        };
        let marks = html! {
            path.limit d=(format!("M0 {:.2}H{}", level(limit), self.slots.len())) {}
            @for series in self.series.iter().rev() {
                path.line.(series.colour.class()) d=(line(series)) {}
            }
        };
        let legend = html! {
            @for series in self.series {
                li {
                    (series.colour.swatch()) (series.name)
                    @if let Some(last) = series.known().last() { " " strong { (self.unit.text(last)) } }
                }
            }
            li { span.swatch.limit aria-hidden="true" {} "Limit " strong { (self.unit.text(limit)) } }
        };
        self.frame(&axis, legend, marks)
    }

    fn value(&self, series: &Series, slot: usize) -> String {
        series.at(slot).map_or_else(|| "unknown".to_owned(), |value| self.unit.text(value))
    }

    fn frame(&self, axis: &[f64], legend: Html, marks: Html) -> Html {
        let count = self.slots.len();
        let stride = count.div_ceil(TICKS_MAX).max(1);
        let labels = html! {
            @for (index, slot) in self.slots.iter().enumerate() {
                div.slot.late[index >= count / 2] {
                    @if index % stride == stride / 2 {
                        span.tick.minor[index / stride % 2 == 1] { (slot.short) }
                    }
                    (self.tooltip(index, slot))
                }
            }
        };
        let scale = axis.iter().map(|value| self.unit.short(*value)).collect();
        let below = html! { details { summary { "Show as a table" } (self.table()) } };
        Figure { title: self.title, legend, scale, width: count as f64, marks, labels, below }
            .draw()
    }

    fn tooltip(&self, index: usize, slot: &Slot) -> Html {
        html! {
            div.tip {
                strong { (slot.long) }
                @for series in self.series {
                    div { (series.colour.swatch()) (series.name) b { (self.value(series, index)) } }
                }
            }
        }
    }

    /// Lists the slots that have a value above zero, the latest first.
    fn table(&self) -> Html {
        let names: Vec<_> = self.series.iter().map(|series| format!(">{}", series.name)).collect();
        let columns: Vec<_> =
            ["Time"].into_iter().chain(names.iter().map(String::as_str)).collect();
        let has_value = |index| self.series.iter().any(|series| series.at(index) > Some(0.0));
        let slots = self.slots.iter().enumerate().rev().filter(|(index, _)| has_value(*index));
        let row = |(index, slot): (usize, &Slot)| {
            let values = self.series.iter().map(|series| html! { (self.value(series, index)) });
            [html! { (slot.long) }].into_iter().chain(values).collect()
        };
        table(&columns, slots.map(row))
    }
}

/// A horizontal bar that fills `share` of its track, from 0 to 1. The figure belongs beside it.
pub(crate) fn bar(share: f64, colour: Colour) -> Html {
    let percent = if share > 0.0 { (share * 100.0).clamp(1.0, 100.0) } else { 0.0 };
    html! {
        svg.gauge aria-hidden="true" {
            rect.(colour.class()) width=(format!("{percent:.1}%")) height="100%" rx="4" {}
        }
    }
}

/// Shows how much of a limit is used, as a bar and in percent.
pub(crate) fn meter(used: f64, limit: f64) -> Html {
    let share = if limit > 0.0 { used / limit } else { 1.0 };
    let colour = match share {
        1.0.. => Colour::Bad,
        0.8.. => Colour::Warning,
        _ => Colour::Main,
    };
    let percent = match share * 100.0 {
        percent if percent > 0.0 && percent < 1.0 => "< 1 %".to_owned(),
        percent => format!("{} %", number(percent as u64)),
    };
    html! { div.meter { (bar(share, colour)) span { (percent) } } }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_axis_has_round_labels_and_holds_the_highest_value() {
        let labels = |unit: Unit, highest| {
            unit.axis(highest)
                .into_iter()
                .map(|value| unit.short(value))
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(labels(Unit::Count, 0.0), "0 1");
        assert_eq!(labels(Unit::Count, 3.0), "0 1 2 3");
        assert_eq!(labels(Unit::Count, 1700.0), "0 500 1k 1.5k 2k");
        assert_eq!(labels(Unit::Dollars, 0.0014), "$0 $0.0005 $0.001 $0.0015");
        assert_eq!(labels(Unit::Dollars, 0.27), "$0 $0.10 $0.20 $0.30");
    }

    #[test]
    fn a_line_has_a_gap_where_a_value_is_unknown() {
        let slots = [(); 4].map(|()| Slot { short: String::new(), long: String::new() });
        let values = vec![Some(0.0), Some(4.0), None, Some(2.0)];
        let series = [Series { name: "Calls", colour: Colour::Main, values }];
        let chart = Chart { title: "", unit: Unit::PerSecond, slots: &slots, series: &series };
        assert!(chart.lines(4.0).into_string().contains("M0.5 100.00h0L1.5 0.00h0M3.5 50.00h0"));
    }
}
