//! The checks that each action declares for its calls.

use crate::guards::Rehearsal;

/// The checks that a call of an action must pass. What its audit record and its approver see is
/// declared with its parameters instead.
#[derive(Clone, Copy, Debug)]
pub struct Guards {
    /// Who may call it.
    pub callers: Callers,
    /// When the two-person rule guards it.
    pub approval: Approval,
    /// What a principal of a linked Region can access with the action.
    pub reach: Reach,
    /// Whether a rehearsal serves the action.
    pub rehearsal: Rehearsal,
    /// The principal whose rate limit the call counts against.
    pub payer: Payer,
    /// How a retry of the call behaves.
    pub retry: Retry,
}

/// Who may call an action. [`Self::Closers`] and the variants after it also admit operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Callers {
    /// Every principal and session.
    Everybody,
    /// Whoever has a token, and does not sign the request.
    TokenHolders,
    /// Registered services.
    Services,
    /// Users, but not their sessions.
    LongTermUsers,
    /// The callers that the role's trust policy admits.
    TrustedByRole,
    /// The keepers of a seal, or whoever has its shares.
    Openers,
    /// The principals that may approve or deny the named request.
    Approvers,
    /// The approvers of the named request, while it is open and unless they made it themselves.
    Reviewers,
    /// Whoever has made the named request.
    Requester,
    /// The keepers of a seal, and whoever has opened it.
    Closers,
    /// Operators only.
    Operators,
    /// Every principal. The response has only what concerns it.
    Concerned,
    /// Every principal, about itself. The action's name has no effect in a policy.
    Themselves,
    /// The callers whose policies allow the action.
    Policies,
    /// The callers that have one of these permissions. The action reveals no more than these
    /// permissions do, so a Deny of them applies to it too.
    AnyOf(&'static [&'static str]),
    /// The callers that have all of these permissions.
    AllOf(&'static [&'static str]),
}

/// How far an action reaches over a link. A narrow link always limits the accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// The action is denied to principals of other Regions, whatever their policies say, because
    /// their Region could write any policy.
    Home,
    /// The action reveals no more about a key than the caller's own call on that key would.
    Account,
    /// The action names or lists keys, and is limited to the keys that the link names.
    NamedKeys,
    /// The action reveals all keys of the account, so the link must name them all.
    AllKeys,
}

/// When the two-person rule guards an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Approval {
    /// Never: a rule cannot name the action.
    Never,
    /// Only if the rule names the action.
    IfNamed,
    /// If the rule names the action, `IdentityChanges` or `Access`, or if an operator calls.
    InIdentityChanges,
    /// Always, regardless of what the rule names.
    Always,
}

/// Who pays for a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payer {
    /// The principal that calls.
    Caller,
    /// If a service calls: the principal whose signature it passes on.
    Signer,
}

/// How a retry of a call behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The action changes nothing.
    Harmless,
    /// A retry with the same invocation id gets the first attempt's response.
    SameResponse,
    /// A retry gets the first attempt's response only if it has the same invocation id and
    /// credential, because the response contains a secret.
    SameCredentials,
    /// A retry begins another session.
    NewSession,
}

pub(super) const fn read(callers: Callers, reach: Reach) -> Guards {
    Guards { retry: Retry::Harmless, ..change(callers, Approval::Never, reach) }
}

pub(super) const fn change(callers: Callers, approval: Approval, reach: Reach) -> Guards {
    Guards {
        callers,
        approval,
        reach,
        rehearsal: Rehearsal::Served,
        payer: Payer::Caller,
        retry: Retry::SameResponse,
    }
}

pub(super) const fn session(callers: Callers, approval: Approval, payer: Payer) -> Guards {
    Guards { payer, retry: Retry::SameCredentials, ..change(callers, approval, Reach::Account) }
}

pub(super) const IAM_READ: Guards = read(Callers::Policies, Reach::Account);

pub(super) const IAM_CHANGE: Guards =
    change(Callers::Policies, Approval::InIdentityChanges, Reach::Home);

pub(super) const TOKEN_EXCHANGE: Guards = Guards {
    rehearsal: Rehearsal::ContactsAnIssuer,
    retry: Retry::NewSession,
    ..change(Callers::TokenHolders, Approval::Never, Reach::Account)
};
