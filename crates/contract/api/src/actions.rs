//! The actions of IAM and STS, and Keyward's own actions on access. Each has one declaration in
//! [`calls`], from which both protocols, its guards, its validation and its audit record follow.

pub mod calls;
mod guards;
pub mod parameters;
mod request;

use std::any::TypeId;

use keyward_model::EntityKind;

pub use calls::ACTIONS;
pub use guards::{Approval, Callers, Guards, Payer, Reach, Retry};
pub use request::{Call, Request, Takes};

/// The declaration of an action.
#[derive(Debug)]
pub struct Action {
    /// The name in policies, for example `iam:CreateUser`.
    pub permission: &'static str,
    /// The code that serves the action.
    pub handler: Handler,
    /// The names of the required parameters, separated by spaces.
    pub required: &'static str,
    /// The names of the optional parameters. Every action also takes `Account`.
    pub optional: &'static str,
    /// The checks that a call of this action must pass.
    pub guards: Guards,
    /// The type of the action's response.
    pub response: TypeId,
}

/// The code that serves an action. The kinds of entities share most of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Handler {
    List(EntityKind),
    Read(EntityKind, Read),
    Write(EntityKind, Write),
    GetInstanceProfile,
    ListVirtualMfaDevices,
    ListAccountAliases,
    GetCallerIdentity,
    AssumeRole,
    AssumeRoleWithWebIdentity,
    GetSessionToken,
    CreateForwardAccessSession,
    CreateServiceSession,
    AuthorizeRequest,
    GetUsage,
    ExplainRequest,
    SimulateRequest,
    WhoCan,
    LintPolicies,
    SearchKeys,
    SearchIdentities,
    CheckPermissions,
    ListKeyAccess,
    PreviewKeyPolicy,
    LookupEvents,
    VerifyTrail,
    ReviewAccess,
    SetApprovalRule,
    ListApprovals,
    ReviewRequest,
    ApproveRequest,
    DenyRequest,
    JustifyRequest,
    SealBreakGlass,
    OpenBreakGlass,
    CloseBreakGlass,
    ListBreakGlass,
    SetServiceScope,
    ListServiceScopes,
}

/// The part of an entity that an action reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Read {
    Get,
    Tags,
    Inline,
    InlineNames,
    Attached,
    Groups,
    AccessKeys,
    AccessKeyLastUsed,
    Version,
    Versions,
    Holders,
    EmptyList(&'static str),
    LoginProfile,
    ProviderKeys,
}

/// The change that an action makes to an entity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Write {
    Create,
    Update,
    Delete,
    Tag,
    Untag,
    PutInline,
    DeleteInline,
    Attach,
    Detach,
    SetBoundary,
    SetTrust,
    AddUser,
    RemoveUser,
    AddVersion,
    SetDefaultVersion,
    DeleteVersion,
    CreateAccessKey,
    UpdateAccessKey,
    DeleteAccessKey,
    AddClientId,
    RemoveClientId,
    SetThumbprints,
    SetProviderKeys,
}

impl Action {
    /// Returns the action with this name, for example `CreateUser`.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        ACTIONS.iter().find(|action| action.name() == name)
    }

    /// Returns the name without the service.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.permission.split_once(':').unwrap_or_default().1
    }

    /// Returns `iam`, `sts` or `keyward`.
    #[must_use]
    pub fn service(&self) -> &'static str {
        self.permission.split_once(':').unwrap_or_default().0
    }

    /// Returns whether the action changes state.
    #[must_use]
    pub const fn changes(&self) -> bool {
        !matches!(self.guards.retry, Retry::Harmless)
    }
}
