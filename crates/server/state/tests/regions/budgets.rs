//! Budgets, and the removal of tombstones.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::{AccountId, EntityKind, ErrorCode, KeyId, KeyType, Timestamp};
use keyward_policy::{GrantOperations, GrantTerms, PolicyKind};
use keyward_state::{
    BoundPolicy, BudgetScope, Command, Document, Entity, EntityChange, Grant, Outcome,
    RegionVersion, State, TOMBSTONE_KEPT_DAYS,
};

use super::{DAY, TestRegion, arn, error_code, key, region_name, sealed_token};

const MIB: u64 = 1 << 20;
const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const FULL: ErrorCode = ErrorCode::LimitExceededException;

fn account() -> AccountId {
    arn(1).account()
}

fn neighbour() -> AccountId {
    "444455556666".parse().expect("an account")
}

fn policy(sid: usize) -> Arc<BoundPolicy> {
    let statement = r#""Effect":"Deny","Principal":"*","Action":"kms:*","Resource":"*""#;
    let text = format!(r#"{{"Statement":{{"Sid":"{sid}",{statement}}}}}"#);
    let document = Document::parse(PolicyKind::Key, "key policy", &text).expect("a policy");
    Arc::new(BoundPolicy { document, principals: BTreeMap::new() })
}

impl TestRegion {
    fn with_budgets(number: usize) -> Self {
        let mut region = Self::new(number);
        region.begin_budgets();
        region
    }

    fn begin_budgets(&mut self) {
        let (version, nodes) = (RegionVersion::GUARDS, [1].into());
        self.run(Command::FinalizeUpgrade { version, nodes }).expect("finalized");
    }

    fn set_budget(&mut self, scope: BudgetScope, bytes: u64) -> Outcome {
        self.run(Command::SetBudget { scope, bytes: Some(bytes) })
    }

    fn used(&self, account: AccountId) -> u64 {
        self.state.budget(BudgetScope::Account(account)).used
    }

    fn create_key_of(&mut self, account: AccountId, description_bytes: usize) -> Outcome {
        self.run(Command::CreateKey {
            key: KeyId::from_random(u128::from(self.commands).to_le_bytes()),
            account,
            description: "d".repeat(description_bytes),
            tags: BTreeMap::new(),
            material: self.new_material(),
            token: sealed_token(),
            key_type: KeyType::default(),
            policy: None,
        })
    }

    fn create_grant_by(&mut self, issuing_account: AccountId, number: u16) -> Outcome {
        let mut id = [0; 32];
        id[..2].copy_from_slice(&number.to_le_bytes());
        self.run(Command::CreateGrant(Box::new(Grant {
            key: key(1),
            id,
            name: String::new(),
            created: Timestamp(0),
            issuing_account,
            retiring: None,
            retiring_ids: Vec::new(),
            terms: Arc::new(GrantTerms {
                label: number.to_string().into(),
                grantee: arn(1).to_string(),
                grantee_ids: Vec::new(),
                operations: GrantOperations::default(),
                constraint: None,
                source_arn: None,
            }),
        })))
    }

    fn create_replicated_access_key(&mut self) -> Outcome {
        let (id, secret) = (ACCESS_KEY.to_owned(), sealed_token());
        self.run(Command::CreateAccessKey {
            ends_with: None,
            obtained_by: Default::default(),
            id,
            principal: arn(1),
            secret,
            replicated: true,
        })
    }

    fn create_iam_user(&mut self) {
        let user = Entity::new(EntityKind::User, account(), arn(1).to_string());
        self.run(Command::CreateEntity(Box::new(user))).expect("created");
    }

    fn delete_iam_user(&mut self) {
        let user = self.state.entity(&[1; 16], arn(1).as_str()).expect("the user");
        let (arn, id) = (user.arn.clone(), user.id.clone());
        self.run(Command::ChangeEntity { arn, id, change: EntityChange::Delete }).expect("deleted");
    }

    /// Lets `days` pass, and removes what the leader would. Returns the number of rows.
    fn remove_ended(&mut self, days: u32, delivered: u64) -> usize {
        self.now += i64::from(days) * DAY;
        let rows: Vec<_> = self.state.ended_rows(Timestamp(self.now), delivered).collect();
        let count = rows.len();
        self.run(Command::RemoveEndedRows { rows, delivered }).expect("removed");
        self.assert_equal_after_restart();
        count
    }

    fn assert_equal_after_restart(&self) {
        assert!(State::load(&self.store).expect("loads") == self.state, "store and memory differ");
    }

    /// Keeps only the link with `other`, and gives it the newest version.
    fn keep_link(&mut self, other: usize) {
        self.run(Command::ForgetRegion { region: region_name(2) }).expect("forgotten");
        self.set_link_version(other, RegionVersion::GUARDS);
    }

    fn set_link_version(&mut self, other: usize, version: RegionVersion) {
        let from = region_name(other);
        let cursor = self.state.peer_region(&from).expect("a link").cursor;
        let merge = Command::MergeFeed {
            from,
            cursor,
            keys: Vec::new(),
            principals: Vec::new(),
            authorities: Vec::new(),
            access_keys: Vec::new(),
            entities: Vec::new(),
            version,
        };
        self.run(merge).expect("merged");
    }
}

#[test]
fn a_full_account_cannot_grow_but_can_revoke_and_delete() {
    let mut region = TestRegion::with_budgets(0);
    region.set_budget(BudgetScope::EachAccount, MIB).expect("set");
    region.create(1).expect("created");
    region.create_principal(1).expect("created");
    region.create_replicated_access_key().expect("created");
    let serial = region.issue_certificate(1).expect("issued");
    let grants = (0..2000).take_while(|at| region.create_grant_by(account(), *at).is_ok()).count();
    assert!((500..1000).contains(&grants), "{grants}");

    let used = region.used(account());
    assert!(used <= MIB);
    let error = region.create_key_of(account(), 2000).expect_err("rejected");
    assert!(error.code == FULL && error.message.contains("account 111122223333"), "{error}");
    let tags = BTreeMap::from([("name".to_owned(), "v".repeat(2000))]);
    assert_eq!(error_code(region.run(Command::Tag { key: key(1), tags })), FULL);
    assert_eq!(error_code(region.create_principal(2)), FULL);
    assert_eq!((region.used(account()), region.state.key_count()), (used, 1));
    region.assert_equal_after_restart();
    region.create_key_of(neighbour(), 2000).expect("another account has its own budget");

    region.run(Command::PutKeyPolicy { key: key(1), policy: policy(0) }).expect("in the reserve");
    // From here on, the account is far above its budget and all reserves.
    region.set_budget(BudgetScope::Account(account()), 4 * MIB).expect("set");
    region.create_key_of(account(), 2 << 20).expect("the budget was raised");
    region.run(Command::SetBudget { scope: BudgetScope::Account(account()), bytes: None }).unwrap();
    let larger = Command::PutKeyPolicy { key: key(1), policy: policy(1000) };
    assert_eq!(error_code(region.run(larger)), FULL);
    for command in [
        Command::DeleteGrant { key: key(1), id: [0; 32] },
        Command::SetEnabled { key: key(1), enabled: false },
        Command::RevokeCertificate { arn: arn(1), serial },
        Command::SetAccessKeyActive { id: ACCESS_KEY.to_owned(), active: false },
        Command::DeleteAccessKey { id: ACCESS_KEY.to_owned() },
        Command::SetPrincipalDisabled { arn: arn(1), disabled: true },
    ] {
        region.run(command.clone()).unwrap_or_else(|error| panic!("{command:?}: {error}"));
    }
    region.delete(1);
    assert!(region.key(1).is_none());
    assert!(region.used(account()) < 2 * MIB + 20_000, "the grants are freed");
    region.assert_equal_after_restart();
}

#[test]
fn a_grantee_fills_its_own_budget_and_not_that_of_the_owner() {
    let mut region = TestRegion::with_budgets(0);
    region.set_budget(BudgetScope::EachAccount, MIB).expect("set");
    region.create(1).expect("created");
    assert!((1..2000).any(|at| region.create_grant_by(neighbour(), at).is_err()));
    region.create_grant_by(account(), 0).expect("the owner has room");
}

#[test]
fn the_region_has_a_budget_over_all_accounts() {
    let mut region = TestRegion::with_budgets(0);
    region.set_budget(BudgetScope::Region, MIB).expect("set");
    region.create_key_of(account(), 600_000).expect("created");
    let error = region.create_key_of(neighbour(), 600_000).expect_err("rejected");
    assert!(error.code == FULL && error.message.contains("this Region"), "{error}");
    for bytes in [0, MIB - 1, u64::MAX] {
        let outcome = region.set_budget(BudgetScope::Region, bytes);
        assert_eq!(error_code(outcome), ErrorCode::ValidationException);
    }
}

#[test]
fn keys_with_the_same_policy_share_it() {
    let mut region = TestRegion::with_budgets(0);
    let mut growth = |number, sid| {
        region.create(number).expect("created");
        let before = region.used(account());
        region.run(Command::PutKeyPolicy { key: key(number), policy: policy(sid) }).expect("put");
        region.used(account()) - before
    };
    let (first, same, other) = (growth(1, 1), growth(2, 1), growth(3, 2));
    assert!(same < 100 && first > 2000 && other == first, "{first} {same} {other}");
    for state in [&region.state, &State::load(&region.store).expect("loads")] {
        let text = |number| state.key_policy(state.key(&key(number)).unwrap()).document.text();
        assert!(std::ptr::eq(text(1), text(2)));
    }
    for number in 1..=3 {
        region.delete(number);
        region.assert_equal_after_restart();
    }
}

#[test]
fn finalizing_leaves_room_for_an_account_that_is_above_the_default() {
    let mut region = TestRegion::new(0);
    let default = region.state.budget(BudgetScope::EachAccount).limit;
    // A policy counts a few hundred bytes for each wildcard.
    region.create_key_of(neighbour(), 0).expect("created");
    for number in 0..60 {
        let resource = format!("arn:{number}{}", "*".repeat(16_000));
        let text = format!(
            r#"{{"Statement":{{"Effect":"Deny","Principal":"*","Resource":"{resource}"}}}}"#
        );
        let stored = (PolicyKind::Key, "key policy", text, BTreeMap::<String, String>::new());
        let policy = keyward_state::codec::decode(&keyward_state::codec::encode(&stored));
        region.create(number).expect("no budget applies yet");
        let put = Command::PutKeyPolicy { key: key(number), policy: policy.expect("a policy") };
        region.run(put).expect("no budget applies yet");
    }
    let used = region.used(account());
    assert!(used > default);
    region.begin_budgets();
    assert_eq!(region.state.budget(BudgetScope::Account(account())).limit, 2 * used);
    assert_eq!(region.state.budget(BudgetScope::Account(neighbour())).limit, default);
    region.create_key_of(account(), 0).expect("created");
    region.assert_equal_after_restart();
}

#[test]
fn a_full_account_gets_no_replica_but_gets_revocations() {
    let (mut home, mut other) = (TestRegion::with_budgets(0), TestRegion::with_budgets(1));
    other.create_key_of(account(), 2 << 20).expect("created");
    other.set_budget(BudgetScope::EachAccount, MIB).expect("set");
    home.create(1).expect("created");
    home.replicate(1, 1).expect("replicated");
    home.create_principal(1).expect("created");
    home.run(Command::SetPrincipalDisabled { arn: arn(1), disabled: true }).expect("disabled");
    other.pull(&home, 100);
    let failed = other.state.multi_region(&key(1)).and_then(|row| row.failed_replica.clone());
    assert!(other.key(1).is_none() && failed.expect("a reason").1.contains("budget"));
    assert!(other.principal_of(0, 1).expect("a principal").is_disabled());
}

#[test]
fn tombstones_go_once_every_linked_region_has_them() {
    let (mut home, mut other) = (TestRegion::with_budgets(0), TestRegion::with_budgets(1));
    home.keep_link(1);
    other.keep_link(0);
    home.create_iam_user();
    home.create_replicated_access_key().expect("created");
    other.pull(&home, 100);
    let before_deletions = home.state.feed_head();
    home.run(Command::DeleteAccessKey { id: ACCESS_KEY.to_owned() }).expect("deleted");
    home.delete_iam_user();
    home.create(1).expect("the last row of the feed");
    let head = home.state.feed_head();

    assert_eq!(home.remove_ended(TOMBSTONE_KEPT_DAYS - 1, head), 0, "a backup may lack them");
    assert_eq!(home.remove_ended(1, before_deletions), 0, "a linked Region lacks them");
    // Applying the command checks each row again.
    let rows = home.state.ended_rows(Timestamp(home.now), head).collect();
    home.run(Command::RemoveEndedRows { rows, delivered: before_deletions }).expect("applied");
    other.pull(&home, 100);
    assert_eq!(home.remove_ended(0, head), 2);
    assert!(home.principal_of(0, 1).is_none() && home.state.feed_after(0).count() == 1);

    // The other Region's tombstones bring nothing back, and go too.
    home.pull(&other, 100);
    assert_eq!(home.state.feed_after(0).count(), 1);
    other
        .run(Command::AddAuthority {
            added_by: Default::default(),
            fingerprint: [1; 32],
            certificate: vec![1],
        })
        .expect("added");
    other.set_link_version(0, RegionVersion::OLDEST);
    assert_eq!(other.remove_ended(8, u64::MAX), 1, "the name waits for the link's version");
    other.set_link_version(0, RegionVersion::GUARDS);
    assert_eq!(other.remove_ended(0, u64::MAX), 1);
    assert_eq!(other.used(account()), 0);
}

#[test]
fn a_name_can_be_used_again_while_another_region_still_has_its_tombstone() {
    let (mut home, mut other) = (TestRegion::with_budgets(0), TestRegion::with_budgets(1));
    home.keep_link(1);
    home.create_iam_user();
    home.delete_iam_user();
    home.create(1).expect("the last row of the feed");
    other.pull(&home, 100);
    assert_eq!(home.remove_ended(TOMBSTONE_KEPT_DAYS, u64::MAX), 1);
    home.create_iam_user();
    other.pull(&home, 100);
    home.pull(&other, 100);
    for region in [home, other] {
        assert!(!region.principal_of(0, 1).expect("a principal").is_disabled());
    }
}

#[test]
fn a_name_stays_while_it_has_a_certificate_or_is_the_last_change() {
    let mut region = TestRegion::with_budgets(0);
    for other in [1, 2] {
        region.run(Command::ForgetRegion { region: region_name(other) }).expect("forgotten");
    }
    region.create_iam_user();
    let not_after = Timestamp(region.now + 2 * DAY);
    region.run(Command::AddCertificate { arn: arn(1), serial: vec![1], not_after }).expect("added");
    region.delete_iam_user();
    region.create(1).expect("the last row of the feed");
    assert_eq!(region.remove_ended(1, 0), 0);
    assert_eq!(region.remove_ended(2, 0), 1);

    region.create_iam_user();
    region.delete_iam_user();
    assert_eq!(region.remove_ended(1, 0), 0, "the next change would reuse its index");
    region.create(2).expect("created");
    assert_eq!(region.remove_ended(0, 0), 1);
}
