//! A development Region on this machine: its files, its configuration, and its creation.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_authority::{Authority, signing_request};
use keyward_client::{Client, ClientConfig, Retry};
use keyward_console::{Failure, pem};
use keyward_env::{Env, RealEnv};
use keyward_model::{AccountId, Region, Timestamp};
use keyward_node::{
    AuditSection, AwsSection, Config, ConfigSource, FileOptions, HsmSection, NodeSection,
    ObserveSection, RegionsSection, RootSpec, TimerProfile, TlsSection, certificate_seconds,
};
use keyward_proto::v1;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::{AWS_OFFSET, OBSERVE_OFFSET, POLL_INTERVAL, READY_TIMEOUT};

/// The timeout of a request for health or metrics.
const HTTP_TIMEOUT: Duration = Duration::from_secs(2);

/// Fetches a page from the server for health checks and metrics of a node.
pub async fn http_get(endpoint: &str, path: &str) -> std::io::Result<String> {
    let ask = async {
        let mut stream = tokio::net::TcpStream::connect(endpoint).await?;
        let request =
            format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut page = String::new();
        stream.read_to_string(&mut page).await?;
        Ok(page)
    };
    let timed_out = || Err(std::io::Error::from(std::io::ErrorKind::TimedOut));
    RealEnv.timeout(HTTP_TIMEOUT, ask).await.unwrap_or_else(timed_out)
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
        for node in 1..=self.nodes {
            let port = self.port_base + node;
            for port in [port, port + OBSERVE_OFFSET, port + AWS_OFFSET] {
                check_port(port)?;
            }
        }
        Ok(())
    }
}

/// Fails if a port is in use.
pub(super) fn check_port(port: u16) -> Result<(), Failure> {
    std::net::TcpListener::bind(("127.0.0.1", port)).map(drop).map_err(|error| {
        Failure::new(format!("cannot use port {port}: {error}"))
            .next("stop the process that uses it, or choose other ports with --port-base")
    })
}

/// Attaches a built-in policy to the user `dev`.
pub(super) async fn attach_to_dev_user(operator: &Client, policy: &str) -> Result<(), Failure> {
    let parameters = [
        ("UserName".to_owned(), "dev".to_owned()),
        ("PolicyArn".to_owned(), format!("arn:aws:iam::aws:policy/{policy}")),
    ];
    operator.call_action("AttachUserPolicy", parameters.into()).await?;
    Ok(())
}

/// An access key, as saved in `pki/dev.access-key.json`.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedAccessKey {
    access_key_id: String,
    secret_access_key: String,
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
    /// Its configuration.
    pub config: DevRegionConfig,
}

pub(super) fn io_failure(what: &str, path: &Path) -> impl FnOnce(std::io::Error) -> Failure {
    let text = format!("cannot {what} {}", path.display());
    move |error| Failure::new(format!("{text}: {error}"))
}

impl DevRegion {
    /// Opens the directory of a complete Region.
    pub fn open(directory: &Path) -> Result<Self, Failure> {
        let path = directory.join("dev.json");
        let text = fs::read_to_string(&path).map_err(|_| {
            Failure::new(format!("{} holds no development Region", directory.display()))
                .next(format!("keyward dev up --data {}", directory.display()))
        })?;
        let config: DevRegionConfig = serde_json::from_str(&text)
            .map_err(|e| Failure::new(format!("{}: {e}", path.display())))?;
        let directory = directory.canonicalize().map_err(io_failure("find", directory))?;
        if !config.ready {
            return Err(Failure::new(format!(
                "{} is incomplete: its setup was interrupted",
                directory.display()
            ))
            .next(format!("rm -r {} and start again", directory.display())));
        }
        Ok(Self { directory, config })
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
        let operator = dev_region.operator_arn().parse().map_err(Failure::from_error)?;
        let (key, request) = signing_request().map_err(Failure::from_error)?;
        let issued = authority
            .issue(&request, &operator, 90, &*entropy, now)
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

    fn save(&self) -> Result<(), Failure> {
        let path = self.directory.join("dev.json");
        let text =
            serde_json::to_string_pretty(&self.config).map_err(|e| Failure::new(e.to_string()))?;
        fs::write(&path, text).map_err(io_failure("write", &path))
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
                data: "data".into(),
            },
            tls: TlsSection {
                certificate: "node.pem".into(),
                private_key: "node.key".into(),
                authority: "../pki/ca.pem".into(),
                certificate_seconds: certificate_seconds(),
            },
            root: RootSpec::File(FileOptions { path: "root.key".into() }),
            // Many laptops do not allow enough memory to be locked. The node then logs a warning
            // and starts all the same.
            hsm: self.hsm(),
            // Small, because the space of a segment is allocated at once.
            audit: AuditSection { segment_bytes: 8 * 1024 * 1024, ..AuditSection::default() },
            // Without TLS, so that SDKs need not trust the Region's authority.
            aws: AwsSection { listen: Some(local(port + AWS_OFFSET)), tls: false },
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

    fn operator_arn(&self) -> String {
        format!("arn:aws:iam::{}:user/operator", self.config.account)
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

    /// Returns the file with the isolated nodes.
    pub(super) fn isolated_file(&self) -> PathBuf {
        self.directory.join("isolated-nodes")
    }

    /// Isolates these nodes from the other ones, and ends the isolation of all others.
    pub(super) fn isolate(&self, nodes: &[u16]) -> Result<(), Failure> {
        let text = nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        let path = self.isolated_file();
        keyward_console::replace_file(&path, text.as_bytes()).map_err(io_failure("write", &path))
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
            // The file is where it should be.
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
    pub(super) fn aws_endpoint(&self, node: u16) -> String {
        format!("http://127.0.0.1:{}", self.config.port_base + node + AWS_OFFSET)
    }

    pub(super) fn endpoints(&self) -> Vec<String> {
        (1..=self.config.nodes).map(|node| self.endpoint(node)).collect()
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

    fn access_key_file(&self) -> PathBuf {
        self.pki("dev.access-key.json")
    }

    /// Returns the environment variables that connect AWS SDKs and the aws CLI to this Region. A
    /// Region that an earlier version has created has none.
    fn aws_environment(&self) -> Result<Vec<(&'static str, String)>, Failure> {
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
            ("AWS_ENDPOINT_URL_KMS", self.aws_endpoint(1)),
            ("AWS_ENDPOINT_URL_STS", self.aws_endpoint(1)),
            ("AWS_ENDPOINT_URL_IAM", self.aws_endpoint(1)),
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

    /// Returns the commands that set the environment variables, and those of `s3`, in a shell.
    pub(super) fn exports(&self, s3: Vec<(&'static str, String)>) -> Result<String, Failure> {
        let aws = self.aws_environment()?;
        // SDKs would send the session token of earlier credentials with this access key.
        let unset =
            (!aws.is_empty()).then(|| "unset AWS_SESSION_TOKEN AWS_SECURITY_TOKEN\n".to_owned());
        let pairs = self.environment().into_iter().chain(aws).chain(s3);
        let quoted = |text: String| format!("'{}'", text.replace('\'', r"'\''"));
        let exports = pairs.map(|(name, value)| format!("export {name}={}\n", quoted(value)));
        Ok(exports.chain(unset).collect())
    }

    /// Creates the Region, adds the other nodes, and creates a principal that can use it.
    pub async fn bootstrap(&mut self, authority: &Authority) -> Result<(), Failure> {
        self.wait_started(1).await?;
        let operator = self.client("operator", &[1], Duration::from_secs(20))?;
        let request = v1::InitializeRegionRequest {
            operator_arn: self.operator_arn(),
            ca_certificate: authority.certificate().to_vec(),
            ca_private_key: authority.private_key().to_vec(),
            outside_authorities: Vec::new(),
            purpose: Some("dev".to_owned()),
        };
        operator
            .operator(
                Retry::IfUnsent,
                request,
                |mut c, r| async move { c.initialize_region(r).await },
            )
            .await?;
        for node in 2..=self.config.nodes {
            let request = v1::AddNodeRequest {
                node_id: u64::from(node),
                address: self.endpoint(node),
                learner: false,
            };
            // Many processes that start at once may need longer than the two seconds that a member
            // waits for a new node.
            self.wait_started(node).await?;
            operator
                .operator(Retry::IfUnsent, request, |mut c, r| async move { c.add_node(r).await })
                .await?;
        }
        let (key, csr) = signing_request().map_err(Failure::from_error)?;
        let arn = format!("arn:aws:iam::{}:user/dev", self.config.account);
        let request = v1::CreatePrincipalRequest {
            arn: arn.clone(),
            kinds: vec!["administrator".to_owned(), "user".to_owned()],
            certificate_signing_request: Some(csr),
            validity_in_days: Some(90),
        };
        let created =
            operator
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.create_principal(r).await
                })
                .await?;
        pem::write(&self.pki("dev.key"), "PRIVATE KEY", &key, 0o600)?;
        let certificate = created.certificate.unwrap_or_default();
        pem::write(&self.pki("dev.pem"), "CERTIFICATE", &certificate, 0o644)?;
        for policy in ["IAMFullAccess", "KeywardAccessAuditor"] {
            attach_to_dev_user(&operator, policy).await?;
        }
        let request = v1::CreateAccessKeyRequest { arn, local: false };
        let created =
            operator
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.create_access_key(r).await
                })
                .await?;
        let access_key = SavedAccessKey {
            access_key_id: created.access_key_id,
            secret_access_key: created.secret_access_key,
        };
        let text =
            serde_json::to_string_pretty(&access_key).map_err(|e| Failure::new(e.to_string()))?;
        pem::write_text(&self.access_key_file(), &text, 0o600)?;
        self.config.ready = true;
        self.save()
    }

    /// Waits until a node responds to other nodes. Its port is open earlier.
    async fn wait_started(&self, node: u16) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        while http_get(&self.observe_endpoint(node), "/livez").await.is_err() {
            if RealEnv.boot_now() >= end {
                return Err(self.not_ready(&format!("node {node} did not start in time")));
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until every node reports that it is ready. Needs no certificate, since that of the
    /// operator may have expired.
    pub(super) async fn wait_serving(&self, end: Duration) -> Result<(), Failure> {
        for node in 1..=self.config.nodes {
            let mut response = "no response".to_owned();
            while !response.starts_with("HTTP/1.1 200") {
                if RealEnv.boot_now() >= end {
                    return Err(self.not_ready(&format!(
                        "node {node} did not become ready in time: {}",
                        response.lines().last().unwrap_or_default()
                    )));
                }
                RealEnv.sleep(POLL_INTERVAL).await;
                if let Ok(latest) = http_get(&self.observe_endpoint(node), "/readyz").await {
                    response = latest;
                }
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
        for node in 1..=self.config.nodes {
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
        // A single node runs in this process, and logs to standard error.
        Failure::new(why).next(match log.exists() {
            true => format!("see the logs: {}", log.display()),
            false => "see the log above".to_owned(),
        })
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
