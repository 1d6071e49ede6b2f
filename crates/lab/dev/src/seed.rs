//! A seed: the keys, principals and quotas with which development Regions begin
//! (`docs/reference/seed-files.md`). `own.rs` and `local_kms.rs` read the two formats, `yaml.rs`
//! limits the second, and `plant.rs` creates what they describe.

mod local_kms;
mod own;
mod plant;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use keyward_input::{Input, InputError, Kind, Text};
use keyward_model::{AliasName, KeyId, KeySpec};
use keyward_policy::{Policy, PolicyKind};
use keyward_terminal::Failure;
use keyward_terminal::output::errln;
use serde::Deserialize;
use toml::Spanned;
use zeroize::Zeroizing;

/// The most keys, aliases, principals and quotas together. Each takes a call.
const ENTRIES_MAX: usize = 10_000;

type Material = Zeroizing<Vec<u8>>;

pub(crate) struct Seed {
    text: Text,
    contents: Contents,
}

#[derive(Default)]
struct Contents {
    keys: Vec<Spanned<Key>>,
    principals: Vec<Spanned<Principal>>,
    quotas: Vec<Spanned<Quota>>,
    /// Warnings about settings that local-kms accepts, but that have no effect here.
    warnings: Vec<String>,
}

#[derive(Default)]
struct Key {
    id: String,
    /// The key's Region. Defaults to the first Region.
    region: Option<String>,
    replicas: Vec<String>,
    spec: Option<KeySpec>,
    usage: Option<String>,
    description: Option<String>,
    /// The key's materials, oldest first. If there are none, the Region generates one.
    materials: Vec<Material>,
    aliases: Vec<String>,
    tags: BTreeMap<String, String>,
    policy: Option<String>,
    /// Whether the id may be any text.
    is_named_freely: bool,
    is_external: bool,
    is_disabled: bool,
    rotates: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Principal {
    name: String,
    policy: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Quota {
    principal: Option<String>,
    covers: Option<String>,
    rate: u64,
    burst: Option<u64>,
}

impl Seed {
    /// Reads a file, and finds the errors that need no Region.
    pub fn read(file: &Path, regions: &[String]) -> Result<Self, Failure> {
        let is_yaml = file
            .extension()
            .is_some_and(|it| ["yaml", "yml"].iter().any(|end| it.eq_ignore_ascii_case(end)));
        let seed = Self::parse(Input::file(file, Kind::CONFIGURATION)?.text()?, is_yaml, regions)?;
        for warning in &seed.contents.warnings {
            errln!("warning: {}: {warning}", file.display());
        }
        Ok(seed)
    }

    fn parse(text: Text, is_yaml: bool, regions: &[String]) -> Result<Self, InputError> {
        let contents = if is_yaml { local_kms::parse(&text) } else { own::parse(&text) }?;
        let mut names = BTreeSet::from(["dev".to_owned(), "operator".to_owned(), "ca".to_owned()]);
        for principal in &contents.principals {
            let Principal { name, policy } = principal.get_ref();
            let checked = claim(&mut names, name.to_lowercase())
                .and(check_policy(PolicyKind::Identity, policy.as_ref()));
            checked.map_err(|why| text.error_at(principal.span().start, why))?;
        }
        for quota in &contents.quotas {
            let is_known = |name: &String| {
                name == "dev" || contents.principals.iter().any(|it| it.get_ref().name == *name)
            };
            if !quota.get_ref().principal.as_ref().is_none_or(is_known) {
                return Err(text.error_at(
                    quota.span().start,
                    "the seed does not have the principal of this quota",
                ));
            }
        }
        for key in &contents.keys {
            key.get_ref()
                .check(regions, &mut names)
                .map_err(|why| text.error_at(key.span().start, why))?;
        }
        Ok(Self { text, contents })
    }

    pub fn sha256(&self) -> String {
        hex::encode(keyward_authority::fingerprint(self.text.as_bytes()))
    }
}

impl Key {
    fn check(&self, regions: &[String], names: &mut BTreeSet<String>) -> Result<(), String> {
        let id = match self.id.parse::<KeyId>() {
            Ok(id) => id.to_string(),
            Err(_) if self.is_named_freely => format!("'{}'", self.id),
            Err(_) => {
                return Err("the key's id must be a UUID, or mrk- and 32 hexadecimal digits".into());
            }
        };
        if !id.starts_with("mrk-") && !self.replicas.is_empty() {
            return Err("a key with replicas needs an id of mrk- and 32 hexadecimal digits".into());
        }
        claim(names, id.clone())?;
        for region in
            [self.region.as_ref().unwrap_or(&regions[0])].into_iter().chain(&self.replicas)
        {
            if !regions.contains(region) {
                return Err(format!("there is no Region {region}: add it to --regions"));
            }
            claim(names, format!("{id} in {region}"))?;
            for alias in &self.aliases {
                alias.parse::<AliasName>().map_err(|e| e.to_string())?;
                claim(names, format!("{alias} in {region}"))?;
            }
        }
        check_policy(PolicyKind::Key, self.policy.as_ref())
    }
}

fn check_count(text: &Text, entries: usize) -> Result<(), InputError> {
    match entries > ENTRIES_MAX {
        true => {
            Err(text.error(format!("it has {entries} entries, and a seed can have {ENTRIES_MAX}")))
        }
        false => Ok(()),
    }
}

fn claim(names: &mut BTreeSet<String>, name: String) -> Result<(), String> {
    names.replace(name).map_or(Ok(()), |name| {
        Err(format!("the name {name} is taken, by this file or by `dev up` itself: choose another"))
    })
}

fn check_policy(kind: PolicyKind, policy: Option<&String>) -> Result<(), String> {
    let parsed = policy.map(|text| Policy::parse(kind, "policy", text)).transpose();
    parsed.map(drop).map_err(|error| format!("its policy is invalid: {error}"))
}

fn parse_spec(name: Option<&String>) -> Result<Option<KeySpec>, String> {
    name.map(|name| {
        KeySpec::named(name).ok_or(format!("there is no key spec {name}: use one such as RSA_2048"))
    })
    .transpose()
}

/// Reads a private key in PEM. Returns its spec, and the key as PKCS#8.
fn private_key(pem: &str, spec: Option<KeySpec>) -> Result<(KeySpec, Material), String> {
    let block = Input::memory("the private key", pem.as_bytes(), Kind::PEM)
        .and_then(|input| input.private_key());
    let der = block.map_err(|error| error.to_string())?.der;
    let mut specs = KeySpec::ALL
        .iter()
        .copied()
        .filter(|it| it.is_asymmetric() && spec.is_none_or(|spec| spec == *it));
    let read = |spec| {
        let wrapped =
            |_| keyward_crypto::canonicalize(spec, &keyward_crypto::to_pkcs8(spec, &der)?);
        Some((spec, keyward_crypto::canonicalize(spec, &der).or_else(wrapped).ok()?))
    };
    specs.find_map(read).ok_or_else(|| {
        format!("the private key is not one of {}", spec.map_or("a spec of KMS", KeySpec::name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fuzz_seed_files() {
        let id = "11111111-2222-4333-8444-555555555555";
        let own = format!("[[key]]\nid = '{id}'\naliases = ['alias/a']\n[[quota]]\nrate = 5\n");
        let yaml = format!(
            "Keys:\n- Metadata:\n    KeyId: {id}\n  BackingKeys: ['{}']\n",
            "ab".repeat(32)
        );
        let samples = [own.into_bytes(), yaml.into_bytes()];
        crate::fuzz::fuzz_with(crate::fuzz::Replay::edits(1000), &samples, |bytes| {
            [false, true].into_iter().any(|is_yaml| {
                let text =
                    Input::memory("seed", bytes, Kind::CONFIGURATION).and_then(|it| it.text());
                let seed =
                    text.and_then(|text| Seed::parse(text, is_yaml, &["eu-west-1".to_owned()]));
                seed.inspect_err(|error| assert!(error.to_string().starts_with("seed"), "{error}"))
                    .is_ok()
            })
        });
    }
}
