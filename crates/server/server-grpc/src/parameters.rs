//! The forms in which the audit trail records a field of an operator's request. A declaration names its form.

use keyward_model::limits::CERTIFICATE_DAYS_DEFAULT;
use keyward_proto::v1;

/// The request parameters that the audit trail records.
pub(crate) type Parameters = Vec<(&'static str, String)>;

pub(crate) fn present<const N: usize>(all: [(&'static str, Option<String>); N]) -> Parameters {
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

/// A field that can be recorded as it is. Bytes cannot.
pub(crate) trait Plain {
    fn text(&self) -> Option<String>;
}

macro_rules! plain {
    ($($type:ty),+) => {$(
        impl Plain for $type {
            fn text(&self) -> Option<String> {
                Some(self.to_string())
            }
        }
    )+};
}

plain!(String, bool, u32, u64, i64);

impl<T: Plain> Plain for Option<T> {
    fn text(&self) -> Option<String> {
        self.as_ref()?.text()
    }
}

impl Plain for Vec<String> {
    fn text(&self) -> Option<String> {
        Some(self.join(","))
    }
}

/// Records a field as plain text. This is the default form.
pub(crate) fn text(field: &impl Plain) -> Option<String> {
    field.text()
}

pub(crate) fn unless_empty(list: &[String]) -> Option<String> {
    (!list.is_empty()).then(|| list.join(","))
}

pub(crate) fn sha256(bytes: &[u8]) -> Option<String> {
    Some(hex::encode(keyward_authority::fingerprint(bytes)))
}

pub(crate) fn certificate_days(days: &Option<u32>) -> Option<String> {
    days.unwrap_or(CERTIFICATE_DAYS_DEFAULT).text()
}

pub(crate) fn limits(limits: &[v1::QuotaLimit]) -> Option<String> {
    Some(Vec::from_iter(limits.iter().map(|it| format!("{} a {}", it.limit, it.window))).join(", "))
}
