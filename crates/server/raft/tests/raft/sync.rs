//! Tests that the sync comes before the acknowledgement. `kill -9` would prove nothing, since the
//! page cache survives it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_model::Timestamp;
use keyward_raft::{Node, NodeConfig, ProposeError};
use keyward_state::{
    Batch, Checkpoint, Command, Envelope, Install, MemStore, RowVisitor, SnapshotReader, Store,
    Table, Timers,
};

use crate::no_peers::NoPeers;

/// The deadline of what must happen eventually, on a busy machine too.
const PATIENCE: Duration = Duration::from_secs(60);

/// A store whose syncs can be delayed, or made to fail.
#[derive(Clone, Default)]
struct GatedStore {
    inner: MemStore,
    blocked: Arc<AtomicBool>,
    failing: Arc<AtomicBool>,
    waiting: Arc<AtomicU64>,
}

impl Store for GatedStore {
    fn get(&self, table: Table, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        self.inner.get(table, key)
    }

    fn scan(&self, table: Table, visit: RowVisitor<'_>) -> io::Result<()> {
        self.inner.scan(table, visit)
    }

    fn read_snapshot(&self, read: SnapshotReader<'_>) -> io::Result<()> {
        self.inner.read_snapshot(read)
    }

    fn write(&self, batch: Batch, sync: bool) -> io::Result<()> {
        if sync {
            self.waiting.fetch_add(1, Ordering::SeqCst);
            while self.blocked.load(Ordering::SeqCst) {
                std::thread::yield_now();
            }
            if self.failing.load(Ordering::SeqCst) {
                return Err(io::Error::other("the disk failed"));
            }
        }
        self.inner.write(batch, sync)
    }

    fn checkpoint(&self) -> io::Result<Arc<dyn Checkpoint>> {
        self.inner.checkpoint()
    }

    fn purge(&self, tables: &[Table]) -> io::Result<()> {
        self.inner.purge(tables)
    }

    fn begin_install(&self) -> io::Result<Box<dyn Install>> {
        self.inner.begin_install()
    }
}

async fn start(log: Arc<dyn Store>, state: Arc<dyn Store>) -> Arc<Node<RealEnv>> {
    let config = NodeConfig::new(1, "127.0.0.1:1".to_owned(), Timers::QUICK);
    Node::start(config, RealEnv, log, state, Arc::new(NoPeers)).await.expect("a node")
}

/// A command whose outcome does not matter. It is rejected before the Region is initialized, and
/// the rejection is its outcome.
fn envelope(id: u8) -> Envelope {
    let key = keyward_model::KeyId::from_random([1; 16]);
    Envelope::new([id; 16], Timestamp(0), Command::CancelDeletion { key })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn change_is_acknowledged_only_after_the_sync_that_covers_it() {
    let (log, state) = (GatedStore::default(), MemStore::default());
    let node = start(Arc::new(log.clone()), Arc::new(state.clone())).await;
    node.initialize_region().await.expect("initialized");
    drop(node.propose(envelope(1), PATIENCE).await.expect("acknowledged"));
    assert_eq!(log.inner.unsynced(), 0);

    log.blocked.store(true, Ordering::SeqCst);
    let before = log.waiting.load(Ordering::SeqCst);
    let proposer = Arc::clone(&node);
    let mut pending = RealEnv.start(async move { proposer.propose(envelope(2), PATIENCE).await });
    while log.waiting.load(Ordering::SeqCst) == before {
        RealEnv.sleep(Duration::from_millis(1)).await;
    }
    let early = RealEnv.timeout(Duration::from_millis(300), &mut pending).await;
    assert!(early.is_none(), "acknowledged before its sync had finished");
    log.blocked.store(false, Ordering::SeqCst);
    drop(pending.await.expect("the task ends").expect("acknowledged"));

    // After a power cut the acknowledged change is still there.
    node.stop().await;
    let again = start(Arc::new(log.inner.crash(0)), Arc::new(state.crash(0))).await;
    let end = RealEnv.boot_now() + PATIENCE;
    while again.state().outcome(&[2; 16]).is_none() {
        assert!(RealEnv.boot_now() < end, "an acknowledged change was lost");
        RealEnv.sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disk_that_does_not_sync_stops_the_node_and_acknowledges_nothing() {
    let log = GatedStore::default();
    let node = start(Arc::new(log.clone()), Arc::new(MemStore::default())).await;
    node.initialize_region().await.expect("initialized");
    drop(node.propose(envelope(1), PATIENCE).await.expect("acknowledged"));
    log.failing.store(true, Ordering::SeqCst);
    let rejected = node.propose(envelope(2), Duration::from_secs(1)).await;
    assert_eq!(rejected, Err(ProposeError::Unknown));
    let end = RealEnv.boot_now() + PATIENCE;
    while node.fatal_error().is_none() {
        assert!(RealEnv.boot_now() < end, "the failure was not noticed");
        RealEnv.sleep(Duration::from_millis(10)).await;
    }
    assert!(node.fatal_error().is_some_and(|error| error.contains("the disk failed")));
}
