//! The headers and batches around operations (KMIP 1.4, sections 6 and 7).

use crate::ResultReason::{FeatureNotSupported, InvalidField, InvalidMessage};
use crate::{Fields, Item, KmipError, ResultReason, Tag, Value};

/// The most operations in one message.
const BATCH_MAX: usize = 64;
const SUCCESS: i32 = 0;
const OPERATION_FAILED: i32 = 1;

/// A KMIP protocol version 1.x, represented by its minor number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub i32);

impl Version {
    /// The latest version that Keyward speaks.
    pub const LATEST: Self = Self(4);

    /// Reads a Protocol Version. Returns `None` if it is no version 1.
    pub fn read(fields: Fields<'_>) -> Result<Option<Self>, KmipError> {
        let major: i32 = fields.need(Tag::PROTOCOL_VERSION_MAJOR)?;
        let minor: i32 = fields.need(Tag::PROTOCOL_VERSION_MINOR)?;
        Ok((major == 1 && minor >= 0).then_some(Self(minor)))
    }

    /// Returns the version in which to answer a message, however malformed its rest is.
    #[must_use]
    pub fn for_answer_to(message: &Item) -> Self {
        let read = || {
            let message: Fields<'_> =
                Fields(std::slice::from_ref(message)).need(Tag::REQUEST_MESSAGE)?;
            Self::read(
                message.need::<Fields<'_>>(Tag::REQUEST_HEADER)?.need(Tag::PROTOCOL_VERSION)?,
            )
        };
        read().ok().flatten().map_or(Self::LATEST, |it| it.min(Self::LATEST))
    }

    /// Returns its Protocol Version.
    #[must_use]
    pub fn item(self) -> Item {
        let numbers = [(Tag::PROTOCOL_VERSION_MAJOR, 1), (Tag::PROTOCOL_VERSION_MINOR, self.0)];
        Item::structure(
            Tag::PROTOCOL_VERSION,
            numbers.map(|(tag, it)| Item(tag, Value::Integer(it))),
        )
    }
}

/// The operations that Keyward serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are the standard's names")]
pub enum Operation {
    Create = 0x01,
    CreateKeyPair = 0x02,
    Register = 0x03,
    Locate = 0x08,
    Get = 0x0a,
    GetAttributes = 0x0b,
    GetAttributeList = 0x0c,
    AddAttribute = 0x0d,
    ModifyAttribute = 0x0e,
    DeleteAttribute = 0x0f,
    Activate = 0x12,
    Revoke = 0x13,
    Destroy = 0x14,
    Query = 0x18,
    DiscoverVersions = 0x1e,
    Encrypt = 0x1f,
    Decrypt = 0x20,
}

impl Operation {
    /// Returns the operations that a version has.
    pub fn all_of(version: Version) -> impl Iterator<Item = Self> {
        let all = [
            Self::Create,
            Self::CreateKeyPair,
            Self::Register,
            Self::Locate,
            Self::Get,
            Self::GetAttributes,
            Self::GetAttributeList,
            Self::AddAttribute,
            Self::ModifyAttribute,
            Self::DeleteAttribute,
            Self::Activate,
            Self::Revoke,
            Self::Destroy,
            Self::Query,
            Self::DiscoverVersions,
            Self::Encrypt,
            Self::Decrypt,
        ];
        all.into_iter().filter(move |it| match it {
            Self::DiscoverVersions => version >= Version(1),
            Self::Encrypt | Self::Decrypt => version >= Version(2),
            _ => true,
        })
    }
}

/// One operation of a request.
pub struct BatchItem<'a> {
    number: i32,
    id: Option<&'a Value>,
    fields: Fields<'a>,
}

impl<'a> BatchItem<'a> {
    /// Returns the operation and its payload. Like other servers, this accepts an operation in a
    /// version that lacks it.
    pub fn operation(&self) -> Result<(Operation, Fields<'a>), KmipError> {
        let operation = Operation::all_of(Version::LATEST).find(|it| *it as i32 == self.number);
        let operation = operation.ok_or_else(|| {
            let why = format!(
                "Keyward does not serve operation {:#x}: Query lists its operations",
                self.number
            );
            ResultReason::OperationNotSupported.because(why)
        })?;
        for extension in self.fields.all::<Fields<'_>>(Tag::MESSAGE_EXTENSION) {
            if extension?.need(Tag::CRITICALITY_INDICATOR)? {
                return Err(FeatureNotSupported
                    .because("Keyward knows no message extension, and this one is critical"));
            }
        }
        Ok((operation, self.fields.need(Tag::REQUEST_PAYLOAD)?))
    }
}

/// A request whose header is valid.
pub struct RequestMessage<'a> {
    /// The most bytes that the client accepts in the response.
    pub response_bytes_max: Option<usize>,
    /// Whether the operations after a failed one are served.
    pub continues: bool,
    /// The operations, in their order.
    pub batch: Vec<BatchItem<'a>>,
}

impl<'a> RequestMessage<'a> {
    /// Reads a Request Message.
    pub fn read(message: &'a Item) -> Result<Self, KmipError> {
        let message: Fields<'_> =
            Fields(std::slice::from_ref(message)).need(Tag::REQUEST_MESSAGE)?;
        let header: Fields<'_> = message.need(Tag::REQUEST_HEADER)?;
        if Version::read(header.need(Tag::PROTOCOL_VERSION)?)?.is_none() {
            return Err(InvalidMessage
                .because("Keyward speaks KMIP 1.0 to 1.4: choose one of these versions"));
        }
        let read = |fields: Result<Fields<'a>, KmipError>| {
            let fields = fields?;
            Ok(BatchItem {
                number: fields.need(Tag::OPERATION)?,
                id: fields.get(Tag::UNIQUE_BATCH_ITEM_ID)?,
                fields,
            })
        };
        let batch =
            message.all(Tag::BATCH_ITEM).map(read).collect::<Result<Vec<_>, KmipError>>()?;
        if !(1..=BATCH_MAX).contains(&batch.len())
            || header.need::<i32>(Tag::BATCH_COUNT)? != batch.len() as i32
        {
            let why = format!(
                "a batch has 1 to {BATCH_MAX} items, as many as its Batch Count says, and this one has {}",
                batch.len()
            );
            return Err(InvalidMessage.because(why));
        }
        let continues = match header.get::<i32>(Tag::BATCH_ERROR_CONTINUATION_OPTION)? {
            Some(1) => true,
            None | Some(2) => false,
            Some(3) if batch.len() == 1 => false,
            Some(3) => {
                return Err(FeatureNotSupported
                    .because("Keyward cannot undo a batch: choose Stop or Continue"));
            }
            Some(_) => {
                return Err(InvalidField.because("the Batch Error Continuation Option is unknown"));
            }
        };
        // Some clients send 0 for no limit.
        let limit = header.get::<i32>(Tag::MAXIMUM_RESPONSE_SIZE)?.filter(|it| *it > 0);
        Ok(Self { response_bytes_max: limit.map(|it| it as usize), continues, batch })
    }
}

/// Returns the answer to one operation, or without `to`, to a whole message.
#[must_use]
pub fn response_item(
    version: Version,
    to: Option<&BatchItem<'_>>,
    result: Result<Vec<Item>, KmipError>,
) -> Item {
    let number = |tag, number| Item(tag, Value::Enumeration(number));
    let mut items = Vec::from_iter(to.map(|it| number(Tag::OPERATION, it.number)));
    items.extend(to.and_then(|it| it.id).map(|id| Item(Tag::UNIQUE_BATCH_ITEM_ID, id.clone())));
    match result {
        Ok(payload) => items.extend([
            number(Tag::RESULT_STATUS, SUCCESS),
            Item::structure(Tag::RESPONSE_PAYLOAD, payload),
        ]),
        Err(KmipError { reason, message, .. }) => {
            let is_too_new =
                matches!(reason, ResultReason::Sensitive | ResultReason::NotExtractable)
                    && version < Version(4);
            let reason = if is_too_new { ResultReason::PermissionDenied } else { reason };
            // Some clients cannot decode other characters.
            let message = message.replace(|it: char| !it.is_ascii(), "?");
            items.extend([
                number(Tag::RESULT_STATUS, OPERATION_FAILED),
                number(Tag::RESULT_REASON, reason as i32),
                Item(Tag::RESULT_MESSAGE, Value::Text(message)),
            ]);
        }
    }
    Item::structure(Tag::BATCH_ITEM, items)
}

/// Returns a Response Message. `now` is in seconds since 1970.
#[must_use]
pub fn response_message(version: Version, now: i64, batch: Vec<Item>) -> Item {
    let count = Item(Tag::BATCH_COUNT, Value::Integer(batch.len() as i32));
    let header = Item::structure(
        Tag::RESPONSE_HEADER,
        [version.item(), Item(Tag::TIME_STAMP, Value::Date(now)), count],
    );
    Item::structure(Tag::RESPONSE_MESSAGE, [header].into_iter().chain(batch))
}

/// Returns a Request Message with one operation.
#[must_use]
pub fn one_request(version: Version, operation: Operation, payload: Vec<Item>) -> Item {
    let header = Item::structure(
        Tag::REQUEST_HEADER,
        [version.item(), Item(Tag::BATCH_COUNT, Value::Integer(1))],
    );
    let item = [
        Item(Tag::OPERATION, Value::Enumeration(operation as i32)),
        Item::structure(Tag::REQUEST_PAYLOAD, payload),
    ];
    Item::structure(Tag::REQUEST_MESSAGE, [header, Item::structure(Tag::BATCH_ITEM, item)])
}

/// Returns the payload of the response to such a request.
pub fn one_result(message: &Item) -> Result<Fields<'_>, KmipError> {
    let message: Fields<'_> = Fields(std::slice::from_ref(message)).need(Tag::RESPONSE_MESSAGE)?;
    let item: Fields<'_> = message.need(Tag::BATCH_ITEM)?;
    if item.need::<i32>(Tag::RESULT_STATUS)? == SUCCESS {
        return Ok(item.get(Tag::RESPONSE_PAYLOAD)?.unwrap_or_default());
    }
    let reason = item.get::<i32>(Tag::RESULT_REASON)?.unwrap_or(0);
    let message = item.get::<&str>(Tag::RESULT_MESSAGE)?.unwrap_or("");
    Err(ResultReason::GeneralFailure
        .because(format!("the server has refused with reason {reason:#x}: {message:.300}")))
}
