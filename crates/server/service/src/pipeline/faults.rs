//! The effects of fault rules. A selected call passes the same pipeline, and so has its record. A rule
//! can only make it fail there, or hold its response back afterwards.

use crate::access::authorize::Subject;
use keyward_model::DeniedBy;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::{Operation, Response};
use keyward_model::{ErrorCode, KeyArn, KmsError, Reason};
use keyward_raft::NodeEnv;
use keyward_state::{FaultEffect, FaultRule};

use super::kms_call::{Run, owned_key};
use super::parameters::arns_of;
use crate::access::authenticate::authenticate;
use crate::access::authorize::Requester;
use crate::access::call::Call;
use crate::kms::Kms;

/// How often a call that is held back looks whether its rule has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn serve<E: NodeEnv>(
    kms: Arc<Kms<E>>,
    call: Call,
    run: Run<E>,
) -> Result<Response, KmsError> {
    let Some(rule) = select(&kms, &call) else { return run(kms, call).await };
    call.request.fault.get_or_init(|| Arc::clone(&rule));
    metrics::counter!("keyward_injected_faults_total", "effect" => rule.effect.name()).increment(1);
    let result = run(Arc::clone(&kms), call).await;
    let (end, result) = match rule.effect {
        FaultEffect::Error(_) => return result,
        FaultEffect::Reset | FaultEffect::LoseResponse => return Err(KmsError::withheld()),
        FaultEffect::Delay(ms) => (kms.host.boot_now() + Duration::from_millis(ms.into()), result),
        FaultEffect::Hang => (Duration::MAX, Err(KmsError::withheld())),
    };
    while kms.host.boot_now() < end && kms.faults.is_active(&rule.id) && !kms.is_stopping() {
        kms.host.env().sleep(kms.host.remaining(end).min(POLL_INTERVAL)).await;
    }
    result
}

fn select<E: NodeEnv>(kms: &Kms<E>, call: &Call) -> Option<Arc<FaultRule>> {
    let state = kms.faults.may_apply().then(|| kms.host.node.state())?;
    let identity = authenticate(&state, &call.caller, kms.host.now()).ok()?;
    if identity.is_operator() || identity.is_backup() {
        return None;
    }
    let arns = arns_of(&state, &call.caller, &call.request);
    let keys: Vec<_> =
        arns.iter().flatten().filter_map(|arn| Some(owned_key(arn.as_str())?.0)).collect();
    kms.faults.select(&state, call, &keys)
}

/// Fails a selected call that must not be served. Where AWS's message is known, the error has it.
/// The other errors have none, like many of AWS's.
#[cold]
pub(super) fn check(rule: &FaultRule, caller: &Requester<'_>, call: &Call) -> Result<(), KmsError> {
    use ErrorCode as C;
    let code = match rule.effect {
        FaultEffect::Delay(_) | FaultEffect::LoseResponse => return Ok(()),
        FaultEffect::Hang | FaultEffect::Reset => ErrorCode::DependencyTimeoutException,
        FaultEffect::Error(code) => code,
    };
    // No policy was asked, so the message names no key of another account.
    let [arn, _] = arns_of(caller.state, &call.caller, &call.request);
    let is_own = |arn: &&str| {
        owned_key(arn).is_some_and(|(_, account)| account == call.caller.principal.account())
    };
    let (arn, operation) =
        (arn.as_ref().map(KeyArn::as_str).filter(is_own), call.request.operation());
    let message = match (code, arn) {
        (C::AccessDeniedException, _) => {
            let action = operation.action();
            let reason = format!("because no identity-based policy allows the {action} action");
            let subject = Subject::Named(arn.unwrap_or("*"));
            return Err(caller.denied_on(DeniedBy::Policies, action, subject, &reason));
        }
        (C::DisabledException, Some(arn)) => format!("{arn} is disabled."),
        (C::KMSInvalidStateException, Some(arn)) => format!("{arn} is pending deletion."),
        (C::NotFoundException, Some(arn)) => format!("Key '{arn}' does not exist"),
        (C::InvalidKeyUsageException, Some(arn)) => {
            let signs = matches!(operation, Operation::Sign | Operation::Verify);
            let usage = if signs { "ENCRYPT_DECRYPT" } else { "SIGN_VERIFY" };
            format!("{arn} key usage is {usage} which is not valid for {}.", operation.name())
        }
        (C::UnsupportedOperationException, Some(arn)) => {
            format!("{arn} origin is EXTERNAL which is not valid for this operation.")
        }
        _ => constant_message(code).to_owned(),
    };
    let reason = match code {
        C::KMSInvalidStateException if arn.is_some() => Reason::PendingDeletion,
        C::UnrecognizedClientException => Reason::UnknownAccessKey,
        _ => Reason::Plain,
    };
    Err(KmsError::new(code, message).because(reason))
}

const fn constant_message(code: ErrorCode) -> &'static str {
    use ErrorCode as C;
    match code {
        C::ThrottlingException => {
            "You have exceeded the rate at which you may call KMS. Reduce the frequency of your calls."
        }
        C::IncorrectKeyException => {
            "The key ID in the request does not identify a CMK that can perform this operation."
        }
        C::DryRunOperationException => {
            "The request would have succeeded, but the DryRun option is set."
        }
        C::UnrecognizedClientException => "The security token included in the request is invalid.",
        C::ExpiredTokenException => "The security token included in the request is expired",
        C::InvalidSignatureException => {
            "The request signature we calculated does not match the signature you provided."
        }
        C::MissingAuthenticationTokenException => "Missing Authentication Token",
        _ => "",
    }
}
