//! What an address and a name may use, so that nobody keeps other machines from booting.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ipnet::IpNet;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::names::Name;

pub(crate) const CONNECTIONS_MAX: usize = 8192;
const CONNECTIONS_PER_ADDRESS: usize = 32;
/// The burst of an address: it may make this much time's worth of requests at once.
const BURST: Duration = Duration::from_secs(5);
/// The most requests that call the Region at once: in all, and for one name.
const CALLING_MAX: (usize, usize) = (32, 8);
const WAITING_PER_NAME: usize = CONNECTIONS_MAX / 4;
/// Addresses and names without a request are forgotten this often.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A guard that counts one connection against the limits of its address and of the server.
pub(crate) struct Connection {
    _counts: [Arc<()>; 2],
}

#[derive(Default)]
struct Address {
    connections: Arc<()>,
    /// The state of the rate limit: when the address's earlier requests would all have arrived, had
    /// they come at the allowed rate.
    busy_until: Duration,
}

/// Decides which connections are served. Each has one request.
pub(crate) struct Addresses {
    allowed: Vec<IpNet>,
    interval: Duration,
    known: BTreeMap<IpAddr, Address>,
    connections: Arc<()>,
    swept: Duration,
}

impl Addresses {
    pub fn new(allowed: Vec<IpNet>, rate: u32) -> Self {
        let interval = Duration::from_secs(1) / rate.max(1);
        Self {
            allowed,
            interval,
            known: BTreeMap::new(),
            connections: Arc::default(),
            swept: Duration::ZERO,
        }
    }

    /// Admits a connection from an address. The error is the reason's label in the metrics.
    pub fn admit(&mut self, address: IpAddr, now: Duration) -> Result<Connection, &'static str> {
        if !self.allowed.iter().any(|it| it.contains(&address)) {
            return Err("network");
        }
        if now >= self.swept + SWEEP_INTERVAL {
            self.known
                .retain(|_, it| it.busy_until > now || Arc::strong_count(&it.connections) > 1);
            self.swept = now;
        }
        if Arc::strong_count(&self.connections) > CONNECTIONS_MAX {
            return Err("connections");
        }
        let own = self.known.entry(address).or_default();
        let busy_until = own.busy_until.max(now) + self.interval;
        if busy_until > now + BURST || Arc::strong_count(&own.connections) > CONNECTIONS_PER_ADDRESS
        {
            return Err("address");
        }
        own.busy_until = busy_until;
        Ok(Connection { _counts: [Arc::clone(&own.connections), Arc::clone(&self.connections)] })
    }
}

/// Limits the concurrent calls to the Region, in total and for each name.
pub(crate) struct Turns {
    all: Semaphore,
    of_names: Mutex<BTreeMap<Name, Weak<Semaphore>>>,
}

impl Turns {
    pub fn new() -> Self {
        Self { all: Semaphore::new(CALLING_MAX.0), of_names: Mutex::default() }
    }

    /// Waits for a turn, which lasts while the result exists. Returns nothing if too many wait for this name.
    pub async fn take(&self, name: &Name) -> Option<impl Sized + use<'_>> {
        let own = {
            let mut names = self.of_names.lock();
            if names.len() >= 2 * CONNECTIONS_MAX {
                names.retain(|_, it| it.strong_count() > 0);
            }
            let known = names.entry(name.clone()).or_default();
            let own = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(CALLING_MAX.1)));
            *known = Arc::downgrade(&own);
            (known.strong_count() <= WAITING_PER_NAME).then_some(own)?
        };
        Some((own.acquire_owned().await.ok()?, self.all.acquire().await.ok()?))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn an_address_has_its_rate_and_its_connections_and_takes_nothing_from_others() {
        let mut addresses = Addresses::new(vec!["10.0.0.0/8".parse().unwrap()], 10);
        let mut admit =
            |last, second| addresses.admit([10, 0, 0, last].into(), Duration::from_secs(second));
        assert_eq!((0..1000).filter(|_| admit(1, 0).is_ok()).count(), 50);
        assert_eq!((0..1000).filter(|_| admit(1, 2).is_ok()).count(), 20);
        let open: Vec<_> = (0..100).filter_map(|second| admit(2, 2 + second).ok()).collect();
        assert_eq!(open.len(), CONNECTIONS_PER_ADDRESS);
        assert!(admit(3, 200).is_ok());
        assert_eq!(addresses.known.len(), 2);
        assert_eq!(addresses.admit([11, 0, 0, 1].into(), Duration::ZERO).err(), Some("network"));
    }

    #[test]
    fn a_flood_for_one_name_leaves_turns_for_the_others() {
        let (turns, flooded, other) = (Turns::new(), "a".parse().unwrap(), "b".parse().unwrap());
        let mut flood: Vec<_> =
            (0..CONNECTIONS_MAX).map(|_| Box::pin(turns.take(&flooded))).collect();
        let decided: Vec<_> = flood.iter_mut().filter_map(FutureExt::now_or_never).collect();
        assert_eq!(decided.iter().flatten().count(), CALLING_MAX.1);
        assert_eq!(decided.len() - CALLING_MAX.1, CONNECTIONS_MAX - WAITING_PER_NAME);
        assert!(turns.take(&other).now_or_never().flatten().is_some());
    }
}
