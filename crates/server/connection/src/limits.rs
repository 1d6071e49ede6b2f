//! Limits on connections and on the memory behind them, so that a single client cannot keep out all
//! others.
//!
//! Handshakes are limited by network, because their clients are not known yet. All other limits
//! apply to one identity, on all of its connections.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::identities::Identities;
use crate::settings::Limits;

/// An honest client completes its handshake in this time, unless it is very far away. If too many
/// handshakes are in progress, those that take longer are closed in favor of new connections.
const HANDSHAKE_EXPECTED_MAX: Duration = Duration::from_millis(500);
/// The most addresses of nodes that are remembered.
const NODE_ADDRESSES_MAX: usize = 1000;
/// At the limit on rejected calls, this many still get a response each second, so that the caller
/// learns the reason.
const REJECTED_CALLS_PER_SECOND: usize = 10;
/// How many calls that were in flight at the limit count against the following seconds. A client is
/// then still served again within a minute.
const REJECTED_CALLS_OWED_MAX: usize = 500;

/// Something that each identity can use a limited amount of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource {
    /// Open connections.
    Connections,
    /// Requests in progress in AWS's protocols, and over gRPC to services other than the key
    /// service. A stream of calls counts as one request. Each request can occupy memory for a
    /// message that has not arrived in whole.
    Requests,
    /// Bytes of requests in AWS's protocols, and of gRPC requests to the key service that are large
    /// or have not arrived in whole. On the KMIP port, bytes of requests and of unread responses.
    RequestBytes,
}

impl Resource {
    const fn max(self, limits: &Limits) -> usize {
        match self {
            Self::Connections => limits.connections_per_client,
            Self::Requests => limits.requests_per_client,
            Self::RequestBytes => limits.request_bytes_per_client,
        }
    }
}

/// The connections that this node has accepted, counted by network and identity.
#[derive(Clone)]
pub struct ConnectionLimits {
    shared: Arc<Mutex<Shared>>,
    identities: Arc<Identities>,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        let limits = Self { shared: Arc::default(), identities: Arc::default() };
        limits.configure(Limits::DEFAULT);
        limits
    }
}

#[derive(Default)]
struct Shared {
    settings: Limits,
    /// The connections of all clients, counted like those of one identity.
    in_all: Arc<IdentityLimits>,
    /// The handshakes from addresses of nodes. They have a limit of their own, because a node that
    /// cannot reach its peers loses its lease.
    node_handshakes: Handshakes,
    /// The handshakes from all other addresses.
    handshakes: Handshakes,
    /// Addresses from which nodes have connected.
    nodes: BTreeSet<IpAddr>,
}

impl ConnectionLimits {
    /// Sets the limits, before the first connection.
    pub(crate) fn configure(&self, settings: Limits) {
        let in_all = Limits { connections_per_client: settings.connections, ..settings };
        let mut shared = self.shared.lock();
        shared.settings = settings;
        shared.in_all = IdentityLimits::new(in_all);
        self.identities.configure(settings);
    }

    pub(crate) fn settings(&self) -> Limits {
        self.shared.lock().settings
    }

    /// Counts connections against the limit of the whole node. Returns None if it is reached.
    pub(crate) fn reserve_in_all(&self, count: usize) -> Option<Reservation> {
        self.shared.lock().in_all.reserve(Resource::Connections, count)
    }

    /// Begins the handshake of a connection that was accepted. Returns None if the connection must
    /// be closed, because too many others are in their handshake.
    pub fn begin_handshake(&self, source: IpAddr, now: Duration) -> Option<PendingHandshake> {
        let mut shared = self.shared.lock();
        let is_node = shared.nodes.contains(&source);
        let network = if is_node { source } else { network_of(source) };
        let max = if is_node { shared.settings.for_nodes() } else { shared.settings }.handshakes;
        let (number, evicted) = shared.handshakes_of(is_node).begin(network, now, max)?;
        Some(PendingHandshake { limits: self.clone(), is_node, number, evicted })
    }

    /// Remembers an address from which a node of the Region connects.
    pub fn add_node_address(&self, source: IpAddr) {
        let nodes = &mut self.shared.lock().nodes;
        if nodes.len() < NODE_ADDRESSES_MAX {
            nodes.insert(source);
        }
    }

    /// Counts a connection whose handshake is done. Returns None if its identity has too many open
    /// connections.
    pub fn open(&self, identity: String) -> Option<Reservation> {
        self.of(identity).reserve(Resource::Connections, 1)
    }

    /// Returns the limits of an identity.
    pub fn of(&self, identity: String) -> Arc<IdentityLimits> {
        self.identities.find(identity, |settings| settings)
    }

    /// Returns the limits of the clients without a certificate at an address.
    pub fn of_address(&self, address: IpAddr) -> Arc<IdentityLimits> {
        self.of(format!("clients at {}", network_of(address)))
    }

    /// Returns the limits of a node, or of a linked Region.
    pub(crate) fn of_node(&self, identity: String) -> Arc<IdentityLimits> {
        self.identities.find(identity, Limits::for_nodes)
    }
}

impl Shared {
    fn handshakes_of(&mut self, is_node: bool) -> &mut Handshakes {
        if is_node { &mut self.node_handshakes } else { &mut self.handshakes }
    }
}

/// Returns the network that counts as one source. One customer of a provider has at least 2^64 IPv6
/// addresses (RFC 6177).
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

/// Handshakes in progress. The networks of their clients share the limit evenly.
#[derive(Default)]
struct Handshakes {
    /// By number, so the oldest is the first.
    in_progress: BTreeMap<u64, Handshake>,
    by_network: BTreeMap<IpAddr, BTreeSet<u64>>,
    next_number: u64,
}

struct Handshake {
    network: IpAddr,
    began: Duration,
    /// Dropped to close the connection.
    _evict: oneshot::Sender<()>,
}

impl Handshakes {
    /// Adds a handshake. At the limit, evicts another one, or returns None if none may be evicted.
    /// Returns the new handshake's number, and a channel that closes when this handshake is
    /// evicted.
    fn begin(
        &mut self,
        network: IpAddr,
        now: Duration,
        max: usize,
    ) -> Option<(u64, oneshot::Receiver<()>)> {
        if self.in_progress.len() >= max {
            let evicted = self.replaceable(network, now)?;
            self.end(evicted);
        }
        let number = self.next_number;
        self.next_number += 1;
        let (evict, evicted) = oneshot::channel();
        self.in_progress.insert(number, Handshake { network, began: now, _evict: evict });
        self.by_network.entry(network).or_default().insert(number);
        Some((number, evicted))
    }

    /// Returns the handshake to evict for a new one from `network`. If another network has more
    /// handshakes, this is the oldest one of the network with the most. Otherwise it is the oldest
    /// of all, but only if it takes too long.
    fn replaceable(&self, network: IpAddr, now: Duration) -> Option<u64> {
        let own = self.by_network.get(&network).map_or(0, BTreeSet::len);
        let most = self.by_network.values().max_by_key(|numbers| numbers.len())?;
        if most.len() > own + 1 {
            return most.first().copied();
        }
        let (number, oldest) = self.in_progress.first_key_value()?;
        (now.saturating_sub(oldest.began) > HANDSHAKE_EXPECTED_MAX).then_some(*number)
    }

    fn end(&mut self, number: u64) {
        let Some(Handshake { network, .. }) = self.in_progress.remove(&number) else { return };
        if let Some(numbers) = self.by_network.get_mut(&network) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_network.remove(&network);
            }
        }
    }
}

/// An accepted connection until its handshake is done.
pub struct PendingHandshake {
    limits: ConnectionLimits,
    is_node: bool,
    number: u64,
    evicted: oneshot::Receiver<()>,
}

impl PendingHandshake {
    /// Completes if the connection must be closed in favor of another one.
    pub async fn evicted(&mut self) {
        // Nothing is ever sent on this channel: dropping the sender is the signal.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for PendingHandshake {
    fn drop(&mut self) {
        self.limits.shared.lock().handshakes_of(self.is_node).end(self.number);
    }
}

/// What one identity uses, on all of its connections.
#[derive(Default)]
pub struct IdentityLimits {
    max: Limits,
    /// The amount in use of each [`Resource`].
    used: [AtomicUsize; 3],
    rejections: Mutex<RejectionCount>,
    /// Whether the limit on rejected calls was reached. Every call reads it, so it needs no lock.
    is_blocked: AtomicBool,
}

/// The number of calls that were rejected lately. It decreases by [`REJECTED_CALLS_PER_SECOND`].
#[derive(Default)]
struct RejectionCount {
    count: usize,
    /// When it decreased last, in seconds of boot time.
    updated: u64,
}

impl RejectionCount {
    fn update(&mut self, now: Duration) -> usize {
        let seconds =
            usize::try_from(now.as_secs().saturating_sub(self.updated)).unwrap_or(usize::MAX);
        self.count = self.count.saturating_sub(seconds.saturating_mul(REJECTED_CALLS_PER_SECOND));
        // Callers read the clock before they lock, so a later call can bring an earlier time.
        self.updated = self.updated.max(now.as_secs());
        self.count
    }
}

impl IdentityLimits {
    pub(crate) fn new(max: Limits) -> Arc<Self> {
        Arc::new(Self { max, ..Self::default() })
    }

    /// Reserves an amount until it is dropped. Returns None if the limit is reached.
    pub fn reserve(self: &Arc<Self>, resource: Resource, amount: usize) -> Option<Reservation> {
        let mut reservation = Reservation { limits: Arc::clone(self), resource, amount: 0 };
        reservation.grow_to(amount).then_some(reservation)
    }

    /// Returns whether the identity has a connection open.
    pub(crate) fn is_connected(&self) -> bool {
        self.used[Resource::Connections as usize].load(Ordering::Relaxed) > 0
    }

    /// Returns whether more than half of the limit is in use.
    pub fn is_half_used(&self, resource: Resource) -> bool {
        self.used[resource as usize].load(Ordering::Relaxed) > resource.max(&self.max) / 2
    }

    /// Counts a call that was rejected because of its caller.
    pub fn record_rejection(&self, now: Duration) {
        self.count_rejection(now, 0);
    }

    /// Like [`Self::record_rejection`], for a call that was admitted below the limit, and so has its
    /// audit record even if other calls have reached the limit since.
    pub fn record_admitted_rejection(&self, now: Duration) {
        self.count_rejection(now, REJECTED_CALLS_OWED_MAX);
    }

    fn count_rejection(&self, now: Duration, owed_max: usize) {
        let mut rejections = self.rejections.lock();
        if rejections.update(now) < self.max.rejected_calls_per_client + owed_max {
            rejections.count += 1;
        }
        let is_blocked = rejections.count >= self.max.rejected_calls_per_client;
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Returns whether the limit on rejected calls is reached.
    pub fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed) && self.is_blocked_at(RealEnv.boot_now())
    }

    fn is_blocked_at(&self, now: Duration) -> bool {
        let mut rejections = self.rejections.lock();
        let is_blocked = rejections.update(now) >= self.max.rejected_calls_per_client;
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
        is_blocked
    }

    /// Returns whether the identity has connections, or calls that were rejected lately.
    pub(crate) fn is_in_use(self: &Arc<Self>, now: Duration) -> bool {
        Arc::strong_count(self) > 1 || self.rejections.lock().update(now) > 0
    }
}

/// An amount of a [`Resource`] that is in use. Dropping it releases the amount.
pub struct Reservation {
    limits: Arc<IdentityLimits>,
    resource: Resource,
    amount: usize,
}

impl Reservation {
    /// Returns the limits of the identity.
    pub const fn limits(&self) -> &Arc<IdentityLimits> {
        &self.limits
    }

    /// Increases the amount. Returns false, and changes nothing, if the limit is reached.
    pub fn grow_to(&mut self, amount: usize) -> bool {
        let more = amount.saturating_sub(self.amount);
        let used = &self.limits.used[self.resource as usize];
        let max = self.resource.max(&self.limits.max);
        if more > 0 && used.fetch_add(more, Ordering::Relaxed) + more > max {
            used.fetch_sub(more, Ordering::Relaxed);
            return false;
        }
        self.amount += more;
        true
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.limits.used[self.resource as usize].fetch_sub(self.amount, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const HANDSHAKES_MAX: usize = Limits::DEFAULT.handshakes;
    const REJECTED_CALLS_MAX: usize = Limits::DEFAULT.rejected_calls_per_client;
    const NOW: Duration = Duration::from_secs(1000);

    fn ipv4(number: u32) -> IpAddr {
        IpAddr::from((0x0a00_0000 + number).to_be_bytes())
    }

    /// Begins handshakes that never end.
    fn hold(
        limits: &ConnectionLimits,
        sources: impl Iterator<Item = IpAddr>,
    ) -> Vec<PendingHandshake> {
        sources.filter_map(|source| limits.begin_handshake(source, NOW)).collect()
    }

    fn is_evicted(handshake: &PendingHandshake) -> bool {
        let mut shared = handshake.limits.shared.lock();
        let in_progress = &shared.handshakes_of(handshake.is_node).in_progress;
        !in_progress.contains_key(&handshake.number)
    }

    fn count_evicted(held: &[PendingHandshake]) -> usize {
        held.iter().filter(|handshake| is_evicted(handshake)).count()
    }

    #[test]
    fn a_new_network_never_waits_for_the_handshakes_of_others() {
        for networks in [1, 12, 100, 500] {
            let limits = ConnectionLimits::default();
            let attack = || hold(&limits, (0..5000).map(|number| ipv4(number % networks)));
            let mut held = attack();
            assert_eq!(limits.shared.lock().handshakes.in_progress.len(), HANDSHAKES_MAX);
            let before = count_evicted(&held);
            let other = limits.begin_handshake(ipv4(5000), NOW).expect("a place");
            assert_eq!(count_evicted(&held), before + 1, "{networks} networks");
            held.extend(attack());
            assert!(!is_evicted(&other), "{networks} networks");
            drop((held, other));
            assert!(limits.shared.lock().handshakes.by_network.is_empty());
        }
    }

    #[test]
    fn handshakes_that_take_long_give_way_if_every_network_has_one() {
        let limits = ConnectionLimits::default();
        let mut held = hold(&limits, (0..2000).map(ipv4));
        assert_eq!((held.len(), count_evicted(&held)), (HANDSHAKES_MAX, 0));
        assert!(held[0].evicted().now_or_never().is_none());
        let later = NOW + HANDSHAKE_EXPECTED_MAX + Duration::from_millis(1);
        assert!(limits.begin_handshake(ipv4(5000), later).is_some());
        assert_eq!(count_evicted(&held), 1);
        assert!(held[0].evicted().now_or_never().is_some());
    }

    #[test]
    fn an_ipv6_network_counts_as_one_source() {
        let limits = ConnectionLimits::default();
        let in_network = |network: u128, host| {
            Ipv6Addr::from_bits((0x2001_0db8 << 96) | (network << 64) | host).into()
        };
        let _held = hold(&limits, (0..2000).map(|host| in_network(1, host)));
        assert_eq!(limits.shared.lock().handshakes.by_network.len(), 1);
        let other = limits.begin_handshake(in_network(2, 1), NOW).expect("a place");
        let _more = hold(&limits, (0..2000).map(|host| in_network(1, host)));
        assert!(!is_evicted(&other));
        assert_eq!(network_of("::ffff:192.0.2.1".parse().unwrap()), IpAddr::from([192, 0, 2, 1]));
    }

    #[test]
    fn nodes_do_not_share_the_limit_of_others() {
        let limits = ConnectionLimits::default();
        limits.add_node_address(ipv4(5000));
        let _held = hold(&limits, (0..2000).map(ipv4));
        assert!(limits.begin_handshake(ipv4(5001), NOW).is_none(), "the shared limit is reached");
        assert!(limits.begin_handshake(ipv4(5000), NOW).is_some(), "a node has its own");
    }

    #[test]
    fn each_identity_has_its_own_limits() {
        let limits = ConnectionLimits::default();
        let open: Vec<_> = (0..2000).map_while(|_| limits.open("a".to_owned())).collect();
        assert_eq!(open.len(), Resource::Connections.max(&Limits::DEFAULT));
        let other = limits.open("b".to_owned()).expect("another identity");
        let mut bytes = other.limits().reserve(Resource::RequestBytes, 1000).expect("room");
        assert!(!bytes.grow_to(Resource::RequestBytes.max(&Limits::DEFAULT) + 1));
        assert!(bytes.grow_to(Resource::RequestBytes.max(&Limits::DEFAULT)));
        assert!(open[0].limits().reserve(Resource::RequestBytes, 1000).is_some());
        assert!(other.limits().reserve(Resource::RequestBytes, 1).is_none());
        drop((open, bytes));
        assert!(other.limits().reserve(Resource::RequestBytes, 1).is_some());
        assert!(limits.open("a".to_owned()).is_some());
    }

    #[test]
    fn an_identity_is_blocked_after_many_rejections_on_any_connections() {
        let limits = ConnectionLimits::default();
        let now = RealEnv.boot_now();
        let reject = |calls, now| {
            for _ in 0..calls {
                // Each call is on a connection of its own.
                let connection = limits.open("a".to_owned()).expect("a connection");
                connection.limits().record_rejection(now);
            }
            let connection = limits.open("a".to_owned()).expect("a connection");
            connection.limits().is_blocked_at(now)
        };
        assert!(!reject(REJECTED_CALLS_MAX - 1, now));
        assert!(reject(1, now) && reject(5000, now));
        let later = now + Duration::from_secs(1);
        assert!(!reject(REJECTED_CALLS_PER_SECOND - 1, later), "some more each second");
        assert!(reject(1, later));
        assert!(!limits.open("b".to_owned()).expect("a connection").limits().is_blocked());
    }

    #[test]
    fn calls_in_flight_at_the_limit_count_against_the_following_seconds() {
        for (in_flight, seconds) in [(100, 10), (100_000, 50)] {
            let client = ConnectionLimits::default().of_address(ipv4(1));
            (0..REJECTED_CALLS_MAX + in_flight).for_each(|_| client.record_admitted_rejection(NOW));
            assert!(client.is_blocked_at(NOW + Duration::from_secs(seconds)));
            assert!(!client.is_blocked_at(NOW + Duration::from_secs(seconds + 1)));
        }
    }

    #[test]
    fn a_second_forgives_rejections_once_in_any_order_of_calls() {
        let mut rejections = RejectionCount { count: 5 * REJECTED_CALLS_PER_SECOND, updated: 7 };
        let counts = [8, 7, 8, 7, 8, 9].map(|now| rejections.update(Duration::from_secs(now)));
        assert_eq!(counts, [4, 4, 4, 4, 4, 3].map(|count| count * REJECTED_CALLS_PER_SECOND));
    }

    #[test]
    fn settings_lower_the_limits_of_clients_but_not_those_of_nodes() {
        let limits = ConnectionLimits::default();
        limits.configure(Limits {
            connections: 3,
            connections_per_client: 2,
            handshakes: 4,
            requests_per_client: 5,
            request_bytes_per_client: 6,
            rejected_calls_per_client: 1,
            ..Limits::DEFAULT
        });
        let (client, node) = (limits.of_address(ipv4(1)), limits.of_node("node 1".to_owned()));
        for (resource, max) in
            [(Resource::Connections, 2), (Resource::Requests, 5), (Resource::RequestBytes, 6)]
        {
            assert!(client.reserve(resource, max).is_some());
            assert!(client.reserve(resource, max + 1).is_none());
            assert!(node.reserve(resource, 1000).is_some());
        }
        client.record_rejection(NOW);
        assert!(client.is_blocked_at(NOW));
        let all = limits.reserve_in_all(3);
        assert!(all.is_some() && limits.reserve_in_all(1).is_none());
        assert!(limits.reserve_in_all(0).is_some());
        limits.add_node_address(ipv4(99));
        assert_eq!(hold(&limits, (0..9).map(ipv4)).len(), 4);
        assert_eq!(hold(&limits, (0..9).map(|_| ipv4(99))).len(), 9);
    }

    /// Behind a terminating proxy, any request can have a new client.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "a thread that may block forever")]
    fn the_limits_of_a_client_are_found_without_the_lock_that_all_connections_share() {
        let limits = ConnectionLimits::default();
        let (_held, other) = (limits.shared.lock(), limits.clone());
        let (found, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || found.send(other.of_address(ipv4(1))));
        assert!(receiver.recv_timeout(Duration::from_secs(30)).is_ok());
    }
}
