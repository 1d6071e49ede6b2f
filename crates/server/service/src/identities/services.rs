//! The actions of services. A service passes on the signature of a request that it has received. It
//! never learns the signer's secret.

use std::sync::Arc;

use keyward_api::ActionRequest;
use keyward_api::ActionResponse;
use keyward_api::actions::parameters as p;
use keyward_api::responses::{Authorization, DeniedResource, IssuedSession};
use keyward_model::{ErrorCode, KmsError, Timestamp};
use keyward_policy::{ConditionKey, PrincipalName};
use keyward_raft::NodeEnv;
use keyward_state::{BoundPolicy, Command, Document, Session, SessionKind};
use time::PlainDateTime;
use time::macros::format_description;

use super::Identities;
use super::context::{ActionContext, ActionNotes};
use crate::access::ancestry::ancestors;
use crate::access::authenticate::{Identity, authenticate};
use crate::access::authorize::conditions::Assumptions;
use crate::access::authorize::{Requester, principals};
use crate::access::call::Caller;
use crate::audit::Trace;
use crate::digest::sha256;
use crate::resolve::{account_in, short_name, via_service};

/// How long the sessions of services last.
const SESSION_SECONDS: u32 = 15 * 60;
/// The most by which the date of a signed request can differ from this node's clock.
const CLOCK_SKEW_SECONDS_MAX: i64 = 5 * 60;
/// The longest validity of a presigned URL (AWS: 7 days).
const PRESIGNED_SECONDS_MAX: i64 = 7 * 86_400;
/// The services of Keyward itself. No other service can ask about their requests or actions.
const OWN_SERVICES: [&str; 4] = ["kms", "iam", "sts", "keyward"];
/// Stands in for a missing resource policy. It matches no request.
const NO_POLICY: &str =
    r#"{"Statement":{"Effect":"Deny","Principal":"*","NotAction":"*","Resource":"*"}}"#;

/// The reason why a signature proves nothing: a `Status` of AuthorizeRequest, and an error.
struct Rejection(&'static str, KmsError);

impl Rejection {
    fn of_signature(status: &'static str, message: String) -> Self {
        Self(status, KmsError::new(ErrorCode::InvalidSignatureException, message))
    }
}

/// Returns the credential scope, the date in Unix seconds and the request's hash in a string to sign.
/// Returns `None` if it is malformed, or for another service.
fn parse_string_to_sign<'a>(text: &'a str, service: &str) -> Option<(&'a str, i64, &'a str)> {
    let ["AWS4-HMAC-SHA256", date, scope, hash] = text.split('\n').collect::<Vec<_>>()[..] else {
        return None;
    };
    let [day, _, name, "aws4_request"] = scope.split('/').collect::<Vec<_>>()[..] else {
        return None;
    };
    let signed = PlainDateTime::parse(
        date,
        format_description!("[year][month][day]T[hour][minute][second]Z"),
    )
    .ok()?;
    (name == service && !OWN_SERVICES.contains(&name) && date.get(..8) == Some(day))
        .then(|| (scope, signed.assume_utc().unix_timestamp(), hash))
}

/// Returns the validity that the signer of a presigned URL has chosen, in seconds.
fn presigned_seconds(canonical_request: &str, hash: &str) -> Option<i64> {
    let mut query = canonical_request.split('\n').nth(2)?.split('&');
    let seconds = query.find_map(|pair| pair.strip_prefix("X-Amz-Expires="))?.parse().ok()?;
    let is_signed = hex::encode(sha256(canonical_request.as_bytes())) == hash;
    (is_signed && (1..=PRESIGNED_SECONDS_MAX).contains(&seconds)).then_some(seconds)
}

/// Returns the credential scope of a signature, if the signature is for this service and valid now.
fn current_scope<'a>(
    request: &'a ActionRequest,
    service: &str,
    now: Timestamp,
) -> Result<&'a str, Rejection> {
    let invalid = |message| Rejection::of_signature("InvalidSignature", message);
    let (scope, signed, hash) = parse_string_to_sign(request.text(p::StringToSign), service)
        .ok_or_else(|| {
            invalid(format!("StringToSign must be well formed, and scoped to '{service}'."))
        })?;
    let seconds = match request.get(p::CanonicalRequest) {
        None => CLOCK_SKEW_SECONDS_MAX,
        Some(text) => presigned_seconds(text, hash).ok_or_else(|| {
            invalid("CanonicalRequest must match StringToSign, and have an X-Amz-Expires of at most 7 days.".to_owned())
        })?,
    };
    if !(signed - CLOCK_SKEW_SECONDS_MAX..=signed + seconds).contains(&(now.0 / 1000)) {
        let message = "The signature has expired, or is not valid yet. Check the signer's clock.";
        return Err(Rejection::of_signature("ExpiredSignature", message.to_owned()));
    }
    Ok(scope)
}

impl ActionContext<'_> {
    fn service(&self) -> &str {
        self.requester.identity.service().unwrap_or_default()
    }

    /// Checks that an action or a condition key begins with the first label of the service's name.
    fn check_own_prefix(&self, name: &str) -> Result<(), KmsError> {
        let prefix = self.service().split('.').next().unwrap_or_default();
        let is_reserved = prefix == "aws" || OWN_SERVICES.contains(&prefix);
        if is_reserved || name.split_once(':').is_none_or(|(found, _)| found != prefix) {
            return Err(KmsError::validation(format!(
                "'{name}' does not belong to {}: its actions and condition keys begin with '{prefix}:'",
                self.service()
            )));
        }
        Ok(())
    }

    /// Returns the condition keys that the service states for the signer's request.
    fn stated_context(&self) -> Result<Assumptions<'_>, KmsError> {
        let pairs =
            self.request.pairs(p::Context).map(|(name, value)| match ConditionKey::parse(name) {
                Some(key @ (ConditionKey::SourceIp | ConditionKey::SecureTransport)) => {
                    Ok((key, value))
                }
                _ => {
                    self.check_own_prefix(name).map(|()| (ConditionKey::Other(name.into()), value))
                }
            });
        pairs.collect::<Result<_, _>>().map(Assumptions)
    }

    /// Binds a resource policy to the signer, unless the signer's name stands for a principal of
    /// another Region than its own.
    fn bind_to(&self, signer: &Identity<'_>, document: Document) -> BoundPolicy {
        let name = PrincipalName::Arn(signer.principal.arn.to_string());
        let entities = principals::find(self.state, &name, &[]).into_iter().flatten();
        BoundPolicy {
            document,
            principals: entities.map(|one| (one.id.clone(), one.arn.clone())).collect(),
        }
    }
}

impl<E: NodeEnv> Identities<E> {
    /// Returns the principal that has signed a request to the calling service.
    async fn signer<'a>(
        &self,
        ctx: &ActionContext<'a>,
    ) -> Result<Result<(Arc<Caller>, Identity<'a>), Rejection>, KmsError> {
        let request = ctx.request;
        let (id, token) = (request.text(p::AccessKeyId), request.get(p::SessionToken));
        if let Some(caller) = self.caller_of_any_key(id).await? {
            return Ok(match authenticate(ctx.state, &caller, self.host.now()) {
                Ok(signer) => Ok((caller, signer)),
                Err(error) => Err(Rejection("InvalidAccessKey", error)),
            });
        }
        let key = self.find_access_key(id, token.map(str::as_bytes)).await?;
        let scope = current_scope(request, short_name(ctx.service()), self.host.now());
        let signing_key = match (&scope, &key) {
            (Ok(scope), Some(key)) => {
                match self.signing_key_of_service(ctx.state, key, scope).await {
                    Err(error) if error.code == ErrorCode::InvalidSignatureException => {
                        return Ok(Err(Rejection("InvalidSignature", error)));
                    }
                    found => Some(found?),
                }
            }
            _ => None,
        };
        Ok(scope.and_then(|_| {
            let (key, signing_key) = key.zip(signing_key).ok_or_else(|| {
                let message = "AccessKeyId or SessionToken is invalid.";
                Rejection(
                    "InvalidAccessKey",
                    KmsError::new(ErrorCode::UnrecognizedClientException, message),
                )
            })?;
            let matches =
                hex::FromHex::from_hex(request.text(p::Signature)).is_ok_and(|signature| {
                    signing_key.verify(request.text(p::StringToSign).as_bytes(), &signature)
                });
            if !matches {
                let message = "Signature does not match StringToSign.".to_owned();
                return Err(Rejection::of_signature("InvalidSignature", message));
            }
            let signer = authenticate(ctx.state, &key.caller, self.host.now()).map_err(
                |error| match error.code {
                    ErrorCode::ExpiredTokenException => Rejection("ExpiredToken", error),
                    _ => Rejection("InvalidAccessKey", error),
                },
            )?;
            // Otherwise a service could renew its session forever.
            if signer.service().is_some()
                || matches!(signer.session_kind(), Some(SessionKind::Forwarded { .. }))
            {
                let message = "a request that a service has signed cannot be forwarded";
                return Err(Rejection("InvalidAccessKey", KmsError::access_denied(message)));
            }
            self.access_keys.record_call(&key.caller, id, ctx.requester.now);
            Ok((key.caller, signer))
        }))
    }

    /// Tells a service who has signed a request, and whether policies allow the request.
    pub(crate) async fn authorize_request(
        &self,
        ctx: &ActionContext<'_>,
        notes: &ActionNotes,
        trace: &Trace,
    ) -> Result<ActionResponse, KmsError> {
        let request = ctx.request;
        let is_complete = match request.get(p::ActionName) {
            Some(action) => ctx
                .check_own_prefix(action)
                .map(|()| request.list(p::Resources).next().is_some())?,
            None => request.list(p::Resources).next().is_none(),
        };
        if !is_complete {
            return Err(KmsError::validation("Send both ActionName and Resources, or neither."));
        }
        let (caller, identity) = match self.signer(ctx).await? {
            Ok(signer) => signer,
            Err(Rejection(status, error)) => {
                let response = Authorization {
                    status: status.to_owned(),
                    message: Some(error.message.to_string()),
                    ..Authorization::default()
                };
                *notes.signed_request.lock() = (None, Some(error));
                return Ok(response.into());
            }
        };
        let recorded_bytes: usize = request
            .list(p::Resources)
            .chain(request.pairs(p::Context).flat_map(<[_; 2]>::from))
            .map(str::len)
            .sum();
        let (payer, tokens) = (identity.source().arn, 1 + recorded_bytes as u64 / 256);
        self.action_limits.service_requests.take(&payer, tokens, self.host.boot_now())?;
        identity.check_audit_budget(&self.host.audit, &caller, self.host.boot_now())?;
        let signer = Requester { identity, client: None, ..ctx.requester };
        let policy = request.get(p::ResourcePolicy).unwrap_or(NO_POLICY);
        let document = self.resource_policy(caller.payer, policy).await?;
        let inputs = (ctx.bind_to(&identity, document), ctx.stated_context()?);
        let (mut denials, mut last_denial) = (Vec::new(), None);
        let decided = self.decide_resources(signer, request, inputs, &notes.decisions);
        for (resource, error) in decided.await? {
            let error = trace.add_id_to_denial(error);
            denials.push(DeniedResource { resource, message: error.message.to_string() });
            last_denial = Some(error);
        }
        *notes.signed_request.lock() = (Some(caller), last_denial);
        let account = signer.account().to_string();
        Ok(Authorization {
            status: "Valid".to_owned(),
            message: None,
            arn: Some(identity.arn().to_owned()),
            account: Some(account),
            denials: Some(denials),
        }
        .into())
    }

    /// Gives a service the permissions of a principal that has signed a request to it.
    pub(crate) async fn create_forward_access_session(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<IssuedSession, KmsError> {
        let (caller, signer) = self.signer(ctx).await?.map_err(|Rejection(_, error)| error)?;
        self.action_limits.calls.take(&signer.source().arn, 1, self.host.boot_now())?;
        let name = ctx.service();
        let via = via_service(name, ctx.requester.region).ok_or_else(|| {
            KmsError::access_denied(format!(
                "{name} cannot act for a caller, because its name can be the kms:ViaService of \
                 another service. Register a name such as s3.amazonaws.com or backup.example."
            ))
        })?;
        // In a development Region, the id in the request can stand for another access key.
        let access_key = caller.access_key_id().unwrap_or_default().to_owned();
        let service = ctx.requester.identity.reference();
        let new = ctx.session(
            SessionKind::Forwarded { service, via, access_key },
            &signer,
            SESSION_SECONDS,
        );
        let session = match signer.session() {
            Some(parent) => Session {
                kind: new.kind,
                expires: new.expires.min(parent.expires),
                ..parent.clone()
            },
            None => new,
        };
        let session = Session { ancestors: ancestors(ctx.state, &signer, &caller), ..session };
        if ctx.requester.identity.entity.is_some_and(|service| service.service_scope.is_none())
            && self.unrestricted_service_log.allow(self.host.boot_now() / 3600).is_some()
        {
            tracing::warn!(
                service = ctx.service(),
                "an unrestricted service acts for callers: run `keyward service restrict`"
            );
        }
        self.issue_session(ctx, session, Command::CreateSession).await
    }

    pub(crate) async fn create_service_session(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<IssuedSession, KmsError> {
        let (arn, account) = (ctx.request.get(p::SourceArn), ctx.request.text(p::SourceAccount));
        if arn.and_then(account_in).is_some_and(|owner| owner.to_string() != account) {
            return Err(KmsError::validation(
                "SourceArn belongs to another account than SourceAccount.",
            ));
        }
        let kind = SessionKind::Service {
            source_arn: arn.map(str::to_owned),
            source_account: account.to_owned(),
        };
        self.issue_session(
            ctx,
            ctx.session(kind, &ctx.requester.identity, SESSION_SECONDS),
            Command::CreateSession,
        )
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_strings_to_sign() {
        let sample = "AWS4-HMAC-SHA256\n20260102T030405Z\n20260102/eu-west-1/s3/aws4_request\n00ff";
        crate::fuzz::fuzz(&[sample], |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let Some((scope, _, hash)) = parse_string_to_sign(&text, "s3") else { return false };
            assert!(
                scope.ends_with("/s3/aws4_request")
                    && text.ends_with(&format!("\n{scope}\n{hash}"))
            );
            true
        });
    }
}
