//! Checks whether nodes of the Region to restore are still running.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use keyward_connection::{Terminator, TlsFiles};
use keyward_env::RealEnv;
use keyward_model::NodeId;
use keyward_raft::{NodeStatus, fetch_status};
use keyward_server_grpc::GrpcTransport;
use keyward_terminal::Failure;

/// The timeout of a status request to a node.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the status of each member that responds.
pub async fn query_members(
    tls: &TlsFiles,
    members: &BTreeMap<NodeId, String>,
) -> Result<Vec<NodeStatus>, Failure> {
    let tls = Terminator::new(tls).map_err(Failure::from_error)?;
    let transport = Arc::new(GrpcTransport::new(tls));
    let requests = members.iter().map(|(node, address)| {
        let transport = Arc::clone(&transport);
        async move { fetch_status::<RealEnv>(&*transport, *node, address, STATUS_TIMEOUT).await }
    });
    Ok(futures_util::future::join_all(requests).await.into_iter().flatten().collect())
}

/// Describes the nodes that responded, for an error message.
pub fn describe(statuses: &[NodeStatus], members: &BTreeMap<NodeId, String>) -> String {
    let descriptions = statuses.iter().map(|status| {
        let at = members.get(&status.node).map_or("?", String::as_str);
        let role = match status.leader {
            Some(leader) if leader == status.node => "is the leader".to_owned(),
            Some(leader) => format!("follows node {leader}"),
            None => "has no leader".to_owned(),
        };
        format!(
            "node {} responds at {at}, {role}, and has applied log entry {}",
            status.node, status.applied
        )
    });
    descriptions.collect::<Vec<_>>().join("; ")
}
