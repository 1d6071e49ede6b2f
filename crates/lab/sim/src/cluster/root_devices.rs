//! The roots of machines: their devices, the record of them, and crashes between two steps of a
//! change.

use super::*;

/// How long the supervisor waits before it restarts a process.
const RESTART: Duration = Duration::from_secs(1);

impl Cluster {
    pub(super) fn record_store(&self, index: usize) -> (MemStore, Arc<RootDevices>) {
        let machine = &self.machines.lock()[index];
        (machine.record_store.clone(), Arc::clone(&machine.root_devices))
    }

    /// Returns the root devices of machine `index`.
    #[must_use]
    pub fn root_devices(&self, index: usize) -> Arc<RootDevices> {
        self.record_store(index).1
    }

    /// Returns the roots in the record of machine `index`, with the names of their devices.
    #[must_use]
    pub fn recorded_roots(&self, index: usize) -> Vec<(RootId, String)> {
        recorded_roots(&self.record_store(index).0)
    }

    /// Returns how long ago a root of machine `index` last responded. If none has responded since
    /// the node started, returns how long ago that was.
    #[must_use]
    pub fn roots_silent_for(&self, index: usize) -> Duration {
        let machine = &self.machines.lock()[index];
        self.world.now().saturating_sub(machine.root_devices.last_response().max(machine.booted))
    }

    /// Sets how often a process crashes between two steps of a change of roots, in a thousand.
    pub fn set_crash_rate(&self, permille: u64) {
        self.crash_rng.lock().1 = permille;
    }

    /// Returns the function that decides between two steps whether the process crashes.
    pub(super) fn crash_point(self: &Arc<Self>, index: usize) -> CrashPoint {
        let this = Arc::downgrade(self);
        Arc::new(move || {
            let Some(this) = this.upgrade() else { return false };
            let crash = {
                let (rng, permille) = &mut *this.crash_rng.lock();
                let dies = rng.permille(*permille);
                dies.then(|| if rng.permille(500) { CrashKind::Kill } else { CrashKind::PowerCut })
            };
            if let Some(crash) = crash {
                this.restart_soon(index, crash);
            }
            crash.is_some()
        })
    }

    /// Ends the process, and starts it again like a supervisor.
    pub fn restart_soon(self: &Arc<Self>, index: usize, crash: CrashKind) {
        let (this, process) = (Arc::clone(self), self.process(index));
        self.world.after(Duration::ZERO, move || {
            if this.process(index) != process {
                return;
            }
            this.kill(index, crash);
            let again = Arc::clone(&this);
            this.world.after(RESTART, move || {
                if again.process(index).is_none() {
                    again.boot(index);
                }
            });
        });
    }
}
