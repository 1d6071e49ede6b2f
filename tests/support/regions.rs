//! Several linked Regions of real processes, started with `keyward dev up --regions`.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::Arc;
use std::time::Duration;

use keyward_client::{Client, ClientConfig, Retry};
use keyward_proto::v1;
use serde_json::Value;

use super::{KEYWARD, PATIENCE, Ports, connected, succeeded, wait_until};

pub const NAMES: [&str; 3] = ["ap-southeast-2", "eu-west-1", "us-east-1"];

pub struct Regions {
    dir: tempfile::TempDir,
    port_base: u16,
    nodes: u16,
    up: Option<Child>,
    _ports: Ports,
}

impl Regions {
    /// Starts three Regions of `nodes` nodes each.
    pub fn start(nodes: u16) -> Self {
        let ports = Ports::reserve();
        let port_base = ports.base();
        let dir = tempfile::tempdir().expect("a directory");
        let mut regions = Self { dir, port_base, nodes, up: None, _ports: ports };
        regions.up();
        regions
    }

    /// Starts all Regions, or restarts them, and waits until they are linked.
    pub fn up(&mut self) {
        let mut up = Command::new(KEYWARD)
            .args(["dev", "up", "--regions", &NAMES.join(",")])
            .args(["--nodes", &self.nodes.to_string()])
            .args(["--port-base", &self.port_base.to_string(), "--data"])
            .arg(self.dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("keyward dev up");
        let mut lines = BufReader::new(up.stdout.take().expect("a standard output")).lines();
        let ready = lines.any(|line| line.is_ok_and(|line| line.contains("are up and linked")));
        assert!(ready, "keyward dev up --regions did not become ready");
        self.up = Some(up);
    }

    /// Stops all Regions.
    pub fn down(&mut self) {
        if let Some(mut up) = self.up.take() {
            super::signal(&up, rustix::process::Signal::TERM);
            up.wait().expect("keyward dev up exits");
        }
    }

    /// Replaces text in the configuration of a Region's first node.
    pub fn configure(&self, region: &str, from: &str, to: &str) {
        let path = self.dir.path().join(region).join("node-1").join("keyward.toml");
        let text = std::fs::read_to_string(&path).expect("a configuration");
        assert!(text.contains(from), "{text}");
        std::fs::write(path, text.replace(from, to)).expect("written");
    }

    fn pki(&self, region: &str, name: &str) -> PathBuf {
        self.dir.path().join(region).join("pki").join(name)
    }

    fn endpoints(&self, region: &str) -> Vec<String> {
        let at = NAMES.iter().position(|name| *name == region).expect("a Region");
        let first = self.port_base + 20 * u16::try_from(at).expect("few");
        (1..=self.nodes).map(|node| format!("127.0.0.1:{}", first + node)).collect()
    }

    fn command(&self, region: &str, arguments: &[&str]) -> Command {
        let (endpoints, pki) = (self.endpoints(region), self.pki(region, ""));
        connected(Command::new(KEYWARD), arguments, &endpoints, &pki, "dev")
    }

    /// Runs a `keyward` command with the endpoints and credentials of a Region.
    pub fn run(&self, region: &str, arguments: &[&str]) -> Output {
        self.command(region, arguments).output().expect("keyward runs")
    }

    /// Runs a command and expects it to succeed. Returns its standard output.
    pub fn run_ok(&self, region: &str, arguments: &[&str]) -> String {
        succeeded(&self.run(region, arguments), &format!("{} in {region}", arguments.join(" ")))
    }

    /// Runs a command and expects it to succeed. Returns its JSON output.
    pub fn json(&self, region: &str, arguments: &[&str]) -> Value {
        let text = self.run_ok(region, &[arguments, &["--output", "json"]].concat());
        serde_json::from_str(&text).expect("JSON")
    }

    /// Runs a command and expects it to fail. Returns its error output.
    pub fn run_err(&self, region: &str, arguments: &[&str]) -> String {
        let output = self.run(region, arguments);
        assert!(!output.status.success(), "{region}: keyward {} succeeded", arguments.join(" "));
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Runs a command in a Region with the credentials of another Region's operator, and expects it
    /// to fail. Returns its error output.
    pub fn run_err_as_operator_of(&self, home: &str, region: &str, arguments: &[&str]) -> String {
        let mut command = self.command(region, arguments);
        command
            .env("KEYWARD_OPERATOR_CERT", self.pki(home, "operator.pem"))
            .env("KEYWARD_OPERATOR_KEY", self.pki(home, "operator.key"));
        let output = command.output().expect("keyward runs");
        assert!(!output.status.success(), "{region} accepts an operator of {home}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Returns the process ids of all nodes.
    pub fn processes(&self) -> Vec<u32> {
        let supervisor = self.up.as_ref().map(Child::id);
        let of_parent = |process: u32| {
            let text = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
            // The process name is in parentheses and can contain anything. The process state and
            // the id of the parent process follow it.
            let parent = text.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok();
            (parent == supervisor).then_some(process)
        };
        let all = std::fs::read_dir("/proc").expect("/proc").flatten();
        all.filter_map(|entry| of_parent(entry.file_name().to_str()?.parse().ok()?)).collect()
    }

    /// Injects or heals a fault with `keyward dev fault`.
    pub fn fault(&self, arguments: &[&str]) {
        let dir = self.dir.path().to_str().expect("a path");
        self.run_ok(NAMES[0], &[&["dev", "fault", "--data", dir], arguments].concat());
    }

    /// Returns a client that may manage and use keys.
    pub fn client(&self, region: &str, timeout: Duration) -> Arc<Client> {
        Arc::new(Client::new(&self.client_config(region, timeout)).expect("a client"))
    }

    /// Returns the configuration of the client that [`Self::client`] returns.
    pub fn client_config(&self, region: &str, timeout: Duration) -> ClientConfig {
        let read = |name: &str| std::fs::read(self.pki(region, name)).expect("a PEM file");
        ClientConfig {
            endpoints: self.endpoints(region),
            authority: read("ca.pem"),
            certificate: read("dev.pem"),
            private_key: read("dev.key").into(),
            timeout,
        }
    }

    /// Creates a principal of a Region. The principal may manage and use keys. Returns its ARN.
    pub fn create_principal(&self, region: &str, name: &str) -> String {
        let arn = format!("arn:aws:iam::111122223333:user/{name}");
        let out = self.dir.path().join(name);
        let out = out.to_str().expect("a path");
        let kinds = ["--kind", "user", "--kind", "administrator"];
        self.run_ok(region, &[&["principal", "create", &arn, "--out", out], &kinds[..]].concat());
        arn
    }

    /// Returns the path of a file in the test's directory. The file need not exist.
    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().expect("a path").to_owned()
    }

    /// Writes a file to the test's directory. Returns its path.
    pub fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).expect("written");
        self.path(name)
    }

    /// Returns a client that calls a Region with the certificate of a principal of any Region.
    pub fn client_as(&self, region: &str, name: &str) -> Arc<Client> {
        let read = |suffix: &str| {
            std::fs::read(self.dir.path().join(format!("{name}.{suffix}"))).expect("a PEM file")
        };
        let config = ClientConfig {
            certificate: read("pem"),
            private_key: read("key").into(),
            ..self.client_config(region, Duration::from_secs(5))
        };
        Arc::new(Client::new(&config).expect("a client"))
    }

    /// Creates a multi-Region key with its primary in one Region and replicas in the two others.
    pub async fn create_replicated_key(&self, primary: &str) -> String {
        let key = self.json(primary, &["key", "create", "--multi-region"])["KeyId"]
            .as_str()
            .expect("an id")
            .to_owned();
        for other in NAMES.iter().filter(|name| **name != primary) {
            self.run_ok(primary, &["key", "replicate", &key, other]);
        }
        for region in NAMES {
            self.wait(region, "the key exists", async |client| {
                describe_key(client, &key).await.is_some()
            })
            .await;
        }
        key
    }

    /// Waits until `holds` returns true for a client of a Region.
    pub async fn wait(
        &self,
        region: &str,
        what: &str,
        mut holds: impl AsyncFnMut(&Client) -> bool,
    ) {
        let client = self.client(region, Duration::from_secs(5));
        wait_until(&format!("{region}: {what}"), PATIENCE, async || holds(&client).await).await;
    }
}

impl Drop for Regions {
    fn drop(&mut self) {
        self.down();
    }
}

/// Returns the metadata of a key, or None if the call fails.
pub async fn describe_key(client: &Client, key: &str) -> Option<v1::KeyMetadata> {
    let request = v1::DescribeKeyRequest { key_id: key.to_owned(), grant_tokens: Vec::new() };
    let response =
        client.key(Retry::Safe, request, |mut c, r| async move { c.describe_key(r).await }).await;
    response.ok()?.key_metadata
}

/// Returns the state of a key, as DescribeKey reports it.
pub async fn key_state(client: &Client, key: &str) -> String {
    describe_key(client, key).await.map(|key| key.key_state).unwrap_or_default()
}

/// Returns the Region of a key's primary.
pub async fn primary_region(client: &Client, key: &str) -> String {
    let configuration =
        describe_key(client, key).await.and_then(|key| key.multi_region_configuration);
    configuration
        .and_then(|configuration| configuration.primary_key)
        .map(|key| key.region)
        .unwrap_or_default()
}
