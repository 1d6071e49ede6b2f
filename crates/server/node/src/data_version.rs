//! Judges the Region version of a data directory, without opening it.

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

/// Returns a warning if a node of this binary would pause on the data of a Region in `data`. Blocks.
#[must_use]
pub fn pause_warning(data: &Path) -> Option<String> {
    keyward_raft::region_of_data(data).ok()??;
    let version = keyward_raft::data_version(data).ok().filter(|version| version.is_paused())?;
    Some(format!(
        "{} has Region version {version}, and this release serves only version {} and later. With \
         this binary, the node pauses: it serves no calls until all nodes run this binary, and you run \
         `keyward cluster upgrade finalize`. Until then, you can go back. To upgrade without a pause, \
         first upgrade to 0.20.0, and finalize there",
        data.display(),
        RegionVersion::OLDEST_SERVED
    ))
}
