use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use keyward_env::{Env, RealEnv};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use super::sign::{Attempt, Signer};
use super::*;
use crate::call::{Attempts, Call};

const SECRET: &str = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY";
const TOKEN: &str = "FwoGZXIvYXdzEXAMPLE/token+=";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";

fn config(urls: &[&str]) -> AwsConfig {
    AwsConfig {
        endpoints: urls.iter().map(|url| Endpoint::parse(url).unwrap()).collect(),
        region: "eu-west-1".into(),
        credentials: Credentials::new("AKIDEXAMPLE", SECRET, Some(TOKEN)).unwrap(),
        authorities: Authorities::new(Vec::new()),
        http: HttpVersion::Http1,
        connections: NonZeroUsize::MIN,
        timeout: Duration::from_secs(120),
    }
}

fn attempt<'a>(config: &'a AwsConfig, request: &'a Request) -> Attempt<'a> {
    Attempt { config, endpoint: &config.endpoints[0], request, invocation: 7, number: 1 }
}

/// Starts a server. Returns its URL, and the number of its connections so far.
async fn serve<F>(handle: impl Fn(TcpStream) -> F + Send + 'static) -> (String, Arc<AtomicUsize>)
where
    F: Future<Output = ()> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let accepted = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&accepted);
    RealEnv.spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            counter.fetch_add(1, Ordering::SeqCst);
            RealEnv.spawn(handle(socket));
        }
    });
    (url, accepted)
}

/// Gives each HTTP/1.1 request the same response.
async fn respond(socket: TcpStream, response: &str) {
    let mut socket = BufReader::new(socket);
    while socket.read_until(b'}', &mut Vec::new()).await.is_ok_and(|bytes| bytes > 0) {
        socket.write_all(response.as_bytes()).await.unwrap();
    }
}

#[test]
fn both_versions_sign_like_the_general_signer_also_across_midnight() {
    let request = Request::new(Call::Encrypt { key: "alias/\"a\"", plaintext: b"x" }, &[].into());
    let reference = keyward_sigv4::Signer {
        access_key_id: "AKIDEXAMPLE",
        secret: SECRET,
        region: "eu-west-1",
        service: "kms",
    };
    for token in [None, Some(TOKEN)] {
        let credentials = Credentials::new("AKIDEXAMPLE", SECRET, token).unwrap();
        let config = AwsConfig { credentials, ..config(&["https://localhost:443"]) };
        let (attempt, mut signer) = (attempt(&config, &request), Signer::default());
        for seconds in [-2, -2, -1, 0, -1].map(|offset| 20_000 * 86_400 + offset) {
            let second = signer.at(seconds * 1000, &attempt);
            let (headers, mut text) = (second.http2_headers(&attempt), Vec::new());
            let mut head = http::Request::post("/").header("host", "localhost");
            for (name, value) in &headers {
                if name == "content-type" || name.as_str().starts_with("x-amz-") {
                    head = head.header(name, value);
                }
            }
            let mut head = head.body(()).unwrap().into_parts().0;
            reference.sign(&mut head, &request.body, seconds).unwrap();
            assert_eq!(headers["authorization"], head.headers["authorization"]);

            second.write_http1(&attempt, &mut text);
            let text = String::from_utf8(text).unwrap().to_lowercase();
            for (name, value) in &headers {
                let line = format!("\n{name}: {}\r", value.to_str().unwrap().to_lowercase());
                assert!(text.contains(&line), "{line} is not in {text}");
            }
        }
    }
}

#[test]
fn urls_and_credentials_are_checked_and_never_quoted() {
    for (url, shown) in [
        ("HTTP://LocalHost:80/", "http://localhost"),
        ("https://[::1]", "https://[::1]"),
        ("https://[::1]:80", "https://[::1]:80"),
    ] {
        let endpoint = Endpoint::parse(url).unwrap();
        assert_eq!((endpoint.to_string().as_str(), endpoint.is_loopback()), (shown, true));
    }
    for rest in ["", "a:zz@b", "a/zz", "a?zz", "a:zz", "a:0", "a:65536", "zz\r\nb", "::1", "[zz"] {
        let error = Endpoint::parse(&format!("http://{rest}")).unwrap_err();
        assert!(!error.to_string().contains("zz"), "{error}");
    }
    assert!(Endpoint::parse("localhost:80").is_err());
    assert!(Credentials::new("a/b", "s", None).is_err());
    assert!(Credentials::new("a", "s", Some("t\r\nHost: b")).is_err());
    let error = |config| AwsClient::new(config).err();
    assert_eq!(error(config(&[])), Some(AwsConfigError::Endpoints(0)));
    assert_eq!(error(config(&["https://localhost"])), Some(AwsConfigError::NoAuthority));
}

#[test]
fn responses_of_other_servers_are_understood() {
    let (config, request) =
        (config(&["http://localhost"]), Request::new(Call::ListKeys, &[].into()));
    let read = |status, name: Option<&str>, body: &str| {
        response::read(
            &attempt(&config, &request),
            status,
            name.map(str::as_bytes),
            body.as_bytes(),
        )
    };
    assert_eq!(read(200, None, r#"{ "Mac": "\/w==", "Plaintext": null }"#).unwrap().blob, [255]);
    assert_eq!(read(200, None, r#"{"Signature":null,"Mac":"/w=="}"#).unwrap().blob, [255]);
    for body in ["<html>", r#"{"Mac":"!"}"#, r#"{"Mac":"#] {
        let message = read(200, None, body).unwrap_err().error.message;
        assert!(message.starts_with("wrong response") && message.contains("of ListKeys"));
    }
    let quoting = format!(r#"{{"__type":"a.b#Denied","Message":"{TOKEN} {SECRET}\nmore"}}"#);
    assert_eq!(read(400, None, &quoting).unwrap_err().to_string(), "Denied: (secret) (secret)");
    assert!(read(400, Some("ThrottlingException:http://a/"), "").unwrap_err().throttle.is_some());
    assert!(read(429, None, "slow down").unwrap_err().throttle.is_some());
    let proxy = read(503, Some(TOKEN), TOKEN).unwrap_err();
    assert!(proxy.code.is_none() && proxy.retryable && !proxy.message.contains(TOKEN));
}

#[tokio::test]
async fn http1_opens_connections_as_needed_up_to_its_limit() {
    let (url, accepted) = serve(|socket| respond(socket, OK)).await;
    let connections = NonZeroUsize::new(4).unwrap();
    let client = AwsClient::new(AwsConfig { connections, ..config(&[&url]) }).unwrap();
    let context = [].into();
    for (calls, expected) in [(1, 1), (1, 1), (20, 4)] {
        let calls = (0..calls).map(|_| client.call(Call::ListKeys, &context, Attempts::One));
        assert!(join_all(calls).await.iter().all(Result::is_ok));
        assert_eq!(accepted.load(Ordering::SeqCst), expected);
    }
}

#[tokio::test]
async fn a_connection_is_not_used_again_after_a_timeout() {
    for http in [HttpVersion::Http1, HttpVersion::Http2] {
        let (url, accepted) = serve(|socket| respond(socket, "")).await;
        let timeout = Duration::from_millis(50);
        let client = AwsClient::new(AwsConfig { http, timeout, ..config(&[&url]) }).unwrap();
        for _ in (0..200).take_while(|_| accepted.load(Ordering::SeqCst) < 2) {
            let error = client.call(Call::ListKeys, &[].into(), Attempts::One).await.unwrap_err();
            assert!(error.message.ends_with("the call timed out"), "{error}");
        }
        assert!(accepted.load(Ordering::SeqCst) >= 2, "{http:?}");
    }
}

#[tokio::test]
async fn a_retry_goes_to_the_next_endpoint_unless_a_change_may_have_taken_effect() {
    let (broken, _) = serve(|socket| respond(socket, "nonsense")).await;
    let (healthy, _) = serve(|socket| respond(socket, OK)).await;
    let call = async |call| {
        AwsClient::new(config(&[&broken, &healthy]))
            .unwrap()
            .call(call, &[].into(), Attempts::UntilTimeout)
            .await
    };
    assert!(call(Call::ListKeys).await.is_ok());
    assert!(call(Call::ScheduleKeyDeletion { key: "a" }).await.unwrap_err().outcome_unknown);
}

#[tokio::test]
async fn http2_loses_no_call_to_refused_streams_or_to_connections_that_end() {
    let (url, accepted) = serve(|socket| async {
        socket.set_nodelay(true).unwrap();
        let (mut connection, mut requests) = (h2::server::handshake(socket).await.unwrap(), 0);
        while let Some(Ok((_, mut responder))) = connection.accept().await {
            requests += 1;
            if requests == 2 {
                responder.send_reset(h2::Reason::REFUSED_STREAM);
                continue;
            }
            let mut body = responder.send_response(http::Response::new(()), false).unwrap();
            body.send_data(r#"{"Mac":"#.into(), false).unwrap();
            body.send_data(r#""/w=="}"#.into(), true).unwrap();
            if requests == 4 {
                connection.graceful_shutdown();
            }
        }
    })
    .await;
    let client = AwsClient::new(AwsConfig { http: HttpVersion::Http2, ..config(&[&url]) }).unwrap();
    for _ in 0..20 {
        assert_eq!(
            client.call(Call::ListKeys, &[].into(), Attempts::One).await.unwrap().blob,
            [255]
        );
    }
    assert!(accepted.load(Ordering::SeqCst) > 1);
}

#[tokio::test]
async fn https_to_a_port_without_tls_suggests_http() {
    let (url, _) = serve(|mut socket| async move {
        socket.write_all(OK.as_bytes()).await.unwrap();
        std::future::pending::<()>().await;
    })
    .await;
    let connector = endpoint::Connector::new(&Authorities::new(Vec::new()), HttpVersion::Http1);
    let endpoint = Endpoint::parse(&url.replace("http", "https")).unwrap();
    let error = connector.connect(&endpoint).await.err().unwrap();
    assert!(error.to_string().ends_with("or use http://"), "{error}");
}
