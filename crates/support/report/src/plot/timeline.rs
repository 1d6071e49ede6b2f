//! Calls as bars over time.

use std::ops::Range;

use maud::html;

use super::{Axis, Scale, WIDTH};
use crate::figure::{Colour, Figure, HEIGHT};

const BAR_HEIGHT: f64 = 7.0;

/// A call. A success is above the line of its lane, and a failure below.
#[allow(missing_docs)]
pub struct Bar<'a> {
    pub lane: usize,
    pub name: &'a str,
    pub during: Range<i64>,
    pub succeeded: bool,
}

/// Returns a heading and its timeline, as HTML. All times are in milliseconds.
pub fn timeline<'a>(
    title: &str,
    lanes: &[&str],
    shown: Range<i64>,
    shaded: Range<i64>,
    bars: impl Iterator<Item = Bar<'a>>,
) -> String {
    let seconds = |ms: i64| (ms - shown.start) as f64 / 1000.0;
    let axis = Axis::new(Scale::Linear, [seconds(shown.end)].into_iter(), 0.0, WIDTH);
    let left = |ms| axis.position(seconds(ms)).round();
    let width = |time: &Range<i64>| (left(time.end) - left(time.start)).max(1.5);
    let line = |lane: usize| HEIGHT * (lane + 1) as f64 / (lanes.len() + 1) as f64;
    let figure = Figure {
        title,
        legend: html! { li { (Colour::Main.swatch()) "succeeded" } li { (Colour::Bad.swatch()) "failed" } },
        scale: [&[""], lanes, &[""]].concat().into_iter().rev().map(str::to_owned).collect(),
        width: WIDTH,
        marks: html! {
            rect.(Colour::Warning.class()) x=(left(shaded.start)) width=(width(&shaded)) height=(HEIGHT) opacity=".2" {}
            @for bar in bars {
                @let (offset, colour) = if bar.succeeded { (-BAR_HEIGHT, Colour::Main) } else { (0.0, Colour::Bad) };
                rect.(colour.class()) x=(left(bar.during.start)) width=(width(&bar.during))
                    y=(line(bar.lane) + offset) height=(BAR_HEIGHT) {
                    title { (bar.name) ", " (bar.during.end - bar.during.start) " ms" }
                }
            }
        },
        labels: axis.labels(),
        below: html! { figcaption { "seconds" } },
    };
    html! { h2 { (title) } (figure.draw()) }.into_string()
}
