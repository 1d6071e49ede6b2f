//! Requests with the headers of boto3, and a minimal client for HTTP/1.1 over TLS.

use std::path::Path;
use std::sync::Arc;

use keyward_env::{Env, RealEnv};
use keyward_sigv4::{SigningKey, basic_date, sha256_digits, string_to_sign};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// An access key for KMS in eu-west-1.
#[derive(Clone)]
pub struct AccessKey {
    pub id: String,
    pub secret: String,
}

impl AccessKey {
    /// Reads the file that a development Region has for its user.
    pub fn read(path: &Path) -> Self {
        let key = std::fs::read(path).expect("an access key");
        let key: serde_json::Value = serde_json::from_slice(&key).expect("JSON");
        let text = |name: &str| key[name].as_str().expect("a text").to_owned();
        Self { id: text("AccessKeyId"), secret: text("SecretAccessKey") }
    }

    /// Returns a signed request. It is valid for five minutes, and a node verifies it each time.
    pub fn request(&self, host: &str, operation: &str, body: &str) -> Vec<u8> {
        const SIGNED: &str = "content-type;host;x-amz-date;x-amz-target";
        let date = basic_date(RealEnv.wall_now_ms() / 1000);
        let scope = format!("{date:.8}/eu-west-1/kms/aws4_request");
        let signed = format!(
            "content-type:application/x-amz-json-1.1\nhost:{host}\nx-amz-date:{date}\n\
             x-amz-target:TrentService.{operation}\n"
        );
        let mut canonical = format!("POST\n/\n\n{signed}\n{SIGNED}\n").into_bytes();
        canonical.extend(sha256_digits(body.as_bytes()));
        let key = SigningKey::derive(self.secret.as_bytes(), &scope);
        let signature = key.sign(&string_to_sign(&date, &scope, &canonical));
        format!(
            "POST / HTTP/1.1\r\n{}\
             authorization: AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={SIGNED}, \
             Signature={signature}\r\n\
             user-agent: Boto3/1.40.0 ua/2.1 os/linux lang/python#3.11 Botocore/1.40.0\r\n\
             accept-encoding: identity\r\n\
             amz-sdk-invocation-id: 00112233-4455-6677-8899-aabbccddeeff\r\n\
             amz-sdk-request: attempt=1\r\n\
             content-length: {}\r\n\r\n{body}",
            signed.replace('\n', "\r\n"),
            self.id,
            body.len()
        )
        .into_bytes()
    }
}

/// Returns the body of a request that encrypts 32 bytes.
pub fn encrypt_body(key: &str) -> String {
    format!(r#"{{"KeyId":"{key}","Plaintext":"BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc="}}"#)
}

pub fn roots(authority_pem: &[u8]) -> rustls::RootCertStore {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority_pem).expect("PEM")).expect("a root");
    roots
}

/// Returns a connector that trusts a certificate authority.
pub fn connector(authority_pem: &[u8]) -> TlsConnector {
    let roots = roots(authority_pem);
    drop(keyward_outgoing::tls_provider().install_default());
    let config =
        rustls::ClientConfig::builder_with_provider(Arc::new(keyward_outgoing::tls_provider()))
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
    TlsConnector::from(Arc::new(config))
}

/// Connects to a server on this machine.
pub async fn connect(tls: &TlsConnector, endpoint: &str) -> std::io::Result<TlsStream<TcpStream>> {
    let stream = TcpStream::connect(endpoint).await?;
    stream.set_nodelay(true)?;
    tls.connect(ServerName::try_from("127.0.0.1").expect("an address"), stream).await
}

/// Sends a request on a connection that stays open. Returns the status and the body of the
/// response.
pub async fn exchange(
    connection: &mut TlsStream<TcpStream>,
    request: &[u8],
) -> std::io::Result<(u16, Vec<u8>)> {
    connection.write_all(request).await?;
    connection.flush().await?;
    let mut bytes = Vec::with_capacity(1024);
    let head = loop {
        if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            break end + 4;
        }
        if connection.read_buf(&mut bytes).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    };
    let text = String::from_utf8_lossy(&bytes[..head]).to_ascii_lowercase();
    let invalid = || std::io::Error::other("the response is not HTTP/1.1");
    let status =
        text.split(' ').nth(1).and_then(|status| status.parse().ok()).ok_or_else(invalid)?;
    let length =
        text.lines().find_map(|line| line.strip_prefix("content-length:")?.trim().parse().ok());
    let length: usize = length.unwrap_or(0);
    while bytes.len() < head + length {
        if connection.read_buf(&mut bytes).await? == 0 {
            return Err(std::io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok((status, bytes.split_off(head)))
}
