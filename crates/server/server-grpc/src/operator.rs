//! `keyward.v1.OperatorService`: translates between its messages and the service.

use std::sync::Arc;
use std::time::Duration;

use keyward_api::date;
use keyward_model::limits::CERTIFICATE_DAYS_DEFAULT;
use keyward_model::{EntityKind, ErrorCode, KmsError, Region};
use keyward_proto::v1;
use keyward_service::{
    AccessKeyScope, AuthorityInfo, InitializationRequest, OperatorCall, RootCommand, RootResponse,
    RootShare,
};
use keyward_state::{AccessKey, CertificateRecord, Principal, Purpose, RegionVersion};

use crate::adapters::{Handled, Handlers};
use crate::fault_rules;

/// The default validity of an invitation.
const INVITATION_SECONDS_DEFAULT: u32 = 900;

impl Handlers {
    fn initialization_request(
        &self,
        request: &v1::InitializeRegionRequest,
    ) -> Result<InitializationRequest, KmsError> {
        // A node without a Region accepts callers with a certificate of the authority in its
        // configuration, so also principals of an existing Region. Only the holder of that
        // authority's private key may initialize a Region here.
        let has_region = self.kms.node().state().region.is_some();
        if !has_region && !self.terminator.is_own_authority(&request.ca_certificate) {
            return Err(KmsError::new(
                ErrorCode::AccessDeniedException,
                "CaCertificate is not the authority that this node is configured with: send the \
                 certificate in tls.authority",
            ));
        }
        let operator = request
            .operator_arn
            .parse()
            .map_err(|e| KmsError::validation(format!("OperatorArn is {e}")))?;
        let purpose = match request.purpose.as_deref() {
            None | Some("production") => Purpose::Production,
            Some("dev") => Purpose::Dev,
            Some(other) => {
                return Err(KmsError::constraint_on(
                    "purpose",
                    other,
                    "Member must satisfy enum value set: [production, dev]",
                ));
            }
        };
        Ok(InitializationRequest {
            region: self.region.clone(),
            timers: self.timers,
            purpose,
            operator,
            ca_certificate: request.ca_certificate.clone(),
            ca_private_key: zeroize::Zeroizing::new(request.ca_private_key.clone()),
            outside_authorities: request.outside_authorities.clone(),
            version: RegionVersion::NEWEST,
            recovery_key: request.recovery_key.clone(),
        })
    }
}

fn parse_root_id(text: &str) -> Result<keyward_hsm::RootId, KmsError> {
    text.parse().map_err(|_| {
        KmsError::validation(format!(
            "'{text}' is not a root id: expected one as `keyward root list` shows it"
        ))
    })
}

/// Returns the error of a root command, or an internal error if the reply has the wrong type.
fn root_error<T>(result: Result<RootResponse, KmsError>) -> Result<T, KmsError> {
    Err(result.err().unwrap_or_else(|| {
        KmsError::new(ErrorCode::KMSInternalException, "the reply type does not match the command")
    }))
}

fn kmip_certificate_message(
    (port, exposed): (Arc<keyward_state::PortCertificate>, bool),
) -> v1::KmipCertificate {
    v1::KmipCertificate {
        certificate: port.certificate.clone(),
        authority_certificate: port.authority.clone(),
        names: port.names.clone(),
        not_after: Some(date(port.not_after)),
        exposed,
    }
}

fn share_message(share: &RootShare) -> v1::RootShare {
    v1::RootShare { keeper: share.keeper.to_string(), state: share.state.name().to_owned() }
}

fn certificate_message(serial: &[u8], record: &CertificateRecord) -> v1::Certificate {
    v1::Certificate {
        serial_number: hex::encode(serial),
        not_after: Some(date(record.not_after)),
        revoked: record.revoked,
    }
}

fn family_message(family: &keyward_service::ListedFamily) -> v1::CertificateFamily {
    let certificates = family.certificates.iter();
    v1::CertificateFamily {
        serial_number: hex::encode(&family.serial),
        issued_by: family.origin.as_ref().map(|origin| origin.issued_by.to_string()),
        holders: family.holders.iter().map(ToString::to_string).collect(),
        issue_date: family.origin.as_ref().map(|origin| date(origin.issued)),
        certificates: certificates.map(|(serial, one)| certificate_message(serial, one)).collect(),
    }
}

fn principal_message(principal: &Principal, home: Option<&Region>) -> v1::Principal {
    let kinds = principal.kinds;
    let kind_names = [
        (kinds.operator, "operator"),
        (kinds.administrator, "administrator"),
        (kinds.user, "user"),
        (kinds.backup, "backup"),
        (principal.arn.kind() == EntityKind::Service, "service"),
    ];
    v1::Principal {
        arn: principal.arn.to_string(),
        kinds: kind_names
            .iter()
            .filter(|(is, _)| *is)
            .map(|(_, name)| (*name).to_owned())
            .collect(),
        disabled: principal.is_disabled(),
        home_region: home.map(ToString::to_string),
        creation_date: Some(date(principal.created)),
        certificates: principal
            .certificates
            .iter()
            .filter(|(_, record)| !record.superseded)
            .map(|(serial, record)| certificate_message(serial, record))
            .collect(),
    }
}

fn access_key_message((key, end_reason): (Arc<AccessKey>, Option<String>)) -> v1::AccessKey {
    v1::AccessKey {
        access_key_id: key.id.clone(),
        arn: key.principal.to_string(),
        status: if key.active && end_reason.is_none() { "Active" } else { "Inactive" }.to_owned(),
        end_reason,
        creation_date: Some(date(key.created)),
        last_used_date: key.last_used.map(date),
        home_region: key.replication.as_ref().map(|replication| replication.home.to_string()),
    }
}

fn authority_message(authority: &AuthorityInfo) -> v1::OutsideAuthority {
    v1::OutsideAuthority {
        fingerprint: hex::encode(authority.fingerprint),
        subject: authority.subject.clone(),
        not_after: Some(date(authority.not_after)),
        home_region: authority.home.as_ref().map(ToString::to_string),
        trusted: authority.trusted,
    }
}

impl Handlers {
    pub async fn initialize_region(
        &self,
        call: OperatorCall,
        r: &v1::InitializeRegionRequest,
    ) -> Handled<v1::InitializeRegionResponse> {
        Ok(v1::InitializeRegionResponse {
            region_id: self
                .kms
                .cluster
                .initialize_region(call, self.initialization_request(r)?)
                .await?,
        })
    }

    pub async fn cluster_status(&self, call: OperatorCall) -> Handled<v1::ClusterStatusResponse> {
        let status = crate::status_response(self.kms.cluster.cluster_status(call).await?);
        Ok(v1::ClusterStatusResponse { settings: self.kms.settings(), ..status })
    }

    pub async fn invite(
        &self,
        call: OperatorCall,
        r: &v1::InviteRequest,
    ) -> Handled<v1::InviteResponse> {
        let seconds = r.valid_seconds.unwrap_or(INVITATION_SECONDS_DEFAULT);
        let invited = self.kms.cluster.invite(call, i64::from(seconds) * 1000).await?;
        Ok(v1::InviteResponse {
            region: invited.region,
            node_id: invited.node,
            expires: Some(date(invited.expires)),
            endpoints: invited.endpoints,
            ca_certificate: invited.authority,
            certificate: invited.certificate,
            private_key: invited.private_key.to_vec(),
            member_keys: invited.member_keys,
            default_root: invited.default_root.unwrap_or_default().to_owned(),
            region_version: self.kms.node().state().version().number().into(),
        })
    }

    pub async fn add_node(&self, call: OperatorCall, r: &v1::AddNodeRequest) -> Handled {
        self.kms.cluster.add_node(call, r.node_id, r.address.clone(), r.learner).await
    }

    pub async fn remove_node(&self, call: OperatorCall, r: &v1::RemoveNodeRequest) -> Handled {
        self.kms
            .cluster
            .remove_node(call, r.node_id, crate::common::old_certificates(r.end_old_certificates))
            .await
    }

    pub async fn retire_node(&self, call: OperatorCall, r: &v1::RetireNodeRequest) -> Handled {
        self.kms.cluster.retire_node(call, r.node_id, r.lost == Some(true)).await
    }

    pub async fn unlock_node(&self, call: OperatorCall, r: &v1::UnlockNodeRequest) -> Handled {
        self.kms.cluster.unlock_node(call, r.node_id, r.address.clone()).await
    }

    pub async fn accept_risk(&self, call: OperatorCall, r: &v1::AcceptRiskRequest) -> Handled {
        self.kms.cluster.accept_risk(call, &r.name, &r.subject).await
    }

    pub async fn transfer_leadership(
        &self,
        call: OperatorCall,
        r: &v1::TransferLeadershipRequest,
    ) -> Handled<v1::TransferLeadershipResponse> {
        Ok(v1::TransferLeadershipResponse {
            leader_id: self.kms.cluster.transfer_leadership(call, r.to).await?,
        })
    }

    pub async fn finalize_upgrade(
        &self,
        call: OperatorCall,
        r: &v1::FinalizeUpgradeRequest,
    ) -> Handled<v1::FinalizeUpgradeResponse> {
        let version = self.kms.cluster.finalize_upgrade(call, r.region_version).await?;
        Ok(v1::FinalizeUpgradeResponse { region_version: version.number().into() })
    }

    pub async fn reset_time(&self, call: OperatorCall) -> Handled<v1::ResetTimeResponse> {
        Ok(v1::ResetTimeResponse { milliseconds: self.kms.cluster.reset_time(call).await? })
    }

    pub async fn rotate_domain_key(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::RotateDomainKeyResponse> {
        Ok(v1::RotateDomainKeyResponse {
            domain_key_id: self.kms.cluster.rotate_domain_key(call).await?,
        })
    }

    pub async fn list_roots(&self, call: OperatorCall) -> Handled<v1::ListRootsResponse> {
        let state = self.kms.node().state();
        let outside = Vec::from_iter(state.roots_not_admitted().map(|root| &root.id));
        let (nodes, shares) = tokio::join!(
            self.kms.cluster.all_roots(call.clone()),
            self.kms.cluster.all_shares(call)
        );
        let missing = nodes.iter().filter(|(_, roots)| roots.is_none()).map(|(n, _)| *n);
        Ok(v1::ListRootsResponse {
            missing_nodes: missing.collect(),
            admitted_kinds: state.root_kinds.names().map(str::to_owned).collect(),
            fresh_nodes: state.disks.fresh.iter().copied().collect(),
            cycle_warning: self.kms.cluster.root_cycle().unwrap_or_default(),
            roots: nodes
                .iter()
                .flat_map(|(node, roots)| roots.iter().flatten().map(move |root| (*node, root)))
                .map(|(node, root)| v1::Root {
                    node_id: node,
                    root_id: root.id.to_string(),
                    location: root.location.clone(),
                    health: root.health.clone(),
                    reason: root.reason.clone(),
                    registered: root.registered,
                    not_admitted: outside.contains(&&root.id),
                    copies: root.copies,
                    domain_keys: root.domain_keys,
                    shares: shares.get(&root.id).into_iter().flatten().map(share_message).collect(),
                })
                .collect(),
        })
    }

    pub async fn add_root(
        &self,
        call: OperatorCall,
        r: &v1::AddRootRequest,
    ) -> Handled<v1::AddRootResponse> {
        let id = self.kms.cluster.add_root(call, r.node_id, r.spec.clone(), &r.keepers).await?;
        Ok(v1::AddRootResponse { root_id: id.to_string() })
    }

    pub async fn set_root_kinds(&self, call: OperatorCall, r: &v1::SetRootKindsRequest) -> Handled {
        self.kms.cluster.set_root_kinds(call, &r.kinds).await
    }

    pub async fn get_kmip_certificate(&self, call: OperatorCall) -> Handled<v1::KmipCertificate> {
        self.kms.certificates.kmip_certificate(&call).map(kmip_certificate_message)
    }

    pub async fn vouch_for_kmip_client(
        &self,
        call: OperatorCall,
        r: &v1::VouchForKmipClientRequest,
    ) -> Handled<v1::VouchForKmipClientResponse> {
        let vouched = self.kms.certificates.vouch_for_kmip_client(call, &r.key_id, &r.fingerprint);
        let (voucher, key_arn) = vouched.await?;
        Ok(v1::VouchForKmipClientResponse { voucher, key_arn })
    }

    pub async fn replace_kmip_certificate(
        &self,
        call: OperatorCall,
        r: &v1::ReplaceKmipCertificateRequest,
    ) -> Handled<v1::KmipCertificate> {
        let replaced =
            self.kms.certificates.replace_kmip_certificate(call, &r.names, r.new_authority);
        replaced.await.map(kmip_certificate_message)
    }

    pub async fn remove_root(&self, call: OperatorCall, r: &v1::RemoveRootRequest) -> Handled {
        let command = RootCommand::Remove { root: parse_root_id(&r.root_id)? };
        match self.kms.cluster.send_root_command(call, r.node_id, command).await {
            Ok(RootResponse::Done) => Ok(()),
            other => root_error(other),
        }
    }

    pub async fn submit_share(
        &self,
        call: OperatorCall,
        r: &v1::SubmitShareRequest,
    ) -> Handled<v1::SubmitShareResponse> {
        let command =
            RootCommand::SubmitShare { root: parse_root_id(&r.root_id)?, share: r.share.clone() };
        match self.kms.cluster.send_root_command(call, r.node_id, command).await {
            Ok(RootResponse::Progress(given, needed)) => {
                Ok(v1::SubmitShareResponse { given: given.into(), needed: needed.into() })
            }
            other => root_error(other),
        }
    }

    pub async fn take_share(
        &self,
        call: OperatorCall,
        r: &v1::TakeShareRequest,
    ) -> Handled<v1::TakeShareResponse> {
        let root = parse_root_id(&r.root_id)?;
        let (index, share, left) = self.kms.cluster.take_share(call, r.node_id, root).await?;
        Ok(v1::TakeShareResponse { index: index.into(), share, left: left.into() })
    }

    pub async fn add_fault_rule(
        &self,
        call: OperatorCall,
        r: &v1::AddFaultRuleRequest,
    ) -> Handled<v1::AddFaultRuleResponse> {
        let rule = self.kms.faults.add(call, fault_rules::parse(r.clone())).await?;
        Ok(v1::AddFaultRuleResponse { rule: Some(fault_rules::message(&rule)) })
    }

    pub async fn clear_fault_rules(
        &self,
        call: OperatorCall,
        r: &v1::ClearFaultRulesRequest,
    ) -> Handled<v1::ClearFaultRulesResponse> {
        Ok(v1::ClearFaultRulesResponse {
            cleared: self.kms.faults.clear(call, r.id.clone()).await? as u64,
        })
    }

    pub async fn advance_clock(
        &self,
        call: OperatorCall,
        r: &v1::AdvanceClockRequest,
    ) -> Handled<v1::AdvanceClockResponse> {
        let offset_milliseconds = self.kms.cluster.advance_clock(call, r.milliseconds).await?;
        Ok(v1::AdvanceClockResponse { offset_milliseconds })
    }

    pub async fn create_principal(
        &self,
        call: OperatorCall,
        r: &v1::CreatePrincipalRequest,
    ) -> Handled<v1::CreatePrincipalResponse> {
        let (request, days) = (r.certificate_signing_request.as_deref(), r.validity_in_days);
        let (created, certificate) =
            self.kms.identities.create_principal(call, &r.arn, &r.kinds, request, days).await?;
        Ok(v1::CreatePrincipalResponse {
            principal: Some(principal_message(&created, None)),
            certificate,
        })
    }

    pub async fn issue_certificate(
        &self,
        call: OperatorCall,
        r: &v1::IssueCertificateRequest,
    ) -> Handled<v1::IssueCertificateResponse> {
        let (request, days) = (&r.certificate_signing_request, r.validity_in_days);
        let issued = self.kms.identities.issue_certificate(call, &r.arn, request, days).await?;
        Ok(v1::IssueCertificateResponse {
            serial_number: hex::encode(&issued.serial),
            certificate: issued.certificate,
        })
    }

    pub async fn renew_certificate(
        &self,
        call: OperatorCall,
        r: &v1::RenewCertificateRequest,
    ) -> Handled<v1::RenewCertificateResponse> {
        let seconds = r.validity_in_seconds.unwrap_or(CERTIFICATE_DAYS_DEFAULT * 86_400);
        let validity = Duration::from_secs(seconds.into());
        let signing_request = &r.certificate_signing_request;
        let (issued, ca_certificate) =
            self.kms.certificates.renew_certificate(call, signing_request, validity).await?;
        Ok(v1::RenewCertificateResponse {
            certificate: issued.certificate,
            not_after: Some(date(issued.not_after)),
            ca_certificate,
        })
    }

    pub async fn get_ca_certificate(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::GetCaCertificateResponse> {
        Ok(v1::GetCaCertificateResponse {
            ca_certificate: self.kms.certificates.ca_certificate(&call)?,
        })
    }

    pub async fn list_principals(
        &self,
        call: OperatorCall,
        r: &v1::ListPrincipalsRequest,
    ) -> Handled<v1::ListPrincipalsResponse> {
        let (listed, next_marker) =
            self.kms.identities.list_principals(call, r.limit, r.marker.as_deref()).await?;
        let principals = listed
            .iter()
            .map(|it| principal_message(&it.principal, it.home.as_ref().map(|(home, _)| home)))
            .collect();
        Ok(v1::ListPrincipalsResponse { principals, truncated: next_marker.is_some(), next_marker })
    }

    pub async fn disable_principal(
        &self,
        call: OperatorCall,
        r: &v1::DisablePrincipalRequest,
    ) -> Handled<v1::DisablePrincipalResponse> {
        let change = self.kms.identities.set_principal_disabled(call, &r.arn, true).await?;
        Ok(v1::DisablePrincipalResponse { change })
    }

    pub async fn enable_principal(
        &self,
        call: OperatorCall,
        r: &v1::EnablePrincipalRequest,
    ) -> Handled<v1::EnablePrincipalResponse> {
        let change = self.kms.identities.set_principal_disabled(call, &r.arn, false).await?;
        Ok(v1::EnablePrincipalResponse { change })
    }

    pub async fn list_certificate_families(
        &self,
        call: OperatorCall,
        r: &v1::ListCertificateFamiliesRequest,
    ) -> Handled<v1::ListCertificateFamiliesResponse> {
        let families = self.kms.certificates.list_certificate_families(call, &r.arn).await?;
        Ok(v1::ListCertificateFamiliesResponse {
            families: families.iter().map(family_message).collect(),
        })
    }

    pub async fn revoke_certificate(
        &self,
        call: OperatorCall,
        r: &v1::RevokeCertificateRequest,
    ) -> Handled<v1::RevokeCertificateResponse> {
        let change = self.kms.identities.revoke_certificate(call, &r.arn, &r.serial_number).await?;
        Ok(v1::RevokeCertificateResponse { change })
    }

    pub async fn create_access_key(
        &self,
        call: OperatorCall,
        r: &v1::CreateAccessKeyRequest,
    ) -> Handled<v1::CreateAccessKeyResponse> {
        let scope = if r.local { AccessKeyScope::Local } else { AccessKeyScope::LinkedRegions };
        let (access_key_id, mut secret) =
            self.kms.identities.create_access_key(call, &r.arn, scope).await?;
        Ok(v1::CreateAccessKeyResponse {
            access_key_id,
            secret_access_key: std::mem::take(&mut *secret),
        })
    }

    pub async fn list_access_keys(
        &self,
        call: OperatorCall,
        r: &v1::ListAccessKeysRequest,
    ) -> Handled<v1::ListAccessKeysResponse> {
        let (arn, marker) = (r.arn.as_deref(), r.marker.as_deref());
        let (keys, next_marker) = self.kms.identities.list_access_keys(call, arn, marker).await?;
        let access_keys = keys.into_iter().map(access_key_message).collect();
        Ok(v1::ListAccessKeysResponse { access_keys, next_marker })
    }

    pub async fn set_access_key_status(
        &self,
        call: OperatorCall,
        r: &v1::SetAccessKeyStatusRequest,
    ) -> Handled<v1::SetAccessKeyStatusResponse> {
        let change = self
            .kms
            .identities
            .set_access_key_status(call, r.access_key_id.clone(), &r.status)
            .await?;
        Ok(v1::SetAccessKeyStatusResponse { change })
    }

    pub async fn delete_access_key(
        &self,
        call: OperatorCall,
        r: &v1::DeleteAccessKeyRequest,
    ) -> Handled<v1::DeleteAccessKeyResponse> {
        let change = self.kms.identities.delete_access_key(call, r.access_key_id.clone()).await?;
        Ok(v1::DeleteAccessKeyResponse { change })
    }

    pub async fn add_authority(
        &self,
        call: OperatorCall,
        r: &v1::AddAuthorityRequest,
    ) -> Handled<v1::AddAuthorityResponse> {
        let (fingerprint, change) =
            self.kms.certificates.add_authority(call, r.certificate.clone()).await?;
        Ok(v1::AddAuthorityResponse { fingerprint: hex::encode(fingerprint), change })
    }

    pub async fn remove_authority(
        &self,
        call: OperatorCall,
        r: &v1::RemoveAuthorityRequest,
    ) -> Handled<v1::RemoveAuthorityResponse> {
        let change = self.kms.certificates.remove_authority(call, &r.fingerprint).await?;
        Ok(v1::RemoveAuthorityResponse { change })
    }

    pub async fn list_authorities(
        &self,
        call: OperatorCall,
    ) -> Handled<v1::ListAuthoritiesResponse> {
        let all = self.kms.certificates.list_authorities(call).await?;
        Ok(v1::ListAuthoritiesResponse { authorities: all.iter().map(authority_message).collect() })
    }
}
