//! Versions of HTTP, services, and bad input. Bad input gets AWS's error, and never a status 5xx.

use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::{TokioExecutor, TokioIo};
use keyward_env::{Env, RealEnv};
use keyward_model::ErrorCode as E;
use keyward_regions::{ForwardedRequest, RegionRequest, RegionResponse};
use keyward_state::{Command, Cursor, PeerRegion};
use serde_json::json;

use super::aws::{HOST, RequestSigner, encode, output, send};
use super::fuzz::mutations;
use super::{Server, TIMEOUT};

fn has_common_headers(response: &str) -> bool {
    response.contains("\r\nx-amzn-RequestId: ") && response.contains("\r\nDate: ")
}

impl Server {
    async fn send(&self, request: &[u8]) -> String {
        send(&mut self.connect().await, request).await
    }

    async fn expect_error(&self, request: &[u8], code: E) {
        let response = self.send(request).await;
        let has_code = response.contains(&format!("{{\"__type\":\"{code}\""));
        assert!(response.starts_with("HTTP/1.1 400") && has_code, "expected {code}: {response}");
        assert!(has_common_headers(&response), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn http2_works_without_tls_and_signs_the_authority_with_its_port() {
    let server = Server::start().await;
    let io = TokioIo::new(server.connect().await);
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await.unwrap();
    RealEnv.spawn(async move { drop(connection.await) });
    for (authority, status) in [(HOST, 200), ("localhost", 400)] {
        let mut request = http::Request::post(format!("http://{authority}/"));
        for (name, value) in server.signer().headers("ListKeys", b"{}") {
            if name != "host" {
                request = request.header(name, value);
            }
        }
        let request = request.body(Full::new(Bytes::from("{}"))).unwrap();
        assert_eq!(client.send_request(request).await.unwrap().status(), status);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn iam_and_sts_have_the_errors_of_the_query_protocol() {
    let server = Server::start().await;
    let iam = RequestSigner { service: "iam", region: "us-east-1", ..server.signer() };
    let response = server.send(&iam.request("", b"Action=ListUsers")).await;
    for part in ["HTTP/1.1 403", "iam.amazonaws.com", "<Code>AccessDenied</Code>"] {
        assert!(response.contains(part), "{response}");
    }
    let sts = RequestSigner { service: "sts", secret: "wrong", ..server.signer() };
    let response = server.send(&sts.request("", b"Action=GetCallerIdentity")).await;
    assert!(response.starts_with("HTTP/1.1 403") && response.contains("SignatureDoesNotMatch"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_bodies_and_targets_get_the_errors_of_aws() {
    let server = Server::start().await;
    let signer = server.signer();
    let deep = format!(r#"{{"A":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    for (operation, body) in [
        ("Encrypt", &b"{"[..]),
        ("Encrypt", b"[]"),
        ("Encrypt", br#"{"KeyId":7}"#),
        ("Encrypt", br#"{"KeyId":"a","Plaintext":"!"}"#),
        ("Encrypt", b"{\"KeyId\":\"\xff\"}"),
        ("Encrypt", br#"{"KeyId":"a","KeyId":"b"}"#),
        ("Encrypt", deep.as_bytes()),
        ("GenerateRandom", br#"{"NumberOfBytes":"32"}"#),
    ] {
        server.expect_error(&signer.request(operation, body), E::SerializationException).await;
    }
    for operation in ["", "Nothing"] {
        server.expect_error(&signer.request(operation, b"{}"), E::UnknownOperationException).await;
    }
    let huge = encode(&signer.headers("ListKeys", b""), &vec![b' '; 100_000_000]);
    server.expect_error(&huge, E::ValidationException).await;
    let whole = String::from_utf8(signer.request("ListKeys", b"{}")).unwrap();
    let chunked = format!("transfer-encoding:chunked\r\n\r\n{}", "4\r\n    \r\n".repeat(70_000));
    let chunked = whole.replace("content-length:2\r\n\r\n{}", &chunked);
    server.expect_error(chunked.as_bytes(), E::ValidationException).await;
    let half_sent = server.send(&whole.as_bytes()[..whole.len() - 1]).await;
    let is_timeout = half_sent.contains(r#"{"__type":"RequestTimeout""#);
    assert!(half_sent.starts_with("HTTP/1.1 408") && is_timeout, "{half_sent}");
    assert!(has_common_headers(&half_sent), "{half_sent}");
    let large_header = encode(&[("a", "a".repeat(40_000))], b"");
    assert!(server.send(&large_header).await.starts_with("HTTP/1.1 431"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bad_signatures_get_the_errors_of_aws() {
    let server = Server::start().await;
    let signer = server.signer();
    // The date and the scope are checked before the access key.
    let unknown = RequestSigner { id: "AKIAIOSFODNN7EXAMPLE", ..signer };
    for bad in [
        RequestSigner { secret: "wrong", ..signer },
        RequestSigner { skew_seconds: -330, ..unknown },
        RequestSigner { skew_seconds: 330, ..signer },
        RequestSigner { region: "us-east-1", ..unknown },
        RequestSigner { service: "s3", ..signer },
    ] {
        server.expect_error(&bad.request("ListKeys", b"{}"), E::InvalidSignatureException).await;
    }
    let valid = String::from_utf8(signer.request("ListKeys", b"{}")).unwrap();
    let repeated = "host;".repeat(1000);
    for (from, to, code) in [
        ("authorization:", "other:", E::MissingAuthenticationTokenException),
        ("Signature=", "", E::IncompleteSignatureException),
        ("host;", &repeated, E::IncompleteSignatureException),
        ("ListKeys", "ListAliases", E::InvalidSignatureException),
        ("{}", "[]", E::InvalidSignatureException),
        (signer.id, unknown.id, E::UnrecognizedClientException),
        ("\nhost:", "\nx-amz-security-token:a\r\nhost:", E::UnrecognizedClientException),
    ] {
        server.expect_error(valid.replace(from, to).as_bytes(), code).await;
    }
    output(&server.send(valid.as_bytes()).await);
    server
        .kms
        .operate("DeleteAccessKey", &server.operator, TIMEOUT, |call| {
            server.kms.identities.delete_access_key(call, server.id.clone())
        })
        .await
        .unwrap();
    server.expect_error(valid.as_bytes(), E::UnrecognizedClientException).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_malicious_region_gets_no_local_secret_and_must_forward_valid_signatures() {
    let server = Server::start().await;
    output(&server.send(&server.signer().request("ListKeys", b"{}")).await);
    server
        .kms
        .operate("GetPeerBundle", &server.operator, TIMEOUT, |call| {
            server.kms.links.peer_bundle(call)
        })
        .await
        .unwrap();
    let peer = PeerRegion {
        version: keyward_state::RegionVersion::OLDEST,
        region: "us-east-1".parse().unwrap(),
        region_id: [2; 16],
        ca_certificate: vec![2],
        public_key: server.kms.node().state().region_key().as_ref().unwrap().public_key.clone(),
        endpoints: Vec::new(),
        approved: keyward_model::Timestamp(0),
        is_lost: false,
        trust: None,
        cursor: Cursor::default(),
    };
    let link = Command::AddRegion { peer: peer.clone() };
    keyward_regions::LocalRegion::change(&*server.kms.links, link).await.unwrap();
    let call = async |request: RegionRequest| -> RegionResponse {
        let body = keyward_regions::encode(&request);
        let response =
            server.kms.links.handle_region_request(peer.region.clone(), peer.region_id, body);
        keyward_regions::decode(&response.await.unwrap()).unwrap()
    };
    let secrets = call(RegionRequest::AccessKeySecrets(vec![server.id.clone()])).await;
    assert_eq!(secrets, RegionResponse::AccessKeySecrets(Vec::new()));

    let (signer, long) = (server.signer(), "A".repeat(20_000));
    for (signer, code) in [
        (signer, None),
        (RequestSigner { secret: "wrong", ..signer }, Some(E::InvalidSignatureException)),
        // The request is not forwarded again.
        (RequestSigner { region: "us-east-1", ..signer }, Some(E::InvalidSignatureException)),
        (RequestSigner { id: &long, ..signer }, Some(E::ValidationException)),
    ] {
        let headers = signer.headers("ListKeys", b"{}").into_iter();
        let request = RegionRequest::Forward(ForwardedRequest {
            source: [192, 0, 2, 1].into(),
            headers: headers.map(|(name, value)| (name.to_owned(), value.into_bytes())).collect(),
            body: b"{}".to_vec().into(),
            is_secure: true,
        });
        let RegionResponse::Forwarded(response) = call(request).await else { panic!("not served") };
        assert_eq!(response.result.err().map(|error| error.code), code);
    }
}

/// Mutated bodies are signed again, so that they reach the parser and the operation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hundred_thousand_mutated_requests_cause_no_server_error() {
    let server = Server::start().await;
    let signer = server.signer();
    let mut connection = server.connect().await;
    let created = output(&server.call(&mut connection, "CreateKey").await);
    let key = &created["KeyMetadata"]["Arn"];
    let encrypt = json!({"KeyId": key, "Plaintext": "aGVsbG8="});
    let encrypted =
        output(&server.send(&signer.request("Encrypt", encrypt.to_string().as_bytes())).await);
    let blob = &encrypted["CiphertextBlob"];
    let mut check = async |request: Vec<u8>| {
        let response = send(&mut connection, &request).await;
        let is_expected = ["200", "400", "403"].contains(&&response[9..12]);
        assert!(
            is_expected && has_common_headers(&response),
            "{}: {response}",
            request.escape_ascii()
        );
    };
    for (operation, body) in [
        ("Encrypt", encrypt),
        ("Decrypt", json!({"CiphertextBlob": blob})),
        ("ReEncrypt", json!({"CiphertextBlob": blob, "DestinationKeyId": key})),
        (
            "GenerateDataKey",
            json!({"KeyId": key, "NumberOfBytes": 32, "EncryptionContext": {"a": "b"}}),
        ),
        ("TagResource", json!({"KeyId": key, "Tags": [{"TagKey": "a", "TagValue": "b"}]})),
        ("ListAliases", json!({"KeyId": key, "Limit": 10})),
    ] {
        for body in mutations(&[body.to_string().into_bytes()]).take(10_000) {
            check(signer.request(operation, &body)).await;
        }
    }
    for index in 0..4 {
        let mut headers = signer.headers("ListKeys", b"");
        for mut value in mutations(&[headers[index].1.clone().into_bytes()]).take(10_000) {
            // With control characters, the request would not be HTTP.
            value.retain(|byte| !byte.is_ascii_control());
            headers[index].1 = String::from_utf8_lossy(&value).into_owned();
            check(encode(&headers, b"")).await;
        }
    }
    output(&server.call(&mut connection, "ListKeys").await);
}
