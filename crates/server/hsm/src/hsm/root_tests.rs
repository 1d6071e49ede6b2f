//! Tests of roots that are unavailable, slow, hang or return wrong results, and of nodes with
//! several roots.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use crate::common::{SeededEntropy, block_on, key_id};
use crate::testing::{FaultyRoot, ManualClock, RootFault};
use crate::{
    ARENA_BYTES_MIN, ArenaConfig, BackingKey, CanonicalContext, Hsm, HsmConfig, HsmError,
    MemoryRoot, ParsedCiphertext, ROOTS_MAX, RootError, RootHealth, RootProvider, RootWatchConfig,
    SealedToken,
};
use keyward_model::{DomainKeyId, KeyMaterialId};

const SECOND: Duration = Duration::from_secs(1);
const CONFIG: RootWatchConfig = RootWatchConfig {
    grace: Duration::from_secs(3600),
    probe_interval: Duration::from_secs(5),
    probe_timeout: Duration::from_secs(2),
    operation_timeout: Duration::from_secs(10),
};

/// A node with an open key, a root with switchable faults, and the task that probes it.
struct WatchedNode {
    clock: ManualClock,
    root: Arc<FaultyRoot>,
    hsm: Arc<Hsm>,
    watch: Pin<Box<dyn Future<Output = ()> + Send>>,
    domain: DomainKeyId,
    material: KeyMaterialId,
    token: SealedToken,
    open: Arc<BackingKey>,
}

fn memory_root(seed: u64) -> Arc<dyn RootProvider> {
    let entropy = SeededEntropy::shared(seed);
    Arc::new(MemoryRoot::new(&seed.to_be_bytes(), entropy, true).unwrap())
}

fn faulty(seed: u64, clock: &ManualClock) -> Arc<FaultyRoot> {
    FaultyRoot::new(memory_root(seed), Arc::new(clock.clone()))
}

fn hsm_on(root: Arc<dyn RootProvider>) -> Arc<Hsm> {
    let arena = ArenaConfig { bytes: ARENA_BYTES_MIN, grows: false, allow_unlocked: true };
    let config = HsmConfig { cache_max_entries: 64, arena };
    Hsm::new(root, SeededEntropy::shared(7), &config).unwrap()
}

impl WatchedNode {
    fn new() -> Self {
        let clock = ManualClock::default();
        clock.advance(1000 * SECOND);
        let root = faulty(1, &clock);
        let hsm = hsm_on(root.clone());
        let watch = Box::pin(hsm.watch_roots(Arc::new(clock.clone()), CONFIG));
        let domain = block_on(hsm.generate_domain_key()).unwrap().id;
        let (material, token) = hsm.generate_backing_key(domain, key_id(1)).unwrap();
        let open = hsm.unseal(key_id(1), material, &token).unwrap();
        let mut node = Self { clock, root, hsm, watch, domain, material, token, open };
        node.poll_watch();
        assert!(matches!(node.health(), RootHealth::Healthy { .. }));
        node
    }

    /// Polls the probe task until it waits for the clock again.
    fn poll_watch(&mut self) {
        let mut context = Context::from_waker(Waker::noop());
        assert!(self.watch.as_mut().poll(&mut context).is_pending(), "the watch has ended");
    }

    /// Advances the clock in steps of a second, and polls the probe task each time.
    fn advance(&mut self, time: Duration) {
        for _ in 0..time.as_secs() {
            self.clock.advance(SECOND);
            self.poll_watch();
        }
    }

    fn health(&self) -> RootHealth {
        self.hsm.roots()[0].health.clone()
    }

    /// Returns the results of all operations that use keys.
    fn uses(&self) -> Vec<Result<(), HsmError>> {
        let (hsm, context) = (&self.hsm, CanonicalContext::empty());
        let (_, request) = hsm.reseal_request();
        vec![
            hsm.check_available(),
            hsm.encrypt(&self.open, b"p", &context).map(drop),
            hsm.generate_backing_key(self.domain, key_id(2)).map(drop),
            hsm.unseal(key_id(1), self.material, &self.token).map(drop),
            hsm.reseal_token(&self.token, key_id(1), self.material, self.domain).map(drop),
            hsm.seal_labeled(self.domain, "l", b"s").map(drop),
            hsm.export_domain_key(self.domain, &request).map(drop),
        ]
    }

    fn assert_serves(&self) {
        for (number, result) in self.uses().into_iter().enumerate() {
            assert!(result.is_ok(), "use {number}: {:?}", result.err());
        }
    }

    fn assert_unavailable(&self, blob: &[u8], sealed: &SealedToken) {
        let mut results = self.uses();
        let parsed = ParsedCiphertext::parse(blob).unwrap();
        results.push(self.hsm.decrypt(&self.open, &parsed, &CanonicalContext::empty()).map(drop));
        results.push(self.hsm.open_secret(sealed, "l").map(drop));
        for (number, result) in results.into_iter().enumerate() {
            assert!(
                matches!(result, Err(HsmError::RootsUnavailable { .. })),
                "use {number}: {result:?}"
            );
        }
    }
}

#[test]
fn open_keys_work_during_the_grace_period_then_fail_until_a_root_responds() {
    for fault in [
        RootFault::Unavailable,
        RootFault::WrongResult,
        RootFault::Hangs,
        RootFault::Slow(3 * SECOND),
    ] {
        let mut node = WatchedNode::new();
        let blob = node.hsm.encrypt(&node.open, b"p", &CanonicalContext::empty()).unwrap();
        let sealed = node.hsm.seal_labeled(node.domain, "l", b"s").unwrap();
        node.advance(60 * SECOND);
        node.root.set(fault);
        node.advance(3580 * SECOND);
        node.assert_serves();
        let RootHealth::Failing { since, last_success: Some(last_success), reason } = node.health()
        else {
            panic!("{fault:?} was not detected")
        };
        assert!(since > last_success && since - last_success <= 8 * SECOND, "{fault:?}");
        assert!(!reason.is_empty());

        node.advance(30 * SECOND);
        node.assert_unavailable(&blob, &sealed);
        let Err(HsmError::RootsUnavailable { since, grace, reason: why }) =
            node.hsm.encrypt(&node.open, b"p", &CanonicalContext::empty())
        else {
            panic!("the keys are still usable")
        };
        assert_eq!((since, grace, why), (last_success, CONFIG.grace, reason));

        node.root.set(RootFault::None);
        node.advance(8 * SECOND);
        assert!(matches!(node.health(), RootHealth::Healthy { .. }), "{fault:?}");
        node.assert_serves();
        let parsed = ParsedCiphertext::parse(&blob).unwrap();
        node.hsm.decrypt(&node.open, &parsed, &CanonicalContext::empty()).unwrap();
    }
}

/// The grace period counts from the last correct response, to the second, even if probes fail
/// intermittently.
#[test]
fn the_grace_period_counts_from_the_last_correct_response() {
    let mut node = WatchedNode::new();
    for _ in 0..3 {
        node.root.set(RootFault::Unavailable);
        node.advance(3000 * SECOND);
        node.root.set(RootFault::None);
        node.advance(6 * SECOND);
        node.assert_serves();
    }
    node.root.set(RootFault::Unavailable);
    node.advance(6 * SECOND);
    let RootHealth::Failing { last_success: Some(last_success), .. } = node.health() else {
        panic!()
    };
    let now = |node: &WatchedNode| keyward_hsm::RootClock::boot_now(&node.clock);
    let left = last_success + CONFIG.grace - now(&node);
    node.advance(left);
    node.assert_serves();
    node.clock.advance(Duration::from_millis(2));
    node.poll_watch();
    assert!(matches!(node.uses()[0], Err(HsmError::RootsUnavailable { .. })));
}

#[test]
fn a_slow_root_is_healthy_and_does_not_slow_open_keys() {
    let mut node = WatchedNode::new();
    let slow = Duration::from_millis(500);
    node.root.set(RootFault::Slow(slow));
    for _ in 0..40 {
        node.clock.advance(Duration::from_millis(250));
        node.poll_watch();
    }
    // A probe makes two calls: one for the root's health, and one to unwrap.
    assert!(matches!(node.health(), RootHealth::Healthy { latency, .. }
        if latency == 2 * slow));
    // No time passes here, since open keys do not wait for the root.
    node.assert_serves();
}

/// The first probe makes three calls, which takes longer than the probe timeout.
#[test]
fn a_root_that_is_slow_from_the_start_is_healthy_after_the_second_probe() {
    let clock = ManualClock::default();
    let root = faulty(1, &clock);
    let hsm = hsm_on(root.clone());
    let slow = Duration::from_millis(700);
    root.set(RootFault::Slow(slow));
    let mut watch = Box::pin(hsm.watch_roots(Arc::new(clock.clone()), CONFIG));
    let mut context = Context::from_waker(Waker::noop());
    let mut pass = |time: Duration| {
        for _ in 0..time.as_millis() / 100 {
            assert!(watch.as_mut().poll(&mut context).is_pending());
            clock.advance(Duration::from_millis(100));
        }
        assert!(watch.as_mut().poll(&mut context).is_pending());
        hsm.roots()[0].health.clone()
    };
    assert!(matches!(pass(3 * SECOND), RootHealth::Failing { last_success: None, .. }));
    assert!(matches!(pass(8 * SECOND), RootHealth::Healthy { latency, .. }
        if latency == 2 * slow));
}

#[test]
fn a_call_to_a_root_that_hangs_times_out() {
    let node = WatchedNode::new();
    let sealed = block_on(node.hsm.generate_domain_key()).unwrap();
    node.hsm.forget_domain_key(sealed.id);
    node.root.set(RootFault::Hangs);
    let mut context = Context::from_waker(Waker::noop());
    let mut call = Box::pin(node.hsm.open_domain_key(&sealed));
    assert!(call.as_mut().poll(&mut context).is_pending());
    node.clock.advance(CONFIG.operation_timeout);
    let Poll::Ready(result) = call.as_mut().poll(&mut context) else { panic!("still waiting") };
    assert!(matches!(result, Err(HsmError::Root(RootError::Timeout { limit }))
        if limit == CONFIG.operation_timeout));
    drop(call);
    node.root.set(RootFault::None);
    block_on(node.hsm.open_domain_key(&sealed)).unwrap();
}

#[test]
fn a_sealed_copy_that_does_not_open_is_never_returned() {
    let node = WatchedNode::new();
    node.root.set(RootFault::WrongResult);
    let result = block_on(node.hsm.generate_domain_key());
    assert!(matches!(result, Err(HsmError::Root(RootError::UnwrapFailed(_)))), "{result:?}");
}

#[test]
fn for_a_root_that_never_responded_the_grace_period_counts_from_the_start() {
    let clock = ManualClock::default();
    let root = faulty(1, &clock);
    let hsm = hsm_on(root.clone());
    let domain = block_on(hsm.generate_domain_key()).unwrap().id;
    root.set(RootFault::Unavailable);
    let mut watch = Box::pin(hsm.watch_roots(Arc::new(clock.clone()), CONFIG));
    let mut context = Context::from_waker(Waker::noop());
    let mut seal = |time| {
        clock.advance(time);
        assert!(watch.as_mut().poll(&mut context).is_pending());
        hsm.seal_labeled(domain, "l", b"s").map(drop)
    };
    assert!(seal(Duration::ZERO).is_ok());
    assert!(seal(CONFIG.grace).is_ok());
    assert!(matches!(seal(SECOND), Err(HsmError::RootsUnavailable { .. })));
    assert!(matches!(&hsm.roots()[0].health, RootHealth::Failing { last_success: None, .. }));
}

#[test]
fn the_watch_ends_with_the_hsm_and_there_is_only_one() {
    let WatchedNode { clock, hsm, mut watch, open, .. } = WatchedNode::new();
    let mut context = Context::from_waker(Waker::noop());
    let mut second = Box::pin(hsm.watch_roots(Arc::new(clock.clone()), CONFIG));
    assert!(second.as_mut().poll(&mut context).is_ready());
    drop((hsm, open));
    clock.advance(CONFIG.probe_interval);
    assert!(watch.as_mut().poll(&mut context).is_ready());
}

// --- Several roots.

#[test]
fn any_root_opens_a_domain_key_and_failing_roots_are_skipped() {
    let clock = ManualClock::default();
    let (first, second) = (faulty(1, &clock), faulty(2, &clock));
    let hsm = hsm_on(first.clone());
    hsm.add_root(second.clone()).unwrap();
    assert_eq!(hsm.root_id(), *first.identity());
    let sealed = block_on(hsm.generate_domain_key()).unwrap();
    let holders: Vec<_> = sealed.copies.iter().map(|copy| &copy.root).collect();
    assert_eq!(holders, [first.identity(), second.identity()]);
    for (one, other) in [(&first, &second), (&second, &first)] {
        for fault in [RootFault::Unavailable, RootFault::WrongResult] {
            one.set(fault);
            hsm.forget_domain_key(sealed.id);
            block_on(hsm.open_domain_key(&sealed)).unwrap();
            // A new key gets a copy for each root that responds.
            let new = block_on(hsm.generate_domain_key()).unwrap();
            assert_eq!(new.copies.len(), 1);
            assert_eq!(new.copies[0].root, *other.identity());
            one.set(RootFault::None);
            // The other root gets a copy once it is available again.
            let copy = block_on(hsm.copy_for_root(new.id, one.identity())).unwrap();
            hsm.forget_domain_key(new.id);
            let late = keyward_hsm::SealedDomainKey { id: new.id, copies: vec![copy] };
            block_on(hsm.open_domain_key(&late)).unwrap();
        }
    }
    first.set(RootFault::Unavailable);
    second.set(RootFault::Unavailable);
    hsm.forget_domain_key(sealed.id);
    let result = block_on(hsm.open_domain_key(&sealed));
    assert!(matches!(result, Err(HsmError::Root(RootError::Unavailable(_)))));
    assert!(block_on(hsm.generate_domain_key()).is_err());
}

#[test]
fn a_root_that_failed_its_probe_is_tried_last() {
    let clock = ManualClock::default();
    let (first, second) = (faulty(1, &clock), faulty(2, &clock));
    let hsm = hsm_on(first.clone());
    hsm.add_root(second.clone()).unwrap();
    let sealed = block_on(hsm.generate_domain_key()).unwrap();
    let watch = hsm.watch_roots(Arc::new(clock.clone()), CONFIG);
    first.set(RootFault::Unavailable);
    block_on(hsm.probe_roots());
    // If the first root were called, this would never finish, and `block_on` would panic.
    first.set(RootFault::Hangs);
    hsm.forget_domain_key(sealed.id);
    block_on(hsm.open_domain_key(&sealed)).unwrap();
    drop(watch);
}

#[test]
fn keys_are_usable_while_any_root_responds() {
    let mut node = WatchedNode::new();
    let second = faulty(2, &node.clock);
    node.hsm.add_root(second.clone()).unwrap();
    node.root.set(RootFault::Unavailable);
    node.advance(4000 * SECOND);
    node.assert_serves();
    second.set(RootFault::Unavailable);
    node.advance(3590 * SECOND);
    node.assert_serves();
    node.advance(30 * SECOND);
    assert!(matches!(node.uses()[0], Err(HsmError::RootsUnavailable { .. })));
    // A new root that responds is enough.
    node.hsm.add_root(memory_root(3)).unwrap();
    node.advance(6 * SECOND);
    node.assert_serves();
}

#[test]
fn duplicate_roots_and_removing_the_last_root_are_rejected() {
    let hsm = hsm_on(memory_root(1));
    let first = hsm.root_id();
    let present = hsm.add_root(memory_root(1));
    assert!(matches!(present, Err(HsmError::DuplicateRoot(id)) if id == first));
    assert!(matches!(hsm.remove_root(&first), Err(HsmError::LastRoot(id)) if id == first));
    for seed in 2..=ROOTS_MAX as u64 {
        hsm.add_root(memory_root(seed)).unwrap();
    }
    let full = hsm.add_root(memory_root(99));
    assert!(matches!(full, Err(HsmError::TooManyRoots { roots_max: ROOTS_MAX })));
    let ids: Vec<_> = hsm.roots().into_iter().map(|root| root.id).collect();
    assert_eq!(ids.len(), ROOTS_MAX);
    let (secret, request) = hsm.reseal_request();
    hsm.remove_root(&first).unwrap();
    assert!(matches!(hsm.remove_root(&first), Err(HsmError::NoSuchRoot(id)) if id == first));
    assert_eq!(hsm.root_id(), ids[1]);
    // A key that was requested for a removed root is not sealed for another root.
    let member = hsm_on(memory_root(50));
    let domain = block_on(member.generate_domain_key()).unwrap().id;
    let message = member.export_domain_key(domain, &request).unwrap();
    let result = block_on(hsm.import_domain_key(domain, &secret, &message));
    assert!(matches!(result, Err(HsmError::NoSuchRoot(id)) if id == first));
}
