//! What each action declares about the guards that it passes.

use crate::guards::Rehearsal;

/// The guards of an action. Its parameters declare what its record and its approver see.
#[derive(Clone, Copy, Debug)]
pub struct Guards {
    /// Who may call it.
    pub callers: Callers,
    /// When the two-person rule guards it.
    pub approval: Approval,
    /// How far it reaches for the principal of a linked Region.
    pub reach: Reach,
    /// Whether a rehearsal serves it.
    pub rehearsal: Rehearsal,
    /// Whose rate of calls it counts against.
    pub payer: Payer,
    /// What a second attempt does.
    pub retry: Retry,
}

/// Who may call an action. From [`Self::Closers`] on, operators may too.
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
    /// Those whom the role's trust policy admits.
    TrustedByRole,
    /// The keepers of a seal, or whoever has its shares.
    Openers,
    /// Those who may decide the named request.
    Approvers,
    /// The same, while it is open, and unless it is their own.
    Reviewers,
    /// Whoever has made the named request.
    Requester,
    /// The keepers of a seal, and whoever has opened it.
    Closers,
    /// Nobody else.
    Operators,
    /// Every principal. The response has only what concerns it.
    Concerned,
    /// Every principal, about itself. The action's name has no effect in a policy.
    Themselves,
    /// Those whose policies allow the action.
    Policies,
    /// Those with one of these permissions. The action shows only what they show, so a Deny of them holds for it too.
    AnyOf(&'static [&'static str]),
    /// Those with each of these permissions.
    AllOf(&'static [&'static str]),
}

/// How far an action reaches over a link. A narrow link always limits the accounts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// No policy of another Region's principal can allow it. That Region could write any.
    Home,
    /// It tells of a key at most what the caller's own call on that key would.
    Account,
    /// It names or lists keys, and then only those that the link names.
    NamedKeys,
    /// It tells of all keys of the account, so the link must name them all.
    AllKeys,
}

/// When the two-person rule guards an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Approval {
    /// A rule cannot name it.
    Never,
    /// If the rule names it.
    IfNamed,
    /// Also if the rule names `IdentityChanges` or `Access`, or if an operator calls.
    InIdentityChanges,
    /// Whatever the rule names.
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

/// What a second attempt of a call does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// The action changes nothing.
    Harmless,
    /// With the same invocation id, it gets the first response.
    SameResponse,
    /// Likewise, but only with the credential of the first attempt, since the response has a secret.
    SameCredentials,
    /// It begins another session.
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
