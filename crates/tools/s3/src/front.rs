//! Every step of a request before its handler: parse, authorize, forward, verify the body.
//!
//! `s3s` verifies signatures with the caller's secret, which only Keyward has. So Keyward verifies
//! the signature here, and `s3s` gets the request without it.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, EXPECT};
use http::{HeaderValue, StatusCode};
use keyward_env::{Env, RealEnv};
use keyward_sigv4::{canonical_query, encode_path};
use s3s::access::{S3Access, S3AccessContext};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{Body, HttpRequest, HttpResponse, S3Error, S3Result, s3_error};
use tracing::Instrument;

use crate::api::{self, Api, Call};
use crate::config::{Config, StartError, unusable};
use crate::encryption::Keys;
use crate::error::{no_such_bucket, not_implemented};
use crate::format::random_id;
use crate::keyward::{Keyward, Permission};
use crate::limits::{Budget, Connection};
use crate::operations::{COPY_SOURCE, EXPECTED_OWNER, Level};
use crate::payload::{DOCUMENT_BYTES, read_document};
use crate::peers::{PeerRequest, Peers, Purpose};
use crate::request::{Request, arn};
use crate::store::{Bucket, DefaultEncryption, Object, Pairs, Store, Upload};
use crate::xml;

pub struct Server {
    pub region: String,
    pub store: Arc<Store>,
    pub keyward: Arc<Keyward>,
    pub keys: Keys,
    pub peers: Peers,
    /// The default encryption of a bucket whose owner has set none.
    pub initial_encryption: Option<DefaultEncryption>,
    documents: Budget,
    s3: S3Service,
}

impl Server {
    pub fn open(config: &Config) -> Result<Self, StartError> {
        let keyward = Arc::new(Keyward::new(config)?);
        let mut s3 = S3ServiceBuilder::new(Api);
        // `s3s` checks access only if it has a provider of secrets. This provider has none.
        s3.set_auth(s3s::auth::SimpleAuth::new());
        s3.set_access(SameOperation);
        let aes256 = DefaultEncryption { key_id: None, bucket_key: false, is_aes256: true };
        let initial_encryption = config.encrypt_new_buckets.then_some(aes256);
        let lifetime = Duration::from_secs(config.bucket_key_seconds);
        Ok(Self {
            region: config.region.clone(),
            keys: Keys::new(keyward.clone(), lifetime, initial_encryption.clone()),
            keyward,
            peers: Peers::new(config)?,
            initial_encryption,
            store: Store::open(&config.data)
                .and_then(|store| store.limit(&config.account_bytes).map(|()| store))
                .map_err(|error| unusable(&config.data, error))?,
            documents: Budget::new(DOCUMENT_BYTES),
            s3: s3.build(),
        })
    }

    /// Wipes expired keys and sessions, also while the server is idle.
    pub async fn expire_secrets(self: Arc<Self>) {
        loop {
            RealEnv.sleep(Duration::from_secs(1)).await;
            self.keys.remove_expired(RealEnv.boot_now());
            self.keyward.remove_expired(RealEnv.boot_now());
        }
    }

    pub async fn respond(self: Arc<Self>, request: HttpRequest, address: IpAddr) -> HttpResponse {
        let id = random_id();
        // The query of a presigned URL is a secret.
        let path = request.uri().path();
        let span = tracing::error_span!("request", id, method = %request.method(), path);
        let has_body = !http_body::Body::is_end_stream(request.body());
        let expects_continue = request.headers().contains_key(EXPECT);
        let result = self.route(request, address).instrument(span.clone()).await;
        let mut response = result.or_else(S3Error::to_http_response).unwrap_or_else(|_| {
            let mut response = HttpResponse::default();
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            response
        });
        finish_xml(&mut response, &id);
        tracing::debug!(parent: &span, %address, status = response.status().as_u16());
        // After an error, a part of the body may be unread. Without a body, hyper sends no
        // `100 Continue`, and botocore then misreads the next response on the connection.
        let must_close = if has_body { !response.status().is_success() } else { expects_continue };
        let headers = response.headers_mut();
        if must_close {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }
        headers.entry("x-amz-request-id").or_insert(id.parse().expect("hexadecimal digits"));
        // A backup job finds out from it that this bucket would be lost with its Region.
        if let Ok(region) = self.region.parse() {
            headers.entry(keyward_model::S3_REGION_HEADER).or_insert(region);
        }
        response
    }

    async fn route(
        self: &Arc<Self>,
        request: HttpRequest,
        address: IpAddr,
    ) -> S3Result<HttpResponse> {
        let (mut head, body) = request.into_parts();
        let peer = self.peers.authenticate(&mut head.headers)?;
        if peer.is_some() {
            Connection::mark_authenticated(&head);
        }
        let parse = |source_ip| Request::parse(head, source_ip).map(Arc::new);
        let Some(PeerRequest { source_ip, purpose, .. }) = peer else {
            return self.serve(parse(address)?, body, true).await;
        };
        let json = match purpose {
            Purpose::Forward => return self.serve(parse(source_ip)?, body, false).await,
            Purpose::ReadSource => return api::serve_source(self, &parse(source_ip)?).await,
            // A claim ends after its bucket is stored, so this order misses neither.
            Purpose::Locate(name) => serde_json::json!(
                self.peers.is_claimed(&name) || self.bucket(&name).await?.is_some()
            ),
            Purpose::ListBuckets => {
                let request = parse(source_ip)?;
                if request.operation.level != Level::Service {
                    return Err(s3_error!(AccessDenied, "The caller did not ask for its buckets."));
                }
                serde_json::json!(self.authorize(request, None).await?.own_buckets().await?)
            }
        };
        Ok(HttpResponse::new(json.to_string().into()))
    }

    pub async fn bucket(&self, name: &str) -> S3Result<Option<Bucket>> {
        let name = name.to_owned();
        self.store.run(move |store| store.get(&name)).await
    }

    async fn serve(
        self: &Arc<Self>,
        request: Arc<Request>,
        body: Body,
        can_forward: bool,
    ) -> S3Result<HttpResponse> {
        let creates_bucket = request.operation.name == "CreateBucket";
        let needs_bucket = request.operation.level != Level::Service && !creates_bucket;
        let bucket = if needs_bucket { self.bucket(&request.bucket).await? } else { None };
        if needs_bucket && bucket.is_none() {
            self.keyward.authenticate(&request).await?;
            if !can_forward {
                return Err(no_such_bucket());
            }
            return self.peers.send(&request.bucket, &request, Purpose::Forward, body).await;
        }
        let call = self.authorize(request.clone(), bucket).await?;
        if request.operation.is_upload() {
            return self.dispatch(call, body).await;
        }
        let (body, _permits) = read_document(&request, body, &call.caller, &self.documents).await?;
        if creates_bucket && let Some(peer) = call.creating_peer(&body, can_forward)? {
            return peer.send(&request, Purpose::Forward, body.into()).await;
        }
        if let Some(response) = call.constant().await {
            return response;
        }
        let body = match request.operation.name {
            "PutBucketPolicy" => body,
            "PutBucketEncryption" => xml::without_blocked_types(xml::normalize(&body)?)?.into(),
            _ => xml::normalize(&body)?.into(),
        };
        xml::check_children(request.operation.name, &String::from_utf8_lossy(&body))?;
        let response = self.dispatch(call, body.clone().into()).await?;
        if response.status() == StatusCode::BAD_REQUEST {
            xml::explain(request.operation.name, &body)?;
        }
        Ok(response)
    }

    /// Returns the upload that a request names, and its condition keys. These remain after the
    /// upload is completed.
    async fn find_upload(
        &self,
        request: &Request,
        bucket: Option<&Bucket>,
    ) -> S3Result<(Option<Upload>, Option<Pairs>)> {
        let Some((bucket, id)) = bucket.zip(request.parameter("uploadId").map(str::to_owned))
        else {
            return Ok((None, None));
        };
        let (upload, object) =
            (bucket.upload_row(&request.key, &id), bucket.object_row(&request.key));
        let find = move |store: &Arc<Store>| {
            if let Some(upload) = store.get::<Upload>(&upload)? {
                let conditions = upload.conditions.clone();
                return Ok((Some(upload), Some(conditions)));
            }
            let completed = store.get::<Object>(&object)?.and_then(|object| object.upload);
            Ok((None, completed.filter(|upload| upload.id == id).map(|upload| upload.conditions)))
        };
        self.store.run(find).await
    }

    async fn authorize(
        self: &Arc<Self>,
        request: Arc<Request>,
        bucket: Option<Bucket>,
    ) -> S3Result<Call> {
        let (upload, conditions) = self.find_upload(&request, bucket.as_ref()).await?;
        let conditions = conditions.unwrap_or_else(|| request.conditions());
        let resources = &[arn(&request.bucket, &request.key)];
        let permission = |action| Permission {
            action,
            resources,
            bucket: bucket.as_ref(),
            conditions: &conditions,
        };
        // This handler authorizes each key in the body, and only then checks the owner.
        if request.operation.name == "DeleteObjects" {
            let caller = self.keyward.authenticate(&request).await?;
            return Ok(Call::new(self.clone(), request, caller, bucket, None));
        }
        let caller = self.keyward.authorize(&request, permission(request.operation.action)).await?;
        // A conditional write reveals the ETag, so it also needs permission to read.
        if !request.head.method.is_safe() && request.header("if-match").is_some() {
            self.keyward.authorize(&request, permission("s3:GetObject")).await?;
        }
        let owner = bucket.as_ref().map_or(&caller.account, |bucket| &bucket.owner);
        api::check_owner(&request, EXPECTED_OWNER, owner)?;
        Ok(Call::new(self.clone(), request, caller, bucket, upload))
    }

    /// Passes an authorized request to `s3s`, which decodes its query and XML, and calls [`Api`].
    /// Handlers read headers from [`Request`], as authorization does.
    async fn dispatch(&self, call: Call, body: Body) -> S3Result<HttpResponse> {
        let Request { head, bucket, key, query, .. } = &*call.request;
        // With the canonical forms, `s3s` cannot decode a name differently.
        let path = format!("/{bucket}{}{key}", if key.is_empty() { "" } else { "/" });
        let uri = format!("{}?{}", encode_path(&path), canonical_query(query));
        let mut inner = http::Request::builder().method(&head.method).uri(uri);
        if call.request.header(COPY_SOURCE).is_some() {
            let (bucket, key) = call.request.copy_source()?;
            inner = inner.header(COPY_SOURCE, encode_path(&format!("{bucket}/{key}")));
        }
        if let Some(document) = body.bytes() {
            inner = inner.header(CONTENT_LENGTH, document.len());
        }
        let inner = inner.extension(Arc::new(call)).body(body).map_err(S3Error::internal_error)?;
        let mut response = self.s3.call(inner).await.map_err(|error| {
            tracing::error!("failed to encode a response: {error:?}");
            s3_error!(InternalError)
        })?;
        if response.status() == StatusCode::OK && response.headers().contains_key(CONTENT_RANGE) {
            *response.status_mut() = StatusCode::PARTIAL_CONTENT;
        }
        Ok(response)
    }
}

/// Applies [`xml::finish`] to the XML that this server has written. The content of an object and the
/// response of a peer are streams, and stay as they are.
fn finish_xml(response: &mut HttpResponse, request_id: &str) {
    let is_xml = response.headers().get(CONTENT_TYPE).is_some_and(|name| name == "application/xml");
    if let Some(body) = response.body().bytes().filter(|body| is_xml && !body.is_empty()) {
        *response.body_mut() = xml::finish(&String::from_utf8_lossy(&body), request_id).into();
    }
}

/// Rejects a request unless `s3s` has chosen the operation that was authorized.
struct SameOperation;

#[async_trait::async_trait]
impl S3Access for SameOperation {
    async fn check(&self, context: &mut S3AccessContext<'_>) -> S3Result {
        let authorized =
            context.extensions_mut().get::<Arc<Call>>().map(|call| call.request.operation.name);
        if authorized == Some(context.s3_op().name()) {
            Ok(())
        } else {
            Err(not_implemented("this combination of parameters"))
        }
    }
}
