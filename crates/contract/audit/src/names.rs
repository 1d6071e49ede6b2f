//! The names that records can have. A mistyped filter would match nothing, and so look like an answer.

use keyward_api::actions::ACTIONS;
use keyward_api::{AwsService, RPCS, aws_error};
use keyward_model::{ErrorCode, KmsError, RENAMED_RPCS};

use crate::connection::account_in;
use crate::read::Filter;

/// The events that are no calls.
const OWN_EVENTS: &str = "ActivateDomainKey AdoptAuditRecords AnnounceChange ApplyChange \
    ChangeMembership ChangeQuota ClaimCertificate DeleteExpiredKeyMaterial DeleteKey DeregisterRoot \
    DetectBrokenAuditChain EraseNodeData ExportAccessKeys ExportDomainKey ExportKeyMaterial \
    ExportSigningKeys ExportToRecoveryKey FoundRegion ReaddressNodes RecoverOperator RecoverRegion \
    RegisterRoot RemoveAuditSegments RenewDevelopmentCertificate RestoreAuditSegment RestoreRegion \
    ResumeNode RotateKey SummarizeCalls SynchronizeIdentity SynchronizeMultiRegionKey UseApproval";

/// The errors of AWS's protocols that stand for a reason, and not for a code.
const ERRORS_OF_REASONS: [&str; 2] = ["RequestTimeout", "PackedPolicyTooLarge"];

pub(crate) fn is_event(name: &str) -> bool {
    let calls = RPCS.iter().map(|rpc| rpc.name).chain(ACTIONS.iter().map(|action| action.name()));
    let renamed = RENAMED_RPCS.iter().map(|(old, _)| *old);
    calls.chain(renamed).chain(OWN_EVENTS.split(' ')).any(|known| known.eq_ignore_ascii_case(name))
}

fn is_error(name: &str) -> bool {
    let names = ErrorCode::ALL.into_iter().flat_map(|code| {
        let error = KmsError::new(code, "");
        [AwsService::Kms, AwsService::Iam, AwsService::Sts].map(|it| aws_error(it, &error).name)
    });
    let stem = name.trim_end_matches("Exception");
    names.chain(ERRORS_OF_REASONS).any(|known| known.trim_end_matches("Exception") == stem)
}

impl Filter {
    /// Fails for a criterion that no record can match.
    pub fn check(&self) -> Result<(), KmsError> {
        let is_arn = |text: &str| {
            let (resource, name) = (text.splitn(6, ':').last(), text.rsplit('/').next());
            text.starts_with("arn:")
                && account_in(text).is_some()
                && resource
                    .is_some_and(|it| !it.starts_with("group/") && !it.starts_with("policy/"))
                && name.is_some_and(|it| !it.contains(['*', '?']))
        };
        if let Some(text) = self.principal.as_deref().filter(|text| !is_arn(text)) {
            return Err(KmsError::validation(format!(
                "'{text:.200}' is no principal: pass a whole ARN, such as arn:aws:iam::111122223333:user/dev"
            )));
        }
        if [&self.token.issuer, &self.token.subject].iter().any(|it| it.as_deref() == Some("")) {
            return Err(KmsError::validation(
                "an issuer or a subject is empty: pass a whole one, or omit it",
            ));
        }
        match self.error.as_deref().filter(|name| !is_error(name)) {
            Some(name) => Err(KmsError::validation(format!(
                "'{name:.80}' is no error: pass a whole name, such as AccessDenied or DisabledException"
            ))),
            None => Ok(()),
        }
    }

    /// For a search that has found nothing: fails if Keyward has no event of the name. Only a match
    /// can show that it is the action of a service, such as `GetObject`.
    pub fn check_unmatched(&self) -> Result<(), KmsError> {
        match self.name.as_deref().filter(|name| !name.contains(':') && !is_event(name)) {
            Some(name) => Err(KmsError::validation(format!(
                "Keyward has no event '{name:.80}': correct the name, or write the action of a service \
                 with its prefix, as in s3:GetObject"
            ))),
            None => Ok(()),
        }
    }
}
