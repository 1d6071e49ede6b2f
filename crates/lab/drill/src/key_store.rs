//! The external key stores of a drill. Their proxies run in the drill's own process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_client::{Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::Failure;
use keyward_xks::rehearsal::{ACCESS_KEY_ID, Behavior, PATH, RehearsalProxy, SECRET_ACCESS_KEY};
use serde::Deserialize;

use super::definition::Drill;

/// The address of all proxies.
const ADDRESS: &str = "127.0.0.1";
/// The delay of a slow store, unless the step has another one. Nodes wait for 250 ms.
pub const DEFAULT_DELAY: Duration = Duration::from_secs(1);
/// How long a step of the setup is retried. On a busy machine, even a healthy proxy can be late.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// What a step turns a store into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum StoreCondition {
    /// It responds correctly, and at once.
    Healthy,
    /// It responds after a delay.
    Slow,
    /// It closes every connection.
    Gone,
    /// It reports success, with wrong plaintexts and ciphertexts.
    Wrong,
}

/// A step that changes the condition of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreAction {
    pub store: String,
    pub becomes: StoreCondition,
    /// The delay of a slow store.
    pub delay: Duration,
}

impl StoreAction {
    /// Returns the step's text in the report.
    pub fn describe(&self) -> String {
        let condition = match self.becomes {
            StoreCondition::Healthy => "healthy".to_owned(),
            StoreCondition::Slow => format!("slow, by {} ms", self.delay.as_millis()),
            StoreCondition::Gone => "gone".to_owned(),
            StoreCondition::Wrong => "wrong".to_owned(),
        };
        format!("key store {} is {condition}", self.store)
    }
}

struct Store {
    proxy: RehearsalProxy,
    /// Empty until the store is created in its Region.
    id: String,
}

/// The stores of a drill, by name.
#[derive(Default)]
pub struct KeyStores {
    stores: BTreeMap<String, Store>,
    /// The certificates of the proxies' authorities.
    ca_file: Option<PathBuf>,
}

impl KeyStores {
    /// Starts a proxy for each store. Writes the certificates of their authorities into `dir`.
    pub async fn start(drill: &Drill, dir: &Path) -> Result<Self, Failure> {
        if drill.key_store.is_empty() {
            return Ok(Self::default());
        }
        let failure = |error: std::io::Error| {
            Failure::new(format!("cannot start the proxy of a key store: {error}"))
        };
        let (mut stores, mut authorities) = (BTreeMap::new(), String::new());
        for store in &drill.key_store {
            let proxy = RehearsalProxy::start().await.map_err(failure)?;
            authorities += proxy.authority_pem();
            stores.insert(store.name.get_ref().clone(), Store { proxy, id: String::new() });
        }
        let ca_file = dir.join("proxies-ca.pem");
        std::fs::write(&ca_file, authorities).map_err(failure)?;
        Ok(Self { stores, ca_file: Some(ca_file) })
    }

    /// Returns the options of `keyward dev up` that let the nodes call the proxies.
    pub fn dev_options(&self) -> Vec<String> {
        let Some(ca_file) = &self.ca_file else { return Vec::new() };
        let ca_file = ca_file.display().to_string();
        ["--allow-xks-proxies", ADDRESS, "--xks-ca-file", &ca_file].map(str::to_owned).into()
    }

    /// Creates a store in the Region of `client`, and waits until it is connected.
    pub async fn create(&mut self, name: &str, client: &Client) -> Result<(), Failure> {
        let store = self.stores.get_mut(name).ok_or_else(|| Failure::new(unknown(name)))?;
        let request = v1::CreateCustomKeyStoreRequest {
            custom_key_store_name: name.to_owned(),
            custom_key_store_type: Some("EXTERNAL_KEY_STORE".to_owned()),
            xks_proxy_connectivity: Some("PUBLIC_ENDPOINT".to_owned()),
            xks_proxy_uri_endpoint: Some(store.proxy.endpoint()),
            xks_proxy_uri_path: Some(PATH.to_owned()),
            xks_proxy_authentication_credential: Some(v1::XksProxyAuthenticationCredentialType {
                access_key_id: ACCESS_KEY_ID.to_owned(),
                raw_secret_access_key: SECRET_ACCESS_KEY.to_owned(),
            }),
            ..Default::default()
        };
        let created = retry(async || {
            let call = client.key(Retry::IfUnsent, request.clone(), |mut c, r| async move {
                c.create_custom_key_store(r).await
            });
            Ok(call.await?)
        });
        store.id = created.await?.custom_key_store_id;
        retry(async || connect(client, &store.id).await).await
    }

    /// Returns the id of a store by its name.
    pub fn id(&self, name: &str) -> Option<&str> {
        self.stores.get(name).map(|store| store.id.as_str())
    }

    /// Runs a step. Returns its output.
    pub fn run(&self, action: &StoreAction) -> Result<String, String> {
        let store = self.stores.get(&action.store).ok_or_else(|| unknown(&action.store))?;
        store.proxy.set_behavior(match action.becomes {
            StoreCondition::Healthy => Behavior::Healthy,
            StoreCondition::Slow => Behavior::Slow(action.delay),
            StoreCondition::Gone => Behavior::Gone,
            StoreCondition::Wrong => Behavior::Wrong,
        });
        Ok(format!("{} requests so far", store.proxy.requests()))
    }

    /// Ends the faults of all stores.
    pub fn heal(&self) {
        self.stores.values().for_each(|store| store.proxy.set_behavior(Behavior::Healthy));
    }
}

fn unknown(name: &str) -> String {
    format!("the drill has no key store {name}")
}

/// Takes the next step towards a connection. Fails unless the store is connected already.
async fn connect(client: &Client, id: &str) -> Result<(), Failure> {
    let request = v1::DescribeCustomKeyStoresRequest {
        custom_key_store_id: Some(id.to_owned()),
        ..Default::default()
    };
    let described = client
        .key(Retry::Safe, request, |mut c, r| async move { c.describe_custom_key_stores(r).await })
        .await?;
    let store = described.custom_key_stores.into_iter().next().unwrap_or_default();
    let custom_key_store_id = id.to_owned();
    match store.connection_state.as_str() {
        "CONNECTED" => return Ok(()),
        "DISCONNECTED" => {
            let request = v1::ConnectCustomKeyStoreRequest { custom_key_store_id };
            let call = client.key(Retry::IfUnsent, request, |mut c, r| async move {
                c.connect_custom_key_store(r).await
            });
            call.await?;
        }
        "FAILED" => {
            let request = v1::DisconnectCustomKeyStoreRequest { custom_key_store_id };
            let call = client.key(Retry::IfUnsent, request, |mut c, r| async move {
                c.disconnect_custom_key_store(r).await
            });
            call.await?;
        }
        _ => {}
    }
    let (name, state) = (store.custom_key_store_name, store.connection_state);
    let cause = store.connection_error_message.map(|why| format!(": {why}")).unwrap_or_default();
    Err(Failure::new(format!("cannot connect key store {name}: it is {state}{cause}")))
}

/// Repeats a step of the setup until it succeeds. Returns the last error if it never does.
pub async fn retry<T>(attempt: impl AsyncFn() -> Result<T, Failure>) -> Result<T, Failure> {
    let end = RealEnv.boot_now() + SETUP_TIMEOUT;
    loop {
        let result = attempt().await;
        if result.is_ok() || RealEnv.boot_now() >= end {
            return result;
        }
        RealEnv.sleep(RETRY_INTERVAL).await;
    }
}
