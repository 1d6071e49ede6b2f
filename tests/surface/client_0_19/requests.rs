//! Each request that 0.19.0 has and 0.9.0 lacks, as a literal with all of its fields. Never edit.

use keyward_client::{Client, DetailedError};
use keyward_proto::v1;

pub async fn call_each(client: &Client) -> Result<(), DetailedError> {
    let _: v1::AddFaultRuleResponse = client.call(add_fault_rule_request()).await?;
    let _: v1::CheckLastBackupResponse = client.call(check_last_backup_request()).await?;
    let _: v1::ClearFaultRulesResponse = client.call(clear_fault_rules_request()).await?;
    let _: v1::ConfirmBackupResponse = client.call(confirm_backup_request()).await?;
    let _: v1::ConfirmDeletionsResponse = client.call(confirm_deletions_request()).await?;
    let _: v1::DescribeHistoryResponse = client.call(describe_history_request()).await?;
    let _: v1::DismissConflictsResponse = client.call(dismiss_conflicts_request()).await?;
    let _: v1::GetBackupStatusResponse = client.call(get_backup_status_request()).await?;
    let _: v1::GetSecretReplacementResponse = client.call(get_secret_replacement_request()).await?;
    let _: v1::ListExposedSecretsResponse = client.call(list_exposed_secrets_request()).await?;
    let _: v1::PruneAuditTrailResponse = client.call(prune_audit_trail_request()).await?;
    let _: v1::ReadChangesResponse = client.call(read_changes_request()).await?;
    let _: v1::RecordRetentionResponse = client.call(record_retention_request()).await?;
    let _: v1::ReplaceSecretsResponse = client.call(replace_secrets_request()).await?;
    let _: v1::ResetTimeResponse = client.call(reset_time_request()).await?;
    let _: v1::RetireNodeResponse = client.call(retire_node_request()).await?;
    let _: v1::SetBackupRuleResponse = client.call(set_backup_rule_request()).await?;
    let _: v1::SignAuditHeadsResponse = client.call(sign_audit_heads_request()).await?;
    let _: v1::TestKeyMaterialsResponse = client.call(test_key_materials_request()).await?;
    Ok(())
}

fn add_fault_rule_request() -> v1::AddFaultRuleRequest {
    v1::AddFaultRuleRequest {
        count: Some(1_u64),
        delay_ms: Some(1_u32),
        effect: String::new(),
        error: Some(String::new()),
        key_id: Some(String::new()),
        operations: vec![String::new()],
        per_million: Some(1_u32),
        principal_arn: Some(String::new()),
        seconds: 1_u32,
        seed: 1_u64,
    }
}

fn check_last_backup_request() -> v1::CheckLastBackupRequest {
    v1::CheckLastBackupRequest {
        position: Some(v1::JournalPosition { number: 1_u64, mark: 1_u64 }),
        stored_ms: 1_i64,
    }
}

fn clear_fault_rules_request() -> v1::ClearFaultRulesRequest {
    v1::ClearFaultRulesRequest { id: Some(String::new()) }
}

fn confirm_backup_request() -> v1::ConfirmBackupRequest {
    v1::ConfirmBackupRequest { position: Some(v1::JournalPosition { number: 1_u64, mark: 1_u64 }) }
}

fn confirm_deletions_request() -> v1::ConfirmDeletionsRequest {
    v1::ConfirmDeletionsRequest { key_ids: vec![String::new()] }
}

fn describe_history_request() -> v1::DescribeHistoryRequest {
    v1::DescribeHistoryRequest {}
}

fn dismiss_conflicts_request() -> v1::DismissConflictsRequest {
    v1::DismissConflictsRequest { last_conflict: 1_u64 }
}

fn get_backup_status_request() -> v1::GetBackupStatusRequest {
    v1::GetBackupStatusRequest {}
}

fn get_secret_replacement_request() -> v1::GetSecretReplacementRequest {
    v1::GetSecretReplacementRequest {}
}

fn list_exposed_secrets_request() -> v1::ListExposedSecretsRequest {
    v1::ListExposedSecretsRequest { marker: Some(String::new()) }
}

fn prune_audit_trail_request() -> v1::PruneAuditTrailRequest {
    v1::PruneAuditTrailRequest { keep_days: 1_u32, node_id: 1_u64, without_backup: true }
}

fn read_changes_request() -> v1::ReadChangesRequest {
    v1::ReadChangesRequest { after: Some(v1::JournalPosition { number: 1_u64, mark: 1_u64 }) }
}

fn record_retention_request() -> v1::RecordRetentionRequest {
    v1::RecordRetentionRequest { kept_ms: Some(1_i64), oldest_ms: 1_i64, store: String::new() }
}

fn replace_secrets_request() -> v1::ReplaceSecretsRequest {
    v1::ReplaceSecretsRequest { number: 1_u64 }
}

fn reset_time_request() -> v1::ResetTimeRequest {
    v1::ResetTimeRequest {}
}

fn retire_node_request() -> v1::RetireNodeRequest {
    v1::RetireNodeRequest { node_id: 1_u64 }
}

fn set_backup_rule_request() -> v1::SetBackupRuleRequest {
    v1::SetBackupRuleRequest { enabled: true, reason: String::new() }
}

fn sign_audit_heads_request() -> v1::SignAuditHeadsRequest {
    v1::SignAuditHeadsRequest {}
}

fn test_key_materials_request() -> v1::TestKeyMaterialsRequest {
    v1::TestKeyMaterialsRequest { marker: Some(String::new()) }
}
