//! The two-person rule.

use keyward_model::DeniedBy;
use std::collections::BTreeMap;
use std::time::Duration;

use keyward_api::ActionResponse;
use keyward_api::Request;
use keyward_api::actions::parameters as p;
use keyward_api::actions::{Action, Approval as ActionNeeds, Handler};
use keyward_api::guards::Approval as Needs;
use keyward_api::responses::{Done, OpenRequest, OpenRequests, TwoPersonRule};
use keyward_api::{Operation, RPCS, Rpc, Value as Member};
use keyward_audit::{Audience, Value};
use keyward_env::sabotage::{Bug, on};
use keyward_model::limits::POLICY_BYTES_MAX;
use keyward_model::{KeyArn, KmsError, Reason, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{
    Approval, ApprovalRule, ApprovalStatus, ApproverProof, Command, RegionVersion, Reply, State,
};

use super::context::{ActionContext, date};
use super::guarded_shares::check_unlockable;
use super::{Identities, request_digest};
use crate::access::authenticate::Identity;
use crate::access::authorize::principals;
use crate::access::call::Caller;
use crate::access::holders::{holders_of, holders_of_family};
use crate::audit::authors::Authorship;
use crate::digest::sha256;
use crate::errors::{hsm_error, internal_error};
use crate::host::invocation;
use crate::resolve::account_in;

/// The name for all changes in IAM.
pub(crate) const IDENTITY_CHANGES: &str = "IdentityChanges";
/// The field that stands for the signing request of a certificate.
pub const PUBLIC_KEY_FIELD: &str = "publicKeySha256";
const VALID_SECONDS_DEFAULT: u32 = 86_400;
/// Maximum size of the parameters of a call that waits for approval, in bytes.
const PARAMETERS_BYTES_MAX: usize = 2 * POLICY_BYTES_MAX;

type Parameters = Vec<(String, String)>;

/// A call that needs a second person, as the approver sees it.
pub(crate) struct GuardedCall {
    operation: &'static str,
    pub(crate) parameters: Parameters,
    /// The hash of the whole request.
    digest: [u8; 32],
    /// The hash of the secrets that `digest` leaves out.
    secrets: Option<[u8; 32]>,
}

/// The accounts whose auditors see the events of a request, and the key that these name.
#[derive(Clone)]
pub(crate) struct Concern {
    pub(crate) audience: Audience,
    pub(crate) key: Option<String>,
}

impl Concern {
    pub(crate) fn of(approval: &Approval) -> Self {
        let asked = approval.asked();
        // An operator's requests outside IAM concern the whole Region, not one account.
        let is_in_iam = Action::named(asked.operation).is_some_and(|it| it.service() == "iam")
            && !RPCS.iter().any(|rpc| rpc.name == asked.operation);
        let account = (!asked.is_of_operator || is_in_iam).then_some(asked.account);
        // The owner of another account's key must not learn the requester's name.
        let key = asked.parameter("keyArn").filter(|_| !asked.is_across_accounts());
        Self { audience: Audience { account, ..Audience::default() }, key: key.map(str::to_owned) }
    }
}

fn field<'a>(fields: &'a [(String, String)], name: &str) -> Option<&'a str> {
    fields.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
}

/// Returns whether the request of an RPC needs approval, whatever the rule names.
fn is_always_guarded(
    state: &State,
    needs: Needs,
    caller: &Caller,
    fields: &[(String, String)],
    now: Timestamp,
) -> bool {
    let holders = holders_of(state, caller).with([&caller.principal]);
    // A caller with a copy of an operator's certificate is not that operator.
    let mut others =
        state.operators().filter(|one| holders.iter().any(|holder| *holder != one.arn));
    match needs {
        Needs::Always => true,
        Needs::IfItActivates => field(fields, "status") == Some("Active"),
        Needs::IfItOffersToken => fields
            .iter()
            .any(|(name, _)| name != "clusterId" && !name.starts_with("removeAccounts.")),
        Needs::IfOfOtherOperator => {
            others.any(|one| field(fields, "arn") == Some(one.arn.as_str()))
        }
        Needs::IfOperatorNeedsAuthority => {
            let fingerprint =
                field(fields, "fingerprint").and_then(|hex| hex::FromHex::from_hex(hex).ok());
            let authority =
                fingerprint.and_then(|it: [u8; 32]| state.authority(&it, &state.region_id()));
            let has_own_certificate = |one: &keyward_state::Principal| {
                let mut valid = one.certificates.iter().filter(|(_, record)| record.is_valid(now));
                valid.any(|(serial, _)| {
                    state.family_of(one, serial).is_none_or(|family| {
                        holders_of_family(state, family).iter().all(|holder| *holder == one.arn)
                    })
                })
            };
            authority.is_some_and(|authority| authority.is_trusted())
                && others.any(|one| !one.is_disabled() && !has_own_certificate(one))
        }
        Needs::Never
        | Needs::IfNamed
        | Needs::InDestruction
        | Needs::InAccess
        | Needs::InResealing
        | Needs::InRestore => false,
    }
}

/// Returns whether a rule can have this name.
fn can_need_approval(name: &str) -> bool {
    let is_rpc = |rpc: &Rpc| rpc.name == name && rpc.approval != [Needs::Never];
    name == IDENTITY_CHANGES
        || Needs::GROUPS.iter().any(|(_, group)| *group == name)
        || RPCS.iter().any(is_rpc)
        || Action::named(name).is_some_and(|action| {
            matches!(action.guards.approval, ActionNeeds::IfNamed | ActionNeeds::InIdentityChanges)
        })
}

/// Returns whether the rule is on, and names the operation or its group.
pub(crate) fn is_named(state: &State, name: &str) -> bool {
    match RPCS.iter().find(|rpc| rpc.name == name) {
        Some(rpc) => names(state, name, rpc.approval),
        None if name == IDENTITY_CHANGES => names(state, name, &[Needs::InAccess]),
        None => names(state, name, &[]),
    }
}

fn names(state: &State, name: &str, declared: &[Needs]) -> bool {
    let group =
        Needs::GROUPS.iter().filter(|(group, _)| declared.contains(group)).map(|(_, name)| *name);
    state
        .approval_rule()
        .as_ref()
        .is_some_and(|rule| group.chain([name]).any(|name| rule.operations.contains(name)))
}

/// Returns the parameters of an operation, as approvers see them.
pub(crate) fn parameters_of(request: &Request, key: Option<&KeyArn>) -> Parameters {
    let mut parameters: Parameters =
        key.iter().map(|key| ("keyArn".to_owned(), key.as_str().to_owned())).collect();
    request.visit(&mut |member, value| {
        let text = match value {
            Member::Absent | Member::Flag(false) | Member::Texts([]) | Member::Tags([]) => {
                return;
            }
            Member::Text(_) | Member::Bytes(_) if member.secret => "[secret]".to_owned(),
            Member::Bytes(bytes) => format!("SHA-256 {}", hex::encode(sha256(bytes))),
            Member::Credential(credential) => {
                format!("access key {}", credential.access_key_id)
            }
            Member::Text(text) => text.to_owned(),
            Member::Number(number) => number.to_string(),
            Member::Flag(true) => "true".to_owned(),
            Member::Date(time) => date(time).unwrap_or_default(),
            Member::Map(map) => format!("{map:?}"),
            Member::Texts(texts) if member.name == "tagKeys" => {
                serde_json::json!(texts).to_string()
            }
            Member::Tags(tags) => {
                let pairs = tags.iter().map(|tag| (tag.tag_key.clone(), tag.tag_value.as_str()));
                serde_json::Value::from_iter(pairs).to_string()
            }
            Member::Texts(texts) => format!("{texts:?}"),
            Member::Constraints(all) => {
                let maps = [
                    ("EncryptionContextSubset", &all.encryption_context_subset),
                    ("EncryptionContextEquals", &all.encryption_context_equals),
                ];
                let maps = maps.into_iter().filter(|(_, map)| !map.is_empty());
                let maps = maps.map(|(name, map)| (name, serde_json::json!(map)));
                let source = all.source_arn.as_deref().map(|arn| ("SourceArn", arn.into()));
                serde_json::Value::from_iter(maps.chain(source)).to_string()
            }
        };
        parameters.push((member.name.to_owned(), text));
    });
    parameters
}

/// Each function returns `None` if the rule does not guard the call.
impl GuardedCall {
    pub(crate) fn of_operation(
        state: &State,
        request: &Request,
        key: Option<&KeyArn>,
    ) -> Option<Self> {
        let name = request.operation().name();
        if !names(state, name, request.operation().rpc().approval)
            || matches!(request.member("dryRun"), Some(Member::Flag(true)))
        {
            return None;
        }
        let parameters = parameters_of(request, key);
        let digest = request_digest::of_operation(request, key);
        let secrets = request_digest::of_secrets(request);
        Some(Self { operation: name, parameters, digest, secrets })
    }

    pub(crate) fn of_action(ctx: &ActionContext<'_>) -> Result<Option<Self>, KmsError> {
        let (action, identity) = (ctx.request.action, &ctx.requester.identity);
        // Nobody should have to approve an invalid rule.
        match action.handler {
            Handler::SetApprovalRule => drop(ctx.new_rule()?),
            Handler::SealBreakGlass => drop(ctx.new_seal()?),
            Handler::SetServiceScope => drop(ctx.service_scope_command()?),
            _ => {}
        }
        let names = |name| is_named(ctx.state, name);
        let is_needed = match action.guards.approval {
            ActionNeeds::Never => false,
            ActionNeeds::Always => true,
            ActionNeeds::IfNamed => names(action.name()),
            ActionNeeds::InIdentityChanges => {
                identity.is_operator() || names(IDENTITY_CHANGES) || names(action.name())
// Whoever decides which tokens a provider accepts can become the roles that trust it.
|| (ctx.widens_provider() && names("UpdateAssumeRolePolicy"))
|| (ctx.sets_provider_keys() && names("UpdateOpenIDConnectProviderKeys"))
            }
        };
        if !is_needed {
            return Ok(None);
        }
        // An invalid URL can contain a password. Approvers would not see it, and its hash would let
        // its readers test guesses.
        if ctx.state.approval_rule().is_some() && ctx.request.get(p::Url).is_some() {
            ctx.new_provider()?;
        }
        let parameters = ctx.request.public_parameters();
        let digest = request_digest::of_guarded_action(ctx.request, &parameters);
        Ok(Some(Self { operation: action.name(), parameters, digest, secrets: None }))
    }

    /// Approvers see the `parameters` and the `fields`, and the repeated call must have the same
    /// `fields`.
    pub(crate) fn of_rpc(
        state: &State,
        rpc: &Rpc,
        caller: &Caller,
        parameters: &[(&str, String)],
        fields: &[(String, String)],
        now: Timestamp,
    ) -> Option<Self> {
        let is_guarded = |needs: &Needs| is_always_guarded(state, *needs, caller, fields, now);
        if !names(state, rpc.name, rpc.approval) && !rpc.approval.iter().any(is_guarded) {
            return None;
        }
        let mut parameters: Parameters =
            parameters.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
        let mut fields = fields.to_vec();
        fields.retain(|(name, _)| !(name == PUBLIC_KEY_FIELD && on(Bug::ApprovalIgnoresPublicKey)));
        let digest = request_digest::of_fields(rpc.name, &fields);
        parameters.retain(|(name, _)| field(&fields, name).is_none());
        parameters.extend(fields);
        Some(Self { operation: rpc.name, parameters, digest, secrets: None })
    }
}

impl<E: NodeEnv> Identities<E> {
    /// Uses up the approval of a call. Fails if there is none yet, and then requests it. Returns
    /// whether the approver has confirmed that the holder of a new certificate made its key.
    pub(crate) async fn use_approval(
        &self,
        state: &State,
        identity: &Identity<'_>,
        caller: &Caller,
        GuardedCall { operation, parameters, mut digest, secrets }: GuardedCall,
        deadline: Duration,
    ) -> Result<bool, KmsError> {
        let Some(rule) = state.approval_rule() else { return Ok(false) };
        let key = parameters.iter().find(|(name, _)| name == "keyArn");
        let arn = key.map(|(_, arn)| arn.clone());
        let action = if arn.is_some() { format!("kms:{operation}") } else { operation.to_owned() };
        let call =
            arn.as_ref().map_or(action.clone(), |arn| format!("{action} on resource: {arn}"));
        let deny = |reason: &str| {
            let error = KmsError::access_denied(format!(
                "User: {} is not authorized to perform: {call} because {reason}",
                identity.arn()
            ));
            Err(error.denying(DeniedBy::FixedRule, &action, arn.as_deref()))
        };
        if identity.is_break_glass()
            && key.is_none_or(|(_, arn)| account_in(arn) == Some(identity.principal.arn.account()))
        {
            return Ok(false);
        }
        // An approver could have created the caller there, without a second person.
        if !identity.is_local(state) {
            return deny("only principals of this Region can ask for approval");
        }
        if holders_of(state, caller).has_web_identity() {
            return deny(
                "it needs a second person, and any approver could hold a credential that derives \
                 from a web identity: call with another credential",
            );
        }
        if parameters.iter().map(|(_, value)| value.len()).sum::<usize>() > PARAMETERS_BYTES_MAX {
            return Err(KmsError::limit_exceeded(format!(
                "a call that needs approval can have at most {PARAMETERS_BYTES_MAX} bytes"
            )));
        }
        if let Some(secrets) = secrets {
            let domain_key = self.host.active_domain_key(state).await?;
            let mac = self.host.hsm.request_mac(domain_key, [digest, secrets].as_flattened());
            digest = mac.map_err(|error| hsm_error(&error))?;
        }
        // Earlier command lines generate a new key for each attempt.
        let same_key = field(&parameters, PUBLIC_KEY_FIELD)
            .map_or("", |_| ", with the same public key: use a current `keyward`, which keeps it");
        let mut id = [0; 8];
        self.host.entropy.fill(&mut id);
        let approval = Approval {
            id: hex::encode(id),
            requester: identity.reference(),
            source: identity.source().arn,
            is_of_operator: identity.is_operator(),
            operation: operation.to_owned(),
            parameters,
            expires: Timestamp(
                self.host.node.region_now().0 + i64::from(rule.valid_seconds) * 1000,
            ),
            status: ApprovalStatus::Pending,
            digest: Some(digest),
            holders: holders_of(state, caller),
            approver_holders: keyward_state::Holders::default(),
            used_by: invocation::call_id()
                .or_else(|| Authorship::current().map(|it| it.author.call_id())),
            reason: String::new(),
        };
        let Concern { audience, key } = Concern::of(&approval);
        let (account, key) = (audience.account.map(|id| id.to_string()), key.unwrap_or_default());
        let void = state.approvals().values().find_map(|one| match one.status {
            ApprovalStatus::Void(cause)
                if one.requester == approval.requester && one.digest == Some(digest) =>
            {
                Some(format!(". The earlier request {} is void because {}", one.id, cause.text()))
            }
            _ => None,
        });
        let void = void.unwrap_or_default();
        let (text, reason, id) = match self
            .host
            .change(deadline, Command::UseApproval(Box::new(approval)))
            .await?
        {
            Reply::Approval(
                id,
                ref status @ (ApprovalStatus::Approved(ref by)
                | ApprovalStatus::ApprovedWithHolderKey(ref by)),
            ) => {
                let details = [
                    ("approvalId", id.as_str()),
                    ("operation", operation),
                    ("requester", identity.arn()),
                    ("approver", by.as_str()),
                ];
                let details =
                    details.into_iter().chain(account.as_deref().map(|id| ("accountId", id)));
                let details: Vec<_> =
                    details.map(|(name, text)| (name, Value::Str(text))).collect();
                self.host
                    .audit
                    .required_event_for(&audience, self.host.env(), ("UseApproval", &key), &details)
                    .await?;
                return Ok(matches!(status, ApprovalStatus::ApprovedWithHolderKey(_)));
            }
            Reply::Approval(id, ApprovalStatus::Denied(by)) => (
                format!("{by} has denied approval id {id}. Repeating the call asks again"),
                Reason::ApprovalDenied,
                id,
            ),
            Reply::Approval(id, ApprovalStatus::Pending) => (
                format!(
                    "it needs a second person: approval id {id} is pending. Repeat the call after \
                     `keyward approval approve {id}`{same_key}{void}"
                ),
                Reason::ApprovalPending,
                id,
            ),
            other => {
                return Err(internal_error("unexpected response type", &format!("{other:?}")));
            }
        };
        deny(&text).map_err(|error| error.about(reason, id))
    }

    pub(crate) async fn set_approval_rule(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let rule = ctx.new_rule()?;
        if ctx.state.version() >= RegionVersion::SEALED_NODE_KEYS {
            check_unlockable(ctx.state, rule.as_ref(), &self.host.node.members(), |_| true)?;
        }
        self.host.change(ctx.deadline, Command::SetApprovalRule(rule)).await.map(|_| Done {}.into())
    }

    pub(crate) async fn decide_approval(
        &self,
        ctx: &ActionContext<'_>,
        approved: bool,
    ) -> Result<ActionResponse, KmsError> {
        let (approval, holder_key) = (ctx.approval()?, ctx.request.get(p::HolderKeySha256));
        let (id, by) = (approval.id.clone(), ctx.requester.identity.principal.arn.clone());
        if let Some(key) = holder_key
            && field(&approval.parameters, PUBLIC_KEY_FIELD) != Some(key)
        {
            return Err(KmsError::validation(format!(
                "request {id} is not for a certificate with public key {key}: ask the holder \
                     for the hash again, or deny the request"
            )));
        }
        let proof = ApproverProof {
            holders: holders_of(ctx.state, ctx.caller),
            knows_holder_key: holder_key.is_some(),
        };
        self.host
            .change(ctx.deadline, Command::DecideApproval { id, by, approved, proof })
            .await
            .map(|_| Done {}.into())
    }

    pub(crate) async fn justify_request(
        &self,
        ctx: &ActionContext<'_>,
    ) -> Result<ActionResponse, KmsError> {
        let (id, reason) =
            (ctx.approval()?.id.clone(), ctx.request.text(p::Reason).trim().to_owned());
        if reason.is_empty() {
            return Err(KmsError::validation("the reason is blank: say why you ask"));
        }
        self.host
            .change(ctx.deadline, Command::JustifyApproval { id, reason })
            .await
            .map(|_| Done {}.into())
    }
}

impl<'a> ActionContext<'a> {
    fn new_rule(&self) -> Result<Option<ApprovalRule>, KmsError> {
        if let Some(name) = self.request.list(p::Operations).find(|name| !can_need_approval(name)) {
            return Err(KmsError::validation(format!(
                "'{name}' cannot need approval: name an operation that changes something, \
                 Destruction, Access, IdentityChanges, Resealing or Restore"
            )));
        }
        let approver = |arn: &str| {
            let identity = self
                .state
                .entity(&self.state.region_id(), arn)
                .and_then(|entity| Identity::of(self.state, entity));
            identity.map(|identity| identity.reference()).ok_or_else(|| {
                KmsError::not_found(format!("{arn} is not an enabled user or role of this Region"))
            })
        };
        let rule = ApprovalRule {
            operations: self.request.list(p::Operations).map(str::to_owned).collect(),
            approvers: self.request.list(p::Approvers).map(approver).collect::<Result<_, _>>()?,
            valid_seconds: self.request.number(p::ValidSeconds).unwrap_or(VALID_SECONDS_DEFAULT),
        };
        Ok(Some(rule).filter(|rule| !rule.operations.is_empty()))
    }

    /// Returns the approval that the request names.
    pub(crate) fn approval(&self) -> Result<&'a Approval, KmsError> {
        let id = self.request.text(p::ApprovalId);
        let approval =
            self.state.approvals().get(id).filter(|approval| self.requester.now < approval.expires);
        Ok(approval.ok_or_else(|| {
            KmsError::not_found(format!("approval {id} does not exist, was used, has expired, or has ended: ask for a new one by repeating the call"))
        })?)
    }

    /// An approver needs a certificate. Access keys prove less: an administrator of IAM can create
    /// them alone, and linked Regions know their secrets.
    pub(crate) fn is_approver(&self) -> bool {
        let identity = &self.requester.identity;
        let is_named = self
            .state
            .approval_rule()
            .iter()
            .any(|rule| rule.approvers.contains(&identity.reference()));
        identity.is_operator() || (is_named && identity.access_key.is_none())
    }

    pub(crate) fn may_decide(&self, approval: &Approval) -> bool {
        let is_of_account = !approval.is_of_operator
            && approval.requester.arn.account() == self.requester.account();
        self.is_approver() && (is_of_account || self.requester.identity.is_operator())
    }

    fn open_approvals(&self) -> impl Iterator<Item = &Approval> {
        let all = self.state.approvals().values().map(|one| &**one);
        all.filter(|one| one.used_by.is_none() && self.requester.now < one.expires)
    }

    /// Returns whether the caller may decide about another principal's request.
    pub(crate) fn reviews(&self, approval: &Approval) -> bool {
        approval.requester != self.requester.identity.reference()
            && !matches!(approval.status, ApprovalStatus::Void(_))
            && self.may_decide(approval)
    }

    fn reviews_key_policy(&self, approval: &Approval) -> bool {
        approval.operation == Operation::PutKeyPolicy.name() && self.reviews(approval)
    }

    /// Returns whether the request asks about exactly a key policy that the caller reviews.
    pub(crate) fn is_about_reviewed_policy(&self) -> bool {
        let (Some(policy), key) = (self.request.get(p::PolicyDocument), self.request.get(p::KeyId))
        else {
            return false;
        };
        self.is_approver()
            && self.open_approvals().any(|one| {
                self.reviews_key_policy(one)
                    && field(&one.parameters, "policy") == Some(policy)
                    && key.is_none_or(|key| field(&one.parameters, "keyArn") == Some(key))
            })
    }

    /// Returns the key policy that a request would replace. Its requester must call GetKeyPolicy.
    fn present_policy(&self, approval: &Approval) -> Option<String> {
        if !self.reviews_key_policy(approval) {
            return None;
        }
        let (_, arn) = approval.parameters.iter().find(|(name, _)| name == "keyArn")?;
        let key = self.state.key(&arn.rsplit_once('/')?.1.parse().ok()?)?;
        Some(principals::shown_text(self.state, self.state.key_policy(key)))
    }

    pub(crate) fn list_approvals(&self) -> Result<ActionResponse, KmsError> {
        let identity = &self.requester.identity;
        let visible = self
            .open_approvals()
            .filter(|one| self.may_decide(one) || one.requester == identity.reference());
        // Decided requests must not push those that wait to a later page.
        let order = |one: &Approval| {
            format!(
                "{}{}{}",
                u8::from(one.status != ApprovalStatus::Pending),
                one.expires.0,
                one.id
            )
        };
        let (approvals, marker) = self.page(visible.map(|one| (order(one), one)), |one| {
            let (status, by) = match &one.status {
                ApprovalStatus::Pending => ("Pending", None),
                ApprovalStatus::Approved(by) | ApprovalStatus::ApprovedWithHolderKey(by) => {
                    ("Approved", Some(by))
                }
                ApprovalStatus::Denied(by) => ("Denied", Some(by)),
                ApprovalStatus::Void(_) => ("Void", None),
            };
            let mut parameters: BTreeMap<_, _> = one.parameters.iter().cloned().collect();
            if one.source != one.requester.arn {
                parameters.insert("sessionOf".to_owned(), one.source.to_string());
            }
            OpenRequest {
                approval_id: one.id.clone(),
                requester: one.requester.arn.to_string(),
                holders: Some(one.holders.iter().map(ToString::to_string).collect()),
                operation: one.operation.clone(),
                parameters,
                status: status.to_owned(),
                reason: Some(one.reason.clone()).filter(|reason| !reason.is_empty()),
                decided_by: by.map(ToString::to_string),
                expiration: date(one.expires),
                can_review: self.reviews(one),
                present_policy: self.present_policy(one),
                void_because: match one.status {
                    ApprovalStatus::Void(cause) => Some(cause.text().to_owned()),
                    _ => None,
                },
            }
        })?;
        let rule = self.state.approval_rule().as_ref().map(|rule| {
            let approvers = rule.approvers.iter().map(|approver| &approver.arn);
            let approvers =
                approvers.filter(|arn| identity.is_operator() || arn.account() == self.account);
            TwoPersonRule {
                operations: rule.operations.iter().cloned().collect(),
                approvers: approvers.map(ToString::to_string).collect(),
                valid_seconds: rule.valid_seconds,
            }
        });
        Ok(OpenRequests { approvals, rule, is_truncated: marker.is_some(), marker }.into())
    }
}
