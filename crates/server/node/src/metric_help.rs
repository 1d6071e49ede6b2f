//! The help text of each metric.

/// The name of a counter ends with `_total`. All others are gauges, except for [`HISTOGRAM`].
const HELP: &[(&str, &str)] = &[
    ("keyward_audit_chain_broken", "1 if this node found changed audit files when it started"),
    (
        "keyward_audit_failing",
        "1 while this node cannot write its audit trail, and serves no calls",
    ),
    ("keyward_audit_summarized_calls_total", "Calls that have only a count in an audit summary"),
    (
        "keyward_audit_unstored_seconds",
        "The age of this node's oldest committed audit record that is in no backup; 0 if there is none",
    ),
    ("keyward_audit_throttled_calls_total", "Calls throttled by their account's audit budget"),
    ("keyward_authentication_failures_total", "Calls whose caller was not accepted, by reason"),
    (
        "keyward_backup_audit_timestamp_seconds",
        "When a backup last copied all audit trails, in seconds since the Unix epoch; 0 if never",
    ),
    (
        "keyward_backup_lag_seconds",
        "The age of the oldest change that no backup job has confirmed; 0 if there is none",
    ),
    ("keyward_backup_rule_enabled", "1 if new key material is used only once it is in a backup"),
    (
        "keyward_backup_stored_timestamp_seconds",
        "When the last stored backup was taken, in seconds since the Unix epoch; 0 if there is none",
    ),
    (
        "keyward_backup_unstored_materials",
        "Key materials that the Region has got since the last change in a backup",
    ),
    (
        "keyward_backup_unstored_material_age_seconds",
        "The age of the oldest key material that is in no backup; 0 if there is none",
    ),
    ("keyward_certificates_expiring", "Certificates that expire soon and were not renewed"),
    ("keyward_clock_offset_seconds", "Offset of a member's clock from the median, on the leader"),
    ("keyward_connections_open", "Open connections, by port"),
    ("keyward_member_up", "1 while a member responds to this node"),
    ("keyward_node_info", "1, with the Region and the id of this node as labels"),
    ("keyward_raft_voters", "Members that vote"),
    ("keyward_raft_voters_up", "Voters that respond to this node, including itself"),
    ("keyward_recovery_key_set", "1 if the Region has a recovery key"),
    ("keyward_risks_unaccepted", "Risks of the Region that no operator has accepted"),
    ("keyward_root_failing", "1 while a root of this node fails, or cannot be opened"),
    ("keyward_root_grace_remaining_seconds", "How long keys stay usable if no root responds"),
    ("keyward_audit_uncommitted_records", "Audit records that no committed chain head covers yet"),
    (
        "keyward_backup_timestamp_seconds",
        "When this node last sent a complete snapshot, in seconds since the Unix epoch",
    ),
    ("keyward_approvals_pending", "Requests that wait for a second person"),
    ("keyward_break_glass_open", "1 while break-glass is open"),
    ("keyward_build_info", "1, with the version as a label"),
    ("keyward_call_seconds", "Duration of a call in seconds, by operation"),
    ("keyward_calls_total", "Calls by operation, such as Encrypt or iam:CreateUser, and outcome"),
    (
        "keyward_certificate_expiry_timestamp_seconds",
        "When a certificate expires, in seconds since the Unix epoch",
    ),
    ("keyward_connections_rejected_total", "Rejected connections, by reason"),
    (
        "keyward_deletions_unpurged",
        "Deleted keys and deleted imported materials that may still be in a file of this node",
    ),
    ("keyward_deletions_overdue", "Deletions and expiries whose dates have passed, and that wait"),
    ("keyward_finding", "1 while this node reports the lasting fault that the label names"),
    ("keyward_history_conflicts", "Conflicts between histories that no operator has dismissed"),
    ("keyward_disk_free_bytes", "Free space in bytes of the file system that holds a directory"),
    ("keyward_disk_size_bytes", "Size in bytes of the file system that holds a directory"),
    ("keyward_disk_unwritable", "1 while a node that has failed cannot write to a directory"),
    ("keyward_injected_faults_total", "Calls that a fault rule has selected, by effect"),
    ("keyward_issuer_fetches_total", "Fetches of the keys of OpenID Connect issuers, by outcome"),
    ("keyward_issuers_failing", "OpenID Connect providers whose keys this node cannot refresh"),
    ("keyward_key_material_expiry_seconds", "Time until the next imported key material expires"),
    ("keyward_key_store_calls_total", "Calls to custom key stores, by type of store and outcome"),
    ("keyward_key_store_missing_keys", "KMS keys that their custom key store's token lacks"),
    ("keyward_key_store_orphans", "Keys of this Region in tokens that the Region does not know"),
    ("keyward_key_stores_failing", "Custom key stores that this node should reach and cannot"),
    ("keyward_budget_used_ratio", "Used part of the Region's budget, and of the fullest account's"),
    ("keyward_keys", "KMS keys in the Region"),
    ("keyward_keys_pending_deletion", "Keys that are pending deletion"),
    ("keyward_costly_decisions_total", "Calls whose policies were too costly for an async thread"),
    (
        "keyward_lost_material_calls_total",
        "Calls with a ciphertext whose key or key material a restored Region lacks",
    ),
    ("keyward_lease_seconds", "Remaining time of the serving lease in seconds"),
    ("keyward_lease_serving", "1 while this node may serve calls"),
    ("keyward_log_lines_lost_total", "Log lines that could not be written to standard error"),
    ("keyward_multi_region_admitted", "1 while this node can use multi-Region keys"),
    ("keyward_pending_deletion_uses_total", "Rejected uses of keys that are pending deletion"),
    ("keyward_quota_admitted_total", "Calls that this node admitted, by quota"),
    ("keyward_quota_share", "Calls per second that this node may admit, by quota"),
    ("keyward_quota_throttled_total", "Calls that this node throttled, by quota"),
    ("keyward_quota_tokens", "Calls that this node may admit at once, by quota"),
    ("keyward_region_version", "The Region's version, which an operator raises by finalizing"),
    ("keyward_region_version_supported", "The newest Region version that this binary can run"),
    ("keyward_upgrade_pending", "1 while the Region's version is below this binary's newest"),
    ("keyward_raft_applied_index", "Last log index that is applied"),
    ("keyward_raft_committed_index", "Last log index known to be committed"),
    ("keyward_raft_is_leader", "1 on the leader"),
    ("keyward_raft_leader_id", "Node id of the leader, 0 if unknown"),
    ("keyward_raft_term", "Raft term"),
    (
        "keyward_recovered_node_requests_total",
        "Signs that a recovered or restored copy of this Region runs beside it",
    ),
    ("keyward_region_alarm", "1 while the replication lag exceeds regions.alarm_seconds"),
    (
        "keyward_region_other_history",
        "1 while a copy of a linked Region pulls changes, and is not the one at its endpoints",
    ),
    ("keyward_region_behind", "Changes of a Region that have not arrived here"),
    (
        "keyward_region_behind_seconds",
        "Age in seconds of the state that was replicated from a Region",
    ),
    (
        "keyward_region_last_contact_seconds",
        "Seconds without a response of a Region, on the leader",
    ),
    ("keyward_region_time_seconds", "Region time on this node, in seconds since the Unix epoch"),
    ("keyward_region_unreplicated", "Changes here that a Region has not applied yet"),
    (
        "keyward_region_unreplicated_seconds",
        "Age in seconds of the oldest change that a Region has not applied yet",
    ),
    (
        "keyward_roots_not_admitted",
        "Roots of a kind that the Region does not admit, or weaker than those of other nodes",
    ),
    ("keyward_serving", "1 while this node has a lease, an audit trail and usable keys"),
    ("keyward_service_requests_rejected_total", "Invalid or throttled requests to services"),
    ("keyward_unsealed_damaged_total", "Unsealed keys that were found damaged in memory"),
    ("keyward_unsealed_evictions_total", "Unsealed keys that were evicted from the cache"),
    ("keyward_unsealed_hits_total", "Uses of a key that was already unsealed"),
    ("keyward_unsealed_keys", "Backing keys unsealed on this node"),
    ("keyward_unsealed_misses_total", "Uses of a key that had to be unsealed first"),
    (
        "keyward_usage_bucket_key_saved_calls",
        "The most calls that S3 Bucket Keys would save this month",
    ),
    (
        "keyward_usage_bucket_key_savings_dollars",
        "The most that S3 Bucket Keys would save this month",
    ),
    (
        "keyward_usage_caching_saved_calls",
        "The most calls that caching data keys would save this month",
    ),
    (
        "keyward_usage_caching_savings_dollars",
        "The most that caching data keys would save this month",
    ),
    ("keyward_usage_calls", "KMS calls this month, with any outcome"),
    ("keyward_usage_denied_calls", "Calls with AccessDeniedException this month"),
    (
        "keyward_usage_failed_calls",
        "Calls with any other error than a denial or throttling this month",
    ),
    ("keyward_usage_free_tier_dollars", "The cost that AWS's free tier would cover this month"),
    ("keyward_usage_gaps", "Periods of this month in which a node may have lost counts"),
    ("keyward_usage_key_cost_dollars", "What AWS would charge for keys and rotations this month"),
    ("keyward_usage_key_months", "Customer managed keys this month, weighted by time"),
    ("keyward_usage_request_cost_dollars", "What AWS would charge for calls this month"),
    ("keyward_usage_throttled_calls", "Calls with ThrottlingException this month"),
    ("keyward_usage_truncated", "1 if a grouping has more rows than the page shows"),
    ("process_cpu_seconds_total", "User and system CPU time in seconds"),
    ("process_max_fds", "Maximum number of open file descriptors"),
    ("process_open_fds", "Open file descriptors"),
    ("process_resident_memory_bytes", "Resident memory in bytes"),
    ("process_start_time_seconds", "When the process started, in seconds since the Unix epoch"),
    ("process_threads", "Threads"),
    ("process_virtual_memory_bytes", "Virtual memory in bytes"),
];

const HISTOGRAM: &str = "keyward_call_seconds";

/// Passes the help texts to the current recorder.
pub fn describe_metrics() {
    for &(name, help) in HELP {
        if name == HISTOGRAM {
            metrics::describe_histogram!(name, help);
        } else if name.ends_with("_total") {
            metrics::describe_counter!(name, help);
        } else {
            metrics::describe_gauge!(name, help);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::HELP;

    fn append_sources(path: &Path, sources: &mut String) {
        if path.is_dir() {
            for entry in fs::read_dir(path).unwrap() {
                append_sources(&entry.unwrap().path(), sources);
            }
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push_str(&fs::read_to_string(path).unwrap());
        }
    }

    /// Reads the sources, because a running node shows some metrics only after a rare event.
    #[test]
    fn every_metric_has_a_help_text() {
        let mut sources = String::new();
        append_sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."), &mut sources);
        let names: Vec<_> = ["counter", "gauge", "histogram"]
            .iter()
            .flat_map(|kind| {
                sources.split(&format!("metrics::{kind}!(")).skip(1).collect::<Vec<_>>()
            })
            .filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next())
            .collect();
        assert!(names.contains(&"keyward_calls_total"), "the search finds metrics");
        for name in names {
            assert!(HELP.iter().any(|(known, _)| *known == name), "add {name} to HELP");
        }
    }
}
