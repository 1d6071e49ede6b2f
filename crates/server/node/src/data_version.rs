//! Rejects a data directory that a later version of Keyward has finalized.

use std::path::Path;

use keyward_env::{Env, RealEnv};
use keyward_state::RegionVersion;
use keyward_terminal::Failure;

/// Fails if this binary is too old for the data in `data`. Changes nothing on the disk.
pub async fn check(data: &Path) -> Result<(), Failure> {
    let directory = data.to_owned();
    let newest = RegionVersion::NEWEST;
    match RealEnv.blocking(move || keyward_raft::data_version(&directory)).await {
        Ok(version) if version > newest => Err(Failure::new(format!(
            "{} has Region version {version}, and keyward {} supports only versions up to \
             {newest}. Nothing was changed",
            data.display(),
            env!("CARGO_PKG_VERSION")
        ))
        .next("start the newer keyward: a finalized upgrade cannot be undone")),
        // Opening the stores creates missing ones, and reports damage.
        _ => Ok(()),
    }
}
