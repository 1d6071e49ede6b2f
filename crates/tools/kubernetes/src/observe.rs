//! The plugin's readiness and metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use keyward_relay::Observed;
use parking_lot::Mutex;
use tonic::Code;

use crate::plugin::Plugin;

/// The plugin's metrics.
#[derive(Default)]
pub struct Counters {
    calls: Mutex<BTreeMap<(&'static str, i32), u64>>,
    is_healthy: AtomicBool,
    healthy_fallbacks: Mutex<BTreeMap<usize, bool>>,
}

impl Counters {
    pub fn count(&self, method: &'static str, code: Code) {
        *self.calls.lock().entry((method, code.into())).or_default() += 1;
    }

    pub fn set_healthy(&self, is_healthy: bool) {
        self.is_healthy.store(is_healthy, Ordering::Relaxed);
    }

    pub fn set_fallback_healthy(&self, fallback: usize, is_healthy: bool) {
        self.healthy_fallbacks.lock().insert(fallback, is_healthy);
    }

    fn render(&self) -> String {
        const HEALTHY: &str = "keyward_kubernetes_healthy";
        const FALLBACK: &str = "keyward_kubernetes_fallback_healthy";
        const CALLS: &str = "keyward_kubernetes_calls_total";
        let mut page = format!(
            "# HELP {HEALTHY} Whether the last test of the key succeeded.\n\
             # TYPE {HEALTHY} gauge\n\
             {HEALTHY} {}\n\
             # HELP {CALLS} Calls on the socket, by method and gRPC code.\n\
             # TYPE {CALLS} counter\n",
            u8::from(self.is_healthy.load(Ordering::Relaxed))
        );
        for ((method, code), count) in self.calls.lock().iter() {
            let code = Code::from(*code);
            page += &format!("{CALLS}{{method=\"{method}\",code=\"{code:?}\"}} {count}\n");
        }
        page += &format!(
            "# HELP {FALLBACK} Whether the last test of a fallback Region succeeded.\n\
             # TYPE {FALLBACK} gauge\n"
        );
        for (fallback, is_healthy) in self.healthy_fallbacks.lock().iter() {
            page += &format!("{FALLBACK}{{fallback=\"{fallback}\"}} {}\n", u8::from(*is_healthy));
        }
        page
    }
}

impl Observed for Plugin {
    async fn readiness(&self) -> Result<(), String> {
        // The cause names keys and principals, so only the log has it.
        self.health().await.map(drop).map_err(|status| format!("{:?}", status.code()))
    }

    fn metrics(&self) -> String {
        self.counters.render()
    }
}
