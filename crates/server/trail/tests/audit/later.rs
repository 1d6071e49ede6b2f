//! Tests of summaries and deferred records.

use std::path::Path;
use std::sync::Arc;

use keyward_api::Operation;
use keyward_audit::testing::FaultyFiles;
use keyward_audit::{
    Actor, CallOutcome, Files, Filter, Record, SUMMARY_EVENT, UserIdentity, Value, read,
};
use keyward_model::{KmsError, Timestamp};
use keyward_trail::TrailConfig;

use crate::common::{
    DIR, append, checked_keys, config, health, open, read_all, region, runtime, wait_until,
};

const ALICE: &str = "arn:aws:iam::111122223333:user/alice";

#[test]
fn calls_beyond_the_budget_are_summarized_after_the_flood_and_at_the_end() {
    let (dir, region) = (Path::new(DIR), region());
    let files: Arc<dyn Files> = Arc::new(FaultyFiles::new());
    let (alice, denial) =
        (Actor::new(&ALICE.parse().unwrap(), &[1]), KmsError::access_denied("no"));
    let record = Record {
        failure: Some(&denial),
        ..Record::call(Operation::Decrypt, Timestamp(0), &region, UserIdentity::Principal(&alice))
    };
    // The numbers of records of calls, and of calls in summaries.
    let totals = || {
        let lines = read_all(&files, dir).0.into_iter();
        let records =
            lines.map(|one| serde_json::from_str::<serde_json::Value>(&one.line).unwrap());
        let (summaries, calls): (Vec<_>, _) =
            records.partition(|record| record["eventName"] == SUMMARY_EVENT);
        let counts = summaries.iter().map(|one| one["serviceEventDetails"]["count"].as_u64());
        (calls.len(), counts.sum::<Option<u64>>().unwrap())
    };
    runtime().block_on(async {
        let (trail, _) = open(&files, TrailConfig { budget_bytes: 1, ..config(dir) });
        let flood = || (0..100).all(|_| trail.append_within_budget(&record).is_ok());
        assert!(flood());
        wait_until("a summary", || totals() == (1, 99)).await;
        assert!(flood());
        trail.close().await.unwrap();
    });
    assert_eq!(totals(), (1, 199));

    let finds = |principal: &str, name: &str, outcome| {
        let (principal, name) = (Some(principal.to_owned()), Some(name.to_owned()));
        let filter = Filter { principal, name, outcome, ..Filter::default() };
        read(Arc::clone(&files), dir, filter)
            .unwrap()
            .any(|entry| entry.unwrap().line.contains(SUMMARY_EVENT))
    };
    assert!(
        finds(ALICE, "decrypt", Some(CallOutcome::Denied)) && finds(ALICE, SUMMARY_EVENT, None)
    );
    assert!(!finds(ALICE, "Decrypt", Some(CallOutcome::Success)));
    assert!(!finds(ALICE, "Encrypt", None) && !finds("arn:other", "Decrypt", None));
}

#[test]
fn a_deferred_record_is_written_once_the_trail_recovers() {
    let (dir, region, disk) = (Path::new(DIR), region(), FaultyFiles::new());
    let files: Arc<dyn Files> = Arc::new(disk.clone());
    runtime().block_on(async {
        let (trail, _) = open(&files, config(dir));
        disk.set_faults(|faults| faults.failing_syncs = true);
        drop(append(&trail, "before").unwrap());
        health(&trail, false).await;
        let record = Record {
            parameters: Some(&[("keyId", Value::Str("deferred"))]),
            ..Record::service_event("RotateKey", Timestamp(0), &region, &[])
        };
        assert!(trail.append(&record).is_err());
        trail.append_or_defer(&record).unwrap();
        disk.set_faults(|faults| faults.failing_syncs = false);
        wait_until("the deferred record", || trail.next_sequence() == 3).await;
        trail.close().await.unwrap();
        assert!(trail.append_or_defer(&record).is_err());
    });
    assert_eq!(checked_keys(&files, dir), ["before", "deferred"]);
}
