//! Creates a Region without a caller, on behalf of a configuration or a command, and hands the first
//! principals their certificates (`docs/decisions/0025-founding.md`).

use std::sync::Arc;
use std::time::Duration;

use keyward_audit::Value;
use keyward_authority::{Issuer, Registered};
use keyward_model::limits::CERTIFICATE_DAYS_DEFAULT;
use keyward_model::{KmsError, NodeId, PrincipalArn, Risk, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{
    BackupCommand, Command, Fingerprint, InvitationId, PrincipalKinds, Reply, RiskId,
};

use super::{Cluster, InitializationRequest};
use crate::access::call::{Caller, OperatorCall};
use crate::errors::{internal_error, not_initialized};

/// How long a founding may take. The founder is the only voter, so only its disk takes time.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(120);
/// How long a claim waits for a lease. The client asks again.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(1);

/// The parameters of a Region that forms by itself.
pub struct Founding {
    /// The Region, and its first operator.
    pub region: InitializationRequest,
    /// Serial number and expiry of the first operator's certificate.
    pub operator_certificate: (Vec<u8>, Timestamp),
    /// The backup identity, with serial number and expiry of its certificate.
    pub backup: Option<(PrincipalArn, (Vec<u8>, Timestamp))>,
    /// Whether the backup rule is on from the start.
    pub backup_rule: bool,
    /// The risks that the first operator accepts, if the Region has them.
    pub accepted: Vec<Risk>,
    /// The address of each other peer, and the fingerprint of its public key.
    pub peers: Vec<(String, Fingerprint)>,
}

/// The answer to a claim.
#[derive(serde::Serialize, serde::Deserialize)]
pub struct ClaimedCertificate {
    /// The principal that the key belongs to.
    pub principal: PrincipalArn,
    /// The principal's certificate, DER.
    pub certificate: Vec<u8>,
    /// The certificate of the Region's current authority, DER.
    pub authority: Vec<u8>,
}

impl<E: NodeEnv> Cluster<E> {
    /// Creates a Region with this node as its only member. Returns the Region's id, and a used
    /// invitation and a node id for each other peer. If this fails, the stores must be discarded.
    pub async fn found(
        &self,
        founding: Founding,
    ) -> Result<(String, Vec<(InvitationId, NodeId)>), KmsError> {
        let Founding {
            region,
            operator_certificate: (serial, not_after),
            backup,
            backup_rule,
            accepted,
            peers,
        } = founding;
        let deadline = self.host.boot_now() + FOUNDING_TIMEOUT;
        let (operator, operator_serial) = (region.operator.clone(), hex::encode(&serial));
        let call = OperatorCall {
            caller: Arc::new(Caller::new(operator.clone(), serial, not_after, Issuer::Own)),
            state: self.host.node.state(),
            is_holder_key: false,
            issued: Arc::default(),
            deadline,
        };
        let region_id = self.initialize_region(call, region).await?;
        let others = Vec::from_iter(peers.iter().map(|(address, _)| &**address)).join(",");
        let mut details = vec![
            ("regionId", Value::Str(&region_id)),
            ("otherPeers", Value::Str(&others)),
            ("operatorArn", Value::Str(operator.as_str())),
            ("serialNumber", Value::Str(&operator_serial)),
        ];
        if let Some((arn, certificate)) = &backup {
            details.push(("backupArn", Value::Str(arn.as_str())));
            let (arn, certificate) = (arn.clone(), Some(certificate.clone()));
            let command =
                Command::CreatePrincipal { arn, kinds: PrincipalKinds::BACKUP, certificate };
            self.host.change(deadline, command).await?;
        }
        if backup_rule {
            details.push(("backupRule", Value::Bool(true)));
            self.host.change_backup(deadline, BackupCommand::SetRule(true)).await?;
        }
        for risk in accepted {
            self.record_acceptance(RiskId { risk, subject: String::new() }, &operator, deadline)
                .await?;
        }
        let mut invitations = Vec::new();
        for (address, key) in peers {
            let mut id = [0; 16];
            self.host.entropy.fill(&mut id);
            let invite = Command::Invite { id, valid_ms: Timestamp::DAY_MS, by: operator.clone() };
            self.host.change(deadline, invite).await?;
            let used = Command::UseInvitation { id, address, key: Some(key) };
            let Reply::Node(node) = self.host.change(deadline, used).await? else {
                return Err(internal_error("unexpected response type", &"UseInvitation"));
            };
            invitations.push((id, node));
        }
        self.host.audit.required_event(self.host.env(), "FoundRegion", "", &details).await?;
        Ok((region_id, invitations))
    }

    /// Returns a copy of the valid certificate that one of `principals` has for the key of a signing
    /// request. It changes nothing, so it gives no access that the key does not have already.
    pub async fn claim_certificate(
        &self,
        principals: &[PrincipalArn],
        signing_request: &[u8],
    ) -> Result<ClaimedCertificate, KmsError> {
        let key = keyward_authority::requested_key(signing_request)
            .map_err(|e| KmsError::validation(e.to_string()))?;
        let state = self.host.admit_within(CLAIM_TIMEOUT).await?;
        let facts = state.region.as_ref().ok_or_else(not_initialized)?;
        let now = self.host.now();
        let known = principals.iter().filter_map(|arn| state.principal(arn));
        let valid = known.filter(|principal| !principal.is_disabled()).flat_map(|principal| {
            let records = principal.certificates.iter().filter(|(_, record)| record.is_valid(now));
            records.map(move |(serial, record)| {
                let not_after = record.not_after;
                (principal, record, Registered { principal: &principal.arn, serial, not_after })
            })
        });
        let found = valid
            .filter(|(.., registered)| registered.is_for(&key))
            .max_by_key(|(.., registered)| registered.not_after);
        let Some((principal, record, registered)) = found else {
            return Err(KmsError::access_denied(
                "the Region has no valid certificate for this key: it is not the key of \
                 bootstrap.operator_key or bootstrap.backup_key, its certificate has expired or was \
                 revoked, or its principal is disabled",
            ));
        };
        // A renewal lasts as long as the certificate that it renews, so the copy must begin when the
        // original did.
        let default_ms = i64::from(CERTIFICATE_DAYS_DEFAULT) * Timestamp::DAY_MS;
        let by_default = Timestamp(record.not_after.0 - default_ms);
        let issued = match record.lifetime_seconds {
            Some(seconds) => Timestamp(record.not_after.0 - i64::from(seconds) * 1000),
            None => state
                .certificate_families(&principal.arn)
                .find(|family| family.serial == record.family_or(registered.serial))
                .map_or(principal.created.max(by_default), |family| family.issued),
        };
        let copy = self.certificates.authority(&state).await?.copy(&registered, &key, issued);
        let copy = copy.map_err(|e| internal_error("failed to sign a certificate", &e))?;
        let serial = hex::encode(&copy.serial);
        let fingerprint = hex::encode(keyward_authority::fingerprint(&copy.certificate));
        let details = [
            ("principalArn", Value::Str(principal.arn.as_str())),
            ("serialNumber", Value::Str(&serial)),
            ("fingerprint", Value::Str(&fingerprint)),
        ];
        self.host.audit.required_event(self.host.env(), "ClaimCertificate", "", &details).await?;
        Ok(ClaimedCertificate {
            principal: principal.arn.clone(),
            certificate: copy.certificate,
            authority: facts.ca_certificate.clone(),
        })
    }
}
