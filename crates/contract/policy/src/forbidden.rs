//! What AWS rejects although it has a meaning. Earlier releases have stored such documents, so they
//! compile and keep that meaning. Whoever accepts a new document asks [`Policy::forbidden`].

use crate::{Policy, PolicyError};

/// A reason why AWS rejects a document.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Forbidden {
    AllowWithNotPrincipal,
    NotPrincipalInTrust,
    BareWildcardInTrust,
    OtherActionInTrust,
    SidCharacters,
    DuplicateSid,
    /// Only for managed policies. Inline and session policies can have any version.
    OldVersion,
    ActionService,
    ResourcePartition,
    ResourceService,
    IamResourceRegion,
}

impl Forbidden {
    /// Returns AWS's message, and the fix.
    fn message(self) -> &'static str {
        match self {
            Self::AllowWithNotPrincipal => "Allow with NotPrincipal is not allowed. Use Principal.",
            Self::NotPrincipalInTrust => {
                "AssumeRole policy must not contain NotPrincipal field. Use a condition on aws:PrincipalArn."
            }
            Self::BareWildcardInTrust => {
                r#"AssumeRole policy contained an invalid principal: "*". Use {"AWS": "*"}."#
            }
            Self::OtherActionInTrust => {
                "AssumeRole policy may only specify STS AssumeRole actions. Use sts:AssumeRole."
            }
            Self::SidCharacters => {
                "Statement IDs (SID) must be alpha-numeric. Use only A-Z, a-z and 0-9."
            }
            Self::DuplicateSid => {
                "Statement IDs (SID) in a single policy must be unique. Rename or remove one."
            }
            Self::OldVersion => {
                r#"Policy document must be version 2012-10-17 or greater. Set "Version": "2012-10-17"."#
            }
            Self::ActionService => {
                "The vendor of an action is not valid. Name the service in full, such as kms."
            }
            Self::ResourcePartition => {
                "The partition is not valid for the resource. Begin the ARN with arn:aws:."
            }
            Self::ResourceService => {
                "Resource vendor must be fully qualified and cannot contain regexes. Name the \
                 service, as in arn:aws:kms:*."
            }
            Self::IamResourceRegion => {
                "An IAM resource cannot contain region information. Begin the ARN with arn:aws:iam::."
            }
        }
    }

    /// Checks an action in an identity policy.
    pub(crate) fn in_action(action: &str) -> Option<Self> {
        let (service, _) = action.split_once(':')?;
        (service != "*" && service.contains(['*', '?', '_'])).then_some(Self::ActionService)
    }

    /// Checks a resource in an identity policy.
    pub(crate) fn in_resource(resource: &str) -> Option<Self> {
        // A variable contains colons, and can stand for any field.
        let (fixed, _) = resource.split_once("${").unwrap_or((resource, ""));
        let has_wildcard = |field: &str| field.contains(['*', '?']);
        let fields: Vec<_> = fixed.splitn(5, ':').collect();
        match fields[..] {
            [_, partition, _, ..] if partition != "aws" && !has_wildcard(partition) => {
                Some(Self::ResourcePartition)
            }
            [_, _, service, ..] if has_wildcard(service) => Some(Self::ResourceService),
            [_, _, "iam", region, _] if !region.is_empty() => Some(Self::IamResourceRegion),
            _ => None,
        }
    }
}

impl Policy {
    /// Returns why AWS rejects the document: the first place for each reason. `is_managed` is true
    /// for a version of a managed policy.
    pub fn forbidden(&self, is_managed: bool) -> impl Iterator<Item = PolicyError> {
        let found = self.forbidden.iter();
        found.filter(move |(reason, _)| is_managed || *reason != Forbidden::OldVersion).map(
            |&(reason, position)| PolicyError { message: reason.message().to_owned(), position },
        )
    }
}
