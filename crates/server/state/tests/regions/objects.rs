//! The objects of a multi-Region key reach all its Regions, which agree on them in the end.

use std::collections::BTreeMap;

use keyward_model::{ErrorCode, Timestamp};
use keyward_sealed::SealedObject;
use keyward_state::{
    Attributes, BudgetScope, Command, Cursor, Object, ObjectChange, ObjectCommand, ObjectDates,
    ObjectForm, ObjectKind, ObjectState, ObjectUse, Outcome, RegionVersion, State, Transition,
};
use proptest::prelude::*;

use super::{
    DAY, MultiRegionTest, TestRegion, error_code, key, region_name, replicated_everywhere,
};

fn named(name: &str) -> Attributes {
    Attributes::new(&BTreeMap::from([("Name".to_owned(), name.to_owned())])).expect("attributes")
}

impl TestRegion {
    fn create_object(&mut self, id: &str) -> Outcome {
        let form = ObjectForm {
            kind: ObjectKind::SecretData,
            algorithm: None,
            length: None,
            format: None,
            data_type: None,
            usage_mask: None,
            is_not_extractable: false,
            is_sensitive: false,
            is_generated: false,
        };
        let (key, tag) = (self.key(0).expect("the key"), self.new_material());
        let parts = [&[1][..], key.current_material().id.bytes(), &[1; 24], &tag.bytes()[..16]];
        let content = SealedObject::from_bytes(parts.concat());
        let object = Object::new(key, id, content, form, ObjectDates::default(), named(id));
        self.run(ObjectCommand::Create(vec![object], None).into())
    }

    fn update(&mut self, id: &str, change: ObjectChange) -> Outcome {
        self.run(ObjectCommand::Update(key(0), id.into(), change).into())
    }

    fn revoke_object(&mut self, id: &str) -> Outcome {
        self.update(
            id,
            ObjectChange { transition: Some(Transition::Deactivate), ..Default::default() },
        )
    }

    fn rename(&mut self, id: &str, name: &str) -> Outcome {
        self.update(id, ObjectChange { set: named(name), ..Default::default() })
    }

    fn destroy(&mut self, id: &str) -> Outcome {
        self.run(ObjectCommand::Destroy(key(0), id.into()).into())
    }

    fn bring_back(&mut self, id: &str) -> Outcome {
        self.run(ObjectCommand::BringBack(key(0), id.into()).into())
    }

    /// Lets eight days pass, and returns how many objects are purged then.
    fn purge(&mut self) -> usize {
        self.now += 8 * DAY;
        let due: Vec<_> = self.state.purges_due(Timestamp(self.now)).cloned().collect();
        for object in &due {
            self.run(ObjectCommand::Purge(key(0), object.id.clone(), object.destroyed).into())
                .expect("purged");
        }
        due.len()
    }

    fn object(&self, id: &str) -> &Object {
        self.state.object(key(0), id).expect("the object")
    }

    fn state_of(&self, id: &str) -> ObjectState {
        self.object(id).state(self.state.date())
    }

    fn conflicts(&self) -> Vec<&str> {
        self.state
            .conflicts()
            .listed
            .iter()
            .filter_map(|it| it.subject.rsplit(' ').next())
            .collect()
    }

    fn next_page(&self, other: &Self) -> Option<ObjectCommand> {
        let from = region_name(other.number);
        let (cursor, after) = self
            .state
            .missing_objects(&from, None)
            .find_map(|it| Some((it.clone(), self.state.next_objects(it)?)))?;
        let page = other.state.object_page(&region_name(self.number), cursor.key, &after);
        Some(ObjectCommand::Merge(cursor, page))
    }
}

impl MultiRegionTest {
    fn with_objects(mut self) -> Self {
        for region in &mut self.regions {
            region.link_version = RegionVersion::OBJECTS;
            let finalize =
                Command::FinalizeUpgrade { version: RegionVersion::OBJECTS, nodes: [1].into() };
            region.run(finalize).expect("finalized");
        }
        self.regions[0].create_object("a").expect("created");
        self.exchange();
        self
    }

    fn fetch(&mut self, to: usize, from: usize) -> bool {
        let has_pulled = self.pull(to, from, 9);
        let Some(page) = self.regions[to].next_page(&self.regions[from]) else { return has_pulled };
        self.regions[to].run(page.into()).is_ok()
    }

    fn exchange(&mut self) {
        let pairs = [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)];
        let is_quiet = (0..100)
            .any(|_| pairs.into_iter().filter(|(to, from)| self.fetch(*to, *from)).count() == 0);
        assert!(is_quiet, "the Regions go on sending objects to each other");
        for region in &self.regions {
            assert!(
                State::load(&region.store).expect("it loads") == region.state,
                "store and memory differ"
            );
        }
    }

    fn states(&self, id: &str) -> Vec<ObjectState> {
        self.regions.iter().map(|region| region.state_of(id)).collect()
    }
}

#[test]
fn a_later_replica_gets_all_objects_and_changes_none() {
    let mut test = MultiRegionTest::new();
    test.regions[0].create(0).expect("created");
    let mut test = test.with_objects();
    for number in 0..600 {
        test.regions[0].create_object(&number.to_string()).expect("created");
    }
    test.regions[0].replicate(0, 1).expect("replicated");
    test.exchange();
    let counts: Vec<_> = test.regions.iter().map(|it| it.state.object_count(key(0))).collect();
    assert_eq!(counts, [601, 601, 0]);
    assert_eq!(
        test.regions[0].state.object_page(&region_name(2), key(0), &Cursor::default()).objects,
        []
    );
    let replica = &mut test.regions[1];
    for refused in [
        replica.create_object("b"),
        replica.revoke_object("a"),
        replica.destroy("a"),
        replica.bring_back("a"),
    ] {
        assert!(refused.expect_err("refused").message.contains("is a replica"));
    }
    replica.delete(0);
    test.exchange();
    test.regions[0].replicate(0, 1).expect("replicated");
    test.exchange();
    assert_eq!(test.regions[1].state.object_count(key(0)), 601);
    assert!(test.regions.iter().all(|it| it.conflicts().is_empty()));
}

#[test]
fn a_primary_that_moves_causes_no_conflict_and_a_date_can_move_too() {
    let mut test = replicated_everywhere().with_objects();
    let stop = |days| {
        let dates = ObjectDates { protect_stop: Some(Timestamp(days * DAY)), ..Default::default() };
        ObjectChange { dates, ..Default::default() }
    };
    test.regions[0].update("a", stop(1)).expect("changed");
    test.exchange();
    test.regions[0].rename("a", "first").expect("changed");
    test.regions[0].offer(0, 1).expect("offered");
    assert_eq!(error_code(test.regions[0].create_object("b")), ErrorCode::KMSInvalidStateException);
    test.exchange();
    test.regions[1].update("a", stop(2)).expect("changed");
    test.exchange();
    for region in &test.regions {
        assert_eq!(region.object("a").attributes, named("first"));
        assert_eq!(region.object("a").dates.protect_stop, Some(Timestamp(2 * DAY)));
        assert_eq!(region.conflicts(), [""; 0]);
    }
}

#[test]
fn a_replica_purges_only_after_the_primary_and_after_its_own_week() {
    let mut test = replicated_everywhere().with_objects();
    test.regions[0].destroy("a").expect("destroyed");
    while test.fetch(1, 0) {}
    assert_eq!((test.regions[1].purge(), test.regions[0].purge()), (0, 1));
    test.regions[2].now += 30 * DAY;
    test.exchange();
    assert_eq!(test.states("a"), [ObjectState::Destroyed; 3]);
    assert_eq!(
        test.regions[2].state.purges_due(Timestamp(test.regions[2].now + 6 * DAY)).count(),
        0
    );
    assert_eq!((test.regions[1].purge(), test.regions[2].purge()), (1, 1));
}

#[test]
fn a_promotion_keeps_the_objects_of_both_sides_and_reports_what_both_have_changed() {
    let mut test = replicated_everywhere().with_objects();
    for id in ["renamed", "revoked"] {
        test.regions[0].create_object(id).expect("created");
    }
    test.exchange();
    test.regions[1].promote(0);
    for (at, own) in [(0, "old"), (1, "new")] {
        for id in [own, "both"] {
            test.regions[at].create_object(id).expect("created");
        }
        test.regions[at].rename("renamed", own).expect("changed");
    }
    test.regions[0].revoke_object("revoked").expect("revoked");
    test.regions[0].destroy("a").expect("destroyed");
    assert_eq!(test.regions[0].purge(), 1);
    let own = [0, 1].map(|at| test.regions[at].object("both").content.clone());
    test.exchange();
    assert_eq!(test.states("revoked"), [ObjectState::Deactivated; 3]);
    assert_eq!([0, 1].map(|at| test.regions[at].object("both").content.clone()), own);
    assert!(test.regions.iter().all(|it| it.state.object_count(key(0)) == 6));
    let conflicts = [test.regions[0].conflicts(), test.regions[1].conflicts()].concat();
    for id in ["a", "revoked", "renamed", "both~"] {
        assert!(conflicts.iter().any(|it| it.starts_with(id)), "{id} is not among {conflicts:?}");
    }
    // Nobody has destroyed it in the primary's Region, so it waits for a person.
    assert_eq!(test.regions[1].purge(), 0);
    test.regions[1].bring_back("a").expect("brought back");
    test.exchange();
    assert_eq!(test.states("a"), [ObjectState::PreActive; 3]);
}

#[test]
fn a_full_budget_keeps_out_new_objects_for_a_while_but_no_revocation() {
    let mut test = replicated_everywhere().with_objects();
    let scope = BudgetScope::Account(test.regions[1].object("a").account);
    test.regions[1].run(Command::SetBudget { scope, bytes: Some(1 << 20) }).expect("set");
    for number in 1..1200 {
        test.regions[0].create_object(&number.to_string()).expect("created");
    }
    test.regions[0].revoke_object("a").expect("revoked");
    test.exchange();
    let (replica, from) = (&mut test.regions[1], region_name(0));
    assert_eq!(replica.state_of("a"), ObjectState::Deactivated);
    assert!((500..1200).contains(&replica.state.object_count(key(0))));
    assert!(replica.state.missing_objects(&from, None).any(|it| it.lacks_room));
    replica.run(Command::SetBudget { scope, bytes: None }).expect("set");
    test.exchange();
    assert_eq!(test.regions[1].state.object_count(key(0)), 1200);
    assert_eq!(test.regions[1].state.missing_objects(&from, None).count(), 0);
}

#[test]
fn a_page_from_before_a_later_change_is_rejected() {
    let mut test = replicated_everywhere().with_objects();
    test.regions[0].create_object("b").expect("created");
    test.pull(1, 0, 9);
    let late = test.regions[1].next_page(&test.regions[0]).expect("a page");
    test.regions[0].revoke_object("a").expect("revoked");
    test.pull(1, 0, 9);
    assert_eq!(error_code(test.regions[1].run(late.into())), ErrorCode::ConflictException);
    while test.fetch(1, 0) {}
    assert_eq!(test.regions[1].state_of("a"), ObjectState::Deactivated);
}

#[test]
fn a_malicious_region_stores_no_invalid_object_and_replaces_no_content() {
    let mut test = replicated_everywhere().with_objects();
    test.regions[0].create(1).expect("created");
    test.regions[1].promote(0);
    test.regions[1].rename("a", "a").expect("changed");
    test.pull(0, 1, 9);
    let Some(ObjectCommand::Merge(cursor, mut page)) = test.regions[0].next_page(&test.regions[1])
    else {
        panic!()
    };
    let own = test.regions[0].object("a").clone();
    let mut erased = own.content.clone();
    erased.erase();
    let count = keyward_state::DisableCount { total: u64::MAX, lifted: 0 };
    page.objects = vec![
        Object { key: key(1), ..own.clone() },
        Object {
            id: "b".into(),
            account: "999999999999".parse().expect("an account"),
            ..own.clone()
        },
        Object { id: "b\n".into(), ..own.clone() },
        Object { id: "b".repeat(1000).into(), ..own.clone() },
        Object {
            id: "b".into(),
            content: SealedObject::from_bytes(vec![1; 40_000]),
            ..own.clone()
        },
        Object { destroy_counts: [([1; 16], count)].into(), ..own.clone() },
        Object { content: erased, revision: 9, ..own.clone() },
    ];
    test.regions[0].run(ObjectCommand::Merge(cursor, page).into()).expect("merged");
    let all: Vec<_> =
        test.regions[0].state.objects().map(|it| (&it.content, it.is_destroyed())).collect();
    assert_eq!(all, [(&own.content, false)]);
}

proptest! {
    #[test]
    fn regions_agree_after_any_changes_promotions_and_delays(steps in prop::collection::vec((0..12u8, 0..3usize, 0..3usize), 1..60)) {
        let mut test = replicated_everywhere().with_objects();
        let (mut contents, mut revoked) = (vec![test.regions[0].object("a").content.id()], Vec::new());
        for (number, (step, at, other)) in steps.into_iter().enumerate() {
            let (region, id) = (&mut test.regions[at], ["a", "b", "c"][other]);
            match step {
                0 | 1 if region.create_object(id).is_ok() => contents.push(region.object(id).content.id()),
                2 | 3 => drop(region.rename(id, &number.to_string())),
                4 if region.revoke_object(id).is_ok() => revoked.push(region.object(id).content.id()),
                5 => drop(region.destroy(id)),
                6 => drop(region.bring_back(id)),
                7 if at != other => region.promote(other),
                _ => drop(test.fetch(at, other)),
            }
        }
        test.exchange();
        let known: Vec<BTreeMap<_, _>> = test.regions.iter().map(|region| {
            let shown = |it: &Object| (it.content.id(), (it.is_revoked, it.is_destroyed(), it.dates, it.attributes.clone()));
            region.state.objects().map(|it| shown(it)).collect()
        }).collect();
        prop_assert!(known.iter().all(|it| *it == known[0]), "{known:#?}");
        prop_assert!(test.regions.iter().all(|it| it.state.object_rows(key(0)) == contents.len()));
        prop_assert!(contents.iter().all(|it| known[0].contains_key(it)) && revoked.iter().all(|it| known[0][it].0));
    }
}

#[test]
fn an_object_without_its_material_travels_once_the_material_has_come_back() {
    let mut test = replicated_everywhere().with_objects();
    test.regions[1].promote(0);
    test.regions[1].introduce(0).expect("introduced");
    // A restore can bring back an object whose material only another Region still has.
    let material = test.regions[1].key(0).and_then(|it| it.pending_material()).expect("pending").id;
    let content = SealedObject::from_bytes([&[1][..], material.bytes(), &[2; 40]].concat());
    let object = Object { id: "early".into(), content, ..test.regions[0].object("a").clone() };
    test.regions[0].run(ObjectCommand::Create(vec![object], None).into()).expect("created");
    while test.fetch(2, 0) {}
    assert_eq!(test.regions[2].state.object_count(key(0)), 1);
    while test.fetch(0, 1) {}
    while test.fetch(2, 0) {}
    assert_eq!(test.regions[2].state.object_count(key(0)), 2);
    test.exchange();
}

#[test]
fn the_last_use_of_an_object_never_goes_back_and_ends_with_the_object() {
    let mut test = replicated_everywhere().with_objects();
    let used = |id: &str, at| ObjectUse { key: key(0), id: id.into(), at: Timestamp(at) };
    let uses = vec![used("a", 2), used("a", 1), used("absent", 3)];
    test.regions[0].run(ObjectCommand::RecordUses(uses).into()).expect("recorded");
    test.exchange();
    let last_use = |it: &TestRegion| it.state.object_use(it.object("a"));
    assert_eq!(Vec::from_iter(test.regions.iter().map(last_use)), [Some(Timestamp(2)), None, None]);
    test.regions[0].destroy("a").expect("destroyed");
    assert_eq!(test.regions[0].purge(), 1);
    test.regions[0].run(ObjectCommand::RecordUses(vec![used("a", 4)]).into()).expect("recorded");
    test.exchange();
    assert_eq!(last_use(&test.regions[0]), None);
}
