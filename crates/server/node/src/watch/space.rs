//! Keeps the audit trail from filling its disk.

use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use keyward_service::{Kms, Pruning};

use super::INTERVAL;
use crate::config::Config;

pub async fn watch(kms: Arc<Kms<RealEnv>>, config: Config) {
    let config = Arc::new(config);
    while !kms.node().is_stopped() {
        let own = Arc::clone(&config);
        kms.audit().set_in_reserve(RealEnv.blocking(move || crate::reserve::maintain(&own)).await);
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
