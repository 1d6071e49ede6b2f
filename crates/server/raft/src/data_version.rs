//! Finds out which Region a data directory has, and which version it needs, without changing it.

use std::io;
use std::path::Path;

use keyward_state::{RegionSummary, RegionVersion, Table, codec};

use crate::rocks::read_closed_store;

/// Returns the Region version that a binary must support to open the stores in `data`. Opening a
/// store rewrites some of its files, so call this first.
///
/// # Errors
/// Fails if there are no stores, or if they cannot be read.
pub fn data_version(data: &Path) -> io::Result<RegionVersion> {
    let mut version = RegionVersion::OLDEST;
    read_closed_store(&data.join("state"), &[Table::Meta], &mut |rows| {
        version = RegionSummary::version(rows)?;
        Ok(())
    })?;
    // The entry that raises the version may not be applied yet.
    read_closed_store(&data.join("log"), &[Table::Log], &mut |rows| {
        rows.scan(Table::Log, &mut |_, entry| {
            version = version.max(codec::version_of(entry));
            Ok(())
        })
    })?;
    Ok(version)
}

/// Returns the name of the Region whose state is in `data`.
///
/// # Errors
/// Fails if there is no state, or if it cannot be read.
pub fn region_of_data(data: &Path) -> io::Result<Option<keyward_model::Region>> {
    let mut region = None;
    read_closed_store(&data.join("state"), &[Table::Meta], &mut |rows| {
        region = RegionSummary::name(rows)?;
        Ok(())
    })?;
    Ok(region)
}
