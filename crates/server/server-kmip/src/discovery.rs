//! DiscoverVersions and Query.

use keyward_kmip::object::TYPES;
use keyward_kmip::{Fields, Item, KmipError, Operation, Tag, Value, Version};

use crate::session::{Payload, Session};

const QUERY_OPERATIONS: i32 = 1;
const QUERY_OBJECTS: i32 = 2;
const QUERY_SERVER_INFORMATION: i32 = 3;

impl Session {
    pub(crate) fn discover_versions(&self, payload: Fields<'_>) -> Payload {
        self.check_caller()?;
        let offered = payload.all(Tag::PROTOCOL_VERSION).map(|it| Version::read(it?));
        let offered = offered.collect::<Result<Vec<_>, KmipError>>()?;
        let own = (0..=Version::LATEST.0).rev().map(Version);
        Ok(own
            .filter(|it| offered.is_empty() || offered.contains(&Some(*it)))
            .map(Version::item)
            .collect())
    }

    /// Answers other questions with nothing, which means that the server has none of these things.
    pub(crate) fn query(&self, payload: Fields<'_>) -> Payload {
        self.check_caller()?;
        let asked = payload.all(Tag::QUERY_FUNCTION).collect::<Result<Vec<i32>, _>>()?;
        let mut items = Vec::new();
        if asked.contains(&QUERY_OPERATIONS) {
            items.extend(
                Operation::all_of(self.version)
                    .map(|it| Item(Tag::OPERATION, Value::Enumeration(it as i32))),
            );
        }
        if asked.contains(&QUERY_OBJECTS) {
            items.extend(TYPES.map(|it| Item(Tag::OBJECT_TYPE, Value::Enumeration(it.0))));
        }
        if asked.contains(&QUERY_SERVER_INFORMATION) {
            items.extend([
                Item(Tag::VENDOR_IDENTIFICATION, Value::text("Keyward")),
                Item::structure(Tag::SERVER_INFORMATION, []),
            ]);
        }
        Ok(items)
    }
}
