//! Times. All are in UTC, as in the commands and the audit trail, and in milliseconds since 1970.

use maud::{Html, html};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(crate) const MINUTE: i64 = 60_000;
pub(crate) const HOUR: i64 = 60 * MINUTE;
pub(crate) const DAY: i64 = 24 * HOUR;

/// Reads a time of RFC 3339.
pub(crate) fn parse(text: Option<&str>) -> Option<i64> {
    let time = OffsetDateTime::parse(text?, &Rfc3339).ok()?;
    i64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok()
}

pub(crate) fn of_proto(time: &prost_types::Timestamp) -> i64 {
    time.seconds.saturating_mul(1000)
}

pub(crate) fn date_time(ms: i64) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp(ms.div_euclid(1000)).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Formats a time as in `2026-12-27T10:31:05Z`.
pub(crate) fn rfc3339(ms: i64) -> String {
    date_time(ms).format(&Rfc3339).unwrap_or_default()
}

/// Formats a time as in `2026-12-27 10:31:05 UTC`.
pub(crate) fn text(ms: i64) -> String {
    rfc3339(ms).replace('T', " ").replace('Z', " UTC")
}

/// Formats a duration as in `3 days`.
pub(crate) fn period(ms: i64) -> String {
    let (count, unit) = match ms.saturating_abs() {
        ms if ms < MINUTE => (ms / 1000, "second"),
        ms if ms < HOUR => (ms / MINUTE, "minute"),
        ms if ms < 2 * DAY - HOUR / 2 => ((ms + HOUR / 2) / HOUR, "hour"),
        ms => (ms.saturating_add(DAY / 2) / DAY, "day"),
    };
    super::plural(count.unsigned_abs(), unit)
}

pub(crate) fn exact(ms: i64) -> Html {
    html! { time datetime=(rfc3339(ms)) { (text(ms)) } }
}

/// Shows `3 days ago` or `in 3 days`. The exact time is the tooltip.
pub(crate) fn relative(ms: i64, now: i64) -> Html {
    html! {
        time datetime=(rfc3339(ms)) title=(text(ms)) {
            @match now.saturating_sub(ms) {
                age if age.saturating_abs() < MINUTE => "just now",
                age if age > 0 => { (period(age)) " ago" },
                age => { "in " (period(age)) },
            }
        }
    }
}

/// Shows the hour in which a call was made. Usage is not recorded more exactly.
pub(crate) fn hour(start: i64, now: i64) -> Html {
    let title = format!("In the hour from {}", text(start));
    html! {
        time datetime=(rfc3339(start)) title=(title) {
            @match now.div_euclid(HOUR) - start.div_euclid(HOUR) {
                ..=0 => "this hour",
                1 => "last hour",
                hours => { (period(hours * HOUR)) " ago" },
            }
        }
    }
}
