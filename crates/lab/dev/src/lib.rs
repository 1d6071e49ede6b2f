//! `keyward dev`: Regions on this machine. Nodes run as processes of their own, under a
//! supervisor. The data is kept for the next start.
//!
//! # Files
//! * `up.rs` prepares a start, and `start.rs` has its steps. `supervisor.rs` runs it.
//! * `seed.rs` creates chosen keys, and `baseline.rs` keeps the files for a reset.
//! * `directory.rs` guards the directory. `region.rs` creates the files of a Region, and
//!   `bootstrap.rs` the Region itself, with `retry.rs`. `allow.rs` says what its nodes may call.
//! * `fleet.rs` supervises its processes. `node.rs` is one such process. `node_binary.rs` chooses
//!   another binary for it.
//! * `publish.rs` (with `router.rs`) serves clients beyond this machine, and `control.rs` their tests.
//!   `ui.rs` starts the web console.
//! * `regions.rs` describes the Regions, and `proxy.rs` links them. `s3.rs` adds S3 servers.
//! * `fault.rs` injects faults.
//! * `demo.rs` and `demo_regions.rs` are the demos.

mod allow;
mod baseline;
mod bootstrap;
mod control;
mod demo;
mod demo_regions;
mod directory;
mod fault;
mod fleet;
#[cfg(test)]
#[path = "../../../../tests/support/fuzz.rs"]
mod fuzz;
mod node;
mod node_binary;
mod proxy;
mod publish;
mod region;
mod regions;
mod retry;
mod router;
mod s3;
mod seed;
mod start;
mod supervisor;
mod ui;
mod up;
mod variables;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use keyward_client::{Client, Retry};
use keyward_env::{Env, LocalBoxFuture, RealEnv};
use keyward_proto::v1;
use keyward_terminal::output::{self, print_done, print_line};
use keyward_terminal::{ConnectArgs, Failure};

use fleet::Fleet;
use region::io_failure;

pub use fault::{FaultCommand, check as check_fault};
pub use proxy::{LinkCondition, forward_link};
pub use region::{DevRegion, DevRegionConfig, http_get};
pub use regions::{DevRegions, REGIONS_MAX};

/// What `dev up --regions` prints once it is ready. The processes that start it wait for this mark.
pub const REGIONS_READY: &str = "Regions are up and linked";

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
/// The distance from a node's gRPC port to its port for KMIP.
const KMIP_OFFSET: u16 = 10;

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
  keyward dev up --seed seed.toml     with the same keys in every new directory
  eval \"$(keyward dev env)\"           in another terminal: connects the other commands")]
    Up(Box<up::UpArgs>),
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
        /// Use the credentials of this principal of the seed [default: the user `dev`]
        #[arg(long, value_name = "NAME")]
        principal: Option<String>,
    },
    /// Inject faults into the Regions of `dev up`: cut links, kill nodes, fill disks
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
    /// Return to the state after the first start, and lose all later keys. Ports and credentials stay
    #[command(after_help = "Example:\n  keyward dev up --seed seed.toml &\n  keyward dev reset")]
    Reset {
        /// Directory of a `dev up` that had --seed or --control at its first start
        #[arg(long, default_value = "keyward-dev", value_name = "DIR")]
        data: PathBuf,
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
        /// Directory of `dev up`, for all its Regions [default: the Region of the connection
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
            let operators = match data {
                Some(data) => operators(&data)?,
                None => vec![connect.operator()?],
            };
            advance_clocks(&operators, by).await.map(|done| print_done(connect.output, &done))
        }
        DevCommand::Up(args) => Box::pin(up::run(*args)).await,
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
        DevCommand::Fault { data, command: FaultCommand::List } => {
            print_line(&format!("{:#}", fault::list(&data)?));
            Ok(())
        }
        DevCommand::Fault { data, command } => {
            fault::run(&data, command).await.map(|done| print_done(connect.output, &done))
        }
        DevCommand::Reset { data } => {
            fault::reset(&data).await.map(|done| print_done(connect.output, &done))
        }
        DevCommand::Env { data, region, principal } => {
            variables::print(&data, region, principal, connect.output).await
        }
        DevCommand::Node(args) => node::run(args).await,
        DevCommand::S3Server(args) => Err(s3::exec(&args)),
        DevCommand::DemoRegions { port_base } => demo_regions::run(port_base).await,
        DevCommand::Demo { data, port_base, file } => demo::run(data, port_base, file).await,
    }
}

/// Fails unless a `dev up` runs in the directory, and all its Regions serve.
async fn check_ready(data: &Path) -> Result<(), Failure> {
    directory::require_running(data)?;
    if directory::is_starting(data) {
        return Err(directory::incomplete(data));
    }
    for region in DevRegions::open(data)?.all(data)? {
        region.wait_serving(Duration::ZERO).await?;
    }
    Ok(())
}

/// Returns a client of the operator for each Region in a directory.
fn operators(data: &Path) -> Result<Vec<Client>, Failure> {
    let regions = DevRegions::open(data)?.all(data)?;
    regions.iter().map(|region| region.client("operator", &[], READY_TIMEOUT)).collect()
}

async fn advance_clocks(operators: &[Client], milliseconds: i64) -> Result<String, Failure> {
    let mut hours = 0;
    for operator in operators {
        let request = v1::AdvanceClockRequest { milliseconds };
        let moved = operator
            .operator(Retry::IfUnsent, request, |mut c, r| async move { c.advance_clock(r).await });
        hours = moved.await?.offset_milliseconds / 3_600_000;
    }
    Ok(format!("the Region's clock is {hours} h ahead of real time"))
}
