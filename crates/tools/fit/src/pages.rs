//! Notices that pages of a listing are missing. A page does not say to which listing it belongs, so
//! only its service, its Region and its total tell listings apart.

use std::collections::BTreeMap;

/// One response of an API.
#[derive(Default)]
pub(crate) struct Page {
    /// The member with its rows.
    pub list: Option<&'static str>,
    /// The Region of its calls, if the API lists one Region.
    pub region: Option<String>,
    pub has_next: bool,
    pub rows: u64,
    /// The rows of all pages, if it says so.
    pub total: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Pages {
    has_last: BTreeMap<(&'static str, Option<String>), bool>,
    rows_by_total: BTreeMap<u64, u64>,
}

impl Pages {
    pub fn add(&mut self, Page { list, region, has_next, rows, total }: Page) {
        let Some(list) = list else { return };
        *self.has_last.entry((list, region)).or_default() |= !has_next;
        if let Some(total) = total {
            *self.rows_by_total.entry(total).or_default() += rows;
        }
    }

    pub fn lacks_some(&self) -> bool {
        // A page without calls can belong to any Region.
        let has_end = |(list, region): &(&str, Option<String>)| {
            let is_same =
                |other: &Option<String>| other.is_none() || region.is_none() || other == region;
            self.has_last
                .iter()
                .any(|((name, other), is_last)| *is_last && name == list && is_same(other))
        };
        !self.has_last.keys().all(has_end)
            || self.rows_by_total.iter().any(|(total, rows)| rows < total)
    }
}
