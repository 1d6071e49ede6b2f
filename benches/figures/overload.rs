//! Many SDKs send three times the Encrypt calls that a node can serve. Like boto3, each opens a connection
//! whenever its pool has no idle one, and closes the connection of a call that it gives up.

use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_load::{CallFailure, Job, Operation, Workload};
use parking_lot::Mutex;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::Rng;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::aws::{first_response, restart_with_tls};
use crate::https::{hybrid_connector, outcome};
use crate::loads::{closed_loop, count_calls, measure, open_loop};
use crate::report::{Verdict, figure, figure_with_limit};
use crate::sdk::{AccessKey, connect, encrypt_body, exchange};
use crate::support::{Region, create_key};

const CLIENTS: usize = 300;
const BUSY_LOOPS: usize = 24;
/// For a call with all its attempts.
const DEADLINE: Duration = Duration::from_secs(2);
const WINDOW: Duration = Duration::from_secs(10);
const SHARE_MIN: f64 = 0.7;
/// The rest is from the retry mode `standard` of AWS's SDKs, and from the pool of boto3.
const ATTEMPTS: u32 = 3;
const RETRY_TOKENS: u32 = 500;
const RETRY_COST: u32 = 5;
const IDLE_MAX: usize = 10;

#[derive(Default)]
struct Sdk {
    idle: Vec<TlsStream<TcpStream>>,
    spent_tokens: u32,
}

struct Sdks {
    tls: TlsConnector,
    endpoint: String,
    request: Vec<u8>,
    clients: Vec<Mutex<Sdk>>,
}

impl Sdks {
    async fn attempt(&self, client: &Mutex<Sdk>) -> std::io::Result<(u16, Vec<u8>)> {
        let idle = client.lock().idle.pop();
        let mut connection = match idle {
            Some(connection) => connection,
            None => connect(&self.tls, &self.endpoint).await?,
        };
        let response = exchange(&mut connection, &self.request).await?;
        let mut client = client.lock();
        client.idle.truncate(IDLE_MAX - 1);
        client.idle.push(connection);
        Ok(response)
    }
}

impl Workload for Sdks {
    fn connections(&self) -> usize {
        CLIENTS
    }

    /// The job's `size` has the jitter of its pauses, in thousandths.
    fn draw(&self, number: u64, random: &mut ChaCha8Rng) -> Job {
        let (connection, size) = (number as usize % CLIENTS, random.next_u32() as usize % 1000);
        Job { operation: Operation::Encrypt, connection, key: 0, size }
    }

    async fn call(&self, job: Job) -> Result<(), CallFailure> {
        let client = &self.clients[job.connection];
        let call = async {
            let mut attempts = 0;
            loop {
                let response = self.attempt(client).await;
                attempts += 1;
                {
                    let spent = &mut client.lock().spent_tokens;
                    if matches!(response, Ok((200, _))) {
                        *spent = spent.saturating_sub(if attempts > 1 { RETRY_COST } else { 1 });
                        return response;
                    }
                    // The request is valid, so every error is one that SDKs retry.
                    if attempts == ATTEMPTS || *spent + RETRY_COST > RETRY_TOKENS {
                        return response;
                    }
                    *spent += RETRY_COST;
                }
                RealEnv.sleep(Duration::from_millis((job.size as u64) << (attempts - 1))).await;
            }
        };
        outcome(RealEnv.timeout(DEADLINE, call).await)
    }
}

/// Processes that only use CPU time, until they are dropped.
struct BusyLoops(Vec<Child>);

impl Drop for BusyLoops {
    fn drop(&mut self) {
        for child in &mut self.0 {
            drop((child.kill(), child.wait()));
        }
    }
}

fn pin(pid: u32, cores: &str) {
    let mut taskset = Command::new("taskset");
    taskset.args(["--all-tasks", "--pid", "--cpu-list", cores, &pid.to_string()]);
    assert!(taskset.stdout(Stdio::null()).status().is_ok_and(|status| status.success()));
}

/// Measures the calls that succeed within their deadline, with a load that the node can serve and with three times as much.
pub async fn measure_many_sdks() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, rustix::process::Rlimit { current: limit.maximum, ..limit })
        .expect("the hard limit is allowed");
    let mut region = Region::start(1);
    let endpoint = restart_with_tls(&mut region).await;
    let key = create_key(&region.client(&[])).await.expect("a key");
    let tls = hybrid_connector(&std::fs::read(region.pki("ca.pem")).expect("a PEM file"), false);
    let access_key = AccessKey::read(&region.pki("dev.access-key.json"));
    let request = access_key.request(&endpoint, "Encrypt", &encrypt_body(&key));
    first_response(&tls, &endpoint, &request).await;
    let clients = (0..CLIENTS).map(|_| Mutex::default()).collect();
    let sdks = Arc::new(Sdks { tls, endpoint, request, clients });
    let goodput =
        async |plan| count_calls(&measure(&sdks, plan).await).0 as f64 / WINDOW.as_secs_f64();
    // Each client opens its first connection.
    goodput(closed_loop(64, Duration::from_secs(1))).await;

    let spawn =
        |_| Command::new("sh").args(["-c", "while :; do :; done"]).spawn().expect("a shell");
    let loops = BusyLoops((0..BUSY_LOOPS).map(spawn).collect());
    loops.0.iter().map(Child::id).chain([region.pid(1)]).for_each(|pid| pin(pid, "0"));
    let capacity = goodput(closed_loop(64, WINDOW)).await;
    figure("capacity", &format!("{capacity:.0}/s"));
    let below = goodput(open_loop(0.8 * capacity, WINDOW, 1)).await / capacity;
    figure("successful calls at 80% of capacity", &format!("{:.0}%", 100.0 * below));
    let mut plan = open_loop(3.0 * capacity, WINDOW, 2);
    // The first calls find no queue.
    plan.warm_up = 2 * DEADLINE;
    let share = goodput(plan).await / capacity;
    figure_with_limit(
        "successful calls at three times capacity",
        &format!("{:.0}%", 100.0 * share),
        &format!("{:.0}%", 100.0 * SHARE_MIN),
        Verdict::of(share >= SHARE_MIN),
    );
}
