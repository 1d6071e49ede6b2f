//! `keyward backup rule`, `keyward backup status` and `keyward backup adopt`.

use clap::Subcommand;
use keyward_commands::risks;
use keyward_model::Risk;
use keyward_proto::v1;
use keyward_terminal::output::{date, print_done, print_fields};
use keyward_terminal::{ConnectArgs, Failure, fields};
use serde_json::json;

use crate::comparison::{HOW_TO_MERGE, lost_backups};

/// The commands of `keyward backup rule`.
#[derive(Subcommand)]
pub enum RuleCommand {
    /// Use new key material only once a job has stored it. Needs a recovery key, and a job with --follow
    #[command(after_help = "Example:\n  keyward backup rule enable")]
    Enable,
    /// Use new key material at once, including what waits now. It is lost if all machines are
    #[command(
        after_help = "Example:\n  keyward backup rule lift --keys-may-be-lost --reason 'the store is down until Monday'"
    )]
    Lift {
        /// Why, for the audit trail
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Accept that keys are used before a backup has them
        #[arg(long)]
        keys_may_be_lost: bool,
    },
}

pub async fn set(connect: &ConnectArgs, command: RuleCommand) -> Result<(), Failure> {
    let (enabled, reason, done) = match command {
        RuleCommand::Enable => {
            (true, String::new(), "all key material is in a backup, and new material waits for one")
        }
        RuleCommand::Lift { keys_may_be_lost: false, .. } => {
            return Err(risks::refusal(Risk::NoBackupRule));
        }
        RuleCommand::Lift { reason, .. } => {
            (false, reason, "new key material is used at once, until `keyward backup rule enable`")
        }
    };
    let (client, request) = (connect.operator()?, v1::SetBackupRuleRequest { enabled, reason });
    client.call(request).await?;
    if !enabled {
        risks::record(&client, Risk::NoBackupRule, "").await?;
    }
    print_done(connect.output, done);
    Ok(())
}

pub async fn adopt(
    connect: &ConnectArgs,
    store: &str,
    keys_may_be_lost: bool,
) -> Result<(), Failure> {
    let store = store.trim_end_matches('/').to_owned();
    let request = v1::AdoptStoreRequest { store: store.clone(), keys_may_be_lost };
    let adopted = connect.operator()?.call(request).await;
    adopted.map_err(|error| Failure::from(error).with_list_hint("keyward backup status"))?;
    print_done(
        connect.output,
        &format!("{store} counts as a new store from its job's next run on"),
    );
    Ok(())
}

pub async fn status(connect: &ConnectArgs) -> Result<(), Failure> {
    let (client, request) = (connect.operator()?, v1::GetBackupStatusRequest {});
    let call = client.call(request);
    let status = call.await?;
    let time = |at: Option<prost_types::Timestamp>| json!(at.map(|at| date(Some(&at))));
    let fields = fields![
        RuleEnabled = status.rule_enabled,
        UnstoredMaterials = status.unstored_materials,
        UnstoredMaterialsSince = time(status.unstored_materials_since),
        UnstoredChanges = status.unstored_changes,
        UnstoredChangesSince = time(status.unstored_changes_since),
        LastConfirmed = time(status.confirmed),
        LostStores = status.lost_stores,
        UnmergedSnapshots = status.unmerged_snapshots
    ];
    print_fields(connect.output, &fields);
    if let Some(store) = status.lost_stores.first() {
        return Err(lost_backups(store));
    }
    if let (Some(snapshot), None) = (status.unmerged_snapshots.first(), &status.blocked) {
        return Err(Failure::new(format!("the Region lacks keys or revocations of {snapshot}"))
            .next(HOW_TO_MERGE));
    }
    status.blocked.map_or(Ok(()), |why| {
        Err(Failure::new(format!("no key can be created or rotated: {why}"))
            .next("see docs/operate/backups.md#if-the-job-or-the-store-is-down"))
    })
}
