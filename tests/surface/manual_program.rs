//! A program that follows "From Rust" in `docs/develop/grpc.md` of release 0.20.0. If it fails to
//! compile, a change has broken users' programs. What needs a Region is only compiled.

#![allow(clippy::needless_update, reason = "the manual says to end each request like this")]

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use keyward_api::actions::{Request, calls, parameters};
use keyward_client::esdk::{
    self, DataKeyOpener, DataKeySource, DecryptOptions, EncryptOptions, EncryptedDataKey,
    EncryptionContext, EsdkError, PlaintextDataKey, Suite,
};
use keyward_client::{
    CacheLimits, Client, ClientConfig, ConfigError, Context, DataKey, DataKeyCache, DataPlane,
    FailoverConfig, RegionalClient, SessionCaller, SessionConfig, SessionConfigError,
};
use keyward_env::OsEntropy;
use keyward_proto::v1;

const KEY: &str = "arn:aws:kms:eu-west-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";
const TIMEOUT: Duration = Duration::from_secs(10);

fn config(endpoints: Vec<String>) -> ClientConfig {
    ClientConfig {
        endpoints,
        authority: Vec::new(),
        certificate: Vec::new(),
        private_key: Vec::new().into(),
        timeout: TIMEOUT,
    }
}

#[expect(dead_code, reason = "it needs a Region")]
async fn call_a_region(endpoints: Vec<String>) -> Result<(), Box<dyn Error>> {
    let client = Client::new(&config(endpoints.clone()))?;
    let encrypt = v1::EncryptRequest {
        key_id: KEY.to_owned(),
        plaintext: b"hello".to_vec(),
        ..Default::default()
    };
    let ciphertext_blob = client.call(encrypt.clone()).await?.ciphertext_blob;
    client.act(Request::new(calls::GetUser).with(parameters::UserName, "ada")).await?;

    let plane = DataPlane::new(Arc::new(client));
    plane.decrypt(v1::DecryptRequest { ciphertext_blob, ..Default::default() }).await?;

    let generate = || async {
        let request = v1::GenerateDataKeyRequest {
            key_id: KEY.to_owned(),
            number_of_bytes: Some(32),
            ..Default::default()
        };
        let key = plane.generate_data_key(request).await?;
        Ok::<_, keyward_client::CallError>(DataKey::new(key.plaintext, key.ciphertext_blob))
    };
    let cache = DataKeyCache::new(CacheLimits::default());
    let _: &[u8] = cache.to_encrypt(KEY, &Context::new(), 5, generate).await?.plaintext();

    let regions = vec![("eu-west-1".to_owned(), config(endpoints))];
    RegionalClient::new(regions, FailoverConfig::default())?.encrypt(encrypt).await?;
    Ok(())
}

#[test]
fn a_client_needs_an_endpoint() {
    assert!(matches!(Client::new(&config(Vec::new())), Err(ConfigError::NoEndpoint)));
    let caller = SessionCaller::WebIdentity {
        role_arn: "arn:aws:iam::111122223333:role/job".to_owned(),
        session_name: "job".to_owned(),
        token_file: "token".into(),
    };
    let session =
        SessionConfig { endpoints: Vec::new(), authority: None, caller, timeout: TIMEOUT };
    assert!(matches!(Client::with_session(session), Err(SessionConfigError::NoEndpoint)));
}

/// Stands in for a Region. Its encrypted data keys are their own plaintexts.
struct Keys;

impl DataKeySource for Keys {
    type Error = EsdkError;

    fn generate(&mut self, _: &EncryptionContext) -> Result<esdk::DataKey, EsdkError> {
        let plaintext = PlaintextDataKey::from_slice(&[7; PlaintextDataKey::LENGTH])?;
        let ciphertext_blob = plaintext.expose().to_vec();
        Ok(esdk::DataKey { plaintext, ciphertext_blob, key_arn: KEY.to_owned() })
    }
}

impl DataKeyOpener for Keys {
    type Error = EsdkError;

    fn open(
        &mut self,
        key: &EncryptedDataKey,
        _: &EncryptionContext,
    ) -> Result<PlaintextDataKey, EsdkError> {
        PlaintextDataKey::from_slice(&key.ciphertext)
    }
}

#[test]
fn a_stream_is_decrypted_to_what_was_encrypted() {
    let (mut message, mut decrypted) = (Vec::new(), Vec::new());
    let options = EncryptOptions::new(Suite::Commit);
    esdk::encrypt(&mut Keys, &options, &OsEntropy, &b"hello"[..], &mut message, |_| {}).unwrap();
    let options = DecryptOptions::default();
    esdk::decrypt(&mut Keys, &options, &message[..], &mut decrypted, |_| {}).unwrap();
    assert_eq!(decrypted, b"hello");
}
