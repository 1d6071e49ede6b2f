//! Calls on a stream have the same guarantees as unary calls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_client::{CallError, DataPlane};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_proto::v1::data_plane_client::DataPlaneClient;
use keyward_proto::v1::stream_request::Call;
use keyward_proto::v1::stream_response::Outcome;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::bounds::{bound, call_timeout, either, expect_no_failure, limit, scenarios};
use crate::patient::{create_key, retry, set_enabled};
use crate::support::{Region, code, wait_until};

const PRINCIPAL: &str = "arn:aws:iam::111122223333:user/dev";

fn encrypt_request(key: &str, plaintext: &[u8]) -> v1::EncryptRequest {
    v1::EncryptRequest {
        key_id: key.to_owned(),
        plaintext: plaintext.to_vec(),
        ..v1::EncryptRequest::default()
    }
}

fn decrypt_request(blob: Vec<u8>) -> v1::DecryptRequest {
    v1::DecryptRequest { ciphertext_blob: blob, ..v1::DecryptRequest::default() }
}

/// Connects to node 1 without Keyward's client.
async fn connect(region: &Region) -> Channel {
    let read = |name: &str| std::fs::read(region.pki(name)).expect("a PEM file");
    let tls = ClientTlsConfig::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")))
        .identity(Identity::from_pem(read("dev.pem"), read("dev.key")));
    let endpoint = Endpoint::from_shared(format!("https://{}", region.endpoint(1)));
    let endpoint = endpoint.expect("an endpoint").tls_config(tls).expect("TLS");
    endpoint.connect().await.expect("a connection")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn calls_on_a_stream_behave_like_unary_calls() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let (key, other) =
        (create_key(&client).await.expect("a key"), create_key(&client).await.expect("a key"));
    let plane = DataPlane::new(Arc::clone(&client));

    // Every operation works on the stream, and unary calls accept its results.
    let sealed = plane.encrypt(encrypt_request(&key, b"on a stream")).await.expect("a ciphertext");
    assert!(sealed.key_id.ends_with(&key), "{}", sealed.key_id);
    let opened =
        plane.decrypt(decrypt_request(sealed.ciphertext_blob.clone())).await.expect("a plaintext");
    assert_eq!(opened.plaintext, b"on a stream");
    let moved = v1::ReEncryptRequest {
        ciphertext_blob: sealed.ciphertext_blob.clone(),
        destination_key_id: other.clone(),
        ..v1::ReEncryptRequest::default()
    };
    let moved = plane.re_encrypt(moved).await.expect("a ciphertext").ciphertext_blob;
    let opened = client
        .key_once(decrypt_request(moved), |mut c, r| async move { c.decrypt(r).await })
        .await
        .expect("a plaintext");
    assert!(opened.plaintext == b"on a stream" && opened.key_id.ends_with(&other));
    let data_key = v1::GenerateDataKeyRequest {
        key_id: key.clone(),
        key_spec: Some("AES_256".to_owned()),
        ..v1::GenerateDataKeyRequest::default()
    };
    let data_key = plane.generate_data_key(data_key).await.expect("a data key");
    let opened =
        plane.decrypt(decrypt_request(data_key.ciphertext_blob)).await.expect("a plaintext");
    assert!(opened.plaintext == data_key.plaintext && data_key.plaintext.len() == 32);
    let hidden = v1::GenerateDataKeyWithoutPlaintextRequest {
        key_id: key.clone(),
        number_of_bytes: Some(64),
        ..v1::GenerateDataKeyWithoutPlaintextRequest::default()
    };
    let hidden = plane.generate_data_key_without_plaintext(hidden).await.expect("a data key");
    let opened = plane.decrypt(decrypt_request(hidden.ciphertext_blob)).await.expect("a plaintext");
    assert_eq!(opened.plaintext.len(), 64);
    let random = v1::GenerateRandomRequest { number_of_bytes: Some(17), custom_key_store_id: None };
    assert_eq!(plane.generate_random(random).await.expect("bytes").plaintext.len(), 17);

    // Errors are the same as for unary calls, and the stream stays open.
    let no_key = "00000000-0000-0000-0000-000000000000";
    assert_eq!(code(plane.encrypt(encrypt_request(no_key, b"x")).await), "NotFoundException");
    assert_eq!(code(plane.encrypt(encrypt_request(&key, b"")).await), "ValidationException");
    let mut changed = sealed.ciphertext_blob.clone();
    *changed.last_mut().expect("a byte") ^= 1;
    assert_eq!(code(plane.decrypt(decrypt_request(changed)).await), "InvalidCiphertextException");

    // A thousand concurrent calls each get their own response.
    let plane = Arc::new(plane);
    let calls: Vec<_> = (0..1000u32)
        .map(|number| {
            let (plane, key) = (Arc::clone(&plane), key.clone());
            RealEnv.start(async move {
                let plaintext = number.to_be_bytes();
                let sealed =
                    plane.encrypt(encrypt_request(&key, &plaintext)).await.expect("sealed");
                let opened =
                    plane.decrypt(decrypt_request(sealed.ciphertext_blob)).await.expect("opened");
                assert_eq!(opened.plaintext, plaintext);
            })
        })
        .collect();
    for call in calls {
        call.await.expect("the task completes");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_call_on_a_stream_has_its_own_id_audit_record_and_error() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let (requests, receiver) = mpsc::channel(8);
    let mut plane = DataPlaneClient::new(connect(&region).await);
    let responses = plane.stream(ReceiverStream::new(receiver)).await.expect("a stream");
    let mut responses = responses.into_inner();
    let calls = [
        Some(Call::Encrypt(encrypt_request(&key, b"x"))),
        None,
        Some(Call::Encrypt(encrypt_request("alias/nowhere", b"x"))),
    ];
    let mut ids = BTreeSet::new();
    for (id, call) in (7..).zip(calls) {
        let request = v1::StreamRequest { id, timeout_milliseconds: 20_000, call };
        requests.send(request).await.expect("sent");
        let response = responses.message().await.expect("a stream").expect("a response");
        assert_eq!((response.id, response.request_id.len()), (id, 16));
        match (id, response.outcome.expect("an outcome")) {
            (7, Outcome::Encrypt(sealed)) => assert!(!sealed.ciphertext_blob.is_empty()),
            (8, Outcome::Error(error)) => {
                assert_eq!(error.code, "ValidationException");
                assert!(error.message.contains("no call"), "{}", error.message);
                continue;
            }
            (9, Outcome::Error(error)) => assert_eq!(error.code, "NotFoundException"),
            (id, outcome) => panic!("{id}: {outcome:?}"),
        }
        ids.insert(hex::encode(&response.request_id));
    }
    let dir = region.node_dir(1).join("data").join("audit").display().to_string();
    let records = region.run_ok(&["--output", "json", "audit", "query", "--directory", &dir]);
    // Audit records show the ids as UUIDs.
    let records = records.replace('-', "");
    let found = ids.iter().filter(|id| records.contains(id.as_str())).count();
    assert_eq!(found, ids.len(), "records of {ids:?}");

    // The server stops accepting requests from a client that does not read the responses.
    drop(requests);
    assert!(
        responses.message().await.expect("a stream").is_none(),
        "the server did not end the closed stream"
    );
    let (requests, receiver) = mpsc::channel(1);
    let unread = plane.stream(ReceiverStream::new(receiver)).await.expect("a stream");
    let mut sent = 0;
    let request = |id| v1::StreamRequest {
        id,
        timeout_milliseconds: 0,
        call: Some(Call::Encrypt(encrypt_request(&key, &[1; 4096]))),
    };
    while RealEnv.timeout(Duration::from_millis(500), requests.send(request(sent))).await.is_some()
    {
        sent += 1;
        assert!(sent < 2000, "the server buffers 8 MB of unread responses");
    }
    assert!(sent > 10);
    drop(unread);
}

async fn disabled_keys_quotas_and_disabled_principals_apply_to_open_streams() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let operator = region.client(&[]);
    let key = create_key(&operator).await.expect("a key");
    let planes: Vec<_> = (1..=3)
        .map(|node| {
            DataPlane::new(region.client_as("dev", &[node], call_timeout(Duration::from_secs(3))))
        })
        .collect();
    let check_all = async |expected: &str| {
        for plane in &planes {
            assert_eq!(code(retry(|| plane.encrypt(encrypt_request(&key, b"x"))).await), expected);
        }
    };
    check_all("ok").await;
    set_enabled(&operator, &key, false).await.expect("disabled");
    check_all("DisabledException").await;
    set_enabled(&operator, &key, true).await.expect("enabled");
    check_all("ok").await;

    // Calls on a stream count against the same quota. A busy machine would not reach a large one.
    let rate: u32 = either(40, 2);
    region.run_ok(&["quota", "set", "--principal", PRINCIPAL, "--limit", &format!("{rate}/s")]);
    let began = RealEnv.boot_now();
    let (mut admitted, mut throttled) = (0.0, 0);
    let took = || RealEnv.boot_now() - began;
    while took() < Duration::from_secs(3) || (throttled == 0 && took() < limit(Duration::ZERO)) {
        let call = Call::Encrypt(encrypt_request(&key, b"x"));
        match planes[0].once(call).await {
            Ok(_) => admitted += 1.0,
            Err(CallError { throttle: Some(throttle), .. }) => {
                assert_eq!(throttle.limit, u64::from(rate));
                throttled += 1;
            }
            Err(error) => expect_no_failure(&[error]),
        }
    }
    let most = f64::from(rate) * (took().as_secs_f64() + 1.0);
    assert!(
        admitted <= most && admitted >= either(80.0, 1.0) && throttled > 0,
        "{admitted} of {most}, {throttled}"
    );
    region.run_ok(&["quota", "delete", "--principal", PRINCIPAL]);

    region.run_ok(&["principal", "disable", PRINCIPAL]);
    check_all("UnrecognizedClientException").await;
}

/// Two nodes are stopped and one is killed, one after the other, while calls run on streams.
async fn streams_fail_over_to_another_node() {
    let mut region = Region::start(3);
    region.wait_serving(3).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let plane = Arc::new(DataPlane::new(region.client(&[])));
    let (stop, succeeded) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let callers: Vec<_> = (0..16)
        .map(|_| {
            let (plane, key) = (Arc::clone(&plane), key.clone());
            let (stop, succeeded) = (Arc::clone(&stop), Arc::clone(&succeeded));
            RealEnv.start(async move {
                let mut failures = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    match plane.encrypt(encrypt_request(&key, b"x")).await {
                        Ok(_) => _ = succeeded.fetch_add(1, Ordering::Relaxed),
                        Err(error) => failures.push(error),
                    }
                    RealEnv.sleep(Duration::from_millis(2)).await;
                }
                failures
            })
        })
        .collect();
    for node in 1..=3 {
        RealEnv.sleep(Duration::from_millis(500)).await;
        let began = RealEnv.boot_now();
        if node == 2 {
            region.kill(node);
        } else {
            region.stop(node);
            let took = RealEnv.boot_now() - began;
            bound!(took < Duration::from_secs(8), "an open stream delays the shutdown: {took:?}");
        }
        let before = succeeded.load(Ordering::Relaxed);
        RealEnv.sleep(Duration::from_millis(500)).await;
        wait_until(
            &format!("a call succeeds without node {node}"),
            limit(Duration::ZERO),
            async || succeeded.load(Ordering::Relaxed) > before,
        )
        .await;
        region.start_node(node);
        region.wait_serving(3).await;
    }
    stop.store(true, Ordering::Relaxed);
    for caller in callers {
        expect_no_failure(&caller.await.expect("the task completes"));
    }
}

scenarios! {
    both: [
        disabled_keys_quotas_and_disabled_principals_apply_to_open_streams,
        streams_fail_over_to_another_node,
    ],
}
