//! AWS's error names, and whether a retry can help.
//!
//! The names follow the AWS KMS API reference and recorded responses. Any operation may return
//! `ValidationException`, `ThrottlingException`, `AccessDeniedException` or an error of the request's signature.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::schema::LaterVariant;

macro_rules! error_codes {
    ($($(#[$attribute:meta])+ $code:ident,)+) => {
        /// An AWS error name.
        ///
        /// The stored outcomes of commands have error codes, which are decoded by position. Add new codes
        /// **at the end**, with [`LaterVariant`].
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
        pub enum ErrorCode {
            $($(#[$attribute])+ $code,)+
        }

        impl ErrorCode {
            /// All codes, for tables and tests.
            pub const ALL: [Self; [$(Self::$code),+].len()] = [$(Self::$code),+];

            /// Returns the name as AWS writes it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$code => stringify!($code),)+
                }
            }
        }
    };
}

error_codes! {
    /// The caller is not authorized to do this.
    AccessDeniedException,
    /// The caller's certificate is revoked, expired or unknown.
    UnrecognizedClientException,
    /// A resource with that name exists already.
    AlreadyExistsException,
    /// Another change of the same kind is in progress.
    ConflictException,
    /// A dependency, such as a quorum, did not respond in time.
    DependencyTimeoutException,
    /// The key is disabled.
    DisabledException,
    /// The call would have succeeded, but `DryRun` is set.
    DryRunOperationException,
    /// The ciphertext was encrypted under another key than the one in the request.
    IncorrectKeyException,
    /// The alias name is invalid.
    InvalidAliasNameException,
    /// The ARN is malformed, or the operation does not accept ARNs of its kind.
    InvalidArnException,
    /// The ciphertext cannot be decrypted: it was altered, it is of another origin, or the
    /// encryption context differs.
    InvalidCiphertextException,
    /// The key usage or the algorithm is incompatible with the operation.
    InvalidKeyUsageException,
    /// The pagination marker is invalid.
    InvalidMarkerException,
    /// An internal error.
    KMSInternalException,
    /// The key's state does not allow the operation.
    KMSInvalidStateException,
    /// The key material is temporarily unavailable.
    KeyUnavailableException,
    /// A resource quota is exceeded (not a request quota).
    LimitExceededException,
    /// The key, alias, principal or node does not exist.
    NotFoundException,
    /// A tag is invalid.
    TagException,
    /// The request rate exceeds a quota or a limit of the node.
    ThrottlingException,
    /// Keyward does not support the operation, or not for this kind of key.
    UnsupportedOperationException,
    /// The request is malformed, or a member has an invalid value.
    ValidationException,
    /// The session token of the request is expired.
    ExpiredTokenException,
    /// The `Authorization` header is malformed, or a part of it is missing.
    IncompleteSignatureException,
    /// The signature does not match the request, or its date is too far from the server's time.
    InvalidSignatureException,
    /// The request is not signed.
    MissingAuthenticationTokenException,
    /// The request is not valid JSON, or the value of a member has the wrong type.
    SerializationException,
    /// The `X-Amz-Target` header names no operation.
    UnknownOperationException,
    /// The import token is older than 24 hours.
    ExpiredImportTokenException,
    /// The imported key material is malformed, or is not the material of the key.
    IncorrectKeyMaterialException,
    /// The grant token belongs to no grant.
    InvalidGrantTokenException,
    /// The import token is malformed, or belongs to another key.
    InvalidImportTokenException,
    /// The MAC does not match the message.
    KMSInvalidMacException,
    /// The signature in a Verify request does not match the message.
    KMSInvalidSignatureException,
    /// The policy is invalid, or would lock its author out.
    MalformedPolicyDocumentException,
    /// The grant id is malformed.
    InvalidGrantIdException,
    /// An IAM entity cannot be deleted while others depend on it.
    DeleteConflictException,
    /// The web identity token is malformed, or its issuer, signature or audience is not accepted.
    #[serde(with = "LaterVariant::<8>")]
    InvalidIdentityTokenException,
    /// The web identity token is expired.
    #[serde(with = "LaterVariant::<8>")]
    ExpiredIdentityTokenException,
    /// The keys of the token's issuer cannot be fetched.
    #[serde(with = "LaterVariant::<8>")]
    IDPCommunicationErrorException,
    /// The web identity token is valid, but one of its claims is not accepted.
    #[serde(with = "LaterVariant::<8>")]
    IDPRejectedClaimException,
    /// The account has no custom key store with this id or name.
    #[serde(with = "LaterVariant::<9>")]
    CustomKeyStoreNotFoundException,
    /// The connection state of the custom key store does not allow the operation.
    #[serde(with = "LaterVariant::<9>")]
    CustomKeyStoreInvalidStateException,
    /// Another custom key store of the account has this name.
    #[serde(with = "LaterVariant::<9>")]
    CustomKeyStoreNameInUseException,
    /// The custom key store cannot be deleted, because it has keys.
    #[serde(with = "LaterVariant::<9>")]
    CustomKeyStoreHasCMKsException,
    /// No HSM with this cluster id is registered for the account.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterNotFoundException,
    /// Another custom key store uses the HSM.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterInUseException,
    /// The HSM cannot be reached.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterNotActiveException,
    /// The HSM, or the way to it, is not set up for a custom key store.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterInvalidConfigurationException,
    /// The HSM is not the one that has the store's keys.
    #[serde(with = "LaterVariant::<9>")]
    CloudHsmClusterNotRelatedException,
    /// The trust anchor is not that of the HSM.
    #[serde(with = "LaterVariant::<9>")]
    IncorrectTrustAnchorException,
    /// The external key does not exist.
    #[serde(with = "LaterVariant::<9>")]
    XksKeyNotFoundException,
    /// Another KMS key of the store uses the external key.
    #[serde(with = "LaterVariant::<9>")]
    XksKeyAlreadyInUseException,
    /// The external key is not an enabled AES-256 key that encrypts and decrypts.
    #[serde(with = "LaterVariant::<9>")]
    XksKeyInvalidConfigurationException,
    /// Another custom key store has this endpoint and path.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyUriInUseException,
    /// Another custom key store has this endpoint, and cannot share it.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyUriEndpointInUseException,
    /// The XKS proxy cannot be reached.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyUriUnreachableException,
    /// The XKS proxy has rejected the credential.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyIncorrectAuthenticationCredentialException,
    /// The XKS proxy is not set up as the request says.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyInvalidConfigurationException,
    /// The response of the XKS proxy cannot be used.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyInvalidResponseException,
    /// The VPC endpoint service does not exist. Keyward has none.
    #[serde(with = "LaterVariant::<9>")]
    XksProxyVpcEndpointServiceNotFoundException,
    /// Another custom key store uses the VPC endpoint service. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    XksProxyVpcEndpointServiceInUseException,
    /// The VPC endpoint service is not set up for a custom key store. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    XksProxyVpcEndpointServiceInvalidConfigurationException,
    /// The service fails for a while. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    ServiceUnavailable,
    /// The service fails for an unknown reason. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    InternalFailure,
    /// The date of the request is too far from the present. Only a fault rule causes this.
    #[serde(with = "LaterVariant::<15>")]
    RequestExpired,
}

impl ErrorCode {
    /// Returns the HTTP status that AWS KMS sends with the error. Errors of callers always have
    /// status 400, including the errors for which HTTP defines another status, such as 404.
    #[must_use]
    pub const fn http_status(self) -> u16 {
        match self {
            Self::KMSInternalException | Self::KeyUnavailableException | Self::InternalFailure => {
                500
            }
            Self::DependencyTimeoutException | Self::ServiceUnavailable => 503,
            _ => 400,
        }
    }

    /// Returns true if the same call may succeed later without a change.
    #[must_use]
    pub const fn is_retryable(self) -> bool {
        matches!(
            self,
            Self::DependencyTimeoutException
                | Self::KMSInternalException
                | Self::KeyUnavailableException
                | Self::ThrottlingException
                | Self::ServiceUnavailable
                | Self::InternalFailure
        )
    }
}

impl fmt::Display for ErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
