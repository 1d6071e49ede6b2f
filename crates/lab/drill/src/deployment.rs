//! The deployment that a drill uses: Regions with its keys and principals. Steps run their commands
//! here, as a user would type them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::Duration;

use keyward_client::{Client, Retry};
use keyward_env::{Env, RealEnv};
use keyward_load::aws::AwsConfig;
use keyward_proto::v1;
use keyward_terminal::Failure;
use tokio::process::Command;

use super::command_text::{fill_placeholders, split_words};
use super::definition::{Action, Drill, KeyDefinition, SpannedString};
use super::key_store::KeyStores;
use super::provision::DevProcess;
use super::region_access::{CredentialFiles, RegionAccess};
use super::upgrade::Upgrade;
use super::witness::{MARK_VARIABLE, OWN_MARK};

/// The timeout of one command.
pub const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);
/// The timeout of one call, retries on other nodes included.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A principal of the drill.
#[derive(Clone, Debug)]
pub struct DrillPrincipal {
    pub arn: String,
    pub credentials: CredentialFiles,
}

/// Regions with the drill's keys and principals.
pub struct Deployment {
    /// The working directory of the steps.
    pub work_dir: PathBuf,
    /// The `keyward` binary.
    pub program: PathBuf,
    pub regions: Vec<RegionAccess>,
    /// The ids of the keys, by name.
    pub keys: BTreeMap<String, String>,
    /// The names of the keys in custom key stores.
    pub keys_in_stores: BTreeSet<String>,
    /// The key stores that the drill runs.
    pub key_stores: KeyStores,
    /// The principals, by name.
    pub principals: BTreeMap<String, DrillPrincipal>,
    /// The settings of the loads that call in AWS's protocol, by name.
    pub aws_loads: BTreeMap<String, AwsConfig>,
    /// The variables that lead an AWS SDK to the Region of each load, if the drill has started it.
    pub aws_variables: BTreeMap<String, BTreeMap<&'static str, String>>,
    /// The process of the Regions, if the drill has started them.
    pub dev: Option<DevProcess>,
    /// The upgrade, if the drill has steps for one.
    pub upgrade: Option<Upgrade>,
    /// The effects of steps that are still in force, and how to undo them.
    pub undo: super::undo::Undo,
}

/// The result of a command.
pub struct CommandResult {
    /// The command, with its placeholders filled in.
    pub command: String,
    pub succeeded: bool,
    /// The exit status. `None` if no command was started, or if it was killed.
    pub exit_status: Option<i32>,
    /// The output of a successful command, or the error output.
    pub output: String,
    /// The standard output, unchanged.
    pub stdout: Vec<u8>,
}

impl Deployment {
    /// Attaches to an existing deployment, and checks that its keys can be used. `file` is the path
    /// of the drill's file.
    pub async fn attach(drill: &Drill, file: &Path, work_dir: &Path) -> Result<Self, Failure> {
        let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
        let dir = dir.unwrap_or(Path::new("."));
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_path_buf());
        let regions = drill.attach.iter().flat_map(|attach| &attach.region);
        let regions =
            regions.map(|region| RegionAccess::attached(region, &dir)).collect::<Result<_, _>>()?;
        let path = |text: &Option<SpannedString>| {
            let text = text.as_ref().map(|text| text.get_ref().clone()).unwrap_or_default();
            dir.join(text).display().to_string()
        };
        let principals = drill.principal.iter().map(|principal| {
            let credentials = CredentialFiles {
                certificate: path(&principal.certificate),
                private_key: path(&principal.private_key),
            };
            let arn = principal.arn.as_ref().map(|arn| arn.get_ref().clone()).unwrap_or_default();
            (principal.name.get_ref().clone(), DrillPrincipal { arn, credentials })
        });
        let id = |key: &KeyDefinition| {
            let id = key.id.as_ref().map(|id| id.get_ref().clone()).unwrap_or_default();
            (key.name.get_ref().clone(), id)
        };
        let mut deployment = Self {
            work_dir: work_dir.to_path_buf(),
            program: std::env::current_exe().map_err(|e| Failure::new(e.to_string()))?,
            regions,
            keys: drill.key.iter().map(id).collect(),
            keys_in_stores: BTreeSet::new(),
            key_stores: KeyStores::default(),
            principals: principals.collect(),
            aws_loads: BTreeMap::new(),
            aws_variables: BTreeMap::new(),
            dev: None,
            upgrade: None,
            undo: Default::default(),
        };
        deployment.resolve_keys(drill).await?;
        deployment.attach_aws_loads(drill, &dir).await?;
        Ok(deployment)
    }

    /// Checks that every key is enabled in its Regions. Replaces aliases by key ids, because
    /// operations that change a key accept no alias.
    async fn resolve_keys(&mut self, drill: &Drill) -> Result<(), Failure> {
        let unchanged = "the drill has changed nothing";
        for region in &self.regions {
            region.operator_client(CALL_TIMEOUT)?;
        }
        for key in &drill.key {
            let (name, mut id) = (key.name.get_ref(), None::<String>);
            for region in key.regions.get_ref() {
                let region = region.get_ref();
                let client = self.region(region)?.client(None, &[], CALL_TIMEOUT)?;
                let request = v1::DescribeKeyRequest {
                    key_id: self.key_id(name).to_owned(),
                    ..Default::default()
                };
                let response = client
                    .key(Retry::Safe, request, |mut c, r| async move { c.describe_key(r).await })
                    .await
                    .map_err(|error| {
                        Failure::new(format!("cannot describe key {name} in {region}: {error}"))
                            .next(unchanged)
                    })?;
                let metadata = response.key_metadata.unwrap_or_default();
                if !metadata.enabled {
                    return Err(Failure::new(format!("key {name} in {region} is not enabled"))
                        .next(format!("enable the key and run the drill again; {unchanged}")));
                }
                if id.as_ref().is_some_and(|id| *id != metadata.key_id) {
                    return Err(Failure::new(format!(
                        "key {name} in {region} is not the same key as in the other Regions"
                    ))
                    .next(format!(
                        "point the alias at the same multi-Region key in all Regions; {unchanged}"
                    )));
                }
                self.keys_in_stores.extend(metadata.custom_key_store_id.map(|_| name.clone()));
                id = Some(metadata.key_id);
            }
            self.keys.insert(name.clone(), id.unwrap_or_default());
        }
        Ok(())
    }

    /// Returns a Region by its name.
    pub fn region(&self, name: &str) -> Result<&RegionAccess, Failure> {
        let region = self.regions.iter().find(|region| region.name == name);
        region.ok_or_else(|| Failure::new(format!("the drill has no Region {name}")))
    }

    /// Returns the id of a key by its name.
    pub fn key_id(&self, name: &str) -> &str {
        self.keys.get(name).map_or("", String::as_str)
    }

    /// Returns the credentials of a principal by its name.
    pub fn credentials(&self, principal: Option<&str>) -> Option<&CredentialFiles> {
        principal.and_then(|name| self.principals.get(name)).map(|principal| &principal.credentials)
    }

    /// Returns a client for some nodes of a Region, or for all nodes if `nodes` is empty.
    pub fn client(
        &self,
        region: &str,
        principal: Option<&str>,
        nodes: &[u16],
    ) -> Result<Client, Failure> {
        self.region(region)?.client(self.credentials(principal), nodes, CALL_TIMEOUT)
    }

    /// Returns the number of a Region's leader.
    async fn leader(&self, region: &str) -> Option<String> {
        let arguments = ["cluster", "status", "--output", "json"].map(str::to_owned);
        let output = self.execute_keyward(region, &arguments).await.ok()?;
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).ok()?;
        let is_leader = |node: &&serde_json::Value| node["Leader"] == true;
        let leader = status["Nodes"].as_array()?.iter().find(is_leader)?;
        leader["Node"].as_u64().map(|node| node.to_string())
    }

    /// Runs the action of a step.
    pub async fn run_action(&self, region: &str, action: &Action) -> CommandResult {
        match action {
            Action::Run(command) => self.run_keyward(region, command).await,
            Action::Custom(name, shell) => {
                let mut command = Command::new("sh");
                command.arg("-c").arg(shell).current_dir(&self.work_dir);
                let output = self.execute(region, command).await;
                command_result(format!("{name}: {shell}"), output)
            }
            Action::Upgrade(action) => {
                let result = match &self.upgrade {
                    Some(upgrade) => upgrade.run(self, region, *action).await,
                    None => Err("the drill has no binaries".to_owned()),
                };
                let (command, succeeded) = (action.describe(region), result.is_ok());
                let (Ok(output) | Err(output)) = result;
                CommandResult { command, succeeded, exit_status: None, output, stdout: Vec::new() }
            }
            Action::KeyStore(action) => {
                let result = self.key_stores.run(action);
                let (command, succeeded) = (action.describe(), result.is_ok());
                let (Ok(output) | Err(output)) = result;
                CommandResult { command, succeeded, exit_status: None, output, stdout: Vec::new() }
            }
            Action::Metric(name) => {
                let sum = match &self.dev {
                    Some(dev) => dev.metric(region, name).await,
                    None => Err("metrics are not available in an existing deployment".to_owned()),
                };
                let (succeeded, output) = match sum {
                    Ok(sum) => (sum > 0.0, format!("{sum}")),
                    Err(error) => (false, error),
                };
                let command = format!("metric {name}");
                CommandResult { command, succeeded, exit_status: None, output, stdout: Vec::new() }
            }
        }
    }

    /// Fills in the placeholders of a `keyward` command, and runs it.
    async fn run_keyward(&self, region: &str, command: &str) -> CommandResult {
        let failed = |error: String| failed_command(format!("keyward {command}"), error);
        let leader = match command.contains("{leader}") {
            true => match self.leader(region).await {
                Some(leader) => Some(leader),
                None => return failed(format!("{region} has no leader")),
            },
            false => None,
        };
        let command_line = fill_placeholders(command, |name| match name {
            "leader" => leader.clone(),
            name if name.starts_with("config:") => {
                self.dev.as_ref()?.config(name.strip_prefix("config:")?)
            }
            name => {
                let arn = self.principals.get(name).map(|principal| principal.arn.clone());
                let store = || self.key_stores.id(name).map(str::to_owned);
                arn.or_else(|| self.keys.get(name).cloned()).or_else(store)
            }
        });
        let command_line = match command_line {
            Ok(command_line) => command_line,
            Err(name) => return failed(format!("unknown placeholder {{{name}}}")),
        };
        let mut arguments = split_words(&command_line);
        if let (Some(dev), true) = (&self.dev, command_line.starts_with("dev fault")) {
            arguments.extend(["--data".to_owned(), dev.dir.display().to_string()]);
        }
        command_result(
            format!("keyward {command_line}"),
            self.execute_keyward(region, &arguments).await,
        )
    }

    async fn execute_keyward(&self, region: &str, arguments: &[String]) -> std::io::Result<Output> {
        let mut command = Command::new(&self.program);
        command.args(arguments).current_dir(&self.work_dir);
        self.execute(region, command).await
    }

    /// Runs a command with the endpoints and credentials of a Region.
    pub async fn execute(&self, region: &str, mut command: Command) -> std::io::Result<Output> {
        let region = self.region(region).map_err(|e| std::io::Error::other(e.to_string()))?;
        if self.dev.is_some() {
            // These variables are meant for another node than those that the drill has started.
            for name in keyward_node::node_variables() {
                command.env_remove(name);
            }
        }
        command.env(MARK_VARIABLE, OWN_MARK);
        let output =
            command.envs(region.environment(None)).stdin(Stdio::null()).kill_on_drop(true).output();
        let timed_out = || std::io::Error::from(std::io::ErrorKind::TimedOut);
        RealEnv.timeout(COMMAND_TIMEOUT, output).await.unwrap_or_else(|| Err(timed_out()))
    }

    /// Returns the certificate and private key that sign the report, as PEM: those of the first
    /// Region's operator.
    pub fn operator_pem(&self) -> Result<(String, String), Failure> {
        match self.regions.first() {
            Some(region) => region.operator_pem(),
            None => Err(Failure::new("the drill has no Region")),
        }
    }
}

fn failed_command(command: String, error: String) -> CommandResult {
    CommandResult {
        command,
        succeeded: false,
        exit_status: None,
        output: error,
        stdout: Vec::new(),
    }
}

fn command_result(command: String, output: std::io::Result<Output>) -> CommandResult {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output {
        Ok(output) if output.status.success() => CommandResult {
            command,
            succeeded: true,
            exit_status: output.status.code(),
            output: text(&output.stdout),
            stdout: output.stdout,
        },
        Ok(output) => CommandResult {
            exit_status: output.status.code(),
            stdout: output.stdout,
            ..failed_command(command, text(&output.stderr))
        },
        Err(error) => failed_command(command, error.to_string()),
    }
}
