//! Keys in a custom key store whose token is wrong, slow or absent.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use keyward_api::{
    ConnectCustomKeyStoreRequest, CreateCustomKeyStoreRequest, CreateKeyRequest, DecryptRequest,
    DisconnectCustomKeyStoreRequest, EncryptRequest, GenerateDataKeyPairRequest, Request, Response,
    ScheduleKeyDeletionRequest, SignRequest, UpdateCustomKeyStoreRequest, VerifyRequest,
};
use keyward_authority::Issuer;
use keyward_env::{Env, RealEnv};
use keyward_model::{ConnectionErrorCode, ConnectionState, ErrorCode, KeyId, KmsError};
use keyward_service::{Call, Caller, InvocationId, Kms, Pipeline, ResponseFuture, StoreReport};
use keyward_state::{HsmRegistration, KeyStore};

use crate::common::{OPERATOR, TIMEOUT, USER, caller, region_of_one};
use crate::fake_token::{FakeToken, Mode, PIN};

const CLUSTER: &str = "cluster-aaaaaaaaaaa";
const PLAINTEXT: &[u8] = b"a secret message";

struct Region {
    kms: Arc<Kms<RealEnv>>,
    user: Arc<Caller>,
    token: FakeToken,
    _directory: tempfile::TempDir,
}

async fn until(condition: impl Fn() -> bool) {
    until_async(async || condition()).await;
}

async fn until_async(condition: impl AsyncFn() -> bool) {
    let end = RealEnv.boot_now() + Duration::from_secs(60);
    while !condition().await {
        assert!(RealEnv.boot_now() < end, "the condition never held");
        RealEnv.sleep(Duration::from_millis(10)).await;
    }
}

fn encryption(key: KeyId) -> EncryptRequest {
    EncryptRequest { key_id: key.to_string(), plaintext: PLAINTEXT.to_vec(), ..Default::default() }
}

impl Region {
    /// Starts a Region with a store, and tries to connect it.
    async fn start(pin: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let (kms, token) = (region_of_one(directory.path()).await, FakeToken::default());
        kms.key_stores.set_connector(Arc::new(token.clone()));
        let authority = kms.node().state().authorities().next().unwrap().fingerprint;
        let user = caller(USER, Issuer::Outside(authority));
        let hsm = HsmRegistration {
            cluster: CLUSTER.to_owned(),
            module: "/secret/path".to_owned(),
            label: "keys".to_owned(),
            serial: None,
            accounts: [user.principal.account()].into(),
            trust_anchor: None,
        };
        kms.operate("RegisterHsm", &caller(OPERATOR, Issuer::Own), TIMEOUT, |call| {
            kms.key_stores.register_hsm(call, hsm)
        })
        .await
        .unwrap();
        let region = Self { kms, user, token, _directory: directory };
        let store = CreateCustomKeyStoreRequest {
            custom_key_store_name: "store".to_owned(),
            cloud_hsm_cluster_id: Some(CLUSTER.to_owned()),
            key_store_password: Some(pin.to_owned()),
            ..Default::default()
        };
        region.call(store).await.unwrap();
        region.connect().await;
        region
    }

    fn call_as(&self, request: impl Into<Request>, id: &[u8]) -> ResponseFuture {
        let call = Call::new(Arc::clone(&self.user), request.into(), TIMEOUT);
        let call = Call { invocation_id: InvocationId::of(id), ..call };
        Pipeline::on_host(Arc::clone(&self.kms)).handle(call)
    }

    fn call(&self, request: impl Into<Request>) -> ResponseFuture {
        self.call_as(request, b"")
    }

    fn store(&self) -> Arc<KeyStore> {
        Arc::clone(self.kms.node().state().key_stores().next().unwrap())
    }

    async fn report(&self) -> StoreReport {
        self.kms.key_stores.report(&self.store()).await
    }

    async fn connect(&self) {
        let custom_key_store_id = self.store().id.to_string();
        self.call(ConnectCustomKeyStoreRequest { custom_key_store_id }).await.unwrap();
        until(|| self.store().connection != ConnectionState::Connecting).await;
    }

    async fn disconnect(&self) {
        let custom_key_store_id = self.store().id.to_string();
        self.call(DisconnectCustomKeyStoreRequest { custom_key_store_id }).await.unwrap();
    }

    fn symmetric_key(&self) -> CreateKeyRequest {
        CreateKeyRequest {
            origin: Some("AWS_CLOUDHSM".to_owned()),
            custom_key_store_id: Some(self.store().id.to_string()),
            ..Default::default()
        }
    }

    fn signing_key(&self) -> CreateKeyRequest {
        CreateKeyRequest {
            key_spec: Some("ECC_NIST_P256".to_owned()),
            key_usage: Some("SIGN_VERIFY".to_owned()),
            ..self.symmetric_key()
        }
    }

    async fn create(&self, request: CreateKeyRequest) -> KeyId {
        let Ok(Response::CreateKey(ref created)) = self.call(request).await else {
            panic!("no key")
        };
        created.key_metadata.as_ref().unwrap().key_id.parse().unwrap()
    }

    async fn encrypt(&self, key: KeyId) -> Result<Vec<u8>, KmsError> {
        let Response::Encrypt(ref response) = self.call(encryption(key)).await? else { panic!() };
        Ok(response.ciphertext_blob.clone())
    }

    async fn decrypt(&self, blob: &[u8]) -> Result<Vec<u8>, ErrorCode> {
        let request = DecryptRequest { ciphertext_blob: blob.to_vec(), ..Default::default() };
        let response = self.call(request).await.map_err(|error| error.code)?;
        let Response::Decrypt(response) = &response else { panic!() };
        Ok(response.plaintext.clone())
    }
}

#[tokio::test]
async fn neither_the_token_nor_the_sealed_material_decrypts_alone() {
    let region = Region::start(PIN).await;
    let key = region.create(region.symmetric_key()).await;
    let blob = region.encrypt(key).await.unwrap();
    assert_eq!(region.decrypt(&blob).await.unwrap(), PLAINTEXT);

    let seen = region.token.contents().seen.clone();
    assert!(!seen.windows(PLAINTEXT.len()).any(|part| part == PLAINTEXT));
    let inner = [&[1], &blob[1..50], &seen].concat();
    assert_eq!(region.decrypt(&inner).await, Err(ErrorCode::InvalidCiphertextException));
    // The key id is at offsets 2 to 17.
    for at in (0..2).chain(18..blob.len()) {
        let mut altered = blob.clone();
        altered[at] ^= 1;
        assert_eq!(
            region.decrypt(&altered).await,
            Err(ErrorCode::InvalidCiphertextException),
            "{at}"
        );
    }
    let ordinary = region.create(CreateKeyRequest::default()).await;
    let other = [&[2], &region.encrypt(ordinary).await.unwrap()[1..50], &blob[50..]].concat();
    assert_eq!(region.decrypt(&other).await, Err(ErrorCode::InvalidCiphertextException));
    assert_eq!(region.report().await.trouble, None);

    let pair = GenerateDataKeyPairRequest {
        key_id: key.to_string(),
        key_pair_spec: "ECC_NIST_P256".to_owned(),
        ..Default::default()
    };
    assert_eq!(region.call(pair).await.unwrap_err().code, ErrorCode::UnsupportedOperationException);
    region.disconnect().await;
    assert_eq!(region.decrypt(&blob).await, Err(ErrorCode::KMSInvalidStateException));
}

#[tokio::test]
async fn no_wrong_result_of_a_token_reaches_the_caller() {
    let region = Region::start(PIN).await;
    let key = region.create(region.symmetric_key()).await;
    let blob = region.encrypt(key).await.unwrap();
    region.encrypt(key).await.unwrap();
    region.token.contents().mode = Mode::MixesUp;
    assert_eq!(region.decrypt(&blob).await, Err(ErrorCode::KeyUnavailableException));
    let key_id = region.create(region.signing_key()).await.to_string();
    let signing = || {
        region.call(SignRequest {
            key_id: key_id.clone(),
            message: PLAINTEXT.to_vec(),
            signing_algorithm: "ECDSA_SHA_256".to_owned(),
            ..Default::default()
        })
    };
    let Ok(Response::Sign(ref signed)) = signing().await else { panic!("no signature") };

    region.token.contents().mode = Mode::Wrong;
    assert_eq!(region.decrypt(&blob).await, Err(ErrorCode::KeyUnavailableException));
    assert_eq!(signing().await.unwrap_err().code, ErrorCode::KeyUnavailableException);
    assert!(region.report().await.trouble.unwrap().contains("a wrong result"));
    let verification = VerifyRequest {
        key_id: key_id.clone(),
        message: PLAINTEXT.to_vec(),
        signature: signed.signature.clone(),
        signing_algorithm: signed.signing_algorithm.clone(),
        ..Default::default()
    };
    region.call(verification).await.unwrap();

    // A key whose public key is invalid is not created, and leaves the token.
    let error = region.call(region.signing_key()).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::CustomKeyStoreInvalidStateException);
    until(|| region.token.contents().destructions > 0).await;
    assert_eq!(region.token.contents().keys.len(), 2);

    region.token.contents().mode = Mode::Healthy;
    signing().await.unwrap();
    assert_eq!(region.report().await.trouble, None);
}

#[tokio::test]
async fn a_wrong_pin_is_tried_once() {
    let region = Region::start("a wrong PIN").await;
    region.disconnect().await;
    region.connect().await;
    assert_eq!(region.store().error, Some(ConnectionErrorCode::InvalidCredentials));
    assert_eq!(region.token.contents().logins, 1);
    assert!(region.report().await.trouble.unwrap().contains("KeyStorePassword"));

    region.disconnect().await;
    let update = UpdateCustomKeyStoreRequest {
        custom_key_store_id: region.store().id.to_string(),
        key_store_password: Some(PIN.to_owned()),
        ..Default::default()
    };
    region.call(update).await.unwrap();
    region.connect().await;
    assert!(region.store().is_connected());
    assert_eq!(region.token.contents().logins, 2);
}

#[tokio::test]
async fn a_token_that_hangs_holds_few_calls_and_no_others() {
    let region = Region::start(PIN).await;
    let key = region.create(region.symmetric_key()).await;
    let ordinary = region.create(CreateKeyRequest::default()).await;
    region.token.contents().mode = Mode::Hangs;
    // A call that is not polled keeps its place, however long the test takes.
    let mut calls = Vec::new();
    while calls.len() < 256 {
        let mut call = region.call(encryption(key));
        assert!((&mut call).now_or_never().is_none());
        while region.token.contents().encryptions == calls.len() {
            RealEnv.sleep(Duration::from_millis(1)).await;
            assert!((&mut call).now_or_never().is_none());
        }
        calls.push(call);
    }
    assert_eq!(region.encrypt(key).await.unwrap_err().code, ErrorCode::ThrottlingException);
    region.encrypt(ordinary).await.unwrap();

    let error = calls.pop().unwrap().await.unwrap_err();
    assert_eq!(error.code, ErrorCode::DependencyTimeoutException);
    region.token.contents().mode = Mode::Healthy;
    region.encrypt(key).await.unwrap();

    // A call that has waited learns of a change meanwhile.
    region.disconnect().await;
    assert!(calls.pop().unwrap().await.unwrap_err().message.ends_with("is unavailable."));
}

#[tokio::test]
async fn a_token_that_is_pulled_changes_no_state_and_returns_by_itself() {
    let region = Region::start(PIN).await;
    let key = region.create(region.symmetric_key()).await;
    let (row, searches) = (region.store(), region.token.contents().searches);
    region.token.contents().mode = Mode::Absent;
    let error = region.encrypt(key).await.unwrap_err();
    assert_eq!(error.code, ErrorCode::KeyUnavailableException);
    until(|| region.token.contents().searches >= searches + 2).await;
    region.encrypt(key).await.unwrap_err();
    assert_eq!(region.token.contents().encryptions, 1, "the second call was not sent");
    assert!(Arc::ptr_eq(&row, &region.store()));
    let report = region.report().await;
    assert!(report.detail.unwrap().contains("/secret/path"));
    assert!(!format!("{error} {}", report.trouble.unwrap()).contains("/secret/path"));

    region.token.contents().mode = Mode::Healthy;
    until_async(async || region.encrypt(key).await.is_ok()).await;
    assert_eq!(region.token.contents().logins, 2);
}

#[tokio::test]
async fn deleted_keys_are_destroyed_and_orphans_only_reported() {
    let region = Region::start(PIN).await;
    for _ in 0..2 {
        region.call_as(region.symmetric_key(), b"one call").await.unwrap();
    }
    let [deleted] = Vec::from_iter(region.token.contents().keys.keys().copied())[..] else {
        panic!("a retry has generated another key");
    };
    let lost = region.create(region.symmetric_key()).await;
    region.token.contents().keys.remove(&lost);
    let (orphan, foreign) = (KeyId::from_random([1; 16]), KeyId::from_random([2; 16]));
    let arn = |region: &str, key| format!("arn:aws:kms:{region}:111122223333:key/{key}");
    let strangers = [(orphan, "eu-west-1"), (foreign, "us-east-1")];
    region.token.contents().keys.extend(strangers.map(|(key, at)| (key, (arn(at, key), None))));

    assert_eq!(region.encrypt(lost).await.unwrap_err().code, ErrorCode::KMSInvalidStateException);
    region.encrypt(deleted).await.unwrap();
    until_async(async || region.report().await.orphan_count > 0).await;
    let report = region.report().await;
    assert_eq!(report.orphans, [arn("eu-west-1", orphan)]);
    assert!(report.trouble.unwrap().starts_with(&format!("Key {lost} cannot be used")));

    let deletion =
        ScheduleKeyDeletionRequest { key_id: deleted.to_string(), pending_window_in_days: Some(7) };
    region.call(deletion).await.unwrap();
    region.token.contents().mode = Mode::Keeps;
    let kms = &region.kms;
    kms.operate("AdvanceClock", &caller(OPERATOR, Issuer::Own), TIMEOUT, |call| {
        kms.cluster.advance_clock(call, 8 * 24 * 3600 * 1000)
    })
    .await
    .unwrap();
    until(|| region.token.contents().destructions > 0).await;
    region.token.contents().mode = Mode::Healthy;
    until(|| kms.node().state().pending_keys(CLUSTER).next().is_none()).await;
    assert_eq!(Vec::from_iter(region.token.contents().keys.keys().copied()), [orphan, foreign]);
}
