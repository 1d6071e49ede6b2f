//! Builds and signs the requests to a proxy.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{CONTENT_TYPE, HOST, USER_AGENT};
use http::{HeaderValue, Request, StatusCode};
use keyward_env::{Env, RealEnv};
use keyward_key_store::{
    ExternalKey, Fault, Proxy, ProxyCredential, ProxyTarget, RequestMetadata, StoreCiphertext,
    StoreError, StoreFuture,
};
use keyward_sigv4::{Signer, sha256_digits};
use serde_json::{Map, Value};

use crate::response;
use crate::route::{Dialer, Https};
use crate::target::{Endpoint, canonical_path, check_path, key_path};

/// The service in the scope of a signature.
pub(crate) const SERVICE: &str = "kms-xks-proxy";
const ALGORITHM: (&str, &str) = ("encryptionAlgorithm", "AES_GCM");
const AAD: &str = "additionalAuthenticatedData";

/// One node's client of one proxy.
pub struct ProxyClient {
    authority: String,
    path: String,
    region: String,
    credential: ProxyCredential,
    https: Https,
}

impl ProxyClient {
    /// Creates a client that connects with the dialer for the target's endpoint. This sends nothing.
    pub fn new(
        target: &ProxyTarget,
        credential: ProxyCredential,
        dialer: impl FnOnce(&Endpoint) -> Box<dyn Dialer>,
    ) -> Result<Self, StoreError> {
        let endpoint = Endpoint::parse(&target.endpoint)?;
        check_path(&target.path)?;
        Ok(Self {
            authority: endpoint.authority(),
            path: target.path.clone(),
            region: target.region.clone(),
            credential,
            https: Https::new(endpoint.host.clone(), dialer(&endpoint)),
        })
    }

    fn signed(&self, action: &str, body: String) -> Option<Request<String>> {
        let path = format!("{}{action}", self.path);
        let request = Request::post(&path).header(HOST, &self.authority);
        let request = request.header(CONTENT_TYPE, "application/json").body(()).ok()?;
        let (mut head, ()) = request.into_parts();
        let ProxyCredential { access_key_id, secret } = &self.credential;
        let signer = Signer { access_key_id, secret, region: &self.region, service: SERVICE };
        let (hash, seconds) = (sha256_digits(body.as_bytes()), RealEnv.wall_now_ms() / 1000);
        signer.sign_resource(&mut head, (&canonical_path(&path), ""), &hash, seconds).ok()?;
        head.headers.insert(USER_AGENT, HeaderValue::from_static("keyward"));
        Some(Request::from_parts(head, body))
    }

    /// Sends a request, and returns the body of a successful response.
    async fn call(
        &self,
        action: &str,
        call: &RequestMetadata,
        members: &[(&str, &str)],
    ) -> Result<Vec<u8>, StoreError> {
        let metadata = object(&[
            ("kmsRequestId", &call.request_id),
            ("kmsOperation", call.operation),
            ("awsPrincipalArn", call.principal_arn.as_deref().unwrap_or_default()),
            ("kmsKeyArn", call.key_arn.as_deref().unwrap_or_default()),
            ("kmsViaService", call.via_service.as_deref().unwrap_or_default()),
        ]);
        let mut body = object(members);
        body.insert("requestMetadata".to_owned(), metadata.into());
        let request = self.signed(action, Value::from(body).to_string()).ok_or_else(|| {
            StoreError::new(Fault::Configuration, "the access key id does not fit into a header")
        })?;
        match self.https.exchange(request).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, body) => Err(response::error(status, &body)),
        }
    }
}

/// Returns an object with those members that are not empty.
fn object(members: &[(&str, &str)]) -> Map<String, Value> {
    let present = members.iter().filter(|(_, value)| !value.is_empty());
    present.map(|(name, value)| ((*name).to_owned(), (*value).into())).collect()
}

impl Proxy for ProxyClient {
    fn health<'a>(&'a self, call: &'a RequestMetadata) -> StoreFuture<'a, ()> {
        Box::pin(async move {
            let body =
                self.call("/health", call, &[]).await.map_err(|error| match error.fault {
                    // The request names no key.
                    Fault::KeyNotFound
                    | Fault::KeyUnusable
                    | Fault::InvalidCiphertext
                    | Fault::Unsupported => StoreError { fault: Fault::InvalidResponse, ..error },
                    _ => error,
                })?;
            response::health(&body)
        })
    }

    fn describe<'a>(
        &'a self,
        call: &'a RequestMetadata,
        key: &'a str,
    ) -> StoreFuture<'a, ExternalKey> {
        Box::pin(
            async move { response::key(&self.call(&key_path(key, "metadata")?, call, &[]).await?) },
        )
    }

    fn encrypt<'a>(
        &'a self,
        call: &'a RequestMetadata,
        key: &'a str,
        plaintext: Vec<u8>,
        aad: Vec<u8>,
    ) -> StoreFuture<'a, StoreCiphertext> {
        Box::pin(async move {
            let members = [
                ALGORITHM,
                ("ciphertextDataIntegrityValueAlgorithm", "SHA_256"),
                ("plaintext", &STANDARD.encode(&plaintext)),
                (AAD, &STANDARD.encode(&aad)),
            ];
            let body = self.call(&key_path(key, "encrypt")?, call, &members).await?;
            response::ciphertext(&body, plaintext.len(), &aad)
        })
    }

    fn decrypt<'a>(
        &'a self,
        call: &'a RequestMetadata,
        key: &'a str,
        sealed: StoreCiphertext,
        aad: Vec<u8>,
    ) -> StoreFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let members = [
                ALGORITHM,
                ("ciphertext", &STANDARD.encode(&sealed.ciphertext)),
                ("ciphertextMetadata", &STANDARD.encode(&sealed.metadata)),
                ("initializationVector", &STANDARD.encode(&sealed.iv)),
                ("authenticationTag", &STANDARD.encode(sealed.tag)),
                (AAD, &STANDARD.encode(&aad)),
            ];
            let body = self.call(&key_path(key, "decrypt")?, call, &members).await?;
            response::plaintext(&body, sealed.ciphertext.len())
        })
    }
}
