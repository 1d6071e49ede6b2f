//! Why a URL, a document or a token is refused. No error quotes a token or a key set.

use crate::{Issuer, KeySet, Token};

/// Why a URL is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// It exceeds this number of bytes.
    #[error("the URL must have at most {0} characters")]
    TooLong(usize),
    /// It has another scheme, or none.
    #[error("the URL must begin with https://")]
    Scheme,
    /// It has a user or a password.
    #[error("the URL must not have a user name or a password")]
    User,
    /// Its host is missing or malformed.
    #[error("the URL's host must be a DNS name in ASCII, or an IP address")]
    Host,
    /// Its port is malformed.
    #[error("the URL's port must be a number from 1 to 65535, without leading zeros")]
    Port,
    /// It has a fragment.
    #[error("the URL must not have a fragment (#)")]
    Fragment,
    /// The URL of an issuer has a query.
    #[error("an issuer's URL must not have a query (?)")]
    Query,
    /// Its path or query has a character other than letters, digits and these.
    #[error("after its host, the URL may have only letters, digits and {0}")]
    Character(&'static str),
    /// The path in the URL of an issuer is not in normal form.
    #[error("an issuer's path must not have the segments . or ..")]
    DotSegment,
}

/// Why text is not an unambiguous JSON object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    /// It is not JSON.
    #[error("is not valid JSON (line {line}, column {column})")]
    Syntax {
        /// The line of the error, from 1.
        line: usize,
        /// The column of the error.
        column: usize,
    },
    /// The JSON value is not an object.
    #[error("is not a JSON object")]
    NotAnObject,
    /// Parsers differ in which of two members they keep.
    #[error("has two members with the same name")]
    Duplicate,
    /// It would take too much memory.
    #[error("has more than {} JSON values", crate::json::MAX_VALUES)]
    TooManyValues,
}

/// Why a discovery document or a key set is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DocumentError {
    /// The document exceeds this number of bytes.
    #[error("the {0} must have at most {1} bytes")]
    TooLarge(&'static str, usize),
    /// The document is not a JSON object.
    #[error("the {0} {1}")]
    Json(&'static str, JsonError),
    /// The discovery document lacks this member.
    #[error("the discovery document must have the member {0}, with a URL")]
    Missing(&'static str),
    /// This member of the discovery document is not an acceptable URL.
    #[error("the discovery document's {0} is not valid: {1}")]
    Url(&'static str, UrlError),
    /// The discovery document is that of this other issuer.
    #[error(
        "the discovery document names the issuer {0}; the provider's URL must be exactly that, \
         with the same case, port and trailing slash"
    )]
    OtherIssuer(Issuer),
    /// The document is not a key set.
    #[error("the key set must be a JSON Web Key Set, of the form {{\"keys\": [{{...}}]}}")]
    NotAKeySet,
    /// The key set has a secret.
    #[error(
        "the key set has a private or symmetric key; replace that key at the issuer, and give \
         only public keys"
    )]
    Secret,
    /// Every key was skipped.
    #[error(
        "the key set has no usable key; it needs a public signing key, either RSA with 2048 to \
         8192 bits, or EC on P-256, P-384 or P-521"
    )]
    NoKeys,
    /// The usable keys are too many, or too large together.
    #[error(
        "the key set may have at most {} signing keys, with {} bytes in all; remove retired keys",
        KeySet::MAX_KEYS,
        KeySet::MAX_STORED_BYTES
    )]
    TooManyKeys,
    /// A token would have to be tried with too many keys.
    #[error(
        "more than {} keys of the key set have the same kid; give each key its own",
        KeySet::MAX_KEYS_PER_ID
    )]
    SharedKeyId,
}

/// Why a token is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It exceeds [`Token::MAX_BYTES`].
    #[error("the token must have at most {} characters", Token::MAX_BYTES)]
    TooLong,
    /// It is not a JSON Web Signature in compact form.
    #[error(
        "the token is not a signed JWT, which has three parts in base64url, separated by dots; \
         pass the issuer's ID token unchanged"
    )]
    Malformed,
    /// This part of it is not a JSON object.
    #[error("the token's {0} {1}; pass the issuer's ID token unchanged")]
    Json(&'static str, JsonError),
    /// It is unsigned, or its algorithm is not accepted.
    #[error("the token must be signed with RS256, RS384, RS512, ES256, ES384 or ES512")]
    Algorithm,
    /// It requires an extension.
    #[error("the token's header must not have crit, since no extension is supported")]
    Critical,
    /// It lacks this claim.
    #[error("the token lacks the claim {0}; it needs iss, sub, aud, iat and exp")]
    MissingClaim(&'static str),
    /// A claim, or a member of the header, breaks a rule.
    #[error("the token's {name} must be {rule}")]
    BadClaim {
        /// The claim's name.
        name: &'static str,
        /// What it must be.
        rule: &'static str,
    },
    /// Its issuer is not an acceptable URL.
    #[error("the token's iss is not valid: {0}")]
    Issuer(UrlError),
    /// No key has its key id. A newer key set may have one.
    #[error(
        "no key of the issuer has the token's kid; get a new token, or update the provider's keys"
    )]
    UnknownKey,
    /// It does not say which of several keys signed it.
    #[error("the token's header needs a kid, since the issuer has several keys")]
    NoKeyId,
    /// The key that it names is for another algorithm.
    #[error("the token's alg does not fit the issuer's key; get a new token from the issuer")]
    KeyMismatch,
    /// Another key signed it, or it was changed.
    #[error(
        "the token's signature does not match the issuer's key; get a new token from the issuer"
    )]
    Signature,
    /// Its `exp` has passed, by more than clocks may differ.
    #[error("the token expired {seconds} s ago; get a new token from the issuer")]
    Expired {
        /// The time since `exp`.
        seconds: i64,
    },
    /// Its `iat` or `nbf` is ahead, by more than clocks may differ.
    #[error("the token is valid only in {seconds} s; wait, or correct the issuer's clock")]
    Early {
        /// The time until `iat` or `nbf`.
        seconds: i64,
    },
    /// It does not say which of its audiences it was issued to.
    #[error("the token has several audiences and no azp; get a token for one audience")]
    SeveralAudiences,
    /// The token was issued for another audience.
    #[error(
        "the token's audience (azp, or else aud) is not a client ID of the provider; get a token \
         for one of them, or add the audience to the provider"
    )]
    Audience,
}
