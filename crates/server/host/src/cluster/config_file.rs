//! The configuration of a new node: the existing one, or a file that is written from the options.

use std::fmt::Display;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::{Args, ValueEnum};
use keyward_client::host_and_port;
use keyward_input::{Input, Kind};
use keyward_model::{Region, root_kinds};
use keyward_node::config::{
    AuditSection, AwsSection, Config, ConfigSource, HsmSection, NodeSection, ObserveSection,
    Overrides, RegionsSection, TimerProfile, TlsSection, certificate_seconds,
};
use keyward_node::setup::file_rollback::FileRollback;
use keyward_node::setup::{absolute, create_directory};
use keyward_roots::{FileOptions, PeersOptions, RootSpec};
use keyward_terminal::Failure;
use serde::Deserialize;

/// The settings for a node that has no configuration file yet.
#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    /// The node's configuration file; if it does not exist, or has only `[root]`, it is written from the options below
    #[arg(
        long,
        env = "KEYWARD_CONFIG",
        default_value = "/etc/keyward/keyward.toml",
        value_name = "FILE"
    )]
    pub(crate) config: PathBuf,
    /// Address at which other nodes and clients reach this node; its host goes into the certificate
    /// [default: $KEYWARD_ADVERTISE]
    #[arg(long, value_name = "HOST:PORT")]
    address: Option<String>,
    /// Address on which the gRPC server listens [default: all addresses, on the port of --address]
    #[arg(long, value_name = "ADDRESS:PORT")]
    listen: Option<SocketAddr>,
    /// The node's data directory [default: /var/lib/keyward]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Address that serves /livez, /readyz and /metrics [default: nothing is served]
    #[arg(long, value_name = "ADDRESS:PORT")]
    observe: Option<SocketAddr>,
    /// Address that serves AWS's protocols, for AWS SDKs [default: they are not served]
    #[arg(long, value_name = "ADDRESS:PORT")]
    aws: Option<SocketAddr>,
    /// Further name in the node's certificate, such as that of a load balancer. Can be given several
    /// times
    #[arg(long = "name", value_name = "HOST")]
    names: Vec<String>,
    /// The node's root, if no file has `[root]` (docs/operate/roots.md). `cluster init` needs a choice [default: peers
    /// where the Region allows that]
    #[arg(long, value_enum, value_name = "KIND")]
    pub(crate) root: Option<PlainRoot>,
    /// The root if neither a file nor `--root` names one.
    #[arg(skip)]
    pub(crate) default_root: Option<PlainRoot>,
}

/// The kinds of root that need no options.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum PlainRoot {
    /// Another node unlocks this one, so one disk opens nothing
    Peers,
    /// Whoever has the disk has every key
    File,
}

impl PlainRoot {
    fn spec(self) -> RootSpec {
        match self {
            Self::Peers => RootSpec::Peers(PeersOptions {}),
            Self::File => RootSpec::File(FileOptions { path: "root.key".into() }),
        }
    }
}

impl NodeArgs {
    /// Returns the command that starts the node.
    pub(crate) fn server_command(&self) -> String {
        match absolute(&self.config) {
            Ok(path) if path.exists() => format!("keyward server --config {}", path.display()),
            _ => "keyward server".to_owned(),
        }
    }
}

/// Returns the value of an option, or else that of the first of these variables that is set.
fn or_variable<T: Clone + FromStr>(given: &Option<T>, names: [&str; 2]) -> Option<T> {
    // Loading the configuration reports an invalid value.
    let value = |name| std::env::var(name).ok().filter(|value| !value.is_empty())?.parse().ok();
    given.clone().or_else(|| names.into_iter().find_map(value))
}

/// Returns the default address to listen on, for a node that others reach at `host`. This is the
/// wildcard address of IPv4, or that of IPv6 if `host` has IPv6 addresses only.
fn wildcard(host: &str, port: u16) -> SocketAddr {
    let has_ipv4 = |mut found: std::vec::IntoIter<SocketAddr>| found.any(|one| one.is_ipv4());
    // A name that does not resolve yet is assumed to be an IPv4 host.
    if (host, port).to_socket_addrs().map_or(true, has_ipv4) {
        SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))
    } else {
        SocketAddr::from((Ipv6Addr::UNSPECIFIED, port))
    }
}

/// A configuration file that has only `[root]`. The options give the rest.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OnlyRoot {
    root: RootSpec,
}

/// Returns the root for a configuration that is yet to be written, or `None` if the node has a whole one.
fn root_to_write(args: &NodeArgs, path: &Path) -> Result<Option<RootSpec>, Failure> {
    if !Config::exists(path) {
        let root = args.root.or(args.default_root).ok_or_else(|| {
            Failure::usage(format!("choose what protects this node's keys:\n{}", root_kinds::CHOICES)).next(format!(
                "pass --root peers or --root file. For another kind, write its [root] into {} (docs/operate/roots.md)",
                path.display()
            ))
        })?;
        return Ok(Some(root.spec()));
    }
    // Loading the configuration reports a file that cannot be read.
    let Ok(text) = Input::file(path, Kind::CONFIGURATION).and_then(|it| it.text()) else {
        return Ok(None);
    };
    if !text.parse::<toml::Table>().is_ok_and(|table| table.keys().eq(["root"])) {
        return Ok(None);
    }
    let file: OnlyRoot =
        toml::from_str(&text).map_err(|error| text.toml_error(error.span(), error.message()))?;
    Ok(Some(file.root))
}

/// Returns the text of a configuration file with the options.
fn config_text(
    args: &NodeArgs,
    path: &Path,
    region: &Region,
    timers: TimerProfile,
    root: RootSpec,
) -> Result<String, Failure> {
    let address = or_variable(&args.address, ["KEYWARD_ADVERTISE", "KEYWARD_NODE_ADVERTISE"]);
    let address = address.ok_or_else(|| {
        let state = if path.exists() { "has only [root]" } else { "does not exist" };
        Failure::usage(format!("{} {state}, and --address is missing", path.display()))
            .next("pass --address HOST:PORT, at which other nodes will reach this one")
    })?;
    let (host, port) = host_and_port(&address)
        .ok_or_else(|| Failure::usage(format!("--address is '{address}': expected HOST:PORT")))?;
    let listen = or_variable(&args.listen, ["KEYWARD_LISTEN", "KEYWARD_NODE_LISTEN"]);
    let listen = listen.unwrap_or_else(|| wildcard(host, port));
    let data = or_variable(&args.data, ["KEYWARD_DATA", "KEYWARD_NODE_DATA"]);
    let observe = or_variable(&args.observe, ["KEYWARD_OBSERVE", "KEYWARD_OBSERVE_LISTEN"]);
    let config = Config {
        node: NodeSection {
            id: None,
            region: region.clone(),
            listen,
            advertise: Some(address),
            drain_seconds: None,
            allow_fault_rules: false,
            data: absolute(data.as_deref().unwrap_or(Path::new("/var/lib/keyward")))?,
        },
        tls: TlsSection {
            certificate: "node.pem".into(),
            private_key: "node.key".into(),
            authority: "ca.pem".into(),
            certificate_seconds: certificate_seconds(),
            names: args.names.clone(),
        },
        root,
        hsm: HsmSection::default(),
        audit: AuditSection { compress: true, ..AuditSection::default() },
        aws: AwsSection { listen: args.aws, ..AwsSection::default() },
        kmip: Default::default(),
        proxy: Default::default(),
        web_identity: Default::default(),
        key_stores: Default::default(),
        limits: Default::default(),
        observe: ObserveSection { listen: observe, ..ObserveSection::default() },
        regions: RegionsSection::default(),
        timers,
        bootstrap: None,
        source: ConfigSource::default(),
    };
    toml::to_string_pretty(&config).map_err(|e| Failure::new(e.to_string()))
}

/// Fails if an option contradicts the configuration file.
fn check_option<T: PartialEq + Display>(
    path: &Path,
    (flag, given): (&str, Option<&T>),
    (name, set): (&str, Option<&T>),
) -> Result<(), Failure> {
    let Some(given) = given.filter(|given| Some(*given) != set) else { return Ok(()) };
    let set = set.map_or("not set".to_owned(), |set| format!("'{set}'"));
    Err(Failure::usage(format!("{flag} is '{given}', but in {} {name} is {set}", path.display()))
        .next(format!("change the file or the variable that overrides it, or omit {flag}")))
}

/// Loads the configuration, or creates its file with these `timers`.
pub(crate) fn configure(
    args: &NodeArgs,
    region: &Region,
    timers: TimerProfile,
    rollback: &mut FileRollback,
) -> Result<Config, Failure> {
    let path = &absolute(&args.config)?;
    if let Some(root) = root_to_write(args, path)? {
        let text = config_text(args, path, region, timers, root)?;
        match path.exists() {
            true => rollback.will_rewrite(path, Input::file(path, Kind::CONFIGURATION)?.bytes()),
            false => rollback.will_create(path),
        }
        // The mode that the systemd unit expects.
        create_directory(path.parent().unwrap_or(Path::new("/")), 0o750)?;
        keyward_terminal::replace_file(path, text.as_bytes())
            .map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))?;
    }
    planned_config(args, region, timers)
}

/// Returns what [`configure`] would, without creating a file.
pub(crate) fn planned_config(
    args: &NodeArgs,
    region: &Region,
    timers: TimerProfile,
) -> Result<Config, Failure> {
    let path = &absolute(&args.config)?;
    let config = match root_to_write(args, path)? {
        None => Config::load(path, &Overrides::default()),
        Some(root) => Config::load_unwritten(path, &config_text(args, path, region, timers, root)?),
    };
    let config = config.map_err(Failure::from_error)?;
    let node = &config.node;
    let address = config.address();
    check_option(path, ("--address", args.address.as_ref()), ("node.advertise", Some(&address)))?;
    check_option(path, ("--listen", args.listen.as_ref()), ("node.listen", Some(&node.listen)))?;
    let (given, set) = (args.root.map(|it| it.spec().provider()), config.root.provider());
    check_option(path, ("--root", given.as_ref()), ("root.provider", Some(&set)))?;
    let observe = config.observe.listen;
    check_option(path, ("--observe", args.observe.as_ref()), ("observe.listen", observe.as_ref()))?;
    check_option(path, ("--aws", args.aws.as_ref()), ("aws.listen", config.aws.listen.as_ref()))?;
    for name in args.names.iter().filter(|name| !config.tls.names.contains(name)) {
        let names = Some(config.tls.names.join(",")).filter(|names| !names.is_empty());
        check_option(path, ("--name", Some(name)), ("tls.names", names.as_ref()))?;
    }
    let data = args.data.as_deref().map(absolute).transpose()?;
    let (data, set) = (data.as_ref().map(|data| data.display()), node.data.display());
    let (data, set) = (data.map(|data| data.to_string()), set.to_string());
    check_option(path, ("--data", data.as_ref()), ("node.data", Some(&set)))?;
    if node.region != *region {
        return Err(Failure::new(format!(
            "{} is for Region {}, but this is Region {region}",
            path.display(),
            node.region
        )));
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wildcard_address_matches_the_host() {
        assert!(wildcard("::1", 7100).is_ipv6());
        assert!(
            wildcard("127.0.0.1", 7100).is_ipv4() && wildcard("nobody.invalid", 7100).is_ipv4()
        );
    }
}
