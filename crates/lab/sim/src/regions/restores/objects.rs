//! The calls of KMIP's clients, and what the operator of `--restores` expects of their objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use keyward_api::{
    AddKmipClientRequest, CreateObjectRequest, DescribeObjectRequest, DestroyObjectRequest,
    OpenObjectRequest, Request, Response, RestoreObjectRequest, UpdateObjectRequest,
};
use keyward_authority::{Issuer, fingerprint, requested_key};
use keyward_model::{ErrorCode, KeyId, Timestamp};
use keyward_service::Caller;

use super::{Operator, REGIONS, TIMEOUT};
use crate::cluster::fixed_signing_request;
use crate::regions::Regions;

/// The most objects of a run. With few, steps meet more often.
const OBJECTS_MAX: usize = 8;

/// An object. Its content follows from its id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Object {
    pub key: KeyId,
    pub id: String,
}

impl Object {
    pub fn content(&self) -> Vec<u8> {
        format!("the content of {}", self.id).into_bytes()
    }

    fn names(&self) -> (String, String) {
        (self.key.to_string(), self.id.clone())
    }
}

/// What callers have seen of objects in one Region.
#[derive(Clone, Debug, Default)]
pub(super) struct SeenObjects {
    pub created: BTreeSet<Object>,
    pub revoked: BTreeSet<Object>,
    brought_back: BTreeSet<Object>,
}

impl SeenObjects {
    pub fn merge(&mut self, other: Self) {
        self.created.extend(other.created);
        self.revoked.extend(other.revoked);
        self.brought_back.extend(other.brought_back);
    }
}

impl Regions {
    /// Returns a number that no earlier call of this has returned.
    fn new_number(&self) -> u64 {
        let mut model = self.model.lock();
        model.counters.calls += 1;
        model.counters.calls
    }

    pub(super) async fn create_object(&self, at: usize, key: KeyId) -> Option<Object> {
        let object = Object { key, id: format!("object-{}", self.new_number()) };
        let ((key_id, object_id), object_type) = (object.names(), "SecretData".to_owned());
        let mut request = CreateObjectRequest::default();
        (request.key_id, request.object_id, request.object_type) = (key_id, object_id, object_type);
        request.content = object.content();
        self.succeeds(at, request).await?;
        self.model.lock().counters.objects += 1;
        Some(object)
    }

    /// Calls as a new client of the key, because a return may have lost or disabled each earlier one.
    async fn call_as_client(
        &self,
        at: usize,
        key: KeyId,
        request: impl Into<Request>,
    ) -> Option<Response> {
        let port = self.clusters[at].operate(self.some_node(at)?, |kms| async move {
            kms.certificates.open_kmip_certificate(&[]).await.map(drop)
        });
        port.await.ok()?;
        let add = AddKmipClientRequest {
            key_id: key.to_string(),
            client_name: format!("client-{}", self.new_number()),
            public_key: requested_key(&fixed_signing_request().ok()?).ok()?,
            ..Default::default()
        };
        let Response::AddKmipClient(added) = &self.succeeds(at, add).await? else { return None };
        let (arn, serial) =
            (added.client.as_ref()?.arn.parse().ok()?, fingerprint(&added.certificate));
        let client =
            Arc::new(Caller::new(arn, serial.to_vec(), Timestamp(i64::MAX), Issuer::Registered));
        self.call_region_as(&client, at, request.into(), TIMEOUT).await?.ok()
    }

    pub(super) async fn revoke_object(&self, at: usize, object: &Object) -> bool {
        let ((key_id, object_id), state) = (object.names(), Some("Compromised".to_owned()));
        let request = UpdateObjectRequest { key_id, object_id, state, ..Default::default() };
        self.call_as_client(at, object.key, request).await.is_some()
    }

    pub(super) async fn opens_object(&self, at: usize, object: &Object) -> bool {
        let (key_id, object_id) = object.names();
        let request = OpenObjectRequest { key_id, object_id, ..Default::default() };
        let opened = self.call_as_client(at, object.key, request).await;
        matches!(&opened, Some(Response::OpenObject(it)) if it.content == object.content())
    }

    /// Returns the state of an object. A purged one counts as destroyed, and so does one that has never arrived.
    async fn object_state(&self, at: usize, object: &Object) -> Option<String> {
        let (key_id, object_id) = object.names();
        let request = DescribeObjectRequest { key_id, object_id };
        match &self.call_region(at, request.into(), TIMEOUT).await? {
            Ok(Response::DescribeObject(it)) => it.object.as_ref().map(|it| it.state.clone()),
            Err(error) if error.code == ErrorCode::NotFoundException => {
                Some("Destroyed".to_owned())
            }
            _ => None,
        }
    }

    fn has_key(&self, at: usize, key: KeyId) -> bool {
        self.leaders_state(at).is_some_and(|state| state.key(&key).is_some())
    }
}

impl Operator {
    /// Creates, revokes, destroys or brings back an object. None is destroyed twice.
    pub(super) async fn change_object(&mut self) -> String {
        let (regions, count) = (Arc::clone(&self.regions), self.oracle.objects.len());
        let known = (count > 0).then(|| self.oracle.objects[self.rng.index(count)].clone());
        let known = known.filter(|_| count == OBJECTS_MAX || self.rng.permille(600));
        let key = known.as_ref().map_or_else(|| self.rng.pick(&self.oracle.keys), |it| it.key);
        // After a promotion, two Regions can both believe that they have the primary key.
        let at =
            self.home_of(key).filter(|_| self.rng.permille(700)).unwrap_or(self.rng.index(REGIONS));
        let (name, seen) = (regions.name(at), &mut self.oracle.seen[at].objects);
        let Some(object) = known else {
            let created = regions.create_object(at, key).await;
            seen.created.extend(created.clone());
            self.oracle.objects.extend(created.clone());
            return format!("{name} creates {created:?}");
        };
        let (key_id, object_id) = object.names();
        if self.oracle.destroyed.contains(&object) && self.rng.permille(700) {
            let is_done =
                regions.succeeds(at, RestoreObjectRequest { key_id, object_id }).await.is_some();
            seen.brought_back.extend(is_done.then(|| object.clone()));
            format!("{name} brings back {object:?}: {is_done}")
        } else if self.rng.permille(500) && self.oracle.destroyed.insert(object.clone()) {
            let done =
                regions.call_as_client(at, key, DestroyObjectRequest { key_id, object_id }).await;
            format!("{name} destroys {object:?}: {}", done.is_some())
        } else {
            let is_done = regions.revoke_object(at, &object).await;
            seen.revoked.extend(is_done.then(|| object.clone()));
            format!("{name} revokes {object:?}: {is_done}")
        }
    }

    /// Notes which objects and revocations have arrived in a Region.
    pub(super) async fn look_at_objects(&mut self, at: usize) -> Result<(), String> {
        for object in &self.oracle.objects {
            let seen = &mut self.oracle.seen[at].objects;
            match self.regions.object_state(at, object).await.as_deref() {
                None | Some("Destroyed") => continue,
                Some("Compromised") => drop(seen.revoked.insert(object.clone())),
                Some(_) if seen.revoked.contains(object) => {
                    return Err(format!(
                        "A REVOCATION IS UNDONE: {object:?} in {}",
                        self.regions.name(at)
                    ));
                }
                Some(_) => {}
            }
            seen.created.insert(object.clone());
        }
        Ok(())
    }

    pub(super) async fn differences_in_objects(&self) -> Vec<String> {
        let mut differences = Vec::new();
        for object in &self.oracle.objects {
            let mut states = Vec::new();
            for at in (0..REGIONS).filter(|at| self.regions.has_key(*at, object.key)) {
                // A key that has returned closed shows nothing until the end of the run.
                states.extend(self.regions.object_state(at, object).await);
            }
            if states.iter().any(|state| *state != states[0]) {
                differences.push(format!("{object:?} is {states:?}"));
            }
        }
        differences
    }

    /// Checks that each Region with the key opens what any Region's present state has seen, unless it was destroyed
    /// and no such state has brought it back.
    pub(super) async fn check_objects(&self) -> Result<(), String> {
        let seen = || self.oracle.seen.iter().map(|it| &it.objects);
        for object in &self.oracle.objects {
            let is_kept = match self.oracle.destroyed.contains(object) {
                true => seen().any(|it| it.brought_back.contains(object)),
                false => seen().any(|it| it.created.contains(object)),
            };
            let is_wanted = is_kept && !self.oracle.given_up.contains(&object.key);
            for at in (0..REGIONS).filter(|at| is_wanted && self.regions.has_key(*at, object.key)) {
                if !self.regions.opens_object(at, object).await {
                    return Err(format!(
                        "AN OBJECT IS LOST: {object:?} in {}",
                        self.regions.name(at)
                    ));
                }
                self.regions.model.lock().counters.objects_opened += 1;
            }
        }
        Ok(())
    }
}
