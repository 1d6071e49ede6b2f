//! The `seed.yaml` of local-kms, and its earlier form with a plain list of symmetric keys.

use keyward_input::{InputError, Text};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use toml::Spanned;

use super::{Contents, Key, parse_spec, private_key};

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct File<Keys> {
    keys: Keys,
    #[serde(default)]
    aliases: Vec<Alias>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
struct Kinds {
    symmetric: Families,
    asymmetric: Families,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase", deny_unknown_fields)]
struct Families {
    aes: Vec<KeyEntry>,
    ecc: Vec<KeyEntry>,
    rsa: Vec<KeyEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct KeyEntry {
    metadata: Metadata,
    #[serde(default)]
    backing_keys: Vec<String>,
    private_key_pem: Option<String>,
    next_key_rotation: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Metadata {
    key_id: String,
    description: Option<String>,
    key_usage: Option<String>,
    #[serde(alias = "CustomerMasterKeySpec")]
    key_spec: Option<String>,
    origin: Option<Origin>,
    enabled: Option<bool>,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
enum Origin {
    AwsKms,
    External,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase", deny_unknown_fields)]
struct Alias {
    alias_name: String,
    target_key_id: String,
}

/// Only looks at the shape of `Keys`.
#[derive(Deserialize)]
struct EarlierForm {
    #[serde(rename = "Keys")]
    _keys: Vec<serde::de::IgnoredAny>,
}

fn read<T: DeserializeOwned>(text: &Text) -> Result<T, InputError> {
    serde_norway::from_str(text).map_err(|error| {
        let at = text.floor_char_boundary(error.location().map_or(0, |it| it.index()));
        text.error_at(at, error.to_string())
    })
}

pub(super) fn parse(text: &Text) -> Result<Contents, InputError> {
    let file = match read::<EarlierForm>(text) {
        Ok(_) => read::<File<Vec<KeyEntry>>>(text)?,
        Err(_) => {
            let File::<Kinds> { keys, aliases } = read(text)?;
            let families = [keys.symmetric, keys.asymmetric].into_iter();
            File {
                keys: families.flat_map(|it| [it.aes, it.ecc, it.rsa]).flatten().collect(),
                aliases,
            }
        }
    };
    let position = |name: &str| text.find(name).unwrap_or(0);
    let mut keys = Vec::new();
    for entry in file.keys {
        let at = position(&entry.metadata.key_id);
        keys.push(Spanned::new(at..at, key(entry).map_err(|why| text.error_at(at, why))?));
    }
    for Alias { alias_name, target_key_id } in file.aliases {
        let key = keys.iter_mut().map(Spanned::get_mut).find(|key| key.id == target_key_id);
        let key = key.ok_or_else(|| {
            text.error_at(position(&alias_name), "the seed does not have the key of this alias")
        })?;
        key.aliases.push(alias_name);
    }
    Ok(Contents { keys, ..Contents::default() })
}

fn key(entry: KeyEntry) -> Result<Key, String> {
    let Metadata { key_id: id, description, key_usage: usage, key_spec, origin, enabled } =
        entry.metadata;
    let (mut spec, mut materials) = (parse_spec(key_spec.as_ref())?, Vec::new());
    for text in &entry.backing_keys {
        let bytes = hex::decode(text).ok().filter(|bytes| bytes.len() == 32);
        materials.push(bytes.ok_or("each of BackingKeys needs 64 hexadecimal digits")?.into());
    }
    if let Some(pem) = &entry.private_key_pem {
        let (found, key) = private_key(pem, spec)?;
        spec = Some(found);
        materials.push(key);
    }
    Ok(Key {
        id,
        spec,
        usage,
        description,
        materials,
        is_external: origin == Some(Origin::External),
        is_disabled: enabled == Some(false),
        rotates: entry.next_key_rotation.is_some(),
        ..Key::default()
    })
}
