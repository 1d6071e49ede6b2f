//! Tests the formats of the log and of the messages between nodes against `tests/formats`.

#[path = "../../../../tests/support/formats/mod.rs"]
mod golden;

use std::collections::BTreeMap;

use keyward_env::RealEnv;
use keyward_model::NodeId;
use keyward_state::{DiskCounter, Table, codec};
use serde::{Deserialize, Serialize};

use self::golden::Formats;
use crate::addresses::AddressChange;
use crate::log_store::log_key;
use crate::messages::{PeerRequest, PeerResponse};
use crate::recover::Recovery;
use crate::state_machine::Position;
use crate::types::{LogEntry, LogId, Vote};
use crate::wire::{self, Wire};

/// A record that goes through [`wire::encode`].
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "")]
struct Stored<T: Wire>(#[serde(with = "wire")] T);

fn formats() -> Formats {
    let mut formats = Formats::new("raft", &["Envelope", "Reply", "KmsError"]);
    formats.row::<Stored<LogEntry<RealEnv>>>("log", |entry| log_key(entry.0.log_id.index).into());
    formats.record::<Stored<Vote>>("log_meta/vote");
    formats.record::<Stored<LogId>>("log_meta/purged");
    formats.record::<u64>("log_meta/purged_of_keys");
    formats.record::<u64>("log_meta/counter");
    formats.record::<BTreeMap<NodeId, DiskCounter>>("log_meta/known_counters");
    formats.record::<String>("log_meta/condemned");
    formats.record::<Recovery>("log_meta/recovery");
    formats.record::<Vec<AddressChange>>("log_meta/moved");
    formats.record::<NodeId>("log_meta/identity");
    formats.record::<Stored<Position>>("meta/applied");
    formats.record::<PeerRequest<RealEnv>>("request");
    formats.record::<PeerResponse<RealEnv>>("response");
    formats
}

#[test]
fn the_log_and_messages_between_nodes_keep_their_bytes() {
    formats().check();
}

#[test]
fn every_table_and_every_row_of_log_meta_has_golden_bytes() {
    let formats = formats();
    for table in Table::LOG {
        formats.assert_has(table.name());
    }
    formats.assert_has_rows("log_meta", include_str!("log_store.rs"));
    formats.assert_has_rows("meta", include_str!("state_machine.rs"));
}

#[test]
fn fuzz_log_entries_and_replication() {
    let records = crate::fuzz_records::golden_records("raft.txt");
    let samples: Vec<_> = records.into_iter().map(|(_, record, _)| record).collect();
    crate::fuzz::fuzz(&samples, |bytes| {
        wire::decode::<LogEntry<RealEnv>>(bytes).is_ok()
            | wire::decode::<Position>(bytes).is_ok()
            | codec::decode::<Recovery>(bytes).is_ok()
            | codec::decode::<PeerRequest<RealEnv>>(bytes).is_ok()
            | codec::decode::<PeerResponse<RealEnv>>(bytes).is_ok()
    });
}
