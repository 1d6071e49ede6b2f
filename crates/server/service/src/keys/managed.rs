//! AWS managed keys. Each account has one for each service, with the alias `alias/aws/<service>`.
//! The service's first call with that alias creates the key. Its key policy allows use only through
//! the service, and allows nobody to change the key. `access/service_data.rs` has what the service may
//! do as itself.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::{Request, Value as Member};
use keyward_model::{
    AccountId, AliasName, KeyId, KmsError, SERVICE_ARN_PREFIX, alias_arn, key_arn,
};
use keyward_policy::PolicyKind;
use keyward_raft::NodeEnv;
use keyward_state::{BoundPolicy, Command, Document, SessionKind, State};
use serde_json::json;

use super::Keys;
use super::context::CallContext;
use crate::access::authorize::Check;
use crate::access::authorize::conditions::KmsParameters;
use crate::access::service_data;
use crate::errors::hsm_error;
use crate::resolve::{account_in, short_name, via_service};

/// An AWS managed key that a call needs, and that does not exist yet.
pub(crate) struct MissingKey<'a> {
    alias: AliasName,
    service: &'a str,
    account: AccountId,
    /// The value of `kms:ViaService`.
    via: String,
}

impl<'a> CallContext<'a> {
    pub(crate) fn missing_managed_key(&self) -> Option<MissingKey<'a>> {
        let (service, is_for_caller) = match self.requester.identity.session_kind() {
            Some(SessionKind::Forwarded { service, .. }) => {
                (service.arn.as_str().strip_prefix(SERVICE_ARN_PREFIX)?, true)
            }
            _ => match service_data::own_service(&self.requester) {
                Some(service) => (service, false),
                None => (self.described_service()?, true),
            },
        };
        let name =
            self.request.key().filter(|name| name.alias && name.text.contains("alias/aws/"))?;
        let alias: AliasName =
            service_data::managed_alias(service).collect::<String>().parse().ok()?;
        let account = if is_for_caller { self.requester.account() } else { account_in(name.text)? };
        let is_missing = self.state.alias(account, &alias).is_none()
            && (name.text == alias.as_str()
                || name.text == alias_arn(self.region, account, &alias))
            && !self.operation.rpc().changes
            && !matches!(self.request.member("dryRun"), Some(Member::Flag(true)))
            && (is_for_caller || self.is_for_service_data(account));
        let via = is_missing.then(|| via_service(service, self.region))??;
        Some(MissingKey { alias, service: short_name(service), account, via })
    }

    /// As in AWS, DescribeKey creates the key of a service too.
    fn described_service(&self) -> Option<&'a str> {
        let request: &Request = self.request;
        let Request::DescribeKey(request) = request else { return None };
        let (alias, identity) =
            (&request.key_id[request.key_id.find("alias/aws/")?..], &self.requester.identity);
        if identity.is_operator()
            || identity.is_backup()
            || identity.service().is_some()
            || self.requester.narrow_links().next().is_some()
        {
            return None;
        }
        let mut services = self
            .state
            .entities_in(AccountId::NONE)
            .filter_map(|one| one.arn.strip_prefix(SERVICE_ARN_PREFIX));
        let service =
            services.find(|service| service_data::managed_alias(service).eq(alias.chars()))?;
        let exists = self.state.alias(self.requester.account(), &alias.parse().ok()?).is_some();
        (!exists && self.may_describe_new_key()).then_some(service)
    }

    /// A call that will be denied must create nothing. The new key's policy leaves DescribeKey to
    /// the caller's policies.
    fn may_describe_new_key(&self) -> bool {
        let arn = key_arn(self.region, self.requester.account(), KeyId::from_random([0; 16]));
        let check = Check {
            parameters: &KmsParameters::of(self.request),
            ..self.requester.identity_check(self.operation.action(), &arn)
        };
        matches!(self.decisions.unrecorded(|decisions| check.decide(decisions)), Ok(Ok(())))
    }

    /// Returns whether a service asks for a data key of its own, in an account that is in use.
    fn is_for_service_data(&self, account: AccountId) -> bool {
        let (name, value) = service_data::MARK;
        let request: &Request = self.request;
        matches!(request, Request::GenerateDataKey(r)
            if r.encryption_context.get(name).is_some_and(|found| found == value))
            && self.state.entities_in(account).next().is_some()
    }
}

impl MissingKey<'_> {
    /// Returns the key policy that AWS gives `alias/aws/s3`, for this service.
    fn policy(&self, account: AccountId) -> Result<BoundPolicy, KmsError> {
        let name = if self.service == "s3" { "S3" } else { self.service };
        let text = json!({
            "Version": "2012-10-17",
            "Id": format!("auto-{}-2", self.service),
            "Statement": [{
                "Sid": format!("Allow access through {name} for all principals in the account that are authorized to use {name}"),
                "Effect": "Allow",
                "Principal": {"AWS": "*"},
                "Action": ["kms:Encrypt", "kms:Decrypt", "kms:ReEncrypt*", "kms:GenerateDataKey*", "kms:DescribeKey"],
                "Resource": "*",
                "Condition": {"StringEquals": {"kms:CallerAccount": account.to_string(), "kms:ViaService": self.via}},
            }, {
                "Sid": "Allow direct access to key metadata to the account",
                "Effect": "Allow",
                "Principal": {"AWS": account.root_arn()},
                "Action": ["kms:Describe*", "kms:Get*", "kms:List*"],
                "Resource": "*",
            }],
        });
        let document = Document::parse(PolicyKind::Key, "key policy", &format!("{text:#}"))?;
        Ok(BoundPolicy { document, principals: BTreeMap::new() })
    }
}

impl<E: NodeEnv> Keys<E> {
    /// Creates an AWS managed key, unless another call does so first. Returns a state with the key.
    pub(crate) async fn create_managed_key(
        &self,
        ctx: &CallContext<'_>,
        missing: MissingKey<'_>,
    ) -> Result<Arc<State>, KmsError> {
        let mut bytes = [0; 16];
        self.host.entropy.fill(&mut bytes);
        let (key, account) = (KeyId::from_random(bytes), missing.account);
        let domain_key = self.host.active_domain_key(ctx.state).await?;
        let (material, token) =
            self.host.hsm.generate_backing_key(domain_key, key).map_err(|e| hsm_error(&e))?;
        let data = match missing.service {
            "s3" => "S3 objects".to_owned(),
            service => format!("{service} data"),
        };
        let command = Command::CreateManagedKey {
            key,
            account,
            description: format!(
                "Default key that protects my {data} when no other key is defined"
            ),
            policy: Arc::new(missing.policy(account)?),
            alias: missing.alias.clone(),
            material,
            token,
        };
        self.host.change(ctx.deadline, command).await?;
        let state = self.host.admit(ctx.deadline).await?;
        // Records nothing if the key of another call has won.
        self.host.record_event(
            "CreateKey",
            &state,
            key,
            &[("aliasName", Some(missing.alias.as_str()).into())],
        );
        Ok(state)
    }
}
