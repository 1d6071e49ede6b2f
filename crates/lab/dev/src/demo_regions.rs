//! `keyward dev demo-regions`: loses a Region and brings it back, step by step, with the commands
//! that a user would type. Stops at the first step that fails.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use keyward_client::Retry;
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_terminal::Failure;
use keyward_terminal::output::outln;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::regions::DevRegions;

const VIRGINIA: &str = "us-east-1";
const IRELAND: &str = "eu-west-1";
const SYDNEY: &str = "ap-southeast-2";
/// The timeout of a step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between checks.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Clients that keep encrypting in the Region that has no faults.
const CLIENTS: usize = 2;

struct RegionLossDemo {
    directory: PathBuf,
    program: PathBuf,
    last_step: u32,
}

fn failed(step: &str, why: impl std::fmt::Display) -> Failure {
    Failure::new(format!("the demo failed at: {step}: {why}"))
}

fn elapsed(began: Duration) -> String {
    let took = RealEnv.boot_now().saturating_sub(began);
    if took < Duration::from_secs(2) {
        format!("{} ms", took.as_millis())
    } else {
        format!("{:.1} s", took.as_secs_f64())
    }
}

pub async fn run(port_base: u16) -> Result<(), Failure> {
    let began = RealEnv.boot_now();
    let directory =
        std::env::temp_dir().join(format!("keyward-demo-regions-{}", std::process::id()));
    let program = std::env::current_exe().map_err(|e| Failure::new(e.to_string()))?;
    let mut up = Command::new(&program)
        .args(["dev", "up", "--nodes", "3", "--port-base", &port_base.to_string()])
        .args(["--trust-keys", "replicated"])
        .args(["--regions", &[VIRGINIA, IRELAND, SYDNEY].join(","), "--data"])
        .arg(&directory)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .map_err(|e| failed("dev up --regions", e))?;
    let mut demo = RegionLossDemo { directory: directory.clone(), program, last_step: 0 };
    let result = demo.run_steps(&mut up, began).await;
    if let Some(pid) = up.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed())) {
        // The process may have exited already.
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
    }
    drop(RealEnv.timeout(STEP_TIMEOUT, up.wait()).await);
    drop(fs::remove_dir_all(&directory));
    result?;
    outln!("\nall steps passed in {}", elapsed(began));
    Ok(())
}

impl RegionLossDemo {
    fn print_step(&mut self, text: &str) {
        self.last_step += 1;
        outln!("{:2}. {text}", self.last_step);
    }

    async fn run_steps(&mut self, up: &mut Child, began: Duration) -> Result<(), Failure> {
        let out = up.stdout.take().ok_or_else(|| failed("dev up", "it has no standard output"))?;
        let mut lines = BufReader::new(out).lines();
        loop {
            match lines.next_line().await {
                Ok(Some(line)) if line.contains(crate::REGIONS_READY) => break,
                Ok(Some(_)) => {}
                _ => return Err(failed("dev up --regions", "it exited; its errors are above")),
            }
        }
        self.print_step(&format!(
            "three linked Regions of three processes each, ready after {}; each link names one \
             account and its replicated keys",
            elapsed(began)
        ));
        let key = self.make_key().await?;
        let (input, sealed) = self.encrypt_file(&key).await?;

        let (stop, calls, failures) =
            (Arc::new(AtomicBool::new(false)), Arc::default(), Arc::default());
        let load = self.load(&key, &stop, &calls, &failures)?;
        self.lose_virginia(&key, &input, &sealed).await?;
        self.promote(&key).await?;
        self.return_virginia(&key).await?;
        stop.store(true, Ordering::Relaxed);
        for client in load {
            drop(client.await);
        }
        let (calls, failures) = (calls.load(Ordering::Relaxed), failures.load(Ordering::Relaxed));
        if failures > 0 || calls == 0 {
            return Err(failed("calls in Sydney", format!("{failures} of {calls} failed")));
        }
        self.print_step(&format!(
            "{calls} calls were made in {SYDNEY} in the meantime: none failed"
        ));
        Ok(())
    }

    fn dev_regions(&self) -> Result<DevRegions, Failure> {
        DevRegions::open(&self.directory)
    }

    /// Runs a `keyward` command as a user of a Region.
    async fn keyward(&self, region: &str, arguments: &[&str]) -> Result<String, Failure> {
        let dev_region = self.dev_regions()?.region(&self.directory, region)?;
        let output = Command::new(&self.program)
            .args(arguments)
            .envs(dev_region.environment())
            .stdin(Stdio::null())
            .output()
            .await
            .map_err(|e| failed(&arguments.join(" "), e))?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
        Err(failed(&arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
    }

    async fn json(&self, region: &str, arguments: &[&str]) -> Result<Value, Failure> {
        let text = self.keyward(region, &[arguments, &["--output", "json"]].concat()).await?;
        serde_json::from_str(&text).map_err(|e| failed(&arguments.join(" "), e))
    }

    async fn fault(&self, arguments: &[&str]) -> Result<(), Failure> {
        let directory = self.directory.display().to_string();
        let command = [&["dev", "fault", "--data", &directory], arguments].concat();
        self.keyward(VIRGINIA, &command).await.map(drop)
    }

    /// Waits until a key's primary is in the Region `is`, as seen from the Region `seen_from`.
    async fn wait_for_primary(&self, seen_from: &str, key: &str, is: &str) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + STEP_TIMEOUT;
        loop {
            let described = self.json(seen_from, &["key", "show", key]).await;
            let primary = described
                .as_ref()
                .ok()
                .map(|key| key["MultiRegionConfiguration"]["PrimaryKey"]["Region"].clone());
            if primary.as_ref().and_then(Value::as_str) == Some(is) {
                return Ok(());
            }
            if RealEnv.boot_now() > end {
                let found = match described {
                    Ok(key) => key["MultiRegionConfiguration"].to_string(),
                    Err(failure) => failure.to_string(),
                };
                return Err(failed("waiting for the primary", found));
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
    }

    async fn make_key(&mut self) -> Result<String, Failure> {
        let made = self.json(VIRGINIA, &["key", "create", "--multi-region"]).await?;
        let key = made["KeyId"].as_str().unwrap_or_default().to_owned();
        let mut slowest = Duration::ZERO;
        for region in [IRELAND, SYDNEY] {
            self.keyward(VIRGINIA, &["key", "replicate", &key, region]).await?;
            let began = RealEnv.boot_now();
            let client = self.dev_regions()?.region(&self.directory, region)?.client(
                "dev",
                &[],
                STEP_TIMEOUT,
            )?;
            let request = v1::EncryptRequest {
                key_id: key.clone(),
                plaintext: b"a secret".to_vec(),
                ..v1::EncryptRequest::default()
            };
            while client
                .key(Retry::Safe, request.clone(), |mut c, r| async move { c.encrypt(r).await })
                .await
                .is_err()
            {
                if RealEnv.boot_now() - began > STEP_TIMEOUT {
                    return Err(failed("replicate", format!("no replica in {region}")));
                }
                RealEnv.sleep(Duration::from_millis(2)).await;
            }
            slowest = slowest.max(RealEnv.boot_now() - began);
        }
        self.print_step(&format!(
            "created a key in {VIRGINIA} with replicas in {IRELAND} and {SYDNEY}: each encrypts at \
             most {} ms after ReplicateKey",
            slowest.as_millis()
        ));
        Ok(key)
    }

    async fn encrypt_file(&mut self, key: &str) -> Result<(PathBuf, PathBuf), Failure> {
        let (input, sealed) = (self.program.clone(), self.directory.join("demo.kwd"));
        let began = RealEnv.boot_now();
        let (from, to) = (input.display().to_string(), sealed.display().to_string());
        self.keyward(VIRGINIA, &["file", "encrypt", "--key-id", key, &from, "-o", &to]).await?;
        let bytes = fs::metadata(&input).map(|m| m.len()).unwrap_or(0);
        self.print_step(&format!(
            "encrypted a real file of {} MiB (this program) in {VIRGINIA} in {}",
            bytes >> 20,
            elapsed(began)
        ));
        Ok((input, sealed))
    }

    fn load(
        &self,
        key: &str,
        stop: &Arc<AtomicBool>,
        calls: &Arc<AtomicU64>,
        failures: &Arc<AtomicU64>,
    ) -> Result<Vec<tokio::task::JoinHandle<()>>, Failure> {
        let dev_region = self.dev_regions()?.region(&self.directory, SYDNEY)?;
        let one = |_| {
            let client = dev_region.client("dev", &[], Duration::from_secs(5))?;
            let (key, stop) = (key.to_owned(), Arc::clone(stop));
            let (calls, failures) = (Arc::clone(calls), Arc::clone(failures));
            Ok(RealEnv.start(async move {
                while !stop.load(Ordering::Relaxed) {
                    let request = v1::EncryptRequest {
                        key_id: key.clone(),
                        plaintext: b"a secret".to_vec(),
                        ..v1::EncryptRequest::default()
                    };
                    let made = client
                        .key(Retry::Safe, request, |mut c, r| async move { c.encrypt(r).await });
                    calls.fetch_add(1, Ordering::Relaxed);
                    if made.await.is_err() {
                        failures.fetch_add(1, Ordering::Relaxed);
                    }
                    RealEnv.sleep(Duration::from_millis(5)).await;
                }
            }))
        };
        (0..CLIENTS).map(one).collect()
    }

    async fn lose_virginia(
        &mut self,
        key: &str,
        input: &Path,
        sealed: &Path,
    ) -> Result<(), Failure> {
        // The links are cut when the change is acknowledged, so no other Region receives it.
        for other in [IRELAND, SYDNEY] {
            self.fault(&["cut", VIRGINIA, other]).await?;
        }
        RealEnv.sleep(POLL_INTERVAL * 4).await;
        self.keyward(VIRGINIA, &["key", "enable-rotation", key, "--days", "100"]).await?;
        self.fault(&["down", VIRGINIA]).await?;
        self.print_step(&format!(
            "cut the links of {VIRGINIA}, which then acknowledged a change (rotate every 100 \
             days), and killed all its nodes"
        ));
        let began = RealEnv.boot_now();
        let opened = self.directory.join("demo.out");
        let (from, to) = (sealed.display().to_string(), opened.display().to_string());
        self.keyward(IRELAND, &["file", "decrypt", &from, "-o", &to, "--force"]).await?;
        let read = |path: &Path| fs::read(path).map_err(|e| failed("comparing", e));
        if read(input)? != read(&opened)? {
            return Err(failed("comparing", "the decrypted file differs from the original"));
        }
        self.print_step(&format!(
            "decrypted the file in {IRELAND} in {}: identical byte for byte",
            elapsed(began)
        ));
        Ok(())
    }

    async fn promote(&mut self, key: &str) -> Result<(), Failure> {
        // A Region that responded a moment ago may still be running, so the promotion is rejected
        // at first.
        let end = RealEnv.boot_now() + STEP_TIMEOUT;
        let mut began = RealEnv.boot_now();
        let mut promoted = self.keyward(IRELAND, &["region", "promote", "--lost", VIRGINIA]).await;
        while promoted.is_err() && RealEnv.boot_now() < end {
            RealEnv.sleep(POLL_INTERVAL * 10).await;
            began = RealEnv.boot_now();
            promoted = self.keyward(IRELAND, &["region", "promote", "--lost", VIRGINIA]).await;
        }
        promoted?;
        let took = elapsed(began);
        self.wait_for_primary(SYDNEY, key, IRELAND).await?;
        self.print_step(&format!(
            "`keyward region promote --lost {VIRGINIA}` in {IRELAND}: done in {took}, and {SYDNEY} \
             follows after {}",
            elapsed(began)
        ));
        self.keyward(IRELAND, &["key", "enable-rotation", key, "--days", "200"]).await?;
        self.print_step(&format!("{IRELAND} acknowledges a change: rotate every 200 days"));
        Ok(())
    }

    async fn return_virginia(&mut self, key: &str) -> Result<(), Failure> {
        let began = RealEnv.boot_now();
        self.fault(&["heal"]).await?;
        self.wait_for_primary(VIRGINIA, key, IRELAND).await?;
        self.print_step(&format!(
            "{VIRGINIA} is back, learned of the promotion and stepped down, after {}",
            elapsed(began)
        ));
        let report = self.keyward(VIRGINIA, &["region", "report"]).await?;
        if !report.contains("100 days") {
            return Err(failed("region report", "the change that it had acknowledged is missing"));
        }
        self.print_step(
            "its report lists the change that it had acknowledged and sent to no other Region:",
        );
        for line in report.lines().filter(|line| !line.is_empty()) {
            outln!("      {line}");
        }
        self.keyward(VIRGINIA, &["region", "reconcile", key, "discard"]).await?;
        let rotation = self.keyward(VIRGINIA, &["key", "rotations", key]).await?;
        if !rotation.contains("200") {
            return Err(failed("key rotations", rotation));
        }
        self.print_step("discarded the change: all three Regions rotate every 200 days");
        Ok(())
    }
}
