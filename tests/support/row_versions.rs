//! Checks that applying a command writes no format that is later than the Region's version.

use keyward_state::{Batch, Change, RegionVersion, Table, codec};

/// Panics if a binary that supports only `version` could not read a row of the batch.
pub fn assert_readable(batch: &Batch, version: RegionVersion) {
    for change in &batch.changes {
        // Tokens have no schema.
        if let Change::Put(table, _, row) = change
            && *table != Table::Tokens
        {
            let needed = table.since().max(codec::version_of(row));
            assert!(needed <= version, "a row of {table:?} needs version {needed}, not {version}");
        }
    }
}
