//! The row of an object.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_model::lineage::HistoryId;
use keyward_model::{AccountId, KeyId, Timestamp};
use keyward_sealed::SealedObject;
use serde::{Deserialize, Serialize};

use super::Attributes;
use crate::budgets::sizes::Charged;
use crate::codec;
use crate::identities::rows::{DisableCount, is_disabled};
use crate::keys::rows::key_row;
use crate::tables::{meta_row, table};

/// Separates the id of an object from what a merge has added to it ([`Object::bound_id`]).
pub(super) const TWIN_MARK: char = '~';

macro_rules! named {
    ($(#[$doc:meta])+ $name:ident { $($variant:ident),+ }) => {
        $(#[$doc])+
        #[allow(missing_docs)]
        pub enum $name { $($variant),+ }

        impl $name {
            /// Returns KMIP's name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => stringify!($variant)),+ }
            }

            /// Returns the value with this name.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                [$(Self::$variant),+].into_iter().find(|it| it.name() == name)
            }
        }
    };
}

named! {
    /// What an object's content is.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
    ObjectKind { SymmetricKey, PublicKey, PrivateKey, SecretData, OpaqueObject, Certificate }
}

named! {
    /// The lifecycle state of an object, which is derived from its dates.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    ObjectState { PreActive, Active, Deactivated, Compromised, Destroyed }
}

/// What never changes about an object. The numbers are KMIP's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectForm {
    /// What the content is.
    pub kind: ObjectKind,
    /// The algorithm of a key.
    pub algorithm: Option<i32>,
    /// The length of a key, in bits.
    pub length: Option<i32>,
    /// The encoding of a key.
    pub format: Option<i32>,
    /// The type of secret data, of opaque data, or of a certificate.
    pub data_type: Option<i32>,
    /// What the object may be used for.
    pub usage_mask: Option<i32>,
    /// Whether the content must never be exported.
    pub is_not_extractable: bool,
    /// Whether the content must never be exported as plaintext.
    pub is_sensitive: bool,
    /// Whether Keyward has generated it.
    pub is_generated: bool,
}

/// The dates that a client can choose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectDates {
    /// From then on, the object is active.
    pub activation: Option<Timestamp>,
    /// Before this, it decrypts nothing.
    pub process_start: Option<Timestamp>,
    /// From then on, it encrypts nothing.
    pub protect_stop: Option<Timestamp>,
    /// From then on, it is deactivated.
    pub deactivation: Option<Timestamp>,
}

/// A data key or another secret, stored under a KMS key. A purged object keeps its row, so that no restore
/// brings it back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    /// The KMS key.
    #[serde(with = "codec::Requires::<18>")]
    pub key: KeyId,
    /// The id, which no other object of the key has.
    pub id: Arc<str>,
    /// The account of the key.
    pub account: AccountId,
    /// The content.
    pub content: SealedObject,
    /// What the content is.
    pub form: ObjectForm,
    /// The dates that decide its state.
    pub dates: ObjectDates,
    /// Whether a client has deactivated it. That lasts even if Region time returns.
    pub is_revoked: bool,
    /// When a client declared it compromised.
    pub compromised: Option<Timestamp>,
    /// Its other attributes.
    pub attributes: Attributes,
    /// When it was created.
    pub created: Timestamp,
    /// When it last changed.
    pub changed: Timestamp,
    /// The number of times that the object's dates or attributes have changed.
    pub revision: i32,
    /// The start of the id of the history that has made the latest of these changes, and the revision that it began with.
    pub revised_by: ([u8; 4], i32),
    /// How often each history has destroyed it, and how many of these times a person has taken back.
    pub destroy_counts: BTreeMap<HistoryId, DisableCount>,
    /// When this Region last destroyed it, or learned of that.
    pub destroyed: Timestamp,
    /// Whether another Region has purged it after that. A replica waits for this.
    pub is_purged_elsewhere: bool,
    /// The place of its last change in this Region's feed. Zero unless its key is a multi-Region key.
    pub feed_index: u64,
}

table! {
    /// Objects with their sealed content.
    ObjectsTable: Objects = 34, "objects" in keys::KeysPart, since OBJECTS,
    backup AtOnce, restore Changes, link Changes, budget Counts;
    row Object, key (KeyId, Arc<str>) as |(key, id)| [&key_row(key), id.as_bytes()].concat();
    key_of |object| (object.key, Arc::clone(&object.id));
    replaces |part, object| part.objects.get(object.key, &object.id);
    index index_object(Arc<Object>) = |part, object| part.objects.insert(object);
    unindex |part, object| part.objects.remove(object);
    fn put_object;
}

meta_row! {
    ObjectPurgeRow: "object_purge" in keys::KeysPart, since OBJECTS, backup AtOnce;
    fn put_object_purge(ObjectPurge) = |part, row| part.last_object_purge = row.0
}

/// The number of the last purge of an object, among all deletions.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct ObjectPurge(#[serde(with = "codec::Requires::<18>")] pub u64);

/// The charge includes the object's index entries. Destroying an object does not change it.
impl Charged for Object {
    fn charge(&self) -> (AccountId, u64) {
        let names = self.attributes.values("Name").count();
        let bytes = 640
            + 160 * (names + usize::from(self.key.is_multi_region()))
            + self.id.len()
            + self.content.as_bytes().len()
            + self.attributes.bytes();
        (self.account, bytes as u64)
    }
}

impl Object {
    /// Creates an object without timestamps. Applying the command that creates it sets them.
    #[must_use]
    pub fn new(
        key: &crate::Key,
        id: &str,
        content: SealedObject,
        form: ObjectForm,
        dates: ObjectDates,
        attributes: Attributes,
    ) -> Self {
        Self {
            key: key.id,
            id: id.into(),
            account: key.account,
            content,
            form,
            dates,
            is_revoked: false,
            compromised: None,
            attributes,
            created: Timestamp(0),
            changed: Timestamp(0),
            revision: 0,
            revised_by: ([0; 4], 0),
            destroy_counts: BTreeMap::new(),
            destroyed: Timestamp(0),
            is_purged_elsewhere: false,
            feed_index: 0,
        }
    }

    /// Returns whether a caller can choose this id: printable ASCII, without the mark of a merge.
    #[must_use]
    pub fn is_valid_id(id: &str) -> bool {
        id.chars().all(|it| it.is_ascii_graphic() && it != TWIN_MARK)
    }

    /// Returns the id that the content is sealed for. It differs from the object's own only if two histories
    /// have stored different contents under one id, and a merge has kept both.
    #[must_use]
    pub fn bound_id(&self) -> &str {
        self.id.split_once(TWIN_MARK).map_or(&self.id, |(id, _)| id)
    }

    /// Returns whether the content is gone for good.
    #[must_use]
    pub fn is_purged(&self) -> bool {
        self.content.as_bytes().is_empty()
    }

    /// Returns whether clients no longer see the object.
    #[must_use]
    pub fn is_destroyed(&self) -> bool {
        self.is_purged() || is_disabled(&self.destroy_counts)
    }

    /// Returns the state at this date.
    #[must_use]
    pub fn state(&self, now: Timestamp) -> ObjectState {
        let has_passed = |date: Option<Timestamp>| date.is_some_and(|date| date <= now);
        match self.dates {
            _ if self.is_destroyed() => ObjectState::Destroyed,
            _ if self.compromised.is_some() => ObjectState::Compromised,
            dates if self.is_revoked || has_passed(dates.deactivation) => ObjectState::Deactivated,
            dates if has_passed(dates.activation) => ObjectState::Active,
            _ => ObjectState::PreActive,
        }
    }
}
