//! `keyward dev`: Regions on this machine. A single node runs in this process. Several nodes run as
//! processes of their own, under a supervisor. The data is kept for the next start.
//!
//! # Files
//! * `directory.rs` guards the directory. `region.rs` creates the files of a Region, and
//!   `bootstrap.rs` the Region itself, with `retry.rs`. `allow.rs` says what its nodes may call.
//! * `fleet.rs` supervises its processes. `node.rs` is one such process. `node_binary.rs` chooses
//!   another binary for it.
//! * `publish.rs` serves clients beyond this machine. `ui.rs` starts the web console.
//! * `regions.rs` links several Regions through `proxy.rs`. `s3.rs` adds S3 servers.
//! * `fault.rs` injects faults.
//! * `demo.rs` and `demo_regions.rs` are the demos.

mod allow;
mod bootstrap;
mod demo;
mod demo_regions;
mod directory;
mod fault;
mod fleet;
mod node;
mod node_binary;
mod proxy;
mod publish;
mod region;
mod regions;
mod retry;
mod s3;
mod ui;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Subcommand;
use keyward_authority::Authority;
use keyward_client::Retry;
use keyward_env::{Env, LocalBoxFuture, RealEnv};
use keyward_model::{AccountId, Region};
use keyward_node::{Config, Overrides, shutdown_signal};
use keyward_proto::v1;
use keyward_terminal::output::{self, print_done, print_line};
use keyward_terminal::{ConnectArgs, Failure};
use tokio::signal::unix::{SignalKind, signal};

use allow::{AllowArgs, Allowed};
use directory::Claim;
use fleet::Fleet;
use publish::{PublishArgs, Published};
use region::io_failure;
use s3::S3Servers;
use ui::ConsoleArgs;

pub use fault::{FaultCommand, check as check_fault};
pub use proxy::{LinkCondition, forward_link};
pub use region::{DevRegion, DevRegionConfig, http_get};
pub use regions::{DevRegions, REGIONS_MAX};

/// The maximum number of nodes of a development Region.
const NODES_MAX: u16 = 9;
/// How long a Region may take for a step of its start, even on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval between checks of a node that is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
/// The delay before a node that has exited is started again.
const RESTART_DELAY: Duration = Duration::from_secs(3);
/// The distance from a node's gRPC port to its port for health and metrics.
const OBSERVE_OFFSET: u16 = 100;
/// The distance from a node's gRPC port to its port for AWS's protocols.
const AWS_OFFSET: u16 = 110;

/// The commands of `keyward dev`.
#[derive(Subcommand)]
pub enum DevCommand {
    /// Start a Region on this machine; Ctrl-C stops it and keeps its data
    #[command(after_help = "Examples:
  keyward dev up                      one node, in ./keyward-dev
  keyward dev up --nodes 3            three nodes, each in a process of its own
  keyward dev up --s3                 with an S3 server that encrypts with Keyward
  keyward dev up --regions us-east-1,eu-west-1,ap-southeast-2 --nodes 3
                                      three linked Regions of three nodes each
  keyward dev up --listen 127.0.0.1:4599 --fixed-credentials
                                      for SDKs with the access key test and the secret test
  eval \"$(keyward dev env)\"           in another terminal: connects the other commands")]
    Up {
        /// Number of nodes [default: 1, or as in an existing directory]
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
        nodes: Option<u16>,
        /// Directory for the configuration and the data of all nodes
        #[arg(long, default_value = "keyward-dev", value_name = "DIR")]
        data: PathBuf,
        /// Node N listens on this port + N [default: 7100, or as in an existing directory]
        #[arg(long, value_parser = clap::value_parser!(u16).range(1024..=65000))]
        port_base: Option<u16>,
        /// Name of the Region
        #[arg(long, env = "KEYWARD_DEV_REGION", default_value = "eu-west-1")]
        region: Region,
        /// Names of several Regions, which are linked with each other
        #[arg(
            long,
            value_delimiter = ',',
            value_name = "REGION,REGION",
            conflicts_with = "region"
        )]
        regions: Vec<Region>,
        /// Delay changes from other Regions roughly as AWS KMS does: 120 s for a new replica, 60 s
        /// for a moved primary, 5 s for all other changes
        #[arg(long, requires = "regions")]
        aws_like_delays: bool,
        /// Link the Regions narrowly: for the account of --account, and for these keys [default: wide
        /// links]
        #[arg(long, requires = "regions", value_parser = ["replicated", "all"])]
        trust_keys: Option<String>,
        /// How long nodes can use unsealed keys after their roots became unavailable, in seconds
        /// [default: 3600]
        #[arg(long, requires = "regions", value_parser = clap::value_parser!(u64).range(1..=86_400))]
        root_grace: Option<u64>,
        /// Account id of the principals that are created
        #[arg(long, env = "KEYWARD_DEV_ACCOUNT", default_value = "111122223333")]
        account: AccountId,
        /// The options for issuers and custom key stores
        #[command(flatten)]
        allow: Box<AllowArgs>,
        /// The options for S3
        #[command(flatten)]
        s3: s3::S3Args,
        /// The options for clients that cannot use `dev env`
        #[command(flatten)]
        publish: PublishArgs,
        /// The options for the web console
        #[command(flatten)]
        ui: ConsoleArgs,
    },
    /// Exit with status 0 if the Regions of `dev up` serve calls: a health check for containers
    #[command(after_help = "Example:\n  keyward dev up &\n  keyward dev ready --wait 60")]
    Ready {
        /// Directory of `dev up`
        #[arg(long, default_value = "keyward-dev", value_name = "DIR")]
        data: PathBuf,
        /// How long to wait for that
        #[arg(long, default_value_t = 0, value_name = "SECONDS")]
        wait: u16,
    },
    /// Print the environment variables that connect other commands to a Region of `dev up`.
    /// Waits while that is starting
    Env {
        /// Directory of `dev up`
        #[arg(long, default_value = "keyward-dev", value_name = "DIR")]
        data: PathBuf,
        /// Region to connect to, if there are several [default: the first]
        #[arg(long)]
        region: Option<String>,
    },
    /// Inject faults into Regions of `dev up --regions`: cut links, kill nodes, fill disks
    #[command(
        after_help = "The S3 server of `dev up --s3` stops with its Region: after kill, down, lose, restart or pause of all nodes.
It keeps its objects. Other faults only affect the nodes."
    )]
    Fault {
        /// Directory of `dev up`
        #[arg(long, global = true, default_value = "keyward-dev", value_name = "DIR")]
        data: PathBuf,
        /// The fault
        #[command(subcommand)]
        command: fault::FaultCommand,
    },
    /// Move the Region's clock ahead, to test waiting periods and rotations
    #[command(subcommand)]
    Clock(ClockCommand),
    /// Run a node of a development Region. Only `dev up` calls this
    #[command(hide = true)]
    Node(node::NodeArgs),
    /// Run the S3 server of a development Region. Only `dev up` calls this
    #[command(hide = true)]
    S3Server(s3::ExecArgs),
    /// Demonstrate the loss of a Region: decrypt elsewhere, promote a replica, bring the Region
    /// back
    DemoRegions {
        /// Node N of the first Region listens on this port + N; the other Regions use the ports
        /// above
        #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1024..=60000))]
        port_base: u16,
    },
    /// Demonstrate a Region of three nodes: encrypt a file, kill the leader, disable a key, restart
    /// all
    Demo {
        /// Directory for the demo's files [default: a new temporary directory]
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
        /// Node N listens on this port + N
        #[arg(long, default_value_t = 7300, value_parser = clap::value_parser!(u16).range(1024..=65000))]
        port_base: u16,
        /// File to encrypt, at least 64 MiB [default: this program, repeated]
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
}

/// The commands of `keyward dev clock`.
#[derive(Subcommand)]
pub enum ClockCommand {
    /// Move the clock ahead. It never goes back, and the audit trail has a record of the change
    #[command(after_help = "Example:\n  keyward dev clock advance 8d")]
    Advance {
        /// Period, such as 90s, 30m, 12h or 8d
        #[arg(value_parser = parse_period)]
        by: i64,
        /// Directory of `dev up`, with a single Region [default: the Region of the connection
        /// options]
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
    },
}

/// Parses a period such as `8d`. Returns milliseconds.
fn parse_period(text: &str) -> Result<i64, String> {
    let max = Duration::from_millis(i64::MAX.unsigned_abs());
    let period = keyward_load::parse_duration_up_to(text, max).map_err(|e| e.to_string())?;
    Ok(i64::try_from(period.as_millis()).unwrap_or(i64::MAX))
}

/// Prints a line to standard output. Ignores errors, so that the supervisor continues when nobody
/// reads its output.
fn print_status(line: &str) {
    let _ = output::write(format!("{line}\n").as_bytes());
}

/// Runs a command.
pub fn run(command: DevCommand, connect: &ConnectArgs) -> LocalBoxFuture<'_, Result<(), Failure>> {
    Box::pin(dispatch(command, connect))
}

async fn dispatch(command: DevCommand, connect: &ConnectArgs) -> Result<(), Failure> {
    match command {
        DevCommand::Clock(ClockCommand::Advance { by, data }) => {
            let operator = match data {
                Some(data) => DevRegion::open(&data)?.client("operator", &[], READY_TIMEOUT)?,
                None => connect.operator()?,
            };
            let request = v1::AdvanceClockRequest { milliseconds: by };
            let moved =
                operator
                    .operator(Retry::IfUnsent, request, |mut c, r| async move {
                        c.advance_clock(r).await
                    })
                    .await?;
            let hours = moved.offset_milliseconds / 3_600_000;
            print_done(
                connect.output,
                &format!("the Region's clock is {hours} h ahead of real time"),
            );
            Ok(())
        }
        DevCommand::Up {
            nodes,
            data,
            port_base,
            region: _,
            regions,
            account,
            aws_like_delays,
            trust_keys,
            root_grace,
            allow,
            s3,
            publish,
            ui,
        } if !regions.is_empty() || regions::DevRegions::is_in(&data) => {
            directory::reject_production(&data)?;
            if publish.is_used() {
                let message = "--listen and --fixed-credentials are for a single Region";
                return Err(Failure::usage(message).next("choose another directory with --data"));
            }
            let (nodes, port_base) = node_count_and_ports(&data, nodes, port_base)?;
            let dev_regions = if regions.is_empty() {
                regions::DevRegions { nodes, port_base, ..regions::DevRegions::open(&data)? }
            } else {
                regions::DevRegions {
                    aws_like_delays,
                    trust_keys,
                    root_grace_seconds: root_grace,
                    ..regions::configure(&regions, account, nodes, port_base)?
                }
            };
            let s3 = S3Servers::new(&s3, &data)?;
            regions::up(dev_regions, &data, s3, ui, &allow.settings()?).await
        }
        DevCommand::Up {
            nodes,
            data,
            port_base,
            region,
            regions: _,
            account,
            aws_like_delays: _,
            trust_keys: _,
            root_grace: _,
            allow,
            s3,
            publish,
            ui,
        } => {
            directory::reject_production(&data)?;
            let (nodes, port_base) = node_count_and_ports(&data, nodes, port_base)?;
            let config = DevRegionConfig {
                region,
                account,
                nodes,
                port_base,
                aws_like_delays: false,
                root_grace_seconds: None,
                ready: false,
            };
            up(config, &data, S3Servers::new(&s3, &data)?, &publish, ui, &allow.settings()?).await
        }
        DevCommand::Ready { data, wait } => {
            let end = RealEnv.boot_now() + Duration::from_secs(wait.into());
            while let Err(failure) = check_ready(&data).await {
                if RealEnv.boot_now() >= end {
                    return Err(failure);
                }
                RealEnv.sleep(POLL_INTERVAL).await;
            }
            print_done(connect.output, "ready");
            Ok(())
        }
        DevCommand::Fault { data, command } => fault::run(&data, command, connect.output).await,
        DevCommand::Env { data, region } => {
            directory::wait_for_start(&data).await;
            let dev_region = if regions::DevRegions::is_in(&data) {
                let dev_regions = regions::DevRegions::open(&data)?;
                let region = region.as_ref().unwrap_or(&dev_regions.regions[0]);
                dev_regions.region(&data, region)?
            } else {
                DevRegion::open(&data)?
            };
            let s3 = s3::environment(&data, &dev_region.config)?;
            print_line(dev_region.exports(s3)?.trim_end());
            Ok(())
        }
        DevCommand::Node(args) => node::run(args).await,
        DevCommand::S3Server(args) => Err(s3::exec(&args)),
        DevCommand::DemoRegions { port_base } => demo_regions::run(port_base).await,
        DevCommand::Demo { data, port_base, file } => demo::run(data, port_base, file).await,
    }
}

/// Fails unless a `dev up` runs in the directory, and all its Regions serve.
async fn check_ready(data: &Path) -> Result<(), Failure> {
    if !directory::is_running(data) {
        return Err(Failure::new(format!("no `keyward dev up` runs in {}", data.display()))
            .next(format!("keyward dev up --data {}", data.display())));
    }
    if directory::is_starting(data) {
        return Err(directory::incomplete(data));
    }
    if !DevRegions::is_in(data) {
        return DevRegion::open(data)?.wait_serving(Duration::ZERO).await;
    }
    let regions = DevRegions::open(data)?;
    for name in &regions.regions {
        regions.region(data, name)?.wait_serving(Duration::ZERO).await?;
    }
    Ok(())
}

/// Returns the number of nodes and the first port: those of an existing Region in the directory, or
/// the requested ones. Fails if an option contradicts the existing Region.
fn node_count_and_ports(
    directory: &Path,
    nodes: Option<u16>,
    port_base: Option<u16>,
) -> Result<(u16, u16), Failure> {
    let (kept_nodes, kept_ports, is_complete) = if regions::DevRegions::is_in(directory) {
        let dev_regions = regions::DevRegions::open(directory)?;
        (dev_regions.nodes, dev_regions.port_base, dev_regions.ready)
    } else if directory.join("dev.json").exists() {
        let config = DevRegion::read(directory)?.config;
        (config.nodes, config.port_base, config.ready)
    } else {
        return Ok((nodes.unwrap_or(1), port_base.unwrap_or(7100)));
    };
    if !is_complete {
        return Ok((nodes.unwrap_or(kept_nodes), port_base.unwrap_or(kept_ports)));
    }
    for (flag, requested, kept) in
        [("--nodes", nodes, kept_nodes), ("--port-base", port_base, kept_ports)]
    {
        if requested.is_some_and(|requested| requested != kept) {
            return Err(Failure::usage(format!(
                "{} holds a development Region that was created with {flag} {kept}",
                directory.display()
            ))
            .next(format!("omit {flag}, or choose another directory with --data")));
        }
    }
    Ok((kept_nodes, kept_ports))
}

async fn up(
    config: DevRegionConfig,
    directory: &Path,
    mut s3: S3Servers,
    publish: &PublishArgs,
    ui: ConsoleArgs,
    allowed: &Allowed,
) -> Result<(), Failure> {
    let began = RealEnv.boot_now();
    // As process 1 of a container, this process would miss a signal that it does not handle yet.
    let shutdown = shutdown_signal();
    config.check_ports()?;
    s3.check_port(&config)?;
    let published = publish.bind(&config).await?;
    let claim = Claim::take(directory).await?;
    let existing = directory.join("dev.json").exists().then(|| DevRegion::read(directory));
    let (mut dev_region, authority) = match existing.transpose()? {
        Some(dev_region) if dev_region.config.ready => (dev_region, None),
        interrupted => {
            interrupted.iter().try_for_each(DevRegion::discard)?;
            let (dev_region, authority) = DevRegion::create(directory, config)?;
            (dev_region, Some(authority))
        }
    };
    dev_region.allow(allowed)?;
    let start = Start { began, claim, authority, published, ui };
    if dev_region.config.nodes == 1 {
        up_one(&mut dev_region, start, &mut s3, shutdown).await
    } else {
        up_many(&mut dev_region, start, &mut s3, shutdown).await
    }
}

/// A start of a single Region.
struct Start {
    began: Duration,
    claim: Claim,
    /// The authority of a Region that has yet to be created.
    authority: Option<Authority>,
    published: Published,
    ui: ConsoleArgs,
}

/// Creates the Region if it is new, waits until all nodes serve, and prints how to use it.
async fn bring_up(
    dev_region: &mut DevRegion,
    start: &mut Start,
    s3: &mut S3Servers,
) -> Result<(), Failure> {
    if let Some(authority) = start.authority.take() {
        dev_region.bootstrap(&authority).await?;
    }
    dev_region.wait_serving(RealEnv.boot_now() + READY_TIMEOUT).await?;
    dev_region.wait_certificates().await?;
    s3.start(std::slice::from_ref(dev_region)).await?;
    let consoles = start.ui.start(std::slice::from_ref(dev_region)).await?;
    start.published.open(dev_region);
    start.claim.set_started();
    let (took, node) = (RealEnv.boot_now() - start.began, dev_region.first_member());
    print_status(&format!(
        "Region {} is up: {} node(s), ready in {:.1} s\n  gRPC    {}\n  AWS     {}{}\n  health  \
         http://{}/readyz\n\n{consoles}In another terminal:\n  eval \"$(keyward dev env --data {})\"\n  \
         keyward key create --alias alias/demo\n  aws kms list-aliases\n\nCtrl-C stops it; the \
         data is kept.",
        dev_region.config.region,
        dev_region.endpoints().len(),
        took.as_secs_f64(),
        dev_region.endpoints().join(" "),
        dev_region.aws_endpoint(node),
        s3.url(&dev_region.config).map(|url| format!("\n  S3      {url}")).unwrap_or_default(),
        dev_region.observe_endpoint(node),
        dev_region.directory.display(),
    ));
    Ok(())
}

async fn up_one(
    dev_region: &mut DevRegion,
    mut start: Start,
    s3: &mut S3Servers,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), Failure> {
    let overrides =
        Overrides { log: Some("warn,openraft=error".to_owned()), ..Overrides::default() };
    let config =
        Config::load_file(&dev_region.config_path(1), &overrides).map_err(Failure::from_error)?;
    keyward_node::start_log(&config.observe);
    let stop = Arc::new(tokio::sync::Notify::new());
    let stopped = Arc::clone(&stop);
    // SIGHUP reloads a service. This node ends with its terminal instead.
    let mut hangup = signal(SignalKind::hangup()).map_err(|e| Failure::new(e.to_string()))?;
    let development = dev_region.development(start.published.fixed_credentials)?;
    let stopping = Box::pin(async move {
        tokio::select! {
            () = shutdown => {}
            _ = hangup.recv() => {}
            () = stopped.notified() => {}
        }
    });
    let mut node = keyward_node::run_for_development(config, development, stopping);
    let supervisor = async {
        bring_up(dev_region, &mut start, s3).await?;
        Err::<(), _>(s3.supervise().await)
    };
    let result = tokio::select! {
        // The node could not start, or was stopped.
        ended = &mut node => ended,
        failed = supervisor => {
            stop.notify_one();
            failed.and(node.await)
        }
    };
    s3.stop().await;
    result
}

async fn up_many(
    dev_region: &mut DevRegion,
    mut start: Start,
    s3: &mut S3Servers,
    shutdown: impl Future<Output = ()>,
) -> Result<(), Failure> {
    let mut fleet = Fleet::new(dev_region)?;
    fleet.fixed_credentials = start.published.fixed_credentials;
    let result = tokio::select! {
        () = shutdown => Ok(()),
        result = async {
            fleet.start_all().await?;
            bring_up(dev_region, &mut start, s3).await?;
            tokio::select! {
                failure = fleet.supervise() => Err(failure),
                failure = s3.supervise() => Err(failure),
            }
        } => result,
    };
    print_status("stopping");
    s3.stop().await;
    fleet.stop_all().await;
    result
}
