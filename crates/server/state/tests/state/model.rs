//! Random commands against a simple model, reloading, checkpoints, and the recorded outcomes.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::{
    AccountId, AliasName, DomainKeyId, ErrorCode, KeyId, KeyMaterialId, KeyState, PrincipalArn,
    Timestamp,
};
use keyward_sealed::{RootCopy, SealedDomainKey, SealedToken};
use keyward_state::{
    Batch, Command, Envelope, Initialization, MemStore, Outcome, PrincipalKinds, Purpose, Reply,
    RotationKind, State, Store, Table, Timers, apply,
};
use proptest::prelude::*;

const DOMAIN: [u8; 16] = [9; 16];

fn account() -> AccountId {
    "111122223333".parse().expect("an account")
}

fn key(number: u8) -> KeyId {
    KeyId::from_random([number; 16])
}

fn material(number: u16) -> KeyMaterialId {
    let mut bytes = [0; 32];
    bytes[..2].copy_from_slice(&number.to_be_bytes());
    KeyMaterialId::new(bytes)
}

fn alias(number: u8) -> AliasName {
    format!("alias/a{number}").parse().expect("an alias")
}

/// A token with all that the state reads: version, kind, domain key id, and a body.
fn token() -> SealedToken {
    let mut bytes = vec![1, 1];
    bytes.extend(DOMAIN);
    bytes.extend([0; 16 + 32 + 16]);
    let token = SealedToken::from_bytes(bytes);
    assert_eq!(token.domain_key_id(), Some(DomainKeyId::new(DOMAIN)));
    token
}

fn initialization() -> Command {
    let root: keyward_sealed::RootId =
        "memory:00112233445566778899aabbccddeeff".parse().expect("a root id");
    Command::InitializeRegion(Box::new(Initialization {
        version: keyward_state::RegionVersion::OLDEST,
        recovery_key: None,
        purpose: Purpose::Dev,
        region: "eu-west-1".parse().expect("a Region"),
        region_id: [1; 16],
        timers: Timers::DEFAULT,
        ca_certificate: vec![1],
        ca_private_key: token(),
        domain_key: SealedDomainKey {
            id: DomainKeyId::new(DOMAIN),
            copies: vec![RootCopy { root: root.clone(), sealed: vec![1] }],
        },
        node: 1,
        root,
        operator: "arn:aws:iam::111122223333:user/op".parse().expect("an ARN"),
        operator_certificate: (vec![1], Timestamp(i64::MAX)),
        authorities: Vec::new(),
    }))
}

fn rows(store: &MemStore, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let scanned = store.scan(table, &mut |key, value| {
        rows.push((key.to_vec(), value.to_vec()));
        Ok(())
    });
    scanned.map(|()| rows).expect("scanned")
}

/// A Region's state and store.
struct TestRegion {
    state: State,
    store: MemStore,
    commands: u64,
    /// Waiting periods that have passed, in milliseconds.
    waited_ms: i64,
    log: Vec<Envelope>,
}

impl TestRegion {
    fn new() -> Self {
        let mut region = Self::empty();
        region.run(initialization()).expect("initialized");
        region
    }

    fn empty() -> Self {
        Self {
            state: State::default(),
            store: MemStore::default(),
            commands: 0,
            waited_ms: 0,
            log: Vec::new(),
        }
    }

    fn run(&mut self, command: Command) -> Outcome {
        self.commands += 1;
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.commands.to_be_bytes());
        let time = 1_000_000 * i64::try_from(self.commands).expect("few") + self.waited_ms;
        let time = Timestamp(time);
        self.run_as(Envelope::new(id, time, command))
    }

    fn run_as(&mut self, envelope: Envelope) -> Outcome {
        self.log.push(envelope.clone());
        let mut batch = Batch::default();
        let outcome = apply(&mut self.state, &mut batch, &envelope);
        crate::row_versions::assert_readable(&batch, self.state.version());
        self.store.write(batch, true).expect("written");
        outcome
    }

    fn create(&mut self, number: u8) -> Outcome {
        self.run(Command::CreateKey {
            key: key(number),
            account: account(),
            description: String::new(),
            tags: BTreeMap::new(),
            material: material(u16::from(number)),
            token: token(),
            key_type: keyward_model::KeyType::default(),
            policy: None,
        })
    }
}

/// A random step.
#[derive(Clone, Debug)]
enum Step {
    Create(u8),
    Enable(u8, bool),
    Schedule(u8),
    Cancel(u8),
    /// The waiting period passes, and the leader deletes the key.
    Delete(u8),
    CreateAlias(u8, u8),
    UpdateAlias(u8, u8),
    DeleteAlias(u8),
    Tag(u8, u8),
    Untag(u8, u8),
    Rotate(u8),
    AutoRotation(u8, bool),
}

fn step() -> impl Strategy<Value = Step> {
    let k = 0u8..6;
    prop_oneof![
        k.clone().prop_map(Step::Create),
        (k.clone(), any::<bool>()).prop_map(|(k, on)| Step::Enable(k, on)),
        k.clone().prop_map(Step::Schedule),
        k.clone().prop_map(Step::Cancel),
        k.clone().prop_map(Step::Delete),
        (0u8..5, k.clone()).prop_map(|(a, k)| Step::CreateAlias(a, k)),
        (0u8..5, k.clone()).prop_map(|(a, k)| Step::UpdateAlias(a, k)),
        (0u8..5).prop_map(Step::DeleteAlias),
        (k.clone(), 0u8..4).prop_map(|(k, t)| Step::Tag(k, t)),
        (k.clone(), 0u8..4).prop_map(|(k, t)| Step::Untag(k, t)),
        k.clone().prop_map(Step::Rotate),
        (k, any::<bool>()).prop_map(|(k, on)| Step::AutoRotation(k, on)),
    ]
}

/// A simple model of what AWS documents.
#[derive(Default)]
struct Model {
    /// Each key's state, tags, and number of rotations.
    keys: BTreeMap<u8, (KeyState, BTreeSet<u8>, u32)>,
    aliases: BTreeMap<u8, u8>,
    deleted: BTreeSet<u8>,
}

impl Model {
    fn step(&mut self, step: &Step) -> Result<(), ErrorCode> {
        use KeyState::{Disabled, Enabled, PendingDeletion};
        let state = |model: &Self, k: &u8| {
            model.keys.get(k).map(|key| key.0).ok_or(ErrorCode::NotFoundException)
        };
        let not_pending = |state: KeyState| match state {
            PendingDeletion => Err(ErrorCode::KMSInvalidStateException),
            _ => Ok(()),
        };
        let only_enabled = |state: KeyState| match state {
            Enabled => Ok(()),
            Disabled => Err(ErrorCode::DisabledException),
            // The only other state of a single-Region key.
            _ => Err(ErrorCode::KMSInvalidStateException),
        };
        match step {
            Step::Create(k) => {
                if self.deleted.contains(k) {
                    return Err(ErrorCode::NotFoundException);
                }
                if self.keys.contains_key(k) {
                    return Err(ErrorCode::AlreadyExistsException);
                }
                self.keys.insert(*k, (Enabled, BTreeSet::new(), 0));
            }
            Step::Enable(k, on) => {
                not_pending(state(self, k)?)?;
                self.keys.get_mut(k).expect("there").0 = if *on { Enabled } else { Disabled };
            }
            Step::Schedule(k) => {
                not_pending(state(self, k)?)?;
                self.keys.get_mut(k).expect("there").0 = PendingDeletion;
            }
            Step::Cancel(k) => {
                if state(self, k)? != PendingDeletion {
                    return Err(ErrorCode::KMSInvalidStateException);
                }
                self.keys.get_mut(k).expect("there").0 = Disabled;
            }
            Step::Delete(k) => {
                if self.deleted.contains(k) {
                    return Ok(());
                }
                if state(self, k)? != PendingDeletion {
                    return Err(ErrorCode::KMSInvalidStateException);
                }
                self.keys.remove(k);
                self.aliases.retain(|_, target| target != k);
                self.deleted.insert(*k);
            }
            Step::CreateAlias(a, k) => {
                not_pending(state(self, k)?)?;
                if self.aliases.contains_key(a) {
                    return Err(ErrorCode::AlreadyExistsException);
                }
                self.aliases.insert(*a, *k);
            }
            Step::UpdateAlias(a, k) => {
                if !self.aliases.contains_key(a) {
                    return Err(ErrorCode::NotFoundException);
                }
                not_pending(state(self, k)?)?;
                self.aliases.insert(*a, *k);
            }
            Step::DeleteAlias(a) => {
                self.aliases.remove(a).ok_or(ErrorCode::NotFoundException)?;
            }
            Step::Tag(k, t) => {
                not_pending(state(self, k)?)?;
                self.keys.get_mut(k).expect("there").1.insert(*t);
            }
            Step::Untag(k, t) => {
                not_pending(state(self, k)?)?;
                self.keys.get_mut(k).expect("there").1.remove(t);
            }
            Step::Rotate(k) => {
                only_enabled(state(self, k)?)?;
                let key = self.keys.get_mut(k).expect("there");
                if key.2 >= 25 {
                    return Err(ErrorCode::LimitExceededException);
                }
                key.2 += 1;
            }
            Step::AutoRotation(k, _) => only_enabled(state(self, k)?)?,
        }
        Ok(())
    }
}

fn perform(region: &mut TestRegion, step: &Step, number: u16) -> Result<(), ErrorCode> {
    let outcome = match step {
        Step::Create(k) => region.create(*k),
        Step::Enable(k, enabled) => {
            region.run(Command::SetEnabled { key: key(*k), enabled: *enabled })
        }
        Step::Schedule(k) => region.run(Command::ScheduleDeletion { key: key(*k), window_days: 7 }),
        Step::Cancel(k) => region.run(Command::CancelDeletion { key: key(*k) }),
        Step::Delete(k) => {
            let date = region.state.key(&key(*k)).and_then(|key| key.deletion_date);
            if let Some(date) = date.filter(|date| date.0 > region.state.time.0 + 10_000_000) {
                // The key cannot be deleted before its date.
                let early = region.run(Command::DeleteKey { key: key(*k), date });
                let code = early.expect_err("too early").code;
                assert_eq!(code, ErrorCode::KMSInvalidStateException);
                region.waited_ms += 7 * Timestamp::DAY_MS;
            }
            region.run(Command::DeleteKey { key: key(*k), date: date.unwrap_or_default() })
        }
        Step::CreateAlias(a, k) => region.run(Command::CreateAlias {
            account: account(),
            name: alias(*a),
            target: key(*k),
        }),
        Step::UpdateAlias(a, k) => region.run(Command::UpdateAlias {
            account: account(),
            name: alias(*a),
            target: key(*k),
        }),
        Step::DeleteAlias(a) => {
            region.run(Command::DeleteAlias { account: account(), name: alias(*a) })
        }
        Step::Tag(k, t) => region.run(Command::Tag {
            key: key(*k),
            tags: BTreeMap::from([(t.to_string(), "v".to_owned())]),
        }),
        Step::Untag(k, t) => {
            region.run(Command::Untag { key: key(*k), tag_keys: vec![t.to_string()] })
        }
        Step::Rotate(k) => {
            let material = material(1000 + number);
            let introduced = region.run(Command::IntroduceMaterial {
                key: key(*k),
                material,
                token: token(),
                kind: RotationKind::OnDemand,
            });
            match introduced {
                Ok(_) => region.run(Command::ActivateMaterial { key: key(*k), material }),
                rejected => rejected,
            }
        }
        Step::AutoRotation(k, true) => {
            region.run(Command::EnableRotation { key: key(*k), period_days: 365 })
        }
        Step::AutoRotation(k, false) => region.run(Command::DisableRotation { key: key(*k) }),
    };
    outcome.map(drop).map_err(|error| error.code)
}

fn check(state: &State, model: &Model) {
    assert_eq!(state.key_count(), model.keys.len());
    for (k, (expected, tags, rotations)) in &model.keys {
        let found = state.key(&key(*k)).expect("the key");
        assert_eq!(found.state, *expected);
        assert_eq!(
            found.tags.keys().cloned().collect::<BTreeSet<_>>(),
            tags.iter().map(ToString::to_string).collect()
        );
        assert_eq!(found.materials.len(), 1 + *rotations as usize);
        assert_eq!(found.current, *rotations, "no rotation is left half done");
        let pointing = model.aliases.values().filter(|target| *target == k).count();
        assert_eq!(found.aliases as usize, pointing);
        let listed = state.list_aliases(account(), Some(key(*k)), None, 100).items;
        assert_eq!(listed.len(), pointing);
    }
    assert_eq!(state.deletion_count(), model.deleted.len() as u64);
    for k in &model.deleted {
        assert!(state.key(&key(*k)).is_none() && state.tombstone(&key(*k)).is_some());
    }
    let listed = state.list_keys(account(), None, 100).items;
    assert_eq!(listed.len(), model.keys.len());
    for (a, target) in &model.aliases {
        let found = state.alias(account(), &alias(*a)).expect("the alias");
        assert_eq!(found.target, key(*target));
    }
    assert_eq!(state.list_aliases(account(), None, None, 100).items.len(), model.aliases.len());
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Outcomes and state equal the model's, and the store holds exactly what memory holds.
    #[test]
    fn random_commands_agree_with_the_model_and_survive_reloading(
        steps in prop::collection::vec(step(), 1..120)
    ) {
        let mut region = TestRegion::new();
        let mut model = Model::default();
        for (number, step) in steps.iter().enumerate() {
            let expected = model.step(step);
            let got = perform(&mut region, step, u16::try_from(number).expect("few"));
            prop_assert_eq!(got, expected, "step {} {:?}", number, step);
        }
        check(&region.state, &model);
        let reloaded = State::load(&region.store).expect("it loads");
        check(&reloaded, &model);
        prop_assert!(reloaded == region.state, "the store and memory differ");
    }

    /// A log without the sealed material of deleted keys leads to the same state and the same rows,
    /// and contains none of that material.
    #[test]
    fn a_scrubbed_log_leads_to_the_same_state(steps in prop::collection::vec(step(), 1..120)) {
        let mut region = TestRegion::new();
        for (number, step) in steps.iter().enumerate() {
            let _ = perform(&mut region, step, u16::try_from(number).expect("few"));
        }
        let deleted: BTreeSet<KeyId> = region.state.deleted_after(0).map(|tomb| tomb.key).collect();
        let mut replayed = TestRegion::empty();
        for envelope in &region.log {
            let mut envelope = envelope.clone();
            let before = envelope.clone();
            let scrubbed = envelope.command.scrub(&|key| deleted.contains(key));
            prop_assert_eq!(scrubbed, envelope != before);
            let holds = match &envelope.command {
                Command::CreateKey { key, token, .. }
                | Command::IntroduceMaterial { key, token, .. } => {
                    deleted.contains(key) && !token.as_bytes().is_empty()
                }
                _ => false,
            };
            prop_assert!(!holds, "the log still holds material of a deleted key");
            let _ = replayed.run_as(envelope);
        }
        prop_assert!(replayed.state == region.state, "a scrubbed log leads to another state");
        for table in Table::STATE {
            prop_assert!(rows(&replayed.store, table) == rows(&region.store, table), "{:?}", table);
        }
    }

    /// A backup that is continued by overlapping parts has the rows of the Region.
    #[test]
    fn parts_lead_to_the_same_rows(steps in prop::collection::vec((step(), 0usize..6), 1..80)) {
        let mut region = TestRegion::new();
        let version = keyward_state::RegionVersion::NEWEST;
        region.run(Command::FinalizeUpgrade { version, nodes: [1].into() }).expect("finalized");
        let (backup, mut ends) = (region.store.copied(), vec![region.state.journal().head()]);
        for (number, (step, back)) in steps.iter().enumerate() {
            let _ = perform(&mut region, step, u16::try_from(number).expect("few"));
            let Some(after) = ends.iter().rev().take(2).nth(*back) else { continue };
            let changed = crate::restore::journal::changes(&region.store, *after).expect("a part");
            let mut batch = Batch::default();
            for ((table, key), value) in changed.rows {
                match value {
                    Some(value) => batch.put(table, key, value),
                    None => batch.delete(table, key),
                }
            }
            backup.write(batch, false).expect("written");
            ends.push(region.state.journal().head());
            for table in [Table::Meta, Table::Keys, Table::Tokens, Table::Aliases, Table::Tombstones] {
                prop_assert!(rows(&backup, table) == rows(&region.store, table), "{:?}", table);
            }
        }
        prop_assert!(State::load(&region.store).expect("it loads") == region.state);
    }

    /// A checkpoint that is copied to another store, in pieces of any size, gives the same state.
    #[test]
    fn a_checkpoint_in_pieces_is_the_same_state(
        steps in prop::collection::vec(step(), 1..60),
        piece in 1usize..5000,
    ) {
        let mut region = TestRegion::new();
        for (number, step) in steps.iter().enumerate() {
            let _ = perform(&mut region, step, u16::try_from(number).expect("few"));
        }
        let checkpoint = region.store.checkpoint().expect("a checkpoint");
        // A later change is not in the checkpoint.
        let frozen = region.state.clone();
        region.create(200).expect("created");
        let target = MemStore::default();
        let mut install = target.begin_install().expect("an install");
        for (file, len) in checkpoint.files() {
            let mut offset = 0;
            while offset < len {
                let bytes = checkpoint.read(&file, offset, piece).expect("a piece");
                install.write(&file, offset, &bytes).expect("written");
                offset += bytes.len() as u64;
            }
        }
        install.commit().expect("installed");
        let reloaded = State::load(&target).expect("it loads");
        prop_assert!(reloaded == frozen, "the checkpoint has another state");
    }
}

#[test]
fn a_retry_gets_the_first_outcome_and_changes_nothing() {
    let mut region = TestRegion::new();
    region.create(1).expect("created");
    let envelope = |command| Envelope::new([77; 16], Timestamp(5_000_000_000), command);
    let rotate = envelope(Command::IntroduceMaterial {
        key: key(1),
        material: material(500),
        token: token(),
        kind: RotationKind::OnDemand,
    });
    let first = region.run_as(rotate.clone());
    assert_eq!(first, Ok(Reply::Introduced(material(500))));
    let before = region.state.clone();
    assert_eq!(region.run_as(rotate.clone()), first);
    assert!(region.state == before, "a retry changed something");
    // The same holds after a restart.
    region.state = State::load(&region.store).expect("it loads");
    assert_eq!(region.run_as(rotate), first);
    assert_eq!(region.state.key(&key(1)).expect("the key").materials.len(), 2);
    // The outcome of a rejected command is recorded too.
    let rejected = Envelope { id: [78; 16], ..envelope(Command::CancelDeletion { key: key(1) }) };
    let error = region.run_as(rejected.clone()).expect_err("rejected");
    region.run(Command::ScheduleDeletion { key: key(1), window_days: 7 }).expect("scheduled");
    assert_eq!(region.run_as(rejected), Err(error));
}

#[test]
fn a_jump_of_region_time_expires_no_outcome() {
    let mut region = TestRegion::new();
    let create = Command::CreateKey {
        key: key(1),
        account: account(),
        description: String::new(),
        tags: BTreeMap::new(),
        material: material(1),
        token: token(),
        key_type: keyward_model::KeyType::default(),
        policy: None,
    };
    let created = Envelope::new([77; 16], Timestamp(5_000_000_000), create.clone());
    let first = region.run_as(created.clone());
    assert!(first.is_ok());
    let week = 7 * Timestamp::DAY_MS;
    let moved = Envelope::new(
        [78; 16],
        Timestamp(5_000_001_000),
        Command::AdvanceClock { milliseconds: week },
    );
    let before = region.state.time.0 - region.state.clock_offset_ms;
    let offset = region.run_as(moved.clone());
    assert!(region.state.time.0 - region.state.clock_offset_ms >= before, "time went back");
    // The first command's time does not include the advance yet, the second one's does, and the
    // third one follows another week without power.
    let times = [5_000_001_000, 5_000_002_000 + week, 5_000_003_000 + 2 * week];
    for (id, time) in (79u8..).zip(times) {
        let command = Command::SetDescription { key: key(1), description: id.to_string() };
        region.run_as(Envelope::new([id; 16], Timestamp(time), command)).expect("done");
        assert_eq!(region.run_as(created.clone()), first, "a second key");
        assert_eq!(region.run_as(moved.clone()), offset, "moved twice");
        assert!(region.state.outcome(&[79; 16]).is_some());
    }
}

#[test]
fn the_outcomes_of_a_burst_expire_over_several_commands() {
    let (mut state, _) = crate::restore::region_of(keyward_state::RegionVersion::NEWEST);
    let mut run = |number: u128, minutes: i64| {
        let time = Timestamp(10_000_000_000 + minutes * 60_000);
        let command = Command::SetDescription { key: key(2), description: String::new() };
        let envelope = Envelope::new(number.to_be_bytes(), time, command);
        drop(apply(&mut state, &mut Batch::default(), &envelope));
        (1..=1000_u128).filter(|it| state.outcome(&it.to_be_bytes()).is_some()).count()
    };
    assert_eq!((1..=1000).map(|number| run(number, 0)).last(), Some(1000));
    let left = Vec::from_iter((1..=14_u8).map(|it| run(2000 + u128::from(it), it.into())));
    assert_eq!(left[9..], [1000, 744, 488, 232, 0]);
}

#[test]
fn outcomes_expire_after_ten_minutes_and_time_never_goes_backwards() {
    let mut region = TestRegion::new();
    region.create(1).expect("created");
    let at = |id: u8, minutes: i64| Envelope {
        id: [id; 16],
        time: Timestamp(10_000_000_000 + minutes * 60_000),
        command: Command::SetDescription { key: key(1), description: id.to_string() },
        call: None,
        author: None,
        writer: 0,
    };
    for minute in 0..=10 {
        region.run_as(at(101 + minute, i64::from(minute))).expect("done");
    }
    assert!(region.state.outcome(&[101; 16]).is_some());
    region.run_as(at(112, 11)).expect("done");
    assert!(region.state.outcome(&[101; 16]).is_none(), "eleven minutes old");
    assert!(region.state.outcome(&[102; 16]).is_some(), "ten minutes old");
    let time = region.state.time;
    region.run_as(at(120, -1000)).expect("done");
    assert_eq!(region.state.time, time);
    let rows = |store: &MemStore| {
        let mut count = 0;
        store
            .scan(Table::Outcomes, &mut |_, _| {
                count += 1;
                Ok(())
            })
            .expect("scanned");
        count
    };
    assert_eq!(rows(&region.store), 12);
}

#[test]
fn old_invitations_expire_except_those_of_admitted_nodes_and_ids_are_never_reused() {
    let mut region = TestRegion::new();
    let version = keyward_state::RegionVersion::RECOVERY_KEYS;
    region.run(Command::FinalizeUpgrade { version, nodes: [1].into() }).expect("finalized");
    let invite = |region: &mut TestRegion, number: u8| {
        let by = "arn:aws:iam::111122223333:user/op".parse().expect("an ARN");
        match region.run(Command::Invite { id: [number; 16], valid_ms: Timestamp::DAY_MS, by }) {
            Ok(Reply::Invited { node, .. }) => node,
            other => panic!("{other:?}"),
        }
    };
    let use_invitation = |region: &mut TestRegion, number: u8| {
        let address = format!("machine-{number}:4410");
        let (id, key) = ([number; 16], Some([number; 32]));
        let used = |address: &str, key| Command::UseInvitation { id, address: address.into(), key };
        let node = region.run(used(&address, key)).expect("used");
        // Only the same key at the same address can use it again.
        assert_eq!(region.run(used(&address, key)).expect("repeated"), node);
        for other in [used(&address, None), used(&address, Some([0; 32])), used("other:1", key)] {
            assert!(region.run(other).is_err());
        }
    };
    let (unused, used, admitted) =
        (invite(&mut region, 1), invite(&mut region, 2), invite(&mut region, 3));
    use_invitation(&mut region, 2);
    use_invitation(&mut region, 3);
    let root = "memory:33112233445566778899aabbccddeeff".parse().expect("a root id");
    region.run(Command::RegisterRoot { root, node: admitted }).expect("admitted");
    assert_eq!((unused, used, admitted), (2, 3, 4));
    region.waited_ms += 30 * Timestamp::DAY_MS;
    assert_eq!(invite(&mut region, 4), 5);
    let kept: Vec<u64> = region.state.invitations.values().map(|i| i.node).collect();
    assert_eq!(kept, [admitted, 5], "the admitted node has yet to ask for its vote");
    // The node leaves. No node is left that has one of these ids.
    region.run(Command::RemoveNodeRoots { node: admitted }).expect("removed");
    region.waited_ms += 30 * Timestamp::DAY_MS;
    assert_eq!(invite(&mut region, 5), 5, "no node used the invitation");
    use_invitation(&mut region, 5);
    region.waited_ms += 30 * Timestamp::DAY_MS;
    assert_eq!(invite(&mut region, 6), 6, "a node has a certificate for the last id");
    assert_eq!(State::load(&region.store).expect("read").invitations.len(), 1);
}

#[test]
fn material_under_an_unknown_domain_key_is_rejected() {
    let mut region = TestRegion::new();
    let mut bytes = token().as_bytes().to_vec();
    bytes[2] ^= 1;
    let rejected = region.run(Command::CreateKey {
        key: key(1),
        account: account(),
        description: String::new(),
        tags: BTreeMap::new(),
        material: material(1),
        token: SealedToken::from_bytes(bytes),
        key_type: keyward_model::KeyType::default(),
        policy: None,
    });
    assert_eq!(rejected.expect_err("rejected").code, ErrorCode::KMSInternalException);
    assert_eq!(region.state.key_count(), 0);
}

#[test]
fn a_principal_has_at_most_two_access_keys_and_they_survive_reloading() {
    let mut region = TestRegion::new();
    let arn = |name: &str| -> PrincipalArn {
        format!("arn:aws:iam::111122223333:user/{name}").parse().expect("an ARN")
    };
    let kinds = PrincipalKinds { user: true, ..PrincipalKinds::default() };
    for name in ["app", "other"] {
        let command = Command::CreatePrincipal { arn: arn(name), kinds, certificate: None };
        region.run(command).expect("created");
    }
    let create = |region: &mut TestRegion, id: &str, name: &str| {
        let (id, principal) = (id.to_owned(), arn(name));
        let created = region.run(Command::CreateAccessKey {
            ends_with: None,
            obtained_by: keyward_state::Holders::default(),
            id,
            principal,
            secret: token(),
            replicated: true,
        });
        created.map(drop).map_err(|error| error.code)
    };
    assert_eq!(create(&mut region, "AKIA1", "app"), Ok(()));
    assert_eq!(create(&mut region, "AKIA1", "other"), Err(ErrorCode::AlreadyExistsException));
    assert_eq!(create(&mut region, "AKIA2", "app"), Ok(()));
    assert_eq!(create(&mut region, "AKIA3", "app"), Err(ErrorCode::LimitExceededException));
    assert_eq!(create(&mut region, "AKIA3", "other"), Ok(()));
    assert_eq!(create(&mut region, "AKIA4", "nobody"), Err(ErrorCode::NotFoundException));
    assert_eq!(create(&mut region, "AKIA4", "op"), Err(ErrorCode::ValidationException));

    let id = |id: &str| id.to_owned();
    region.run(Command::SetAccessKeyActive { id: id("AKIA1"), active: false }).expect("disabled");
    region.run(Command::DeleteAccessKey { id: id("AKIA2") }).expect("deleted");
    // The second report has an earlier use of the first key, and a use of the deleted key.
    for uses in [
        vec![(id("AKIA1"), Timestamp(7))],
        vec![(id("AKIA1"), Timestamp(5)), (id("AKIA2"), Timestamp(6))],
    ] {
        region.run(Command::RecordAccessKeyUses { uses }).expect("recorded");
    }
    let key = region.state.access_key("AKIA1").expect("the access key");
    assert_eq!((key.active, key.last_used), (false, Some(Timestamp(7))));
    for command in [
        Command::DeleteAccessKey { id: id("AKIA2") },
        Command::SetAccessKeyActive { id: id("AKIA2"), active: true },
    ] {
        let error = region.run(command).expect_err("the access key was deleted");
        assert_eq!(error.code, ErrorCode::NotFoundException);
    }
    let listed = |principal: Option<&str>, after: Option<&str>, limit: usize| {
        let principal = principal.map(arn);
        let page = region.state.list_access_keys(principal.as_ref(), after, limit);
        let ids = page.items.iter().map(|key| key.id.clone()).collect::<Vec<_>>();
        (ids.join(" "), page.truncated)
    };
    assert_eq!(listed(None, None, 1), (id("AKIA1"), true));
    assert_eq!(listed(None, Some("AKIA1"), 1), (id("AKIA3"), false));
    assert_eq!(listed(Some("app"), None, 9), (id("AKIA1"), false));
    assert!(State::load(&region.store).expect("it loads") == region.state);
}
