//! The permissions that each KMS operation needs. No handler runs before they are checked.

use std::sync::Arc;

use keyward_api::{KeyName, Operation, Request, RetireGrantRequest};
use keyward_env::Env;
use keyward_model::{ErrorCode, KeyId, KmsError, alias_arn, key_arn};
use keyward_policy::{Denial, GrantOperations, GrantSet, GrantTerms, GrantUse};
use keyward_state::Key;

use super::Keys;
use super::context::{CallContext, PermittedKey};
use super::crypto::encryption::{has_symmetric_ciphertext, parse_blob};
use super::grants;
use crate::access::authorize::conditions::{KmsParameters, NO_CONTEXT};
use crate::access::authorize::principals::EMPTY_POLICY;
use crate::access::authorize::{Check, Refusal, Requester};
use crate::resolve;
use crate::resolve::region_name;

impl<E: Env> Keys<E> {
    /// Repeats [`CallContext::authorize`] off the async threads, after it was too costly for them.
    pub(crate) async fn authorize_again(&self, ctx: &mut CallContext<'_>) -> Result<(), KmsError> {
        let (request, operation, deadline) = (Arc::clone(ctx.request), ctx.operation, ctx.deadline);
        let (env, costly) = (self.host.env(), &self.host.costly_decisions);
        let again = ctx.requester.decide_again(
            env,
            costly,
            ctx.decisions,
            move |_, requester, decisions| {
                let mut ctx = CallContext {
                    state: requester.state,
                    region: requester.region,
                    requester,
                    request: &request,
                    decisions,
                    operation,
                    deadline,
                    key: None,
                    ciphertext_key: None,
                };
                ctx.authorize().map(|()| (ctx.key, ctx.ciphertext_key))
            },
        );
        (ctx.key, ctx.ciphertext_key) = again.await?;
        Ok(())
    }
}

impl CallContext<'_> {
    /// Checks every permission that the request needs, and stores the keys that it may use.
    pub(crate) fn authorize(&mut self) -> Result<(), KmsError> {
        let request: &Request = self.request;
        let action = self.operation.action();
        if let Some((blob, name)) = request.ciphertext() {
            self.ciphertext_key = Some(self.permit_ciphertext(blob, name)?);
        }
        match request {
            Request::Decrypt(_) => return Ok(()),
            Request::CreateKey(r) => {
                return self.permit_new_key(&self.requester, None, !r.tags.is_empty());
            }
            Request::CreateAlias(r) => self.permit_alias(&r.alias_name)?,
            Request::DeleteAlias(r) => self.permit_alias(&r.alias_name)?,
            Request::UpdateAlias(r) => {
                self.permit_alias(&r.alias_name)?;
                self.permit_named(
                    KeyName { text: &r.alias_name, member: "aliasName", alias: true },
                    false,
                )?;
            }
            Request::RetireGrant(r) => {
                return self.permit_retirement(r).map(|key| self.key = Some(key));
            }
            // A deleted key has no policy any more.
            Request::GetKeyDeletionStatus(r) if let Some(deleted) = self.tombstone(&r.key_id) => {
                return self.permit(action, &key_arn(self.region, deleted.account, deleted.key));
            }
            _ => {}
        }
        let Some(name) = request.key() else { return self.permit(action, "*") };
        let permitted = self.permit_named(name, false)?;
        if let Request::ReplicateKey(r) = request {
            let there = Requester { region: &region_name(&r.replica_region)?, ..self.requester };
            self.permit_new_key(&there, Some(&permitted.key), !r.tags.is_empty())?;
        }
        self.key = Some(permitted);
        Ok(())
    }

    /// Checks an action that identity policies decide alone.
    fn permit(&self, action: &str, resource: &str) -> Result<(), KmsError> {
        self.requester.identity_check(action, resource).enforce(self.decisions)
    }

    fn permit_alias(&self, name: &str) -> Result<(), KmsError> {
        self.permit(
            self.operation.action(),
            &alias_arn(self.region, self.requester.account(), &resolve::alias_name(name)?),
        )
    }

    /// Checks the creation of a key, or of a replica of `primary`.
    fn permit_new_key(
        &self,
        requester: &Requester<'_>,
        primary: Option<&Key>,
        has_tags: bool,
    ) -> Result<(), KmsError> {
        let parameters = &KmsParameters::of(self.request);
        let check =
            Check { key: primary, parameters, ..requester.identity_check("kms:CreateKey", "*") };
        check.enforce(self.decisions)?;
        if has_tags {
            Check { action: "kms:TagResource", ..check }.enforce(self.decisions)?;
        }
        Ok(())
    }

    fn action(&self, is_source: bool) -> &'static str {
        match self.operation {
            Operation::ReEncrypt if is_source => "kms:ReEncryptFrom",
            Operation::ReEncrypt => "kms:ReEncryptTo",
            operation => operation.action(),
        }
    }

    fn permit_named(&self, name: KeyName<'_>, is_source: bool) -> Result<PermittedKey, KmsError> {
        let key = self.resolver().find(&name)?;
        let key =
            key.ok_or_else(|| self.requester.opaque_denial(self.action(is_source), name.text))?;
        self.permit_key(key, name.text, is_source)
    }

    /// Checks the operation on one key. `is_source` is true for the key of a ciphertext.
    fn permit_key(
        &self,
        key: &Arc<Key>,
        key_name: &str,
        is_source: bool,
    ) -> Result<PermittedKey, KmsError> {
        let (request, decisions): (&Request, _) = (self.request, self.decisions);
        let permitted = PermittedKey { key: Arc::clone(key), arn: self.resolver().arn(key) };
        if self.requester.identity.is_break_glass()
            && self.requester.narrow_links().next().is_none()
            && key.account == self.requester.account()
            && !self.state.is_aws_managed(key)
            && matches!(self.operation, Operation::GetKeyPolicy | Operation::PutKeyPolicy)
        {
            decisions.record_allowed([Some(&"break-glass".into()), None]);
            return Ok(permitted);
        }
        let is_same_key = (self.operation == Operation::ReEncrypt).then(|| {
            let destination = || self.resolver().find(&request.key()?).ok()?;
            let other = self.ciphertext_key.as_ref().map(|source| &source.key).or_else(destination);
            other.is_some_and(|other| other.id == key.id)
        });
        let parameters = &KmsParameters { request, key_name, is_source, is_same_key };
        let constraint;
        let grant_use = match request {
            Request::CreateGrant(r) => {
                constraint = grants::constraint(r)?;
                GrantUse::Child {
                    operations: grants::operations(r),
                    constraint: constraint.as_ref(),
                }
            }
            _ => GrantUse::Context(parameters.encryption_context()),
        };
        let check = self.requester.key_check(
            (self.operation, self.action(is_source)),
            key,
            permitted.arn.as_str(),
            grant_use,
        );
        Check { parameters, ..check }.enforce_as(key_name, decisions)?;
        Ok(permitted)
    }

    /// Checks the use of the key that decrypts the ciphertext in a request. A symmetric ciphertext
    /// identifies its key. If the request names one too, both must be the same.
    fn permit_ciphertext(
        &self,
        blob: &[u8],
        name: Option<KeyName<'_>>,
    ) -> Result<PermittedKey, KmsError> {
        if !has_symmetric_ciphertext(self.request, blob)? {
            let name = name.ok_or_else(|| {
                KmsError::validation(
                    "The request must name the key of the ciphertext if the algorithm is \
                     asymmetric, or with IGNORE_CIPHERTEXT.",
                )
            });
            return self.permit_named(name?, true);
        }
        let id = parse_blob(blob).map(|blob| blob.key_id());
        let key = id.as_ref().ok().and_then(|id| self.state.key(id));
        let Some(name) = name else {
            let inaccessible = || {
                KmsError::access_denied(
                    "The ciphertext refers to a customer master key that does not exist, does not \
                     exist in this region, or you are not allowed to access.",
                )
            };
            id?;
            return self
                .permit_key(key.ok_or_else(inaccessible)?, "", true)
                .map_err(|_| inaccessible());
        };
        // Here a bare id can name a key of another account.
        if let Some(key) = key.filter(|key| {
            key.account != self.requester.account() && name.text.parse::<KeyId>() == Ok(key.id)
        }) && let Ok(permitted) = self.permit_key(key, name.text, true)
        {
            return Ok(permitted);
        }
        let permitted = self.permit_named(name, true)?;
        // The caller forgot the algorithm of an RSA ciphertext. The handler says so.
        let lacks_algorithm = id.is_err() && !permitted.key.key_type.is_symmetric_encryption();
        if lacks_algorithm || permitted.key.id == id? {
            return Ok(permitted);
        }
        Err(KmsError::new(
            ErrorCode::IncorrectKeyException,
            "The key ID in the request does not identify a CMK that can perform this operation.",
        ))
    }

    /// Checks RetireGrant. The grant allows it to the retiring principal, to the issuing account, and
    /// perhaps to the grantee. The key policy can only deny it.
    fn permit_retirement(&self, request: &RetireGrantRequest) -> Result<PermittedKey, KmsError> {
        let (key, grant) = self.grant_to_retire(request)?;
        let (arn, grant_use) = (self.resolver().arn(key), GrantUse::Context(&NO_CONTEXT));
        let mut retirers = GrantSet::default();
        retirers.insert(Arc::clone(&grant.terms));
        for (role, grantee) in [
            ("retiring principal", grant.retiring.clone()),
            ("issuing account", Some(grant.issuing_account.root_arn())),
        ] {
            let Some(grantee) = grantee else { continue };
            retirers.insert(Arc::new(GrantTerms {
                label: format!("{} ({role})", grant.terms.label).into(),
                grantee,
                grantee_ids: grant.retiring_ids.clone(),
                operations: GrantOperations::named("RetireGrant").unwrap_or_default(),
                constraint: None,
            }));
        }
        let mut check = self.requester.key_check(
            (self.operation, self.operation.action()),
            key,
            arn.as_str(),
            grant_use,
        );
        check.grants = Some((&retirers, grant_use));
        if !matches!(
            check.decide(self.decisions)?,
            Err(Refusal::Denied(Denial::Explicit(_)) | Refusal::TwoSpellings(_))
        ) {
            check.policy = Some(&EMPTY_POLICY);
        }
        check.enforce(self.decisions)?;
        Ok(PermittedKey { key: Arc::clone(key), arn })
    }
}
