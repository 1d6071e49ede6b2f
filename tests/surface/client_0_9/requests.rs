//! Each request of 0.9.0 that a user can send, as a literal with all of its fields. Never edit.

use std::collections::BTreeMap;

use keyward_client::{CallError, Client, Retry};
use keyward_proto::v1;
use prost_types::Timestamp;

macro_rules! call {
    ($client:ident.$service:ident, $rpc:ident, $request:expr) => {
        $client
            .$service(Retry::IfUnsent, $request, |mut service, request| async move {
                service.$rpc(request).await
            })
            .await?
    };
}

pub async fn call_key_service(client: &Client) -> Result<(), CallError> {
    call!(client.key, create_key, create_key_request());
    call!(client.key, describe_key, describe_key_request());
    call!(client.key, list_keys, list_keys_request());
    call!(client.key, update_key_description, update_key_description_request());
    call!(client.key, enable_key, enable_key_request());
    call!(client.key, disable_key, disable_key_request());
    call!(client.key, schedule_key_deletion, schedule_key_deletion_request());
    call!(client.key, cancel_key_deletion, cancel_key_deletion_request());
    call!(client.key, get_key_deletion_status, get_key_deletion_status_request());
    call!(client.key, create_alias, create_alias_request());
    call!(client.key, update_alias, update_alias_request());
    call!(client.key, delete_alias, delete_alias_request());
    call!(client.key, list_aliases, list_aliases_request());
    call!(client.key, tag_resource, tag_resource_request());
    call!(client.key, untag_resource, untag_resource_request());
    call!(client.key, list_resource_tags, list_resource_tags_request());
    call!(client.key, enable_key_rotation, enable_key_rotation_request());
    call!(client.key, disable_key_rotation, disable_key_rotation_request());
    call!(client.key, get_key_rotation_status, get_key_rotation_status_request());
    call!(client.key, rotate_key_on_demand, rotate_key_on_demand_request());
    call!(client.key, list_key_rotations, list_key_rotations_request());
    call!(client.key, get_key_last_usage, get_key_last_usage_request());
    call!(client.key, replicate_key, replicate_key_request());
    call!(client.key, update_primary_region, update_primary_region_request());
    call!(client.key, wait_for_change, wait_for_change_request());
    call!(client.key, get_key_replication_status, get_key_replication_status_request());
    call!(client.key, encrypt, encrypt_request());
    call!(client.key, decrypt, decrypt_request());
    call!(client.key, re_encrypt, re_encrypt_request());
    call!(client.key, generate_data_key, generate_data_key_request());
    call!(
        client.key,
        generate_data_key_without_plaintext,
        generate_data_key_without_plaintext_request()
    );
    call!(client.key, generate_random, generate_random_request());
    call!(client.key, generate_data_key_pair, generate_data_key_pair_request());
    call!(
        client.key,
        generate_data_key_pair_without_plaintext,
        generate_data_key_pair_without_plaintext_request()
    );
    call!(client.key, sign, sign_request());
    call!(client.key, verify, verify_request());
    call!(client.key, generate_mac, generate_mac_request());
    call!(client.key, verify_mac, verify_mac_request());
    call!(client.key, derive_shared_secret, derive_shared_secret_request());
    call!(client.key, encapsulate, encapsulate_request());
    call!(client.key, decapsulate, decapsulate_request());
    call!(client.key, get_public_key, get_public_key_request());
    call!(client.key, get_parameters_for_import, get_parameters_for_import_request());
    call!(client.key, import_key_material, import_key_material_request());
    call!(client.key, delete_imported_key_material, delete_imported_key_material_request());
    call!(client.key, get_key_policy, get_key_policy_request());
    call!(client.key, list_key_policies, list_key_policies_request());
    call!(client.key, put_key_policy, put_key_policy_request());
    call!(client.key, create_grant, create_grant_request());
    call!(client.key, list_grants, list_grants_request());
    call!(client.key, list_retirable_grants, list_retirable_grants_request());
    call!(client.key, retire_grant, retire_grant_request());
    call!(client.key, revoke_grant, revoke_grant_request());
    call!(client.key, create_custom_key_store, create_custom_key_store_request());
    call!(client.key, describe_custom_key_stores, describe_custom_key_stores_request());
    call!(client.key, connect_custom_key_store, connect_custom_key_store_request());
    call!(client.key, disconnect_custom_key_store, disconnect_custom_key_store_request());
    call!(client.key, update_custom_key_store, update_custom_key_store_request());
    call!(client.key, delete_custom_key_store, delete_custom_key_store_request());
    Ok(())
}

pub async fn call_operator_service(client: &Client) -> Result<(), CallError> {
    call!(client.operator, initialize_region, initialize_region_request());
    call!(client.operator, cluster_status, cluster_status_request());
    call!(client.operator, invite, invite_request());
    call!(client.operator, add_node, add_node_request());
    call!(client.operator, remove_node, remove_node_request());
    call!(client.operator, transfer_leadership, transfer_leadership_request());
    call!(client.operator, finalize_upgrade, finalize_upgrade_request());
    call!(client.operator, rotate_domain_key, rotate_domain_key_request());
    call!(client.operator, list_roots, list_roots_request());
    call!(client.operator, add_root, add_root_request());
    call!(client.operator, remove_root, remove_root_request());
    call!(client.operator, submit_share, submit_share_request());
    call!(client.operator, take_share, take_share_request());
    call!(client.operator, advance_clock, advance_clock_request());
    call!(client.operator, create_principal, create_principal_request());
    call!(client.operator, issue_certificate, issue_certificate_request());
    call!(client.operator, renew_certificate, renew_certificate_request());
    call!(client.operator, get_ca_certificate, get_ca_certificate_request());
    call!(client.operator, list_principals, list_principals_request());
    call!(client.operator, disable_principal, disable_principal_request());
    call!(client.operator, enable_principal, enable_principal_request());
    call!(client.operator, list_certificate_families, list_certificate_families_request());
    call!(client.operator, revoke_certificate, revoke_certificate_request());
    call!(client.operator, create_access_key, create_access_key_request());
    call!(client.operator, list_access_keys, list_access_keys_request());
    call!(client.operator, set_access_key_status, set_access_key_status_request());
    call!(client.operator, delete_access_key, delete_access_key_request());
    call!(client.operator, add_authority, add_authority_request());
    call!(client.operator, remove_authority, remove_authority_request());
    call!(client.operator, list_authorities, list_authorities_request());
    Ok(())
}

pub async fn call_quota_service(client: &Client) -> Result<(), CallError> {
    call!(client.quota, set_quota, set_quota_request());
    call!(client.quota, delete_quota, delete_quota_request());
    call!(client.quota, list_quotas, list_quotas_request());
    call!(client.quota, apply_quota_profile, apply_quota_profile_request());
    call!(client.quota, list_quota_profiles, list_quota_profiles_request());
    call!(client.quota, get_quota_usage, get_quota_usage_request());
    call!(client.quota, set_budget, set_budget_request());
    call!(client.quota, list_budgets, list_budgets_request());
    Ok(())
}

pub async fn call_region_service(client: &Client) -> Result<(), CallError> {
    call!(client.region, get_peer_bundle, get_peer_bundle_request());
    call!(client.region, add_region, add_region_request());
    call!(client.region, add_narrow_region, add_narrow_region_request());
    call!(client.region, trust_region, trust_region_request());
    call!(client.region, forget_region, forget_region_request());
    call!(client.region, describe_regions, describe_regions_request());
    call!(client.region, promote_region, promote_region_request());
    call!(client.region, fail_over_region, fail_over_region_request());
    call!(client.region, admit_region, admit_region_request());
    call!(client.region, list_reconciliations, list_reconciliations_request());
    call!(client.region, reconcile, reconcile_request());
    Ok(())
}

pub async fn call_snapshot_service(client: &Client) -> Result<(), CallError> {
    call!(client.snapshot, save_snapshot, save_snapshot_request());
    call!(client.snapshot, record_backup, record_backup_request());
    call!(client.snapshot, get_last_backup, get_last_backup_request());
    call!(client.snapshot, set_recovery_key, set_recovery_key_request());
    call!(client.snapshot, get_recovery_key, get_recovery_key_request());
    call!(client.snapshot, remove_recovery_key, remove_recovery_key_request());
    Ok(())
}

pub async fn call_hsm_service(client: &Client) -> Result<(), CallError> {
    call!(client.hsm, register_hsm, register_hsm_request());
    call!(client.hsm, update_hsm, update_hsm_request());
    call!(client.hsm, remove_hsm, remove_hsm_request());
    call!(client.hsm, list_hsms, list_hsms_request());
    Ok(())
}

pub async fn call_audit_service(client: &Client) -> Result<(), CallError> {
    call!(client.audit, get_audit_heads, get_audit_heads_request());
    call!(client.audit, query_audit_trail, query_audit_trail_request());
    call!(client.audit, verify_audit_trail, verify_audit_trail_request());
    Ok(())
}

pub fn create_key_request() -> v1::CreateKeyRequest {
    v1::CreateKeyRequest {
        description: Some(String::new()),
        key_usage: Some(String::new()),
        key_spec: Some(String::new()),
        origin: Some(String::new()),
        tags: vec![tag()],
        multi_region: Some(false),
        policy: Some(String::new()),
        customer_master_key_spec: Some(String::new()),
        bypass_policy_lockout_safety_check: false,
        custom_key_store_id: Some(String::new()),
        xks_key_id: Some(String::new()),
    }
}

pub fn tag() -> v1::Tag {
    v1::Tag { tag_key: String::new(), tag_value: String::new() }
}

pub fn describe_key_request() -> v1::DescribeKeyRequest {
    v1::DescribeKeyRequest { key_id: String::new(), grant_tokens: vec![String::new()] }
}

pub fn list_keys_request() -> v1::ListKeysRequest {
    v1::ListKeysRequest { limit: Some(0_i32), marker: Some(String::new()) }
}

pub fn update_key_description_request() -> v1::UpdateKeyDescriptionRequest {
    v1::UpdateKeyDescriptionRequest { key_id: String::new(), description: String::new() }
}

pub fn enable_key_request() -> v1::EnableKeyRequest {
    v1::EnableKeyRequest { key_id: String::new() }
}

pub fn disable_key_request() -> v1::DisableKeyRequest {
    v1::DisableKeyRequest { key_id: String::new() }
}

pub fn schedule_key_deletion_request() -> v1::ScheduleKeyDeletionRequest {
    v1::ScheduleKeyDeletionRequest { key_id: String::new(), pending_window_in_days: Some(0_i32) }
}

pub fn cancel_key_deletion_request() -> v1::CancelKeyDeletionRequest {
    v1::CancelKeyDeletionRequest { key_id: String::new() }
}

pub fn get_key_deletion_status_request() -> v1::GetKeyDeletionStatusRequest {
    v1::GetKeyDeletionStatusRequest { key_id: String::new() }
}

pub fn create_alias_request() -> v1::CreateAliasRequest {
    v1::CreateAliasRequest { alias_name: String::new(), target_key_id: String::new() }
}

pub fn update_alias_request() -> v1::UpdateAliasRequest {
    v1::UpdateAliasRequest { alias_name: String::new(), target_key_id: String::new() }
}

pub fn delete_alias_request() -> v1::DeleteAliasRequest {
    v1::DeleteAliasRequest { alias_name: String::new() }
}

pub fn list_aliases_request() -> v1::ListAliasesRequest {
    v1::ListAliasesRequest {
        key_id: Some(String::new()),
        limit: Some(0_i32),
        marker: Some(String::new()),
    }
}

pub fn tag_resource_request() -> v1::TagResourceRequest {
    v1::TagResourceRequest { key_id: String::new(), tags: vec![tag()] }
}

pub fn untag_resource_request() -> v1::UntagResourceRequest {
    v1::UntagResourceRequest { key_id: String::new(), tag_keys: vec![String::new()] }
}

pub fn list_resource_tags_request() -> v1::ListResourceTagsRequest {
    v1::ListResourceTagsRequest {
        key_id: String::new(),
        limit: Some(0_i32),
        marker: Some(String::new()),
    }
}

pub fn enable_key_rotation_request() -> v1::EnableKeyRotationRequest {
    v1::EnableKeyRotationRequest { key_id: String::new(), rotation_period_in_days: Some(0_i32) }
}

pub fn disable_key_rotation_request() -> v1::DisableKeyRotationRequest {
    v1::DisableKeyRotationRequest { key_id: String::new() }
}

pub fn get_key_rotation_status_request() -> v1::GetKeyRotationStatusRequest {
    v1::GetKeyRotationStatusRequest { key_id: String::new() }
}

pub fn rotate_key_on_demand_request() -> v1::RotateKeyOnDemandRequest {
    v1::RotateKeyOnDemandRequest { key_id: String::new(), without_regions: vec![String::new()] }
}

pub fn list_key_rotations_request() -> v1::ListKeyRotationsRequest {
    v1::ListKeyRotationsRequest {
        key_id: String::new(),
        include_key_material: Some(String::new()),
        limit: Some(0_i32),
        marker: Some(String::new()),
    }
}

pub fn get_key_last_usage_request() -> v1::GetKeyLastUsageRequest {
    v1::GetKeyLastUsageRequest { key_id: String::new() }
}

pub fn replicate_key_request() -> v1::ReplicateKeyRequest {
    v1::ReplicateKeyRequest {
        key_id: String::new(),
        replica_region: String::new(),
        description: Some(String::new()),
        tags: vec![tag()],
        policy: Some(String::new()),
        bypass_policy_lockout_safety_check: false,
    }
}

pub fn update_primary_region_request() -> v1::UpdatePrimaryRegionRequest {
    v1::UpdatePrimaryRegionRequest { key_id: String::new(), primary_region: String::new() }
}

pub fn wait_for_change_request() -> v1::WaitForChangeRequest {
    v1::WaitForChangeRequest { change: String::new() }
}

pub fn get_key_replication_status_request() -> v1::GetKeyReplicationStatusRequest {
    v1::GetKeyReplicationStatusRequest { key_id: String::new() }
}

pub fn encrypt_request() -> v1::EncryptRequest {
    v1::EncryptRequest {
        key_id: String::new(),
        plaintext: vec![0_u8],
        encryption_context: BTreeMap::from([(String::new(), String::new())]),
        encryption_algorithm: Some(String::new()),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn decrypt_request() -> v1::DecryptRequest {
    v1::DecryptRequest {
        ciphertext_blob: vec![0_u8],
        encryption_context: BTreeMap::from([(String::new(), String::new())]),
        key_id: Some(String::new()),
        encryption_algorithm: Some(String::new()),
        dry_run: false,
        dry_run_modifiers: vec![String::new()],
        grant_tokens: vec![String::new()],
    }
}

pub fn re_encrypt_request() -> v1::ReEncryptRequest {
    v1::ReEncryptRequest {
        ciphertext_blob: vec![0_u8],
        source_encryption_context: BTreeMap::from([(String::new(), String::new())]),
        source_key_id: Some(String::new()),
        destination_key_id: String::new(),
        destination_encryption_context: BTreeMap::from([(String::new(), String::new())]),
        source_encryption_algorithm: Some(String::new()),
        destination_encryption_algorithm: Some(String::new()),
        dry_run: false,
        dry_run_modifiers: vec![String::new()],
        grant_tokens: vec![String::new()],
    }
}

pub fn generate_data_key_request() -> v1::GenerateDataKeyRequest {
    v1::GenerateDataKeyRequest {
        key_id: String::new(),
        encryption_context: BTreeMap::from([(String::new(), String::new())]),
        key_spec: Some(String::new()),
        number_of_bytes: Some(0_i32),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn generate_data_key_without_plaintext_request() -> v1::GenerateDataKeyWithoutPlaintextRequest {
    v1::GenerateDataKeyWithoutPlaintextRequest {
        key_id: String::new(),
        encryption_context: BTreeMap::from([(String::new(), String::new())]),
        key_spec: Some(String::new()),
        number_of_bytes: Some(0_i32),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn generate_random_request() -> v1::GenerateRandomRequest {
    v1::GenerateRandomRequest {
        number_of_bytes: Some(0_i32),
        custom_key_store_id: Some(String::new()),
    }
}

pub fn generate_data_key_pair_request() -> v1::GenerateDataKeyPairRequest {
    v1::GenerateDataKeyPairRequest {
        key_id: String::new(),
        encryption_context: BTreeMap::from([(String::new(), String::new())]),
        key_pair_spec: String::new(),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn generate_data_key_pair_without_plaintext_request()
-> v1::GenerateDataKeyPairWithoutPlaintextRequest {
    v1::GenerateDataKeyPairWithoutPlaintextRequest {
        key_id: String::new(),
        encryption_context: BTreeMap::from([(String::new(), String::new())]),
        key_pair_spec: String::new(),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn sign_request() -> v1::SignRequest {
    v1::SignRequest {
        key_id: String::new(),
        message: vec![0_u8],
        message_type: Some(String::new()),
        signing_algorithm: String::new(),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn verify_request() -> v1::VerifyRequest {
    v1::VerifyRequest {
        key_id: String::new(),
        message: vec![0_u8],
        message_type: Some(String::new()),
        signature: vec![0_u8],
        signing_algorithm: String::new(),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn generate_mac_request() -> v1::GenerateMacRequest {
    v1::GenerateMacRequest {
        key_id: String::new(),
        message: vec![0_u8],
        mac_algorithm: String::new(),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn verify_mac_request() -> v1::VerifyMacRequest {
    v1::VerifyMacRequest {
        key_id: String::new(),
        message: vec![0_u8],
        mac_algorithm: String::new(),
        mac: vec![0_u8],
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn derive_shared_secret_request() -> v1::DeriveSharedSecretRequest {
    v1::DeriveSharedSecretRequest {
        key_id: String::new(),
        key_agreement_algorithm: String::new(),
        public_key: vec![0_u8],
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn encapsulate_request() -> v1::EncapsulateRequest {
    v1::EncapsulateRequest {
        key_id: String::new(),
        encapsulation_algorithm: String::new(),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn decapsulate_request() -> v1::DecapsulateRequest {
    v1::DecapsulateRequest {
        key_id: String::new(),
        shared_secret_ciphertext_blob: vec![0_u8],
        encapsulation_algorithm: String::new(),
        dry_run: false,
        grant_tokens: vec![String::new()],
    }
}

pub fn get_public_key_request() -> v1::GetPublicKeyRequest {
    v1::GetPublicKeyRequest { key_id: String::new(), grant_tokens: vec![String::new()] }
}

pub fn get_parameters_for_import_request() -> v1::GetParametersForImportRequest {
    v1::GetParametersForImportRequest {
        key_id: String::new(),
        wrapping_algorithm: String::new(),
        wrapping_key_spec: String::new(),
    }
}

pub fn import_key_material_request() -> v1::ImportKeyMaterialRequest {
    v1::ImportKeyMaterialRequest {
        key_id: String::new(),
        import_token: vec![0_u8],
        encrypted_key_material: vec![0_u8],
        valid_to: Some(Timestamp { seconds: 0, nanos: 0 }),
        expiration_model: Some(String::new()),
        import_type: Some(String::new()),
        key_material_description: Some(String::new()),
        key_material_id: Some(String::new()),
    }
}

pub fn delete_imported_key_material_request() -> v1::DeleteImportedKeyMaterialRequest {
    v1::DeleteImportedKeyMaterialRequest {
        key_id: String::new(),
        key_material_id: Some(String::new()),
    }
}

pub fn get_key_policy_request() -> v1::GetKeyPolicyRequest {
    v1::GetKeyPolicyRequest { key_id: String::new(), policy_name: Some(String::new()) }
}

pub fn list_key_policies_request() -> v1::ListKeyPoliciesRequest {
    v1::ListKeyPoliciesRequest {
        key_id: String::new(),
        limit: Some(0_i32),
        marker: Some(String::new()),
    }
}

pub fn put_key_policy_request() -> v1::PutKeyPolicyRequest {
    v1::PutKeyPolicyRequest {
        key_id: String::new(),
        policy_name: Some(String::new()),
        policy: String::new(),
        bypass_policy_lockout_safety_check: false,
    }
}

pub fn create_grant_request() -> v1::CreateGrantRequest {
    v1::CreateGrantRequest {
        key_id: String::new(),
        grantee_principal: String::new(),
        retiring_principal: Some(String::new()),
        operations: vec![String::new()],
        constraints: Some(grant_constraints()),
        grant_tokens: vec![String::new()],
        name: Some(String::new()),
        dry_run: false,
        grantee_service_principal: Some(String::new()),
        retiring_service_principal: Some(String::new()),
    }
}

pub fn grant_constraints() -> v1::GrantConstraints {
    v1::GrantConstraints {
        encryption_context_subset: BTreeMap::from([(String::new(), String::new())]),
        encryption_context_equals: BTreeMap::from([(String::new(), String::new())]),
        source_arn: Some(String::new()),
    }
}

pub fn list_grants_request() -> v1::ListGrantsRequest {
    v1::ListGrantsRequest {
        key_id: String::new(),
        limit: Some(0_i32),
        marker: Some(String::new()),
        grant_id: Some(String::new()),
        grantee_principal: Some(String::new()),
        grantee_service_principal: Some(String::new()),
    }
}

pub fn list_retirable_grants_request() -> v1::ListRetirableGrantsRequest {
    v1::ListRetirableGrantsRequest {
        retiring_principal: String::new(),
        limit: Some(0_i32),
        marker: Some(String::new()),
        retiring_service_principal: Some(String::new()),
    }
}

pub fn retire_grant_request() -> v1::RetireGrantRequest {
    v1::RetireGrantRequest {
        grant_token: Some(String::new()),
        key_id: Some(String::new()),
        grant_id: Some(String::new()),
        dry_run: false,
    }
}

pub fn revoke_grant_request() -> v1::RevokeGrantRequest {
    v1::RevokeGrantRequest { key_id: String::new(), grant_id: String::new(), dry_run: false }
}

pub fn create_custom_key_store_request() -> v1::CreateCustomKeyStoreRequest {
    v1::CreateCustomKeyStoreRequest {
        custom_key_store_name: String::new(),
        cloud_hsm_cluster_id: Some(String::new()),
        trust_anchor_certificate: Some(String::new()),
        key_store_password: Some(String::new()),
        custom_key_store_type: Some(String::new()),
        xks_proxy_uri_endpoint: Some(String::new()),
        xks_proxy_uri_path: Some(String::new()),
        xks_proxy_vpc_endpoint_service_name: Some(String::new()),
        xks_proxy_vpc_endpoint_service_owner: Some(String::new()),
        xks_proxy_authentication_credential: Some(xks_proxy_authentication_credential_type()),
        xks_proxy_connectivity: Some(String::new()),
    }
}

pub fn xks_proxy_authentication_credential_type() -> v1::XksProxyAuthenticationCredentialType {
    v1::XksProxyAuthenticationCredentialType {
        access_key_id: String::new(),
        raw_secret_access_key: String::new(),
    }
}

pub fn describe_custom_key_stores_request() -> v1::DescribeCustomKeyStoresRequest {
    v1::DescribeCustomKeyStoresRequest {
        custom_key_store_id: Some(String::new()),
        custom_key_store_name: Some(String::new()),
        limit: Some(0_i32),
        marker: Some(String::new()),
    }
}

pub fn connect_custom_key_store_request() -> v1::ConnectCustomKeyStoreRequest {
    v1::ConnectCustomKeyStoreRequest { custom_key_store_id: String::new() }
}

pub fn disconnect_custom_key_store_request() -> v1::DisconnectCustomKeyStoreRequest {
    v1::DisconnectCustomKeyStoreRequest { custom_key_store_id: String::new() }
}

pub fn update_custom_key_store_request() -> v1::UpdateCustomKeyStoreRequest {
    v1::UpdateCustomKeyStoreRequest {
        custom_key_store_id: String::new(),
        new_custom_key_store_name: Some(String::new()),
        key_store_password: Some(String::new()),
        cloud_hsm_cluster_id: Some(String::new()),
        xks_proxy_uri_endpoint: Some(String::new()),
        xks_proxy_uri_path: Some(String::new()),
        xks_proxy_vpc_endpoint_service_name: Some(String::new()),
        xks_proxy_vpc_endpoint_service_owner: Some(String::new()),
        xks_proxy_authentication_credential: Some(xks_proxy_authentication_credential_type()),
        xks_proxy_connectivity: Some(String::new()),
    }
}

pub fn delete_custom_key_store_request() -> v1::DeleteCustomKeyStoreRequest {
    v1::DeleteCustomKeyStoreRequest { custom_key_store_id: String::new() }
}

pub fn initialize_region_request() -> v1::InitializeRegionRequest {
    v1::InitializeRegionRequest {
        operator_arn: String::new(),
        ca_certificate: vec![0_u8],
        ca_private_key: vec![0_u8],
        purpose: Some(String::new()),
        outside_authorities: vec![vec![0_u8]],
    }
}

pub fn cluster_status_request() -> v1::ClusterStatusRequest {
    v1::ClusterStatusRequest {}
}

pub fn invite_request() -> v1::InviteRequest {
    v1::InviteRequest { valid_seconds: Some(0_u32) }
}

pub fn add_node_request() -> v1::AddNodeRequest {
    v1::AddNodeRequest { node_id: 0_u64, address: String::new(), learner: false }
}

pub fn remove_node_request() -> v1::RemoveNodeRequest {
    v1::RemoveNodeRequest { node_id: 0_u64 }
}

pub fn transfer_leadership_request() -> v1::TransferLeadershipRequest {
    v1::TransferLeadershipRequest { to: Some(0_u64) }
}

pub fn finalize_upgrade_request() -> v1::FinalizeUpgradeRequest {
    v1::FinalizeUpgradeRequest { region_version: 0_u32 }
}

pub fn rotate_domain_key_request() -> v1::RotateDomainKeyRequest {
    v1::RotateDomainKeyRequest {}
}

pub fn list_roots_request() -> v1::ListRootsRequest {
    v1::ListRootsRequest {}
}

pub fn add_root_request() -> v1::AddRootRequest {
    v1::AddRootRequest { node_id: 0_u64, spec: String::new(), keepers: vec![String::new()] }
}

pub fn remove_root_request() -> v1::RemoveRootRequest {
    v1::RemoveRootRequest { node_id: 0_u64, root_id: String::new() }
}

pub fn submit_share_request() -> v1::SubmitShareRequest {
    v1::SubmitShareRequest { node_id: 0_u64, root_id: String::new(), share: String::new() }
}

pub fn take_share_request() -> v1::TakeShareRequest {
    v1::TakeShareRequest { node_id: 0_u64, root_id: String::new() }
}

pub fn advance_clock_request() -> v1::AdvanceClockRequest {
    v1::AdvanceClockRequest { milliseconds: 0_i64 }
}

pub fn create_principal_request() -> v1::CreatePrincipalRequest {
    v1::CreatePrincipalRequest {
        arn: String::new(),
        kinds: vec![String::new()],
        certificate_signing_request: Some(vec![0_u8]),
        validity_in_days: Some(0_u32),
    }
}

pub fn issue_certificate_request() -> v1::IssueCertificateRequest {
    v1::IssueCertificateRequest {
        arn: String::new(),
        certificate_signing_request: vec![0_u8],
        validity_in_days: Some(0_u32),
    }
}

pub fn renew_certificate_request() -> v1::RenewCertificateRequest {
    v1::RenewCertificateRequest {
        certificate_signing_request: vec![0_u8],
        validity_in_seconds: Some(0_u32),
    }
}

pub fn get_ca_certificate_request() -> v1::GetCaCertificateRequest {
    v1::GetCaCertificateRequest {}
}

pub fn list_principals_request() -> v1::ListPrincipalsRequest {
    v1::ListPrincipalsRequest { limit: Some(0_i32), marker: Some(String::new()) }
}

pub fn disable_principal_request() -> v1::DisablePrincipalRequest {
    v1::DisablePrincipalRequest { arn: String::new() }
}

pub fn enable_principal_request() -> v1::EnablePrincipalRequest {
    v1::EnablePrincipalRequest { arn: String::new() }
}

pub fn list_certificate_families_request() -> v1::ListCertificateFamiliesRequest {
    v1::ListCertificateFamiliesRequest { arn: String::new() }
}

pub fn revoke_certificate_request() -> v1::RevokeCertificateRequest {
    v1::RevokeCertificateRequest { arn: String::new(), serial_number: String::new() }
}

pub fn create_access_key_request() -> v1::CreateAccessKeyRequest {
    v1::CreateAccessKeyRequest { arn: String::new(), local: false }
}

pub fn list_access_keys_request() -> v1::ListAccessKeysRequest {
    v1::ListAccessKeysRequest { arn: Some(String::new()), marker: Some(String::new()) }
}

pub fn set_access_key_status_request() -> v1::SetAccessKeyStatusRequest {
    v1::SetAccessKeyStatusRequest { access_key_id: String::new(), status: String::new() }
}

pub fn delete_access_key_request() -> v1::DeleteAccessKeyRequest {
    v1::DeleteAccessKeyRequest { access_key_id: String::new() }
}

pub fn add_authority_request() -> v1::AddAuthorityRequest {
    v1::AddAuthorityRequest { certificate: vec![0_u8] }
}

pub fn remove_authority_request() -> v1::RemoveAuthorityRequest {
    v1::RemoveAuthorityRequest { fingerprint: String::new() }
}

pub fn list_authorities_request() -> v1::ListAuthoritiesRequest {
    v1::ListAuthoritiesRequest {}
}

pub fn set_quota_request() -> v1::SetQuotaRequest {
    v1::SetQuotaRequest { name: Some(quota_name()), limits: vec![quota_limit()] }
}

pub fn quota_name() -> v1::QuotaName {
    v1::QuotaName { scope: String::new(), holder: Some(String::new()), covers: String::new() }
}

pub fn quota_limit() -> v1::QuotaLimit {
    v1::QuotaLimit { window: String::new(), limit: 0_u64, burst: Some(0_u64) }
}

pub fn delete_quota_request() -> v1::DeleteQuotaRequest {
    v1::DeleteQuotaRequest { name: Some(quota_name()) }
}

pub fn list_quotas_request() -> v1::ListQuotasRequest {
    v1::ListQuotasRequest {}
}

pub fn apply_quota_profile_request() -> v1::ApplyQuotaProfileRequest {
    v1::ApplyQuotaProfileRequest { profile: String::new() }
}

pub fn list_quota_profiles_request() -> v1::ListQuotaProfilesRequest {
    v1::ListQuotaProfilesRequest {}
}

pub fn get_quota_usage_request() -> v1::GetQuotaUsageRequest {
    v1::GetQuotaUsageRequest {}
}

pub fn set_budget_request() -> v1::SetBudgetRequest {
    v1::SetBudgetRequest {
        scope: String::new(),
        account: Some(String::new()),
        limit_bytes: Some(0_u64),
    }
}

pub fn list_budgets_request() -> v1::ListBudgetsRequest {
    v1::ListBudgetsRequest { account: Some(String::new()) }
}

pub fn get_peer_bundle_request() -> v1::GetPeerBundleRequest {
    v1::GetPeerBundleRequest {}
}

pub fn add_region_request() -> v1::AddRegionRequest {
    v1::AddRegionRequest { peer_bundle: Some(peer_bundle()) }
}

pub fn peer_bundle() -> v1::PeerBundle {
    v1::PeerBundle {
        ca_certificate: vec![0_u8],
        attestation: vec![0_u8],
        endpoints: vec![String::new()],
    }
}

pub fn add_narrow_region_request() -> v1::AddNarrowRegionRequest {
    v1::AddNarrowRegionRequest { peer_bundle: Some(peer_bundle()), trust: Some(link_trust()) }
}

pub fn link_trust() -> v1::LinkTrust {
    v1::LinkTrust { accounts: vec![String::new()], keys: String::new() }
}

pub fn trust_region_request() -> v1::TrustRegionRequest {
    v1::TrustRegionRequest { region: String::new(), trust: Some(link_trust()), wide: false }
}

pub fn forget_region_request() -> v1::ForgetRegionRequest {
    v1::ForgetRegionRequest { region: String::new() }
}

pub fn describe_regions_request() -> v1::DescribeRegionsRequest {
    v1::DescribeRegionsRequest { change: Some(String::new()) }
}

pub fn promote_region_request() -> v1::PromoteRegionRequest {
    v1::PromoteRegionRequest { lost: String::new(), force: false }
}

pub fn fail_over_region_request() -> v1::FailOverRegionRequest {
    v1::FailOverRegionRequest { to: String::new() }
}

pub fn admit_region_request() -> v1::AdmitRegionRequest {
    v1::AdmitRegionRequest {}
}

pub fn list_reconciliations_request() -> v1::ListReconciliationsRequest {
    v1::ListReconciliationsRequest {}
}

pub fn reconcile_request() -> v1::ReconcileRequest {
    v1::ReconcileRequest { key_id: String::new(), decision: String::new(), epoch: Some(0_u64) }
}

pub fn save_snapshot_request() -> v1::SaveSnapshotRequest {
    v1::SaveSnapshotRequest {}
}

pub fn record_backup_request() -> v1::RecordBackupRequest {
    v1::RecordBackupRequest {
        taken_ms: 0_i64,
        location: String::new(),
        bytes: 0_u64,
        has_recovery_key: false,
        has_audit: false,
    }
}

pub fn get_last_backup_request() -> v1::GetLastBackupRequest {
    v1::GetLastBackupRequest {}
}

pub fn set_recovery_key_request() -> v1::SetRecoveryKeyRequest {
    v1::SetRecoveryKeyRequest { public_key: vec![0_u8], authority_sha256: Some(String::new()) }
}

pub fn get_recovery_key_request() -> v1::GetRecoveryKeyRequest {
    v1::GetRecoveryKeyRequest {}
}

pub fn remove_recovery_key_request() -> v1::RemoveRecoveryKeyRequest {
    v1::RemoveRecoveryKeyRequest { fingerprint: String::new() }
}

pub fn register_hsm_request() -> v1::RegisterHsmRequest {
    v1::RegisterHsmRequest {
        cluster_id: String::new(),
        module: String::new(),
        label: String::new(),
        serial: Some(String::new()),
        accounts: vec![String::new()],
        trust_anchor_sha256: Some(String::new()),
    }
}

pub fn update_hsm_request() -> v1::UpdateHsmRequest {
    v1::UpdateHsmRequest {
        cluster_id: String::new(),
        module: Some(String::new()),
        label: Some(String::new()),
        serial: Some(String::new()),
        add_accounts: vec![String::new()],
        remove_accounts: vec![String::new()],
        trust_anchor_sha256: Some(String::new()),
    }
}

pub fn remove_hsm_request() -> v1::RemoveHsmRequest {
    v1::RemoveHsmRequest { cluster_id: String::new(), abandon_keys: false }
}

pub fn list_hsms_request() -> v1::ListHsmsRequest {
    v1::ListHsmsRequest {}
}

pub fn get_audit_heads_request() -> v1::GetAuditHeadsRequest {
    v1::GetAuditHeadsRequest {}
}

pub fn query_audit_trail_request() -> v1::QueryAuditTrailRequest {
    v1::QueryAuditTrailRequest {
        node_id: 0_u64,
        sequences: Some(sequence_range()),
        since_ms: Some(0_i64),
        until_ms: Some(0_i64),
        principal: Some(String::new()),
        key_id: Some(String::new()),
        event_name: Some(String::new()),
        error_code: Some(String::new()),
        outcome: Some(String::new()),
        limit: Some(0_u32),
        newest_first: false,
        issuer: Some(String::new()),
        subject: Some(String::new()),
    }
}

pub fn sequence_range() -> v1::SequenceRange {
    v1::SequenceRange { start: 0_u64, end: 0_u64 }
}

pub fn verify_audit_trail_request() -> v1::VerifyAuditTrailRequest {
    v1::VerifyAuditTrailRequest { node_id: 0_u64, previous: Some(String::new()) }
}
