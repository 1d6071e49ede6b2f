//! A node of the usual size, and one with ten times its keys, grants, principals and connections.
//! Each principal has its own access key and connection, and calls Encrypt with TLS and SigV4.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use keyward_client::Retry;
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;
use parking_lot::Mutex;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::report::{Verdict, figure, figure_with_limit};
use crate::scale::create_keys;
use crate::sdk::{AccessKey, connect, connector, encrypt_body, exchange};
use crate::servers::{AFTERMATH, IN_FLIGHT, ThreadTimes, median, ratio, report_ratio};
use crate::support::{Region, resident_mb};

const FACTOR: usize = 10;
const KEYS_PER_GRANT: usize = 10;
const KEYS_PER_PRINCIPAL: usize = 100;
const CPU_RATIO_MAX: f64 = 1.2;
/// The same for short windows, which begin with cold caches.
const WINDOW_RATIO_MAX: f64 = 1.6;
const WINDOW_CALLS: usize = 10_000;
/// A node reports usage and the last uses of keys once a minute.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// A principal with its connection.
type Caller = (AccessKey, TlsStream<TcpStream>);

/// Some callers of a node, and some of its keys. Each are used in turn.
struct Load {
    pid: u32,
    endpoint: String,
    keys: Vec<String>,
    /// The idle callers, and the number of calls so far.
    next: Mutex<(VecDeque<Caller>, usize)>,
    tls: TlsConnector,
    failed: AtomicUsize,
}

/// Compares `large`, which has `keys` and serves AWS's protocol at `endpoint`, with a tenth of it.
pub async fn compare_with_a_tenth(large: &Region, endpoint: &str, keys: &[String]) {
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).expect("a limit");
    let mut usual = Region::start(1);
    usual.wait_serving(1).await;
    let usual_keys = create_keys(&usual, keys.len() / FACTOR).await;
    let usual_endpoint = crate::aws::restart_with_tls(&mut usual).await;
    let usual_principals = create_principals_and_grants(&usual, &usual_keys).await;
    let principals = create_principals_and_grants(large, keys).await;
    let (tenth, pid) = (usual_principals.len(), large.pid(1));
    let before_mb = resident_mb(pid);
    let all = Load::connect(large, endpoint, keys, &principals).await;
    let bytes = (resident_mb(pid).saturating_sub(before_mb) << 20) / principals.len() as u64;
    figure("memory of a connection", &format!("{} kB", bytes / 1000));
    // The first call with a key unseals it.
    all.measure(keys.len()).await;
    let loads = [
        Load::connect(&usual, &usual_endpoint, &usual_keys, &usual_principals).await,
        Load::connect(large, endpoint, &keys[..usual_keys.len()], &principals[..tenth]).await,
        all,
    ];
    loads[0].measure(usual_keys.len()).await;

    let mut costs = [const { Vec::new() }; 3];
    let (before, began) = ([usual.pid(1), pid].map(ThreadTimes::of), RealEnv.boot_now());
    while RealEnv.boot_now() - began < REPORT_INTERVAL {
        let round = costs[0].len();
        for at in (0..3).map(|turn| (round + turn) % 3) {
            costs[at].push(loads[at].measure(WINDOW_CALLS).await);
        }
    }
    let [usual_cpu, large_cpu] = before.map(|before| before.until_now().as_secs_f64());
    println!("CPU time of a call in µs: {:.1?}", costs.clone().map(median));
    for (name, at) in [("a tenth in use", 1), ("all in use", 2)] {
        let name = format!("ten times the size, {name}: CPU time");
        report_ratio(&name, ratio(&costs[at], &costs[0]), Some(WINDOW_RATIO_MAX));
    }
    // A median leaves out the windows with a report. The large node has had twice the calls.
    let whole = large_cpu / 2.0 / usual_cpu;
    let name = "both loads over a minute, with the reports of usage";
    let (limit, verdict) = (CPU_RATIO_MAX.to_string(), Verdict::of(whole <= CPU_RATIO_MAX));
    figure_with_limit(name, &format!("{whole:.2} x"), &limit, verdict);
    let failed = loads.iter().map(|load| load.failed.load(Ordering::Relaxed)).sum();
    crate::report_failed_calls("failed calls of these loads", failed);
    let [usual_mb, large_mb] = [usual.pid(1), pid].map(resident_mb);
    let growth = large_mb as f64 / usual_mb as f64;
    figure_with_limit(
        "ten times the size: memory under load",
        &format!("{large_mb} MB; {growth:.1} x"),
        &FACTOR.to_string(),
        Verdict::of(growth <= FACTOR as f64),
    );
}

/// Each principal may use all keys.
async fn create_principals_and_grants(region: &Region, keys: &[String]) -> Vec<AccessKey> {
    let count = keys.len() / KEYS_PER_PRINCIPAL;
    let (client, operator) =
        (region.client(&[]), region.client_as("operator", &[], REPORT_INTERVAL));
    // An account can have 5,000 roles and 5,000 users, and it has two users already.
    let count = count.min(9_998);
    let arn = |number: usize| {
        format!(
            "arn:aws:iam::111122223333:{}/workload-{number:05}",
            if number < 5000 { "role" } else { "user" }
        )
    };
    let create_principal = async |number| {
        let (arn, kinds) = (arn(number), vec!["user".to_owned()]);
        let request = v1::CreatePrincipalRequest { arn: arn.clone(), kinds, ..Default::default() };
        let created = operator.operator(Retry::IfUnsent, request, |mut c, r| async move {
            c.create_principal(r).await
        });
        created.await.expect("a principal");
        let request = v1::CreateAccessKeyRequest { arn, local: true };
        let created = operator.operator(Retry::IfUnsent, request, |mut c, r| async move {
            c.create_access_key(r).await
        });
        let key = created.await.expect("an access key");
        AccessKey { id: key.access_key_id.clone(), secret: key.secret_access_key.clone() }
    };
    let principals = stream::iter(0..count).map(create_principal).buffered(IN_FLIGHT);
    let principals = principals.collect().await;
    let create_grant = async |(number, key): (usize, &String)| {
        let request = v1::CreateGrantRequest {
            key_id: key.clone(),
            grantee_principal: arn(number % count),
            operations: vec!["Encrypt".to_owned()],
            ..Default::default()
        };
        let created = client.key_once(request, |mut c, r| async move { c.create_grant(r).await });
        created.await.expect("a grant");
    };
    let granted = stream::iter(keys.iter().step_by(KEYS_PER_GRANT).enumerate());
    granted.for_each_concurrent(2 * IN_FLIGHT, create_grant).await;
    principals
}

impl Load {
    async fn connect(
        region: &Region,
        endpoint: &str,
        keys: &[String],
        principals: &[AccessKey],
    ) -> Arc<Self> {
        let tls = &connector(&std::fs::read(region.pki("ca.pem")).expect("a PEM file"));
        let callers = stream::iter(principals).map(|principal| async move {
            let mut caller =
                (principal.clone(), connect(tls, endpoint).await.expect("a connection"));
            encrypt(&mut caller, endpoint, &keys[0]).await.expect("a ciphertext");
            caller
        });
        let mut callers: Vec<_> = callers.buffered(IN_FLIGHT).collect().await;
        // Secrets and ids are random. In the order of their creation, neighbours would share the CPU's caches.
        callers.sort_by(|a, b| a.0.secret.cmp(&b.0.secret));
        let mut keys = keys.to_vec();
        keys.sort_by(|a, b| a[24..].cmp(&b[24..]));
        let next = Mutex::new((callers.into(), 0));
        Arc::new(Self {
            pid: region.pid(1),
            endpoint: endpoint.to_owned(),
            keys,
            next,
            tls: tls.clone(),
            failed: 0.into(),
        })
    }

    /// Makes about this many calls. Returns the node's CPU time for one, in microseconds.
    async fn measure(self: &Arc<Self>, calls: usize) -> f64 {
        let (before, each) = (ThreadTimes::of(self.pid), calls.div_ceil(IN_FLIGHT));
        let start = |_| RealEnv.start(Arc::clone(self).call(each));
        for task in (0..IN_FLIGHT).map(start).collect::<Vec<_>>() {
            task.await.expect("the task completes");
        }
        RealEnv.sleep(AFTERMATH).await;
        before.until_now().as_secs_f64() * 1e6 / (each * IN_FLIGHT) as f64
    }

    async fn call(self: Arc<Self>, times: usize) {
        for _ in 0..times {
            let (mut caller, number) = {
                let mut next = self.next.lock();
                next.1 += 1;
                (next.0.pop_front().expect("more principals than calls in flight"), next.1)
            };
            let key = &self.keys[number % self.keys.len()];
            if let Err(error) = encrypt(&mut caller, &self.endpoint, key).await {
                if self.failed.fetch_add(1, Ordering::Relaxed) == 0 {
                    println!("a call has failed: {error}");
                }
                caller.1 = connect(&self.tls, &self.endpoint).await.expect("a connection");
            }
            self.next.lock().0.push_back(caller);
        }
    }
}

async fn encrypt(
    (access_key, connection): &mut Caller,
    endpoint: &str,
    key: &str,
) -> std::io::Result<()> {
    let request = access_key.request(endpoint, "Encrypt", &encrypt_body(key));
    match exchange(connection, &request).await? {
        (200, _) => Ok(()),
        (_, body) => Err(std::io::Error::other(String::from_utf8_lossy(&body))),
    }
}
