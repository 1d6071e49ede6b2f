//! Calls as bars over time.

use std::ops::Range;

use super::{Axis, Scale, WIDTH, escape_html};

const LEFT: f64 = 110.0;
const RIGHT: f64 = WIDTH - 30.0;
const LANE_HEIGHT: usize = 30;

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
    let axis = Axis::new(Scale::Linear, [seconds(shown.end)].into_iter(), LEFT, RIGHT);
    let span = |time: &Range<i64>| {
        let [left, right] = [time.start, time.end].map(|ms| axis.position(seconds(ms)));
        format!("x='{left:.1}' width='{:.1}'", (right - left).max(1.5))
    };
    let line = |lane: usize| lane * LANE_HEIGHT + LANE_HEIGHT / 2;
    let (title, height) = (escape_html(title), lanes.len() * LANE_HEIGHT);
    let mut svg = format!(
        "<h2>{title}</h2><svg viewBox='0 0 {WIDTH} {}' role='img' aria-label='{title}'>",
        height + 22
    );
    svg += &format!("<rect {} height='{height}' fill='var(--c2)' opacity='.15'/>", span(&shaded));
    for (lane, name) in lanes.iter().enumerate() {
        svg += &format!("<path class='grid' d='M{LEFT} {}H{RIGHT}'/>", line(lane));
        svg += &format!("<text class='name' y='{}'>{}</text>", line(lane) + 4, escape_html(name));
    }
    for (at, text) in axis.ticks() {
        let (x, y) = (axis.position(at), height + 16);
        svg +=
            &format!("<text class='tick' text-anchor='middle' x='{x:.1}' y='{y}'>{text} s</text>");
    }
    for Bar { lane, name, during, succeeded } in bars {
        let (y, colour) =
            if succeeded { (line(lane) - 11, "good") } else { (line(lane) + 1, "bad") };
        svg += &format!("<rect {} y='{y}' height='10' fill='var(--{colour})'>", span(&during));
        svg += &format!(
            "<title>{}, {} ms</title></rect>",
            escape_html(name),
            during.end - during.start
        );
    }
    svg + "</svg>"
}
