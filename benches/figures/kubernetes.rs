//! The plugin for Kubernetes: Decrypt through its socket, compared with a direct call, and its
//! memory.

use keyward_load::CallFailure;
use std::process::Child;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use keyward_client::{CallError, Client};
use keyward_kubernetes::v2::key_management_service_client::KeyManagementServiceClient;
use keyward_kubernetes::v2::{DecryptRequest, EncryptRequest, StatusRequest};
use keyward_load::{Job, Operation, Workload, percentile};
use rand_chacha::ChaCha8Rng;
use tonic::transport::Channel;

use crate::loads::{count_calls, measure, open_loop};
use crate::report::{Verdict, figure, figure_with_limit};
use crate::servers::{format_ratio, median, process_cpu_time, ratio, report_ratio};
use crate::support::{Region, create_key, decrypt, encrypt, wait_until};

const ROUNDS: u64 = 12;
const WINDOW: Duration = Duration::from_secs(3);
/// Calls per second.
const RATE: f64 = 1000.0;
/// The calls that start at once, as when an API server reads secrets of many seeds.
const BURST: usize = 2000;
const P99_MS_MAX: f64 = 10.0;
const RATIO_MAX: f64 = 2.0;
const MEMORY_MB_MAX: u64 = 40;

/// Decrypts one ciphertext again and again. The plugin has no cache.
enum Decrypts {
    Direct(Arc<Client>, Vec<u8>),
    Plugin(Box<KeyManagementServiceClient<Channel>>, DecryptRequest),
}

impl Decrypts {
    async fn once(&self) -> Result<(), CallError> {
        match self {
            Self::Direct(client, blob) => decrypt(client, blob).await.map(drop),
            Self::Plugin(client, request) => {
                client.clone().decrypt(request.clone()).await.map(drop).map_err(CallError::from)
            }
        }
    }
}

impl Workload for Decrypts {
    fn connections(&self) -> usize {
        1
    }

    fn draw(&self, _: u64, _: &mut ChaCha8Rng) -> Job {
        Job { operation: Operation::Decrypt, connection: 0, key: 0, size: 0 }
    }

    async fn call(&self, _: Job) -> Result<(), CallFailure> {
        Ok(self.once().await?)
    }
}

/// The plugin's process, which is killed on drop.
struct Plugin(Child);

impl Drop for Plugin {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

impl Plugin {
    /// Starts the plugin, and has it encrypt a seed.
    async fn start(region: &Region, key: &str) -> (Self, Decrypts) {
        let socket = region.dir.path().join("kms.sock");
        let mut command = region.command(&["kubernetes-plugin", "--no-renew", "--key-id", key]);
        command.arg("--socket").arg(&socket).arg("--state").arg(region.dir.path().join("plugin"));
        let plugin = Self(command.spawn().expect("keyward kubernetes-plugin"));
        let address = format!("unix://{}", socket.display());
        let connect = || KeyManagementServiceClient::connect(address.clone());
        wait_until("the plugin is healthy", Duration::from_secs(30), async || {
            let Ok(mut client) = connect().await else { return false };
            client.status(StatusRequest {}).await.is_ok_and(|it| it.get_ref().healthz == "ok")
        })
        .await;
        let mut client = connect().await.expect("a connection");
        let uid = "6f1c0a52-4d0e-4b55-9c3e-0d3f5a7e2b11".to_owned();
        let request = EncryptRequest { plaintext: vec![7; 32].into(), uid: uid.clone() };
        let seed = client.encrypt(request).await.expect("a ciphertext").into_inner();
        let request = DecryptRequest {
            ciphertext: seed.ciphertext,
            uid,
            key_id: seed.key_id,
            annotations: seed.annotations,
        };
        (plugin, Decrypts::Plugin(Box::new(client), request))
    }

    /// Returns the most memory that the process has had resident.
    fn peak_mb(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id()));
        let status = status.expect("/proc");
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("VmHWM");
        peak.trim_end_matches("kB").trim().parse::<u64>().expect("a number").div_ceil(1024)
    }
}

/// Returns the median and the p99 of one window in milliseconds, and the number of calls.
async fn measure_window(calls: &Arc<Decrypts>, seed: u64) -> (f64, f64, u64) {
    let measured = measure(calls, open_loop(RATE, WINDOW, seed)).await;
    let (succeeded, failed) = count_calls(&measured);
    assert_eq!(failed, 0, "calls did not succeed");
    let at = |quantile| percentile(&measured, quantile).expect("successful calls");
    (at(0.5), at(0.99), succeeded)
}

pub async fn compare_plugin_with_direct_calls() {
    let region = Region::start(3);
    region.wait_serving(3).await;
    let client = region.client(&[]);
    let key = create_key(&client).await.expect("a key");
    let blob = encrypt(&client, &key).await.expect("a ciphertext").ciphertext_blob;
    let direct = Arc::new(Decrypts::Direct(client, blob));
    let (plugin, through_plugin) = Plugin::start(&region, &key).await;
    let through_plugin = Arc::new(through_plugin);
    let (mut p50, mut p99, mut cpu_us) = ([vec![], vec![]], [vec![], vec![]], vec![]);
    // The first round warms up.
    for round in 0..=ROUNDS {
        let cpu_before = process_cpu_time(plugin.0.id());
        let windows =
            [measure_window(&direct, round).await, measure_window(&through_plugin, round).await];
        if round > 0 {
            let cpu = process_cpu_time(plugin.0.id()) - cpu_before;
            cpu_us.push(cpu.as_secs_f64() * 1e6 / windows[1].2 as f64);
            for (side, window) in windows.into_iter().enumerate() {
                p50[side].push(window.0);
                p99[side].push(window.1);
            }
        }
    }
    let [direct_ms, plugin_ms] = p99.clone().map(median);
    figure("p99 of a direct call", &format!("{direct_ms:.2} ms"));
    let (value, limit) = (format!("{plugin_ms:.2} ms"), format!("{P99_MS_MAX} ms"));
    let verdict = Verdict::of(plugin_ms < P99_MS_MAX);
    figure_with_limit("p99 through the plugin", &value, &limit, verdict);
    report_ratio("p99, compared with a direct call", ratio(&p99[1], &p99[0]), Some(RATIO_MAX));
    figure("median, compared with a direct call", &format_ratio(ratio(&p50[1], &p50[0])));
    figure("CPU time of the plugin for a call", &format!("{:.0} µs", median(cpu_us)));

    let burst = join_all((0..BURST).map(|_| through_plugin.once())).await;
    let failed = burst.iter().filter(|result| result.is_err()).count();
    crate::report_failed_calls(&format!("failed calls of {BURST} at once"), failed);
    let (peak, limit) = (plugin.peak_mb(), format!("{MEMORY_MB_MAX} MB"));
    let verdict = Verdict::of(peak < MEMORY_MB_MAX);
    figure_with_limit("peak memory of the plugin", &format!("{peak} MB"), &limit, verdict);
}
