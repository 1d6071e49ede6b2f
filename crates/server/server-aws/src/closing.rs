//! The end of a connection when the node stops.
//!
//! A request that is sent while the server closes its connection fails. So the node first asks the
//! client to close: with `Connection: close`, or with HTTP/2's GOAWAY. By itself, it closes only
//! connections that are idle.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_listener::StopSignal;
use keyward_service::Kms;
use tokio::sync::Notify;

/// A client that has connected or got a response within this time is probably sending a request.
const BUSY_TIME: Duration = Duration::from_millis(250);

/// Decides when one connection finishes.
pub(crate) struct Closing {
    pub(crate) kms: Arc<Kms<RealEnv>>,
    /// When the connection began or had its last response, in milliseconds of boot time.
    active_ms: AtomicU64,
    /// Whether the connection was opened before the drain began. Only then does it get an early
    /// GOAWAY, since a client that connected during the drain would just reconnect.
    began_before_drain: bool,
    go_away: Notify,
}

impl Closing {
    pub(crate) fn new(kms: Arc<Kms<RealEnv>>) -> Self {
        let (active_ms, began_before_drain) = (AtomicU64::new(now_ms()), !kms.is_stopping());
        Self { kms, active_ms, began_before_drain, go_away: Notify::new() }
    }

    pub(crate) fn note_response(&self) {
        self.active_ms.store(now_ms(), Ordering::Relaxed);
    }

    /// Asks an HTTP/2 client to leave.
    pub(crate) fn go_away(&self) {
        if self.began_before_drain {
            self.go_away.notify_one();
        }
    }

    /// Completes when the connection must accept no further requests.
    pub(crate) async fn wait(&self, stop: &mut StopSignal) {
        let stopped = async {
            stop.wait().await;
            let active = Duration::from_millis(self.active_ms.load(Ordering::Relaxed));
            RealEnv.sleep((active + BUSY_TIME).saturating_sub(RealEnv.boot_now())).await;
        };
        tokio::select! {
            () = self.go_away.notified() => {}
            () = stopped => {}
        }
    }
}

fn now_ms() -> u64 {
    u64::try_from(RealEnv.boot_now().as_millis()).unwrap_or(u64::MAX)
}
