//! The process of one S3 server.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use rustix::process::Signal;
use tokio::process::Child;

use super::setup::CONFIG_FILE;
use crate::fault::{FaultTarget, RequestedFaults};
use crate::fleet::{exit_failure, send_signal, supervised_command, this_program, wait_or_kill};
use crate::{
    DevRegionConfig, POLL_INTERVAL, READY_TIMEOUT, RESTART_DELAY, io_failure, print_status,
};

const LOG_FILE: &str = "server.log";
const PID_FILE: &str = "server.pid";

/// The arguments of `keyward dev s3-server`.
#[derive(Args)]
pub struct ExecArgs {
    /// The supervisor's process id
    supervisor: u32,
    /// The binary `keyward-s3`
    program: PathBuf,
    /// Its configuration file
    config: PathBuf,
}

/// Replaces this process with an S3 server. The kernel kills the server when the supervisor ends.
pub fn exec(args: &ExecArgs) -> Failure {
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(Signal::KILL)) {
        return Failure::new(format!("cannot set the parent-death signal: {error}"));
    }
    if std::os::unix::process::parent_id() != args.supervisor {
        return Failure::new("the supervisor has ended");
    }
    let error = std::process::Command::new(&args.program).arg("--config").arg(&args.config).exec();
    io_failure("run", &args.program)(error)
}

/// The S3 server of a Region.
pub(super) struct Server {
    name: String,
    /// This program, which runs [`exec`].
    launcher: PathBuf,
    program: PathBuf,
    directory: PathBuf,
    region: DevRegionConfig,
    child: Option<Child>,
    /// The earliest time of the next start.
    restart_at: Duration,
}

impl Server {
    pub fn start(
        program: &Path,
        directory: PathBuf,
        region: &DevRegionConfig,
    ) -> Result<Self, Failure> {
        let mut server = Self {
            name: format!("the S3 server of {}", region.region),
            launcher: this_program()?,
            program: program.to_owned(),
            directory,
            region: region.clone(),
            child: None,
            restart_at: Duration::ZERO,
        };
        server.spawn()?;
        Ok(server)
    }

    fn spawn(&mut self) -> Result<(), Failure> {
        let child = supervised_command(&self.launcher, &self.directory.join(LOG_FILE))?
            .args(["dev", "s3-server", &std::process::id().to_string()])
            .args([&self.program, &self.directory.join(CONFIG_FILE)])
            .spawn()
            .map_err(|e| Failure::new(format!("cannot start {}: {e}", self.name)))?;
        let pid = self.child.insert(child).id().map(|id| format!("{id}\n")).unwrap_or_default();
        let path = self.directory.join(PID_FILE);
        fs::write(&path, pid).map_err(io_failure("write", &path))
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok().flatten()
    }

    /// Returns the process, and removes the file with its id.
    fn take_child(&mut self) -> Option<Child> {
        // The file may not exist.
        self.child.take().inspect(|_| drop(fs::remove_file(self.directory.join(PID_FILE))))
    }

    pub async fn wait_until_listening(&mut self) -> Result<(), Failure> {
        let end = RealEnv.boot_now() + READY_TIMEOUT;
        let log = self.directory.join(LOG_FILE);
        while tokio::net::TcpStream::connect(super::address(&self.region)).await.is_err() {
            if let Some(status) = self.exit_status() {
                return Err(exit_failure(&self.name, status, &log));
            }
            if RealEnv.boot_now() >= end {
                return Err(Failure::new(format!("{} did not start in time", self.name))
                    .next(format!("its log is {}", log.display())));
            }
            RealEnv.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn all_nodes(&self, is_affected: impl Fn(&FaultTarget) -> bool) -> bool {
        let region = self.region.region.as_str();
        (1..=self.region.nodes).all(|node| is_affected(&FaultTarget::node(region, node)))
    }

    /// Applies the faults that stop all nodes of the Region. Starts the server again if it has
    /// exited.
    pub async fn supervise(
        &mut self,
        before: &RequestedFaults,
        requested: &RequestedFaults,
    ) -> Result<(), Failure> {
        if self.all_nodes(|node| requested.is_down(node)) {
            if let Some(mut child) = self.take_child() {
                // The process may have exited already.
                drop(child.kill().await);
            }
            return Ok(());
        }
        if let Some(status) = self.exit_status() {
            print_status(&format!("{} exited ({status}); starting it again", self.name));
            self.take_child();
            self.restart_at = RealEnv.boot_now() + RESTART_DELAY;
        }
        if self.child.is_none() && RealEnv.boot_now() >= self.restart_at {
            self.spawn()?;
        }
        let Some(child) = &self.child else { return Ok(()) };
        if self.all_nodes(|node| requested.kills_of(node) > before.kills_of(node)) {
            send_signal(child, Signal::KILL);
        }
        if self.all_nodes(|node| requested.restarts_of(node) > before.restarts_of(node)) {
            send_signal(child, Signal::TERM);
        }
        if self.all_nodes(|node| requested.is_paused(node)) {
            send_signal(child, Signal::STOP);
        } else if self.all_nodes(|node| before.is_paused(node)) {
            send_signal(child, Signal::CONT);
        }
        Ok(())
    }

    pub async fn stop(&mut self) {
        if let Some(child) = self.take_child() {
            send_signal(&child, Signal::TERM);
            send_signal(&child, Signal::CONT);
            wait_or_kill(child).await;
        }
    }
}
