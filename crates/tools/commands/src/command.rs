//! The list of the commands that are ordinary clients.

use clap::Subcommand;
use keyward_env::LocalBoxFuture;
use keyward_terminal::{ConnectArgs, Failure};

use crate::certificates::CertificateCommand;
use crate::faults::FaultRuleCommand;
use crate::kmip::KmipCommand;
use crate::kubernetes_plugin::KubernetesPluginArgs;
use crate::tang::TangCommand;
use crate::*;

/// A command that only calls a Region.
#[derive(Subcommand)]
pub enum Command {
    /// Create, manage and use keys
    #[command(subcommand)]
    Key(KeyCommand),
    /// Give keys names, such as alias/app
    #[command(subcommand)]
    Alias(AliasCommand),
    /// Keep an account's keys in an HSM or an external key manager. An operator first offers the HSM with `hsm`
    #[command(subcommand)]
    KeyStore(KeyStoreCommand),
    /// Encrypt and decrypt files of any size, in the format of the AWS Encryption SDK
    #[command(subcommand)]
    File(FileCommand),
    /// Let principals use a key, without a change of any policy
    #[command(subcommand)]
    Grant(GrantCommand),
    /// Serve keys to storage systems and databases
    #[command(subcommand)]
    Kmip(KmipCommand),
    /// Unlock LUKS volumes at boot, until you block them
    #[command(subcommand)]
    Tang(TangCommand),
    #[command(flatten)]
    Access(AccessCommand),
    /// Issue and revoke certificates, and disable callers (for operators, except `search`)
    #[command(subcommand)]
    Principal(PrincipalCommand),
    /// Create credentials for the AWS CLI and the AWS SDKs (operators only)
    #[command(subcommand)]
    AccessKey(AccessKeyCommand),
    /// Renew your own certificate. `principal` issues those of others
    #[command(subcommand)]
    Certificate(CertificateCommand),
    /// Trust an outside CA to certify principals. `cluster ca` has the Region's own CA (operators only)
    #[command(subcommand)]
    Authority(AuthorityCommand),
    /// Limit the calls of accounts, principals and key stores (operators only)
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Link Regions, fail over, and reconcile lost changes (operators only)
    #[command(subcommand)]
    Region(RegionCommand),
    /// Offer HSMs to accounts for their `key-store`. For a node's own key in an HSM, use `root` (operators only)
    #[command(subcommand)]
    Hsm(HsmCommand),
    /// Replace the Region's own keys and its CA, after a disk or a backup was stolen (operators only)
    #[command(subcommand)]
    Secrets(SecretsCommand),
    /// List and accept the states in which keys can be lost, or used by others (operators only)
    #[command(subcommand)]
    Risk(crate::risks::RiskCommand),
    /// Check a Region for what will hurt later (operators only)
    Diagnose(DiagnoseArgs),
    /// Encrypt the secrets of a Kubernetes cluster: serve KMS v2 to its API server
    KubernetesPlugin(Box<KubernetesPluginArgs>),
    /// Make calls fail on purpose (operators only). To stop nodes or links, use `dev fault`
    #[command(subcommand)]
    Fault(FaultRuleCommand),
    /// Measure a deployment under load
    Bench(Box<BenchCommand>),
    /// Search, verify and export the audit trails
    #[command(subcommand)]
    Audit(AuditCommand),
    /// Show who uses which keys, and what AWS would have charged
    #[command(subcommand)]
    Usage(UsageCommand),
}

impl Command {
    /// Returns the commands that list what this command can refer to.
    fn list_commands(&self) -> &'static str {
        match self {
            Self::Grant(_) => "keyward key list, keyward grant list KEY",
            Self::Access(command) => command.list_commands(),
            Self::Principal(_) => "keyward principal list",
            Self::AccessKey(_) => "keyward access-key list, keyward principal list",
            Self::Authority(_) => "keyward authority list",
            Self::Quota(_) => "keyward quota list",
            Self::Region(_) => "keyward region status, keyward region report",
            Self::Fault(_) => "keyward fault list, keyward key list",
            Self::Tang(_) => "keyward tang list",
            Self::Hsm(_) => "keyward hsm list",
            Self::Risk(_) => "keyward risk list",
            Self::Kmip(_) => {
                "keyward key list, keyward kmip list --key-id KEY, keyward kmip client list --key-id KEY"
            }
            _ => LIST_KEYS,
        }
    }

    /// Runs the command.
    pub fn run<'a>(
        self,
        connect: &'a ConnectArgs,
        node: &'a dyn LocalNode,
    ) -> LocalBoxFuture<'a, Result<(), Failure>> {
        let list_commands = self.list_commands();
        let policy_file = match &self {
            Self::Key(command) => command.policy_file().cloned(),
            Self::Access(command) => command.policy_file().cloned(),
            _ => None,
        };
        Box::pin(async move {
            self.dispatch(connect, node).await.map_err(|failure| {
                // The Region's message has the position in the policy, but not its file.
                let is_malformed =
                    failure.code().is_some_and(|code| code.starts_with("MalformedPolicy"));
                match policy_file.filter(|file| is_malformed && file.as_os_str() != "-") {
                    Some(file) => failure.about(file.display()),
                    None => failure.with_list_hint(list_commands),
                }
            })
        })
    }

    async fn dispatch(self, connect: &ConnectArgs, node: &dyn LocalNode) -> Result<(), Failure> {
        let format = connect.output;
        match self {
            Self::Key(command) => keys::key(connect, format, command).await,
            Self::Alias(command) => keys::alias(&connect.client()?, format, command).await,
            Self::KeyStore(command) => command.run(&connect.client()?, format).await,
            Self::File(command) => file::file(connect, format, command).await,
            Self::Grant(command) => command.run(&connect.client()?, format).await,
            Self::Kmip(command) => Box::pin(command.run(connect)).await,
            Self::Tang(command) => Box::pin(command.run(connect)).await,
            Self::Access(command) => command.run(connect).await,
            Self::Principal(command) => principals::principal(connect, format, command).await,
            Self::AccessKey(command) => {
                access_keys::access_key(&connect.operator()?, format, command).await
            }
            Self::Certificate(command) => certificates::certificate(connect, format, command).await,
            Self::Authority(command) => {
                authorities::authority(&connect.operator()?, format, command).await
            }
            Self::Quota(command) => quotas::quota(connect, format, command).await,
            Self::Region(command) => regions::region(&connect.operator()?, format, command).await,
            Self::Fault(command) => command.run(&connect.operator()?, format).await,
            Self::Hsm(command) => command.run(&connect.operator()?, format).await,
            Self::Secrets(command) => command.run(&connect.operator()?, format).await,
            Self::Risk(command) => command.run(&connect.operator()?, format).await,
            Self::Diagnose(args) => diagnose::diagnose(connect, node, args).await,
            Self::KubernetesPlugin(args) => Box::pin(kubernetes_plugin::run(connect, *args)).await,
            Self::Usage(command) => command.run(connect).await,
            Self::Bench(command) => bench::bench(connect, format, *command).await,
            Self::Audit(command) => audit::audit(connect, node, command).await,
        }
    }
}

/// The commands that list what most commands refer to.
pub const LIST_KEYS: &str = "keyward key list, keyward alias list";
