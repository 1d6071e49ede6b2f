//! Access keys.

use keyward_model::{ErrorCode, Timestamp};
use keyward_sealed::SealedToken;
use keyward_state::{
    AccessKey, AccessKeyUpdate, AccessKeyView, Command, Cursor, DisableCount, FeedEntry, Outcome,
    State, codec,
};

use super::{MultiRegionTest, TestRegion, arn, error_code, region_name, sealed_token};

const ID: &str = "AKIAIOSFODNN7EXAMPLE";

impl TestRegion {
    /// Returns the updates that this Region makes of another Region's feed entries.
    pub(super) fn access_key_updates(
        &self,
        from_id: &[u8; 16],
        entries: &[FeedEntry<'_>],
    ) -> Vec<AccessKeyUpdate> {
        let views = entries.iter().filter_map(|entry| match entry {
            FeedEntry::AccessKey(key) => key.view(),
            _ => None,
        });
        let update = |view| AccessKeyUpdate {
            secret: self.state.needs_secret(from_id, &view).then(sealed_token),
            signing_scopes: None,
            view,
        };
        views.map(update).collect()
    }
}

fn create(id: &str, replicated: bool) -> Command {
    Command::CreateAccessKey {
        ends_with: None,
        obtained_by: keyward_state::Holders::default(),
        id: id.to_owned(),
        principal: arn(1),
        secret: sealed_token(),
        replicated,
    }
}

fn set_active(active: bool) -> Command {
    Command::SetAccessKeyActive { id: ID.to_owned(), active }
}

fn delete() -> Command {
    Command::DeleteAccessKey { id: ID.to_owned() }
}

/// Returns a test in which Region 0 has just created the access key.
fn created(replicated: bool) -> MultiRegionTest {
    let mut test = MultiRegionTest::new();
    test.regions[0].create_principal(1).expect("created");
    test.regions[0].run(create(ID, replicated)).expect("created");
    test
}

/// Returns whether the access key is enabled in each Region. `None` where it does not exist.
fn statuses(test: &MultiRegionTest) -> Vec<Option<bool>> {
    test.regions.iter().map(|region| region.state.access_key(ID).map(|key| key.active)).collect()
}

fn view(test: &MultiRegionTest) -> AccessKeyView {
    test.regions[0].state.access_key(ID).and_then(|key| key.view()).expect("a view")
}

/// Merges a view, valid or not, with another secret than the real one.
fn merge(test: &mut MultiRegionTest, (from, to): (usize, usize), view: &AccessKeyView) -> Outcome {
    let secret = Some(SealedToken::from_bytes(vec![7]));
    test.regions[to].run(Command::MergeFeed {
        version: keyward_state::RegionVersion::OLDEST,
        from: region_name(from),
        cursor: Cursor::default(),
        keys: Vec::new(),
        principals: Vec::new(),
        authorities: Vec::new(),
        access_keys: vec![AccessKeyUpdate { view: view.clone(), secret, signing_scopes: None }],
        entities: Vec::new(),
    })
}

#[test]
fn any_region_stops_an_access_key_and_only_its_home_enables_it() {
    let mut test = created(true);
    test.settle();
    assert_eq!(statuses(&test), [Some(true); 3]);
    test.regions[1].run(set_active(false)).expect("disabled");
    test.settle();
    assert_eq!(statuses(&test), [Some(false); 3]);
    assert_eq!(
        error_code(test.regions[1].run(set_active(true))),
        ErrorCode::KMSInvalidStateException
    );
    test.regions[0].run(set_active(true)).expect("enabled");
    test.settle();
    assert_eq!(statuses(&test), [Some(true); 3]);
    test.regions[2].run(delete()).expect("deleted");
    test.settle();
    assert_eq!(statuses(&test), [None; 3]);
    for region in &test.regions {
        assert!(State::load(&region.store).expect("it loads") == region.state);
    }
}

#[test]
fn neither_a_late_update_nor_a_restore_brings_an_access_key_back() {
    for (stop, status) in [(set_active(false), Some(false)), (delete(), None)] {
        let mut test = created(true);
        test.settle();
        let (late, backup) = (view(&test), test.regions[0].state.clone());
        test.regions[0].run(stop).expect("stopped");
        test.settle();
        merge(&mut test, (0, 1), &late).expect("merged");
        assert_eq!(statuses(&test), [status; 3]);
        test.regions[0].state = backup;
        test.regions[0].run(Command::BeginHistory { history: [77; 16] }).expect("begun");
        while test.pull(1, 0, 9) | test.pull(0, 2, 9) {}
        assert_eq!(statuses(&test), [status; 3]);
    }
}

#[test]
fn a_change_that_arrives_before_the_access_key_is_repeated() {
    for (stop, status) in [(set_active(false), Some(false)), (delete(), None)] {
        let mut test = created(true);
        test.pull(1, 0, 9);
        test.regions[1].run(stop).expect("stopped");
        test.pull(2, 1, 9);
        // The home Region is lost after this pull.
        test.pull(2, 0, 9);
        while test.pull(1, 2, 9) | test.pull(2, 1, 9) {}
        assert_eq!(statuses(&test)[1..], [status; 2]);
    }
}

#[test]
fn a_malicious_region_cannot_create_enable_or_change_an_access_key_of_another() {
    let mut test = created(true);
    let mut forged = view(&test);
    merge(&mut test, (2, 1), &forged).expect("ignored");
    assert_eq!(statuses(&test), [Some(true), None, None]);
    test.regions[0].run(set_active(false)).expect("disabled");
    test.settle();
    forged.principal = arn(2);
    for lifted in [u64::MAX, u64::MAX - 1] {
        let count = DisableCount { total: u64::MAX, lifted };
        forged.replication.disable_counts = (0..=255).map(|byte| ([byte; 16], count)).collect();
        for to in [0, 1] {
            merge(&mut test, (2, to), &forged).expect("merged");
            let key = test.regions[to].state.access_key(ID).expect("the access key");
            assert!(!key.active && key.principal == arn(1) && key.secret == sealed_token());
        }
    }
    assert!(view(&test).replication.disable_counts.len() <= 64);
    for id in [String::new(), ID.repeat(100), ID.to_lowercase()] {
        assert!(merge(&mut test, (2, 1), &AccessKeyView { id, ..forged.clone() }).is_err());
    }
    forged.replication.home = region_name(2);
    assert!(merge(&mut test, (2, 1), &forged).is_err());
}

#[test]
fn a_malicious_region_cannot_take_over_the_id_of_an_access_key() {
    let mut test = created(true);
    let mut forged = view(&test);
    (forged.replication.home, forged.replication.home_id) = (region_name(2), [3; 16]);
    merge(&mut test, (2, 1), &forged).expect("merged");
    test.settle();
    merge(&mut test, (2, 1), &forged).expect("merged");
    assert_eq!(statuses(&test), [None; 3]);
}

#[test]
fn no_other_region_receives_or_changes_a_local_access_key() {
    let mut test = created(false);
    let mut forged = view(&created(true));
    forged.replication.deleted = true;
    merge(&mut test, (2, 0), &forged).expect("ignored");
    test.settle();
    assert_eq!(statuses(&test), [Some(true), None, None]);
}

#[test]
fn an_access_key_of_another_region_does_not_count_here_and_ends_with_the_link() {
    let mut test = created(true);
    test.settle();
    test.regions[1].create_principal(1).expect("created");
    for id in ["AKIAAAAAAAAAAAAAAAAA", "AKIABBBBBBBBBBBBBBBB"] {
        test.regions[1].run(create(id, true)).expect("created");
    }
    test.regions[1].run(Command::ForgetRegion { region: region_name(0) }).expect("forgotten");
    assert_eq!(statuses(&test), [Some(true), None, Some(true)]);
}

#[test]
fn an_access_key_of_schema_1_is_local() {
    let mut row =
        codec::encode(&(ID, arn(1), sealed_token(), Timestamp(1), true, None::<Timestamp>));
    row[0] = 1;
    let key: AccessKey = codec::decode(&row).expect("a row");
    assert!(key.active && key.view().is_none());
}
