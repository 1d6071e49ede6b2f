//! The cost of asymmetric keys: the server's CPU time per Sign compared with the call of aws-lc-rs,
//! and the latency of Encrypt while the node generates RSA keys. All calls use gRPC, and the node
//! writes an audit trail.

use std::hint::black_box;
use std::time::Duration;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair, RSA_PKCS1_SHA256, RsaKeyPair,
};
use keyward_client::Client;
use keyward_env::{Env, RealEnv};
use keyward_load::{StopSignal, percentile};
use keyward_proto::v1;
use rustix::time::{ClockId, clock_gettime};

use crate::loads::{count_calls, load_target, measure, measure_window, open_loop};
use crate::servers::{
    BenchCall, BenchServer, IN_FLIGHT, ServerKind, encrypt_request, median, ratio, report_ratio,
};
use crate::support::{Region, create_key};

const MESSAGE: [u8; 32] = [7; 32];
/// The number of rounds for each key spec, with one window each for the node, the echo server and
/// the library.
const SIGN_ROUNDS: usize = 18;
const SIGN_WINDOW: Duration = Duration::from_millis(120);
/// The number of rounds, with one window without key generation and one with it.
const LATENCY_ROUNDS: usize = 12;
const LATENCY_WINDOW: Duration = Duration::from_millis(750);
/// The rate of Encrypt calls, as a fraction of the maximum rate.
const LOAD_FRACTION: f64 = 0.2;
/// The highest ratio of the 99th percentile with key generation to that without.
const P99_RATIO_MAX: f64 = 2.0;

/// A kind of signature.
struct SignCase<'a> {
    spec: &'static str,
    algorithm: &'static str,
    /// Signs [`MESSAGE`] with aws-lc-rs and a parsed key.
    library_call: &'a (dyn Fn() + Sync),
    /// The highest ratio of the server's CPU time per call, minus an echo, to the library's.
    ratio_max: f64,
}

/// Measures Sign with each key spec, then Encrypt during key generation.
pub async fn measure_sign_and_key_generation() {
    let random = SystemRandom::new();
    let ecdsa = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_ASN1_SIGNING).expect("a key");
    let rsa = RsaKeyPair::generate(KeySize::Rsa2048).expect("a key");
    let cases = [
        SignCase {
            spec: "ECC_NIST_P256",
            algorithm: "ECDSA_SHA_256",
            library_call: &|| {
                black_box(ecdsa.sign(&random, &MESSAGE).expect("a signature"));
            },
            ratio_max: 1.3,
        },
        SignCase {
            spec: "RSA_2048",
            algorithm: "RSASSA_PKCS1_V1_5_SHA_256",
            library_call: &|| {
                let mut signature = [0; 256];
                rsa.sign(&RSA_PKCS1_SHA256, &random, &MESSAGE, &mut signature).expect("signed");
                black_box(signature);
            },
            ratio_max: 1.4,
        },
    ];
    println!(
        "server CPU time per Sign, {IN_FLIGHT} in flight; median and 96 % interval of {SIGN_ROUNDS} rounds"
    );
    for case in &cases {
        measure_sign(case).await;
    }
    measure_latency_during_key_generation().await;
}

async fn create_signing_key(client: &Client, spec: &str) -> String {
    let request = v1::CreateKeyRequest {
        key_spec: Some(spec.to_owned()),
        key_usage: Some("SIGN_VERIFY".to_owned()),
        ..v1::CreateKeyRequest::default()
    };
    let created = client.key_once(request, |mut c, r| async move { c.create_key(r).await }).await;
    created.expect("a signing key").key_metadata.expect("metadata").key_id
}

async fn measure_sign(case: &SignCase<'_>) {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let warm_up_key = create_key(&client).await.expect("a key");
    let request = v1::SignRequest {
        key_id: create_signing_key(&client, case.spec).await,
        message: MESSAGE.to_vec(),
        signing_algorithm: case.algorithm.to_owned(),
        ..v1::SignRequest::default()
    };
    let signed = client.key_once(request.clone(), |mut c, r| async move { c.sign(r).await });
    let signed = signed.await.expect("a signature");
    // The echo server only knows Encrypt. These messages have the same sizes as those of Sign.
    let echo_call = BenchCall::Encrypt(v1::EncryptRequest {
        encryption_algorithm: Some(case.algorithm.to_owned()),
        ..encrypt_request(&request.key_id, &MESSAGE)
    });
    let echo_response = v1::EncryptResponse {
        ciphertext_blob: signed.signature,
        key_id: signed.key_id,
        encryption_algorithm: signed.signing_algorithm,
    };
    let sign_call = BenchCall::Sign(request);
    region.stop(1);
    let node = BenchServer::start(&region, ServerKind::WithAudit, 1, &warm_up_key).await;
    let echo = BenchServer::start_echo(&region, 2, &echo_response).await;

    let measure_server = async |server: &BenchServer, call: &BenchCall| {
        let (cost, throttled) = server.measure_cpu_of(call, SIGN_WINDOW).await;
        assert!(throttled == 0.0, "calls were throttled");
        cost
    };
    // The first call unseals the key.
    node.measure_latency_of(&sign_call, 10).await;
    let (mut whole, mut transport, mut library) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..SIGN_ROUNDS {
        for turn in 0..3 {
            match (round + turn) % 3 {
                0 => whole.push(measure_server(&node, &sign_call).await),
                1 => transport.push(measure_server(&echo, &echo_call).await),
                _ => library.push(measure_library(case)),
            }
        }
    }
    let net: Vec<f64> = whole.iter().zip(&transport).map(|(whole, echo)| whole - echo).collect();
    println!(
        "{}, {}: Sign {:.1} µs, echo {:.1} µs, aws-lc-rs {:.1} µs",
        case.spec,
        case.algorithm,
        median(whole.clone()),
        median(transport),
        median(library.clone())
    );
    for (part, costs, limit) in
        [("whole call", whole, None), ("minus an echo", net, Some(case.ratio_max))]
    {
        report_ratio(&format!("{}, {part}", case.spec), ratio(&costs, &library), limit);
    }
}

/// Returns the CPU time per library call in microseconds. All processors are busy, as in the
/// node's windows, because processors that share a core slow each other down.
fn measure_library(case: &SignCase<'_>) -> f64 {
    let cpu_time = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("a time");
    let measure_thread = || {
        // The first call of a thread seeds its random number generator.
        (case.library_call)();
        let (before, end) = (cpu_time(), RealEnv.boot_now() + SIGN_WINDOW);
        let mut calls = 0u32;
        while calls == 0 || RealEnv.boot_now() < end {
            (case.library_call)();
            calls += 1;
        }
        (cpu_time() - before).as_secs_f64() * 1e6 / f64::from(calls)
    };
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..processors).map(|_| scope.spawn(measure_thread)).collect();
        let costs = threads.into_iter().map(|thread| thread.join().expect("the thread ends"));
        costs.sum::<f64>() / processors as f64
    })
}

async fn measure_latency_during_key_generation() {
    let region = Region::start(1);
    region.wait_serving(1).await;
    let client = region.client_as("dev", &[], Duration::from_secs(60));
    let key = create_key(&client).await.expect("a key");
    let target = load_target(&region, &[1], vec![key], "encrypt").await;
    let (_, rate_max, _) = measure_window(&target, &[], Duration::from_secs(2)).await;
    let rate = rate_max * LOAD_FRACTION;

    let (mut without, mut with) = (Vec::new(), Vec::new());
    let (mut generated, mut failed) = (0, 0);
    for round in 0..LATENCY_ROUNDS {
        for turn in 0..2 {
            let generates = (round + turn) % 2 == 1;
            let stop = StopSignal::default();
            let generation = async {
                while generates && !stop.is_stopped() {
                    create_signing_key(&client, "RSA_4096").await;
                    generated += 1;
                }
            };
            let load = async {
                let plan = open_loop(rate, LATENCY_WINDOW, round as u64);
                let measurement = measure(&target, plan).await;
                stop.stop();
                measurement
            };
            // This waits for the last key, so that its generation does not affect the next window.
            let ((), measurement) = tokio::join!(generation, load);
            failed += count_calls(&measurement).1 + measurement.dropped;
            let samples = if generates { &mut with } else { &mut without };
            samples.push(percentile(&measurement, 0.99).expect("successful calls"));
        }
    }
    println!(
        "p99 of Encrypt at {rate:.0} of at most {rate_max:.0} calls per second: {:.2} ms alone, {:.2} ms during the generation of {generated} RSA_4096 keys; {failed} calls failed; {LATENCY_ROUNDS} pairs",
        median(without.clone()),
        median(with.clone())
    );
    let name = "p99 of Encrypt during RSA_4096 generation, compared with none";
    report_ratio(name, ratio(&with, &without), Some(P99_RATIO_MAX));
}
