"""The resource types and condition keys that AWS documents for the operations and actions of Keyward.

The sources are AWS's service authorization reference for KMS, IAM and STS of October 2026, the permissions
reference of KMS, and IAM's list of global condition keys. In a name, `NAME` is what the user chooses,
and `ISSUER` the URL of an issuer without `https://`.
"""

import collections

from . import actions
from .samples import CRYPTOGRAPHIC, ON_STORES, SUPPORTED

RE_ENCRYPT = ["ReEncryptFrom", "ReEncryptTo"]


def named(service, *names):
    """Returns the actions for names of operations. An argument can have several names, separated by spaces."""
    names = " ".join(names).split()
    return [f"{service}:{part}" for name in names for part in (RE_ENCRYPT if name == "ReEncrypt" else [name])]


def keyward_actions():
    """Returns the actions of AWS that Keyward's operations need."""
    others = [f"{one.service}:{name}" for name, one in actions.ACTIONS.items() if name not in actions.NOT_IN_AWS]
    return sorted([*named("kms", *SUPPORTED), *others, "sts:TagSession"])


ALIASES = "CreateAlias DeleteAlias UpdateAlias"
DATA_KEY_PAIRS = "GenerateDataKeyPair GenerateDataKeyPairWithoutPlaintext"
ENCRYPTION = f"Decrypt Encrypt GenerateDataKey GenerateDataKeyWithoutPlaintext {DATA_KEY_PAIRS} ReEncrypt"

# The actions that are authorized on each type of resource.
RESOURCES = {
    "key": named(
        "kms",
        ALIASES,
        ENCRYPTION,
        """CancelKeyDeletion CreateGrant Decapsulate DeleteImportedKeyMaterial DeriveSharedSecret DescribeKey DisableKey
        DisableKeyRotation EnableKey EnableKeyRotation Encapsulate GenerateMac GetKeyLastUsage GetKeyPolicy
        GetKeyRotationStatus GetParametersForImport GetPublicKey ImportKeyMaterial ListGrants ListKeyPolicies
        ListKeyRotations ListResourceTags PutKeyPolicy ReplicateKey RetireGrant RevokeGrant RotateKeyOnDemand
        ScheduleKeyDeletion Sign TagResource UntagResource UpdateKeyDescription UpdatePrimaryRegion Verify VerifyMac""",
    ),
    "alias": named("kms", ALIASES),
    "retiring principal": ["kms:ListRetirableGrants"],
    "user": named(
        "iam",
        """AttachUserPolicy CreateAccessKey CreateUser DeleteAccessKey DeleteLoginProfile DeleteUser
        DeleteUserPermissionsBoundary DeleteUserPolicy DetachUserPolicy GetAccessKeyLastUsed GetUser GetUserPolicy
        ListAccessKeys ListAttachedUserPolicies ListGroupsForUser ListMFADevices ListSSHPublicKeys
        ListServiceSpecificCredentials ListSigningCertificates ListUserPolicies ListUserTags PutUserPermissionsBoundary
        PutUserPolicy TagUser UntagUser UpdateAccessKey GetLoginProfile""",
    ),
    "group": named(
        "iam",
        """AddUserToGroup AttachGroupPolicy CreateGroup DeleteGroup DeleteGroupPolicy DetachGroupPolicy GetGroup
        GetGroupPolicy ListAttachedGroupPolicies ListGroupPolicies PutGroupPolicy RemoveUserFromGroup""",
    ),
    "role": named(
        "iam",
        """AttachRolePolicy CreateRole DeleteRole DeleteRolePermissionsBoundary DeleteRolePolicy DetachRolePolicy
        GetRole GetRolePolicy ListAttachedRolePolicies ListInstanceProfilesForRole ListRolePolicies ListRoleTags
        PutRolePermissionsBoundary PutRolePolicy TagRole UntagRole UpdateAssumeRolePolicy UpdateRole
        UpdateRoleDescription""",
    )
    + named("sts", "AssumeRole AssumeRoleWithWebIdentity TagSession"),
    "policy": named(
        "iam",
        """CreatePolicy CreatePolicyVersion DeletePolicy DeletePolicyVersion GetPolicy GetPolicyVersion
        ListEntitiesForPolicy ListPolicyTags ListPolicyVersions SetDefaultPolicyVersion TagPolicy UntagPolicy""",
    ),
    "oidc-provider": named(
        "iam",
        """AddClientIDToOpenIDConnectProvider CreateOpenIDConnectProvider DeleteOpenIDConnectProvider
        GetOpenIDConnectProvider ListOpenIDConnectProviderTags RemoveClientIDFromOpenIDConnectProvider
        TagOpenIDConnectProvider UntagOpenIDConnectProvider UpdateOpenIDConnectProviderThumbprint""",
    ),
    "instance-profile": ["iam:GetInstanceProfile"],
    # The reference has no type for these. AWS's denials name an ARN such as arn:aws:iam::111122223333:user/.
    "path": named("iam", "ListGroups ListRoles ListUsers ListVirtualMFADevices"),
    "none": named("kms", "CreateKey GenerateRandom ListAliases ListKeys")
    + named("kms", "CreateCustomKeyStore DescribeCustomKeyStores", *ON_STORES)
    + named("iam", "ListAccountAliases ListOpenIDConnectProviders ListPolicies"),
    "needs no permission": named("sts", "GetCallerIdentity GetSessionToken"),
}

ON_KEYS = RESOURCES["key"]
ALL_KMS = named("kms", *SUPPORTED)
ON_PRINCIPALS = RESOURCES["user"] + RESOURCES["role"]
SETS_TAGS = [
    *named("kms", "CreateKey TagResource"),
    *named("iam", "CreatePolicy CreateRole CreateUser TagPolicy TagRole TagUser"),
    *named("iam", "CreateOpenIDConnectProvider TagOpenIDConnectProvider"),
    *named("sts", "AssumeRole AssumeRoleWithWebIdentity TagSession"),
]
STS = named("sts", "AssumeRole AssumeRoleWithWebIdentity TagSession")
KEY_PROPERTIES = (
    "CustomerMasterKeySpec CustomerMasterKeyUsage KeyOrigin KeySpec KeyUsage MultiRegion MultiRegionKeyType"
)
OF_NEW_GRANTS = """GrantConstraintSourceArn GranteePrincipal GranteeServicePrincipal GrantOperations RetiringPrincipal
    RetiringServicePrincipal"""

# The keys that depend on the action, and the actions that have them.
ACTION_KEYS = {
    **{key: [*ON_KEYS, "kms:CreateKey"] for key in named("kms", KEY_PROPERTIES)},
    **{key: ["kms:CreateGrant"] for key in named("kms", OF_NEW_GRANTS)},
    "kms:BypassPolicyLockoutSafetyCheck": named("kms", "CreateKey PutKeyPolicy"),
    "kms:CallerAccount": ALL_KMS,
    "kms:DataKeyPairSpec": named("kms", DATA_KEY_PAIRS),
    "kms:EncapsulationAlgorithm": named("kms", "Decapsulate Encapsulate"),
    "kms:EncryptionAlgorithm": named("kms", ENCRYPTION),
    "kms:EncryptionContext:NAME": named("kms", ENCRYPTION, "CreateGrant RetireGrant"),
    "kms:EncryptionContextKeys": named("kms", ENCRYPTION, "CreateGrant RetireGrant"),
    "kms:ExpirationModel": ["kms:ImportKeyMaterial"],
    "kms:GrantConstraintType": named("kms", "CreateGrant RetireGrant"),
    "kms:GrantIsForAWSResource": named("kms", "CreateGrant ListGrants RevokeGrant"),
    "kms:KeyAgreementAlgorithm": ["kms:DeriveSharedSecret"],
    "kms:MacAlgorithm": named("kms", "GenerateMac VerifyMac"),
    "kms:MessageType": named("kms", "Sign Verify"),
    "kms:PrimaryRegion": ["kms:UpdatePrimaryRegion"],
    "kms:ReEncryptOnSameKey": named("kms", "ReEncrypt"),
    "kms:ReplicaRegion": ["kms:ReplicateKey"],
    "kms:RequestAlias": named("kms", *CRYPTOGRAPHIC, "DescribeKey GetPublicKey"),
    "kms:ResourceAliases": ON_KEYS,
    "kms:RotationPeriodInDays": ["kms:EnableKeyRotation"],
    "kms:ScheduleKeyDeletionPendingWindowInDays": ["kms:ScheduleKeyDeletion"],
    "kms:SigningAlgorithm": named("kms", "Sign Verify"),
    "kms:TrailingDaysWithoutKeyUsage": named("kms", "DisableKey ScheduleKeyDeletion"),
    "kms:ValidTo": ["kms:ImportKeyMaterial"],
    "kms:ViaService": ALL_KMS,
    "kms:WrappingAlgorithm": ["kms:GetParametersForImport"],
    "kms:WrappingKeySpec": ["kms:GetParametersForImport"],
    "iam:PermissionsBoundary": named(
        "iam",
        """AttachRolePolicy AttachUserPolicy CreateRole CreateUser DeleteRole DeleteRolePermissionsBoundary
        DeleteRolePolicy DeleteUserPermissionsBoundary DeleteUserPolicy DetachRolePolicy DetachUserPolicy GetRole
        PutRolePermissionsBoundary PutRolePolicy PutUserPermissionsBoundary PutUserPolicy UpdateAssumeRolePolicy
        UpdateRole UpdateRoleDescription""",
    ),
    "iam:PolicyARN": named(
        "iam", "AttachGroupPolicy AttachRolePolicy AttachUserPolicy DetachGroupPolicy DetachRolePolicy DetachUserPolicy"
    ),
    "iam:ResourceTag/NAME": ON_PRINCIPALS,
    "sts:ExternalId": named("sts", "AssumeRole TagSession"),
    "sts:RoleSessionName": STS,
    "sts:TransitiveTagKeys": STS,
    "aws:RequestTag/NAME": SETS_TAGS,
    "aws:ResourceTag/NAME": [
        *ON_KEYS,
        "kms:CreateKey",
        *ON_PRINCIPALS,
        *RESOURCES["policy"],
        *RESOURCES["oidc-provider"],
    ],
    "aws:TagKeys": [
        *SETS_TAGS,
        "kms:UntagResource",
        *named("iam", "UntagOpenIDConnectProvider UntagPolicy UntagRole UntagUser"),
    ],
}

USER, SESSION, FORWARDED, SERVICE = "a user", "a role's session", "a service for a user", "a service itself"
WEB = "a web identity's session"
CALLERS = USER, SESSION, WEB, FORWARDED, SERVICE
CLAIMS = named("ISSUER", "amr aud oaud sub")

# The keys that depend on the caller, and the callers that have them.
CALLER_KEYS = {
    **dict.fromkeys(
        named(
            "aws",
            """CurrentTime EpochTime PrincipalIsAWSService RequestedRegion ResourceAccount SecureTransport UserAgent
            userid ViaAWSMCPService ViaAWSService""",
        ),
        CALLERS,
    ),
    **dict.fromkeys(
        named("aws", "PrincipalAccount PrincipalArn PrincipalTag/NAME PrincipalType"), (USER, SESSION, WEB, FORWARDED)
    ),
    **dict.fromkeys(named("aws", "MultiFactorAuthPresent TokenIssueTime"), (SESSION, WEB, SERVICE)),
    **dict.fromkeys(["aws:FederatedProvider", *CLAIMS], (WEB,)),
    **dict.fromkeys(named("aws", "CalledVia CalledViaFirst CalledViaLast"), (FORWARDED,)),
    **dict.fromkeys(named("aws", "PrincipalServiceName PrincipalServiceNamesList SourceAccount SourceArn"), (SERVICE,)),
    "aws:SourceIp": (USER, SESSION, WEB, SERVICE),
    "aws:username": (USER, FORWARDED),
}

# The keys that no request has, and why AWS omits them for such a caller too.
ABSENT_KEYS = {
    name: reason
    for names, reason in [
        (
            "kms:RecipientAttestation:ImageSha384 kms:RecipientAttestation:PCR0 kms:RecipientAttestation:NitroTPMPCR0",
            "Only with Recipient, which Keyward refuses. The same holds for the other PCRs.",
        ),
        ("iam:RoleTemplateARN", "Only for roles from a template."),
        ("sts:SourceIdentity aws:SourceIdentity", "Only with SourceIdentity, which Keyward refuses."),
        (
            """graph.facebook.com:app_id graph.facebook.com:id saml:aud saml:namequalifier saml:sub saml:sub_type
            www.amazon.com:app_id www.amazon.com:user_id identitystore:UserId""",
            "Only for callers that are federated without OpenID Connect.",
        ),
        (
            """aws:PrincipalOrgID aws:PrincipalOrgPaths aws:ResourceOrgID aws:ResourceOrgPaths aws:SourceOrgID
            aws:SourceOrgPaths""",
            "Only for accounts in an organization.",
        ),
        (
            """aws:SourceVpc aws:SourceVpcArn aws:SourceVpce aws:VpcSourceIp aws:VpceAccount aws:VpceOrgID
            aws:VpceOrgPaths""",
            "Only through a VPC endpoint.",
        ),
        (
            """aws:ChatbotSourceArn aws:Ec2InstanceSourcePrivateIPv4 aws:Ec2InstanceSourceVpc codebuild:BuildArn
            codebuild:ProjectArn ec2:RoleDelivery ec2:SourceInstanceArn glue:CredentialIssuingService glue:RoleAssumedBy
            lambda:SourceFunctionArn ssm:SourceInstanceArn""",
            "Only with credentials that such a service of AWS has delivered.",
        ),
        ("aws:AssumedRoot", "Only in sessions of AssumeRoot."),
        ("aws:MultiFactorAuthAge", "Only after MFA."),
        ("aws:CalledViaAWSMCP aws:IsMcpServiceAction", "Only for AWS's MCP servers."),
        ("aws:referer aws:SignInSessionArn", "Only from a browser, or after signing in with one."),
        ("aws:SourceOwner", "Only from a few services of AWS that predate aws:SourceAccount."),
    ]
    for name in names.split()
}


def by_action(table):
    found = collections.defaultdict(list)
    for name, its_actions in table.items():
        for action in its_actions:
            found[action].append(name)
    return dict(found)


TYPES_OF, KEYS_OF = by_action(RESOURCES), by_action(ACTION_KEYS)
