//! The status of the cluster.

use std::time::Duration;

use keyward_env::sabotage::{Bug, on};
use keyward_model::{KmsError, NodeId, Timestamp};
use keyward_raft::NodeEnv;
use keyward_raft::{Member, NodeStatus, NotServing};
use keyward_state::{Purpose, RegionVersion};

use super::Cluster;
use super::findings::{BEHIND_TEXT, LAG_MAX};
use crate::access::call::OperatorCall;
use crate::certificates::expiry::operators_expire;
use crate::errors::not_initialized;
use crate::messages::{AppRequest, AppResponse, DiskSpace, NodeFaults};

/// How long a node may take to report its status.
pub(crate) const STATUS_TIMEOUT: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The status of the cluster, for operators.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct ClusterStatus {
    pub region: String,
    pub region_id: String,
    pub leader: Option<NodeId>,
    pub nodes: Vec<MemberStatus>,
    pub keys: usize,
    pub active_domain_key: String,
    pub domain_keys: usize,
    pub purpose: Purpose,
    /// The current Region time.
    pub time: Timestamp,
    /// How far a development Region has advanced its clock, for rehearsals.
    pub clock_offset_ms: i64,
    /// Whether a change of the voters is in progress. Until it ends, each decision needs a majority
    /// of the old voters and a majority of the new ones.
    pub voters_change: bool,
    /// When the last certificate of an operator expires.
    pub operators_expire: Option<Timestamp>,
    pub version: RegionVersion,
    /// Whether the Region is a copy that was restored only to test a backup.
    pub is_rehearsal: bool,
    pub former_authorities: usize,
    /// When clients stop accepting the keys that nodes have replaced.
    pub former_node_certificates: Vec<(NodeId, Timestamp)>,
    pub signing_keys_end: Option<Timestamp>,
    pub fault_rules: Vec<std::sync::Arc<keyward_state::FaultRule>>,
    pub risks: Vec<super::risks::RiskStatus>,
}

/// The status of one node. `status` is None if the node does not respond.
#[derive(Debug)]
#[allow(missing_docs)]
pub struct MemberStatus {
    pub node: NodeId,
    pub address: String,
    pub voter: bool,
    pub roots: Vec<String>,
    /// The offset of the node's wall clock from the median, as the leader measures it.
    pub clock_off_ms: Option<i64>,
    pub certificate_expires: Option<Timestamp>,
    pub status: Option<NodeStatus>,
    /// The newest Region version that the node's binary can run.
    pub newest_version: Option<RegionVersion>,
    pub faults: NodeFaults,
    /// Whom the node waits for, if it is locked.
    pub waits_for: Option<String>,
}

impl<E: NodeEnv> Cluster<E> {
    /// Returns the status of the cluster, as this node and its peers see it. This works without a
    /// lease, because operators need the status most when no node has a lease.
    pub async fn cluster_status(&self, call: OperatorCall) -> Result<ClusterStatus, KmsError> {
        let state = call.state;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let members = self.host.node.members();
        let requests =
            members.iter().map(|member| self.host.node.status_of(member, STATUS_TIMEOUT));
        let statuses = futures_util::future::join_all(requests);
        let faults = members.iter().map(|member| self.faults_of(member));
        let (statuses, versions, mut faults) = futures_util::join!(
            statuses,
            self.newest_versions(&members, STATUS_TIMEOUT),
            futures_util::future::join_all(faults)
        );
        let patience = LAG_MAX.min(self.host.remaining(call.deadline) / 2);
        let mut second_looks = Vec::new();
        for ((member, status), faults) in members.iter().zip(&statuses).zip(&mut faults) {
            if let Some(status) =
                status.as_ref().filter(|it| it.applied < it.fence && faults.outage.is_none())
            {
                second_looks.push(self.note_if_behind((member, status.fence), patience, faults));
            }
        }
        futures_util::future::join_all(second_looks).await;
        self.check_not_retired()?;
        let clocks: Vec<(NodeId, i64)> = statuses
            .iter()
            .flatten()
            .flat_map(|status| status.clock_offsets_ms.iter().copied())
            .collect();
        let locks = members
            .iter()
            .zip(&statuses)
            .map(|(member, status)| self.lock_of(member, status.is_some()));
        let locks = futures_util::future::join_all(locks).await;
        let nodes = members
            .iter()
            .zip(statuses.into_iter().zip(locks))
            .zip(versions.into_iter().zip(faults))
            .map(|((member, (status, waits_for)), (newest_version, faults))| MemberStatus {
                node: member.node,
                address: member.address.clone(),
                voter: member.voter,
                roots: state.roots_of(member.node).map(|root| root.id.to_string()).collect(),
                clock_off_ms: clocks
                    .iter()
                    .find(|(node, _)| *node == member.node)
                    .map(|(_, off)| *off),
                certificate_expires: state.node_certificates.get(&member.node).map(|c| c.not_after),
                status,
                newest_version,
                faults,
                waits_for,
            })
            .collect();
        Ok(ClusterStatus {
            region: facts.region.to_string(),
            region_id: hex::encode(facts.region_id),
            leader: self.host.node.leader_id(),
            nodes,
            keys: state.key_count(),
            fault_rules: state.fault_rules.active(self.host.now()).cloned().collect(),
            active_domain_key: facts.active_domain_key.to_string(),
            domain_keys: state.domain_keys.len(),
            purpose: facts.purpose,
            time: self.host.node.region_now(),
            clock_offset_ms: state.clock_offset_ms,
            voters_change: self.host.node.in_joint_consensus(),
            operators_expire: operators_expire(&state),
            version: state.version(),
            is_rehearsal: state.is_rehearsal(),
            former_authorities: state
                .former_authorities()
                .get(&facts.region_id)
                .map_or(0, Vec::len),
            former_node_certificates: self.former_node_certificates(&state),
            signing_keys_end: state.signing_keys_end(),
            risks: self.risks(&state),
        })
    }

    /// Reports a member that does not reach its fence in time. Its own findings lack that if it has just
    /// started.
    async fn note_if_behind(
        &self,
        (member, fence): (&Member, u64),
        patience: Duration,
        faults: &mut NodeFaults,
    ) {
        let catches_up = async {
            while self
                .host
                .node
                .status_of(member, STATUS_TIMEOUT)
                .await
                .is_none_or(|it| it.applied < fence)
            {
                self.host.env().sleep(POLL_INTERVAL).await;
            }
        };
        if !on(Bug::LeaseMeansHealthy)
            && self.host.env().timeout(patience, catches_up).await.is_none()
        {
            faults.outage = Some(BEHIND_TEXT.to_owned());
        }
    }

    /// Returns the faults of a member.
    pub(super) async fn faults_of(&self, member: &Member) -> NodeFaults {
        if member.node == self.host.node.id() {
            return self.own_faults();
        }
        let request = AppRequest::Faults(());
        match self.host.call_peer(member.node, &member.address, &request, STATUS_TIMEOUT).await {
            Ok(AppResponse::Faults(faults)) => faults,
            _ => NodeFaults {
                outage: Some("it does not report its faults".to_owned()),
                ..NodeFaults::default()
            },
        }
    }

    /// Returns what has failed on this node.
    #[must_use]
    pub fn own_faults(&self) -> NodeFaults {
        if on(Bug::LeaseMeansHealthy) {
            return NodeFaults::default();
        }
        let (hsm, roots) = (&self.host.hsm, self.list_roots());
        let failing = roots.iter().filter(|root| root.is_failing());
        let failing_roots: Vec<_> = failing.map(|root| root.id.to_string()).collect();
        let state = self.host.node.state();
        let closed = state.region.as_ref().map(|facts| facts.active_domain_key);
        let closed = closed.filter(|id| !hsm.has_domain_key(*id));
        // A new node's root can be healthy, and still have no copy.
        let is_sealed = closed.is_some_and(|id| {
            let mut working = roots.iter().filter(|root| !root.is_failing());
            working.all(|root| state.domain_keys_without(&root.id).contains(&id))
        });
        // A fault can have become another one since the last round.
        self.update_findings(&self.host.node.state());
        let findings = self.observations.lock().findings.clone();
        let audit = self.host.audit.failing();
        let lacks_time = matches!(self.host.node.admit_now(), Err(NotServing::NoTime));
        let outage = (audit.map(|why| format!("cannot write the audit trail: {why}")))
            .or_else(|| hsm.check_available().err().map(|error| error.to_string()))
            .or_else(|| is_sealed.then(|| "no root opens the domain key".to_owned()))
            .or_else(|| lacks_time.then(|| "it does not know Region time yet".to_owned()))
            .or_else(|| findings.get(super::findings::BEHIND).cloned())
            .or_else(|| self.pause());
        let findings = findings.into_iter().map(|(name, text)| (name.to_owned(), text)).collect();
        let (material_checked, mut disks) = (self.material_checked(), self.disks.lock().clone());
        if state.version() < RegionVersion::RISKS {
            disks.iter_mut().for_each(|disk| disk.file_system = None);
        }
        NodeFaults { outage, failing_roots, findings, material_checked, disks }
    }

    /// Sets the space that this node reports in its status.
    pub fn note_disks(&self, disks: Vec<DiskSpace>) {
        *self.disks.lock() = disks;
    }
}
