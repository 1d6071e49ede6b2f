//! Makes the Region's budget follow the memory of its smallest node.

use std::time::Duration;

use keyward_model::KmsError;
use keyward_model::limits::{BUDGET_BYTES, REGION_BUDGET_BYTES_DEFAULT};
use keyward_raft::NodeEnv;
use keyward_state::{Command, Purpose, RegionVersion};

use super::Cluster;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns half of a node's memory. The kernel keeps a varying part of the nominal size, so the result is
/// rounded up, by less than an eighth.
fn spare_bytes(memory: u64) -> u64 {
    let half = (memory / 2).clamp(*BUDGET_BYTES.start(), REGION_BUDGET_BYTES_DEFAULT);
    half.next_multiple_of(1 << (half.ilog2() - 3))
}

impl<E: NodeEnv> Cluster<E> {
    /// Tells a production Region how much memory this node has, unless it knows.
    pub async fn report_memory(&self, memory: u64) -> Result<(), KmsError> {
        let (node, bytes) = (self.host.node.id(), spare_bytes(memory));
        let is_due = {
            let state = self.host.node.state();
            state.version() >= RegionVersion::RISKS
                && state.region.as_ref().is_some_and(|it| it.purpose == Purpose::Production)
                && state.node_certificates.contains_key(&node)
                && state.spare_bytes_of(node) != bytes
        };
        if is_due {
            let deadline = self.host.env().boot_now() + TIMEOUT;
            self.host.change(deadline, Command::ReportMemory { node, bytes }).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_spares_half_of_its_nominal_memory() {
        for (memory_mib, spare_mib) in
            [(0, 1), (512, 256), (3914, 2048), (15_990, 8192), (24_030, 12_288), (1 << 30, 12_288)]
        {
            assert_eq!(spare_bytes(memory_mib << 20), spare_mib << 20, "{memory_mib}");
        }
    }
}
