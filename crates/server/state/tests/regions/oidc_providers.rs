//! OpenID Connect providers in linked Regions.

use keyward_model::{AccountId, ErrorCode, Timestamp};
use keyward_state::{
    Command, Entity, EntityChange, HomeId, LinkTrust, OidcProvider, Outcome, ProviderChange,
    RegionVersion, State, TrustedKeys, codec,
};

use super::{TestRegion, arn, error_code, region_name};

const ISSUER: &str = "issuer.example:6443/path";
const HOME: HomeId = [1; 16];

fn account() -> AccountId {
    arn(1).account()
}

impl TestRegion {
    fn of_version(number: usize, version: RegionVersion) -> Self {
        let mut region = Self::new(number);
        region.run(Command::FinalizeUpgrade { version, nodes: [1].into() }).expect("finalized");
        region
    }

    fn create_provider(&mut self, issuer: &str, keys: &str) -> Outcome {
        let provider = OidcProvider { keys: Some(keys.to_owned()), ..OidcProvider::default() };
        let entity = Entity::oidc_provider(account(), issuer, provider);
        self.run(Command::CreateEntity(Box::new(entity)))
    }

    fn provider_of(&self, home: HomeId) -> Option<Entity> {
        self.state.oidc_provider(&home, account(), ISSUER).map(|(entity, _)| Entity::clone(entity))
    }

    fn change_provider(&mut self, change: EntityChange) -> Outcome {
        let Entity { arn, id, .. } = self.provider_of(HOME).expect("a provider");
        self.run(Command::ChangeEntity { arn, id, change })
    }
}

fn with_provider() -> [TestRegion; 2] {
    let [mut home, mut other] =
        [0, 1].map(|number| TestRegion::of_version(number, RegionVersion::WEB_IDENTITY));
    home.create_provider(ISSUER, "of home").expect("created");
    other.pull(&home, usize::MAX);
    [home, other]
}

#[test]
fn a_provider_replicates_and_its_successor_is_another_one() {
    let [mut home, mut other] = with_provider();
    let first = other.provider_of(HOME).expect("replicated");
    assert_eq!(first.name(), ISSUER);
    assert_eq!(
        error_code(other.change_provider(EntityChange::Delete)),
        ErrorCode::NotFoundException
    );
    home.change_provider(EntityChange::Delete).expect("deleted");
    other.pull(&home, usize::MAX);
    assert_eq!(other.provider_of(HOME), None);

    home.create_provider(ISSUER, "of home").expect("created");
    other.pull(&home, usize::MAX);
    let second = State::load(&other.store).expect("loaded");
    assert_ne!(second.oidc_provider(&HOME, account(), ISSUER).expect("replicated").0.id, first.id);
}

#[test]
fn a_linked_region_neither_replaces_a_provider_nor_takes_its_url() {
    let [mut home, mut other] = with_provider();
    let own = home.provider_of(HOME).expect("a provider");
    other.create_provider(ISSUER, "of other").expect("created");
    home.pull(&other, usize::MAX);
    assert_eq!(home.provider_of(HOME).as_ref(), Some(&own));
    let again = home.create_provider(ISSUER, "again");
    assert_eq!(error_code(again), ErrorCode::AlreadyExistsException);

    let theirs = home.provider_of([2; 16]).expect("replicated");
    let check = |entity: Entity| home.state.check_entity(&region_name(1), &entity).is_ok();
    let many = OidcProvider { thumbprints: vec![String::new(); 6], ..OidcProvider::default() };
    assert!(check(theirs.clone()));
    assert!(!check(Entity { changed_at: Timestamp(i64::MAX), ..own }));
    assert!(!check(Entity { provider: None, ..theirs.clone() }));
    assert!(!check(Entity { provider: Some(Box::new(many)), ..theirs }));
}

#[test]
fn a_provider_counts_only_while_the_link_names_its_account() {
    let [_, mut other] = with_provider();
    for accounts in [vec![], vec![account()]] {
        let counts = !accounts.is_empty();
        let accounts = accounts.into_iter().chain(["444455556666".parse().expect("an account")]);
        let trust =
            LinkTrust { accounts: accounts.collect(), keys: TrustedKeys::All, narrowed: None };
        let narrow = Command::TrustRegion { region: region_name(0), trust: Some(trust) };
        other.run(narrow).expect("narrowed");
        assert_eq!(other.provider_of(HOME).is_some(), counts);
    }
}

#[test]
fn a_region_of_version_7_can_get_neither_a_provider_nor_its_tombstone() {
    let [home, _] = with_provider();
    let old = TestRegion::of_version(1, RegionVersion::RECOVERY_KEYS);
    let provider = home.provider_of(HOME).expect("a provider");
    for entity in [Entity { deleted: true, provider: None, ..provider.clone() }, provider] {
        assert_eq!(codec::encode_for(RegionVersion::RECOVERY_KEYS, &entity), None);
        assert!(old.state.check_entity(&region_name(0), &entity).is_err());
    }
}

#[test]
fn only_a_real_change_of_keys_or_client_ids_gets_a_new_time() {
    let [mut home, _] = with_provider();
    let mut after = |change: ProviderChange| {
        home.change_provider(EntityChange::Provider(change)).expect("changed");
        let provider = home.provider_of(HOME).and_then(|it| it.provider).expect("a provider");
        (provider.keys_changed, provider.client_ids.get("a").copied())
    };
    let add = || ProviderChange::AddClientId("a".to_owned());
    let (keys_changed, added) = after(add());
    assert_eq!(after(add()), (keys_changed, added));
    assert_eq!(after(ProviderChange::SetThumbprints(Vec::new())), (keys_changed, added));
    assert_eq!(after(ProviderChange::RemoveClientId("a".to_owned())), (keys_changed, None));
    assert!(after(add()).1 > added);
    let (cleared, _) = after(ProviderChange::SetKeys { ca: None, keys: None });
    let (pinned, _) = after(ProviderChange::SetThumbprints(vec!["0".repeat(40)]));
    assert!(keys_changed < cleared && cleared < pinned);
}

/// Region time stands still while the leader's clock is behind it.
#[test]
fn a_client_id_that_is_added_again_is_another_one_also_while_time_stands_still() {
    let [mut home, _] = with_provider();
    let mut after = |change: ProviderChange| {
        home.now = 0;
        home.change_provider(EntityChange::Provider(change)).expect("changed");
        home.provider_of(HOME)?.provider?.client_ids.get("a").copied()
    };
    let first = after(ProviderChange::AddClientId("a".to_owned()));
    assert_eq!(after(ProviderChange::RemoveClientId("a".to_owned())), None);
    assert!(after(ProviderChange::AddClientId("a".to_owned())) > first);
}

#[test]
fn an_account_has_at_most_700_providers() {
    let [mut home, _] = with_provider();
    for number in 1..700 {
        home.create_provider(&format!("{ISSUER}/{number}"), "").expect("created");
    }
    let one_more = home.create_provider("other.example", "");
    assert_eq!(error_code(one_more), ErrorCode::LimitExceededException);
}
