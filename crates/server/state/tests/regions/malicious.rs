//! The third Region is malicious: it sends whatever the format allows.

use std::collections::BTreeMap;

use keyward_model::{ErrorCode, KeyMaterialId, Region, Timestamp};
use keyward_state::{
    Batch, CertificateRecord, Command, DisableCount, ForeignPrincipal, HistoryId,
    InitialProperties, KeyUpdate, KeyView, Material, OutsideAuthority, Principal, PrincipalKinds,
    RelatedKey, ReplicaDeletion, Rotation, RotationKind, SharedProperties, State, Store, Table,
    codec,
};
use proptest::prelude::*;

use super::{
    MultiRegionTest, arn, error_code, key, merge_from, region_name, replicated_everywhere,
    sealed_token,
};

const VICTIM: usize = 0;
const OTHER: usize = 1;
const MALICIOUS: usize = 2;

/// Returns an update with all its materials.
fn update(view: KeyView) -> KeyUpdate {
    let materials = view.shared.iter().flat_map(|shared| &shared.materials);
    KeyUpdate { tokens: materials.map(|one| (one.id, sealed_token())).collect(), view }
}

/// Returns a principal of the Region `home`, as the malicious Region sends it.
fn principal_of(test: &MultiRegionTest, home: usize, number: u8) -> ForeignPrincipal {
    ForeignPrincipal {
        home: region_name(home),
        home_id: [home as u8 + 1; 16],
        principal: test.regions[MALICIOUS].principal_of(home, number).expect("known"),
    }
}

fn send_principal(test: &mut MultiRegionTest, to: usize, principal: ForeignPrincipal) {
    let principals = vec![principal];
    merge_from(test, (MALICIOUS, to), Vec::new(), principals, Vec::new()).expect("merged");
}

fn is_disabled(test: &MultiRegionTest, at: usize, home: usize, number: u8) -> bool {
    test.regions[at].principal_of(home, number).expect("known").is_disabled()
}

fn set_disabled(test: &mut MultiRegionTest, at: usize, number: u8, disabled: bool) {
    let command = Command::SetPrincipalDisabled { arn: arn(number), disabled };
    test.regions[at].run(command).expect("changed");
}

#[test]
fn a_malicious_region_cannot_send_an_invalid_key() {
    type Defect = fn(&mut KeyView, &mut SharedProperties);
    let defects: [(&str, Defect); 16] = [
        ("no material", |_, shared| shared.materials.clear()),
        ("no current material", |_, shared| shared.current = KeyMaterialId::new([99; 32])),
        ("no pending material", |_, shared| shared.pending = Some(KeyMaterialId::new([99; 32]))),
        ("current and pending", |_, shared| shared.pending = Some(shared.current)),
        ("a material twice", |_, shared| shared.materials.push(shared.materials[0].clone())),
        ("the last epoch", |_, shared| shared.version.epoch.number = u64::MAX),
        ("the last sequence", |_, shared| shared.version.sequence = u64::MAX),
        ("the last generation", |_, shared| shared.last_generation = u64::MAX),
        ("the last generation of a replica", |_, shared| {
            let related = RelatedKey { generation: u64::MAX, initial: None };
            shared.related.insert(region_name(OTHER), related);
        }),
        ("the last deletion", |view, _| {
            let mut deletion = ReplicaDeletion::default();
            deletion.replicated = u64::MAX;
            view.deletions.insert(region_name(OTHER), deletion);
        }),
        ("too many on-demand rotations", |_, shared| shared.rotation.on_demand = u32::MAX),
        ("a rotation without end", |_, shared| {
            shared.rotation = Rotation { enabled: true, period_days: 0, ..shared.rotation };
        }),
        ("a rotation at the end of time", |_, shared| {
            shared.rotation.next = Timestamp(i64::MIN);
        }),
        ("a material of the future", |_, shared| {
            shared.materials[0].rotated = Some((Timestamp(i64::MAX), RotationKind::OnDemand));
        }),
        ("a long description", |_, shared| {
            let initial = InitialProperties {
                description: "x".repeat(100_000),
                tags: BTreeMap::new(),
                policy: None,
            };
            let related = RelatedKey { generation: 2, initial: Some(initial) };
            shared.related.insert(region_name(VICTIM), related);
        }),
        ("too many materials", |_, shared| {
            let first = shared.materials[0].clone();
            shared.materials.extend((0..1000_u16).map(|number| {
                let mut id = [1; 32];
                id[..2].copy_from_slice(&number.to_be_bytes());
                Material { id: KeyMaterialId::new(id), ..first.clone() }
            }));
        }),
    ];
    let mut test = replicated_everywhere();
    // A key that the victim knows, and one that it does not know yet.
    test.regions[MALICIOUS].create(1).expect("created");
    test.regions[MALICIOUS].replicate(1, VICTIM).expect("replicated");
    for (what, defect) in defects {
        for number in [0, 1] {
            let mut view = test.regions[MALICIOUS].state.view_of(&key(number)).expect("a view");
            let mut shared = view.shared.take().expect("a key");
            shared.version.sequence += 1;
            defect(&mut view, &mut shared);
            view.shared = Some(shared);
            for _ in 0..2 {
                let keys = vec![update(view.clone())];
                let merged =
                    merge_from(&mut test, (MALICIOUS, VICTIM), keys, Vec::new(), Vec::new());
                assert_eq!(error_code(merged), ErrorCode::ValidationException, "{what}");
            }
        }
    }
    // The victim can still change and replicate the key, and accepts valid keys.
    test.regions[VICTIM].introduce(0).expect("introduced");
    test.settle();
    test.check_agreement();
    assert!(test.regions[VICTIM].key(1).is_some());
}

/// Earlier versions stored such keys. The next update made every node panic.
#[test]
fn a_stored_key_without_materials_does_no_harm() {
    let mut test = replicated_everywhere();
    let region = &mut test.regions[VICTIM];
    let mut stored = region.key(0).expect("a key").clone();
    stored.materials.clear();
    let mut batch = Batch::default();
    let row = [&[1], key(0).bytes().as_slice()].concat();
    batch.put(Table::Keys, row, codec::encode(&stored));
    region.store.write(batch, true).expect("written");
    region.state = State::load(&region.store).expect("it loads");
    assert!(region.key(0).is_some_and(|key| key.materials.is_empty()));
    assert_ne!(region.current(0), test.regions[OTHER].current(0));
    test.regions[OTHER].promote(VICTIM);
    test.settle();
    test.check_agreement();
}

#[test]
fn a_malicious_region_cannot_fill_a_key() {
    let mut test = replicated_everywhere();
    for round in 0..4_u8 {
        let mut view = test.regions[MALICIOUS].state.view_of(&key(0)).expect("a view");
        let shared = view.shared.as_mut().expect("a key");
        shared.version.epoch.number += u64::from(round) + 1;
        shared.version.epoch.region = region_name(MALICIOUS);
        for number in 0..500 {
            let name = format!("{}-moon-{number}", ["a", "b", "c", "d"][usize::from(round)]);
            let name: Region = name.parse().expect("a Region");
            shared.related.insert(name.clone(), RelatedKey { generation: 1, initial: None });
            view.deletions.insert(name, ReplicaDeletion::default());
        }
        shared.materials.extend((0..300_u16).map(|number| {
            let mut id = [round; 32];
            id[..2].copy_from_slice(&number.to_be_bytes());
            let introduced = Timestamp(0);
            Material { id: KeyMaterialId::new(id), introduced, rotated: None, kind: None }
        }));
        let keys = vec![update(view)];
        drop(merge_from(&mut test, (MALICIOUS, VICTIM), keys, Vec::new(), Vec::new()));
    }
    let row = test.regions[VICTIM].state.multi_region(&key(0)).expect("a row");
    let related = row.replication.as_ref().expect("a key").related.len();
    let materials = test.regions[VICTIM].key(0).expect("a key").materials.len();
    assert!(row.deletions.len() <= 256 && related <= 257 && materials <= 1000);
    // Honest Regions can still tell each other about the key.
    test.regions[VICTIM].promote(MALICIOUS);
    while test.pull(OTHER, VICTIM, 9) {}
    let version = |at: usize| {
        let view = test.regions[at].state.view_of(&key(0)).expect("a view");
        view.shared.expect("a key").version
    };
    assert_eq!(version(OTHER), version(VICTIM));
}

/// A takeover cannot be told from the promotion of a replica after the loss of its primary.
#[test]
fn a_key_that_a_malicious_region_took_over_can_be_taken_back() {
    let mut test = replicated_everywhere();
    let old = test.regions[VICTIM].current(0).expect("a key");
    test.regions[VICTIM].introduce(0).expect("introduced");
    test.settle();
    let new = test.regions[VICTIM].current(0).expect("a key");
    assert_ne!(old, new);
    // The malicious Region becomes the primary, and makes the old material encrypt again.
    let mut view = test.regions[MALICIOUS].state.view_of(&key(0)).expect("a view");
    let shared = view.shared.as_mut().expect("a key");
    shared.version.epoch.number += 5;
    shared.version.epoch.region = region_name(MALICIOUS);
    shared.version.sequence = 0;
    (shared.current, shared.pending) = (old, None);
    let keys = vec![update(view)];
    merge_from(&mut test, (MALICIOUS, VICTIM), keys, Vec::new(), Vec::new()).expect("merged");
    assert!(!test.regions[VICTIM].is_primary(0));
    // An operator of the victim takes the primary key back, and an administrator rotates it.
    test.regions[VICTIM].promote(MALICIOUS);
    test.regions[VICTIM].introduce(0).expect("introduced");
    test.settle();
    test.check_agreement();
    assert!(test.regions[VICTIM].is_primary(0));
    assert!(![old, new].contains(&test.regions[OTHER].current(0).expect("a key")));
}

#[test]
fn a_malicious_region_cannot_keep_a_principal_from_being_disabled() {
    let mut test = MultiRegionTest::new();
    test.regions[VICTIM].create_principal(1).expect("created");
    test.regions[MALICIOUS].create_principal(2).expect("created");
    test.settle();
    let histories = [VICTIM, OTHER].map(|at| test.regions[at].state.history_id());
    let count = |total, lifted| {
        histories.map(|history| (history, DisableCount { total, lifted })).into_iter().collect()
    };
    // The malicious Region sends the highest possible count in the name of the others.
    let mut own = principal_of(&test, VICTIM, 1);
    own.principal.disable_counts = count(u64::MAX, 0);
    for at in [VICTIM, OTHER] {
        send_principal(&mut test, at, own.clone());
        assert!(is_disabled(&test, at, VICTIM, 1), "every Region may disable a principal");
    }
    for at in [VICTIM, OTHER, OTHER] {
        set_disabled(&mut test, VICTIM, 1, true);
        assert!(is_disabled(&test, VICTIM, VICTIM, 1));
        set_disabled(&mut test, VICTIM, 1, false);
        assert!(!is_disabled(&test, VICTIM, VICTIM, 1));
        test.settle();
        set_disabled(&mut test, at, 1, true);
        test.settle();
        assert!([0, 1, 2].iter().all(|region| is_disabled(&test, *region, VICTIM, 1)));
    }
    // For one of its own principals, it lifts in advance all that the others may ever count.
    let mut theirs = principal_of(&test, MALICIOUS, 2);
    theirs.principal.disable_counts = count(u64::MAX, u64::MAX);
    send_principal(&mut test, VICTIM, theirs);
    set_disabled(&mut test, VICTIM, 2, true);
    assert!(is_disabled(&test, VICTIM, MALICIOUS, 2));
}

#[test]
fn a_malicious_region_cannot_fill_a_principal_with_histories() {
    let mut test = MultiRegionTest::new();
    test.regions[VICTIM].create_principal(1).expect("created");
    test.settle();
    for round in 0..5_u8 {
        let mut own = principal_of(&test, VICTIM, 1);
        let histories = (0..200).map(|number| -> HistoryId {
            let mut history = [round; 16];
            history[0] = number;
            history
        });
        let count = DisableCount { total: 1, lifted: 0 };
        own.principal.disable_counts = histories.map(|history| (history, count)).collect();
        send_principal(&mut test, VICTIM, own);
        assert!(is_disabled(&test, VICTIM, VICTIM, 1));
        set_disabled(&mut test, VICTIM, 1, false);
        assert!(!is_disabled(&test, VICTIM, VICTIM, 1));
    }
    let own = test.regions[VICTIM].principal_of(VICTIM, 1).expect("known");
    assert!(own.disable_counts.len() < 100, "{}", own.disable_counts.len());
    // Other Regions can still disable the principal.
    test.pull(OTHER, VICTIM, 99);
    set_disabled(&mut test, OTHER, 1, true);
    test.pull(VICTIM, OTHER, 99);
    assert!(is_disabled(&test, VICTIM, VICTIM, 1));
}

#[test]
fn a_malicious_region_cannot_keep_an_authority_trusted() {
    let mut test = MultiRegionTest::new();
    test.regions[VICTIM].set_authority(1, true).expect("added");
    test.settle();
    let history = test.regions[VICTIM].state.history_id();
    let mut row = test.regions[MALICIOUS].authorities().remove(0);
    row.removal_counts = [(history, DisableCount { total: u64::MAX, lifted: 0 })].into();
    merge_from(&mut test, (MALICIOUS, VICTIM), Vec::new(), Vec::new(), vec![row]).expect("merged");
    let is_trusted = |test: &MultiRegionTest| test.regions[VICTIM].authorities()[0].is_trusted();
    assert!(!is_trusted(&test));
    for _ in 0..3 {
        test.regions[VICTIM].set_authority(1, true).expect("added again");
        assert!(is_trusted(&test));
        test.regions[VICTIM].set_authority(1, false).expect("removed");
        assert!(!is_trusted(&test));
    }
}

#[test]
fn a_malicious_region_cannot_change_the_kinds_of_a_principal() {
    let mut test = MultiRegionTest::new();
    test.regions[VICTIM].create_principal(1).expect("created");
    test.settle();
    let mut own = principal_of(&test, VICTIM, 1);
    for kinds in [(false, false), (true, true)] {
        let (administrator, user) = kinds;
        own.principal.kinds = PrincipalKinds { administrator, user, ..PrincipalKinds::default() };
        for at in [VICTIM, OTHER] {
            send_principal(&mut test, at, own.clone());
            let kinds = test.regions[at].principal_of(VICTIM, 1).expect("known").kinds;
            assert!(kinds.user && !kinds.administrator);
        }
    }
}

#[test]
fn a_malicious_region_cannot_fill_another_one_with_principals() {
    let mut test = MultiRegionTest::new();
    test.regions[MALICIOUS].create_principal(1).expect("created");
    test.regions[OTHER].create_principal(2).expect("created");
    test.settle();
    let one = principal_of(&test, MALICIOUS, 1);
    let record = CertificateRecord::first(Timestamp(i64::MAX));
    let certificates: BTreeMap<_, _> =
        (0..100).map(|number| (vec![number; 20], record.clone())).collect();
    let mut accepted = 0;
    let rejected = loop {
        let principals = (0..250).map(|number| {
            let arn = format!("arn:aws:iam::111122223333:user/x{accepted}-{number}");
            let arn = arn.parse().expect("an ARN");
            let certificates = certificates.clone();
            let principal = Principal { arn, certificates, ..one.principal.clone() };
            ForeignPrincipal { principal, ..one.clone() }
        });
        let principals = principals.collect();
        match merge_from(&mut test, (MALICIOUS, VICTIM), Vec::new(), principals, Vec::new()) {
            Ok(_) => accepted += 250,
            rejected => break rejected,
        }
        assert!(accepted < 10_000, "1,000,000 certificates");
    };
    assert_eq!(error_code(rejected), ErrorCode::ValidationException);
    // A known principal gets no more certificates either, but can be disabled.
    let mut known = one.clone();
    known.principal.certificates = certificates;
    known.principal.disable_counts = [([3; 16], DisableCount { total: 1, lifted: 0 })].into();
    send_principal(&mut test, VICTIM, known);
    let known = test.regions[VICTIM].principal_of(MALICIOUS, 1).expect("known");
    assert!(known.certificates.is_empty() && known.is_disabled());
    // Other Regions are not affected.
    test.regions[OTHER].create_principal(3).expect("created");
    test.pull(VICTIM, OTHER, 99);
    assert!(test.regions[VICTIM].principal_of(OTHER, 3).is_some());
}

#[test]
fn a_malicious_region_cannot_fill_another_one_with_authorities() {
    let mut test = MultiRegionTest::new();
    test.regions[MALICIOUS].set_authority(1, true).expect("added");
    let one = test.regions[MALICIOUS].authorities().remove(0);
    let mut send = |number: u16| {
        let mut fingerprint = [9; 32];
        fingerprint[..2].copy_from_slice(&number.to_be_bytes());
        let row = OutsideAuthority { fingerprint, ..one.clone() };
        merge_from(&mut test, (MALICIOUS, VICTIM), Vec::new(), Vec::new(), vec![row])
    };
    let rejected = (0..1000).map(&mut send).position(|merged| merged.is_err());
    assert!(rejected.is_some_and(|accepted| accepted < 200), "{rejected:?}");
    send(0).expect("a known authority can be changed");
    // The certificate of the Region's own authority is limited too.
    let certificate = vec![1; 100_000];
    let replace = Command::ReplacePeerAuthority { region: region_name(MALICIOUS), certificate };
    assert_eq!(error_code(test.regions[VICTIM].run(replace)), ErrorCode::ValidationException);
}

#[test]
fn former_authorities_are_limited_and_come_only_from_the_current_one() {
    let mut test = MultiRegionTest::new();
    let (victim, region) = (&mut test.regions[VICTIM], region_name(MALICIOUS));
    let version = keyward_state::RegionVersion::GUARDS;
    victim.run(Command::FinalizeUpgrade { version, nodes: [1].into() }).expect("finalized");
    let peer = victim.state.peer_region(&region).expect("a link").clone();
    let mut set = |current: &[u8], former: Vec<Vec<u8>>| {
        let (region, current) = (region.clone(), current.to_vec());
        let outcome = victim.run(Command::SetFormerPeerAuthorities { region, current, former });
        let known = victim.state.former_authorities().get(&peer.region_id).into_iter().flatten();
        (outcome.is_ok(), known.map(|one| one.certificate.clone()).collect::<Vec<_>>())
    };
    let listed = vec![vec![7], vec![8]];
    assert_eq!(set(&peer.ca_certificate, listed.clone()), (true, listed.clone()));
    assert_eq!(set(&[8], vec![vec![9]]), (true, listed.clone()), "sent by a replaced authority");
    assert_eq!(set(&peer.ca_certificate, vec![vec![9]; 17]), (false, listed.clone()));
    assert_eq!(set(&peer.ca_certificate, vec![vec![9; 100_000]]), (false, listed));
}

#[test]
fn an_announcement_that_a_new_peer_bundle_overtakes_changes_nothing() {
    let mut test = MultiRegionTest::new();
    let (victim, region) = (&mut test.regions[VICTIM], region_name(MALICIOUS));
    let version = keyward_state::RegionVersion::HISTORIES;
    victim.run(Command::FinalizeUpgrade { version, nodes: [1].into() }).expect("finalized");
    let mut peer =
        keyward_state::PeerRegion::clone(victim.state.peer_region(&region).expect("a link"));
    let exposed = std::mem::replace(&mut peer.ca_certificate, vec![7]);
    victim.run(Command::AddRegion { peer }).expect("a new peer bundle");
    let mut announce = |former: Vec<u8>| {
        let command = keyward_state::SecretsCommand::ReplacePeerAuthority {
            region: region.clone(),
            former,
            certificate: vec![8],
        };
        let is_accepted = victim.run(Command::Secrets(Box::new(command))).is_ok();
        (is_accepted, victim.state.peer_region(&region).expect("a link").ca_certificate.clone())
    };
    assert_eq!(announce(exposed), (false, vec![7]));
    assert_eq!(announce(vec![7]), (true, vec![8]));
}

/// Small counters, and extreme ones.
fn counter() -> impl Strategy<Value = u64> {
    prop_oneof![3 => 0..6_u64, 1 => Just(500_000), 1 => Just(1 << 40), 1 => Just(u64::MAX)]
}

fn time() -> impl Strategy<Value = Timestamp> {
    prop_oneof![3 => 0..5_000_000_i64, 1 => Just(i64::MIN), 1 => Just(i64::MAX)].prop_map(Timestamp)
}

/// Changes a view as the generated values say.
fn forge(view: &mut KeyView, counters: &[u64], times: &[Timestamp], choices: &[usize]) {
    let mut deletion = ReplicaDeletion::new(&view.key, counters[0] >> 2, None);
    deletion.replicated = counters[1];
    if choices[0] == 0 {
        view.deletions.insert(region_name(choices[1] % 3), deletion);
    }
    let Some(shared) = &mut view.shared else { return };
    (shared.generation, shared.last_generation) = (counters[2], counters[3]);
    (shared.version.epoch.number, shared.version.sequence) = (counters[4], counters[5]);
    shared.version.epoch.region = region_name(choices[2] % 3);
    let related = RelatedKey { generation: counters[6], initial: None };
    shared.related.insert(region_name(choices[3] % 3), related);
    for (material, time) in shared.materials.iter_mut().zip(times) {
        material.introduced = *time;
        material.rotated = (choices[4] == 0).then_some((*time, RotationKind::OnDemand));
    }
    let materials: Vec<_> = shared.materials.iter().map(|material| material.id).collect();
    shared.current = materials[choices[5] % materials.len()];
    shared.pending = (choices[6] > 2).then(|| materials[choices[7] % materials.len()]);
    shared.rotation.next = times[0];
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]

    /// Whatever the malicious Region sends, the others continue to work, and accept what they send
    /// each other.
    #[test]
    fn a_malicious_region_cannot_break_the_links_of_others(
        rounds in prop::collection::vec(
            (
                prop::collection::vec(counter(), 9),
                prop::collection::vec(time(), 4),
                prop::collection::vec(0..6_usize, 8),
            ),
            1..4,
        ),
    ) {
        let mut test = replicated_everywhere();
        test.regions[VICTIM].introduce(0).expect("introduced");
        test.regions[VICTIM].create_principal(1).expect("created");
        test.regions[MALICIOUS].create(1).expect("created");
        test.regions[MALICIOUS].replicate(1, VICTIM).expect("replicated");
        test.regions[MALICIOUS].replicate(1, OTHER).expect("replicated");
        test.settle();
        for (counters, times, choices) in &rounds {
            let to = choices[0] % 2;
            for number in [0, 1] {
                let mut view = test.regions[MALICIOUS].state.view_of(&key(number)).expect("a view");
                forge(&mut view, counters, times, choices);
                let keys = vec![update(view)];
                drop(merge_from(&mut test, (MALICIOUS, to), keys, Vec::new(), Vec::new()));
            }
            let mut own = principal_of(&test, VICTIM, 1);
            let count = DisableCount { total: counters[7], lifted: counters[8] };
            own.principal.disable_counts =
                [(test.regions[choices[1] % 3].state.history_id(), count)].into();
            send_principal(&mut test, to, own);
            // These changes of the others may fail, depending on what the malicious Region sent.
            for at in [VICTIM, OTHER] {
                test.regions[at].promote(MALICIOUS);
                for number in [0, 1] {
                    drop(test.regions[at].introduce(number));
                    test.activate(number);
                    drop(test.regions[at].replicate(number, 1 - at));
                    drop(test.regions[at].offer(number, 1 - at));
                }
                set_disabled(&mut test, at, 1, true);
                prop_assert!(is_disabled(&test, at, VICTIM, 1));
            }
            for _ in 0..4 {
                test.pull(VICTIM, OTHER, 9);
                test.pull(OTHER, VICTIM, 9);
            }
        }
        set_disabled(&mut test, VICTIM, 1, false);
        prop_assert!(!is_disabled(&test, VICTIM, VICTIM, 1));
        for at in [VICTIM, OTHER] {
            let region = &test.regions[at];
            let mut loaded = keyward_state::State::load(&region.store).expect("it loads");
            loaded.applied = region.state.applied;
            prop_assert_eq!(&loaded, &region.state);
        }
    }
}
