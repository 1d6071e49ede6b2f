//! Keeps a job from beginning a store that would be lost with its Region.

use keyward_backup_file::Header;
use keyward_client::{Client, Retry};
use keyward_commands::risks;
use keyward_model::{RegionVersion, Risk};
use keyward_proto::v1;
use keyward_terminal::Failure;

use crate::store::Store;

/// Returns whether the store depends on the Region, if that is known. Fails instead if `may_refuse` is set, and the
/// Region has not accepted that risk. The job must have called the store before.
pub async fn check(
    (client, store): (&Client, &Store),
    header: &Header,
    may_refuse: bool,
) -> Result<Option<bool>, Failure> {
    if header.region_version() < RegionVersion::RISKS {
        return Ok(None);
    }
    let request =
        v1::CheckStoreRequest { file_system: store.file_system(), region: store.serving_region() };
    let found = client.call_with(Retry::Safe, request).await?;
    if may_refuse && found.needs_acceptance {
        let about = format!("{} is no backup, because {}", store.url(""), found.reason);
        return Err(risks::refusal(Risk::DependentStore).about(&about));
    }
    Ok(found.depends_on_region)
}
