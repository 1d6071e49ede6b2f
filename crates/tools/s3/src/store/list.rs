//! Lists the objects or uploads of a bucket, in pages.

use super::index::{Row, after_prefix};
use super::{Bucket, Store};
use crate::error::StoreResult;

pub struct Listing {
    pub prefix: String,
    /// The delimiter. Empty if there is none.
    pub delimiter: String,
    /// The page has only keys and common prefixes that sort after this name.
    pub after: String,
    pub limit: usize,
}

pub struct Page<T> {
    pub items: Vec<T>,
    pub prefixes: Vec<String>,
    /// The `after` of the next page, if there is one.
    pub next: Option<String>,
}

impl Store {
    /// Returns one page. `summarize` gets each key and its row, which can be large.
    pub fn list<R: Row, T>(
        &self,
        bucket: &Bucket,
        listing: &Listing,
        summarize: impl Fn(&str, R) -> T,
    ) -> StoreResult<Page<T>> {
        let Listing { prefix, delimiter, after, limit } = listing;
        let scope = bucket.object_row(prefix);
        self.index.read(|rows| {
            let mut page = Page { items: Vec::new(), prefixes: Vec::new(), next: None };
            let mut last = None;
            let mut scan = rows.scan::<R>(&scope, bucket.object_row(after).as_bytes())?;
            while let Some((name, row)) = scan.next().transpose()? {
                let name = &name[scope.len() - prefix.len()..];
                let key = name.split_once('\0').map_or(name, |(key, _upload_id)| key);
                let Some(rest) = key.strip_prefix(prefix) else { continue };
                let common = rest
                    .find(delimiter)
                    .filter(|_| !delimiter.is_empty())
                    .map(|at| &key[..prefix.len() + at + delimiter.len()]);
                if let Some(common) = common {
                    scan = rows.scan(&scope, &after_prefix(&bucket.object_row(common)))?;
                }
                let entry = common.unwrap_or(name);
                if entry <= after.as_str() {
                    continue;
                }
                if page.items.len() + page.prefixes.len() == *limit {
                    page.next = last;
                    break;
                }
                last = Some(entry.to_owned());
                match common {
                    Some(common) => page.prefixes.push(common.into()),
                    None => page.items.push(summarize(key, row)),
                }
            }
            Ok(page)
        })
    }
}
