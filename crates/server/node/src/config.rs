//! The configuration of a node: a TOML file, overridden by environment variables, overridden by
//! flags.

pub(crate) mod allowed_address;
mod bootstrap;
mod key_stores;
mod load;
mod variables;
mod web_identity;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use keyward_connection::{Limits, Proxies};
use keyward_hsm::RootWatchConfig;
use keyward_model::{NodeId, Region};
use keyward_roots::RootSpec;
use keyward_state::Timers;
use keyward_trail::{BUDGET_BYTES_DEFAULT, SEGMENT_BYTES_DEFAULT, SyncMode};
use keyward_usage::Grouping;
use serde::{Deserialize, Serialize};

pub use self::allowed_address::AllowedAddress;
pub use self::bootstrap::BootstrapSection;
pub use self::key_stores::{KeyStoresSection, PROXY_TIMEOUT_MS_MAX};
pub use self::load::{ConfigError, ConfigFile, ConfigSource, Overrides};
pub use self::variables::node_variables;
pub use self::web_identity::WebIdentitySection;
pub use keyward_terminal::LogFormat;

/// The file in the data directory with a node's halves of its own root, and of the others'.
pub const SPLITS_FILE: &str = "splits";

/// The largest `node.drain_seconds`.
const DRAIN_SECONDS_MAX: u32 = 600;

/// The configuration of a node.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    /// The node's identity, addresses and data directory.
    pub node: NodeSection,
    /// The node's certificate and private key.
    pub tls: TlsSection,
    /// The root that the node creates or opens at its first start.
    pub root: RootSpec,
    /// The HSM boundary: cached keys, and probes of the roots.
    #[serde(default)]
    pub hsm: HsmSection,
    /// The audit trail.
    #[serde(default)]
    pub audit: AuditSection,
    /// AWS's protocols.
    #[serde(default)]
    pub aws: AwsSection,
    /// KMIP.
    #[serde(default, skip_serializing_if = "KmipSection::is_default")]
    pub kmip: KmipSection,
    /// The proxies that may name the clients behind them.
    #[serde(default, skip_serializing_if = "Proxies::is_empty")]
    pub proxy: Proxies,
    /// What clients may use.
    #[serde(default, skip_serializing_if = "Limits::is_default")]
    pub limits: Limits,
    /// The issuers of web identities.
    #[serde(default, skip_serializing_if = "WebIdentitySection::is_default")]
    pub web_identity: WebIdentitySection,
    /// The modules and the proxies of custom key stores.
    #[serde(default, skip_serializing_if = "KeyStoresSection::is_default")]
    pub key_stores: KeyStoresSection,
    /// Logs, metrics and health checks.
    #[serde(default)]
    pub observe: ObserveSection,
    /// Replication from other Regions.
    #[serde(default)]
    pub regions: RegionsSection,
    /// How the node founds or joins its Region, if it has no data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bootstrap: Option<BootstrapSection>,
    /// Raft and lease timers.
    #[serde(default)]
    pub timers: TimerProfile,
    /// Where this configuration was loaded from.
    #[serde(skip)]
    pub source: ConfigSource,
}

/// Replication from other Regions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct RegionsSection {
    /// The replication lag, in seconds, above which `keyward_region_alarm` is 1 and the log has a
    /// warning.
    pub alarm_seconds: u64,
    /// How long this Region waits, in seconds, before it creates a replica that another Region has
    /// announced. This and the next two delays imitate AWS KMS, to test applications that depend on
    /// its timing. Only development Regions may have delays.
    #[serde(skip_serializing_if = "is_zero")]
    pub replica_delay_seconds: u64,
    /// The same delay for a change of a key's primary Region.
    #[serde(skip_serializing_if = "is_zero")]
    pub primary_delay_seconds: u64,
    /// The same delay for all other changes.
    #[serde(skip_serializing_if = "is_zero")]
    pub change_delay_seconds: u64,
}

fn is_zero(seconds: &u64) -> bool {
    *seconds == 0
}

impl Default for RegionsSection {
    fn default() -> Self {
        Self {
            alarm_seconds: 60,
            replica_delay_seconds: 0,
            primary_delay_seconds: 0,
            change_delay_seconds: 0,
        }
    }
}

impl RegionsSection {
    /// Roughly the delays that users observe with AWS KMS (as of November 2026; AWS guarantees
    /// none): minutes until a replica exists, about a minute until a primary has moved, and seconds
    /// for all other changes.
    pub const AWS_LIKE: Self = Self {
        alarm_seconds: 600,
        replica_delay_seconds: 120,
        primary_delay_seconds: 60,
        change_delay_seconds: 5,
    };

    /// Returns the delays as durations.
    #[must_use]
    pub fn delays(&self) -> keyward_service::RegionDelays {
        keyward_service::RegionDelays {
            replica: Duration::from_secs(self.replica_delay_seconds),
            primary: Duration::from_secs(self.primary_delay_seconds),
            change: Duration::from_secs(self.change_delay_seconds),
        }
    }
}

/// The node's identity, addresses and data directory.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct NodeSection {
    /// The node's id, which the Region never reuses. Defaults to the id in the node's certificate.
    pub id: Option<NodeId>,
    /// The name of the node's Region.
    #[serde(with = "region_text")]
    pub region: Region,
    /// The address on which the gRPC server listens.
    pub listen: SocketAddr,
    /// The `host:port` at which other nodes reach this node. Defaults to `listen`.
    pub advertise: Option<String>,
    /// The data directory.
    pub data: PathBuf,
    /// How long a stopping node is unready and still serves, in seconds. By default, 10 if something
    /// keeps checking its readiness, and otherwise 0.
    pub drain_seconds: Option<u32>,
    /// Whether operators may make calls fail on purpose, with `keyward fault add`. Set it only in a
    /// Region for tests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_fault_rules: bool,
}

mod region_text {
    use keyward_model::Region;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(region: &Region, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(region.as_str())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Region, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// The node's certificate and private key, as PEM files.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct TlsSection {
    /// The node's certificate.
    pub certificate: PathBuf,
    /// The node's private key, which its roots seal, in a file with mode 0600.
    pub private_key: PathBuf,
    /// The Region's certificate authority.
    pub authority: PathBuf,
    /// The lifetime of certificates that the node issues to itself, in seconds. The node renews its
    /// certificate when a third of its lifetime is left.
    #[serde(default = "certificate_seconds")]
    pub certificate_seconds: u32,
    /// Further names and addresses in the node's certificate, such as those of a load balancer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// Returns the default lifetime of a node's certificate in seconds: 30 days.
#[must_use]
pub const fn certificate_seconds() -> u32 {
    (keyward_authority::NODE_CERTIFICATE_MS / 1000) as u32
}

/// The HSM boundary: cached keys, and probes of the roots.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct HsmSection {
    /// The maximum number of unsealed backing keys. The limit is lower if the system does not allow
    /// enough memory to be locked.
    pub cache_max_entries: usize,
    /// Starts the node even if the memory for keys cannot be locked.
    pub allow_unlocked: bool,
    /// How long unsealed keys stay usable after the last successful probe of a root, in seconds.
    pub root_grace_seconds: u64,
    /// The interval between probes of the roots, in milliseconds.
    pub root_probe_interval_ms: u64,
    /// The timeout of a probe, in milliseconds.
    pub root_probe_timeout_ms: u64,
}

impl HsmSection {
    /// Returns how the roots are probed.
    #[must_use]
    pub fn watch(&self) -> RootWatchConfig {
        RootWatchConfig {
            grace: Duration::from_secs(self.root_grace_seconds),
            probe_interval: Duration::from_millis(self.root_probe_interval_ms),
            probe_timeout: Duration::from_millis(self.root_probe_timeout_ms),
            ..RootWatchConfig::default()
        }
    }
}

impl Default for HsmSection {
    fn default() -> Self {
        Self {
            cache_max_entries: keyward_hsm::CACHE_ENTRIES_DEFAULT,
            allow_unlocked: false,
            root_grace_seconds: 3600,
            root_probe_interval_ms: 5000,
            root_probe_timeout_ms: 5000,
        }
    }
}

/// The audit trail.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSection {
    /// The directory of the segments. Defaults to `audit` in the data directory.
    pub directory: Option<PathBuf>,
    /// When records are synced to the disk: `soon` (within 100 ms) or `always` (before the response
    /// is sent).
    pub sync: SyncMode,
    /// The size of a segment in bytes. The space is allocated at once.
    pub segment_bytes: u64,
    /// The maximum size of all segments together, in bytes. Unlimited by default.
    pub keep_bytes: Option<u64>,
    /// The minimum retention of a record, in days. Unlimited by default.
    pub keep_days: Option<u32>,
    /// Removes the segments that a backup job has copied, once they are this many days old. By default,
    /// they stay.
    pub keep_backed_up_days: Option<u32>,
    /// With less free space on the trail's disk, the node serves only operators and backup jobs. Defaults
    /// to 512 MiB, but at most a quarter of the disk.
    pub reserve_bytes: Option<u64>,
    /// Each account's budget for the records of calls that are rejected or need no permission, in
    /// bytes. Further calls are summarized. Each second refills a thousandth.
    pub budget_bytes: u64,
    /// Each account's budget for the records of permitted calls, in bytes. Further calls are
    /// throttled. Each second refills a thousandth.
    pub permitted_budget_bytes: u64,
    /// The bytes of a record that this budget does not count, for calls of KMS and requests to
    /// services.
    pub free_record_bytes: u64,
    /// Whether closed segments are compressed with gzip. The configurations that commands create turn this on.
    pub compress: bool,
}

impl Default for AuditSection {
    fn default() -> Self {
        let permitted = keyward_service::RecordBudget::default();
        Self {
            directory: None,
            sync: SyncMode::default(),
            segment_bytes: SEGMENT_BYTES_DEFAULT,
            keep_bytes: None,
            keep_days: None,
            keep_backed_up_days: None,
            reserve_bytes: None,
            budget_bytes: BUDGET_BYTES_DEFAULT,
            permitted_budget_bytes: permitted.bytes,
            free_record_bytes: permitted.free_record_bytes,
            compress: false,
        }
    }
}

/// AWS's protocols, for AWS SDKs and the aws CLI.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct AwsSection {
    /// The address that serves them. They are not served by default.
    pub listen: Option<SocketAddr>,
    /// Whether clients connect with TLS. Without TLS, the address must be a loopback address.
    pub tls: bool,
    /// A certificate chain of any authority, which clients get instead of the node's.
    pub certificate: Option<PathBuf>,
    /// The private key of that certificate.
    pub private_key: Option<PathBuf>,
}

impl Default for AwsSection {
    fn default() -> Self {
        Self { listen: None, tls: true, certificate: None, private_key: None }
    }
}

/// KMIP, for storage systems and databases.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct KmipSection {
    /// The address that serves it. It is not served by default.
    pub listen: Option<SocketAddr>,
}

impl KmipSection {
    const fn is_default(&self) -> bool {
        self.listen.is_none()
    }
}

/// Logs, metrics and health checks.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct ObserveSection {
    /// The address that serves `/livez`, `/readyz` and `/metrics`. Nothing is served by default.
    pub listen: Option<SocketAddr>,
    /// A `tracing` filter, such as `info` or `warn,keyward_raft=debug`.
    pub log: String,
    /// The format of log lines: `text` or `json`.
    pub log_format: LogFormat,
    /// The groupings in `/metrics/usage`. Everybody who reaches `listen` can read the rows' names.
    pub usage_by: Vec<Grouping>,
}

impl Default for ObserveSection {
    fn default() -> Self {
        Self {
            listen: None,
            log: "info,openraft=error".to_owned(),
            log_format: LogFormat::Text,
            usage_by: vec![Grouping::Account, Grouping::Kind],
        }
    }
}

/// A set of Raft and lease timers for a kind of network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TimerProfile {
    /// For round trips under 50 ms.
    #[default]
    Default,
    /// For round trips under 25 ms.
    Quick,
}

impl TimerProfile {
    /// All profiles.
    pub const ALL: [Self; 2] = [Self::Default, Self::Quick];

    /// Returns the value of the setting `timers`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Default => "default",
            Self::Quick => "quick",
        }
    }

    /// Returns the timers of this profile.
    #[must_use]
    pub const fn timers(self) -> Timers {
        match self {
            Self::Default => Timers::DEFAULT,
            Self::Quick => Timers::QUICK,
        }
    }
}

impl Config {
    /// Returns each setting that can open a port, with its address.
    #[must_use]
    pub const fn listeners(&self) -> [(&'static str, Option<SocketAddr>); 4] {
        [
            ("node.listen", Some(self.node.listen)),
            ("observe.listen", self.observe.listen),
            ("aws.listen", self.aws.listen),
            ("kmip.listen", self.kmip.listen),
        ]
    }

    fn resolve_paths(&mut self, directory: &Path) {
        self.change_paths(&|path| *path = directory.join(&*path));
    }

    fn change_paths(&mut self, change: &dyn Fn(&mut PathBuf)) {
        change(&mut self.node.data);
        change(&mut self.tls.certificate);
        change(&mut self.tls.private_key);
        change(&mut self.tls.authority);
        self.aws.certificate.iter_mut().chain(&mut self.aws.private_key).for_each(change);
        self.audit.directory.iter_mut().for_each(change);
        self.root.paths().into_iter().for_each(change);
        self.key_stores.paths().for_each(change);
        self.bootstrap.iter_mut().flat_map(BootstrapSection::paths).for_each(change);
    }

    fn validate(&self) -> Result<(), String> {
        if self.node.id == Some(0) {
            return Err("node.id must be 1 or more".to_owned());
        }
        if self.node.advertise.is_none() && self.node.listen.ip().is_unspecified() {
            return Err(
                "node.listen is a wildcard address: set node.advertise to an address that other \
                 nodes can reach"
                    .to_owned(),
            );
        }
        if let Some(address) = &self.node.advertise
            && keyward_client::host_and_port(address).is_none()
        {
            return Err(format!("node.advertise is '{address}': expected HOST:PORT"));
        }
        let drain_max = DRAIN_SECONDS_MAX;
        if let Some(seconds) = self.node.drain_seconds.filter(|seconds| *seconds > drain_max) {
            return Err(format!("node.drain_seconds is {seconds}: use 0 to {drain_max}"));
        }
        keyward_connection::validate_shared_names(&self.tls.names)?;
        self.bootstrap.iter().try_for_each(BootstrapSection::validate)?;
        self.limits.validate()?;
        self.key_stores.validate()?;
        if self.aws.certificate.is_some() != self.aws.private_key.is_some() {
            return Err("set both aws.certificate and aws.private_key, or neither".to_owned());
        }
        if self.aws.certificate.is_some() && !self.aws.tls {
            return Err("aws.certificate is set, but aws.tls is false: remove one".to_owned());
        }
        if self.tls.certificate_seconds < 10 {
            return Err("tls.certificate_seconds must be 10 or more".to_owned());
        }
        if self.audit.permitted_budget_bytes == 0 {
            return Err("audit.permitted_budget_bytes is 0, so a budget would never refill: use \
                        1_000_000_000_000_000 to turn it off"
                .to_owned());
        }
        let addresses = self.listeners();
        for (number, (name, address)) in addresses.iter().enumerate() {
            let same = addresses[..number].iter().find(|(_, other)| other == address);
            if let Some((other, Some(_))) = same {
                return Err(format!("{name} and {other} are the same address: change one of them"));
            }
        }
        if let Some(address) = self.aws.listen
            && !self.aws.tls
            && !address.ip().is_loopback()
        {
            return Err(format!(
                "aws.listen is {address}, and other machines can reach it only with TLS: set \
                 aws.tls to true, or use a loopback address"
            ));
        }
        if !(1..=keyward_hsm::CACHE_ENTRIES_MAX).contains(&self.hsm.cache_max_entries) {
            return Err(format!(
                "hsm.cache_max_entries must be 1 to {}",
                keyward_hsm::CACHE_ENTRIES_MAX
            ));
        }
        if matches!(self.root, RootSpec::Peers(_))
            && let Some(section) = self.bootstrap.as_ref().filter(|it| it.secret_file.is_some())
            && !section.peers.is_empty()
            && (section.peers.len() == 1 || section.recovery_key.is_none())
        {
            return Err(format!(
                "a Region is founded with roots of the kind peers only by several bootstrap.peers, and with \
                 bootstrap.recovery_key: set both, or choose another root.provider:\n{}",
                keyward_model::root_kinds::CHOICES
            ));
        }
        if self.hsm.root_probe_interval_ms == 0 || self.hsm.root_probe_timeout_ms == 0 {
            return Err(
                "hsm.root_probe_interval_ms and hsm.root_probe_timeout_ms must be 1 or more"
                    .to_owned(),
            );
        }
        self.observe
            .log
            .parse::<tracing_subscriber::EnvFilter>()
            .map_err(|e| format!("observe.log is not a valid log filter: {e}"))?;
        Ok(())
    }

    /// Lists the entries of the data directory, except the files that this configuration names, the splits, and
    /// `lost+found`, which file systems create.
    pub fn data_entries(&self) -> std::io::Result<Vec<String>> {
        let data = &self.node.data;
        let mut root = self.root.clone();
        let mut own: Vec<&PathBuf> = root.paths().into_iter().map(|path| &*path).collect();
        let (lost_and_found, splits) = (data.join("lost+found"), data.join(SPLITS_FILE));
        let tls = &self.tls;
        own.extend([&tls.certificate, &tls.private_key, &tls.authority, &lost_and_found, &splits]);
        let mut bootstrap = self.bootstrap.clone();
        own.extend(bootstrap.iter_mut().flat_map(BootstrapSection::paths).map(|it| &*it));
        own.extend(self.aws.certificate.iter().chain(&self.aws.private_key));
        let mut key_stores = self.key_stores.clone();
        own.extend(key_stores.paths().map(|path| &*path));
        let mut entries = Vec::new();
        for entry in std::fs::read_dir(data)? {
            let entry = entry?;
            if !own.contains(&&entry.path()) {
                entries.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        entries.sort();
        Ok(entries)
    }

    /// Returns the directory of the audit trail's segments.
    #[must_use]
    pub fn audit_directory(&self) -> PathBuf {
        self.audit.directory.clone().unwrap_or_else(|| self.node.data.join("audit"))
    }

    /// Returns the `host:port` at which other nodes reach this node.
    #[must_use]
    pub fn address(&self) -> String {
        self.node.advertise.clone().unwrap_or_else(|| self.node.listen.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID: &str = r#"
[node]
id = 1
region = "eu-west-1"
listen = "127.0.0.1:7101"
data = "data"
[tls]
certificate = "node.pem"
private_key = "node.key"
authority = "ca.pem"
[root]
provider = "file"
path = "root.key"
"#;

    fn load(text: &str, overrides: &Overrides) -> Result<Config, ConfigError> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config.toml");
        std::fs::write(&path, text).unwrap();
        Config::load_file(&path, overrides)
    }

    #[test]
    fn overrides_take_precedence_over_the_file() {
        let config = load(VALID, &Overrides::default()).unwrap();
        assert_eq!(config.address(), "127.0.0.1:7101");
        assert!(config.node.data.is_absolute());
        let listen = "127.0.0.1:9".parse().unwrap();
        let overrides = Overrides { listen: Some(listen), ..Overrides::default() };
        assert_eq!(load(VALID, &overrides).unwrap().node.listen, listen);
    }

    #[test]
    fn errors_name_the_field_and_the_line() {
        let error = |text: String| load(&text, &Overrides::default()).unwrap_err().to_string();
        let unknown = error(VALID.replace("[tls]", "colour = \"red\"\n[tls]"));
        assert!(
            unknown.contains("unknown field `colour`") && unknown.contains("line"),
            "{unknown}"
        );
        assert!(error(VALID.replace("eu-west-1", "Europe")).contains("Region"));
        assert!(error(VALID.replace("id = 1", "id = 0")).contains("node.id"));
        assert!(error(VALID.replace("127.0.0.1:7101", "0.0.0.0:7101")).contains("node.advertise"));
        assert!(error(VALID.replace("\"file\"", "\"vault\"")).contains("vault"));
        let same = error(format!("{VALID}[aws]\nlisten = \"127.0.0.1:7101\"\n"));
        assert!(same.contains("aws.listen and node.listen"), "{same}");
        let without_tls = error(format!("{VALID}[aws]\nlisten = \"0.0.0.0:7443\"\ntls = false\n"));
        assert!(without_tls.contains("aws.tls"), "{without_tls}");
        let no_budget = error(format!("{VALID}[audit]\npermitted_budget_bytes = 0\n"));
        assert!(no_budget.contains("audit.permitted_budget_bytes"), "{no_budget}");
    }

    #[test]
    fn fuzz_configuration() {
        crate::fuzz::fuzz(&[VALID.as_bytes().to_vec()], |bytes| {
            if let Ok(text) = std::str::from_utf8(bytes)
                && let Ok(config) = toml::from_str::<Config>(text)
            {
                let _ = config.validate();
            }
        });
    }
}
