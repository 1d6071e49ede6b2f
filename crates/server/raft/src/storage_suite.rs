//! openraft's own tests of a log and a state machine, on RocksDB.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use crate::types::NodeEnv;
use futures_util::Stream;
use keyward_env::RealEnv;
use keyward_state::{Store, Table, Timers};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{SnapshotMetaOf, SnapshotOf};
use openraft::{OptionalSend, StorageError};
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::lease::LeaseManager;
use crate::log_store::LogStore;
use crate::rocks::RocksStore;
use crate::state_machine::{CheckpointBuilder, Position, StateMachine, load};
use crate::types::{SnapshotData, TypeConfig};

type Types = TypeConfig<RealEnv>;

/// The suite hands one node's snapshot to another. This copies its files first, as the network does.
struct Receiver<E: NodeEnv>(StateMachine<E>, Arc<dyn Store>);

impl<E: NodeEnv> RaftStateMachine<TypeConfig<E>> for Receiver<E> {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = CheckpointBuilder;

    async fn applied_state(&mut self) -> io::Result<Position> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig<E>>>> + Unpin + OptionalSend,
    {
        self.0.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> CheckpointBuilder {
        self.0.get_snapshot_builder().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<TypeConfig<E>>,
        sent: SnapshotData,
    ) -> io::Result<()> {
        let SnapshotData::Local(checkpoint) = sent else { panic!("the suite sends checkpoints") };
        let mut install = self.1.begin_install()?;
        for (file, bytes) in checkpoint.files() {
            install.write(&file, 0, &checkpoint.read(&file, 0, bytes.try_into().unwrap())?)?;
        }
        self.0
            .install_snapshot(meta, SnapshotData::Received(Arc::new(Mutex::new(Some(install)))))
            .await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<TypeConfig<E>, SnapshotData>>> {
        self.0.get_current_snapshot().await
    }
}

struct Stores;

impl StoreBuilder<Types, LogStore<RealEnv>, Receiver<RealEnv>, TempDir> for Stores {
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore<RealEnv>, Receiver<RealEnv>), StorageError<Types>> {
        let directory = TempDir::new().unwrap();
        let open = |name: &str, tables: &'static [Table]| -> Arc<dyn Store> {
            Arc::new(RocksStore::open(&directory.path().join(name), tables).unwrap())
        };
        let (log, rows) = (open("log", &Table::LOG), open("state", &Table::STATE));
        let leases = Arc::new(LeaseManager::new(0, 1, Timers::DEFAULT, Duration::ZERO));
        let (state, position) = load(&*rows).unwrap();
        let log =
            LogStore::open(0, RealEnv, log, Arc::clone(&leases), position.clone(), Arc::default())
                .unwrap();
        let (machine, ..) =
            StateMachine::new(RealEnv, Arc::clone(&rows), leases, log.clone(), state, position);
        Ok((directory, log, Receiver(machine, rows)))
    }
}

#[tokio::test]
async fn the_stores_pass_the_suite_of_openraft() {
    Box::pin(Suite::test_all(Stores)).await.unwrap();
}
