//! Decides which accounts a call concerns, once it is authorized. Its record stores that.

use keyward_api::Rpc;
use keyward_api::actions::parameters as p;
use keyward_api::actions::{Callers, Handler};
use keyward_api::guards::Subject;
use keyward_audit::{Audience, Others};
use keyward_model::{AccountId, EntityKind, ErrorCode, KmsError, PrincipalArn};
use keyward_raft::NodeEnv;
use keyward_state::{Asked, State};

use crate::access::call::Caller;
use crate::identities::approvals::Concern;
use crate::identities::context::ActionContext;
use crate::kms::Kms;
use crate::resolve::account_in;

impl<E: NodeEnv> Kms<E> {
    /// Returns the audience of a call that was not authorized. It has only what its caller has sent, and
    /// an operator may have sent the names of any account.
    pub(super) fn audience_of_rejected(&self, caller: Option<&Caller>) -> Audience {
        let state = self.host.node.state();
        let is_operator = |arn| state.principal(arn).is_some_and(|it| it.kinds.operator);
        let principal = caller.map(|caller| &caller.principal).filter(|arn| !is_operator(arn));
        principal.map(|arn| Audience::of(arn.account())).unwrap_or_default()
    }
}

/// Returns whether the two-person rule has stopped a call that was authorized.
pub(super) fn is_denial(error: &KmsError) -> bool {
    error.code == ErrorCode::AccessDeniedException
}

pub(super) fn of_action(ctx: &ActionContext<'_>) -> Concern {
    let (action, own) = (ctx.request.action, ctx.requester.account());
    let is_operator = ctx.requester.identity.is_operator();
    let request = ctx.request.get(p::ApprovalId).and_then(|id| ctx.state.approvals().get(id));
    // Shares open the seal that they belong to, whatever account the request names.
    let sealed = match action.handler {
        Handler::OpenBreakGlass => ctx.seal_to_open().map_or(own, |(account, _)| *account),
        _ => ctx.account,
    };
    let audience = match action.handler {
        _ if let Some(request) = request => return Concern::of(request),
        Handler::AssumeRole => {
            Audience::of(own).with_owners([ctx.target.map(|it| it.account), None])
        }
        Handler::CreateServiceSession => {
            Audience::affecting(ctx.request.text(p::SourceAccount).parse())
        }
        Handler::SetApprovalRule | Handler::SetServiceScope => Audience::everybody(),
        // The name of a keeper from another account is not this account's to know.
        Handler::SealBreakGlass | Handler::OpenBreakGlass | Handler::CloseBreakGlass
            if is_operator || own != sealed =>
        {
            Audience {
                account: (!is_operator).then_some(own),
                others: Others::Affected(vec![sealed]),
            }
        }
        _ if !is_operator => Audience::of(own),
        _ if action.service() == "iam" => Audience::of(ctx.account),
        _ if matches!(action.guards.callers, Callers::Operators | Callers::Everybody) => {
            Audience::default()
        }
        // An operator's question can name anything of the Region.
        _ => {
            let named = ctx.request.get(p::KeyId).and_then(account_in);
            Audience::affecting(ctx.request.get(p::Account).map(|_| ctx.account).or(named))
        }
    };
    Concern { audience, key: None }
}

/// Returns the audience of an operator's RPC: the accounts whose access it affects, derived from
/// the RPC's subject.
pub(super) fn of_rpc(state: &State, rpc: &Rpc, asked: &Asked<'_>) -> Audience {
    let accounts = |name| asked.items(name).filter_map(|id| id.parse::<AccountId>().ok());
    match rpc.subject {
        Subject::Principal | Subject::Credential => {
            let key = asked.parameter("accessKeyId").and_then(|id| state.access_key(id));
            let named = asked.parameter("arn").and_then(|arn| arn.parse::<PrincipalArn>().ok());
            let Some(arn) = named.or(key.map(|key| key.principal.clone())) else {
                return Audience::default();
            };
            let reaches_all = arn.kind() == EntityKind::Service
                || state.principal(&arn).is_some_and(|it| it.kinds.is_local())
                || asked.items("kinds").any(|kind| matches!(kind, "operator" | "backup"));
            let others = if reaches_all { Others::All } else { Others::None };
            Audience { others, ..Audience::of(arn.account()) }
        }
        Subject::Link => {
            let peer =
                asked.linked_region().and_then(|name| state.peer_region(&name.parse().ok()?));
            let is_wide = asked.parameter("trust.keys").is_none() && rpc.name != "ForgetRegion";
            if is_wide || peer.is_some_and(|peer| peer.trust.is_none()) {
                return Audience::everybody();
            }
            let former = peer.iter().flat_map(|peer| &peer.trust).flat_map(|it| &it.accounts);
            Audience::affecting(former.copied().chain(accounts("trust.accounts")))
        }
        Subject::Hsm => {
            let known = asked.parameter("clusterId").and_then(|id| state.hsm(id));
            let former = known.iter().flat_map(|it| &it.accounts).copied();
            Audience::affecting(former.chain(accounts("accounts")).chain(accounts("addAccounts")))
        }
        Subject::HeldKeys => {
            Audience::affecting(asked.key_ids().filter_map(|id| Some(state.key(&id)?.account)))
        }
        // An authority vouches for principals, and the others open all key material.
        Subject::Authority
        | Subject::Member
        | Subject::NewInvitation
        | Subject::Roots
        | Subject::RootKinds
        | Subject::Risk
        | Subject::RecoveryKey => Audience::everybody(),
        // Each of these can stop the calls of whom it names.
        Subject::QuotaLimits | Subject::Budget | Subject::FaultRules => {
            let named = ["name.holder", "account", "principalArn"].map(|it| asked.parameter(it));
            let named =
                named.into_iter().flatten().filter_map(|it| it.parse().ok().or(account_in(it)));
            Audience::affecting(
                named.chain(asked.key_ids().filter_map(|id| Some(state.key(&id)?.account))),
            )
        }
        // These protect the keys and the records of all accounts.
        Subject::BackupRule | Subject::BackupStore | Subject::AuditTrail => Audience::everybody(),
        Subject::DomainKey
        | Subject::KeyObject
        | Subject::KeyClient
        | Subject::KmipCertificate
        | Subject::RegionVersion
        | Subject::Leader
        | Subject::RegionTime
        | Subject::RootShare
        | Subject::QuotaProfile
        | Subject::PeerBundle
        | Subject::Primaries
        | Subject::Admission
        | Subject::Conflicts
        | Subject::Unguarded => Audience::default(),
        // Operators do not call the key service.
        Subject::NewKey
        | Subject::KeyState
        | Subject::KeyDeletion
        | Subject::KeyDescription
        | Subject::KeyPolicy
        | Subject::KeyTags
        | Subject::KeyRotation
        | Subject::KeyMaterial
        | Subject::KeyRegions
        | Subject::KeyAlias
        | Subject::KeyGrant
        | Subject::KeyStore => Audience::default(),
    }
}
