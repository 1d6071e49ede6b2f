//! Clients that use and change keys on all machines during the whole test.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use keyward_check::{ObservedKeyState, Step};
use keyward_client::{CallError, Client, ClientConfig};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use tokio::sync::Mutex;

use super::history::{SharedHistory, outcome_of, step};
use super::rng::{RngStream, SimRng};
use crate::patient;
use crate::support::machines::Machines;
use crate::support::{PATIENCE, create_key, decrypt, set_enabled};

type JoinHandle = keyward_env::Task<()>;

/// Number of keys at the start.
const KEYS: usize = 4;
const KEYS_MAX: usize = 40;
/// Maximum number of ciphertexts that are kept of each key.
const SAMPLES_MAX: usize = 8;
const CALL_TIMEOUT: Duration = Duration::from_secs(4);
/// Interval of the changes that show whether the control plane works.
const WATCH_INTERVAL: Duration = Duration::from_millis(100);

pub struct Clients {
    /// One client for each machine.
    nodes: Vec<Arc<Client>>,
    history: Arc<SharedHistory>,
    seed: u64,
    stop: Arc<AtomicBool>,
    tasks: Mutex<Vec<JoinHandle>>,
    /// When the last change was acknowledged on any machine.
    last_change: std::sync::Mutex<Step>,
}

fn error_code<T>(result: &Result<T, CallError>) -> Option<&str> {
    result.as_ref().err().and_then(|error| error.code.as_deref())
}

async fn update_description(
    client: &Client,
    key_id: String,
    description: String,
) -> Result<(), CallError> {
    let request = v1::UpdateKeyDescriptionRequest { key_id, description };
    let call =
        client.key_once(request, |mut c, r| async move { c.update_key_description(r).await });
    call.await.map(drop)
}

async fn describe_key(client: &Client, key_id: String) -> Result<v1::KeyMetadata, CallError> {
    let request = v1::DescribeKeyRequest { key_id, grant_tokens: Vec::new() };
    let response =
        client.key_once(request, |mut c, r| async move { c.describe_key(r).await }).await?;
    Ok(response.key_metadata.unwrap_or_default())
}

async fn encrypt(client: &Client, key_id: String, text: &[u8]) -> Result<Vec<u8>, CallError> {
    let request = v1::EncryptRequest { key_id, plaintext: text.to_vec(), ..Default::default() };
    let response = client.key_once(request, |mut c, r| async move { c.encrypt(r).await }).await?;
    Ok(response.ciphertext_blob)
}

/// Returns a client of one machine that authenticates as `principal`.
pub fn client_of(machines: &Machines, node: usize, principal: &str) -> Arc<Client> {
    let pki = machines.etc(1);
    let read = |name: &str| std::fs::read(pki.join(name)).expect("read");
    let config = ClientConfig {
        endpoints: vec![machines.advertised_address(node)],
        authority: read("ca.pem"),
        certificate: read(&format!("{principal}.pem")),
        private_key: read(&format!("{principal}.key")).into(),
        timeout: CALL_TIMEOUT,
    };
    Arc::new(Client::new(&config).expect("a client"))
}

impl Clients {
    pub fn new(machines: &Machines, history: Arc<SharedHistory>, seed: u64) -> Self {
        Self {
            nodes: (1..=3).map(|node| client_of(machines, node, "app")).collect(),
            history,
            seed,
            stop: Arc::default(),
            tasks: Mutex::default(),
            last_change: std::sync::Mutex::default(),
        }
    }

    /// Creates the first keys, and starts all clients.
    pub async fn start(self: &Arc<Self>) {
        let end = RealEnv.boot_now() + PATIENCE;
        while self.history.lock().keys.len() < KEYS {
            assert!(RealEnv.boot_now() < end, "no key can be created before the first fault");
            let began = step();
            match create_key(&self.nodes[0]).await {
                Ok(id) => self.history.lock().key_created(id, began),
                Err(_) => RealEnv.sleep(Duration::from_millis(100)).await,
            }
        }
        let watched = patient::create_key(&self.nodes[0]).await.expect("one more key");
        *self.last_change.lock().unwrap_or_else(PoisonError::into_inner) = step();
        let mut tasks = self.tasks.lock().await;
        for node in 0..3 {
            let (this, key) = (Arc::clone(self), watched.clone());
            let watch = async move { this.watch_control_plane(node, key).await };
            tasks.push(RealEnv.start(watch));
        }
        for number in 0..5 {
            let (this, rng) = (Arc::clone(self), SimRng::new(self.seed, RngStream::Client(number)));
            tasks.push(RealEnv.start(async move {
                match number {
                    0..=2 => this.use_keys(number as usize, rng).await,
                    _ => this.change_keys(rng).await,
                }
            }));
        }
    }

    pub async fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
        for task in self.tasks.lock().await.drain(..) {
            task.await.expect("the task completes");
        }
    }

    async fn use_keys(&self, node: usize, mut rng: SimRng) {
        while !self.stop.load(Ordering::SeqCst) {
            RealEnv.sleep(rng.between_ms(5, 30)).await;
            let key = rng.index(self.history.lock().keys.len());
            let text = rng.next_u64().to_le_bytes();
            self.use_key(node, key, rng.index(3), &text).await;
        }
    }

    /// Makes one call with a key: Decrypt if `operation` is 0 and there is a ciphertext,
    /// DescribeKey if it is 1, and Encrypt otherwise.
    async fn use_key(&self, node: usize, key: usize, operation: usize, text: &[u8]) {
        let client = &self.nodes[node];
        let (id, sample) = {
            let history = self.history.lock();
            let key = &history.keys[key];
            let at = text[0] as usize % key.samples.len().max(1);
            (key.id.clone(), key.samples.get(at).cloned())
        };
        let began = step();
        let (result, violation) = match (operation, sample) {
            (0, Some((blob, plaintext))) => match decrypt(client, &blob).await {
                Ok(opened) if opened.plaintext != plaintext => (Ok(None), true),
                opened => (opened.map(|_| None), false),
            },
            (1, _) => (describe_key(client, id).await.map(Some), false),
            _ => {
                let encrypted = encrypt(client, id, text).await;
                if let Ok(blob) = &encrypted {
                    let mut history = self.history.lock();
                    let samples = &mut history.keys[key].samples;
                    if samples.len() < SAMPLES_MAX {
                        samples.push((blob.clone(), text.to_vec()));
                    }
                }
                (encrypted.map(|_| None), false)
            }
        };
        let span = (began, step());
        let mut history = self.history.lock();
        if violation {
            history.totals.violations.push(format!("WRONG PLAINTEXT on node {}", node + 1));
        }
        let state = match (&result, error_code(&result)) {
            (Ok(Some(metadata)), _) => {
                history.description_observed(key, &metadata.description, span, node + 1);
                if metadata.enabled {
                    ObservedKeyState::Enabled
                } else {
                    ObservedKeyState::Disabled
                }
            }
            (Ok(None), _) => ObservedKeyState::Enabled,
            (_, Some("DisabledException")) => ObservedKeyState::Disabled,
            (_, Some("NotFoundException")) => ObservedKeyState::Absent,
            (_, Some(why @ ("DependencyTimeoutException" | "KeyUnavailableException"))) => {
                return history.call_rejected(began, node + 1, why);
            }
            (_, None) => return history.call_rejected(began, node + 1, "no response"),
            // The disk of the audit trail is full, as the node reports.
            (Err(error), Some("KMSInternalException")) if error.message.contains("audit") => {
                return history.call_rejected(began, node + 1, "cannot write to the audit trail");
            }
            (Err(error), _) => {
                let what = format!("AN UNEXPECTED ERROR on node {}: {error}", node + 1);
                history.totals.violations.push(what);
                return;
            }
        };
        history.state_observed(key, state, span, node + 1);
    }

    /// Changes a key again and again through one machine, to measure for how long no machine
    /// acknowledges a change.
    async fn watch_control_plane(&self, node: usize, key: String) {
        let mut number = 0_u64;
        while !self.stop.load(Ordering::SeqCst) {
            number += 1;
            let text = format!("{number} by {node}");
            if update_description(&self.nodes[node], key.clone(), text).await.is_ok() {
                let mut last_change =
                    self.last_change.lock().unwrap_or_else(PoisonError::into_inner);
                let now = step();
                self.history.lock().no_change_between(*last_change, now);
                *last_change = now;
            }
            RealEnv.sleep(WATCH_INTERVAL).await;
        }
    }

    async fn change_keys(&self, mut rng: SimRng) {
        let mut number = 0;
        while !self.stop.load(Ordering::SeqCst) {
            RealEnv.sleep(rng.between_ms(30, 300)).await;
            number += 1;
            let client = &self.nodes[rng.index(3)];
            let certain: Vec<usize> = {
                let history = self.history.lock();
                (0..history.keys.len())
                    .filter(|key| {
                        let key = &history.keys[*key];
                        key.state.is_certain() && key.description.is_certain()
                    })
                    .collect()
            };
            if certain.len() < 3 || (certain.len() < KEYS_MAX && rng.permille(60)) {
                let began = step();
                if let Ok(id) = create_key(client).await {
                    self.history.lock().key_created(id, began);
                }
                continue;
            }
            let key = certain[rng.index(certain.len())];
            let id = self.history.lock().keys[key].id.clone();
            if rng.permille(700) {
                let enabled = rng.permille(500);
                let state =
                    if enabled { ObservedKeyState::Enabled } else { ObservedKeyState::Disabled };
                let write = self.history.lock().keys[key].state.begin(state, step());
                let outcome = outcome_of(&set_enabled(client, &id, enabled).await);
                self.history.lock().state_changed(key, write, outcome);
            } else {
                let text = format!("text {number} of {:08x}", rng.next_u64() >> 32);
                let write = self.history.lock().keys[key].description.begin(text.clone(), step());
                let outcome = outcome_of(&update_description(client, id, text).await);
                self.history.lock().description_changed(key, write, outcome);
            }
        }
    }

    /// Returns whether all machines respond and a change succeeds.
    pub async fn all_nodes_work(&self) -> bool {
        let id = self.history.lock().keys[0].id.clone();
        for client in &self.nodes {
            if describe_key(client, id.clone()).await.is_err() {
                return false;
            }
        }
        let began = step();
        match create_key(&self.nodes[0]).await {
            Ok(id) => self.history.lock().key_created(id, began),
            Err(_) => return false,
        }
        true
    }

    /// Checks that every machine has the last acknowledged state of all keys, and can decrypt all
    /// ciphertexts.
    pub async fn check_nothing_is_lost(&self) {
        let keys = self.history.lock().keys.len();
        for node in 0..3 {
            for key in 0..keys {
                self.use_key(node, key, 1, &[0; 8]).await;
            }
        }
        for key in 0..keys {
            let (id, samples) = {
                let history = self.history.lock();
                (history.keys[key].id.clone(), history.keys[key].samples.clone())
            };
            let write =
                self.history.lock().keys[key].state.begin(ObservedKeyState::Enabled, step());
            let enabled = patient::set_enabled(&self.nodes[key % 3], &id, true).await;
            let outcome = outcome_of(&enabled);
            self.history.lock().state_changed(key, write, outcome);
            for (node, client) in self.nodes.iter().enumerate() {
                for (blob, plaintext) in &samples {
                    let opened = patient::decrypt(client, blob).await;
                    if !opened.as_ref().is_ok_and(|opened| opened.plaintext == *plaintext) {
                        let what = format!(
                            "A CIPHERTEXT IS LOST on node {}: {}",
                            node + 1,
                            super::history::error_text(&opened)
                        );
                        self.history.lock().totals.violations.push(what);
                    }
                }
            }
        }
    }
}
