//! The names that records can have. A mistyped filter would match nothing, and so look like an answer.

use keyward_api::actions::ACTIONS;
use keyward_api::{AwsService, RPCS, aws_error};
use keyward_model::{ErrorCode, KmsError, RENAMED_RPCS};

use crate::connection::account_in;
use crate::read::Filter;

/// The name of a summary's record.
pub const SUMMARY_EVENT: &str = "SummarizeCalls";

/// The names of the events that are not API calls.
const OWN_EVENTS: &str = "ActivateDomainKey AdoptAuditRecords AnnounceChange ApplyChange \
    ChangeMembership ChangeQuota ClaimCertificate DeleteExpiredKeyMaterial DeleteKey DeregisterRoot \
    DetectBrokenAuditChain EraseNodeData ExportAccessKeys ExportDomainKey ExportKeyMaterial \
    ExportSigningKeys ExportToRecoveryKey FoundRegion LendRoot PurgeObject ReaddressNodes \
    RecoverOperator RecoverRegion RegisterRoot ReleaseRootPad RemoveAuditSegments \
    RenewDevelopmentCertificate RestoreAuditSegment RestoreRegion ResumeNode RotateKey \
    SummarizeCalls SynchronizeIdentity SynchronizeMultiRegionKey SynchronizeObject \
    UnlockWithRecoveryKey UseApproval";

/// The errors of AWS's protocols that stand for a reason, and not for a code.
const ERRORS_OF_REASONS: [&str; 2] = ["RequestTimeout", "PackedPolicyTooLarge"];

pub(crate) fn is_event(name: &str) -> bool {
    let calls = RPCS.iter().map(|rpc| rpc.name).chain(ACTIONS.iter().map(|action| action.name()));
    let renamed = RENAMED_RPCS.iter().map(|(old, _)| *old);
    calls.chain(renamed).chain(OWN_EVENTS.split(' ')).any(|known| known.eq_ignore_ascii_case(name))
}

/// Splits off the prefix with which policies name one of Keyward's own services.
fn split_own_service(name: &str) -> Option<(&'static str, &str)> {
    let (service, name) = name.split_once(':')?;
    let mut own = ["kms", "iam", "sts", "keyward"].into_iter();
    Some((own.find(|own| own.eq_ignore_ascii_case(service))?, name))
}

/// Returns an operation's name in records. Policies name it with its service. An operation with another
/// service than its own keeps that, and so fails [`Filter::check`].
#[must_use]
pub fn event_name(operation: &str) -> &str {
    let Some((service, name)) = split_own_service(operation) else { return operation };
    let of_rpcs = RPCS
        .iter()
        .map(|rpc| (if rpc.service == "KeyService" { "kms" } else { "keyward" }, rpc.name));
    let of_actions = ACTIONS.iter().map(|action| (action.service(), action.name()));
    let mut calls =
        of_rpcs.chain(of_actions).filter(|it| it.1.eq_ignore_ascii_case(name)).peekable();
    let is_own = match calls.peek() {
        Some(_) => calls.any(|it| it.0 == service),
        None => matches!(service, "kms" | "keyward") && is_event(name),
    };
    if is_own { name } else { operation }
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
            let parts = Vec::from_iter(text.splitn(6, ':'));
            let ["arn", _, service, "", _, resource] = parts[..] else { return false };
            let Some((kind, path)) = resource.split_once('/') else { return false };
            matches!(
                (service, kind),
                ("iam", "user" | "role" | "service") | ("sts", "assumed-role")
            ) && account_in(text).is_some()
                && path
                    .rsplit('/')
                    .next()
                    .is_some_and(|it| !it.is_empty() && !it.contains(['*', '?']))
        };
        if let Some(text) = self.principal.as_deref().filter(|text| !is_arn(text)) {
            return Err(KmsError::validation(format!(
                "'{text:.200}' is no principal: pass a whole ARN, such as arn:aws:iam::111122223333:user/dev"
            )));
        }
        if let Some((service, name)) = self.name.as_deref().and_then(split_own_service) {
            return Err(KmsError::validation(format!(
                "Keyward has no event '{name:.80}' in {service}: correct the name, or pass it without a service"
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
