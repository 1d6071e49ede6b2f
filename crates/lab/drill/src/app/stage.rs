//! Two Regions of three nodes that describe every call, and the application in front of them.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use keyward_dev::{DevRegion, DevRegions};
use keyward_env::{Env, RealEnv};
use keyward_node::WatchedCall;
use keyward_terminal::output::errln;
use keyward_terminal::{Exit, Failure};
use tokio::process::Command;

use super::AppArgs;
use super::trial::Operation;
use crate::application::{Application, KEY_ID_VARIABLE, Launch, PAUSE};
use crate::provision::DevProcess;
use crate::witness::{MARK_VARIABLE, OWN_MARK};

const DEFAULT_KEY: &str = "mrk-00000000000000000000000000000a99";
/// The distance from the first port to the one that stands for both Regions' load balancers.
const LISTEN_OFFSET: u16 = 10;
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a command of the drill is tried. A Region can still be recovering from the last fault.
const ATTEMPTS: u32 = 20;

pub struct Stage {
    pub application: Application,
    dev: DevProcess,
    program: PathBuf,
    regions: Vec<DevRegion>,
    /// The file of calls of each Region, and the part of a line that was read so far.
    journals: Vec<(BufReader<File>, Vec<u8>)>,
    patience: Duration,
}

impl Stage {
    pub async fn start(args: &AppArgs, directory: &Path, log: File) -> Result<Self, Failure> {
        let (first, second) = &args.regions;
        errln!("starting {first} and {second}, with three nodes each");
        let (data, default_seed) = (directory.join("regions"), directory.join("seed.toml"));
        let seed = format!(
            "[[key]]\nid = '{DEFAULT_KEY}'\naliases = ['alias/app']\nreplicas = ['{second}']\n"
        );
        std::fs::write(&default_seed, seed).map_err(Failure::from_error)?;
        let program = std::env::current_exe().map_err(Failure::from_error)?;
        let listen = format!("127.0.0.1:{}", args.port_base + LISTEN_OFFSET);
        let mut up = Command::new(&program);
        up.args(["dev", "up", "--nodes=3", "--no-ui", "--any-credentials", "--watch-calls"])
            .args(["--regions", &format!("{first},{second}"), "--listen", &listen])
            .args(["--port-base", &args.port_base.to_string(), "--data"])
            .arg(&data)
            .arg("--seed")
            .arg(args.seed.as_ref().unwrap_or(&default_seed))
            // Generating RSA keys in advance would take the processor from the application.
            .env("KEYWARD_LAZY_RSA_STOCK", "1");
        let dev = DevProcess::spawn(up, &data, START_TIMEOUT).await?;
        let regions = DevRegions::open(&data)?.all(&data)?;

        let own = regions[0].environment().into_iter().chain(regions[0].aws_environment()?);
        let own = own.chain(args.seed.is_none().then(|| (KEY_ID_VARIABLE, DEFAULT_KEY.to_owned())));
        let mut variables: BTreeMap<_, _> = own
            .map(|(name, value)| (name.to_owned(), value))
            .chain(dev.regional_variables())
            .collect();
        for (_, url) in
            variables.iter_mut().filter(|(name, _)| name.starts_with("AWS_ENDPOINT_URL"))
        {
            *url = format!("http://{listen}");
        }
        let launch = Launch {
            program: (&args.command[0]).into(),
            arguments: args.command[1..].to_vec(),
            directory: ".".into(),
            variables,
            log: Some(log),
        };
        let open =
            |region: &DevRegion| Ok((BufReader::new(File::open(region.calls_file())?), Vec::new()));
        let journals = regions
            .iter()
            .map(open)
            .collect::<std::io::Result<_>>()
            .map_err(Failure::from_error)?;
        let application = Application::new(launch, args.probe.clone());
        Ok(Self { application, dev, program, regions, journals, patience: args.patience })
    }

    pub async fn stop(self) {
        drop(self.application);
        self.dev.stop().await;
    }

    /// Runs a command in the first or second Region. Returns false if the Region refuses it for good.
    pub async fn attempt(&self, region: usize, line: &str) -> Result<bool, Failure> {
        let mut command = Command::new(&self.program);
        command
            .args(line.split(' '))
            .arg("--output=json")
            .env_clear()
            .envs(self.regions[region].environment())
            .env(MARK_VARIABLE, OWN_MARK);
        if line.starts_with("dev ") {
            command.arg("--data").arg(&self.dev.dir);
        }
        let mut error = serde_json::Value::Null;
        for _ in 0..ATTEMPTS {
            let output = command
                .stdin(Stdio::null())
                .kill_on_drop(true)
                .output()
                .await
                .map_err(Failure::from_error)?;
            error = serde_json::from_slice(&output.stderr).unwrap_or_default();
            let is_refused = output.status.code() == Some(Exit::Rejected as i32)
                && error["Error"]["Retryable"] != true;
            if output.status.success() || is_refused {
                return Ok(!is_refused);
            }
            RealEnv.sleep(PAUSE * 5).await;
        }
        Err(Failure::new(format!(
            "the drill's own `keyward {line}` failed: {}",
            error["Error"]["Message"]
        )))
    }

    /// Runs a command in the first Region.
    pub async fn keyward(&self, line: &str) -> Result<(), Failure> {
        match self.attempt(0, line).await? {
            true => Ok(()),
            false => Err(Failure::new(format!(
                "the Region has refused the drill's own `keyward {line}`"
            ))),
        }
    }

    /// Runs operations until `is_enough` holds. Once the patience has run out, begins further ones
    /// only until there are `least`.
    pub async fn operate(
        &mut self,
        least: usize,
        is_enough: impl Fn(&[Operation]) -> bool,
    ) -> Result<Vec<Operation>, Failure> {
        let (mut operations, end) = (Vec::new(), RealEnv.boot_now() + self.patience);
        while operations.is_empty()
            || !is_enough(&operations) && (operations.len() < least || RealEnv.boot_now() < end)
        {
            let began_ms = RealEnv.wall_now_ms();
            let outcome = self.application.operate(self.patience).await?;
            let ended_ms = RealEnv.wall_now_ms();
            RealEnv.sleep(PAUSE).await;
            operations.push(Operation {
                began_ms,
                ended_ms,
                outcome,
                calls: self.calls_since(began_ms)?,
            });
        }
        Ok(operations)
    }

    /// Returns the application's calls since a time, which must be after the last look.
    pub fn calls_since(&mut self, since_ms: i64) -> Result<Vec<WatchedCall>, Failure> {
        let mut calls = BTreeMap::new();
        for (file, line) in &mut self.journals {
            while file.read_until(b'\n', line).map_err(Failure::from_error)? > 0
                && line.ends_with(b"\n")
            {
                let call: WatchedCall =
                    serde_json::from_slice(&std::mem::take(line)).map_err(Failure::from_error)?;
                if call.began_ms >= since_ms && !call.user_agent.contains(OWN_MARK) {
                    // The line at the end of a call replaces that of its beginning.
                    calls.insert((call.began_ms, call.request_id.clone()), call);
                }
            }
        }
        Ok(calls.into_values().collect())
    }
}
