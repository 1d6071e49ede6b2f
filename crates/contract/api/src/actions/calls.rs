//! The declarations of all actions. Each gives a type of the action's name.

use std::any::TypeId;

use keyward_model::EntityKind::{Group, OidcProvider, Policy, Role, User};

use super::guards::Approval::{Always, IfNamed, Never};
use super::guards::Callers::*;
use super::guards::Payer::{Caller, Signer};
use super::guards::Reach::{Account, AllKeys, Home, NamedKeys};
use super::guards::{IAM_CHANGE, IAM_READ, TOKEN_EXCHANGE, change, read, session};
use super::{Action, Call, Guards, Handler as H, Read, Retry, Takes, Write, parameters};
use crate::responses;

macro_rules! actions {
    ($($service:ident : $name:ident ($($required:ident)* [$($optional:ident)*]) -> $response:ident,
        $handler:expr, $guards:expr;)+) => {
        /// All actions.
        pub static ACTIONS: &[Action] = &[$(Action {
            permission: concat!(stringify!($service), ":", stringify!($name)),
            handler: $handler,
            required: stringify!($($required)*),
            optional: stringify!($($optional)*),
            guards: $guards,
            response: TypeId::of::<responses::$response>(),
        }),+];

        $(
            #[doc = concat!("`", stringify!($service), ":", stringify!($name), "`")]
            #[derive(Clone, Copy)]
            pub struct $name;

            impl Call for $name {
                const NAME: &'static str = stringify!($name);
                type Response = responses::$response;
            }

            $(impl Takes<parameters::$required> for $name {})*
            $(impl Takes<parameters::$optional> for $name {})*
        )+
    };
}

// NAME(REQUIRED PARAMETERS [OPTIONAL ONES]) -> RESPONSE, HANDLER, GUARDS;
actions! {
    // Users.
    iam:CreateUser(UserName [Path PermissionsBoundary Tags]) -> Described,
        H::Write(User, Write::Create), IAM_CHANGE;
    iam:GetUser([UserName]) -> Described,
        H::Read(User, Read::Get), IAM_READ;
    iam:ListUsers([PathPrefix Marker MaxItems]) -> Entities,
        H::List(User), IAM_READ;
    iam:DeleteUser(UserName []) -> Done,
        H::Write(User, Write::Delete), IAM_CHANGE;
    iam:TagUser(UserName Tags []) -> Done,
        H::Write(User, Write::Tag), IAM_CHANGE;
    iam:UntagUser(UserName TagKeys []) -> Done,
        H::Write(User, Write::Untag), IAM_CHANGE;
    iam:ListUserTags(UserName [Marker MaxItems]) -> Tags,
        H::Read(User, Read::Tags), IAM_READ;
    iam:PutUserPolicy(UserName PolicyName PolicyDocument []) -> Done,
        H::Write(User, Write::PutInline), IAM_CHANGE;
    iam:GetUserPolicy(UserName PolicyName []) -> InlinePolicy,
        H::Read(User, Read::Inline), IAM_READ;
    iam:ListUserPolicies(UserName [Marker MaxItems]) -> PolicyNames,
        H::Read(User, Read::InlineNames), IAM_READ;
    iam:DeleteUserPolicy(UserName PolicyName []) -> Done,
        H::Write(User, Write::DeleteInline), IAM_CHANGE;
    iam:AttachUserPolicy(UserName PolicyArn []) -> Done,
        H::Write(User, Write::Attach), IAM_CHANGE;
    iam:DetachUserPolicy(UserName PolicyArn []) -> Done,
        H::Write(User, Write::Detach), IAM_CHANGE;
    iam:ListAttachedUserPolicies(UserName [PathPrefix Marker MaxItems]) -> AttachedPolicies,
        H::Read(User, Read::Attached), IAM_READ;
    iam:PutUserPermissionsBoundary(UserName PermissionsBoundary []) -> Done,
        H::Write(User, Write::SetBoundary), IAM_CHANGE;
    iam:DeleteUserPermissionsBoundary(UserName []) -> Done,
        H::Write(User, Write::SetBoundary), IAM_CHANGE;
    iam:ListGroupsForUser(UserName [Marker MaxItems]) -> Entities,
        H::Read(User, Read::Groups), IAM_READ;
    iam:CreateAccessKey([UserName]) -> NewAccessKey,
        H::Write(User, Write::CreateAccessKey), Guards { retry: Retry::SameCredentials, ..IAM_CHANGE };
    iam:ListAccessKeys([UserName Marker MaxItems]) -> AccessKeys,
        H::Read(User, Read::AccessKeys), IAM_READ;
    iam:GetAccessKeyLastUsed(AccessKeyId []) -> AccessKeyUse,
        H::Read(User, Read::AccessKeyLastUsed), IAM_READ;
    iam:UpdateAccessKey(AccessKeyId Status [UserName]) -> Done,
        H::Write(User, Write::UpdateAccessKey), IAM_CHANGE;
    iam:DeleteAccessKey(AccessKeyId [UserName]) -> Done,
        H::Write(User, Write::DeleteAccessKey), IAM_CHANGE;
    // Groups.
    iam:CreateGroup(GroupName [Path]) -> Described,
        H::Write(Group, Write::Create), IAM_CHANGE;
    iam:GetGroup(GroupName [Marker MaxItems]) -> Entities,
        H::Read(Group, Read::Get), IAM_READ;
    iam:ListGroups([PathPrefix Marker MaxItems]) -> Entities,
        H::List(Group), IAM_READ;
    iam:DeleteGroup(GroupName []) -> Done,
        H::Write(Group, Write::Delete), IAM_CHANGE;
    iam:PutGroupPolicy(GroupName PolicyName PolicyDocument []) -> Done,
        H::Write(Group, Write::PutInline), IAM_CHANGE;
    iam:GetGroupPolicy(GroupName PolicyName []) -> InlinePolicy,
        H::Read(Group, Read::Inline), IAM_READ;
    iam:ListGroupPolicies(GroupName [Marker MaxItems]) -> PolicyNames,
        H::Read(Group, Read::InlineNames), IAM_READ;
    iam:DeleteGroupPolicy(GroupName PolicyName []) -> Done,
        H::Write(Group, Write::DeleteInline), IAM_CHANGE;
    iam:AttachGroupPolicy(GroupName PolicyArn []) -> Done,
        H::Write(Group, Write::Attach), IAM_CHANGE;
    iam:DetachGroupPolicy(GroupName PolicyArn []) -> Done,
        H::Write(Group, Write::Detach), IAM_CHANGE;
    iam:ListAttachedGroupPolicies(GroupName [PathPrefix Marker MaxItems]) -> AttachedPolicies,
        H::Read(Group, Read::Attached), IAM_READ;
    iam:AddUserToGroup(GroupName UserName []) -> Done,
        H::Write(Group, Write::AddUser), IAM_CHANGE;
    iam:RemoveUserFromGroup(GroupName UserName []) -> Done,
        H::Write(Group, Write::RemoveUser), IAM_CHANGE;
    // Roles.
    iam:CreateRole(RoleName AssumeRolePolicyDocument [Path PermissionsBoundary Tags Description MaxSessionDuration]) -> Described,
        H::Write(Role, Write::Create), IAM_CHANGE;
    iam:GetRole(RoleName []) -> Described,
        H::Read(Role, Read::Get), IAM_READ;
    iam:ListRoles([PathPrefix Marker MaxItems]) -> Entities,
        H::List(Role), IAM_READ;
    iam:DeleteRole(RoleName []) -> Done,
        H::Write(Role, Write::Delete), IAM_CHANGE;
    iam:TagRole(RoleName Tags []) -> Done,
        H::Write(Role, Write::Tag), IAM_CHANGE;
    iam:UntagRole(RoleName TagKeys []) -> Done,
        H::Write(Role, Write::Untag), IAM_CHANGE;
    iam:ListRoleTags(RoleName [Marker MaxItems]) -> Tags,
        H::Read(Role, Read::Tags), IAM_READ;
    iam:PutRolePolicy(RoleName PolicyName PolicyDocument []) -> Done,
        H::Write(Role, Write::PutInline), IAM_CHANGE;
    iam:GetRolePolicy(RoleName PolicyName []) -> InlinePolicy,
        H::Read(Role, Read::Inline), IAM_READ;
    iam:ListRolePolicies(RoleName [Marker MaxItems]) -> PolicyNames,
        H::Read(Role, Read::InlineNames), IAM_READ;
    iam:DeleteRolePolicy(RoleName PolicyName []) -> Done,
        H::Write(Role, Write::DeleteInline), IAM_CHANGE;
    iam:AttachRolePolicy(RoleName PolicyArn []) -> Done,
        H::Write(Role, Write::Attach), IAM_CHANGE;
    iam:DetachRolePolicy(RoleName PolicyArn []) -> Done,
        H::Write(Role, Write::Detach), IAM_CHANGE;
    iam:ListAttachedRolePolicies(RoleName [PathPrefix Marker MaxItems]) -> AttachedPolicies,
        H::Read(Role, Read::Attached), IAM_READ;
    iam:PutRolePermissionsBoundary(RoleName PermissionsBoundary []) -> Done,
        H::Write(Role, Write::SetBoundary), IAM_CHANGE;
    iam:DeleteRolePermissionsBoundary(RoleName []) -> Done,
        H::Write(Role, Write::SetBoundary), IAM_CHANGE;
    iam:UpdateRole(RoleName [Description MaxSessionDuration]) -> Done,
        H::Write(Role, Write::Update), IAM_CHANGE;
    iam:UpdateRoleDescription(RoleName Description []) -> Described,
        H::Write(Role, Write::Update), IAM_CHANGE;
    iam:UpdateAssumeRolePolicy(RoleName PolicyDocument []) -> Done,
        H::Write(Role, Write::SetTrust), IAM_CHANGE;
    // Managed policies.
    iam:CreatePolicy(PolicyName PolicyDocument [Path Description Tags]) -> Described,
        H::Write(Policy, Write::Create), IAM_CHANGE;
    iam:GetPolicy(PolicyArn []) -> Described,
        H::Read(Policy, Read::Get), IAM_READ;
    iam:ListPolicies([PathPrefix Marker MaxItems Scope OnlyAttached PolicyUsageFilter]) -> Entities,
        H::List(Policy), IAM_READ;
    iam:DeletePolicy(PolicyArn []) -> Done,
        H::Write(Policy, Write::Delete), IAM_CHANGE;
    iam:TagPolicy(PolicyArn Tags []) -> Done,
        H::Write(Policy, Write::Tag), IAM_CHANGE;
    iam:UntagPolicy(PolicyArn TagKeys []) -> Done,
        H::Write(Policy, Write::Untag), IAM_CHANGE;
    iam:ListPolicyTags(PolicyArn [Marker MaxItems]) -> Tags,
        H::Read(Policy, Read::Tags), IAM_READ;
    iam:CreatePolicyVersion(PolicyArn PolicyDocument [SetAsDefault]) -> OneVersion,
        H::Write(Policy, Write::AddVersion), IAM_CHANGE;
    iam:GetPolicyVersion(PolicyArn VersionId []) -> OneVersion,
        H::Read(Policy, Read::Version), IAM_READ;
    iam:ListPolicyVersions(PolicyArn [Marker MaxItems]) -> PolicyVersions,
        H::Read(Policy, Read::Versions), IAM_READ;
    iam:SetDefaultPolicyVersion(PolicyArn VersionId []) -> Done,
        H::Write(Policy, Write::SetDefaultVersion), IAM_CHANGE;
    iam:DeletePolicyVersion(PolicyArn VersionId []) -> Done,
        H::Write(Policy, Write::DeleteVersion), IAM_CHANGE;
    iam:ListEntitiesForPolicy(PolicyArn [EntityFilter PathPrefix PolicyUsageFilter Marker MaxItems]) -> PolicyHolders,
        H::Read(Policy, Read::Holders), IAM_READ;
    // OpenID Connect providers. AWS has no `CaCertificates` and no `KeySet`.
    iam:CreateOpenIDConnectProvider(Url [ClientIDList ThumbprintList Tags CaCertificates KeySet]) -> NewProvider,
        H::Write(OidcProvider, Write::Create), IAM_CHANGE;
    iam:GetOpenIDConnectProvider(OpenIDConnectProviderArn []) -> ProviderDetails,
        H::Read(OidcProvider, Read::Get), IAM_READ;
    iam:ListOpenIDConnectProviders([]) -> Providers,
        H::List(OidcProvider), IAM_READ;
    iam:DeleteOpenIDConnectProvider(OpenIDConnectProviderArn []) -> Done,
        H::Write(OidcProvider, Write::Delete), IAM_CHANGE;
    iam:TagOpenIDConnectProvider(OpenIDConnectProviderArn Tags []) -> Done,
        H::Write(OidcProvider, Write::Tag), IAM_CHANGE;
    iam:UntagOpenIDConnectProvider(OpenIDConnectProviderArn TagKeys []) -> Done,
        H::Write(OidcProvider, Write::Untag), IAM_CHANGE;
    iam:ListOpenIDConnectProviderTags(OpenIDConnectProviderArn [Marker MaxItems]) -> Tags,
        H::Read(OidcProvider, Read::Tags), IAM_READ;
    iam:AddClientIDToOpenIDConnectProvider(OpenIDConnectProviderArn ClientID []) -> Done,
        H::Write(OidcProvider, Write::AddClientId), IAM_CHANGE;
    iam:RemoveClientIDFromOpenIDConnectProvider(OpenIDConnectProviderArn ClientID []) -> Done,
        H::Write(OidcProvider, Write::RemoveClientId), IAM_CHANGE;
    iam:UpdateOpenIDConnectProviderThumbprint(OpenIDConnectProviderArn ThumbprintList []) -> Done,
        H::Write(OidcProvider, Write::SetThumbprints), IAM_CHANGE;
    // Not in AWS. They belong to IAM, so that a policy that withholds `iam:*` withholds them too.
    iam:GetOpenIDConnectProviderKeys(OpenIDConnectProviderArn []) -> ProviderKeys,
        H::Read(OidcProvider, Read::ProviderKeys), IAM_READ;
    iam:UpdateOpenIDConnectProviderKeys(OpenIDConnectProviderArn [CaCertificates KeySet]) -> KeySummary,
        H::Write(OidcProvider, Write::SetProviderKeys), IAM_CHANGE;
    // Keyward has none of these objects. Terraform and Ansible look for them.
    iam:ListInstanceProfilesForRole(RoleName [Marker MaxItems]) -> NoItems,
        H::Read(Role, Read::EmptyList("InstanceProfiles")), IAM_READ;
    iam:ListMFADevices([UserName Marker MaxItems]) -> NoItems,
        H::Read(User, Read::EmptyList("MFADevices")), IAM_READ;
    iam:ListSSHPublicKeys([UserName Marker MaxItems]) -> NoItems,
        H::Read(User, Read::EmptyList("SSHPublicKeys")), IAM_READ;
    iam:ListServiceSpecificCredentials([UserName ServiceName Marker MaxItems]) -> NoItems,
        H::Read(User, Read::EmptyList("ServiceSpecificCredentials")), IAM_READ;
    iam:ListSigningCertificates([UserName Marker MaxItems]) -> NoItems,
        H::Read(User, Read::EmptyList("Certificates")), IAM_READ;
    iam:ListVirtualMFADevices([AssignmentStatus Marker MaxItems]) -> NoItems,
        H::ListVirtualMfaDevices, IAM_READ;
    iam:ListAccountAliases([Marker MaxItems]) -> NoItems,
        H::ListAccountAliases, IAM_READ;
    iam:DeleteLoginProfile([UserName]) -> Done,
        H::Read(User, Read::LoginProfile), IAM_READ;
    iam:GetLoginProfile([UserName]) -> Done,
        H::Read(User, Read::LoginProfile), IAM_READ;
    iam:GetInstanceProfile(InstanceProfileName []) -> Done,
        H::GetInstanceProfile, IAM_READ;
    // Sessions.
    sts:GetCallerIdentity([]) -> CallerIdentity,
        H::GetCallerIdentity, read(Everybody, Account);
    sts:AssumeRole(RoleArn RoleSessionName [DurationSeconds ExternalId Policy PolicyArns Tags TransitiveTagKeys]) -> IssuedSession,
        H::AssumeRole, session(TrustedByRole, IfNamed, Caller);
    sts:AssumeRoleWithWebIdentity(RoleArn WebIdentityToken [DurationSeconds Policy PolicyArns RoleSessionName]) -> IssuedSession,
        H::AssumeRoleWithWebIdentity, TOKEN_EXCHANGE;
    sts:GetSessionToken([DurationSeconds]) -> IssuedSession,
        H::GetSessionToken, session(LongTermUsers, Never, Caller);
    // For services. Not in AWS.
    sts:CreateForwardAccessSession(AccessKeyId StringToSign Signature [SessionToken CanonicalRequest]) -> IssuedSession,
        H::CreateForwardAccessSession, session(Services, Never, Signer);
    sts:AuthorizeRequest(AccessKeyId StringToSign Signature [SessionToken CanonicalRequest ActionName Resources ResourceAccount ResourcePolicy Context]) -> Authorization,
        H::AuthorizeRequest, Guards { payer: Signer, ..read(Services, Account) };
    sts:CreateServiceSession(SourceAccount [SourceArn]) -> IssuedSession,
        H::CreateServiceSession, session(Services, Never, Caller);
    // Usage, explanations, approvals and break-glass. Not in AWS.
    keyward:GetUsage([GroupBy Since Until KeyId Principal Marker]) -> Report,
        H::GetUsage, read(Policies, NamedKeys);
    keyward:ExplainRequest(RequestId []) -> ExplainedCall,
        H::ExplainRequest, read(Policies, NamedKeys);
    keyward:SimulateRequest(Principal ActionName [KeyId ResourceArn Context]) -> Simulated,
        H::SimulateRequest, read(Policies, NamedKeys);
    keyward:WhoCan(KeyId ActionName [Marker]) -> AblePrincipals,
        H::WhoCan, read(Policies, NamedKeys);
    keyward:LintPolicies([KeyId Marker PolicyDocument PolicyType]) -> Warnings,
        H::LintPolicies, read(Policies, NamedKeys);
    keyward:SearchKeys([KeyId Text TagKey TagValue KeyState UsedSince UnusedSince Marker MaxItems]) -> FoundKeys,
        H::SearchKeys, read(AnyOf(&["kms:ListKeys", "kms:ListAliases", "keyward:GetUsage"]), NamedKeys);
    keyward:SearchIdentities([Principal Text IdentityKind Marker MaxItems]) -> FoundIdentities,
        H::SearchIdentities, read(AnyOf(&["iam:ListUsers", "iam:ListRoles"]), Account);
    keyward:CheckPermissions([Actions KeyId]) -> OwnPermissions,
        H::CheckPermissions, read(Themselves, NamedKeys);
    keyward:ListKeyAccess(KeyId [Text Show Since Marker MaxItems]) -> KeyAccess,
        H::ListKeyAccess, read(AnyOf(&["keyward:WhoCan", "keyward:GetUsage"]), NamedKeys);
    // A policy of the caller's choice can probe principals, as a simulation can.
    keyward:PreviewKeyPolicy(KeyId PolicyDocument [Marker MaxItems]) -> Preview,
        H::PreviewKeyPolicy, read(AllOf(&["keyward:WhoCan", "keyward:SimulateRequest"]), NamedKeys);
    keyward:LookupEvents([NodeId Since Until Principal Issuer Subject KeyId EventName ErrorCode Outcome NewestFirst Marker MaxItems]) -> EventPage,
        H::LookupEvents, read(Policies, AllKeys);
    keyward:VerifyTrail([NodeId Continue]) -> TrailStep,
        H::VerifyTrail, read(AnyOf(&["keyward:LookupEvents", "keyward:ReviewAccess"]), Account);
    keyward:ReviewAccess([Principal Since Until Marker MaxItems]) -> ReviewPage,
        H::ReviewAccess, read(Policies, AllKeys);
    keyward:SetApprovalRule([Operations Approvers ValidSeconds]) -> Done,
        H::SetApprovalRule, change(Operators, Always, Home);
    keyward:ListApprovals([Marker]) -> OpenRequests,
        H::ListApprovals, read(Concerned, Account);
    keyward:ReviewRequest(ApprovalId []) -> RequestReview,
        H::ReviewRequest, read(Reviewers, Home);
    keyward:ApproveRequest(ApprovalId [HolderKeySha256 Reason]) -> Done,
        H::ApproveRequest, change(Approvers, Never, Home);
    keyward:DenyRequest(ApprovalId [Reason]) -> Done,
        H::DenyRequest, change(Approvers, Never, Home);
    keyward:JustifyRequest(ApprovalId Reason []) -> Done,
        H::JustifyRequest, change(Requester, Never, Home);
    keyward:SealBreakGlass([Keepers Threshold SecretSha256 DurationSeconds]) -> Done,
        H::SealBreakGlass, change(Operators, Always, Home);
    keyward:OpenBreakGlass(Reason [Secret]) -> Opening,
        H::OpenBreakGlass, session(Openers, Never, Caller);
    keyward:CloseBreakGlass([]) -> Closing,
        H::CloseBreakGlass, change(Closers, Never, Home);
    keyward:ListBreakGlass([]) -> Seals,
        H::ListBreakGlass, read(Operators, Home);
    keyward:SetServiceScope(Principal [Operations ContextName Unrestricted]) -> Done,
        H::SetServiceScope, change(Operators, Always, Home);
    keyward:ListServiceScopes([Marker]) -> ServiceScopes,
        H::ListServiceScopes, read(Operators, Home);
}
