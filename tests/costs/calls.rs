//! The calls that are counted. The node and its clients share one thread, so each run of a call does
//! the same.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use keyward_client::{Client, ClientConfig, DataPlane};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_proto::v1::stream_request::Call;
use serde_json::{Value, json};

use crate::callgrind::end_part;
use crate::http2;
use crate::sdk::{self, AccessKey};
use crate::support::{Region, create_key, wait_until};

/// How often each kind of call is counted. The second lowest count is taken: on a slow machine, most
/// calls are the first of their second, and renew what a node keeps for that long.
const SAMPLES: usize = 11;
/// Begins each line that names the call of a part.
pub const PART: &str = "part: ";
const PATIENCE: Duration = Duration::from_secs(120);
const MESSAGE: [u8; 32] = [7; 32];
const P256_SIGNATURE_BYTES_MAX: usize = 72;

/// Creates keys and quotas, and stops the node. Returns the settings for [`run`].
pub async fn prepare(region: &mut Region) -> Value {
    region.wait_serving(1).await;
    let client = region.client(&[]);
    let create = async |spec: &str, usage: &str| {
        let (key_spec, key_usage) = (Some(spec.to_owned()), Some(usage.to_owned()));
        let request = v1::CreateKeyRequest { key_spec, key_usage, ..Default::default() };
        let created = client.key_once(request, |mut c, r| async move { c.create_key(r).await });
        created.await.expect("a key").key_metadata.expect("metadata").key_id
    };
    let settings = json!({
        "dir": region.dir.path(),
        "grpc": region.endpoint(1),
        "aws": region.endpoint(2),
        "key": create_key(&client).await.expect("a key"),
        "signing key": create("ECC_NIST_P256", "SIGN_VERIFY").await,
        "MAC key": create("HMAC_256", "GENERATE_VERIFY_MAC").await,
    });
    let (busy, out) = ("arn:aws:iam::111122223333:user/busy", region.pki("busy"));
    let out = out.to_str().expect("a path");
    region.run_ok(&["principal", "create", busy, "--kind", "user", "--out", out]);
    region.run_ok(&["quota", "set", "--principal", busy, "--limit", "1/d"]);
    region.run_ok(&["quota", "set", "--each-principal", "--limit", "10000000/s"]);
    region.run_ok(&["quota", "set", "--account", "111122223333", "--limit", "10000000/s"]);
    region.stop(1);
    settings
}

/// Runs the node, and makes the calls.
pub async fn run(settings: &Value) {
    drop(keyward_outgoing::tls_provider().install_default());
    let setting = |name: &str| settings[name].as_str().expect("a setting");
    let dir = Path::new(setting("dir"));
    let (node, pki) = (dir.join("node-1"), dir.join("pki"));
    let calls = async {
        let (client, key) = (client_of(&pki, "dev", setting("grpc")), setting("key"));
        let serves = async || crate::support::encrypt(&client, key).await.is_ok();
        wait_until("the node serves", PATIENCE, serves).await;
        let blob = encrypt(&client, &client_of(&pki, "busy", setting("grpc")), key).await;
        sign(&client, setting("signing key"), setting("MAC key")).await;
        call_like_an_sdk(&pki, setting("aws"), key, &blob).await;
    };
    tokio::select! {
        () = crate::embedded_node::serve(&node, setting("grpc"), Some(setting("aws")), true) => {}
        () = calls => {}
    }
}

fn client_of(pki: &Path, user: &str, endpoint: &str) -> Arc<Client> {
    let read = |name: String| std::fs::read(pki.join(name)).expect("a PEM file");
    let config = ClientConfig {
        endpoints: vec![endpoint.to_owned()],
        authority: read("ca.pem".to_owned()),
        certificate: read(format!("{user}.pem")),
        private_key: read(format!("{user}.key")).into(),
        timeout: PATIENCE,
    };
    Arc::new(Client::new(&config).expect("a client"))
}

/// Makes a call again and again, each time in a part of its own. Returns its last response. A call
/// that fails does not count: a node this slow can lose its lease.
async fn count<T, E: std::fmt::Debug>(
    name: &str,
    mut call: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let (mut counted, end) = (0, RealEnv.boot_now() + PATIENCE);
    loop {
        let result = call().await;
        end_part();
        println!("{PART}{}", if result.is_ok() { name } else { "" });
        counted += usize::from(result.is_ok());
        match result {
            Ok(response) if counted == SAMPLES => return response,
            Ok(_) => {}
            Err(error) => assert!(RealEnv.boot_now() < end, "{name}: {error:?}"),
        }
    }
}

macro_rules! call {
    ($client:ident.$method:ident($request:expr)) => {
        $client.key_once($request.clone(), |mut c, r| async move { c.$method(r).await }).await
    };
}

/// Counts the calls with a symmetric key. Returns a ciphertext.
async fn encrypt(client: &Arc<Client>, busy: &Client, key: &str) -> Vec<u8> {
    let (key_id, plaintext) = (key.to_owned(), MESSAGE.to_vec());
    let small = v1::EncryptRequest { key_id: key_id.clone(), plaintext, ..Default::default() };
    let blob = count("Encrypt", async || call!(client.encrypt(small))).await.ciphertext_blob;

    let encryption_context = [("tenant".to_owned(), "blue".to_owned())].into();
    let large =
        v1::EncryptRequest { plaintext: vec![7; 4096], encryption_context, ..small.clone() };
    count("Encrypt, 4 KiB with a context", async || call!(client.encrypt(large))).await;

    let request = v1::DecryptRequest { ciphertext_blob: blob.clone(), ..Default::default() };
    count("Decrypt", async || call!(client.decrypt(request))).await;

    let key_spec = Some("AES_256".to_owned());
    let request = v1::GenerateDataKeyRequest { key_id, key_spec, ..Default::default() };
    count("GenerateDataKey", async || call!(client.generate_data_key(request))).await;

    let stream = DataPlane::new(Arc::clone(client));
    count("Encrypt on a stream", async || stream.once(Call::Encrypt(small.clone())).await).await;

    count("throttled Encrypt", async || match call!(busy.encrypt(small)) {
        Err(error) if error.throttle.is_some() => Ok(()),
        other => Err(other.map(drop)),
    })
    .await;
    blob
}

async fn sign(client: &Client, signing_key: &str, mac_key: &str) {
    let request = v1::SignRequest {
        key_id: signing_key.to_owned(),
        message: MESSAGE.to_vec(),
        signing_algorithm: "ECDSA_SHA_256".to_owned(),
        ..Default::default()
    };
    // Signatures have random lengths, and all but the longest cost an allocation that shrinks them.
    count("Sign with P-256", async || match call!(client.sign(request)) {
        Ok(signed) if signed.signature.len() == P256_SIGNATURE_BYTES_MAX => Ok(()),
        other => Err(other.map(drop)),
    })
    .await;

    let request = v1::GenerateMacRequest {
        key_id: mac_key.to_owned(),
        message: MESSAGE.to_vec(),
        mac_algorithm: "HMAC_SHA_256".to_owned(),
        ..Default::default()
    };
    count("GenerateMac", async || call!(client.generate_mac(request))).await;
}

async fn call_like_an_sdk(pki: &Path, endpoint: &str, key: &str, blob: &[u8]) {
    let tls = sdk::connector(&std::fs::read(pki.join("ca.pem")).expect("a PEM file"));
    let mut connection = sdk::connect(&tls, endpoint).await.expect("a connection");
    let access_key = AccessKey::read(&pki.join("dev.access-key.json"));
    for (operation, body) in [
        ("Encrypt", sdk::encrypt_body(key)),
        ("Decrypt", json!({"CiphertextBlob": BASE64.encode(blob)}).to_string()),
        ("GenerateDataKey", json!({"KeyId": key, "KeySpec": "AES_256"}).to_string()),
    ] {
        let request = access_key.request(endpoint, operation, &body);
        count(&format!("{operation} with SigV4"), async || {
            let response = sdk::exchange(&mut connection, &request).await;
            if matches!(response, Ok((200, _))) {
                return Ok(());
            }
            connection = sdk::connect(&tls, endpoint).await.expect("a connection");
            Err(response.map(|(_, body)| String::from_utf8(body)))
        })
        .await;
    }

    let mut sender = http2::connect(&tls, endpoint).await;
    let request = access_key.request(endpoint, "Encrypt", &sdk::encrypt_body(key));
    // The tables of a new connection grow during its first calls, so few of those are typical.
    for _ in 0..3 {
        count("Encrypt with SigV4 over h2", async || {
            let result = http2::exchange(&sender, &request).await;
            if result.is_err() {
                sender = http2::connect(&tls, endpoint).await;
            }
            result
        })
        .await;
    }
}
