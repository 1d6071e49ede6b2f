//! `keyward dev demo`: shows the main features with a real file, step by step, with measurements.
//! Stops at the first step that fails.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_client::{CallError, Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::Failure;
use keyward_terminal::output::outln;

use crate::{DevRegion, DevRegionConfig, Fleet};

/// The minimum size of the file, in bytes.
const FILE_BYTES_MIN: u64 = 64 << 20;
/// Clients on each surviving node that keep encrypting while the leader is killed.
const CLIENTS_PER_NODE: usize = 2;
/// The timeout of a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

struct Demo {
    region: DevRegion,
    fleet: Fleet,
    program: PathBuf,
    last_step: u32,
}

/// The counters of the background load.
#[derive(Default)]
struct LoadCounters {
    calls: AtomicU64,
    failures: AtomicU64,
    stop: AtomicBool,
    last_failure: parking_lot::Mutex<Option<String>>,
}

pub async fn run(
    data: Option<PathBuf>,
    port_base: u16,
    file: Option<PathBuf>,
) -> Result<(), Failure> {
    let began = RealEnv.boot_now();
    let (directory, temporary) = match data {
        Some(directory) => (directory, false),
        None => {
            let name = format!("keyward-demo-{}", std::process::id());
            (std::env::temp_dir().join(name), true)
        }
    };
    if directory.join("dev.json").exists() {
        return Err(Failure::new(format!("{} is in use", directory.display()))
            .next("choose a directory that does not exist yet"));
    }
    crate::directory::reject_production(&directory)?;
    let config = DevRegionConfig {
        aws_like_delays: false,
        root_grace_seconds: None,
        region: "eu-west-1".parse().map_err(Failure::from_error)?,
        account: "111122223333".parse().map_err(Failure::from_error)?,
        nodes: 3,
        port_base,
        ready: false,
    };
    config.check_ports()?;
    let (mut region, authority) = DevRegion::create(&directory, config)?;
    let mut fleet = Fleet::new(&region)?;
    fleet.start_all().await?;
    region.bootstrap(&authority).await?;
    region.wait_ready(RealEnv.boot_now() + STEP_TIMEOUT).await?;
    let program = std::env::current_exe().map_err(|e| Failure::new(e.to_string()))?;
    let mut demo = Demo { region, fleet, program, last_step: 0 };
    demo.print_step(&format!("three processes form a Region, ready in {}", elapsed(began)));
    let result = demo.run_steps(&directory, file).await;
    demo.fleet.stop_all().await;
    if temporary {
        drop(fs::remove_dir_all(&directory));
    }
    result?;
    outln!("\nall steps passed in {}", elapsed(began));
    Ok(())
}

fn elapsed(began: Duration) -> String {
    let took = RealEnv.boot_now().saturating_sub(began);
    if took < Duration::from_secs(2) {
        format!("{} ms", took.as_millis())
    } else {
        format!("{:.1} s", took.as_secs_f64())
    }
}

fn failed(step: &str, why: impl std::fmt::Display) -> Failure {
    Failure::new(format!("the demo failed at: {step}: {why}"))
}

async fn encrypt(client: &Client, key_id: &str) -> Result<v1::EncryptResponse, CallError> {
    let request = v1::EncryptRequest {
        key_id: key_id.to_owned(),
        plaintext: b"a secret of thirty-two bytes, ok".to_vec(),
        ..v1::EncryptRequest::default()
    };
    client.key(Retry::Safe, request, |mut c, r| async move { c.encrypt(r).await }).await
}

impl Demo {
    fn print_step(&mut self, text: &str) {
        self.last_step += 1;
        outln!("{:2}. {text}", self.last_step);
    }

    fn client(&self, nodes: &[u16]) -> Result<Arc<Client>, Failure> {
        self.region.client("dev", nodes, Duration::from_secs(5)).map(Arc::new)
    }

    async fn run_steps(&mut self, directory: &Path, file: Option<PathBuf>) -> Result<(), Failure> {
        let key = self.make_key().await?;
        let input = input_file(directory, file, &self.program)?;
        let sealed = directory.join("demo.kwd");
        self.encrypt_file(&input, &sealed).await?;
        self.decrypt_file(&input, &sealed, directory, "node 2", &[2]).await?;
        let killed = self.kill_leader_under_load(&key).await?;
        self.disabled_key_is_rejected_everywhere(&key, killed).await?;
        self.rotation_keeps_old_ciphertexts(&key, killed).await?;
        self.killed_node_returns(killed).await?;
        self.restart_everything().await?;
        self.decrypt_file(&input, &sealed, directory, "the restarted Region", &[]).await
    }

    async fn make_key(&mut self) -> Result<String, Failure> {
        let began = RealEnv.boot_now();
        let client = self.client(&[])?;
        let created = client
            .key(Retry::IfUnsent, v1::CreateKeyRequest::default(), |mut c, r| async move {
                c.create_key(r).await
            })
            .await?;
        let key = created.key_metadata.unwrap_or_default();
        let request = v1::CreateAliasRequest {
            alias_name: "alias/demo".to_owned(),
            target_key_id: key.key_id.clone(),
        };
        client
            .key(Retry::IfUnsent, request, |mut c, r| async move { c.create_alias(r).await })
            .await?;
        self.print_step(&format!(
            "created a key and alias/demo, visible on all nodes after {}",
            elapsed(began)
        ));
        Ok(key.key_id)
    }

    /// Runs `keyward file ...` as a user would, with these nodes as endpoints.
    async fn file_command(&self, arguments: &[&str], nodes: &[u16]) -> Result<(), Failure> {
        let pki = self.region.node_directory(1).with_file_name("pki");
        let all = [1, 2, 3];
        let nodes = if nodes.is_empty() { &all } else { nodes };
        let endpoints: Vec<String> = nodes.iter().map(|node| self.region.endpoint(*node)).collect();
        let output = tokio::process::Command::new(&self.program)
            .args(arguments)
            .env("KEYWARD_ENDPOINTS", endpoints.join(","))
            .env("KEYWARD_CA", pki.join("ca.pem"))
            .env("KEYWARD_CERT", pki.join("dev.pem"))
            .env("KEYWARD_KEY", pki.join("dev.key"))
            .output()
            .await
            .map_err(|e| Failure::new(format!("cannot run keyward: {e}")))?;
        if output.status.success() {
            return Ok(());
        }
        Err(failed(&arguments.join(" "), String::from_utf8_lossy(&output.stderr)))
    }

    async fn encrypt_file(&mut self, input: &Path, sealed: &Path) -> Result<(), Failure> {
        let began = RealEnv.boot_now();
        let (from, to) = (input.display().to_string(), sealed.display().to_string());
        let arguments = ["file", "encrypt", "--key-id", "alias/demo", &from, "-o", &to];
        self.file_command(&arguments, &[1]).await?;
        let bytes = fs::metadata(input).map(|m| m.len()).unwrap_or(0);
        self.print_step(&format!(
            "encrypted a real file of {} MiB through node 1 in {}",
            bytes >> 20,
            elapsed(began)
        ));
        Ok(())
    }

    async fn decrypt_file(
        &mut self,
        input: &Path,
        sealed: &Path,
        directory: &Path,
        through: &str,
        nodes: &[u16],
    ) -> Result<(), Failure> {
        let began = RealEnv.boot_now();
        let opened = directory.join("demo.out");
        let (from, to) = (sealed.display().to_string(), opened.display().to_string());
        self.file_command(&["file", "decrypt", &from, "-o", &to, "--force"], nodes).await?;
        let read = |path: &Path| fs::read(path).map_err(|e| failed("comparing", e));
        if read(input)? != read(&opened)? {
            return Err(failed("comparing", "the decrypted file differs from the original"));
        }
        self.print_step(&format!(
            "decrypted it through {through} in {}: identical byte for byte",
            elapsed(began)
        ));
        Ok(())
    }

    async fn leader(&self) -> Result<u16, Failure> {
        let status = self.region.wait_ready(RealEnv.boot_now() + STEP_TIMEOUT).await?;
        let leader = status.nodes.iter().find(|node| node.leader).map(|node| node.node_id);
        leader
            .and_then(|leader| u16::try_from(leader).ok())
            .ok_or_else(|| failed("finding the leader", "no leader is known"))
    }

    async fn kill_leader_under_load(&mut self, key: &str) -> Result<u16, Failure> {
        let leader = self.leader().await?;
        let survivors: Vec<u16> = (1..=3).filter(|node| *node != leader).collect();
        let load = Arc::new(LoadCounters::default());
        for node in &survivors {
            for _ in 0..CLIENTS_PER_NODE {
                // Each client knows one node only, so it cannot switch to another one.
                let client = self.client(&[*node])?;
                let (load, key) = (Arc::clone(&load), key.to_owned());
                RealEnv.spawn(async move {
                    while !load.stop.load(Ordering::Relaxed) {
                        load.calls.fetch_add(1, Ordering::Relaxed);
                        if let Err(error) = encrypt_once(&client, &key).await {
                            load.failures.fetch_add(1, Ordering::Relaxed);
                            *load.last_failure.lock() = Some(error.to_string());
                        }
                        RealEnv.sleep(Duration::from_millis(1)).await;
                    }
                });
            }
        }
        RealEnv.sleep(Duration::from_millis(500)).await;
        let before = load.calls.load(Ordering::Relaxed);
        self.fleet.kill(leader).await?;
        let killed = RealEnv.boot_now();
        let client = self.client(&survivors)?;
        let request = v1::UpdateKeyDescriptionRequest {
            key_id: key.to_owned(),
            description: "changed after the leader was killed".to_owned(),
        };
        client
            .key(Retry::Safe, request, |mut c, r| async move { c.update_key_description(r).await })
            .await
            .map_err(|e| failed("a change after the leader was killed", e))?;
        let outage = elapsed(killed);
        RealEnv.sleep(Duration::from_secs(2)).await;
        load.stop.store(true, Ordering::Relaxed);
        RealEnv.sleep(Duration::from_millis(100)).await;
        let calls = load.calls.load(Ordering::Relaxed);
        let failures = load.failures.load(Ordering::Relaxed);
        self.print_step(&format!(
            "killed the leader (node {leader}) with kill -9 under load: {} calls on the other \
             nodes since, {failures} failed; no control plane for {outage}",
            calls - before
        ));
        if failures > 0 {
            let why = load.last_failure.lock().clone().unwrap_or_default();
            return Err(failed("calls on the other nodes", why));
        }
        Ok(leader)
    }

    async fn disabled_key_is_rejected_everywhere(
        &mut self,
        key: &str,
        killed: u16,
    ) -> Result<(), Failure> {
        let nodes: Vec<u16> = (1..=3).filter(|node| *node != killed).collect();
        let clients =
            nodes.iter().map(|node| self.client(&[*node])).collect::<Result<Vec<_>, _>>()?;
        let began = RealEnv.boot_now();
        let request = v1::DisableKeyRequest { key_id: key.to_owned() };
        clients[0]
            .key(Retry::IfUnsent, request, |mut c, r| async move { c.disable_key(r).await })
            .await?;
        let took = elapsed(began);
        for (node, client) in nodes.iter().zip(&clients) {
            match encrypt_once(client, key).await {
                Err(error) if error.code.as_deref() == Some("DisabledException") => {}
                Err(error) => return Err(failed("rejecting the disabled key", error)),
                Ok(_) => {
                    return Err(failed(
                        "rejecting the disabled key",
                        format!("node {node} used it"),
                    ));
                }
            }
        }
        self.print_step(&format!(
            "DisableKey acknowledged after {took}; every running node rejects the key on the first \
             try (DisabledException)"
        ));
        let request = v1::EnableKeyRequest { key_id: key.to_owned() };
        clients[0]
            .key(Retry::IfUnsent, request, |mut c, r| async move { c.enable_key(r).await })
            .await?;
        for client in &clients {
            encrypt_once(client, key).await.map_err(|e| failed("using the enabled key", e))?;
        }
        self.print_step("EnableKey acknowledged; every running node uses the key again");
        Ok(())
    }

    async fn rotation_keeps_old_ciphertexts(
        &mut self,
        key: &str,
        killed: u16,
    ) -> Result<(), Failure> {
        let nodes: Vec<u16> = (1..=3).filter(|node| *node != killed).collect();
        let client = self.client(&nodes)?;
        let old = encrypt(&client, key).await?;
        let began = RealEnv.boot_now();
        let request = v1::RotateKeyOnDemandRequest { key_id: key.to_owned(), ..Default::default() };
        client
            .key(
                Retry::IfUnsent,
                request,
                |mut c, r| async move { c.rotate_key_on_demand(r).await },
            )
            .await?;
        let took = elapsed(began);
        let new = encrypt(&client, key).await?;
        let mut materials = Vec::new();
        for blob in [old.ciphertext_blob, new.ciphertext_blob] {
            let request =
                v1::DecryptRequest { ciphertext_blob: blob, ..v1::DecryptRequest::default() };
            let response = client
                .key(Retry::Safe, request, |mut c, r| async move { c.decrypt(r).await })
                .await
                .map_err(|e| failed("decrypting after a rotation", e))?;
            materials.push(response.key_material_id);
        }
        if materials[0] == materials[1] {
            return Err(failed("rotation", "the new ciphertext uses the old key material"));
        }
        self.print_step(&format!("rotated in {took}; the old ciphertext can still be decrypted"));
        Ok(())
    }

    async fn killed_node_returns(&mut self, node: u16) -> Result<(), Failure> {
        let began = RealEnv.boot_now();
        self.fleet.start(node)?;
        let end = RealEnv.boot_now() + STEP_TIMEOUT;
        loop {
            if let Ok(status) = self.region.wait_ready(end).await {
                let applied: Vec<u64> = status.nodes.iter().map(|node| node.applied).collect();
                if applied.iter().all(|index| *index == applied[0]) {
                    break;
                }
            }
            if RealEnv.boot_now() >= end {
                return Err(failed(
                    "the restart of the killed node",
                    "it did not catch up in time",
                ));
            }
            RealEnv.sleep(Duration::from_millis(50)).await;
        }
        self.print_step(&format!(
            "node {node} is back, caught up and serving after {}",
            elapsed(began)
        ));
        Ok(())
    }

    async fn restart_everything(&mut self) -> Result<(), Failure> {
        self.fleet.stop_all().await;
        let began = RealEnv.boot_now();
        self.fleet.start_all().await?;
        self.region.wait_ready(RealEnv.boot_now() + STEP_TIMEOUT).await?;
        self.print_step(&format!(
            "stopped and started all nodes; serving again after {}",
            elapsed(began)
        ));
        Ok(())
    }
}

/// Encrypts once, without a retry.
async fn encrypt_once(client: &Client, key: &str) -> Result<v1::EncryptResponse, CallError> {
    let request = v1::EncryptRequest {
        key_id: key.to_owned(),
        plaintext: b"under load".to_vec(),
        ..v1::EncryptRequest::default()
    };
    client.key_once(request, |mut c, r| async move { c.encrypt(r).await }).await
}

/// Returns the file to encrypt: the user's, or this program, repeated until it is large enough.
fn input_file(directory: &Path, file: Option<PathBuf>, program: &Path) -> Result<PathBuf, Failure> {
    if let Some(file) = file {
        let bytes =
            fs::metadata(&file).map(|m| m.len()).map_err(|e| failed("reading the file", e))?;
        if bytes < FILE_BYTES_MIN {
            return Err(failed("reading the file", "it is smaller than 64 MiB"));
        }
        return Ok(file);
    }
    let content = fs::read(program).map_err(|e| failed("reading this program", e))?;
    let input = directory.join("demo.in");
    let write = || -> std::io::Result<()> {
        let mut file = fs::File::create(&input)?;
        let mut written = 0;
        while written < FILE_BYTES_MIN {
            file.write_all(&content)?;
            written += content.len() as u64;
        }
        Ok(())
    };
    write().map_err(|e| failed("preparing the file", e))?;
    Ok(input)
}
