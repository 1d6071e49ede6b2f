//! What Region version 10 adds for promotions and returns to older state.

use std::collections::BTreeSet;

use keyward_model::Timestamp;
use keyward_state::{Command, ConflictKind, Cursor, EntityChange, KeyUpdate, RegionVersion};

use super::identities::KEY_USER;
use super::{MultiRegionTest, arn, key, merge_from, replicated_everywhere};

impl MultiRegionTest {
    pub(super) fn finalize(&mut self) {
        for region in &mut self.regions {
            // Disable counts rely on real dates: one clock's seconds stay below another's milliseconds.
            region.now += 20_000 * super::DAY;
            let (version, nodes) = (RegionVersion::HISTORIES, [1].into());
            region.run(Command::FinalizeUpgrade { version, nodes }).expect("finalized");
        }
    }

    /// Returns a Region to its present state, after the others have received what `lost` does.
    fn lose(&mut self, at: usize, lost: impl FnOnce(&mut Self)) {
        let (state, store) = (self.regions[at].state.clone(), self.regions[at].store.copied());
        lost(self);
        self.settle();
        (self.regions[at].state, self.regions[at].store) = (state, store);
    }

    fn begin_history(&mut self, at: usize) {
        self.regions[at].run(Command::BeginHistory { history: [77; 16] }).expect("begun");
        let conflicts = self.regions[at].state.conflicts().clone();
        assert_eq!(conflicts.listed.last().map(|it| it.kind), Some(ConflictKind::OldDisks));
        let count = conflicts.count;
        self.regions[at].run(Command::DismissConflicts { count }).expect("dismissed");
        self.settle();
    }
}

fn finalized() -> MultiRegionTest {
    let mut test = replicated_everywhere();
    test.finalize();
    test
}

#[test]
fn a_promoted_region_takes_the_material_that_it_had_missed() {
    let mut test = finalized();
    let leaked = test.regions[0].current(0);
    test.regions[0].introduce(0).expect("introduced");
    let material = test.regions[0].key(0).and_then(|key| key.pending_material()).expect("one").id;
    test.regions[0].run(Command::ActivateMaterial { key: key(0), material }).expect("activated");
    while test.pull(2, 0, 9) {}
    test.regions[1].promote(0);
    assert_eq!(test.regions[1].current(0), leaked);
    for (to, from) in [(2, 1), (1, 2)] {
        while test.pull(to, from, 9) {}
        assert_eq!(test.regions[to].current(0), Some(material));
    }
    test.settle();
    test.check_agreement();
}

#[test]
fn material_with_the_last_possible_date_can_be_rotated_away() {
    let mut test = finalized();
    let known = test.regions[0].current(0);
    let mut view = test.regions[1].state.view_of(&key(0)).expect("a view");
    let shared = view.shared.as_mut().expect("a key");
    shared.materials[0].introduced = Timestamp(i64::MAX);
    shared.version.sequence += 1;
    let update = KeyUpdate { view, tokens: Vec::new() };
    merge_from(&mut test, (1, 0), vec![update], Vec::new(), Vec::new()).expect("merged");
    test.settle();
    test.regions[0].introduce(0).expect("introduced");
    for (to, from) in [(2, 0), (1, 0), (0, 2)] {
        while test.pull(to, from, 9) {}
    }
    test.settle();
    assert!(test.regions.iter().all(|region| region.current(0) != known));
}

#[test]
fn a_version_that_two_histories_have_used_is_outbid_and_reported() {
    let mut test = finalized();
    let rotate_every = |test: &mut MultiRegionTest, period_days| {
        test.regions[0].run(Command::EnableRotation { key: key(0), period_days }).expect("set");
    };
    test.lose(0, |test| rotate_every(test, 90));
    rotate_every(&mut test, 180);
    test.begin_history(0);
    test.check_agreement();
    assert_eq!(test.regions[2].key(0).expect("a key").rotation.period_days, 180);
    let conflicts = test.regions[0].state.conflicts().clone();
    assert_eq!(conflicts.listed[0].kind, ConflictKind::Overwritten);
    test.regions[0].run(Command::DismissConflicts { count: u64::MAX }).expect("dismissed");
    assert_eq!(test.regions[0].state.conflicts().open(), 0);
    assert!(test.regions[0].state.conflicts().listed.is_empty());
}

#[test]
fn a_lost_enabling_does_not_cancel_a_later_disabling() {
    let mut test = finalized();
    test.regions[0].create_principal(1).expect("created");
    let set = |test: &mut MultiRegionTest, disabled| {
        test.regions[0].run(Command::SetPrincipalDisabled { arn: arn(1), disabled }).expect("set");
    };
    test.lose(0, |test| [true, false].into_iter().for_each(|disabled| set(test, disabled)));
    set(&mut test, true);
    test.begin_history(0);
    assert!(test.regions.iter().all(|it| it.principal_of(0, 1).expect("known").is_disabled()));
}

#[test]
fn a_cursor_shows_lost_changes_however_long_the_feed_has_become() {
    let mut test = finalized();
    let region = &mut test.regions[0];
    region.run(Command::BeginFeedRun { id: 1 }).expect("begun");
    let (history, head) = (region.state.history_id(), region.state.feed_head());
    region.run(Command::BeginFeedRun { id: 2 }).expect("begun");
    (1..4).for_each(|number| drop(region.create_principal(number)));
    let is_lost = |index, run| {
        region.state.has_lost_changes_before(&Cursor { history, index, run, made: Timestamp(0) })
    };
    assert!(!is_lost(head, 1) && !is_lost(head + 3, 2) && !is_lost(head + 3, 0));
    assert!(
        is_lost(head + 1, 1) && is_lost(head, 3) && is_lost(head + 4, 2) && is_lost(head + 4, 0)
    );
}

impl MultiRegionTest {
    fn conflict_kinds(&self) -> BTreeSet<ConflictKind> {
        self.regions.iter().flat_map(|it| &it.state.conflicts().listed).map(|it| it.kind).collect()
    }

    fn tag_user(&mut self, times: usize) {
        for number in 0..times {
            let tags = [("number".to_owned(), number.to_string())].into();
            self.regions[0].change_user(EntityChange::Tag(tags)).expect("tagged");
        }
    }
}

#[test]
fn diverged_rotation_settings_are_reported_whichever_history_has_more_changes() {
    for (lost, new) in [(90..93, 180..181), (90..91, 180..183)] {
        let mut test = finalized();
        let set = |test: &mut MultiRegionTest, period_days| {
            test.regions[0].run(Command::EnableRotation { key: key(0), period_days }).expect("set");
        };
        test.lose(0, |test| lost.for_each(|days| set(test, days)));
        assert!(test.conflict_kinds().is_empty());
        new.for_each(|days| set(&mut test, days));
        test.begin_history(0);
        test.check_agreement();
        assert_eq!(test.conflict_kinds(), [ConflictKind::Overwritten].into());
    }
}

#[test]
fn a_key_that_both_histories_have_rotated_is_reported() {
    let mut test = finalized();
    test.lose(0, |test| drop(test.regions[0].introduce(0).expect("introduced")));
    let material = test.regions[0].new_material();
    test.regions[0].introduce(0).expect("introduced");
    test.regions[0].run(Command::ActivateMaterial { key: key(0), material }).expect("activated");
    test.begin_history(0);
    test.check_agreement();
    assert_eq!(test.conflict_kinds(), [ConflictKind::Overwritten].into());
}

#[test]
fn new_changes_of_an_entity_do_not_hide_a_lost_restriction() {
    for changes in [1, 40] {
        let mut test = finalized();
        test.regions[0].create_principal(1).expect("created");
        let detach = EntityChange::Detach(KEY_USER.to_owned());
        test.lose(0, |test| drop(test.regions[0].change_user(detach).expect("detached")));
        test.tag_user(changes);
        test.begin_history(0);
        assert!(test.regions.iter().all(|it| it.principal_of(0, 1).expect("known").is_disabled()));
        assert_eq!(test.conflict_kinds(), [ConflictKind::Reverted, ConflictKind::Disabled].into());
    }
}

#[test]
fn changes_that_a_region_has_only_missed_are_no_conflict() {
    let mut test = finalized();
    test.regions[0].create_principal(1).expect("created");
    test.regions[0].change_user(EntityChange::Detach(KEY_USER.to_owned())).expect("detached");
    test.settle();
    test.tag_user(40);
    test.settle();
    test.tag_user(3);
    test.regions[0].change_user(EntityChange::Attach(KEY_USER.to_owned())).expect("attached");
    test.begin_history(0);
    assert!(test.conflict_kinds().is_empty());
}

#[test]
fn a_primary_that_returns_from_a_new_replica_tells_the_others_that_the_replica_exists() {
    let mut test = finalized();
    let (state, store) = (test.regions[0].state.clone(), test.regions[0].store.copied());
    test.regions[0].create(1).expect("created");
    test.regions[0].replicate(1, 1).expect("replicated");
    test.settle();
    test.regions[0].replicate(1, 2).expect("replicated");
    while test.pull(1, 0, 9) || test.pull(2, 0, 9) {}
    (test.regions[0].state, test.regions[0].store) = (state, store);
    while test.pull(0, 2, 9) {}
    test.begin_history(0);
    let shared = test.regions[1].state.view_of(&key(1)).and_then(|view| view.shared);
    assert!(shared.expect("a key").related.values().all(|related| related.initial.is_none()));
}

#[test]
fn a_higher_version_from_a_lost_history_drops_no_replica() {
    let mut test = finalized();
    test.regions[0].create(1).expect("created");
    test.regions[0].replicate(1, 1).expect("replicated");
    test.settle();
    test.lose(0, |test| {
        for period_days in 90..99 {
            test.regions[0].run(Command::EnableRotation { key: key(1), period_days }).expect("set");
        }
    });
    test.regions[0].replicate(1, 2).expect("replicated");
    while test.pull(0, 1, 9) {}
    test.begin_history(0);
    assert_eq!(test.regions[2].key(1).expect("a replica").rotation.period_days, 98);
}

#[test]
fn a_promoted_region_learns_of_a_replica_that_only_a_lost_history_has_created() {
    for order in [[1, 2], [2, 1]] {
        let mut test = finalized();
        test.regions[0].create(1).expect("created");
        test.lose(0, |test| drop(test.regions[0].replicate(1, 1).expect("replicated")));
        test.regions[0].run(Command::BeginHistory { history: [77; 16] }).expect("begun");
        test.regions[0].replicate(1, 2).expect("replicated");
        while test.pull(2, 0, 9) {}
        test.regions[2].promote(0);
        for from in order {
            while test.pull(0, from, 9) {}
        }
        while test.pull(2, 0, 9) {}
        let shared = test.regions[2].state.view_of(&key(1)).and_then(|view| view.shared);
        assert_eq!(shared.expect("a key").related.len(), 3);
    }
}
