//! The members of a CloudTrail event that quotas depend on.

use std::borrow::Cow;
use std::collections::BTreeMap;

use keyward_api::{Operation, QuotaPool};
use keyward_model::{KeySpec, stored_texts};
use keyward_quota::{Pool, Window};
use serde::Deserialize;
use serde::de::IgnoredAny;
use time::OffsetDateTime;
use time::format_description::well_known::{Iso8601, Rfc3339};

pub(crate) const KMS: &str = "kms.amazonaws.com";

/// A text that is copied only if it has escapes.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Text<'a>(#[serde(borrow)] pub Cow<'a, str>);

type Member<'a> = Option<Text<'a>>;

/// Returns a member, unless it is absent or empty.
pub(crate) fn text<'a>(member: &'a Member<'_>) -> Option<&'a str> {
    member.as_ref().map(|text| &*text.0).filter(|text| !text.is_empty())
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Event<'a> {
    #[serde(borrow)]
    pub event_source: Member<'a>,
    pub event_name: Member<'a>,
    pub event_time: Member<'a>,
    pub event_type: Member<'a>,
    pub aws_region: Member<'a>,
    #[serde(rename = "requestID")]
    pub request_id: Member<'a>,
    #[serde(rename = "eventID")]
    pub event_id: Member<'a>,
    /// Only its presence matters: together with the event's type, it shows that the event is
    /// complete.
    pub event_version: Option<IgnoredAny>,
    pub error_code: Member<'a>,
    pub error_message: Member<'a>,
    pub recipient_account_id: Member<'a>,
    pub user_identity: Option<Identity<'a>>,
    pub request_parameters: Option<Parameters<'a>>,
    pub resources: Option<Vec<Named<'a>>>,
    pub additional_event_data: Option<Additional<'a>>,
    pub service_event_details: Option<Summary>,
    /// In the output of `lookup-events`: the event itself, as text.
    #[serde(rename = "CloudTrailEvent")]
    pub wrapped: Member<'a>,
    /// Marks what belongs to a log, but is no call.
    #[serde(rename = "digestEndTime", alias = "keywardAuditSegment", alias = "insightDetails")]
    pub bookkeeping: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Identity<'a> {
    #[serde(borrow)]
    pub arn: Member<'a>,
    pub account_id: Member<'a>,
    pub invoked_by: Member<'a>,
    pub user_name: Member<'a>,
    pub principal_id: Member<'a>,
    pub session_context: Option<Session<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Session<'a> {
    #[serde(borrow)]
    session_issuer: Option<Named<'a>>,
}

#[derive(Deserialize, Hash)]
pub(crate) struct Named<'a> {
    #[serde(borrow, alias = "ARN")]
    arn: Member<'a>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Parameters<'a> {
    #[serde(borrow, alias = "sourceEncryptionAlgorithm")]
    encryption_algorithm: Member<'a>,
    destination_encryption_algorithm: Member<'a>,
    signing_algorithm: Member<'a>,
    key_pair_spec: Member<'a>,
    replica_region: Member<'a>,
    encryption_context: Option<BTreeMap<Text<'a>, Member<'a>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Additional<'a> {
    #[serde(borrow)]
    pub custom_key_store_id: Member<'a>,
    keyward: Option<Own>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Own {
    milliseconds: Option<u16>,
    limit: Option<u64>,
    window_seconds: Option<u64>,
}

#[derive(Deserialize)]
pub(crate) struct Summary {
    pub count: Option<u32>,
}

impl Identity<'_> {
    /// Returns whose quota a call counts against: for a session, that of its role.
    pub fn principal(&self) -> Option<&str> {
        let issuer =
            self.session_context.as_ref().and_then(|it| text(&it.session_issuer.as_ref()?.arn));
        issuer.or_else(|| {
            [&self.arn, &self.invoked_by, &self.user_name, &self.principal_id]
                .into_iter()
                .find_map(text)
        })
    }
}

/// Reads a time as queries write it: with a space, with `+0000` or `UTC`, or without a zone.
fn other_time(written: &str) -> Option<OffsetDateTime> {
    let (date, time) = written.trim_end_matches("UTC").trim().split_once(['T', ' '])?;
    let (time, zone) = time.split_at(time.find(['+', '-', 'Z']).unwrap_or(time.len()));
    let zone = match zone.len() {
        0 => "Z".to_owned(),
        5 => format!("{}:{}", zone.get(..3)?, zone.get(3..)?),
        _ => zone.to_owned(),
    };
    OffsetDateTime::parse(&format!("{date}T{}{zone}", time.trim()), &Iso8601::DEFAULT).ok()
}

impl<'a> Event<'a> {
    /// Returns whether a Keyward node has written the event.
    pub fn is_of_keyward(&self) -> bool {
        self.additional_event_data.as_ref().is_some_and(|it| it.keyward.is_some())
    }

    /// Returns whether the event has all members that matter. The result of a query can lack some,
    /// because it has only the selected columns.
    pub fn is_whole(&self) -> bool {
        match text(&self.event_source) {
            Some(KMS) if self.error_code.is_some() => true,
            Some(KMS) => {
                self.event_version.is_some()
                    && self.event_type.is_some()
                    && self.error_message.is_none()
            }
            source => source.is_some() || self.bookkeeping.is_some(),
        }
    }

    /// Returns the limit that has throttled the call, if the event names it, as Keyward's do.
    pub fn exceeded_limit(&self) -> Option<(u64, Window)> {
        let own = self.additional_event_data.as_ref().and_then(|it| it.keyward.as_ref());
        if let Some((limit, seconds)) = own.and_then(|it| it.limit.zip(it.window_seconds)) {
            return Some((limit, Window::ALL.into_iter().find(|it| it.seconds() == seconds)?));
        }
        let (limit, name) = stored_texts::exceeded_limit(text(&self.error_message)?)?;
        Some((limit, Window::ALL.into_iter().find(|it| it.name() == name)?))
    }

    /// Returns the second since 1970, and the millisecond if the event has it.
    pub fn time(&self) -> Option<(u32, Option<u16>)> {
        let written = text(&self.event_time)?;
        let time = OffsetDateTime::parse(written, &Rfc3339).ok().or_else(|| other_time(written))?;
        let own = self.additional_event_data.as_ref().and_then(|it| it.keyward.as_ref());
        // Some tools add ".000" to CloudTrail's whole seconds.
        let fraction = Some(time.millisecond()).filter(|ms| *ms > 0 || own.is_some());
        Some((
            time.unix_timestamp().try_into().ok()?,
            own.and_then(|it| it.milliseconds).or(fraction).filter(|ms| *ms < 1000),
        ))
    }

    /// Returns the pool, as [`Pool::of`] does. If the event lacks the deciding parameter, `Err`
    /// holds a guess.
    pub fn pool(&self, operation: Operation) -> Result<Pool, Pool> {
        use Operation as O;
        let parameters = self.request_parameters.as_ref();
        match operation {
            _ if operation.quota() == QuotaPool::Own => Ok(Pool::Operation(operation)),
            O::Encrypt | O::Decrypt | O::ReEncrypt => {
                let it = parameters.ok_or(Pool::SymmetricCrypto)?;
                let of = |member| Pool::of_algorithm(text(member));
                Ok(of(&it.encryption_algorithm).max(of(&it.destination_encryption_algorithm)))
            }
            O::Sign | O::Verify => {
                let algorithm = parameters.and_then(|it| text(&it.signing_algorithm));
                Ok(Pool::of_algorithm(Some(algorithm.ok_or(Pool::RsaCrypto)?)))
            }
            O::GenerateDataKeyPair | O::GenerateDataKeyPairWithoutPlaintext => {
                let spec = parameters.and_then(|it| KeySpec::named(text(&it.key_pair_spec)?));
                spec.map(Pool::DataKeyPair).ok_or(Pool::DataKeyPair(KeySpec::Rsa4096))
            }
            O::DeriveSharedSecret => Ok(Pool::EccCrypto),
            O::Encapsulate | O::Decapsulate => Ok(Pool::MlKemCrypto),
            _ => Ok(Pool::SymmetricCrypto),
        }
    }

    /// Returns the Region in which AWS has tried a CreateKey for this ReplicateKey, without logging it.
    pub fn region_of_dry_run(&self) -> Option<&str> {
        let region = text(&self.request_parameters.as_ref()?.replica_region);
        region.filter(|_| !self.is_of_keyward() && text(&self.error_code).is_none())
    }

    pub fn context(&self) -> Option<&BTreeMap<Text<'a>, Member<'a>>> {
        self.request_parameters.as_ref()?.encryption_context.as_ref()
    }

    /// Returns the context by which the Encryption SDK finds a cached key. It adds a public key to the
    /// context only when it asks KMS.
    pub fn cached_context(&self) -> Vec<(&Text<'a>, &Member<'a>)> {
        self.context()
            .into_iter()
            .flatten()
            .filter(|(key, _)| key.0 != "aws-crypto-public-key")
            .collect()
    }

    /// Returns the bucket, if S3 has made the call for one object. With a Bucket Key, it names none.
    pub fn bucket(&self) -> Option<&str> {
        let arn = text(self.context()?.get(&Text("aws:s3:arn".into()))?)?;
        Some(arn.split_once('/')?.0)
    }
}
