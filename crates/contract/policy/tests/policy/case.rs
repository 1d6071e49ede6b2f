//! The inputs of a decision as plain data, and their conversion to the engine's types.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::Timestamp;
use keyward_policy::{
    ConditionKey, Context, Denial, GrantConstraint, GrantOperations, GrantSet, GrantTerms,
    GrantUse, Policy, PolicyKind, PolicySource, Principal, PrincipalPolicies, Request,
    ResourcePolicy, Value, could, evaluate, explain,
};
use serde_json::Value as Json;

use crate::naive;

pub type Decision = Result<(), Denial>;
pub type Pairs = BTreeMap<String, String>;

/// The account that owns every resource.
pub const OWNER: &str = "111111111111";
pub const PARTNER: &str = "222222222222";
pub const KEY: &str = "arn:aws:kms:eu-west-1:111111111111:key/k1";

#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub account: &'static str,
    /// The ARN of the user or role, which also serves as the unique id.
    pub arn: &'static str,
    pub session: Option<&'static str>,
    pub service: Option<&'static str>,
}

/// The operations and the constraint of a grant.
#[derive(Clone, Debug)]
pub struct Scope {
    pub operations: Vec<String>,
    pub constraint: Option<GrantConstraint>,
}

impl Scope {
    fn operation_set(&self) -> GrantOperations {
        let operations = self.operations.iter().map(|name| GrantOperations::named(name).unwrap());
        operations.fold(GrantOperations::default(), GrantOperations::union)
    }
}

#[derive(Clone, Debug)]
pub struct Grant {
    pub grantee: &'static str,
    pub grantee_id: &'static str,
    pub scope: Scope,
}

impl Grant {
    pub fn terms(&self, id: usize) -> Arc<GrantTerms> {
        Arc::new(GrantTerms {
            label: format!("grant {id}").into(),
            grantee: self.grantee.into(),
            grantee_ids: vec!["unrelated".into(), self.grantee_id.into()],
            operations: self.scope.operation_set(),
            constraint: self.scope.constraint.clone(),
            source_arn: None,
        })
    }
}

/// The place where a policy is attached.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Attachment {
    Key,
    Trust,
    Caller(PolicySource),
}

/// All policies and grants that take part in a decision.
#[derive(Clone, Debug, Default)]
pub struct Permissions {
    pub documents: Vec<(Attachment, Json)>,
    pub grants: Vec<Grant>,
}

/// One value of a condition key.
#[derive(Clone, Debug)]
pub struct ContextEntry {
    pub name: String,
    pub text: String,
    key: ConditionKey,
    typed: Option<Value<'static>>,
}

impl ContextEntry {
    pub fn new(name: &str, text: &str) -> Self {
        let typed = match name {
            "kms:CallerAccount" => Some(Value::Account(text.parse().unwrap())),
            "kms:RotationPeriodInDays" | "aws:EpochTime" => {
                Some(Value::Number(text.parse().unwrap()))
            }
            "aws:SecureTransport" => Some(Value::Bool(text.parse().unwrap())),
            "aws:SourceIp" => Some(Value::Ip(text.parse().unwrap())),
            "aws:CurrentTime" => Some(Value::Date(Timestamp(naive::epoch_millis(text).unwrap()))),
            _ => None,
        };
        Self {
            name: name.into(),
            text: text.into(),
            key: ConditionKey::parse(name).unwrap(),
            typed,
        }
    }
}

#[derive(Clone, Debug)]
pub struct Call {
    pub caller: Caller,
    /// The caller was deleted and recreated after the resource policy was written.
    pub is_recreated: bool,
    pub action: String,
    pub resource: String,
    pub context: Vec<ContextEntry>,
    pub encryption_context: Pairs,
    /// The grant that the call creates.
    pub child: Option<Scope>,
}

impl Context for Call {
    fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        for entry in self.context.iter().filter(|entry| entry.key.is_same(key)) {
            visit(entry.typed.unwrap_or(Value::Text(&entry.text)));
        }
    }
}

/// The context before a request exists: only the caller's tags and name are known.
struct CallerContext<'a>(&'a Call);

impl Context for CallerContext<'_> {
    fn values(&self, key: &ConditionKey, visit: &mut dyn FnMut(Value<'_>)) {
        if self.is_known(key) {
            self.0.values(key, visit);
        }
    }

    fn is_known(&self, key: &ConditionKey) -> bool {
        matches!(key, ConditionKey::PrincipalTag(_) | ConditionKey::UserName)
    }
}

/// Compiled [`Permissions`].
#[derive(Default)]
pub struct Engine {
    resource_policy: Option<Policy>,
    caller_policies: Vec<(PolicySource, Policy)>,
    pub grants: GrantSet,
}

impl<'a> PrincipalPolicies<'a> for &'a Engine {
    fn visit(&self, visit: &mut dyn FnMut(PolicySource, &'a Policy)) {
        self.caller_policies.iter().for_each(|(role, policy)| visit(*role, policy));
    }
}

impl Engine {
    pub fn compile(permissions: &Permissions) -> Self {
        let mut engine = Self::default();
        for (attachment, json) in &permissions.documents {
            let parse = |kind| {
                Policy::parse(kind, "policy", &json.to_string())
                    .unwrap_or_else(|error| panic!("{error}: {json}"))
            };
            match *attachment {
                Attachment::Key => engine.resource_policy = Some(parse(PolicyKind::Key)),
                Attachment::Trust => engine.resource_policy = Some(parse(PolicyKind::Trust)),
                Attachment::Caller(role) => {
                    engine.caller_policies.push((role, parse(PolicyKind::Identity)))
                }
            }
        }
        for (id, grant) in permissions.grants.iter().enumerate() {
            engine.grants.insert(grant.terms(id));
        }
        engine
    }

    pub fn with_request<T>(&self, call: &Call, run: impl FnOnce(&Request<'_, '_>) -> T) -> T {
        let Caller { account, arn, session, service } = call.caller;
        let grant_use = match &call.child {
            Some(child) => GrantUse::Child {
                source_arn: None,
                operations: child.operation_set(),
                constraint: child.constraint.as_ref(),
            },
            None => GrantUse::Context(&call.encryption_context),
        };
        let policy = self.resource_policy.as_ref();
        run(&Request {
            principal: Principal {
                account: account.parse().unwrap(),
                arn,
                id: arn,
                session_arn: session,
                service,
                is_bound_by_name: false,
                web_identity: None,
            },
            policies: &self,
            action: &call.action,
            resource: &call.resource,
            resource_account: OWNER.parse().unwrap(),
            resource_policy: policy
                .map(|policy| ResourcePolicy { policy, is_bound_to_caller: !call.is_recreated }),
            grants: policy.map(|_| (&self.grants, grant_use)),
            context: call,
        })
    }

    pub fn decide(&self, call: &Call) -> Decision {
        self.with_request(call, |request| evaluate(request).map(drop))
    }

    /// Checks that `explain` and `could` are consistent with `evaluate`.
    pub fn check_explanations(&self, call: &Call) -> Result<(), &'static str> {
        self.with_request(call, |request| {
            let allowed = evaluate(request).is_ok();
            let explanation = explain(request);
            let possible = could(&Request { context: &CallerContext(call), ..*request });
            if explanation.allowed != allowed {
                Err("`explain` contradicts `evaluate`")
            } else if explanation.findings.is_empty() || explanation.remedy.text.is_empty() {
                Err("`explain` gives no finding or no remedy")
            } else if allowed && !(possible.allowed && could(request).allowed) {
                Err("`could` excludes an allowed request")
            } else if !allowed && possible.allowed && !possible.conditional && call.child.is_none()
            {
                Err("`could` allows a denied request without conditions")
            } else {
                Ok(())
            }
        })
    }
}

/// Formats a case for a failure message.
pub fn describe(permissions: &Permissions, call: &Call) -> String {
    let documents = permissions.documents.iter().map(|(place, json)| format!("{place:?}: {json}"));
    format!("\n{}\n{:?}\n{call:?}", documents.collect::<Vec<_>>().join("\n"), permissions.grants)
}
