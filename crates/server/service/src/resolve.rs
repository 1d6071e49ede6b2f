//! Validates request parameters and converts them to identifiers, with AWS's errors. The order of
//! checks is format, existence, permission.

use std::collections::BTreeMap;
use std::sync::Arc;

use keyward_api::{CreateKeyRequest, KeyName, Tag};
use keyward_hsm::CanonicalContext;
use keyward_model::limits::{PageSize, TAGS_PER_KEY_MAX};
use keyward_model::{
    AccountId, Algorithm, AliasName, ErrorCode, KeyArn, KeyId, KeySpec, KeyType, KeyUsage,
    KmsError, Origin, PrincipalArn, Region, alias_arn, key_arn,
};
use keyward_state::{Key, State};

use crate::emulation::{CUSTOM_ID_TAG, id_for_name, is_development};
use crate::resolve;

/// Resolves the keys and aliases of one caller.
pub(crate) struct KeyResolver<'a> {
    pub(crate) state: &'a State,
    pub(crate) region: &'a Region,
    pub(crate) account: AccountId,
}

enum KeyReference {
    Key(AccountId, KeyId),
    Alias(AccountId, AliasName),
}

impl<'a> KeyResolver<'a> {
    pub(crate) fn arn(&self, key: &Key) -> KeyArn {
        KeyArn::new(self.region, key.account, key.id)
    }

    /// Returns the key that a member of a request names. Returns `None` if another account has no
    /// such key or alias, which the caller must not learn.
    pub(crate) fn find(&self, name: &KeyName<'_>) -> Result<Option<&'a Arc<Key>>, KmsError> {
        let reference = self.parse(name.text, name.alias)?;
        let (account, id) = match &reference {
            KeyReference::Key(account, id) => (*account, Some(*id)),
            KeyReference::Alias(account, name) => {
                (*account, self.state.alias(*account, name).map(|alias| alias.target))
            }
        };
        let key = id
            .and_then(|id| self.state.key(&id).or_else(|| self.in_other_form(id)))
            .filter(|key| key.account == account);
        if key.is_some() || account != self.account {
            return Ok(key);
        }
        Err(KmsError::not_found(match reference {
            KeyReference::Key(_, id) => {
                format!("Key '{}' does not exist", key_arn(self.region, account, id))
            }
            KeyReference::Alias(_, name) => {
                format!("Alias {} is not found.", alias_arn(self.region, account, &name))
            }
        }))
    }

    /// Like [`Self::find`], for a key that must belong to the caller's account.
    pub(crate) fn own_key(&self, name: &KeyName<'_>) -> Result<&'a Arc<Key>, KmsError> {
        self.find(name)?.filter(|key| key.account == self.account).ok_or_else(|| {
            KmsError::access_denied(format!(
                "{} does not belong to account {}",
                name.text, self.account
            ))
        })
    }

    fn parse(&self, text: &str, alias: bool) -> Result<KeyReference, KmsError> {
        if let Some(rest) = text.strip_prefix("arn:") {
            return self.parse_arn(text, rest, alias);
        }
        if text.starts_with("alias/") {
            let invalid = || KmsError::not_found(format!("Invalid keyId '{text}'"));
            if !alias {
                return Err(KmsError::not_found(format!(
                    "Invalid keyId '{text}': this operation takes a key id or key ARN, and not an \
                     alias"
                )));
            }
            let name = text.parse().map_err(|_| invalid())?;
            return Ok(KeyReference::Alias(self.account, name));
        }
        Ok(KeyReference::Key(self.account, self.id(text)?))
    }

    fn id(&self, text: &str) -> Result<KeyId, KmsError> {
        let id = match text.parse::<KeyId>().ok() {
            None if is_development(self.state) => self.chosen_id(text),
            parsed => parsed,
        };
        id.ok_or_else(|| KmsError::not_found(format!("Invalid keyId '{text}'")))
    }

    /// In a development Region, the name that was chosen for a key stands for its id.
    #[cold]
    fn chosen_id(&self, text: &str) -> Option<KeyId> {
        [false, true]
            .into_iter()
            .map(|it| id_for_name(text, it))
            .find(|id| self.state.key(id).is_some())
    }

    /// In a development Region, a chosen id may have lost or gained its `mrk-`.
    #[cold]
    fn in_other_form(&self, id: KeyId) -> Option<&'a Arc<Key>> {
        let other = KeyId::from_parts(!id.is_multi_region(), *id.bytes());
        self.state
            .key(&other)
            .filter(|key| is_development(self.state) && key.tags.contains_key(CUSTOM_ID_TAG))
    }

    fn parse_arn(&self, text: &str, rest: &str, alias: bool) -> Result<KeyReference, KmsError> {
        let invalid = |why: &str| {
            KmsError::new(
                ErrorCode::InvalidArnException,
                format!(
                    "{text} is not a valid key ARN ({why}): expected \
                     arn:aws:kms:<region>:<account>:key/<id> or :alias/<name>"
                ),
            )
        };
        let mut parts = rest.splitn(5, ':');
        let mut part = || parts.next().ok_or_else(|| invalid("it has too few parts"));
        let [partition, service, region, account, resource] =
            [part()?, part()?, part()?, part()?, part()?];
        let is_emulated = || partition.starts_with("aws-") && is_development(self.state);
        if (partition != keyward_model::PARTITION && !is_emulated()) || service != "kms" {
            return Err(invalid("it is not of the kms service"));
        }
        if region != self.region.as_str() {
            return Err(KmsError::not_found(format!("Invalid arn {region}")));
        }
        let account: AccountId = account.parse().map_err(|_| invalid("the account"))?;
        if let Some(id) = resource.strip_prefix("key/") {
            return Ok(KeyReference::Key(account, self.id(id)?));
        }
        if resource.starts_with("alias/") {
            if !alias {
                return Err(KmsError::new(
                    ErrorCode::InvalidArnException,
                    "Key Aliases are not supported for this operation.",
                ));
            }
            let name = resource.parse().map_err(|_| invalid("the alias name"))?;
            return Ok(KeyReference::Alias(account, name));
        }
        Err(invalid("it names neither a key nor an alias"))
    }
}

/// Parses an `AliasName` parameter.
pub(crate) fn alias_name(text: &str) -> Result<AliasName, KmsError> {
    if !text.starts_with("alias/") {
        return Err(KmsError::validation(
            "Alias must start with the prefix \"alias/\". Example: alias/my-key",
        ));
    }
    text.parse().map_err(|e| {
        KmsError::new(ErrorCode::InvalidAliasNameException, format!("alias name '{text}' is {e}"))
    })
}

/// Validates the tags of CreateKey and TagResource.
pub(crate) fn tags(tags: &[Tag]) -> Result<BTreeMap<String, String>, KmsError> {
    let reject = |message: &'static str| KmsError::new(ErrorCode::TagException, message);
    let mut map = BTreeMap::new();
    let count = tags.len();
    for tag in tags {
        tag_key(&tag.tag_key)?;
        map.insert(tag.tag_key.clone(), tag.tag_value.clone());
    }
    if map.len() < count {
        return Err(reject("Duplicate tag keys"));
    }
    if count > TAGS_PER_KEY_MAX {
        return Err(reject("Too many tags"));
    }
    Ok(map)
}

/// Validates a tag key.
pub(crate) fn tag_key(key: &str) -> Result<(), KmsError> {
    if key.get(..4).is_some_and(|prefix| prefix.eq_ignore_ascii_case("aws:")) {
        return Err(KmsError::new(
            ErrorCode::TagException,
            "Tags beginning with aws: are reserved",
        ));
    }
    Ok(())
}

/// Converts an encryption context to its canonical form.
pub(crate) fn context(context: &BTreeMap<String, String>) -> Result<CanonicalContext, KmsError> {
    CanonicalContext::new(context.iter().map(|(k, v)| (k.as_str(), v.as_str())))
        .map_err(|error| KmsError::validation(error.to_string()))
}

/// Returns the algorithm with this name, if a key of this type has it.
pub(crate) fn algorithm(key_type: KeyType, name: &str) -> Result<Algorithm, KmsError> {
    let found = key_type.algorithms().iter().find(|algorithm| algorithm.name() == name);
    found.copied().ok_or_else(|| {
        let message = format!("Algorithm {name} is incompatible with key spec {}.", key_type.spec);
        KmsError::new(ErrorCode::InvalidKeyUsageException, message)
    })
}

/// Parses a value of one of AWS's enums with `named`. Validation has rejected the values that AWS
/// does not have, so an unknown one is a feature that Keyward lacks.
pub(crate) fn supported<T>(
    member: &str,
    value: &str,
    named: impl FnOnce(&str) -> Option<T>,
) -> Result<T, KmsError> {
    named(value).ok_or_else(|| {
        KmsError::unsupported(format!("{member} {value} is not supported in this Region."))
    })
}

/// Returns the length of a data key. The request must specify exactly one of the two parameters.
pub(crate) fn data_key_length(
    key_spec: Option<&str>,
    bytes: Option<i32>,
) -> Result<usize, KmsError> {
    match (key_spec, bytes) {
        (Some("AES_128"), None) => Ok(16),
        (Some(_), None) => Ok(32),
        (None, Some(bytes)) => Ok(bytes.unsigned_abs() as usize),
        _ => Err(KmsError::validation("Please specify either number of bytes or key spec.")),
    }
}

/// Returns the page size. `Limit` is capped at the documented maximum of the operation.
pub(crate) fn limit(limit: Option<i32>, page: PageSize) -> usize {
    limit.map_or(page.default, |limit| (limit.unsigned_abs() as usize).min(page.max))
}

/// Encodes a pagination marker: the hexadecimal digits of the last item on the page. Callers must
/// treat markers as opaque.
pub(crate) fn marker_of(kind: char, last: &str) -> String {
    format!("{kind}{}", hex::encode(last))
}

/// Decodes a pagination marker. Rejects markers of other kinds of listings.
pub(crate) fn marker<T: std::str::FromStr>(
    kind: char,
    marker: Option<&str>,
) -> Result<Option<T>, KmsError> {
    let Some(marker) = marker else { return Ok(None) };
    let bytes = marker.strip_prefix(kind).and_then(|digits| hex::decode(digits).ok());
    let parsed = bytes.and_then(|bytes| String::from_utf8(bytes).ok()?.parse().ok());
    parsed.map(Some).ok_or_else(invalid_marker)
}

pub(crate) fn invalid_marker() -> KmsError {
    KmsError::new(
        ErrorCode::InvalidMarkerException,
        "the marker is invalid for this listing: start again without a marker",
    )
}

/// Returns the account in an ARN.
pub(crate) fn account_in(arn: &str) -> Option<AccountId> {
    arn.split(':').nth(4)?.parse().ok()
}

pub(crate) fn principal_arn(text: &str) -> Result<PrincipalArn, KmsError> {
    text.parse().map_err(|e| KmsError::validation(format!("'{text}' is {e}")))
}

/// Returns the host of an address in the form `host:port`.
pub(crate) fn host_of(address: &str) -> Result<&str, KmsError> {
    let parts = address
        .rsplit_once(':')
        .filter(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port != 0));
    parts.map(|(host, _)| host.trim_matches(['[', ']']).trim_end_matches('.')).ok_or_else(|| {
        KmsError::validation(format!("'{address}' is not an address: expected host:port"))
    })
}

/// Returns the host names and IP addresses for a node's certificate: the host of its `host:port`,
/// and the names of the local machine.
///
/// # Errors
/// Fails if the address is invalid.
pub fn node_hosts(address: &str) -> Result<Vec<String>, KmsError> {
    let mut hosts = vec![host_of(address)?.to_owned()];
    for local in ["localhost", "127.0.0.1"] {
        if !hosts.iter().any(|host| host == local) {
            hosts.push(local.to_owned());
        }
    }
    Ok(hosts)
}

pub(crate) fn region_name(text: &str) -> Result<Region, KmsError> {
    text.parse().map_err(|e| KmsError::validation(format!("'{text}' is {e}")))
}

/// Returns the type of the key that a request creates.
pub(crate) fn key_type(request: &CreateKeyRequest) -> Result<KeyType, KmsError> {
    let spec = match (&request.key_spec, &request.customer_master_key_spec) {
        (Some(_), Some(_)) => {
            return Err(KmsError::validation(
                "You cannot specify KeySpec and CustomerMasterKeySpec in the same request. \
                 CustomerMasterKeySpec is deprecated.",
            ));
        }
        (Some(name), None) | (None, Some(name)) => {
            resolve::supported("KeySpec", name, KeySpec::named)?
        }
        (None, None) => KeySpec::SymmetricDefault,
    };
    let usage = match &request.key_usage {
        Some(name) => resolve::supported("KeyUsage", name, KeyUsage::named)?,
        None if spec == KeySpec::SymmetricDefault => KeyUsage::EncryptDecrypt,
        None => {
            return Err(KmsError::validation(
                "You must specify a KeyUsage value for all KMS keys except for symmetric \
                 encryption keys.",
            ));
        }
    };
    if spec.algorithms(usage).is_empty() {
        return Err(KmsError::validation(format!(
            "KeyUsage {usage} is not compatible with KeySpec {spec}"
        )));
    }
    let origin = match &request.origin {
        Some(name) => resolve::supported("Origin", name, Origin::named)?,
        None => Origin::Generated,
    };
    Ok(KeyType { spec, usage, origin })
}

/// Returns a service's value of `kms:ViaService`, or `None` if that could be another service's.
pub(crate) fn via_service(service: &str, region: &keyward_model::Region) -> Option<String> {
    match short_name(service) {
        name if name.ends_with(".amazonaws.com") => None,
        name if name == service => Some(name.to_owned()),
        short => Some(format!("{short}.{region}.amazonaws.com")),
    }
}

/// Returns `s3` for `s3.amazonaws.com`. Other names have no short form. Credential scopes and the
/// aliases of AWS managed keys use this name.
pub(crate) fn short_name(service: &str) -> &str {
    service.strip_suffix(".amazonaws.com").filter(|short| !short.contains('.')).unwrap_or(service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markers_survive_a_round_trip_and_others_are_rejected() {
        let name: AliasName = "alias/a".parse().unwrap();
        let text = marker_of('a', name.as_str());
        assert_eq!(marker::<AliasName>('a', Some(&text)).unwrap(), Some(name));
        for bad in ["", "zz", "a0", "b616c696173", "a616c6961732f"] {
            assert!(marker::<AliasName>('a', Some(bad)).is_err(), "{bad}");
        }
    }

    #[test]
    fn limits_are_capped() {
        let page = PageSize { default: 50, max: 100 };
        assert_eq!([None, Some(7), Some(1000)].map(|value| limit(value, page)), [50, 7, 100]);
    }

    #[test]
    fn a_data_key_has_exactly_one_length() {
        assert_eq!(data_key_length(Some("AES_128"), None).unwrap(), 16);
        assert_eq!(data_key_length(Some("AES_256"), None).unwrap(), 32);
        assert_eq!(data_key_length(None, Some(1024)).unwrap(), 1024);
        assert!(data_key_length(None, None).is_err());
        assert!(data_key_length(Some("AES_256"), Some(1)).is_err());
    }

    #[test]
    fn tags_are_checked() {
        let tag = |k: &str, v: &str| Tag { tag_key: k.into(), tag_value: v.into() };
        assert!(tags(&[tag("a", "1"), tag("b", "")]).is_ok());
        let code = |list: Vec<Tag>| tags(&list).unwrap_err().code;
        assert_eq!(code(vec![tag("a", "1"), tag("a", "2")]), ErrorCode::TagException);
        assert_eq!(code(vec![tag("AWS:x", "")]), ErrorCode::TagException);
        let many = (0..51).map(|i| tag(&i.to_string(), "")).collect();
        assert_eq!(code(many), ErrorCode::TagException);
    }

    #[test]
    fn fuzz_key_names_and_markers() {
        let (state, region) = (State::default(), "eu-west-1".parse().unwrap());
        let resolver = KeyResolver { state: &state, region: &region, account: AccountId::NONE };
        let samples = [
            "alias/a".to_owned(),
            "arn:aws:kms:eu-west-1:111122223333:alias/a".to_owned(),
            "arn:aws:kms:eu-west-1:111122223333:key/1234abcd-12ab-34cd-56ef-1234567890ab"
                .to_owned(),
            marker_of('a', "alias/a"),
        ];
        crate::fuzz::fuzz(&samples, |bytes| {
            let text = &*String::from_utf8_lossy(bytes);
            if let Ok(Some(name)) = marker::<AliasName>('a', Some(text)) {
                assert!(marker_of('a', name.as_str()).eq_ignore_ascii_case(text));
            }
            let (short, arn) = match resolver.parse(text, true) {
                Ok(KeyReference::Key(account, id)) => {
                    (id.to_string(), key_arn(&region, account, id))
                }
                Ok(KeyReference::Alias(account, name)) => {
                    (name.to_string(), alias_arn(&region, account, &name))
                }
                Err(_) => return false,
            };
            assert!(text == short || text == arn);
            true
        });
    }
}
