//! `keyward region history`, and the decisions that it asks for.

use keyward_client::{Client, Retry};
use keyward_proto::v1;
use keyward_terminal::output::{Format, date, outln, print_done, print_fields, print_rows};
use keyward_terminal::{Columns, Failure, Row, fields, row};

/// Returns the Region's history, and what waits for a decision.
pub async fn describe(client: &Client) -> Result<v1::DescribeHistoryResponse, Failure> {
    let request = v1::DescribeHistoryRequest {};
    let response = client.call(request);
    Ok(response.await?)
}

pub async fn show(client: &Client, format: Format, check: bool) -> Result<(), Failure> {
    let history = describe(client).await?;
    let open_conflicts = history.conflict_count.saturating_sub(history.dismissed_count);
    print(format, &history, open_conflicts);
    if check && history.overdue_count + history.closed_count + open_conflicts > 0 {
        return Err(Failure::new(format!(
            "{} overdue deletions, {} closed keys and {open_conflicts} conflicts wait for a decision",
            history.overdue_count, history.closed_count
        ))
        .next("see docs/operate/restore.md#decide-what-is-left-open"));
    }
    if let (true, Some(snapshot)) = (check, history.unmerged_snapshots.first()) {
        return Err(Failure::new(format!("the Region lacks keys or revocations of {snapshot}"))
            .next("merge it: see docs/operate/backups.md#if-the-region-and-its-store-differ"));
    }
    if check && !history.unchecked_regions.is_empty() {
        return Err(Failure::new(format!(
            "the lists may be incomplete, because the changes of {} have not arrived",
            history.unchecked_regions.join(", ")
        ))
        .next("wait for the link, or repair it: keyward region status"));
    }
    Ok(())
}

fn section(text: &str, rows: &[Row<impl Columns>]) {
    if !rows.is_empty() {
        outln!("\n{text}\n");
        print_rows(rows);
    }
}

fn print(format: Format, history: &v1::DescribeHistoryResponse, open_conflicts: u64) {
    let overdue = history.overdue.iter().map(|one| {
        row![
            KeyId = one.key_id,
            Date = date(one.date.as_ref()),
            KeyMaterialId = one.key_material_id
        ]
    });
    let overdue: Vec<_> = overdue.collect();
    let conflicts = history.conflicts.iter().map(|one| {
        let noticed = date(one.noticed_date.as_ref());
        row![Region = one.region, Subject = one.subject, Kind = one.kind, Noticed = noticed]
    });
    let conflicts: Vec<_> = conflicts.collect();
    let mut fields = fields![
        History = history.history,
        Cause = history.cause,
        Began = history.began_date.as_ref().map(|began| date(Some(began))),
        OverdueCount = history.overdue_count,
        ClosedKeyCount = history.closed_count,
        ConflictCount = open_conflicts,
        LastConflict = history.conflict_count,
        UncheckedRegions = history.unchecked_regions,
        UnmergedSnapshots = history.unmerged_snapshots
    ];
    if format == Format::Json {
        fields.add(fields![
            Overdue = overdue,
            ClosedKeys = history.closed_keys,
            Conflicts = conflicts
        ]);
        return print_fields(format, &fields);
    }
    print_fields(format, &fields);
    section(
        "These deletions and expiries are overdue, and their keys are unusable. Each waits for seven more days, since it may no\n\
         longer be wanted. Cancel it or import the material again, or confirm it: keyward region confirm-deletions KEY",
        &overdue,
    );
    let closed: Vec<_> = history.closed_keys.iter().map(|arn| row![KeyId = arn]).collect();
    section(
        "These keys have returned from another Region without their policies. A key administrator opens each one:\n\
         keyward key reopen KEY POLICY_FILE",
        &closed,
    );
    let text = format!(
        "These Regions have lost changes, or have changed a KMIP object while this one did not expect it. Repeat the lost\n\
         changes that you still want in their Region, and enable the disabled principals there. Of an object, the more\n\
         restricted state counts: `keyward kmip show` prints it. For each kind, see docs/operate/restore.md#decide-what-is-left-open.\n\
         Then: keyward region dismiss-conflicts {}",
        history.conflict_count
    );
    section(&text, &conflicts);
}

pub async fn confirm(client: &Client, format: Format, key_ids: Vec<String>) -> Result<(), Failure> {
    let request = v1::ConfirmDeletionsRequest { key_ids };
    let confirmed = client.call(request);
    print_fields(format, &fields![Deleted = confirmed.await?.deleted]);
    Ok(())
}

pub async fn dismiss(client: &Client, format: Format, last_conflict: u64) -> Result<(), Failure> {
    let request = v1::DismissConflictsRequest { last_conflict };
    client.call_with(Retry::Safe, request).await?;
    print_done(format, &format!("the conflicts up to number {last_conflict} are dismissed"));
    Ok(())
}
