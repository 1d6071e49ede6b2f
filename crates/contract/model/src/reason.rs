//! Why a call has failed, more exactly than AWS's error code says.

macro_rules! reasons {
    ($($(#[$doc:meta])+ $reason:ident,)+) => {
        /// What programs decide by, instead of the wording of a message. Some reasons have a *subject*.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Reason {
            $($(#[$doc])+ $reason,)+
        }

        impl Reason {
            /// Returns its name in `ErrorDetail`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$reason => stringify!($reason),)+
                }
            }

            /// Returns the reason of this name. One of a later version counts as plain.
            #[must_use]
            pub fn named(name: &str) -> Self {
                match name {
                    $(stringify!($reason) => Self::$reason,)+
                    _ => Self::Plain,
                }
            }
        }
    };
}

reasons! {
    /// The error comes from an earlier node or Region version, which sends only its text.
    #[default]
    Unstated,
    /// There is no more specific reason than the error code.
    Plain,
    /// A call of KMS, IAM or STS is denied. The subject is the request id.
    Denied,
    /// A second person must approve. The subject is the approval id.
    ApprovalPending,
    /// The second person has refused. The subject is the approval id.
    ApprovalDenied,
    /// The node does not have the RPC.
    UnknownMethod,
    /// The body of the request has stalled.
    RequestTimeout,
    /// What STS calls `PackedPolicyTooLarge`.
    SessionTooLarge,
    /// The date of the signature is too far from the node's time.
    SignatureTime,
    /// The Region has no such access key or session token.
    UnknownAccessKey,
    /// The session was revoked, or what it derives from has ended.
    SessionEnded,
    /// The key is pending deletion.
    PendingDeletion,
    /// The key lacks its material.
    PendingImport,
    /// The key is unavailable, because its custom key store is not connected.
    StoreDisconnected,
    /// A custom key store cannot serve the call. The subject is its id.
    StoreTrouble,
    /// A key in an external key store needs `XksKeyId`.
    NeedsXksKey,
    /// Only a key in an external key store has an `XksKeyId`.
    TakesNoXksKey,
    /// A policy is invalid. The subject is the number of the line.
    PolicyLine,
    /// The caller could not change the new key policy again.
    LocksOut,
    /// The action that the caller asks about needs a key, and the request names none.
    NeedsKey,
    /// Only a token can call the action that the caller asks about, and the request names none.
    NeedsToken,
    /// The text is no share of a root.
    InvalidShare,
    /// The node cannot write its audit trail.
    CannotRecord,
    /// The node is the leader, and must transfer leadership first.
    IsLeader,
    /// The invitation has expired, or the Region does not know it.
    InvitationEnded,
    /// The clock of a new node is too far from the Region's.
    ClockOffset,
    /// The node would have no root left with which it can start.
    LastRoot,
    /// A member does not respond, or cannot run the new Region version.
    MemberNotReady,
    /// The Region's version is too old for this release, so the Region is paused until its upgrade is finalized.
    RegionPaused,
    /// The object was created as not extractable, so its content never leaves.
    NotExtractable,
    /// The object was created as sensitive, so its content never leaves in clear.
    Sensitive,
    /// Another object of the key has the name. The subject is that object's id.
    NameTaken,
    /// An operator must vouch for the certificate of a KMIP client. The subject is the ARN of the key.
    NeedsVoucher,
    /// The Region was restored to an older state, and lacks the material of the ciphertext.
    MaterialLost,
    /// The Region must first catch up with a linked Region.
    CatchingUp,
}

/// A reason is serialized by name, so that a release can add one without a new Region version.
impl serde::Serialize for Reason {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> serde::Deserialize<'de> for Reason {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|name| Self::named(&name))
    }
}
