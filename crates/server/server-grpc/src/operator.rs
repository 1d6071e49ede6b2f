//! `keyward.v1.OperatorService`: translates between gRPC and the service.

use std::sync::Arc;
use std::time::Duration;

use keyward_api::date;
use keyward_authority::fingerprint;
use keyward_env::RealEnv;
use keyward_model::limits::CERTIFICATE_DAYS_DEFAULT;
use keyward_model::{EntityKind, ErrorCode, KmsError, Region};
use keyward_proto::v1;
use keyward_proto::v1::operator_service_server::OperatorService;
use keyward_service::{
    AccessKeyScope, AuthorityInfo, InitializationRequest, Kms, OperatorCall, RootCommand,
    RootResponse, RootShare,
};
use keyward_state::{AccessKey, CertificateRecord, Principal, Purpose, RegionVersion, Timers};
use tonic::Request;
use zeroize::Zeroize;

use crate::common::{Parameters, RpcResult, caller, operator_request, record_rejection, respond};
use crate::fault_rules;
use keyward_connection::Terminator;

/// The default validity of an invitation.
const INVITATION_SECONDS_DEFAULT: u32 = 900;

/// Handles operators' calls on one node.
pub struct OperatorServiceHandler {
    pub(crate) kms: Arc<Kms<RealEnv>>,
    /// The node's configured Region.
    pub(crate) region: Region,
    /// The node's configured timers.
    pub(crate) timers: Timers,
    pub(crate) terminator: Terminator,
}

impl OperatorServiceHandler {
    /// Passes an RPC to the pipeline. The audit record and approvers see the `parameters`.
    pub(crate) async fn serve<T: Send, F: Future<Output = Result<T, KmsError>> + Send>(
        &self,
        request: &Request<impl prost::Message>,
        parameters: Parameters,
        handler: impl FnOnce(OperatorCall) -> F + Clone + Send + Sync,
    ) -> RpcResult<T> {
        let call = operator_request(&self.kms, request, parameters)?;
        let id = call.trace.request_id;
        let result = match caller(request) {
            Ok(caller) => self.kms.call_operator(call, &caller, handler).await,
            Err(error) => {
                Err(record_rejection(&self.kms, call.rpc, None, &call.trace, error).await)
            }
        };
        let mut response = respond(result, id)?;
        if let Some(members) = self.members_header() {
            response.metadata_mut().insert(keyward_model::limits::MEMBERS_HEADER, members);
        }
        Ok(response)
    }

    /// A caller that knows only a balancer needs these addresses while no node is ready. Those of a development
    /// Region would lead around its faults.
    fn members_header(&self) -> Option<tonic::metadata::AsciiMetadataValue> {
        self.kms
            .node()
            .state()
            .region
            .as_ref()
            .filter(|facts| facts.purpose == Purpose::Production)?;
        let members = self.kms.node().members().into_iter().map(|member| member.address);
        Vec::from_iter(members).join(",").parse().ok()
    }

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
            recovery_key: None,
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

#[tonic::async_trait]
impl OperatorService for OperatorServiceHandler {
    async fn initialize_region(
        &self,
        request: Request<v1::InitializeRegionRequest>,
    ) -> RpcResult<v1::InitializeRegionResponse> {
        let r = request.get_ref();
        let parameters = vec![("operatorArn", r.operator_arn.clone())];
        let response = self.serve(&request, parameters, |call| async move {
            let region_id =
                self.kms.cluster.initialize_region(call, self.initialization_request(r)?).await?;
            Ok(v1::InitializeRegionResponse { region_id })
        });
        let response = response.await;
        request.into_inner().ca_private_key.zeroize();
        response
    }

    async fn cluster_status(
        &self,
        request: Request<v1::ClusterStatusRequest>,
    ) -> RpcResult<v1::ClusterStatusResponse> {
        self.serve(&request, Vec::new(), |call| async move {
            let status = crate::status_response(self.kms.cluster.cluster_status(call).await?);
            Ok(v1::ClusterStatusResponse { settings: self.kms.settings(), ..status })
        })
        .await
    }

    async fn invite(&self, request: Request<v1::InviteRequest>) -> RpcResult<v1::InviteResponse> {
        let r = request.get_ref();
        self.serve(&request, Vec::new(), |call| async move {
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
                region_version: self.kms.node().state().version().number().into(),
            })
        })
        .await
    }

    async fn add_node(
        &self,
        request: Request<v1::AddNodeRequest>,
    ) -> RpcResult<v1::AddNodeResponse> {
        let r = request.get_ref();
        let parameters = vec![("nodeId", r.node_id.to_string()), ("address", r.address.clone())];
        self.serve(&request, parameters, |call| async move {
            self.kms.cluster.add_node(call, r.node_id, r.address.clone(), r.learner).await?;
            Ok(v1::AddNodeResponse {})
        })
        .await
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::RemoveNodeResponse> {
        let r = request.get_ref();
        let parameters = vec![("nodeId", r.node_id.to_string())];
        self.serve(&request, parameters, |call| async move {
            self.kms.cluster.remove_node(call, r.node_id).await?;
            Ok(v1::RemoveNodeResponse {})
        })
        .await
    }

    async fn retire_node(
        &self,
        request: Request<v1::RetireNodeRequest>,
    ) -> RpcResult<v1::RetireNodeResponse> {
        let node = request.get_ref().node_id;
        self.serve(&request, vec![("nodeId", node.to_string())], |call| async move {
            self.kms.cluster.retire_node(call, node).await.map(|()| v1::RetireNodeResponse {})
        })
        .await
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> RpcResult<v1::TransferLeadershipResponse> {
        let r = request.get_ref();
        let parameters = r.to.iter().map(|to| ("to", to.to_string())).collect();
        self.serve(&request, parameters, |call| async move {
            let leader_id = self.kms.cluster.transfer_leadership(call, r.to).await?;
            Ok(v1::TransferLeadershipResponse { leader_id })
        })
        .await
    }

    async fn finalize_upgrade(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> RpcResult<v1::FinalizeUpgradeResponse> {
        let r = request.get_ref();
        let version = r.region_version;
        let parameters = vec![("regionVersion", version.to_string())];
        self.serve(&request, parameters, |call| async move {
            let finalized = self.kms.cluster.finalize_upgrade(call, version).await;
            let response = |version: RegionVersion| v1::FinalizeUpgradeResponse {
                region_version: version.number().into(),
            };
            finalized.map(response)
        })
        .await
    }

    async fn reset_time(
        &self,
        request: Request<v1::ResetTimeRequest>,
    ) -> RpcResult<v1::ResetTimeResponse> {
        self.serve(&request, Vec::new(), |call| async move {
            Ok(v1::ResetTimeResponse { milliseconds: self.kms.cluster.reset_time(call).await? })
        })
        .await
    }

    async fn rotate_domain_key(
        &self,
        request: Request<v1::RotateDomainKeyRequest>,
    ) -> RpcResult<v1::RotateDomainKeyResponse> {
        self.serve(&request, Vec::new(), |call| async move {
            let domain_key_id = self.kms.cluster.rotate_domain_key(call).await?;
            Ok(v1::RotateDomainKeyResponse { domain_key_id })
        })
        .await
    }

    async fn list_roots(
        &self,
        request: Request<v1::ListRootsRequest>,
    ) -> RpcResult<v1::ListRootsResponse> {
        self.serve(&request, Vec::new(), |call| async move {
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
                        shares: shares
                            .get(&root.id)
                            .into_iter()
                            .flatten()
                            .map(share_message)
                            .collect(),
                    })
                    .collect(),
            })
        })
        .await
    }

    async fn add_root(
        &self,
        request: Request<v1::AddRootRequest>,
    ) -> RpcResult<v1::AddRootResponse> {
        let r = request.get_ref();
        let mut parameters = vec![("nodeId", r.node_id.to_string()), ("spec", r.spec.clone())];
        if !r.keepers.is_empty() {
            parameters.push(("keepers", r.keepers.join(",")));
        }
        self.serve(&request, parameters, |call| async move {
            let id = self.kms.cluster.add_root(call, r.node_id, r.spec.clone(), &r.keepers).await?;
            Ok(v1::AddRootResponse { root_id: id.to_string() })
        })
        .await
    }

    async fn set_root_kinds(
        &self,
        request: Request<v1::SetRootKindsRequest>,
    ) -> RpcResult<v1::SetRootKindsResponse> {
        let kinds = &request.get_ref().kinds;
        self.serve(&request, vec![("kinds", kinds.join(","))], |call| async move {
            self.kms.cluster.set_root_kinds(call, kinds).await?;
            Ok(v1::SetRootKindsResponse {})
        })
        .await
    }

    async fn remove_root(
        &self,
        request: Request<v1::RemoveRootRequest>,
    ) -> RpcResult<v1::RemoveRootResponse> {
        let r = request.get_ref();
        let parameters = vec![("nodeId", r.node_id.to_string()), ("rootId", r.root_id.clone())];
        self.serve(&request, parameters, |call| async move {
            let root_id = parse_root_id(&r.root_id)?;
            let command = RootCommand::Remove { root: root_id };
            match self.kms.cluster.send_root_command(call, r.node_id, command).await {
                Ok(RootResponse::Done) => Ok(v1::RemoveRootResponse {}),
                other => root_error(other),
            }
        })
        .await
    }

    async fn submit_share(
        &self,
        request: Request<v1::SubmitShareRequest>,
    ) -> RpcResult<v1::SubmitShareResponse> {
        let r = request.get_ref();
        let parameters = vec![("nodeId", r.node_id.to_string()), ("rootId", r.root_id.clone())];
        self.serve(&request, parameters, |call| async move {
            let root_id = parse_root_id(&r.root_id)?;
            let command = RootCommand::SubmitShare { root: root_id, share: r.share.clone() };
            match self.kms.cluster.send_root_command(call, r.node_id, command).await {
                Ok(RootResponse::Progress(given, needed)) => Ok(v1::SubmitShareResponse {
                    given: u32::from(given),
                    needed: u32::from(needed),
                }),
                other => root_error(other),
            }
        })
        .await
    }

    async fn take_share(
        &self,
        request: Request<v1::TakeShareRequest>,
    ) -> RpcResult<v1::TakeShareResponse> {
        let r = request.get_ref();
        let parameters = vec![("nodeId", r.node_id.to_string()), ("rootId", r.root_id.clone())];
        self.serve(&request, parameters, |call| async move {
            let root_id = parse_root_id(&r.root_id)?;
            let (index, share, left) =
                self.kms.cluster.take_share(call, r.node_id, root_id).await?;
            Ok(v1::TakeShareResponse { index: u32::from(index), share, left: u32::from(left) })
        })
        .await
    }

    async fn add_fault_rule(
        &self,
        request: Request<v1::AddFaultRuleRequest>,
    ) -> RpcResult<v1::AddFaultRuleResponse> {
        let r = request.get_ref();
        self.serve(&request, fault_rules::parameters(r), |call| async move {
            let rule = self.kms.faults.add(call, fault_rules::parse(r.clone())).await?;
            Ok(v1::AddFaultRuleResponse { rule: Some(fault_rules::message(&rule)) })
        })
        .await
    }

    async fn clear_fault_rules(
        &self,
        request: Request<v1::ClearFaultRulesRequest>,
    ) -> RpcResult<v1::ClearFaultRulesResponse> {
        let id = &request.get_ref().id;
        self.serve(&request, id.iter().map(|id| ("id", id.clone())).collect(), |call| async move {
            let cleared = self.kms.faults.clear(call, id.clone()).await? as u64;
            Ok(v1::ClearFaultRulesResponse { cleared })
        })
        .await
    }

    async fn advance_clock(
        &self,
        request: Request<v1::AdvanceClockRequest>,
    ) -> RpcResult<v1::AdvanceClockResponse> {
        let r = request.get_ref();
        let parameters = vec![("milliseconds", r.milliseconds.to_string())];
        self.serve(&request, parameters, |call| async move {
            let offset = self.kms.cluster.advance_clock(call, r.milliseconds).await?;
            Ok(v1::AdvanceClockResponse { offset_milliseconds: offset })
        })
        .await
    }

    async fn create_principal(
        &self,
        request: Request<v1::CreatePrincipalRequest>,
    ) -> RpcResult<v1::CreatePrincipalResponse> {
        let r = request.get_ref();
        let parameters = vec![
            ("arn", r.arn.clone()),
            ("kinds", r.kinds.join(",")),
            ("validityInDays", r.validity_in_days.unwrap_or(CERTIFICATE_DAYS_DEFAULT).to_string()),
        ];
        self.serve(&request, parameters, |call| async move {
            let (created, certificate) = self
                .kms
                .identities
                .create_principal(
                    call,
                    &r.arn,
                    &r.kinds,
                    r.certificate_signing_request.as_deref(),
                    r.validity_in_days,
                )
                .await?;
            Ok(v1::CreatePrincipalResponse {
                principal: Some(principal_message(&created, None)),
                certificate,
            })
        })
        .await
    }

    async fn issue_certificate(
        &self,
        request: Request<v1::IssueCertificateRequest>,
    ) -> RpcResult<v1::IssueCertificateResponse> {
        let r = request.get_ref();
        let parameters = vec![
            ("arn", r.arn.clone()),
            ("validityInDays", r.validity_in_days.unwrap_or(CERTIFICATE_DAYS_DEFAULT).to_string()),
        ];
        self.serve(&request, parameters, |call| async move {
            let signing_request = &r.certificate_signing_request;
            let issued = self
                .kms
                .identities
                .issue_certificate(call, &r.arn, signing_request, r.validity_in_days)
                .await?;
            Ok(v1::IssueCertificateResponse {
                serial_number: hex::encode(&issued.serial),
                certificate: issued.certificate,
            })
        })
        .await
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> RpcResult<v1::RenewCertificateResponse> {
        let r = request.get_ref();
        self.serve(&request, Vec::new(), |call| async move {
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
        })
        .await
    }

    async fn get_ca_certificate(
        &self,
        request: Request<v1::GetCaCertificateRequest>,
    ) -> RpcResult<v1::GetCaCertificateResponse> {
        self.serve(&request, Vec::new(), |call| async move {
            let ca_certificate = self.kms.certificates.ca_certificate(&call)?;
            Ok(v1::GetCaCertificateResponse { ca_certificate })
        })
        .await
    }

    async fn list_principals(
        &self,
        request: Request<v1::ListPrincipalsRequest>,
    ) -> RpcResult<v1::ListPrincipalsResponse> {
        let r = request.get_ref();
        self.serve(&request, Vec::new(), |call| async move {
            let (principals, next_marker) =
                self.kms.identities.list_principals(call, r.limit, r.marker.as_deref()).await?;
            Ok(v1::ListPrincipalsResponse {
                principals: principals
                    .iter()
                    .map(|listed| {
                        let home = listed.home.as_ref().map(|(home, _)| home);
                        principal_message(&listed.principal, home)
                    })
                    .collect(),
                truncated: next_marker.is_some(),
                next_marker,
            })
        })
        .await
    }

    async fn disable_principal(
        &self,
        request: Request<v1::DisablePrincipalRequest>,
    ) -> RpcResult<v1::DisablePrincipalResponse> {
        let r = request.get_ref();
        let parameters = vec![("arn", r.arn.clone())];
        self.serve(&request, parameters, |call| async move {
            let change = self.kms.identities.set_principal_disabled(call, &r.arn, true).await?;
            Ok(v1::DisablePrincipalResponse { change })
        })
        .await
    }

    async fn enable_principal(
        &self,
        request: Request<v1::EnablePrincipalRequest>,
    ) -> RpcResult<v1::EnablePrincipalResponse> {
        let r = request.get_ref();
        let parameters = vec![("arn", r.arn.clone())];
        self.serve(&request, parameters, |call| async move {
            let change = self.kms.identities.set_principal_disabled(call, &r.arn, false).await?;
            Ok(v1::EnablePrincipalResponse { change })
        })
        .await
    }

    async fn list_certificate_families(
        &self,
        request: Request<v1::ListCertificateFamiliesRequest>,
    ) -> RpcResult<v1::ListCertificateFamiliesResponse> {
        let r = request.get_ref();
        let arn = &r.arn;
        let parameters = vec![("arn", arn.clone())];
        self.serve(&request, parameters, |call| async move {
            let families = self.kms.certificates.list_certificate_families(call, arn).await?;
            Ok(v1::ListCertificateFamiliesResponse {
                families: families.iter().map(family_message).collect(),
            })
        })
        .await
    }

    async fn revoke_certificate(
        &self,
        request: Request<v1::RevokeCertificateRequest>,
    ) -> RpcResult<v1::RevokeCertificateResponse> {
        let r = request.get_ref();
        let parameters = vec![("arn", r.arn.clone()), ("serialNumber", r.serial_number.clone())];
        self.serve(&request, parameters, |call| async move {
            let change =
                self.kms.identities.revoke_certificate(call, &r.arn, &r.serial_number).await?;
            Ok(v1::RevokeCertificateResponse { change })
        })
        .await
    }

    async fn create_access_key(
        &self,
        request: Request<v1::CreateAccessKeyRequest>,
    ) -> RpcResult<v1::CreateAccessKeyResponse> {
        let r = request.get_ref();
        let v1::CreateAccessKeyRequest { arn, local } = r.clone();
        let parameters = vec![("arn", arn.clone()), ("local", local.to_string())];
        self.serve(&request, parameters, |call| async move {
            let scope = if local { AccessKeyScope::Local } else { AccessKeyScope::LinkedRegions };
            let (id, mut secret) = self.kms.identities.create_access_key(call, &arn, scope).await?;
            Ok(v1::CreateAccessKeyResponse {
                access_key_id: id,
                secret_access_key: std::mem::take(&mut *secret),
            })
        })
        .await
    }

    async fn list_access_keys(
        &self,
        request: Request<v1::ListAccessKeysRequest>,
    ) -> RpcResult<v1::ListAccessKeysResponse> {
        let r = request.get_ref();
        self.serve(&request, Vec::new(), |call| async move {
            let (arn, marker) = (r.arn.as_deref(), r.marker.as_deref());
            let (keys, next_marker) =
                self.kms.identities.list_access_keys(call, arn, marker).await?;
            Ok(v1::ListAccessKeysResponse {
                access_keys: keys.into_iter().map(access_key_message).collect(),
                next_marker,
            })
        })
        .await
    }

    async fn set_access_key_status(
        &self,
        request: Request<v1::SetAccessKeyStatusRequest>,
    ) -> RpcResult<v1::SetAccessKeyStatusResponse> {
        let r = request.get_ref();
        let parameters =
            vec![("accessKeyId", r.access_key_id.clone()), ("status", r.status.clone())];
        self.serve(&request, parameters, |call| async move {
            self.kms
                .identities
                .set_access_key_status(call, r.access_key_id.clone(), &r.status)
                .await?;
            Ok(v1::SetAccessKeyStatusResponse {})
        })
        .await
    }

    async fn delete_access_key(
        &self,
        request: Request<v1::DeleteAccessKeyRequest>,
    ) -> RpcResult<v1::DeleteAccessKeyResponse> {
        let r = request.get_ref();
        let parameters = vec![("accessKeyId", r.access_key_id.clone())];
        self.serve(&request, parameters, |call| async move {
            let id = r.access_key_id.clone();
            self.kms.identities.delete_access_key(call, id).await?;
            Ok(v1::DeleteAccessKeyResponse {})
        })
        .await
    }

    async fn add_authority(
        &self,
        request: Request<v1::AddAuthorityRequest>,
    ) -> RpcResult<v1::AddAuthorityResponse> {
        let r = request.get_ref();
        let fingerprint = hex::encode(fingerprint(&r.certificate));
        let parameters = vec![("fingerprint", fingerprint)];
        self.serve(&request, parameters, |call| async move {
            let certificate = r.certificate.clone();
            let (fingerprint, change_token) =
                self.kms.certificates.add_authority(call, certificate).await?;
            Ok(v1::AddAuthorityResponse {
                fingerprint: hex::encode(fingerprint),
                change: change_token,
            })
        })
        .await
    }

    async fn remove_authority(
        &self,
        request: Request<v1::RemoveAuthorityRequest>,
    ) -> RpcResult<v1::RemoveAuthorityResponse> {
        let r = request.get_ref();
        let parameters = vec![("fingerprint", r.fingerprint.clone())];
        self.serve(&request, parameters, |call| async move {
            let change = self.kms.certificates.remove_authority(call, &r.fingerprint).await?;
            Ok(v1::RemoveAuthorityResponse { change })
        })
        .await
    }

    async fn list_authorities(
        &self,
        request: Request<v1::ListAuthoritiesRequest>,
    ) -> RpcResult<v1::ListAuthoritiesResponse> {
        self.serve(&request, Vec::new(), |call| async move {
            let authorities = self.kms.certificates.list_authorities(call).await?;
            Ok(v1::ListAuthoritiesResponse {
                authorities: authorities.iter().map(authority_message).collect(),
            })
        })
        .await
    }
}
