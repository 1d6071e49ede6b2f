//! Keeps the audit trail from filling its disk.

use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use keyward_service::Kms;

use super::INTERVAL;
use crate::config::Config;

pub async fn watch(kms: Arc<Kms<RealEnv>>, config: Config) {
    let config = Arc::new(config);
    while !kms.node().is_stopped() {
        let own = Arc::clone(&config);
        kms.audit().set_in_reserve(RealEnv.blocking(move || crate::reserve::maintain(&own)).await);
        kms.trails.expire_old();
        if let Some(days) = config.audit.keep_backed_up_days {
            kms.trails.release_backed_up(days);
        }
        RealEnv.sleep(INTERVAL).await;
    }
}
