//! **No row contradicts another**, on any node.

use crate::cluster::Cluster;

/// Returns the first violation.
pub(super) fn violation(cluster: &Cluster) -> Option<String> {
    cluster.members().into_iter().find_map(|index| {
        let found = cluster.running(index)?.kms.node().state().contradictions().pop()?;
        Some(format!("ROWS CONTRADICT EACH OTHER on node {}: {found}", cluster.id(index)))
    })
}
