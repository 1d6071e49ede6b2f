//! The formats of dates. All times are in seconds since the Unix epoch.

use std::cell::Cell;

use time::format_description::StaticFormatDescription;
use time::macros::format_description;
use time::{OffsetDateTime, PlainDateTime};

/// The date of a request, as in `20150830T123600Z`.
const BASIC_DATE: StaticFormatDescription =
    format_description!("[year][month][day]T[hour][minute][second]Z");
/// The date in HTTP headers, as in `Sun, 30 Aug 2015 12:36:00 GMT` (RFC 9110, section 5.6.7).
const HTTP_DATE: StaticFormatDescription = format_description!(
    "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
);

/// Formats a time as in `20150830T123600Z`.
pub fn basic_date(seconds: i64) -> String {
    format(seconds, BASIC_DATE)
}

/// Formats a time for an HTTP header.
pub fn http_date(seconds: i64) -> String {
    format(seconds, HTTP_DATE)
}

pub(crate) fn parse_basic_date(text: &str) -> Option<i64> {
    thread_local! {
        /// Most requests have the same second as the one before.
        static LAST: Cell<([u8; 16], Option<i64>)> = const { Cell::new(([0; 16], None)) };
    }
    let Ok(bytes) = <[u8; 16]>::try_from(text.as_bytes()) else { return parse(text, BASIC_DATE) };
    if LAST.get().0 != bytes {
        LAST.set((bytes, parse(text, BASIC_DATE)));
    }
    LAST.get().1
}

/// Reads the time in an HTTP header.
pub fn parse_http_date(text: &str) -> Option<i64> {
    parse(text, HTTP_DATE)
}

fn parse(text: &str, description: StaticFormatDescription) -> Option<i64> {
    Some(PlainDateTime::parse(text, description).ok()?.assume_utc().unix_timestamp())
}

fn format(seconds: i64, description: StaticFormatDescription) -> String {
    let time = OffsetDateTime::from_unix_timestamp(seconds).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    time.format(description).unwrap_or_default()
}
