//! The operations that read and change attributes.

use std::collections::BTreeSet;

use keyward_api::objects::FORMAT_RAW;
use keyward_api::{
    DescribeObjectRequest, DescribeObjectResponse, ObjectMetadata, OpenObjectRequest,
    OpenObjectResponse, UpdateObjectRequest, UpdateObjectResponse,
};
use keyward_env::{Env, RealEnv};
use keyward_kmip::ResultReason::{IllegalOperation, InvalidField, ItemNotFound, PermissionDenied};
use keyward_kmip::object::attributes_of;
use keyward_kmip::{
    Attribute, AttributeKind, Fields, Item, KmipError, Operation, Tag, Value, Version,
};
use keyward_model::ErrorCode;

use crate::session::{Payload, Session, id_item};

const DIGEST: &str = "Digest";
const SHA_256: i32 = 6;

/// Returns the instance that an operation adds, replaces or removes, given those that the object has.
fn target(
    operation: Operation,
    payload: Fields<'_>,
    present: Vec<Attribute>,
) -> Result<Attribute, KmipError> {
    let is_deletion = operation == Operation::DeleteAttribute;
    let given =
        (!is_deletion).then(|| Attribute::read(payload.need(Tag::ATTRIBUTE)?)).transpose()?;
    given.iter().try_for_each(Attribute::check_supported)?;
    let (name, index) = match &given {
        Some(given) => (&*given.name, given.index),
        None => Attribute::read_name(payload)?,
    };
    let kind = AttributeKind::of(name);
    if matches!(kind, AttributeKind::OfServer | AttributeKind::Fixed)
        || (kind == AttributeKind::Date && is_deletion)
    {
        return Err(PermissionDenied.because(format!(
            "a client cannot change or delete the attribute {name} in this way"
        )));
    }
    let mut instances = Vec::from_iter(present.into_iter().filter(|it| it.name == name));
    let (last, at) = (
        instances.iter().map(|it| it.index).max(),
        instances.iter().position(|it| it.index == index),
    );
    let missing = format!("the object has no attribute {name} with the index {index}");
    match (given, at) {
        (Some(given), _) if operation == Operation::AddAttribute => match last {
            Some(_) if kind != AttributeKind::Multiple => Err(IllegalOperation.because(format!(
                "the object has the attribute {} already: modify it",
                given.name
            ))),
            _ => Ok(Attribute { index: last.map_or(0, |it| it.saturating_add(1)), ..given }),
        },
        (Some(given), Some(_)) => Ok(given),
        (None, Some(at)) => Ok(instances.swap_remove(at)),
        (Some(_), None) if last.is_none() => Err(InvalidField.because(missing)),
        (_, None) => Err(ItemNotFound.because(missing)),
    }
}

impl Session {
    /// Returns an object that is not destroyed.
    pub(crate) async fn describe(&self, id: &str) -> Result<ObjectMetadata, KmipError> {
        let request = DescribeObjectRequest { key_id: self.key_id(), object_id: id.to_owned() };
        let object = self
            .call::<DescribeObjectResponse>(request)
            .await?
            .object
            .filter(|it| it.purge_date.is_none());
        let destroyed = || {
            ItemNotFound.because(format!("object {id} was destroyed: `keyward kmip restore` brings it back until it is purged"))
        };
        object.ok_or_else(|| KmipError { code: Some(ErrorCode::NotFoundException), ..destroyed() })
    }

    async fn visible_attributes(&self, id: &str) -> Result<Vec<Attribute>, KmipError> {
        let mut all = attributes_of(&self.describe(id).await?);
        all.retain(|it| it.is_in(self.version));
        Ok(all)
    }

    async fn digest(&self, id: &str) -> Result<Attribute, KmipError> {
        let request = OpenObjectRequest {
            key_id: self.key_id(),
            object_id: id.to_owned(),
            digest_only: true,
        };
        let opened: OpenObjectResponse = self.call(request).await?;
        let mut fields = vec![
            Item(Tag::HASHING_ALGORITHM, Value::Enumeration(SHA_256)),
            Item(Tag::DIGEST_VALUE, Value::bytes(opened.content)),
        ];
        if self.version >= Version(1) {
            fields.push(Item(
                Tag::KEY_FORMAT_TYPE,
                Value::Enumeration(opened.format.unwrap_or(FORMAT_RAW)),
            ));
        }
        Ok(Attribute::new(DIGEST, Value::Structure(fields)))
    }

    pub(crate) async fn get_attributes(&self, payload: Fields<'_>) -> Payload {
        let (id, names) = (
            self.object_id(payload)?,
            payload.all(Tag::ATTRIBUTE_NAME).collect::<Result<Vec<&str>, _>>()?,
        );
        let mut all = self.visible_attributes(&id).await?;
        if names.is_empty() || names.contains(&DIGEST) {
            match self.digest(&id).await {
                Err(error)
                    if names.is_empty() && error.code == Some(ErrorCode::AccessDeniedException) => {
                }
                digest => all.push(digest?),
            }
        }
        all.retain(|it| names.is_empty() || names.contains(&&*it.name));
        all.sort_by_cached_key(|it| (names.iter().position(|name| *name == it.name), it.index));
        Ok([id_item(id)].into_iter().chain(all.into_iter().map(Attribute::item)).collect())
    }

    pub(crate) async fn get_attribute_list(&self, payload: Fields<'_>) -> Payload {
        let id = self.object_id(payload)?;
        let all = self.visible_attributes(&id).await?;
        let names =
            BTreeSet::from_iter(all.into_iter().map(|it| it.name).chain([DIGEST.to_owned()]));
        Ok([id_item(id)]
            .into_iter()
            .chain(names.into_iter().map(|it| Item(Tag::ATTRIBUTE_NAME, Value::Text(it))))
            .collect())
    }

    /// Serves AddAttribute, ModifyAttribute and DeleteAttribute. It begins again if another client was faster.
    pub(crate) async fn change_attribute(
        &self,
        operation: Operation,
        payload: Fields<'_>,
    ) -> Payload {
        let id = self.object_id(payload)?;
        loop {
            let object = self.describe(&id).await?;
            let it = target(operation, payload, attributes_of(&object))?;
            let mut r = UpdateObjectRequest {
                key_id: self.key_id(),
                object_id: id.clone(),
                revision: Some(object.revision),
                ..Default::default()
            };
            match &*it.name {
                name if operation == Operation::DeleteAttribute => {
                    r.removed_attributes.push(Attribute::stored_name(name, it.index))
                }
                "Activation Date" => r.activation_date = Some(it.value_as()?),
                "Process Start Date" => r.process_start_date = Some(it.value_as()?),
                "Protect Stop Date" => r.protect_stop_date = Some(it.value_as()?),
                "Deactivation Date" => r.deactivation_date = Some(it.value_as()?),
                _ => r.attributes.extend([it.stored()]),
            }
            match self.call::<UpdateObjectResponse>(r).await {
                Err(error)
                    if error.code == Some(ErrorCode::ConflictException)
                        && RealEnv.boot_now() < self.deadline => {}
                result => return result.map(|_| vec![id_item(id), it.item()]),
            }
        }
    }
}
