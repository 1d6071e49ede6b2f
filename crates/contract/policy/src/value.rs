//! The values of condition keys, and conversions between their types.

use std::fmt;
use std::net::IpAddr;

use keyward_model::{AccountId, Timestamp};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::text::StackString;

/// One value of a condition key. Every operator treats a value like its text.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    /// A string or an ARN.
    Text(&'a str),
    /// `true` or `false`.
    Bool(bool),
    /// An integer.
    Number(i64),
    /// A time. Its text is RFC 3339 in UTC.
    Date(Timestamp),
    /// An IPv4 or IPv6 address.
    Ip(IpAddr),
    /// An account. Its text has 12 digits.
    Account(AccountId),
}

impl Value<'_> {
    pub(crate) fn with_text<T>(self, read: impl FnOnce(&str) -> T) -> T {
        match self {
            Self::Text(text) => read(text),
            _ => read(StackString::format(format_args!("{self}")).as_str()),
        }
    }

    pub(crate) fn to_bool(self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(value),
            Self::Text(text) if text.eq_ignore_ascii_case("true") => Some(true),
            Self::Text(text) if text.eq_ignore_ascii_case("false") => Some(false),
            _ => None,
        }
    }

    pub(crate) fn to_number(self) -> Option<Decimal> {
        match self {
            Self::Number(number) => Some(Decimal::new(number.into(), 0)),
            _ => self.with_text(Decimal::parse),
        }
    }

    /// Returns seconds since the Unix epoch.
    pub(crate) fn to_date(self) -> Option<Decimal> {
        match self {
            Self::Date(time) => Some(Decimal::new(time.0.into(), 3)),
            _ => self.to_number().or_else(|| self.with_text(parse_date)),
        }
    }

    pub(crate) fn to_ip(self) -> Option<IpAddr> {
        match self {
            Self::Ip(address) => Some(address),
            _ => self.with_text(|text| text.parse().ok()),
        }
    }
}

impl fmt::Display for Value<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) => text.fmt(f),
            Self::Bool(value) => value.fmt(f),
            Self::Number(number) => number.fmt(f),
            Self::Ip(address) => address.fmt(f),
            Self::Account(account) => account.fmt(f),
            Self::Date(Timestamp(millis)) => {
                let seconds = millis.div_euclid(1000);
                let Ok(time) = OffsetDateTime::from_unix_timestamp(seconds) else {
                    return seconds.fmt(f);
                };
                let (hour, minute, second) = time.to_hms();
                write!(f, "{}T{hour:02}:{minute:02}:{second:02}", time.date())?;
                match millis.rem_euclid(1000) {
                    0 => f.write_str("Z"),
                    fraction => write!(f, ".{fraction:03}Z"),
                }
            }
        }
    }
}

/// Parses the W3C profile of ISO 8601.
fn parse_date(text: &str) -> Option<Decimal> {
    let parse = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok();
    let time = parse(text).or_else(|| {
        let completed = match text.split_at_checked("2000-01-01T00:00".len()) {
            Some((minutes, zone)) => StackString::format(format_args!("{minutes}:00{zone}")),
            None if text.len() == "2000-01".len() => {
                StackString::format(format_args!("{text}-01T00:00:00Z"))
            }
            None => StackString::format(format_args!("{text}T00:00:00Z")),
        };
        parse(completed.as_str())
    })?;
    Some(Decimal::new(time.unix_timestamp_nanos(), 9))
}

/// An exact number with 18 decimal places.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Decimal(i128);

impl Decimal {
    const PLACES: u32 = 18;

    fn new(digits: i128, places: u32) -> Self {
        Self(digits * 10_i128.pow(Self::PLACES - places))
    }

    fn parse(text: &str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, "0"));
        if whole.is_empty() || fraction.is_empty() {
            return None;
        }
        let fraction = fraction.trim_end_matches('0');
        let padding = Self::PLACES.checked_sub(fraction.len().try_into().ok()?)?;
        let digits = whole.chars().chain(fraction.chars()).try_fold(0_i128, |number, digit| {
            number.checked_mul(10)?.checked_add(digit.to_digit(10)?.into())
        })?;
        let scaled = digits.checked_mul(10_i128.pow(padding))?;
        Some(Self(if text.starts_with('-') { -scaled } else { scaled }))
    }
}

/// A range of IP addresses.
#[derive(Debug)]
pub(crate) struct Cidr {
    network: IpAddr,
    pub(crate) prefix_bits: u32,
}

impl Cidr {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(2, '/');
        let network: IpAddr = parts.next()?.parse().ok()?;
        let bits = if network.is_ipv4() { 32 } else { 128 };
        let prefix_bits = parts.next().map_or(Ok(bits), str::parse).ok()?;
        (prefix_bits <= bits && !text.contains('+')).then_some(Self { network, prefix_bits })
    }

    /// An IPv4 range also contains the IPv4-mapped addresses that dual-stack sockets report.
    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        let address = if self.network.is_ipv4() { address.to_canonical() } else { address };
        let equal_bits = match (self.network, address) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        equal_bits >= self.prefix_bits
    }
}
