//! Tests of nodes on a network that counts messages and loses some.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_model::{DomainKeyId, KeyId, RegionVersion, Timestamp};
use keyward_raft::{
    BasicNode, BoxFuture, Node, NodeConfig, NotServing, ProposeError, SnapshotConfig, Transport,
    TransportError,
};
use keyward_sealed::{RootId, SealedDomainKey, SealedToken};
use keyward_state::{
    AuditCommit, Command, Cursor, Envelope, Initialization, MemStore, Purpose, Timers,
};
use parking_lot::Mutex;

/// Heartbeats are shorter than this. Appends with a command are longer.
const HEARTBEAT_BYTES_MAX: usize = 60;

const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
struct TestNetwork {
    nodes: Mutex<BTreeMap<u64, Arc<Node<RealEnv>>>>,
    /// The number of appends with commands that are in flight to each node.
    in_flight: Mutex<BTreeMap<u64, u64>>,
    /// The highest number of such appends that were in flight to one node at the same time.
    in_flight_max: AtomicU64,
    appends: AtomicU64,
    chunks: AtomicU64,
    installs: AtomicU64,
}

// The second byte of an encoded request, after the schema version. It is the variant of
// `PeerRequest`.
const APPEND: u8 = 0;
const SNAPSHOT_CHUNK: u8 = 4;
const INSTALL_SNAPSHOT: u8 = 5;

struct TestTransport(Arc<TestNetwork>, u64);

impl Transport for TestTransport {
    fn call(
        &self,
        target: u64,
        _: &BasicNode,
        body: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        let (network, from) = (Arc::clone(&self.0), self.1);
        Box::pin(async move {
            let kind = body[1];
            let counted = kind == APPEND && body.len() > HEARTBEAT_BYTES_MAX;
            if counted {
                network.appends.fetch_add(1, Ordering::SeqCst);
                let mut in_flight = network.in_flight.lock();
                let now = in_flight.entry(target).or_default();
                *now += 1;
                network.in_flight_max.fetch_max(*now, Ordering::SeqCst);
            }
            RealEnv.sleep(Duration::from_millis(2)).await;
            let node = network.nodes.lock().get(&target).cloned();
            let response = match node {
                Some(node) => Ok(node.handle_request(from, body).await),
                None => {
                    let reason = "not started yet".to_owned();
                    Err(TransportError::Unreachable { node: target, reason })
                }
            };
            if counted {
                *network.in_flight.lock().entry(target).or_default() -= 1;
            }
            if kind == SNAPSHOT_CHUNK {
                network.chunks.fetch_add(1, Ordering::SeqCst);
            }
            // The first response to a request to install a snapshot gets lost.
            if kind == INSTALL_SNAPSHOT && network.installs.fetch_add(1, Ordering::SeqCst) == 0 {
                return Err(TransportError::NoResponse { node: target, reason: "lost".to_owned() });
            }
            response
        })
    }
}

fn envelope(id: u64) -> Envelope {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&id.to_be_bytes());
    let key = KeyId::from_random([1; 16]);
    let command = Command::SetDescription { key, description: "d".repeat(40) };
    Envelope::new(bytes, Timestamp(0), command)
}

fn initialize(version: RegionVersion) -> Command {
    let root: RootId = format!("memory:{}", "0".repeat(32)).parse().expect("a root id");
    let initialization = Initialization {
        recovery_key: None,
        version,
        region: "eu-west-1".parse().expect("a Region name"),
        region_id: [1; 16],
        timers: Timers::DEFAULT,
        purpose: Purpose::Dev,
        ca_certificate: Vec::new(),
        ca_private_key: SealedToken::from_bytes(Vec::new()),
        domain_key: SealedDomainKey { id: DomainKeyId::new([1; 16]), copies: Vec::new() },
        node: 1,
        root,
        operator: "arn:aws:iam::111122223333:user/operator".parse().expect("an ARN"),
        operator_certificate: (vec![1], Timestamp(1)),
        authorities: Vec::new(),
    };
    Command::InitializeRegion(Box::new(initialization))
}

/// Starts nodes 1 and 2. Node 1 has initialized a Region of its own.
async fn two_nodes(
    network: &Arc<TestNetwork>,
    snapshots: SnapshotConfig,
) -> (Arc<Node<RealEnv>>, Arc<MemStore>) {
    let mut last = Arc::new(MemStore::default());
    for id in 1..=2 {
        let mut config = NodeConfig::new(id, format!("127.0.0.1:{id}"), Timers::DEFAULT);
        config.snapshots = snapshots;
        let (log, state) = (Arc::new(MemStore::default()), Arc::new(MemStore::default()));
        last = Arc::clone(&state);
        let transport = Arc::new(TestTransport(Arc::clone(network), id));
        let node = Node::start(config, RealEnv, log, state, transport).await.expect("a node");
        network.nodes.lock().insert(id, node);
    }
    let leader = network.nodes.lock()[&1].clone();
    leader.initialize_region().await.expect("initialized");
    drop(leader.propose(envelope(0), TIMEOUT).await.expect("acknowledged"));
    (leader, last)
}

/// If the response to the last message of a snapshot transfer gets lost, the snapshot is neither
/// sent again nor installed twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_response_to_an_install_request_causes_no_second_transfer() {
    let network = Arc::new(TestNetwork::default());
    let (leader, state) =
        two_nodes(&network, SnapshotConfig { logs_since_last: 20, logs_to_keep: 0 }).await;
    for id in 1..=100 {
        drop(leader.propose(envelope(id), TIMEOUT).await.expect("acknowledged"));
    }
    leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
    let (follower, applied) = (network.nodes.lock()[&2].clone(), leader.state().applied);
    let mut tries = 0;
    while follower.state().applied < applied {
        tries += 1;
        assert!(tries < 3000, "the follower has only {} of {applied}", follower.state().applied);
        RealEnv.sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(network.chunks.load(Ordering::SeqCst), 1, "a small snapshot is one chunk");
    assert_eq!(network.installs.load(Ordering::SeqCst), 2, "the request was repeated");
    assert_eq!(state.installs(), 1, "the snapshot was installed once");
}

/// Leases and openraft's own `ReadIndex` rely on this: with several appends in flight, an
/// acknowledgement would count for the last one sent.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_append_with_entries_is_in_flight_at_a_time() {
    let network = Arc::new(TestNetwork::default());
    let (leader, _) = two_nodes(&network, SnapshotConfig::default()).await;
    leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
    leader.promote(2, TIMEOUT).await.expect("promoted");
    let proposers: Vec<_> = (0..30)
        .map(|proposer| {
            let leader = Arc::clone(&leader);
            RealEnv.start(async move {
                // Each proposer has its own pace, so that an append is usually in flight when the
                // next one is due.
                for round in 1..=20 {
                    RealEnv.sleep(Duration::from_micros(300 * proposer)).await;
                    let envelope = envelope(proposer * 100 + round);
                    let outcome = leader.propose(envelope, Duration::from_secs(20)).await;
                    drop(outcome.expect("acknowledged"));
                }
            })
        })
        .collect();
    for proposer in proposers {
        proposer.await.expect("the task ends");
    }
    assert!(network.appends.load(Ordering::SeqCst) > 20, "no appends were seen");
    assert_eq!(network.in_flight_max.load(Ordering::SeqCst), 1);
}

/// A node that joins while another one's addition is not committed yet waits for it. It is not
/// rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_added_concurrently_are_added_one_after_the_other() {
    let network = Arc::new(TestNetwork::default());
    let (leader, _) = two_nodes(&network, SnapshotConfig::default()).await;
    leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
    // From here on node 2 has to acknowledge an entry before it is committed.
    leader.promote(2, TIMEOUT).await.expect("promoted");
    let add = async |node: u64, address| leader.add_learner(node, address, TIMEOUT).await;
    let (third, fourth) = futures_util::join!(add(3, "127.0.0.1:3"), add(4, "127.0.0.1:4"));
    assert_eq!((third, fourth), (Ok(()), Ok(())));
    assert_eq!(leader.members().len(), 4);
}

/// The entry is in the log, so it can still be committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_members_that_loses_its_leader_is_not_reported_as_refused() {
    let network = Arc::new(TestNetwork::default());
    let (leader, _) = two_nodes(&network, SnapshotConfig::default()).await;
    leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
    leader.promote(2, TIMEOUT).await.expect("promoted");
    let _follower = network.nodes.lock().remove(&2);
    let stop = async {
        while !leader.has_member(3) {
            RealEnv.sleep(Duration::from_millis(10)).await;
        }
        leader.stop().await;
        std::future::pending().await
    };
    let added = tokio::select! {
        added = leader.add_learner(3, "127.0.0.1:3", TIMEOUT) => added,
        never = stop => never,
    };
    assert_eq!(added, Err(keyward_raft::MembershipError::Interrupted));
}

/// The members send nothing to a removed node. So the node asks them, and then excludes itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_that_is_removed_while_it_runs_finds_out() {
    let network = Arc::new(TestNetwork::default());
    let (leader, _) = two_nodes(&network, SnapshotConfig::default()).await;
    leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
    leader.promote(2, TIMEOUT).await.expect("promoted");
    let removed = network.nodes.lock()[&2].clone();
    assert_eq!(removed.fatal_error(), None);
    leader.remove(2, TIMEOUT).await.expect("removed");
    let commands = [initialize(RegionVersion::OLDEST), Command::RemoveNodeRoots { node: 2 }];
    for (id, command) in (1..).zip(commands) {
        let envelope = Envelope { command, ..envelope(id) };
        leader.propose(envelope, TIMEOUT).await.expect("acknowledged").expect("applied");
    }
    let mut tries = 0;
    while removed.fatal_error().is_none() {
        tries += 1;
        assert!(tries < 600, "the node does not know that it was removed");
        RealEnv.sleep(Duration::from_millis(100)).await;
    }
    let reason = removed.fatal_error().expect("a reason");
    assert!(reason.contains("node 2 was removed from this Region"), "{reason}");
    assert_eq!(leader.fatal_error(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_does_not_pass_a_page_of_a_feed_to_the_leader() {
    let network = Arc::new(TestNetwork::default());
    let (leader, _) = two_nodes(&network, SnapshotConfig::default()).await;
    leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
    let follower = network.nodes.lock()[&2].clone();
    drop(follower.propose(envelope(1), TIMEOUT).await.expect("acknowledged"));
    let command = Command::MergeFeed {
        from: "us-east-1".parse().expect("a Region"),
        cursor: Cursor::default(),
        keys: Vec::new(),
        principals: Vec::new(),
        authorities: Vec::new(),
        access_keys: Vec::new(),
        entities: Vec::new(),
        version: RegionVersion::default(),
    };
    let page = Envelope { command, ..envelope(2) };
    let proposed = follower.propose(page.clone(), TIMEOUT).await;
    assert!(matches!(proposed, Err(ProposeError::NotLeader)), "{proposed:?}");
    assert!(leader.state().outcome(&page.id).is_none());
    drop(leader.propose(page.clone(), TIMEOUT).await.expect("acknowledged"));
    assert!(leader.state().outcome(&page.id).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_commits_only_its_own_audit_head() {
    let network = Arc::new(TestNetwork::default());
    let (leader, _) = two_nodes(&network, SnapshotConfig::default()).await;
    leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
    leader.promote(2, TIMEOUT).await.expect("promoted");
    let follower = network.nodes.lock()[&2].clone();
    let head_of = |node| Envelope {
        command: Command::CommitAuditHead(AuditCommit { node, ..AuditCommit::default() }),
        ..envelope(node)
    };
    drop(follower.propose(head_of(2), TIMEOUT).await.expect("acknowledged"));
    follower.propose(head_of(1), Duration::from_millis(300)).await.expect_err("rejected");
    assert!(leader.state().outcome(&envelope(1).id).is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_without_a_lease_blames_a_missing_majority_only_if_it_has_peers() {
    for (has_peer, expected) in [(false, NotServing::NoLeaseAlone), (true, NotServing::NoLease)] {
        let network = Arc::new(TestNetwork::default());
        let (leader, _) = two_nodes(&network, SnapshotConfig::default()).await;
        if has_peer {
            leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
            leader.promote(2, TIMEOUT).await.expect("promoted");
        }
        leader.stop().await;
        let lease_ends = async {
            while leader.admit_now().err() != Some(NotServing::NoLease) {
                RealEnv.sleep(Duration::from_millis(20)).await;
            }
        };
        RealEnv.timeout(6 * TIMEOUT, lease_ends).await.expect("the lease ends");
        assert_eq!(leader.admit(TIMEOUT).await.err(), Some(expected));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_leader_that_has_not_applied_its_log_rejects_no_change_for_its_version() {
    let (network, log) = (Arc::new(TestNetwork::default()), Arc::new(MemStore::default()));
    let start = async |id, log: Arc<MemStore>| {
        let config = NodeConfig::new(id, format!("127.0.0.1:{id}"), Timers::DEFAULT);
        let transport = Arc::new(TestTransport(Arc::clone(&network), id));
        let node = Node::start(config, RealEnv, log, Arc::new(MemStore::default()), transport);
        let node = node.await.expect("a node");
        network.nodes.lock().insert(id, Arc::clone(&node));
        node
    };
    let (leader, follower) = (start(1, Arc::clone(&log)).await, start(2, Arc::default()).await);
    leader.initialize_region().await.expect("initialized");
    let first = Envelope { command: initialize(RegionVersion::NEWEST), ..envelope(1) };
    leader.propose(first, TIMEOUT).await.expect("acknowledged").expect("applied");
    leader.add_learner(2, "127.0.0.1:2", TIMEOUT).await.expect("added");
    leader.promote(2, TIMEOUT).await.expect("promoted");
    assert!(follower.wait_for(TIMEOUT, |state| state.version() == RegionVersion::NEWEST).await);

    // A power cut keeps the log, and can lose the whole state.
    leader.stop().await;
    start(1, log).await;
    let change = Envelope { command: Command::SetRootKinds(Default::default()), ..envelope(2) };
    follower.propose(change, TIMEOUT).await.expect("acknowledged").expect("applied");
}
