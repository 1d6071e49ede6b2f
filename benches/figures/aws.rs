//! The cost of Encrypt in AWS's protocol, over HTTP/1.1 with TLS and Signature Version 4. One node
//! is compared with an axum echo server and with one node of OpenBao. Both nodes write an audit
//! log. This benchmark also measures the memory of a node at rest.

use std::fs;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyward_env::{Env, RealEnv};
use keyward_node::{Config, Overrides};
use ring::{digest, hmac};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::macros::format_description;
use tokio_rustls::TlsConnector;

use crate::https::{EncryptWorkload, connect, connector, exchange};
use crate::loads::{IN_FLIGHT, measure_window};
use crate::openbao::{OpenBao, find_program};
use crate::report::{Verdict, figure, figure_with_limit};
use crate::servers::{ChildServer, median, ratio, report_ratio};
use crate::support::{Region, create_key, resident_mb, wait_until};

/// The number of rounds, with one window for each server.
const ROUNDS: usize = 12;
const WINDOW: Duration = Duration::from_millis(800);
/// How long the node is idle before its memory is measured.
const REST: Duration = Duration::from_secs(2);
/// The highest ratio of the node's CPU time per call to the echo server's.
const ECHO_RATIO_MAX: f64 = 1.6;
/// The highest ratio of the node's CPU time per call to OpenBao's.
const OPENBAO_RATIO_MAX: f64 = 0.2;
const RESIDENT_MB_MAX: u64 = 80;

/// Measures rounds of one window for each server, and the node's memory before and after them.
pub async fn measure_memory_and_encrypt() {
    let program = find_program().filter(|program| program.is_file());
    let mut region = Region::start(1);
    let endpoint = restart_with_tls(&mut region).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let tls = connector(&fs::read(region.pki("ca.pem")).expect("a PEM file"));
    let request = signed_encrypt_request(&region, &endpoint, &key);
    let response = first_response(&tls, &endpoint, &request).await;
    let before_mb = measure_memory_at_rest(&region).await;

    let (echo, echo_endpoint) = ChildServer::spawn_aws_echo(&region, &response);
    first_response(&tls, &echo_endpoint, &request).await;
    let bao = match program {
        Some(program) => Some(OpenBao::start(program, region.port_base + 40, 1).await),
        None => {
            println!("OpenBao is missing, so its comparison is skipped: set OPENBAO to its path");
            None
        }
    };
    let workload = |endpoint| EncryptWorkload::new(&tls, vec![endpoint], request.clone());
    let mut servers = vec![
        (workload(endpoint), vec![region.pid(1)]),
        (workload(echo_endpoint), vec![echo.pid()]),
    ];
    servers.extend(bao.as_ref().map(|bao| (bao.encrypt_workload(), bao.pids())));
    let mut costs = vec![Vec::new(); servers.len()];
    for round in 0..=ROUNDS {
        for turn in 0..servers.len() {
            let at = (round + turn) % servers.len();
            let (workload, pids) = &servers[at];
            let (cost, ..) = measure_window(workload, pids, WINDOW).await;
            // The first round opens the connections and warms up.
            if round > 0 {
                costs[at].push(cost);
            }
        }
    }
    println!(
        "server CPU time of Encrypt with TLS and SigV4, {IN_FLIGHT} in flight; median and 96 % interval of {ROUNDS} pairs"
    );
    figure("CPU time of Encrypt", &format!("{:.1} µs", median(costs[0].clone())));
    let baselines = [("an axum echo", ECHO_RATIO_MAX), ("OpenBao", OPENBAO_RATIO_MAX)];
    for ((name, limit), baseline) in baselines.into_iter().zip(&costs[1..]) {
        println!("{name} takes {:.1} µs", median(baseline.clone()));
        report_ratio(&format!("compared with {name}"), ratio(&costs[0], baseline), Some(limit));
    }
    drop(servers);
    let after_mb = measure_memory_at_rest(&region).await;
    println!("resident memory: {before_mb} MB before the load, {after_mb} MB after it");
    let (low_mb, high_mb) = (before_mb.min(after_mb), before_mb.max(after_mb));
    figure_with_limit(
        "memory of a node at rest",
        &format!("{low_mb} to {high_mb} MB"),
        &format!("{RESIDENT_MB_MAX} MB"),
        Verdict::of(high_mb < RESIDENT_MB_MAX),
    );
}

async fn measure_memory_at_rest(region: &Region) -> u64 {
    RealEnv.sleep(REST).await;
    resident_mb(region.pid(1))
}

/// Enables TLS for AWS's protocols, which a development Region serves without TLS. Returns the
/// endpoint.
async fn restart_with_tls(region: &mut Region) -> String {
    region.wait_serving(1).await;
    region.stop(1);
    let path = region.config(1);
    let text = fs::read_to_string(&path).expect("a configuration");
    fs::write(&path, text.replace("tls = false", "tls = true")).expect("written");
    region.start_node(1);
    region.wait_serving(1).await;
    let config = Config::load(&path, &Overrides::default()).expect("a configuration");
    config.aws.listen.expect("an address").to_string()
}

/// Waits until the server accepts connections, and sends the request. Returns the response's body.
async fn first_response(tls: &TlsConnector, endpoint: &str, request: &[u8]) -> Vec<u8> {
    wait_until("the server accepts connections", Duration::from_secs(20), async || {
        connect(tls, endpoint).await.is_ok()
    })
    .await;
    let mut connection = connect(tls, endpoint).await.expect("a connection");
    let (status, body) = exchange(&mut connection, request).await.expect("a response");
    assert_eq!(status, 200, "{}", String::from_utf8_lossy(&body));
    body
}

/// Returns the HTTP request that encrypts 32 bytes, with the headers of an AWS SDK. The request is
/// valid for five minutes. The node verifies the signature each time.
fn signed_encrypt_request(region: &Region, endpoint: &str, key: &str) -> Vec<u8> {
    const ALGORITHM: &str = "AWS4-HMAC-SHA256";
    let access_key = fs::read(region.pki("dev.access-key.json")).expect("an access key");
    let access_key: Value = serde_json::from_slice(&access_key).expect("JSON");
    let id = access_key["AccessKeyId"].as_str().expect("an id");
    let secret = access_key["SecretAccessKey"].as_str().expect("a secret");
    let now = OffsetDateTime::from_unix_timestamp(RealEnv.wall_now_ms() / 1000).expect("a time");
    let date_format = format_description!("[year][month][day]T[hour][minute][second]Z");
    let date = now.format(date_format).expect("a date");
    let scope = format!("{}/eu-west-1/kms/aws4_request", &date[..8]);

    let body = json!({"KeyId": key, "Plaintext": STANDARD.encode([7; 32])}).to_string();
    let signed_headers = [
        ("content-type", "application/x-amz-json-1.1"),
        ("host", endpoint),
        ("x-amz-date", &date),
        ("x-amz-target", "TrentService.Encrypt"),
    ];
    let names = signed_headers.map(|(name, _)| name).join(";");
    let lines = signed_headers.map(|(name, value)| format!("{name}:{value}"));
    let hash = |text: &str| hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
    let mac = |key: Vec<u8>, text: &str| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), text.as_bytes()).as_ref().to_vec()
    };
    let canonical = format!("POST\n/\n\n{}\n\n{names}\n{}", lines.join("\n"), hash(&body));
    let string_to_sign = format!("{ALGORITHM}\n{date}\n{scope}\n{}", hash(&canonical));
    let signing_key = scope.split('/').fold(format!("AWS4{secret}").into_bytes(), mac);
    let signature = hex::encode(mac(signing_key, &string_to_sign));
    format!(
        "POST / HTTP/1.1\r\n{}\r\n\
         authorization: {ALGORITHM} Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}\r\n\
         user-agent: Boto3/1.40.0 ua/2.1 os/linux lang/python#3.11 Botocore/1.40.0\r\n\
         accept-encoding: identity\r\n\
         amz-sdk-invocation-id: 00112233-4455-6677-8899-aabbccddeeff\r\n\
         amz-sdk-request: attempt=1\r\n\
         content-length: {}\r\n\r\n{body}",
        lines.join("\r\n"),
        body.len()
    )
    .into_bytes()
}
