//! The limits of accounts. The usage is only in memory: each start counts it from the index.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::StatusCode;
use parking_lot::Mutex;
use s3s::S3Result;

use super::{Bucket, Object, Part, Store, Upload};
use crate::config::OTHER_ACCOUNTS;
use crate::error::{StoreResult, custom};
use crate::format::Content;

/// Empty objects need space too. So a limit also allows only one item for this many bytes.
const BYTES_PER_ITEM: u64 = 4096;
/// The items that even the smallest limit allows.
const ITEMS_MIN: u64 = 1000;

#[derive(Clone, Copy, Default)]
pub struct Usage {
    bytes: u64,
    /// Buckets, unfinished uploads and content files.
    items: u64,
}

impl Usage {
    /// A bucket or an unfinished upload.
    pub const ROW: Self = Self::file(0);

    pub const fn file(bytes: u64) -> Self {
        Self { bytes, items: 1 }
    }

    fn of(contents: &[Content]) -> Self {
        let bytes = contents.iter().map(|content| content.size).sum();
        Self { bytes, items: contents.len() as u64 }
    }

    fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes.saturating_add(other.bytes), items: self.items + other.items }
    }
}

#[derive(Default)]
pub(super) struct Accounts {
    limits: BTreeMap<String, u64>,
    /// The usage of each account that has a limit.
    used: BTreeMap<String, Usage>,
}

impl Accounts {
    fn limit(&self, account: &str) -> Option<u64> {
        self.limits.get(account).or(self.limits.get(OTHER_ACCOUNTS)).copied()
    }

    fn release(&mut self, account: &str, amount: Usage) {
        if let Some(used) = self.used.get_mut(account) {
            used.bytes = used.bytes.saturating_sub(amount.bytes);
            used.items = used.items.saturating_sub(amount.items);
        }
    }
}

/// A part of an account's limit. The account gets it back when it is dropped, unless it is kept.
#[must_use]
pub struct Reservation {
    accounts: Arc<Mutex<Accounts>>,
    account: String,
    amount: Usage,
}

impl Reservation {
    /// Call this after the commit. The store releases the amount when it deletes the item.
    pub fn keep(mut self) {
        self.amount = Usage::default();
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.accounts.lock().release(&self.account, self.amount);
    }
}

impl Store {
    /// Sets the limits, and counts what their accounts store. No change may be in progress.
    pub fn limit(&self, limits: &BTreeMap<String, u64>) -> StoreResult {
        let mut accounts = Accounts { limits: limits.clone(), used: BTreeMap::new() };
        accounts.used = self.index.read(|rows| {
            let mut used = BTreeMap::<_, Usage>::new();
            for row in rows.scan::<Bucket>("", b"")? {
                let (_, bucket) = row?;
                if accounts.limit(&bucket.owner).is_none() {
                    continue;
                }
                let prefix = bucket.object_row("");
                let total = used.entry(bucket.owner).or_default();
                *total = total.plus(Usage::ROW);
                for object in rows.scan::<Object>(&prefix, b"")? {
                    *total = total.plus(Usage::of(&object?.1.contents));
                }
                for upload in rows.scan::<Upload>(&prefix, b"")? {
                    *total = total.plus(Usage::ROW);
                    for part in rows.scan::<Part>(&upload?.1.id, b"")? {
                        *total = total.plus(Usage::file(part?.1.content.size));
                    }
                }
            }
            Ok(used)
        })?;
        for (account, Usage { bytes, items }) in &accounts.used {
            tracing::info!(
                account,
                bytes,
                items,
                limit = accounts.limit(account),
                "storage in use"
            );
        }
        *self.accounts.lock() = accounts;
        Ok(())
    }

    /// Takes an amount from the limit of a bucket's owner. It does not block.
    pub fn reserve(&self, bucket: &Bucket, amount: Usage) -> S3Result<Reservation> {
        let mut accounts = self.accounts.lock();
        if let Some(limit) = accounts.limit(&bucket.owner) {
            let used = accounts.used.entry(bucket.owner.clone()).or_default();
            let (total, items_max) = (used.plus(amount), ITEMS_MIN.max(limit / BYTES_PER_ITEM));
            let exceeded = |limit: String| {
                let message = format!(
                    "The account that owns the bucket would exceed its limit of {limit}. Delete \
                     objects, abort unfinished uploads, or ask the operator to raise `account_bytes`."
                );
                Err(custom(StatusCode::FORBIDDEN, "QuotaExceeded", message))
            };
            if total.bytes > limit {
                return exceeded(format!("{limit} bytes"));
            }
            if total.items > items_max {
                return exceeded(format!("{items_max} buckets, objects, uploads and parts"));
            }
            *used = total;
        }
        Ok(Reservation { accounts: self.accounts.clone(), account: bucket.owner.clone(), amount })
    }

    /// Discards files that the index no longer refers to, and deducts them from the owner's usage.
    pub(super) fn free(&self, bucket: &Bucket, contents: Vec<Content>) {
        self.accounts.lock().release(&bucket.owner, Usage::of(&contents));
        self.discard(contents);
    }

    /// Returns the usage of deleted buckets or uploads to their account.
    pub(super) fn free_rows(&self, bucket: &Bucket, items: u64) {
        self.accounts.lock().release(&bucket.owner, Usage { bytes: 0, items });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_items_count_until_they_are_deleted() {
        let directory = tempfile::TempDir::new().unwrap();
        let store = Store::open(directory.path()).unwrap();
        let limits = [(OTHER_ACCOUNTS.into(), 0)].into();
        store.limit(&limits).unwrap();
        let bucket = Bucket { name: "bucket".into(), ..Bucket::default() };
        let assert_used = |used: u64| {
            let reserve = || store.reserve(&bucket, Usage::file(0)).ok();
            let all: Vec<_> = std::iter::from_fn(reserve).take(2000).collect();
            assert_eq!(all.len() as u64, ITEMS_MIN - used);
        };
        store.create_bucket(&bucket).unwrap();
        let uploads = ["a", "b"].map(|id| Upload { id: id.into(), ..Upload::default() });
        for upload in &uploads {
            store.create_upload(&bucket, upload).unwrap();
        }
        assert_used(3);
        store.limit(&limits).unwrap();
        assert_used(3);
        store.abort_upload(&bucket, &uploads[0]).unwrap();
        assert_used(2);
        store.delete_bucket(&bucket).unwrap();
        assert_used(0);
    }
}
