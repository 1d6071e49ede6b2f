//! The servers of other Regions.
//!
//! A request between peers is the client's signed request, with a few more headers. The receiver
//! verifies the client's signature with its own Keyward Region, so the peer secret gives no access
//! to objects. The receiver never forwards the request again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, FuturesUnordered};
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, HeaderValue, StatusCode};
use keyward_env::{Env, LogLimit, RealEnv};
use keyward_sigv4::sha256_digits;
use parking_lot::Mutex;
use s3s::{Body, HttpResponse, S3Error, S3Result, s3_error};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use tokio::sync::Notify;

use crate::cache::Cache;
use crate::config::{Config, Endpoint, Secret, StartError, unusable};
use crate::error::{custom, no_such_bucket, with_causes};
use crate::keyward::RemoteError;
use crate::operations::COPY_SOURCE;
use crate::payload::receive;
use crate::request::Request;
use crate::{tls, transfer};

const PEER_HEADER: &str = "x-keyward-peer";
const SECRET_HEADER: &str = "x-keyward-peer-secret";
const SECRET_LENGTH_MIN: usize = 32;
const LOCATION_LIFETIME: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a peer may go without reading the request or responding.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(50);
/// The timeout for a copy, whose response comes only after its last byte was copied.
const COPY_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// What a peer asks for.
#[derive(Serialize, Deserialize)]
pub enum Purpose {
    /// The response to the client's request.
    Forward,
    /// The object that the client's request copies.
    ReadSource,
    /// The buckets for the client's ListBuckets request.
    ListBuckets,
    /// Whether the receiver has a bucket. This needs no request of a client.
    Locate(String),
}

/// The value of [`PEER_HEADER`].
#[derive(Serialize, Deserialize)]
pub struct PeerRequest {
    region: String,
    pub source_ip: IpAddr,
    pub purpose: Purpose,
}

pub struct Peer {
    pub region: String,
    own_region: String,
    endpoint: Endpoint,
    client: tls::Client,
    secret: Secret,
    log_limit: LogLimit,
}

pub struct Peers {
    pub by_region: BTreeMap<String, Arc<Peer>>,
    locations: Cache<Arc<Peer>>,
    /// The buckets that this server is creating.
    claims: Arc<Mutex<BTreeSet<String>>>,
}

impl Peers {
    pub fn new(config: &Config) -> Result<Self, StartError> {
        let mut by_region = BTreeMap::new();
        for (region, peer) in &config.peers {
            let secret = Secret::from(Secret::read(&peer.secret_file)?.0.trim().to_owned());
            if secret.0.len() < SECRET_LENGTH_MIN
                || !secret.0.bytes().all(|byte| byte.is_ascii_graphic())
            {
                let problem = format!(
                    "a secret needs {SECRET_LENGTH_MIN} printable characters: \
                     use `openssl rand -hex 32`"
                );
                return Err(unusable(&peer.secret_file, problem));
            }
            let peer = Peer {
                region: region.clone(),
                own_region: config.region.clone(),
                endpoint: peer.endpoint.clone(),
                client: tls::client(&peer.authority)?,
                secret,
                log_limit: LogLimit::new(),
            };
            by_region.insert(region.clone(), Arc::new(peer));
        }
        Ok(Self { by_region, locations: Cache::new(LOCATION_LIFETIME), claims: Arc::default() })
    }

    /// Removes and verifies the headers of a peer. Returns `None` for the request of a client.
    pub fn authenticate(&self, headers: &mut HeaderMap) -> S3Result<Option<PeerRequest>> {
        let secret = headers.remove(SECRET_HEADER);
        let Some(header) = headers.remove(PEER_HEADER) else { return Ok(None) };
        let verify = || {
            let request: PeerRequest = serde_json::from_slice(header.as_bytes()).ok()?;
            let expected = sha256_digits(self.by_region.get(&request.region)?.secret.0.as_bytes());
            bool::from(expected.ct_eq(&sha256_digits(secret?.as_bytes()))).then_some(request)
        };
        verify().map(Some).ok_or_else(|| {
            s3_error!(AccessDenied, "Unknown peer or wrong secret. Check [peers] on both servers.")
        })
    }

    /// Asks all peers for a bucket. Returns `None` only if all of them have responded.
    async fn search(&self, request: &Request, bucket: &str) -> S3Result<Option<Arc<Peer>>> {
        let mut responses = FuturesUnordered::new();
        for peer in self.by_region.values() {
            responses.push(async move {
                (peer, peer.query(request, Purpose::Locate(bucket.into())).await)
            });
        }
        let mut result = Ok(None);
        while let Some((peer, has_bucket)) = responses.next().await {
            match has_bucket {
                Ok(true) => return Ok(Some(peer.clone())),
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Sends a request to the peer that has a bucket.
    pub async fn send(
        &self,
        bucket: &str,
        request: &Request,
        purpose: Purpose,
        body: Body,
    ) -> S3Result<HttpResponse> {
        let search = async { self.search(request, bucket).await?.ok_or_else(no_such_bucket) };
        let response =
            self.locations.get(bucket, search).await?.send(request, purpose, body).await?;
        if response.status() == StatusCode::NOT_FOUND || request.operation.name == "DeleteBucket" {
            self.locations.remove(bucket);
        }
        Ok(response)
    }

    /// Claims the name of a new bucket. A server records its claim before it asks its peers, so at
    /// most one of two concurrent claims succeeds.
    pub async fn claim(&self, request: &Request) -> S3Result<Claim> {
        if !self.claims.lock().insert(request.bucket.clone()) {
            return Err(s3_error!(OperationAborted, "Another request is creating this bucket."));
        }
        let claim = Claim { claims: self.claims.clone(), bucket: request.bucket.clone() };
        match self.search(request, &request.bucket).await? {
            None => Ok(claim),
            Some(peer) => Err(s3_error!(
                BucketAlreadyExists,
                "The name is taken in {}. Choose another.",
                peer.region
            )),
        }
    }

    pub fn is_claimed(&self, bucket: &str) -> bool {
        self.claims.lock().contains(bucket)
    }
}

/// Keeps peers from creating a bucket until it is dropped.
pub struct Claim {
    claims: Arc<Mutex<BTreeSet<String>>>,
    bucket: String,
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.claims.lock().remove(&self.bucket);
    }
}

impl Peer {
    /// Sends a request whose response is JSON.
    pub async fn query<T: DeserializeOwned + Send>(
        self: &Arc<Self>,
        request: &Request,
        purpose: Purpose,
    ) -> S3Result<T> {
        let query = async {
            let response = self.send(request, purpose, Body::empty()).await?;
            let response = require_success(response)
                .await
                .map_err(|error| self.unavailable(error.message().unwrap_or_default()))?;
            let body = response.into_body().store_all_limited(RESPONSE_BYTES_MAX).await;
            body.ok()
                .and_then(|body| serde_json::from_slice(&body).ok())
                .ok_or_else(|| self.unavailable("invalid response"))
        };
        RealEnv.timeout(QUERY_TIMEOUT, query).await.ok_or_else(|| self.unavailable("timeout"))?
    }

    pub async fn send(
        self: &Arc<Self>,
        request: &Request,
        purpose: Purpose,
        mut body: Body,
    ) -> S3Result<HttpResponse> {
        let is_copy = matches!(purpose, Purpose::Forward) && request.header(COPY_SOURCE).is_some();
        let timeout = if is_copy { COPY_TIMEOUT } else { RESPONSE_TIMEOUT };
        let progress = Arc::new(Notify::new());
        if !http_body::Body::is_end_stream(&body) {
            let progress = progress.clone();
            body = transfer::body(relay(body).inspect_ok(move |_| progress.notify_one()));
        }
        let outgoing = self.build(request, purpose, body).map_err(S3Error::internal_error)?;
        let stalled =
            async { while RealEnv.timeout(timeout, progress.notified()).await.is_some() {} };
        let response = tokio::select! {
            response = self.client.request(outgoing) => response,
            () = stalled => return Err(self.unavailable("timeout")),
        };
        let response = response.map_err(|error| self.unavailable(&with_causes(&error)))?;
        let peer = self.clone();
        let aborted = move |_| peer.unavailable("the response is incomplete; see the peer's log");
        Ok(response.map(|body| transfer::body(relay(body.into()).map_err(aborted))))
    }

    fn build(
        &self,
        request: &Request,
        purpose: Purpose,
        body: Body,
    ) -> http::Result<s3s::HttpRequest> {
        let mut outgoing = http::Request::new(body);
        let mut target = "/";
        if !matches!(purpose, Purpose::Locate(_)) {
            // The signature can cover any header, so all of them stay, including `Host`.
            *outgoing.method_mut() = request.head.method.clone();
            *outgoing.headers_mut() = request.head.headers.clone();
            target = request.head.uri.path_and_query().map_or("/", |target| target.as_str());
        }
        *outgoing.uri_mut() = self.endpoint.url(target)?;
        let header =
            PeerRequest { region: self.own_region.clone(), source_ip: request.source_ip, purpose };
        let mut secret: HeaderValue = self.secret.0.as_bytes().try_into()?;
        secret.set_sensitive(true);
        outgoing
            .headers_mut()
            .insert(PEER_HEADER, serde_json::json!(header).to_string().as_bytes().try_into()?);
        outgoing.headers_mut().insert(SECRET_HEADER, secret);
        Ok(outgoing)
    }

    fn unavailable(&self, problem: &str) -> S3Error {
        let region = &self.region;
        if let Some(suppressed) =
            self.log_limit.allow(RealEnv.boot_now()).map(std::num::NonZero::new)
        {
            tracing::warn!(suppressed, "a request to the peer in {region} failed: {problem}");
        }
        s3_error!(
            ServiceUnavailable,
            "The request needs the S3 server of {region}, which is unavailable. Retry later."
        )
    }
}

/// Passes a body on, and fails if it stalls.
fn relay(body: Body) -> impl futures_util::Stream<Item = S3Result<bytes::Bytes>> {
    stream::try_unfold(body, |mut body| async {
        Ok(receive(&mut body).await?.map(|bytes| (bytes, body)))
    })
}

/// Turns the error response of a peer into the same error.
pub async fn require_success(mut response: HttpResponse) -> S3Result<HttpResponse> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = response.body_mut().store_all_limited(RESPONSE_BYTES_MAX).await.unwrap_or_default();
    Err(match quick_xml::de::from_reader(&*body) {
        Ok(RemoteError { code, message }) => custom(status, &code, message),
        Err(_) => s3_error!(ServiceUnavailable, "The server of another Region returned {status}."),
    })
}
