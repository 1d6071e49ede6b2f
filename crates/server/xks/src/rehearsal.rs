//! A proxy on loopback that misbehaves on request, for drills. It is no key manager: its credential
//! is public, and its one key, which has every id, is lost when it stops.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use keyward_env::{Entropy, Env, OsEntropy, RealEnv};
use keyward_key_store::StoreCiphertext;
use keyward_listener::{Listener, StopSignal};
use keyward_sigv4::{Authorization, SigningKey, canonical_request, sha256_digits, string_to_sign};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::response::integrity_value;

/// The path of the proxy.
pub const PATH: &str = "/kms/xks/v1";
/// The access key that the proxy accepts.
pub const ACCESS_KEY_ID: &str = "REHEARSALACCESSKEYID";
/// The secret of that access key.
pub const SECRET_ACCESS_KEY: &str = "ThisSecretIsPublicAndProtectsNothingButRehearsals";
const REQUEST_BYTES_MAX: usize = 32 << 10;

/// How the proxy responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Behavior {
    /// The proxy responds correctly.
    Healthy,
    /// The proxy responds correctly after this delay.
    Slow(Duration),
    /// The proxy does not respond until its behavior is changed.
    Hang,
    /// The proxy closes every connection.
    Gone,
    /// The proxy returns a wrong plaintext or a wrong integrity value. Its health checks succeed.
    Wrong,
    /// The proxy returns something that is not JSON.
    Malformed,
}

/// A running proxy. Dropping it stops it.
pub struct RehearsalProxy {
    address: SocketAddr,
    authority_pem: String,
    behavior: watch::Sender<Behavior>,
    shared: Arc<Shared>,
}

struct Shared {
    tls: TlsAcceptor,
    key: LessSafeKey,
    behavior: watch::Receiver<Behavior>,
    requests: AtomicU64,
}

/// The status and the name of an error.
type Rejection = (StatusCode, &'static str);
const INVALID: Rejection = (StatusCode::BAD_REQUEST, "ValidationException");

impl RehearsalProxy {
    /// Listens on a free port of 127.0.0.1, with a certificate of a new authority.
    pub async fn start() -> io::Result<Self> {
        let (authority_pem, tls) = certificates().map_err(io::Error::other)?;
        let mut material = [0; 32];
        OsEntropy.fill(&mut material);
        let key =
            UnboundKey::new(&AES_256_GCM, &material).map_err(|_| io::Error::other("no key"))?;
        let (behavior, mut watched) = watch::channel(Behavior::Healthy);
        let shared = Arc::new(Shared {
            tls: Arc::new(tls).into(),
            key: LessSafeKey::new(key),
            behavior: watched.clone(),
            requests: AtomicU64::new(0),
        });
        let listener =
            Listener::bind(([127, 0, 0, 1], 0).into()).await.map_err(io::Error::other)?;
        let (address, served) = (listener.address()?, Arc::clone(&shared));
        RealEnv.spawn(async move {
            let dropped = async move { while watched.changed().await.is_ok() {} };
            let admit = |socket, _, stop| Some(Arc::clone(&served).serve(socket, stop));
            listener.accept(dropped, admit).await.closed().await;
        });
        Ok(Self { address, authority_pem, behavior, shared })
    }

    /// Returns the value for `XksProxyUriEndpoint`.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("https://{}", self.address)
    }

    /// Returns the certificate that clients must trust.
    #[must_use]
    pub fn authority_pem(&self) -> &str {
        &self.authority_pem
    }

    /// Changes how the proxy responds, also on open connections.
    pub fn set_behavior(&self, behavior: Behavior) {
        self.behavior.send_replace(behavior);
    }

    /// Returns the number of requests so far.
    #[must_use]
    pub fn requests(&self) -> u64 {
        self.shared.requests.load(Ordering::Relaxed)
    }
}

fn certificates() -> Result<(String, ServerConfig), Box<dyn std::error::Error + Send + Sync>> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "Authority of a rehearsal");
    let authority = CertifiedIssuer::self_signed(
        authority,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?,
    )?;
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let own = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &authority)?;
    let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let tls = ServerConfig::builder_with_provider(keyward_outgoing::tls_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![own.der().clone()], key)?;
    Ok((authority.pem(), tls))
}

impl Shared {
    async fn serve(self: Arc<Self>, socket: TcpStream, mut stop: StopSignal) {
        let served = async {
            let Ok(stream) = self.tls.accept(socket).await else { return };
            let service = service_fn(|request| self.respond(request));
            let http = keyward_listener::http::http1();
            drop(http.serve_connection(TokioIo::new(stream), service).await);
        };
        let mut behavior = self.behavior.clone();
        tokio::select! {
            biased;
            () = stop.wait() => {}
            _ = behavior.wait_for(|now| *now == Behavior::Gone) => {}
            () = served => {}
        }
    }

    async fn respond(&self, request: Request<Incoming>) -> http::Result<Response<String>> {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, REQUEST_BYTES_MAX).collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        self.requests.fetch_add(1, Ordering::Relaxed);
        let mut watched = self.behavior.clone();
        let behavior = watched.wait_for(|now| *now != Behavior::Hang).await.map(|now| *now);
        let behavior = behavior.unwrap_or(Behavior::Gone);
        if let Behavior::Slow(delay) = behavior {
            RealEnv.sleep(delay).await;
        }
        let (status, body) = match self.answer(&head, &body, behavior == Behavior::Wrong) {
            _ if behavior == Behavior::Malformed => (StatusCode::OK, "<html>".to_owned()),
            Ok(answer) => (StatusCode::OK, answer.to_string()),
            Err((status, name)) => (status, json!({ "errorName": name }).to_string()),
        };
        Response::builder().status(status).header("content-type", "application/json").body(body)
    }

    fn answer(&self, head: &Parts, body: &[u8], is_wrong: bool) -> Result<Value, Rejection> {
        if is_signed(head, body) != Some(true) {
            return Err((StatusCode::UNAUTHORIZED, "AuthenticationFailedException"));
        }
        let body: Value = serde_json::from_slice(body).map_err(|_| INVALID)?;
        let path = head.uri.path().strip_prefix(PATH).unwrap_or_default();
        match path.split('/').collect::<Vec<_>>()[..] {
            ["", "health"] => Ok(json!({
                "xksProxyFleetSize": 1,
                "xksProxyVendor": "Keyward",
                "xksProxyModel": "rehearsal",
                "ekmVendor": "Keyward",
                "ekmFleetDetails": [{ "id": "1", "model": "memory", "healthStatus": "ACTIVE" }],
            })),
            ["", "keys", _, "metadata"] => Ok(json!({
                "keySpec": "AES_256",
                "keyUsage": ["ENCRYPT", "DECRYPT"],
                "keyStatus": "ENABLED",
            })),
            ["", "keys", _, "encrypt"] => self.encrypt(&body, is_wrong).ok_or(INVALID),
            ["", "keys", _, "decrypt"] => self
                .decrypt(&body, is_wrong)
                .ok_or((StatusCode::BAD_REQUEST, "InvalidCiphertextException")),
            _ => Err((StatusCode::NOT_FOUND, "InvalidUriPathException")),
        }
    }

    fn encrypt(&self, body: &Value, is_wrong: bool) -> Option<Value> {
        let (aad, mut iv) = (member(body, "additionalAuthenticatedData")?, [0; 12]);
        let mut ciphertext = member(body, "plaintext")?;
        OsEntropy.fill(&mut iv);
        let nonce = Nonce::assume_unique_for_key(iv);
        let tag = self.key.seal_in_place_separate_tag(nonce, Aad::from(&aad), &mut ciphertext);
        let tag = tag.ok()?.as_ref().try_into().ok()?;
        let mut sealed = StoreCiphertext { iv: iv.into(), metadata: Vec::new(), ciphertext, tag };
        let integrity = integrity_value(&aad, &sealed);
        *sealed.ciphertext.last_mut()? ^= u8::from(is_wrong);
        Some(json!({
            "ciphertext": STANDARD.encode(&sealed.ciphertext),
            "initializationVector": STANDARD.encode(iv),
            "authenticationTag": STANDARD.encode(tag),
            "ciphertextDataIntegrityValue": STANDARD.encode(integrity),
        }))
    }

    fn decrypt(&self, body: &Value, is_wrong: bool) -> Option<Value> {
        let aad = Aad::from(member(body, "additionalAuthenticatedData")?);
        let nonce =
            Nonce::try_assume_unique_for_key(&member(body, "initializationVector")?).ok()?;
        let mut sealed = [member(body, "ciphertext")?, member(body, "authenticationTag")?].concat();
        let plaintext = self.key.open_in_place(nonce, aad, &mut sealed).ok()?;
        *plaintext.last_mut()? ^= u8::from(is_wrong);
        Some(json!({ "plaintext": STANDARD.encode(plaintext) }))
    }
}

fn member(body: &Value, name: &str) -> Option<Vec<u8>> {
    STANDARD.decode(body[name].as_str().unwrap_or_default()).ok()
}

fn is_signed(head: &Parts, body: &[u8]) -> Option<bool> {
    let signed = Authorization::from_headers(&head.headers).ok()?;
    let credential = signed.credential().ok()?;
    let (path, hash) = (head.uri.path(), sha256_digits(body));
    let request = canonical_request(head, path, "", signed.signed_headers, &hash);
    let key = SigningKey::derive(SECRET_ACCESS_KEY.as_bytes(), credential.scope);
    let expected = key.sign(&string_to_sign(&signed.date, credential.scope, &request));
    let is_ours = credential.scope_parts[2] == crate::client::SERVICE;
    Some(is_ours && credential.access_key_id == ACCESS_KEY_ID && expected == signed.signature)
}
