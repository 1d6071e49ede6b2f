//! The permissions that each KMS operation needs. No handler runs before they are checked.

use std::cell::Cell;
use std::sync::Arc;

use keyward_api::{KeyName, Operation, Request, RetireGrantRequest, Value};
use keyward_model::{AccountId, ErrorCode, KeyId, KmsError, alias_arn, key_arn};
use keyward_policy::{Denial, GrantOperations, GrantSet, GrantTerms, GrantUse, PolicyType};
use keyward_raft::NodeEnv;
use keyward_state::Key;

use super::Keys;
use super::context::{CallContext, PermittedKey};
use super::crypto::encryption::{has_symmetric_ciphertext, key_of_blob};
use super::grants;
use crate::access::authorize::conditions::{
    KmsParameters, NO_CONTEXT, RetiredGrant, days_without_use,
};
use crate::access::authorize::principals::EMPTY_POLICY;
use crate::access::authorize::{Check, Refusal, Requester, Subject};
use crate::identities::approvals::is_named;
use crate::resolve;
use crate::resolve::region_name;

impl<E: NodeEnv> Keys<E> {
    /// Repeats [`CallContext::authorize`] off the async threads, after it was too costly for them.
    pub(crate) async fn authorize_again(&self, ctx: &mut CallContext<'_>) -> Result<(), KmsError> {
        let (request, operation, deadline) = (Arc::clone(ctx.request), ctx.operation, ctx.deadline);
        let (env, costly) = (self.host.env(), &self.host.costly_decisions);
        let request_id = *ctx.request_id;
        let again = ctx.requester.decide_again(
            env,
            costly,
            ctx.decisions,
            move |_, requester, decisions| {
                let mut ctx = CallContext {
                    request_id: &request_id,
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

    /// Repeats a decision that has tested `kms:TrailingDaysWithoutKeyUsage`, with the uses that nodes
    /// had not reported yet. If a member does not report, the key counts as used today.
    ///
    /// Only callers whom the first decision has allowed can cause these reports.
    pub(crate) async fn confirm_last_use(&self, ctx: &CallContext<'_>) -> Result<(), KmsError> {
        let key = Arc::clone(&ctx.key()?.key);
        let days_in = |state| days_without_use(state, &key, ctx.requester.now);
        if days_in(ctx.state) == 0 {
            return Ok(());
        }
        let silent = self.collect_key_uses(ctx.deadline).await.first().copied();
        let reported = self.host.admit(ctx.deadline).await?;
        let days = if silent.is_some() { 0 } else { days_in(&reported) };
        if days == days_in(ctx.state) {
            return Ok(());
        }
        let (request, operation) = (Arc::clone(ctx.request), ctx.operation);
        let (env, costly) = (self.host.env(), &self.host.costly_decisions);
        let again = ctx.requester.decide_again(
            env,
            costly,
            ctx.decisions,
            move |_, requester, decisions| {
                let (action, arn) =
                    (operation.action(), key_arn(requester.region, key.account, key.id));
                let parameters = &KmsParameters {
                    action,
                    days_without_use: Some(days),
                    ..KmsParameters::of(&request)
                };
                let check = requester.key_check(
                    (operation, action),
                    &key,
                    &arn,
                    GrantUse::Context(&NO_CONTEXT),
                );
                Check { parameters, ..check }.enforce(decisions)
            },
        );
        again.await.map_err(|error| match silent {
            Some(node) if error.code == ErrorCode::AccessDeniedException => KmsError::access_denied(format!(
                "{}. The key counts as used today, because node {node} has not reported its last uses: \
                 start or remove that node, and try again",
                error.message
            )),
            _ => error,
        })
    }
}

impl Requester<'_> {
    /// Returns whether open break-glass allows the operation, whatever the policies say.
    pub(crate) fn is_break_glass_call(&self, operation: Operation, key: &Key) -> bool {
        self.identity.is_break_glass()
            && self.narrow_links().next().is_none()
            && key.account == self.account()
            && !self.state.is_aws_managed(key)
            && matches!(operation, Operation::GetKeyPolicy | Operation::PutKeyPolicy)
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
                let in_token = grants::named_by_token(request).map(|(key, _)| key.to_string());
                let key = self.permit_retirement(r).map_err(|error| {
                    self.denial_of_key_id(r.key_id.as_deref().or(in_token.as_deref()))
                        .unwrap_or(error)
                });
                return key.map(|key| self.key = Some(key));
            }
            Request::ListRetirableGrants(r) if self.retiring_service(r).is_some() => return Ok(()),
            Request::ListRetirableGrants(_)
                if let Some(Value::Text(principal)) = request.member("retiringPrincipal") =>
            {
                let account = principal.parse().ok().map(|account: AccountId| account.root_arn());
                return self.permit(action, account.as_deref().unwrap_or(principal));
            }
            Request::ListAliases(r)
                if let Some(denial) = self.denial_of_key_id(r.key_id.as_deref()) =>
            {
                return Err(denial);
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
        if let Request::UpdatePrimaryRegion(r) = request {
            let there = Requester { region: &region_name(&r.primary_region)?, ..self.requester };
            self.permit_new_primary(&there, &permitted.key)?;
        }
        if self.operation == Operation::AddKmipClient {
            self.permit_new_client(&permitted, name.text)?;
        }
        self.key = Some(permitted);
        Ok(())
    }

    /// Whoever adds a KMIP client can get the key's objects through it. So the caller must be allowed to decrypt
    /// with the key, unless a second person decides.
    fn permit_new_client(&self, permitted: &PermittedKey, key_name: &str) -> Result<(), KmsError> {
        if is_named(self.state, self.operation.name()) {
            return Ok(());
        }
        let action = Operation::Decrypt.action();
        let check = self.requester.key_check(
            (Operation::Decrypt, action),
            &permitted.key,
            permitted.arn.as_str(),
            GrantUse::Context(&NO_CONTEXT),
        );
        let parameters = &KmsParameters { action, key_name, ..KmsParameters::of(self.request) };
        Check { parameters, ..check }.enforce(self.decisions).map_err(|mut error| {
            if error.code == ErrorCode::AccessDeniedException {
                error.message = format!(
                    "{}. A KMIP client gets the key's objects, so adding one needs {action}, or a second \
                     person (name AddKmipClient in `keyward approval require`)",
                    error.message
                )
                .into();
            }
            error
        })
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
        let enforce = |action, resource: &str, subject| {
            let parameters = &KmsParameters { action, ..KmsParameters::of(self.request) };
            Check { key: primary, parameters, ..requester.identity_check(action, resource) }
                .enforce_as(subject, self.decisions)
        };
        enforce("kms:CreateKey", "*", Subject::Named("*"))?;
        if has_tags {
            let any_key = format!("arn:aws:kms:{}:{}:key/*", requester.region, requester.account());
            enforce("kms:TagResource", &any_key, Subject::NewKey)?;
        }
        Ok(())
    }

    /// Checks UpdatePrimaryRegion on the replica that is to become the primary key. Only the replica's
    /// Region knows its policy and tags. So those of `primary` stand in for them, and only the
    /// caller's own policies can deny.
    fn permit_new_primary(&self, there: &Requester<'_>, primary: &Key) -> Result<(), KmsError> {
        let action = self.operation.action();
        let arn = key_arn(there.region, primary.account, primary.id);
        let check = there.key_check(
            (self.operation, action),
            primary,
            &arn,
            GrantUse::Context(&NO_CONTEXT),
        );
        let check = Check { parameters: &KmsParameters::of(self.request), ..check };
        // An explicit Deny in the key policy would hide one of the caller.
        let without_policy = Check { policy: None, ..check };
        if let Err(Refusal::Denied(Denial::Explicit(_))) = without_policy.decide(self.decisions)? {
            return without_policy.enforce(self.decisions);
        }
        match check.decide(self.decisions)? {
            Ok(())
            | Err(Refusal::Denied(Denial::Explicit(_) | Denial::NoAllow(PolicyType::Resource))) => {
                Ok(())
            }
            Err(_) => check.enforce(self.decisions),
        }
    }

    fn action(&self, is_source: bool) -> &'static str {
        match self.operation {
            Operation::ReEncrypt if is_source => "kms:ReEncryptFrom",
            Operation::ReEncrypt => "kms:ReEncryptTo",
            operation => operation.action(),
        }
    }

    fn permit_named(&self, name: KeyName<'_>, is_source: bool) -> Result<PermittedKey, KmsError> {
        let hidden = || self.requester.opaque_denial(self.action(is_source), Subject::Hidden);
        let key = self.resolver().find(&name).and_then(|key| key.ok_or_else(hidden));
        key.and_then(|key| self.permit_key(key, name.text, is_source))
            .map_err(|error| self.denial_of_link(&name, is_source).unwrap_or(error))
    }

    fn denial_of_key_id(&self, text: Option<&str>) -> Option<KmsError> {
        self.denial_of_link(&KeyName { text: text?, member: "keyId", alias: false }, false)
    }

    /// A key or an alias that a link does not name must look like one that does not exist. A missing
    /// multi-Region key may be on its way.
    #[cold]
    fn denial_of_link(&self, name: &KeyName<'_>, is_source: bool) -> Option<KmsError> {
        let found = self.resolver().find(name);
        let id = name.text.rsplit_once(":key/").map_or(name.text, |(_, id)| id).parse::<KeyId>();
        let resource = match id {
            Ok(id) if found.is_err() && id.is_multi_region() => return None,
            Ok(_) if name.text.starts_with("arn:") => name.text.to_owned(),
            Ok(id) => key_arn(self.region, self.requester.account(), id),
            Err(_) if name.alias && name.text.contains("alias/") => name.text.to_owned(),
            Err(_) => return None,
        };
        let why = self
            .requester
            .key_reach()
            .denial(self.state, found.ok().flatten().map(|key| &key.id))?;
        Some(self.requester.denied(self.action(is_source), &resource, &format!("because {why}")))
    }

    /// Checks the operation on one key. `is_source` is true for the key of a ciphertext, and
    /// `key_name` is empty if the request does not name it.
    fn permit_key(
        &self,
        key: &Arc<Key>,
        key_name: &str,
        is_source: bool,
    ) -> Result<PermittedKey, KmsError> {
        let (request, decisions): (&Request, _) = (self.request, self.decisions);
        let permitted = PermittedKey {
            key: Arc::clone(key),
            arn: self.resolver().arn(key),
            tests_last_use: false,
        };
        if self.requester.is_break_glass_call(self.operation, key) {
            decisions.record_allowed([Some(&"break-glass".into()), None]);
            return Ok(permitted);
        }
        let is_same_key = (self.operation == Operation::ReEncrypt).then(|| {
            let destination = || self.resolver().find(&request.key()?).ok()?;
            let other = self.ciphertext_key.as_ref().map(|source| &source.key).or_else(destination);
            other.is_some_and(|other| other.id == key.id)
        });
        let (action, tests_last_use) = (self.action(is_source), Cell::new(false));
        let parameters = &KmsParameters {
            request,
            action,
            key_name,
            is_source,
            is_same_key,
            days_without_use: None,
            tests_last_use: Some(&tests_last_use),
        };
        let constraint;
        let grant_use = match request {
            Request::CreateGrant(r) => {
                constraint = grants::constraint(r)?;
                GrantUse::Child {
                    operations: grants::operations(r),
                    constraint: constraint.as_ref(),
                    source_arn: grants::source_arn(r),
                }
            }
            _ => GrantUse::Context(parameters.encryption_context()),
        };
        let check = self.requester.key_check(
            (self.operation, action),
            key,
            permitted.arn.as_str(),
            grant_use,
        );
        let subject =
            if key_name.is_empty() { Subject::Ciphertext } else { Subject::Named(check.resource) };
        Check { parameters, ..check }.enforce_as(subject, decisions)?;
        Ok(PermittedKey { tests_last_use: tests_last_use.get(), ..permitted })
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
        let id = key_of_blob(blob);
        let key = id.as_ref().ok().and_then(|id| self.state.key(id));
        if let (Ok(id), None) = (&id, key) {
            super::lost_material::note_unknown_key(self.state, id);
        }
        let Some(name) = name else {
            let missing = || self.requester.opaque_denial(self.action(true), Subject::Ciphertext);
            id?;
            return self.permit_key(key.ok_or_else(missing)?, "", true);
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
    /// perhaps to the grantee. The key policy has no effect.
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
                source_arn: None,
            }));
        }
        let check = self.requester.key_check(
            (self.operation, self.operation.action()),
            key,
            arn.as_str(),
            grant_use,
        );
        Check {
            policy: Some(&EMPTY_POLICY),
            grants: Some((&retirers, grant_use)),
            parameters: &RetiredGrant(grant.terms.constraint.as_ref()),
            ..check
        }
        .enforce(self.decisions)?;
        Ok(PermittedKey { key: Arc::clone(key), arn, tests_last_use: false })
    }
}
