//! DescribeObject and ListObjects.

use std::sync::Arc;

use keyward_api::{
    DescribeObjectRequest, DescribeObjectResponse, ListObjectsRequest, ListObjectsResponse,
    ObjectMetadata, date,
};
use keyward_model::limits::{PAGE_OBJECT_IDS, PAGE_OBJECTS};
use keyward_model::{KeyId, KmsError, Timestamp};
use keyward_raft::NodeEnv;
use keyward_state::{Attributes, Object, ObjectState, State};

use crate::keys::Keys;
use crate::keys::context::CallContext;
use crate::resolve;

const MARKER: char = 'o';
/// A search that may read more objects than this runs off the async threads.
const INLINE_OBJECTS_MAX: usize = 200;

fn metadata(state: &State, object: &Object, now: Timestamp) -> ObjectMetadata {
    let Object { form, dates, .. } = *object;
    ObjectMetadata {
        object_id: object.id.to_string(),
        object_type: form.kind.name().to_owned(),
        state: object.state(now).name().to_owned(),
        algorithm: form.algorithm,
        length: form.length,
        format: form.format,
        data_type: form.data_type,
        usage_mask: form.usage_mask,
        not_extractable: form.is_not_extractable,
        sensitive: form.is_sensitive,
        generated: form.is_generated,
        creation_date: Some(date(object.created)),
        last_change_date: Some(date(object.changed)),
        activation_date: dates.activation.map(date),
        process_start_date: dates.process_start.map(date),
        protect_stop_date: dates.protect_stop.map(date),
        deactivation_date: dates.deactivation.map(date),
        compromise_date: object.compromised.map(date),
        purge_date: object.is_destroyed().then(|| date(state.purge_date(object))),
        attributes: object
            .attributes
            .iter()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        revision: object.revision,
        last_used_date: None,
    }
}

fn matches(r: &ListObjectsRequest, object: &Object, now: Timestamp) -> bool {
    let (form, state) = (object.form, object.state(now));
    // Clients search by name, and fail if they find two objects.
    let is_twin = object.bound_id() != &*object.id;
    !(object.is_purged() || r.ids_only && is_twin)
        && r.state.as_ref().map_or(state != ObjectState::Destroyed, |it| it == state.name())
        && r.object_type.as_ref().is_none_or(|it| it == form.kind.name())
        && r.object_id.as_deref().is_none_or(|it| it == &*object.id)
        && r.algorithm.is_none_or(|it| Some(it) == form.algorithm)
        && r.length.is_none_or(|it| Some(it) == form.length)
        && r.usage_mask.is_none_or(|it| form.usage_mask.unwrap_or(0) & it == it)
        && r.attributes
            .iter()
            .all(|(name, value)| object.attributes.values(name).any(|it| it == value))
}

/// Returns the objects that can match, in the order of their ids.
fn candidates<'a>(
    state: &'a State,
    key: KeyId,
    r: &ListObjectsRequest,
    after: &'a str,
) -> Box<dyn Iterator<Item = &'a Arc<Object>> + 'a> {
    match (&r.object_id, r.attributes.get("Name")) {
        (Some(id), _) => Box::new(state.object(key, id).filter(|it| &*it.id > after).into_iter()),
        (None, Some(name)) => Box::new(state.objects_named(key, name, after)),
        (None, None) => Box::new(state.objects_of(key, after)),
    }
}

fn page(
    state: &State,
    key: KeyId,
    r: &ListObjectsRequest,
    after: &str,
    now: Timestamp,
) -> ListObjectsResponse {
    let is_listed =
        |it: &&Arc<Object>| matches(r, it, now) && !state.awaits_backup(key, &it.content.id());
    let limit = resolve::limit(r.limit, if r.ids_only { PAGE_OBJECT_IDS } else { PAGE_OBJECTS });
    let found = candidates(state, key, r, after).filter(is_listed);
    let mut found = found.skip(r.offset.unwrap_or(0).unsigned_abs() as usize);
    let listed: Vec<_> = found.by_ref().take(limit).collect();
    let next_marker = found.next().and(listed.last()).map(|it| resolve::marker_of(MARKER, &it.id));
    let described = listed.iter().filter(|_| !r.ids_only);
    ListObjectsResponse {
        objects: described.map(|it| metadata(state, it, now)).collect(),
        object_ids: listed.iter().map(|it| it.id.to_string()).collect(),
        truncated: next_marker.is_some(),
        next_marker,
    }
}

impl<E: NodeEnv> Keys<E> {
    pub(crate) async fn describe_object(
        &self,
        ctx: &CallContext<'_>,
        r: &DescribeObjectRequest,
    ) -> Result<DescribeObjectResponse, KmsError> {
        self.check_client_key(ctx)?;
        let object = ctx.state.stored_object(ctx.key()?.key.id, &r.object_id)?;
        self.await_object(ctx, object).await?;
        let mut shown = metadata(ctx.state, object, ctx.object_time());
        self.add_last_use(ctx.state, object.key, &mut shown);
        Ok(DescribeObjectResponse { object: Some(shown) })
    }

    pub(crate) async fn list_objects(
        &self,
        ctx: &CallContext<'_>,
        r: &ListObjectsRequest,
    ) -> Result<ListObjectsResponse, KmsError> {
        self.check_client_key(ctx)?;
        Attributes::new(&r.attributes)?;
        let (key, now) = (ctx.key()?.key.id, ctx.object_time());
        let after: String = resolve::marker(MARKER, r.marker.as_deref())?.unwrap_or_default();
        let is_short = candidates(ctx.state, key, r, &after).nth(INLINE_OBJECTS_MAX).is_none();
        let mut found = if is_short {
            page(ctx.state, key, r, &after, now)
        } else {
            let (state, r) = (ctx.state.clone(), r.clone());
            self.host.env().blocking(move || page(&state, key, &r, &after, now)).await
        };
        found.objects.iter_mut().for_each(|it| self.add_last_use(ctx.state, key, it));
        Ok(found)
    }

    fn add_last_use(&self, state: &State, key: KeyId, shown: &mut ObjectMetadata) {
        let object = state.object(key, &shown.object_id);
        shown.last_used_date = object.and_then(|it| self.last_object_use(state, it)).map(date);
    }

    /// Checks the key's state if the caller is a KMIP client. Other callers can still list the
    /// objects of a disabled key.
    fn check_client_key(&self, ctx: &CallContext<'_>) -> Result<(), KmsError> {
        let permitted = ctx.key()?;
        match ctx.state.kmip_client(&ctx.requester.identity.principal.arn) {
            Some(_) => keyward_api::check_state(
                keyward_api::Operation::OpenObject,
                permitted.key.state,
                permitted.arn.as_str(),
            ),
            None => Ok(()),
        }
    }
}
