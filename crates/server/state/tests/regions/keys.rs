//! Multi-Region keys.

use std::collections::BTreeMap;

use keyward_model::{ErrorCode, KeyState, Timestamp};
use keyward_state::{
    Batch, ChangeToken, Command, Cursor, KeyUpdate, PeerRegion, RelatedKey, ReplicaDeletion, Reply,
    Store, Table,
};

use super::{
    DAY, MultiRegionTest, TestRegion, deletion_secret, error_code, key, merge_from, region_name,
    replicated_everywhere, sealed_token,
};

#[test]
fn only_the_primary_key_can_be_changed_and_replicated() {
    let mut test = replicated_everywhere();
    let [a, b, _] = &mut test.regions[..] else { panic!("three") };
    assert_eq!(error_code(a.replicate(0, 1)), ErrorCode::AlreadyExistsException);
    assert_eq!(error_code(a.replicate(0, 0)), ErrorCode::ValidationException);
    assert_eq!(error_code(b.replicate(0, 2)), ErrorCode::UnsupportedOperationException);
    assert_eq!(error_code(b.introduce(0)), ErrorCode::UnsupportedOperationException);
    let rotate = Command::EnableRotation { key: key(0), period_days: 90 };
    assert_eq!(error_code(b.run(rotate)), ErrorCode::UnsupportedOperationException);
    assert_eq!(b.key(0).expect("a replica").description, "a replica");
    // Each Region changes independent properties for itself.
    b.run(Command::SetDescription { key: key(0), description: "b's".to_owned() }).expect("set");
    b.run(Command::SetEnabled { key: key(0), enabled: false }).expect("disabled");
    test.settle();
    assert_eq!(test.regions[0].key(0).expect("a key").description, "");
    assert_eq!(test.regions[2].key(0).expect("a key").state, KeyState::Enabled);
}

#[test]
fn new_material_encrypts_only_when_every_region_has_it() {
    let mut test = replicated_everywhere();
    let before = test.regions[0].current(0);
    test.regions[0].introduce(0).expect("introduced");
    test.pull(1, 0, 10);
    assert!(!test.activate(0), "one Region lacks it");
    test.pull(2, 0, 10);
    assert!(test.activate(0));
    assert_eq!(test.regions[1].current(0), before);
    test.settle();
    let after = test.regions[0].current(0);
    assert_ne!(after, before);
    assert!(test.regions.iter().all(|region| region.current(0) == after));
}

#[test]
fn a_primary_key_is_deleted_after_its_replicas() {
    let mut test = replicated_everywhere();
    let reply = test.regions[0].run(Command::ScheduleDeletion { key: key(0), window_days: 9 });
    assert_eq!(reply, Ok(Reply::WaitsForReplicas));
    test.settle();
    let state =
        |test: &MultiRegionTest| test.regions[0].key(0).map(|key| (key.state, key.deletion_date));
    assert_eq!(state(&test), Some((KeyState::PendingReplicaDeletion, None)));
    test.regions[1].delete(0);
    test.settle();
    assert_eq!(state(&test), Some((KeyState::PendingReplicaDeletion, None)));
    test.regions[2].delete(0);
    test.settle();
    let (pending, date) = state(&test).expect("it is there");
    assert_eq!(pending, KeyState::PendingDeletion);
    let left = date.expect("a date").0 - test.regions[0].now;
    assert!(left > 8 * DAY && left <= 9 * DAY, "{left}");
    test.regions[0].now += 9 * DAY;
    test.regions[0].delete_if_due(key(0));
    assert!(test.regions[0].key(0).is_none());
}

#[test]
fn a_deleted_replica_comes_back_only_with_replicate_key() {
    let mut test = replicated_everywhere();
    let old = test.regions[0].state.view_of(&key(0)).expect("a view");
    test.regions[1].delete(0);
    assert!(test.regions[1].key(0).is_none());
    // The old view arrives once more.
    let update = KeyUpdate {
        tokens: test.regions[1]
            .state
            .missing_materials(&old)
            .into_iter()
            .map(|id| (id, sealed_token()))
            .collect(),
        view: old,
    };
    let cursor = Cursor { history: [1; 16], index: 1, made: Timestamp(1), run: 0 };
    test.regions[1]
        .run(Command::MergeFeed {
            version: keyward_state::RegionVersion::OLDEST,
            from: region_name(0),
            cursor,
            keys: vec![update],
            principals: Vec::new(),
            authorities: Vec::new(),
            access_keys: Vec::new(),
            entities: Vec::new(),
        })
        .expect("merged");
    assert!(test.regions[1].key(0).is_none(), "the deleted replica came back");
    test.settle();
    assert!(test.regions[1].key(0).is_none(), "the deleted replica came back");
    test.regions[0].replicate(0, 1).expect("replicated again");
    test.settle();
    assert!(test.regions[1].key(0).is_some());
    test.check_agreement();
}

#[test]
fn a_replica_can_be_deleted_twice() {
    let mut test = replicated_everywhere();
    test.regions[1].delete(0);
    test.settle();
    test.regions[0].replicate(0, 1).expect("replicated again");
    test.settle();
    test.regions[1].delete(0);
    test.settle();
    assert!(test.regions[1].key(0).is_none());
    assert_eq!(test.regions[1].state.deleted_after(0).count(), 1);
    test.check_agreement();
}

/// An operator applies lost changes whose material is older than the one that encrypts now.
#[test]
fn applying_lost_changes_does_not_undo_a_rotation() {
    let mut test = replicated_everywhere();
    let old = test.regions[0].current(0).expect("a key");
    test.regions[0].introduce(0).expect("introduced");
    test.settle();
    let new = test.regions[0].current(0).expect("a key");
    assert_ne!(old, new);
    let rotation = test.regions[0].key(0).expect("a key").rotation;
    let apply = Command::ApplyReconciliation { key: key(0), rotation, current: old };
    test.regions[0].run(apply).expect("applied");
    test.settle();
    assert!(test.regions.iter().all(|region| region.current(0) == Some(new)));
}

#[test]
fn another_region_accepts_or_declines_the_primary_key() {
    let mut test = replicated_everywhere();
    test.regions[0].offer(0, 1).expect("offered");
    assert_eq!(test.regions[0].key(0).expect("a key").state, KeyState::Updating);
    assert_eq!(error_code(test.regions[0].introduce(0)), ErrorCode::KMSInvalidStateException);
    test.pull(1, 0, 10);
    // The link is cut here: both keys are updating, and both encrypt.
    for at in [0, 1] {
        assert_eq!(test.regions[at].key(0).expect("a key").state, KeyState::Updating);
    }
    assert_eq!(error_code(test.regions[1].introduce(0)), ErrorCode::KMSInvalidStateException);
    test.settle();
    assert!(test.regions[1].is_primary(0) && !test.regions[0].is_primary(0));
    test.check_agreement();
    assert_eq!(test.regions[0].state.reconciliations().count(), 0);

    // A Region whose key is disabled declines the offer.
    test.regions[2].run(Command::SetEnabled { key: key(0), enabled: false }).expect("disabled");
    test.regions[1].offer(0, 2).expect("offered");
    test.settle();
    assert!(test.regions[1].is_primary(0));
    assert_eq!(test.regions[1].key(0).expect("a key").state, KeyState::Enabled);
    test.regions[1].introduce(0).expect("changes are accepted again");
    test.settle();
    test.check_agreement();
}

#[test]
fn a_key_can_be_disabled_while_its_primary_moves() {
    let mut test = replicated_everywhere();
    let state = |test: &MultiRegionTest, at: usize| test.regions[at].key(0).expect("a key").state;
    let switch = |test: &mut MultiRegionTest, at: usize, enabled| {
        test.regions[at].run(Command::SetEnabled { key: key(0), enabled })
    };
    test.regions[0].offer(0, 1).expect("offered");
    test.pull(1, 0, 10);
    // The link is cut here: both keys are updating.
    for at in [0, 1] {
        switch(&mut test, at, false).expect("disabled");
        assert_eq!(state(&test, at), KeyState::Disabled);
    }
    // The key is updating again once it is enabled: the move is still open.
    switch(&mut test, 0, true).expect("enabled");
    assert_eq!(state(&test, 0), KeyState::Updating);
    assert_eq!(error_code(switch(&mut test, 0, true)), ErrorCode::KMSInvalidStateException);
    switch(&mut test, 0, false).expect("disabled");
    test.settle();
    test.check_agreement();
    assert!(test.regions[1].is_primary(0));
    assert_eq!(
        [0, 1, 2].map(|at| state(&test, at)),
        [KeyState::Disabled, KeyState::Disabled, KeyState::Enabled]
    );
    switch(&mut test, 0, true).expect("enabled");
    assert_eq!(state(&test, 0), KeyState::Enabled);
}

#[test]
fn a_key_can_be_deleted_while_its_primary_moves() {
    let mut test = replicated_everywhere();
    test.regions[0].offer(0, 1).expect("offered");
    let disable = Command::SetEnabled { key: key(0), enabled: false };
    test.regions[0].run(disable).expect("disabled");
    let schedule = Command::ScheduleDeletion { key: key(0), window_days: 7 };
    assert_eq!(test.regions[0].run(schedule), Ok(Reply::WaitsForReplicas));
    test.settle();
    assert!(test.regions[1].is_primary(0));
    assert_eq!(test.regions[0].key(0).expect("a key").state, KeyState::PendingDeletion);
    test.regions[0].now += 8 * DAY;
    test.regions[0].delete_if_due(key(0));
    test.settle();
    test.check_agreement();
    assert!(test.regions[0].key(0).is_none());
}

/// The other Region has not received the offer yet, or has accepted the offer without this Region
/// knowing.
#[test]
fn an_offer_can_be_withdrawn() {
    for accepted in [false, true] {
        let mut test = replicated_everywhere();
        // The other Region receives this change and the offer together.
        let rotate = Command::EnableRotation { key: key(0), period_days: 90 };
        test.regions[0].run(rotate).expect("changed");
        test.regions[0].offer(0, 1).expect("offered");
        if accepted {
            test.pull(1, 0, 10);
            test.pull(2, 1, 10);
            assert!(test.regions[1].is_primary(0) && test.regions[0].is_primary(0));
        }
        test.regions[0].offer(0, 0).expect("withdrawn");
        assert_eq!(test.regions[0].key(0).expect("a key").state, KeyState::Enabled);
        // The other Region cannot change the key until it has received a view from this one.
        assert!(test.regions[1].introduce(0).is_err());
        test.regions[0].introduce(0).expect("changes are accepted again");
        let pending = test.regions[0]
            .key(0)
            .and_then(|key| key.pending_material())
            .expect("a pending material")
            .id;
        test.settle();
        test.check_agreement();
        assert!(test.regions[0].is_primary(0));
        assert_eq!(test.regions[2].current(0), Some(pending));
        let reports = |region: &TestRegion| region.state.reconciliations().count();
        assert!(test.regions.iter().all(|region| reports(region) == 0), "nothing was lost");
        assert_eq!(
            error_code(test.regions[0].offer(0, 0)),
            ErrorCode::UnsupportedOperationException
        );
    }
    // The key can be offered again, even if the other Region receives both offers together.
    let mut test = replicated_everywhere();
    test.regions[0].offer(0, 1).expect("offered");
    test.pull(1, 0, 10);
    test.regions[0].offer(0, 0).expect("withdrawn");
    test.regions[0].offer(0, 1).expect("offered again");
    test.settle();
    test.check_agreement();
    assert!(test.regions[1].is_primary(0));
    // Once this Region knows that the other one has accepted, there is no offer left.
    let mut test = replicated_everywhere();
    test.regions[0].offer(0, 1).expect("offered");
    test.pull(1, 0, 10);
    test.pull(0, 1, 10);
    assert_eq!(error_code(test.regions[0].offer(0, 0)), ErrorCode::UnsupportedOperationException);
    test.settle();
    test.check_agreement();
    assert!(test.regions[1].is_primary(0));
}

#[test]
fn a_lost_primary_reports_its_lost_changes_on_its_return() {
    let mut test = replicated_everywhere();
    // The lost Region acknowledged this change and did not replicate it.
    test.regions[0].introduce(0).expect("introduced");
    let lost = test.regions[0]
        .key(0)
        .and_then(|key| key.pending_material())
        .expect("a pending material")
        .id;
    test.regions[1].promote(0);
    test.pull(2, 1, 10);
    assert!(test.regions[1].is_primary(0));
    test.regions[1].introduce(0).expect("a change on the new primary");
    test.settle();
    test.check_agreement();
    assert!(!test.regions[0].is_primary(0));
    let report = test.regions[0].state.reconciliation(&key(0)).expect("a report");
    assert_eq!(report.lost.pending, Some(lost));
    let kept = |region: &TestRegion| region.key(0).expect("a key").material(&lost).is_some();
    assert!(test.regions.iter().all(kept), "material is never lost");
    assert!(test.regions.iter().all(|region| region.current(0) != Some(lost)));
    test.regions[0].run(Command::ResolveOldestReconciliation { key: key(0) }).expect("resolved");
    assert_eq!(
        error_code(test.regions[0].run(Command::ResolveOldestReconciliation { key: key(0) })),
        ErrorCode::NotFoundException
    );
}

/// Before the lost Region returns, the promoted Region moves the primary key on, or is lost itself
/// and the last Region is promoted.
#[test]
fn a_lost_primary_reports_its_lost_changes_after_the_primary_moved_again() {
    for second_is_lost in [false, true] {
        let mut test = replicated_everywhere();
        test.regions[0].introduce(0).expect("introduced, and not replicated");
        test.regions[1].promote(0);
        test.pull(2, 1, 10);
        test.regions[1].introduce(0).expect("a change on the new primary");
        if second_is_lost {
            test.regions[2].promote(1);
        } else {
            test.pull(2, 1, 10);
            test.regions[1].offer(0, 2).expect("offered");
            test.pull(2, 1, 10);
            test.pull(1, 2, 10);
        }
        assert!(test.regions[2].is_primary(0));
        // The returning Region receives a view from the last primary only.
        test.pull(0, 2, 10);
        let report = test.regions[0].state.reconciliation(&key(0)).expect("a report");
        assert_eq!(report.lost.version.epoch.region, region_name(0));
        assert!(report.base.as_ref().is_some_and(|taken| *taken < report.lost.version));
        test.settle();
        test.check_agreement();
        let is_reported = test.regions[1].state.reconciliation(&key(0)).is_some();
        assert_eq!(is_reported, second_is_lost, "a primary key that was moved loses no change");
    }
}

#[test]
fn each_lost_change_stays_recorded_until_an_operator_decides() {
    let mut test = replicated_everywhere();
    let mut lost = Vec::new();
    // The first Region is lost twice, each time with a change that no other Region has.
    for round in 0..2 {
        test.regions[0].introduce(0).expect("introduced, and not replicated");
        lost.extend(
            test.regions[0].key(0).and_then(|key| key.pending_material()).map(|new| new.id),
        );
        test.regions[1].promote(0);
        test.regions[1].introduce(0).expect("a change on the new primary");
        test.settle();
        assert_eq!(test.regions[0].state.reconciliations_of(&key(0)).count(), round + 1);
        test.regions[1].offer(0, 0).expect("offered");
        test.settle();
        assert!(test.regions[0].is_primary(0));
    }
    let reports = |region: &TestRegion| -> Vec<_> {
        region.state.reconciliations_of(&key(0)).map(|entry| entry.lost.clone()).collect()
    };
    let reported = reports(&test.regions[0]);
    assert_eq!(
        reported.iter().map(|reported| reported.pending).collect::<Vec<_>>(),
        [Some(lost[0]), Some(lost[1])]
    );
    assert_eq!(test.regions[0].state.keys_to_reconcile(), 1);
    // The operator resolves the later report first.
    for at in [1, 0] {
        let resolve = Command::ResolveReconciliation {
            key: key(0),
            epoch: reported[at].version.epoch.clone(),
        };
        test.regions[0].run(resolve.clone()).expect("resolved");
        assert_eq!(error_code(test.regions[0].run(resolve)), ErrorCode::NotFoundException);
        assert_eq!(reports(&test.regions[0]), reported[..at]);
        test.check_agreement();
    }
}

/// Earlier versions stored one report per key, in a row that was named by the key alone.
#[test]
fn a_report_stored_by_an_earlier_version_can_be_resolved() {
    let mut test = replicated_everywhere();
    for _ in 0..2 {
        test.regions[0].introduce(0).expect("introduced, and not replicated");
        test.regions[1].promote(0);
        test.regions[1].introduce(0).expect("a change on the new primary");
        test.settle();
        test.regions[1].offer(0, 0).expect("offered");
        test.settle();
    }
    let region = &mut test.regions[0];
    let reports: Vec<_> = region.state.reconciliations_of(&key(0)).cloned().collect();
    let mut rows = Vec::new();
    region
        .store
        .scan(Table::Reconciliations, &mut |row, bytes| {
            rows.push((row.to_vec(), bytes.to_vec()));
            Ok(())
        })
        .expect("read");
    let (row, bytes) = rows.into_iter().next().expect("the first report");
    let mut batch = Batch::default();
    batch.delete(Table::Reconciliations, row);
    batch.put(Table::Reconciliations, *key(0).bytes(), bytes);
    region.store.write(batch, true).expect("written");
    test.check_agreement();
    for left in [1, 0] {
        let region = &mut test.regions[0];
        region.run(Command::ResolveOldestReconciliation { key: key(0) }).expect("resolved");
        let kept: Vec<_> = region.state.reconciliations_of(&key(0)).cloned().collect();
        assert_eq!(kept, reports[reports.len() - left..]);
        test.check_agreement();
    }
}

#[test]
fn two_regions_promoted_at_once_end_with_one_primary() {
    let mut test = replicated_everywhere();
    test.regions[1].promote(0);
    test.regions[2].promote(0);
    for at in [1, 2] {
        test.regions[at].introduce(0).expect("introduced");
    }
    test.check_invariants();
    test.settle();
    test.check_agreement();
    assert!(test.regions[2].is_primary(0), "the Region with the later name wins");
    assert!(test.regions[1].state.reconciliation(&key(0)).is_some());
    assert_eq!(test.regions[2].state.reconciliations().count(), 0);
}

#[test]
fn a_forgotten_region_does_not_delay_a_rotation() {
    let mut test = replicated_everywhere();
    assert_eq!(
        error_code(test.regions[1].run(Command::ForgetRegion { region: region_name(0) })),
        ErrorCode::KMSInvalidStateException
    );
    test.regions[1].promote(0);
    test.pull(2, 1, 10);
    test.regions[1].introduce(0).expect("introduced");
    test.pull(2, 1, 10);
    assert!(!test.activate(0), "the lost Region lacks it");
    test.regions[1].run(Command::ForgetRegion { region: region_name(0) }).expect("forgotten");
    assert!(test.activate(0));
    assert_eq!(
        error_code(test.regions[1].run(Command::ForgetRegion { region: region_name(0) })),
        ErrorCode::NotFoundException
    );
}

#[test]
fn a_region_restored_from_old_disks_learns_of_its_deletions() {
    let mut test = replicated_everywhere();
    let (old, commands) = (test.regions[1].state.clone(), test.regions[1].commands);
    test.regions[1].delete(0);
    test.settle();
    assert!(
        !test.regions[0]
            .state
            .multi_region(&key(0))
            .unwrap()
            .replication
            .as_ref()
            .unwrap()
            .related
            .contains_key(&region_name(1))
    );
    // The Region returns with its earlier disks and begins a new history.
    let mut back = TestRegion::new(1);
    back.state = old;
    back.commands = commands + 1000;
    back.state.cluster_for_tests().history = Some([77; 16]);
    assert!(back.key(0).is_some());
    test.regions[1] = back;
    test.pull(1, 0, 10);
    assert!(test.regions[1].key(0).is_none(), "the deleted key came back from old disks");
}

#[test]
fn an_update_without_its_material_is_rejected_as_a_whole() {
    let mut test = replicated_everywhere();
    test.regions[0].introduce(0).expect("introduced");
    let view = test.regions[0].state.view_of(&key(0)).expect("a view");
    let cursor = Cursor { history: [1; 16], index: 99, made: Timestamp(1), run: 0 };
    let before = test.regions[1].state.peer_region(&region_name(0)).cloned();
    let keys = vec![KeyUpdate { view: view.clone(), tokens: Vec::new() }];
    let merge = Command::MergeFeed {
        version: keyward_state::RegionVersion::OLDEST,
        from: region_name(0),
        cursor,
        keys,
        principals: Vec::new(),
        authorities: Vec::new(),
        access_keys: Vec::new(),
        entities: Vec::new(),
    };
    assert_eq!(error_code(test.regions[1].run(merge)), ErrorCode::ConflictException);
    assert_eq!(test.regions[1].state.peer_region(&region_name(0)).cloned(), before);
    // A key with the same id and another owner cannot be merged.
    let view = keyward_state::KeyView { account: "999999999999".parse().unwrap(), ..view };
    let merge = Command::MergeFeed {
        version: keyward_state::RegionVersion::OLDEST,
        from: region_name(0),
        cursor,
        keys: vec![KeyUpdate { view, tokens: Vec::new() }],
        principals: Vec::new(),
        authorities: Vec::new(),
        access_keys: Vec::new(),
        entities: Vec::new(),
    };
    assert_eq!(error_code(test.regions[1].run(merge)), ErrorCode::ValidationException);
}

#[test]
fn two_regions_of_the_same_name_cannot_be_linked() {
    let mut region = TestRegion::new(0);
    let peer = PeerRegion {
        version: keyward_state::RegionVersion::OLDEST,
        region_id: [99; 16],
        ..PeerRegion::clone(region.state.peer_region(&region_name(1)).unwrap())
    };
    assert_eq!(
        error_code(region.run(Command::AddRegion { peer })),
        ErrorCode::AlreadyExistsException
    );
    let own = PeerRegion {
        version: keyward_state::RegionVersion::OLDEST,
        region: region_name(0),
        ..PeerRegion::clone(region.state.peer_region(&region_name(1)).unwrap())
    };
    assert_eq!(
        error_code(region.run(Command::AddRegion { peer: own })),
        ErrorCode::ValidationException
    );
}

#[test]
fn only_the_primary_region_completes_a_rotation() {
    let mut test = replicated_everywhere();
    test.regions[0].introduce(0).expect("introduced");
    let pending = test.regions[0]
        .key(0)
        .and_then(|key| key.pending_material())
        .expect("a pending material")
        .id;
    let activate = Command::ActivateMaterial { key: key(0), material: pending };
    for at in [1, 2] {
        test.pull(at, 0, 10);
        assert_eq!(
            error_code(test.regions[at].run(activate.clone())),
            ErrorCode::UnsupportedOperationException
        );
    }
    test.regions[0].offer(0, 1).expect("offered");
    assert_eq!(
        error_code(test.regions[0].run(activate)),
        ErrorCode::KMSInvalidStateException,
        "the change would be lost when the primary moves"
    );
    test.settle();
    assert!(test.regions[1].is_primary(0));
    assert!(test.regions.iter().all(|region| region.current(0) == Some(pending)));
    assert!(test.regions.iter().all(|region| region.state.reconciliations().count() == 0));
}

#[test]
fn a_new_primary_does_not_wait_for_a_former_one_without_the_key() {
    let mut test = replicated_everywhere();
    test.regions[1].promote(0);
    test.regions[1].offer(0, 2).expect("offered");
    test.pull(2, 1, 10);
    assert_eq!(test.regions[2].key(0).expect("a key").state, KeyState::Updating);
    // The former primary Region acknowledges, and deletes its key, before the new primary learns of
    // either.
    test.pull(1, 2, 10);
    test.regions[1].delete(0);
    assert!(test.regions[1].key(0).is_none());
    test.settle();
    test.check_agreement();
    assert_eq!(test.regions[2].key(0).expect("a key").state, KeyState::Enabled);
}

#[test]
fn a_promoted_region_knows_that_its_own_replica_exists() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create(0).expect("created");
    test.regions[0].replicate(0, 1).expect("replicated");
    test.pull(1, 0, 10);
    // The primary Region changes the key, and is lost before it learns that the replica exists.
    test.regions[0].introduce(0).expect("introduced");
    test.pull(1, 0, 10);
    test.regions[1].promote(0);
    test.settle();
    let row = test.regions[1].state.multi_region(&key(0)).expect("a row");
    let related = &row.replication.as_ref().expect("a key in this Region").related;
    assert!(related.values().all(|related| related.initial.is_none()), "{related:?}");
    test.regions[1].offer(0, 0).expect("the primary moves");
    test.settle();
    test.regions[0].offer(0, 1).expect("it moves back");
}

#[test]
fn a_region_that_lost_its_replica_creates_it_again_and_accepts_the_offer() {
    let mut test = replicated_everywhere();
    test.regions[0].offer(0, 1).expect("offered");
    // The Region has lost its disks. It begins as it was initialized, in a new history.
    test.regions[1] = TestRegion::new(1);
    let recover = Command::Recover { history: [7; 16], lost: BTreeMap::new() };
    test.regions[1].run(recover).expect("recovered");
    test.settle();
    test.check_agreement();
    assert!(test.regions[1].is_primary(0));
}

#[test]
fn a_new_history_restarts_the_tracking_of_uses_from_version_6() {
    let mut region = TestRegion::new(0);
    let mut restarts = |command| {
        region.run(command).expect("applied");
        region.state.key_uses_since() == Some(Timestamp(region.now))
    };
    let recover = |id| Command::Recover { history: [id; 16], lost: BTreeMap::new() };
    assert!(!restarts(recover(7)) && !restarts(Command::BeginHistory { history: [8; 16] }));
    let version = keyward_state::RegionVersion::SAFE_RETRIES;
    assert!(!restarts(Command::FinalizeUpgrade { version, nodes: [1].into() }));
    assert!(restarts(recover(9)) && restarts(Command::BeginHistory { history: [10; 16] }));
}

#[test]
fn a_restored_region_learns_of_its_replicas_from_regions_with_the_key() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create(0).expect("created");
    test.settle();
    test.regions[0].replicate(0, 1).expect("replicated");
    test.settle();
    test.regions[1].promote(0);
    // The Region is restored from a time before the key was replicated, and knows of no replica.
    test.regions[0] = TestRegion::new(0);
    test.regions[0].create(0).expect("created, as before");
    let recover = Command::Recover { history: [7; 16], lost: BTreeMap::new() };
    test.regions[0].run(recover).expect("recovered");
    test.settle();
    test.check_agreement();
    assert!(test.regions[1].is_primary(0));
}

#[test]
fn a_replica_known_only_to_a_lost_primary_is_found_again() {
    let mut test = replicated_everywhere();
    // The third Region had a replica and deleted it. Its own view does not bring the replica back.
    test.regions[2].delete(0);
    test.settle();
    assert!(test.regions[2].key(0).is_none());
    test.regions[0].replicate(0, 2).expect("replicated");
    while test.pull(2, 0, 9) {}
    assert!(test.regions[2].key(0).is_some());
    test.regions[1].promote(0);
    while test.pull(0, 1, 9) {}
    test.settle();
    test.check_agreement();
    test.regions[1].introduce(0).expect("introduced");
    test.settle();
    test.check_agreement();
    assert_eq!(test.regions[2].current(0), test.regions[1].current(0));
}

#[test]
fn a_replica_that_follows_a_deleted_one_becomes_primary_and_the_feeds_come_to_rest() {
    let mut test = replicated_everywhere();
    test.finalize();
    test.regions[1].delete(0);
    test.settle();
    test.regions[0].replicate(0, 1).expect("replicated again");
    test.settle();
    test.regions[0].offer(0, 1).expect("offered");
    test.settle();
    test.check_agreement();
    assert!(test.regions[1].is_primary(0));
    assert!(!test.regions[1].key(0).expect("a key").is_closed());
}

/// The second Region deletes its replica, gets a new one, and is promoted. The first Region is
/// restored from a time between the deletion and the new replica.
fn restored_from_before_a_second_replica() -> MultiRegionTest {
    let mut test = MultiRegionTest::new();
    for region in &mut test.regions {
        let version = keyward_state::RegionVersion::REPLICA_PROOFS;
        region.run(Command::FinalizeUpgrade { version, nodes: [1].into() }).expect("finalized");
    }
    test.regions[0].create(0).expect("created");
    test.regions[0].replicate(0, 1).expect("replicated");
    test.settle();
    test.regions[1].delete(0);
    test.settle();
    let old = (test.regions[0].state.clone(), test.regions[0].store.copied());
    test.regions[0].replicate(0, 1).expect("replicated again");
    test.settle();
    test.regions[0].introduce(0).expect("introduced");
    test.settle();
    test.regions[1].promote(0);
    (test.regions[0].state, test.regions[0].store) = old;
    let recover = Command::Recover { history: [7; 16], lost: BTreeMap::new() };
    test.regions[0].run(recover).expect("recovered");
    test
}

#[test]
fn a_restored_region_recognises_a_replica_that_it_created_after_a_deletion() {
    let mut test = restored_from_before_a_second_replica();
    assert_ne!(test.regions[0].current(0), test.regions[1].current(0));
    test.settle();
    test.check_agreement();
    assert_eq!(test.regions[0].current(0), test.regions[1].current(0));
    assert!(test.regions[1].is_primary(0) && !test.regions[0].is_primary(0));
}

#[test]
fn the_proof_of_a_replica_counts_only_for_that_replica() {
    let mut test = restored_from_before_a_second_replica();
    let view = test.regions[1].state.view_of(&key(0)).expect("a view");
    let second = region_name(1);
    let material = [test.regions[0].current(0).expect("a key")];
    let may_update = |test: &MultiRegionTest, view| {
        test.regions[0].state.may_update_key(&second, view, &material)
    };
    assert!(may_update(&test, &view));
    assert!(!test.regions[0].state.may_update_key(&second, &view, &[]), "without the material");

    let (mut without, mut later) = (view.clone(), view.clone());
    without.replica_proofs.clear();
    later.deletions.get_mut(&second).expect("a record").replicated += 1;
    for forged in [&without, &later] {
        assert!(!may_update(&test, forged));
    }

    test.settle();
    test.regions[0].promote(1);
    test.settle();
    test.regions[1].delete(0);
    test.settle();
    assert!(!may_update(&test, &view), "after the next deletion");
}

/// The first Region replicates a key to the second. The second deletes its replica, and is then
/// restored from a time before that.
fn restored_from_before_a_deletion() -> MultiRegionTest {
    let mut test = MultiRegionTest::new();
    test.regions[0].create(0).expect("created");
    test.regions[0].replicate(0, 1).expect("replicated");
    test.settle();
    let old = test.regions[1].state.clone();
    test.regions[1].delete(0);
    test.settle();
    test.regions[1].state = old;
    let recover = Command::Recover { history: [7; 16], lost: BTreeMap::new() };
    test.regions[1].run(recover).expect("recovered");
    assert!(test.regions[1].key(0).is_some());
    test
}

#[test]
fn a_restored_region_learns_of_its_deletion_from_a_region_without_the_key() {
    let mut test = restored_from_before_a_deletion();
    while test.pull(1, 2, 9) {}
    assert!(test.regions[1].key(0).is_none());
}

#[test]
fn no_region_can_delete_a_key_in_another_one() {
    let mut test = replicated_everywhere();
    let view = test.regions[0].state.view_of(&key(0)).expect("a view");
    let generation = test.generation(1, 0).expect("a key in this Region");
    // Neither a deletion without a proof nor one with the other Region's own proof is accepted.
    for secret in [None, Some(deletion_secret(0))] {
        let mut view = view.clone();
        view.deletions
            .insert(region_name(1), ReplicaDeletion::new(&key(0), generation, secret.as_ref()));
        let merge = Command::MergeFeed {
            version: keyward_state::RegionVersion::OLDEST,
            from: region_name(0),
            cursor: Cursor { history: [1; 16], index: 1, made: Timestamp(1), run: 0 },
            keys: vec![KeyUpdate { tokens: Vec::new(), view }],
            principals: Vec::new(),
            authorities: Vec::new(),
            access_keys: Vec::new(),
            entities: Vec::new(),
        };
        test.regions[1].run(merge).expect("merged");
        assert!(test.regions[1].key(0).is_some());
    }
}

#[test]
fn an_update_of_a_deleted_key_needs_no_material() {
    let mut test = replicated_everywhere();
    test.regions[0].introduce(0).expect("introduced");
    let mut view = test.regions[0].state.view_of(&key(0)).expect("a view");
    assert_eq!(test.regions[1].state.missing_materials(&view).len(), 1);
    // Other Regions know that this Region deleted the key, and have removed it from the key's
    // Regions. So they would send it no material.
    if let Some(shared) = &mut view.shared {
        shared.related.remove(&region_name(1));
    }
    let generation = test.generation(1, 0).expect("a key in this Region");
    let deletion = ReplicaDeletion::new(&key(0), generation, Some(&deletion_secret(1)));
    view.deletions.insert(region_name(1), deletion);
    assert!(test.regions[1].state.missing_materials(&view).is_empty());
    let update = KeyUpdate { tokens: Vec::new(), view };
    let cursor = Cursor { history: [1; 16], index: 1, made: Timestamp(1), run: 0 };
    let merge = Command::MergeFeed {
        version: keyward_state::RegionVersion::OLDEST,
        from: region_name(0),
        cursor,
        keys: vec![update],
        principals: Vec::new(),
        authorities: Vec::new(),
        access_keys: Vec::new(),
        entities: Vec::new(),
    };
    test.regions[1].run(merge).expect("merged");
    assert!(test.regions[1].key(0).is_none());
}

#[test]
fn a_malicious_region_cannot_add_itself_to_a_key() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create(0).expect("created");
    test.regions[0].replicate(0, 1).expect("replicated");
    test.settle();
    let mut view = test.regions[1].state.view_of(&key(0)).expect("a view");
    let shared = view.shared.as_mut().expect("a replica");
    let related = shared.related.clone();
    // The third Region claims to have a replica, and to be one of the key's Regions.
    shared.generation = 9;
    shared.related.insert(region_name(2), RelatedKey { generation: 9, initial: None });
    // The same claim, as the primary Region of a later epoch.
    let mut seized = view.clone();
    let version = &mut seized.shared.as_mut().expect("a replica").version;
    (version.epoch.number, version.epoch.region) = (99, region_name(2));
    for view in [view, seized] {
        let update = KeyUpdate { view, tokens: Vec::new() };
        merge_from(&mut test, (2, 0), vec![update], Vec::new(), Vec::new()).expect("merged");
    }
    assert!(test.regions[0].is_primary(0));
    let row = test.regions[0].state.multi_region(&key(0)).expect("the key");
    assert_eq!(row.replication.as_ref().expect("a key in this Region").related, related);
    assert!(!row.is_visible_to(&region_name(2)), "the Region must not receive the key's view");
}

#[test]
fn a_change_token_parses_its_own_text() {
    let test = replicated_everywhere();
    let state = &test.regions[0].state;
    let token = state.change_token(state.feed_head()).expect("initialized");
    assert_eq!(token.to_string().parse::<ChangeToken>().expect("its own text"), token);
    for invalid in ["", "us-east-1", "us-east-1/00/1", "us-east-1/zz/1", "//", "us-east-1/+0/1"] {
        assert_eq!(
            invalid.parse::<ChangeToken>().expect_err(invalid).code,
            ErrorCode::ValidationException
        );
    }
}
