//! Creates, changes, destroys and purges objects.

use std::sync::Arc;

use keyward_api::Operation;
use keyward_model::lineage::HistoryId;
use keyward_model::{ErrorCode, KeyId, KmsError, Reason, RegionVersion, Timestamp};
use keyward_sealed::SealedObject;

use super::rows::{ObjectPurge, ObjectsTable};
use super::{Attributes, Object, ObjectChange, ObjectCommand, ObjectState, Transition};
use crate::identities::apply::principals::disable;
use crate::keys::KeysPart;
use crate::outcome::{DONE, Outcome};
use crate::tx::Tx;

/// The names that PyKMIP's client sends for an object that its program has not named, as with each secret of
/// Barbican. They identify nothing, so objects can share them.
const DEFAULT_NAMES: [&str; 7] = [
    "Symmetric Key",
    "Public Key",
    "Private Key",
    "Certificate",
    "X.509 Certificate",
    "Secret Data",
    "Opaque Object",
];

fn refuse(object: &Object, why: &str) -> KmsError {
    KmsError::new(ErrorCode::KMSInvalidStateException, format!("object {} {why}", object.id))
}

impl KeysPart {
    /// Returns an object that is not purged.
    pub fn stored_object(&self, key: KeyId, id: &str) -> Result<&Arc<Object>, KmsError> {
        let object = self.object(key, id).filter(|it| !it.is_purged());
        object.ok_or_else(|| {
            KmsError::not_found(format!("key {key} has no object '{}'", id.escape_debug()))
        })
    }

    /// Returns an object that is not destroyed.
    pub fn live_object(&self, key: KeyId, id: &str) -> Result<&Arc<Object>, KmsError> {
        match self.stored_object(key, id)? {
            object if object.is_destroyed() => {
                let primary = self.multi_region(&key).and_then(|it| it.primary());
                let place = primary.map_or_else(String::new, |it| format!(" in {it}"));
                Err(KmsError::not_found(format!(
                    "object {id} was destroyed: `keyward kmip restore`{place} brings it back until it is purged"
                )))
            }
            object => Ok(object),
        }
    }

    /// Fails if `new` takes a name from another object that is not destroyed (KMIP 1.4, section 3.2). A name that
    /// it has already stays, even if a merge or an earlier Region version has given it to another object too.
    fn check_names(&self, new: &Object) -> Result<(), KmsError> {
        if self.version() < RegionVersion::UNIQUE_NAMES {
            return Ok(());
        }
        let has = |object: &Object, name: &str| {
            !object.is_destroyed() && object.attributes.values("Name").any(|it| it == name)
        };
        let former = self.object(new.key, &new.id);
        for name in new.attributes.values("Name") {
            if !DEFAULT_NAMES.contains(&name)
                && !former.is_some_and(|it| has(it, name))
                && let Some(other) = self.objects_named(new.key, name, "").find(|it| has(it, name))
            {
                let why = format!(
                    "object {} has the name '{name:.200}' already: use that object, or let a client rename or destroy it",
                    other.id
                );
                let error = KmsError::new(ErrorCode::AlreadyExistsException, why);
                return Err(error.about(Reason::NameTaken, &other.id));
            }
        }
        Ok(())
    }
}

impl Object {
    fn take(&mut self, step: Transition, now: Timestamp) -> Result<(), KmsError> {
        match (step, self.state(now)) {
            (Transition::Activate, ObjectState::PreActive) => self.dates.activation = Some(now),
            (Transition::Activate, state) => {
                return Err(refuse(
                    self,
                    &format!("is {}, so it cannot be activated", state.name()),
                ));
            }
            (Transition::Deactivate, _) => {
                self.is_revoked = true;
                self.dates.deactivation =
                    Some(self.dates.deactivation.map_or(now, |date| date.min(now)));
            }
            (Transition::Compromise, _) => self.compromised = self.compromised.or(Some(now)),
        }
        Ok(())
    }

    fn change(
        &mut self,
        change: &ObjectChange,
        by: HistoryId,
        now: Timestamp,
    ) -> Result<(), KmsError> {
        if change.revision.is_some_and(|revision| revision != self.revision) {
            let why = format!("object {} has changed meanwhile: read it again", self.id);
            return Err(KmsError::new(ErrorCode::ConflictException, why));
        }
        let is_in_use = matches!(self.state(now), ObjectState::PreActive | ObjectState::Active);
        let (mut own, new) = (self.dates, change.dates);
        for (own, new) in [
            (&mut own.activation, new.activation),
            (&mut own.process_start, new.process_start),
            (&mut own.protect_stop, new.protect_stop),
            (&mut own.deactivation, new.deactivation),
        ] {
            if new.is_some() && (!is_in_use || own.is_some_and(|date| date <= now)) {
                return Err(refuse(self, "is revoked, or has passed that date already"));
            }
            *own = new.or(*own);
        }
        self.dates = own;
        change.transition.map_or(Ok(()), |step| self.take(step, now))?;
        self.attributes =
            self.attributes.changed(&change.set, &change.removed, change.is_revocation())?;
        let by = by.first_chunk().copied().unwrap_or_default();
        if self.revised_by.0 != by {
            self.revised_by = (by, self.revision);
        }
        (self.changed, self.revision) = (now, self.revision.saturating_add(1));
        Ok(())
    }
}

impl Tx<'_, KeysPart> {
    pub(crate) fn run_object_command(&mut self, command: &ObjectCommand) -> Outcome {
        self.state.version().require(RegionVersion::OBJECTS, "KMIP")?;
        let now = self.date();
        match command {
            ObjectCommand::Create(objects, step) => self.create_objects(objects, *step)?,
            ObjectCommand::Update(key, id, change) => {
                self.state.check_writable(Operation::UpdateObject, *key)?;
                let mut object = Object::clone(self.state.live_object(*key, id)?);
                object.change(change, self.state.history_id(), now)?;
                self.state.check_names(&object)?;
                self.store_object(object);
            }
            ObjectCommand::Destroy(key, id) => {
                self.state.check_writable(Operation::DestroyObject, *key)?;
                let mut object = Object::clone(self.state.live_object(*key, id)?);
                if object.state(now) == ObjectState::Active {
                    return Err(refuse(&object, "is active: revoke it before you destroy it"));
                }
                disable(&mut object.destroy_counts, self.state.history_id());
                self.store_object(Object { destroyed: now, changed: now, ..object });
            }
            ObjectCommand::BringBack(key, id) => {
                self.state.check_writable(Operation::RestoreObject, *key)?;
                let mut object = Object::clone(self.state.stored_object(*key, id)?);
                if !object.is_destroyed() {
                    return Err(refuse(&object, "is not destroyed"));
                }
                self.state.check_names(&object)?;
                object.destroy_counts.values_mut().for_each(|count| count.lifted = count.total);
                self.store_object(Object { changed: now, is_purged_elsewhere: false, ..object });
            }
            ObjectCommand::Purge(key, id, destroyed) => {
                let object = Object::clone(self.state.stored_object(*key, id)?);
                if !object.is_destroyed()
                    || object.destroyed != *destroyed
                    || !self.state.may_purge(&object)
                    || self.state.purge_date(&object) > now
                {
                    return Err(refuse(&object, "is not due for its purge"));
                }
                self.purge_object(object);
            }
            ObjectCommand::Merge(cursor, page) => self.merge_page(cursor, page)?,
            ObjectCommand::RecordUses(uses) => {
                uses.iter().for_each(|it| self.record_object_use(it.key, &it.id, it.at))
            }
            ObjectCommand::AddClient(key, arn, certificate) => {
                self.add_client(*key, arn, certificate)?
            }
            ObjectCommand::RemoveClient(key, arn, fingerprint) => {
                self.remove_client(*key, arn, *fingerprint)?
            }
            ObjectCommand::SetPortCertificate(new, former) => {
                self.set_port_certificate(new, former.as_ref())?
            }
        }
        DONE
    }

    fn create_objects(
        &mut self,
        objects: &[Object],
        step: Option<Transition>,
    ) -> Result<(), KmsError> {
        let (now, mut created) = (self.date(), Vec::<Object>::new());
        for object in objects {
            self.state.check_writable(Operation::CreateObject, object.key)?;
            if self.state.object(object.key, &object.id).is_some()
                || created.iter().any(|it| it.id == object.id)
            {
                let why =
                    format!("key {} has or had an object with the id {}", object.key, object.id);
                return Err(KmsError::new(ErrorCode::AlreadyExistsException, why));
            }
            // The halves of a key pair can share a name, since neither is stored yet.
            self.state.check_names(object)?;
            let mut object = Object { created: now, changed: now, ..object.clone() };
            let is_active = object.state(now) == ObjectState::Active;
            let step = step.filter(|step| *step != Transition::Activate || !is_active);
            step.map_or(Ok(()), |step| object.take(step, now))?;
            created.push(object);
        }
        for object in created {
            self.backups().note_new_material(object.key, object.content.id());
            self.store_object(object);
        }
        Ok(())
    }

    /// Removes the content, and has every node purge it from its files.
    pub(super) fn purge_object(&mut self, object: Object) {
        self.put_object_purge(ObjectPurge(self.state.deletion_count() + 1));
        self.remove_object_use(&object);
        self.store_object(Object {
            content: SealedObject::default(),
            attributes: Attributes::default(),
            ..object
        });
    }

    /// Removes the objects and the clients of a key that is deleted.
    pub(in crate::keys) fn remove_objects_of(&mut self, key: KeyId) {
        for object in self.state.objects_of(key, "").cloned().collect::<Vec<_>>() {
            self.remove_object_use(&object);
            self.remove::<ObjectsTable>(&object);
        }
        for client in self.state.kmip_clients_of(key).cloned().collect::<Vec<_>>() {
            self.remove_kmip_client(&client);
        }
        self.remove_object_cursors(key);
    }
}
