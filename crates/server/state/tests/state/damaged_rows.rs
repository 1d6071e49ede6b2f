//! Fuzzes the stored forms of rows and commands.

use std::str::FromStr;

use keyward_state::{Batch, ChangeToken, Envelope, MemStore, State, Store, Table, codec};

use crate::fuzz::{Replay, fuzz_with};
use crate::fuzz_records::golden_records;

/// An input is the number of a table, the length of a key, the key and the row. Without such a
/// table, it has a command.
#[test]
fn fuzz_stored_rows_and_commands() {
    let sample = |(name, record, key): (String, Vec<u8>, Vec<u8>)| {
        let table =
            Table::STATE.iter().position(|table| name.split('/').next() == Some(table.name()));
        [vec![table.map_or(u8::MAX, |table| table as u8), key.len() as u8], key, record].concat()
    };
    let samples: Vec<_> = golden_records("state.txt").into_iter().map(sample).collect();
    fuzz_with(Replay { mutations: 2000, edits: 1000 }, &samples, |bytes| {
        let [table, length, rest @ ..] = bytes else { return false };
        let Some((key, record)) = rest.split_at_checked(usize::from(*length)) else { return false };
        let Some(table) = Table::STATE.get(usize::from(*table)) else {
            let Ok(command) = codec::decode::<Envelope>(record) else { return false };
            let encoded = codec::encode(&command);
            assert_eq!(codec::encode(&codec::decode::<Envelope>(&encoded).unwrap()), encoded);
            return true;
        };
        let (store, mut batch) = (MemStore::default(), Batch::default());
        batch.put(*table, key.to_vec(), record.to_vec());
        store.write(batch, false).unwrap();
        State::load(&store).is_ok()
    });
}

#[test]
fn fuzz_change_tokens_and_root_ids() {
    fn round_trips<T: FromStr + ToString + PartialEq>(text: &str) -> bool {
        let Ok(value) = text.parse::<T>() else { return false };
        assert!(value.to_string().parse::<T>().is_ok_and(|again| again == value));
        true
    }
    let digits = "0123456789abcdef".repeat(2);
    crate::fuzz::fuzz(&[format!("eu-west-1/{digits}/7"), format!("file:{digits}")], |bytes| {
        let text = String::from_utf8_lossy(bytes);
        round_trips::<ChangeToken>(&text) || round_trips::<keyward_sealed::RootId>(&text)
    });
}
