//! Reads and checks the responses of a proxy.
//!
//! No error quotes a response, not even its `errorMessage`: a proxy may repeat a credential there.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use keyward_key_store::{ExternalKey, Fault, StoreCiphertext, StoreError};
use ring::digest::{Context, Digest, SHA256};
use serde::Deserialize;
use serde::de::DeserializeOwned;

const METADATA_BYTES_MAX: usize = 20;
/// The most usages of a key, and the most key managers behind a proxy.
const LIST_MAX: usize = 10;

/// The errors of the API. As in AWS KMS, the name decides, and not the status.
const ERRORS: [(&str, Fault); 12] = [
    ("ValidationException", Fault::InvalidResponse),
    ("InvalidCiphertextException", Fault::InvalidCiphertext),
    ("InvalidKeyUsageException", Fault::KeyUnusable),
    ("InvalidStateException", Fault::KeyUnusable),
    ("AuthenticationFailedException", Fault::Credentials),
    ("AccessDeniedException", Fault::AccessDenied),
    ("KeyNotFoundException", Fault::KeyNotFound),
    ("InvalidUriPathException", Fault::Configuration),
    ("ThrottlingException", Fault::Busy),
    ("InternalException", Fault::Internal),
    ("UnsupportedOperationException", Fault::Unsupported),
    ("DependencyTimeoutException", Fault::Timeout),
];

pub(crate) fn invalid(why: impl std::fmt::Display) -> StoreError {
    StoreError::new(Fault::InvalidResponse, format!("the proxy's response is invalid: {why}"))
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, StoreError> {
    // serde would also read an array as a struct.
    if !body.trim_ascii_start().starts_with(b"{") {
        return Err(invalid("it is not a JSON object"));
    }
    serde_json::from_slice(body).map_err(|error| match error.to_string() {
        why if why.starts_with("missing field") => invalid(why),
        _ if error.is_data() => invalid("a member is repeated, or has a wrong type or value"),
        _ => invalid("it is not JSON"),
    })
}

fn decode(name: &str, text: &str, fits: impl Fn(usize) -> bool) -> Result<Vec<u8>, StoreError> {
    let bytes = STANDARD.decode(text).map_err(|_| invalid(format!("{name} is not base64")))?;
    match bytes.len() {
        length if fits(length) => Ok(bytes),
        length => Err(invalid(format!("{name} has a wrong length, {length} bytes"))),
    }
}

/// Returns the error of a response whose status is not 200.
pub(crate) fn error(status: StatusCode, body: &[u8]) -> StoreError {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Body {
        error_name: String,
    }
    let is_error = status.is_client_error() || status.is_server_error();
    let name = parse::<Body>(body).ok().filter(|_| is_error).map(|body| body.error_name);
    let status = status.as_u16();
    match ERRORS.iter().find(|(known, _)| Some(*known) == name.as_deref()) {
        Some((name, fault)) => {
            StoreError::new(*fault, format!("the proxy responds with {name} (status {status})"))
        }
        None => invalid(format!("it has the status {status}, and no known errorName")),
    }
}

/// Checks a response of GetHealthStatus.
pub(crate) fn health(body: &[u8]) -> Result<(), StoreError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    #[expect(dead_code, reason = "the members must be present")]
    struct Body {
        xks_proxy_fleet_size: u64,
        xks_proxy_vendor: String,
        xks_proxy_model: String,
        ekm_vendor: String,
        ekm_fleet_details: Vec<KeyManager>,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    #[expect(dead_code, reason = "the members must be present")]
    struct KeyManager {
        id: String,
        model: String,
        health_status: Health,
    }
    #[derive(Deserialize, PartialEq)]
    #[serde(rename_all = "UPPERCASE")]
    enum Health {
        Active,
        Degraded,
        Unavailable,
    }
    let fleet = parse::<Body>(body)?.ekm_fleet_details;
    if !(1..=LIST_MAX).contains(&fleet.len()) {
        return Err(invalid(format!("ekmFleetDetails has {} entries", fleet.len())));
    }
    if fleet.iter().all(|one| one.health_status == Health::Unavailable) {
        let why = "the proxy reports that all its key managers are unavailable";
        return Err(StoreError::new(Fault::Unreachable, why));
    }
    Ok(())
}

/// Reads a response of GetKeyMetadata.
pub(crate) fn key(body: &[u8]) -> Result<ExternalKey, StoreError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Body {
        key_spec: String,
        key_usage: Vec<String>,
        key_status: Status,
    }
    #[derive(Deserialize, PartialEq)]
    #[serde(rename_all = "UPPERCASE")]
    enum Status {
        Enabled,
        Disabled,
    }
    let Body { key_spec, key_usage, key_status } = parse(body)?;
    if key_usage.len() > LIST_MAX {
        return Err(invalid(format!("keyUsage has {} entries", key_usage.len())));
    }
    let has = |usage| key_usage.iter().any(|one| one == usage);
    Ok(ExternalKey {
        is_aes_256: key_spec == "AES_256",
        encrypts_and_decrypts: has("ENCRYPT") && has("DECRYPT"),
        is_enabled: key_status == Status::Enabled,
    })
}

/// Returns the hash with which a proxy vouches that it can decrypt its result.
pub(crate) fn integrity_value(aad: &[u8], sealed: &StoreCiphertext) -> Digest {
    let mut hash = Context::new(&SHA256);
    for part in [aad, &sealed.metadata, &sealed.iv, &sealed.ciphertext, &sealed.tag] {
        hash.update(part);
    }
    hash.finish()
}

/// Reads a response of Encrypt, to a request with `length` bytes of plaintext.
pub(crate) fn ciphertext(
    body: &[u8],
    length: usize,
    aad: &[u8],
) -> Result<StoreCiphertext, StoreError> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Body {
        ciphertext: String,
        ciphertext_metadata: Option<String>,
        initialization_vector: String,
        authentication_tag: String,
        ciphertext_data_integrity_value: String,
    }
    let body: Body = parse(body)?;
    let metadata = body.ciphertext_metadata.unwrap_or_default();
    let mut sealed = StoreCiphertext {
        iv: decode("initializationVector", &body.initialization_vector, |n| n == 12 || n == 16)?,
        metadata: decode("ciphertextMetadata", &metadata, |n| n <= METADATA_BYTES_MAX)?,
        ciphertext: decode("ciphertext", &body.ciphertext, |n| n == length)?,
        tag: [0; 16],
    };
    sealed
        .tag
        .copy_from_slice(&decode("authenticationTag", &body.authentication_tag, |n| n == 16)?);
    if STANDARD.encode(integrity_value(aad, &sealed)) != body.ciphertext_data_integrity_value {
        return Err(invalid("ciphertextDataIntegrityValue does not match"));
    }
    Ok(sealed)
}

/// Reads a response of Decrypt, to a request with `length` bytes of ciphertext.
pub(crate) fn plaintext(body: &[u8], length: usize) -> Result<Vec<u8>, StoreError> {
    #[derive(Deserialize)]
    struct Body {
        plaintext: String,
    }
    decode("plaintext", &parse::<Body>(body)?.plaintext, |n| n == length)
}
