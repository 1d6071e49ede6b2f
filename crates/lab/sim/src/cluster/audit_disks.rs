//! The disks of audit trails.

use keyward_state::{Store, Table};

use super::*;

/// Returns the audit disk of a machine after a power cut.
pub(super) fn after_power_cut(machine: &Machine, rng: &mut SimRng, now: Duration) -> AuditDisk {
    if let Some(since) = machine.halted_since {
        machine.audit.add_disturbance(since, now);
    }
    machine.audit.power_cut(now, rng)
}

impl Cluster {
    /// Returns the audit disk of machine `index`.
    #[must_use]
    pub fn audit_disk(&self, index: usize) -> AuditDisk {
        self.machines.lock()[index].audit.clone()
    }

    /// Notes that the process of machine `index` runs, or runs again.
    pub(super) fn note_running(&self, index: usize) {
        let machine = &mut self.machines.lock()[index];
        if let Some(since) = machine.halted_since.take() {
            machine.audit.add_disturbance(since, self.world.now());
        }
    }

    /// Returns all 32-byte values that nodes have drawn from their entropy, such as keys.
    pub fn generated_keys(&self) -> Vec<[u8; 32]> {
        self.generated_keys.lock().clone()
    }

    /// Returns all rows in the databases of machine `index`, by the name of their table.
    pub fn rows(&self, index: usize) -> Vec<(String, Vec<u8>)> {
        let node = self.id(index);
        let stores = [
            (self.state_store(index), Table::STATE.as_slice()),
            (self.log_store(index), Table::LOG.as_slice()),
        ];
        let mut named_rows = Vec::new();
        for (store, tables) in stores {
            for table in tables {
                let mut bytes = Vec::new();
                let scanned = store.scan(*table, &mut |key, value| {
                    bytes.extend_from_slice(key);
                    bytes.extend_from_slice(value);
                    Ok(())
                });
                if scanned.is_ok() {
                    named_rows.push((format!("table {} of node {node}", table.name()), bytes));
                }
            }
        }
        named_rows
    }
}
