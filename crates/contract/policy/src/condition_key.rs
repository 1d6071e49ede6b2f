//! The names of condition keys.

use std::fmt;

use crate::text::{eq_ignore_case, strip_prefix_ignore_case};
use crate::web_identity::is_issuer;

macro_rules! condition_keys {
    (
        fixed { $($fixed:ident = $name:literal,)* }
        prefixed { $($prefixed:ident = $prefix:literal,)* }
    ) => {
        /// A fact about a request that a policy can test. Names are case-insensitive.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum ConditionKey {
            $(#[doc = concat!("`", $name, "`")] $fixed,)*
            $(#[doc = concat!("`", $prefix, "<name>`")] $prefixed(Box<str>),)*
            /// Any other well-formed key. It can be a claim of a token, or a key that a service
            /// states, such as `s3:prefix`.
            Other(Box<str>),
        }

        impl ConditionKey {
            fn from_current_name(name: &str) -> Self {
                $(if name.eq_ignore_ascii_case($name) {
                    return Self::$fixed;
                })*
                $(if let Some(rest) = strip_prefix_ignore_case(name, $prefix) {
                    return Self::$prefixed(rest.into());
                })*
                Self::Other(name.into())
            }

            /// Returns the part of the name that AWS defines, and the part that the user chooses.
            fn parts(&self) -> (&'static str, Option<&str>) {
                match self {
                    $(Self::$fixed => ($name, None),)*
                    $(Self::$prefixed(rest) => ($prefix, Some(rest)),)*
                    Self::Other(name) => ("", Some(name)),
                }
            }
        }
    };
}

condition_keys! {
    fixed {
        CallerAccount = "kms:CallerAccount",
        ViaService = "kms:ViaService",
        KeyOrigin = "kms:KeyOrigin",
        KeySpec = "kms:KeySpec",
        KeyUsage = "kms:KeyUsage",
        MultiRegion = "kms:MultiRegion",
        MultiRegionKeyType = "kms:MultiRegionKeyType",
        RequestAlias = "kms:RequestAlias",
        ResourceAliases = "kms:ResourceAliases",
        EncryptionContextKeys = "kms:EncryptionContextKeys",
        EncryptionAlgorithm = "kms:EncryptionAlgorithm",
        SigningAlgorithm = "kms:SigningAlgorithm",
        MessageType = "kms:MessageType",
        MacAlgorithm = "kms:MacAlgorithm",
        KeyAgreementAlgorithm = "kms:KeyAgreementAlgorithm",
        EncapsulationAlgorithm = "kms:EncapsulationAlgorithm",
        DataKeyPairSpec = "kms:DataKeyPairSpec",
        ReEncryptOnSameKey = "kms:ReEncryptOnSameKey",
        GrantOperations = "kms:GrantOperations",
        GrantConstraintType = "kms:GrantConstraintType",
        GranteePrincipal = "kms:GranteePrincipal",
        RetiringPrincipal = "kms:RetiringPrincipal",
        GranteeServicePrincipal = "kms:GranteeServicePrincipal",
        RetiringServicePrincipal = "kms:RetiringServicePrincipal",
        GrantConstraintSourceArn = "kms:GrantConstraintSourceArn",
        GrantIsForAwsResource = "kms:GrantIsForAWSResource",
        BypassPolicyLockoutSafetyCheck = "kms:BypassPolicyLockoutSafetyCheck",
        ReplicaRegion = "kms:ReplicaRegion",
        PrimaryRegion = "kms:PrimaryRegion",
        RotationPeriodInDays = "kms:RotationPeriodInDays",
        ScheduleKeyDeletionPendingWindowInDays = "kms:ScheduleKeyDeletionPendingWindowInDays",
        TrailingDaysWithoutKeyUsage = "kms:TrailingDaysWithoutKeyUsage",
        ExpirationModel = "kms:ExpirationModel",
        ValidTo = "kms:ValidTo",
        WrappingAlgorithm = "kms:WrappingAlgorithm",
        WrappingKeySpec = "kms:WrappingKeySpec",
        PrincipalArn = "aws:PrincipalArn",
        PrincipalAccount = "aws:PrincipalAccount",
        PrincipalType = "aws:PrincipalType",
        PrincipalIsAwsService = "aws:PrincipalIsAWSService",
        PrincipalServiceName = "aws:PrincipalServiceName",
        PrincipalServiceNamesList = "aws:PrincipalServiceNamesList",
        FederatedProvider = "aws:FederatedProvider",
        UserId = "aws:userid",
        UserName = "aws:username",
        CurrentTime = "aws:CurrentTime",
        EpochTime = "aws:EpochTime",
        TokenIssueTime = "aws:TokenIssueTime",
        MultiFactorAuthPresent = "aws:MultiFactorAuthPresent",
        SecureTransport = "aws:SecureTransport",
        SourceIp = "aws:SourceIp",
        UserAgent = "aws:UserAgent",
        SourceArn = "aws:SourceArn",
        SourceAccount = "aws:SourceAccount",
        ViaAwsService = "aws:ViaAWSService",
        ViaAwsMcpService = "aws:ViaAWSMCPService",
        CalledVia = "aws:CalledVia",
        CalledViaFirst = "aws:CalledViaFirst",
        CalledViaLast = "aws:CalledViaLast",
        RequestedRegion = "aws:RequestedRegion",
        TagKeys = "aws:TagKeys",
        ResourceAccount = "aws:ResourceAccount",
        ExternalId = "sts:ExternalId",
        RoleSessionName = "sts:RoleSessionName",
        TransitiveTagKeys = "sts:TransitiveTagKeys",
        PermissionsBoundary = "iam:PermissionsBoundary",
        PolicyArn = "iam:PolicyARN",
    }
    prefixed {
        EncryptionContext = "kms:EncryptionContext:",
        PrincipalTag = "aws:PrincipalTag/",
        RequestTag = "aws:RequestTag/",
        ResourceTag = "aws:ResourceTag/",
        IamResourceTag = "iam:ResourceTag/",
    }
}

impl ConditionKey {
    /// Parses a name of the form `service:key` or `issuer:claim`.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        if !begins_with_service(name) {
            let (issuer, claim) = name.rsplit_once(':')?;
            return (is_issuer(issuer) && !claim.is_empty()).then(|| Self::Other(name.into()));
        }
        let key = if name.eq_ignore_ascii_case("kms:CustomerMasterKeySpec") {
            Self::KeySpec
        } else if name.eq_ignore_ascii_case("kms:CustomerMasterKeyUsage") {
            Self::KeyUsage
        } else {
            Self::from_current_name(name)
        };
        (key.parts().1 != Some("")).then_some(key)
    }

    /// Returns whether only the name of an issuer makes the key valid, as in `[::1]:8443:sub`.
    pub(crate) fn has_unusual_issuer(&self) -> bool {
        matches!(self, Self::Other(name) if !begins_with_service(name))
    }

    /// Returns whether two keys are equal without regard to case.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
            && self.parts().1.zip(other.parts().1).is_none_or(|(a, b)| eq_ignore_case(a, b))
    }
}

fn begins_with_service(name: &str) -> bool {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-._/".contains(&byte);
    name.split_once(':').is_some_and(|(service, rest)| {
        !service.is_empty() && !rest.is_empty() && service.bytes().all(is_valid)
    })
}

impl fmt::Display for ConditionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (fixed, chosen) = self.parts();
        write!(f, "{fixed}{}", chosen.unwrap_or_default())
    }
}
