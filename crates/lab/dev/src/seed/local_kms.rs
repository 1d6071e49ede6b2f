//! The `seed.yaml` of local-kms, in its three forms. What local-kms passes over is a warning.

use std::collections::{BTreeMap, BTreeSet};

use keyward_input::{InputError, Text, invisible};
use keyward_model::{AliasName, KeyFamily, KeySpec, KeyUsage};
use serde::Deserialize;
use serde::de::IgnoredAny;
use toml::Spanned;

use super::yaml::Yaml;
use super::{Contents, Key, Material, check_count, private_key};

/// The maximum number of materials that a new key can have.
const BACKING_KEYS_MAX: usize = 10;
const WARNINGS_MAX: usize = 50;

type Others = BTreeMap<String, IgnoredAny>;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct File<Keys> {
    keys: Option<Keys>,
    aliases: Option<Vec<Alias>>,
    #[serde(rename = "Version")]
    _version: Option<IgnoredAny>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Kinds {
    symmetric: Option<Families>,
    asymmetric: Option<Families>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Families {
    aes: Option<Vec<KeyEntry>>,
    hmac: Option<Vec<KeyEntry>>,
    ecc: Option<Vec<KeyEntry>>,
    rsa: Option<Vec<KeyEntry>>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct KeyEntry {
    key_id: Option<String>,
    metadata: Option<Metadata>,
    /// In the newest file format, the next two members are nested in this one.
    material: Option<Box<Self>>,
    backing_keys: Option<Vec<String>>,
    private_key_pem: Option<String>,
    next_key_rotation: Option<String>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Metadata {
    key_id: Option<String>,
    description: Option<String>,
    key_usage: Option<String>,
    key_spec: Option<String>,
    customer_master_key_spec: Option<String>,
    origin: Option<String>,
    enabled: Option<bool>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Alias {
    alias_name: Option<String>,
    target_key_id: Option<String>,
    #[serde(flatten)]
    others: Others,
}

#[derive(Default)]
struct Warnings(BTreeSet<String>);

impl Warnings {
    fn add(&mut self, warning: String) {
        if self.0.len() < WARNINGS_MAX {
            self.0.insert(format!("{warning:.300}"));
        }
    }

    fn ignore(&mut self, others: &Others) {
        for name in others.keys() {
            self.add(match name.chars().find_map(invisible) {
                Some(character) => format!("`{name}` is ignored: it has {character}"),
                None => format!("`{name}` is ignored"),
            });
        }
    }
}

/// A key, and the spec that its place in the file implies.
type Placed = (KeyEntry, Option<KeySpec>);

fn entries(
    yaml: &Yaml<'_>,
    warnings: &mut Warnings,
) -> Result<(Vec<Placed>, Vec<Alias>), InputError> {
    #[derive(Deserialize)]
    struct PlainList {
        #[serde(rename = "Keys")]
        _keys: Vec<IgnoredAny>,
    }
    if yaml.read::<PlainList>().is_ok() {
        let File::<Vec<KeyEntry>> { keys, aliases, others, .. } = yaml.read()?;
        warnings.ignore(&others);
        let keys = keys.into_iter().flatten().map(|entry| (entry, None));
        return Ok((keys.collect(), aliases.unwrap_or_default()));
    }
    let Some(File::<Kinds> { keys, aliases, others, .. }) = yaml.read()? else {
        return Ok(Default::default());
    };
    let (kinds, mut keys) = (keys.unwrap_or_default(), Vec::new());
    warnings.ignore(&others);
    warnings.ignore(&kinds.others);
    for it in [kinds.symmetric, kinds.asymmetric].into_iter().flatten() {
        warnings.ignore(&it.others);
        for (list, spec) in
            [(it.aes, None), (it.hmac, Some(KeySpec::Hmac256)), (it.ecc, None), (it.rsa, None)]
        {
            keys.extend(list.into_iter().flatten().map(|entry| (entry, spec)));
        }
    }
    Ok((keys, aliases.unwrap_or_default()))
}

pub(super) fn parse(text: &Text) -> Result<Contents, InputError> {
    let mut warnings = Warnings::default();
    let (entries, aliases) = entries(&Yaml::new(text)?, &mut warnings)?;
    check_count(text, entries.len() + aliases.len())?;
    let (mut keys, mut places, mut at) = (Vec::<Spanned<Key>>::new(), BTreeMap::new(), 0);
    for (mut entry, spec) in entries {
        let id = entry.key_id.take().or_else(|| entry.metadata.as_mut()?.key_id.take());
        let Some(id) = id.map(|id| id.trim().to_owned()).filter(|id| !id.is_empty()) else {
            warnings.add("a key without a KeyId is ignored".into());
            continue;
        };
        if *places.entry(id.clone()).or_insert(keys.len()) != keys.len() {
            warnings.add(format!("the second key {id} is ignored"));
            continue;
        }
        // Most keys come after the previous one in the text, so search from there first.
        at = text[at..].find(&id).map(|found| at + found).or_else(|| text.find(&id)).unwrap_or(at);
        let key = key(id, entry, spec, &mut warnings).map_err(|why| text.error_at(at, why))?;
        keys.push(Spanned::new(at..at, key));
    }
    let mut names = BTreeSet::new();
    for Alias { alias_name, target_key_id, others } in aliases {
        warnings.ignore(&others);
        let [mut name, target] = [alias_name, target_key_id].map(Option::unwrap_or_default);
        if !name.starts_with("alias/") {
            warnings.add(format!("the alias {name} is created as alias/{name}"));
            name.insert_str(0, "alias/");
        }
        let why = match places.get(target.rsplit_once(":key/").map_or(target.trim(), |(_, id)| id))
        {
            _ if name.parse::<AliasName>().is_err() || name.starts_with("alias/aws/") => {
                "KMS lets nobody create it"
            }
            None => "the seed does not have its key",
            Some(_) if !names.insert(name.clone()) => "the seed has it twice",
            Some(at) => {
                keys[*at].get_mut().aliases.push(name);
                continue;
            }
        };
        warnings.add(format!("the alias {name} is ignored: {why}"));
    }
    if keys.is_empty() {
        warnings.add("it has no key".into());
    }
    Ok(Contents { keys, warnings: Vec::from_iter(warnings.0), ..Contents::default() })
}

fn backing_keys(
    texts: &[String],
    id: &str,
    warnings: &mut Warnings,
) -> Result<Vec<Material>, String> {
    let mut materials = Vec::<Material>::new();
    for text in texts.iter().rev() {
        let bytes = hex::decode(text.trim()).ok().filter(|bytes| !bytes.is_empty());
        let bytes = bytes
            .ok_or("each of BackingKeys must be hexadecimal, with an even number of digits")?
            .into();
        match materials.contains(&bytes) || materials.len() == BACKING_KEYS_MAX {
            true => warnings
                .add(format!("{id} gets only its last {BACKING_KEYS_MAX} different BackingKeys")),
            false => materials.insert(0, bytes),
        }
    }
    Ok(materials)
}

fn key(
    id: String,
    mut entry: KeyEntry,
    implied: Option<KeySpec>,
    warnings: &mut Warnings,
) -> Result<Key, String> {
    let (metadata, inner) =
        (entry.metadata.unwrap_or_default(), entry.material.take().unwrap_or_default());
    for others in [&entry.others, &metadata.others, &inner.others] {
        warnings.ignore(others);
    }
    let texts = entry.backing_keys.or(inner.backing_keys).unwrap_or_default();
    let named = metadata.key_spec.or(metadata.customer_master_key_spec);
    let mut spec =
        named.as_deref().and_then(KeySpec::named).or(implied).unwrap_or(KeySpec::SymmetricDefault);
    let mut materials = backing_keys(&texts, &id, warnings)?;
    match entry.private_key_pem.or(inner.private_key_pem) {
        Some(pem) => {
            let key;
            (spec, key) = private_key(&pem, Some(spec)).or_else(|_| private_key(&pem, None))?;
            materials = vec![key];
        }
        None if spec.is_asymmetric() && !materials.is_empty() => spec = KeySpec::SymmetricDefault,
        None => {}
    }
    // Only a single-Region key for symmetric encryption can begin with rotations.
    if (spec != KeySpec::SymmetricDefault || id.starts_with("mrk-")) && materials.len() > 1 {
        warnings.add(format!("{id} gets only the last of its BackingKeys"));
        materials.drain(..materials.len() - 1);
    }
    let usual = match spec.family() {
        KeyFamily::Aes => KeyUsage::EncryptDecrypt,
        KeyFamily::Hmac => KeyUsage::GenerateVerifyMac,
        _ => KeyUsage::SignVerify,
    };
    let usage = metadata.key_usage.as_deref().and_then(KeyUsage::named);
    let usage = usage.filter(|usage| !spec.algorithms(*usage).is_empty()).unwrap_or(usual);
    let is_external = metadata.origin.as_deref() == Some("EXTERNAL");
    let origin = if is_external { "EXTERNAL" } else { "AWS_KMS" };
    for (given, taken) in
        [(named, spec.name()), (metadata.key_usage, usage.name()), (metadata.origin, origin)]
    {
        if let Some(given) = given.filter(|given| given != taken) {
            warnings.add(format!("{id} has {taken} instead of {given}"));
        }
    }
    Ok(Key {
        id,
        spec: Some(spec),
        usage: Some(usage.name().to_owned()),
        description: metadata.description,
        materials,
        is_named_freely: true,
        is_external,
        is_disabled: metadata.enabled == Some(false),
        rotates: entry.next_key_rotation.is_some()
            && spec == KeySpec::SymmetricDefault
            && !is_external,
        ..Key::default()
    })
}
