//! Tests of the parsers, and of the connections. `tests/clients/test_key_store_xks.py` tests the
//! client against a proxy that shares no code with it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use keyward_env::{Env, RealEnv};
use keyward_key_store::{
    Fault, Proxy, ProxyCredential, ProxyTarget, RequestMetadata, StoreCiphertext, StoreFuture,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::rehearsal::{ACCESS_KEY_ID, Behavior, PATH, RehearsalProxy, SECRET_ACCESS_KEY};
use crate::route::CONNECTIONS_MAX;
use crate::target::{canonical_path, check_path, key_path};
use crate::{Dialer, Endpoint, ProxyClient, response};

#[derive(Default)]
struct Counters {
    dials: AtomicU64,
    generation: AtomicU64,
}

struct Loopback(u16, Arc<ClientConfig>, Arc<Counters>);

impl Dialer for Loopback {
    fn dial(&self) -> StoreFuture<'_, (TcpStream, Arc<ClientConfig>)> {
        self.2.dials.fetch_add(1, SeqCst);
        Box::pin(async {
            Ok((TcpStream::connect(("127.0.0.1", self.0)).await.unwrap(), Arc::clone(&self.1)))
        })
    }

    fn generation(&self) -> u64 {
        self.2.generation.load(SeqCst)
    }
}

async fn start(secret: &str) -> (RehearsalProxy, Arc<ProxyClient>, Arc<Counters>) {
    let proxy = RehearsalProxy::start().await.unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(proxy.authority_pem().as_bytes()).unwrap()).unwrap();
    let tls = ClientConfig::builder_with_provider(keyward_outgoing::tls_provider().into());
    let tls = tls.with_safe_default_protocol_versions().unwrap().with_root_certificates(roots);
    let target =
        ProxyTarget { endpoint: proxy.endpoint(), path: PATH.into(), region: "eu-west-1".into() };
    let credential =
        ProxyCredential { access_key_id: ACCESS_KEY_ID.into(), secret: secret.to_owned().into() };
    let counters = Arc::<Counters>::default();
    let client = ProxyClient::new(&target, credential, |endpoint| {
        Box::new(Loopback(endpoint.port, tls.with_no_client_auth().into(), Arc::clone(&counters)))
    });
    (proxy, Arc::new(client.unwrap()), counters)
}

async fn health(client: Arc<ProxyClient>) -> Result<(), Fault> {
    client.health(&RequestMetadata::default()).await.map_err(|error| error.fault)
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        RealEnv.sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn each_behavior_of_the_rehearsal_has_its_effect() {
    let (proxy, client, _) = start(SECRET_ACCESS_KEY).await;
    let call = &RequestMetadata::default();
    let encrypt = || client.encrypt(call, "key", b"inner".to_vec(), b"header".to_vec());
    let sealed = encrypt().await.unwrap();
    let decrypt = |aad: &[u8]| client.decrypt(call, "key", sealed.clone(), aad.to_vec());
    assert_eq!(decrypt(b"header").await.unwrap(), b"inner");
    assert_eq!(decrypt(b"other").await.unwrap_err().fault, Fault::InvalidCiphertext);
    assert!(client.describe(call, "key").await.unwrap().encrypts_and_decrypts);
    proxy.set_behavior(Behavior::Wrong);
    assert_eq!(health(client.clone()).await, Ok(()));
    assert_eq!(decrypt(b"header").await.unwrap(), b"innes");
    for (behavior, fault) in [
        (Behavior::Wrong, Fault::InvalidResponse),
        (Behavior::Malformed, Fault::InvalidResponse),
        (Behavior::Gone, Fault::Unreachable),
    ] {
        proxy.set_behavior(behavior);
        assert_eq!(encrypt().await.unwrap_err().fault, fault, "{behavior:?}");
    }
    proxy.set_behavior(Behavior::Slow(Duration::from_millis(20)));
    let began = RealEnv.boot_now();
    assert!(encrypt().await.is_ok() && RealEnv.boot_now() - began >= Duration::from_millis(20));
    let (_proxy, stranger, _) = start("another secret").await;
    assert_eq!(health(stranger).await, Err(Fault::Credentials));
}

#[tokio::test]
async fn a_connection_is_kept_until_the_settings_change() {
    let (_proxy, client, counters) = start(SECRET_ACCESS_KEY).await;
    for (generation, dials) in [(0, 1), (0, 1), (1, 2), (1, 2)] {
        counters.generation.store(generation, SeqCst);
        assert_eq!(health(client.clone()).await, Ok(()));
        assert_eq!(counters.dials.load(SeqCst), dials);
    }
}

#[tokio::test]
async fn a_proxy_that_hangs_gets_a_limited_number_of_connections() {
    let (proxy, client, counters) = start(SECRET_ACCESS_KEY).await;
    proxy.set_behavior(Behavior::Hang);
    let calls: JoinSet<_> = (0..2 * CONNECTIONS_MAX).map(|_| health(client.clone())).collect();
    until(|| proxy.requests() >= CONNECTIONS_MAX as u64).await;
    proxy.set_behavior(Behavior::Healthy);
    assert_eq!(calls.join_all().await, [Ok(()); 2 * CONNECTIONS_MAX]);
    assert_eq!(counters.dials.load(SeqCst), CONNECTIONS_MAX as u64);

    // A call that is given up takes the other idle connections with it.
    proxy.set_behavior(Behavior::Hang);
    let before = proxy.requests();
    tokio::select! {
        _ = health(client.clone()) => unreachable!(),
        () = until(|| proxy.requests() > before) => {}
    }
    proxy.set_behavior(Behavior::Healthy);
    assert_eq!(health(client).await, Ok(()));
    assert_eq!(counters.dials.load(SeqCst), CONNECTIONS_MAX as u64 + 1);
}

#[test]
fn no_target_and_no_key_id_changes_the_request() {
    for (text, authority) in [("https://a.b", "a.b"), ("https://10.0.0.1:8443", "10.0.0.1:8443")] {
        assert_eq!(Endpoint::parse(text).unwrap().authority(), authority);
    }
    let wrong = "http://a.b https:// https://a.b/ https://u@a.b https://a.b:0 https://a.b:+1 \
        https://a.b:65536 https://a..b https://2130706433 https://[::1] https://a.b:1:2";
    for text in wrong.split(' ') {
        assert_eq!(Endpoint::parse(text).unwrap_err().fault, Fault::Configuration, "{text}");
    }
    for path in ["", "kms/xks/v1", "/../kms/xks/v1", "/a?/kms/xks/v1", "/%2e/kms/xks/v1"] {
        assert!(check_path(path).is_err(), "{path}");
    }
    for key in ["", ".", "..", "a/b", "a?b", "%2e", "a b", &"a".repeat(129)] {
        assert_eq!(key_path(key, "encrypt").unwrap_err().fault, Fault::KeyNotFound, "{key}");
    }
    assert_eq!(key_path("...", "encrypt").unwrap(), "/keys/.../encrypt");
    assert_eq!(canonical_path("//a//kms/xks/v1"), "/a/kms/xks/v1");
}

/// Returns a response of Encrypt whose parts have these lengths, with the right integrity value.
fn encrypted([iv, metadata, ciphertext]: [usize; 3]) -> Value {
    let sealed = StoreCiphertext {
        iv: vec![1; iv],
        metadata: vec![2; metadata],
        ciphertext: vec![3; ciphertext],
        tag: [4; 16],
    };
    json!({
        "initializationVector": STANDARD.encode(&sealed.iv),
        "ciphertextMetadata": STANDARD.encode(&sealed.metadata),
        "ciphertext": STANDARD.encode(&sealed.ciphertext),
        "authenticationTag": STANDARD.encode(sealed.tag),
        "ciphertextDataIntegrityValue": STANDARD.encode(response::integrity_value(b"aad", &sealed)),
    })
}

fn fleet(statuses: &[&str]) -> Value {
    let manager = |status| json!({ "id": "1", "model": "m", "healthStatus": status });
    json!({
        "xksProxyFleetSize": 1, "xksProxyVendor": "v", "xksProxyModel": "m", "ekmVendor": "v",
        "ekmFleetDetails": statuses.iter().map(manager).collect::<Vec<_>>(),
    })
}

#[test]
fn every_part_of_a_ciphertext_is_checked() {
    let is_valid =
        |body: &Value| response::ciphertext(body.to_string().as_bytes(), 5, b"aad").is_ok();
    assert!(is_valid(&encrypted([12, 0, 5])) && is_valid(&encrypted([16, 20, 5])));
    for lengths in [[0, 0, 5], [13, 0, 5], [12, 21, 5], [12, 0, 4], [12, 0, 6]] {
        assert!(!is_valid(&encrypted(lengths)), "{lengths:?}");
    }
    let valid = encrypted([12, 2, 5]);
    for (name, value) in valid.as_object().unwrap() {
        let altered = format!("/{}", &value.as_str().unwrap()[1..]);
        for wrong in [json!(null), json!(7), json!("*"), json!("AAAA"), json!(altered)] {
            let mut body = valid.clone();
            body[name] = wrong;
            assert!(!is_valid(&body), "{body}");
        }
    }
    assert!(response::plaintext(br#"{"plaintext": "AAAA", "later": 1}"#, 3).is_ok());
    for body in [r#"["AAAA"]"#, r#"{"plaintext": "AAA="}"#, r#"{"plaintext": "AAAA"} x"#] {
        assert!(response::plaintext(body.as_bytes(), 3).is_err(), "{body}");
    }
}

#[test]
fn a_proxy_is_healthy_while_one_key_manager_serves() {
    let fault = |statuses: &[&str]| {
        response::health(fleet(statuses).to_string().as_bytes()).err().map(|error| error.fault)
    };
    assert_eq!(fault(&["UNAVAILABLE", "DEGRADED"]), None);
    assert_eq!(fault(&["UNAVAILABLE"]), Some(Fault::Unreachable));
    for statuses in [&[][..], &["ACTIVE"; 11], &["FINE"]] {
        assert_eq!(fault(statuses), Some(Fault::InvalidResponse));
    }
}

#[test]
fn fuzz_responses() {
    const SECRET: &str = "never-quoted";
    let samples = [
        encrypted([12, 2, 5]),
        fleet(&["ACTIVE", SECRET]),
        json!({ "keySpec": "AES_256", "keyUsage": ["ENCRYPT"], "keyStatus": "ENABLED" }),
        json!({ "keySpec": "AES_256", "keyUsage": SECRET, "keyStatus": SECRET }),
        json!({ "plaintext": "AAAAAAA=" }),
        json!({ "errorName": "InternalException", "errorMessage": SECRET }),
        json!({ "errorName": SECRET }),
    ];
    let only = response::ciphertext(samples[0].to_string().as_bytes(), 5, b"aad").unwrap();
    crate::fuzz::fuzz(&samples.map(|sample| sample.to_string().into_bytes()), |body| {
        let errors = [
            response::ciphertext(body, 5, b"aad").map(|sealed| assert_eq!(sealed, only)).err(),
            response::plaintext(body, 5).map(|plaintext| assert_eq!(plaintext.len(), 5)).err(),
            response::key(body).err(),
            response::health(body).err(),
            Some(response::error(StatusCode::BAD_REQUEST, body)),
        ];
        assert!(errors.iter().flatten().all(|error| !error.detail.contains(SECRET)));
    });
}

#[test]
fn fuzz_proxy_endpoints() {
    use crate::target::Endpoint;
    crate::fuzz::fuzz(&["https://xks.example:8443", "https://192.0.2.1"], |bytes| {
        let Ok(endpoint) = Endpoint::parse(&String::from_utf8_lossy(bytes)) else { return false };
        let again = Endpoint::parse(&format!("https://{}", endpoint.authority())).unwrap();
        assert_eq!((&again.host, again.port), (&endpoint.host, endpoint.port));
        true
    });
}
