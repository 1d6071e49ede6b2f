//! Merges the objects of the sources into the backup, and keeps the removals of their clients.

use std::sync::Arc;

use keyward_model::RegionVersion;

use super::keys::{LossCause, MergedKeys};
use super::revocations::EndedAccess;
use super::timeline::{Timeline, continues};
use crate::keys::{ClientCertificate, Object, PortCertificate};
use crate::state::State;
use crate::tx::Tx;

/// Returns an object of `state` with the destructions of other histories taken back, if it must outlast them.
///
/// The history that is restored loses no content to a purge in another one, which nobody could take back. And no
/// history loses an object that it has used after its destruction elsewhere.
fn spared(timeline: &Timeline<'_>, state: &State, object: &Object) -> Option<Object> {
    if object.is_destroyed() {
        return None;
    }
    let rows = timeline.states.iter().filter_map(|it| Some((*it, it.row_of(object).ok()?)));
    let destroyed = Vec::from_iter(rows.filter(|(_, row)| row.is_destroyed()));
    if destroyed.is_empty() || destroyed.iter().any(|(other, _)| other.succeeds(state)) {
        return None;
    }
    let is_restored = std::ptr::eq(state, timeline.backup) || continues(state, timeline.backup);
    let is_purged = destroyed.iter().any(|(_, row)| row.is_purged());
    let last_use = state.object_use(object);
    let is_used = destroyed.iter().all(|(_, row)| last_use > Some(row.destroyed));
    if !(is_used || is_restored && is_purged) {
        return None;
    }
    let mut spared = object.clone();
    destroyed.iter().for_each(|(_, row)| spared.lift_destructions_of(row));
    // Otherwise a person has brought it back already.
    (spared != *object).then_some(spared)
}

impl Tx<'_, State> {
    /// The keys must be merged already.
    pub(super) fn merge_objects(&mut self, timeline: &Timeline<'_>, report: &mut MergedKeys) {
        for state in &timeline.states {
            for object in state.objects().filter_map(|it| spared(timeline, state, it)) {
                let own = self.state.row_of(&object).ok();
                let is_known = own.is_some_and(|own| own.destroy_counts == object.destroy_counts);
                if !is_known && self.obstacle(&object, report).is_ok() {
                    let new = self.keys().merge_object(&object, state.date());
                    report.objects.extend(new.map(|id| (object.key, id)));
                    report.spared_objects.insert((object.key, object.id));
                }
            }
        }
        for (object, date) in
            timeline.states.iter().flat_map(|it| it.objects().map(|object| (object, it.date())))
        {
            if self.state.object(object.key, &object.id).is_some_and(|own| Arc::ptr_eq(own, object))
            {
                continue;
            }
            match self.obstacle(object, report) {
                Ok(()) => {
                    let new = self.keys().merge_object(object, date);
                    report.objects.extend(new.map(|id| (object.key, id)));
                }
                Err(Some(cause)) if !object.is_purged() => {
                    report.lost_objects.insert((object.key, Arc::clone(&object.id)), cause);
                }
                Err(_) => {}
            }
        }
        // An object that is in use must not look unused.
        for state in &timeline.states {
            for (object, at) in state.objects().filter_map(|it| Some((it, state.object_use(it)?))) {
                self.keys().record_object_use(object.key, &object.id, at);
            }
        }
    }

    /// Fails with the cause if the object cannot be restored. The cause is `None` if its key was
    /// deleted.
    fn obstacle(&self, object: &Object, report: &MergedKeys) -> Result<(), Option<LossCause>> {
        match self.state.key(&object.key) {
            Some(key) if key.account != object.account => Err(Some(LossCause::Unopened)),
            Some(_) if self.state.version() < RegionVersion::OBJECTS => {
                Err(Some(LossCause::LaterVersion))
            }
            Some(_) => Ok(()),
            None => Err(report.lost_keys.get(&object.key).copied()),
        }
    }

    /// Removes the clients and the certificates that `later` has removed. As with principals, none that it has
    /// added is taken over.
    pub(super) fn keep_clients_removed(&mut self, later: &State, ended: &mut EndedAccess) {
        let backup = self.state.clone();
        for known in backup.kmip_clients() {
            let row = later.kmip_client(&known.arn).filter(|it| it.created == known.created);
            if row.is_none() && later.has_seen(&backup, known.created) {
                ended.principals.insert(known.arn.clone());
                self.keys().remove_kmip_client(known);
                continue;
            }
            let stays = |own: &ClientCertificate| {
                row.is_some_and(|it| {
                    it.certificates.iter().any(|it| it.fingerprint == own.fingerprint)
                }) || !later.has_seen(&backup, own.added)
            };
            let removed = known.certificates.iter().filter(|own| !stays(own));
            ended
                .certificates
                .extend(removed.map(|own| (known.arn.clone(), own.fingerprint.to_vec())));
            self.keys().keep_certificates(known, stays);
        }
    }

    /// Takes the newest certificate of the port, which its clients know, if the restored Region can open its keys.
    pub(super) fn keep_port_certificate(&mut self, newest: &State) {
        let Some(row) = newest.port_certificate().filter(|it| self.fits_version(*it)) else {
            return;
        };
        let is_open = |key: &crate::SealedToken| {
            let domain_key = key.domain_key_id().and_then(|id| self.state.domain_keys.get(&id));
            domain_key.is_some_and(|it| !self.state.is_pending_domain_key(it))
        };
        if self.state.port_certificate() != Some(row)
            && is_open(&row.private_key)
            && is_open(&row.authority_key)
        {
            self.keys().put_port_certificate(PortCertificate::clone(row));
        }
    }
}
