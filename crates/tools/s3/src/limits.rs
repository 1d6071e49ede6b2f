//! Keeps one client from taking all connections, memory or calls to Keyward.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

const CONNECTIONS_MAX: usize = 1024;
const CONNECTIONS_PER_NETWORK_MAX: usize = 256;

/// Returns the addresses that count as one client: an IPv4 address, or an IPv6 /64.
pub fn network(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

/// An open connection. It counts until it is dropped.
pub struct Connection {
    network: IpAddr,
    is_authenticated: AtomicBool,
    pub evicted: Notify,
}

impl Connection {
    /// Protects the connection of a request from eviction.
    pub fn mark_authenticated(head: &http::request::Parts) {
        if let Some(connection) = head.extensions.get::<Arc<Self>>() {
            connection.is_authenticated.store(true, Ordering::Relaxed);
        }
    }
}

/// The open connections, oldest first.
#[derive(Default)]
pub struct Connections(Vec<Arc<Connection>>);

impl Connections {
    /// Admits a connection. At a limit, it replaces the oldest unauthenticated connection of the
    /// busiest network. Returns `None` if there is no such connection.
    pub fn admit(&mut self, address: IpAddr) -> Option<Arc<Connection>> {
        let network = network(address);
        self.0.retain(|open| Arc::strong_count(open) > 1);
        let mut counts = BTreeMap::from([(network, 0)]);
        for open in &self.0 {
            *counts.entry(open.network).or_default() += 1;
        }
        let is_at_own_limit = counts[&network] >= CONNECTIONS_PER_NETWORK_MAX;
        if is_at_own_limit || self.0.len() >= CONNECTIONS_MAX {
            let candidates = self.0.iter().enumerate().filter(|(_, open)| {
                !open.is_authenticated.load(Ordering::Relaxed)
                    && (!is_at_own_limit || open.network == network)
            });
            let (index, _) = candidates.min_by_key(|(_, open)| Reverse(counts[&open.network]))?;
            self.0.remove(index).evicted.notify_one();
        }
        let new = Connection { network, is_authenticated: false.into(), evicted: Notify::new() };
        self.0.push(Arc::new(new));
        self.0.last().cloned()
    }
}

/// The most that each level of a [`Budget`] can hold.
pub struct Shares {
    pub member: usize,
    pub group: usize,
    pub total: usize,
}

/// An amount of which each group, and each member of a group, can hold only a share.
pub struct Budget {
    shares: Shares,
    in_use: Mutex<BTreeMap<String, Weak<Semaphore>>>,
}

impl Budget {
    pub fn new(shares: Shares) -> Self {
        Self { shares, in_use: Mutex::default() }
    }

    /// Waits for an amount. Requests beyond a share wait without delaying others.
    pub async fn take(&self, group: &str, member: &str, amount: u32) -> Vec<OwnedSemaphorePermit> {
        let mut permits = Vec::new();
        for (name, limit) in [
            (format!("{group}/{member}"), self.shares.member),
            (group.to_owned(), self.shares.group),
            (String::new(), self.shares.total),
        ] {
            let permit = self.semaphore(name, limit).acquire_many_owned(amount).await;
            permits.push(permit.expect("an open semaphore"));
        }
        permits
    }

    fn semaphore(&self, name: String, limit: usize) -> Arc<Semaphore> {
        let mut in_use = self.in_use.lock();
        in_use.get(&name).and_then(Weak::upgrade).unwrap_or_else(|| {
            in_use.retain(|_, semaphore| semaphore.strong_count() > 0);
            let semaphore = Arc::new(Semaphore::new(limit));
            in_use.insert(name, Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_unauthenticated_connections_make_room() {
        let mut connections = Connections::default();
        let mut admit = |network, host| connections.admit([1, 0, 0, network, 0, 0, 0, host].into());
        let mut open: Vec<_> = (0..1024_u16).map(|n| admit(n / 256, n).unwrap()).collect();
        open[..256].iter().for_each(|one| one.is_authenticated.store(true, Ordering::Relaxed));
        assert!(admit(0, 9999).is_none());
        let _new = [admit(9, 0).unwrap(), admit(3, 0).unwrap()];
        let evicted =
            (0..1024).filter(|n: &usize| open[*n].evicted.notified().now_or_never().is_some());
        assert_eq!(Vec::from_iter(evicted), [256, 768]);
        open.remove(0);
        assert!(admit(0, 9999).is_some());
    }

    #[test]
    fn a_member_and_a_group_get_only_their_shares() {
        let budget = Budget::new(Shares { member: 1, group: 2, total: 3 });
        let take = |(group, member)| budget.take(group, member, 1).now_or_never();
        let held =
            [("a", "1"), ("a", "1"), ("a", "2"), ("a", "3"), ("b", "1"), ("c", "1")].map(take);
        assert_eq!(held.map(|held| held.is_some()), [true, false, true, false, true, false]);
        assert!(take(("c", "1")).is_some());
        assert_eq!(budget.in_use.lock().len(), 3);
    }
}
