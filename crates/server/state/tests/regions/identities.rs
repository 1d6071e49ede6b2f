//! IAM entities, sessions, grants and approvals.

use std::sync::Arc;

use keyward_model::{EntityKind, ErrorCode, Timestamp};
use keyward_policy::{GrantOperations, GrantTerms};
use keyward_state::{
    Approval, ApprovalRule, ApprovalStatus, Command, Cursor, Entity, EntityChange, Grant, HomeId,
    NewSession, Outcome, PrincipalKinds, PrincipalRef, Reply, Session, SessionKind,
};

use super::{DAY, MultiRegionTest, TestRegion, arn, error_code, key, region_name, sealed_token};

const HOME: HomeId = [1; 16];
pub(super) const KEY_USER: &str = "arn:aws:iam::aws:policy/KeywardKeyUser";

impl TestRegion {
    /// Returns the user of Region 0, as this Region knows it.
    fn user(&self) -> Option<Entity> {
        self.state.entity(&HOME, arn(1).as_str()).map(|entity| Entity::clone(entity))
    }

    pub(super) fn change_user(&mut self, change: EntityChange) -> Outcome {
        let Entity { arn, id, .. } = self.user().expect("the user");
        self.run(Command::ChangeEntity { arn, id, change })
    }

    fn merge_entity(&mut self, from: usize, entity: Entity) -> Outcome {
        self.run(Command::MergeFeed {
            version: keyward_state::RegionVersion::OLDEST,
            from: region_name(from),
            cursor: Cursor::default(),
            keys: Vec::new(),
            principals: Vec::new(),
            authorities: Vec::new(),
            access_keys: Vec::new(),
            entities: vec![entity],
        })
    }

    fn user_ref(&self) -> PrincipalRef {
        PrincipalRef { arn: arn(1), home: HOME, created: self.user().expect("the user").created }
    }

    /// Creates a session of the user, and returns its id.
    fn create_session(&mut self, letter: &str, replicated: bool) -> String {
        let session = Arc::new(Session {
            kind: SessionKind::User,
            principal: self.user_ref(),
            source: self.user_ref(),
            first: None,
            disablings: 0,
            token_hash: [0; 32],
            issued: Timestamp(self.now),
            expires: Timestamp(self.now + DAY),
            arn: None,
            user_id: self.user().expect("the user").id,
            policy: None,
            policy_arns: [].into(),
            tags: [].into(),
            transitive_tags: [].into(),
            web_identity: None,
            ancestors: Vec::new(),
        });
        let id = format!("ASIA{}", letter.repeat(16));
        self.run(Command::CreateSession(NewSession {
            obtained_by: keyward_state::Holders::default(),
            id: id.clone(),
            secret: sealed_token(),
            replicated,
            session,
        }))
        .expect("created");
        id
    }
}

fn with_user() -> MultiRegionTest {
    let mut test = MultiRegionTest::new();
    test.regions[0].create_principal(1).expect("created");
    test.settle();
    test
}

#[test]
fn a_detached_policy_never_comes_back_from_a_partial_or_late_update() {
    let mut test = MultiRegionTest::new();
    let home = &mut test.regions[0];
    home.create_principal(1).expect("created");
    home.change_user(EntityChange::Untag(Vec::new())).expect("stored");
    let before = home.user().expect("the user");
    assert!(before.attached.contains(KEY_USER));
    home.change_user(EntityChange::Detach(KEY_USER.to_owned())).expect("detached");
    while test.pull(1, 0, 1) {
        assert!(test.regions[1].user().is_none_or(|user| user.attached.is_empty()));
    }
    test.regions[1].merge_entity(0, before).expect("ignored");
    assert_eq!(test.regions[1].user(), test.regions[0].user());
    test.settle();
    test.check_agreement();
}

#[test]
fn a_recreated_user_has_another_id_and_none_of_the_old_certificates() {
    let mut test = with_user();
    let home = &mut test.regions[0];
    let (serial, old) =
        (home.issue_certificate(1).expect("issued"), home.user().expect("the user"));
    assert_eq!(
        error_code(home.change_user(EntityChange::Delete)),
        ErrorCode::DeleteConflictException
    );
    home.change_user(EntityChange::Detach(KEY_USER.to_owned())).expect("detached");
    home.change_user(EntityChange::Delete).expect("deleted");
    assert_eq!(home.issue_certificate(1), None);
    test.settle();
    assert!(test.regions.iter().all(|region| region.user().is_none()));
    test.regions[0]
        .run(Command::CreateEntity(Box::new(Entity::new(EntityKind::User, old.account, old.arn))))
        .expect("created");
    test.settle();
    for region in &test.regions {
        let (user, principal) =
            (region.user().expect("the user"), region.principal_of(0, 1).expect("known"));
        assert!(user.id != old.id && user.created == principal.created);
        assert!(!principal.is_disabled() && principal.certificates[&serial].revoked);
    }
    test.check_agreement();
}

#[test]
fn a_malicious_region_cannot_change_or_impersonate_an_identity_of_another_one() {
    let mut test = with_user();
    let user = Entity {
        feed_index: 1,
        changed_at: Timestamp(i64::MAX),
        ..test.regions[0].user().expect("the user")
    };
    let with_stolen_id = Entity { home: [3; 16], ..user.clone() };
    let session = test.regions[2].create_session("A", true);
    let session =
        test.regions[2].state.access_key(&session).and_then(|key| key.view()).expect("a view");
    for region in &mut test.regions[..2] {
        assert!(region.merge_entity(2, user.clone()).is_err());
        assert!(region.merge_entity(2, with_stolen_id.clone()).is_err());
        assert!(region.state.check_access_key(&region_name(2), &session).is_err());
    }
    assert!(test.regions[1].change_user(EntityChange::Untag(Vec::new())).is_err());
}

#[test]
fn expired_sessions_are_removed_without_reusing_a_feed_index() {
    let mut test = with_user();
    let ids = ["A", "B"].map(|letter| test.regions[0].create_session(letter, true));
    test.settle();
    assert!(test.regions[1].state.access_key(&ids[0]).is_some());
    test.regions.iter_mut().for_each(|region| region.now += 2 * DAY);
    let head = test.regions[0].state.feed_head();
    test.regions[0].create_session("C", false);
    assert_eq!(test.regions[0].state.feed_head(), head);
    test.regions[0].create_session("D", true);
    test.settle();
    assert!(
        test.regions
            .iter()
            .all(|region| ids.iter().all(|id| region.state.access_key(id).is_none()))
    );
    test.check_agreement();
}

#[test]
fn a_deleted_key_takes_its_grants_with_it() {
    let mut test = with_user();
    let region = &mut test.regions[0];
    for number in [0, 1] {
        region.create(number).expect("created");
        for id in 0..3 {
            let terms = GrantTerms {
                label: id.to_string().into(),
                grantee: arn(1).to_string(),
                grantee_ids: Vec::new(),
                operations: GrantOperations::default(),
                constraint: None,
                source_arn: None,
            };
            let grant = Grant {
                key: key(number),
                id: [id; 32],
                name: String::new(),
                created: Timestamp(0),
                issuing_account: arn(1).account(),
                retiring: Some(arn(1).to_string()),
                retiring_ids: Vec::new(),
                terms: Arc::new(terms),
            };
            region.run(Command::CreateGrant(Box::new(grant))).expect("created");
        }
    }
    region.run(Command::DeleteGrant { key: key(1), id: [1; 32] }).expect("revoked");
    region.delete(0);
    assert!(region.state.grant_set(&key(0)).is_none());
    assert_eq!(region.state.retirable_grants(arn(1).as_str(), None).count(), 2);
    test.settle();
    test.check_agreement();
}

#[test]
fn an_approval_ends_when_its_approver_is_disabled() {
    let mut test = with_user();
    let region = &mut test.regions[0];
    let kinds = PrincipalKinds { operator: true, ..PrincipalKinds::default() };
    let rule = ApprovalRule {
        operations: ["DisableKey".to_owned()].into(),
        approvers: Vec::new(),
        valid_seconds: 60,
    };
    let requester = region.user_ref();
    let call = |id: &str| {
        Command::UseApproval(Box::new(Approval {
            id: id.to_owned(),
            requester: requester.clone(),
            source: arn(1),
            is_of_operator: false,
            operation: "DisableKey".to_owned(),
            parameters: Vec::new(),
            expires: Timestamp(i64::MAX),
            status: ApprovalStatus::Pending,
            digest: None,
            holders: keyward_state::Holders::default(),
            approver_holders: keyward_state::Holders::default(),
            used_by: None,
            reason: String::new(),
        }))
    };
    for command in [
        Command::CreatePrincipal { arn: arn(9), kinds, certificate: None },
        Command::SealBreakGlass {
            account: arn(1).account(),
            secret_hash: [1; 32],
            seconds: 900,
            openers: keyward_state::Openers::default(),
        },
        Command::SetApprovalRule(Some(rule)),
        call("a"),
        Command::DecideApproval {
            id: "a".to_owned(),
            by: arn(9),
            approved: true,
            proof: keyward_state::ApproverProof::default(),
        },
        Command::SetPrincipalDisabled { arn: arn(9), disabled: true },
    ] {
        region.run(command).expect("applied");
    }
    assert_eq!(region.run(call("b")), Ok(Reply::Approval("b".to_owned(), ApprovalStatus::Pending)));
    test.settle();
    test.check_agreement();
}

#[test]
fn a_malicious_region_cannot_name_a_principal_of_another_one_as_the_source_of_a_session() {
    let mut test = with_user();
    let id = test.regions[0].create_session("A", true);
    let mut view =
        test.regions[0].state.access_key(&id).and_then(|key| key.view()).expect("a view");
    test.regions[1].state.check_access_key(&region_name(0), &view).expect("valid");
    Arc::make_mut(view.session.as_mut().expect("a session")).source.home = [2; 16];
    assert!(test.regions[1].state.check_access_key(&region_name(0), &view).is_err());
}

#[test]
fn disabling_a_principal_frees_its_sessions_in_every_region() {
    let mut test = with_user();
    let [id, _] = ["A", "B"].map(|letter| test.regions[0].create_session(letter, true));
    test.settle();
    test.regions[1]
        .run(Command::SetPrincipalDisabled { arn: arn(1), disabled: true })
        .expect("disabled");
    test.settle();
    assert!(test.regions.iter().all(|region| region.state.access_key(&id).is_none()));
    test.check_agreement();
}

#[test]
fn one_account_cannot_use_up_the_storage_of_the_others() {
    let mut region = TestRegion::new(0);
    let mut create = |account: &str, number: usize| {
        let (kind, account) = (EntityKind::Group, account.parse().expect("an account"));
        let entity = Entity {
            description: " ".repeat(200_000),
            ..Entity::new(kind, account, kind.arn(account, &format!("/g{number}")))
        };
        region.run(Command::CreateEntity(Box::new(entity))).is_ok()
    };
    assert_eq!((0..200).take_while(|number| create("111122223333", *number)).count(), 168);
    assert!(create("444455556666", 0));
}

#[test]
fn only_new_services_are_restricted_and_a_link_catches_up_with_their_limits() {
    let (mut home, mut other) = (TestRegion::new(0), TestRegion::new(1));
    let register = |home: &mut TestRegion, name: &str| {
        let arn = format!("{}{name}", keyward_model::SERVICE_ARN_PREFIX);
        let kinds = PrincipalKinds::default();
        let create =
            Command::CreatePrincipal { arn: arn.parse().unwrap(), kinds, certificate: None };
        home.run(create).expect("created");
        arn
    };
    let old = register(&mut home, "old.example");
    let version = keyward_state::RegionVersion::GUARDS;
    for region in [&mut home, &mut other] {
        region.run(Command::FinalizeUpgrade { version, nodes: [1].into() }).expect("finalized");
    }
    let new = register(&mut home, "new.example");
    let service = |of: &TestRegion, arn| Entity::clone(of.state.entity(&HOME, arn).expect("known"));
    let whole = service(&home, &new);
    assert!(service(&home, &old).service_scope.is_none() && whole.service_scope.is_some());

    // A link of an earlier version omits the limits.
    let partial = Entity { service_scope: None, ..whole.clone() };
    for sent in [&partial, &whole, &partial] {
        other.merge_entity(0, sent.clone()).expect("merged");
    }
    assert_eq!(service(&other, &new), whole);
}
