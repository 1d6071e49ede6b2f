//! Keeps the audit trail from filling its disk.

use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use keyward_service::Kms;

use super::INTERVAL;
use crate::config::Config;

/// Room for a new segment and its ring, a compaction, and a snapshot.
const RESERVE_BYTES: u64 = 512 << 20;

pub async fn watch(kms: Arc<Kms<RealEnv>>, config: Config) {
    while !kms.node().is_stopped() {
        let directory = config.audit_directory();
        // The trail itself reports a directory that cannot be used.
        if let Ok(disk) = RealEnv.blocking(move || rustix::fs::statvfs(directory)).await {
            let [size, free] =
                [disk.f_blocks, disk.f_bavail].map(|it| it.saturating_mul(disk.f_frsize));
            let reserve = config.audit.reserve_bytes.unwrap_or(RESERVE_BYTES.min(size / 4));
            kms.audit().set_in_reserve(free < reserve);
        }
        kms.trails.expire_old();
        if let Some(days) = config.audit.keep_backed_up_days {
            kms.trails.release_backed_up(days);
        }
        RealEnv.sleep(INTERVAL).await;
    }
}
