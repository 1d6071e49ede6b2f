//! The actions that AWS has in IAM and STS. The audit trail names a rejected request only by one of
//! these, so clients cannot put other text into it.

use crate::sigv4::Service;

const IAM: &str = "
    AcceptDelegationRequest AcquireRole AddClientIDToOpenIDConnectProvider AddRoleToInstanceProfile
    AddUserToGroup AssociateDelegationRequest AttachGroupPolicy AttachRolePolicy AttachUserPolicy
    ChangePassword CreateAccessKey CreateAccountAlias CreateDelegationRequest CreateGroup
    CreateInstanceProfile CreateLoginProfile CreateOpenIDConnectProvider CreatePolicy
    CreatePolicyVersion CreateRole CreateSAMLProvider CreateServiceLinkedRole
    CreateServiceSpecificCredential CreateUser CreateVirtualMFADevice CreateWorkloadIdentityProvider
    CreateWorkloadIdentityProviderOutboundSigner CreateWorkloadIdentityTemplate DeactivateMFADevice
    DeleteAccessKey DeleteAccountAlias DeleteAccountPasswordPolicy DeleteGroup DeleteGroupPolicy
    DeleteInstanceProfile DeleteLoginProfile DeleteOpenIDConnectProvider DeletePolicy
    DeletePolicyVersion DeleteRole DeleteRolePermissionsBoundary DeleteRolePolicy DeleteSAMLProvider
    DeleteSSHPublicKey DeleteServerCertificate DeleteServiceLinkedRole
    DeleteServiceSpecificCredential DeleteSigningCertificate DeleteUser
    DeleteUserPermissionsBoundary DeleteUserPolicy DeleteVirtualMFADevice
    DeleteWorkloadIdentityProvider DeleteWorkloadIdentityProviderOutboundSigner
    DeleteWorkloadIdentityProviderResourcePolicy DeleteWorkloadIdentityTemplate
    DeleteWorkloadIdentityTemplateAttestationPolicy DetachGroupPolicy DetachRolePolicy
    DetachUserPolicy DisableOrganizationLevelResources DisableOrganizationsRootCredentialsManagement
    DisableOrganizationsRootSessions DisableOutboundWebIdentityFederation
    DisableWorkloadIdentityProviderOutboundSigner EnableMFADevice EnableOrganizationLevelResources
    EnableOrganizationsRootCredentialsManagement EnableOrganizationsRootSessions
    EnableOutboundWebIdentityFederation EnableWorkloadIdentityProviderOutboundSigner
    GenerateCredentialReport GenerateOrganizationsAccessReport GenerateServiceLastAccessedDetails
    GetAccessKeyLastUsed GetAccountAuthorizationDetails GetAccountPasswordPolicy
    GetAccountProperties GetAccountSummary GetContextKeysForCustomPolicy
    GetContextKeysForPrincipalPolicy GetCredentialReport GetDelegationRequest GetGroup
    GetGroupPolicy GetHumanReadableSummary GetInstanceProfile GetLoginProfile GetMFADevice
    GetOpenIDConnectProvider GetOrganizationsAccessReport GetOutboundWebIdentityFederationInfo
    GetPolicy GetPolicyVersion GetRole GetRolePolicy GetRoleTemplateVersion GetSAMLProvider
    GetSSHPublicKey GetServerCertificate GetServiceLastAccessedDetails
    GetServiceLastAccessedDetailsWithEntities GetServiceLinkedRoleDeletionStatus GetUser
    GetUserPolicy GetWorkloadIdentityProvider GetWorkloadIdentityProviderDeletionStatus
    GetWorkloadIdentityProviderResourcePolicy GetWorkloadIdentityTemplate
    GetWorkloadIdentityTemplateAttestationPolicy ListAccessKeys ListAccountAliases
    ListAttachedGroupPolicies ListAttachedRolePolicies ListAttachedUserPolicies
    ListDelegationRequests ListEntitiesForPolicy ListGroupPolicies ListGroups ListGroupsForUser
    ListInstanceProfileTags ListInstanceProfiles ListInstanceProfilesForRole ListMFADeviceTags
    ListMFADevices ListOpenIDConnectProviderTags ListOpenIDConnectProviders
    ListOrganizationsFeatures ListPolicies ListPoliciesGrantingServiceAccess ListPolicyTags
    ListPolicyVersions ListRolePolicies ListRoleTags ListRoles ListSAMLProviderTags
    ListSAMLProviders ListSSHPublicKeys ListServerCertificateTags ListServerCertificates
    ListServiceSpecificCredentials ListSigningCertificates ListUserPolicies ListUserTags ListUsers
    ListVirtualMFADevices ListWorkloadIdentityProviderOutboundSigners
    ListWorkloadIdentityProviderTags ListWorkloadIdentityProviders ListWorkloadIdentityTemplateTags
    ListWorkloadIdentityTemplates PutAccountProperties PutGroupPolicy PutRolePermissionsBoundary
    PutRolePolicy PutUserPermissionsBoundary PutUserPolicy PutWorkloadIdentityProviderResourcePolicy
    PutWorkloadIdentityTemplateAttestationPolicy RejectDelegationRequest
    RemoveClientIDFromOpenIDConnectProvider RemoveRoleFromInstanceProfile RemoveUserFromGroup
    ResetServiceSpecificCredential ResyncMFADevice SendDelegationToken SetDefaultPolicyVersion
    SetSecurityTokenServicePreferences SimulateCustomPolicy SimulatePrincipalPolicy
    TagInstanceProfile TagMFADevice TagOpenIDConnectProvider TagPolicy TagRole TagSAMLProvider
    TagServerCertificate TagUser TagWorkloadIdentityProvider TagWorkloadIdentityTemplate
    UntagInstanceProfile UntagMFADevice UntagOpenIDConnectProvider UntagPolicy UntagRole
    UntagSAMLProvider UntagServerCertificate UntagUser UntagWorkloadIdentityProvider
    UntagWorkloadIdentityTemplate UpdateAccessKey UpdateAccountPasswordPolicy UpdateAssumeRolePolicy
    UpdateDelegationRequest UpdateGroup UpdateLoginProfile UpdateOpenIDConnectProvider
    UpdateOpenIDConnectProviderThumbprint UpdateRole UpdateRoleDescription UpdateSAMLProvider
    UpdateSSHPublicKey UpdateServerCertificate UpdateServiceSpecificCredential
    UpdateSigningCertificate UpdateUser UpdateWorkloadIdentityProviderOutboundSigner
    UploadSSHPublicKey UploadServerCertificate UploadSigningCertificate";

const STS: &str = "
    AssumeRole AssumeRoleWithSAML AssumeRoleWithWebIdentity AssumeRoot DecodeAuthorizationMessage
    GetAccessKeyInfo GetCallerIdentity GetCertificate GetDelegatedAccessToken GetFederationToken
    GetScopedCredentials GetSessionToken GetTrustBundles GetWebIdentityToken
    IssueWorkloadIdentityContext";

/// Returns the action of AWS that a form names, and whether it can change something.
pub(crate) fn aws_action(service: Service, form: &[u8]) -> Option<(&'static str, bool)> {
    let name = form.split(|byte| *byte == b'&').find_map(|pair| pair.strip_prefix(b"Action="))?;
    let all = if service == Service::Sts { STS } else { IAM };
    let name = all.split_ascii_whitespace().find(|known| known.as_bytes() == name)?;
    let reads = ["Decode", "Get", "List", "Simulate"].iter().any(|verb| name.starts_with(verb));
    Some((name, !reads))
}
