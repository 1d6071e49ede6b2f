//! Custom key stores: their states, the claims on a PIN, and the keys that wait in a token.

use std::collections::{BTreeMap, BTreeSet};

use keyward_model::ConnectionErrorCode::{ClusterNotFound, InternalError, InvalidCredentials};
use keyward_model::ConnectionState::{Connected, Connecting, Disconnected, Failed};
use keyward_model::{
    AccountId, ConnectionErrorCode, ConnectionState, CustomKeyStoreId, ErrorCode as E, KeyId,
    KeyMaterialId, KeySpec, KeyState, KeyType, KeyUsage, NodeId, Origin, Timestamp,
};
use keyward_state::{
    Batch, BudgetScope, CallAttempt, ClaimResult, Command, Envelope, HsmChange, HsmRegistration,
    KeyStore, KeyStoreCommand as C, LoginOutcome, MemStore, NewStoredKey, Outcome, RegionVersion,
    Reply, RestorePlan, SealedToken, State, Store, StoreBackend, StoreChange, StoredKey, Subject,
    TokenTask, Tombstone, apply, restore,
};

use crate::restore::{region_of, token};

const CLUSTER: &str = "cluster-aaaaaaaaaaa";
const COPY: &str = "cluster-bbbbbbbbbbb";
const STORE: CustomKeyStoreId = id(1);

const fn id(number: u8) -> CustomKeyStoreId {
    CustomKeyStoreId::from_random([number; 16])
}

fn owner() -> AccountId {
    "111122223333".parse().expect("an account")
}

fn other() -> AccountId {
    "444455556666".parse().expect("an account")
}

fn key(number: u8) -> KeyId {
    KeyId::from_random([100 + number; 16])
}

fn hsm(cluster: &str, module: &str) -> HsmRegistration {
    HsmRegistration {
        cluster: cluster.to_owned(),
        module: module.to_owned(),
        label: "token".to_owned(),
        serial: None,
        accounts: [owner()].into(),
        trust_anchor: None,
    }
}

fn in_token(cluster: &str) -> StoreBackend {
    StoreBackend::Token { cluster: cluster.to_owned(), trust_anchor: None }
}

fn proxy(endpoint: &str) -> StoreBackend {
    let (endpoint, path) = (endpoint.to_owned(), "/kms/xks/v1".to_owned());
    StoreBackend::Proxy { endpoint, path, access_key_id: "A".repeat(20) }
}

fn create(number: u8, account: AccountId, name: &str, backend: StoreBackend) -> C {
    let (store, name) = (id(number), name.to_owned());
    C::Create { store, account, name, backend, trust_anchor: None, credential: token() }
}

fn update(change: StoreChange) -> C {
    C::Update { store: STORE, account: owner(), change }
}

fn new_credential() -> C {
    let credential = Some(SealedToken::from_bytes(vec![7; 70]));
    update(StoreChange { credential, ..StoreChange::default() })
}

fn update_hsm(change: HsmChange) -> C {
    C::UpdateHsm { cluster: CLUSTER.to_owned(), change }
}

fn remove_owner() -> C {
    update_hsm(HsmChange { remove_accounts: [owner()].into(), ..HsmChange::default() })
}

fn connect() -> C {
    C::Connect { store: STORE, account: owner() }
}

fn disconnect() -> C {
    C::Disconnect { store: STORE, account: owner() }
}

fn delete() -> C {
    C::Delete { store: STORE, account: owner() }
}

fn begin(number: u8) -> C {
    C::BeginKey { store: STORE, account: owner(), key: key(number) }
}

fn new_key(number: u8, external_key: Option<&str>) -> NewStoredKey {
    let origin = if external_key.is_some() { Origin::ExternalKeyStore } else { Origin::CloudHsm };
    let external_key = external_key.map(str::to_owned);
    NewStoredKey {
        key: key(number),
        account: owner(),
        description: String::new(),
        tags: BTreeMap::new(),
        policy: None,
        key_type: KeyType { origin, ..KeyType::default() },
        stored: StoredKey { store: STORE, external_key, public_key: None },
        material: Some((KeyMaterialId::new([100 + number; 32]), token())),
    }
}

struct Region {
    state: State,
    disk: MemStore,
    commands: u64,
    now: Timestamp,
}

impl Region {
    /// Returns a Region with a registered token, and a disconnected store.
    fn new(backend: StoreBackend) -> Self {
        let (state, disk) = region_of(RegionVersion::KEY_STORES);
        let mut region = Self { now: state.time, state, disk, commands: 0 };
        region.run(C::RegisterHsm(hsm(CLUSTER, "/a.so")));
        assert_eq!(region.run(create(1, owner(), "first", backend)), Reply::KeyStore(STORE));
        region
    }

    fn connected(backend: StoreBackend) -> Self {
        let mut region = Self::new(backend);
        region.run(connect());
        region.report(region.store().revision, None);
        assert_eq!(region.connection(), (Connected, None));
        region
    }

    /// Applies a command, and checks that the rows on disk lead to the state in memory.
    fn attempt(&mut self, command: Command, call: Option<u8>) -> Outcome {
        self.commands += 1;
        let id = u128::from(self.commands).to_be_bytes();
        let call = call.map(|call| {
            let (id, payer) = ([call; 32], owner());
            Box::new(CallAttempt { id, payer, request_id: [0; 16], session_token: None })
        });
        let (envelope, mut batch) =
            (Envelope { call, ..Envelope::new(id, self.now, command) }, Batch::default());
        let outcome = apply(&mut self.state, &mut batch, &envelope);
        self.save(batch);
        outcome
    }

    fn save(&self, batch: Batch) {
        self.disk.write(batch, true).expect("written");
        assert!(State::load(&self.disk).expect("loads") == self.state);
    }

    #[track_caller]
    fn run(&mut self, command: impl Into<Command>) -> Reply {
        self.attempt(command.into(), None).expect("succeeds")
    }

    /// Returns the error of a command, which must change no store, token or key.
    #[track_caller]
    fn fails(&mut self, command: impl Into<Command>) -> E {
        let rows = |state: &State| {
            let (stores, hsms) = (state.key_stores().cloned(), state.hsms().cloned());
            (Vec::from_iter(stores), Vec::from_iter(hsms), state.budget(BudgetScope::Region))
        };
        let before = rows(&self.state);
        let error = self.attempt(command.into(), None).expect_err("fails");
        assert_eq!(rows(&self.state), before);
        error.code
    }

    fn store(&self) -> &KeyStore {
        self.state.key_store(&STORE).expect("the store")
    }

    fn connection(&self) -> (ConnectionState, Option<ConnectionErrorCode>) {
        (self.store().connection, self.store().error)
    }

    fn report(&mut self, revision: u64, error: Option<ConnectionErrorCode>) {
        self.run(C::ReportConnection { store: STORE, revision, error });
    }

    fn reconnect(&mut self) {
        self.run(disconnect());
        self.run(connect());
    }

    fn claim(&mut self, node: NodeId, claim: u8) -> ClaimResult {
        let (revision, claim) = (self.store().revision, [claim; 16]);
        match self.run(C::ClaimLogin { store: STORE, revision, node, claim, valid_ms: 1000 }) {
            Reply::Login(result) => result,
            other => panic!("{other:?}"),
        }
    }

    fn login(&mut self, generation: u64, claim: u8, outcome: LoginOutcome) {
        self.run(C::ReportLogin { store: STORE, generation, claim: [claim; 16], outcome });
    }

    fn create_key(&mut self, number: u8) {
        self.run(begin(number));
        self.run(C::CreateKey(new_key(number, None)));
    }

    fn delete_key(&mut self, number: u8) {
        let key = key(number);
        let Reply::DeletionDate(date) = self.run(Command::ScheduleDeletion { key, window_days: 7 })
        else {
            panic!("no date")
        };
        self.now = date;
        self.run(Command::DeleteKey { key, date });
    }

    fn key_state(&self, number: u8) -> KeyState {
        self.state.key_state(self.state.key(&key(number)).expect("the key"))
    }

    fn pending(&self, cluster: &str) -> Vec<(KeyId, TokenTask)> {
        self.state.pending_keys(cluster).map(|row| (row.key, row.task)).collect()
    }
}

#[test]
fn stores_need_their_region_version() {
    let (state, _) = region_of(RegionVersion::WEB_IDENTITY);
    let error = state.check_key_store_command(&C::RegisterHsm(hsm(CLUSTER, "/a.so"))).unwrap_err();
    assert_eq!(error.code, E::UnsupportedOperationException);
}

#[test]
fn names_and_uris_are_unique_in_an_account_and_tokens_in_the_region() {
    let mut r = Region::new(in_token(CLUSTER));
    let xks = || proxy("https://xks.example");
    assert_eq!(r.fails(create(2, owner(), "first", xks())), E::CustomKeyStoreNameInUseException);
    r.run(create(2, owner(), "second", xks()));
    let same = create(3, owner(), "third", proxy("https://XKS.example:443"));
    assert_eq!(r.fails(same), E::XksProxyUriInUseException);
    r.run(create(3, other(), "first", xks()));

    let theirs = || create(4, other(), "hsm", in_token(CLUSTER));
    assert_eq!(r.fails(theirs()), E::CloudHsmClusterNotFoundException);
    r.run(update_hsm(HsmChange { add_accounts: [other()].into(), ..HsmChange::default() }));
    assert_eq!(r.fails(theirs()), E::CloudHsmClusterInUseException);
    let foreign = C::Connect { store: STORE, account: other() };
    assert_eq!(r.fails(foreign), E::CustomKeyStoreNotFoundException);
    assert_eq!(r.fails(C::RegisterHsm(hsm(COPY, "/a.so"))), E::AlreadyExistsException);

    let numbered = |n: u8| create(n, owner(), &n.to_string(), proxy(&format!("https://x{n}")));
    (4..12).for_each(|number| drop(r.run(numbered(number))));
    assert_eq!(r.fails(numbered(12)), E::LimitExceededException);
}

#[test]
fn a_late_result_cannot_undo_a_disconnection_or_end_a_later_attempt() {
    let mut r = Region::new(in_token(CLUSTER));
    assert_eq!(r.fails(disconnect()), E::CustomKeyStoreInvalidStateException);
    r.run(connect());
    let first = r.store().revision;
    r.run(connect());
    assert_eq!(r.store().revision, first);
    r.run(disconnect());
    r.report(first, None);
    assert_eq!(r.connection(), (Disconnected, None));
    r.run(connect());
    r.report(first, None);
    assert_eq!(r.connection(), (Connecting, None));
    r.report(r.store().revision, Some(InternalError));
    assert_eq!(r.connection(), (Failed, Some(InternalError)));
    for command in [connect(), delete(), new_credential(), begin(1)] {
        assert_eq!(r.fails(command), E::CustomKeyStoreInvalidStateException);
    }
}

#[test]
fn a_connected_store_takes_only_the_updates_that_aws_allows() {
    let text = |text: &str| Some(text.to_owned());
    let mut r = Region::connected(in_token(CLUSTER));
    let revision = r.store().revision;
    r.run(update(StoreChange { name: text("new"), ..StoreChange::default() }));
    assert_eq!((r.store().name.as_str(), r.store().revision), ("new", revision));
    assert_eq!(r.fails(new_credential()), E::CustomKeyStoreInvalidStateException);

    let mut r = Region::connected(proxy("https://a"));
    let endpoint = update(StoreChange { endpoint: text("https://b"), ..StoreChange::default() });
    assert_eq!(r.fails(endpoint.clone()), E::CustomKeyStoreInvalidStateException);
    for command in
        [update(StoreChange { path: text("/b"), ..Default::default() }), new_credential()]
    {
        let before = r.store().revision;
        r.run(command);
        assert!(r.store().revision > before && r.store().is_connected());
    }
    r.run(disconnect());
    r.run(endpoint);
}

#[test]
fn a_wrong_pin_is_tried_once_even_if_its_rejection_comes_late() {
    let mut r = Region::new(in_token(CLUSTER));
    assert_eq!(r.claim(1, 1), ClaimResult::Refused);
    r.run(connect());
    assert_eq!([r.claim(1, 1), r.claim(1, 1)], [ClaimResult::Granted; 2]);
    r.reconnect();
    assert_eq!(r.claim(2, 2), ClaimResult::Busy);
    r.login(1, 1, LoginOutcome::Rejected(InvalidCredentials));
    assert_eq!(r.claim(2, 2), ClaimResult::Refused);
    r.reconnect();
    assert_eq!(r.connection(), (Failed, Some(InvalidCredentials)));

    r.run(disconnect());
    r.run(new_credential());
    r.run(connect());
    r.login(1, 1, LoginOutcome::Rejected(InvalidCredentials));
    assert_eq!(r.claim(2, 2), ClaimResult::Granted, "the rejection was that of the former PIN");
}

#[test]
fn only_a_pin_that_has_worked_is_tried_again_after_an_unknown_outcome() {
    type Silence = fn(&mut Region) -> NodeId;
    let expires: Silence = |r| {
        r.now.0 += 1000;
        2
    };
    let times_out: Silence = |r| {
        r.login(1, 1, LoginOutcome::Unknown);
        2
    };
    for silence in [expires, times_out, |_| 1] {
        let mut r = Region::new(in_token(CLUSTER));
        r.run(connect());
        r.claim(1, 1);
        let next = silence(&mut r);
        assert_eq!(r.claim(next, 2), ClaimResult::Refused);
        assert_eq!(r.connection(), (Failed, Some(InternalError)));

        r.reconnect();
        assert_eq!(r.claim(2, 3), ClaimResult::Granted);
        r.login(1, 3, LoginOutcome::NotTried);
        assert_eq!(r.claim(3, 4), ClaimResult::Granted);
        r.login(1, 4, LoginOutcome::Accepted);
        assert_eq!(r.claim(1, 1), ClaimResult::Granted);
        let next = silence(&mut r);
        assert_eq!(r.claim(next, 5), ClaimResult::Granted);
    }
}

#[test]
fn keys_are_unavailable_while_their_store_is_not_connected_and_keep_their_own_state() {
    let mut r = Region::connected(in_token(CLUSTER));
    (1..=3).for_each(|number| r.create_key(number));
    r.run(remove_owner());
    assert_eq!(r.connection(), (Failed, Some(ClusterNotFound)));
    r.run(Command::SetEnabled { key: key(2), enabled: false });
    r.run(Command::ScheduleDeletion { key: key(3), window_days: 7 });
    let states = |r: &Region| [1, 2, 3].map(|number| r.key_state(number));
    assert_eq!(
        states(&r),
        [KeyState::Unavailable, KeyState::Unavailable, KeyState::PendingDeletion]
    );
    r.reconnect();
    assert_eq!(r.connection(), (Failed, Some(ClusterNotFound)));

    r.run(update_hsm(HsmChange { add_accounts: [owner()].into(), ..HsmChange::default() }));
    r.reconnect();
    r.report(r.store().revision, None);
    assert_eq!(states(&r), [KeyState::Enabled, KeyState::Disabled, KeyState::PendingDeletion]);
}

#[test]
fn keys_in_stores_are_of_few_kinds_and_never_rotate() {
    let mut r = Region::connected(in_token(CLUSTER));
    r.run(begin(1));
    let mut signing = NewStoredKey { material: None, ..new_key(1, None) };
    (signing.key_type.spec, signing.key_type.usage) = (KeySpec::Rsa2048, KeyUsage::EncryptDecrypt);
    signing.stored.public_key = Some(vec![1]);
    let replicated = NewStoredKey { key: KeyId::from_parts(true, [1; 16]), ..new_key(1, None) };
    for new in [signing.clone(), replicated, new_key(1, Some("external"))] {
        assert_eq!(r.fails(C::CreateKey(new)), E::UnsupportedOperationException);
    }
    signing.key_type.usage = KeyUsage::SignVerify;
    r.run(C::CreateKey(signing));
    assert_eq!(r.key_state(1), KeyState::Enabled);
    r.create_key(2);
    let rotate = Command::EnableRotation { key: key(2), period_days: 90 };
    assert_eq!(r.fails(rotate), E::UnsupportedOperationException);
}

#[test]
fn an_external_key_has_one_kms_key_at_a_time() {
    let mut r = Region::connected(proxy("https://a"));
    r.run(C::CreateKey(new_key(1, Some("a"))));
    assert_eq!(r.fails(C::CreateKey(new_key(2, Some("a")))), E::XksKeyAlreadyInUseException);
    r.delete_key(1);
    r.run(C::CreateKey(new_key(2, Some("a"))));
    assert_eq!((r.state.keys_in_store(&STORE), r.pending(CLUSTER)), (1, vec![]));
}

#[test]
fn a_key_is_created_or_destroyed_and_never_both() {
    let mut r = Region::connected(in_token(CLUSTER));
    let abandon = |number| C::AbandonKey { cluster: CLUSTER.to_owned(), key: key(number) };
    let destroyed = |number| C::KeyDestroyed { cluster: CLUSTER.to_owned(), key: key(number) };
    for command in [begin(1), C::CreateKey(new_key(1, None))] {
        assert_eq!(r.attempt(command.into(), Some(1)), Ok(Reply::Done));
    }
    let receipt = r.state.receipt(&[1; 32], r.now).expect("a receipt");
    assert!(matches!(&receipt.subject, Subject::Key(created) if created.id == key(1)));
    for command in [abandon(1), begin(2), destroyed(2), abandon(2), begin(2)] {
        r.run(command);
    }
    assert_eq!(r.pending(CLUSTER), [(key(2), TokenTask::Destroy)]);
    for number in [2, 3] {
        assert_eq!(r.fails(C::CreateKey(new_key(number, None))), E::DependencyTimeoutException);
    }
    r.run(destroyed(2));
    assert_eq!(r.pending(CLUSTER), []);
}

#[test]
fn keys_to_destroy_outlast_their_store_and_follow_it_to_a_copy_of_the_token() {
    let mut r = Region::connected(in_token(CLUSTER));
    r.create_key(1);
    r.run(begin(2));
    r.run(disconnect());
    assert_eq!(r.fails(delete()), E::CustomKeyStoreHasCMKsException);
    r.delete_key(1);

    let relabel = |cluster: &str, label: &str| {
        let change = HsmChange { label: Some(label.to_owned()), ..HsmChange::default() };
        C::UpdateHsm { cluster: cluster.to_owned(), change }
    };
    assert_eq!(r.fails(relabel(CLUSTER, "other")), E::CloudHsmClusterInUseException);
    r.run(C::RegisterHsm(HsmRegistration { label: "other".to_owned(), ..hsm(COPY, "/b.so") }));
    let to_copy = update(StoreChange { cluster: Some(COPY.to_owned()), ..StoreChange::default() });
    assert_eq!(r.fails(to_copy.clone()), E::CloudHsmClusterNotRelatedException);
    r.run(relabel(COPY, "token"));
    r.run(to_copy);
    r.run(delete());

    for cluster in [CLUSTER, COPY] {
        assert_eq!(r.pending(cluster), [1, 2].map(|number| (key(number), TokenTask::Destroy)));
        let remove = |abandon_keys| C::RemoveHsm { cluster: cluster.to_owned(), abandon_keys };
        assert_eq!(r.fails(relabel(cluster, "other")), E::CloudHsmClusterInUseException);
        assert_eq!(r.fails(remove(false)), E::CloudHsmClusterInUseException);
        r.run(remove(true));
        assert_eq!(r.pending(cluster), []);
    }
}

#[test]
fn former_credentials_and_deleted_material_leave_the_log() {
    let mut r = Region::new(in_token(CLUSTER));
    let mut log =
        [create(1, owner(), "first", in_token(CLUSTER)), new_credential()].map(Command::from);
    r.run(new_credential());
    assert_eq!(r.state.deletion_count(), 1);
    assert_eq!(log.each_mut().map(|command| command.scrub_import(&r.state)), [true, false]);
    r.run(delete());
    assert_eq!(r.state.deletion_count(), 2);
    assert_eq!(log.each_mut().map(|command| command.scrub_import(&r.state)), [false, true]);
    for command in log {
        r.run(command);
    }

    let mut command = Command::from(C::CreateKey(new_key(1, None)));
    assert_eq!([false, true, true].map(|gone| command.scrub(&|_| gone)), [false, true, false]);
}

#[test]
fn a_full_budget_stops_only_growth() {
    let mut r = Region::connected(in_token(CLUSTER));
    r.create_key(1);
    r.run(Command::SetDescription { key: key(1), description: " ".repeat(2 << 20) });
    r.run(Command::SetBudget { scope: BudgetScope::EachAccount, bytes: Some(1 << 20) });
    for command in [begin(2), create(2, owner(), "second", proxy("https://a"))] {
        assert_eq!(r.fails(command), E::LimitExceededException);
    }
    assert_eq!(r.claim(1, 1), ClaimResult::Granted);
    r.run(disconnect());
    r.run(new_credential());
    r.delete_key(1);
    r.run(delete());
}

#[test]
fn a_new_history_destroys_no_key_that_may_have_been_created() {
    let recover = Command::Recover { history: [5; 16], lost: BTreeMap::new() };
    for command in [recover, Command::BeginHistory { history: [5; 16] }] {
        let mut r = Region::connected(in_token(CLUSTER));
        r.create_key(1);
        r.delete_key(1);
        r.run(begin(2));
        r.run(command);
        assert_eq!(r.pending(CLUSTER), [(key(1), TokenTask::Destroy)]);
    }
}

#[test]
fn a_restore_disconnects_and_destroys_only_keys_that_are_known_to_be_deleted() {
    let [mut backup, mut later] = [(); 2].map(|()| {
        let mut r = Region::connected(in_token(CLUSTER));
        [1, 2, 5].into_iter().for_each(|number| r.create_key(number));
        r.run(Command::ScheduleDeletion { key: key(2), window_days: 7 });
        r.run(begin(3));
        r
    });
    later.run(C::CreateKey(new_key(3, None)));
    later.create_key(4);
    later.run(Command::CancelDeletion { key: key(2) });
    later.delete_key(1);
    later.delete_key(4);
    let mut deleted: Vec<_> = later.state.deleted_after(0).map(|it| Tombstone::clone(it)).collect();
    // These commands are only in a node's log, so they may never have been committed.
    later.delete_key(5);
    deleted.push(Tombstone { key: key(5), number: 0, ..deleted[0].clone() });
    later.run(begin(6));
    later.run(C::AbandonKey { cluster: CLUSTER.to_owned(), key: key(6) });
    later.run(remove_owner());

    let plan = RestorePlan {
        history: [5; 16],
        node: 1234,
        roots: backup.state.roots.keys().cloned().collect(),
        deleted,
        later: vec![later.state],
        ..RestorePlan::default()
    };
    let mut batch = Batch::default();
    let ended = restore(&mut backup.state, &mut batch, &plan).expect("restores");
    backup.save(batch);
    assert_eq!((ended.key_stores, ended.spared_keys), ([STORE].into(), [key(2)].into()));
    assert_eq!(backup.connection(), (Disconnected, None));
    assert_eq!(backup.pending(CLUSTER), [1, 4].map(|number| (key(number), TokenTask::Destroy)));
    assert_eq!(backup.state.pending_deletion_count(), 0);
    assert_eq!(backup.state.hsm(CLUSTER).expect("the token").accounts, BTreeSet::new());
}
