//! A type for each parameter of an action. `action_request.rs` has their constraints.

use std::fmt::Display;

/// A parameter of the kind `K`.
pub trait Parameter<K>: Copy {
    /// Its name in AWS's Query protocol.
    const NAME: &'static str;
}

/// The kind of a parameter that is one text.
pub enum Single {}
/// Marks a parameter that is an integer.
pub enum Number {}
/// Marks a parameter that is `true` or `false`.
pub enum Flag {}
/// Marks a parameter that is a list of strings.
pub enum List {}
/// The kind of a list of keys with values.
pub enum Pairs {}

/// What a parameter of the kind `K` can be set to.
pub trait Value<K>: Display {}

impl<T: Display> Value<Single> for T {}
impl Value<Number> for u8 {}
impl Value<Number> for u32 {}
impl Value<Number> for usize {}
impl Value<Flag> for bool {}

macro_rules! parameters {
    ($($kind:ident: $($name:ident)+;)+) => {$($(
        #[doc = concat!("A parameter of the kind [`", stringify!($kind), "`].")]
        #[derive(Clone, Copy)]
        pub struct $name;

        impl Parameter<$kind> for $name {
            const NAME: &'static str = stringify!($name);
        }
    )+)+};
}

parameters! {
    Number: Threshold MaxItems MaxSessionDuration DurationSeconds ValidSeconds;
    Flag: SetAsDefault OnlyAttached Unrestricted NewestFirst Continue;
    List: Operations PolicyArns Approvers Keepers TagKeys TransitiveTagKeys Resources ClientIDList
        ThumbprintList Actions;
    Pairs: Tags Context;
    Single: AccessKeyId Account ActionName ApprovalId AssignmentStatus AssumeRolePolicyDocument
        CaCertificates CanonicalRequest ClientID ContextName Description EntityFilter ErrorCode
        EventName ExternalId GroupBy GroupName InstanceProfileName HolderKeySha256 IdentityKind Issuer KeyId KeySet
        KeyState Marker NodeId OpenIDConnectProviderArn Outcome Path PathPrefix PermissionsBoundary
        Policy PolicyArn PolicyDocument PolicyName PolicyType PolicyUsageFilter Principal Reason
        RequestId ResourceAccount ResourceArn ResourcePolicy RoleArn RoleName RoleSessionName Scope
        Secret SecretSha256 ServiceName SessionToken Show Signature Since SourceAccount SourceArn
        Status StringToSign Subject TagKey TagValue Text Until UnusedSince Url UsedSince UserName
        VersionId WebIdentityToken;
}
