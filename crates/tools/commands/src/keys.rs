//! `keyward key`: manage and use keys.

mod aliases;
pub(crate) mod by_alias;
mod encryption;
mod grants;
pub(crate) mod import;
pub(crate) mod input;
mod policy;
mod replicas;
mod shared_secrets;
mod show;
mod signatures;
mod stores;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Subcommand;
use clap::builder::PossibleValuesParser;
use keyward_client::Client;
use keyward_model::{KeySpec, KeyUsage, Origin};
use keyward_proto::v1;
use keyward_terminal::output::{
    Format, date, outln, print_columns, print_done, print_fields, print_list,
};
use keyward_terminal::{ConnectArgs, Failure, Fields, fields, row};
use serde_json::{Value, json};

use super::access::{KeyAccessArgs, KeySearchArgs, WhoCanArgs};
use crate::waiting;
use aliases::{check_alias_is_free, parse_new_alias};
use encryption::EncryptionCommand;
use import::ImportCommand;
use policy::KeyPolicyCommand;
use shared_secrets::SharedSecretCommand;
use show::{show_deletion, show_key, show_replication};
use signatures::SignatureCommand;

pub use aliases::{AliasCommand, alias};
pub use grants::GrantCommand;
pub use policy::{print_policy, read_policy};
pub use replicas::{Everywhere, RegionsArgs};
pub use stores::KeyStoreCommand;

/// Parses `NAME=VALUE`, for encryption contexts and tags.
pub fn parse_pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    if name.is_empty() {
        return Err("the name before = is empty".to_owned());
    }
    Ok((name.to_owned(), value.to_owned()))
}

/// The commands of `keyward key`.
#[derive(Subcommand)]
pub enum KeyCommand {
    /// Create a key
    #[command(after_help = "Examples:
  keyward key create --description 'orders' --alias alias/orders --tag team=shop
  keyward key create --spec ECC_NIST_P256 --usage SIGN_VERIFY --alias alias/releases
  keyward key create --external                  then: keyward key import
  keyward key create --key-store signing --spec ECC_NIST_P256 --usage SIGN_VERIFY
  keyward key create --key-store vault --xks-key-id orders-2026")]
    Create {
        /// Description of the key
        #[arg(long, default_value = "")]
        description: String,
        /// Create this alias for the key
        #[arg(long, value_name = "alias/NAME", value_parser = parse_new_alias)]
        alias: Option<String>,
        /// Tag of the key. Can be given several times
        #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_pair)]
        tags: Vec<(String, String)>,
        /// Create a multi-Region key, which can have replicas in other Regions. This cannot be
        /// changed later
        #[arg(long)]
        multi_region: bool,
        /// Kind and size of the key material
        #[arg(long, default_value = "SYMMETRIC_DEFAULT")]
        #[arg(value_parser = PossibleValuesParser::new(KeySpec::ALL.iter().map(|one| one.name())))]
        spec: String,
        /// What the key is for. Required if the spec allows several usages
        #[arg(long)]
        #[arg(value_parser = PossibleValuesParser::new(KeyUsage::ALL.iter().map(|one| one.name())))]
        usage: Option<String>,
        /// Create the key without key material, and import yours with `keyward key import`
        #[arg(long)]
        external: bool,
        /// Create the key in this custom key store: its id or name
        #[arg(long, value_name = "STORE", conflicts_with_all = ["external", "multi_region"])]
        key_store: Option<String>,
        /// Id of the existing external key. Required in an external key store
        #[arg(long, value_name = "ID", requires = "key_store")]
        xks_key_id: Option<String>,
        /// Key policy; - for standard input [default: the account's IAM policies decide]
        #[arg(long, value_name = "FILE")]
        policy: Option<PathBuf>,
    },
    /// Create a replica of a multi-Region key in another Region, with a copy of the key's policy
    #[command(after_help = "Example:\n  keyward key replicate mrk-1234... us-east-1")]
    Replicate {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Name of the other Region
        region: String,
        /// Description of the replica
        #[arg(long, default_value = "")]
        description: String,
        /// Tag of the replica. Can be given several times
        #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = parse_pair)]
        tags: Vec<(String, String)>,
        /// Key policy of the replica; - for standard input [default: that of the key]
        #[arg(long, value_name = "FILE")]
        policy: Option<PathBuf>,
    },
    /// Move the primary of a multi-Region key to another Region
    #[command(after_help = "Example:
  keyward key update-primary mrk-1234... us-east-1      offers the primary to us-east-1
  keyward key update-primary mrk-1234... eu-west-1      in eu-west-1 itself: withdraws an offer that is still open")]
    UpdatePrimary {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Region of the new primary; this Region's own name withdraws an open offer
        region: String,
    },
    /// Show how far each Region has replicated a multi-Region key
    Replication {
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// List the account's keys
    List {
        /// Also show the aliases, the state, the type and the last use
        #[arg(long, short)]
        long: bool,
    },
    /// Find keys by alias, description, tag, state and last use
    Search(KeySearchArgs),
    /// Show the properties of a key
    #[command(name = "show")]
    Describe {
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// Change the description of a key
    SetDescription {
        /// Id, ARN or alias of the key
        key_id: String,
        /// New description
        description: String,
    },
    /// Wait until a change of another Region has reached every node of this Region
    #[command(after_help = "Example:
  keyward key replication mrk-1234... --output json      there: Change is the id to wait for
  keyward key wait-for us-east-1/1f0c.../42              here")]
    WaitFor {
        /// Id of the change, from `key replication`
        change: String,
    },
    /// Enable a key
    Enable {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Enable the key in every Region that has it, and print a report for each
        #[arg(long)]
        all_regions: bool,
    },
    /// Give a policy to a key that has returned from another Region without one, and enable it
    #[command(after_help = "Example:
  keyward region history                       as an operator: lists the closed keys
  keyward key reopen mrk-1234... policy.json")]
    Reopen {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Key policy, which must let you enable the key; - for standard input
        file: PathBuf,
    },
    /// Disable a key, in every Region that has it. Returns once every node rejects it
    #[command(after_help = "Example:
  keyward key disable alias/orders

For a key with replicas, it reports on each Region, and fails if it has missed one.")]
    Disable {
        /// Id, ARN or alias of the key
        key_id: String,
        #[command(flatten)]
        regions: RegionsArgs,
    },
    /// Schedule the deletion of a key. During the waiting period, every use is rejected
    ScheduleDeletion {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Waiting period in days (7 to 30)
        #[arg(long, default_value_t = 30)]
        days: i32,
        #[command(flatten)]
        regions: RegionsArgs,
    },
    /// Cancel a scheduled deletion, in every Region that has the key. The key is then disabled
    CancelDeletion {
        /// Id, ARN or alias of the key
        key_id: String,
        #[command(flatten)]
        regions: RegionsArgs,
    },
    /// Show the progress of a deletion
    #[command(subcommand)]
    Deletion(DeletionCommand),
    /// Rotate the key material now
    #[command(
        after_help = "A multi-Region key encrypts with the new material once every Region that has the key has the material.
After a compromise, do not wait for an unreachable Region. Until that Region is back and has the material, it cannot
decrypt what the new material encrypts, and it encrypts with the old material.

Example:
  keyward key rotate mrk-1234... --without-region eu-west-1"
    )]
    Rotate {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Do not wait for this Region, which is unreachable. Can be given several times. This also
        /// completes a rotation that is already waiting for the Region
        #[arg(long = "without-region", value_name = "REGION")]
        without_regions: Vec<String>,
    },
    /// Show the last successful use of a key, on any node of the Region; up to a minute late
    #[command(
        after_help = "Example:\n  keyward key last-usage 1234abcd-12ab-34cd-56ef-1234567890ab"
    )]
    LastUsage {
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// Show the rotation setting and the key materials
    Rotations {
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// Rotate the key material automatically
    EnableRotation {
        /// Id, ARN or alias of the key
        key_id: String,
        /// Rotation period in days (90 to 2560)
        #[arg(long, default_value_t = 365)]
        days: i32,
    },
    /// Stop the automatic rotation
    DisableRotation {
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// Add or change tags of a key
    Tag {
        /// Id, ARN or alias of the key
        key_id: String,
        #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_pair)]
        tags: Vec<(String, String)>,
    },
    /// Remove tags from a key
    Untag {
        /// Id, ARN or alias of the key
        key_id: String,
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// List the tags of a key
    Tags {
        /// Id, ARN or alias of the key
        key_id: String,
    },
    /// Show or replace the key policy
    #[command(subcommand)]
    Policy(KeyPolicyCommand),
    /// List the principals that could call an action on a key, and why
    #[command(after_help = "Example:
  keyward key who-can alias/orders decrypt

Calls with --operator-cert if it is set, and otherwise with --cert.")]
    WhoCan(WhoCanArgs),
    /// Show what each principal can do with a key, beside what it did
    Access(KeyAccessArgs),
    #[command(flatten)]
    Import(ImportCommand),
    #[command(flatten)]
    Encryption(EncryptionCommand),
    #[command(flatten)]
    Signature(SignatureCommand),
    #[command(flatten)]
    SharedSecret(SharedSecretCommand),
}

/// The commands of `keyward key deletion`.
#[derive(Subcommand)]
pub enum DeletionCommand {
    /// Show for each node whether a file still holds the key
    #[command(
        after_help = "Example:\n  keyward key deletion status 1234abcd-12ab-34cd-56ef-1234567890ab"
    )]
    Status {
        /// Id, ARN or alias of the key
        key_id: String,
    },
}

/// Returns the encryption context from the command line as a map.
pub fn context_map(pairs: Vec<(String, String)>) -> Result<BTreeMap<String, String>, Failure> {
    let mut context = BTreeMap::new();
    for (name, value) in pairs {
        if context.contains_key(&name) {
            return Err(Failure::usage(format!("the encryption context has '{name}' twice"))
                .next("pass each name once"));
        }
        context.insert(name, value);
    }
    Ok(context)
}

fn tags(pairs: Vec<(String, String)>) -> Vec<v1::Tag> {
    pairs.into_iter().map(|(tag_key, tag_value)| v1::Tag { tag_key, tag_value }).collect()
}

impl KeyCommand {
    /// Returns the file with the policy that the command sends.
    pub fn policy_file(&self) -> Option<&PathBuf> {
        match self {
            Self::Create { policy, .. } | Self::Replicate { policy, .. } => policy.as_ref(),
            Self::Policy(command) => command.policy_file(),
            Self::Reopen { file, .. } => Some(file),
            _ => None,
        }
    }
}

pub async fn key(
    connect: &ConnectArgs,
    format: Format,
    mut command: KeyCommand,
) -> Result<(), Failure> {
    let client = &match command {
        KeyCommand::WhoCan(_) | KeyCommand::Access(_) | KeyCommand::Search(_) => {
            connect.operator_or_caller()?
        }
        _ => connect.client()?,
    };
    if let KeyCommand::Enable { all_regions: true, .. }
    | KeyCommand::Disable { regions: RegionsArgs { all_regions: true, .. }, .. } = command
    {
        // A session must be refused before any call.
        connect.config()?;
    }
    by_alias::resolve(client, format, command.managed_key()).await?;
    match command {
        KeyCommand::Enable { key_id, all_regions } => {
            replicas::enable(connect, client, key_id, all_regions).await?;
        }
        KeyCommand::Disable { key_id, regions } => {
            Everywhere::Disable.run(connect, client, key_id, regions).await?;
        }
        KeyCommand::WaitFor { change } => {
            waiting(client.call(v1::WaitForChangeRequest { change })).await?;
            print_done(format, "the change has reached every node");
        }
        KeyCommand::Replicate { key_id, region, description, tags: pairs, policy } => {
            let policy =
                replicas::policy_of_replica(client, (&key_id, &region), policy.as_deref()).await?;
            let request = v1::ReplicateKeyRequest {
                policy,
                key_id,
                replica_region: region,
                description: Some(description),
                tags: tags(pairs),
                ..Default::default()
            };
            show_key(format, waiting(client.call(request)).await?.replica_key_metadata);
        }
        KeyCommand::UpdatePrimary { key_id, region } => {
            let request = v1::UpdatePrimaryRegionRequest {
                key_id: key_id.clone(),
                primary_region: region.clone(),
            };
            waiting(client.call(request)).await?;
            let request = v1::GetKeyReplicationStatusRequest { key_id };
            let status = waiting(client.call(request)).await?;
            let message = match status.primary_region == region && status.offered_to.is_none() {
                true => format!("the primary is in {region}"),
                false => format!(
                    "the primary is moving to {region}: `keyward key replication` shows the \
                     progress"
                ),
            };
            print_done(format, &message);
        }
        KeyCommand::Replication { key_id } => {
            let request = v1::GetKeyReplicationStatusRequest { key_id };
            show_replication(format, &waiting(client.call(request)).await?);
        }
        KeyCommand::Create {
            description,
            alias,
            tags: pairs,
            multi_region,
            spec,
            usage,
            external,
            key_store,
            xks_key_id,
            policy,
        } => {
            let usage = usage.map_or_else(|| only_usage(&spec), Ok)?;
            if let Some(alias) = &alias {
                check_alias_is_free(client, alias).await?;
            }
            let (origin, custom_key_store_id) = match key_store {
                None => (external.then_some(Origin::External), None),
                Some(store) => {
                    let origin = xks_key_id.as_ref().map(|_| Origin::ExternalKeyStore);
                    (origin.or(Some(Origin::CloudHsm)), Some(stores::id_of(client, &store).await?))
                }
            };
            let request = v1::CreateKeyRequest {
                description: Some(description),
                tags: tags(pairs),
                multi_region: multi_region.then_some(true),
                key_spec: Some(spec),
                key_usage: Some(usage),
                origin: origin.map(|origin| origin.to_string()),
                custom_key_store_id,
                xks_key_id,
                policy: policy.as_deref().map(read_policy).transpose()?,
                ..v1::CreateKeyRequest::default()
            };
            let created = waiting(client.call(request)).await?.key_metadata;
            if let (Some(alias_name), Some(key)) = (alias, &created) {
                let target_key_id = key.key_id.clone();
                let named =
                    v1::CreateAliasRequest { alias_name: alias_name.clone(), target_key_id };
                let result = client.call(named).await;
                if let Err(error) = result {
                    return Err(Failure::from(error).next(format!(
                        "the key {} was created without an alias: create the alias with `keyward \
                         alias create`",
                        key.key_id
                    )));
                }
            }
            show_key(format, created);
        }
        KeyCommand::List { long: true } => super::access::list_keys(connect).await?,
        KeyCommand::List { long: false } => {
            let mut rows = Vec::new();
            let mut marker = None;
            loop {
                let page =
                    waiting(client.call(v1::ListKeysRequest { limit: Some(1000), marker })).await?;
                rows.extend(
                    page.keys.into_iter().map(|k| row![KeyId = k.key_id, KeyArn = k.key_arn]),
                );
                marker = page.next_marker;
                if marker.is_none() {
                    break;
                }
            }
            print_list(format, "Keys", &rows);
        }
        KeyCommand::Describe { key_id } => {
            let response =
                waiting(client.call(v1::DescribeKeyRequest { key_id, ..Default::default() }))
                    .await?;
            show_key(format, response.key_metadata);
        }
        KeyCommand::SetDescription { key_id, description } => {
            let request = v1::UpdateKeyDescriptionRequest { key_id, description };
            waiting(client.call(request)).await?;
            print_done(format, "the description was changed");
        }
        KeyCommand::ScheduleDeletion { key_id, days, regions } => {
            if let Some(regions) = regions.chosen(client, &key_id).await? {
                return replicas::schedule_deletion(connect, client, &regions, days).await;
            }
            let request =
                v1::ScheduleKeyDeletionRequest { key_id, pending_window_in_days: Some(days) };
            let response = waiting(client.call(request)).await?;
            let mut shown = fields![
                KeyId = response.key_id,
                KeyState = response.key_state,
                DeletionDate =
                    response.deletion_date.map_or(Value::Null, |at| json!(date(Some(&at)))),
                PendingWindowInDays = response.pending_window_in_days
            ];
            if let Some(count) = response.object_count {
                let last_use = response.last_used_date.map(|at| date(Some(&at)));
                shown.add(fields![ObjectCount = count, LastUsedDate = last_use]);
                super::kmip::show_with_objects(client, format, response.key_id, shown).await;
            } else {
                print_fields(format, &shown);
            }
        }
        KeyCommand::CancelDeletion { key_id, regions } => {
            Everywhere::CancelDeletion.run(connect, client, key_id, regions).await?;
        }
        KeyCommand::Deletion(DeletionCommand::Status { key_id }) => {
            let request = v1::GetKeyDeletionStatusRequest { key_id };
            show_deletion(format, waiting(client.call(request)).await?);
        }
        KeyCommand::Rotate { key_id, without_regions } => {
            let waits_for_regions = key_id.contains("mrk-") && without_regions.is_empty();
            let absent = without_regions.join(", ");
            let request = v1::RotateKeyOnDemandRequest { key_id, without_regions };
            let response = waiting(client.call(request)).await?;
            let mut message = if response.awaits_backup == Some(true) {
                "started: the new material is used once a backup job has stored it (`keyward backup \
                 status`)"
            } else if waits_for_regions {
                "started: the new material is used once every Region has it (`keyward key \
                 replication`)"
            } else {
                "rotated: new ciphertexts use the new material, and old ones can still be \
                 decrypted"
            }
            .to_owned();
            if !absent.is_empty() {
                message += &format!(
                    ". {absent} cannot decrypt new ciphertexts until it has the new material. If \
                     the material is imported, import it there: encryption needs it too"
                );
            }
            print_done(format, &message);
        }
        KeyCommand::Rotations { key_id } => rotations(client, format, key_id).await?,
        KeyCommand::LastUsage { key_id } => last_usage(client, format, key_id).await?,
        KeyCommand::EnableRotation { key_id, days } => {
            let request =
                v1::EnableKeyRotationRequest { key_id, rotation_period_in_days: Some(days) };
            waiting(client.call(request)).await?;
            print_done(format, &format!("rotates every {days} days"));
        }
        KeyCommand::DisableRotation { key_id } => {
            waiting(client.call(v1::DisableKeyRotationRequest { key_id })).await?;
            print_done(format, "no longer rotates automatically");
        }
        KeyCommand::Tag { key_id, tags: pairs } => {
            waiting(client.call(v1::TagResourceRequest { key_id, tags: tags(pairs) })).await?;
            print_done(format, "tagged");
        }
        KeyCommand::Untag { key_id, names } => {
            let request = v1::UntagResourceRequest { key_id, tag_keys: names };
            waiting(client.call(request)).await?;
            print_done(format, "untagged");
        }
        KeyCommand::Tags { key_id } => {
            let request = v1::ListResourceTagsRequest { key_id, limit: None, marker: None };
            let response = waiting(client.call(request)).await?;
            let rows: Vec<_> = response
                .tags
                .into_iter()
                .map(|tag| row![TagKey = tag.tag_key, TagValue = tag.tag_value])
                .collect();
            print_list(format, "Tags", &rows);
        }
        KeyCommand::Reopen { key_id, file } => {
            policy::reopen(client, format, key_id, &file).await?
        }
        KeyCommand::Policy(command) => command.run(connect, client).await?,
        KeyCommand::WhoCan(args) => args.run(connect).await?,
        KeyCommand::Search(args) => args.run(connect).await?,
        KeyCommand::Access(args) => args.run(connect).await?,
        KeyCommand::Import(command) => import::run(connect, client, command).await?,
        KeyCommand::Encryption(command) => {
            finish_dry_run(format, encryption::run(client, format, command).await)?
        }
        KeyCommand::Signature(command) => {
            finish_dry_run(format, signatures::run(client, format, command).await)?
        }
        KeyCommand::SharedSecret(command) => {
            finish_dry_run(format, shared_secrets::run(client, format, command).await)?
        }
    }
    Ok(())
}

/// Returns the usage of keys of this spec, if there is only one.
fn only_usage(spec: &str) -> Result<String, Failure> {
    let fits = |usage: &&KeyUsage| {
        KeySpec::named(spec).is_some_and(|spec| !spec.algorithms(**usage).is_empty())
    };
    match &KeyUsage::ALL.iter().filter(fits).map(|usage| usage.name()).collect::<Vec<_>>()[..] {
        [only] => Ok((*only).to_owned()),
        several => Err(Failure::usage(format!("keys of spec {spec} can have several usages"))
            .next(format!("pass --usage {}", several.join(" or --usage ")))),
    }
}

/// Reports a successful dry run as a success. The API reports it as an error.
fn finish_dry_run(format: Format, result: Result<(), Failure>) -> Result<(), Failure> {
    match result {
        Err(failure) if failure.code() == Some("DryRunOperationException") => {
            print_done(format, "dry run: the call is allowed, and nothing was done");
            Ok(())
        }
        other => other,
    }
}

/// Prints the result of a cryptographic operation. People get only the first field, so that they
/// can redirect it to a file. The JSON output has all fields.
fn print_result(format: Format, fields: &Fields) {
    match (format, fields.iter().next()) {
        (Format::Table, Some((_, Value::String(first)))) => outln!("{first}"),
        _ => print_fields(format, fields),
    }
}

async fn last_usage(client: &Client, format: Format, key_id: String) -> Result<(), Failure> {
    let response = waiting(client.call(v1::GetKeyLastUsageRequest { key_id })).await?;
    let last = response.key_last_usage.unwrap_or_default();
    print_fields(
        format,
        &fields![
            KeyId = response.key_id,
            Operation = last.operation,
            Timestamp = date(last.timestamp.as_ref()),
            CloudTrailEventId = last.cloud_trail_event_id,
            KmsRequestId = last.kms_request_id,
            TrackingStartDate = date(response.tracking_start_date.as_ref()),
            KeyCreationDate = date(response.key_creation_date.as_ref()),
            NotCovered = response.not_covered
        ],
    );
    Ok(())
}

async fn rotations(client: &Client, format: Format, key_id: String) -> Result<(), Failure> {
    let request = v1::GetKeyRotationStatusRequest { key_id: key_id.clone() };
    let status = waiting(client.call(request)).await?;
    let request = v1::ListKeyRotationsRequest {
        key_id,
        include_key_material: Some("ALL_KEY_MATERIAL".to_owned()),
        limit: Some(1000),
        marker: None,
    };
    let response = waiting(client.call(request)).await?;
    if format == Format::Table {
        match (status.key_rotation_enabled, status.rotation_period_in_days) {
            (true, Some(days)) => outln!(
                "rotates every {days} days, next on {}",
                date(status.next_rotation_date.as_ref())
            ),
            _ => outln!("does not rotate automatically"),
        }
    }
    let mut columns = vec!["KeyMaterialId", "KeyMaterialState", "RotationDate", "RotationType"];
    if response.rotations.iter().any(|material| material.import_state.is_some()) {
        columns.extend(["ImportState", "ValidTo", "KeyMaterialDescription"]);
    }
    let rotations = Vec::from_iter(response.rotations.into_iter().map(|it| {
        let all = fields![
            KeyMaterialId = it.key_material_id,
            KeyMaterialState = it.key_material_state,
            RotationDate = date(it.rotation_date.as_ref()),
            RotationType = it.rotation_type.unwrap_or_default(),
            ImportState = it.import_state,
            ValidTo = date(it.valid_to.as_ref()),
            KeyMaterialDescription = it.key_material_description.unwrap_or_default()
        ];
        all.only(|name, _| columns.contains(&name))
    }));
    if format == Format::Table {
        print_columns(&columns, &rotations);
        return Ok(());
    }
    let next = status.next_rotation_date.as_ref();
    print_fields(
        format,
        &fields![
            KeyRotationEnabled = status.key_rotation_enabled,
            RotationPeriodInDays = status.rotation_period_in_days,
            NextRotationDate = next.map(|at| date(Some(at))),
            Rotations = rotations
        ],
    );
    Ok(())
}
