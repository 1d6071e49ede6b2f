//! The two binaries of an upgrade. They are checked before anything starts.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use clap::Args;
use keyward_env::{Env, RealEnv};
use keyward_terminal::Failure;
use serde::Serialize;
use tokio::process::Command;

use crate::definition::Drill;

/// How long a binary may take to print its version or its help.
const PRINT_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of `keyward drill run` that choose the binaries.
#[derive(Args)]
pub struct BinaryArgs {
    /// For a drill that upgrades nodes: the keyward binary that creates the Regions, 0.20.0 or later
    #[arg(long, value_name = "FILE")]
    old_binary: Option<PathBuf>,
    /// For a drill that upgrades nodes: the keyward binary to upgrade to [default: this program]
    #[arg(long, value_name = "FILE")]
    new_binary: Option<PathBuf>,
}

/// A `keyward` binary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Binary {
    /// `old` or `new`.
    pub name: &'static str,
    /// The absolute path, without links.
    pub path: PathBuf,
    pub version: String,
}

/// The binaries of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Binaries {
    pub old: Binary,
    pub new: Binary,
}

impl BinaryArgs {
    /// Checks the options and the binaries. Returns `None` for a drill that upgrades nothing.
    pub async fn check(self, drill: &Drill, file: &Path) -> Result<Option<Binaries>, Failure> {
        let file = file.display();
        if drill.step.iter().all(|step| step.upgrade_action().is_none()) {
            if self.old_binary.is_none() && self.new_binary.is_none() {
                return Ok(None);
            }
            return Err(Failure::usage(format!("{file} has no step that upgrades a node"))
                .next("omit --old-binary and --new-binary, or run the drill rolling-upgrade"));
        }
        let old = self.old_binary.ok_or_else(|| {
            Failure::usage(format!("{file} upgrades nodes, and needs the binary to begin with"))
                .next("add --old-binary FILE, with the keyward binary that you run today")
        })?;
        let new = self.new_binary.map_or_else(std::env::current_exe, Ok);
        let new = new.map_err(|e| Failure::new(format!("cannot find this program: {e}")))?;
        let (old, new) = (Binary::inspect("old", &old).await?, Binary::inspect("new", &new).await?);
        if numbers(&old.version) > numbers(&new.version) {
            return Err(Failure::usage(format!(
                "the old binary {} ({}) is newer than the new binary {} ({})",
                old.path.display(),
                old.version,
                new.path.display(),
                new.version
            ))
            .next("give the earlier one as --old-binary, and the later one as --new-binary"));
        }
        old.reject_script()?;
        new.reject_script()?;
        Ok(Some(Binaries { old, new }))
    }
}

impl Binaries {
    /// Returns the options that choose these binaries, each after a space.
    pub fn options(&self) -> String {
        let option = |one: &Binary| format!(" --{}-binary {}", one.name, one.path.display());
        option(&self.old) + &option(&self.new)
    }
}

impl Binary {
    async fn inspect(name: &'static str, given: &Path) -> Result<Self, Failure> {
        let invalid = |problem: &str, fix: &str| {
            Failure::usage(format!("--{name}-binary {} {problem}", given.display())).next(fix)
        };
        let give_binary = "give the path of a keyward binary";
        let path = given
            .canonicalize()
            .map_err(|e| invalid(&format!("cannot be found: {e}"), give_binary))?;
        if !path.is_file() {
            return Err(invalid("is not a file", give_binary));
        }
        let printed = print(&path, &["--version"]).await.map_err(|e| match e.kind() {
            std::io::ErrorKind::PermissionDenied => {
                invalid("is not executable", &format!("chmod +x {}", given.display()))
            }
            _ => invalid(&format!("cannot be run: {e}"), give_binary),
        })?;
        let version = printed.trim().strip_prefix("keyward ");
        let Some(version) = version.filter(|version| numbers(version).is_some()) else {
            let problem = "is not Keyward: --version does not print 'keyward X.Y.Z'";
            return Err(invalid(problem, give_binary));
        };
        if numbers(version) < numbers("0.20.0") {
            return Err(invalid(
                "is older than the release 0.20.0, so its Region would pause during the upgrade",
                "use 0.20.0 or later; see docs/reference/region-versions.md for older releases",
            ));
        }
        Ok(Self { name, path, version: version.to_owned() })
    }

    /// Fails for a script, because the drill could not verify which binary a node runs.
    fn reject_script(&self) -> Result<(), Failure> {
        let mut start = [0; 2];
        let read = std::fs::File::open(&self.path).and_then(|mut file| file.read_exact(&mut start));
        if read.is_ok() && start == *b"#!" {
            let message = format!("--{}-binary {} is a script", self.name, self.path.display());
            return Err(Failure::usage(message).next("give the binary that the script starts"));
        }
        Ok(())
    }
}

/// Runs a program, and returns its standard output.
async fn print(program: &Path, arguments: &[&str]) -> std::io::Result<String> {
    let mut command = Command::new(program);
    let output = command.args(arguments).stdin(Stdio::null()).kill_on_drop(true).output();
    let output = RealEnv.timeout(PRINT_TIMEOUT, output).await;
    let output = output.ok_or(std::io::ErrorKind::TimedOut)??;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the three numbers of a version such as `0.2.0` or `1.0.0-rc.1`.
fn numbers(version: &str) -> Option<[u64; 3]> {
    let numbers = version.split(['-', '+']).next()?.split('.').map(|number| number.parse().ok());
    numbers.collect::<Option<Vec<u64>>>()?.try_into().ok()
}
