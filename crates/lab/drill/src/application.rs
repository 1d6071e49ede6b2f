//! An application that prints nothing for the drill: a command that is judged by its exit status, or a
//! service that is probed over HTTP.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use keyward_env::{Env, RealEnv};
use keyward_outgoing::get_page;
use keyward_terminal::Failure;
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// The pause between two operations.
pub const PAUSE: Duration = Duration::from_millis(100);
/// The environment variable with the id of a key.
pub const KEY_ID_VARIABLE: &str = "KEYWARD_KEY_ID";
/// Keeps an AWS SDK from finding other endpoints or credentials.
const NO_OTHER_SOURCES: [(&str, &str); 3] = [
    ("AWS_CONFIG_FILE", "/dev/null"),
    ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
    ("AWS_EC2_METADATA_DISABLED", "true"),
];
/// The environment variables that are kept. They decide how an SDK retries, and so are a part of
/// the application.
const KEPT: [&str; 3] = ["AWS_MAX_ATTEMPTS", "AWS_RETRY_MODE", "AWS_DEFAULTS_MODE"];
pub const START_TIMEOUT: Duration = Duration::from_secs(60);

/// How a program is started.
pub struct Launch {
    pub program: PathBuf,
    pub arguments: Vec<String>,
    pub directory: PathBuf,
    pub variables: BTreeMap<String, String>,
    /// Receives its output. Otherwise its errors go to those of the drill.
    pub log: Option<File>,
}

impl Launch {
    /// Returns the name of a variable that exists for each Region.
    pub fn regional(variable: &str, region: &str) -> String {
        format!("{variable}_{}", region.to_uppercase().replace('-', "_"))
    }

    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        if self.variables.contains_key("AWS_ENDPOINT_URL_KMS") {
            let inherited = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
            for name in
                inherited.filter(|name| name.starts_with("AWS_") && !KEPT.contains(&name.as_str()))
            {
                command.env_remove(name);
            }
            let direct = std::env::var("no_proxy").or_else(|_| std::env::var("NO_PROXY"));
            let direct = direct.map_or("127.0.0.1".to_owned(), |list| format!("{list},127.0.0.1"));
            command.envs(NO_OTHER_SOURCES).env("NO_PROXY", &direct).env("no_proxy", direct);
        }
        command
            .args(&self.arguments)
            .envs(&self.variables)
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    pub fn failure(&self, error: &std::io::Error) -> Failure {
        Failure::new(format!("cannot start {}: {error}", self.program.display()))
            .next("put the program on the PATH, or give its full path")
    }

    fn spawn(&self) -> Result<Group, Failure> {
        let spawn = || {
            let mut command = self.command();
            match &self.log {
                Some(log) => command.stdout(log.try_clone()?).stderr(log.try_clone()?),
                None => command.stdout(Stdio::null()),
            };
            command.process_group(0).spawn()
        };
        let child = spawn().map_err(|error| self.failure(&error))?;
        Ok(Group { id: child.id().and_then(|id| Pid::from_raw(id.cast_signed())), child })
    }
}

/// A process, and all that it starts. They end when this is dropped.
struct Group {
    id: Option<Pid>,
    child: Child,
}

impl Drop for Group {
    fn drop(&mut self) {
        // An error means that the processes have exited already.
        let _ = self.id.map(|id| kill_process_group(id, Signal::KILL));
    }
}

/// The URL at which a service does one operation.
#[derive(Clone, Debug)]
pub struct Probe {
    address: String,
    path: String,
}

impl std::str::FromStr for Probe {
    type Err = &'static str;

    fn from_str(url: &str) -> Result<Self, Self::Err> {
        let expected = "expected a URL on this machine, such as http://127.0.0.1:8080/orders";
        let rest = url
            .strip_prefix("http://")
            .filter(|rest| rest.bytes().all(|it| it.is_ascii_graphic()))
            .ok_or(expected)?;
        let (address, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, _) = keyward_client::host_and_port(address).ok_or(expected)?;
        let is_local =
            host == "localhost" || host.parse().is_ok_and(|ip: std::net::IpAddr| ip.is_loopback());
        is_local
            .then(|| Self { address: address.to_owned(), path: path.to_owned() })
            .ok_or(expected)
    }
}

impl Probe {
    async fn is_open(&self) -> bool {
        TcpStream::connect(&self.address).await.is_ok()
    }

    /// Returns the status, once the whole response has arrived.
    async fn get(&self) -> std::io::Result<u16> {
        Ok(get_page(&self.address, &format!("/{}", self.path)).await?.status.as_u16())
    }
}

/// How an operation has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Succeeded,
    Failed(String),
    TimedOut,
}

/// Why a service has not opened its port.
pub enum NotListening {
    Ended(ExitStatus),
    NotYet,
}

impl std::fmt::Display for NotListening {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Ended(status) => write!(f, "the service ended before it listened ({status})"),
            Self::NotYet => f.write_str("the service did not listen within a minute"),
        }
    }
}

pub struct Application {
    launch: Launch,
    probe: Option<Probe>,
    service: Option<Group>,
}

impl Application {
    pub fn new(launch: Launch, probe: Option<Probe>) -> Self {
        Self { launch, probe, service: None }
    }

    /// Starts a service, or starts it again, and waits for its port.
    pub async fn start(&mut self) -> Result<(), Failure> {
        self.restart().await?;
        self.listens_within(START_TIMEOUT).await.map_err(|problem| {
            let address = self.probe.as_ref().map_or("", |probe| &probe.address);
            Failure::new(format!("{address}: {problem}"))
        })
    }

    /// Like [`Self::start`], without the wait.
    pub async fn restart(&mut self) -> Result<(), Failure> {
        let Some(probe) = &self.probe else { return Ok(()) };
        let (address, end) = (&probe.address, RealEnv.boot_now() + START_TIMEOUT);
        let was_running = self.service.take().is_some();
        while probe.is_open().await {
            if !was_running || RealEnv.boot_now() >= end {
                return Err(Failure::new(format!("another process listens on {address}"))
                    .next("stop it: the drill starts the service itself"));
            }
            RealEnv.sleep(PAUSE).await;
        }
        self.service = Some(self.launch.spawn()?);
        Ok(())
    }

    /// Waits for the port of a service.
    pub async fn listens_within(&mut self, patience: Duration) -> Result<(), NotListening> {
        let (Some(probe), Some(service)) = (&self.probe, &mut self.service) else { return Ok(()) };
        let end = RealEnv.boot_now() + patience;
        while !probe.is_open().await {
            if let Ok(Some(status)) = service.child.try_wait() {
                return Err(NotListening::Ended(status));
            }
            if RealEnv.boot_now() >= end {
                return Err(NotListening::NotYet);
            }
            RealEnv.sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Runs the command once, or probes the service once.
    pub async fn operate(&self, patience: Duration) -> Result<Outcome, Failure> {
        let problem = match &self.probe {
            Some(probe) => {
                RealEnv.timeout(patience, probe.get()).await.map(|status| match status {
                    Ok(status) => (!(200..300).contains(&status)).then(|| format!("HTTP {status}")),
                    Err(error) => Some(error.kind().to_string()),
                })
            }
            None => {
                RealEnv.timeout(patience, self.launch.spawn()?.child.wait()).await.map(|status| {
                    match status {
                        Ok(status) => (!status.success()).then(|| status.to_string()),
                        Err(error) => Some(error.to_string()),
                    }
                })
            }
        };
        Ok(problem.map_or(Outcome::TimedOut, |problem| {
            problem.map_or(Outcome::Succeeded, Outcome::Failed)
        }))
    }
}
