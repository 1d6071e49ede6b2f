//! `keyward cluster join`: adds this machine to a Region. The command can run again, after a success
//! and after an interruption.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use keyward_authority::fingerprint;
use keyward_env::{Env, RealEnv};
use keyward_founding::Standing;
use keyward_model::RegionVersion;
use keyward_node::config::{Config, TimerProfile};
use keyward_node::setup::entry::Entry;
use keyward_node::setup::file_rollback::FileRollback;
use keyward_node::setup::record::{Record, has_stores};
use keyward_node::setup::{absolute, entry, invitation, preflight};
use keyward_proto::v1;
use keyward_terminal::output::{Format, errln, outln, print_fields};
use keyward_terminal::{Failure, fields, pem};

use crate::cluster::config_file::{NodeArgs, PlainRoot, configure};
use crate::cluster::running::{start_quiet_log, with_running_node};
use crate::cluster::{WAIT_SECONDS, given_timeout};

/// How long the command looks for a member that accepts the invitation, unless `--timeout` is given.
/// Until then nothing is used up, and a wrong invitation is likelier than a slow Region.
const CONTACT_TIMEOUT: Duration = Duration::from_secs(10);

/// The options of `keyward cluster join`.
#[derive(Args, Clone, Debug)]
pub struct JoinArgs {
    /// File with the invitation that `keyward cluster invite` printed; `-` is standard input. Do
    /// not pass the invitation itself: every user of this machine can read the arguments of a
    /// process
    #[arg(value_name = "FILE", default_value = "-")]
    invitation: PathBuf,
    #[command(flatten)]
    node: NodeArgs,
    /// How long the node may take to reach the Region and catch up, in seconds. Without this option,
    /// the command gives up after 10 s if no member responds at all
    #[arg(long, default_value_t = WAIT_SECONDS, value_name = "SECONDS")]
    timeout: u64,
}

/// Returns the record to continue with, or a new one if the data directory is empty.
fn open_record(
    config: &Config,
    invitation: [u8; 32],
    rollback: &mut FileRollback,
) -> Result<Record, Failure> {
    match Record::load(config)? {
        Some(record) if !record.is_member() && !has_stores(config) => Ok(record),
        Some(record) if record.entry.is_some() && record.invitation != Some(invitation) => {
            let data = config.node.data.display();
            Err(Failure::new(format!("{data} has a node that is joining with another invitation"))
                .next("`keyward server` continues that. To start over, move its files aside"))
        }
        Some(record)
            if record.invitation == Some(invitation)
                && (record.entry.is_some() || has_stores(config)) =>
        {
            Ok(record)
        }
        _ => {
            preflight::check_empty(config)?;
            rollback.will_fill_data_directory(config);
            rollback.will_create_root(config);
            Ok(Record::new(config))
        }
    }
}

/// Uses the invitation, once all local checks have passed, and records the node's certificate.
async fn get_certificate(
    config: &Config,
    invited: &v1::InviteResponse,
    record: &mut Record,
    patience: Duration,
    rollback: &mut FileRollback,
) -> Result<(), Failure> {
    invitation::check(config, invited)?;
    let mut entry = Entry::of(invited);
    let client = entry.client()?;
    let root = preflight::check_machine(config, record).await?;
    record.adapt_key(invited.region_version);
    let request = entry::join_request(config, invited, record.signing_request()?, root).await?;
    // With the same key, the next run gets the certificate even if this one misses the response.
    record.write()?;
    if let Err(error) = entry.join(&client, request, patience).await {
        if error.outcome_unknown {
            rollback.commit();
            return Err(Failure::from(error).next("run the same command again"));
        }
        let next = match error.retryable {
            true => format!(
                "the invitation names {}: check that one of them is running and belongs to the \
                 right Region. An operator creates a new invitation with `keyward cluster invite`",
                invited.endpoints.join(", ")
            ),
            false => "this attempt has changed nothing. If the invitation has ended, an operator creates a new \
                      one with `keyward cluster invite`"
                .to_owned(),
        };
        return Err(Failure::from(error).next(next));
    }
    // The invitation is used up, so the record must outlive any failure.
    rollback.commit();
    record.standing = Standing::Member(Vec::new());
    (record.invitation, record.entry) = (Some(fingerprint(&invited.certificate)), Some(entry));
    record.write()
}

/// Runs the node until the Region has added it.
async fn catch_up(config: &Config, entry: &Entry, timeout: Duration) -> Result<(), Failure> {
    const AGAIN: &str = "the invitation is not lost: run the same command again, and it continues";
    let client = entry.client()?;
    let mut last_error = "the Region did not respond".to_owned();
    let entering = entry::enter(&client, |error, is_news| {
        last_error.clone_from(&error.message);
        if is_news {
            errln!("  still waiting: {last_error}");
        }
    });
    let entered =
        with_running_node(config, keyward_node::bootstrap::Start::AsMember(None), async {
            Ok(RealEnv.timeout(timeout, entering).await)
        });
    let entered = entered.await.inspect_err(|_| errln!("{AGAIN}"))?;
    match entered {
        Some(Ok(())) => Ok(()),
        Some(Err(error)) => Err(Failure::from(error).next(format!(
            "ask an operator to check `keyward cluster status`, to remove the node if it is there, \
             and to invite it again. Empty {} before you join",
            config.node.data.display()
        ))),
        None => {
            Err(Failure::new(format!("the node has not joined in time: {last_error}")).next(AGAIN))
        }
    }
}

/// Adds this machine as a node to the Region that invited it.
pub async fn join(mut args: JoinArgs, format: Format) -> Result<(), Failure> {
    let invited = invitation::decode(&invitation::read(&args.invitation)?)?;
    let region = invitation::region(&invited)?;
    // A node of an earlier release names none, and its Region has nothing better for a plain machine.
    let is_earlier = invited.region_version < RegionVersion::PEER_ROOTS.number().into();
    args.node.default_root = PlainRoot::from_str(&invited.default_root, false)
        .ok()
        .or(is_earlier.then_some(PlainRoot::File));
    let mut rollback = FileRollback::default();
    let config = configure(&args.node, &region, TimerProfile::Default, &mut rollback)?;
    start_quiet_log(&config);
    let (began, timeout) = (RealEnv.boot_now(), given_timeout(args.timeout));
    let mut record = open_record(&config, fingerprint(&invited.certificate), &mut rollback)?;
    if !record.is_member() {
        let patience = timeout.unwrap_or(CONTACT_TIMEOUT);
        get_certificate(&config, &invited, &mut record, patience, &mut rollback).await?;
    }
    rollback.commit();
    let (was_done, mut aside) = (record.entry.is_none(), Vec::new());
    if let Some(entry) = &record.entry {
        if !has_stores(&config) {
            aside = record.install(&config, entry.certificates())?;
        }
        errln!("this node has its certificate; starting it and catching up");
        let timeout = timeout.unwrap_or(Duration::from_secs(WAIT_SECONDS));
        catch_up(&config, entry, timeout.saturating_sub(RealEnv.boot_now() - began)).await?;
        record.finish()?;
    }
    let certificate = pem::read_chain(&config.tls.certificate)?;
    let node = keyward_connection::node_of(&certificate).unwrap_or(invited.node_id);
    let config_path = absolute(&args.node.config)?;
    let took = (RealEnv.boot_now() - began).as_secs_f64();
    match format {
        Format::Json => print_fields(
            format,
            &fields![
                NodeId = node,
                Region = region.as_str(),
                Config = config_path,
                Seconds = took,
                MovedAside = aside
            ],
        ),
        Format::Table if was_done => {
            outln!("This machine has already joined Region {region}, as node {node}.");
        }
        Format::Table => outln!(
            "This machine is node {node} of Region {region} (after {took:.1} s). It has all data, \
             but does not vote yet.\n  Start it as a voter: systemctl start keyward   (or: {})",
            args.node.server_command(),
        ),
    }
    Ok(())
}
