//! A minimal client of AWS's protocols, which can also send invalid requests.

use std::time::Duration;

use keyward_env::{Env, RealEnv};
use ring::{digest, hmac};
use time::OffsetDateTime;
use time::macros::format_description;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The signed host.
pub const HOST: &str = "localhost:7211";
/// A server that takes longer than this hangs.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Signs requests with an access key.
#[derive(Clone, Copy)]
pub struct RequestSigner<'a> {
    pub id: &'a str,
    pub secret: &'a str,
    pub region: &'a str,
    pub service: &'a str,
    /// How far the client's clock is ahead.
    pub skew_seconds: i64,
}

impl<'a> RequestSigner<'a> {
    /// Creates a signer for KMS.
    pub fn new(id: &'a str, secret: &'a str, region: &'a str) -> Self {
        Self { id, secret, region, service: "kms", skew_seconds: 0 }
    }

    /// Returns the headers of a request. If `operation` is empty, they name no target.
    pub fn headers(&self, operation: &str, body: &[u8]) -> Vec<(&'static str, String)> {
        let now = RealEnv.wall_now_ms() / 1000 + self.skew_seconds;
        let now = OffsetDateTime::from_unix_timestamp(now).expect("a time");
        let format = format_description!("[year][month][day]T[hour][minute][second]Z");
        let date = now.format(format).expect("a date");
        let mut headers = vec![("host", HOST.to_owned()), ("x-amz-date", date.clone())];
        if !operation.is_empty() {
            headers.push(("x-amz-target", format!("TrentService.{operation}")));
        }
        let signed = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
        let hash = |bytes: &[u8]| hex::encode(digest::digest(&digest::SHA256, bytes));
        let canonical = format!("POST\n/\n\n{}\n{signed}\n{}", lines(&headers, "\n"), hash(body));
        let scope = format!("{}/{}/{}/aws4_request", &date[..8], self.region, self.service);
        let text = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{}", hash(canonical.as_bytes()));
        let mac = |key: Vec<u8>, text: &str| {
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
        };
        let key = scope.split('/').fold(format!("AWS4{}", self.secret).into_bytes(), mac);
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={signed}, Signature={}",
            self.id,
            hex::encode(mac(key, &text))
        );
        headers.push(("authorization", authorization));
        headers
    }

    /// Returns a signed request in HTTP/1.1.
    pub fn request(&self, operation: &str, body: &[u8]) -> Vec<u8> {
        encode(&self.headers(operation, body), body)
    }
}

fn lines(headers: &[(&str, String)], end: &str) -> String {
    headers.iter().flat_map(|(name, value)| [*name, ":", value, end]).collect()
}

/// Returns a request in HTTP/1.1.
pub fn encode(headers: &[(&str, String)], body: &[u8]) -> Vec<u8> {
    let headers = lines(headers, "\r\n");
    let head = format!("POST / HTTP/1.1\r\n{headers}content-length:{}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

/// Sends a request, and returns the whole response.
pub async fn send(connection: &mut TcpStream, request: &[u8]) -> String {
    let exchange = async {
        connection.write_all(request).await.expect("sent");
        let mut bytes = Vec::with_capacity(4096);
        loop {
            let length = connection.read_buf(&mut bytes).await.expect("received");
            let response = String::from_utf8_lossy(&bytes);
            assert!(length > 0, "the connection was closed after '{response}'");
            let Some((head, body)) = response.split_once("\r\n\r\n") else { continue };
            let length = format!("Content-Length: {}", body.len());
            if head.lines().any(|line| line == length) {
                return response.into_owned();
            }
        }
    };
    RealEnv.timeout(RESPONSE_TIMEOUT, exchange).await.expect("a response in time")
}

/// Returns the JSON body of a response, which must be successful.
pub fn output(response: &str) -> serde_json::Value {
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    serde_json::from_str(response.split_once("\r\n\r\n").expect("a body").1).expect("JSON")
}
