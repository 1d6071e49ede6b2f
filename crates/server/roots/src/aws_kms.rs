//! A root with a key in AWS KMS, or in another Region of Keyward: its options, and the calls Encrypt
//! and Decrypt.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Args;
use keyward_credentials::{Endpoint, Origin, Provider, Service, shown};
use keyward_env::{Env, RealEnv};
use keyward_hsm::{RemoteCall, RemoteKey, RemoteRoot, RootBinding, RootError, RootFuture, RootId};
use keyward_model::root_needs::{NEEDS_HEADER, parse_needs};
use keyward_outgoing::with_retries;
use keyward_terminal::Failure;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::blocking;
use crate::spec::{OpenedRoot, RootOptions};

/// AWS's limit on a ciphertext.
const CIPHERTEXT_BYTES_MAX: usize = 6144;

/// The Regions that the key's Region needs, as it has last said.
pub type Needs = Arc<Mutex<Vec<String>>>;

/// A key in AWS KMS, or in another Region of Keyward.
#[derive(Clone, Debug, Args, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct AwsKmsOptions {
    /// File with mode 0600 for the node's part of the root; created if it does not exist
    #[arg(long, value_name = "FILE")]
    pub path: PathBuf,
    /// ARN of a symmetric key, or of its alias. The root keeps the key that the alias has now
    #[arg(long, value_name = "ARN")]
    pub key_arn: String,
    /// URL of the service [default: that of AWS KMS in the key's Region]
    #[arg(long, value_name = "URL")]
    pub kms_endpoint: Option<String>,
    /// Authorities (PEM) of the service's certificate [default: those of the node's host]
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// Credentials file of the AWS CLI, with mode 0600. It is read for each call [default: the
    /// credentials of the node's environment or AWS profile]
    #[arg(long, value_name = "FILE", conflicts_with = "assume_role")]
    pub credentials_file: Option<PathBuf>,
    /// Role that the node assumes with the token of a web identity, instead of credentials
    #[arg(long, value_name = "ARN", requires = "token_file")]
    pub assume_role: Option<String>,
    /// File with that token. It is read for each session
    #[arg(long, value_name = "FILE", requires = "assume_role")]
    pub token_file: Option<PathBuf>,
    /// URL at which the role is assumed [default: --kms-endpoint, or else that of AWS STS]
    #[arg(long, value_name = "URL", requires = "assume_role")]
    pub sts_endpoint: Option<String>,
    /// Timeout of a call to the service, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = blocking::timeout_seconds())]
    #[serde(default = "blocking::timeout_seconds")]
    pub timeout_seconds: u64,
}

/// The parts of the ARN of a key or an alias.
struct Arn<'a> {
    partition: &'a str,
    region: &'a str,
    is_key: bool,
}

impl<'a> Arn<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b":/_-".contains(&byte);
        let parts: Vec<_> = text.splitn(6, ':').collect();
        let ["arn", partition, "kms", region, _, resource] = parts[..] else { return None };
        let is_key = resource.starts_with("key/");
        let is_valid = text.len() <= 512
            && text.bytes().all(is_allowed)
            && !region.is_empty()
            && !region.contains(['/', '_'])
            && (is_key || resource.starts_with("alias/"));
        is_valid.then_some(Self { partition, region, is_key })
    }

    /// Returns the URL of one of AWS's services in this Region.
    fn url_of(&self, service: &str) -> Result<String, Failure> {
        match self.partition {
            "aws" | "aws-us-gov" => Ok(format!("https://{service}.{}.amazonaws.com", self.region)),
            other => Err(Failure::new(format!("the partition {other} needs {service}_endpoint"))),
        }
    }
}

impl AwsKmsOptions {
    fn key(&self) -> Result<KmsKey, Failure> {
        let arn = Arn::parse(&self.key_arn).ok_or_else(|| {
            Failure::new(
                "key_arn must be the ARN of a key or an alias, such as \
                 arn:aws:kms:us-east-1:111122223333:alias/keyward-root",
            )
        })?;
        let endpoint = |service, url: Option<&String>| {
            let url = url.map_or_else(|| arn.url_of(service), |url| Ok(url.clone()))?;
            let endpoint = Endpoint::new(&url, self.ca_file.clone(), "ca_file");
            let endpoint =
                endpoint.map_err(|why| Failure::new(format!("{service}_endpoint {why}")))?;
            Ok::<_, Failure>(
                endpoint.with_agent(concat!("keyward-root/", env!("CARGO_PKG_VERSION"))),
            )
        };
        let sts = self.sts_endpoint.as_ref();
        let (origin, sts) = match (&self.credentials_file, &self.assume_role, &self.token_file) {
            (file, None, None) if sts.is_none() => {
                (file.clone().map_or(Origin::Ambient, Origin::NodeFile), None)
            }
            (None, Some(role), Some(token_file)) => {
                let (role, token_file) = (role.clone(), token_file.clone());
                let origin = Origin::WebIdentity { role, token_file, session_name: "keyward-root" };
                (origin, Some(endpoint("sts", sts.or(self.kms_endpoint.as_ref()))?))
            }
            _ => {
                return Err(Failure::new(
                    "assume_role and token_file need each other, and exclude credentials_file; \
                     sts_endpoint needs them",
                ));
            }
        };
        let (endpoint, region) =
            (endpoint("kms", self.kms_endpoint.as_ref())?, arn.region.to_owned());
        let own = Some(endpoint.clone()).filter(|it| !it.is_at_aws());
        let credentials =
            Provider::new(origin, Service { endpoint: own, sts, region: region.clone() });
        Ok(KmsKey {
            path: self.path.clone(),
            named: self.key_arn.clone(),
            region,
            endpoint,
            credentials,
            timeout: blocking::timeout(self.timeout_seconds)?,
            needs: Needs::default(),
        })
    }
}

impl RootOptions for AwsKmsOptions {
    fn open(&self, create: bool, allow_unlocked: bool) -> Result<OpenedRoot, Failure> {
        let key = Arc::new(self.key()?);
        let (path, entropy, needs) = (&self.path, RealEnv.entropy(), Arc::clone(&key.needs));
        let opened = match create && !path.exists() {
            true => blocking::open(RemoteRoot::create(path, key, entropy, allow_unlocked)),
            false => blocking::open(RemoteRoot::open(path, key, entropy, allow_unlocked)),
        };
        Ok(OpenedRoot { needs: Some(needs), ..opened? })
    }

    fn paths(&mut self) -> Vec<&mut PathBuf> {
        let optional = [&mut self.ca_file, &mut self.credentials_file, &mut self.token_file];
        std::iter::once(&mut self.path).chain(optional.into_iter().flatten()).collect()
    }

    fn location(&self) -> String {
        format!("{}, {}", self.key_arn, self.path.display())
    }

    fn new_file(&self) -> Option<&Path> {
        Some(&self.path)
    }
}

struct KmsKey {
    /// The root's file.
    path: PathBuf,
    /// The value of the option `key_arn`.
    named: String,
    region: String,
    endpoint: Endpoint,
    credentials: Provider,
    timeout: Duration,
    needs: Needs,
}

const RETRY_PAUSES_MS: [u64; 3] = [50, 150, 450];

fn error_code(members: &Value) -> Option<&str> {
    members["__type"].as_str()?.rsplit('#').next()
}

/// Returns whether a response is a transient error: throttling, or a server error.
fn passes(status: u16, body: &[u8]) -> bool {
    matches!(status, 429 | 500 | 502..=504)
        || error_code(&serde_json::from_slice(body).unwrap_or_default())
            == Some("ThrottlingException")
}

/// Returns the fix for an error of KMS.
fn advice(code: &str, message: &str) -> &'static str {
    match code {
        "InvalidSignatureException" if message.contains("scoped to") => {
            "check that kms_endpoint serves the Region in key_arn"
        }
        "DisabledException" => "enable the key",
        "KMSInvalidStateException" => "cancel the key's deletion, and enable it",
        "NotFoundException" => "check key_arn and kms_endpoint",
        "InvalidKeyUsageException" => "choose a symmetric encryption key",
        "AccessDeniedException" => "allow the caller kms:Encrypt and kms:Decrypt on the key",
        "InvalidSignatureException" => "check the secret of the credentials, and this node's clock",
        "UnrecognizedClientException" | "ExpiredTokenException" | "IncompleteSignature" => {
            "check the credentials"
        }
        _ => "check that the service is healthy",
    }
}

impl KmsKey {
    fn failed(&self, why: &str) -> RootError {
        RootError::Unavailable(format!("{}: {why}", self.endpoint))
    }

    fn malformed(&self) -> RootError {
        self.failed("the response is not that of a key service: check kms_endpoint")
    }

    /// Calls an operation with the key `key`, and returns the members of its response.
    async fn call(
        &self,
        operation: &str,
        key: &str,
        (root, aad): (&RootId, &[u8]),
        (member, bytes): (&str, &[u8]),
    ) -> Result<Value, RootError> {
        let aad = hex::encode(digest(&SHA256, aad));
        let context = json!({ "keyward:root": root.as_str(), "keyward:aad-sha256": aad });
        let body =
            json!({ "KeyId": key, "EncryptionContext": context, member: BASE64.encode(bytes) });
        let attempt = || async {
            let keys = self.credentials.keys().await.map_err(|error| error.to_string())?;
            let body = body.to_string();
            let head = self.endpoint.head("application/x-amz-json-1.1");
            let head = head.header("x-amz-target", format!("TrentService.{operation}"));
            let head =
                keys.sign(head.header(NEEDS_HEADER, "?"), ("kms", &self.region), body.as_bytes());
            let head = head.map_err(|error| error.to_string())?;
            Ok::<_, String>((keys, self.endpoint.send(head, body.into()).await?))
        };
        let exchange = with_retries(&RETRY_PAUSES_MS, attempt, |outcome| {
            outcome.as_ref().is_ok_and(|(_, (head, body))| passes(head.status.as_u16(), body))
        });
        let Some(exchanged) = RealEnv.timeout(self.timeout, exchange).await else {
            let seconds = self.timeout.as_secs();
            return Err(self.failed(&format!("no response within {seconds} s: check the network")));
        };
        let (keys, (head, body)) = exchanged.map_err(RootError::Unavailable)?;
        let members: Value = serde_json::from_slice(&body).unwrap_or_default();
        if head.status.is_success() {
            let needs = head.headers.get(NEEDS_HEADER).and_then(|value| value.to_str().ok());
            *self.needs.lock() = parse_needs(needs.unwrap_or_default());
            return Ok(members);
        }
        let Some(code) = error_code(&members) else {
            let status = head.status.as_u16();
            return Err(self.failed(&format!("HTTP status {status}: check that KMS serves there")));
        };
        match code {
            "InvalidCiphertextException" | "IncorrectKeyException" => {
                return Err(RootError::UnwrapFailed(root.clone()));
            }
            "UnrecognizedClientException" | "ExpiredTokenException" => self.credentials.forget(),
            _ => {}
        }
        let message = members["message"].as_str().or(members["Message"].as_str());
        let [name, message] =
            [code, message.unwrap_or_default()].map(|it| shown(it, &keys.secrets()));
        let advice = advice(code, &message);
        Err(self.failed(&format!("{operation} fails with {name}: {advice} ({message})")))
    }

    /// Calls an operation with the key that the root is bound to, and returns the member `result`.
    async fn call_bound(
        &self,
        operation: &str,
        RemoteCall { binding, root, aad }: RemoteCall<'_>,
        input: (&str, &[u8]),
        result: &str,
    ) -> Result<Vec<u8>, RootError> {
        let (Some(named), Some(key)) = (binding.get("named"), binding.get("key_arn")) else {
            let what = "`named` or `key_arn` is missing".to_owned();
            return Err(RootError::Params { path: self.path.clone(), what });
        };
        if ![named, key].contains(&&self.named) {
            return Err(RootError::Unavailable(format!(
                "{} belongs to the key {key}: set key_arn back, and choose another key with \
                 `keyward root rotate` and a new path",
                self.path.display()
            )));
        }
        let members = self.call(operation, key, (root, aad), input).await?;
        let bytes = members[result].as_str().and_then(|text| BASE64.decode(text).ok());
        let bytes = bytes.filter(|bytes| (1..=CIPHERTEXT_BYTES_MAX).contains(&bytes.len()));
        bytes.filter(|_| members["KeyId"] == **key).ok_or_else(|| self.malformed())
    }
}

impl RemoteKey for KmsKey {
    /// Learns the key's ARN from Encrypt, so that the caller needs no further permission.
    fn bind<'a>(&'a self, root: &'a RootId) -> RootFuture<'a, RootBinding> {
        Box::pin(async move {
            let members =
                self.call("Encrypt", &self.named, (root, b""), ("Plaintext", &[0])).await?;
            let is_key = |arn: &&str| Arn::parse(arn).is_some_and(|arn| arn.is_key);
            let key = members["KeyId"].as_str().filter(is_key).ok_or_else(|| self.malformed())?;
            Ok([("named".into(), self.named.clone()), ("key_arn".into(), key.into())].into())
        })
    }

    fn encrypt<'a>(&'a self, call: RemoteCall<'a>, inner: &'a [u8]) -> RootFuture<'a, Vec<u8>> {
        Box::pin(self.call_bound("Encrypt", call, ("Plaintext", inner), "CiphertextBlob"))
    }

    fn decrypt<'a>(&'a self, call: RemoteCall<'a>, outer: &'a [u8]) -> RootFuture<'a, Vec<u8>> {
        Box::pin(self.call_bound("Decrypt", call, ("CiphertextBlob", outer), "Plaintext"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_endpoint_comes_from_the_arn_and_stays_at_aws() {
        let url = |arn| Arn::parse(arn).map(|arn| arn.url_of("kms").ok());
        let expected = "https://kms.us-east-1.amazonaws.com".to_owned();
        assert_eq!(url("arn:aws:kms:us-east-1:111122223333:alias/a/b"), Some(Some(expected)));
        assert_eq!(url("arn:aws-cn:kms:cn-north-1:111122223333:key/1"), Some(None));
        for arn in
            ["alias/a", "arn:aws:kms::1:key/1", "arn:aws:kms:a/b:1:key/1", "arn:aws:s3:a:1:key/1"]
        {
            assert_eq!(url(arn), None, "{arn}");
        }
    }

    #[test]
    fn fuzz_arns_of_aws_roots() {
        let samples = ["arn:aws:kms:eu-west-1:111122223333:key/a", "arn:aws-us-gov:kms:a::alias/b"];
        crate::fuzz::fuzz(&samples, |bytes| {
            let text = String::from_utf8_lossy(bytes);
            let Some(Ok(url)) = Arn::parse(&text).map(|arn| arn.url_of("kms")) else {
                return false;
            };
            let region = url.strip_prefix("https://kms.").unwrap().strip_suffix(".amazonaws.com");
            assert!(
                region.unwrap().bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
            );
            true
        });
    }
}
