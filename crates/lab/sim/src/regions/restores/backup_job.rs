//! A job that makes the calls of `keyward backup run --follow`. It fails often, and so does its store.

use std::io::{self, Write};
use std::sync::Arc;

use keyward_model::ErrorCode;
use keyward_service::{Changes, StoreComparison, snapshot_error};
use keyward_snapshot::{Header, Part, Reader};
use parking_lot::Mutex;

use super::TIMEOUT;
use super::backup_store::{BackupStore, recovery_key};
use crate::cluster::{Cluster, operator};
use crate::rng::SimRng;
use crate::sleep;

#[derive(Clone, Default)]
struct Download(Arc<Mutex<Vec<u8>>>);

impl Write for Download {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(super) struct Job {
    cluster: Arc<Cluster>,
    store: Arc<Mutex<BackupStore>>,
    rng: SimRng,
    /// The last change of a part whose write has failed.
    unstored: Option<u64>,
}

impl Cluster {
    pub(super) async fn set_recovery_key(&self) -> Result<(), String> {
        let set = self.operate(0, |kms| async move {
            let (who, key) = (operator(), recovery_key().public_key());
            kms.operate("SetRecoveryKey", &who, TIMEOUT, |call| {
                kms.cluster.set_recovery_key(call, &key, None)
            })
            .await
        });
        set.await
    }

    /// Enables the backup rule. A backup job must be running meanwhile.
    pub(super) async fn enable_backup_rule(&self) -> Result<(), String> {
        let mut result = Ok(());
        for _ in 0..20 {
            let enabled = self.operate(0, |kms| async move {
                kms.operate("SetBackupRule", &operator(), TIMEOUT, |call| {
                    kms.cluster.set_backup_rule(call, true, "")
                })
                .await
            });
            result = enabled.await;
            if result.is_ok() {
                break;
            }
        }
        result.map_err(|why| format!("THE RULE STAYS OFF: {why}"))
    }
}

impl Job {
    pub fn new(cluster: &Arc<Cluster>, store: &Arc<Mutex<BackupStore>>, rng: SimRng) -> Self {
        Self { cluster: Arc::clone(cluster), store: Arc::clone(store), rng, unstored: None }
    }

    pub async fn run(mut self) {
        let mut reached = None;
        loop {
            let node = self.rng.index(self.cluster.initial_nodes());
            let next = match reached.clone() {
                Some(reached) => self.store_part(node, reached).await,
                None => self.store_snapshot(node).await.map(Some),
            };
            match next {
                // The job crashes before it confirms, and forgets where it was.
                Ok(_) if self.rng.permille(20) => {
                    reached = None;
                    sleep(self.rng.between_ms(0, 3000)).await;
                }
                Ok(next) => reached = next,
                Err(why) => {
                    self.store.lock().last_failure = why;
                    sleep(self.rng.between_ms(20, 300)).await;
                }
            }
        }
    }

    async fn store_snapshot(&mut self, node: usize) -> Result<Header, String> {
        // A draft is on the volume on which it was begun.
        let was_bare = self.store.lock().is_bare;
        let (mut header, mut file) = self.receive(node).await?;
        if self.compare(node).await?.has_noted_history {
            (header, file) = self.receive(node).await?;
        }
        let put = |store: &mut BackupStore| {
            store.snapshots.extend((store.is_bare == was_bare).then(|| (header.clone(), file)));
        };
        self.put(put).await?;
        self.compare(node).await?;
        let mut store = self.store.lock();
        (store.runs, self.unstored) = (store.runs + 1, None);
        if store.has(&header) { Ok(header) } else { Err("the snapshot has vanished".to_owned()) }
    }

    async fn compare(&self, node: usize) -> Result<StoreComparison, String> {
        let histories = self.store.lock().ends().into_iter().map(|(_, end)| end).collect();
        let compared = self.cluster.operate(node, |kms| async move {
            kms.operate("ReportStore", &operator(), TIMEOUT, |call| {
                kms.cluster.report_store(call, "store", histories)
            })
            .await
        });
        Some(compared.await?).filter(|it| !it.has_lost_backups).ok_or("it is lost".to_owned())
    }

    async fn receive(&self, node: usize) -> Result<(Header, Vec<u8>), String> {
        let saved = self.cluster.operate(node, |kms| async move {
            let (who, file) = (operator(), Download::default());
            let job =
                kms.operate("SaveSnapshot", &who, TIMEOUT, |call| kms.cluster.begin_snapshot(call));
            job.await?.write(file.clone()).await.map_err(|error| snapshot_error(&error))?;
            Ok(std::mem::take(&mut *file.0.lock()))
        });
        let file = saved.await?;
        let header = Reader::open(&file[..]).expect("a snapshot").header().clone();
        Ok((header, file))
    }

    /// Confirms `reached`, and stores what follows. Returns `None` if that needs a snapshot.
    async fn store_part(
        &mut self,
        node: usize,
        mut reached: Header,
    ) -> Result<Option<Header>, String> {
        let at = reached.position().expect("a Region with a journal");
        let read = self.cluster.try_operate(node, move |kms| async move {
            let (who, cluster) = (operator(), &kms.cluster);
            kms.operate("ConfirmBackup", &who, TIMEOUT, |call| cluster.confirm_backup(call, at))
                .await?;
            kms.operate("ReadChanges", &who, TIMEOUT, |call| {
                cluster.read_changes(call, at, &|| false)
            })
            .await
        });
        match read.await {
            Err(error) if error.code == ErrorCode::KMSInvalidStateException => return Ok(None),
            Err(error) => return Err(error.to_string()),
            Ok(Changes::NeedsSnapshot) => return Ok(None),
            Ok(Changes::Nothing) if self.unstored.is_some() => return Ok(None),
            Ok(Changes::Nothing) => sleep(self.rng.between_ms(1, 10)).await,
            Ok(Changes::Part(bytes)) => {
                let (part, before) = (Part::parse(bytes).expect("a part"), reached.clone());
                reached.advance(&part).expect("the next part");
                let last = reached.standing().number();
                let is_new_stretch = reached.lineage != before.lineage;
                if (is_new_stretch && self.store.lock().is_ahead_of(&before))
                    || self.unstored.replace(last).is_some_and(|it| last < it || is_new_stretch)
                {
                    return Ok(None);
                }
                self.put(|store| store.parts.push(part)).await?;
                self.unstored = None;
                let store = self.store.lock();
                if !store.has(&before) || !store.has(&reached) {
                    return Ok(None);
                }
            }
        }
        Ok(Some(reached))
    }

    async fn put(&mut self, write: impl FnOnce(&mut BackupStore)) -> Result<(), String> {
        sleep(self.rng.between_ms(1, 150)).await;
        let mut store = self.store.lock();
        if store.is_down {
            return Err("the store is down".to_owned());
        }
        write(&mut store);
        if self.rng.permille(50) { Err("the response is lost".to_owned()) } else { Ok(()) }
    }
}
