//! The actions of IAM and STS, and Keyward's own actions on access. Each has one line in
//! [`ACTIONS`], from which both protocols, the validation and the audit record follow.

use keyward_model::EntityKind::{self, Group, OidcProvider, Policy, Role, User};

use Handler as H;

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
}

/// The code that serves an action. The kinds of entities share most of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Handler {
    List(EntityKind),
    Read(EntityKind, Read),
    Write(EntityKind, Write),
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
        match self.handler {
            H::List(_)
            | H::Read(..)
            | H::ListVirtualMfaDevices
            | H::ListAccountAliases
            | H::GetCallerIdentity
            | H::AuthorizeRequest
            | H::GetUsage
            | H::ExplainRequest
            | H::SimulateRequest
            | H::WhoCan
            | H::LintPolicies
            | H::SearchKeys
            | H::SearchIdentities
            | H::CheckPermissions
            | H::ListKeyAccess
            | H::PreviewKeyPolicy
            | H::LookupEvents
            | H::VerifyTrail
            | H::ReviewAccess
            | H::ListApprovals
            | H::ReviewRequest
            | H::ListBreakGlass
            | H::ListServiceScopes => false,
            H::Write(..)
            | H::AssumeRole
            | H::AssumeRoleWithWebIdentity
            | H::GetSessionToken
            | H::CreateForwardAccessSession
            | H::CreateServiceSession
            | H::SetApprovalRule
            | H::ApproveRequest
            | H::DenyRequest
            | H::JustifyRequest
            | H::SealBreakGlass
            | H::OpenBreakGlass
            | H::CloseBreakGlass
            | H::SetServiceScope => true,
        }
    }
}

const fn action(
    permission: &'static str,
    handler: Handler,
    required: &'static str,
    optional: &'static str,
) -> Action {
    Action { permission, handler, required, optional }
}

/// All actions: the name, the handler, the required parameters, and the optional ones.
#[rustfmt::skip]
pub static ACTIONS: &[Action] = &[
    // Users.
    action("iam:CreateUser", H::Write(User, Write::Create),
        "UserName", "Path PermissionsBoundary Tags"),
    action("iam:GetUser", H::Read(User, Read::Get), "", "UserName"),
    action("iam:ListUsers", H::List(User), "", "PathPrefix Marker MaxItems"),
    action("iam:DeleteUser", H::Write(User, Write::Delete), "UserName", ""),
    action("iam:TagUser", H::Write(User, Write::Tag), "UserName Tags", ""),
    action("iam:UntagUser", H::Write(User, Write::Untag), "UserName TagKeys", ""),
    action("iam:ListUserTags", H::Read(User, Read::Tags), "UserName", "Marker MaxItems"),
    action("iam:PutUserPolicy", H::Write(User, Write::PutInline),
        "UserName PolicyName PolicyDocument", ""),
    action("iam:GetUserPolicy", H::Read(User, Read::Inline), "UserName PolicyName", ""),
    action("iam:ListUserPolicies", H::Read(User, Read::InlineNames), "UserName", "Marker MaxItems"),
    action("iam:DeleteUserPolicy", H::Write(User, Write::DeleteInline), "UserName PolicyName", ""),
    action("iam:AttachUserPolicy", H::Write(User, Write::Attach), "UserName PolicyArn", ""),
    action("iam:DetachUserPolicy", H::Write(User, Write::Detach), "UserName PolicyArn", ""),
    action("iam:ListAttachedUserPolicies", H::Read(User, Read::Attached),
        "UserName", "PathPrefix Marker MaxItems"),
    action("iam:PutUserPermissionsBoundary", H::Write(User, Write::SetBoundary),
        "UserName PermissionsBoundary", ""),
    action("iam:DeleteUserPermissionsBoundary", H::Write(User, Write::SetBoundary), "UserName", ""),
    action("iam:ListGroupsForUser", H::Read(User, Read::Groups), "UserName", "Marker MaxItems"),
    action("iam:CreateAccessKey", H::Write(User, Write::CreateAccessKey), "", "UserName"),
    action("iam:ListAccessKeys", H::Read(User, Read::AccessKeys), "", "UserName Marker MaxItems"),
    action("iam:GetAccessKeyLastUsed", H::Read(User, Read::AccessKeyLastUsed), "AccessKeyId", ""),
    action("iam:UpdateAccessKey", H::Write(User, Write::UpdateAccessKey),
        "AccessKeyId Status", "UserName"),
    action("iam:DeleteAccessKey", H::Write(User, Write::DeleteAccessKey),
        "AccessKeyId", "UserName"),
    // Groups.
    action("iam:CreateGroup", H::Write(Group, Write::Create), "GroupName", "Path"),
    action("iam:GetGroup", H::Read(Group, Read::Get), "GroupName", "Marker MaxItems"),
    action("iam:ListGroups", H::List(Group), "", "PathPrefix Marker MaxItems"),
    action("iam:DeleteGroup", H::Write(Group, Write::Delete), "GroupName", ""),
    action("iam:PutGroupPolicy", H::Write(Group, Write::PutInline),
        "GroupName PolicyName PolicyDocument", ""),
    action("iam:GetGroupPolicy", H::Read(Group, Read::Inline), "GroupName PolicyName", ""),
    action("iam:ListGroupPolicies", H::Read(Group, Read::InlineNames),
        "GroupName", "Marker MaxItems"),
    action("iam:DeleteGroupPolicy", H::Write(Group, Write::DeleteInline),
        "GroupName PolicyName", ""),
    action("iam:AttachGroupPolicy", H::Write(Group, Write::Attach), "GroupName PolicyArn", ""),
    action("iam:DetachGroupPolicy", H::Write(Group, Write::Detach), "GroupName PolicyArn", ""),
    action("iam:ListAttachedGroupPolicies", H::Read(Group, Read::Attached),
        "GroupName", "PathPrefix Marker MaxItems"),
    action("iam:AddUserToGroup", H::Write(Group, Write::AddUser), "GroupName UserName", ""),
    action("iam:RemoveUserFromGroup", H::Write(Group, Write::RemoveUser), "GroupName UserName", ""),
    // Roles.
    action("iam:CreateRole", H::Write(Role, Write::Create),
        "RoleName AssumeRolePolicyDocument", "Path PermissionsBoundary Tags Description MaxSessionDuration"),
    action("iam:GetRole", H::Read(Role, Read::Get), "RoleName", ""),
    action("iam:ListRoles", H::List(Role), "", "PathPrefix Marker MaxItems"),
    action("iam:DeleteRole", H::Write(Role, Write::Delete), "RoleName", ""),
    action("iam:TagRole", H::Write(Role, Write::Tag), "RoleName Tags", ""),
    action("iam:UntagRole", H::Write(Role, Write::Untag), "RoleName TagKeys", ""),
    action("iam:ListRoleTags", H::Read(Role, Read::Tags), "RoleName", "Marker MaxItems"),
    action("iam:PutRolePolicy", H::Write(Role, Write::PutInline),
        "RoleName PolicyName PolicyDocument", ""),
    action("iam:GetRolePolicy", H::Read(Role, Read::Inline), "RoleName PolicyName", ""),
    action("iam:ListRolePolicies", H::Read(Role, Read::InlineNames), "RoleName", "Marker MaxItems"),
    action("iam:DeleteRolePolicy", H::Write(Role, Write::DeleteInline), "RoleName PolicyName", ""),
    action("iam:AttachRolePolicy", H::Write(Role, Write::Attach), "RoleName PolicyArn", ""),
    action("iam:DetachRolePolicy", H::Write(Role, Write::Detach), "RoleName PolicyArn", ""),
    action("iam:ListAttachedRolePolicies", H::Read(Role, Read::Attached),
        "RoleName", "PathPrefix Marker MaxItems"),
    action("iam:PutRolePermissionsBoundary", H::Write(Role, Write::SetBoundary),
        "RoleName PermissionsBoundary", ""),
    action("iam:DeleteRolePermissionsBoundary", H::Write(Role, Write::SetBoundary), "RoleName", ""),
    action("iam:UpdateRole", H::Write(Role, Write::Update),
        "RoleName", "Description MaxSessionDuration"),
    action("iam:UpdateRoleDescription", H::Write(Role, Write::Update), "RoleName Description", ""),
    action("iam:UpdateAssumeRolePolicy", H::Write(Role, Write::SetTrust),
        "RoleName PolicyDocument", ""),
    // Managed policies.
    action("iam:CreatePolicy", H::Write(Policy, Write::Create),
        "PolicyName PolicyDocument", "Path Description Tags"),
    action("iam:GetPolicy", H::Read(Policy, Read::Get), "PolicyArn", ""),
    action("iam:ListPolicies", H::List(Policy),
        "", "PathPrefix Marker MaxItems Scope OnlyAttached PolicyUsageFilter"),
    action("iam:DeletePolicy", H::Write(Policy, Write::Delete), "PolicyArn", ""),
    action("iam:TagPolicy", H::Write(Policy, Write::Tag), "PolicyArn Tags", ""),
    action("iam:UntagPolicy", H::Write(Policy, Write::Untag), "PolicyArn TagKeys", ""),
    action("iam:ListPolicyTags", H::Read(Policy, Read::Tags), "PolicyArn", "Marker MaxItems"),
    action("iam:CreatePolicyVersion", H::Write(Policy, Write::AddVersion),
        "PolicyArn PolicyDocument", "SetAsDefault"),
    action("iam:GetPolicyVersion", H::Read(Policy, Read::Version), "PolicyArn VersionId", ""),
    action("iam:ListPolicyVersions", H::Read(Policy, Read::Versions),
        "PolicyArn", "Marker MaxItems"),
    action("iam:SetDefaultPolicyVersion", H::Write(Policy, Write::SetDefaultVersion),
        "PolicyArn VersionId", ""),
    action("iam:DeletePolicyVersion", H::Write(Policy, Write::DeleteVersion),
        "PolicyArn VersionId", ""),
    action("iam:ListEntitiesForPolicy", H::Read(Policy, Read::Holders),
        "PolicyArn", "EntityFilter PathPrefix PolicyUsageFilter Marker MaxItems"),
    // OpenID Connect providers. AWS has no `CaCertificates` and no `KeySet`.
    action("iam:CreateOpenIDConnectProvider", H::Write(OidcProvider, Write::Create),
        "Url", "ClientIDList ThumbprintList Tags CaCertificates KeySet"),
    action("iam:GetOpenIDConnectProvider", H::Read(OidcProvider, Read::Get),
        "OpenIDConnectProviderArn", ""),
    action("iam:ListOpenIDConnectProviders", H::List(OidcProvider), "", ""),
    action("iam:DeleteOpenIDConnectProvider", H::Write(OidcProvider, Write::Delete),
        "OpenIDConnectProviderArn", ""),
    action("iam:TagOpenIDConnectProvider", H::Write(OidcProvider, Write::Tag),
        "OpenIDConnectProviderArn Tags", ""),
    action("iam:UntagOpenIDConnectProvider", H::Write(OidcProvider, Write::Untag),
        "OpenIDConnectProviderArn TagKeys", ""),
    action("iam:ListOpenIDConnectProviderTags", H::Read(OidcProvider, Read::Tags),
        "OpenIDConnectProviderArn", "Marker MaxItems"),
    action("iam:AddClientIDToOpenIDConnectProvider", H::Write(OidcProvider, Write::AddClientId),
        "OpenIDConnectProviderArn ClientID", ""),
    action("iam:RemoveClientIDFromOpenIDConnectProvider", H::Write(OidcProvider, Write::RemoveClientId),
        "OpenIDConnectProviderArn ClientID", ""),
    action("iam:UpdateOpenIDConnectProviderThumbprint", H::Write(OidcProvider, Write::SetThumbprints),
        "OpenIDConnectProviderArn ThumbprintList", ""),
    // Not in AWS. They belong to IAM, so that a policy that withholds `iam:*` withholds them too.
    action("iam:GetOpenIDConnectProviderKeys", H::Read(OidcProvider, Read::ProviderKeys),
        "OpenIDConnectProviderArn", ""),
    action("iam:UpdateOpenIDConnectProviderKeys", H::Write(OidcProvider, Write::SetProviderKeys),
        "OpenIDConnectProviderArn", "CaCertificates KeySet"),
    // Keyward has none of these objects. Terraform looks for them before it deletes an entity.
    action("iam:ListInstanceProfilesForRole", H::Read(Role, Read::EmptyList("InstanceProfiles")),
        "RoleName", "Marker MaxItems"),
    action("iam:ListMFADevices", H::Read(User, Read::EmptyList("MFADevices")),
        "", "UserName Marker MaxItems"),
    action("iam:ListSSHPublicKeys", H::Read(User, Read::EmptyList("SSHPublicKeys")),
        "", "UserName Marker MaxItems"),
    action("iam:ListServiceSpecificCredentials", H::Read(User, Read::EmptyList("ServiceSpecificCredentials")),
        "", "UserName ServiceName Marker MaxItems"),
    action("iam:ListSigningCertificates", H::Read(User, Read::EmptyList("Certificates")),
        "", "UserName Marker MaxItems"),
    action("iam:ListVirtualMFADevices", H::ListVirtualMfaDevices,
        "", "AssignmentStatus Marker MaxItems"),
    action("iam:ListAccountAliases", H::ListAccountAliases, "", "Marker MaxItems"),
    action("iam:DeleteLoginProfile", H::Read(User, Read::LoginProfile), "", "UserName"),
    // Sessions.
    action("sts:GetCallerIdentity", H::GetCallerIdentity, "", ""),
    action("sts:AssumeRole", H::AssumeRole,
        "RoleArn RoleSessionName", "DurationSeconds ExternalId Policy PolicyArns Tags TransitiveTagKeys"),
    action("sts:AssumeRoleWithWebIdentity", H::AssumeRoleWithWebIdentity,
        "RoleArn WebIdentityToken", "DurationSeconds Policy PolicyArns RoleSessionName"),
    action("sts:GetSessionToken", H::GetSessionToken, "", "DurationSeconds"),
    // For services. Not in AWS.
    action("sts:CreateForwardAccessSession", H::CreateForwardAccessSession,
        "AccessKeyId StringToSign Signature", "SessionToken CanonicalRequest"),
    action("sts:AuthorizeRequest", H::AuthorizeRequest, "AccessKeyId StringToSign Signature",
        "SessionToken CanonicalRequest ActionName Resources ResourceAccount ResourcePolicy Context"),
    action("sts:CreateServiceSession", H::CreateServiceSession, "SourceAccount", "SourceArn"),
    // Usage, explanations, approvals and break-glass. Not in AWS.
    action("keyward:GetUsage", H::GetUsage, "", "GroupBy Since Until KeyId Principal Marker"),
    action("keyward:ExplainRequest", H::ExplainRequest, "RequestId", ""),
    action("keyward:SimulateRequest", H::SimulateRequest,
        "Principal ActionName", "KeyId ResourceArn Context"),
    action("keyward:WhoCan", H::WhoCan, "KeyId ActionName", "Marker"),
    action("keyward:LintPolicies", H::LintPolicies, "", "KeyId Marker PolicyDocument PolicyType"),
    action("keyward:SearchKeys", H::SearchKeys,
        "", "KeyId Text TagKey TagValue KeyState UsedSince UnusedSince Marker MaxItems"),
    action("keyward:SearchIdentities", H::SearchIdentities,
        "", "Principal Text IdentityKind Marker MaxItems"),
    action("keyward:CheckPermissions", H::CheckPermissions, "", "Actions KeyId"),
    action("keyward:ListKeyAccess", H::ListKeyAccess, "KeyId", "Text Show Since Marker MaxItems"),
    action("keyward:PreviewKeyPolicy", H::PreviewKeyPolicy,
        "KeyId PolicyDocument", "Marker MaxItems"),
    action("keyward:LookupEvents", H::LookupEvents, "",
        "NodeId Since Until Principal Issuer Subject KeyId EventName ErrorCode Outcome NewestFirst Marker MaxItems"),
    action("keyward:VerifyTrail", H::VerifyTrail, "", "NodeId Continue"),
    action("keyward:ReviewAccess", H::ReviewAccess, "", "Principal Since Until Marker MaxItems"),
    action("keyward:SetApprovalRule", H::SetApprovalRule, "", "Operations Approvers ValidSeconds"),
    action("keyward:ListApprovals", H::ListApprovals, "", "Marker"),
    action("keyward:ReviewRequest", H::ReviewRequest, "ApprovalId", ""),
    action("keyward:ApproveRequest", H::ApproveRequest, "ApprovalId", "HolderKeySha256 Reason"),
    action("keyward:DenyRequest", H::DenyRequest, "ApprovalId", "Reason"),
    action("keyward:JustifyRequest", H::JustifyRequest, "ApprovalId Reason", ""),
    action("keyward:SealBreakGlass", H::SealBreakGlass,
        "", "Keepers Threshold SecretSha256 DurationSeconds"),
    action("keyward:OpenBreakGlass", H::OpenBreakGlass, "Reason", "Secret"),
    action("keyward:CloseBreakGlass", H::CloseBreakGlass, "", ""),
    action("keyward:ListBreakGlass", H::ListBreakGlass, "", ""),
    action("keyward:SetServiceScope", H::SetServiceScope,
        "Principal", "Operations ContextName Unrestricted"),
    action("keyward:ListServiceScopes", H::ListServiceScopes, "", "Marker"),
];
