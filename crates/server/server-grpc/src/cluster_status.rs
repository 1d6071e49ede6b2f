//! The status of the cluster, as operators receive it.

use keyward_api::date;
use keyward_proto::v1;
use keyward_service::{ClusterStatus, DiskSpace, RiskStatus};

/// Returns the response of ClusterStatus.
#[must_use]
pub fn status_response(cluster: ClusterStatus) -> v1::ClusterStatusResponse {
    v1::ClusterStatusResponse {
        settings: String::new(),
        region: cluster.region,
        region_id: cluster.region_id,
        leader_id: cluster.leader,
        nodes: cluster
            .nodes
            .into_iter()
            .map(|member| {
                let reachable = member.status.is_some();
                let status = member.status.unwrap_or_default();
                v1::NodeStatus {
                    node_id: member.node,
                    address: member.address,
                    role: if member.voter { "voter" } else { "learner" }.to_owned(),
                    leader: cluster.leader == Some(member.node),
                    reachable,
                    term: status.term,
                    last_log: status.last_log,
                    committed: status.committed,
                    applied: status.applied,
                    lease: status.lease,
                    lease_ms: status.lease_ms,
                    fence: status.fence,
                    root_ids: member.roots,
                    waits_for: member.waits_for,
                    outage: member.faults.outage,
                    material_checked: member.faults.material_checked.map(date),
                    failing_root_ids: member.faults.failing_roots,
                    findings: member
                        .faults
                        .findings
                        .into_iter()
                        .map(|(name, text)| v1::NodeFinding { name, text })
                        .collect(),
                    disks: (member.faults.disks.into_iter())
                        .map(|DiskSpace { directory, size_bytes, free_bytes, .. }| v1::NodeDisk {
                            directory,
                            size_bytes,
                            free_bytes,
                        })
                        .collect(),
                    version: status.version,
                    clock_off_ms: member.clock_off_ms,
                    cpu_microseconds: status.cpu_us,
                    resident_bytes: status.resident_bytes,
                    certificate_not_after: member.certificate_expires.map(date),
                    newest_region_version: member.newest_version.map(|v| v.number().into()),
                }
            })
            .collect(),
        keys: cluster.keys as u64,
        active_domain_key_id: cluster.active_domain_key,
        domain_keys: u32::try_from(cluster.domain_keys).unwrap_or(u32::MAX),
        purpose: cluster.purpose.name().to_owned(),
        time: Some(date(cluster.time)),
        clock_offset_ms: cluster.clock_offset_ms,
        voters_change: cluster.voters_change,
        operators_not_after: cluster.operators_expire.map(date),
        region_version: cluster.version.number().into(),
        rehearsal: cluster.is_rehearsal,
        former_authorities: u32::try_from(cluster.former_authorities).unwrap_or(u32::MAX),
        fault_rules: cluster.fault_rules.iter().map(|it| crate::fault_rules::message(it)).collect(),
        former_node_certificates: (cluster.former_node_certificates.iter())
            .map(|&(node_id, end)| v1::FormerNodeCertificate {
                node_id,
                not_after: Some(date(end)),
            })
            .collect(),
        signing_keys_end: cluster.signing_keys_end.map(date),
        risks: cluster.risks.into_iter().map(risk_message).collect(),
    }
}

fn risk_message(RiskStatus { id, acceptance, is_fault, access_keys }: RiskStatus) -> v1::Risk {
    let texts = id.risk.texts();
    v1::Risk {
        name: texts.name.to_owned(),
        subject: id.subject,
        danger: texts.danger.to_owned(),
        safe_way: texts.safe_way.to_owned(),
        fault: is_fault,
        accepted_by: acceptance.as_ref().map(|it| it.by.to_string()),
        accepted_date: acceptance.map(|it| date(it.at)),
        access_keys: access_keys.iter().map(|key| crate::region::exposed_key(key)).collect(),
    }
}
