//! A node's record of its roots on disk. It is written in the same steps as in
//! `crates/server/node/src/roots.rs`: the new record replaces the old one, then the directory is
//! synced. The process may crash between any two steps.

use std::sync::{Arc, Weak};
use std::time::Duration;

use keyward_env::Env;
use keyward_hsm::{Hsm, RootId, RootProvider, SecretVec};
use keyward_model::{PrincipalArn, Reason};
use keyward_raft::BoxFuture;
use keyward_service::{RootStore, StoredRoot};
use keyward_state::{Batch, MemStore, Store, Table, codec};
use parking_lot::Mutex;

use super::RootDevices;
use crate::env::SimEnv;

/// The key of the record in the machine's directory.
const RECORD: &[u8] = b"roots";
/// The pause before another attempt to open an unavailable root. Shorter than in the server, since
/// runs are short.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// A recorded root: its id, and the name of its device.
type Entry = (RootId, String);

/// A point at which the process may crash. Returns true if it does.
pub type CrashPoint = Arc<dyn Fn() -> bool + Send + Sync>;

/// The roots of a node, for one boot.
pub struct SimRoots {
    env: SimEnv,
    directory: MemStore,
    root_devices: Arc<RootDevices>,
    crash_point: CrashPoint,
    /// Held during a change, so that changes do not overlap.
    change_lock: tokio::sync::Mutex<()>,
    entries: Mutex<Vec<Entry>>,
}

fn read(directory: &MemStore) -> Result<Option<Vec<Entry>>, String> {
    let row = directory.get(Table::Meta, RECORD).map_err(|e| e.to_string())?;
    row.map(|row| codec::decode(&row)).transpose().map_err(|e| e.to_string())
}

/// Returns the roots in a machine's record, with the names of their devices.
#[must_use]
pub fn recorded_roots(directory: &MemStore) -> Vec<(RootId, String)> {
    read(directory).ok().flatten().unwrap_or_default()
}

impl SimRoots {
    /// Opens the roots on record, or the device `first` at the first start. One root is enough to
    /// start.
    pub async fn open(
        env: SimEnv,
        (directory, root_devices): (MemStore, Arc<RootDevices>),
        first: &str,
        crash_point: CrashPoint,
    ) -> Result<(Arc<Self>, Vec<Arc<dyn RootProvider>>), String> {
        let recorded_roots = read(&directory)?;
        let (change_lock, entries) = (tokio::sync::Mutex::new(()), Mutex::default());
        let roots = Self { env, directory, root_devices, crash_point, change_lock, entries };
        let mut open = Vec::new();
        match recorded_roots {
            None => {
                // If the device is unreachable, a later start creates the root.
                let Ok(root) = roots.root_devices.open(first, roots.env.entropy()) else {
                    return Ok((Arc::new(roots), open));
                };
                roots.save(vec![(root.identity().clone(), first.to_owned())]).await?;
                open.push(root);
            }
            Some(entries) => {
                open.extend(entries.iter().filter_map(|entry| roots.open_entry(entry)));
                *roots.entries.lock() = entries;
            }
        }
        Ok((Arc::new(roots), open))
    }

    fn open_entry(&self, (id, name): &Entry) -> Option<Arc<dyn RootProvider>> {
        let root = self.root_devices.open(name, self.env.entropy()).ok()?;
        (root.identity() == id).then_some(root)
    }

    /// Marks a point between two steps, at which the process may crash.
    async fn maybe_crash(&self) {
        if (self.crash_point)() {
            std::future::pending::<()>().await;
        }
    }

    async fn save(&self, entries: Vec<Entry>) -> Result<(), String> {
        self.maybe_crash().await;
        let (directory, row) = (self.directory.clone(), codec::encode(&entries));
        let mut batch = Batch::default();
        batch.put(Table::Meta, RECORD, row);
        let renamed = self.env.blocking(move || directory.write(batch, false)).await;
        renamed.map_err(|e| e.to_string())?;
        self.maybe_crash().await;
        let directory = self.directory.clone();
        let synced = self.env.blocking(move || directory.write(Batch::default(), true)).await;
        synced.map_err(|e| e.to_string())?;
        self.maybe_crash().await;
        *self.entries.lock() = entries;
        Ok(())
    }

    /// Retries the roots that could not be opened, for as long as the node runs.
    pub async fn retry(self: Arc<Self>, hsm: Weak<Hsm>) {
        loop {
            crate::sleep(RETRY_INTERVAL).await;
            let Some(hsm) = hsm.upgrade() else { return };
            let open: Vec<RootId> = hsm.roots().into_iter().map(|status| status.id).collect();
            let entries = self.entries.lock().clone();
            for entry in entries.iter().filter(|(id, _)| !open.contains(id)) {
                if let Some(root) = self.open_entry(entry) {
                    // The root may have been added meanwhile.
                    let _ = hsm.add_root(root);
                }
            }
        }
    }
}

impl RootStore for SimRoots {
    fn list(&self) -> Vec<StoredRoot> {
        let entries = self.entries.lock();
        let stored = |(id, name): &(RootId, String)| StoredRoot {
            id: id.clone(),
            location: name.clone(),
            shares: Vec::new(),
        };
        entries.iter().map(stored).collect()
    }

    /// `spec` is the name of the device.
    fn add(
        &self,
        spec: String,
        _: Vec<PrincipalArn>,
    ) -> BoxFuture<'_, Result<Arc<dyn RootProvider>, String>> {
        Box::pin(async move {
            let _guard = self.change_lock.lock().await;
            let root = self.root_devices.open(&spec, self.env.entropy())?;
            let id = root.identity().clone();
            let mut entries = self.entries.lock().clone();
            if entries.iter().any(|(known, _)| *known == id) {
                return Err(format!("this node has root {id} already"));
            }
            entries.push((id, spec));
            self.save(entries).await?;
            Ok(root)
        })
    }

    fn forget(&self, id: RootId) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let _guard = self.change_lock.lock().await;
            let mut entries = self.entries.lock().clone();
            entries.retain(|(known, _)| *known != id);
            self.save(entries).await?;
            self.root_devices.removed.lock().insert(id);
            Ok(())
        })
    }

    fn submit_share(
        &self,
        _: RootId,
        _: SecretVec,
    ) -> BoxFuture<'_, Result<(u8, u8), (String, Reason)>> {
        Box::pin(std::future::ready(Err((
            "simulated roots are not split into shares".to_owned(),
            Reason::Plain,
        ))))
    }

    fn take_share(
        &self,
        _: RootId,
        _: PrincipalArn,
    ) -> BoxFuture<'_, Result<(u8, String, u8), String>> {
        Box::pin(std::future::ready(Err("simulated roots are not split into shares".to_owned())))
    }
}
