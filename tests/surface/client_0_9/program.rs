//! Uses the items of `keyward-client` as 0.9.0 offers them. Never edit.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use keyward_client::esdk::{
    self, DataKeyOpener, DataKeySource, DecryptOptions, EncryptOptions, EncryptedDataKey,
    EncryptionContext, EsdkError, Header, PlaintextDataKey, Suite, Summary,
};
use keyward_client::{
    CacheLimits, CallError, Client, ClientConfig, ConfigError, Context, DataKey, DataKeyCache,
    DataPlane, FailoverConfig, RegionalClient, Repeat, Retry, SessionCaller, SessionConfig,
    SessionConfigError,
};
use keyward_env::OsEntropy;
use keyward_proto::v1::{self, stream_request::Call, stream_response::Outcome};
use zeroize::Zeroizing;

use crate::requests;

const KEY_ARN: &str = "arn:aws:kms:eu-west-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab";
const SECOND: Duration = Duration::from_secs(1);

fn config(endpoints: Vec<String>) -> ClientConfig {
    ClientConfig {
        endpoints,
        authority: Vec::<u8>::new(),
        certificate: Vec::<u8>::new(),
        private_key: Zeroizing::new(Vec::<u8>::new()),
        timeout: SECOND,
    }
}

pub fn connect(endpoints: Vec<String>) -> Result<Client, ConfigError> {
    Client::new(&config(endpoints).clone())
}

pub fn session_callers() -> [SessionCaller; 2] {
    [
        SessionCaller::AccessKey {
            id: String::from("AKIAEXAMPLEEXAMPLE22"),
            secret: Zeroizing::new(String::from("secret")),
            session_token: Some(Zeroizing::new(String::from("token"))),
            region: String::from("eu-west-1"),
        },
        SessionCaller::WebIdentity {
            role_arn: String::from("arn:aws:iam::111122223333:role/job"),
            session_name: String::from("job"),
            token_file: PathBuf::from("token"),
        },
    ]
}

pub fn connect_with_session(
    endpoints: Vec<String>,
    caller: SessionCaller,
) -> Result<Client, SessionConfigError> {
    Client::with_session(SessionConfig {
        endpoints,
        authority: None::<Vec<u8>>,
        caller,
        timeout: SECOND,
    })
}

pub async fn call_a_region(client: &Client) -> Result<(), CallError> {
    let _: &[String] = client.endpoints();
    let _: Option<(&str, u16)> = keyward_client::host_and_port("kms.example.com:7100");
    let _: &str = keyward_client::NO_SESSION;
    let _: [Retry; 2] = [Retry::Safe, Repeat::IfUnsent];
    let _: Zeroizing<String> =
        client.call_action("GetCallerIdentity", BTreeMap::<String, String>::new()).await?;
    let encrypted: v1::EncryptResponse = client
        .key_once(requests::encrypt_request(), |mut keys, request| async move {
            keys.encrypt(request).await
        })
        .await?;
    let _: (Vec<u8>, String) = (encrypted.ciphertext_blob, encrypted.key_id);
    Ok(())
}

pub fn error() -> Box<dyn std::error::Error + Send + Sync> {
    let _ = CallError::from(tonic::Status::unavailable("down"));
    let error = CallError {
        code: Some(String::from("ThrottlingException")),
        message: String::new(),
        retryable: true,
        outcome_unknown: false,
        throttle: None::<v1::Throttle>,
    };
    Box::new(error.clone())
}

pub async fn call_over_streams(client: Arc<Client>) -> Result<(), CallError> {
    let plane = DataPlane::new(client);
    let _: v1::EncryptResponse = plane.encrypt(requests::encrypt_request()).await?;
    let _: v1::DecryptResponse = plane.decrypt(requests::decrypt_request()).await?;
    let _: v1::ReEncryptResponse = plane.re_encrypt(requests::re_encrypt_request()).await?;
    let _: v1::GenerateDataKeyResponse =
        plane.generate_data_key(requests::generate_data_key_request()).await?;
    let without = requests::generate_data_key_without_plaintext_request;
    let _: v1::GenerateDataKeyWithoutPlaintextResponse =
        plane.generate_data_key_without_plaintext(without()).await?;
    let _: v1::GenerateRandomResponse =
        plane.generate_random(requests::generate_random_request()).await?;
    for call in [
        Call::Encrypt(requests::encrypt_request()),
        Call::Decrypt(requests::decrypt_request()),
        Call::ReEncrypt(requests::re_encrypt_request()),
        Call::GenerateDataKey(requests::generate_data_key_request()),
        Call::GenerateDataKeyWithoutPlaintext(without()),
        Call::GenerateRandom(requests::generate_random_request()),
    ] {
        let _ =
            v1::StreamRequest { id: 1_u64, timeout_milliseconds: 0_u32, call: Some(call.clone()) };
        let _: Outcome = plane.once(call).await?;
    }
    Ok(())
}

pub async fn call_any_region(endpoints: Vec<String>) -> Result<(), Box<dyn std::error::Error>> {
    let failover = FailoverConfig {
        failures_max: 3_u32,
        pause: SECOND,
        pause_max: SECOND,
        budget: 0.1_f64,
        budget_burst: 10_f64,
    };
    let _: [FailoverConfig; 2] = [failover, FailoverConfig::default()];
    let regions =
        RegionalClient::new(vec![(String::from("eu-west-1"), config(endpoints))], failover)?;
    let _: v1::EncryptResponse = regions.encrypt(requests::encrypt_request()).await?;
    let _: v1::DecryptResponse = regions.decrypt(requests::decrypt_request()).await?;
    let _: v1::GenerateDataKeyResponse =
        regions.generate_data_key(requests::generate_data_key_request()).await?;
    let call = |client: Arc<Client>| async move { call_a_region(&client).await };
    let _: [((), &str); 2] = [regions.call(call).await?, regions.anywhere(call).await?];
    let _: [Vec<&str>; 2] = [regions.skipped_regions(), regions.passed_over()];
    let _: [&str; 2] = [
        keyward_client::region_independent_key_id(KEY_ARN),
        keyward_client::in_any_region(KEY_ARN),
    ];
    Ok(())
}

pub async fn cache_data_keys(plane: &DataPlane) -> Result<(), CallError> {
    let limits = CacheLimits {
        age_max: SECOND,
        messages_max: 1_u64,
        bytes_max: 1_u64,
        entries_max: 1_usize,
    };
    let _: [CacheLimits; 2] = [limits, CacheLimits::default()];
    let (cache, context) = (DataKeyCache::new(limits), Context::new());
    let generate = || async {
        let key = plane.generate_data_key(requests::generate_data_key_request()).await?;
        Ok(DataKey::new(key.plaintext, key.ciphertext_blob))
    };
    let key: Arc<DataKey> = cache.to_encrypt(KEY_ARN, &context, 1_u64, generate).await?;
    let decrypt = || async { Ok(plane.decrypt(requests::decrypt_request()).await?.plaintext) };
    let _: &[u8] = cache.to_decrypt(key.encrypted(), &context, decrypt).await?.plaintext();
    cache.clear();
    Ok(())
}

/// Its encrypted data keys are their own plaintexts.
struct Keys;

impl DataKeySource for Keys {
    type Error = EsdkError;

    fn generate(&mut self, _: &EncryptionContext) -> Result<esdk::DataKey, EsdkError> {
        let plaintext = PlaintextDataKey::from_slice(&[7; PlaintextDataKey::LENGTH])?;
        let ciphertext_blob = plaintext.expose().to_vec();
        Ok(esdk::DataKey { plaintext, ciphertext_blob, key_arn: String::from(KEY_ARN) })
    }
}

impl DataKeyOpener for Keys {
    type Error = esdk::BoxError;

    fn open(
        &mut self,
        key: &EncryptedDataKey,
        _: &EncryptionContext,
    ) -> Result<PlaintextDataKey, esdk::BoxError> {
        assert_eq!(key.key_arn(), Some(KEY_ARN));
        Ok(PlaintextDataKey::from_slice(&key.ciphertext)?)
    }
}

pub fn encrypt_and_decrypt(plaintext: &[u8]) -> Result<Vec<u8>, EsdkError> {
    let context = EncryptionContext::from([(String::from("team"), String::from("shop"))]);
    let (suite, frame_length) = (Suite::Commit, esdk::FRAME_LENGTH_DEFAULT);
    let options = EncryptOptions { suite, frame_length, context: context.clone() };
    let mut message = Vec::new();
    let written =
        esdk::encrypt(&mut Keys, &options, &OsEntropy, plaintext, &mut message, |_: u64| {})?;
    let summary = Summary {
        suite,
        context: context.clone(),
        key_arn: String::from(KEY_ARN),
        frames: 1_u32,
        plaintext_bytes: plaintext.len() as u64,
        message_bytes: message.len() as u64,
    };
    assert_eq!(written, summary);

    let found = esdk::inspect(&message[..])?;
    let key = EncryptedDataKey {
        provider_id: String::from(esdk::PROVIDER_ID),
        provider_info: KEY_ARN.as_bytes().to_vec(),
        ciphertext: vec![7_u8; PlaintextDataKey::LENGTH],
    };
    let header = Header {
        suite,
        message_id: found.message_id,
        context: context.clone(),
        encrypted_data_keys: vec![key],
        frame_length,
        commitment: found.commitment,
    };
    assert_eq!(found, header);

    let options =
        DecryptOptions { frame_length_max: esdk::FRAME_LENGTH_MAX, required_context: context };
    let mut decrypted = Vec::new();
    esdk::decrypt(&mut Keys, &options, &message[..], &mut decrypted, |_: u64| {})?;
    Ok(decrypted)
}

pub fn describe(suite: Suite) -> (Option<Suite>, bool, &'static str, String) {
    let _ = (EncryptOptions::new(Suite::CommitSigned), DecryptOptions::default());
    let _: u16 = esdk::ENCRYPTED_DATA_KEYS_MAX;
    let _: [&str; 2] = [esdk::PUBLIC_KEY_CONTEXT_KEY, esdk::RESERVED_CONTEXT_PREFIX];
    (Suite::from_id(suite.id()), suite.is_signed(), suite.name(), suite.to_string())
}
