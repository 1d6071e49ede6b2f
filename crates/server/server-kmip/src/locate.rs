//! Locate.

use keyward_api::{ListObjectsRequest, ListObjectsResponse};
use keyward_kmip::ResultReason::{FeatureNotSupported, InvalidField, ResponseTooLarge};
use keyward_kmip::object::{state_name, type_name};
use keyward_kmip::{Attribute, AttributeKind, Fields, KmipError, Tag};

use crate::session::{Payload, Session, id_item};

/// The most identifiers in a response, and in one call.
const FOUND_MAX: usize = 100_000;
const PAGE: usize = 10_000;
/// The bit of a Storage Status Mask for objects that are not archived.
const ONLINE: i32 = 1;

/// Returns the search, or `None` if no object can match.
fn search(payload: Fields<'_>) -> Result<Option<ListObjectsRequest>, KmipError> {
    payload.refuse(Tag::OBJECT_GROUP_MEMBER, FeatureNotSupported)?;
    let mut r = ListObjectsRequest {
        ids_only: true,
        offset: payload.get(Tag::OFFSET_ITEMS)?,
        ..Default::default()
    };
    let mut can_match = payload
        .get::<i32>(Tag::STORAGE_STATUS_MASK)?
        .is_none_or(|mask| mask == 0 || mask & ONLINE != 0);
    /// Sets a filter. An object has only one value, so two different ones match nothing.
    fn only<T: PartialEq>(filter: &mut Option<T>, value: Option<T>) -> bool {
        let former = std::mem::replace(filter, value);
        filter.is_some() && (former.is_none() || former == *filter)
    }
    for it in Attribute::read_all(payload)? {
        can_match &= match (&*it.name, AttributeKind::of(&it.name)) {
            ("Unique Identifier", _) => {
                only(&mut r.object_id, Some(it.value_as::<&str>()?.to_owned()))
            }
            ("Object Type", _) => {
                only(&mut r.object_type, type_name(it.value_as()?).map(str::to_owned))
            }
            ("State", _) => only(&mut r.state, state_name(it.value_as()?).map(str::to_owned)),
            ("Cryptographic Algorithm", _) => only(&mut r.algorithm, Some(it.value_as()?)),
            ("Cryptographic Length", _) => only(&mut r.length, Some(it.value_as()?)),
            ("Cryptographic Usage Mask", _) => {
                *r.usage_mask.get_or_insert(0) |= it.value_as::<i32>()?;
                true
            }
            (_, AttributeKind::Single | AttributeKind::Multiple) => {
                it.add_to(&mut r.attributes);
                true
            }
            (name, _) => {
                return Err(
                    FeatureNotSupported.because(format!("Locate cannot search by {name}: omit it"))
                );
            }
        };
    }
    Ok(can_match.then_some(r))
}

impl Session {
    pub(crate) async fn locate(&mut self, payload: Fields<'_>) -> Payload {
        let wanted = match payload.get::<i32>(Tag::MAXIMUM_ITEMS)? {
            Some(..0) => return Err(InvalidField.because("Maximum Items is negative")),
            // MySQL would take an empty answer for an empty keyring, so 0 is no limit.
            None | Some(0) => usize::MAX,
            Some(most) => most as usize,
        };
        let (mut next, mut ids, mut bytes) = (search(payload)?, Vec::new(), 0);
        if next.is_none() {
            self.check_caller()?;
        }
        while let Some(search) = next.take().filter(|_| ids.len() < wanted) {
            if ids.len() >= FOUND_MAX {
                return Err(ResponseTooLarge.because(format!(
                    "over {FOUND_MAX} objects match: use Maximum Items and Offset Items"
                )));
            }
            let limit = Some(PAGE.min(wanted - ids.len()) as i32);
            let page: ListObjectsResponse = self
                .call(ListObjectsRequest { key_id: self.key_id(), limit, ..search.clone() })
                .await?;
            // The next page can wait for a quota.
            bytes += page.object_ids.iter().map(String::len).sum::<usize>();
            self.reserve(bytes)?;
            ids.extend(page.object_ids);
            next = page.next_marker.map(|marker| ListObjectsRequest {
                marker: Some(marker),
                offset: None,
                ..search
            });
        }
        self.placeholder = ids.first().filter(|_| ids.len() == 1).cloned();
        Ok(ids.into_iter().map(id_item).collect())
    }
}
