//! Calls of operators about principals and their certificates.

use std::sync::Arc;
use std::time::Duration;

use keyward_authority::IssuedCertificate;
use keyward_model::limits::PAGE_PRINCIPALS;
use keyward_model::{EntityKind, KmsError, PrincipalArn, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Command, ListedPrincipal, Principal, PrincipalKinds};

use super::Identities;
use crate::access::call::OperatorCall;
use crate::errors::not_initialized;
use crate::resolve;
use crate::resolve::principal_arn;

/// An operator's certificate that was issued on this node's host while the node was stopped.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct QueuedOperator {
    /// The operator's ARN.
    pub arn: PrincipalArn,
    /// The certificate's serial number.
    pub serial: Vec<u8>,
    /// When the certificate expires.
    pub not_after: Timestamp,
}

impl<E: NodeEnv> Identities<E> {
    /// Creates a principal. If there is a signing request, it also issues the principal's first
    /// certificate.
    pub async fn create_principal(
        &self,
        call: OperatorCall,
        arn: &str,
        kinds: &[String],
        signing_request: Option<&[u8]>,
        validity_days: Option<u32>,
    ) -> Result<(Arc<Principal>, Option<Vec<u8>>), KmsError> {
        let arn = principal_arn(arn)?;
        let kinds = parse_kinds(&arn, kinds)?;
        let days = keyward_authority::validity_days(validity_days)?;
        let issued = match signing_request {
            Some(request) => Some(self.certificates.issue(&call.state, request, &arn, days).await?),
            None => None,
        };
        let command = match &issued {
            Some(issued) => {
                self.certificates.issuing_command(&call, arn.clone(), Some(kinds), issued)
            }
            None => Command::CreatePrincipal { arn: arn.clone(), kinds, certificate: None },
        };
        self.host.change(call.deadline, command).await?;
        let mut principal = self.created_principal(&arn, call.deadline).await?;
        // The successor of a deleted user has its kinds only as attached policies.
        Arc::make_mut(&mut principal).kinds = kinds;
        Ok((principal, issued.map(|issued| issued.certificate)))
    }

    /// Issues another certificate to a principal.
    pub async fn issue_certificate(
        &self,
        call: OperatorCall,
        arn: &str,
        signing_request: &[u8],
        validity_days: Option<u32>,
    ) -> Result<IssuedCertificate, KmsError> {
        let arn = principal_arn(arn)?;
        let days = keyward_authority::validity_days(validity_days)?;
        let issued = self.certificates.issue(&call.state, signing_request, &arn, days).await?;
        self.host
            .change(call.deadline, self.certificates.issuing_command(&call, arn, None, &issued))
            .await?;
        Ok(issued)
    }

    async fn created_principal(
        &self,
        arn: &PrincipalArn,
        deadline: Duration,
    ) -> Result<Arc<Principal>, KmsError> {
        let state = self.host.node.admit(self.host.remaining(deadline)).await;
        state.ok().and_then(|state| state.principal(arn).cloned()).ok_or_else(|| {
            KmsError::unknown_outcome(format!(
                "{arn} was created, but this node has not applied the change yet"
            ))
        })
    }

    /// Lists principals.
    pub async fn list_principals(
        &self,
        call: OperatorCall,
        limit: Option<i32>,
        marker: Option<&str>,
    ) -> Result<(Vec<ListedPrincipal>, Option<String>), KmsError> {
        if let Some(limit) = limit.filter(|limit| !(1..=1000).contains(limit)) {
            let constraint = "Member must have value between 1 and 1000";
            return Err(KmsError::constraint_on("limit", &limit.to_string(), constraint));
        }
        let limit = resolve::limit(limit, PAGE_PRINCIPALS);
        let after = resolve::marker::<PrincipalMarker>('p', marker)?;
        let state = call.state;
        let page = state.list_principals(after.map(|marker| marker.0).as_ref(), limit);
        let next_marker = match (page.truncated, page.items.last()) {
            (true, Some(last)) => {
                let (arn, home) = last.sort_key();
                Some(resolve::marker_of('p', &format!("{} {arn}", hex::encode(home))))
            }
            _ => None,
        };
        Ok((page.items, next_marker))
    }

    /// Disables or enables a principal. This takes effect here immediately, and in each linked
    /// Region once it has pulled the change. Returns the change token.
    pub async fn set_principal_disabled(
        &self,
        call: OperatorCall,
        arn: &str,
        disabled: bool,
    ) -> Result<String, KmsError> {
        let arn = principal_arn(arn)?;
        self.host
            .change(call.deadline, Command::SetPrincipalDisabled { arn: arn.clone(), disabled })
            .await?;
        self.principal_change_token(&arn, call.deadline).await
    }

    /// Returns a change token that covers the change of this call. The token identifies a position
    /// in the feed, the changes that other Regions pull. Returns an empty string for an operator or
    /// a backup identity, because they are not replicated to other Regions.
    async fn principal_change_token(
        &self,
        arn: &PrincipalArn,
        deadline: Duration,
    ) -> Result<String, KmsError> {
        let state = self.host.state_after_change(deadline).await?;
        let is_replicated = state.foreign_principals_named(arn).next().is_some();
        if !is_replicated && state.principal(arn).is_some_and(|own| own.kinds.is_local()) {
            return Ok(String::new());
        }
        let change = state.change_token(state.feed_head()).ok_or_else(not_initialized)?;
        Ok(change.to_string())
    }

    /// Revokes a certificate and its family. This takes effect here immediately, and in each linked
    /// Region once it has pulled the change. Returns the change token.
    pub async fn revoke_certificate(
        &self,
        call: OperatorCall,
        arn: &str,
        serial: &str,
    ) -> Result<String, KmsError> {
        let arn = principal_arn(arn)?;
        let serial = hex::decode(serial).map_err(|_| {
            KmsError::validation(format!(
                "'{serial}' is not a serial number: expected hexadecimal digits"
            ))
        })?;
        self.host
            .change(call.deadline, Command::RevokeCertificate { arn: arn.clone(), serial })
            .await?;
        self.principal_change_token(&arn, call.deadline).await
    }

    /// Registers an operator whose certificate was issued on this node's host, while the node was
    /// stopped.
    pub async fn register_queued_operator(&self, queued: &QueuedOperator) -> Result<(), KmsError> {
        self.host.audit.check()?;
        let state = self.host.admit(self.host.step_deadline()).await?;
        let is_known = |known: &Arc<Principal>| known.certificates.contains_key(&queued.serial);
        let certificate = (queued.serial.clone(), queued.not_after);
        let arn = queued.arn.clone();
        match state.principal(&queued.arn) {
            None => {
                let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
                let command =
                    Command::CreatePrincipal { arn, kinds, certificate: Some(certificate) };
                self.host.change(self.host.step_deadline(), command).await?;
            }
            Some(known) if !known.kinds.operator => {
                return Err(KmsError::validation(format!("{arn} exists, but is not an operator")));
            }
            Some(known) => {
                if !is_known(known) {
                    let (serial, not_after) = certificate;
                    let command = Command::AddCertificate { arn: arn.clone(), serial, not_after };
                    self.host.change(self.host.step_deadline(), command).await?;
                }
                if known.is_disabled() {
                    let command = Command::SetPrincipalDisabled { arn, disabled: false };
                    self.host.change(self.host.step_deadline(), command).await?;
                }
            }
        }
        let details = [("operatorArn", keyward_audit::Value::Str(queued.arn.as_str()))];
        let (everybody, event) = (&keyward_audit::Audience::everybody(), ("RecoverOperator", ""));
        self.host.audit.required_event_for(everybody, self.host.env(), event, &details).await?;
        tracing::warn!(operator = %queued.arn, "registered an operator whose certificate was issued on this host");
        Ok(())
    }
}

/// The position of a principal in the list, for pagination markers.
struct PrincipalMarker((PrincipalArn, [u8; 16]));

impl std::str::FromStr for PrincipalMarker {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (home, arn) = text.split_once(' ').ok_or(())?;
        let mut id = [0; 16];
        hex::decode_to_slice(home, &mut id).map_err(|_| ())?;
        Ok(Self((arn.parse().map_err(|_| ())?, id)))
    }
}

fn parse_kinds(arn: &PrincipalArn, names: &[String]) -> Result<PrincipalKinds, KmsError> {
    let mut kinds = PrincipalKinds::default();
    if arn.kind() == EntityKind::Service {
        return (names == ["service"])
            .then_some(kinds)
            .ok_or_else(|| KmsError::validation("a service has only the kind 'service'"));
    }
    for name in names {
        match name.as_str() {
            "operator" => kinds.operator = true,
            "administrator" => kinds.administrator = true,
            "user" => kinds.user = true,
            "backup" => kinds.backup = true,
            other => {
                return Err(KmsError::constraint_on(
                    "kinds",
                    other,
                    "Member must satisfy enum value set: [operator, administrator, user, backup]",
                ));
            }
        }
    }
    match kinds {
        PrincipalKinds::BACKUP => Ok(kinds),
        PrincipalKinds { backup: true, .. } => Err(KmsError::validation(
            "a backup identity can do nothing else: create a separate principal for that",
        )),
        PrincipalKinds { operator: false, administrator: false, user: false, .. } => {
            Err(KmsError::missing("kinds"))
        }
        PrincipalKinds { operator: true, administrator: false, user: false, .. } => Ok(kinds),
        PrincipalKinds { operator: true, .. } => Err(KmsError::validation(
            "an operator cannot manage or use keys: create a separate principal for that",
        )),
        _ => Ok(kinds),
    }
}
