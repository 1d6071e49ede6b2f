//! A custom key store in SoftHSM: the rate of Encrypt compared with the token alone, and the effect
//! of a token that hangs on calls with other keys.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use keyward_client::Client;
use keyward_env::RealEnv;
use keyward_load::{Target, percentile};
use keyward_pkcs11::STORE_TOKEN_THREADS;
use keyward_proto::v1;

use crate::loads::{count_calls, load_target, measure, measure_window, open_loop};
use crate::report::{Verdict, figure, figure_with_limit};
use crate::report_failed_calls;
use crate::servers::{format_ratio, median, ratio, report_ratio_interval};
use crate::support::{Region, create_key, encrypt, wait_until};
use crate::token_calls::{self, LABEL, PIN};

const SOFTHSM: &str = "/usr/lib/softhsm/libsofthsm2.so";
const CLUSTER: &str = "cluster-abcdefghijk";
const ROUNDS: u64 = 12;
const PATIENCE: Duration = Duration::from_secs(60);
/// The rates of calls with an ordinary key and with a key in the store, per second.
const ORDINARY_RATE: f64 = 2000.0;
const STORE_RATE: f64 = 500.0;
/// The lowest ratio of a node's rate to that of plain PKCS#11 calls.
const RATE_RATIO_MIN: f64 = 0.25;
/// The highest ratio of the 99th percentiles while the token hangs and while it works.
const P99_RATIO_MAX: f64 = 1.5;

/// A token behind the filter `tests/region/shims/store_token.c`.
struct Token {
    module: PathBuf,
    configuration: PathBuf,
    /// The filter's memory. It begins with the slot and the fault.
    control: File,
}

impl Token {
    fn create(region: &Region) -> Self {
        let [tokens, configuration, control_path] =
            ["tokens", "softhsm2.conf", "control"].map(|name| region.dir.path().join(name));
        fs::create_dir(&tokens).expect("a directory");
        let settings = format!("directories.tokendir = {}\nlog.level = ERROR\n", tokens.display());
        fs::write(&configuration, settings).expect("written");
        let created = Command::new("softhsm2-util")
            .args(["--init-token", "--free", "--label", LABEL, "--so-pin", PIN, "--pin", PIN])
            .env("SOFTHSM2_CONF", &configuration)
            .output()
            .expect("softhsm2-util (Debian: softhsm2)");
        let output = String::from_utf8_lossy(&created.stdout);
        let slot = output.split_whitespace().last().and_then(|slot| slot.parse::<u64>().ok());
        let control = File::create(&control_path).expect("a file");
        control.set_len(4096).expect("a size");
        control.write_all_at(&slot.expect("a slot").to_ne_bytes(), 0).expect("written");
        let filter = include_str!("../../tests/region/shims/store_token.c");
        let source =
            format!("#define CONTROL {control_path:?}\n#define INNER {SOFTHSM:?}\n{filter}");
        let module = region.compile("store_token", &source).expect("a C compiler");
        Self { module, configuration, control }
    }

    fn set_hanging(&self, hangs: bool) {
        const HANGS: u64 = 2;
        let fault = if hangs { HANGS } else { 0 };
        self.control.write_all_at(&fault.to_ne_bytes(), 8).expect("written");
    }

    /// Restarts the Region's only node with the module allowed, and registers the token.
    async fn register(&self, region: &mut Region) {
        region.stop(1);
        let text = fs::read_to_string(region.config(1)).expect("read");
        let mut settings: toml::Table = text.parse().expect("TOML");
        let module = self.module.display().to_string();
        let section = toml::Table::from_iter([("allowed_modules".into(), vec![&*module].into())]);
        settings.insert("key_stores".into(), section.into());
        fs::write(region.config(1), settings.to_string()).expect("written");
        region.environment.push(("SOFTHSM2_CONF".into(), self.configuration.display().to_string()));
        region.start_node(1);
        region.wait_serving(1).await;
        let token = ["--module", &module, "--label", LABEL, "--account", "111122223333"];
        region.run_ok(&[&["hsm", "register", CLUSTER], &token[..]].concat());
    }
}

/// Creates and connects a store, and returns the id of a key in it.
async fn create_key_in_store(client: &Client) -> String {
    let request = v1::CreateCustomKeyStoreRequest {
        custom_key_store_name: "bench".into(),
        cloud_hsm_cluster_id: Some(CLUSTER.into()),
        key_store_password: Some(PIN.into()),
        ..Default::default()
    };
    let store =
        client.key_once(request, |mut c, r| async move { c.create_custom_key_store(r).await });
    let store = store.await.expect("a store").custom_key_store_id;
    let request = v1::ConnectCustomKeyStoreRequest { custom_key_store_id: store.clone() };
    let connect =
        client.key_once(request, |mut c, r| async move { c.connect_custom_key_store(r).await });
    connect.await.expect("a connection");
    let request = v1::CreateKeyRequest {
        origin: Some("AWS_CLOUDHSM".into()),
        custom_key_store_id: Some(store),
        ..Default::default()
    };
    let mut key = None;
    wait_until("a key in the store", PATIENCE, async || {
        let created =
            client.key_once(request.clone(), |mut c, r| async move { c.create_key(r).await });
        key = created.await.ok().and_then(|created| created.key_metadata);
        key.is_some()
    })
    .await;
    key.expect("a key").key_id
}

struct Bench {
    region: Region,
    token: Token,
    key: String,
    stored: Arc<Target>,
    ordinary: Arc<Target>,
    window: Duration,
}

pub async fn measure_store_in_softhsm(window: Duration) {
    let mut region = Region::start(1);
    region.wait_serving(1).await;
    let token = Token::create(&region);
    token.register(&mut region).await;
    let client = region.client(&[]);
    let (key, other) =
        (create_key_in_store(&client).await, create_key(&client).await.expect("a key"));
    let stored = load_target(&region, &[1], vec![key.clone()], "encrypt").await;
    let ordinary = load_target(&region, &[1], vec![other], "encrypt").await;
    let bench = Bench { region, token, key, stored, ordinary, window };
    bench.compare_rates().await;
    bench.compare_hanging_with_healthy().await;
}

impl Bench {
    async fn compare_rates(&self) {
        let Token { module, configuration, .. } = &self.token;
        let (pids, window) = ([self.region.pid(1)], self.window / 2);
        let without_node =
            |way| token_calls::measure(way, module, configuration, &self.key, window);
        let [mut direct, mut driver, mut node, mut ordinary, mut cpu] = [const { Vec::new() }; 5];
        measure_window(&self.stored, &pids, window).await;
        for _ in 0..ROUNDS {
            direct.push(without_node("direct"));
            let (cpu_us, rate, _) = measure_window(&self.stored, &pids, window).await;
            cpu.push(cpu_us);
            node.push(rate);
            driver.push(without_node("driver"));
            ordinary.push(measure_window(&self.ordinary, &pids, window).await.1);
        }
        let (node_ratio, driver_ratio) = (ratio(&node, &direct), ratio(&driver, &direct));
        let rate = |rates| format!("{:.0}/s", median(rates));
        figure(
            &format!("PKCS#11 calls made directly, {STORE_TOKEN_THREADS} threads"),
            &rate(direct),
        );
        figure("the driver without a node", &rate(driver));
        figure("the driver, compared with direct calls", &format_ratio(driver_ratio));
        figure("Encrypt, key in the store", &rate(node));
        figure_with_limit(
            "Encrypt, compared with direct calls",
            &format_ratio(node_ratio),
            &format!("at least {RATE_RATIO_MIN}"),
            Verdict::at_least(node_ratio.1, node_ratio.2, RATE_RATIO_MIN),
        );
        figure("the node's CPU time for such an Encrypt", &format!("{:.0} µs", median(cpu)));
        figure("Encrypt, ordinary key", &rate(ordinary));
    }

    /// Calls both keys. Returns the ordinary key's p99 in milliseconds and its failed calls.
    async fn call_both(&self, hangs: bool, seed: u64) -> (f64, u64) {
        let client = self.region.client(&[]);
        let works = async || encrypt(&client, &self.key).await.is_ok();
        wait_until("the store works", PATIENCE, works).await;
        self.token.set_hanging(hangs);
        let (stored, plan) = (Arc::clone(&self.stored), open_loop(STORE_RATE, self.window, !seed));
        let stored = RealEnv.start(async move { measure(&stored, plan).await });
        let ordinary = measure(&self.ordinary, open_loop(ORDINARY_RATE, self.window, seed)).await;
        let (succeeded, failed) = count_calls(&stored.await.expect("the task completes"));
        self.token.set_hanging(false);
        assert_eq!(
            succeeded == 0,
            hangs,
            "{succeeded} calls to the store succeeded, {failed} failed"
        );
        (percentile(&ordinary, 0.99).expect("successful calls"), count_calls(&ordinary).1)
    }

    async fn compare_hanging_with_healthy(&self) {
        let (mut p99, mut failed) = ([const { Vec::new() }; 2], 0);
        for round in 0..ROUNDS {
            for hangs in [false, true] {
                let (milliseconds, failures) = self.call_both(hangs, round).await;
                p99[usize::from(hangs)].push(milliseconds);
                failed += failures;
            }
        }
        let p99_ratio = ratio(&p99[1], &p99[0]);
        let [healthy, hanging] = p99.map(median);
        let both = format!("{healthy:.2} ms; while the store hangs {hanging:.2} ms");
        figure("p99 with an ordinary key", &both);
        report_ratio_interval("that p99, compared with a healthy store", p99_ratio, P99_RATIO_MAX);
        report_failed_calls("failed calls with the ordinary key", failed as usize);
    }
}
