//! `keyward cluster init`, `invite` and `join`: create a Region and add nodes to it.

use std::fmt::Display;
use std::fs;
use std::io::IsTerminal;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use keyward_authority::{Authority, signing_request};
use keyward_client::{CallError, Client, ClientConfig, Retry, host_and_port};
use keyward_console::output::{
    Format, check_secret_output, date, errln, format_fields, outln, print_fields, print_secret,
};
use keyward_console::{Failure, NewFile, pem};
use keyward_env::{Env, RealEnv};
use keyward_input::{Input, Kind, TokenFormat};
use keyward_model::{AccountId, ErrorCode, PrincipalArn, Region, Timestamp};
use keyward_proto::v1;
use prost::Message;
use serde_json::json;

use crate::config::{
    AuditSection, AwsSection, Config, ConfigSource, HsmSection, NodeSection, ObserveSection,
    Overrides, RegionsSection, TimerProfile, TlsSection, certificate_seconds,
};
use crate::roots::{FileOptions, RootSpec};
use crate::server;
use crate::snapshot::file_rollback::FileRollback;

/// The settings that Keyward 0.1.0 lacks. A new configuration has them as comments, because a node
/// that joins during an upgrade must be able to go back to the previous binary.
const LATER_SETTINGS: [&str; 3] = ["budget_bytes", "permitted_budget_bytes", "free_record_bytes"];

/// How long the node in this process may take until it responds.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The lifetime of the first operator's certificate, in days.
const OPERATOR_DAYS: u32 = 90;
/// The interval between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a joining node waits for a member that presents the authority in the invitation.
const AUTHORITY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a joining node retries while the Region's state does not allow it to enter.
const STATE_TIMEOUT: Duration = Duration::from_secs(10);
/// The prefix of every invitation: its type and version.
const INVITATION: TokenFormat = TokenFormat { name: "invitation", prefix: "keyward-invite-1." };

/// The settings for a node that has no configuration file yet.
#[derive(Args, Clone, Debug)]
pub struct NodeArgs {
    /// The node's configuration file; if it does not exist, it is created from the options below
    #[arg(
        long,
        env = "KEYWARD_CONFIG",
        default_value = "/etc/keyward/keyward.toml",
        value_name = "FILE"
    )]
    pub(crate) config: PathBuf,
    /// Address at which other nodes and clients reach this node; its host goes into the certificate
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
}

/// The options of `keyward cluster init`.
#[derive(Args, Clone, Debug)]
pub struct InitArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Name of the Region
    #[arg(long, default_value = "eu-west-1")]
    region: Region,
    /// Account id of the first operator
    #[arg(long, default_value = "111122223333")]
    account: AccountId,
    /// Name of the first operator
    #[arg(long, default_value = "operator")]
    operator: String,
    /// Directory for the first operator's certificate and private key [default: the directory of
    /// the configuration file]
    #[arg(long, value_name = "DIR")]
    operator_out: Option<PathBuf>,
    /// Certificate (PEM) of an outside authority, which may certify principals. Can be given
    /// several times; `keyward authority add` adds more later
    #[arg(long, value_name = "FILE")]
    outside_authority: Vec<PathBuf>,
}

/// The options of `keyward cluster join`.
#[derive(Args, Clone, Debug)]
pub struct JoinArgs {
    /// File with the invitation that `keyward cluster invite` printed; `-` is standard input. Do
    /// not pass the invitation itself: every user of this machine can read the arguments of a
    /// process
    #[arg(value_name = "FILE", default_value = "-")]
    invitation: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
    /// How long the node may take to catch up, in seconds
    #[arg(long, alias = "patience", default_value_t = 600, value_name = "SECONDS")]
    timeout: u64,
}

/// Writes a PEM file, which is removed again if the command fails.
fn write_pem(
    rollback: &mut FileRollback,
    path: &Path,
    label: &str,
    der: &[u8],
    mode: u32,
) -> Result<(), Failure> {
    pem::write(path, label, der, mode)?;
    rollback.created(path);
    Ok(())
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

/// Creates the configuration file from the options.
fn write_config(
    args: &NodeArgs,
    path: &Path,
    region: &Region,
    timers: TimerProfile,
) -> Result<(), Failure> {
    let address = args.address.clone().ok_or_else(|| {
        Failure::usage(format!("{} does not exist, and --address is missing", path.display()))
            .next("pass --address HOST:PORT, at which other nodes will reach this one")
    })?;
    let (host, port) = host_and_port(&address)
        .ok_or_else(|| Failure::usage(format!("--address is '{address}': expected HOST:PORT")))?;
    let listen = args.listen.unwrap_or_else(|| wildcard(host, port));
    let config = Config {
        node: NodeSection {
            id: None,
            region: region.clone(),
            listen,
            advertise: Some(address),
            drain_seconds: None,
            data: absolute(args.data.as_deref().unwrap_or(Path::new("/var/lib/keyward")))?,
        },
        tls: TlsSection {
            certificate: "node.pem".into(),
            private_key: "node.key".into(),
            authority: "ca.pem".into(),
            certificate_seconds: certificate_seconds(),
            names: Vec::new(),
        },
        root: RootSpec::File(FileOptions { path: "root.key".into() }),
        hsm: HsmSection::default(),
        audit: AuditSection::default(),
        aws: AwsSection::default(),
        proxy: Default::default(),
        limits: Default::default(),
        observe: ObserveSection { listen: args.observe, ..ObserveSection::default() },
        regions: RegionsSection::default(),
        timers,
        source: ConfigSource::default(),
    };
    let mut text = toml::to_string_pretty(&config).map_err(|e| Failure::new(e.to_string()))?;
    for name in LATER_SETTINGS {
        text = text.replace(&format!("\n{name} = "), &format!("\n# {name} = "));
    }
    let directory = path.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(directory)
        .and_then(|()| keyward_console::replace_file(path, text.as_bytes()))
        .map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))
}

fn absolute(path: &Path) -> Result<PathBuf, Failure> {
    std::path::absolute(path).map_err(|e| Failure::new(format!("{}: {e}", path.display())))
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
        .next(format!("change the file, or omit {flag}")))
}

/// Loads the configuration, or creates its file with these `timers`.
pub(crate) fn configure(
    args: &NodeArgs,
    region: &Region,
    timers: TimerProfile,
    rollback: &mut FileRollback,
) -> Result<Config, Failure> {
    let path = &absolute(&args.config)?;
    if !Config::exists(path) {
        write_config(args, path, region, timers)?;
        rollback.created(path);
    }
    let config = Config::load(path, &Overrides::default()).map_err(Failure::from_error)?;
    let node = &config.node;
    let address = config.address();
    check_option(path, ("--address", args.address.as_ref()), ("node.advertise", Some(&address)))?;
    check_option(path, ("--listen", args.listen.as_ref()), ("node.listen", Some(&node.listen)))?;
    let observe = config.observe.listen;
    check_option(path, ("--observe", args.observe.as_ref()), ("observe.listen", observe.as_ref()))?;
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

/// Loads the configuration, or creates its file. Fails if the data directory is not empty.
fn prepare(
    args: &NodeArgs,
    region: &Region,
    rollback: &mut FileRollback,
) -> Result<Config, Failure> {
    let config = configure(args, region, TimerProfile::Default, rollback)?;
    let (node, observe) = (&config.node, config.observe.listen);
    let set = node.data.display();
    let holds = match config.data_entries() {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Vec::new(),
        found => found.map_err(|e| Failure::new(format!("cannot read {set}: {e}")))?,
    };
    if !holds.is_empty() {
        return Err(Failure::new(format!(
            "{set} is not empty ({}): this machine has a node",
            holds.join(", ")
        ))
        .next(
            "`keyward server` starts it. If it is lost permanently, move the directory away and try \
             again",
        ));
    }
    // Checked now, because an invitation is used up even if the node then cannot start.
    for address in [Some(node.listen), observe].into_iter().flatten() {
        std::net::TcpListener::bind(address).map_err(|e| {
            Failure::new(format!("cannot listen on {address}: {e}; is another process using it?"))
        })?;
    }
    rollback.will_fill_data_directory(&config);
    rollback.will_create_root(&config.root);
    Ok(config)
}

/// Returns the host at which other nodes and clients reach the node.
pub fn host(config: &Config) -> String {
    let address = config.address();
    host_and_port(&address).map_or(address.as_str(), |(host, _)| host).to_owned()
}

/// Returns the endpoint of the node in this process, for a client on this machine.
fn local_endpoint(config: &Config) -> String {
    let mut address = config.node.listen;
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
        return address.to_string();
    }
    config.address()
}

/// Runs the node in this process until `work` is done, then stops it.
async fn with_running_node<T>(
    config: &Config,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let stop = Arc::new(tokio::sync::Notify::new());
    let stopped = Arc::clone(&stop);
    let node = server::run(config.clone(), server::RunMode::Setup, async move {
        tokio::select! {
            () = crate::shutdown_signal() => {}
            () = stopped.notified() => {}
        }
    });
    tokio::pin!(node);
    tokio::pin!(work);
    let result = tokio::select! {
        ended = &mut node => {
            return Err(ended.err().unwrap_or_else(|| Failure::new("the node was stopped")));
        }
        result = &mut work => result,
    };
    stop.notify_one();
    let ended = node.await;
    let value = result?;
    ended.map(|()| value)
}

/// Waits until the node at `address` accepts connections, for half a minute at most.
async fn wait_until_listening(address: &str) -> Result<(), Failure> {
    let end = RealEnv.boot_now() + START_TIMEOUT;
    while tokio::net::TcpStream::connect(address).await.is_err() {
        if RealEnv.boot_now() >= end {
            return Err(Failure::new(format!("the node does not respond at {address}")));
        }
        RealEnv.sleep(RETRY_INTERVAL / 4).await;
    }
    Ok(())
}

/// Creates a Region on this machine.
pub async fn init(args: InitArgs, format: Format) -> Result<(), Failure> {
    let mut rollback = FileRollback::default();
    let config = prepare(&args.node, &args.region, &mut rollback)?;
    for file in [&config.tls.certificate, &config.tls.private_key, &config.tls.authority] {
        if file.exists() {
            return Err(Failure::new(format!("{} already exists", file.display())).next(
                "a new Region needs files of its own: move those of the previous node away first",
            ));
        }
    }
    crate::observe::start_log(&ObserveSection {
        log: "warn,openraft=error".to_owned(),
        ..config.observe.clone()
    });
    let outside: Vec<Vec<u8>> = args
        .outside_authority
        .iter()
        .map(|file| pem::certificate(file))
        .collect::<Result<_, _>>()?;
    let operator: PrincipalArn = format!("arn:aws:iam::{}:user/{}", args.account, args.operator)
        .parse()
        .map_err(|e| Failure::usage(format!("--operator is {e}")))?;
    let config_path = absolute(&args.node.config)?;
    let directory = match &args.operator_out {
        Some(directory) => absolute(directory)?,
        None => config_path.parent().unwrap_or(Path::new("/")).to_owned(),
    };
    fs::create_dir_all(&directory)
        .map_err(|e| Failure::new(format!("cannot create {}: {e}", directory.display())))?;
    let (entropy, now) = (RealEnv.entropy(), Timestamp(RealEnv.wall_now_ms()));
    let authority =
        Authority::generate(args.region.as_str(), &*entropy, now).map_err(Failure::from_error)?;
    write_pem(&mut rollback, &config.tls.authority, "CERTIFICATE", authority.certificate(), 0o644)?;
    let (key, request) = signing_request().map_err(Failure::from_error)?;
    let mut hosts = vec![host(&config)];
    for local in ["localhost", "127.0.0.1", "::1"] {
        if !hosts.iter().any(|host| host == local) {
            hosts.push(local.to_owned());
        }
    }
    let node =
        authority.issue_node(&request, 1, &hosts, &*entropy, now).map_err(Failure::from_error)?;
    write_pem(&mut rollback, &config.tls.certificate, "CERTIFICATE", &node.certificate, 0o644)?;
    write_pem(&mut rollback, &config.tls.private_key, "PRIVATE KEY", &key, 0o600)?;
    let (operator_key, request) = signing_request().map_err(Failure::from_error)?;
    let issued = authority
        .issue(&request, &operator, OPERATOR_DAYS, &*entropy, now)
        .map_err(Failure::from_error)?;
    let (cert_path, key_path) = (directory.join("operator.pem"), directory.join("operator.key"));
    write_pem(&mut rollback, &cert_path, "CERTIFICATE", &issued.certificate, 0o644)?;
    write_pem(&mut rollback, &key_path, "PRIVATE KEY", &operator_key, 0o600)?;

    let initialize_region = async {
        let endpoint = local_endpoint(&config);
        wait_until_listening(&endpoint).await?;
        let client = Client::new(&ClientConfig {
            endpoints: vec![endpoint],
            authority: pem::encode("CERTIFICATE", authority.certificate()).as_bytes().to_vec(),
            certificate: pem::encode("CERTIFICATE", &issued.certificate).as_bytes().to_vec(),
            private_key: pem::encode("PRIVATE KEY", &operator_key).as_bytes().to_vec().into(),
            timeout: START_TIMEOUT,
        })?;
        let request = v1::InitializeRegionRequest {
            operator_arn: operator.to_string(),
            ca_certificate: authority.certificate().to_vec(),
            ca_private_key: authority.private_key().to_vec(),
            outside_authorities: outside,
            purpose: None,
        };
        let initialized =
            client
                .operator(Retry::IfUnsent, request, |mut c, r| async move {
                    c.initialize_region(r).await
                })
                .await?;
        Ok(initialized.region_id)
    };
    let region_id = with_running_node(&config, initialize_region).await?;
    rollback.commit();
    match format {
        Format::Json => print_fields(
            format,
            &[
                ("Region", json!(args.region.as_str())),
                ("RegionId", json!(region_id)),
                ("NodeId", json!(1)),
                ("Config", json!(config_path)),
                ("Ca", json!(config.tls.authority)),
                ("OperatorArn", json!(operator.to_string())),
                ("OperatorCert", json!(cert_path)),
                ("OperatorKey", json!(key_path)),
            ],
        ),
        Format::Table => outln!(
            "Region {} is created. The private key of its authority is sealed in the Region, and on no disk in clear.

  1. Start this node:         systemctl start keyward   (or: keyward server --config {})
  2. Connect as its operator: export KEYWARD_ENDPOINTS={} KEYWARD_CA={} \\
                                     KEYWARD_OPERATOR_CERT={} KEYWARD_OPERATOR_KEY={}
  3. Invite two more nodes:   keyward cluster invite    (then `keyward cluster join` on each machine)
  4. Create an administrator, who creates keys, and a user, who uses them:
       keyward principal create arn:aws:iam::{}:user/admin --kind administrator --out admin
       keyward principal create arn:aws:iam::{}:user/app --kind user --out app
       KEYWARD_CERT=admin.pem KEYWARD_KEY=admin.key keyward key create --alias alias/app
       echo hello | KEYWARD_CERT=app.pem KEYWARD_KEY=app.key keyward key encrypt alias/app",
            args.region,
            config_path.display(),
            config.address(),
            config.tls.authority.display(),
            cert_path.display(),
            key_path.display(),
            args.account,
            args.account,
        ),
    }
    Ok(())
}

/// Creates an invitation and prints it.
pub async fn invite(client: &Client, format: Format, seconds: u32) -> Result<(), Failure> {
    check_secret_output()?;
    let request = v1::InviteRequest { valid_seconds: Some(seconds) };
    let invited = client
        .operator(Retry::IfUnsent, request, |mut c, r| async move { c.invite(r).await })
        .await?;
    let (node, expires) = (invited.node_id, date(invited.expires.as_ref()));
    let invitation = encode_invitation(&invited);
    let if_lost = "the invitation is lost: run the command again for another one";
    match format {
        Format::Json => {
            let fields = [
                ("Token", json!(*invitation)),
                ("NodeId", json!(node)),
                ("Expires", json!(expires)),
            ];
            print_secret(&format_fields(format, &fields), if_lost)?;
        }
        // Only the invitation goes to standard output, so that it can be piped.
        Format::Table => {
            print_secret(&invitation, if_lost)?;
            errln!(
                "Node {node} can join once, until {expires}. Keep this line secret: whoever has it \
                 can join. On the other machine:\n  keyward cluster join --address HOST:PORT      \
                 (asks for the line)"
            );
        }
    }
    Ok(())
}

fn encode_invitation(invited: &v1::InviteResponse) -> zeroize::Zeroizing<String> {
    INVITATION.encode(&zeroize::Zeroizing::new(invited.encode_to_vec()))
}

fn decode_invitation(input: &Input) -> Result<v1::InviteResponse, Failure> {
    let decoded = INVITATION.decode(input).and_then(|message| {
        v1::InviteResponse::decode(&message[..])
            .map_err(|_| input.error("this is not a valid invitation: it cannot be decoded"))
    });
    decoded.map_err(|error| {
        Failure::from(error).next("pass the whole line that `keyward cluster invite` printed")
    })
}

/// Reads the invitation from a file, a pipe or a prompt, where other users cannot see it.
fn read_invitation(file: &Path) -> Result<Input, Failure> {
    if file.to_string_lossy().starts_with(INVITATION.prefix) {
        return Err(Failure::usage(
            "an invitation is a secret, but every user of this machine can read the arguments of a \
             process",
        )
        .next("omit it: `keyward cluster join` asks for it, or reads it from a pipe or a file"));
    }
    if file != Path::new("-") || !std::io::stdin().is_terminal() {
        return Ok(Input::argument(file, Kind::TOKEN)?);
    }
    crate::prompt::paste("Invitation", &|input| INVITATION.decode(input).is_ok())
}

/// Decides whether a joining node tries again to enter the Region.
#[derive(Default)]
struct EnterRetries {
    /// When the Region began to reject the node with `KMSInvalidStateException`.
    rejected_since: Option<Duration>,
}

impl EnterRetries {
    fn allows_retry(&mut self, error: &CallError, now: Duration) -> bool {
        // The node is still catching up, or the leader has just changed.
        if error.retryable || error.outcome_unknown {
            self.rejected_since = None;
            return true;
        }
        // The leader returns this code if it cannot reach this node yet, or while it adds another
        // one. It returns the same code if this node has a wrong clock or wrong timers. Waiting
        // does not help then, so the retries end after a while.
        error.code.as_deref() == Some(ErrorCode::KMSInvalidStateException.name())
            && now < *self.rejected_since.get_or_insert(now) + STATE_TIMEOUT
    }
}

/// Adds this machine as a node to the Region that invited it.
pub async fn join(args: JoinArgs, format: Format) -> Result<(), Failure> {
    let invited = decode_invitation(&read_invitation(&args.invitation)?)?;
    let now = Timestamp(RealEnv.wall_now_ms());
    let expires = invited.expires.map_or(0, |at| at.seconds * 1000);
    if expires <= now.0 {
        return Err(Failure::new("the invitation has expired, or this machine's clock is wrong")
            .next(
                "check `date`, or ask an operator for a new invitation (`keyward cluster invite`)",
            ));
    }
    let region: Region = invited
        .region
        .parse()
        .map_err(|e| Failure::new(format!("the invitation names an invalid Region: {e}")))?;
    let mut rollback = FileRollback::default();
    let config = prepare(&args.node, &region, &mut rollback)?;
    let tls = &config.tls;
    let knows_authority = tls.authority.exists()
        && pem::authorities(&tls.authority)?.contains(&invited.ca_certificate);
    // The data directory is empty, so existing files belong to a lost node. The Region may have
    // replaced its authority since that node joined.
    let mut aside = Vec::new();
    for file in [&tls.certificate, &tls.private_key] {
        aside.extend(rollback.move_aside(file)?);
    }
    if !knows_authority {
        aside.extend(rollback.move_aside(&tls.authority)?);
    }
    crate::observe::start_log(&ObserveSection {
        log: "warn,openraft=error".to_owned(),
        ..config.observe.clone()
    });
    if config.node.id.is_some_and(|id| id != invited.node_id) {
        return Err(Failure::new(format!(
            "{} has node.id = {}, but the invitation is for node {}",
            args.node.config.display(),
            config.node.id.unwrap_or_default(),
            invited.node_id
        ))
        .next("remove node.id: the certificate contains it"));
    }
    let client = Client::new(&ClientConfig {
        endpoints: invited.endpoints.clone(),
        authority: pem::encode("CERTIFICATE", &invited.ca_certificate).as_bytes().to_vec(),
        certificate: pem::encode("CERTIFICATE", &invited.certificate).as_bytes().to_vec(),
        private_key: pem::encode("PRIVATE KEY", &invited.private_key).as_bytes().to_vec().into(),
        timeout: Duration::from_secs(30),
    })?;
    let began = RealEnv.boot_now();
    let (key, request) = signing_request().map_err(Failure::from_error)?;
    write_pem(&mut rollback, &tls.private_key, "PRIVATE KEY", &key, 0o600)?;
    // Opened before the next call, which uses up the invitation.
    let certificate_file = NewFile::open(&tls.certificate, 0o644)?;
    let authority_file =
        (!knows_authority).then(|| NewFile::open(&tls.authority, 0o644)).transpose()?;
    let request = v1::JoinRequest {
        certificate_signing_request: request,
        address: config.address(),
        newest_region_version: keyward_state::RegionVersion::NEWEST.number().into(),
        ..v1::JoinRequest::default()
    };
    // The Region replaces its authority when a node is removed. The other nodes then need a moment
    // until they present certificates of the new authority, which the invitation contains.
    let end = began + AUTHORITY_TIMEOUT;
    let joined = loop {
        let request = request.clone();
        let joined =
            client.joining(Retry::IfUnsent, request, |mut c, r| async move { c.join(r).await });
        match joined.await {
            Err(error) if error.retryable && RealEnv.boot_now() < end => {
                RealEnv.sleep(RETRY_INTERVAL * 5).await;
            }
            joined => break joined,
        }
    };
    let joined = joined.map_err(|error| {
        Failure::from(error).next(format!(
            "the invitation names {}: check that one of them is running and belongs to the right \
             Region. An operator creates a new invitation with `keyward cluster invite`",
            invited.endpoints.join(", ")
        ))
    })?;
    if let Some(file) = authority_file {
        file.write(pem::encode("CERTIFICATE", &invited.ca_certificate).as_bytes())?;
        rollback.created(&tls.authority);
    }
    certificate_file.write(pem::encode("CERTIFICATE", &joined.certificate).as_bytes())?;
    rollback.created(&tls.certificate);
    errln!("node {} has its certificate; starting it and catching up", joined.node_id);
    let enter = async {
        wait_until_listening(&local_endpoint(&config)).await?;
        let end = RealEnv.boot_now() + Duration::from_secs(args.timeout);
        let (mut retries, mut shown) = (EnterRetries::default(), String::new());
        loop {
            let entered =
                client
                    .joining(Retry::Safe, v1::EnterRequest {}, |mut c, r| async move {
                        c.enter(r).await
                    })
                    .await;
            let Err(error) = entered else { return Ok(()) };
            let now = RealEnv.boot_now();
            if now >= end || !retries.allows_retry(&error, now) {
                return Err(Failure::from(error));
            }
            if error.message != shown {
                errln!("  {}", error.message);
                shown = error.message;
            }
            RealEnv.sleep(RETRY_INTERVAL * 5).await;
        }
    };
    let entered = with_running_node(&config, enter).await;
    if let Err(failure) = entered {
        return Err(failure.next(
            "the invitation is used up: ask an operator to check `keyward cluster status`, to \
             remove the node if it is there, and to invite it again",
        ));
    }
    rollback.commit();
    let config_path = absolute(&args.node.config)?;
    let took = (RealEnv.boot_now() - began).as_secs_f64();
    match format {
        Format::Json => print_fields(
            format,
            &[
                ("NodeId", json!(joined.node_id)),
                ("Region", json!(region.as_str())),
                ("Config", json!(config_path)),
                ("Seconds", json!(took)),
                ("MovedAside", json!(aside)),
            ],
        ),
        Format::Table => outln!(
            "This machine is node {} of Region {region} (after {took:.1} s). It has all data, but \
             does not vote yet.\n  Start it as a voter: systemctl start keyward   (or: keyward \
             server --config {})",
            joined.node_id,
            config_path.display(),
        ),
    }
    Ok(())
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

    #[test]
    fn a_joining_node_retries_by_the_code_of_the_error_and_not_by_its_words() {
        let error = |code: ErrorCode| CallError {
            code: Some(code.name().to_owned()),
            message: "any words".to_owned(),
            retryable: code.is_retryable(),
            outcome_unknown: false,
            throttle: None,
        };
        let (state, begin) = (error(ErrorCode::KMSInvalidStateException), Duration::from_secs(100));
        let mut retries = EnterRetries::default();
        assert!(retries.allows_retry(&state, begin));
        assert!(retries.allows_retry(&state, begin + STATE_TIMEOUT / 2));
        assert!(!retries.allows_retry(&state, begin + STATE_TIMEOUT));
        // The time begins again after another error.
        let late = error(ErrorCode::DependencyTimeoutException);
        assert!(retries.allows_retry(&late, begin + STATE_TIMEOUT * 2));
        assert!(retries.allows_retry(&state, begin + STATE_TIMEOUT * 2));
        assert!(!retries.allows_retry(&error(ErrorCode::AccessDeniedException), begin));
    }

    #[test]
    fn an_invitation_is_decoded_whole_or_rejected() {
        let invited = v1::InviteResponse {
            region: "eu-west-1".to_owned(),
            node_id: 4,
            endpoints: vec!["kms-1:7100".to_owned()],
            ca_certificate: vec![1; 400],
            certificate: vec![2; 500],
            private_key: vec![3; 138],
            ..v1::InviteResponse::default()
        };
        let token = encode_invitation(&invited);
        let decode_invitation =
            |text: &str| decode_invitation(&Input::memory("f", text.as_bytes(), Kind::TOKEN)?);
        assert_eq!(decode_invitation(&format!("  {}\n", *token)).unwrap(), invited);
        for end in 0..token.len() {
            assert!(decode_invitation(&token[..end]).is_err(), "cut at {end}");
        }
        let mut changed = token.as_bytes().to_vec();
        let middle = changed.len() / 2;
        changed[middle] = if changed[middle] == b'A' { b'B' } else { b'A' };
        assert!(decode_invitation(std::str::from_utf8(&changed).unwrap()).is_err());
    }

    #[test]
    fn fuzz_invitation() {
        let invited = v1::InviteResponse {
            region: "eu-west-1".to_owned(),
            node_id: 4,
            endpoints: vec!["kms-1:7100".to_owned()],
            certificate: vec![2; 50],
            ..v1::InviteResponse::default()
        };
        let sample = encode_invitation(&invited).as_bytes().to_vec();
        crate::fuzz::fuzz(&[sample], |bytes| {
            if let Ok(input) = Input::memory("f", bytes, Kind::TOKEN) {
                let _ = decode_invitation(&input);
            }
        });
    }
}
