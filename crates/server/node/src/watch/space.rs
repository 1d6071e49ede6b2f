//! Reports the free space, and keeps the audit trail from filling its disk.

use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use keyward_service::{DiskSpace, Kms, Pruning};

use super::INTERVAL;
use crate::config::Config;

pub async fn watch(kms: Arc<Kms<RealEnv>>, config: Config) {
    let config = Arc::new(config);
    while !kms.node().is_stopped() {
        let (own, trails) = (Arc::clone(&config), Arc::clone(&kms.trails));
        let look = move || {
            if let bytes @ 1.. = crate::reserve::shortage(&own) {
                trails.release_stored(bytes);
            }
            (crate::reserve::maintain(&own), measure(&own))
        };
        let (is_in_reserve, disks) = RealEnv.blocking(look).await;
        kms.audit().set_in_reserve(is_in_reserve);
        kms.cluster.note_disks(disks);
        for (days, without_backup) in
            [(config.audit.keep_days, true), (config.audit.keep_backed_up_days, false)]
        {
            if let Some(keep_days) = days {
                kms.trails.release_old(Pruning { keep_days, without_backup });
            }
        }
        RealEnv.sleep(INTERVAL).await;
    }
}

/// Returns the space of each directory that can be read, and sets its gauges. Blocks.
#[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
fn measure(config: &Config) -> Vec<DiskSpace> {
    let measure = |(name, directory): (&'static str, std::path::PathBuf)| {
        let disk = rustix::fs::statvfs(&directory).ok()?;
        // As for `df`, blocks that are reserved for others are no part of the size.
        let reserved = disk.f_bfree.saturating_sub(disk.f_bavail);
        let [size_bytes, free_bytes] = [disk.f_blocks.saturating_sub(reserved), disk.f_bavail]
            .map(|it| it.saturating_mul(disk.f_frsize));
        metrics::gauge!("keyward_disk_size_bytes", "directory" => name).set(size_bytes as f64);
        metrics::gauge!("keyward_disk_free_bytes", "directory" => name).set(free_bytes as f64);
        metrics::gauge!("keyward_disk_unwritable", "directory" => name).set(0);
        let file_system = keyward_env::machine::file_system_of(&directory);
        Some(DiskSpace { directory: name.to_owned(), size_bytes, free_bytes, file_system })
    };
    let directories = [("data", config.node.data.clone()), ("audit", config.audit_directory())];
    directories.into_iter().filter_map(measure).collect()
}
