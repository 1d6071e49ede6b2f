//! The commands on a multi-Region key that concern its other Regions too. Each Region has its own state and policy
//! of the key, so a command calls each of them, at the endpoints that this Region knows.

use std::path::Path;

use clap::Args;
use keyward_client::{Client, region_independent_key_id};
use keyward_model::KeyState;
use keyward_proto::v1;
use keyward_terminal::output::print_done;
use keyward_terminal::{ConnectArgs, Failure};
use serde_json::Value;

use super::policy::read_policy;
use crate::all_regions::{RegionReport, print_reports, region_client, set_enabled};
use crate::waiting;

const DISABLED: &str = "disabled: every node rejects it";
const CANCELLED: &str = "cancelled: the key is disabled; `keyward key enable` enables it";
const REPEAT: &str = "fix what the report names for these Regions, and run the same command again";
const PENDING: &str = "pending deletion: every node rejects it";

/// In which Regions a command changes a key that has replicas.
#[derive(Args, Clone, Copy)]
pub struct RegionsArgs {
    /// Change the key in every Region that has it, and print a report for each
    #[arg(long)]
    pub all_regions: bool,
    /// Change the key only in this Region, whatever other Regions have it
    #[arg(long, conflicts_with = "all_regions")]
    pub this_region: bool,
}

/// The Regions that have a key.
pub(super) struct KeyRegions(Vec<v1::KeyReplica>);

impl RegionsArgs {
    /// Returns the key's Regions, unless the command concerns only this one.
    async fn regions(self, client: &Client, key_id: &str) -> Result<Option<KeyRegions>, Failure> {
        let is_multi_region = region_independent_key_id(key_id).starts_with("mrk-");
        if self.this_region || !(self.all_regions || is_multi_region) {
            return Ok(None);
        }
        let request = v1::GetKeyReplicationStatusRequest { key_id: key_id.to_owned() };
        let regions = waiting(client.call(request)).await?.regions;
        Ok((self.all_regions || regions.len() > 1).then_some(KeyRegions(regions)))
    }

    /// Like [`Self::regions`], for a change that may be wrong in another Region. So the caller must choose.
    pub(super) async fn chosen(
        self,
        client: &Client,
        key_id: &str,
    ) -> Result<Option<KeyRegions>, Failure> {
        match self.regions(client, key_id).await? {
            Some(KeyRegions(regions)) if !self.all_regions => {
                let names = Vec::from_iter(regions.into_iter().map(|it| it.region)).join(", ");
                Err(Failure::usage(format!(
                    "the key is in {names}, and a change here would leave it usable as before in the others. Nothing was changed"
                ))
                .next("pass --all-regions, or --this-region"))
            }
            regions => Ok(regions),
        }
    }
}

/// Returns a client for a key's Region, unless that is this one, which has no endpoints in its own response.
fn other_client(
    connect: &ConnectArgs,
    replica: &v1::KeyReplica,
) -> Result<Option<Client>, Failure> {
    match replica.endpoints.is_empty() {
        true => Ok(None),
        false => region_client(&connect.config()?, replica).map(Some).map_err(Failure::new),
    }
}

fn report_of(replica: &v1::KeyReplica, changed: Result<String, Failure>) -> RegionReport {
    let (region, done) = (replica.region.clone(), changed.is_ok());
    RegionReport { region, done, result: changed.unwrap_or_else(|why| why.message().to_owned()) }
}

impl KeyRegions {
    /// Makes a change in each Region at once, and prints what `change` returns for each.
    pub(super) async fn change(
        &self,
        connect: &ConnectArgs,
        client: &Client,
        change: impl AsyncFn(&Client, &v1::KeyReplica) -> Result<String, Failure>,
    ) -> Result<(), Failure> {
        let report = async |replica: &v1::KeyReplica| {
            let changed = async {
                change(other_client(connect, replica)?.as_ref().unwrap_or(client), replica).await
            };
            report_of(replica, changed.await)
        };
        let reports = futures_util::future::join_all(self.0.iter().map(report)).await;
        print_reports(connect.output, &reports, REPEAT)
    }

    /// Returns a policy of the key, as it must read in one of its Regions.
    pub(super) fn policy_for(&self, policy: &str, replica: &v1::KeyReplica) -> String {
        move_policy(policy, self.0.iter().map(|it| it.region.as_str()), &replica.region)
    }
}

/// Makes a policy's ARNs of keys name the Region `to`, because otherwise a Deny would not apply there. A policy
/// that names that Region already, or several of `from`, was written for each of them.
fn move_policy<'a>(policy: &str, from: impl Iterator<Item = &'a str>, to: &str) -> String {
    let in_arn = |region: &str| format!(":kms:{region}:");
    match &Vec::from_iter(from.map(in_arn).filter(|it| policy.contains(it)))[..] {
        [only] if !policy.contains(&in_arn(to)) => policy.replace(only, &in_arn(to)),
        _ => policy.to_owned(),
    }
}

/// Returns the policy for a new replica: that of the file, or else a copy of the key's. `None` stands for the
/// default policy, which needs no permission to set one.
pub(super) async fn policy_of_replica(
    client: &Client,
    (key_id, region): (&str, &str),
    file: Option<&Path>,
) -> Result<Option<String>, Failure> {
    if let Some(file) = file {
        return read_policy(file).map(Some);
    }
    let unreadable = |error| {
        let failure = Failure::from(error);
        match failure.code() {
            Some("AccessDeniedException") => failure.next(
                "the replica gets a copy of the key's policy: call with kms:GetKeyPolicy and kms:DescribeKey, or pass --policy FILE",
            ),
            _ => failure,
        }
    };
    let request = v1::DescribeKeyRequest { key_id: key_id.to_owned(), ..Default::default() };
    let key =
        waiting(client.call(request)).await.map_err(unreadable)?.key_metadata.unwrap_or_default();
    let request = v1::GetKeyPolicyRequest { key_id: key_id.to_owned(), policy_name: None };
    let policy = waiting(client.call(request)).await.map_err(unreadable)?.policy;
    let parsed = |text: &str| serde_json::from_str::<Value>(text).ok();
    let default = key.aws_account_id.parse().map(keyward_policy::default_key_policy);
    if default.is_ok_and(|default| parsed(&default) == parsed(&policy)) {
        return Ok(None);
    }
    Ok(Some(move_policy(&policy, key.arn.split(':').nth(3).into_iter(), region)))
}

/// Enables a key here, or in all its Regions.
pub(super) async fn enable(
    connect: &ConnectArgs,
    client: &Client,
    key_id: String,
    all_regions: bool,
) -> Result<(), Failure> {
    let which = RegionsArgs { all_regions, this_region: !all_regions };
    let Some(regions) = which.regions(client, &key_id).await? else {
        waiting(client.call(v1::EnableKeyRequest { key_id })).await?;
        print_done(connect.output, "enabled, on every node of this Region");
        return Ok(());
    };
    let enable = async |client: &Client, replica: &v1::KeyReplica| {
        set_enabled(client, &replica.arn, true).await.map_err(Failure::new)?;
        Ok("enabled, on every node".to_owned())
    };
    regions.change(connect, client, enable).await
}

/// A change that harms no Region, and so reaches all Regions of a key unless the caller says otherwise.
#[derive(Clone, Copy)]
pub enum Everywhere {
    Disable,
    CancelDeletion,
}

impl Everywhere {
    /// Makes the change in each of these Regions at once.
    pub async fn in_regions(
        self,
        connect: &ConnectArgs,
        client: &Client,
        regions: &[v1::KeyReplica],
    ) -> Vec<RegionReport> {
        let mut changes = Vec::new();
        for replica in regions {
            changes.push(async move {
                report_of(replica, self.in_region(connect, client, replica).await)
            });
        }
        futures_util::future::join_all(changes).await
    }

    async fn in_region(
        self,
        connect: &ConnectArgs,
        own: &Client,
        replica: &v1::KeyReplica,
    ) -> Result<String, Failure> {
        let other = other_client(connect, replica)?;
        let client = other.as_ref().unwrap_or(own);
        let done = match self {
            Self::Disable => match set_enabled(client, &replica.arn, false).await {
                Ok(()) => DISABLED,
                Err(_) if awaits_deletion(client, replica).await.unwrap_or(false) => PENDING,
                Err(why) => return Err(Failure::new(why)),
            },
            Self::CancelDeletion if awaits_deletion(client, replica).await? => {
                client.call(v1::CancelKeyDeletionRequest { key_id: id_of(replica) }).await?;
                CANCELLED
            }
            Self::CancelDeletion => "no deletion is scheduled",
        };
        Ok(done.to_owned())
    }

    /// Runs the command. If the key's Regions are unknown, it changes this one, and fails.
    pub(super) async fn run(
        self,
        connect: &ConnectArgs,
        client: &Client,
        key_id: String,
        which: RegionsArgs,
    ) -> Result<(), Failure> {
        let unknown = match which.regions(client, &key_id).await {
            Ok(Some(KeyRegions(regions))) => {
                let reports = self.in_regions(connect, client, &regions).await;
                return print_reports(connect.output, &reports, REPEAT);
            }
            Ok(None) => None,
            Err(failure) if which.all_regions => return Err(failure),
            Err(failure) => Some(failure),
        };
        let done = match self {
            Self::Disable => {
                waiting(client.call(v1::DisableKeyRequest { key_id })).await?;
                if which.this_region {
                    "disabled: every node of this Region rejects it"
                } else {
                    DISABLED
                }
            }
            Self::CancelDeletion => {
                waiting(client.call(v1::CancelKeyDeletionRequest { key_id })).await?;
                CANCELLED
            }
        };
        if let Some(failure) = unknown {
            let why = failure.message();
            return Err(Failure::new(format!(
                "this Region has made the change, but the key's other Regions are unknown: {why}"
            ))
            .next("run the command with --this-region in each other Region of the key"));
        }
        print_done(connect.output, done);
        Ok(())
    }
}

/// Returns whether the key's deletion is scheduled in a Region. Cancelling that leaves it disabled.
async fn awaits_deletion(client: &Client, replica: &v1::KeyReplica) -> Result<bool, Failure> {
    let request = v1::DescribeKeyRequest { key_id: id_of(replica), ..Default::default() };
    let key = client.call(request).await?.key_metadata;
    let states = [KeyState::PendingDeletion, KeyState::PendingReplicaDeletion].map(KeyState::name);
    Ok(key.is_some_and(|key| states.contains(&key.key_state.as_str())))
}

/// Returns the id by which a key's Region knows it.
pub(super) fn id_of(replica: &v1::KeyReplica) -> String {
    region_independent_key_id(&replica.arn).to_owned()
}

/// Schedules the deletion of a key in all its Regions.
pub(super) async fn schedule_deletion(
    connect: &ConnectArgs,
    client: &Client,
    regions: &KeyRegions,
    days: i32,
) -> Result<(), Failure> {
    let schedule = async |client: &Client, replica: &v1::KeyReplica| {
        if !awaits_deletion(client, replica).await? {
            let (key_id, pending_window_in_days) = (id_of(replica), Some(days));
            client.call(v1::ScheduleKeyDeletionRequest { key_id, pending_window_in_days }).await?;
        }
        Ok(PENDING.to_owned())
    };
    regions.change(connect, client, schedule).await
}
