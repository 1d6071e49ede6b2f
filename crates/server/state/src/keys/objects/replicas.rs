//! The objects of a multi-Region key in its other Regions.
//!
//! A change of an object moves its key to the end of the feed. A Region that then merges the key asks for the
//! objects after its [`ObjectCursor`]. So a new or a restored replica gets them all, and they delay no other change.
//! Objects travel as they are stored, sealed under the key's material.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::limits::OBJECT_BYTES_MAX;
use keyward_model::{ErrorCode, KeyId, KmsError, Origin, Region, RegionVersion, Timestamp};
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use super::Object;
use crate::codec;
use crate::keys::multi_region::{MultiRegionKey, ReplicationState};
use crate::keys::{Key, KeysPart};
use crate::links::conflicts::ConflictKind;
use crate::links::rows::Cursor;
use crate::tables::{encoded, table};
use crate::tx::Tx;

/// A page ends at this many objects, or with the one that makes it this large, in bytes.
const PAGE: (usize, usize) = (256, 128 * 1024);
/// The longest id, with what merges have added.
const ID_BYTES_MAX: usize = 320;
/// The most histories that have destroyed one object.
const HISTORIES_MAX: usize = 64;

/// How far this Region has merged the objects that another Region has for a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectCursor {
    /// The key.
    #[serde(with = "codec::Requires::<18>")]
    pub key: KeyId,
    /// The other Region.
    pub region: Region,
    /// The position in the other Region's feed.
    position: Cursor,
    /// How often the key has arrived from there. A page that was read before the last time proves nothing.
    views: u64,
    is_behind: bool,
    /// Whether the account's budget has kept out a new object before that place.
    pub lacks_room: bool,
}

table! {
    /// How far the objects of other Regions are merged.
    ObjectCursorsTable: ObjectCursors = 36, "object_cursors" in keys::KeysPart, since OBJECTS,
    backup AtOnce, restore Changes, link Changes, budget Ignores;
    row ObjectCursor, key (KeyId, Region) as encoded;
    key_of |row| (row.key, row.region.clone());
    index |part, row| part.object_cursors.insert(row);
    fn put_object_cursor;
}

/// Objects of one key, in the order of their last changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectPage {
    /// The objects.
    #[serde(with = "codec::Requires::<18>")]
    pub objects: Vec<Object>,
    /// The position in the feed after this page.
    pub end: Cursor,
    /// Whether this is the first page.
    pub is_first: bool,
    /// Whether this is the last page.
    pub is_last: bool,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::keys) struct ObjectCursors {
    of_keys: RedBlackTreeMapSync<KeyId, BTreeMap<Region, ObjectCursor>>,
    /// The keys for which objects are missing.
    open: RedBlackTreeMapSync<KeyId, ()>,
}

impl ObjectCursors {
    fn get(&self, key: KeyId, region: &Region) -> Option<&ObjectCursor> {
        self.of_keys.get(&key)?.get(region)
    }

    fn insert(&mut self, row: ObjectCursor) {
        let (key, mut all) = (row.key, self.of_keys.get(&row.key).cloned().unwrap_or_default());
        all.insert(row.region.clone(), row);
        match all.values().any(|it| it.is_behind || it.lacks_room) {
            true => self.open.insert_mut(key, ()),
            false => drop(self.open.remove_mut(&key)),
        }
        self.of_keys.insert_mut(key, all);
    }
}

impl Object {
    /// Returns all that its clients can notice, apart from its content.
    fn condition(&self) -> impl PartialEq {
        (self.is_revoked, self.compromised, self.dates, &self.attributes, self.is_destroyed())
    }
}

impl KeysPart {
    fn replication(&self, key: KeyId) -> Option<&ReplicationState> {
        self.multi_region(&key)?.replication.as_ref()
    }

    fn has_key_too(&self, region: &Region, key: KeyId) -> bool {
        self.replication(key).is_some_and(|it| it.related.contains_key(region))
    }

    /// Returns whether this Region may write the key's objects, which it may unless the key is a
    /// replica.
    pub(super) fn writes_objects_of(&self, key: KeyId) -> bool {
        let own = self.region.as_ref().map(|it| &it.region);
        self.replication(key).is_none_or(|it| Some(&it.version.epoch.region) == own)
    }

    /// Checks that this operation may change the objects of a key here.
    pub(super) fn check_writable(&self, operation: Operation, key: KeyId) -> Result<(), KmsError> {
        let arn = self.key_arn(&*self.key_for(operation, key)?);
        let Some(replication) = self.replication(key) else { return Ok(()) };
        let primary = &replication.version.epoch.region;
        let why = match &replication.offer {
            _ if !self.writes_objects_of(key) => {
                format!("is a replica: change its objects in {primary}")
            }
            Some(offer) => {
                format!("is moving its primary to {}: change its objects there", offer.to)
            }
            None => return Ok(()),
        };
        Err(KmsError::new(ErrorCode::KMSInvalidStateException, format!("{arn} {why}")))
    }

    /// A replica waits for the purge in the primary's Region, where a person may have brought the object back.
    /// And a destruction that nobody here has asked for is a conflict, which an operator must see first.
    pub(super) fn may_purge(&self, object: &Object) -> bool {
        !object.key.is_multi_region()
            || self.conflicts().open() == 0
                && (self.writes_objects_of(object.key) || object.is_purged_elsewhere)
    }

    /// Returns whether the key has the material that opens an object, or needs none.
    #[must_use]
    pub fn has_material_of(&self, object: &Object) -> bool {
        let sealed_by = object.content.material_id().zip(self.key(&object.key));
        object.is_purged() || sealed_by.is_some_and(|(id, key)| key.material(&id).is_some())
    }

    /// Returns the objects of a key after a place in the feed, if `reader` has that key too.
    #[must_use]
    pub fn object_page(&self, reader: &Region, key: KeyId, after: &Cursor) -> ObjectPage {
        let history = self.history_id();
        let is_known = after.history == history && !self.has_lost_changes_before(after);
        let index = if is_known { after.index } else { 0 };
        let end = Cursor { history, index, made: Timestamp(0), run: self.feed_run() };
        let mut page = ObjectPage { objects: Vec::new(), end, is_first: index == 0, is_last: true };
        let mut bytes = 0;
        for object in self.objects_changed(key, index).take_while(|_| self.has_key_too(reader, key))
        {
            if page.objects.len() == PAGE.0 || bytes >= PAGE.1 {
                page.is_last = false;
                break;
            }
            bytes +=
                128 + object.id.len() + object.content.as_bytes().len() + object.attributes.bytes();
            page.end.index = object.feed_index;
            page.objects.extend(self.has_material_of(object).then(|| Object::clone(object)));
        }
        page
    }

    /// Returns the cursors of the keys for which objects of a Region may be missing here, beginning after the key `last`.
    pub fn missing_objects<'a>(
        &'a self,
        region: &'a Region,
        last: Option<KeyId>,
    ) -> impl Iterator<Item = &'a ObjectCursor> {
        let ObjectCursors { open, .. } = &self.object_cursors;
        let later = open.range((last.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded));
        let earlier = open.iter().take_while(move |(key, ())| Some(**key) <= last);
        let can_send =
            self.peer_region(region).is_some_and(|it| it.version >= RegionVersion::OBJECTS);
        let rows =
            later.chain(earlier).filter_map(move |(key, ())| self.object_cursors.get(*key, region));
        rows.filter(move |it| {
            can_send && (it.is_behind || it.lacks_room) && self.has_key_too(region, it.key)
        })
    }

    /// Returns the place after which to ask for objects, unless none could be stored.
    #[must_use]
    pub fn next_objects(&self, cursor: &ObjectCursor) -> Option<Cursor> {
        match cursor.lacks_room && self.has_room_for_objects(cursor.key) {
            true => Some(Cursor::default()),
            false => cursor.is_behind.then_some(cursor.position),
        }
    }

    fn has_room_for_objects(&self, key: KeyId) -> bool {
        self.key(&key).is_some_and(|key| self.check_room(key.account, 0).is_ok())
    }

    /// Returns the row that an object of another Region leads to, unless it changes nothing.
    ///
    /// # Errors
    /// No honest Region sends such an object for this key.
    pub fn received_object(
        &self,
        key: KeyId,
        other: &Object,
        now: Timestamp,
    ) -> Result<Option<Object>, KmsError> {
        let can_have = self.key(&key).is_some_and(|it| {
            (it.id, it.account, it.key_type.origin) == (other.key, other.account, Origin::Generated)
                && it.key_type.is_symmetric_encryption()
        });
        let is_valid = |it: &Object| {
            (1..=ID_BYTES_MAX).contains(&it.id.len())
                && !it.bound_id().is_empty()
                && Object::is_valid_id(it.bound_id())
                && it.content.as_bytes().len() <= OBJECT_BYTES_MAX + 128
                && it.attributes.is_valid()
                && it.destroy_counts.len() <= HISTORIES_MAX
                && it
                    .destroy_counts
                    .values()
                    .all(|it| it.lifted <= it.total && it.total <= u32::MAX.into())
        };
        let row = (can_have && is_valid(other)).then(|| self.after_receiving(other, now));
        let row = row.filter(|row| row.as_ref().is_none_or(is_valid));
        row.ok_or_else(|| KmsError::validation(format!("an object of {key} is invalid")))
    }

    /// Returns whether a row that was merged from another Region's object is a conflict that an
    /// operator must review.
    fn is_conflict(&self, own: Option<&Object>, new: &Object) -> bool {
        // The last changes of a primary that has moved here are no conflict.
        let is_primary = self.writes_objects_of(new.key)
            && self.replication(new.key).is_some_and(|it| it.former_primary.is_none());
        let has_namesake = |name| {
            let mut named = self.objects_named(new.key, name, "").take(PAGE.0);
            named.any(|it| {
                !it.is_destroyed()
                    && it.form.kind == new.form.kind
                    && it.attributes.values("Name").any(|it| it == name)
            })
        };
        match own {
            None if new.is_destroyed() => false,
            None => {
                new.bound_id() != &*new.id
                    || is_primary && new.attributes.values("Name").any(has_namesake)
            }
            Some(own) if own.condition() == new.condition() => false,
            Some(own) => {
                is_primary
                    || own.revised_by.0 != new.revised_by.0 && own.revision > new.revised_by.1
            }
        }
    }
}

impl Tx<'_, KeysPart> {
    /// Writes an object, and lets the key's other Regions know.
    pub(super) fn store_object(&mut self, mut object: Object) {
        if let Some(row) = self.state.multi_region(&object.key) {
            let row = MultiRegionKey::clone(row);
            self.publish_multi_region(row);
            object.feed_index = self.state.feed_head();
        }
        self.put_object(object);
    }

    /// Offers the objects again whose material `before` lacked, as after a restore. No page had them until now.
    pub(crate) fn offer_withheld_objects(&mut self, before: &Key) {
        if self.state.key(&before.id).is_none_or(|it| it.materials.len() == before.materials.len())
        {
            return;
        }
        let was_withheld = |it: &&Arc<Object>| {
            it.content.material_id().is_some_and(|id| before.material(&id).is_none())
                && self.state.has_material_of(it)
        };
        let objects = self.state.objects_of(before.id, "").filter(was_withheld);
        for object in Vec::from_iter(objects.map(|it| Object::clone(it))) {
            self.store_object(object);
        }
    }

    /// Notes that the objects of a key may have changed in another Region.
    pub(crate) fn expect_objects(&mut self, key: KeyId, region: &Region) {
        let known = self.state.object_cursors.get(key, region);
        let (position, views, lacks_room) =
            known.map(|it| (it.position, it.views + 1, it.lacks_room)).unwrap_or_default();
        let region = region.clone();
        self.put_object_cursor(ObjectCursor {
            key,
            region,
            position,
            views,
            is_behind: true,
            lacks_room,
        });
    }

    pub(super) fn merge_page(
        &mut self,
        cursor: &ObjectCursor,
        page: &ObjectPage,
    ) -> Result<(), KmsError> {
        let ObjectCursor { key, ref region, .. } = *cursor;
        self.state.linked_region(region)?;
        if self.state.object_cursors.get(key, region) != Some(cursor)
            || !self.state.has_key_too(region, key)
        {
            let why =
                format!("the objects of {key} were requested from {region} before a later change");
            return Err(KmsError::new(ErrorCode::ConflictException, why));
        }
        if page.objects.len() > PAGE.0 {
            return Err(KmsError::validation(format!(
                "{region} has sent over {} objects at once",
                PAGE.0
            )));
        }
        let (mut lacks_room, mut conflicts) = (cursor.lacks_room && !page.is_first, Vec::new());
        for other in &page.objects {
            let Ok(Some(new)) = self.state.received_object(key, other, self.date()) else {
                continue;
            };
            let own: Option<Arc<Object>> = self.state.object(key, &new.id).cloned();
            if own.is_none() && !self.state.has_room_for_objects(key) {
                lacks_room = true;
                continue;
            }
            if self.state.is_conflict(own.as_deref(), &new) {
                conflicts.push((format!("{key} object {}", new.id), ConflictKind::Object(())));
            }
            if own.is_none_or(|own| own.is_purged()) && !new.is_purged() {
                self.backups().note_new_material(key, new.content.id());
            }
            self.store_object(new);
        }
        self.links().report_conflicts(region, conflicts);
        let (position, is_behind) = (page.end, !page.is_last);
        self.put_object_cursor(ObjectCursor { position, is_behind, lacks_room, ..cursor.clone() });
        Ok(())
    }

    pub(super) fn remove_object_cursors(&mut self, key: KeyId) {
        let ObjectCursors { of_keys, open } = &mut self.state.object_cursors;
        let all = of_keys.get(&key).cloned().unwrap_or_default();
        of_keys.remove_mut(&key);
        open.remove_mut(&key);
        for region in all.into_keys() {
            self.batch.delete::<ObjectCursorsTable>(&(key, region));
        }
    }
}
