//! Servers for benchmarks, and their statistics. A server is either an echo server or a node. A
//! node has the same parts as `keyward server`, but can also run without an audit trail. Each
//! server runs in its own process, for which the benchmark starts this program again. Benchmarks
//! measure several servers in turn, in short windows, with the same calls from the same clients.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::DirEntry;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use keyward_client::{CallError, Client, DataPlane};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use keyward_proto::v1::EncryptResponse;
use keyward_proto::v1::stream_request::Call;
use prost::Message;

use crate::report::{Verdict, figure, figure_with_limit};
use crate::support::{Region, encrypt, wait_until};
use crate::{echo, embedded_node, floor};

/// The number of calls in flight.
pub const IN_FLIGHT: usize = 64;
/// The number of connections that share these calls.
const CONNECTIONS: usize = 8;
/// The number of windows for each server.
pub const WINDOWS: usize = 32;
const WINDOW: Duration = Duration::from_millis(250);
/// A node writes and syncs the audit records of a window this long after its end, at most.
pub const AFTERMATH: Duration = Duration::from_millis(60);
const WARM_UP: Duration = Duration::from_secs(1);
/// The number of single calls whose median latency is measured.
const SINGLE_CALLS: usize = 400;
/// The node numbers of benchmark servers begin after this one. A server's number determines its
/// port.
const NODE_OFFSET: u16 = 10;

/// The kind of a server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ServerKind {
    /// A node with an audit trail.
    WithAudit,
    /// A node without an audit trail.
    WithoutAudit,
    /// An echo server: the same TLS and tonic, with a prepared response.
    Echo,
    /// An echo server for AWS's protocol: the same TLS and axum, with a prepared response.
    AwsEcho,
    /// [`Self::Echo`] with the unavoidable work of an Encrypt (`floor.rs`).
    Floor,
    /// The same with only that of its audit record.
    RecordFloor,
    /// [`Self::AwsEcho`] with the unavoidable work of a signed Encrypt.
    AwsFloor,
}

/// The kinds as arguments of the server's process.
const KIND_ARGUMENTS: [(&str, ServerKind); 7] = [
    ("with-audit", ServerKind::WithAudit),
    ("without-audit", ServerKind::WithoutAudit),
    ("echo", ServerKind::Echo),
    ("aws-echo", ServerKind::AwsEcho),
    ("floor", ServerKind::Floor),
    ("record-floor", ServerKind::RecordFloor),
    ("aws-floor", ServerKind::AwsFloor),
];
/// The argument that starts this program as a server.
const SERVE_ARGUMENT: &str = "--serve";
/// The file with the response of an echo server.
const RESPONSE_FILE: &str = "response";

/// The server in this process.
pub struct ServerProcess {
    dir: PathBuf,
    listen: String,
    kind: ServerKind,
}

impl ServerProcess {
    /// Returns the server that this process was started for, if any.
    pub fn from_arguments() -> Option<Self> {
        let mut arguments =
            std::env::args().skip_while(|argument| argument != SERVE_ARGUMENT).skip(1);
        let (dir, listen) = (arguments.next()?.into(), arguments.next()?);
        let argument = arguments.next()?;
        let (_, kind) = KIND_ARGUMENTS.into_iter().find(|(name, _)| *name == argument)?;
        Some(Self { dir, listen, kind })
    }

    /// Runs the server on the node's directory until the process is killed.
    pub async fn serve(self) {
        drop(keyward_outgoing::tls_provider().install_default());
        let (Self { dir, listen, kind }, tls) = (&self, embedded_node::tls_files(&self.dir));
        let response = || std::fs::read(dir.join(RESPONSE_FILE)).expect("a response");
        let grpc = |work: fn()| {
            let response = EncryptResponse::decode(response().as_slice()).expect("a response");
            echo::serve(listen, &tls, response, work)
        };
        let aws = |work: fn(&[u8])| echo::serve_aws(listen, &tls, response().into(), work);
        if matches!(kind, ServerKind::Floor | ServerKind::RecordFloor | ServerKind::AwsFloor) {
            floor::write_records_to(dir);
        }
        match kind {
            ServerKind::WithAudit | ServerKind::WithoutAudit => {
                embedded_node::serve(dir, listen, None, *kind == ServerKind::WithAudit).await;
            }
            ServerKind::Echo => grpc(|| {}).await,
            ServerKind::Floor => grpc(floor::encrypt).await,
            ServerKind::RecordFloor => grpc(floor::record).await,
            ServerKind::AwsEcho => aws(|_| {}).await,
            ServerKind::AwsFloor => {
                aws(|body| {
                    floor::check_signature(body);
                    floor::encrypt();
                })
                .await
            }
        }
    }
}

/// A server in another process, which is killed on drop.
pub struct ChildServer(Child);

impl ChildServer {
    fn spawn(dir: &Path, endpoint: &str, kind: ServerKind) -> Self {
        let (argument, _) =
            KIND_ARGUMENTS.into_iter().find(|(_, known)| *known == kind).expect("a known kind");
        let process = Command::new(std::env::current_exe().expect("this program"))
            .arg(SERVE_ARGUMENT)
            .arg(dir)
            .args([endpoint, argument])
            .stdin(Stdio::null())
            .spawn()
            .expect("a server");
        Self(process)
    }

    /// Starts an echo server for AWS's protocol that always returns `response`. Returns the server
    /// and its endpoint.
    pub fn spawn_aws_echo(region: &Region, kind: ServerKind, response: &[u8]) -> (Self, String) {
        let (dir, endpoint) = (region.node_dir(1), region.endpoint(NODE_OFFSET + kind as u16));
        std::fs::write(dir.join(RESPONSE_FILE), response).expect("written");
        (Self::spawn(&dir, &endpoint, kind), endpoint)
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }
}

impl Drop for ChildServer {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A server in another process, with clients.
pub struct BenchServer {
    pid: u32,
    /// `None` for a node that its Region stops.
    _process: Option<ChildServer>,
    clients: Vec<Arc<Client>>,
    streams: Vec<Arc<DataPlane>>,
    key: String,
}

/// A call of a benchmark.
#[derive(Clone)]
pub enum BenchCall {
    Encrypt(v1::EncryptRequest),
    Decrypt(v1::DecryptRequest),
    GenerateDataKey(v1::GenerateDataKeyRequest),
    Sign(v1::SignRequest),
    /// Encrypt on this number of streams, which share the calls in flight.
    StreamedEncrypt(usize, v1::EncryptRequest),
}

impl BenchServer {
    /// Starts a server on a copy of the directory of node 1, which must be stopped. `number`
    /// determines the port.
    pub async fn start(region: &Region, kind: ServerKind, number: u16, key: &str) -> Self {
        let node = NODE_OFFSET + number;
        let dir = region.dir.path().join(format!("server-{node}"));
        let copied = Command::new("cp").arg("-a").arg(region.node_dir(1)).arg(&dir).status();
        assert!(copied.is_ok_and(|status| status.success()), "the node's directory is not copied");
        let process = ChildServer::spawn(&dir, &region.endpoint(node), kind);
        Self::connect(region, node, process.pid(), Some(process), key).await
    }

    /// Connects to node 1, which runs as `keyward server`.
    pub async fn of_node(region: &Region, key: &str) -> Self {
        Self::connect(region, 1, region.pid(1), None, key).await
    }

    async fn connect(
        region: &Region,
        node: u16,
        pid: u32,
        process: Option<ChildServer>,
        key: &str,
    ) -> Self {
        let clients: Vec<_> = (0..CONNECTIONS).map(|_| region.client(&[node])).collect();
        let streams = clients.iter().map(|client| Arc::new(DataPlane::new(Arc::clone(client))));
        let streams = streams.collect();
        let server = Self { pid, _process: process, clients, streams, key: key.to_owned() };
        wait_until("the server responds", Duration::from_secs(20), async || {
            let result = encrypt(&server.clients[0], &server.key).await;
            is_admitted(result.map(drop)).is_some()
        })
        .await;
        server.measure_cpu_of(&server.default_call(), WARM_UP).await;
        server
    }

    /// Starts an echo server that always returns `response`.
    pub async fn start_echo(region: &Region, number: u16, response: &EncryptResponse) -> Self {
        Self::start_floor(region, ServerKind::Echo, number, response).await
    }

    /// Like [`Self::start_echo`], for an echo server of this kind.
    pub async fn start_floor(
        region: &Region,
        kind: ServerKind,
        number: u16,
        response: &EncryptResponse,
    ) -> Self {
        std::fs::write(region.node_dir(1).join(RESPONSE_FILE), response.encode_to_vec())
            .expect("written");
        Self::start(region, kind, number, "").await
    }

    fn default_call(&self) -> BenchCall {
        BenchCall::Encrypt(encrypt_request(&self.key, b"plaintext"))
    }

    /// As [`Self::measure_cpu_of`], for Encrypt and the default window.
    pub async fn measure_cpu(&self) -> (f64, f64) {
        self.measure_cpu_of(&self.default_call(), WINDOW).await
    }

    /// Makes calls with [`IN_FLIGHT`] in flight. Returns the server's CPU time per call in
    /// microseconds, and the fraction of throttled calls.
    pub async fn measure_cpu_of(&self, call: &BenchCall, duration: Duration) -> (f64, f64) {
        let stop = Arc::new(AtomicBool::new(false));
        let before = ThreadTimes::of(self.pid);
        let callers: Vec<_> = (0..IN_FLIGHT)
            .map(|number| {
                let client = Arc::clone(&self.clients[number % CONNECTIONS]);
                let streams =
                    if let BenchCall::StreamedEncrypt(streams, _) = call { *streams } else { 1 };
                let stream = Arc::clone(&self.streams[number % streams]);
                let (stop, call) = (Arc::clone(&stop), call.clone());
                RealEnv.start(async move {
                    let (mut succeeded, mut throttled) = (0u32, 0u32);
                    while !stop.load(Ordering::Relaxed) {
                        let result = call.make(&client, &stream).await;
                        match is_admitted(result).expect("a successful or throttled call") {
                            true => succeeded += 1,
                            false => throttled += 1,
                        }
                    }
                    (succeeded, throttled)
                })
            })
            .collect();
        RealEnv.sleep(duration).await;
        stop.store(true, Ordering::Relaxed);
        let (mut all, mut all_throttled) = (0.0, 0.0);
        for caller in callers {
            let (succeeded, throttled) = caller.await.expect("the task completes");
            all += f64::from(succeeded + throttled);
            all_throttled += f64::from(throttled);
        }
        RealEnv.sleep(AFTERMATH).await;
        (before.until_now().as_secs_f64() * 1e6 / all, all_throttled / all)
    }

    /// As [`Self::measure_latency_of`], for Encrypt and the default number of calls.
    pub async fn measure_latency(&self) -> f64 {
        self.measure_latency_of(&self.default_call(), SINGLE_CALLS).await
    }

    /// Makes `count` calls, one after the other. Returns their median latency in microseconds.
    pub async fn measure_latency_of(&self, call: &BenchCall, count: usize) -> f64 {
        let mut latencies = Vec::new();
        for _ in 0..count {
            let began = RealEnv.boot_now();
            let result = call.make(&self.clients[0], &self.streams[0]).await;
            latencies.push((RealEnv.boot_now() - began).as_secs_f64() * 1e6);
            is_admitted(result).expect("a successful or throttled call");
        }
        median(latencies)
    }
}

/// The CPU time of each thread of a process, in nanoseconds. The CPU time of the process itself
/// counts clock ticks, which is too coarse for a short window.
pub struct ThreadTimes {
    pid: u32,
    nanoseconds: BTreeMap<OsString, u64>,
}

impl ThreadTimes {
    pub fn of(pid: u32) -> Self {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("/proc");
        // The first field is the CPU time (Documentation/scheduler/sched-stats.rst). A thread may
        // end while its file is read.
        let time = |thread: DirEntry| {
            // Field 41 is the policy. Threads with SCHED_IDLE only generate a stock of RSA keys.
            let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
            stat.rsplit_once(')')?
                .1
                .split_whitespace()
                .nth(41 - 3)
                .filter(|policy| *policy != "5")?;
            let stat = std::fs::read_to_string(thread.path().join("schedstat")).ok()?;
            Some((thread.file_name(), stat.split(' ').next()?.parse().ok()?))
        };
        Self { pid, nanoseconds: threads.filter_map(|thread| time(thread.ok()?)).collect() }
    }

    /// Returns the CPU time since `self` was measured, of the threads that exist now.
    pub fn until_now(&self) -> Duration {
        let now = Self::of(self.pid).nanoseconds;
        let since = |(thread, time): (&OsString, &u64)| {
            time - self.nanoseconds.get(thread).copied().unwrap_or(0)
        };
        Duration::from_nanos(now.iter().map(since).sum())
    }
}

/// Returns the user and system time of a process since its start.
pub fn process_cpu_time(pid: u32) -> Duration {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("/proc");
    // The name of the process can contain spaces and parentheses. So the fields are counted after
    // its end (proc_pid_stat(5)).
    let fields = stat.rsplit_once(')').expect("a name").1;
    let ticks = |field: usize| -> u64 {
        fields.split_whitespace().nth(field - 3).and_then(|t| t.parse().ok()).expect("a number")
    };
    Duration::from_secs(ticks(14) + ticks(15)) / rustix::param::clock_ticks_per_second() as u32
}

pub fn median(mut samples: Vec<f64>) -> f64 {
    samples.sort_unstable_by(f64::total_cmp);
    let middle = samples.len() / 2;
    f64::midpoint(samples[middle - 1], samples[middle])
}

/// Returns the median of the differences of pairs, and its 96 % interval.
pub fn difference(a: &[f64], b: &[f64]) -> (f64, f64, f64) {
    median_with_interval(a.iter().zip(b).map(|(a, b)| a - b).collect())
}

/// Returns the median of the ratios of pairs, and its 96 % interval.
pub fn ratio(a: &[f64], b: &[f64]) -> (f64, f64, f64) {
    median_with_interval(a.iter().zip(b).map(|(a, b)| a / b).collect())
}

/// Returns the median, and the interval that contains the true median with 96 % confidence.
///
/// The interval is valid for any distribution of the samples. It follows from the binomial
/// distribution, whose quantile is 2.05 standard deviations of `sqrt(n) / 2`. With 12 samples, the
/// interval extends from the third lowest to the third highest.
fn median_with_interval(mut samples: Vec<f64>) -> (f64, f64, f64) {
    samples.sort_unstable_by(f64::total_cmp);
    let count = samples.len() as f64;
    let excluded = f64::midpoint(count, -2.05 * count.sqrt()).max(0.0) as usize;
    let (low, high) = (samples[excluded], samples[samples.len() - 1 - excluded]);
    (median(samples), low, high)
}

/// Formats a result of [`ratio`].
pub fn format_ratio((middle, low, high): (f64, f64, f64)) -> String {
    format!("{middle:.2} x ({low:.2} to {high:.2})")
}

/// Formats a result of [`difference`], in microseconds.
pub fn format_difference((middle, low, high): (f64, f64, f64)) -> String {
    format!("{middle:.1} µs ({low:.1} to {high:.1})")
}

/// Reports a ratio whose median must not exceed `limit`. Returns whether the limit is met.
pub fn report_ratio(name: &str, ratio: (f64, f64, f64), limit: Option<f64>) -> bool {
    let Some(limit) = limit else {
        figure(name, &format_ratio(ratio));
        return true;
    };
    let is_met = ratio.0 <= limit;
    figure_with_limit(name, &format_ratio(ratio), &format!("median {limit}"), Verdict::of(is_met));
    is_met
}

/// Reports a ratio whose whole interval must not exceed `limit`.
pub fn report_ratio_interval(name: &str, ratio: (f64, f64, f64), limit: f64) {
    let (_, low, high) = ratio;
    let verdict = Verdict::at_most(low, high, limit);
    figure_with_limit(name, &format_ratio(ratio), &limit.to_string(), verdict);
}

pub fn encrypt_request(key: &str, plaintext: &[u8]) -> v1::EncryptRequest {
    v1::EncryptRequest {
        key_id: key.to_owned(),
        plaintext: plaintext.to_vec(),
        ..v1::EncryptRequest::default()
    }
}

impl BenchCall {
    async fn make(&self, client: &Client, stream: &DataPlane) -> Result<(), CallError> {
        match self.clone() {
            Self::Encrypt(r) => {
                client.key_once(r, |mut c, r| async move { c.encrypt(r).await }).await.map(drop)
            }
            Self::Decrypt(r) => {
                client.key_once(r, |mut c, r| async move { c.decrypt(r).await }).await.map(drop)
            }
            Self::GenerateDataKey(r) => {
                let call =
                    client.key_once(r, |mut c, r| async move { c.generate_data_key(r).await });
                call.await.map(drop)
            }
            Self::Sign(r) => {
                client.key_once(r, |mut c, r| async move { c.sign(r).await }).await.map(drop)
            }
            Self::StreamedEncrypt(_, r) => stream.once(Call::Encrypt(r)).await.map(drop),
        }
    }
}

/// Starts a Region of one node. From its next start on, it compresses the trail within each window.
pub fn start_compressing_region() -> Region {
    let mut region = Region::start(1);
    region.environment.extend([
        ("KEYWARD_AUDIT_COMPRESS".into(), "true".into()),
        ("KEYWARD_AUDIT_SEGMENT_BYTES".into(), embedded_node::SEGMENT_BYTES.to_string()),
    ]);
    region
}

/// Returns true for a successful call, false for a throttled one, and `None` for any other error.
fn is_admitted(result: Result<(), CallError>) -> Option<bool> {
    match result {
        Ok(()) => Some(true),
        Err(error) if error.throttle.is_some() => Some(false),
        Err(_) => None,
    }
}
