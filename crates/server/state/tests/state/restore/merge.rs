//! Merging other states into a backup: what is kept, and what stays closed.

mod objects;

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_model::{AccountId, KeyId, KeyState, KeyType, Timestamp};
use keyward_state::{
    Batch, Command, EntityChange, Envelope, LossCause, MemStore, MergedKeys, PrincipalKinds,
    RegionVersion, RestorePlan, RestoreSource, RotationKind, SourceSecret, State, Store, Table,
    apply, closed_key_policy, preview_restore, restore,
};

use super::{key, material, region_of, root, token};

/// A Region whose commands happen at chosen seconds. It begins with the keys 2 and 3.
struct Region {
    state: State,
    store: MemStore,
    /// Another one stands for a start of the nodes.
    writer: u64,
}

fn account() -> AccountId {
    "111122223333".parse().expect("an account")
}

fn envelope(second: u8, command: Command) -> Envelope {
    Envelope::new([second; 16], Timestamp(1000 * i64::from(second)), command)
}

fn create(key: KeyId, number: u8) -> Command {
    Command::CreateKey {
        key,
        account: account(),
        description: String::new(),
        tags: [].into(),
        material: material(number),
        token: token(),
        key_type: KeyType::default(),
        policy: None,
    }
}

fn tag(number: u8, value: &str) -> Command {
    Command::Tag { key: key(number), tags: [("team".to_owned(), value.to_owned())].into() }
}

impl Region {
    fn new() -> Self {
        let (state, store) = region_of(RegionVersion::NEWEST);
        Self { state, store, writer: 0 }
    }

    fn run(&mut self, second: u8, command: Command) {
        let mut batch = Batch::default();
        let envelope = Envelope { writer: self.writer, ..envelope(second, command) };
        apply(&mut self.state, &mut batch, &envelope).expect("done");
        self.store.write(batch, true).expect("written");
    }

    /// Rotates a key to the material with the number `second`.
    fn rotate(&mut self, second: u8, key: KeyId) {
        let (material, kind) = (material(second), RotationKind::OnDemand);
        self.run(second, Command::IntroduceMaterial { key, material, token: token(), kind });
        self.run(second + 1, Command::ActivateMaterial { key, material });
    }

    fn delete(&mut self, second: u8, key: KeyId) {
        self.run(second, Command::ScheduleDeletion { key, window_days: 0 });
        let date = self.state.key(&key).and_then(|key| key.deletion_date).expect("a date");
        self.run(second + 1, Command::DeleteKey { key, date });
    }

    fn with_log(&self, log: &[Envelope]) -> RestoreSource {
        let mut source = None;
        let read = self.store.read_snapshot(&mut |rows| {
            source = Some(RestoreSource::read(rows, log)?);
            Ok(())
        });
        read.expect("read");
        source.expect("a source")
    }

    fn source(&self) -> RestoreSource {
        self.with_log(&[])
    }

    /// Restores this Region at a second. The material `sealed` does not open.
    fn merge(&mut self, second: u8, sources: &[RestoreSource], sealed: u8) -> MergedKeys {
        let opens = |secret: SourceSecret<'_>| match secret {
            SourceSecret::Material(_, id, _) => id != material(sealed),
            SourceSecret::Credential(..) => true,
        };
        let plan = RestorePlan {
            history: [second; 16],
            began: Timestamp(1000 * i64::from(second)),
            node: 1000 + u64::from(second),
            roots: vec![root('1')],
            ..RestorePlan::from_sources(&self.state, sources, &[], &opens)
        };
        let (_, planned) = preview_restore(&self.state, &plan).expect("a plan");
        let mut batch = Batch::default();
        let ended = restore(&mut self.state, &mut batch, &plan).expect("restored");
        self.store.write(batch, true).expect("written");
        assert_eq!(planned, ended);
        assert!(State::load(&self.store).expect("loads") == self.state, "store and memory differ");
        assert_eq!(self.state.resurrected_key(), None);
        for material in self.state.keys().flat_map(|key| &key.materials) {
            assert!(self.store.get(Table::Tokens, material.id.bytes()).expect("read").is_some());
        }
        ended.merged
    }

    /// Returns the state of a key, the number of its materials, and that of the current one.
    fn describe(&self, key: KeyId) -> (KeyState, usize, u8) {
        let key = self.state.key(&key).expect("the key");
        (key.state, key.materials.len(), key.current_material().id.bytes()[0])
    }

    fn team(&self, number: u8) -> &str {
        &self.state.key(&key(number)).expect("the key").tags["team"]
    }
}

/// Returns a Region that was restored from [`Region::new`] at second 100.
fn sibling() -> Region {
    let mut region = Region::new();
    region.merge(100, &[], 0);
    region
}

#[test]
fn later_keys_and_material_are_merged_also_from_the_log() {
    let (mut backup, mut lost) = (Region::new(), Region::new());
    lost.run(10, create(key(10), 10));
    let name = "alias/a".parse().expect("an alias");
    lost.run(11, Command::UpdateAlias { account: account(), name, target: key(10) });
    lost.rotate(12, key(2));
    lost.run(14, Command::ScheduleDeletion { key: key(3), window_days: 7 });
    let policy = Arc::new(closed_key_policy(account()));
    let log = [
        envelope(15, create(key(15), 15)),
        envelope(16, Command::PutKeyPolicy { key: key(10), policy: Arc::clone(&policy) }),
    ];
    let merged = backup.merge(100, &[lost.with_log(&log)], 0);

    assert_eq!((merged.keys, merged.scheduled_keys), ([key(10), key(15)].into(), [key(3)].into()));
    assert_eq!(backup.describe(key(2)), (KeyState::Enabled, 2, 12));
    assert_eq!(backup.describe(key(3)), (KeyState::Disabled, 1, 3));
    assert_eq!(backup.state.pending_deletion_count(), 0);
    let [old, new] = [3, 10].map(|number| backup.state.key(&key(number)).expect("the key"));
    assert_eq!((old.aliases, new.aliases, new.policy.as_ref()), (0, 1, Some(&policy)));
}

#[test]
fn a_retirement_in_a_source_still_counts() {
    let (mut backup, mut lost) = (Region::new(), Region::new());
    lost.run(10, Command::RetireNode { node: 9 });
    backup.merge(100, &[], 0);
    assert!(!backup.state.checks_node_keys(1100));
    backup.merge(110, &[lost.source()], 0);
    assert!(backup.state.checks_node_keys(1110));
}

#[test]
fn a_key_that_any_source_has_deleted_is_not_merged() {
    let (mut backup, mut lost) = (Region::new(), Region::new());
    lost.run(10, create(key(10), 10));
    let before = lost.source();
    lost.delete(11, key(10));
    let sources = [before, lost.source()];
    assert_eq!(backup.merge(100, &sources, 0), MergedKeys::default());
    assert_eq!(backup.merge(110, &sources[..1], 0), MergedKeys::default());
    assert_eq!(backup.store.get(Table::Tokens, material(10).bytes()).expect("read"), None);
}

#[test]
fn material_that_does_not_open_is_listed_and_its_predecessor_does_not_encrypt() {
    let mut lost = Region::new();
    lost.run(10, create(key(10), 10));
    lost.rotate(12, key(2));
    let merged = Region::new().merge(100, &[lost.source()], 10);
    assert_eq!(merged.lost_keys, [(key(10), LossCause::Unopened)].into());

    let mut backup = Region::new();
    let merged = backup.merge(100, &[lost.source()], 12);
    assert_eq!(merged.lost_materials, [((key(2), material(12)), LossCause::Unopened)].into());
    assert_eq!(merged.closed_keys, [key(2)].into());
    assert_eq!(backup.describe(key(2)), (KeyState::Disabled, 1, 2));
}

#[test]
fn siblings_keep_all_material_and_all_restrictions_in_either_order() {
    for is_restored_the_backup in [true, false] {
        let (mut old, mut restored) = (Region::new(), sibling());
        old.rotate(10, key(2));
        old.rotate(12, key(3));
        old.run(14, Command::SetEnabled { key: key(3), enabled: false });
        old.run(15, create(key(15), 15));
        restored.rotate(110, key(3));
        restored.run(112, create(key(112), 112));
        let (mut backup, source) =
            if is_restored_the_backup { (restored, old) } else { (old, restored) };
        assert_eq!(backup.merge(200, &[source.source()], 0).closed_keys, [key(3)].into());
        assert_eq!(backup.describe(key(2)), (KeyState::Enabled, 2, 10));
        assert_eq!(backup.describe(key(3)), (KeyState::Disabled, 3, 110));
        assert_eq!(backup.state.key_count(), 4);
    }
}

#[test]
fn a_change_in_an_older_sibling_wins_or_closes_the_key() {
    let mut old = Region::new();
    old.run(10, tag(2, "old"));
    let changed = || {
        let mut restored = sibling();
        restored.run(110, tag(3, "new"));
        restored
    };
    assert_eq!(changed().merge(200, &[old.source()], 0).closed_keys, [key(2), key(3)].into());

    // The common backup shows which side has changed what.
    let mut restored = changed();
    let merged = restored.merge(200, &[old.source(), Region::new().source()], 0);
    assert_eq!(merged.closed_keys, BTreeSet::new());
    assert_eq!((restored.team(2), restored.team(3)), ("old", "new"));
}

#[test]
fn a_multi_region_key_gets_its_own_place_in_the_feed() {
    let [first, second] = [10, 110].map(|number| KeyId::from_parts(true, [number; 16]));
    let (mut old, mut restored) = (Region::new(), sibling());
    old.run(10, create(first, 10));
    restored.run(110, create(second, 110));
    restored.merge(200, &[old.source()], 0);
    assert_eq!(restored.state.feed_after(0).count(), 2);

    // Both rotate it, and so use the same versions for different changes.
    old.rotate(12, first);
    restored.rotate(210, first);
    let version = |region: &Region| {
        region.state.view_of(&first).and_then(|view| view.shared).expect("a view").version
    };
    assert_eq!(version(&old), version(&restored));
    restored.merge(220, &[old.source()], 0);
    assert_eq!(restored.describe(first), (KeyState::Enabled, 3, 210));
    assert!(version(&restored) > version(&old));
}

#[test]
fn a_principal_is_disabled_if_a_siblings_later_change_overwrites_its_restriction() {
    const USER: &str = "arn:aws:iam::111122223333:user/a";
    let policy = || "arn:aws:iam::aws:policy/KeywardKeyUser".to_owned();
    let change = |region: &mut Region, second, change| {
        let id = region.state.entity(&[1; 16], USER).expect("the user").id.clone();
        region.run(second, Command::ChangeEntity { arn: USER.to_owned(), id, change });
    };
    let is_disabled = |mut backup: Region, source: Region| {
        backup.merge(200, &[source.source()], 0);
        backup.state.principal(&USER.parse().expect("an ARN")).expect("the user").is_disabled()
    };
    for version in [RegionVersion::KEY_STORES, RegionVersion::NEWEST] {
        let with_user = || {
            let (state, store) = region_of(version);
            let (mut region, arn) =
                (Region { state, store, writer: 0 }, USER.parse().expect("an ARN"));
            let kinds = PrincipalKinds { user: true, ..PrincipalKinds::default() };
            region.run(10, Command::CreatePrincipal { arn, kinds, certificate: None });
            region
        };
        let restricted = || {
            let mut region = with_user();
            change(&mut region, 20, EntityChange::Detach(policy()));
            region
        };
        let restored = |mut region: Region, later| {
            region.merge(100, &[], 0);
            change(&mut region, 110, later);
            region
        };
        let unaware = || restored(with_user(), EntityChange::Untag(Vec::new()));
        assert!(is_disabled(unaware(), restricted()) && is_disabled(restricted(), unaware()));
        let aware = || restored(restricted(), EntityChange::Attach(policy()));
        assert!(!is_disabled(aware(), restricted()) && !is_disabled(restricted(), aware()));
    }
}

/// Returns the two ends of a fork. The first was lost with its change at the second `lost_at`. The second is
/// restored from before that, and has the higher rank.
fn forked(lost_at: u8, change: impl Fn(&mut Region, u8, bool)) -> [Region; 2] {
    let [mut lost, mut restored] = [Region::new(), Region::new()];
    for region in [&mut lost, &mut restored] {
        region.run(10, create_user("a"));
        region.run(11, create(key(4), 4));
    }
    change(&mut lost, lost_at, false);
    restored.merge(100, &[], 0);
    change(&mut restored, 110, true);
    [lost, restored]
}

fn user(name: &str) -> String {
    format!("arn:aws:iam::111122223333:user/{name}")
}

fn create_user(name: &str) -> Command {
    let kinds = PrincipalKinds { user: true, ..PrincipalKinds::default() };
    Command::CreatePrincipal { arn: user(name).parse().expect("an ARN"), kinds, certificate: None }
}

#[test]
fn no_clock_decides_between_siblings_that_have_changed_one_user_or_alias() {
    let name: keyward_model::AliasName = "alias/a".parse().expect("an alias");
    let change = |region: &mut Region, second, is_restored: bool| {
        let id = region.state.entity(&[1; 16], &user("a")).expect("the user").id.clone();
        let change = EntityChange::Tag([("by".to_owned(), is_restored.to_string())].into());
        region.run(second, Command::ChangeEntity { arn: user("a"), id, change });
        let target = key(if is_restored { 2 } else { 4 });
        region.run(
            second + 1,
            Command::UpdateAlias { account: account(), name: name.clone(), target },
        );
    };
    for (lost_at, base) in [50, 110, 150].into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let mut ends = forked(lost_at, change);
        let source = ends[1 - base].source();
        ends[base].merge(200, &[source], 0);
        let state = &ends[base].state;
        let tags = &state.entity(&[1; 16], &user("a")).expect("the user").tags;
        let target = state.alias(account(), &name).expect("the alias").target;
        let principal = state.principal(&user("a").parse().expect("an ARN")).expect("the user");
        let found = (tags["by"].as_str(), target, principal.is_disabled());
        assert_eq!(found, ("true", key(2), true), "lost at {lost_at}, base {base}");
    }
}

#[test]
fn no_clock_decides_between_siblings_of_the_same_rank() {
    let name: keyward_model::AliasName = "alias/a".parse().expect("an alias");
    let end = |history: u8, second: u8, target: u8| {
        let mut region = Region::new();
        region.merge(history, &[], 0);
        let (account, name) = (account(), name.clone());
        region.run(second, Command::UpdateAlias { account, name, target: key(target) });
        region.run(second + 1, tag(2, &target.to_string()));
        region
    };
    for ([first, second], base) in
        [[110, 150], [150, 110]].into_iter().flat_map(|it| [(it, 0), (it, 1)])
    {
        let mut ends = [end(100, first, 2), end(101, second, 3)];
        ends[0].run(first + 2, create(key(4), 4));
        assert_eq!(ends[0].state.rank(), ends[1].state.rank());
        let source = ends[1 - base].source();
        let merged = ends[base].merge(200, &[source], 0);
        assert_eq!((ends[base].team(2), merged.closed_keys), ("2", [key(2)].into()));
        assert_eq!(ends[base].state.alias(account(), &name), None);
        assert_eq!(merged.changed_aliases, [(account(), name.clone())].into());
    }
}

#[test]
fn a_namesake_in_a_sibling_deletes_no_user() {
    for lost_at in [50, 150] {
        let [lost, mut restored] =
            forked(lost_at, |it, second, _| it.run(second, create_user("b")));
        restored.merge(200, &[lost.source()], 0);
        assert!(restored.state.entity(&[1; 16], &user("b")).is_some(), "lost at {lost_at}");
    }
}

#[test]
fn a_source_that_has_run_on_old_disks_undoes_no_rotation() {
    let (mut backup, mut old_disks) = (Region::new(), Region { writer: 1, ..Region::new() });
    backup.rotate(10, key(2));
    old_disks.run(50, tag(3, "later"));
    backup.merge(100, &[old_disks.source()], 0);
    assert_eq!(backup.describe(key(2)), (KeyState::Enabled, 2, 10));
}

#[test]
fn old_disks_that_have_overtaken_the_backup_undo_no_restriction() {
    let (mut backup, mut old_disks) = (Region::new(), Region { writer: 1, ..Region::new() });
    backup.run(10, Command::SetEnabled { key: key(2), enabled: false });
    old_disks.run(50, tag(3, "first"));
    old_disks.run(51, tag(3, "second"));
    assert!(!old_disks.state.includes(&backup.state.place().expect("a place")));
    backup.merge(100, &[old_disks.source()], 0);
    assert_eq!(backup.describe(key(2)).0, KeyState::Disabled);
}

#[test]
fn a_state_knows_all_its_ancestors_and_where_it_has_left_each() {
    let mut region = Region::new();
    region.run(11, Command::SetEnabled { key: key(3), enabled: false });
    let first = region.source();
    region.run(12, Command::SetEnabled { key: key(3), enabled: true });
    for second in [100, 110, 120] {
        region.merge(second, &[], 0);
    }
    assert!(region.state.succeeds(first.state()) && !first.state().succeeds(&region.state));
    assert_eq!(region.merge(130, &[first], 0), MergedKeys::default());
    assert_eq!(region.describe(key(3)).0, KeyState::Enabled);
}

#[test]
fn a_sibling_whose_clock_was_ahead_has_not_deleted_what_it_never_had() {
    let (mut ahead, mut restored) = (Region::new(), sibling());
    ahead.run(250, tag(3, "in the future"));
    let arn: keyward_model::PrincipalArn =
        "arn:aws:iam::111122223333:user/a".parse().expect("an ARN");
    let kinds = PrincipalKinds { user: true, ..PrincipalKinds::default() };
    restored.run(110, Command::CreatePrincipal { arn: arn.clone(), kinds, certificate: None });
    restored.merge(120, &[ahead.source()], 0);
    assert!(!restored.state.principal(&arn).expect("the user").is_disabled());
    assert!(restored.state.rank() > ahead.state.rank() && restored.state.succeeds(&ahead.state));
}
