//! The definition of a drill, as a TOML file: Regions, keys, loads, steps and promises.

use std::time::Duration;

use keyward_load::aws::HttpVersion;
use keyward_load::parse_duration;
use serde::Deserialize;
use toml::Spanned;

use super::check::check;
use super::diagnostics::{Diagnostic, Diagnostics};
use super::key_store::{DEFAULT_DELAY, StoreAction, StoreCondition};
use super::upgrade::UpgradeAction;

/// A string with its position in the file.
pub type SpannedString = Spanned<String>;

/// A drill, as defined in its file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Drill {
    /// The name of the drill.
    pub name: String,
    /// What the drill demonstrates.
    #[serde(default)]
    pub about: String,
    /// How long the loads make calls.
    pub duration: SpannedString,
    /// Ends the loads this long after the last step, if that is before `duration` is over.
    pub after_last_step: Option<SpannedString>,
    /// The Regions that the drill starts.
    pub topology: Option<Topology>,
    /// The existing deployment that the drill uses instead.
    pub attach: Option<Attach>,
    /// External key stores, which the drill runs itself.
    #[serde(default)]
    pub key_store: Vec<KeyStoreDefinition>,
    /// The keys. The drill creates them, unless it uses an existing deployment.
    #[serde(default)]
    pub key: Vec<KeyDefinition>,
    /// The principals. The drill creates them, unless it uses an existing deployment.
    #[serde(default)]
    pub principal: Vec<PrincipalDefinition>,
    /// Files that steps can encrypt.
    #[serde(default)]
    pub file: Vec<FileDefinition>,
    /// The loads.
    pub load: Vec<LoadDefinition>,
    /// Repeated changes, which show how many acknowledged changes a disaster loses.
    #[serde(default)]
    pub changes: Vec<ChangesDefinition>,
    /// The steps: faults, and commands of operators.
    #[serde(default)]
    pub step: Vec<StepDefinition>,
    /// The promises that must hold.
    #[serde(default)]
    pub promise: Vec<PromiseDefinition>,
}

/// The Regions that a drill starts.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topology {
    /// The names of the Regions.
    pub regions: Spanned<Vec<SpannedString>>,
    /// The number of nodes in each Region.
    pub nodes: Spanned<u16>,
    /// How long nodes can use unsealed keys after their roots became unavailable. The default is an
    /// hour.
    pub root_grace: Option<SpannedString>,
}

/// An existing deployment. The drill runs only the commands that `allow` lists.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Attach {
    /// The Regions, with their endpoints and credentials.
    pub region: Vec<AttachedRegion>,
    /// The allowed commands: `keyward` commands by their first words, custom commands by their
    /// names.
    #[serde(default)]
    pub allow: Vec<SpannedString>,
    /// Custom commands, which inject and heal faults.
    #[serde(default)]
    pub command: Vec<CustomCommand>,
}

/// The endpoints and credentials of an existing Region. File paths are relative to the drill's
/// file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AttachedRegion {
    /// The name of the Region.
    pub name: SpannedString,
    /// Reads everything below from environment variables with this prefix: `PREFIX` +
    /// `KEYWARD_ENDPOINTS` and so on.
    pub env_prefix: Option<SpannedString>,
    /// The nodes, as host:port.
    #[serde(default)]
    pub endpoints: Vec<String>,
    /// The Region's CA certificate.
    pub ca: Option<SpannedString>,
    /// The certificate of the principal that makes the calls.
    pub certificate: Option<SpannedString>,
    /// The private key of that principal.
    pub private_key: Option<SpannedString>,
    /// The certificate of the operator, who also signs the report.
    pub operator_certificate: Option<SpannedString>,
    /// The private key of the operator.
    pub operator_key: Option<SpannedString>,
    /// The URLs for loads in AWS's protocol. `env_prefix` does not cover the `aws_` fields.
    #[serde(default)]
    pub aws_endpoints: Vec<SpannedString>,
    /// The CA certificate of those URLs. The default is the Region's.
    pub aws_ca: Option<SpannedString>,
    /// A credentials file of the AWS CLI, for the principal that makes the calls.
    pub aws_credentials: Option<SpannedString>,
}

/// A shell command for an existing deployment.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CustomCommand {
    /// The name that steps and `allow` use.
    pub name: SpannedString,
    /// The command line for the shell.
    pub run: SpannedString,
    /// The name of the command that ends this one's fault. The drill runs it at its end, unless a step has.
    pub undo: Option<SpannedString>,
}

/// An external key store, with a proxy of its own.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyStoreDefinition {
    /// The name that keys and steps use. In the command of a step, `{name}` is the store's id.
    pub name: SpannedString,
    /// The Region that has the store.
    pub region: SpannedString,
}

/// A key.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyDefinition {
    /// The name that loads use. In the command of a step, `{name}` is the key's id.
    pub name: SpannedString,
    /// The Regions that have the key. The first one has the primary. With a single Region, the key
    /// is not a multi-Region key.
    pub regions: Spanned<Vec<SpannedString>>,
    /// The id, ARN or alias of an existing key, in an existing deployment.
    pub id: Option<SpannedString>,
    /// The key store in which the drill creates the key.
    pub key_store: Option<SpannedString>,
}

/// A principal.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PrincipalDefinition {
    /// The name that loads use. In the command of a step, `{name}` is the principal's ARN.
    pub name: SpannedString,
    /// The ARN, in an existing deployment.
    pub arn: Option<SpannedString>,
    /// The certificate, in an existing deployment.
    pub certificate: Option<SpannedString>,
    /// The private key, in an existing deployment.
    pub private_key: Option<SpannedString>,
    /// A credentials file of the AWS CLI, in an existing deployment.
    pub aws_credentials: Option<SpannedString>,
}

/// A file that steps can encrypt and decrypt.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FileDefinition {
    /// The name, in the working directory of the steps.
    pub name: SpannedString,
    /// The size.
    pub bytes: Spanned<u64>,
}

/// A load: calls in an open loop at a steady rate, or a program that makes its own calls.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LoadDefinition {
    /// The name that promises use.
    pub name: SpannedString,
    /// The Region that receives the calls.
    pub region: SpannedString,
    /// The key.
    pub key: SpannedString,
    /// The operations with their weights, as in `keyward bench --mix`.
    #[serde(default = "encrypt_and_decrypt")]
    pub mix: SpannedString,
    /// Calls per second.
    pub rate: Option<Spanned<f64>>,
    /// The nodes that receive the calls. The default is all nodes.
    pub nodes: Option<Spanned<Vec<u16>>>,
    /// The principal that makes the calls. The default is the principal that runs the steps.
    pub principal: Option<SpannedString>,
    /// How often a throttled call is retried, without a pause. The client then makes no retries of
    /// its own.
    pub retries: Option<Spanned<u32>>,
    /// A program with its arguments. It prints a line of JSON for each of its operations.
    pub program: Option<Spanned<Vec<String>>>,
    /// Runs the program again and again instead. Each run is an operation, judged by its exit status.
    #[serde(default)]
    pub repeat: bool,
    /// The program is a service instead. Each GET of this URL is an operation, judged by its status.
    pub probe: Option<SpannedString>,
    /// The program's working directory, relative to that of `drill run`. The default is a temporary one.
    pub directory: Option<SpannedString>,
    /// The protocol of the calls. The default is gRPC.
    pub protocol: Option<Spanned<LoadProtocol>>,
    /// The version of HTTP in AWS's protocol. The default is 1.1.
    pub http: Option<Spanned<HttpVersion>>,
}

/// The protocol of a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LoadProtocol {
    Grpc,
    Aws,
}

impl LoadDefinition {
    /// Returns whether the load calls in AWS's protocol.
    pub fn uses_aws(&self) -> bool {
        self.protocol.as_ref().is_some_and(|protocol| *protocol.get_ref() == LoadProtocol::Aws)
    }

    /// Returns the nodes that receive the calls. No node means all.
    pub fn node_numbers(&self) -> &[u16] {
        self.nodes.as_ref().map(|nodes| nodes.get_ref().as_slice()).unwrap_or_default()
    }
}

fn encrypt_and_decrypt() -> SpannedString {
    Spanned::new(0..0, "encrypt=1,decrypt=1".to_owned())
}

/// Changes of a key's rotation period at a steady rate.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangesDefinition {
    /// The name in the report.
    pub name: SpannedString,
    /// The Region that receives the changes.
    pub region: SpannedString,
    /// The key. Each `[[changes]]` needs a different one.
    pub key: SpannedString,
    /// Changes per second.
    pub rate: Spanned<f64>,
    /// When the changes end. The default is the end of the drill. The final rotation period shows
    /// which changes were lost, so a change after a disaster would hide that earlier ones were
    /// lost: end the changes before the disaster.
    pub until: Option<SpannedString>,
}

/// A step. It has exactly one of `run`, `command`, `metric`, `key_store`, `upgrade`, `downgrade` and
/// `finalize`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepDefinition {
    /// The name that promises use.
    pub name: Option<SpannedString>,
    /// When the step begins, from the beginning of the drill.
    pub at: SpannedString,
    /// The Region whose endpoints and credentials the command uses. The default is the first one.
    pub region: Option<SpannedString>,
    /// A `keyward` command, without the word `keyward`.
    pub run: Option<SpannedString>,
    /// The name of a custom command of the deployment.
    pub command: Option<SpannedString>,
    /// A metric that must be above zero, summed over the Region's nodes.
    pub metric: Option<SpannedString>,
    /// A key store whose condition changes.
    pub key_store: Option<SpannedString>,
    /// The new condition of that store.
    pub becomes: Option<Spanned<StoreCondition>>,
    /// How late a slow store responds.
    pub delay: Option<SpannedString>,
    /// A node that restarts with the new binary.
    pub upgrade: Option<Spanned<u16>>,
    /// A node that restarts with the old binary.
    pub downgrade: Option<Spanned<u16>>,
    /// Whether `upgrade` or `downgrade` kills the node, instead of stopping it gracefully.
    #[serde(default)]
    pub kill: bool,
    /// Whether the step finalizes the upgrade of the Region.
    #[serde(default)]
    pub finalize: bool,
    /// How long the step is retried until it succeeds. By default it is not retried.
    pub within: Option<SpannedString>,
    /// The command must fail with this AWS error.
    pub expect_error: Option<SpannedString>,
    /// The command must fail, and its error output must contain this text.
    pub expect_stderr: Option<SpannedString>,
    /// The output of the command must contain this text.
    pub expect_stdout: Option<SpannedString>,
    /// The file to which the output of the command is written.
    pub save_stdout: Option<SpannedString>,
    /// Two files that must be equal after the command.
    pub expect_same_files: Option<Spanned<Vec<String>>>,
}

impl StepDefinition {
    /// Returns the action of the step, if it belongs to an upgrade.
    pub fn upgrade_action(&self) -> Option<UpgradeAction> {
        let kill = self.kill;
        match (&self.upgrade, &self.downgrade) {
            (Some(node), _) => Some(UpgradeAction::Upgrade { node: *node.get_ref(), kill }),
            (_, Some(node)) => Some(UpgradeAction::Downgrade { node: *node.get_ref(), kill }),
            (None, None) => self.finalize.then_some(UpgradeAction::Finalize),
        }
    }
}

/// A promise about the calls that begin between `from` and `until`. It has exactly one limit.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PromiseDefinition {
    /// The name in the report.
    pub name: SpannedString,
    /// The load that the promise is about.
    pub load: Option<SpannedString>,
    /// The Region that the promise is about, with all its loads.
    pub region: Option<SpannedString>,
    /// The beginning of the period. The default is the beginning of the drill.
    pub from: Option<SpannedString>,
    /// The end of the period. The default is the end of the drill.
    pub until: Option<SpannedString>,
    /// The step from whose end `last_success_max` counts.
    pub after: Option<SpannedString>,
    /// At most this many of a million calls fail.
    pub errors_per_million: Option<u64>,
    /// Only this error counts for `errors_per_million`.
    pub error: Option<String>,
    /// Calls fail with these errors only.
    pub allowed_errors: Option<Vec<String>>,
    /// The longest time without a successful call.
    pub outage_max: Option<SpannedString>,
    /// The 99th percentile of the latency of successful calls.
    pub p99_max: Option<SpannedString>,
    /// Every call fails with this error.
    pub all_fail_with: Option<String>,
    /// How long after the step `after` the last successful call can begin.
    pub last_success_max: Option<SpannedString>,
    /// At least this many calls succeed per second.
    pub goodput_min: Option<f64>,
    /// No window contains more admitted calls than this quota allows.
    pub quota: Option<QuotaDefinition>,
    /// The recovery time objective of a Region: the longest time without a successful call of any
    /// load.
    pub rto_max: Option<SpannedString>,
    /// The recovery point objective of a Region: the most acknowledged changes that can be lost.
    pub rpo_max: Option<u64>,
    /// The longest replication lag of a Region behind any other Region.
    pub lag_max: Option<SpannedString>,
}

/// A quota per second.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct QuotaDefinition {
    /// Calls per second.
    pub rate: u64,
    /// Calls at once after a period without calls.
    pub burst: u64,
}

/// The action of a step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// A `keyward` command.
    Run(String),
    /// A custom command of the deployment: its name, and the command line for the shell.
    Custom(String, String),
    /// Checks that a metric is above zero.
    Metric(String),
    /// Changes the condition of a key store.
    KeyStore(StoreAction),
    /// Changes the binary of a node, or finalizes an upgrade.
    Upgrade(UpgradeAction),
}

/// A checked step, with its defaults filled in.
#[derive(Clone, Debug)]
pub struct DrillStep {
    pub name: Option<String>,
    pub at: Duration,
    pub region: String,
    pub action: Action,
    pub within: Duration,
    pub expect_error: Option<String>,
    pub expect_stderr: Option<String>,
    pub expect_stdout: Option<String>,
    pub save_stdout: Option<String>,
    pub expect_same_files: Vec<String>,
}

impl Drill {
    /// Parses and checks the text of a file. `file` is the name in errors.
    pub fn parse(file: &str, text: &str) -> Result<Self, Diagnostics> {
        let all =
            |diagnostics| Diagnostics { file: file.to_owned(), text: text.to_owned(), diagnostics };
        let drill: Self = toml::from_str(text).map_err(|error| {
            let span = error.span().unwrap_or(0..0);
            let help = keyward_input::suspect(text, Some(span.start));
            all(vec![Diagnostic { span, message: error.message().to_owned(), help }])
        })?;
        let diagnostics = check(&drill);
        if diagnostics.is_empty() { Ok(drill) } else { Err(all(diagnostics)) }
    }

    /// Returns how long the loads make calls.
    pub fn load_duration(&self) -> Duration {
        duration_of(&self.duration)
    }

    /// Returns the drill with the duration that its loads really had.
    pub fn with_duration(&self, duration: Duration) -> Self {
        let mut drill = self.clone();
        if duration != self.load_duration() {
            *drill.duration.get_mut() = format!("{}ms", duration.as_millis());
        }
        drill
    }

    /// Returns the names of the Regions, with their positions in the file.
    pub fn region_names(&self) -> Vec<&SpannedString> {
        let started = self.topology.iter().flat_map(|topology| topology.regions.get_ref());
        let attached = self.attach.iter().flat_map(|attach| &attach.region);
        started.chain(attached.map(|region| &region.name)).collect()
    }

    /// Returns the names of the Regions.
    pub fn regions(&self) -> Vec<String> {
        self.region_names().into_iter().map(|region| region.get_ref().clone()).collect()
    }

    /// Returns the loads that call in AWS's protocol.
    pub fn aws_loads(&self) -> impl Iterator<Item = &LoadDefinition> {
        self.load.iter().filter(|load| load.uses_aws())
    }

    /// Returns the Region of a load in an existing deployment.
    pub fn attached_region(&self, load: &LoadDefinition) -> Option<&AttachedRegion> {
        self.attach.as_ref()?.region.iter().find(|region| region.name == load.region)
    }

    /// Returns the file with the access key of a load in an existing deployment.
    pub fn aws_credentials_file(&self, load: &LoadDefinition) -> Option<&SpannedString> {
        match &load.principal {
            Some(name) => {
                self.principal.iter().find(|one| one.name == *name)?.aws_credentials.as_ref()
            }
            None => self.attached_region(load)?.aws_credentials.as_ref(),
        }
    }

    /// Returns the steps, ordered by time.
    pub fn steps(&self) -> Vec<DrillStep> {
        let first = self.regions().first().cloned().unwrap_or_default();
        let text = |text: &Option<SpannedString>| text.as_ref().map(|text| text.get_ref().clone());
        let mut steps: Vec<DrillStep> = self
            .step
            .iter()
            .map(|step| DrillStep {
                name: text(&step.name),
                at: duration_of(&step.at),
                region: text(&step.region).unwrap_or_else(|| first.clone()),
                action: self.action(step),
                within: step.within.as_ref().map(duration_of).unwrap_or_default(),
                expect_error: text(&step.expect_error),
                expect_stderr: text(&step.expect_stderr),
                expect_stdout: text(&step.expect_stdout),
                save_stdout: text(&step.save_stdout),
                expect_same_files: step
                    .expect_same_files
                    .as_ref()
                    .map(|files| files.get_ref().clone())
                    .unwrap_or_default(),
            })
            .collect();
        steps.sort_by_key(|step| step.at);
        steps
    }

    fn action(&self, step: &StepDefinition) -> Action {
        if let Some(run) = &step.run {
            return Action::Run(run.get_ref().clone());
        }
        if let Some(action) = step.upgrade_action() {
            return Action::Upgrade(action);
        }
        if let (Some(store), Some(becomes)) = (&step.key_store, &step.becomes) {
            return Action::KeyStore(StoreAction {
                store: store.get_ref().clone(),
                becomes: *becomes.get_ref(),
                delay: step.delay.as_ref().map_or(DEFAULT_DELAY, duration_of),
            });
        }
        if let Some(metric) = &step.metric {
            return Action::Metric(metric.get_ref().clone());
        }
        let name = step.command.as_ref().map(|name| name.get_ref().clone()).unwrap_or_default();
        let mut commands = self.attach.iter().flat_map(|attach| &attach.command);
        let command = commands.find(|command| *command.name.get_ref() == name);
        let shell = command.map(|command| command.run.get_ref().clone()).unwrap_or_default();
        Action::Custom(name, shell)
    }
}

/// Returns a duration of a file that was checked.
pub fn duration_of(text: &SpannedString) -> Duration {
    parse_duration(text.get_ref()).unwrap_or_default()
}
