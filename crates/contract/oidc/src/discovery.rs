//! The document in which an issuer says where its keys are.

use serde_json::Value;

use crate::{DocumentError, HttpsUrl, Issuer, json};

const WHAT: &str = "discovery document";

/// What Keyward needs of `/.well-known/openid-configuration`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Discovery {
    /// The URL of the key set. Its host can differ from the issuer's.
    pub jwks_uri: HttpsUrl,
}

impl Discovery {
    /// The largest document.
    pub const MAX_BYTES: usize = 64 * 1024;

    /// Parses the document, which must be that of `issuer`.
    pub fn parse(bytes: &[u8], issuer: &Issuer) -> Result<Self, DocumentError> {
        if bytes.len() > Self::MAX_BYTES {
            return Err(DocumentError::TooLarge(WHAT, Self::MAX_BYTES));
        }
        let document = json::document(bytes).map_err(|why| DocumentError::Json(WHAT, why))?;
        let url =
            |name| document.get(name).and_then(Value::as_str).ok_or(DocumentError::Missing(name));
        let named =
            Issuer::parse(url("issuer")?).map_err(|why| DocumentError::Url("issuer", why))?;
        if named != *issuer {
            return Err(DocumentError::OtherIssuer(named));
        }
        let jwks_uri = HttpsUrl::parse(url("jwks_uri")?);
        Ok(Self { jwks_uri: jwks_uri.map_err(|why| DocumentError::Url("jwks_uri", why))? })
    }
}
