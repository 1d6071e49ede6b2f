//! The roots of simulated machines: devices that can be slow, unreachable or wrong, and a node's
//! record of its roots ([`SimRoots`]).

mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyward_env::Entropy;
use keyward_hsm::{
    Arena, MemoryRoot, RootError, RootFuture, RootId, RootKind, RootProvider, Secret,
};
use parking_lot::Mutex;

use crate::runtime::World;

pub use store::{CrashPoint, SimRoots, recorded_roots};

/// How long a slow device takes for any operation.
const SLOW: Duration = Duration::from_millis(500);

/// The prefix of the additional data that probes are wrapped with (`crates/server/hsm/src/watch.rs`).
const PROBE: &[u8] = b"keyward root probe";

/// The state of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeviceMode {
    /// The device responds at once.
    Healthy,
    /// The device responds after half a second.
    Slow,
    /// The device cannot be reached.
    Unreachable,
    /// The device unwraps to something else than was wrapped.
    Wrong,
}

#[derive(Clone, Copy, Debug)]
struct Device {
    mode: DeviceMode,
    /// When the device entered this mode.
    since: Duration,
}

/// The root devices that the nodes of a machine have used, by name.
#[derive(Debug)]
pub struct RootDevices {
    world: Arc<World>,
    seed: Vec<u8>,
    devices: Mutex<BTreeMap<String, Device>>,
    /// When a device last responded to a probe correctly. The grace period counts from then.
    last_response: Mutex<Duration>,
    /// Roots that the node has removed. Their response to a last probe does not count.
    removed: Mutex<BTreeSet<RootId>>,
}

impl RootDevices {
    /// Creates the devices of a machine. The same seed and name give the same root.
    #[must_use]
    pub fn new(world: Arc<World>, seed: Vec<u8>) -> Arc<Self> {
        let (devices, last_response, removed) = Default::default();
        Arc::new(Self { world, seed, devices, last_response, removed })
    }

    /// Returns the state of a device. An unused device is healthy.
    fn device(&self, name: &str) -> Device {
        let unused = Device { mode: DeviceMode::Healthy, since: Duration::ZERO };
        *self.devices.lock().entry(name.to_owned()).or_insert(unused)
    }

    /// Changes the mode of a device.
    pub fn set(&self, name: &str, mode: DeviceMode) {
        let since = self.world.now();
        self.devices.lock().insert(name.to_owned(), Device { mode, since });
    }

    /// Makes all devices healthy.
    pub fn repair(&self) {
        let names: Vec<String> = self.devices.lock().keys().cloned().collect();
        names.iter().for_each(|name| self.set(name, DeviceMode::Healthy));
    }

    /// Returns true if all devices have been healthy since `then`.
    #[must_use]
    pub fn healthy_since(&self, then: Duration) -> bool {
        let good = |device: &Device| device.mode == DeviceMode::Healthy && device.since <= then;
        self.devices.lock().values().all(good)
    }

    /// Returns when a device last responded to a probe correctly.
    #[must_use]
    pub fn last_response(&self) -> Duration {
        *self.last_response.lock()
    }

    /// Opens a device, which creates its root if it has none. An unreachable device cannot be
    /// opened, since only the device knows the id of its root.
    fn open(
        self: &Arc<Self>,
        name: &str,
        entropy: Arc<dyn Entropy>,
    ) -> Result<Arc<dyn RootProvider>, String> {
        if self.device(name).mode == DeviceMode::Unreachable {
            return Err(format!("root device {name} cannot be reached"));
        }
        let seed = [&self.seed, name.as_bytes()].concat();
        let inner = MemoryRoot::new(&seed, entropy, true).map_err(|e| e.to_string())?;
        self.removed.lock().remove(inner.identity());
        let (root_devices, wrapped) = (Arc::clone(self), Mutex::default());
        Ok(Arc::new(SimRoot { root_devices, name: name.to_owned(), inner, wrapped }))
    }
}

/// A wrapped secret and its additional data.
type Wrapped = (Vec<u8>, Vec<u8>);

/// A root in a device.
struct SimRoot {
    root_devices: Arc<RootDevices>,
    name: String,
    inner: MemoryRoot,
    /// The first two secrets that the device wrapped. In mode `Wrong`, it unwraps another one than
    /// requested.
    wrapped: Mutex<Vec<Wrapped>>,
}

impl SimRoot {
    /// Waits as long as the device takes. Returns true if the device responds correctly in its
    /// current mode.
    async fn respond(&self) -> Result<bool, RootError> {
        match self.root_devices.device(&self.name).mode {
            DeviceMode::Healthy => Ok(true),
            DeviceMode::Slow => {
                crate::sleep(SLOW).await;
                Ok(true)
            }
            DeviceMode::Unreachable => Err(RootError::Unavailable(self.name.clone())),
            DeviceMode::Wrong => Ok(false),
        }
    }
}

impl RootProvider for SimRoot {
    fn wrap<'a>(&'a self, plaintext: &'a Secret, aad: &'a [u8]) -> RootFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let right = self.respond().await?;
            let mut sealed = self.inner.wrap(plaintext, aad).await?;
            if !right {
                sealed.reverse();
            } else if self.wrapped.lock().len() < 2 {
                self.wrapped.lock().push((sealed.clone(), aad.to_vec()));
            }
            Ok(sealed)
        })
    }

    fn unwrap<'a>(
        &'a self,
        sealed: &'a [u8],
        aad: &'a [u8],
        arena: &'a Arc<Arena>,
    ) -> RootFuture<'a, Secret> {
        Box::pin(async move {
            if self.respond().await? {
                let secret = self.inner.unwrap(sealed, aad, arena).await?;
                let is_removed = self.root_devices.removed.lock().contains(self.identity());
                if aad.starts_with(PROBE) && !is_removed {
                    *self.root_devices.last_response.lock() = self.root_devices.world.now();
                }
                return Ok(secret);
            }
            let other = self.wrapped.lock().iter().find(|(other, _)| other != sealed).cloned();
            match other {
                Some((other, aad)) => self.inner.unwrap(&other, &aad, arena).await,
                None => Err(RootError::UnwrapFailed(self.identity().clone())),
            }
        })
    }

    fn identity(&self) -> &RootId {
        self.inner.identity()
    }

    fn kind(&self) -> RootKind {
        self.inner.kind()
    }

    fn health(&self) -> RootFuture<'_, ()> {
        Box::pin(async move { self.respond().await.map(drop) })
    }
}
