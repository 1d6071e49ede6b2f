//! The commands about objects, their clients, and the certificate of the KMIP port.

use std::sync::Arc;

use keyward_model::{KeyId, PrincipalArn, Timestamp};
use serde::{Deserialize, Serialize};

use super::{
    Attributes, ClientCertificate, Object, ObjectCursor, ObjectDates, ObjectPage, ObjectUse,
    PortCertificate,
};
use crate::command::Command;
use crate::ids::Fingerprint;
use crate::keys::KeysPart;

/// A step in the life of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transition {
    /// The object may encrypt from now on.
    Activate,
    /// The object may only decrypt from now on.
    Deactivate,
    /// The object may only decrypt from now on, because others may know its content.
    Compromise,
}

/// What UpdateObject changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectChange {
    /// The revision that the object must have.
    pub revision: Option<i32>,
    /// The state transition to apply.
    pub transition: Option<Transition>,
    /// The dates to set. The others stay.
    pub dates: ObjectDates,
    /// The attributes to add or to replace.
    pub set: Attributes,
    /// The attributes to remove.
    pub removed: Vec<String>,
}

impl ObjectChange {
    pub(crate) fn is_revocation(&self) -> bool {
        matches!(self.transition, Some(Transition::Deactivate | Transition::Compromise))
    }
}

/// A change of objects, of their clients, or of the port's certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectCommand {
    /// Stores an object, or both halves of a key pair, after this first step.
    Create(Vec<Object>, Option<Transition>),
    /// Changes the object with this key and id.
    Update(KeyId, Arc<str>, ObjectChange),
    /// Marks the object as destroyed, which hides it. Its content stays until it is purged.
    Destroy(KeyId, Arc<str>),
    /// Takes back every destruction of it that the Region knows.
    BringBack(KeyId, Arc<str>),
    /// Removes its content, if it is still destroyed since this date.
    Purge(KeyId, Arc<str>, Timestamp),
    /// Makes a user a client of a key, with one more certificate. Creates the user if there is none.
    AddClient(KeyId, PrincipalArn, ClientCertificate),
    /// Removes a client of a key, or only one of its certificates.
    RemoveClient(KeyId, PrincipalArn, Option<Fingerprint>),
    /// Sets the certificate of the port, if it still has this one.
    SetPortCertificate(PortCertificate, Option<Vec<u8>>),
    /// Merges the objects that another Region has sent, if the cursor is still this one.
    Merge(ObjectCursor, ObjectPage),
    /// Records the last uses that a node has served.
    RecordUses(Vec<ObjectUse>),
}

impl ObjectCommand {
    /// Erases the content of objects that `state` has purged. Their sizes stay, so that applying the log again
    /// gives the same verdicts of budgets. Returns whether the command changed.
    pub(crate) fn scrub(&mut self, state: &KeysPart) -> bool {
        let (objects, is_new) = match self {
            Self::Create(objects, _) => (objects, true),
            Self::Merge(_, page) => (&mut page.objects, false),
            _ => return false,
        };
        let is_purged = |it: &&mut Object| {
            let own = if is_new { state.object(it.key, &it.id) } else { state.row_of(it).ok() };
            own.is_some_and(|own| own.is_purged())
        };
        objects
            .iter_mut()
            .filter(is_purged)
            .fold(false, |found, object| object.content.erase() | found)
    }
}

impl From<ObjectCommand> for Command {
    fn from(command: ObjectCommand) -> Self {
        Self::Object(Box::new(command))
    }
}
