//! The declarations of all actions. Each gives a type of the action's name.

use std::any::TypeId;

use keyward_model::EntityKind::{Group, OidcProvider, Policy, Role, User};

use super::guards::Approval::{Always, IfNamed, Never};
use super::guards::Callers::*;
use super::guards::Payer::{Caller, Signer};
use super::guards::{AUDIT, IAM_CHANGE, TOKEN_EXCHANGE, change, read, session};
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
        H::Read(User, Read::Get), read(Policies);
    iam:ListUsers([PathPrefix Marker MaxItems]) -> Entities,
        H::List(User), read(Policies);
    iam:DeleteUser(UserName []) -> Done,
        H::Write(User, Write::Delete), IAM_CHANGE;
    iam:TagUser(UserName Tags []) -> Done,
        H::Write(User, Write::Tag), IAM_CHANGE;
    iam:UntagUser(UserName TagKeys []) -> Done,
        H::Write(User, Write::Untag), IAM_CHANGE;
    iam:ListUserTags(UserName [Marker MaxItems]) -> Tags,
        H::Read(User, Read::Tags), read(Policies);
    iam:PutUserPolicy(UserName PolicyName PolicyDocument []) -> Done,
        H::Write(User, Write::PutInline), IAM_CHANGE;
    iam:GetUserPolicy(UserName PolicyName []) -> InlinePolicy,
        H::Read(User, Read::Inline), read(Policies);
    iam:ListUserPolicies(UserName [Marker MaxItems]) -> PolicyNames,
        H::Read(User, Read::InlineNames), read(Policies);
    iam:DeleteUserPolicy(UserName PolicyName []) -> Done,
        H::Write(User, Write::DeleteInline), IAM_CHANGE;
    iam:AttachUserPolicy(UserName PolicyArn []) -> Done,
        H::Write(User, Write::Attach), IAM_CHANGE;
    iam:DetachUserPolicy(UserName PolicyArn []) -> Done,
        H::Write(User, Write::Detach), IAM_CHANGE;
    iam:ListAttachedUserPolicies(UserName [PathPrefix Marker MaxItems]) -> AttachedPolicies,
        H::Read(User, Read::Attached), read(Policies);
    iam:PutUserPermissionsBoundary(UserName PermissionsBoundary []) -> Done,
        H::Write(User, Write::SetBoundary), IAM_CHANGE;
    iam:DeleteUserPermissionsBoundary(UserName []) -> Done,
        H::Write(User, Write::SetBoundary), IAM_CHANGE;
    iam:ListGroupsForUser(UserName [Marker MaxItems]) -> Entities,
        H::Read(User, Read::Groups), read(Policies);
    iam:CreateAccessKey([UserName]) -> NewAccessKey,
        H::Write(User, Write::CreateAccessKey), Guards { retry: Retry::SameCredentials, ..IAM_CHANGE };
    iam:ListAccessKeys([UserName Marker MaxItems]) -> AccessKeys,
        H::Read(User, Read::AccessKeys), read(Policies);
    iam:GetAccessKeyLastUsed(AccessKeyId []) -> AccessKeyUse,
        H::Read(User, Read::AccessKeyLastUsed), read(Policies);
    iam:UpdateAccessKey(AccessKeyId Status [UserName]) -> Done,
        H::Write(User, Write::UpdateAccessKey), IAM_CHANGE;
    iam:DeleteAccessKey(AccessKeyId [UserName]) -> Done,
        H::Write(User, Write::DeleteAccessKey), IAM_CHANGE;
    // Groups.
    iam:CreateGroup(GroupName [Path]) -> Described,
        H::Write(Group, Write::Create), IAM_CHANGE;
    iam:GetGroup(GroupName [Marker MaxItems]) -> Entities,
        H::Read(Group, Read::Get), read(Policies);
    iam:ListGroups([PathPrefix Marker MaxItems]) -> Entities,
        H::List(Group), read(Policies);
    iam:DeleteGroup(GroupName []) -> Done,
        H::Write(Group, Write::Delete), IAM_CHANGE;
    iam:PutGroupPolicy(GroupName PolicyName PolicyDocument []) -> Done,
        H::Write(Group, Write::PutInline), IAM_CHANGE;
    iam:GetGroupPolicy(GroupName PolicyName []) -> InlinePolicy,
        H::Read(Group, Read::Inline), read(Policies);
    iam:ListGroupPolicies(GroupName [Marker MaxItems]) -> PolicyNames,
        H::Read(Group, Read::InlineNames), read(Policies);
    iam:DeleteGroupPolicy(GroupName PolicyName []) -> Done,
        H::Write(Group, Write::DeleteInline), IAM_CHANGE;
    iam:AttachGroupPolicy(GroupName PolicyArn []) -> Done,
        H::Write(Group, Write::Attach), IAM_CHANGE;
    iam:DetachGroupPolicy(GroupName PolicyArn []) -> Done,
        H::Write(Group, Write::Detach), IAM_CHANGE;
    iam:ListAttachedGroupPolicies(GroupName [PathPrefix Marker MaxItems]) -> AttachedPolicies,
        H::Read(Group, Read::Attached), read(Policies);
    iam:AddUserToGroup(GroupName UserName []) -> Done,
        H::Write(Group, Write::AddUser), IAM_CHANGE;
    iam:RemoveUserFromGroup(GroupName UserName []) -> Done,
        H::Write(Group, Write::RemoveUser), IAM_CHANGE;
    // Roles.
    iam:CreateRole(RoleName AssumeRolePolicyDocument [Path PermissionsBoundary Tags Description MaxSessionDuration]) -> Described,
        H::Write(Role, Write::Create), IAM_CHANGE;
    iam:GetRole(RoleName []) -> Described,
        H::Read(Role, Read::Get), read(Policies);
    iam:ListRoles([PathPrefix Marker MaxItems]) -> Entities,
        H::List(Role), read(Policies);
    iam:DeleteRole(RoleName []) -> Done,
        H::Write(Role, Write::Delete), IAM_CHANGE;
    iam:TagRole(RoleName Tags []) -> Done,
        H::Write(Role, Write::Tag), IAM_CHANGE;
    iam:UntagRole(RoleName TagKeys []) -> Done,
        H::Write(Role, Write::Untag), IAM_CHANGE;
    iam:ListRoleTags(RoleName [Marker MaxItems]) -> Tags,
        H::Read(Role, Read::Tags), read(Policies);
    iam:PutRolePolicy(RoleName PolicyName PolicyDocument []) -> Done,
        H::Write(Role, Write::PutInline), IAM_CHANGE;
    iam:GetRolePolicy(RoleName PolicyName []) -> InlinePolicy,
        H::Read(Role, Read::Inline), read(Policies);
    iam:ListRolePolicies(RoleName [Marker MaxItems]) -> PolicyNames,
        H::Read(Role, Read::InlineNames), read(Policies);
    iam:DeleteRolePolicy(RoleName PolicyName []) -> Done,
        H::Write(Role, Write::DeleteInline), IAM_CHANGE;
    iam:AttachRolePolicy(RoleName PolicyArn []) -> Done,
        H::Write(Role, Write::Attach), IAM_CHANGE;
    iam:DetachRolePolicy(RoleName PolicyArn []) -> Done,
        H::Write(Role, Write::Detach), IAM_CHANGE;
    iam:ListAttachedRolePolicies(RoleName [PathPrefix Marker MaxItems]) -> AttachedPolicies,
        H::Read(Role, Read::Attached), read(Policies);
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
        H::Read(Policy, Read::Get), read(Policies);
    iam:ListPolicies([PathPrefix Marker MaxItems Scope OnlyAttached PolicyUsageFilter]) -> Entities,
        H::List(Policy), read(Policies);
    iam:DeletePolicy(PolicyArn []) -> Done,
        H::Write(Policy, Write::Delete), IAM_CHANGE;
    iam:TagPolicy(PolicyArn Tags []) -> Done,
        H::Write(Policy, Write::Tag), IAM_CHANGE;
    iam:UntagPolicy(PolicyArn TagKeys []) -> Done,
        H::Write(Policy, Write::Untag), IAM_CHANGE;
    iam:ListPolicyTags(PolicyArn [Marker MaxItems]) -> Tags,
        H::Read(Policy, Read::Tags), read(Policies);
    iam:CreatePolicyVersion(PolicyArn PolicyDocument [SetAsDefault]) -> OneVersion,
        H::Write(Policy, Write::AddVersion), IAM_CHANGE;
    iam:GetPolicyVersion(PolicyArn VersionId []) -> OneVersion,
        H::Read(Policy, Read::Version), read(Policies);
    iam:ListPolicyVersions(PolicyArn [Marker MaxItems]) -> PolicyVersions,
        H::Read(Policy, Read::Versions), read(Policies);
    iam:SetDefaultPolicyVersion(PolicyArn VersionId []) -> Done,
        H::Write(Policy, Write::SetDefaultVersion), IAM_CHANGE;
    iam:DeletePolicyVersion(PolicyArn VersionId []) -> Done,
        H::Write(Policy, Write::DeleteVersion), IAM_CHANGE;
    iam:ListEntitiesForPolicy(PolicyArn [EntityFilter PathPrefix PolicyUsageFilter Marker MaxItems]) -> PolicyHolders,
        H::Read(Policy, Read::Holders), read(Policies);
    // OpenID Connect providers. AWS has no `CaCertificates` and no `KeySet`.
    iam:CreateOpenIDConnectProvider(Url [ClientIDList ThumbprintList Tags CaCertificates KeySet]) -> NewProvider,
        H::Write(OidcProvider, Write::Create), IAM_CHANGE;
    iam:GetOpenIDConnectProvider(OpenIDConnectProviderArn []) -> ProviderDetails,
        H::Read(OidcProvider, Read::Get), read(Policies);
    iam:ListOpenIDConnectProviders([]) -> Providers,
        H::List(OidcProvider), read(Policies);
    iam:DeleteOpenIDConnectProvider(OpenIDConnectProviderArn []) -> Done,
        H::Write(OidcProvider, Write::Delete), IAM_CHANGE;
    iam:TagOpenIDConnectProvider(OpenIDConnectProviderArn Tags []) -> Done,
        H::Write(OidcProvider, Write::Tag), IAM_CHANGE;
    iam:UntagOpenIDConnectProvider(OpenIDConnectProviderArn TagKeys []) -> Done,
        H::Write(OidcProvider, Write::Untag), IAM_CHANGE;
    iam:ListOpenIDConnectProviderTags(OpenIDConnectProviderArn [Marker MaxItems]) -> Tags,
        H::Read(OidcProvider, Read::Tags), read(Policies);
    iam:AddClientIDToOpenIDConnectProvider(OpenIDConnectProviderArn ClientID []) -> Done,
        H::Write(OidcProvider, Write::AddClientId), IAM_CHANGE;
    iam:RemoveClientIDFromOpenIDConnectProvider(OpenIDConnectProviderArn ClientID []) -> Done,
        H::Write(OidcProvider, Write::RemoveClientId), IAM_CHANGE;
    iam:UpdateOpenIDConnectProviderThumbprint(OpenIDConnectProviderArn ThumbprintList []) -> Done,
        H::Write(OidcProvider, Write::SetThumbprints), IAM_CHANGE;
    // Not in AWS. They belong to IAM, so that a policy that withholds `iam:*` withholds them too.
    iam:GetOpenIDConnectProviderKeys(OpenIDConnectProviderArn []) -> ProviderKeys,
        H::Read(OidcProvider, Read::ProviderKeys), read(Policies);
    iam:UpdateOpenIDConnectProviderKeys(OpenIDConnectProviderArn [CaCertificates KeySet]) -> KeySummary,
        H::Write(OidcProvider, Write::SetProviderKeys), IAM_CHANGE;
    // Keyward has none of these objects. Terraform looks for them before it deletes an entity.
    iam:ListInstanceProfilesForRole(RoleName [Marker MaxItems]) -> NoItems,
        H::Read(Role, Read::EmptyList("InstanceProfiles")), read(Policies);
    iam:ListMFADevices([UserName Marker MaxItems]) -> NoItems,
        H::Read(User, Read::EmptyList("MFADevices")), read(Policies);
    iam:ListSSHPublicKeys([UserName Marker MaxItems]) -> NoItems,
        H::Read(User, Read::EmptyList("SSHPublicKeys")), read(Policies);
    iam:ListServiceSpecificCredentials([UserName ServiceName Marker MaxItems]) -> NoItems,
        H::Read(User, Read::EmptyList("ServiceSpecificCredentials")), read(Policies);
    iam:ListSigningCertificates([UserName Marker MaxItems]) -> NoItems,
        H::Read(User, Read::EmptyList("Certificates")), read(Policies);
    iam:ListVirtualMFADevices([AssignmentStatus Marker MaxItems]) -> NoItems,
        H::ListVirtualMfaDevices, read(Policies);
    iam:ListAccountAliases([Marker MaxItems]) -> NoItems,
        H::ListAccountAliases, read(Policies);
    iam:DeleteLoginProfile([UserName]) -> Done,
        H::Read(User, Read::LoginProfile), read(Policies);
    // Sessions.
    sts:GetCallerIdentity([]) -> CallerIdentity,
        H::GetCallerIdentity, read(Everybody);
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
        H::AuthorizeRequest, Guards { payer: Signer, ..read(Services) };
    sts:CreateServiceSession(SourceAccount [SourceArn]) -> IssuedSession,
        H::CreateServiceSession, session(Services, Never, Caller);
    // Usage, explanations, approvals and break-glass. Not in AWS.
    keyward:GetUsage([GroupBy Since Until KeyId Principal Marker]) -> Report,
        H::GetUsage, read(Policies);
    keyward:ExplainRequest(RequestId []) -> ExplainedCall,
        H::ExplainRequest, read(Policies);
    keyward:SimulateRequest(Principal ActionName [KeyId ResourceArn Context]) -> Simulated,
        H::SimulateRequest, read(Policies);
    keyward:WhoCan(KeyId ActionName [Marker]) -> AblePrincipals,
        H::WhoCan, read(Policies);
    keyward:LintPolicies([KeyId Marker PolicyDocument PolicyType]) -> Warnings,
        H::LintPolicies, read(Policies);
    keyward:SearchKeys([KeyId Text TagKey TagValue KeyState UsedSince UnusedSince Marker MaxItems]) -> FoundKeys,
        H::SearchKeys, read(AnyOf(&["kms:ListKeys", "kms:ListAliases", "keyward:GetUsage"]));
    keyward:SearchIdentities([Principal Text IdentityKind Marker MaxItems]) -> FoundIdentities,
        H::SearchIdentities, read(AnyOf(&["iam:ListUsers", "iam:ListRoles"]));
    keyward:CheckPermissions([Actions KeyId]) -> OwnPermissions,
        H::CheckPermissions, read(Themselves);
    keyward:ListKeyAccess(KeyId [Text Show Since Marker MaxItems]) -> KeyAccess,
        H::ListKeyAccess, read(AnyOf(&["keyward:WhoCan", "keyward:GetUsage"]));
    // A policy of the caller's choice can probe principals, as a simulation can.
    keyward:PreviewKeyPolicy(KeyId PolicyDocument [Marker MaxItems]) -> Preview,
        H::PreviewKeyPolicy, read(AllOf(&["keyward:WhoCan", "keyward:SimulateRequest"]));
    keyward:LookupEvents([NodeId Since Until Principal Issuer Subject KeyId EventName ErrorCode Outcome NewestFirst Marker MaxItems]) -> EventPage,
        H::LookupEvents, AUDIT;
    keyward:VerifyTrail([NodeId Continue]) -> TrailStep,
        H::VerifyTrail, read(AnyOf(&["keyward:LookupEvents", "keyward:ReviewAccess"]));
    keyward:ReviewAccess([Principal Since Until Marker MaxItems]) -> ReviewPage,
        H::ReviewAccess, AUDIT;
    keyward:SetApprovalRule([Operations Approvers ValidSeconds]) -> Done,
        H::SetApprovalRule, change(Operators, Always);
    keyward:ListApprovals([Marker]) -> OpenRequests,
        H::ListApprovals, read(Concerned);
    keyward:ReviewRequest(ApprovalId []) -> RequestReview,
        H::ReviewRequest, read(Reviewers);
    keyward:ApproveRequest(ApprovalId [HolderKeySha256 Reason]) -> Done,
        H::ApproveRequest, change(Approvers, Never);
    keyward:DenyRequest(ApprovalId [Reason]) -> Done,
        H::DenyRequest, change(Approvers, Never);
    keyward:JustifyRequest(ApprovalId Reason []) -> Done,
        H::JustifyRequest, change(Requester, Never);
    keyward:SealBreakGlass([Keepers Threshold SecretSha256 DurationSeconds]) -> Done,
        H::SealBreakGlass, change(Operators, Always);
    keyward:OpenBreakGlass(Reason [Secret]) -> Opening,
        H::OpenBreakGlass, session(Openers, Never, Caller);
    keyward:CloseBreakGlass([]) -> Closing,
        H::CloseBreakGlass, change(Closers, Never);
    keyward:ListBreakGlass([]) -> Seals,
        H::ListBreakGlass, read(Operators);
    keyward:SetServiceScope(Principal [Operations ContextName Unrestricted]) -> Done,
        H::SetServiceScope, change(Operators, Always);
    keyward:ListServiceScopes([Marker]) -> ServiceScopes,
        H::ListServiceScopes, read(Operators);
}
