//! The room for sessions of web identities, with default limits and in simulated time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use keyward_model::limits::{ACCOUNT_BUDGET_BYTES_DEFAULT, SESSIONS_PER_ACCOUNT_MAX};
use keyward_model::{AccountId, EntityKind, ErrorCode, KmsError, Timestamp};
use keyward_policy::PolicyKind;
use keyward_state::{
    Ancestor, Batch, BudgetScope, Command, Credential, Document, Entity, EntityChange, Envelope,
    MemStore, NewSession, OidcProvider, PrincipalRef, RegionVersion, Session, SessionKind, State,
    Store, WebIdentity, apply, codec,
};

use crate::report::{Verdict, figure, figure_with_limit, finish};
use crate::restore::{region_of, token};

const PODS: usize = 10_000;
const AUDIENCE: &str = "sts.amazonaws.com";
const MINUTE: i64 = 60_000;
const ISSUER: &str = "oidc.cluster.example/id/0123456789ABCDEF0123456789ABCDEF";
/// The smallest budget: a 256th of the default.
const SMALL: u64 = 1 << 20;

fn account(digit: char) -> AccountId {
    digit.to_string().repeat(12).parse().expect("an account")
}

/// A Region whose accounts 1 and 2 each have a provider, and the roles `a` and `b`.
pub struct World {
    state: State,
    /// Absent in long runs.
    pub store: Option<MemStore>,
    now: i64,
    commands: u128,
    /// The bytes of all commands.
    log_bytes: usize,
}

impl World {
    pub fn new() -> Self {
        let (state, store) = region_of(RegionVersion::WEB_IDENTITY);
        let now = 1_800_000_000_000;
        let mut world = Self { state, store: Some(store), now, commands: 0, log_bytes: 0 };
        for account in ['1', '2'].map(account) {
            world.create_provider(account);
            for name in ["/a", "/b"] {
                let arn = EntityKind::Role.arn(account, name);
                world.create(Entity::new(EntityKind::Role, account, arn));
            }
        }
        world
    }

    fn with_budget(scope: BudgetScope) -> Self {
        let mut world = Self::new();
        world.run(Command::SetBudget { scope, bytes: Some(SMALL) }).expect("a budget");
        world
    }

    fn run(&mut self, command: Command) -> Result<(), KmsError> {
        self.commands += 1;
        let (id, time) = (self.commands.to_le_bytes(), Timestamp(self.now));
        let (envelope, mut batch) = (Envelope::new(id, time, command), Batch::default());
        self.log_bytes += codec::encode(&envelope).len();
        let outcome = apply(&mut self.state, &mut batch, &envelope);
        if let Some(store) = &self.store {
            store.write(batch, true).expect("written");
        }
        outcome.map(drop)
    }

    fn create(&mut self, entity: Entity) {
        self.run(Command::CreateEntity(Box::new(entity))).expect("an entity");
    }

    fn create_provider(&mut self, account: AccountId) {
        let client_ids = [(AUDIENCE.to_owned(), Timestamp(0))].into();
        let provider = OidcProvider { client_ids, ..OidcProvider::default() };
        self.create(Entity::oidc_provider(account, ISSUER, provider));
    }

    fn delete(&mut self, arn: &str) {
        let (arn, change) = (arn.to_owned(), EntityChange::Delete);
        let id = self.state.entity(&self.state.region_id(), &arn).expect("an entity").id.clone();
        self.run(Command::ChangeEntity { arn, id, change }).expect("deleted");
        self.now += 1;
    }

    /// Returns the session that a token of this subject gets.
    pub fn session(&self, digit: char, role: &str, subject: usize, minutes: i64) -> Session {
        let (home, account) = (self.state.region_id(), account(digit));
        let arn = EntityKind::Role.arn(account, &format!("/{role}"));
        let role = self.state.entity(&home, &arn).expect("a role");
        let (provider, _) = self.state.oidc_provider(&home, account, ISSUER).expect("a provider");
        let principal =
            PrincipalRef { arn: arn.parse().expect("an ARN"), home, created: role.created };
        let name = "botocore-session-1800000000";
        Session {
            kind: SessionKind::WEB_IDENTITY,
            arn: Some(Session::role_session_arn(&principal.arn, name)),
            source: principal.clone(),
            principal,
            first: None,
            disablings: 0,
            token_hash: [7; 32],
            issued: Timestamp(self.now),
            expires: Timestamp(self.now + minutes * MINUTE),
            user_id: format!("{}:{name}", role.id),
            policy: None,
            policy_arns: BTreeSet::new(),
            tags: BTreeMap::new(),
            transitive_tags: BTreeSet::new(),
            ancestors: Vec::new(),
            web_identity: Some(Arc::new(WebIdentity {
                provider: provider.arn.clone(),
                provider_home: home,
                provider_id: provider.id.clone(),
                subject: format!("system:serviceaccount:production:workload-{subject:05}"),
                audience: AUDIENCE.to_owned(),
                audience_added: Timestamp(0),
                original_audiences: vec![AUDIENCE.to_owned()],
                methods: Vec::new(),
            })),
        }
    }

    /// Stores a session, and returns its id. A node's own check must not refuse more than `apply`.
    pub fn issue(&mut self, session: Session) -> Result<String, KmsError> {
        let checked = self.state.check_web_session_room(&session, Timestamp(self.now));
        // Real ids are random.
        let id = format!("ASIA{:016X}", (self.commands as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        self.run(Command::CreateSession(NewSession {
            id: id.clone(),
            secret: token(),
            replicated: false,
            session: Arc::new(session),
            obtained_by: Default::default(),
        }))?;
        checked.expect("a node lets through what `apply` accepts");
        Ok(id)
    }

    /// Issues sessions until one is refused. Returns their ids, and the error.
    fn fill(&mut self, session: impl Fn(&Self, usize) -> Session) -> (Vec<String>, KmsError) {
        let mut ids = Vec::new();
        loop {
            match self.issue(session(self, ids.len())) {
                Ok(id) => ids.push(id),
                Err(error) => return (ids, error),
            }
            assert!(ids.len() < 1000, "a small budget has no limit");
        }
    }

    /// Lets time pass. The leader removes ended rows once a minute.
    fn wait(&mut self, minutes: i64) {
        for _ in 0..minutes {
            self.now += MINUTE;
            let rows: Vec<_> = self.state.ended_rows(Timestamp(self.now), 0).take(512).collect();
            if !rows.is_empty() {
                self.run(Command::RemoveEndedRows { rows, delivered: 0 }).expect("removed");
            }
        }
    }

    fn used(&self) -> u64 {
        self.state.budget(BudgetScope::Account(account('1'))).used
    }

    fn has_all(&self, ids: &[String]) -> bool {
        ids.iter().all(|id| self.state.access_key(id).is_some())
    }

    fn check_restart(&self) {
        let loaded = State::load(self.store.as_ref().expect("a store")).expect("loads");
        assert!(loaded == self.state, "the indexes differ after a restart");
    }
}

/// 10,000 pods of one role, which all ask for their sessions within the same minute.
struct Fleet {
    world: World,
    subjects: usize,
    /// How long a session lasts, and when it is renewed, in minutes.
    lasts: i64,
    renewed_after: i64,
    /// The session of each pod.
    ids: Vec<String>,
    issued: usize,
}

impl Fleet {
    fn new(subjects: usize, lasts: i64, renewed_after: i64) -> Self {
        let world = World { store: None, ..World::new() };
        Self { world, subjects, lasts, renewed_after, ids: Vec::new(), issued: 0 }
    }

    /// Gives every pod a new session. Returns the highest use of the account's budget.
    fn start(&mut self) -> u64 {
        let (earlier, mut peak) = (std::mem::take(&mut self.ids), 0);
        for pod in 0..PODS {
            self.world.now += MINUTE / PODS as i64;
            let session = self.world.session('1', "a", pod % self.subjects, self.lasts);
            let issued = self.world.issue(session);
            self.ids.push(issued.unwrap_or_else(|why| panic!("session {}: {why}", self.issued)));
            self.issued += 1;
            peak = peak.max(self.world.used());
        }
        assert!(self.world.has_all(&earlier), "a valid session was removed");
        peak
    }

    /// Renews all sessions a number of times. Returns the highest use of the account's budget.
    fn renew(&mut self, times: usize) -> u64 {
        let once = |_| {
            self.world.wait(self.renewed_after - 1);
            self.start()
        };
        (0..times).map(once).max().unwrap_or(0)
    }
}

/// botocore renews a session of an hour 15 minutes early.
#[test]
fn pods_of_one_subject_renew_their_sessions_and_the_state_stops_growing() {
    let mut fleet = Fleet::new(1, 60, 45);
    let peak = fleet.start().max(fleet.renew(3));
    assert!(fleet.renew(1) <= peak);
    // A rollout just after a renewal.
    fleet.start();
    assert!(
        fleet.world.state.list_access_keys(None, None, usize::MAX).items.len()
            > SESSIONS_PER_ACCOUNT_MAX
    );
}

/// Each session would be stored for 75 minutes, if expired ones did not give way.
#[test]
fn short_sessions_give_way_once_they_have_expired() {
    let mut world = World::with_budget(BudgetScope::EachAccount);
    let mut peaks = Vec::new();
    for _ in 0..24 {
        for _ in 0..PODS.div_ceil(256) {
            world.issue(world.session('1', "a", 0, 15)).expect("a session");
        }
        peaks.push(world.used());
        world.wait(10);
    }
    assert!(peaks[4..].iter().all(|peak| peak <= peaks[..4].iter().max().expect("a peak")));
    assert!(peaks.iter().all(|peak| *peak < SMALL / 4), "{peaks:?}");
    world.check_restart();
}

#[test]
fn an_expired_session_stays_for_an_hour_while_there_is_room() {
    let mut world = World::new();
    let id = [world.issue(world.session('1', "a", 0, 15)).expect("a session")];
    let empty = World::new().used();
    world.wait(74);
    world.issue(world.session('1', "a", 0, 15)).expect("a session");
    assert!(world.has_all(&id));
    world.wait(76);
    assert_eq!(world.used(), empty);
}

#[test]
fn a_crash_loop_leaves_room_for_other_subjects_roles_and_accounts() {
    let mut world = World::with_budget(BudgetScope::EachAccount);
    let (looped, error) = world.fill(|world, _| world.session('1', "a", 0, 720));
    assert_eq!(error.code, ErrorCode::ThrottlingException);
    assert!(error.message.starts_with("the token's subject has too many"), "{error}");
    assert!(looped.len() * 256 > 4 * PODS, "{}", looped.len());
    // A node refuses the next one by itself. Another role does not help the subject.
    let again = world.session('1', "b", 0, 60);
    assert_eq!(world.state.check_web_session_room(&again, Timestamp(world.now)), Err(error));

    let (others, error) = world.fill(|world, number| world.session('1', "a", 1 + number, 60));
    assert!(error.message.starts_with("arn:aws:iam::111111111111:role/a has too"), "{error}");
    assert!(others.len() * 256 > PODS * 4 / 3, "{}", others.len());
    let (rest, error) = world.fill(|world, number| world.session('1', "b", 1000 + number, 60));
    assert!(error.message.contains("budget of account 111111111111"), "{error}");
    assert!(!rest.is_empty() && world.used() < SMALL * 78 / 100);
    assert!(world.has_all(&looped) && world.has_all(&others));

    assert_eq!(world.fill(|world, _| world.session('2', "a", 0, 720)).0.len(), looped.len());
    let ordinary = Session { kind: SessionKind::Role, web_identity: None, ..again };
    world.issue(ordinary).expect("AssumeRole has its own places");
    world.create(Entity::new(
        EntityKind::User,
        account('1'),
        EntityKind::User.arn(account('1'), "/u"),
    ));
    world.check_restart();
}

#[test]
fn large_sessions_take_more_of_the_share() {
    let mut world = World::with_budget(BudgetScope::EachAccount);
    let resources = vec![r#""arn:a*""#; 100].join(",");
    let text =
        format!(r#"{{"Statement":{{"Effect":"Deny","Action":"*","Resource":[{resources}]}}}}"#);
    let policy = Some(Document::parse(PolicyKind::Identity, "policy", &text).expect("valid"));
    let (ids, error) =
        world.fill(|world, _| Session { policy: policy.clone(), ..world.session('1', "a", 0, 60) });
    assert!(ids.len() < 50 && error.code == ErrorCode::ThrottlingException, "{error}");
    world.issue(world.session('1', "a", 1, 60)).expect("another subject has room");
}

#[test]
fn an_account_leaves_room_in_the_region() {
    let mut world = World::with_budget(BudgetScope::Region);
    let (ids, error) = world.fill(|world, number| world.session('1', "a", number, 60));
    assert!(error.message.contains("budget of this Region"), "{error}");
    let (others, _) = world.fill(|world, number| world.session('2', "a", number, 60));
    assert!(others.len() > ids.len() / 4);
}

#[test]
fn a_full_account_has_room_for_both_kinds_of_session() {
    let mut world = World::with_budget(BudgetScope::EachAccount);
    let user = |number| {
        let arn = EntityKind::User.arn(account('1'), &format!("/{number}"));
        Command::CreateEntity(Box::new(Entity::new(EntityKind::User, account('1'), arn)))
    };
    assert!((0..1000).any(|number| world.run(user(number)).is_err()));
    let (ids, _) = world.fill(|world, number| world.session('1', "a", number, 60));
    let ordinary = |world: &World, _| Session {
        kind: SessionKind::Role,
        web_identity: None,
        ..world.session('1', "a", 0, 60)
    };
    assert!(ids.len() >= 10 && world.fill(ordinary).0.len() >= 10);
}

#[test]
fn sessions_of_a_deleted_provider_or_role_give_way() {
    for is_provider in [true, false] {
        let mut world = World::with_budget(BudgetScope::EachAccount);
        let foreign = [world.issue(world.session('2', "a", 0, 720)).expect("a session")];
        let session = world.session('1', "a", 0, 720);
        let (ended, _) = world.fill(|world, number| world.session('1', "a", number, 720));
        if is_provider {
            world.delete(&session.web_identity.expect("an identity").provider);
            world.create_provider(account('1'));
        } else {
            world.delete(session.source.arn.as_str());
        }
        let (ids, _) = world.fill(|world, number| world.session('1', "b", number, 720));
        assert!(ids.len() + 2 >= ended.len(), "{} after {}", ids.len(), ended.len());
        assert!(world.has_all(&ids) && world.has_all(&foreign));
        assert!(ended.iter().all(|id| world.state.access_key(id).is_none()));
        world.check_restart();
    }
}

/// A chained session ends if an earlier one is missing.
#[test]
fn an_expired_session_stays_while_another_derives_from_it() {
    let mut world = World::with_budget(BudgetScope::EachAccount);
    let (ids, _) = world.fill(|world, _| world.session('1', "a", 0, 15));
    let (first, later) = (world.session('1', "a", 1, 15), world.session('1', "b", 1, 30));
    let id = [world.issue(first.clone()).expect("a session")];
    let (principal, credential) = (first.principal, Credential::AccessKey(id[0].clone()));
    let chained = Session {
        kind: SessionKind::Role,
        source: principal.clone(),
        first: Some(id[0].clone()),
        ancestors: vec![Ancestor { principal, credential, disablings: 0, ends: later.expires }],
        ..later
    };
    let (chain, error) = world.fill(|_, _| chained.clone());
    assert_eq!(error.code, ErrorCode::ThrottlingException, "a chain takes its subject's room");
    world.check_restart();

    world.wait(17);
    world.issue(world.session('1', "a", 0, 15)).expect("a session");
    assert!(ids.iter().all(|id| world.state.access_key(id).is_none()));
    assert!(world.has_all(&id) && world.has_all(&chain));
    world.wait(15);
    world.fill(|world, _| world.session('1', "a", 0, 15));
    assert!(!world.has_all(&id));
    world.check_restart();
}

#[test]
#[ignore = "a benchmark: `make bench ONLY=week`"]
fn pods_renew_their_sessions_for_a_week() {
    let mut fleet = Fleet::new(1, 60, 45);
    fleet.start();
    // Each day begins with a rollout, just after a renewal.
    let days: Vec<_> = (0..7).map(|_| fleet.start().max(fleet.renew(32))).collect();
    let log_mb = fleet.world.log_bytes / 1_000_000;
    figure(
        "sessions of one subject, renewed after 45 minutes",
        &format!("{}, none refused", fleet.issued),
    );
    figure("their commands in the log", &format!("{log_mb} MB"));
    report_peak("highest use of the budget, on the first day", days[0]);
    report_peak("on any day", days.into_iter().max().expect("a week"));

    let mut fleet = Fleet::new(PODS, 15, 10);
    let peak = fleet.start().max(fleet.renew(12)).max(fleet.start()).max(fleet.renew(12));
    report_peak(
        "in four hours with 10,000 subjects, and 15-minute sessions renewed after 10",
        peak,
    );
    finish();
}

/// One subject can have half of the budget.
fn report_peak(name: &str, bytes: u64) {
    let limit = ACCOUNT_BUDGET_BYTES_DEFAULT / 2;
    let [value, text] = [bytes, limit].map(|bytes| format!("{} MiB", bytes >> 20));
    figure_with_limit(name, &value, &text, Verdict::of(bytes < limit));
}
