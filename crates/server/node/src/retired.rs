//! The data directory of a retired node. Its roots and its audit trail stay: the first may open old
//! snapshots, and the second may have the only copy of some records.

use std::path::Path;
use std::{fs, io};

use keyward_terminal::{Exit, Failure};

/// This directory marks a retired node. Its stores move here, so that they get no new files while
/// they are deleted.
const RETIRED: &str = "retired";

/// Deletes the state and the log. Blocks.
pub(crate) fn erase(data: &Path) -> io::Result<()> {
    let unless_missing = |result: io::Result<()>| match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    };
    let retired = data.join(RETIRED);
    fs::create_dir_all(&retired)?;
    for store in ["state", "log"] {
        unless_missing(fs::rename(data.join(store), retired.join(store)))?;
        unless_missing(fs::remove_dir_all(retired.join(store)))?;
    }
    [&retired, data].iter().try_for_each(|directory| fs::File::open(directory)?.sync_all())
}

/// Fails if the node of this data directory has retired.
pub(crate) fn check(data: &Path) -> Result<(), Failure> {
    if !data.join(RETIRED).exists() || data.join("state").exists() {
        return Ok(());
    }
    Err(Failure::new(format!("the node of {} has retired", data.display()))
        .next(
            "to use this machine again, move that directory aside, and run `keyward cluster join`",
        )
        .with_exit(Exit::Rejected))
}
