//! A development Region on this machine: its files, its configuration, and waits for it.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_authority::{Authority, signing_request};
use keyward_client::{Client, ClientConfig, Retry};
use keyward_env::{Env, RealEnv};
use keyward_model::{AccountId, Region, Timestamp};
use keyward_node::{
    AuditSection, AwsSection, CALLER_CERTIFICATE_DAYS, CallerFiles, Config, ConfigSource,
    Development, HsmSection, NodeSection, ObserveSection, RegionsSection, TimerProfile, TlsSection,
    certificate_seconds,
};
use keyward_outgoing::{Page, get_page};
use keyward_proto::v1;
use keyward_roots::{FileOptions, RootSpec};
use keyward_terminal::output::errln;
use keyward_terminal::{Failure, pem};
use serde::{Deserialize, Serialize};

use super::{AWS_OFFSET, KMIP_OFFSET, OBSERVE_OFFSET, POLL_INTERVAL, READY_TIMEOUT, directory};

/// The name of the file that marks an excluded node, in its directory.
pub(super) const EXCLUDED_FILE: &str = "excluded";
/// The timeout of a request for health or metrics.
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// Fetches a page from the server for health checks and metrics of a node.
pub async fn http_get(endpoint: &str, path: &str) -> std::io::Result<Page> {
    let timed_out = || Err(std::io::Error::from(std::io::ErrorKind::TimedOut));
    RealEnv.timeout(HTTP_TIMEOUT, get_page(endpoint, path)).await.unwrap_or_else(timed_out)
}

/// The configuration of a development Region, as saved in `dev.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DevRegionConfig {
    /// The name of the Region.
    #[serde(with = "as_text")]
    pub region: Region,
    /// The account of the principals.
    #[serde(with = "as_text")]
    pub account: AccountId,
    /// The number of nodes.
    pub nodes: u16,
    /// Node N listens on this port + N.
    pub port_base: u16,
    /// Whether changes from other Regions are delayed roughly as with AWS KMS.
    #[serde(default)]
    pub aws_like_delays: bool,
    /// How long nodes can use unsealed keys after their roots became unavailable, in seconds. The
    /// node's own default applies if this is not set.
    #[serde(default)]
    pub root_grace_seconds: Option<u64>,
    /// Whether the Region is complete: created, with all nodes and principals.
    pub ready: bool,
}

impl DevRegionConfig {
    /// Fails if a port is in use, most likely by another Region. Called before anything is created.
    pub fn check_ports(&self) -> Result<(), Failure> {
        self.ports().try_for_each(check_port)
    }

    /// Returns each node, and the port on which it can serve KMIP.
    pub(super) fn kmip_ports(&self) -> impl Iterator<Item = (u16, u16)> {
        (1..=self.nodes).map(|node| (node, self.port_base + node + KMIP_OFFSET))
    }

    /// Returns the ports of all nodes.
    pub(super) fn ports(&self) -> impl Iterator<Item = u16> {
        let ports = self.port_base + 1..=self.port_base + self.nodes;
        ports.flat_map(|port| [port, port + OBSERVE_OFFSET, port + AWS_OFFSET])
    }
}

/// Fails if a port is in use.
pub(super) fn check_port(port: u16) -> Result<(), Failure> {
    std::net::TcpListener::bind(("127.0.0.1", port)).map(drop).map_err(|error| {
        Failure::new(format!("cannot use port {port}: {error}"))
            .next("stop the process that uses it, or choose other ports with --port-base")
    })
}

/// An access key, as saved in `pki/dev.access-key.json`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SavedAccessKey {
    pub access_key_id: String,
    pub secret_access_key: String,
}

/// Serializes identifiers as strings, because people read the file.
mod as_text {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<T: Display, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_str(value)
    }

    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: FromStr<Err: Display>,
        D: Deserializer<'de>,
    {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A development Region and its directory.
#[derive(Clone)]
pub struct DevRegion {
    pub(super) directory: PathBuf,
    /// The settings with which the Region was created.
    pub config: DevRegionConfig,
}

pub(super) fn io_failure(what: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    let text = format!("cannot {what} {}", path.display());
    move |error| Failure::new(format!("{text}: {error}"))
}

impl DevRegion {
    /// Opens the directory of a complete Region.
    pub fn open(directory: &Path) -> Result<Self, Failure> {
        let region = Self::read(directory)?;
        if region.config.ready { Ok(region) } else { Err(directory::incomplete(&region.directory)) }
    }

    /// Opens the directory of a Region, whose first start may not have completed.
    pub(super) fn read(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join("dev.json");
        let text = fs::read_to_string(&path).map_err(|_| {
            Failure::new(format!("{} holds no development Region", directory.display()))
                .next(format!("keyward dev up --data {}", directory.display()))
        })?;
        let config: DevRegionConfig = serde_json::from_str(&text)
            .map_err(|e| Failure::new(format!("{}: {e}", path.display())))?;
        let directory = directory.canonicalize().map_err(io_failure("find", directory))?;
        Ok(Self { directory, config })
    }

    /// Removes the files of a Region whose first start was interrupted.
    pub(super) fn discard(&self) -> Result<(), Failure> {
        let nodes = (1..=self.config.nodes).map(|node| self.node_directory(node));
        nodes.chain([self.directory.join("pki")]).try_for_each(|path| directory::discard(&path))
    }

    /// Creates the files of a new Region: authority, certificates of the nodes, configurations, and
    /// the operator's certificate.
    pub fn create(directory: &Path, config: DevRegionConfig) -> Result<(Self, Authority), Failure> {
        fs::create_dir_all(directory.join("pki")).map_err(io_failure("create", directory))?;
        let directory = directory.canonicalize().map_err(io_failure("find", directory))?;
        let dev_region = Self { directory, config };
        dev_region.save()?;
        let (entropy, now) = (RealEnv.entropy(), Timestamp(RealEnv.wall_now_ms()));
        let authority = Authority::generate(dev_region.config.region.as_str(), &*entropy, now)
            .map_err(Failure::from_error)?;
        pem::write(&dev_region.pki("ca.pem"), "CERTIFICATE", authority.certificate(), 0o644)?;
        let operator = dev_region.arn("operator").parse().map_err(Failure::from_error)?;
        let (key, request) = signing_request().map_err(Failure::from_error)?;
        let issued = authority
            .issue(&request, &operator, CALLER_CERTIFICATE_DAYS, &*entropy, now)
            .map_err(Failure::from_error)?;
        pem::write(&dev_region.pki("operator.pem"), "CERTIFICATE", &issued.certificate, 0o644)?;
        pem::write(&dev_region.pki("operator.key"), "PRIVATE KEY", &key, 0o600)?;
        for node in 1..=dev_region.config.nodes {
            let (key, request) = signing_request().map_err(Failure::from_error)?;
            let hosts = ["127.0.0.1".to_owned(), "localhost".to_owned()];
            let issued = authority
                .issue_node(&request, u64::from(node), &hosts, &*entropy, now)
                .map_err(Failure::from_error)?;
            let node_directory = dev_region.node_directory(node);
            fs::create_dir_all(&node_directory).map_err(io_failure("create", &node_directory))?;
            pem::write(
                &node_directory.join("node.pem"),
                "CERTIFICATE",
                &issued.certificate,
                0o644,
            )?;
            pem::write(&node_directory.join("node.key"), "PRIVATE KEY", &key, 0o600)?;
            let text = toml::to_string_pretty(&dev_region.node_config(node))
                .map_err(|e| Failure::new(e.to_string()))?;
            let path = dev_region.config_path(node);
            fs::write(&path, text).map_err(io_failure("write", &path))?;
        }
        Ok((dev_region, authority))
    }

    pub(super) fn save(&self) -> Result<(), Failure> {
        let path = self.directory.join("dev.json");
        let text =
            serde_json::to_string_pretty(&self.config).map_err(|e| Failure::new(e.to_string()))?;
        keyward_terminal::replace_file(&path, text.as_bytes()).map_err(io_failure("write", &path))
    }

    /// Writes what the nodes may load and call into their files.
    pub(super) fn allow(&self, allowed: &crate::allow::Allowed) -> Result<(), Failure> {
        (1..=self.config.nodes).try_for_each(|node| allowed.write_into(&self.config_path(node)))
    }

    /// Makes the nodes serve KMIP from their next start on.
    pub(super) fn serve_kmip(&self) -> Result<(), Failure> {
        let write =
            |(node, port)| crate::allow::Allowed::kmip(port).write_into(&self.config_path(node));
        self.config.kmip_ports().try_for_each(write)
    }

    /// Returns where the first member serves KMIP, if it does.
    pub(super) fn kmip_endpoint(&self) -> Option<String> {
        let file: toml::Table =
            fs::read_to_string(self.config_path(self.first_member())).ok()?.parse().ok()?;
        Some(file.get("kmip")?.get("listen")?.as_str()?.to_owned())
    }

    /// Waits until the Region has made the certificate of its KMIP port, without which no client can be added.
    pub(super) async fn wait_kmip(&self) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        if self.kmip_endpoint().is_none() {
            return Ok(());
        }
        let operator = self.client("operator", &[], HTTP_TIMEOUT)?;
        while let Err(error) = operator.call(v1::GetKmipCertificateRequest {}).await {
            if RealEnv.boot_now() >= end {
                errln!("warning: KMIP is not ready: {error}");
                break;
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn node_config(&self, node: u16) -> Config {
        let port = self.config.port_base + node;
        let local = |port: u16| std::net::SocketAddr::from(([127, 0, 0, 1], port));
        Config {
            node: NodeSection {
                // The certificate contains the id, which changes when the Region is restored.
                id: None,
                region: self.config.region.clone(),
                listen: local(port),
                advertise: None,
                drain_seconds: None,
                allow_fault_rules: false,
                data: "data".into(),
            },
            tls: TlsSection {
                certificate: "node.pem".into(),
                private_key: "node.key".into(),
                authority: "../pki/ca.pem".into(),
                certificate_seconds: certificate_seconds(),
                names: Vec::new(),
            },
            root: RootSpec::File(FileOptions { path: "root.key".into() }),
            // Many laptops do not allow enough memory to be locked. The node then logs a warning
            // and starts all the same.
            hsm: self.hsm(),
            // Small, because the space of a segment is allocated at once.
            audit: AuditSection { segment_bytes: 8 * 1024 * 1024, ..AuditSection::default() },
            // Without TLS, so that SDKs need not trust the Region's authority.
            aws: AwsSection {
                listen: Some(local(port + AWS_OFFSET)),
                tls: false,
                ..AwsSection::default()
            },
            kmip: Default::default(),
            proxy: Default::default(),
            web_identity: Default::default(),
            key_stores: Default::default(),
            limits: Default::default(),
            observe: ObserveSection {
                listen: Some(local(port + OBSERVE_OFFSET)),
                ..ObserveSection::default()
            },
            regions: if self.config.aws_like_delays {
                RegionsSection::AWS_LIKE
            } else {
                RegionsSection::default()
            },
            timers: TimerProfile::Default,
            bootstrap: None,
            source: ConfigSource::default(),
        }
    }

    fn hsm(&self) -> HsmSection {
        let usual = HsmSection { allow_unlocked: true, ..HsmSection::default() };
        match self.config.root_grace_seconds {
            Some(root_grace_seconds) => HsmSection {
                root_grace_seconds,
                // With a short grace period, failures must be detected sooner.
                root_probe_interval_ms: 500,
                ..usual
            },
            None => usual,
        }
    }

    /// Returns the ARN of the user `operator` or `dev`.
    pub(super) fn arn(&self, user: &str) -> String {
        format!("arn:aws:iam::{}:user/{user}", self.config.account)
    }

    /// Returns what the nodes do beyond those of `keyward server`.
    pub(super) fn development(&self, fixed_credentials: bool) -> Result<Development, Failure> {
        let caller = |user: &str| -> Result<_, Failure> {
            Ok(CallerFiles {
                arn: self.arn(user).parse().map_err(Failure::from_error)?,
                certificate: self.pki(&format!("{user}.pem")),
                private_key: self.pki(&format!("{user}.key")),
            })
        };
        let (user, operator) = (caller("dev")?, caller("operator")?);
        Ok(Development {
            wrap_transport: None,
            emulation: Default::default(),
            fixed_access_key: fixed_credentials.then(|| user.arn.clone()),
            callers: vec![user, operator],
        })
    }

    /// Returns the file that a node creates when its Region has excluded it.
    pub(super) fn excluded_file(&self, node: u16) -> PathBuf {
        self.node_directory(node).join(EXCLUDED_FILE)
    }

    /// Returns whether the Region has excluded a node, usually because an operator removed it.
    pub(super) fn is_excluded(&self, node: u16) -> bool {
        self.excluded_file(node).exists()
    }

    /// Returns the first node that is not excluded.
    pub(super) fn first_member(&self) -> u16 {
        (1..=self.config.nodes).find(|node| !self.is_excluded(*node)).unwrap_or(1)
    }

    pub(super) fn pki(&self, name: &str) -> PathBuf {
        self.directory.join("pki").join(name)
    }

    /// Returns the directory of a node.
    pub fn node_directory(&self, node: u16) -> PathBuf {
        self.directory.join(format!("node-{node}"))
    }

    /// Returns the file with the offset of a node's wall clock.
    pub(super) fn skew_file(&self, node: u16) -> PathBuf {
        self.node_directory(node).join("clock-skew-ms")
    }

    /// Returns the file in which the nodes describe each call, with `--watch-calls`.
    pub fn calls_file(&self) -> PathBuf {
        self.directory.join("calls.jsonl")
    }

    /// Returns the file with the isolated nodes.
    pub(super) fn isolated_file(&self) -> PathBuf {
        self.directory.join("isolated-nodes")
    }

    /// Isolates these nodes from the other ones, and ends the isolation of all others.
    pub(super) fn isolate(&self, nodes: &[u16]) -> Result<(), Failure> {
        let text = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let path = self.isolated_file();
        keyward_terminal::replace_file(&path, text.as_bytes()).map_err(io_failure("write", &path))
    }

    /// Moves a node's root key away, or back.
    pub(super) fn move_root(&self, node: u16, away: bool) -> Result<(), Failure> {
        let (here, there) = (
            self.node_directory(node).join("root.key"),
            self.node_directory(node).join("root.away"),
        );
        let (from, to) = if away { (here, there) } else { (there, here) };
        match from.exists() {
            true => fs::rename(&from, &to).map_err(io_failure("move", &from)),
            // The file has been moved already.
            false => Ok(()),
        }
    }

    /// Moves the data directory of a stopped node aside.
    pub(super) fn lose_disk(&self, node: u16) -> Result<(), Failure> {
        let data = self.node_directory(node).join("data");
        let mut aside =
            (1..).map(|number| self.node_directory(node).join(format!("data.lost-{number}")));
        match aside.find(|aside| !aside.exists()) {
            Some(aside) if data.exists() => {
                fs::rename(&data, &aside).map_err(io_failure("move", &data))
            }
            _ => Ok(()),
        }
    }

    /// Deletes the keys and the data directory of a stopped node.
    pub(super) fn destroy(&self, node: u16) -> Result<(), Failure> {
        let directory = self.node_directory(node);
        // The key file of an unavailable root was renamed, so move it back first.
        drop(self.move_root(node, false));
        for path in ["root.key", "node.key", "node.pem"].map(|name| directory.join(name)) {
            if path.exists() {
                fs::remove_file(&path).map_err(io_failure("remove", &path))?;
            }
        }
        // A restore can begin as soon as the directory is gone, so that takes one step.
        let (data, aside) = (directory.join("data"), directory.join("data.destroyed"));
        if !data.exists() {
            return Ok(());
        }
        let removed = fs::rename(&data, &aside).and_then(|()| fs::remove_dir_all(&aside));
        removed.map_err(io_failure("remove", &data))
    }

    /// Resets clocks, connections between nodes, and roots.
    pub(super) fn reset_faults(&self) {
        // The files may not exist.
        let _ = fs::remove_file(self.isolated_file());
        for node in 1..=self.config.nodes {
            let _ = fs::remove_file(self.skew_file(node));
            let _ = self.move_root(node, false);
        }
    }

    /// Returns the configuration file of a node.
    pub fn config_path(&self, node: u16) -> PathBuf {
        self.node_directory(node).join("keyward.toml")
    }

    /// Returns the gRPC endpoint of a node.
    pub fn endpoint(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.config.port_base + node)
    }

    /// Returns the endpoint of a node's health checks and metrics.
    pub fn observe_endpoint(&self, node: u16) -> String {
        format!("127.0.0.1:{}", self.config.port_base + node + OBSERVE_OFFSET)
    }

    /// Returns the URL of a node for AWS's protocols.
    pub fn aws_endpoint(&self, node: u16) -> String {
        format!("http://127.0.0.1:{}", self.config.port_base + node + AWS_OFFSET)
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        let members = (1..=self.config.nodes).filter(|node| !self.is_excluded(*node));
        members.map(|node| self.endpoint(node)).collect()
    }

    /// Returns a client with the certificate `pki/<name>.pem`, for these nodes, or for all nodes if
    /// `nodes` is empty.
    pub fn client(&self, name: &str, nodes: &[u16], timeout: Duration) -> Result<Client, Failure> {
        let read = |name: String| {
            let path = self.pki(&name);
            fs::read(&path).map_err(io_failure("read", &path))
        };
        let endpoints = match nodes {
            [] => self.endpoints(),
            some => some.iter().map(|node| self.endpoint(*node)).collect(),
        };
        let config = ClientConfig {
            endpoints,
            authority: read("ca.pem".to_owned())?,
            certificate: read(format!("{name}.pem"))?,
            private_key: read(format!("{name}.key"))?.into(),
            timeout,
        };
        Ok(Client::new(&config)?)
    }

    pub(super) fn access_key_file(&self) -> PathBuf {
        self.pki("dev.access-key.json")
    }

    /// Returns the environment variables that connect AWS SDKs and the aws CLI to this Region. A
    /// Region that an earlier version has created has none.
    pub fn aws_environment(&self) -> Result<Vec<(&'static str, String)>, Failure> {
        let path = self.access_key_file();
        if !path.exists() {
            return Ok(Vec::new());
        }
        let text = fs::read_to_string(&path).map_err(io_failure("read", &path))?;
        let key: SavedAccessKey = serde_json::from_str(&text)
            .map_err(|e| Failure::new(format!("{}: {e}", path.display())))?;
        let region = self.config.region.to_string();
        Ok(vec![
            ("AWS_ACCESS_KEY_ID", key.access_key_id),
            ("AWS_SECRET_ACCESS_KEY", key.secret_access_key),
            ("AWS_REGION", region.clone()),
            ("AWS_DEFAULT_REGION", region),
            ("AWS_ENDPOINT_URL_KMS", self.aws_endpoint(self.first_member())),
            ("AWS_ENDPOINT_URL_STS", self.aws_endpoint(self.first_member())),
            ("AWS_ENDPOINT_URL_IAM", self.aws_endpoint(self.first_member())),
        ])
    }

    /// Returns the environment variables that connect other commands to this Region.
    pub fn environment(&self) -> [(&'static str, String); 6] {
        let path = |name: &str| self.pki(name).display().to_string();
        [
            ("KEYWARD_ENDPOINTS", self.endpoints().join(",")),
            ("KEYWARD_CA", path("ca.pem")),
            ("KEYWARD_CERT", path("dev.pem")),
            ("KEYWARD_KEY", path("dev.key")),
            ("KEYWARD_OPERATOR_CERT", path("operator.pem")),
            ("KEYWARD_OPERATOR_KEY", path("operator.key")),
        ]
    }

    /// Waits until a node responds to other nodes. Its port is open earlier.
    pub(super) async fn wait_started(&self, node: u16) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        while http_get(&self.observe_endpoint(node), "/livez").await.is_err() {
            if RealEnv.boot_now() >= end {
                return Err(self.not_ready(&format!("node {node} did not start in time")));
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// If the Region's data is too old to be served, says so, and waits until its upgrade is finalized.
    pub(super) async fn wait_finalized(&self) {
        let data = self.node_directory(self.first_member()).join("data");
        let warning = RealEnv.blocking(move || keyward_node::data_version::pause_warning(&data));
        let Some(warning) = warning.await else { return };
        let variables = self.environment().map(|(name, value)| format!("{name}='{value}'"));
        errln!(
            "warning: {warning}.\nWaiting until you run this in another terminal:\n  {} keyward cluster upgrade finalize",
            variables.join(" ")
        );
        while self.wait_serving(Duration::ZERO).await.is_err() {
            RealEnv.sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every member reports that it is ready, and asks at least once. Needs no
    /// certificate, since that of the operator may have expired.
    pub(super) async fn wait_serving(&self, end: Duration) -> Result<(), Failure> {
        for node in 1..=self.config.nodes {
            let mut response = "no response".to_owned();
            while !self.is_excluded(node) {
                match http_get(&self.observe_endpoint(node), "/readyz?once").await {
                    Ok(page) if page.status == 200 => break,
                    Ok(page) => response = page.text,
                    Err(_) => {}
                }
                if RealEnv.boot_now() >= end {
                    return Err(self.not_ready(&format!(
                        "node {node} did not become ready in time: {}",
                        response.lines().last().unwrap_or_default()
                    )));
                }
                RealEnv.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Waits until every node may use multi-Region keys.
    pub async fn wait_admitted(&self, end: Duration) -> Result<(), Failure> {
        let is_admitted = |page: Page| {
            page.text.lines().any(|line| {
                line.starts_with("keyward_multi_region_admitted") && line.ends_with(" 1")
            })
        };
        for node in (1..=self.config.nodes).filter(|node| !self.is_excluded(*node)) {
            while !http_get(&self.observe_endpoint(node), "/metrics").await.is_ok_and(is_admitted) {
                if RealEnv.boot_now() >= end {
                    return Err(self.not_ready("the Regions did not reach each other in time"));
                }
                RealEnv.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Waits until the leader has replaced the callers' certificates, if they have expired. Only
    /// warns if it does not: access keys still work.
    pub(super) async fn wait_certificates(&self) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        for caller in self.development(false)?.callers {
            while caller.expiry().await.is_some_and(|ends| ends.0 <= RealEnv.wall_now_ms()) {
                if RealEnv.boot_now() >= end {
                    errln!("warning: {} has expired: see the log", caller.certificate.display());
                    break;
                }
                RealEnv.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Waits until every node has `count` access keys, including those of linked Regions. With
    /// `arn`, only the access keys of that principal count.
    pub(super) async fn wait_access_keys(
        &self,
        arn: Option<&str>,
        count: usize,
    ) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        for node in (1..=self.config.nodes).filter(|node| !self.is_excluded(*node)) {
            let operator = self.client("operator", &[node], HTTP_TIMEOUT)?;
            let list = || {
                let request =
                    v1::ListAccessKeysRequest { arn: arn.map(str::to_owned), marker: None };
                operator.operator(Retry::Safe, request, |mut c, r| async move {
                    c.list_access_keys(r).await
                })
            };
            while !list().await.is_ok_and(|page| page.access_keys.len() >= count) {
                if RealEnv.boot_now() >= end {
                    return Err(self.not_ready("the access keys of other Regions did not arrive"));
                }
                RealEnv.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn not_ready(&self, why: &str) -> Failure {
        let log = self.node_directory(1).join("node.log");
        Failure::new(why).next(format!("see the logs: {}", log.display()))
    }

    /// Waits until every node holds a serving lease.
    pub async fn wait_ready(&self, end: Duration) -> Result<v1::ClusterStatusResponse, Failure> {
        loop {
            if let Ok(status) = self.status(Duration::from_secs(2)).await
                && status.nodes.len() == usize::from(self.config.nodes)
                && status.nodes.iter().all(|node| node.reachable && node.lease != "none")
            {
                return Ok(status);
            }
            if RealEnv.boot_now() >= end {
                return Err(self.not_ready("the Region did not become ready in time"));
            }
            RealEnv.sleep(POLL_INTERVAL * 2).await;
        }
    }

    /// Returns the status of the cluster from any node that responds.
    pub async fn status(&self, timeout: Duration) -> Result<v1::ClusterStatusResponse, Failure> {
        let operator = self.client("operator", &[], timeout)?;
        let request = v1::ClusterStatusRequest {};
        Ok(operator
            .operator(Retry::Safe, request, |mut c, r| async move { c.cluster_status(r).await })
            .await?)
    }
}
