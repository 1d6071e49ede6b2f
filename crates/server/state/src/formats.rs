//! Tests the formats of rows and commands against `tests/formats`.

#[path = "../../../../tests/support/formats/mod.rs"]
mod golden;

use keyward_model::{AccountId, KeyId, KeyMaterialId, PrincipalArn, Timestamp};
use keyward_policy::GrantOperations;
use keyward_usage::{Hour, Series};

pub(crate) use self::golden::Formats;
use crate::state::DECLARATIONS;
use crate::tables::{Budget, Link};
use crate::tx::Tx;
use crate::*;

fn table(name: &str) -> Option<Table> {
    Table::STATE.into_iter().find(|table| name.split('/').next() == Some(table.name()))
}

fn formats() -> Formats {
    let mut formats = Formats::new("state", &[]);
    // The value of a token is its sealed form, which does not go through `codec`.
    for it in DECLARATIONS.iter().copied().flatten().filter(|it| it.table != Table::Tokens) {
        formats.since(if it.since == RegionVersion::OLDEST { 1 } else { it.since.number() });
        (it.add_format)(&mut formats, format!("{}/{}", it.name, it.kind).trim_end_matches('/'));
    }

    // The golden rows of these tables have no key. `/key` is the type that goes to `codec::row_key`.
    let f = &mut formats;
    f.since(1);
    f.record::<(Hour, Series)>("recent_usage/key");
    f.record::<(HomeId, String)>("entities/key");
    f.record::<(KeyId, GrantId)>("grants/key");
    f.record::<AccountId>("break_glass/key");
    f.row::<KeyMaterialId>("tokens/key", |material| {
        let (state, mut batch) = (&mut KeysPart::default(), Batch::default());
        Tx::new(state, &mut batch, Timestamp(0)).put_token(&material, b"sealed");
        match batch.changes.pop() {
            Some(Change::Put(Table::Tokens, key, value)) if value == b"sealed" => key,
            other => panic!("a token is written as {other:?}"),
        }
    });
    f.record::<Envelope>("command");
    f.since(4);
    f.record::<(PrincipalArn, Vec<u8>)>("certificate_families/key");
    formats
}

#[test]
fn rows_and_commands_keep_their_bytes_and_each_row_loads() {
    let samples = formats().check();
    let rows = samples.iter().filter(|sample| !sample.root.ends_with("/key"));
    let (mut counted, mut sent) = (Vec::new(), Vec::new());
    for (table, row) in rows.filter_map(|row| Some((table(&row.root)?, row))) {
        // The keys of these rows are decoded too.
        let key = match table {
            Table::RecentUsage => {
                &samples.iter().find(|key| key.root == "recent_usage/key").unwrap().bytes
            }
            Table::Outcomes => &vec![0; size_of::<CommandId>()],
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
    for table in Table::STATE {
        let declared = table.declaration_of(&[]);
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
