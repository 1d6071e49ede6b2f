//! Keyward's own format of a seed, in TOML.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keyward_input::{InputError, Text};
use keyward_model::KeySpec;
use serde::Deserialize;
use toml::Spanned;

use super::{Contents, Key, Principal, Quota, check_count, parse_spec, private_key};

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    key: Vec<Spanned<KeyEntry>>,
    principal: Vec<Spanned<Principal>>,
    quota: Vec<Spanned<Quota>>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KeyEntry {
    id: String,
    region: Option<String>,
    replicas: Vec<String>,
    spec: Option<String>,
    usage: Option<String>,
    description: Option<String>,
    material: Option<String>,
    aliases: Vec<String>,
    tags: BTreeMap<String, String>,
    policy: Option<String>,
    enabled: Option<bool>,
}

pub(super) fn parse(text: &Text) -> Result<Contents, InputError> {
    let file: File =
        toml::from_str(text).map_err(|error| text.toml_error(error.span(), error.message()))?;
    let aliases: usize = file.key.iter().map(|key| key.get_ref().aliases.len()).sum();
    check_count(text, file.key.len() + aliases + file.principal.len() + file.quota.len())?;
    let keys = file.key.into_iter().map(|entry| {
        let span = entry.span();
        let key = key(entry.into_inner()).map_err(|why| text.error_at(span.start, why))?;
        Ok(Spanned::new(span, key))
    });
    Ok(Contents {
        keys: keys.collect::<Result<_, InputError>>()?,
        principals: file.principal,
        quotas: file.quota,
        warnings: Vec::new(),
    })
}

fn key(entry: KeyEntry) -> Result<Key, String> {
    let KeyEntry {
        id,
        region,
        replicas,
        spec,
        usage,
        description,
        material,
        aliases,
        tags,
        policy,
        enabled,
    } = entry;
    let spec = parse_spec(spec.as_ref())?;
    let (spec, materials) = match material {
        None => (spec, Vec::new()),
        Some(pem) if pem.contains("-----") => {
            private_key(&pem, spec).map(|(spec, key)| (Some(spec), vec![key]))?
        }
        Some(text) => {
            let bytes = STANDARD
                .decode(text.trim())
                .map_err(|_| "the material is neither base64 nor PEM")?;
            if spec.is_none_or(|spec| spec == KeySpec::SymmetricDefault) && bytes.len() != 32 {
                return Err(format!(
                    "the material has {} bytes: use `openssl rand -base64 32`",
                    bytes.len()
                ));
            }
            (spec, vec![bytes.into()])
        }
    };
    let is_disabled = enabled == Some(false);
    Ok(Key {
        id,
        region,
        replicas,
        spec,
        usage,
        description,
        materials,
        aliases,
        tags,
        policy,
        is_disabled,
        ..Key::default()
    })
}
