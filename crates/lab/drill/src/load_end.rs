//! The end of a drill's loads. With `after_last_step`, it is not known before the steps are done.

use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// When the loads end, from the beginning of the drill. Clones share the value.
#[derive(Clone)]
pub struct LoadEnd(Arc<Mutex<Duration>>);

impl LoadEnd {
    pub fn new(duration: Duration) -> Self {
        Self(Arc::new(Mutex::new(duration)))
    }

    pub fn get(&self) -> Duration {
        *self.0.lock()
    }

    /// Ends the loads at the first whole second after `at`, unless they end earlier.
    pub fn shorten(&self, at: Duration) {
        let mut end = self.0.lock();
        *end = Duration::from_secs(at.as_secs() + 1).min(*end);
    }

    /// Waits for the end. `began` is the beginning of the drill.
    pub async fn wait(&self, began: Duration) {
        while let Some(remaining) = (began + self.get()).checked_sub(RealEnv.boot_now()) {
            RealEnv.sleep(remaining.min(POLL_INTERVAL)).await;
        }
    }
}
