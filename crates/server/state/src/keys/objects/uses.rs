//! The last use of each object in this Region. It has a row of its own, so that no report rewrites an object.

use std::sync::Arc;

use keyward_model::{KeyId, Timestamp};
use serde::{Deserialize, Serialize};

use super::Object;
use crate::codec;
use crate::keys::KeysPart;
use crate::keys::rows::key_row;
use crate::tables::table;
use crate::tx::Tx;

/// A client has got the content of an object, or has encrypted or decrypted with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectUse {
    /// The KMS key.
    #[serde(with = "codec::Requires::<18>")]
    pub key: KeyId,
    /// The id of the object.
    pub id: Arc<str>,
    /// When the object was used, in Region time.
    pub at: Timestamp,
}

table! {
    /// The last use of each object.
    ObjectUsesTable: ObjectUses = 37, "object_uses" in keys::KeysPart, since OBJECTS,
    backup WithOthers, restore Changes, link Changes, budget Ignores;
    row ObjectUse, key (KeyId, Arc<str>) as |(key, id)| [&key_row(key), id.as_bytes()].concat();
    key_of |row| (row.key, Arc::clone(&row.id));
    index |part, row| part.object_uses.insert_mut((row.key, row.id), row.at);
    fn put_object_use;
}

impl KeysPart {
    /// Returns the last use of an object that a node has reported.
    #[must_use]
    pub fn object_use(&self, object: &Object) -> Option<Timestamp> {
        self.object_uses.get(&(object.key, Arc::clone(&object.id))).copied()
    }
}

impl Tx<'_, KeysPart> {
    /// Nodes report at different times, so an earlier use never replaces a later one.
    pub(crate) fn record_object_use(&mut self, key: KeyId, id: &str, at: Timestamp) {
        let Ok(object) = self.state.stored_object(key, id) else { return };
        if self.state.object_use(object) < Some(at) {
            self.put_object_use(ObjectUse { key, id: Arc::clone(&object.id), at });
        }
    }

    pub(super) fn remove_object_use(&mut self, object: &Object) {
        let row = (object.key, Arc::clone(&object.id));
        if self.state.object_uses.remove_mut(&row) {
            self.batch.delete::<ObjectUsesTable>(&row);
        }
    }
}
