//! Finds objects by their id, by their name, by their last change, and by the date of their purge.

use std::ops::Bound;
use std::sync::Arc;

use keyward_model::limits::OBJECT_WAIT_DAYS;
use keyward_model::{KeyId, Timestamp};
use rpds::RedBlackTreeMapSync;

use super::Object;
use crate::invariants::Found;
use crate::keys::KeysPart;

type Id = Arc<str>;

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::keys) struct Objects {
    of_keys: RedBlackTreeMapSync<KeyId, OfKey>,
    /// Destroyed objects that are not purged, by the date of their destruction.
    destroyed: RedBlackTreeMapSync<(Timestamp, KeyId, Id), ()>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct OfKey {
    by_id: RedBlackTreeMapSync<Id, Arc<Object>>,
    by_name: RedBlackTreeMapSync<(u64, Id), ()>,
    /// The objects of a multi-Region key, by their positions in the feed.
    by_change: RedBlackTreeMapSync<u64, Arc<Object>>,
    /// The number of objects that are not destroyed.
    count: usize,
}

/// FNV-1a. Whoever chooses names that collide only slows down the searches among its own key's objects.
fn hash(name: &str) -> u64 {
    name.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

fn names(object: &Object) -> impl Iterator<Item = (u64, Id)> {
    object.attributes.values("Name").map(|name| (hash(name), Arc::clone(&object.id)))
}

impl Objects {
    pub(super) fn get(&self, key: KeyId, id: &str) -> Option<&Arc<Object>> {
        self.of_keys.get(&key)?.by_id.get(id)
    }

    pub(super) fn insert(&mut self, object: Arc<Object>) {
        self.remove(&object);
        if !self.of_keys.contains_key(&object.key) {
            self.of_keys.insert_mut(object.key, OfKey::default());
        }
        if object.is_destroyed() && !object.is_purged() {
            self.destroyed.insert_mut((object.destroyed, object.key, Arc::clone(&object.id)), ());
        }
        let Some(of_key) = self.of_keys.get_mut(&object.key) else { return };
        names(&object).for_each(|name| of_key.by_name.insert_mut(name, ()));
        if object.feed_index > 0 {
            of_key.by_change.insert_mut(object.feed_index, Arc::clone(&object));
        }
        of_key.count += usize::from(!object.is_destroyed());
        of_key.by_id.insert_mut(Arc::clone(&object.id), object);
    }

    /// Removes the object that has the same key and id.
    pub(super) fn remove(&mut self, object: &Object) {
        let Some(old) = self.get(object.key, &object.id).cloned() else { return };
        self.destroyed.remove_mut(&(old.destroyed, old.key, Arc::clone(&old.id)));
        let Some(of_key) = self.of_keys.get_mut(&old.key) else { return };
        for name in names(&old) {
            of_key.by_name.remove_mut(&name);
        }
        of_key.by_change.remove_mut(&old.feed_index);
        of_key.count -= usize::from(!old.is_destroyed());
        of_key.by_id.remove_mut(&old.id);
        if of_key.by_id.is_empty() {
            self.of_keys.remove_mut(&old.key);
        }
    }
}

impl KeysPart {
    /// Returns an object, also a destroyed or a purged one.
    #[must_use]
    pub fn object(&self, key: KeyId, id: &str) -> Option<&Arc<Object>> {
        self.objects.get(key, id)
    }

    /// Returns all objects of all keys.
    pub fn objects(&self) -> impl Iterator<Item = &Arc<Object>> {
        self.objects.of_keys.values().flat_map(|of_key| of_key.by_id.values())
    }

    /// Returns the objects of a key after an id, in the order of their ids.
    pub fn objects_of<'a>(
        &'a self,
        key: KeyId,
        after: &'a str,
    ) -> impl Iterator<Item = &'a Arc<Object>> {
        let range = (Bound::Excluded(after), Bound::Unbounded);
        let of_key = self.objects.of_keys.get(&key).into_iter();
        of_key.flat_map(move |it| it.by_id.range::<str, _>(range)).map(|(_, object)| object)
    }

    /// Returns the objects of a key after an id that may have this name. The index holds only
    /// hashes, so the caller must compare the name.
    pub fn objects_named<'a>(
        &'a self,
        key: KeyId,
        name: &str,
        after: &str,
    ) -> impl Iterator<Item = &'a Arc<Object>> + use<'a> {
        let (hash, after): (_, Id) = (hash(name), after.into());
        self.objects.of_keys.get(&key).into_iter().flat_map(move |of_key| {
            let names = of_key
                .by_name
                .range((Bound::Excluded((hash, Arc::clone(&after))), Bound::Unbounded));
            names
                .take_while(move |((own, _), ())| *own == hash)
                .filter_map(|((_, id), ())| of_key.by_id.get(id))
        })
    }

    /// Returns the objects of a multi-Region key that have changed after this place in the feed, in that order.
    pub(super) fn objects_changed(
        &self,
        key: KeyId,
        after: u64,
    ) -> impl Iterator<Item = &Arc<Object>> {
        let (of_key, range) =
            (self.objects.of_keys.get(&key), (Bound::Excluded(after), Bound::Unbounded));
        of_key.into_iter().flat_map(move |it| it.by_change.range(range)).map(|(_, object)| object)
    }

    /// Returns the place in the feed at which an object of a multi-Region key has last changed, or zero.
    #[must_use]
    pub fn last_object_change(&self, key: KeyId) -> u64 {
        let last = self.objects.of_keys.get(&key).and_then(|it| it.by_change.last());
        last.map_or(0, |(index, _)| *index)
    }

    /// Returns how many objects of a key are not destroyed.
    #[must_use]
    pub fn object_count(&self, key: KeyId) -> usize {
        self.objects.of_keys.get(&key).map_or(0, |it| it.count)
    }

    /// Returns how many rows [`Self::objects_of`] has.
    #[must_use]
    pub fn object_rows(&self, key: KeyId) -> usize {
        self.objects.of_keys.get(&key).map_or(0, |it| it.by_id.size())
    }

    /// Returns the objects that were destroyed at least a waiting period before `now`, and wait for no other Region.
    pub fn purges_due(&self, now: Timestamp) -> impl Iterator<Item = &Arc<Object>> {
        let due = self
            .objects
            .destroyed
            .keys()
            .take_while(move |(at, ..)| at.plus_days(OBJECT_WAIT_DAYS) <= now);
        due.filter_map(|(_, key, id)| self.object(*key, id)).filter(|it| self.may_purge(it))
    }

    /// Returns the earliest date at which a destroyed object is purged. Time that nobody has witnessed does not
    /// count. After a return to older state, a lost change may have brought it back, so it waits once more.
    #[must_use]
    pub fn purge_date(&self, object: &Object) -> Timestamp {
        let due = object.destroyed.plus_days(OBJECT_WAIT_DAYS);
        let returned =
            self.history_start.as_ref().map(|it| it.began).filter(|at| *at >= object.destroyed);
        let after_return = returned.map_or(due, |at| at.max(due).plus_days(OBJECT_WAIT_DAYS));
        self.clock.end_of_wait(object.destroyed, due).max(after_return)
    }

    /// Returns the number of the last purge of an object ([`Self::deletion_count`]).
    #[must_use]
    pub const fn last_object_purge(&self) -> u64 {
        self.last_object_purge
    }
}

pub(in crate::keys) fn check(state: &KeysPart, found: &mut Found) {
    for object in state.objects() {
        let has_key = state.key(&object.key).is_some_and(|key| key.account == object.account);
        found.unless(has_key, "object", &object.id, "belongs to no key of its account");
    }
    for client in state.kmip_clients() {
        found.unless(
            state.key(&client.key).is_some(),
            "the client",
            &client.arn,
            "belongs to no key",
        );
    }
}
