//! Prints a key, and the status of its replication and deletion.

use keyward_proto::v1;
use keyward_terminal::output::{Format, date, outln, print_fields, print_list};
use keyward_terminal::{fields, row};
use serde_json::json;

pub(super) fn show_key(format: Format, key: Option<v1::KeyMetadata>) {
    let key = key.unwrap_or_default();
    let mut fields = fields![
        KeyId = key.key_id,
        Arn = key.arn,
        KeyState = key.key_state,
        Enabled = key.enabled,
        Description = key.description,
        CreationDate = date(key.creation_date.as_ref()),
        KeySpec = key.key_spec,
        KeyUsage = key.key_usage,
        Origin = key.origin,
        MultiRegion = key.multi_region
    ];
    fields.extend(key.custom_key_store_id.map(|id| fields![CustomKeyStoreId = id]));
    fields.extend(key.cloud_hsm_cluster_id.map(|id| fields![CloudHsmClusterId = id]));
    fields.extend(
        key.xks_key_configuration.map(|it| fields![XksKeyConfiguration = fields![Id = it.id]]),
    );
    if !key.current_key_material_id.is_empty() {
        fields.add(fields![CurrentKeyMaterialId = key.current_key_material_id]);
    }
    let algorithms = fields![
        EncryptionAlgorithms = key.encryption_algorithms,
        SigningAlgorithms = key.signing_algorithms,
        MacAlgorithms = key.mac_algorithms,
        KeyAgreementAlgorithms = key.key_agreement_algorithms,
        EncapsulationAlgorithms = key.encapsulation_algorithms
    ];
    fields.add(algorithms.only(|_, names| names.get(0).is_some()));
    fields.extend(key.expiration_model.map(|model| fields![ExpirationModel = model]));
    fields.extend(key.valid_to.map(|at| fields![ValidTo = date(Some(&at))]));
    if key.deletion_date.is_some() {
        fields.add(fields![DeletionDate = date(key.deletion_date.as_ref())]);
    }
    if let Some(days) = key.pending_deletion_window_in_days {
        fields.add(fields![PendingDeletionWindowInDays = days]);
    }
    if let Some(configuration) = key.multi_region_configuration {
        let one = |key: v1::MultiRegionKey| fields![Arn = key.arn, Region = key.region];
        let regions = |keys: Vec<v1::MultiRegionKey>| match format {
            Format::Json => json!(keys.into_iter().map(one).collect::<Vec<_>>()),
            Format::Table => json!(keys.into_iter().map(|key| key.region).collect::<Vec<_>>()),
        };
        if format == Format::Table {
            fields.add(fields![
                Type = configuration.multi_region_key_type,
                Primary = configuration.primary_key.unwrap_or_default().region,
                Replicas = regions(configuration.replica_keys)
            ]);
        } else {
            fields.add(fields![
                MultiRegionConfiguration = fields![
                    MultiRegionKeyType = configuration.multi_region_key_type,
                    PrimaryKey = one(configuration.primary_key.unwrap_or_default()),
                    ReplicaKeys = regions(configuration.replica_keys)
                ]
            ]);
        }
    }
    print_fields(format, &fields);
}

fn what_rotation_waits_for(status: &v1::GetKeyReplicationStatusResponse) -> String {
    let behind = status.regions.iter().filter(|one| !one.primary && !one.up_to_date);
    let behind: Vec<&str> = behind.map(|one| one.region.as_str()).collect();
    let (awaited, skipped) = match behind.as_slice() {
        [] => ("every Region has the new material".to_owned(), "REGION".to_owned()),
        _ => (
            format!("the new material is in {}", behind.join(", ")),
            behind.join(" --without-region "),
        ),
    };
    format!(
        "waits until {awaited}. To continue without an unreachable Region: keyward key rotate {} \
         --without-region {skipped}",
        status.key_id
    )
}

pub(super) fn show_replication(format: Format, status: &v1::GetKeyReplicationStatusResponse) {
    if format == Format::Json {
        let regions: Vec<_> = status
            .regions
            .iter()
            .map(|one| {
                fields![
                    Region = one.region,
                    Arn = one.arn,
                    Primary = one.primary,
                    Creating = one.creating,
                    UpToDate = one.up_to_date,
                    BehindMilliseconds = one.behind_milliseconds
                ]
            })
            .collect();
        print_fields(
            format,
            &fields![
                KeyId = status.key_id,
                Epoch = status.epoch,
                PrimaryRegion = status.primary_region,
                OfferedTo = status.offered_to,
                RotationWaits = status.rotation_waits,
                Regions = regions,
                Change = status.change
            ],
        );
        return;
    }
    let mut fields = fields![
        KeyId = status.key_id,
        Primary = format!("{} (epoch {})", status.primary_region, status.epoch)
    ];
    if let Some(to) = &status.offered_to {
        fields.add(fields![OfferedTo = to]);
    }
    if status.rotation_waits {
        fields.add(fields![Rotation = what_rotation_waits_for(status)]);
    }
    fields.add(fields![Change = status.change]);
    print_fields(format, &fields);
    outln!("");
    let rows: Vec<_> = status
        .regions
        .iter()
        .map(|one| {
            let state = match (one.up_to_date, one.creating, one.behind_milliseconds) {
                (true, _, _) => "up to date".to_owned(),
                (_, true, _) => "being created".to_owned(),
                (_, _, Some(ms)) => format!("behind by {:.1} s", ms as f64 / 1000.0),
                _ => "behind".to_owned(),
            };
            row![
                Region = one.region,
                Role = if one.primary { "primary" } else { "replica" },
                State = state
            ]
        })
        .collect();
    print_list(format, "Regions", &rows);
}

pub(super) fn show_deletion(format: Format, status: v1::GetKeyDeletionStatusResponse) {
    let deleted = status.deleted_date.is_some();
    let until = status.in_backups_until.map(|at| date(Some(&at)));
    if format == Format::Json {
        let nodes: Vec<_> = status
            .nodes
            .iter()
            .map(|n| {
                fields![
                    Node = n.node_id,
                    Address = n.address,
                    Reachable = n.reachable,
                    Purged = n.purged
                ]
            })
            .collect();
        print_fields(
            format,
            &fields![
                KeyId = status.key_id,
                KeyState = status.key_state,
                DeletionDate = date(status.deletion_date.as_ref()),
                DeletedDate = date(status.deleted_date.as_ref()),
                InBackups = status.in_backups,
                InBackupsUntil = until,
                Nodes = nodes
            ],
        );
        return;
    }
    let mut fields = fields![KeyId = status.key_id, KeyState = status.key_state];
    if status.deletion_date.is_some() {
        fields.add(fields![DeletionDate = date(status.deletion_date.as_ref())]);
    }
    if deleted {
        fields.add(fields![DeletedDate = date(status.deleted_date.as_ref())]);
    }
    let held = match (status.in_backups, until) {
        (None, _) => "unknown: no backup job has reported its retention".to_owned(),
        (Some(false), _) => "no store of a backup job has it any more".to_owned(),
        (Some(true), Some(until)) => format!("until about {until}"),
        (Some(true), None) => "yes, and no retention is known to remove it".to_owned(),
    };
    fields.extend(status.deletion_date.map(|_| fields![InBackups = held]));
    print_fields(format, &fields);
    if !deleted {
        return;
    }
    outln!("");
    let rows: Vec<_> = status
        .nodes
        .into_iter()
        .map(|node| {
            let state = match (node.purged, node.reachable) {
                (true, _) => "deleted from every file",
                (false, true) => "still being purged",
                (false, false) => "not reachable: unknown",
            };
            row![Node = node.node_id, Address = node.address, Material = state]
        })
        .collect();
    print_list(format, "Nodes", &rows);
    outln!(
        "\nBackups taken before the deletion still hold the key. InBackups counts neither copies nor the old versions in a bucket."
    );
}
