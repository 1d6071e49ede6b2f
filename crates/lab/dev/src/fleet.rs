//! The processes of a Region's nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use tokio::process::{Child, Command};

use super::{DevRegion, POLL_INTERVAL, READY_TIMEOUT, io_failure, print_status};
use crate::node::EmulationArgs;

pub(super) fn this_program() -> Result<PathBuf, Failure> {
    std::env::current_exe()
        .map_err(|e| Failure::new(format!("cannot find the path of this program: {e}")))
}

/// Has the process id of the supervisor. Nodes of earlier releases object to unknown names that begin with `KEYWARD_`.
pub(super) const SUPERVISOR_VARIABLE: &str = "SUPERVISOR_OF_KEYWARD";

/// Returns the command for a child of the supervisor. The child appends its errors to `log`.
pub(super) fn supervised_command(program: &Path, log: &Path) -> Result<Command, Failure> {
    let file = fs::OpenOptions::new().create(true).append(true).open(log);
    let mut command = Command::new(program);
    for name in keyward_node::node_variables() {
        command.env_remove(name);
    }
    command
        .env_remove(keyward_node::PARENT_VARIABLE)
        .env(SUPERVISOR_VARIABLE, std::process::id().to_string())
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(file.map_err(io_failure("write", log))?)
        // Ctrl-C only reaches the supervisor, which stops its children gracefully.
        .process_group(0)
        .kill_on_drop(true);
    Ok(command)
}

pub(super) fn send_signal(child: &Child, signal: rustix::process::Signal) {
    if let Some(pid) = child.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed())) {
        // The process may have exited already.
        let _ = rustix::process::kill_process(pid, signal);
    }
}

/// Waits until a process exits. Kills it after 8 s.
pub(super) async fn wait_or_kill(mut child: Child) {
    if RealEnv.timeout(Duration::from_secs(8), child.wait()).await.is_none() {
        drop(child.kill().await);
    }
}

/// Returns the error for a process that has exited, with the end of its log.
pub(super) fn exit_failure(name: &str, status: ExitStatus, log: &Path) -> Failure {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    let start = lines.iter().rposition(|line| line.starts_with("error:"));
    let last = &lines[start.unwrap_or(lines.len().saturating_sub(3))..];
    Failure::new(format!("{name} exited ({status}): {}", last.join("\n  ")))
        .next(format!("its log is {}", log.display()))
}

/// The node processes of a development Region.
pub struct Fleet {
    region: DevRegion,
    program: PathBuf,
    children: Vec<Option<Child>>,
    /// The chosen binary with which each node was last started, if it had one.
    binaries: Vec<Option<PathBuf>>,
    /// The emulation options of the nodes.
    pub(crate) emulation: EmulationArgs,
}

impl Fleet {
    /// Returns a fleet without running processes.
    pub fn new(region: &DevRegion) -> Result<Self, Failure> {
        let program = this_program()?;
        let children = (0..region.config.nodes).map(|_| None).collect();
        let binaries = vec![None; usize::from(region.config.nodes)];
        Ok(Self {
            region: region.clone(),
            program,
            children,
            binaries,
            emulation: EmulationArgs::default(),
        })
    }

    /// Starts a node. Its log goes to `node.log` in its directory.
    pub fn start(&mut self, node: u16) -> Result<(), Failure> {
        // The node may have joined again. If not, it creates the file again.
        drop(fs::remove_file(self.region.excluded_file(node)));
        let binary = self.region.chosen_binary(node);
        let program = binary.as_ref().unwrap_or(&self.program);
        let child = supervised_command(program, &self.log_file(node))?
            .args(["dev", "node", "--config"])
            .arg(self.region.config_path(node))
            .arg("--clock-offset")
            .arg(self.region.skew_file(node))
            .arg("--isolated-nodes")
            .arg(self.region.isolated_file())
            .args(self.emulation.flags())
            .spawn()
            .map_err(|e| Failure::new(format!("cannot start node {node}: {e}")))?;
        if let (Some(_), Some(pid)) = (&binary, child.id()) {
            self.region.save_pid(node, pid)?;
        }
        self.binaries[usize::from(node) - 1] = binary;
        self.children[usize::from(node) - 1] = Some(child);
        Ok(())
    }

    /// Returns whether another binary was chosen for a node after its last start.
    pub fn has_other_binary(&self, node: u16) -> bool {
        self.region.chosen_binary(node) != self.binaries[usize::from(node) - 1]
    }

    /// Starts every node and waits until all gRPC servers accept connections.
    pub async fn start_all(&mut self) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        for node in 1..=self.region.config.nodes {
            self.start(node)?;
        }
        for node in 1..=self.region.config.nodes {
            self.wait_until_listening(node, end).await?;
        }
        Ok(())
    }

    /// Waits until a node's gRPC server accepts connections. If the node exits, the error has the
    /// end of its log.
    pub async fn wait_until_listening(&mut self, node: u16, end: Duration) -> Result<(), Failure> {
        let endpoint = self.region.endpoint(node);
        while tokio::net::TcpStream::connect(&endpoint).await.is_err() {
            if let Some(status) = self.exit_status(node) {
                if self.region.is_excluded(node) {
                    return Ok(());
                }
                return Err(exit_failure(&format!("node {node}"), status, &self.log_file(node)));
            }
            if RealEnv.boot_now() >= end {
                return Err(Failure::new(format!(
                    "node {node} did not start its gRPC server in time"
                )));
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails if a node has exited that its Region has not excluded.
    pub(crate) fn check_running(&mut self) -> Result<(), Failure> {
        for node in 1..=self.region.config.nodes {
            if let Some(status) = self.exit_status(node).filter(|_| !self.region.is_excluded(node))
            {
                return Err(exit_failure(&format!("node {node}"), status, &self.log_file(node)));
            }
        }
        Ok(())
    }

    fn log_file(&self, node: u16) -> PathBuf {
        self.region.node_directory(node).join("node.log")
    }

    /// Kills a node with SIGKILL, as a power failure would.
    pub async fn kill(&mut self, node: u16) -> Result<(), Failure> {
        if let Some(mut child) = self.children[usize::from(node) - 1].take() {
            child
                .kill()
                .await
                .map_err(|e| Failure::new(format!("cannot kill node {node}: {e}")))?;
        }
        Ok(())
    }

    /// Sends a signal to a node, if it is running.
    pub fn signal(&self, node: u16, signal: rustix::process::Signal) {
        if let Some(child) = &self.children[usize::from(node) - 1] {
            send_signal(child, signal);
        }
    }

    /// Sends a signal to every node.
    pub fn signal_all(&self, signal: rustix::process::Signal) {
        (1..=self.region.config.nodes).for_each(|node| self.signal(node, signal));
    }

    /// Sets whether a node's files can grow. If they cannot, every write fails.
    pub fn allow_file_growth(&self, node: u16, allowed: bool) {
        let child = self.children[usize::from(node) - 1].as_ref();
        let pid = child.and_then(Child::id);
        if let Some(pid) = pid.and_then(|id| rustix::process::Pid::from_raw(id.cast_signed())) {
            let current = if allowed { None } else { Some(0) };
            let limit = rustix::process::Rlimit { current, maximum: None };
            let fsize = rustix::process::Resource::Fsize;
            match rustix::process::prlimit(Some(pid), fsize, limit) {
                // The process may have exited already.
                Ok(_) | Err(rustix::io::Errno::SRCH) => {}
                Err(why) => {
                    print_status(&format!("cannot limit the file size of node {node}: {why}"))
                }
            }
        }
    }

    /// Returns the exit status of a node that has exited.
    pub fn exit_status(&mut self, node: u16) -> Option<ExitStatus> {
        let child = self.children[usize::from(node) - 1].as_mut();
        child.and_then(|child| child.try_wait().ok().flatten())
    }

    /// Returns the exit status of a node that has exited, unless its Region has excluded it. That
    /// is reported once, and the node stays stopped.
    pub fn status_before_restart(&mut self, node: u16) -> Option<ExitStatus> {
        let status = self.exit_status(node)?;
        if !self.region.is_excluded(node) {
            return Some(status);
        }
        self.children[usize::from(node) - 1] = None;
        print_status(&format!(
            "node {node} of {} is no longer a member, and stays stopped: see {}",
            self.region.config.region,
            self.log_file(node).display()
        ));
        None
    }

    /// Stops every node gracefully. Kills those that still run after 8 s.
    pub async fn stop_all(&mut self) {
        self.signal_all(rustix::process::Signal::TERM);
        for child in self.children.iter_mut().filter_map(Option::take) {
            // A further signal ends a drain: no node is left to take over the calls.
            let pid = child.id().and_then(|id| rustix::process::Pid::from_raw(id.cast_signed()));
            let mut ended = std::pin::pin!(wait_or_kill(child));
            while RealEnv.timeout(POLL_INTERVAL, &mut ended).await.is_none() {
                let _ = pid
                    .map(|pid| rustix::process::kill_process(pid, rustix::process::Signal::TERM));
            }
        }
    }
}
