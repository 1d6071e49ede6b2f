//! `keyward cluster init`: creates a Region on this machine.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use keyward_authority::{Authority, Subject, requested_key, signing_request};
use keyward_client::{Client, ClientConfig};
use keyward_env::{Env, RealEnv};
use keyward_model::limits::CERTIFICATE_DAYS_DEFAULT;
use keyward_model::{AccountId, PrincipalArn, Region, Risk, Timestamp};
use keyward_node::config::{Config, TimerProfile};
use keyward_node::credentials::queue_operator;
use keyward_node::node_key::SealedKey;
use keyward_node::setup::file_rollback::FileRollback;
use keyward_node::setup::{absolute, create_directory, first_hosts, preflight};
use keyward_node::{roots, unlock};
use keyward_proto::v1;
use keyward_roots::RootSpec;
use keyward_service::QueuedOperator;
use keyward_terminal::output::{Format, outln, print_fields};
use keyward_terminal::{Failure, fields, pem};

use crate::cluster::config_file::{NodeArgs, PlainRoot, configure};
use crate::cluster::running::{start_quiet_log, with_running_node};

/// How long the node in this process may take until it responds.
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between attempts to connect to it.
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// The lifetime of a certificate that only creates the Region.
const FOUNDING_CERTIFICATE_MS: i64 = 10 * 60_000;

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

/// Writes a PEM file, which is removed again if the command fails.
fn write_pem(
    rollback: &mut FileRollback,
    path: &Path,
    label: &str,
    der: &[u8],
    mode: u32,
) -> Result<(), Failure> {
    pem::write(path, label, der, mode)?;
    rollback.created(path);
    Ok(())
}

/// Creates the node's root, and seals the node's key for it.
async fn seal(config: &Config, key: &[u8]) -> Result<SealedKey, Failure> {
    // The root's file may be in the data directory.
    let (data, config) = (&config.node.data, config.clone());
    std::fs::create_dir_all(data)
        .map_err(|e| Failure::new(format!("cannot create {}: {e}", data.display())))?;
    if matches!(config.root, RootSpec::Peers(_)) {
        unlock::create_root(&config).await?;
    }
    let hsm = RealEnv.blocking(move || roots::open_first_root(&config)).await?;
    SealedKey::new(&hsm, &[hsm.root_id()], key).await
}

/// Returns the endpoint of the node in this process, for a client on this machine.
fn local_endpoint(config: &Config) -> String {
    let mut address = config.node.listen;
    if address.ip().is_unspecified() {
        address.set_ip(match address {
            SocketAddr::V4(_) => Ipv4Addr::LOCALHOST.into(),
            SocketAddr::V6(_) => Ipv6Addr::LOCALHOST.into(),
        });
        return address.to_string();
    }
    config.address()
}

/// Waits until the node at `address` accepts connections, for half a minute at most.
async fn wait_until_listening(address: &str) -> Result<(), Failure> {
    let end = RealEnv.boot_now() + START_TIMEOUT;
    while tokio::net::TcpStream::connect(address).await.is_err() {
        if RealEnv.boot_now() >= end {
            return Err(Failure::new(format!("the node does not respond at {address}")));
        }
        RealEnv.sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Creates a Region on this machine.
pub async fn init(args: InitArgs, format: Format) -> Result<(), Failure> {
    let mut rollback = FileRollback::default();
    let config = configure(&args.node, &args.region, TimerProfile::Default, &mut rollback)?;
    preflight::check_empty(&config)?;
    preflight::check_addresses(&config)?;
    if args.operator_public_key.is_none() && args.operator_out.is_none() {
        return Err(Failure::usage("the first operator's private key controls every key, so it must not stay on a node").next(
            "run `keyward cluster prepare DIR` on your own machine, and pass its operator.pub as --operator-public-key. \
             Or have the key created in a directory: --operator-out DIR",
        ));
    }
    let public_key =
        args.operator_public_key.as_deref().map(keyward_node::bootstrap::public_key).transpose()?;
    let is_split = matches!(config.root, RootSpec::Peers(_));
    if is_split && args.recovery_key.is_none() {
        return Err(Failure::usage("until a second node has joined, only the recovery key unlocks a root of the kind peers")
            .next("pass --recovery-key FILE"));
    }
    if args.recovery_key.is_none() && !args.keys_may_be_lost {
        return Err(Failure::usage(format!("{}. Nothing was changed", Risk::NoRecoveryKey.texts().danger)).next(
            "run `keyward cluster prepare DIR` on your own machine, and pass its recovery.key.pub as --recovery-key. \
             To take the risk instead, pass --keys-may-be-lost",
        ));
    }
    rollback.will_fill_data_directory(&config);
    rollback.will_create_root(&config);
    for file in [&config.tls.certificate, &config.tls.private_key, &config.tls.authority] {
        if file.exists() {
            return Err(Failure::new(format!("{} already exists", file.display())).next(
                "a new Region needs files of its own: move those of the previous node away first",
            ));
        }
    }
    start_quiet_log(&config);
    let outside: Vec<Vec<u8>> = args
        .outside_authority
        .iter()
        .map(|file| pem::certificate(file))
        .collect::<Result<_, _>>()?;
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
    let (entropy, now) = (RealEnv.entropy(), Timestamp(RealEnv.wall_now_ms()));
    let authority =
        Authority::generate(args.region.as_str(), &*entropy, now).map_err(Failure::from_error)?;
    write_pem(&mut rollback, &config.tls.authority, "CERTIFICATE", authority.certificate(), 0o644)?;
    let (key, request) = signing_request().map_err(Failure::from_error)?;
    let hosts = first_hosts(&config);
    let node =
        authority.issue_node(&request, 1, &hosts, &*entropy, now).map_err(Failure::from_error)?;
    write_pem(&mut rollback, &config.tls.certificate, "CERTIFICATE", &node.certificate, 0o644)?;
    pem::write_text(&config.tls.private_key, &seal(&config, &key).await?.to_text()?, 0o600)?;
    rollback.created(&config.tls.private_key);
    let certify = |key: &[u8], end| {
        let issued = authority.issue_for_key(
            key,
            &Subject::Principal(operator.clone()),
            &[],
            end,
            &*entropy,
            now,
        );
        issued.map_err(Failure::from_error)
    };
    // If the operator's own key is elsewhere, this one only creates the Region, and is never stored.
    let (operator_key, request) = signing_request().map_err(Failure::from_error)?;
    let end = now.plus_days(CERTIFICATE_DAYS_DEFAULT);
    let own = public_key.map(|key| certify(&key, end)).transpose()?;
    let end = if own.is_some() { Timestamp(now.0 + FOUNDING_CERTIFICATE_MS) } else { end };
    let issued = certify(&requested_key(&request).map_err(Failure::from_error)?, end)?;
    let (cert_path, key_path) =
        (directory.join("operator.pem"), own.is_none().then(|| directory.join("operator.key")));
    write_pem(
        &mut rollback,
        &cert_path,
        "CERTIFICATE",
        &own.as_ref().unwrap_or(&issued).certificate,
        0o644,
    )?;
    if let Some(path) = &key_path {
        write_pem(&mut rollback, path, "PRIVATE KEY", &operator_key, 0o600)?;
    }
    let recovery = match &args.recovery_key {
        Some(file) => {
            Some(crate::recovery_key::for_new_region(file, authority.certificate(), &mut rollback)?)
        }
        None => None,
    };
    if let Some(key) = recovery.as_ref().map(|public| public.key.clone()).filter(|_| is_split) {
        unlock::step(&config, move |splits| splits.seal_for_recovery(&key)).await?;
    }

    let initialize_region = async {
        let endpoint = local_endpoint(&config);
        wait_until_listening(&endpoint).await?;
        let client = Client::new(&ClientConfig {
            endpoints: vec![endpoint],
            authority: pem::encode("CERTIFICATE", authority.certificate()).as_bytes().to_vec(),
            certificate: pem::encode("CERTIFICATE", &issued.certificate).as_bytes().to_vec(),
            private_key: pem::encode("PRIVATE KEY", &operator_key).as_bytes().to_vec().into(),
            timeout: START_TIMEOUT,
        })?;
        let request = v1::InitializeRegionRequest {
            operator_arn: operator.to_string(),
            ca_certificate: authority.certificate().to_vec(),
            ca_private_key: authority.private_key().to_vec(),
            outside_authorities: outside,
            purpose: None,
            recovery_key: recovery.as_ref().map(|public| public.key.clone()),
            backup_rule: !args.keys_may_be_lost,
            keys_may_be_lost: args.keys_may_be_lost,
        };
        let initialized = client.call(request).await?;
        if args.node.root == Some(PlainRoot::File) {
            keyward_commands::risks::record(&client, Risk::RootInFile, "").await?;
        }
        Ok(initialized.region_id)
    };
    let region_id = with_running_node(&config, initialize_region).await?;
    if let Some(own) = own {
        let queued =
            QueuedOperator { arn: operator.clone(), serial: own.serial, not_after: own.not_after };
        queue_operator(&config.node.data, &queued)?;
    }
    rollback.commit();
    match format {
        Format::Json => print_fields(
            format,
            &fields![Region = args.region.as_str(), RegionId = region_id, NodeId = 1, Config = config_path, Ca = config.tls.authority, OperatorArn = operator.to_string(), OperatorCert = cert_path, OperatorKey = key_path],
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
        outln!(
            "\nThe recovery key of {} opens every snapshot. Keep its private part offline.",
            file.display()
        );
    }
    Ok(())
}
