//! Imported key material in several Regions, and what a malicious Region can do to keys of other
//! types.

use keyward_model::{KeySpec, KeyType, KeyUsage, Origin};
use keyward_state::{ImportOptions, ImportType, KeyView, SharedProperties, Table};
use proptest::prelude::*;

use super::*;

const FIRST: u8 = 1;
const SECOND: u8 = 2;

fn material(number: u8) -> KeyMaterialId {
    KeyMaterialId::new([number; 32])
}

fn code(outcome: Outcome) -> Option<ErrorCode> {
    outcome.err().map(|error| error.code)
}

impl TestRegion {
    fn import(&mut self, number: u8, import_type: ImportType, days: Option<u32>) -> Outcome {
        let valid_to = days.map(|days| Timestamp(self.now).plus_days(days));
        let options =
            ImportOptions { import_type: Some(import_type), valid_to, ..Default::default() };
        self.run(Command::ImportMaterial {
            key: key(0),
            material: material(number),
            token: sealed_token(),
            options,
        })
    }

    fn delete_material(&mut self, number: u8) -> Outcome {
        self.run(Command::DeleteImportedMaterial { key: key(0), material: material(number) })
    }

    fn rotate_to_staged(&mut self) -> Outcome {
        self.run(Command::RotateToStagedMaterial { key: key(0), without: Vec::new() })
    }

    fn stores_token(&self, number: u8) -> bool {
        self.store.get(Table::Tokens, material(number).bytes()).expect("read").is_some()
    }

    fn key_state(&self) -> KeyState {
        self.key(0).expect("the key").state
    }

    /// Merges a newer view of the key that Region 1 has forged.
    fn merge_forged(&mut self, forge: impl FnOnce(&mut SharedProperties)) -> Outcome {
        let mut view = self.state.view_of(&key(0)).expect("a view");
        let shared = view.shared.as_mut().expect("shared properties");
        shared.version.epoch.number += 1;
        shared.version.epoch.region = region_name(1);
        forge(shared);
        self.merge_view(1, view)
    }

    fn merge_view(&mut self, from: usize, view: KeyView) -> Outcome {
        self.run(Command::MergeFeed {
            version: keyward_state::RegionVersion::OLDEST,
            from: region_name(from),
            cursor: Cursor::default(),
            keys: vec![KeyUpdate { view, tokens: Vec::new() }],
            principals: Vec::new(),
            authorities: Vec::new(),
            access_keys: Vec::new(),
            entities: Vec::new(),
        })
    }
}

/// Returns Regions of which Region 0 has a key, and has imported its first material.
fn imported_once(spec: KeySpec, usage: KeyUsage) -> MultiRegionTest {
    let mut test = MultiRegionTest::new();
    let create = Command::CreateExternalKey {
        key: key(0),
        account: "111122223333".parse().expect("an account"),
        description: String::new(),
        tags: BTreeMap::new(),
        key_type: KeyType { spec, usage, origin: Origin::External },
        policy: None,
    };
    test.regions[0].run(create).expect("created");
    test.regions[0].import(FIRST, ImportType::New, None).expect("imported");
    test
}

/// Returns Regions with a key whose primary is in Region 0, and which has a replica in Region 1.
/// Both have imported the first material.
fn imported_twice(spec: KeySpec, usage: KeyUsage) -> MultiRegionTest {
    let mut test = imported_once(spec, usage);
    test.regions[0].replicate(0, 1).expect("replicated");
    test.settle();
    let replica = &mut test.regions[1];
    assert_eq!(
        (replica.key_state(), replica.stores_token(FIRST)),
        (KeyState::PendingImport, false)
    );
    let wrong = replica.import(SECOND, ImportType::Existing, None);
    assert_eq!(code(wrong), Some(ErrorCode::IncorrectKeyMaterialException));
    replica.import(FIRST, ImportType::Existing, None).expect("imported");
    assert_eq!(replica.key_state(), KeyState::Enabled);
    test
}

fn symmetric() -> MultiRegionTest {
    imported_twice(KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt)
}

#[test]
fn a_rotation_waits_until_every_region_has_imported_the_material() {
    let mut test = symmetric();
    test.regions[0].import(SECOND, ImportType::New, None).unwrap();
    test.settle();
    assert_eq!(test.regions[0].current(0), Some(material(FIRST)));
    assert_eq!(code(test.regions[0].rotate_to_staged()), Some(ErrorCode::KMSInvalidStateException));
    test.regions[1].import(SECOND, ImportType::Existing, None).unwrap();
    test.settle();
    test.regions[0].rotate_to_staged().unwrap();
    test.settle();
    assert_eq!(test.regions[1].current(0), Some(material(SECOND)));

    // Each Region needs all materials, and deletes only its own.
    test.regions[1].delete_material(FIRST).unwrap();
    test.settle();
    assert_eq!(
        [0, 1].map(|at| test.regions[at].key_state()),
        [KeyState::Enabled, KeyState::PendingImport]
    );
}

#[test]
fn staged_material_that_the_primary_deletes_goes_from_every_region() {
    let mut test = symmetric();
    test.regions[0].import(SECOND, ImportType::New, None).unwrap();
    test.settle();
    test.regions[1].import(SECOND, ImportType::Existing, None).unwrap();
    test.regions[0].delete_material(SECOND).unwrap();
    // The primary first receives a view that still has the material.
    test.settle();
    for region in &test.regions[..2] {
        assert_eq!(region.key(0).unwrap().materials.len(), 1);
        assert_eq!((region.key_state(), region.stores_token(SECOND)), (KeyState::Enabled, false));
        assert_eq!(region.state.deletion_count(), 1);
    }
}

#[test]
fn material_does_not_expire_early_or_by_the_date_of_an_earlier_import() {
    let region = &mut symmetric().regions.remove(0);
    region.import(FIRST, ImportType::Existing, Some(1)).unwrap();
    let (valid_to, key, material) = region.state.expiries().next().unwrap();
    assert!(region.run(Command::ExpireMaterial { key, material, valid_to }).is_err());
    region.now += 2 * DAY;
    region.import(FIRST, ImportType::Existing, Some(1)).unwrap();
    assert!(region.run(Command::ExpireMaterial { key, material, valid_to }).is_err());
    assert!(region.stores_token(FIRST));
}

#[test]
fn a_malicious_region_cannot_destroy_imported_material() {
    let region = &mut symmetric().regions.remove(0);
    // It declares the real material to be staged, and then drops it.
    let stage = |shared: &mut SharedProperties| {
        shared.materials.push(Material { id: material(9), ..shared.materials[0].clone() });
        (shared.current, shared.pending) = (material(9), Some(material(FIRST)));
    };
    region.merge_forged(stage).unwrap();
    let drop_staged = |shared: &mut SharedProperties| {
        shared.materials.retain(|one| one.id != material(FIRST));
        shared.pending = None;
    };
    region.merge_forged(drop_staged).unwrap();
    assert!(region.key(0).unwrap().material(&material(FIRST)).is_some());
    assert_eq!((region.key_state(), region.stores_token(FIRST)), (KeyState::Enabled, true));
}

#[test]
fn a_malicious_region_cannot_change_the_type_or_material_of_a_signing_key() {
    let region = &mut imported_twice(KeySpec::P256, KeyUsage::SignVerify).regions.remove(0);
    let forgeries: [fn(&mut SharedProperties); 4] = [
        |shared| shared.key_type.usage = KeyUsage::KeyAgreement,
        |shared| shared.key_type.origin = Origin::Generated,
        |shared| (shared.materials[0].id, shared.current) = (material(9), material(9)),
        |shared| (shared.rotation.enabled, shared.rotation.period_days) = (true, 90),
    ];
    for forge in forgeries {
        assert_eq!(code(region.merge_forged(forge)), Some(ErrorCode::ValidationException));
    }
    region.merge_forged(|_| {}).expect("a view without these forgeries is valid");
}

#[test]
fn a_malicious_region_cannot_attach_the_material_of_another_key() {
    let region = &mut symmetric().regions.remove(0);
    region.create(1).unwrap();
    let victim = region.key(1).unwrap().current_material().clone();
    region.merge_forged(|shared| shared.materials.push(victim.clone())).unwrap();
    region.run(Command::DeleteImportedMaterial { key: key(0), material: victim.id }).unwrap();
    region.delete(0);
    assert!(region.key(0).is_none() && !region.stores_token(FIRST));
    assert!(region.store.get(Table::Tokens, victim.id.bytes()).unwrap().is_some());
}

#[test]
fn a_replica_without_the_current_material_does_not_become_the_primary() {
    let mut test = symmetric();
    test.settle();
    test.regions[0].import(SECOND, ImportType::New, None).unwrap();
    let without = vec![region_name(1)];
    test.regions[0].run(Command::RotateToStagedMaterial { key: key(0), without }).unwrap();
    test.settle();
    test.regions[0].offer(0, 1).unwrap();
    test.settle();
    assert!(test.regions[0].is_primary(0) && !test.regions[1].is_primary(0));
}

#[test]
fn a_restored_primary_catches_up_once_the_key_is_replicated_again() {
    let mut test = symmetric();
    test.regions[0].import(SECOND, ImportType::New, None).unwrap();
    test.settle();
    test.regions[1].import(SECOND, ImportType::Existing, None).unwrap();
    test.settle();
    test.regions[0].rotate_to_staged().unwrap();
    test.settle();

    // The backup is from before the replica.
    test.regions[0] =
        imported_once(KeySpec::SymmetricDefault, KeyUsage::EncryptDecrypt).regions.remove(0);
    test.regions[0].run(Command::BeginHistory { history: [7; 16] }).unwrap();
    test.pull(0, 1, 10);
    test.regions[0].replicate(0, 1).unwrap();
    test.settle();
    assert_eq!(test.regions[0].current(0), Some(material(SECOND)));
    test.regions[0].import(SECOND, ImportType::Existing, None).unwrap();
}

#[test]
fn a_promoted_region_learns_of_a_replica_that_the_lost_primary_created() {
    let mut test = symmetric();
    test.regions[0].replicate(0, 2).unwrap();
    test.pull(2, 0, 2);
    test.regions[1].promote(0);
    test.settle();
    test.check_agreement();
}

/// These are the steps in `docs/develop/keys.md`.
#[test]
fn operators_can_connect_replicas_that_only_the_lost_primary_knew_of() {
    let mut test = symmetric();
    test.regions[0].replicate(0, 2).unwrap();
    test.pull(2, 0, 2);
    test.regions[2].promote(0);
    test.pull(1, 2, 2);
    test.regions[1].promote(0);
    test.regions[1].replicate(0, 2).unwrap();
    while test.pull(1, 2, 2) | test.pull(2, 1, 2) {}
    assert_ne!(test.regions[1].is_primary(0), test.regions[2].is_primary(0));
}

#[test]
fn a_forgotten_region_does_not_get_the_key_back_with_a_new_link() {
    let mut test = symmetric();
    let peer = PeerRegion::clone(test.regions[0].state.peer_region(&region_name(1)).unwrap());
    test.regions[0].run(Command::ForgetRegion { region: region_name(1) }).unwrap();
    test.regions[1].promote(0);
    test.regions[0].run(Command::AddRegion { peer }).unwrap();
    test.settle();
    assert!(test.regions[0].is_primary(0));
}

#[test]
fn a_malicious_region_cannot_report_a_replica_of_its_own() {
    let mut test = symmetric();
    // The view of a primary that had replicated the key to Region 2.
    let mut forger = symmetric().regions.remove(0);
    forger.replicate(0, 2).unwrap();
    let view = forger.state.view_of(&key(0)).unwrap();
    let region = &mut test.regions[0];
    let before = region.state.view_of(&key(0));
    region.merge_view(2, view).unwrap();
    assert_eq!(region.state.view_of(&key(0)), before);
}

/// Checks that a Region has exactly the tokens that its key names, and a key state that fits them.
fn check_imports(region: &TestRegion) {
    let Some(key) = region.key(0) else { return };
    for number in 1..5 {
        assert_eq!(region.stores_token(number), key.has_token(&material(number)));
    }
    assert!(key.imports.keys().all(|id| key.material(id).is_some()));
    assert_eq!(key.state == KeyState::PendingImport, key.needs_import());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 500, ..ProptestConfig::default() })]

    #[test]
    fn regions_converge_and_lose_no_material_that_has_encrypted(
        steps in prop::collection::vec((0..16, 0usize..3, 0usize..3, 1u8..5), 1..80),
    ) {
        let mut test = symmetric();
        for (kind, at, other, number) in steps {
            let region = &mut test.regions[at];
            match kind {
                0 | 1 => drop(region.import(number, ImportType::New, Some(1))),
                2 | 3 => (1..5).for_each(|n| drop(region.import(n, ImportType::Existing, None))),
                4 => drop(region.delete_material(number)),
                5 | 6 => drop(region.rotate_to_staged()),
                7 => drop(region.replicate(0, other)),
                8 => drop(region.offer(0, other)),
                9 if at != other => region.promote(other),
                10 => {
                    region.now += 2 * DAY;
                    for (valid_to, key, material) in region.state.clone().expiries() {
                        region.run(Command::ExpireMaterial { key, material, valid_to }).unwrap();
                    }
                }
                11 | 12 => test.settle(),
                _ => drop(test.pull(at, other, 2)),
            }
            test.check_invariants();
            test.regions.iter().for_each(check_imports);
        }
        test.settle();
        test.check_agreement();
    }
}
