//! Tests the formats of rows and commands against `tests/formats`.

#[path = "../../../../tests/support/formats/mod.rs"]
mod golden;

use keyward_model::{AccountId, KeyId, KeyMaterialId, NodeId, PrincipalArn, Timestamp};
use keyward_policy::GrantOperations;
use keyward_usage::{Counts, Hour, KeyLifetime, Series};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::golden::Formats;
use crate::records::usage::UsageProgress;
use crate::tables::{Budget, DECLARATIONS, Link};
use crate::tx::Tx;
use crate::*;

/// Adds the rows that `put` writes. `name` is the table, and for `meta` also the row. The key of a
/// row is the one under which `put` has stored exactly its bytes.
fn written<T>(formats: &mut Formats, name: &'static str, put: fn(&mut Tx<'_, State>, T))
where
    T: Serialize + DeserializeOwned + 'static,
{
    formats.row(name, move |row: T| {
        let (bytes, mut batch) = (codec::encode(&row), Batch::default());
        put(&mut Tx::new(&mut State::default(), &mut batch, Timestamp(0)), row);
        let key = batch.changes.into_iter().find_map(|change| match change {
            Change::Put(to, key, value) if Some(to) == table(name) && value == bytes => Some(key),
            _ => None,
        });
        key.unwrap_or_else(|| panic!("{name} is written with other bytes, or to another table"))
    });
}

fn table(name: &str) -> Option<Table> {
    Table::STATE.into_iter().find(|table| name.split('/').next() == Some(table.name()))
}

fn formats() -> Formats {
    let mut formats = Formats::new("state", &[]);
    let f = &mut formats;
    written(f, "meta/time", |tx, row| tx.cluster().put_time(row));
    written(f, "meta/clock_offset", |tx, row| tx.cluster().put_clock_offset(row));
    written(f, "meta/lost", |tx, row| tx.put_recovery([0; 16], row));
    written(f, "meta/history", |tx, row| tx.put_history(row));
    written(f, "meta/quotas", |tx, row| tx.quotas().put_quotas_revision(row));
    written(f, "meta/counters", |tx, row| tx.cluster().put_counters(row));
    written(f, "meta/node_certificates", |tx, row| tx.cluster().put_node_certificates(row));
    written(f, "meta/former_authorities", |tx, row| tx.certificates().put_former_authorities(row));
    written(f, "meta/region", |tx, row| tx.cluster().put_region(row));
    written(f, "meta/region_key", |tx, row| tx.links().put_region_key(row));
    written(f, "meta/key_uses_since", |tx, row| tx.keys().put_key_uses_since(row));
    written(f, "meta/deletion_secret", |tx, row| tx.keys().put_deletion_secret(row));
    written(f, "quotas", |tx, row| tx.quotas().put_quota(row));
    written(f, "quota_use", |tx, (bucket, used)| tx.quotas().put_quota_use(&bucket, used));
    written(f, "keys", |tx, row| tx.keys().put_key(row));
    written(f, "key_uses", |tx, (key, used)| tx.keys().put_key_use(key, used));
    written(f, "aliases", |tx, row| tx.keys().put_alias(row));
    written(f, "tombstones", |tx, row| tx.keys().put_tombstone(row));
    written(f, "principals", |tx, row| tx.identities().put_principal(row));
    written(f, "foreign_principals", |tx, row| tx.identities().put_foreign_principal(row));
    written(f, "access_keys", |tx, row| tx.identities().put_access_key(row));
    written(f, "authorities", |tx, row| tx.certificates().put_authority(row));
    written(f, "domain_keys", |tx, row| tx.cluster().put_domain_key(row));
    written(f, "roots", |tx, row| tx.cluster().put_root(row));
    written(f, "invitations", |tx, row| tx.cluster().put_invitation(row));
    written(f, "peer_regions", |tx, row| tx.links().put_peer_region(row));
    written(f, "multi_region_keys", |tx, row| tx.keys().put_multi_region(row));
    written(f, "reconciliations", |tx, row| tx.replication().put_reconciliation(row));

    // Commands write these rows directly. `/key` is the type that goes to `codec::row_key`.
    f.row::<Option<ApprovalRule>>("meta/approval_rule", |_| identities::META_APPROVAL_RULE.into());
    f.row::<UsageProgress>("meta/usage", |_| records::META_USAGE.into());
    f.row::<(Timestamp, Outcome)>("outcomes", |_| CommandId::default().into());
    f.record::<Counts>("recent_usage");
    f.record::<(Hour, Series)>("recent_usage/key");
    f.record::<Vec<(Series, Counts)>>("usage_history/calls");
    f.record::<KeyLifetime>("usage_history/lifetime");
    f.record::<MaterialDeletion>("material_deletions");
    f.record::<Entity>("entities");
    f.record::<(HomeId, String)>("entities/key");
    f.record::<Grant>("grants");
    f.record::<(KeyId, GrantId)>("grants/key");
    f.record::<Approval>("approvals");
    f.record::<(AccountId, BreakGlass)>("break_glass");
    f.record::<AccountId>("break_glass/key");
    f.record::<(NodeId, AuditChain)>("audit_chains");
    // The value of a token is its sealed form, which does not go through `codec`.
    f.row::<KeyMaterialId>("tokens/key", |material| {
        let mut batch = Batch::default();
        let state = &mut State::default();
        let mut tx = Tx::new(state, &mut batch, Timestamp(0));
        tx.keys().put_token(&material, b"sealed");
        match batch.changes.pop() {
            Some(Change::Put(Table::Tokens, key, value)) if value == b"sealed" => key,
            other => panic!("a token is written as {other:?}"),
        }
    });
    f.record::<Envelope>("command");

    f.since(4);
    f.record::<CertificateFamily>("certificate_families");
    f.record::<(PrincipalArn, Vec<u8>)>("certificate_families/key");

    f.since(5);
    written(f, "meta/budgets", |tx, row| tx.budgets().put_budgets(row));

    f.since(6);
    written(f, "receipts", |tx, row| tx.retries().put_receipt(row));

    f.since(7);
    written(f, "meta/last_backup", |tx, row| tx.backups().put_last_backup(row));
    written(f, "meta/recovery_key", |tx, row| tx.cluster().put_recovery_key(row));

    f.since(8);
    written(f, "issuer_keys", |tx, row| tx.identities().put_issuer_keys(row));

    f.since(9);
    written(f, "key_stores", |tx, row| tx.stores().put_store_row(row));

    f.since(10);
    written(f, "meta/history_start", |tx, row| tx.cluster().put_history_start(row));
    written(f, "meta/feed_runs", |tx, row| tx.links().put_feed_runs(row));
    written(f, "meta/conflicts", |tx, row| tx.links().put_conflicts(row));
    written(f, "meta/secret_replacement", |tx, row| tx.secrets().put_secret_replacement(row));

    f.since(11);
    written(f, "meta/journal", |tx, row| tx.backups().put_journal(row));
    written(f, "meta/retentions", |tx, row| tx.backups().put_retentions(row));
    written(f, "waiting_materials", |tx, row| tx.backups().put_waiting(row));
    written(f, "authors", |tx, row| tx.records().put_authored(row));
    written(f, "meta/clock", |tx, row| tx.cluster().put_clock(row));
    f.row::<backups::journal::JournalEntry>("journal", |_| 1u64.to_be_bytes().into());
    f.since(13);
    written(f, "meta/fault_rules", |tx, row| tx.cluster().put_fault_rules(row));
    f.since(18);
    written(f, "meta/lineage", |tx, row| tx.backups().put_lineage(row));
    written(f, "meta/backup_stores", |tx, row| tx.backups().put_store_records(row));
    written(f, "meta/root_kinds", |tx, row| tx.cluster().put_root_kinds(row));
    formats
}

#[test]
fn rows_and_commands_keep_their_bytes_and_each_row_loads() {
    let samples = formats().check();
    let rows = samples.iter().filter(|sample| !sample.root.ends_with("/key"));
    let (mut counted, mut sent) = (Vec::new(), Vec::new());
    for (table, row) in rows.filter_map(|row| Some((table(&row.root)?, row))) {
        // The key of a row of recent usage is decoded too.
        let key = match table {
            Table::RecentUsage => {
                &samples.iter().find(|key| key.root == "recent_usage/key").unwrap().bytes
            }
            _ => &row.key,
        };
        let (store, mut batch) = (MemStore::default(), Batch::default());
        batch.put(table, key.clone(), row.bytes.clone());
        store.write(batch, false).unwrap();
        let mut state = State::load(&store).unwrap_or_else(|error| panic!("{}: {error}", row.root));
        assert_eq!(state != State::default(), table.is_in_memory(), "{} is not loaded", row.root);
        if table == Table::Entities {
            // Only this Region's own entities are in its feed.
            let entity = Entity { home: state.region_id(), ..codec::decode(&row.bytes).unwrap() };
            state.index_entity(entity.into());
        }
        counted.extend((state.budget(BudgetScope::Region).used > 0).then_some(table));
        sent.extend(state.feed_after(0).next().map(|_| table));
    }
    for declared in DECLARATIONS {
        let table = declared.table;
        assert_eq!(
            counted.contains(&table),
            declared.budget == Budget::Counts,
            "the budget of {table:?}"
        );
        assert_eq!(sent.contains(&table), declared.link == Link::Sends, "the link of {table:?}");
    }
}

#[test]
fn every_table_and_every_row_of_meta_has_golden_bytes() {
    let formats = formats();
    for table in Table::STATE {
        assert_eq!(formats.assert_has(table.name()), table.since().number(), "{table:?}");
    }
}

/// serde sees only a number. A further operation needs a Region version too.
#[test]
fn the_operations_of_a_grant_keep_their_bits() {
    let names = "Encrypt Decrypt GenerateDataKey GenerateDataKeyWithoutPlaintext \
        GenerateDataKeyPair GenerateDataKeyPairWithoutPlaintext ReEncryptFrom ReEncryptTo Sign \
        Verify GenerateMac VerifyMac DeriveSharedSecret Encapsulate Decapsulate GetPublicKey \
        DescribeKey CreateGrant RetireGrant";
    let mut names = names.split(' ');
    for bit in 0..u32::BITS {
        let operations: GrantOperations = codec::decode(&codec::encode(&(1u32 << bit))).unwrap();
        assert_eq!(operations.names().next(), names.next(), "bit {bit}");
    }
}
