//! `keyward cluster init`: founds a Region on this machine alone.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use keyward_model::{AccountId, PrincipalArn, Region, Risk};
use keyward_node::bootstrap::Start;
use keyward_node::config::{BootstrapSection, Config, TimerProfile};
use keyward_node::founder::{Draft, Plan, public_key};
use keyward_node::setup::file_rollback::FileRollback;
use keyward_node::setup::record::Record;
use keyward_node::setup::{absolute, create_directory, preflight};
use keyward_node::{recovery_key, unlock};
use keyward_roots::RootSpec;
use keyward_terminal::output::{Format, outln, print_fields};
use keyward_terminal::{Failure, fields, pem};

use crate::cluster::config_file::{NodeArgs, PlainRoot, configure};
use crate::cluster::prepare::{create_key, public_part};
use crate::cluster::running::{start_quiet_log, with_running_node};

/// The options of `keyward cluster init`.
#[derive(Args, Clone, Debug)]
pub struct InitArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Name of the Region
    #[arg(long, default_value = "eu-west-1")]
    region: Region,
    /// Account id of the first operator
    #[arg(long, default_value = "111122223333")]
    account: AccountId,
    /// Name of the first operator
    #[arg(long, default_value = "operator")]
    operator: String,
    /// The first operator's public key, such as operator.pub of `keyward cluster prepare`. Its certificate is written
    /// beside the configuration file, and no private key is on this machine
    #[arg(long, value_name = "FILE")]
    operator_public_key: Option<PathBuf>,
    /// Directory for the first operator's certificate. Without --operator-public-key, a private key is created there
    /// too, which controls every key: name a directory that is not on the node's disk
    #[arg(long, value_name = "DIR")]
    operator_out: Option<PathBuf>,
    /// The backup job's public key, such as backup.pub of `keyward cluster prepare`. The Region gets the user `backup`,
    /// whose certificate is written beside the operator's
    #[arg(long, value_name = "FILE")]
    backup_public_key: Option<PathBuf>,
    /// Certificate (PEM) of an outside authority, which may certify principals. Can be given
    /// several times; `keyward authority add` adds more later
    #[arg(long, value_name = "FILE")]
    outside_authority: Vec<PathBuf>,
    /// The public part of the recovery key, such as recovery.key.pub of `keyward cluster prepare`. If the file does
    /// not exist and does not end in .pub, the key is created in it, and its public part in FILE.pub. It opens every snapshot: keep it offline
    #[arg(long, value_name = "FILE")]
    recovery_key: Option<PathBuf>,
    /// Leave the backup rule off, and need no --recovery-key. Keys are then used before a backup has them
    #[arg(long)]
    keys_may_be_lost: bool,
}

/// Fails unless the machine is empty, and the options leave no key on it and lose none.
fn check(args: &InitArgs, config: &Config) -> Result<(), Failure> {
    preflight::check_empty(config)?;
    if args.operator_public_key.is_none() && args.operator_out.is_none() {
        return Err(Failure::usage("the first operator's private key controls every key, so it must not stay on a node").next(
            "run `keyward cluster prepare DIR` on your own machine, and pass its operator.pub as --operator-public-key. \
             Or have the key created in a directory: --operator-out DIR",
        ));
    }
    if matches!(config.root, RootSpec::Peers(_)) && args.recovery_key.is_none() {
        return Err(Failure::usage("until a second node has joined, only the recovery key unlocks a root of the kind peers")
            .next("pass --recovery-key FILE"));
    }
    if args.recovery_key.is_none() && !args.keys_may_be_lost {
        return Err(Failure::usage(format!("{}. Nothing was changed", Risk::NoRecoveryKey.texts().danger)).next(
            "run `keyward cluster prepare DIR` on your own machine, and pass its recovery.key.pub as --recovery-key. \
             To take the risk instead, pass --keys-may-be-lost",
        ));
    }
    let tls = &config.tls;
    match [&tls.certificate, &tls.private_key, &tls.authority].iter().find(|it| it.exists()) {
        None => Ok(()),
        Some(file) => Err(Failure::new(format!("{} already exists", file.display())).next(
            "a new Region needs files of its own: move those of the previous node away first",
        )),
    }
}

/// Creates a Region on this machine.
pub async fn init(args: InitArgs, format: Format) -> Result<(), Failure> {
    let mut rollback = FileRollback::default();
    let config = configure(&args.node, &args.region, TimerProfile::Default, &mut rollback)?;
    check(&args, &config)?;
    let operator: PrincipalArn = format!("arn:aws:iam::{}:user/{}", args.account, args.operator)
        .parse()
        .map_err(|e| Failure::usage(format!("--operator is {e}")))?;
    let config_path = absolute(&args.node.config)?;
    let directory = match &args.operator_out {
        Some(directory) => absolute(directory)?,
        None if config_path.exists() => config_path.parent().unwrap_or(Path::new("/")).to_owned(),
        // There is no configuration file: all settings come from environment variables.
        None => config.tls.certificate.parent().unwrap_or(Path::new("/")).to_owned(),
    };
    create_directory(&directory, 0o750)?;
    let key_path = args.operator_public_key.is_none().then(|| directory.join("operator.key"));
    let operator_key = match &args.operator_public_key {
        Some(file) => public_key(file)?,
        None => {
            let file = directory.join("operator.key");
            create_key(&file)?;
            rollback.created(&file);
            public_part(&file)?
        }
    };
    // A misspelt name of a public part must not become that of a new secret.
    let is_new = |file: &&PathBuf| !file.exists() && file.extension().is_none_or(|it| it != "pub");
    let new_key = args.recovery_key.as_ref().filter(is_new);
    let section = BootstrapSection {
        account: args.account.to_string(),
        backup_key: args.backup_public_key.clone(),
        recovery_key: args.recovery_key.clone().filter(|_| new_key.is_none()),
        keys_may_be_lost: args.keys_may_be_lost,
        ..BootstrapSection::default()
    };
    let mut plan = Plan::new(&section, operator_key)?;
    plan.operator.0 = operator.clone();
    plan.accepted.extend((args.node.root == Some(PlainRoot::File)).then_some(Risk::RootInFile));
    for file in &args.outside_authority {
        plan.outside_authorities.push(pem::certificate(file)?);
    }

    rollback.will_fill_data_directory(&config);
    rollback.will_create_root(&config);
    for file in [&config.tls.certificate, &config.tls.private_key, &config.tls.authority] {
        rollback.will_create(file);
    }
    start_quiet_log(&config);
    let mut record = Record::new(&config);
    preflight::check_machine(&config, &mut record).await?;
    let mut draft = Draft::begin(&config, &record, plan, BTreeMap::new())?;
    if let Some(file) = new_key {
        let created = recovery_key::create(file, None, Some(draft.authority()))?;
        rollback.created(file);
        rollback.created(&created.public_file);
        draft.plan.recovery_key = Some(created.public.key);
    }
    let is_split = matches!(config.root, RootSpec::Peers(_));
    if let Some(key) = draft.plan.recovery_key.clone().filter(|_| is_split) {
        unlock::step(&config, move |splits| splits.seal_for_recovery(&key)).await?;
    }
    let (sender, receiver) = tokio::sync::oneshot::channel();
    // Without a result, the node ends with the reason.
    let result = async {
        let Ok(founded) = receiver.await else { return std::future::pending().await };
        Ok(founded)
    };
    let founded = with_running_node(&config, Start::Alone(Box::new(draft), sender), result).await?;
    let mut write = |name: &str, certificate: &[u8]| {
        let file = directory.join(name);
        pem::write(&file, "CERTIFICATE", certificate, 0o644)?;
        rollback.created(&file);
        Ok::<_, Failure>(file)
    };
    let cert_path = write("operator.pem", &founded.operator)?;
    let backup_path = founded.backup.map(|it| write("backup.pem", &it)).transpose()?;
    rollback.commit();
    match format {
        Format::Json => print_fields(
            format,
            &fields![Region = args.region.as_str(), RegionId = founded.region_id, NodeId = 1, Config = config_path, Ca = config.tls.authority, OperatorArn = operator.to_string(), OperatorCert = cert_path, OperatorKey = key_path, BackupCert = backup_path],
        ),
        Format::Table => outln!(
            "Region {} is created. The private key of its authority is sealed in the Region, and on no disk in clear.

  1. Start this node:         systemctl start keyward   (or: {})
  2. Connect as its operator: export KEYWARD_ENDPOINTS={} KEYWARD_CA={} \\
                                     KEYWARD_OPERATOR_CERT={} KEYWARD_OPERATOR_KEY={}
  3. Invite two more nodes:   keyward cluster invite    (then `keyward cluster join` on each machine)
  4. Create an administrator, who creates keys, and a user, who uses them:
       keyward principal create arn:aws:iam::{}:user/admin --kind administrator --out admin
       keyward principal create arn:aws:iam::{}:user/app --kind user --out app
       KEYWARD_CERT=admin.pem KEYWARD_KEY=admin.key keyward key create --alias alias/app
       echo hello | KEYWARD_CERT=app.pem KEYWARD_KEY=app.key keyward key encrypt alias/app",
            args.region,
            args.node.server_command(),
            config.address(),
            config.tls.authority.display(),
            cert_path.display(),
            key_path.as_ref().map_or("YOUR_PRIVATE_KEY".to_owned(), |it| it.display().to_string()),
            args.account,
            args.account,
        ),
    }
    if !args.keys_may_be_lost && format == Format::Table {
        outln!(
            "\nThe Region creates no key until its backup job runs. On another machine, set that up as in \
             docs/operate/backups.md#set-up-the-job."
        );
    }
    if is_split && format == Format::Table {
        outln!(
            "\nUntil a second node has joined, unlock this one after each start: keyward root unlock {} --recovery-key FILE",
            config.address()
        );
    }
    if let (Format::Table, Some(file)) = (format, &args.recovery_key) {
        let pin = if new_key.is_none() {
            "Run `keyward recovery-key pin` on its private part, and keep that"
        } else {
            "Keep it"
        };
        outln!("\nThe recovery key of {} opens every snapshot. {pin} offline.", file.display());
    }
    Ok(())
}
