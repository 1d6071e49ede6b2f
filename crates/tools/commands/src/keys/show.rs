//! Prints a key, and the status of its replication and deletion.

use keyward_proto::v1;
use keyward_terminal::output::{Format, date, outln, print_fields, print_list};
use serde_json::{Value, json};

pub(super) fn show_key(format: Format, key: Option<v1::KeyMetadata>) {
    let key = key.unwrap_or_default();
    let mut fields = vec![
        ("KeyId", json!(key.key_id)),
        ("Arn", json!(key.arn)),
        ("KeyState", json!(key.key_state)),
        ("Enabled", json!(key.enabled)),
        ("Description", json!(key.description)),
        ("CreationDate", json!(date(key.creation_date.as_ref()))),
        ("KeySpec", json!(key.key_spec)),
        ("KeyUsage", json!(key.key_usage)),
        ("Origin", json!(key.origin)),
        ("MultiRegion", json!(key.multi_region)),
    ];
    fields.extend(key.custom_key_store_id.map(|id| ("CustomKeyStoreId", json!(id))));
    fields.extend(key.cloud_hsm_cluster_id.map(|id| ("CloudHsmClusterId", json!(id))));
    fields
        .extend(key.xks_key_configuration.map(|it| ("XksKeyConfiguration", json!({"Id": it.id}))));
    if !key.current_key_material_id.is_empty() {
        fields.push(("CurrentKeyMaterialId", json!(key.current_key_material_id)));
    }
    let algorithms = [
        ("EncryptionAlgorithms", key.encryption_algorithms),
        ("SigningAlgorithms", key.signing_algorithms),
        ("MacAlgorithms", key.mac_algorithms),
        ("KeyAgreementAlgorithms", key.key_agreement_algorithms),
        ("EncapsulationAlgorithms", key.encapsulation_algorithms),
    ];
    let algorithms = algorithms.into_iter().filter(|(_, names)| !names.is_empty());
    fields.extend(algorithms.map(|(field, names)| (field, json!(names))));
    fields.extend(key.expiration_model.map(|model| ("ExpirationModel", json!(model))));
    fields.extend(key.valid_to.map(|at| ("ValidTo", json!(date(Some(&at))))));
    if key.deletion_date.is_some() {
        fields.push(("DeletionDate", json!(date(key.deletion_date.as_ref()))));
    }
    if let Some(days) = key.pending_deletion_window_in_days {
        fields.push(("PendingDeletionWindowInDays", json!(days)));
    }
    if let Some(configuration) = key.multi_region_configuration {
        let one = |key: v1::MultiRegionKey| json!({"Arn": key.arn, "Region": key.region});
        let regions = |keys: Vec<v1::MultiRegionKey>| match format {
            Format::Json => json!(keys.into_iter().map(one).collect::<Vec<_>>()),
            Format::Table => json!(keys.into_iter().map(|key| key.region).collect::<Vec<_>>()),
        };
        if format == Format::Table {
            fields.push(("Type", json!(configuration.multi_region_key_type)));
            fields.push(("Primary", json!(configuration.primary_key.unwrap_or_default().region)));
            fields.push(("Replicas", regions(configuration.replica_keys)));
        } else {
            fields.push((
                "MultiRegionConfiguration",
                json!({
                    "MultiRegionKeyType": configuration.multi_region_key_type,
                    "PrimaryKey": one(configuration.primary_key.unwrap_or_default()),
                    "ReplicaKeys": regions(configuration.replica_keys),
                }),
            ));
        }
    }
    print_fields(format, &fields);
}

pub(super) fn show_replication(format: Format, status: &v1::GetKeyReplicationStatusResponse) {
    if format == Format::Json {
        let regions: Vec<Value> = status
            .regions
            .iter()
            .map(|one| {
                json!({
                    "Region": one.region,
                    "Arn": one.arn,
                    "Primary": one.primary,
                    "Creating": one.creating,
                    "UpToDate": one.up_to_date,
                    "BehindMilliseconds": one.behind_milliseconds,
                })
            })
            .collect();
        print_fields(
            format,
            &[
                ("KeyId", json!(status.key_id)),
                ("Epoch", json!(status.epoch)),
                ("PrimaryRegion", json!(status.primary_region)),
                ("OfferedTo", json!(status.offered_to)),
                ("RotationWaits", json!(status.rotation_waits)),
                ("Regions", json!(regions)),
                ("Change", json!(status.change)),
            ],
        );
        return;
    }
    let mut fields = vec![
        ("KeyId", json!(status.key_id)),
        ("Primary", json!(format!("{} (epoch {})", status.primary_region, status.epoch))),
    ];
    if let Some(to) = &status.offered_to {
        fields.push(("OfferedTo", json!(to)));
    }
    if status.rotation_waits {
        fields.push((
            "Rotation",
            json!(
                "waits until every Region has the new material. To continue without an unreachable \
                 Region: keyward key rotate KEY --without-region REGION"
            ),
        ));
    }
    fields.push(("Change", json!(status.change)));
    print_fields(format, &fields);
    outln!("");
    let rows: Vec<Vec<Value>> = status
        .regions
        .iter()
        .map(|one| {
            let state = match (one.up_to_date, one.creating, one.behind_milliseconds) {
                (true, _, _) => "up to date".to_owned(),
                (_, true, _) => "being created".to_owned(),
                (_, _, Some(ms)) => format!("behind by {:.1} s", ms as f64 / 1000.0),
                _ => "behind".to_owned(),
            };
            vec![
                json!(one.region),
                json!(if one.primary { "primary" } else { "replica" }),
                json!(state),
            ]
        })
        .collect();
    print_list(format, "Regions", &["Region", "Role", "State"], &rows);
}

pub(super) fn show_deletion(format: Format, status: v1::GetKeyDeletionStatusResponse) {
    let deleted = status.deleted_date.is_some();
    let until = status.in_backups_until.map(|at| date(Some(&at)));
    if format == Format::Json {
        let nodes: Vec<Value> = status
            .nodes
            .iter()
            .map(|n| json!({"Node": n.node_id, "Address": n.address, "Reachable": n.reachable, "Purged": n.purged}))
            .collect();
        print_fields(
            format,
            &[
                ("KeyId", json!(status.key_id)),
                ("KeyState", json!(status.key_state)),
                ("DeletionDate", json!(date(status.deletion_date.as_ref()))),
                ("DeletedDate", json!(date(status.deleted_date.as_ref()))),
                ("InBackups", json!(status.in_backups)),
                ("InBackupsUntil", json!(until)),
                ("Nodes", json!(nodes)),
            ],
        );
        return;
    }
    let mut fields = vec![("KeyId", json!(status.key_id)), ("KeyState", json!(status.key_state))];
    if status.deletion_date.is_some() {
        fields.push(("DeletionDate", json!(date(status.deletion_date.as_ref()))));
    }
    if deleted {
        fields.push(("DeletedDate", json!(date(status.deleted_date.as_ref()))));
    }
    let held = match (status.in_backups, until) {
        (None, _) => "unknown: no backup job has reported its retention".to_owned(),
        (Some(false), _) => "no store of a backup job has it any more".to_owned(),
        (Some(true), Some(until)) => format!("until about {until}"),
        (Some(true), None) => "yes, and no retention is known to remove it".to_owned(),
    };
    fields.extend(status.deletion_date.map(|_| ("InBackups", json!(held))));
    print_fields(format, &fields);
    if !deleted {
        return;
    }
    outln!("");
    let rows: Vec<Vec<Value>> = status
        .nodes
        .into_iter()
        .map(|node| {
            let state = match (node.purged, node.reachable) {
                (true, _) => "deleted from every file",
                (false, true) => "still being purged",
                (false, false) => "not reachable: unknown",
            };
            vec![json!(node.node_id), json!(node.address), json!(state)]
        })
        .collect();
    print_list(format, "Nodes", &["Node", "Address", "Material"], &rows);
    outln!(
        "\nBackups taken before the deletion still hold the key. InBackups counts neither copies nor the old versions in a bucket."
    );
}
