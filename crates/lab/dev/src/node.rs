//! `keyward dev node`: a node of a development Region, in a process of its own. Its
//! supervisor writes faults to files, and the node applies them to itself: the offset of the wall
//! clock (`keyward dev fault skew`), and the nodes that are cut off from the rest of the Region
//! (`keyward dev fault isolate`). Full disks need no code here: the supervisor sets the process's
//! maximum file size to 0 (RLIMIT_FSIZE).

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use keyward_env::{Env, RealEnv, skew_wall_clock};
use keyward_model::NodeId;
use keyward_node::{CallWatcher, Config, Development, Emulation, Overrides};
use keyward_raft::{BasicNode, BoxFuture, Transport, TransportError};
use keyward_terminal::output::errln;
use keyward_terminal::{Exit, Failure};
use parking_lot::RwLock;

use crate::region::EXCLUDED_FILE;
use crate::{DevRegion, io_failure};

/// How often the node reads the files with its faults.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The usual reserve would keep a node from serving on a small tmpfs, or on a laptop's full disk.
const RESERVE_BYTES: u64 = 1024 * 1024;

/// Returns the clock offset in milliseconds, or 0 if the file does not exist.
fn read_clock_offset(file: &Path) -> i64 {
    fs::read_to_string(file).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

/// The options of `keyward dev node`.
#[derive(Args)]
pub struct NodeArgs {
    /// The node's configuration file
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// File with the offset of the node's wall clock, in milliseconds
    #[arg(long, value_name = "FILE")]
    clock_offset: PathBuf,
    /// File with the ids of the nodes that are cut off from the rest of the Region
    #[arg(long, value_name = "FILE")]
    isolated_nodes: PathBuf,
    #[command(flatten)]
    emulation: EmulationArgs,
    #[command(flatten)]
    overrides: Overrides,
}

/// The options that `keyward dev up` passes on to its nodes.
#[derive(Args, Clone, Copy, Default)]
pub(crate) struct EmulationArgs {
    /// Accept the access key `test` with the secret `test`, for the user `dev`. It is not stored, so
    /// it works only in this run
    #[arg(long)]
    fixed_credentials: bool,
    /// Accept any unknown access key for the user `dev`, and any Region name, as emulators do
    #[arg(long, env = "KEYWARD_DEV_ANY_CREDENTIALS")]
    pub any_credentials: bool,
    /// Describe each call in a file of its Region. Only `drill app` uses this
    #[arg(long, hide = true)]
    watch_calls: bool,
}

impl EmulationArgs {
    pub fn has_public_credentials(self) -> bool {
        self.fixed_credentials || self.any_credentials
    }

    pub fn flags(self) -> impl Iterator<Item = &'static str> {
        [
            self.fixed_credentials.then_some("--fixed-credentials"),
            self.any_credentials.then_some("--any-credentials"),
            self.watch_calls.then_some("--watch-calls"),
        ]
        .into_iter()
        .flatten()
    }

    pub fn development(self, region: &DevRegion) -> Result<Development, Failure> {
        let watcher = self.watch_calls.then(|| watcher(&region.calls_file())).transpose()?;
        let emulation = Emulation { accepts_any_credentials: self.any_credentials, watcher };
        Ok(Development { emulation, ..region.development(self.has_public_credentials())? })
    }
}

/// Appends lines of JSON to a file that all nodes share. A line is there before the call's response.
fn watcher(path: &Path) -> Result<CallWatcher, Failure> {
    let file = fs::File::options()
        .create(true)
        .append(true)
        .open(path)
        .map_err(io_failure("write", path))?;
    Ok(Box::new(move |call| {
        let line = serde_json::to_string(call).unwrap_or_default() + "\n";
        if let Err(error) = (&file).write_all(line.as_bytes()) {
            errln!("cannot note a call: {error}");
        }
    }))
}

/// Runs a node until shutdown, or until the parent process ends.
pub(super) async fn run(args: NodeArgs) -> Result<(), Failure> {
    exit_with_parent()?;
    let stop = keyward_terminal::shutdown_signal();
    let directory = args.config.parent().unwrap_or(Path::new("."));
    let region = DevRegion::read(&directory.join(".."))?;
    let mut config =
        Config::load_file(&args.config, &args.overrides).map_err(Failure::from_error)?;
    // Not in the file, because a drill can give that to an earlier release.
    config.audit.reserve_bytes.get_or_insert(RESERVE_BYTES);
    keyward_terminal::start_log(&config.observe.log, config.observe.log_format);
    follow_clock_offset(args.clock_offset);
    let wrap = |node, transport| isolating_transport(node, transport, args.isolated_nodes);
    let development = Development {
        wrap_transport: Some(Box::new(wrap)),
        ..args.emulation.development(&region)?
    };
    let ended = keyward_node::run_for_development(config, development, Box::pin(stop)).await;
    if ended.as_ref().is_err_and(|failure| failure.exit() == Exit::Rejected) {
        let path = directory.join(EXCLUDED_FILE);
        fs::write(&path, "").map_err(io_failure("write", &path))?;
    }
    ended
}

/// Ends this process when its parent process ends.
fn exit_with_parent() -> Result<(), Failure> {
    let signal = Some(rustix::process::Signal::TERM);
    if let Err(error) = rustix::process::set_parent_process_death_signal(signal) {
        errln!("this node will not end with its supervisor: {error}");
    }
    // No signal comes for a parent that has ended already.
    match std::env::var(crate::fleet::SUPERVISOR_VARIABLE) {
        Ok(pid) if pid != std::os::unix::process::parent_id().to_string() => {
            Err(Failure::new("the supervisor of this node has ended"))
        }
        _ => Ok(()),
    }
}

/// Applies the clock offset in the file, now and whenever it changes.
fn follow_clock_offset(file: PathBuf) {
    skew_wall_clock(read_clock_offset(&file));
    RealEnv.spawn(async move {
        loop {
            RealEnv.sleep(POLL_INTERVAL).await;
            let file = file.clone();
            skew_wall_clock(RealEnv.blocking(move || read_clock_offset(&file)).await);
        }
    });
}

/// Returns a transport that drops the calls from and to the isolated nodes.
fn isolating_transport(
    me: NodeId,
    transport: Arc<dyn Transport>,
    file: PathBuf,
) -> Arc<dyn Transport> {
    let isolated = Arc::new(RwLock::new(read_isolated_nodes(&file)));
    let isolating = IsolatingTransport { me, transport, isolated: Arc::clone(&isolated) };
    RealEnv.spawn(async move {
        loop {
            RealEnv.sleep(POLL_INTERVAL).await;
            let file = file.clone();
            let now = RealEnv.blocking(move || read_isolated_nodes(&file)).await;
            *isolated.write() = now;
        }
    });
    Arc::new(isolating)
}

/// Returns the isolated nodes.
fn read_isolated_nodes(file: &Path) -> BTreeSet<NodeId> {
    let text = fs::read_to_string(file).unwrap_or_default();
    text.split_whitespace().filter_map(|node| node.parse().ok()).collect()
}

/// A transport that sends no calls from or to isolated nodes. Every node of the Region uses it, so
/// an isolated node neither sends nor receives.
struct IsolatingTransport {
    me: NodeId,
    transport: Arc<dyn Transport>,
    isolated: Arc<RwLock<BTreeSet<NodeId>>>,
}

impl Transport for IsolatingTransport {
    fn call(
        &self,
        target: NodeId,
        node: &BasicNode,
        body: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        let cut = {
            let isolated = self.isolated.read();
            target != self.me && (isolated.contains(&self.me) || isolated.contains(&target))
        };
        if !cut {
            return self.transport.call(target, node, body, timeout);
        }
        Box::pin(async move {
            // Waits for the whole timeout instead of failing at once, as if the message were lost.
            RealEnv.sleep(timeout).await;
            Err(TransportError::NoResponse { node: target, reason: "cut off".to_owned() })
        })
    }
}
