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
    AccessKeyScope, AuthorityInfo, Caller, InitializationRequest, Kms, RootCommand, RootResponse,
    RootShare,
};
use keyward_state::{AccessKey, CertificateRecord, Principal, Purpose, RegionVersion, Timers};
use tonic::{Request, Status};

use crate::common::{Parameters, PendingAuditRecord, RpcResult, caller, rpc, timeout, trace};
use crate::errors::status;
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

/// An operator's call in progress. The audit record is written when the call ends, even if the
/// caller disconnects.
pub(crate) struct OperatorCall {
    pub(crate) caller: Arc<Caller>,
    pub(crate) timeout: Duration,
    record: PendingAuditRecord,
}

impl OperatorServiceHandler {
    /// Begins a call. Fails if the audit trail cannot record the call, or if the caller has lost its
    /// permission since the router authorized it: a client can delay the body of its request. Also
    /// fails if the call lacks the approval of a second person.
    pub(crate) async fn begin<T: prost::Message>(
        &self,
        request: &Request<T>,
        parameters: Parameters,
    ) -> Result<OperatorCall, Status> {
        let rpc = rpc(request)?;
        let trace = trace(request, self.kms.audit().next_request_id());
        self.kms.audit().check().map_err(status)?;
        let mut record = PendingAuditRecord::new(&self.kms, rpc, trace, parameters.clone());
        let timeout = timeout(request);
        let authorized = match caller(request) {
            Ok(caller) => {
                record = record.with_caller(Arc::clone(&caller));
                let checks = async {
                    self.kms.authorize(rpc, &caller, timeout).await?;
                    let message = || request.get_ref().encode_to_vec();
                    self.kms
                        .require_approval_of_rpc(rpc, &caller, &parameters, message, timeout)
                        .await
                };
                checks.await.map(|()| caller)
            }
            Err(error) => Err(error),
        };
        match authorized {
            Ok(caller) => Ok(OperatorCall { caller, timeout, record }),
            Err(error) => {
                let rejected = record.finish(Err::<(), _>(error)).await;
                rejected.map(|_| unreachable!("an error is not a response"))
            }
        }
    }

    fn initialization_request(
        &self,
        request: v1::InitializeRegionRequest,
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
            ca_certificate: request.ca_certificate,
            ca_private_key: zeroize::Zeroizing::new(request.ca_private_key),
            outside_authorities: request.outside_authorities,
            version: RegionVersion::NEWEST,
        })
    }
}

impl OperatorCall {
    /// Writes the audit record, then returns the response.
    pub(crate) async fn finish<T>(self, result: Result<T, KmsError>) -> RpcResult<T> {
        self.record.finish(result).await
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
            .map(|(serial, record)| certificate_message(serial, record))
            .collect(),
    }
}

fn access_key_message(key: &AccessKey) -> v1::AccessKey {
    v1::AccessKey {
        access_key_id: key.id.clone(),
        arn: key.principal.to_string(),
        status: if key.active { "Active" } else { "Inactive" }.to_owned(),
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
        let arn = vec![("operatorArn", request.get_ref().operator_arn.clone())];
        let call = self.begin(&request, arn).await?;
        let initialized = match self.initialization_request(request.into_inner()) {
            Ok(request) => self.kms.initialize_region(&call.caller, request, call.timeout).await,
            Err(error) => Err(error),
        };
        call.finish(initialized.map(|region_id| v1::InitializeRegionResponse { region_id })).await
    }

    async fn cluster_status(
        &self,
        request: Request<v1::ClusterStatusRequest>,
    ) -> RpcResult<v1::ClusterStatusResponse> {
        let call = self.begin(&request, Vec::new()).await?;
        let caller = Arc::clone(&call.caller);
        let status = self.kms.cluster_status(&caller).await;
        call.finish(status.map(|cluster| {
            v1::ClusterStatusResponse {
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
            }
        }))
        .await
    }

    async fn invite(&self, request: Request<v1::InviteRequest>) -> RpcResult<v1::InviteResponse> {
        let call = self.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let seconds = request.into_inner().valid_seconds.unwrap_or(INVITATION_SECONDS_DEFAULT);
        let invited = self.kms.invite(&caller, i64::from(seconds) * 1000, timeout).await;
        call.finish(invited.map(|invited| v1::InviteResponse {
            region: invited.region,
            node_id: invited.node,
            expires: Some(date(invited.expires)),
            endpoints: invited.endpoints,
            ca_certificate: invited.authority,
            certificate: invited.certificate,
            private_key: invited.private_key.to_vec(),
        }))
        .await
    }

    async fn add_node(
        &self,
        request: Request<v1::AddNodeRequest>,
    ) -> RpcResult<v1::AddNodeResponse> {
        let call = self
            .begin(
                &request,
                vec![
                    ("nodeId", request.get_ref().node_id.to_string()),
                    ("address", request.get_ref().address.clone()),
                ],
            )
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let added = self.kms.add_node(&caller, r.node_id, r.address, r.learner, timeout).await;
        call.finish(added.map(|()| v1::AddNodeResponse {})).await
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> RpcResult<v1::RemoveNodeResponse> {
        let call =
            self.begin(&request, vec![("nodeId", request.get_ref().node_id.to_string())]).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let removed = self.kms.remove_node(&caller, request.into_inner().node_id, timeout).await;
        call.finish(removed.map(|()| v1::RemoveNodeResponse {})).await
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> RpcResult<v1::TransferLeadershipResponse> {
        let call = self
            .begin(&request, request.get_ref().to.iter().map(|to| ("to", to.to_string())).collect())
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let to = request.into_inner().to;
        let transferred = self.kms.transfer_leadership(&caller, to, timeout).await;
        call.finish(transferred.map(|leader_id| v1::TransferLeadershipResponse { leader_id })).await
    }

    async fn finalize_upgrade(
        &self,
        request: Request<v1::FinalizeUpgradeRequest>,
    ) -> RpcResult<v1::FinalizeUpgradeResponse> {
        let version = request.get_ref().region_version;
        let call = self.begin(&request, vec![("regionVersion", version.to_string())]).await?;
        let finalized = self.kms.finalize_upgrade(&call.caller, version, call.timeout).await;
        let response = |version: RegionVersion| v1::FinalizeUpgradeResponse {
            region_version: version.number().into(),
        };
        call.finish(finalized.map(response)).await
    }

    async fn rotate_domain_key(
        &self,
        request: Request<v1::RotateDomainKeyRequest>,
    ) -> RpcResult<v1::RotateDomainKeyResponse> {
        let call = self.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let rotated = self.kms.rotate_domain_key(&caller, timeout).await;
        call.finish(rotated.map(|domain_key_id| v1::RotateDomainKeyResponse { domain_key_id }))
            .await
    }

    async fn list_roots(
        &self,
        request: Request<v1::ListRootsRequest>,
    ) -> RpcResult<v1::ListRootsResponse> {
        let call = self.begin(&request, Vec::new()).await?;
        let caller = Arc::clone(&call.caller);
        let (listed, shares) =
            tokio::join!(self.kms.all_roots(&caller), self.kms.all_shares(&caller));
        call.finish(listed.map(|nodes| {
            let missing = nodes.iter().filter(|(_, roots)| roots.is_none()).map(|(n, _)| *n);
            v1::ListRootsResponse {
                missing_nodes: missing.collect(),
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
            }
        }))
        .await
    }

    async fn add_root(
        &self,
        request: Request<v1::AddRootRequest>,
    ) -> RpcResult<v1::AddRootResponse> {
        let mut parameters = vec![
            ("nodeId", request.get_ref().node_id.to_string()),
            ("spec", request.get_ref().spec.clone()),
        ];
        if !request.get_ref().keepers.is_empty() {
            parameters.push(("keepers", request.get_ref().keepers.join(",")));
        }
        let call = self.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let added = self.kms.add_root(&caller, r.node_id, r.spec, &r.keepers, timeout).await;
        call.finish(added.map(|id| v1::AddRootResponse { root_id: id.to_string() })).await
    }

    async fn remove_root(
        &self,
        request: Request<v1::RemoveRootRequest>,
    ) -> RpcResult<v1::RemoveRootResponse> {
        let call = self
            .begin(
                &request,
                vec![
                    ("nodeId", request.get_ref().node_id.to_string()),
                    ("rootId", request.get_ref().root_id.clone()),
                ],
            )
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let root_id = match parse_root_id(&r.root_id) {
            Ok(id) => id,
            Err(error) => return call.finish(Err(error)).await,
        };
        let command = RootCommand::Remove { root: root_id };
        let result = match self.kms.send_root_command(&caller, r.node_id, command, timeout).await {
            Ok(RootResponse::Done) => Ok(v1::RemoveRootResponse {}),
            other => root_error(other),
        };
        call.finish(result).await
    }

    async fn submit_share(
        &self,
        request: Request<v1::SubmitShareRequest>,
    ) -> RpcResult<v1::SubmitShareResponse> {
        let call = self
            .begin(
                &request,
                vec![
                    ("nodeId", request.get_ref().node_id.to_string()),
                    ("rootId", request.get_ref().root_id.clone()),
                ],
            )
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let root_id = match parse_root_id(&r.root_id) {
            Ok(id) => id,
            Err(error) => return call.finish(Err(error)).await,
        };
        let command = RootCommand::SubmitShare { root: root_id, share: r.share };
        let result = match self.kms.send_root_command(&caller, r.node_id, command, timeout).await {
            Ok(RootResponse::Progress(given, needed)) => {
                Ok(v1::SubmitShareResponse { given: u32::from(given), needed: u32::from(needed) })
            }
            other => root_error(other),
        };
        call.finish(result).await
    }

    async fn take_share(
        &self,
        request: Request<v1::TakeShareRequest>,
    ) -> RpcResult<v1::TakeShareResponse> {
        let call = self
            .begin(
                &request,
                vec![
                    ("nodeId", request.get_ref().node_id.to_string()),
                    ("rootId", request.get_ref().root_id.clone()),
                ],
            )
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let root_id = match parse_root_id(&r.root_id) {
            Ok(id) => id,
            Err(error) => return call.finish(Err(error)).await,
        };
        let taken = self.kms.take_share(&caller, r.node_id, root_id, timeout).await;
        call.finish(taken.map(|(index, share, left)| v1::TakeShareResponse {
            index: u32::from(index),
            share,
            left: u32::from(left),
        }))
        .await
    }

    async fn advance_clock(
        &self,
        request: Request<v1::AdvanceClockRequest>,
    ) -> RpcResult<v1::AdvanceClockResponse> {
        let call = self
            .begin(&request, vec![("milliseconds", request.get_ref().milliseconds.to_string())])
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let milliseconds = request.into_inner().milliseconds;
        let advanced = self.kms.advance_clock(&caller, milliseconds, timeout).await;
        call.finish(advanced.map(|offset| v1::AdvanceClockResponse { offset_milliseconds: offset }))
            .await
    }

    async fn create_principal(
        &self,
        request: Request<v1::CreatePrincipalRequest>,
    ) -> RpcResult<v1::CreatePrincipalResponse> {
        let call = self
            .begin(
                &request,
                vec![
                    ("arn", request.get_ref().arn.clone()),
                    ("kinds", request.get_ref().kinds.join(",")),
                    (
                        "validityInDays",
                        request
                            .get_ref()
                            .validity_in_days
                            .unwrap_or(CERTIFICATE_DAYS_DEFAULT)
                            .to_string(),
                    ),
                ],
            )
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let created = self
            .kms
            .create_principal(
                &caller,
                &r.arn,
                &r.kinds,
                r.certificate_signing_request.as_deref(),
                r.validity_in_days,
                timeout,
            )
            .await;
        call.finish(created.map(|(created, certificate)| v1::CreatePrincipalResponse {
            principal: Some(principal_message(&created, None)),
            certificate,
        }))
        .await
    }

    async fn issue_certificate(
        &self,
        request: Request<v1::IssueCertificateRequest>,
    ) -> RpcResult<v1::IssueCertificateResponse> {
        let call = self
            .begin(
                &request,
                vec![
                    ("arn", request.get_ref().arn.clone()),
                    (
                        "validityInDays",
                        request
                            .get_ref()
                            .validity_in_days
                            .unwrap_or(CERTIFICATE_DAYS_DEFAULT)
                            .to_string(),
                    ),
                ],
            )
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let signing_request = &r.certificate_signing_request;
        let issued = self
            .kms
            .issue_certificate(&caller, &r.arn, signing_request, r.validity_in_days, timeout)
            .await;
        call.finish(issued.map(|issued| v1::IssueCertificateResponse {
            serial_number: hex::encode(&issued.serial),
            certificate: issued.certificate,
        }))
        .await
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> RpcResult<v1::RenewCertificateResponse> {
        let call = self.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let seconds = r.validity_in_seconds.unwrap_or(CERTIFICATE_DAYS_DEFAULT * 86_400);
        let validity = Duration::from_secs(seconds.into());
        let signing_request = &r.certificate_signing_request;
        let issued = self.kms.renew_certificate(&caller, signing_request, validity, timeout).await;
        call.finish(issued.map(|(issued, ca_certificate)| v1::RenewCertificateResponse {
            certificate: issued.certificate,
            not_after: Some(date(issued.not_after)),
            ca_certificate,
        }))
        .await
    }

    async fn list_principals(
        &self,
        request: Request<v1::ListPrincipalsRequest>,
    ) -> RpcResult<v1::ListPrincipalsResponse> {
        let call = self.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let listed = self.kms.list_principals(&caller, r.limit, r.marker.as_deref(), timeout).await;
        call.finish(listed.map(|(principals, next_marker)| {
            v1::ListPrincipalsResponse {
                principals: principals
                    .iter()
                    .map(|listed| {
                        let home = listed.home.as_ref().map(|(home, _)| home);
                        principal_message(&listed.principal, home)
                    })
                    .collect(),
                truncated: next_marker.is_some(),
                next_marker,
            }
        }))
        .await
    }

    async fn disable_principal(
        &self,
        request: Request<v1::DisablePrincipalRequest>,
    ) -> RpcResult<v1::DisablePrincipalResponse> {
        let call = self.begin(&request, vec![("arn", request.get_ref().arn.clone())]).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let arn = request.into_inner().arn;
        let change_token = self.kms.set_principal_disabled(&caller, &arn, true, timeout).await;
        call.finish(change_token.map(|change| v1::DisablePrincipalResponse { change })).await
    }

    async fn enable_principal(
        &self,
        request: Request<v1::EnablePrincipalRequest>,
    ) -> RpcResult<v1::EnablePrincipalResponse> {
        let call = self.begin(&request, vec![("arn", request.get_ref().arn.clone())]).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let arn = request.into_inner().arn;
        let change_token = self.kms.set_principal_disabled(&caller, &arn, false, timeout).await;
        call.finish(change_token.map(|change| v1::EnablePrincipalResponse { change })).await
    }

    async fn list_certificate_families(
        &self,
        request: Request<v1::ListCertificateFamiliesRequest>,
    ) -> RpcResult<v1::ListCertificateFamiliesResponse> {
        let arn = &request.get_ref().arn;
        let call = self.begin(&request, vec![("arn", arn.clone())]).await?;
        let listed = self.kms.list_certificate_families(&call.caller, arn, call.timeout).await;
        call.finish(listed.map(|families| v1::ListCertificateFamiliesResponse {
            families: families.iter().map(family_message).collect(),
        }))
        .await
    }

    async fn revoke_certificate(
        &self,
        request: Request<v1::RevokeCertificateRequest>,
    ) -> RpcResult<v1::RevokeCertificateResponse> {
        let call = self
            .begin(
                &request,
                vec![
                    ("arn", request.get_ref().arn.clone()),
                    ("serialNumber", request.get_ref().serial_number.clone()),
                ],
            )
            .await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let change_token =
            self.kms.revoke_certificate(&caller, &r.arn, &r.serial_number, timeout).await;
        call.finish(change_token.map(|change| v1::RevokeCertificateResponse { change })).await
    }

    async fn create_access_key(
        &self,
        request: Request<v1::CreateAccessKeyRequest>,
    ) -> RpcResult<v1::CreateAccessKeyResponse> {
        let v1::CreateAccessKeyRequest { arn, local } = request.get_ref().clone();
        let parameters = vec![("arn", arn.clone()), ("local", local.to_string())];
        let call = self.begin(&request, parameters).await?;
        let scope = if local { AccessKeyScope::Local } else { AccessKeyScope::LinkedRegions };
        let created = self.kms.create_access_key(&call.caller, &arn, scope, call.timeout).await;
        call.finish(created.map(|(id, mut secret)| v1::CreateAccessKeyResponse {
            access_key_id: id,
            secret_access_key: std::mem::take(&mut *secret),
        }))
        .await
    }

    async fn list_access_keys(
        &self,
        request: Request<v1::ListAccessKeysRequest>,
    ) -> RpcResult<v1::ListAccessKeysResponse> {
        let call = self.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let (arn, marker) = (r.arn.as_deref(), r.marker.as_deref());
        let listed = self.kms.list_access_keys(&caller, arn, marker, timeout).await;
        call.finish(listed.map(|(keys, next_marker)| v1::ListAccessKeysResponse {
            access_keys: keys.iter().map(|key| access_key_message(key)).collect(),
            next_marker,
        }))
        .await
    }

    async fn set_access_key_status(
        &self,
        request: Request<v1::SetAccessKeyStatusRequest>,
    ) -> RpcResult<v1::SetAccessKeyStatusResponse> {
        let parameters = vec![
            ("accessKeyId", request.get_ref().access_key_id.clone()),
            ("status", request.get_ref().status.clone()),
        ];
        let call = self.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let r = request.into_inner();
        let changed =
            self.kms.set_access_key_status(&caller, r.access_key_id, &r.status, timeout).await;
        call.finish(changed.map(|()| v1::SetAccessKeyStatusResponse {})).await
    }

    async fn delete_access_key(
        &self,
        request: Request<v1::DeleteAccessKeyRequest>,
    ) -> RpcResult<v1::DeleteAccessKeyResponse> {
        let parameters = vec![("accessKeyId", request.get_ref().access_key_id.clone())];
        let call = self.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let id = request.into_inner().access_key_id;
        let deleted = self.kms.delete_access_key(&caller, id, timeout).await;
        call.finish(deleted.map(|()| v1::DeleteAccessKeyResponse {})).await
    }

    async fn add_authority(
        &self,
        request: Request<v1::AddAuthorityRequest>,
    ) -> RpcResult<v1::AddAuthorityResponse> {
        let fingerprint = hex::encode(fingerprint(&request.get_ref().certificate));
        let parameters = vec![("fingerprint", fingerprint)];
        let call = self.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let certificate = request.into_inner().certificate;
        let added = self.kms.add_authority(&caller, certificate, timeout).await;
        call.finish(added.map(|(fingerprint, change_token)| v1::AddAuthorityResponse {
            fingerprint: hex::encode(fingerprint),
            change: change_token,
        }))
        .await
    }

    async fn remove_authority(
        &self,
        request: Request<v1::RemoveAuthorityRequest>,
    ) -> RpcResult<v1::RemoveAuthorityResponse> {
        let parameters = vec![("fingerprint", request.get_ref().fingerprint.clone())];
        let call = self.begin(&request, parameters).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let fingerprint = request.into_inner().fingerprint;
        let change_token = self.kms.remove_authority(&caller, &fingerprint, timeout).await;
        call.finish(change_token.map(|change| v1::RemoveAuthorityResponse { change })).await
    }

    async fn list_authorities(
        &self,
        request: Request<v1::ListAuthoritiesRequest>,
    ) -> RpcResult<v1::ListAuthoritiesResponse> {
        let call = self.begin(&request, Vec::new()).await?;
        let (caller, timeout) = (Arc::clone(&call.caller), call.timeout);
        let listed = self.kms.list_authorities(&caller, timeout).await;
        call.finish(listed.map(|authorities| v1::ListAuthoritiesResponse {
            authorities: authorities.iter().map(authority_message).collect(),
        }))
        .await
    }
}
