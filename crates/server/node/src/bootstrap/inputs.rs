//! Reads the files that `[bootstrap]` names.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;

use keyward_authority::fingerprint;
use keyward_connection::BootstrapSecret;
use keyward_founding::Terms;
use keyward_input::{Input, Kind};
use keyward_terminal::Failure;

use crate::config::{BootstrapSection, Config};
use crate::founder::{Plan, public_key};

/// The length of the secret, in bytes. Whoever sees one message can guess offline.
const SECRET_BYTES: RangeInclusive<usize> = 32..=1024;
/// The minimum number of distinct bytes in the secret. Even the shortest random hexadecimal secret
/// almost never has fewer.
const SECRET_SYMBOLS_MIN: usize = 6;

/// Reads the secret. Returns `None` if there is no such file, or it is empty.
pub fn secret(file: Option<&Path>) -> Result<Option<BootstrapSecret>, Failure> {
    let input = match file.map(|file| Input::private_file(file, Kind::SECRET)) {
        None => return Ok(None),
        Some(Err(error)) if error.is_missing() => return Ok(None),
        Some(read) => read?,
    };
    let secret = input.secret();
    let secret = secret.trim_ascii();
    if secret.is_empty() {
        return Ok(None);
    }
    let symbols = BTreeSet::from_iter(secret).len();
    if !SECRET_BYTES.contains(&secret.len()) || symbols < SECRET_SYMBOLS_MIN {
        let (least, most) = SECRET_BYTES.into_inner();
        let why = format!("a bootstrap secret must be {least} to {most} random characters");
        return Err(Failure::from(input.error(why)).next("`keyward cluster prepare` creates one"));
    }
    Ok(Some(BootstrapSecret::new(secret)))
}

/// Reads the secret for a command that cannot do without it.
pub fn required_secret(file: &Path) -> Result<BootstrapSecret, Failure> {
    secret(Some(file))?
        .ok_or_else(|| Failure::new(format!("{} is missing or empty", file.display())))
}

/// Returns the first of the public keys that does not exist.
pub(super) fn missing_file(section: &BootstrapSection) -> Option<&Path> {
    let files = [&section.operator_key, &section.backup_key, &section.recovery_key];
    files.into_iter().filter_map(Option::as_deref).find(|file| !file.exists())
}

/// Reads the public keys. Returns `None` if the node has no peers to found a Region with.
pub(super) fn plan(section: &BootstrapSection) -> Result<Option<Plan>, Failure> {
    let file = section.operator_key.as_ref().filter(|_| !section.peers.is_empty());
    file.map(|file| Plan::new(section, public_key(file)?)).transpose()
}

/// Returns what all peers must agree on.
pub(super) fn terms(plan: &Plan, config: &Config, section: &BootstrapSection) -> Terms {
    let digest = |key: &Vec<u8>| format!("the key {}", hex::encode(&fingerprint(key)[..16]));
    // A new setting does not compile until it is compared, or named here as a node's own or as a key.
    let BootstrapSection {
        peers,
        account,
        keys_may_be_lost,
        backup_rule: _,
        await_operator: _,
        secret_file: _,
        invitation_file: _,
        operator_key: _,
        backup_key: _,
        recovery_key: _,
    } = section;
    let settings = [
        ("node.region", Some(config.node.region.to_string())),
        ("timers", Some(format!("{:?}", config.timers).to_lowercase())),
        ("bootstrap.account", Some(account.clone())),
        ("bootstrap.backup_rule", plan.backup_rule.then(|| "true".to_owned())),
        ("bootstrap.keys_may_be_lost", keys_may_be_lost.then(|| "true".to_owned())),
        ("bootstrap.operator_key", Some(digest(&plan.operator.1))),
        ("bootstrap.backup_key", plan.backup.as_ref().map(|(_, key)| digest(key))),
        ("bootstrap.recovery_key", plan.recovery_key.as_ref().map(digest)),
    ];
    let given = settings.into_iter().filter_map(|(name, value)| Some((name.into(), value?)));
    Terms { peers: peers.iter().cloned().collect(), settings: given.collect() }
}
