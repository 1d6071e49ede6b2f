//! Runs `keyward snapshot restore --rehearsal` in a child process. So a restore can be stopped at any
//! moment, and neither the recovery key nor the real root is in the process that runs the node.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{ExitStatus, Stdio};

use keyward_node::{Config, Overrides, PARENT_VARIABLE, node_variables};
use keyward_terminal::{ConnectArgs, Failure};
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use super::RehearseArgs;

/// The name of the rehearsal's configuration in its directory.
pub const CONFIG_FILE: &str = "keyward.toml";
const ALLOW_UNLOCKED: &str = "KEYWARD_HSM_ALLOW_UNLOCKED";

/// What opens the snapshot.
pub struct Opener {
    options: Vec<(&'static str, OsString)>,
    /// The only setting that a rehearsal takes over, because the machine may not allow otherwise.
    pub allow_unlocked: bool,
}

impl Opener {
    pub fn new(connect: &ConnectArgs, args: &RehearseArgs) -> Result<Self, Failure> {
        let mut options = Vec::new();
        let mut allow_unlocked = std::env::var(ALLOW_UNLOCKED).is_ok_and(|value| value == "true");
        if let Some(path) = &args.config {
            let config = Config::load(path, &Overrides::default()).map_err(Failure::from_error)?;
            // Variables can replace the configuration file, and the child does not get them.
            let record = keyward_node::record_of_roots(&config);
            options.push(("--roots-of", if record.exists() { record.into() } else { path.into() }));
            allow_unlocked = config.hsm.allow_unlocked;
        } else {
            options.extend(connect.ca.iter().map(|file| ("--ca", file.into())));
        }
        options.extend(args.recovery_key.iter().map(|file| ("--recovery-key", file.into())));
        options.extend(args.share.iter().map(|file| ("--share", file.into())));
        Ok(Self { options, allow_unlocked })
    }

    /// Restores `snapshot` into `directory`. The child has ended when this returns.
    pub async fn restore(
        &self,
        snapshot: &Path,
        directory: &Path,
        address: SocketAddr,
        stopped: impl Future<Output = Failure>,
    ) -> Result<(), Failure> {
        let failed = |error| Failure::new(format!("cannot run the restore: {error}"));
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.args(["snapshot", "restore", "--rehearsal", "--output", "json"]).arg(snapshot);
        let own = [
            ("--config", directory.join(CONFIG_FILE).into()),
            ("--data", directory.join("data").into()),
            ("--operator-out", directory.into()),
            ("--address", address.to_string().into()),
            ("--listen", address.to_string().into()),
        ];
        for (option, value) in own.iter().chain(&self.options) {
            command.arg(option).arg(value);
        }
        // These variables describe the real node and the real Region.
        for name in node_variables() {
            command.env_remove(name);
        }
        command.env_remove("KEYWARD_CA").env_remove("KEYWARD_BACKUP_STORE");
        command.env(ALLOW_UNLOCKED, self.allow_unlocked.to_string());
        command.env(PARENT_VARIABLE, std::process::id().to_string());
        let mut child =
            command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().map_err(failed)?;
        let (stderr, mut errors) = (child.stderr.take(), Vec::new());
        let ended = async {
            if let Some(mut stderr) = stderr {
                stderr.read_to_end(&mut errors).await?;
            }
            child.wait().await
        };
        let status = tokio::select! {
            biased;
            failure = stopped => {
                drop(child.kill().await);
                return Err(failure);
            }
            status = ended => status.map_err(failed)?,
        };
        match status.success() {
            true => Ok(()),
            false => Err(failure_of(status, &String::from_utf8_lossy(&errors))),
        }
    }
}

/// Returns the error that the child has printed last.
fn failure_of(status: ExitStatus, errors: &str) -> Failure {
    let last = errors.lines().last().unwrap_or_default();
    let error = serde_json::from_str::<Value>(last).unwrap_or_default();
    let (message, next) = (error["Error"]["Message"].as_str(), error["Error"]["Next"].as_str());
    let message = message.map_or_else(|| format!("{status}: {}", errors.trim()), str::to_owned);
    let failure = Failure::new(format!("the snapshot does not restore: {message}"));
    match next {
        Some(next) => failure.next(next),
        None => failure,
    }
}
