//! A job that makes the calls of `keyward backup run --follow`, and a store. Both fail often.

use std::io::{self, Write};
use std::sync::Arc;

use keyward_service::{Changes, snapshot_error};
use keyward_snapshot::{Header, Part, Reader};
use parking_lot::Mutex;

use super::TIMEOUT;
use crate::cluster::{Cluster, operator};
use crate::rng::SimRng;
use crate::sleep;

/// What all jobs have stored.
#[derive(Default)]
pub(super) struct BackupStore {
    snapshots: Vec<(Header, Vec<u8>)>,
    parts: Vec<Part>,
    pub is_down: bool,
}

impl BackupStore {
    /// Returns the file with the newest state.
    pub fn fetch(&mut self) -> Result<Vec<u8>, String> {
        let number = |header: &Header| header.position().map(|it| it.number);
        let newest = self.snapshots.iter().max_by_key(|(header, _)| number(header));
        let (mut header, snapshot) = newest.ok_or("the store has no snapshot")?.clone();
        self.parts.sort_by_key(|part| number(part.header()));
        let mut file = Vec::new();
        for part in &self.parts {
            if number(part.header()) > number(&header) {
                header.advance(part).map_err(|why| format!("a part is unusable: {why}"))?;
                part.enclose(&mut file).map_err(|why| why.to_string())?;
            }
        }
        Ok([file, snapshot].concat())
    }
}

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
    pub cluster: Arc<Cluster>,
    pub store: Arc<Mutex<BackupStore>>,
    pub rng: SimRng,
}

impl Job {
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
                Err(_) => sleep(self.rng.between_ms(20, 300)).await,
            }
        }
    }

    async fn store_snapshot(&mut self, node: usize) -> Result<Header, String> {
        let saved = self.cluster.operate(node, |kms| async move {
            let (who, file) = (operator(), Download::default());
            let job =
                kms.operate("SaveSnapshot", &who, TIMEOUT, |call| kms.cluster.begin_snapshot(call));
            job.await?.write(file.clone()).await.map_err(|error| snapshot_error(&error))?;
            Ok(std::mem::take(&mut *file.0.lock()))
        });
        let file = saved.await?;
        let header = Reader::open(&file[..]).expect("a snapshot").header().clone();
        self.put(|store| store.snapshots.push((header.clone(), file))).await.map(|()| header)
    }

    /// Confirms `reached`, and stores what follows. Returns `None` if that needs a snapshot.
    async fn store_part(
        &mut self,
        node: usize,
        mut reached: Header,
    ) -> Result<Option<Header>, String> {
        let at = reached.position().expect("a Region with a journal");
        let read = self.cluster.operate(node, move |kms| async move {
            let (who, cluster) = (operator(), &kms.cluster);
            kms.operate("ConfirmBackup", &who, TIMEOUT, |call| cluster.confirm_backup(call, at))
                .await?;
            kms.operate("ReadChanges", &who, TIMEOUT, |call| {
                cluster.read_changes(call, at, &|| false)
            })
            .await
        });
        match read.await? {
            Changes::NeedsSnapshot => return Ok(None),
            Changes::Nothing => sleep(self.rng.between_ms(1, 10)).await,
            Changes::Part(bytes) => {
                let part = Part::parse(bytes).expect("a part");
                reached.advance(&part).expect("the next part");
                self.put(|store| store.parts.push(part)).await?;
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
