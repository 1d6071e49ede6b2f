//! A Region whose nodes are real processes, for tests and benchmarks.

#![allow(dead_code, reason = "each test binary uses a part of it")]

pub mod aws;
pub mod load;
pub mod machines;
mod ports;
pub mod regions;
pub mod skip;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use keyward_client::{CallError, Client, ClientConfig};
use keyward_dev::{DevRegion, DevRegionConfig};
use keyward_env::{Env, RealEnv};
use keyward_proto::v1;

pub use load::Load;
pub use ports::Ports;

/// `make bench` names the binary of a package, which Cargo cannot build in one step.
pub const KEYWARD: &str = match option_env!("BENCH_BINARY") {
    Some(path) => path,
    None => env!("CARGO_BIN_EXE_keyward"),
};

/// The deadline of what must happen eventually, on a busy machine too.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Waits until `holds` returns true. Panics if that takes longer than `timeout`.
pub async fn wait_until(what: &str, timeout: Duration, mut holds: impl AsyncFnMut() -> bool) {
    let end = RealEnv.boot_now() + timeout;
    while !holds().await {
        assert!(RealEnv.boot_now() < end, "{what}: not within {timeout:?}");
        RealEnv.sleep(Duration::from_millis(20)).await;
    }
}

/// A Region whose nodes are child processes of the test.
pub struct Region {
    pub dir: tempfile::TempDir,
    pub port_base: u16,
    pub nodes: u16,
    /// Environment variables of nodes that are started from now on, in addition to the test's own.
    pub environment: Vec<(String, String)>,
    /// Endpoints of nodes whose address was changed.
    changed_endpoints: BTreeMap<u16, String>,
    children: Vec<Option<Child>>,
    _ports: Ports,
}

impl Region {
    /// Initializes a Region as `keyward dev up` does, with each node in a process of its own.
    pub fn start(nodes: u16) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = Ports::reserve();
        let port_base = ports.base();
        let config = DevRegionConfig {
            region: "eu-west-1".parse().expect("a Region"),
            account: "111122223333".parse().expect("an account"),
            nodes,
            port_base,
            aws_like_delays: false,
            root_grace_seconds: None,
            ready: false,
        };
        let (mut files, authority) =
            DevRegion::create(dir.path(), config).expect("a Region's files");
        let children = (0..nodes).map(|_| None).collect();
        let mut region = Self {
            dir,
            port_base,
            nodes,
            environment: Vec::new(),
            changed_endpoints: BTreeMap::new(),
            children,
            _ports: ports,
        };
        for node in 1..=nodes {
            region.start_node(node);
        }
        // The test may run in a runtime of its own, which must not be blocked.
        std::thread::scope(|scope| {
            let initialization = scope.spawn(|| {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
                runtime.expect("a runtime").block_on(files.bootstrap(&authority))
            });
            initialization.join().expect("the thread ends").expect("the Region is initialized");
        });
        region
    }

    pub fn node_dir(&self, node: u16) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    pub fn config(&self, node: u16) -> PathBuf {
        self.node_dir(node).join("keyward.toml")
    }

    /// Gives a node a copy of the CA file, as on a machine of its own. The members then update only
    /// the file that they share.
    pub fn copy_ca_file(&self, node: u16) {
        fs::copy(self.pki("ca.pem"), self.node_dir(node).join("ca.pem")).expect("copied");
        let config = fs::read_to_string(self.config(node)).expect("a configuration");
        fs::write(self.config(node), config.replace("../pki/ca.pem", "ca.pem")).expect("written");
    }

    pub fn pki(&self, name: &str) -> PathBuf {
        self.dir.path().join("pki").join(name)
    }

    pub fn endpoint(&self, node: u16) -> String {
        let moved = self.changed_endpoints.get(&node).cloned();
        moved.unwrap_or_else(|| format!("127.0.0.1:{}", self.port_base + node))
    }

    /// Changes the IP address of a stopped node.
    #[allow(dead_code, reason = "not every test binary moves nodes")]
    pub fn move_node(&mut self, node: u16, host: &str) {
        let (before, after) = (self.endpoint(node), format!("{host}:{}", self.port_base + node));
        let config = fs::read_to_string(self.config(node)).expect("a configuration");
        assert!(config.contains(&before), "{config}");
        fs::write(self.config(node), config.replace(&before, &after)).expect("written");
        self.changed_endpoints.insert(node, after);
    }

    pub fn start_node(&mut self, node: u16) {
        let log = fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.node_dir(node).join("node.log"))
            .expect("a log");
        let child = Command::new(KEYWARD)
            .args(["server", "--config"])
            .arg(self.config(node))
            .envs(self.environment.iter().map(|(name, value)| (name, value)))
            .stderr(log)
            .spawn()
            .expect("a node");
        self.children[usize::from(node) - 1] = Some(child);
    }

    fn child(&self, node: u16) -> &Child {
        self.children[usize::from(node) - 1].as_ref().expect("the node runs")
    }

    pub fn pid(&self, node: u16) -> u32 {
        self.child(node).id()
    }

    /// Returns whether the node's process has exited by itself.
    pub fn has_exited(&mut self, node: u16) -> bool {
        let child = self.children[usize::from(node) - 1].as_mut().expect("the node was started");
        child.try_wait().expect("a process state").is_some()
    }

    /// Kills the node with SIGKILL.
    pub fn kill(&mut self, node: u16) {
        let mut child = self.children[usize::from(node) - 1].take().expect("the node runs");
        child.kill().expect("kill");
        child.wait().expect("the node exits");
    }

    /// Stops the node with SIGTERM, and waits until its process has exited.
    pub fn stop(&mut self, node: u16) {
        let status = self.terminate(node);
        assert!(status.success(), "a node that receives SIGTERM exits with success: {status}");
    }

    /// Like [`Region::stop`], for a node that was removed. Such a node may have found that out
    /// before the signal, and then exits with the reason.
    pub fn stop_removed(&mut self, node: u16) {
        let status = self.terminate(node);
        let reason = format!("node {node} was removed from this Region");
        let found_out = status.code() == Some(3) && self.log(node).contains(&reason);
        assert!(status.success() || found_out, "the removed node failed: {status}");
    }

    fn terminate(&mut self, node: u16) -> ExitStatus {
        let mut child = self.children[usize::from(node) - 1].take().expect("the node runs");
        signal(&child, rustix::process::Signal::TERM);
        child.wait().expect("the node exits")
    }

    /// Suspends the process with SIGSTOP. Its clocks continue to run.
    pub fn pause(&self, node: u16) {
        signal(self.child(node), rustix::process::Signal::STOP);
    }

    pub fn resume(&self, node: u16) {
        signal(self.child(node), rustix::process::Signal::CONT);
    }

    /// Returns a client that authenticates with `pki/<principal>.pem`. It calls the given nodes, or
    /// all nodes if `nodes` is empty.
    pub fn client_as(&self, principal: &str, nodes: &[u16], timeout: Duration) -> Arc<Client> {
        let endpoints = match nodes {
            [] => (1..=self.nodes).map(|node| self.endpoint(node)).collect(),
            some => some.iter().map(|node| self.endpoint(*node)).collect(),
        };
        let read = |name: String| fs::read(self.pki(&name)).expect("a PEM file");
        let config = ClientConfig {
            endpoints,
            authority: read("ca.pem".to_owned()),
            certificate: read(format!("{principal}.pem")),
            private_key: read(format!("{principal}.key")).into(),
            timeout,
        };
        Arc::new(Client::new(&config).expect("a client"))
    }

    /// Returns a client that may manage and use keys.
    pub fn client(&self, nodes: &[u16]) -> Arc<Client> {
        self.client_as("dev", nodes, Duration::from_secs(10))
    }

    /// Returns the status of the cluster, or None if no node responds.
    pub async fn status(&self) -> Option<v1::ClusterStatusResponse> {
        use keyward_client::Retry;
        let operator = self.client_as("operator", &[], Duration::from_secs(2));
        let request = v1::ClusterStatusRequest {};
        operator
            .operator(Retry::Safe, request, |mut c, r| async move { c.cluster_status(r).await })
            .await
            .ok()
    }

    /// Waits until `count` nodes hold a lease and have applied the same log entries.
    pub async fn wait_serving(&self, count: usize) {
        let end = RealEnv.boot_now() + PATIENCE;
        loop {
            let status = self.status().await;
            let nodes = status.as_ref().map_or(&[][..], |status| &status.nodes);
            let serving: Vec<_> =
                nodes.iter().filter(|n| n.reachable && n.lease != "none").collect();
            if serving.len() >= count && serving.iter().all(|n| n.applied == serving[0].applied) {
                return;
            }
            assert!(RealEnv.boot_now() < end, "{count} nodes do not serve: {status:#?}");
            RealEnv.sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn leader(&self) -> u16 {
        let mut leader = None;
        wait_until("a leader is known", PATIENCE, async || {
            leader = self.status().await.and_then(|status| {
                let leads = status.nodes.iter().find(|n| n.leader && n.lease == "leader");
                leads.map(|node| u16::try_from(node.node_id).unwrap_or(0))
            });
            leader.is_some()
        })
        .await;
        leader.expect("a leader")
    }

    /// Compiles a shared library for nodes to load. Returns None, and skips the test, if no
    /// compiler is installed.
    pub fn compile(&self, name: &str, source: &str) -> Option<PathBuf> {
        let (code, library) =
            (self.dir.path().join(format!("{name}.c")), self.dir.path().join(format!("{name}.so")));
        fs::write(&code, source).expect("written");
        let compiled = Command::new("cc")
            .args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"])
            .args([&library, &code])
            .arg("-ldl")
            .output();
        let Ok(compiled) = compiled else {
            skip::skip("no C compiler is installed (Debian: gcc)");
            return None;
        };
        assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
        Some(library)
    }

    /// Sends SIGHUP, as `systemctl reload` does.
    pub fn reload(&self, node: u16) {
        signal(self.child(node), rustix::process::Signal::HUP);
    }

    /// Runs a `keyward` command with this Region's endpoints and credentials.
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.command(arguments).output().expect("keyward runs")
    }

    /// Returns a `keyward` command with this Region's endpoints and credentials.
    pub fn command(&self, arguments: &[&str]) -> Command {
        let endpoints: Vec<String> = (1..=self.nodes).map(|node| self.endpoint(node)).collect();
        connected(Command::new(KEYWARD), arguments, &endpoints, &self.pki(""), "dev")
    }

    /// Runs a command as another principal, and expects it to fail. Returns its error output.
    pub fn run_err_as(&self, principal: &str, arguments: &[&str]) -> String {
        let endpoints: Vec<String> = (1..=self.nodes).map(|node| self.endpoint(node)).collect();
        let output = Command::new(KEYWARD)
            .args(arguments)
            .env("KEYWARD_ENDPOINTS", endpoints.join(","))
            .env("KEYWARD_CA", self.pki("ca.pem"))
            .env("KEYWARD_CERT", self.pki(&format!("{principal}.pem")))
            .env("KEYWARD_KEY", self.pki(&format!("{principal}.key")))
            .stdin(Stdio::null())
            .output()
            .expect("keyward runs");
        assert!(
            !output.status.success(),
            "keyward {} succeeded as {principal}",
            arguments.join(" ")
        );
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Creates operators that keep the shares of a root. Returns their ARNs.
    pub fn create_keepers(&self, names: &[&str]) -> Vec<String> {
        let create = |name: &&str| {
            let arn = format!("arn:aws:iam::111122223333:user/{name}");
            let out = self.pki(name).display().to_string();
            self.run_ok(&["principal", "create", &arn, "--kind", "operator", "--out", &out]);
            arn
        };
        names.iter().map(create).collect()
    }

    /// Takes the share of a root that belongs to an operator, as that operator.
    pub fn take_share(&self, principal: &str, node: u16, root: &str) -> Output {
        let arguments = ["--output", "json", "root", "take-share", &node.to_string(), root];
        let mut command = self.command(&arguments);
        command
            .env("KEYWARD_OPERATOR_CERT", self.pki(&format!("{principal}.pem")))
            .env("KEYWARD_OPERATOR_KEY", self.pki(&format!("{principal}.key")));
        command.output().expect("keyward runs")
    }

    /// Like [`Region::take_share`], but expects success. Returns the share's text.
    pub fn share_of(&self, principal: &str, node: u16, root: &str) -> String {
        let output = succeeded(&self.take_share(principal, node, root), "root take-share");
        let response: serde_json::Value = serde_json::from_str(&output).expect("JSON");
        response["Share"].as_str().expect("a share").to_owned()
    }

    /// Reserves the id of one more node, which the test sets up by itself. Returns the id.
    pub fn reserve_node(&mut self) -> u16 {
        self.nodes += 1;
        self.children.push(None);
        self.nodes
    }

    /// Runs a command and expects it to succeed. Returns its standard output.
    pub fn run_ok(&self, arguments: &[&str]) -> String {
        succeeded(&self.run(arguments), &arguments.join(" "))
    }

    /// Transfers leadership until `node` is the leader. Under load, another node may win the
    /// election.
    pub async fn make_leader(&self, node: u16) {
        wait_until("the node leads", PATIENCE, async || {
            drop(self.run(&["cluster", "transfer", "--to", &node.to_string()]));
            self.leader().await == node
        })
        .await;
    }

    /// Invites one more node, has it join, and starts it. Returns its id.
    pub fn join(&mut self) -> u16 {
        let node = self.join_without_start();
        self.start_node(node);
        node
    }

    /// Does the same as [`Self::join`], but does not start the node.
    pub fn join_without_start(&mut self) -> u16 {
        let invitation = self.dir.path().join("invitation");
        fs::write(&invitation, self.run_ok(&["cluster", "invite"])).expect("written");
        let node = self.nodes + 1;
        let (config, data) = (self.config(node), self.node_dir(node).join("data"));
        let joined = Command::new(KEYWARD)
            .args(["--output", "json", "cluster", "join"])
            .arg(&invitation)
            .arg("--config")
            .arg(&config)
            .args(["--address", &self.endpoint(node), "--listen", &self.endpoint(node), "--data"])
            .arg(&data)
            .output()
            .expect("keyward runs");
        let stdout = succeeded(&joined, "cluster join");
        assert!(stdout.contains(&format!("\"NodeId\": {node}")), "node {node} joined: {stdout}");
        self.nodes = node;
        self.children.push(None);
        node
    }

    pub fn log(&self, node: u16) -> String {
        fs::read_to_string(self.node_dir(node).join("node.log")).unwrap_or_default()
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        for child in self.children.iter_mut().flatten() {
            drop(child.kill());
            drop(child.wait());
        }
        if std::thread::panicking() {
            for node in 1..=self.nodes {
                let log = self.log(node);
                let tail: Vec<&str> = log.lines().rev().take(15).collect();
                eprintln!("--- node {node}");
                for line in tail.iter().rev() {
                    eprintln!("{line}");
                }
            }
        }
    }
}

/// Adds the arguments to a `keyward` command, and a Region's endpoints and credentials.
fn connected(
    mut command: Command,
    arguments: &[&str],
    endpoints: &[String],
    pki: &Path,
    principal: &str,
) -> Command {
    command
        .args(arguments)
        .env("KEYWARD_ENDPOINTS", endpoints.join(","))
        .env("KEYWARD_CA", pki.join("ca.pem"))
        .env("KEYWARD_CERT", pki.join(format!("{principal}.pem")))
        .env("KEYWARD_KEY", pki.join(format!("{principal}.key")))
        .env("KEYWARD_OPERATOR_CERT", pki.join("operator.pem"))
        .env("KEYWARD_OPERATOR_KEY", pki.join("operator.key"))
        .stdin(Stdio::null());
    command
}

/// Expects that a command succeeded. Returns its standard output.
fn succeeded(output: &Output, what: &str) -> String {
    assert!(output.status.success(), "keyward {what}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn signal(child: &Child, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_raw(child.id().cast_signed()).expect("a process id");
    rustix::process::kill_process(pid, signal).expect("a signal");
}

/// Returns the resident memory of a process, in MiB.
pub fn resident_mb(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).expect("/proc");
    let line = status.lines().find(|line| line.starts_with("VmRSS:")).expect("VmRSS");
    let kib: u64 =
        line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("a number");
    kib / 1024
}

// --- Frequent calls

/// Encrypts without retries.
pub async fn encrypt(client: &Client, key_id: &str) -> Result<v1::EncryptResponse, CallError> {
    let request = v1::EncryptRequest {
        key_id: key_id.to_owned(),
        plaintext: b"plaintext".to_vec(),
        ..v1::EncryptRequest::default()
    };
    client.key_once(request, |mut c, r| async move { c.encrypt(r).await }).await
}

/// Returns how long a node without an available root continues to serve unsealed keys, from `since`
/// until it rejects a call because the root is unavailable.
pub async fn measure_root_grace(client: &Client, key_id: &str, since: Duration) -> Duration {
    let mut served = Duration::ZERO;
    wait_until("the grace period is over", PATIENCE, async || {
        match encrypt(client, key_id).await {
            Ok(_) => {
                served = RealEnv.boot_now() - since;
                false
            }
            Err(error) => error.code.as_deref() == Some("KeyUnavailableException"),
        }
    })
    .await;
    served
}

pub async fn decrypt(client: &Client, blob: &[u8]) -> Result<v1::DecryptResponse, CallError> {
    let request =
        v1::DecryptRequest { ciphertext_blob: blob.to_vec(), ..v1::DecryptRequest::default() };
    client.key_once(request, |mut c, r| async move { c.decrypt(r).await }).await
}

pub async fn create_key(client: &Client) -> Result<String, CallError> {
    let created = client
        .key_once(v1::CreateKeyRequest::default(), |mut c, r| async move { c.create_key(r).await })
        .await?;
    Ok(created.key_metadata.expect("metadata").key_id)
}

pub async fn set_enabled(client: &Client, key_id: &str, enabled: bool) -> Result<(), CallError> {
    let key_id = key_id.to_owned();
    if enabled {
        let request = v1::EnableKeyRequest { key_id };
        client.key_once(request, |mut c, r| async move { c.enable_key(r).await }).await.map(drop)
    } else {
        let request = v1::DisableKeyRequest { key_id };
        client.key_once(request, |mut c, r| async move { c.disable_key(r).await }).await.map(drop)
    }
}

pub async fn schedule_deletion(client: &Client, key_id: &str, days: i32) {
    let request = v1::ScheduleKeyDeletionRequest {
        key_id: key_id.to_owned(),
        pending_window_in_days: Some(days),
    };
    client
        .key_once(request, |mut c, r| async move { c.schedule_key_deletion(r).await })
        .await
        .expect("scheduled");
}

/// Returns the ids of a node's roots, as the Region's state lists them.
pub async fn roots_of(region: &Region, node: u16) -> Vec<String> {
    let status = region.status().await.expect("a status");
    let found = status.nodes.into_iter().find(|n| n.node_id == u64::from(node));
    found.expect("the node").root_ids
}

/// Reads the sealed token of a key material from the database of a stopped node.
pub fn sealed_token(region: &Region, node: u16, material: &str) -> Vec<u8> {
    use keyward_state::Store;
    let material = hex::decode(material).expect("a material id");
    let data = region.node_dir(node).join("data").join("state");
    let store = keyward_raft::RocksStore::open(&data, &keyward_state::Table::STATE)
        .expect("the node's state");
    store.get(keyward_state::Table::Tokens, &material).expect("read").expect("a token")
}

/// Returns the error name of a failed call, or "ok".
pub fn code<T>(result: Result<T, CallError>) -> String {
    match result {
        Ok(_) => "ok".to_owned(),
        Err(error) => error.code.clone().unwrap_or_else(|| format!("untyped: {error}")),
    }
}

/// Returns a file below `dir` that contains `needle`, if there is one.
pub fn find_file_containing(dir: &Path, needle: &[u8]) -> Option<PathBuf> {
    let entries = match fs::read_dir(dir) {
        // A running node replaces its checkpoint directory.
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return None,
        entries => entries.expect("a directory"),
    };
    for entry in entries {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            if let Some(found) = find_file_containing(&path, needle) {
                return Some(found);
            }
        } else if let Ok(content) = fs::read(&path)
            && content.windows(needle.len()).any(|window| window == needle)
        {
            return Some(path);
        }
    }
    None
}
