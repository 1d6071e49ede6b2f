//! `keyward dev`: Regions on this machine. A single node runs in this process. Several nodes run as
//! processes of their own, under a supervisor. The data is kept for the next start.
//!
//! # Files
//! * `region.rs` creates the files of a Region, and `fleet.rs` supervises its processes. `node.rs`
//!   is one such process. `node_binary.rs` chooses another binary for it.
//! * `regions.rs` links several Regions through `proxy.rs`. `s3.rs` adds S3 servers.
//! * `fault.rs` injects faults.
//! * `demo.rs` and `demo_regions.rs` are the demos.

mod demo;
mod demo_regions;
mod fault;
mod fleet;
mod node;
mod node_binary;
mod proxy;
mod region;
mod regions;
mod s3;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Subcommand;
use keyward_authority::Authority;
use keyward_client::Retry;
use keyward_console::output::{self, print_done, print_line};
use keyward_console::{ConnectArgs, Failure};
use keyward_env::{Env, LocalBoxFuture, RealEnv};
use keyward_model::{AccountId, Region};
use keyward_node::{Config, Overrides, RunMode, shutdown_signal};
use keyward_proto::v1;
use tokio::signal::unix::{SignalKind, signal};

use fleet::Fleet;
use region::io_failure;
use s3::S3Servers;

pub use fault::{FaultCommand, check as check_fault};
pub use proxy::{LinkCondition, forward_link};
pub use region::{DevRegion, DevRegionConfig, http_get};
pub use regions::{DevRegions, REGIONS_MAX};

/// The maximum number of nodes of a development Region.
const NODES_MAX: u16 = 9;
/// How long a Region may take until it serves.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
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
        #[arg(long, default_value = "eu-west-1")]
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
        #[arg(long, default_value = "111122223333")]
        account: AccountId,
        /// The options for S3
        #[command(flatten)]
        s3: s3::S3Args,
    },
    /// Print the environment variables that connect other commands to a Region of `dev up`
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
        DevCommand::Clock(ClockCommand::Advance { by }) => {
            let request = v1::AdvanceClockRequest { milliseconds: by };
            let moved =
                connect
                    .operator()?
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
            s3,
        } if !regions.is_empty() || regions::DevRegions::is_in(&data) => {
            let (nodes, port_base) = node_count_and_ports(&data, nodes, port_base)?;
            let dev_regions = if regions.is_empty() {
                regions::DevRegions::open(&data)?
            } else {
                regions::DevRegions {
                    aws_like_delays,
                    trust_keys,
                    root_grace_seconds: root_grace,
                    ..regions::configure(&regions, account, nodes, port_base)?
                }
            };
            regions::up(dev_regions, &data, S3Servers::new(&s3, &data)?).await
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
            s3,
        } => {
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
            up(config, &data, S3Servers::new(&s3, &data)?).await
        }
        DevCommand::Fault { data, command } => fault::run(&data, command, connect.output),
        DevCommand::Env { data, region } => {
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

/// Returns the number of nodes and the first port: those of an existing Region in the directory, or
/// the requested ones. Fails if an option contradicts the existing Region.
fn node_count_and_ports(
    directory: &Path,
    nodes: Option<u16>,
    port_base: Option<u16>,
) -> Result<(u16, u16), Failure> {
    let (kept_nodes, kept_ports) = if regions::DevRegions::is_in(directory) {
        let dev_regions = regions::DevRegions::open(directory)?;
        (dev_regions.nodes, dev_regions.port_base)
    } else if directory.join("dev.json").exists() {
        let config = DevRegion::open(directory)?.config;
        (config.nodes, config.port_base)
    } else {
        return Ok((nodes.unwrap_or(1), port_base.unwrap_or(7100)));
    };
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

async fn up(config: DevRegionConfig, directory: &Path, mut s3: S3Servers) -> Result<(), Failure> {
    let began = RealEnv.boot_now();
    let (mut dev_region, authority) = if directory.join("dev.json").exists() {
        let dev_region = DevRegion::open(directory)?;
        dev_region.config.check_ports()?;
        s3.check_port(&dev_region.config)?;
        (dev_region, None)
    } else {
        config.check_ports()?;
        s3.check_port(&config)?;
        let (dev_region, authority) = DevRegion::create(directory, config)?;
        (dev_region, Some(authority))
    };
    if dev_region.config.nodes == 1 {
        up_one(&mut dev_region, authority, &mut s3, began).await
    } else {
        up_many(&mut dev_region, authority, &mut s3, began).await
    }
}

/// Creates the Region if it is new, waits until all nodes serve, and prints how to use it.
async fn bring_up(
    dev_region: &mut DevRegion,
    authority: Option<Authority>,
    s3: &mut S3Servers,
    began: Duration,
) -> Result<(), Failure> {
    if let Some(authority) = authority {
        dev_region.bootstrap(&authority).await?;
    }
    dev_region.wait_serving(RealEnv.boot_now() + READY_TIMEOUT).await?;
    s3.start(std::slice::from_ref(dev_region)).await?;
    let took = RealEnv.boot_now() - began;
    print_status(&format!(
        "Region {} is up: {} node(s), ready in {:.1} s\n  gRPC    {}\n  AWS     {}{}\n  health  \
         http://127.0.0.1:{}/readyz\n\nIn another terminal:\n  eval \"$(keyward dev env --data \
         {})\"\n  keyward key create --alias alias/demo\n  aws kms list-aliases\n\nCtrl-C stops \
         it; the data is kept.",
        dev_region.config.region,
        dev_region.config.nodes,
        took.as_secs_f64(),
        dev_region.endpoints().join(" "),
        dev_region.aws_endpoint(1),
        s3.url(&dev_region.config).map(|url| format!("\n  S3      {url}")).unwrap_or_default(),
        dev_region.config.port_base + 1 + OBSERVE_OFFSET,
        dev_region.directory.display(),
    ));
    Ok(())
}

async fn up_one(
    dev_region: &mut DevRegion,
    authority: Option<Authority>,
    s3: &mut S3Servers,
    began: Duration,
) -> Result<(), Failure> {
    let overrides =
        Overrides { log: Some("warn,openraft=error".to_owned()), ..Overrides::default() };
    let config =
        Config::load(&dev_region.config_path(1), &overrides).map_err(Failure::from_error)?;
    keyward_node::start_log(&config.observe);
    let stop = Arc::new(tokio::sync::Notify::new());
    let stopped = Arc::clone(&stop);
    // SIGHUP reloads a service. This node ends with its terminal instead.
    let mut hangup = signal(SignalKind::hangup()).map_err(|e| Failure::new(e.to_string()))?;
    let node = keyward_node::run(config, RunMode::Serve, async move {
        tokio::select! {
            () = shutdown_signal() => {}
            _ = hangup.recv() => {}
            () = stopped.notified() => {}
        }
    });
    tokio::pin!(node);
    let supervisor = async {
        bring_up(dev_region, authority, s3, began).await?;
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
    authority: Option<Authority>,
    s3: &mut S3Servers,
    began: Duration,
) -> Result<(), Failure> {
    let mut fleet = Fleet::new(dev_region)?;
    let result = tokio::select! {
        () = shutdown_signal() => Ok(()),
        result = async {
            fleet.start_all().await?;
            bring_up(dev_region, authority, s3, began).await?;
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
