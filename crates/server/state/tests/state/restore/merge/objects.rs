//! No merge loses an object, or undoes what has closed one.

use keyward_model::Timestamp;
use keyward_sealed::SealedObject;
use keyward_state::{
    Attributes, Batch, Envelope, Object, ObjectChange, ObjectCommand, ObjectDates, ObjectForm,
    ObjectKind, ObjectState, ObjectUse, Store, Transition, apply,
};

use super::{Region, key, material};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Revoke,
    Compromise,
    Destroy,
    BringBack,
}

fn content(number: u8) -> SealedObject {
    SealedObject::from_bytes([&[1][..], material(2).bytes(), &[number; 40]].concat())
}

impl Region {
    fn create_object(&mut self, second: u8, id: &str) {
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
        let key = self.state.key(&key(2)).expect("the key");
        let object = Object::new(
            key,
            id,
            content(second),
            form,
            ObjectDates::default(),
            Attributes::default(),
        );
        self.run(second, ObjectCommand::Create(vec![object], None).into());
    }

    fn take(&mut self, first_second: u8, steps: &[Step]) {
        let update = |it| {
            ObjectCommand::Update(
                key(2),
                "1".into(),
                ObjectChange { transition: Some(it), ..Default::default() },
            )
        };
        for (second, step) in (first_second..).zip(steps) {
            let command = match step {
                Step::Revoke => update(Transition::Deactivate),
                Step::Compromise => update(Transition::Compromise),
                Step::Destroy => ObjectCommand::Destroy(key(2), "1".into()),
                Step::BringBack => ObjectCommand::BringBack(key(2), "1".into()),
            };
            self.run(second, command.into());
        }
    }

    fn purge(&mut self) {
        let destroyed = self.state.object(key(2), "1").expect("the object").destroyed;
        let command = ObjectCommand::Purge(key(2), "1".into(), destroyed).into();
        let (envelope, mut batch) =
            (Envelope::new([99; 16], destroyed.plus_days(30), command), Batch::default());
        apply(&mut self.state, &mut batch, &envelope).expect("purged");
        self.store.write(batch, true).expect("written");
    }

    fn object_state(&self) -> ObjectState {
        self.state.object(key(2), "1").expect("the object").state(self.state.date())
    }
}

fn with_object() -> Region {
    let mut region = Region::new();
    region.create_object(10, "1");
    region
}

#[test]
fn of_two_histories_the_more_closed_state_counts_in_either_order() {
    use Step::{BringBack, Compromise, Destroy, Revoke};
    let lives: [&[Step]; 7] = [
        &[],
        &[Revoke],
        &[Compromise],
        &[Destroy],
        &[Destroy, BringBack],
        &[Revoke, Destroy, BringBack],
        &[Destroy, BringBack, Destroy],
    ];
    for (first, second) in lives.iter().flat_map(|first| lives.map(|second| (*first, second))) {
        let (mut lost, mut sibling) = (with_object(), with_object());
        lost.take(20, first);
        sibling.merge(100, &[], 0);
        sibling.take(110, second);
        let both = [first, second].concat();
        let expected = match [first.last(), second.last()].contains(&Some(&Destroy)) {
            true => ObjectState::Destroyed,
            false if both.contains(&Compromise) => ObjectState::Compromised,
            false if both.contains(&Revoke) => ObjectState::Deactivated,
            false => ObjectState::PreActive,
        };
        for sources in [[lost.source(), sibling.source()], [sibling.source(), lost.source()]] {
            let mut backup = Region::new();
            backup.merge(200, &sources, 0);
            assert_eq!(backup.object_state(), expected, "{first:?} and {second:?}");
            assert_eq!(backup.state.object(key(2), "1").expect("the object").content, content(10));
        }
    }
}

#[test]
fn bringing_an_object_back_supersedes_the_destroy_of_an_earlier_state() {
    let mut lost = with_object();
    lost.take(20, &[Step::Destroy]);
    let (mut restored, mut again) = (Region::new(), Region::new());
    restored.merge(100, &[lost.source()], 0);
    assert_eq!(restored.object_state(), ObjectState::Destroyed);
    restored.take(110, &[Step::BringBack]);
    again.merge(200, &[restored.source(), lost.source()], 0);
    assert_eq!(again.object_state(), ObjectState::PreActive);
}

#[test]
fn two_contents_under_one_id_are_both_kept_once() {
    let (lost, mut restored) = (with_object(), super::sibling());
    restored.create_object(110, "1");
    for second in [200, 210] {
        restored.merge(second, &[lost.source()], 0);
        let all =
            Vec::from_iter(restored.state.objects().map(|it| (it.bound_id(), it.content.clone())));
        assert_eq!(all, [("1", content(110)), ("1", content(10))]);
    }
}

fn with_purged_object() -> Region {
    let mut region = with_object();
    region.take(20, &[Step::Revoke, Step::Destroy]);
    region.purge();
    region
}

/// Returns a Region that was restored from [`with_object`] at second 100.
fn restored_with_object() -> Region {
    let mut region = with_object();
    region.merge(100, &[], 0);
    region
}

#[test]
fn a_purge_in_another_history_erases_nothing_of_the_restored_one() {
    let sources = [with_purged_object().source(), restored_with_object().source()];
    for mut backup in [restored_with_object(), with_object(), Region::new()] {
        assert_eq!(backup.merge(200, &sources, 0).spared_objects.len(), 1);
        assert_eq!(backup.merge(210, &sources, 0).spared_objects.len(), 0);
        assert_eq!(backup.object_state(), ObjectState::Deactivated);
        assert_eq!(backup.state.object(key(2), "1").expect("the object").content, content(10));
    }
}

#[test]
fn a_purge_in_the_restored_history_holds() {
    let (mut earlier, mut purged) = (with_object(), with_purged_object());
    earlier.merge(200, &[purged.source()], 0);
    purged.merge(200, &[restored_with_object().source()], 0);
    for region in [earlier, purged] {
        assert!(region.state.object(key(2), "1").expect("its row").is_purged());
    }
}

#[test]
fn an_object_that_was_used_after_its_destruction_in_another_history_stays() {
    let (mut destroyed, mut in_use) = (with_object(), restored_with_object());
    destroyed.take(20, &[Step::Revoke, Step::Destroy]);
    let used = ObjectUse { key: key(2), id: "1".into(), at: Timestamp(110_000) };
    in_use.run(110, ObjectCommand::RecordUses(vec![used]).into());
    for mut backup in [destroyed, with_purged_object()] {
        backup.merge(200, &[in_use.source()], 0);
        assert_eq!(backup.object_state(), ObjectState::Deactivated);
        assert_eq!(backup.state.object(key(2), "1").expect("the object").content, content(10));
    }
}
