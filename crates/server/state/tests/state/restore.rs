//! Restoring a Region from a backup: what changes, and what stays deleted.

pub mod journal;
mod merge;

use std::collections::BTreeMap;

use keyward_model::{DomainKeyId, KeyId, KeyMaterialId, Timestamp};
use keyward_sealed::{RootCopy, RootId, SealedDomainKey, SealedToken};
use keyward_state::{
    Batch, Command, Envelope, Initialization, MemStore, Purpose, RegionSummary, RestorePlan, State,
    Store, Table, Timers, Tombstone, apply, restore,
};

const DOMAIN: DomainKeyId = DomainKeyId::new([9; 16]);

fn root(digit: char) -> RootId {
    format!("memory:{}", digit.to_string().repeat(32)).parse().expect("a root id")
}

pub fn token() -> SealedToken {
    let mut bytes = vec![1, 1];
    bytes.extend(DOMAIN.bytes());
    bytes.extend([0; 16 + 32 + 16]);
    SealedToken::from_bytes(bytes)
}

fn key(number: u8) -> KeyId {
    KeyId::from_random([number; 16])
}

fn material(number: u8) -> KeyMaterialId {
    KeyMaterialId::new([number; 32])
}

fn run(state: &mut State, store: &MemStore, number: u8, command: Command) {
    let envelope = Envelope::new([number; 16], Timestamp(1000 * i64::from(number)), command);
    let mut batch = Batch::default();
    apply(state, &mut batch, &envelope).expect("done");
    store.write(batch, true).expect("written");
}

/// Returns a Region with two keys, one of them with an alias.
pub fn region() -> (State, MemStore) {
    region_of(keyward_state::RegionVersion::OLDEST)
}

pub fn region_of(version: keyward_state::RegionVersion) -> (State, MemStore) {
    let (mut state, store) = (State::default(), MemStore::default());
    let copies = vec![RootCopy { root: root('1'), sealed: vec![1] }];
    let initialization = Command::InitializeRegion(Box::new(Initialization {
        version,
        recovery_key: None,
        purpose: Purpose::Dev,
        region: "eu-west-1".parse().expect("a Region"),
        region_id: [1; 16],
        authorities: Vec::new(),
        timers: Timers::DEFAULT,
        ca_certificate: vec![1],
        ca_private_key: token(),
        domain_key: SealedDomainKey { id: DOMAIN, copies },
        node: 1,
        root: root('1'),
        operator: "arn:aws:iam::111122223333:user/op".parse().expect("an ARN"),
        operator_certificate: (vec![1], Timestamp(i64::MAX)),
    }));
    run(&mut state, &store, 1, initialization);
    let account = "111122223333".parse().expect("an account");
    for number in [2, 3] {
        let create = Command::CreateKey {
            key: key(number),
            account,
            description: String::new(),
            tags: BTreeMap::new(),
            material: material(number),
            token: token(),
            key_type: keyward_model::KeyType::default(),
            policy: None,
        };
        run(&mut state, &store, number, create);
    }
    let name = "alias/a".parse().expect("an alias");
    run(&mut state, &store, 4, Command::CreateAlias { account, name, target: key(3) });
    (state, store)
}

fn plan() -> RestorePlan {
    RestorePlan {
        history: [5; 16],
        node: 1234,
        operator: None,
        lost: BTreeMap::from([(1, "kms-1:7100".to_owned())]),
        roots: vec![root('2')],
        copies: vec![(DOMAIN, RootCopy { root: root('2'), sealed: vec![2] })],
        deleted: [3, 7]
            .map(|number| Tombstone {
                key: key(number),
                account: "111122223333".parse().expect("an account"),
                due: Timestamp(5000),
                deleted: Timestamp(6000),
                number: 40 + u64::from(number),
                materials: vec![material(number)],
            })
            .to_vec(),
        ..Default::default()
    }
}

#[test]
fn a_restored_region_has_a_new_history_one_node_and_no_deleted_keys() {
    let (mut state, store) = region();
    let mut batch = Batch::default();
    restore(&mut state, &mut batch, &plan()).expect("restored");
    store.write(batch, true).expect("written");

    assert_eq!(state.history_id(), [5; 16]);
    assert_eq!(state.region.as_ref().map(|facts| facts.region_id), Some([1; 16]));
    assert_eq!(state.lost.get(&1).map(String::as_str), Some("kms-1:7100"));
    assert!(state.unused_node_id(1) > 1234, "ids of old nodes and of this one are never reused");
    assert_eq!(state.roots.keys().collect::<Vec<_>>(), [&root('2')]);
    let copies = &state.domain_keys[&DOMAIN].sealed.copies;
    assert!(copies.iter().map(|copy| &copy.root).eq([&root('2')]));

    assert!(state.key(&key(2)).is_some() && state.key(&key(3)).is_none());
    assert!(state.tombstone(&key(3)).is_some() && state.tombstone(&key(7)).is_some());
    assert_eq!(state.deletion_count(), 2, "numbered with this Region's own deletions");
    assert_eq!(state.resurrected_key(), None);
    assert_eq!(store.get(Table::Tokens, material(3).bytes()).expect("read"), None);
    assert!(store.get(Table::Tokens, material(2).bytes()).expect("read").is_some());

    // The rows in the store equal the state in memory.
    let mut loaded = State::load(&store).expect("loads");
    loaded.applied = state.applied;
    assert!(loaded == state, "the store and memory differ");
    store
        .read_snapshot(&mut |rows| {
            let summary = RegionSummary::read(rows)?.expect("a Region");
            assert_eq!((summary.keys, summary.deleted_keys, summary.history), (1, 2, [5; 16]));
            assert_eq!(summary.domain_key.id, DOMAIN);
            Ok(())
        })
        .expect("read");
}

#[test]
fn a_region_that_no_root_can_open_is_not_restored() {
    let (mut state, _) = region();
    let no_copies = RestorePlan { copies: Vec::new(), ..plan() };
    let error = restore(&mut state, &mut Batch::default(), &no_copies).expect_err("rejected");
    assert!(error.message.contains("none of the available roots"), "{}", error.message);
}

#[test]
fn a_pending_domain_key_that_no_root_opens_does_not_stop_a_restore() {
    let (mut state, store) = region();
    let copies = vec![RootCopy { root: root('1'), sealed: vec![1] }];
    let sealed = SealedDomainKey { id: DomainKeyId::new([8; 16]), copies };
    let activate = Command::ActivateDomainKey { domain_key: sealed.id };
    run(&mut state, &store, 5, Command::AddDomainKey { sealed });
    let mut restored = state.clone();
    restore(&mut restored, &mut Batch::default(), &plan()).expect("restored");
    assert!(restored.domain_keys.keys().eq([&DOMAIN]));

    run(&mut state, &store, 6, activate);
    restore(&mut state, &mut Batch::default(), &plan()).expect_err("it may seal keys now");
}

#[test]
fn a_recovery_key_is_not_set_for_an_authority_that_was_replaced_meanwhile() {
    let (mut state, store) = region_of(keyward_state::RegionVersion::RECOVERY_KEYS);
    let set = |authority| Command::SetRecoveryKey { public_key: vec![4], authority };
    let (former, certificate) = (vec![1], vec![2]);
    run(
        &mut state,
        &store,
        5,
        Command::ReplaceAuthority { former, certificate, private_key: token() },
    );
    let late = Envelope::new([6; 16], Timestamp(6000), set(vec![1]));
    apply(&mut state.clone(), &mut Batch::default(), &late).expect_err("rejected");

    run(&mut state, &store, 7, set(vec![2]));
    run(&mut state, &store, 8, Command::RemoveRecoveryKey { public_key: vec![5] });
    assert!(State::load(&store).expect("loads").recovery_key.is_some(), "another key was named");
    run(&mut state, &store, 9, Command::RemoveRecoveryKey { public_key: vec![4] });
    assert_eq!(State::load(&store).expect("loads").recovery_key, None);
}

#[test]
fn a_key_with_a_tombstone_is_detected() {
    let (mut state, store) = region();
    let mut batch = Batch::default();
    restore(&mut state, &mut batch, &plan()).expect("restored");
    // The tombstones are written, but the keys stay.
    let tombstones = batch
        .changes
        .into_iter()
        .filter(|change| matches!(change, keyward_state::Change::Put(Table::Tombstones, ..)));
    store
        .write(Batch { changes: tombstones.collect(), ..Batch::default() }, true)
        .expect("written");
    let mixed = State::load(&store).expect("loads");
    assert_eq!(mixed.resurrected_key(), Some(key(3)));
}

#[test]
fn a_restore_raises_every_paused_version_and_no_other() {
    use keyward_state::RegionVersion;
    for number in RegionVersion::OLDEST.number()..=RegionVersion::NEWEST.number() {
        let version = RegionVersion::new(number);
        let ((mut state, store), mut batch) = (region_of(version), Batch::default());
        let plan = RestorePlan { raises_version: true, ..plan() };
        restore(&mut state, &mut batch, &plan).expect("restored");
        store.write(batch, true).expect("written");
        assert_eq!(state.version(), version.max(RegionVersion::OLDEST_SERVED));
        assert!(state.rank().is_some() && state.key(&key(2)).is_some(), "{version}");
        let mut loaded = State::load(&store).expect("loads");
        loaded.applied = state.applied;
        assert!(loaded == state, "the store and memory differ at version {version}");
    }
}
