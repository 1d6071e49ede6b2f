//! Signs, sends and repeats the requests to an S3-compatible store. Follows no redirect.

use std::cell::RefCell;
use std::fmt;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST, IF_NONE_MATCH};
use http::uri::Authority;
use http::{Method, StatusCode};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use keyward_credentials::{CredentialsError, Keys, Provider, shown};
use keyward_env::{Env, RealEnv};
use keyward_model::describe;
use keyward_outgoing::{
    Body, BodyError, Client, Limits, Reach, Reply, SendError, Server, Trust, is_untrusted,
    with_retries,
};
use keyward_sigv4::{Query, Signer, canonical_query, encode_path, sha256_digits};
use md5::{Digest, Md5};
use ring::digest::{Context, SHA256};
use serde::Deserialize;

/// The pauses before the second attempt and the later ones.
const PAUSES_MS: [u64; 3] = [200, 800, 2000];
const PIECE_BYTES: u64 = 64 << 10;
const ERROR_BYTES_MAX: u64 = 64 << 10;

pub(super) struct Endpoint {
    pub(super) url: String,
    host: String,
    region: String,
    credentials: Provider,
    timeout: Duration,
    client: Client,
    /// The Region of Keyward's S3 server, if that has given the last successful response.
    pub(super) serving_region: RefCell<Option<String>>,
}

/// The content of a request. The store checks it against the hash.
pub(super) struct Upload {
    file: Arc<File>,
    pub(super) bytes: u64,
    pub(super) sha256: String,
    /// The body's MD5, in base64. A bucket with Object Lock demands a checksum, and all stores
    /// support this one.
    md5: String,
}

pub(super) struct Request<'a> {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) query: Query,
    pub(super) upload: Option<&'a Upload>,
    /// Whether the request must not replace an object.
    pub(super) if_new: bool,
    pub(super) headers: &'a [(&'static str, String)],
}

/// Where a response goes, and its largest size.
#[derive(Clone, Copy)]
pub(super) enum Sink<'a> {
    Memory(u64),
    File(&'a File, u64),
    /// Memory, which keeps only this many bytes from the start. A store may ignore a range, and
    /// send more.
    Start(u64),
}

pub(super) enum Error {
    Credentials(CredentialsError),
    Network(String),
    Certificate(String),
    Rejected(StatusCode, Rejection),
    /// The response is not a valid S3 response.
    Invalid(String),
    Disk(io::Error),
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Rejection {
    code: String,
    message: String,
}

impl Request<'_> {
    pub(super) const fn new(method: Method, path: String) -> Self {
        Self { method, path, query: Query::new(), upload: None, if_new: false, headers: &[] }
    }
}

/// Returns the pieces of a file, with the offset at which each ends.
fn pieces(file: Arc<File>, bytes: u64) -> impl Iterator<Item = io::Result<(Vec<u8>, u64)>> {
    (0..bytes).step_by(PIECE_BYTES as usize).map(move |start| {
        let end = bytes.min(start + PIECE_BYTES);
        let mut piece = vec![0; (end - start) as usize];
        file.read_exact_at(&mut piece, start).map(|()| (piece, end))
    })
}

impl Upload {
    pub(super) fn of(file: &File) -> io::Result<Self> {
        let (file, bytes) = (Arc::new(file.try_clone()?), file.metadata()?.len());
        let (mut hash, mut md5) = (Context::new(&SHA256), Md5::new());
        for piece in pieces(Arc::clone(&file), bytes) {
            let (piece, _) = piece?;
            hash.update(&piece);
            md5.update(&piece);
        }
        let md5 = BASE64_STANDARD.encode(md5.finalize());
        Ok(Self { file, bytes, sha256: hex::encode(hash.finish()), md5 })
    }

    fn body(&self, sent: Arc<AtomicU64>) -> Body {
        let frames = pieces(Arc::clone(&self.file), self.bytes).map(move |piece| {
            piece.map(|(piece, end)| {
                sent.store(end, Ordering::Relaxed);
                Frame::data(Bytes::from(piece))
            })
        });
        StreamBody::new(futures_util::stream::iter(frames)).boxed()
    }
}

impl Endpoint {
    pub(super) fn new(
        (scheme, host): (&str, &str),
        region: &str,
        credentials: Provider,
        roots: Trust,
        timeout: Duration,
    ) -> Self {
        let tls = scheme
            .eq_ignore_ascii_case("https")
            .then(|| Arc::new(roots.tls().with_no_client_auth()));
        let authority = host.parse::<Authority>().ok();
        let (name, port) = authority.as_ref().map_or((host, None), |it| (it.host(), it.port_u16()));
        let port = port.unwrap_or(if tls.is_some() { 443 } else { 80 });
        let server = Server {
            host: name.trim_matches(['[', ']']).to_owned(),
            port,
            tls,
            reach: Reach::Named,
        };
        let client = Client::new(server, Limits { buffer_bytes: 512 << 10, ..Limits::USUAL });
        let (url, host, region) =
            (format!("{scheme}://{host}"), host.to_owned(), region.to_owned());
        Self { url, host, region, credentials, timeout, client, serving_region: RefCell::default() }
    }

    /// Returns the body of the response, unless that goes to a file.
    pub(super) async fn send(
        &self,
        request: &Request<'_>,
        sink: Sink<'_>,
    ) -> Result<Vec<u8>, Error> {
        with_retries(
            &PAUSES_MS,
            || self.attempt(request, sink),
            |it| it.as_ref().is_err_and(Error::is_temporary),
        )
        .await
    }

    fn sign(
        &self,
        keys: &Keys,
        request: &Request<'_>,
        body: Body,
    ) -> Result<http::Request<Body>, http::Error> {
        let (path, query) = (encode_path(&request.path), canonical_query(&request.query));
        let hash = match request.upload {
            Some(upload) => upload.sha256.as_bytes().to_vec(),
            None => sha256_digits(b"").to_vec(),
        };
        let mut head = http::Request::builder()
            .method(&request.method)
            .uri(format!("{path}{}{query}", if query.is_empty() { "" } else { "?" }))
            .header(HOST, &self.host)
            .header("x-amz-content-sha256", &*hash);
        let Keys { id, secret, token } = keys;
        if let Some(token) = token {
            head = head.header("x-amz-security-token", token.as_str());
        }
        if let Some(upload) = request.upload {
            head = head.header("content-md5", &upload.md5);
        }
        for (name, value) in request.headers {
            head = head.header(*name, value);
        }
        if request.if_new {
            head = head.header(IF_NONE_MATCH, "*");
        }
        let (mut head, body) = head.body(body)?.into_parts();
        let signer = Signer { access_key_id: id, secret, region: &self.region, service: "s3" };
        signer.sign_resource(&mut head, (&path, &query), &hash, RealEnv.wall_now_ms() / 1000)?;
        if let Some(upload) = request.upload {
            head.headers.insert(CONTENT_LENGTH, upload.bytes.into());
        }
        Ok(http::Request::from_parts(head, body))
    }

    async fn attempt(&self, request: &Request<'_>, sink: Sink<'_>) -> Result<Vec<u8>, Error> {
        let sent = Arc::new(AtomicU64::new(0));
        let body = request.upload.map_or_else(Body::default, |upload| upload.body(sent.clone()));
        let keys = self.credentials.keys().await.map_err(Error::Credentials)?;
        let signed = self.sign(&keys, request, body).map_err(|e| Error::Invalid(e.to_string()))?;
        let (mut response, mut seen) = (pin!(self.client.send(signed)), 0);
        let mut reply = loop {
            if let Some(response) = RealEnv.timeout(self.timeout, &mut response).await {
                break response.map_err(|error| Error::of_connection(&error))?;
            }
            let now = sent.load(Ordering::Relaxed);
            if std::mem::replace(&mut seen, now) == now {
                return Err(self.timed_out());
            }
        };
        let status = reply.head.status;
        let region = reply.head.headers.get(keyward_model::S3_REGION_HEADER);
        let region = region.and_then(|it| Some(it.to_str().ok()?.to_owned()));
        let body = self
            .receive(
                &mut reply,
                if status.is_success() { sink } else { Sink::Memory(ERROR_BYTES_MAX) },
            )
            .await;
        // A store can reject an upload before it has all of it.
        let is_cut = |bytes: &Vec<u8>| matches!(sink, Sink::Start(end) if bytes.len() as u64 > end);
        if (status.is_success() || request.upload.is_none()) && !body.as_ref().is_ok_and(is_cut) {
            reply.keep();
        }
        if status.is_success() {
            self.serving_region.replace(region);
            return body;
        }
        let error = Error::Rejected(status, rejection(&body.unwrap_or_default(), &keys.secrets()));
        if error.is_code("ExpiredToken") {
            self.credentials.forget();
        }
        Err(error)
    }

    async fn receive(&self, reply: &mut Reply, sink: Sink<'_>) -> Result<Vec<u8>, Error> {
        let limit = match sink {
            Sink::Memory(limit) | Sink::File(_, limit) => limit,
            Sink::Start(_) => u64::MAX,
        };
        let (mut bytes, mut length) = (Vec::new(), 0);
        if let Sink::File(file, _) = sink {
            file.set_len(0).map_err(Error::Disk)?;
        }
        while let Some(piece) = RealEnv
            .timeout(self.timeout, reply.piece(limit))
            .await
            .ok_or_else(|| self.timed_out())??
        {
            match sink {
                Sink::Memory(_) | Sink::Start(_) => bytes.extend_from_slice(&piece),
                Sink::File(file, _) => file.write_all_at(&piece, length).map_err(Error::Disk)?,
            }
            length += piece.len() as u64;
            if matches!(sink, Sink::Start(end) if length > end) {
                break;
            }
        }
        Ok(bytes)
    }

    fn timed_out(&self) -> Error {
        Error::Network(format!("no progress for {} s", self.timeout.as_secs()))
    }
}

fn rejection(body: &[u8], secrets: &[&str]) -> Rejection {
    let Rejection { code, message } = quick_xml::de::from_reader(body).unwrap_or_default();
    Rejection { code: shown(&code, secrets), message: shown(&message, secrets) }
}

impl From<BodyError> for Error {
    fn from(error: BodyError) -> Self {
        match error {
            BodyError::Broken(error) => Self::Network(describe(&error)),
            BodyError::TooLong(_) => Self::Invalid(error.to_string()),
        }
    }
}

impl Error {
    fn of_connection(error: &SendError) -> Self {
        match error {
            SendError::Open(error) if is_untrusted(error) => Self::Certificate(describe(error)),
            error => Self::Network(describe(error)),
        }
    }

    pub(super) fn is_status(&self, wanted: u16) -> bool {
        matches!(self, Self::Rejected(status, _) if *status == wanted)
    }

    pub(super) fn is_code(&self, wanted: &str) -> bool {
        matches!(self, Self::Rejected(_, rejection) if rejection.code == wanted)
    }

    /// Returns whether the store lacks a feature. Stores differ in the status that they send for that.
    pub(super) fn is_not_implemented(&self) -> bool {
        self.is_status(501) || self.is_code("NotImplemented")
    }

    pub(super) fn is_temporary(&self) -> bool {
        matches!(self, Self::Network(_) | Self::Credentials(CredentialsError::Unavailable(_)))
            || [408, 429, 500, 502, 503, 504].into_iter().any(|status| self.is_status(status))
            || ["RequestTimeout", "ConditionalRequestConflict"]
                .iter()
                .any(|code| self.is_code(code))
    }

    pub(super) fn hint(&self) -> &'static str {
        let (status, code) = match self {
            Self::Network(_) => {
                return "check --s3-endpoint with its port and http:// or https://, and that the \
                        store is running";
            }
            Self::Certificate(_) => {
                return "pass the store's authority with --s3-ca, and use a name that its \
                        certificate has";
            }
            Self::Credentials(_) => {
                return "correct the credentials (AWS_PROFILE, or --s3-credentials)";
            }
            Self::Invalid(_) => return "check that --s3-endpoint is an S3-compatible store",
            Self::Disk(_) => return "free some space, or set TMPDIR to another disk",
            Self::Rejected(status, rejection) => (status.as_u16(), rejection.code.as_str()),
        };
        match (status, code) {
            (_, "NoSuchBucket") => "create the bucket, or correct its name",
            (_, crate::store::ARCHIVED) => "restore the object from its archive, and try again",
            (_, "RequestTimeTooSkewed") => "correct this machine's clock",
            (300..=399, _) | (_, "AuthorizationHeaderMalformed") => {
                "pass the bucket's Region with --s3-region, and its endpoint with --s3-endpoint"
            }
            (_, "AccessDenied") => {
                "check the credentials. They need s3:ListBucket and s3:GetObject, to write also \
                 s3:PutObject, for retention s3:DeleteObject, and for versions s3:ListBucketVersions \
                 and s3:GetObjectVersion. If the bucket's policy demands encryption, pass --s3-sse"
            }
            (401 | 403, _) | (_, "ExpiredToken" | "InvalidToken") => {
                "check the credentials (AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
                 --s3-credentials), and --s3-region"
            }
            (429 | 500.., _) => "look at the store's log, and try again later",
            _ => "check that --s3-endpoint is an S3-compatible store, and that it has the bucket",
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Network(why) => write!(f, "the store is unreachable: {why}"),
            Self::Certificate(why) => write!(f, "the store's certificate is not trusted: {why}"),
            Self::Rejected(status, Rejection { code, .. }) if code.is_empty() => {
                write!(f, "the store responds with {status}")
            }
            Self::Rejected(status, Rejection { code, message }) => {
                write!(f, "the store responds with {} {code}: {message}", status.as_u16())
            }
            Self::Credentials(error) => error.fmt(f),
            Self::Invalid(why) => f.write_str(why),
            Self::Disk(error) => write!(f, "cannot write a local file: {error}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_errors_of_object_stores() {
        const SECRET: &str = "never-quoted";
        let sample =
            format!("<Error><Code>NoSuchKey</Code><Message>a&#10;{SECRET}</Message></Error>");
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(2000), &[sample], |bytes| {
            let error = Error::Rejected(StatusCode::NOT_FOUND, rejection(bytes, &[SECRET]));
            let shown = error.to_string();
            assert!(!shown.contains(SECRET) && !shown.contains(char::is_control));
            error.is_code("NoSuchKey")
        });
    }
}
