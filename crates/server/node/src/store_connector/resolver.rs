//! Looks up the name of one proxy.
//!
//! A lookup blocks a thread and cannot be cancelled. So each name has one at a time, and all names
//! share a limit. A name that was found once never waits again: its last addresses serve until a
//! lookup finds others.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_key_store::{Fault, StoreError};
use tokio::sync::{Semaphore, watch};

/// The most lookups of a node at a time.
pub(super) const LOOKUPS_MAX: usize = 32;
/// The age at which addresses are looked up again.
const FRESH_FOR: Duration = Duration::from_secs(5);

type Lookup = dyn Fn() -> io::Result<Vec<SocketAddr>> + Send + Sync;

pub(super) struct Resolver {
    lookup: Arc<Lookup>,
    places: Arc<Semaphore>,
    known: watch::Sender<Known>,
}

#[derive(Default)]
struct Known {
    addresses: Vec<SocketAddr>,
    fresh_until: Duration,
    /// Why the last lookup has failed.
    error: Option<String>,
    is_running: bool,
}

impl Resolver {
    pub(super) fn new(lookup: Arc<Lookup>, places: Arc<Semaphore>) -> Self {
        Self { lookup, places, known: watch::Sender::default() }
    }

    /// Returns at least one address.
    pub(super) async fn addresses(&self) -> Result<Vec<SocketAddr>, StoreError> {
        let mut has_no_place = false;
        self.known.send_if_modified(|known| {
            if !known.is_running && known.fresh_until <= RealEnv.boot_now() {
                known.is_running = self.start();
                has_no_place = !known.is_running;
            }
            false
        });
        let mut known = self.known.subscribe();
        let known = known.wait_for(|known| !known.is_running || !known.addresses.is_empty()).await;
        let why = match known.as_deref() {
            Ok(known) if !known.addresses.is_empty() => return Ok(known.addresses.clone()),
            _ if has_no_place => "too many lookups are in progress",
            Ok(Known { error: Some(error), .. }) => error,
            _ => "it has no address",
        };
        Err(StoreError::new(Fault::Unreachable, format!("cannot look up the proxy's name: {why}")))
    }

    /// Starts a lookup, if there is a place for it.
    fn start(&self) -> bool {
        let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else { return false };
        let (lookup, known) = (Arc::clone(&self.lookup), self.known.clone());
        RealEnv.spawn(async move {
            let found = RealEnv.blocking(move || lookup()).await;
            drop(place);
            known.send_modify(|known| {
                known.is_running = false;
                match found {
                    Ok(addresses) => {
                        let fresh_until = RealEnv.boot_now() + FRESH_FOR;
                        *known = Known { addresses, fresh_until, ..Known::default() };
                    }
                    Err(error) => known.error = Some(error.to_string()),
                }
            });
        });
        true
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;
    use parking_lot::Mutex;

    use super::*;

    /// Returns a resolver whose lookups wait for their results.
    fn slow(places: &Arc<Semaphore>) -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (results, received) = mpsc::channel();
        let received = Mutex::new(received);
        let lookup = move || received.lock().recv().map_err(io::Error::other)?;
        (Resolver::new(Arc::new(lookup), Arc::clone(places)), results)
    }

    #[tokio::test]
    async fn a_slow_name_takes_one_thread_and_delays_no_name_that_is_known() {
        let places = Arc::new(Semaphore::new(2));
        let address = vec![SocketAddr::from(([127, 0, 0, 1], 443))];
        let (known, results) = slow(&places);
        results.send(Err(io::Error::other("no such name"))).unwrap();
        assert!(known.addresses().await.unwrap_err().detail.ends_with("no such name"));
        results.send(Ok(address.clone())).unwrap();
        assert_eq!(known.addresses().await.unwrap(), address);

        let (stuck, _results) = slow(&places);
        assert!((0..100).all(|_| stuck.addresses().now_or_never().is_none()));
        assert_eq!(places.available_permits(), 1);

        known.known.send_modify(|known| known.fresh_until = Duration::ZERO);
        assert_eq!(known.addresses().now_or_never(), Some(Ok(address)));
        assert_eq!(places.available_permits(), 0);
        let refused = slow(&places).0.addresses().await.unwrap_err();
        assert!(refused.detail.contains("too many lookups"), "{refused}");

        let moved = vec![SocketAddr::from(([127, 0, 0, 2], 443))];
        results.send(Ok(moved.clone())).unwrap();
        drop(known.known.subscribe().wait_for(|known| !known.is_running).await.unwrap());
        assert_eq!(known.addresses().await.unwrap(), moved);
    }
}
