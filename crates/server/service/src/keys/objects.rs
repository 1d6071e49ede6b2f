//! The operations on objects. This file changes them, `creation.rs` makes them, `content.rs` uses them,
//! and `listing.rs` shows them. `clients.rs` says who may get them.

mod clients;
mod content;
mod creation;
mod listing;

use std::sync::Arc;

use keyward_api::{
    DestroyObjectRequest, DestroyObjectResponse, RestoreObjectRequest, RestoreObjectResponse,
    UpdateObjectRequest, UpdateObjectResponse, time,
};
use keyward_model::{KmsError, Origin, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{
    Attributes, Key, Object, ObjectChange, ObjectCommand, ObjectDates, ObjectState, Transition,
};

use super::Keys;
use super::context::CallContext;

impl CallContext<'_> {
    /// Returns the key of the request, if it can have objects.
    fn key_for_objects(&self) -> Result<&Key, KmsError> {
        let permitted = self.key()?;
        let key = &*permitted.key;
        let why = if !key.key_type.is_symmetric_encryption() {
            "is no symmetric encryption key"
        } else if key.key_type.origin != Origin::Generated || self.state.is_aws_managed(key) {
            "is imported, in a custom key store, or managed by a service"
        } else {
            return Ok(key);
        };
        Err(KmsError::unsupported(format!(
            "{} cannot have objects, because it {why}: use a key from `keyward key create`, with no other option than --multi-region",
            permitted.arn.as_str()
        )))
    }

    /// Returns the date that decides the state of an object. This node's clock can be a little behind the
    /// leader's, and an object that was just activated must be active.
    fn object_time(&self) -> Timestamp {
        self.requester.now.max(self.state.date())
    }
}

/// Converts the dates of a request, in the order of [`ObjectDates`].
fn dates(all: [&Option<prost_types::Timestamp>; 4]) -> ObjectDates {
    let [activation, process_start, protect_stop, deactivation] =
        all.map(|it| it.as_ref().map(time));
    ObjectDates { activation, process_start, protect_stop, deactivation }
}

fn transition(state: Option<&str>) -> Result<Option<Transition>, KmsError> {
    let Some(name) = state else { return Ok(None) };
    Ok(Some(match ObjectState::named(name) {
        Some(ObjectState::Active) => Transition::Activate,
        Some(ObjectState::Deactivated) => Transition::Deactivate,
        Some(ObjectState::Compromised) => Transition::Compromise,
        _ => return Err(KmsError::validation("State must be Active, Deactivated or Compromised")),
    }))
}

impl<E: NodeEnv> Keys<E> {
    /// Waits until the backup rule lets anybody learn of an object.
    async fn await_object(&self, ctx: &CallContext<'_>, object: &Object) -> Result<(), KmsError> {
        match ctx.state.awaits_backup(object.key, &object.content.id()) {
            true => {
                Box::pin(self.host.await_material(ctx.deadline, object.key, object.content.id()))
                    .await
            }
            false => Ok(()),
        }
    }

    async fn change_objects(
        &self,
        ctx: &CallContext<'_>,
        command: ObjectCommand,
    ) -> Result<(), KmsError> {
        self.host.change(ctx.deadline, command.into()).await.map(drop)
    }

    pub(crate) async fn update_object(
        &self,
        ctx: &CallContext<'_>,
        r: &UpdateObjectRequest,
    ) -> Result<UpdateObjectResponse, KmsError> {
        let bytes_max = keyward_model::limits::OBJECT_ATTRIBUTE_BYTES_MAX;
        if r.removed_attributes.iter().map(String::len).sum::<usize>() > bytes_max {
            return Err(KmsError::validation(format!(
                "RemovedAttributes has over {bytes_max} bytes"
            )));
        }
        let change = ObjectChange {
            revision: r.revision,
            transition: transition(r.state.as_deref())?,
            dates: dates([
                &r.activation_date,
                &r.process_start_date,
                &r.protect_stop_date,
                &r.deactivation_date,
            ]),
            set: Attributes::new(&r.attributes)?,
            removed: r.removed_attributes.clone(),
        };
        let command = ObjectCommand::Update(ctx.key()?.key.id, Arc::from(&*r.object_id), change);
        self.change_objects(ctx, command).await.map(|()| UpdateObjectResponse {})
    }

    pub(crate) async fn destroy_object(
        &self,
        ctx: &CallContext<'_>,
        r: &DestroyObjectRequest,
    ) -> Result<DestroyObjectResponse, KmsError> {
        let command = ObjectCommand::Destroy(ctx.key()?.key.id, Arc::from(&*r.object_id));
        self.change_objects(ctx, command).await.map(|()| DestroyObjectResponse {})
    }

    pub(crate) async fn restore_object(
        &self,
        ctx: &CallContext<'_>,
        r: &RestoreObjectRequest,
    ) -> Result<RestoreObjectResponse, KmsError> {
        let command = ObjectCommand::BringBack(ctx.key()?.key.id, Arc::from(&*r.object_id));
        self.change_objects(ctx, command).await.map(|()| RestoreObjectResponse {})
    }
}
