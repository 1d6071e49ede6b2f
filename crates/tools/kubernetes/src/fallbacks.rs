//! Tests the fallback Regions in the background, so that a mistake shows before an outage.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};

use crate::plugin::Plugin;

const PAUSE_AFTER_SUCCESS: Duration = Duration::from_secs(60);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(10);

/// Tests one fallback until the process ends. They are numbered from 1.
pub async fn watch(plugin: Arc<Plugin>, fallback: usize) {
    let mut was_healthy = None;
    loop {
        let result = plugin.test_fallback(fallback).await;
        plugin.counters.set_fallback_healthy(fallback, result.is_ok());
        let is_news = was_healthy.replace(result.is_ok()) != Some(result.is_ok());
        let pause = match result {
            Ok(()) if is_news => {
                tracing::info!(fallback, "a fallback can serve");
                PAUSE_AFTER_SUCCESS
            }
            Ok(()) => PAUSE_AFTER_SUCCESS,
            Err(cause) => {
                tracing::warn!(fallback, cause, "a fallback cannot serve");
                PAUSE_AFTER_FAILURE
            }
        };
        RealEnv.sleep(pause).await;
    }
}
