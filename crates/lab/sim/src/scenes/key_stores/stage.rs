//! The stores and keys of a scene, the steps that scenes share, and the checks at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use keyward_api::{
    ConnectCustomKeyStoreRequest, CreateCustomKeyStoreRequest, CreateKeyRequest,
    CustomKeyStoresListEntry, DescribeCustomKeyStoresRequest, DisconnectCustomKeyStoreRequest,
    GetPublicKeyRequest, Request, Response, UpdateCustomKeyStoreRequest,
    XksProxyAuthenticationCredentialType,
};
use keyward_state::HsmRegistration;

use crate::cluster::operator;
use crate::final_checks::call_until_served;
use crate::key_stores::{Condition, Device, Expected, UsedKey};
use crate::runtime::HARNESS;
use crate::scenes::{STEP_TIMEOUT, SceneContext};
use crate::simulation::described_key;
use crate::sleep;

/// The most calls that a node may have in flight to one store.
pub(super) const CALLS_IN_FLIGHT_MAX: usize = 256;
/// How soon a store must work again after its faults.
const RECOVERY_WITHIN: Duration = Duration::from_secs(30);
/// How long no call may fail before a key counts as working: longer than a health check takes.
const STEADY_FOR: Duration = Duration::from_millis(2500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than a claim for a login or the intent to generate a key lasts.
const MINUTES_MS: i64 = 10 * 60 * 1000;

const ACCOUNT: &str = "111122223333";
const CLUSTER: &str = "cluster-simulation2";
const PIN: &str = "the first PIN";
const PROXY_SECRET: &str = "TheSecretAccessKeyOfTheSimulatedProxy0123456789";

/// The result of a step. The error is the text of a violation.
pub(super) type Step<T = ()> = Result<T, String>;

fn not_reached(what: impl std::fmt::Debug) -> String {
    format!("THE SCENE DID NOT REACH ITS MOMENT: {what:?}")
}

pub(super) fn connect(store: &str) -> ConnectCustomKeyStoreRequest {
    ConnectCustomKeyStoreRequest { custom_key_store_id: store.to_owned() }
}

pub(super) fn disconnect(store: &str) -> DisconnectCustomKeyStoreRequest {
    DisconnectCustomKeyStoreRequest { custom_key_store_id: store.to_owned() }
}

/// A Region with a store of each kind.
pub(super) struct Stage<'a> {
    pub context: &'a mut SceneContext,
    pub token: Arc<Device>,
    pub proxy: Arc<Device>,
    pub token_store: String,
    proxy_store: String,
    /// The keys in use. The first one is an ordinary key, and the first of each store is symmetric.
    pub keys: Vec<Arc<UsedKey>>,
    /// The keys that must be in the token at the end, whatever the Region's state says.
    kept: BTreeSet<String>,
}

impl<'a> Stage<'a> {
    pub(super) fn new(context: &'a mut SceneContext) -> Self {
        let stores = context.sim.cluster.key_stores.clone();
        Self {
            context,
            token: stores.token,
            proxy: stores.proxy,
            token_store: String::new(),
            proxy_store: String::new(),
            keys: Vec::new(),
            kept: BTreeSet::new(),
        }
    }

    /// Creates the stores and keys, and starts the callers.
    pub(super) async fn set_up(&mut self) -> Step {
        self.change_pin(PIN);
        self.set_credential(&self.proxy, PROXY_SECRET);
        self.register_token().await?;
        let token = CreateCustomKeyStoreRequest {
            custom_key_store_name: "token".to_owned(),
            cloud_hsm_cluster_id: Some(CLUSTER.to_owned()),
            key_store_password: Some(PIN.to_owned()),
            ..Default::default()
        };
        self.token_store = self.create_store(token).await?;
        let proxy = CreateCustomKeyStoreRequest {
            custom_key_store_name: "proxy".to_owned(),
            custom_key_store_type: Some("EXTERNAL_KEY_STORE".to_owned()),
            xks_proxy_connectivity: Some("PUBLIC_ENDPOINT".to_owned()),
            xks_proxy_uri_endpoint: Some("https://proxy.example".to_owned()),
            xks_proxy_uri_path: Some("/kms/xks/v1".to_owned()),
            xks_proxy_authentication_credential: Some(XksProxyAuthenticationCredentialType {
                access_key_id: "SIMULATEDPROXYACCESSKEY".to_owned(),
                raw_secret_access_key: PROXY_SECRET.to_owned(),
            }),
            ..Default::default()
        };
        self.proxy_store = self.create_store(proxy).await?;

        let ordinary = self.create_key(CreateKeyRequest::default()).await?;
        self.use_key(ordinary, None, None);
        for spec in [None, Some("ECC_NIST_P384")] {
            let id = self.create_token_key(spec).await?;
            let public_key = match spec {
                Some(_) => Some(self.public_key(&id).await?),
                None => None,
            };
            self.use_key(id.clone(), Some((Arc::clone(&self.token), id)), public_key);
        }
        for name in ["first", "second"].map(str::to_owned) {
            let key = self.proxy.new_key("");
            self.proxy.state().keys.insert(name.clone(), key);
            let request = CreateKeyRequest {
                origin: Some("EXTERNAL_KEY_STORE".to_owned()),
                custom_key_store_id: Some(self.proxy_store.clone()),
                xks_key_id: Some(name.clone()),
                ..Default::default()
            };
            let id = self.create_key(request).await?;
            self.use_key(id, Some((Arc::clone(&self.proxy), name)), None);
        }
        self.recover().await
    }

    async fn register_token(&self) -> Step {
        let registration = HsmRegistration {
            cluster: CLUSTER.to_owned(),
            module: "/usr/lib/simulated.so".to_owned(),
            label: "simulated".to_owned(),
            serial: None,
            accounts: [ACCOUNT.parse().expect("an account id")].into(),
            trust_anchor: None,
        };
        let registered = self.context.sim.cluster.operate(0, |kms| async move {
            kms.operate("RegisterHsm", &operator(), STEP_TIMEOUT, |call| {
                kms.key_stores.register_hsm(call, registration)
            })
            .await
        });
        registered.await.map(drop).map_err(not_reached)
    }

    async fn create_store(&self, request: CreateCustomKeyStoreRequest) -> Step<String> {
        let store = match &self.call(request).await? {
            Response::CreateCustomKeyStore(response) => response.custom_key_store_id.clone(),
            other => return Err(not_reached(other)),
        };
        self.call(connect(&store)).await?;
        self.until_state(&store, "CONNECTED", None).await?;
        Ok(store)
    }

    async fn create_key(&self, request: CreateKeyRequest) -> Step<String> {
        let response = self.call(request).await?;
        described_key(&response).map(|key| key.key_id.clone()).ok_or_else(|| not_reached("a key"))
    }

    fn token_key_request(&self, signing_spec: Option<&str>) -> CreateKeyRequest {
        CreateKeyRequest {
            origin: Some("AWS_CLOUDHSM".to_owned()),
            custom_key_store_id: Some(self.token_store.clone()),
            key_spec: signing_spec.map(str::to_owned),
            key_usage: signing_spec.map(|_| "SIGN_VERIFY".to_owned()),
            ..Default::default()
        }
    }

    pub(super) async fn create_token_key(&mut self, signing_spec: Option<&str>) -> Step<String> {
        let id = self.create_key(self.token_key_request(signing_spec)).await?;
        self.kept.insert(id.clone());
        Ok(id)
    }

    /// Begins to create a key through a machine. Returns its id as soon as it is in the token.
    pub(super) async fn generate_through(&self, machine: usize) -> Step<String> {
        let before: BTreeSet<String> = self.token.state().keys.keys().cloned().collect();
        let (sim, request) = (Arc::clone(&self.context.sim), self.token_key_request(None));
        let call = async move { sim.call_node(machine, request.into()).await.is_some() };
        drop(self.context.sim.cluster.world.spawn_in(HARNESS, call));
        let new = || self.token.state().keys.keys().find(|key| !before.contains(*key)).cloned();
        self.context.until(|_| new()).await.ok_or_else(|| not_reached("a generated key"))
    }

    async fn public_key(&self, id: &str) -> Step<Vec<u8>> {
        match &self
            .call(GetPublicKeyRequest { key_id: id.to_owned(), ..Default::default() })
            .await?
        {
            Response::GetPublicKey(response) => Ok(response.public_key.clone()),
            other => Err(not_reached(other)),
        }
    }

    fn use_key(
        &mut self,
        id: String,
        store: Option<(Arc<Device>, String)>,
        public_key: Option<Vec<u8>>,
    ) {
        let key = UsedKey::new(&self.context.sim, id, store, public_key);
        let callers = Arc::clone(&key).use_everywhere(self.context.rng.fork());
        drop(self.context.sim.cluster.world.spawn_in(HARNESS, callers));
        self.keys.push(key);
    }

    // --- Steps.

    pub(super) fn keys_in(&self, device: &Arc<Device>) -> Vec<Arc<UsedKey>> {
        let is_in = |key: &&Arc<UsedKey>| {
            key.store.as_ref().is_some_and(|(store, _)| Arc::ptr_eq(store, device))
        };
        self.keys.iter().filter(is_in).cloned().collect()
    }

    pub(super) fn store_of(&self, device: &Arc<Device>) -> &str {
        if Arc::ptr_eq(device, &self.token) { &self.token_store } else { &self.proxy_store }
    }

    pub(super) fn any_machine(&mut self) -> usize {
        self.context.rng.pick(&self.context.sim.cluster.members())
    }

    pub(super) async fn leader(&self) -> Step<usize> {
        let leader = self.context.until(|sim| sim.cluster.leader()).await;
        leader.ok_or_else(|| not_reached("a leader"))
    }

    /// Makes a call that must succeed.
    pub(super) async fn call(&self, request: impl Into<Request> + Clone) -> Step<Response> {
        self.call_through(self.leader().await?, request).await
    }

    pub(super) async fn call_through(
        &self,
        machine: usize,
        request: impl Into<Request> + Clone,
    ) -> Step<Response> {
        let request = || request.clone().into();
        let response = call_until_served(&self.context.sim, machine, request).await;
        response.map_err(|error| not_reached((request().operation().name(), error)))
    }

    /// Gives the token another PIN, and ends all logins.
    pub(super) fn change_pin(&self, pin: &str) {
        self.set_credential(&self.token, pin);
        self.token.state().login_epoch += 1;
    }

    fn set_credential(&self, device: &Device, credential: &str) {
        device.state().credential = credential.to_owned();
        // The final checks search rows, audit records and errors for it.
        self.context.sim.model.lock().texts.plaintexts.push(credential.into());
    }

    /// Disconnects a store, and connects it again. Gives it a password in between.
    pub(super) async fn reconnect(&self, store: &str, password: Option<&str>) -> Step {
        self.call(disconnect(store)).await?;
        if let Some(password) = password {
            self.call(UpdateCustomKeyStoreRequest {
                custom_key_store_id: store.to_owned(),
                key_store_password: Some(password.to_owned()),
                ..Default::default()
            })
            .await?;
        }
        // A scene may kill the node before it responds, so this is not repeated.
        match self.context.sim.call_node(self.leader().await?, connect(store).into()).await {
            Some(Err(error)) => Err(not_reached(error)),
            _ => Ok(()),
        }
    }

    /// Moves Region time ahead, instead of waiting for minutes.
    pub(super) async fn advance_minutes(&self) -> Step {
        let advanced = self.context.sim.cluster.operate(self.leader().await?, |kms| async move {
            kms.operate("AdvanceClock", &operator(), STEP_TIMEOUT, |call| {
                kms.cluster.advance_clock(call, MINUTES_MS)
            })
            .await
        });
        advanced.await.map(drop).map_err(not_reached)
    }

    /// Puts a key into the token that no node has generated. No node may destroy it.
    pub(super) fn plant_orphan(&mut self, id: &str) {
        let region = self.context.sim.cluster.region();
        let key = self.token.new_key(&format!("arn:aws:kms:{region}:{ACCOUNT}:key/{id}"));
        self.token.state().keys.insert(id.to_owned(), key);
        self.kept.insert(id.to_owned());
    }

    pub(super) fn allow_deletion(&mut self, id: &str) {
        self.kept.remove(id);
        self.context.sim.model.lock().scheduled_in_stores.insert(id.to_owned());
    }

    /// Lets calls with every key fail, before a fault of the Region.
    pub(super) fn disturb_region(&self) {
        self.keys.iter().for_each(|key| key.expect(Expected::Unknown));
    }

    /// Ends all faults. Every key must work again without an operator.
    pub(super) async fn recover(&self) -> Step {
        self.context.heal();
        self.token.set(Condition::Healthy);
        self.proxy.set(Condition::Healthy);
        self.until_works(&self.keys).await
    }

    // --- Waiting.

    pub(super) async fn until(&self, what: &str, condition: impl Fn() -> bool) -> Step {
        self.context.until(|_| condition().then_some(())).await.ok_or_else(|| not_reached(what))
    }

    pub(super) async fn until_fails(&self, key: &UsedKey) -> Step {
        self.until("a failed call", || key.knowledge().seen.failed > 0).await
    }

    /// Waits for something that the Region must do by itself.
    pub(super) async fn until_recovers(&self, otherwise: &str, has: impl Fn() -> bool) -> Step {
        let world = &self.context.sim.cluster.world;
        let end = world.now() + RECOVERY_WITHIN;
        while !has() {
            if world.now() > end {
                return Err(format!("A STORE DOES NOT RECOVER: {otherwise}"));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the keys work steadily on every node. From then on, they must.
    pub(super) async fn until_works(&self, keys: &[Arc<UsedKey>]) -> Step {
        let cluster = &self.context.sim.cluster;
        let mut keys = keys.to_vec();
        keys.retain(|key| key.knowledge().expected != Expected::Works);
        let (end, mut since) = (cluster.world.now() + RECOVERY_WITHIN, cluster.world.now());
        let is_everywhere =
            |key: &Arc<UsedKey>| key.knowledge().seen.served.len() == cluster.size();
        while cluster.world.now() < since + STEADY_FOR || !keys.iter().all(is_everywhere) {
            sleep(POLL_INTERVAL).await;
            if cluster.world.now() > end {
                let seen = keys.iter().map(|key| format!("{}: {:?}", key.id, key.knowledge().seen));
                return Err(format!("A STORE DOES NOT RECOVER: {:?}", seen.collect::<Vec<_>>()));
            }
            if keys.iter().any(|key| key.knowledge().seen.failed > 0) {
                keys.iter().for_each(|key| key.expect(Expected::Unknown));
                since = cluster.world.now();
            }
        }
        keys.iter().for_each(|key| key.expect(Expected::Works));
        Ok(())
    }

    /// Waits until DescribeCustomKeyStores shows something.
    async fn until_described(
        &self,
        store: &str,
        shows: impl Fn(&CustomKeyStoresListEntry) -> bool,
    ) -> Step {
        let world = &self.context.sim.cluster.world;
        let end = world.now() + STEP_TIMEOUT;
        let custom_key_store_id = Some(store.to_owned());
        let request = DescribeCustomKeyStoresRequest { custom_key_store_id, ..Default::default() };
        loop {
            match &self.call(request.clone()).await? {
                Response::DescribeCustomKeyStores(response)
                    if response.custom_key_stores.iter().any(&shows) =>
                {
                    return Ok(());
                }
                other if world.now() > end => {
                    return Err(format!("A STORE IS DESCRIBED WRONGLY: {other:?}"));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        }
    }

    pub(super) async fn until_state(&self, store: &str, state: &str, code: Option<&str>) -> Step {
        self.until_described(store, |store| {
            store.connection_state == state && store.connection_error_code.as_deref() == code
        })
        .await
    }

    /// Waits until the Region explains the trouble of a store, which stays connected.
    pub(super) async fn until_explained(&self, device: &Arc<Device>) -> Step {
        self.until_described(self.store_of(device), |store| {
            store.connection_state == "CONNECTED" && store.connection_error_message.is_some()
        })
        .await
    }

    // --- Checks.

    /// Returns whether any node has the key.
    pub(super) fn is_live(&self, id: &str) -> bool {
        let (cluster, id) = (&self.context.sim.cluster, id.parse().expect("a key id"));
        let mut nodes = cluster.machines().filter_map(|machine| cluster.running(machine));
        nodes.any(|node| node.kms.node().state().key(&id).is_some())
    }

    /// Returns how often each wrong PIN was tried.
    pub(super) fn wrong_pins(&self) -> BTreeMap<String, usize> {
        let mut tries = BTreeMap::new();
        for pin in self.token.state().logins.iter().filter_map(|(_, wrong)| wrong.clone()) {
            *tries.entry(pin).or_default() += 1;
        }
        tries
    }

    /// Checks that the token has every live key, and that operators see exactly its other keys.
    pub(super) async fn check_token_keys(&self) -> Step {
        let (cluster, leader) = (&self.context.sim.cluster, self.leader().await?);
        let in_token: BTreeSet<String> = self.token.state().keys.keys().cloned().collect();
        let (live, unowned): (BTreeSet<_>, BTreeSet<_>) =
            in_token.iter().cloned().partition(|key| self.is_live(key));
        let state = cluster.running(leader).expect("the leader runs").kms.node().state();
        let count = state.keys_in_store(&self.token_store.parse().expect("a store's id"));
        if !self.kept.is_subset(&in_token) || live.len() != count as usize {
            let kept = &self.kept;
            return Err(format!(
                "A KEY WAS DESTROYED: {in_token:?} lacks one of {count}, or {kept:?}"
            ));
        }
        let reported = self.reported_orphans(leader).await?;
        match reported == unowned {
            true => Ok(()),
            false => Err(format!("WRONG ORPHANS: {reported:?} are reported, not {unowned:?}")),
        }
    }

    /// Returns the ids of the orphans that an operator sees.
    async fn reported_orphans(&self, machine: usize) -> Step<BTreeSet<String>> {
        let overview = self.context.sim.cluster.operate(machine, |kms| async move {
            kms.operate("ListHsms", &operator(), STEP_TIMEOUT, |call| async {
                Ok(kms.key_stores.overview(call).await.stores)
            })
            .await
        });
        let stores = overview.await.map_err(not_reached)?;
        let arns = stores.iter().flat_map(|(_, report)| &report.orphans);
        Ok(arns.filter_map(|arn| arn.rsplit('/').next()).map(str::to_owned).collect())
    }

    /// Stops the callers. Returns the violations that the stores have seen.
    pub(super) fn end(self) -> Vec<String> {
        self.keys.iter().for_each(|key| key.end());
        let repeated = self.wrong_pins().into_iter().filter(|(_, tries)| *tries > 1);
        let mut violations: Vec<String> = repeated
            .map(|(pin, tries)| format!("A WRONG PIN IS TRIED AGAIN: '{pin}', {tries} times"))
            .collect();
        for device in [&self.token, &self.proxy] {
            let (name, state) = (device.name, device.state());
            if state.peak > CALLS_IN_FLIGHT_MAX {
                violations.push(format!("TOO MANY CALLS IN FLIGHT to the {name}: {}", state.peak));
            }
            if state.saw_plaintext {
                violations.push(format!("A SECRET in the {name}: a plaintext of a caller"));
            }
        }
        violations
    }
}
